//! Computes how much of a bank the state takes, and decides whether a local change may enlarge it.
//!
//! A bank holds its mark, a copy of the state, a *margin*, and one more batch. A device cannot reject the changes that
//! its peers have made concurrently, so those go into the margin. The margin also spaces out the erases.
//!
//! The sizes follow `docs/internals/records.md`. This module does no I/O.

use embedded_storage::nor_flash::NorFlash;
use rumormill_core::causality::packed::{VARINT_MAX, pack};
use rumormill_core::causality::{Arg, Entry};
use rumormill_core::data_type::Application;
use rumormill_core::replicated::{Replicated as _, Sign};
use rumormill_core::storage::{INCARNATION_MAX, Limits};
use rumormill_core::{Change, LwwMap, Member, Value};

use crate::log::{HEAD, Log};

/// The tag and the shape of an entry.
const ENTRY_HEAD: usize = 2;
/// A sequence number below 2^35, which is a change per second for a thousand years.
const SEQ_BYTES_MAX: usize = 5;
/// The record that completes a copy: its kind, a batch number and a size.
const WHOLE_BYTES: usize = 10;

// Overwrites lengthen a key's numbers, and leave gaps between the dots. They must go on when the flash is full, so each
// key is charged in advance for a 32-bit value, a timestamp of 27 bits, and a gap.
const VALUE_BYTES_MIN: usize = 5;
const STAMP_BYTES_MIN: usize = 4;
const GAP_BYTES_MIN: usize = 2;

/// Returns the size of a flash area in which a [`Device`](crate::Device) can fill all of its tables, with the longest
/// strings and numbers. `buffer` is the device's `BUFFER`. The result is an even number of pages of `F`.
///
/// A smaller area works too, but the device may then reject changes before a table is full. `limits` does not describe
/// a custom data type: add two [`Limits::keys`] for each of its entries.
#[must_use]
pub const fn area_bytes<F: NorFlash>(limits: &Limits, buffer: usize) -> usize {
    let entry = 1 + SEQ_BYTES_MAX + ENTRY_HEAD + VARINT_MAX;
    let key = entry + 2 * max(VARINT_MAX, text_bytes(limits.text_bytes));
    let record = record_bytes(limits.nodes as u64, INCARNATION_MAX, 0) + SEQ_BYTES_MAX;

    // Each row has two counter cells, a record for its entries, and one for its frontier.
    let numbers = limits.values + 2 * limits.rows;
    let contents = numbers * entry + limits.set_text_bytes + limits.keys * key + 2 * limits.rows * record;

    // A batch ends after `staged_bytes`, and the next one repeats the head of the open record.
    let full_batches = min(numbers + limits.keys, contents / max(1, limits.staged_bytes.saturating_sub(record)));
    let framing = (full_batches + 1) * (batch_overhead::<F>() + record);

    let preamble = preamble_bytes((limits.nodes + 1) * text_bytes(limits.id_bytes), VARINT_MAX, VARINT_MAX);
    let state = preamble + contents + framing + WHOLE_BYTES + limits.staged_bytes;
    // The inverse of `margin`.
    let margin = min(max(concurrent_bytes(limits.nodes, key), state.div_ceil(3)), state);
    2 * (state + margin + Log::<F>::reserved_bytes(buffer)).next_multiple_of(F::ERASE_SIZE)
}

/// Whether a change may be made if a bank has `capacity` bytes for the state and the margin. O(entries) for a change that
/// enlarges the state, and otherwise O(1).
// Not inlined, so that its stack frame is released before the change is made.
#[inline(never)]
pub(crate) fn admits<S: Application, F: NorFlash>(member: &Member<S>, change: &Change<'_>, capacity: usize) -> bool {
    let growth = growth(member, change);
    if growth == 0 {
        return true;
    }

    // The counter may use the margin, because it has at most two cells per row.
    let members = member.replica().causality.members.len();
    let margin = if matches!(change, Change::Add(_)) { 0 } else { margin(capacity, members, growth) };
    copy_bytes::<S, F>(member) + growth + margin <= capacity
}

/// The space that a change of `growth` bytes must leave free. The upper bound keeps a small area usable in a large fleet.
fn margin(capacity: usize, members: usize, growth: usize) -> usize {
    concurrent_bytes(members, growth).max(capacity / 4).min(capacity / 2)
}

/// The space for a change of `growth` bytes from each peer, with an allowance for the heads of records and batches.
const fn concurrent_bytes(members: usize, growth: usize) -> usize {
    members.saturating_sub(1).saturating_mul(growth + growth / 4)
}

/// The bytes that a change adds to the entries.
fn growth<S: Application>(member: &Member<S>, change: &Change<'_>) -> usize {
    match *change {
        Change::Broadcast(value) => packed_bytes(&Entry::bare(value.into())),
        Change::Add(delta) => {
            let sign = if delta < 0 { Sign::N } else { Sign::P };
            let has_cell = member.replica().own_row().is_some_and(|row| member.store().counter.cell(row, sign) > 0);
            if has_cell { 0 } else { ENTRY_HEAD + VARINT_MAX }
        }
        Change::Write { key, value } if LwwMap::<S>::IS_THERE => key_growth(member, key, Some(value)),
        Change::Delete { key } if LwwMap::<S>::IS_THERE => key_growth(member, key, None),
        // A custom data type does not reveal which entry a change replaces.
        Change::Entry(entry) => packed_bytes(&entry),
        _ => 0,
    }
}

fn key_growth<S: Application>(member: &Member<S>, key: Value<'_>, value: Option<Value<'_>>) -> usize {
    let map = &member.store().map;
    let stamp = Arg::unsigned(member.replica().causality.clock.read());
    let bytes_with = |value: Option<Value<'_>>| key_bytes(key.into(), value.map(Arg::from), stamp);

    match map.find(key).and_then(|at| map.slot(at)) {
        Some((_, stored, _)) => bytes_with(value).saturating_sub(bytes_with(stored)),
        None => GAP_BYTES_MIN + bytes_with(value),
    }
}

/// The size of a copy of the state, with the pending changes and with what the keys are charged in advance.
fn copy_bytes<S: Application, F: NorFlash>(member: &Member<S>) -> usize {
    let replica = member.replica();
    let causality = &replica.causality;
    let ids = member.members().chain([member.id(member.me())]).map(|id| text_bytes(id.len())).sum();
    let preamble = preamble_bytes(ids, varint_bytes(member.incarnation()), varint_bytes(causality.clock.last()));

    let mut total = preamble + replica.staged_bytes().len() + WHOLE_BYTES;
    let mut batch = 0;
    for (id, row) in causality.rows.iter() {
        let record = record_bytes(row.node.0.into(), row.epoch, row.frontier);
        total += record;

        let mut cursor = replica.store.seek(id, 0);
        let mut last = 0;
        while let Some((seq, entry)) = replica.store.next(&mut cursor, causality) {
            if batch >= S::LIMITS.staged_bytes {
                total += Log::<F>::aligned(HEAD + batch);
                batch = 0;
            }
            if batch == 0 || last == 0 {
                // The end marker is written after the batch is found to be full.
                batch += record;
                total += 1;
            }
            batch += entry_bytes::<S>(&entry, seq.saturating_sub(last + 1));
            last = seq;
        }
    }
    total + batch + batch_overhead::<F>()
}

/// The charge for a stored entry that follows a gap of `skipped` dots.
fn entry_bytes<S: Application>(entry: &Entry<'_>, skipped: u64) -> usize {
    let gap = if skipped == 0 { 0 } else { 1 + varint_bytes(skipped) };
    match entry.args() {
        [key, value @ .., stamp] if LwwMap::<S>::IS_THERE && LwwMap::<S>::owns(entry.tag) => {
            gap.max(GAP_BYTES_MIN) + key_bytes(*key, value.first().copied(), *stamp)
        }
        _ => gap + packed_bytes(entry),
    }
}

/// The charge for a key or its tombstone.
fn key_bytes(key: Arg<'_>, value: Option<Arg<'_>>, stamp: Arg<'_>) -> usize {
    ENTRY_HEAD
        + arg_bytes(key)
        + value.map_or(0, arg_bytes).max(VALUE_BYTES_MIN)
        + arg_bytes(stamp).max(STAMP_BYTES_MIN)
}

fn arg_bytes(arg: Arg<'_>) -> usize {
    packed_bytes(&Entry::bare(arg)) - ENTRY_HEAD
}

fn packed_bytes(entry: &Entry<'_>) -> usize {
    let mut bytes = 0;
    pack(entry, |piece| {
        bytes += piece.len();
        true
    });
    bytes
}

/// The records of the cluster and the incarnation, from the bytes of all ids, of an incarnation and of a timestamp.
const fn preamble_bytes(ids: usize, incarnation: usize, stamp: usize) -> usize {
    // Two record kinds, the version and the number of ids.
    5 + ids + 2 * incarnation + 2 * stamp
}

/// The head of a record that names a row and a sequence number.
const fn record_bytes(node: u64, epoch: u64, seq: u64) -> usize {
    1 + varint_bytes(node) + varint_bytes(epoch) + varint_bytes(seq)
}

/// The header of a batch, and its longest padding.
const fn batch_overhead<F: NorFlash>() -> usize {
    HEAD + Log::<F>::ALIGN - 1
}

const fn text_bytes(len: usize) -> usize {
    varint_bytes(len as u64) + len
}

const fn varint_bytes(number: u64) -> usize {
    (u64::BITS - (number | 1).leading_zeros()).div_ceil(7) as usize
}

// `Ord` is not available in a `const fn`.
const fn min(one: usize, other: usize) -> usize {
    if one < other { one } else { other }
}

const fn max(one: usize, other: usize) -> usize {
    if one > other { one } else { other }
}

//! Computes how much of a bank the state takes, and decides whether a local change may enlarge it.
//!
//! The last `BUFFER` bytes of a bank are its *margin*. No change is rejected before the state reaches the margin, because
//! released firmware fills its banks that far. A device cannot reject the changes that its peers have made concurrently,
//! so those go into the margin. So does the growth from overwrites, which lengthen timestamps and leave gaps between dots.
//!
//! The sizes follow `docs/internals/storage.md`. This module does no I/O.

use embedded_storage::nor_flash::NorFlash;
use rumormill_core::causality::Entry;
use rumormill_core::causality::packed::{VARINT_MAX, pack};
use rumormill_core::data_type::Application;
use rumormill_core::replicated::Replicated as _;
use rumormill_core::storage::{INCARNATION_MAX, Limits};
use rumormill_core::{Change, LwwMap, Member, Value};

use crate::log::{HEAD, Log};

/// The tag and the shape of an entry.
const ENTRY_HEAD: usize = 2;
/// A sequence number below 2^35, which is a change per second for a thousand years.
const SEQ_BYTES_MAX: usize = 5;
/// The record that completes a copy: its kind, a batch number and a size.
const WHOLE_BYTES: usize = 10;
/// What a deletion or an addition to the counter takes in a copy besides its key: a number, and its row's records.
const SMALL_CHANGE_BYTES: usize = 32;

/// Returns the size of a flash area in which a [`Device`](crate::Device) can fill all of its tables, with the longest
/// strings and numbers. `buffer` is the device's `BUFFER`. The result is an even number of pages of `F`.
///
/// A smaller area works too, but the device may then reject changes before a table is full. `limits` does not describe
/// a custom data type: add two [`Limits::keys`] for each of its entries.
#[must_use]
pub const fn area_bytes<F: NorFlash>(limits: &Limits, buffer: usize) -> usize {
    // The results must never change: firmware may size its area with them, and a log of another size does not open.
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

    // Headroom for a write from each peer, between a third of the state and all of it.
    let concurrent = limits.nodes.saturating_sub(1).saturating_mul(key + key / 4);
    let headroom = min(max(concurrent, state.div_ceil(3)), state);
    2 * (state + headroom + Log::<F>::reserved_bytes(buffer)).next_multiple_of(F::ERASE_SIZE)
}

/// Whether a size includes the tombstones.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Tombstones {
    Counted,
    Evicted,
}

/// Whether a change may be made if a bank has `capacity` bytes, including its `margin`. O(entries).
// Not inlined, so that its stack frame is released before the change is made.
#[inline(never)]
pub(crate) fn admits<S: Application, F: NorFlash>(
    member: &Member<S>,
    change: &Change<'_>,
    capacity: usize,
    margin: usize,
) -> bool {
    copy_bytes::<S, F>(member, Tombstones::Counted) + required_free_bytes(member, change, margin) <= capacity
}

/// The bytes that the state leaves free in a bank of `capacity` bytes, before its `margin`. O(entries).
pub(crate) fn free_bytes<S: Application, F: NorFlash>(
    member: &Member<S>,
    tombstones: Tombstones,
    capacity: usize,
    margin: usize,
) -> usize {
    capacity.saturating_sub(copy_bytes::<S, F>(member, tombstones) + margin)
}

/// The space that the state must leave free for a change to be made. Deletions need the least, because they are the
/// remedy for a full bank.
fn required_free_bytes<S: Application>(member: &Member<S>, change: &Change<'_>, margin: usize) -> usize {
    let map = &member.store().map;
    match *change {
        Change::Add(_) => SMALL_CHANGE_BYTES,
        Change::Delete { key } if LwwMap::<S>::IS_THERE && map.find(key).is_some() => {
            SMALL_CHANGE_BYTES + value_bytes(key)
        }
        Change::Write { key, value } if LwwMap::<S>::IS_THERE => {
            let Some((_, stored, _)) = map.find(key).and_then(|at| map.slot(at)) else { return margin };

            // All members may lengthen a value at the same time.
            let growth = value_bytes(value).saturating_sub(stored.map_or(0, value_bytes));
            let members = member.replica().causality.members.len();
            margin.min(margin / 3 + members * growth)
        }
        // A new entry. A custom data type does not reveal whether its change replaces one.
        _ => margin,
    }
}

/// The size of a copy of the state with the pending changes, slightly rounded up.
fn copy_bytes<S: Application, F: NorFlash>(member: &Member<S>, tombstones: Tombstones) -> usize {
    let replica = member.replica();
    let causality = &replica.causality;
    let ids = member.members().chain([member.id(member.me())]).map(|id| text_bytes(id.len())).sum();
    let preamble = preamble_bytes(ids, varint_bytes(member.incarnation()), varint_bytes(causality.clock.last()));

    // This follows how the journal splits a checkpoint into batches.
    let mut total = preamble + replica.staged_bytes().len() + WHOLE_BYTES;
    let mut open_batch = 0;
    for (id, row) in causality.rows.iter() {
        // The record of the row's frontier. Its size also stands for the head of a record of the row's entries.
        let record = record_bytes(row.node.0.into(), row.epoch, row.frontier);
        total += record;

        let mut cursor = replica.store.seek(id, 0);
        let mut last_seq = 0;
        while let Some((seq, entry)) = replica.store.next(&mut cursor, causality) {
            if tombstones == Tombstones::Evicted && LwwMap::<S>::is_deletion(&entry) {
                continue;
            }

            if open_batch >= S::LIMITS.staged_bytes {
                total += Log::<F>::aligned(HEAD + open_batch);
                open_batch = 0;
            }

            let starts_record = open_batch == 0 || last_seq == 0;
            if starts_record {
                open_batch += record;
                // The record's end marker is written after the batch is found to be full.
                total += 1;
            }

            open_batch += gap_bytes(seq.saturating_sub(last_seq + 1)) + packed_bytes(&entry);
            last_seq = seq;
        }
    }
    total + open_batch + batch_overhead::<F>()
}

/// The size of the marker for `skipped` dots between two entries.
fn gap_bytes(skipped: u64) -> usize {
    if skipped == 0 { 0 } else { 1 + varint_bytes(skipped) }
}

fn value_bytes(value: Value<'_>) -> usize {
    packed_bytes(&Entry::bare(value.into())) - ENTRY_HEAD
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

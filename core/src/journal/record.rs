//! The on-disk record format, as specified in `docs/internals/storage.md`.
//!
//! A batch is a sequence of records, and a log is a sequence of batches. This module only encodes and decodes; it does
//! not decide what is written.

use crate::causality::Entry;
use crate::causality::packed::{Unpacker, VARINT_MAX, pack, varint};
use crate::output::{Sink, SinkFull};

/// The record version of the plain map. A node refuses a log whose version it does not support.
pub(crate) const PLAIN_VERSION: u64 = 1;
/// The record version of the keyspace. Version 2, which it still reads, added clocks, deadlines and marks beyond the
/// frontier. This one adds holes.
pub(crate) const KEYSPACE_VERSION: u64 = 3;
/// The record version of a plain map on the heap that has had a key with a TTL. It adds clocks and deadlines.
pub(crate) const TIMED_PLAIN_VERSION: u64 = 4;

/// The record version that a node writes.
pub(super) const fn version(uses_keyspace: bool, has_clocks: bool) -> u64 {
    match (uses_keyspace, has_clocks) {
        (true, _) => KEYSPACE_VERSION,
        (false, true) => TIMED_PLAIN_VERSION,
        (false, false) => PLAIN_VERSION,
    }
}

/// The first byte of each record.
const CLUSTER: u8 = 1;
const INCARNATION: u8 = 2;
const CHANGES: u8 = 3;
const STATE: u8 = 4;
const COVERED: u8 = 5;
const WHOLE: u8 = 6;
/// Read as [`Record::Forgotten`].
const PURGED: u8 = 7;
const NODES: u8 = 8;
const CLOCK: u8 = 9;
const MARKED: u8 = 10;

/// Upper bound on the numbers in a record, except timestamps. Sequence numbers in messages have the same bound.
pub(crate) const NUMBER_MAX: u64 = (i64::MAX / 2) as u64;

/// Terminates the entries of a record.
const END: u8 = 0xff;
/// Precedes a count of dots that have no entry.
const SKIP: u8 = 0xfe;
/// Precedes the deadline of the next entry.
const DEADLINE: u8 = 0xfd;

/// Identifies a row by its node's position among the logged ids, and by its epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RowName {
    /// The node's position.
    pub(crate) node: u32,
    /// The node's epoch.
    pub(crate) epoch: u64,
}

/// The state of the last incarnation that a node needs in order to start the next one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Incarnation {
    /// The number of the incarnation.
    pub(crate) incarnation: u64,
    /// The epoch in which the incarnation creates its dots.
    pub(crate) epoch: u64,
    /// The largest timestamp that the node's clock issued or saw, in microseconds.
    pub(crate) clock_us: u64,
    /// The GC watermark: the latest timestamp among purged tombstones, in microseconds.
    pub(crate) floor_us: u64,
}

/// The uptime clock on which deadlines are stored, and how it relates to wall time. All values are microseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Clock {
    /// The uptime when the batch was written.
    pub(crate) uptime_us: u64,
    /// The latest uptime that does not depend on an unverified wall clock.
    pub(crate) anchor_uptime_us: u64,
    /// The wall clock at that uptime; 0 if there was none.
    pub(crate) anchor_wall_us: u64,
}

/// The clock records of a batch. The second is written only if it differs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Clocks {
    /// With the node's own wall clock.
    pub own: Clock,
    /// With the median of the members' wall clocks.
    pub cluster: Clock,
}

/// A record.
#[derive(Clone, Copy, Debug)]
pub enum Record<'r> {
    /// The first record of a log: the node and its cluster.
    Cluster {
        /// The format version.
        version: u64,
        /// This node.
        me: &'r str,
        /// All members, sorted.
        ids: Ids<'r>,
    },
    /// Additional known nodes. Their positions follow those of the cluster's members.
    Nodes(Ids<'r>),
    /// An incarnation started, or its clock advanced.
    Incarnation(Incarnation),
    /// Part of every batch from record version 2 on, before all entries.
    Clock(Clock),
    /// A dot beyond the frontier of its row was applied.
    Marked {
        /// The row.
        row: RowName,
        /// The dot.
        seq: u64,
    },
    /// Local changes with consecutive dots.
    Changes(Entries<'r>),
    /// Entries of the state.
    State(Entries<'r>),
    /// The preceding records cover all dots of a row up to `frontier`.
    Covered {
        /// The row.
        row: RowName,
        /// The dot.
        frontier: u64,
    },
    /// The *purge record*. Each of its tombstones removes the earlier records' entry for its key, unless that entry is
    /// newer. From version 3 on, other entries open and close holes, or delimit transactions.
    Forgotten(Entries<'r>),
    /// Completes a checkpoint: the batches from `first` onwards contain the whole state.
    Whole {
        /// The number of the first batch that is needed.
        first: u64,
        /// The total size of the batches from `first` up to this record.
        bytes: u64,
    },
}

/// The ids of a cluster.
#[derive(Clone, Copy, Debug)]
pub struct Ids<'r> {
    left: u64,
    from: Unpacker<'r>,
}

impl<'r> Iterator for Ids<'r> {
    type Item = &'r str;

    fn next(&mut self) -> Option<&'r str> {
        self.left = self.left.checked_sub(1)?;
        self.from.text()
    }
}

/// The entries of one row, each with its sequence number.
#[derive(Clone, Copy, Debug)]
pub struct Entries<'r> {
    /// The row.
    pub(crate) row: RowName,
    next: u64,
    deadline_us: Option<u64>,
    from: Unpacker<'r>,
}

impl Entries<'_> {
    /// The sequence number of the next entry. At the end, the last entry's number plus one.
    #[must_use]
    pub(crate) const fn next_seq(&self) -> u64 {
        self.next
    }

    /// The deadline of the entry that was returned last, on the uptime clock.
    #[must_use]
    pub(crate) const fn deadline_us(&self) -> Option<u64> {
        self.deadline_us
    }
}

impl<'r> Iterator for Entries<'r> {
    type Item = (u64, Entry<'r>);

    fn next(&mut self) -> Option<(u64, Entry<'r>)> {
        while self.from.peek()? == SKIP {
            self.from.byte()?;
            self.next = self.next.checked_add(self.from.varint()?).filter(|next| *next <= NUMBER_MAX)?;
        }
        if self.from.peek()? == END {
            return None;
        }

        self.deadline_us = None;
        if self.from.peek()? == DEADLINE {
            self.from.byte()?;
            self.deadline_us = self.from.varint();
        }

        let Some(entry) = self.from.entry() else {
            // Discard the rest after a malformed entry, so that no end marker is found.
            self.from = Unpacker::new(&[]);
            return None;
        };
        let seq = self.next;
        self.next = seq.checked_add(1)?;
        Some((seq, entry))
    }
}

/// The records of a batch.
#[derive(Clone, Copy, Debug)]
pub struct Records<'r>(Unpacker<'r>);

impl<'r> Records<'r> {
    /// Iterates over the records in `batch`.
    #[must_use]
    pub const fn new(batch: &'r [u8]) -> Self {
        Self(Unpacker::new(batch))
    }

    fn read_record(&mut self) -> Option<Record<'r>> {
        let from = &mut self.0;
        Some(match from.byte()? {
            CLUSTER => Record::Cluster { version: from.varint()?, me: from.text()?, ids: read_ids(from)? },
            NODES => Record::Nodes(read_ids(from)?),
            INCARNATION => Record::Incarnation(Incarnation {
                incarnation: read_number(from)?,
                epoch: read_number(from)?,
                clock_us: from.varint()?,
                floor_us: from.varint()?,
            }),
            CLOCK => Record::Clock(Clock {
                uptime_us: read_number(from)?,
                anchor_uptime_us: read_number(from)?,
                anchor_wall_us: from.varint()?,
            }),
            MARKED => Record::Marked { row: read_row(from)?, seq: read_number(from)? },
            CHANGES => Record::Changes(read_entries(from)?),
            STATE => Record::State(read_entries(from)?),
            // Purged entries have no dots.
            PURGED => Record::Forgotten(scan_entries(from, RowName { node: 0, epoch: 0 }, 0)?),
            COVERED => Record::Covered { row: read_row(from)?, frontier: read_number(from)? },
            WHOLE => Record::Whole { first: read_number(from)?, bytes: read_number(from)? },
            _ => return None,
        })
    }
}

impl<'r> Iterator for Records<'r> {
    /// `None` for a malformed record, which ends the iteration.
    type Item = Option<Record<'r>>;

    fn next(&mut self) -> Option<Option<Record<'r>>> {
        if self.0.left() == 0 {
            return None;
        }

        let record = self.read_record();
        if record.is_none() {
            self.0 = Unpacker::new(&[]);
        }
        Some(record)
    }
}

fn read_ids<'r>(from: &mut Unpacker<'r>) -> Option<Ids<'r>> {
    let left = from.varint()?;
    let ids = Ids { left, from: *from };
    for _ in 0..left {
        // Bounded by the length of the batch: each id takes at least one byte.
        from.text()?;
    }
    Some(ids)
}

fn read_number(from: &mut Unpacker<'_>) -> Option<u64> {
    from.varint().filter(|number| *number <= NUMBER_MAX)
}

fn read_row(from: &mut Unpacker<'_>) -> Option<RowName> {
    Some(RowName { node: u32::try_from(from.varint()?).ok()?, epoch: read_number(from)? })
}

fn read_entries<'r>(from: &mut Unpacker<'r>) -> Option<Entries<'r>> {
    let row = read_row(from)?;
    let first_seq = read_number(from).filter(|seq| *seq > 0)?;
    scan_entries(from, row, first_seq)
}

/// Scans the entries of a record once, to validate them and find the record's end.
fn scan_entries<'r>(from: &mut Unpacker<'r>, row: RowName, first_seq: u64) -> Option<Entries<'r>> {
    let entries = Entries { row, next: first_seq, deadline_us: None, from: *from };
    let mut scan = entries;
    while scan.next().is_some() {}

    *from = scan.from;
    let terminator = from.byte()?;
    (terminator == END).then_some(entries)
}

/// Encodes a batch and counts its bytes. A full sink is reported only by [`Writer::finish`].
pub(super) struct Writer<'s, W: Sink> {
    sink: &'s mut W,
    written: usize,
    full: bool,
}

impl<'s, W: Sink> Writer<'s, W> {
    pub(super) fn new(sink: &'s mut W) -> Self {
        Self { sink, written: 0, full: false }
    }

    pub(super) const fn written(&self) -> usize {
        self.written
    }

    pub(super) fn finish(self) -> Result<usize, SinkFull> {
        if self.full { Err(SinkFull) } else { Ok(self.written) }
    }

    fn raw(&mut self, bytes: &[u8]) {
        self.full |= self.sink.put(bytes).is_err();
        self.written += bytes.len();
    }

    /// Writes a record kind and up to four numbers in a single call to the sink.
    fn head(&mut self, kind: u8, numbers: &[u64]) {
        let mut head = [kind; 1 + 4 * VARINT_MAX];
        let mut len = 1;
        for number in numbers {
            let (bytes, count) = varint(*number);
            for (place, byte) in head.iter_mut().skip(len).zip(bytes.iter().take(count)) {
                *place = *byte;
            }
            len += count;
        }
        self.raw(head.get(..len).unwrap_or(&head));
    }

    fn varint(&mut self, number: u64) {
        let (bytes, len) = varint(number);
        self.raw(bytes.get(..len).unwrap_or(&bytes));
    }

    fn text(&mut self, text: &str) {
        self.varint(text.len() as u64);
        self.raw(text.as_bytes());
    }

    pub(super) fn cluster<'a>(&mut self, version: u64, me: &str, count: usize, ids: impl Iterator<Item = &'a str>) {
        self.head(CLUSTER, &[version]);
        self.text(me);
        self.ids(count, ids);
    }

    pub(super) fn nodes<'a>(&mut self, count: usize, ids: impl Iterator<Item = &'a str>) {
        self.raw(&[NODES]);
        self.ids(count, ids);
    }

    fn ids<'a>(&mut self, count: usize, ids: impl Iterator<Item = &'a str>) {
        self.varint(count as u64);
        ids.for_each(|id| self.text(id));
    }

    pub(super) fn incarnation(&mut self, incarnation: Incarnation) {
        self.head(
            INCARNATION,
            &[incarnation.incarnation, incarnation.epoch, incarnation.clock_us, incarnation.floor_us],
        );
    }

    pub(super) fn clock(&mut self, clock: Clock) {
        self.head(CLOCK, &[clock.uptime_us, clock.anchor_uptime_us, clock.anchor_wall_us]);
    }

    pub(super) fn deadline(&mut self, deadline_us: u64) {
        self.head(DEADLINE, &[deadline_us]);
    }

    pub(super) fn marked(&mut self, row: RowName, seq: u64) {
        self.head(MARKED, &[row.node.into(), row.epoch, seq]);
    }

    /// Writes changes that are already packed.
    pub(super) fn changes(&mut self, row: RowName, first: u64, packed: &[u8]) {
        self.head(CHANGES, &[row.node.into(), row.epoch, first]);
        self.raw(packed);
        self.raw(&[END]);
    }

    /// Writes a purge record ([`Record::Forgotten`]) whose entries describe a range of dots.
    pub(super) fn purge_record<'e>(&mut self, entries: impl Iterator<Item = Entry<'e>>) {
        self.raw(&[PURGED]);
        entries.for_each(|entry| self.entry(&entry));
        self.end();
    }

    /// Like [`Writer::purge_record`], for entries that are already packed.
    pub(super) fn packed_purge_record(&mut self, packed: &[u8]) {
        self.raw(&[PURGED]);
        self.raw(packed);
        self.raw(&[END]);
    }

    /// Starts a record of state entries. Continue with [`Writer::entry`], [`Writer::skip`] and [`Writer::end`].
    pub(super) fn state(&mut self, row: RowName, first: u64) {
        self.head(STATE, &[row.node.into(), row.epoch, first]);
    }

    pub(super) fn skip(&mut self, dots: u64) {
        if dots > 0 {
            self.head(SKIP, &[dots]);
        }
    }

    pub(super) fn entry(&mut self, entry: &Entry<'_>) {
        pack(entry, |piece| {
            self.raw(piece);
            true
        });
    }

    pub(super) fn end(&mut self) {
        self.raw(&[END]);
    }

    pub(super) fn covered(&mut self, row: RowName, frontier: u64) {
        self.head(COVERED, &[row.node.into(), row.epoch, frontier]);
    }

    pub(super) fn whole(&mut self, first: u64, bytes: u64) {
        self.head(WHOLE, &[first, bytes]);
    }
}

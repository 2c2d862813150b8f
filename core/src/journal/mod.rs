//! What the disk of a node has, and what it is to be written next.
//!
//! The state is kept as a *log*: batches of records, numbered from 1. A batch holds the changes that this node made since the
//! batch before, and what else of the state the disk lacks. The disk is like a peer whose version vector is known exactly: what
//! it lacks is the state minus that vector, so nothing is queued for it.
//!
//! Records are never changed, so the log collects entries that newer ones have superseded. When it has grown to a few times the
//! size of the state, the journal takes the disk for empty and writes the state once more (a *checkpoint*), between the changes
//! that are made meanwhile. Then the batches before the checkpoint are not needed any more. Merging entries is idempotent and
//! commutative, so a log with half a checkpoint, and with entries that stand there twice, gives the same state.
//!
//! This module knows no files, no clients and no peers.

mod places;
mod record;
#[cfg(test)]
mod tests;

use crate::causality::packed::pack;
use crate::causality::{Causality, Entry, RowId, Rows};
use crate::output::{Sink, SinkFull};
use crate::replicated::{Product, Replica};
use crate::storage::{Buf, Limits, Storage};
use crate::time::Instant;

use places::Places;
use record::Writer;
pub use record::{Clock, Entries, Ids, Record, Records, RowName, Session, VERSION, VERSION_LEVEL_1};

/// How long a change of a peer waits at most before it is written, in milliseconds. Changes of this node take it with them.
const LAZY_MS: u64 = 250;
/// A node that comes back writes no change for this time, or until all peers have said how much they know of the node, in milliseconds. If the
/// data was a backup, the node can then begin another epoch before it uses a dot a second time.
const CHECK_MS: u64 = 1_000;
/// When one peer has answered, another one that needs this many times as long, and this many milliseconds, has probably died.
const DEAD_TIMES: u64 = 4;
const DEAD_MS: u64 = 50;
/// After the disk had no room it is tried again after this time, in milliseconds.
const RETRY_MS: u64 = 1_000;
/// The most bytes of the state in one batch, besides the changes of this node, which have to wait for all of them.
const BATCH_BYTES: usize = 256 << 10;
/// A log is written anew when it is this many times as long as after the last checkpoint, and longer by some batches.
const GROWTH: u64 = 3;
/// These batches.
const SPARE_BATCHES: u64 = 4;

/// A batch that the driver has to write. See [`Member::poll_persist`](crate::Member::poll_persist).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Batch {
    /// Its number: one above that of the batch before.
    pub number: u64,
    /// When this batch is durable, batches with a smaller number than this are not needed any more. The driver may delete them,
    /// now or later.
    pub forget_before: u64,
}

/// What was written and is not known to be durable.
#[derive(Clone, Copy, Debug)]
struct UnderWay {
    batch: Batch,
    session: Session,
    /// It has the last of the state that the disk lacked.
    saves: bool,
    /// How many nodes have names in the log when it is durable.
    nodes: usize,
    before: Progress,
}

/// How far the log is. A batch changes it, and it goes back to what it was if the disk had no room for the batch.
#[derive(Clone, Copy, Debug)]
struct Progress {
    /// The version of the rows in which all frontiers were written.
    sealed: u64,
    /// When the state has to be written that the disk lacks; `None` if it lacks nothing.
    save_at: Option<Instant>,
    /// The first batch that is needed, and the one with which the present or last checkpoint began.
    first: u64,
    checkpoint: u64,
    /// Whether the checkpoint is incomplete.
    building: bool,
    /// The log has all rows that were dormant at this [`Rows::dormancy_version`]; 0 if it may be missing some.
    dormancy: u32,
    /// Bytes of all batches from the checkpoint on, and how many there were when it was complete.
    bytes: u64,
    whole_bytes: u64,
}

/// The log of a node, as far as the node has to know it.
#[derive(Clone)]
pub struct Journal<S: Storage> {
    /// The number of the next batch.
    next: u64,
    under_way: Option<UnderWay>,
    /// How many nodes were known when the log got its names. Its records name rows by the places of their nodes.
    nodes: usize,
    places: Places<S>,
    /// The session that the disk has. Its clock is the one that was written last.
    session: Session,
    /// Whether the disk has this session: before that nobody may hear of it.
    begun: bool,
    /// For each row the dot up to which the log has the state, from batch `first` on.
    saved: S::PerRow<u64>,
    /// The same without the batch under way.
    saved_before: S::PerRow<u64>,
    progress: Progress,
    /// The disk had no room, and is tried again at this time.
    retry_at: Option<Instant>,
    /// Changes of this node are not written before this time: see [`CHECK_MS`].
    unchecked_until: Option<Instant>,
    batch_bytes: usize,
    /// The driver has asked for a checkpoint while a batch was under way.
    wants_checkpoint: bool,
    /// The same, and one that is being written does not count.
    wants_restart: bool,
    /// Tombstones that were forgotten and that the log still has, packed; and how many bytes of them are in the batch under way.
    forgotten: S::StagedBytes,
    forgotten_taken: usize,
}

names_itself!(impl[S: Storage] Journal<S>, "Journal");

impl<S: Storage> Journal<S> {
    /// Begins a log that is empty.
    #[must_use]
    pub fn new(limits: &Limits) -> Self {
        Self {
            next: 1,
            nodes: 0,
            places: Places::ALL,
            saved_before: S::PerRow::with_limit(limits.rows),
            under_way: None,
            session: Session::default(),
            begun: false,
            saved: S::PerRow::with_limit(limits.rows),
            progress: Progress {
                sealed: 0,
                save_at: None,
                first: 1,
                checkpoint: 1,
                building: true,
                dormancy: 0,
                bytes: 0,
                whole_bytes: 0,
            },
            retry_at: None,
            unchecked_until: None,
            batch_bytes: BATCH_BYTES.min(limits.staged_bytes),
            forgotten: S::StagedBytes::with_limit(limits.staged_bytes),
            forgotten_taken: 0,
            wants_checkpoint: false,
            wants_restart: false,
        }
    }

    /// Goes on with a log that was read: `next` is the number of the next batch, `whole` what the last checkpoint said, and
    /// `bytes` are the bytes of all batches.
    pub fn recovered(&mut self, rows: &Rows<S>, next: u64, (first, whole_bytes): (u64, u64), bytes: u64, nodes: usize) {
        self.nodes = nodes;
        (self.next, self.progress.first, self.progress.checkpoint) = (next, first, first);
        // Without a complete checkpoint another one begins.
        self.progress.building = whole_bytes == 0;
        (self.progress.bytes, self.progress.whole_bytes) = (bytes, whole_bytes);
        if self.progress.building {
            self.begin_checkpoint();
        } else {
            for (id, row) in rows.iter() {
                self.set_saved(id, row.frontier);
            }
        }
    }

    /// Whether nobody may hear of this session yet, because a disk does not have it: after a crash it might begin again.
    #[inline(always)]
    #[must_use]
    pub fn withholds(&self, session: u64) -> bool {
        !(self.begun && self.session.session == session)
    }

    /// How many nodes have names in the log.
    #[inline(always)]
    #[must_use]
    pub fn nodes(&self) -> usize {
        self.nodes
    }

    /// The next batch is due now.
    #[cold]
    pub fn hurry(&mut self, now: Instant) {
        self.progress.save_at = Some(now);
    }

    /// Whether the disk has the first session of this process.
    #[inline(always)]
    #[must_use]
    pub fn has_begun(&self) -> bool {
        self.begun
    }

    /// Whether the disk had no room when it was last tried.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.retry_at.is_some()
    }

    /// Whether the driver is writing a batch, or has to write one now or later.
    #[must_use]
    pub fn is_waiting(&self) -> bool {
        self.under_way.is_some() || self.progress.save_at.is_some() || !self.begun
    }

    /// The node has come back with what a disk had: its peers may know more of it.
    pub fn wait_for_peers(&mut self, now: Instant) {
        self.unchecked_until = Some(now.plus_ms(CHECK_MS));
    }

    /// Whether changes of this node wait because its peers may know more of it.
    #[must_use]
    #[inline]
    pub fn waits_for_peers(&self) -> bool {
        self.unchecked_until.is_some()
    }

    /// A peer has said how much it knows of this node.
    pub fn heard_from_a_peer(&mut self, now: Instant) {
        if let Some(until) = self.unchecked_until {
            let waited_ms = CHECK_MS.saturating_sub(until.ms_since(now));
            self.unchecked_until = Some(until.min(now.plus_ms(((DEAD_TIMES - 1) * waited_ms).max(DEAD_MS))));
        }
    }

    /// All peers have said how much they know of this node.
    pub fn heard_from_peers(&mut self) {
        self.unchecked_until = None;
    }

    /// When a batch is due, if no input comes before; `None` while one is being written. `changes`: whether changes of this node wait.
    #[must_use]
    pub fn next_timeout(&self, changes: bool) -> Option<Instant> {
        if self.under_way.is_some() {
            return None;
        }
        let unchecked = self.unchecked_until.filter(|_| changes);
        self.retry_at.or([unchecked, self.progress.save_at].into_iter().flatten().min())
    }

    /// Whether a batch is due. `changes`: whether changes of this node wait. `session`: its number now.
    #[must_use]
    #[inline]
    pub fn is_due(&self, changes: bool, session: u64, now: Instant) -> bool {
        self.under_way.is_none() && self.is_due_now(changes, session, now)
    }

    /// Whether so many freed entries wait to be logged that a batch has to be written first.
    pub(crate) fn is_crowded(&self) -> bool {
        self.forgotten.len() > self.forgotten.limit() / 2
    }

    fn is_due_now(&self, changes: bool, session: u64, now: Instant) -> bool {
        if let Some(retry_at) = self.retry_at {
            return retry_at <= now;
        }
        let changes = changes && self.unchecked_until.is_none_or(|until| until <= now);
        changes
            || self.is_crowded()
            || self.progress.building
            || self.withholds(session)
            || self.progress.save_at.is_some_and(|at| at <= now)
    }

    /// The state has changed by an entry that this node did not make: the dots of `row` after `from`. It is written within
    /// [`LAZY_MS`].
    #[inline]
    pub fn touched(&mut self, row: RowId, from: u64, now: Instant) {
        for saved in [&mut self.saved, &mut self.saved_before] {
            if let Some(saved) = saved.get_mut(row.at()) {
                // An entry may come for a dot that is known already: a repair.
                *saved = (*saved).min(from);
            }
        }
        self.progress.save_at.get_or_insert(now.plus_ms(LAZY_MS));
    }

    /// A dormant row has changed, so the next batch has to look at all rows.
    pub(crate) fn touched_dormant(&mut self) {
        self.progress.dormancy = 0;
    }

    /// A tombstone is forgotten, and the log still has it or an older entry of its key. False if there is no room to note that: then the
    /// tombstone has to stay for now. (Without this note, a node that reads the log could need more keys than it has room for.)
    pub fn forgets(&mut self, tombstone: &Entry<'_>) -> bool {
        let before = self.forgotten.len();
        let forgotten = &mut self.forgotten;
        let is_noted = pack(tombstone, |piece| forgotten.extend_all(piece));
        if !is_noted {
            self.forgotten.truncate(before);
        }
        is_noted
    }

    /// Writes the next batch: the session if it is new, the changes of this node, and of the state what the disk lacks and what
    /// there is room for. `clock` is present at feature level 1. O(length of the batch + rows that are not dormant).
    ///
    /// # Errors
    /// The sink did not take all of it. The batch was not written, and will be written again from the start.
    pub fn write<W: Sink>(
        &mut self,
        replica: &mut Replica<S>,
        (session, epoch): (u64, u64),
        clock: Option<Clock>,
        now: Instant,
        sink: &mut W,
    ) -> Result<Batch, SinkFull>
    where
        S: Product,
    {
        let (clock_us, floor_us) = (replica.causality.clock.last(), replica.watermark().stamp_us);
        let session = Session { session, epoch, clock_us, floor_us };
        let nodes = replica.causality.members.known();
        let has_state = self.progress.save_at.is_some() || self.progress.building;
        let lacks_names = || nodes > self.nodes || has_state && self.places.lack_a_name(replica);
        if self.next != self.progress.checkpoint && lacks_names() {
            // New nodes get their names at the beginning of a checkpoint.
            self.begin_checkpoint();
        }
        self.saved_before.clear();
        self.saved_before.extend_all(&self.saved);
        let before = self.progress;
        let mut writer = Writer::new(sink);
        if self.progress.building && self.next == self.progress.checkpoint {
            let members = &replica.causality.members;
            let version = if clock.is_some() { VERSION_LEVEL_1 } else { VERSION };
            writer.cluster(version, members.id(members.me()), members.listed(), members.all().take(members.listed()));
            self.places = Places::of(replica);
            if members.known() > members.listed() {
                let further = || self.places.further(&replica.causality);
                writer.nodes(further().count(), further());
            }
        }
        if session != self.session || self.next == self.progress.checkpoint {
            writer.session(session);
        }
        if let Some(clock) = clock {
            writer.clock(clock);
        }
        if !self.forgotten.is_empty() {
            // The places of these keys may have been used again, so they come first.
            writer.forgotten(&self.forgotten);
        }
        let most = writer.written() + self.batch_bytes;
        let complete = self.write_state(&mut writer, replica, most);
        let is_checked = self.unchecked_until.is_none_or(|until| until <= now);
        if let Some(own) = replica.own_row().filter(|_| is_checked && replica.staged() > 0) {
            writer.changes(self.places.name(&replica.causality, own), replica.own_seq() + 1, replica.staged_bytes());
        }
        if complete {
            self.write_frontiers(&mut writer, replica);
            if self.progress.building {
                writer.whole(self.progress.checkpoint, self.progress.bytes + writer.written() as u64);
            }
        }
        let written = writer.finish().inspect_err(|_| self.undo(before))?;
        if is_checked {
            replica.take_staged();
        }
        self.forgotten_taken = self.forgotten.len();
        self.progress.bytes += written as u64;
        let saves = complete && self.progress.save_at.is_some();
        if complete {
            self.progress.save_at = None;
            if core::mem::take(&mut self.progress.building) {
                (self.progress.first, self.progress.whole_bytes) = (self.progress.checkpoint, self.progress.bytes);
            }
        }
        let batch = Batch { number: self.next, forget_before: self.progress.first };
        self.next += 1;
        self.under_way = Some(UnderWay { batch, session, saves, nodes, before });
        Ok(batch)
    }

    /// Writes entries that the disk lacks, row by row, until the batch has `most` bytes. True if none is left.
    fn write_state<W: Sink>(&mut self, writer: &mut Writer<'_, W>, replica: &Replica<S>, most: usize) -> bool
    where
        S: Product,
    {
        if self.progress.save_at.is_none() && !self.progress.building {
            return true;
        }
        let Replica { causality, store, .. } = replica;
        let is_exact = store.map.is_level_1();
        for (id, row) in causality.rows.awake(self.may_lack_dormant(&causality.rows)) {
            let saved = self.saved.get(id.at()).copied().unwrap_or(0);
            let mut cursor = store.seek(id, saved);
            if cursor.is_at_end() {
                self.set_saved(id, row.frontier.max(saved));
                continue;
            }
            if writer.written() >= most {
                return false;
            }
            let mut last = saved;
            writer.state(self.places.name(causality, id), saved + 1);
            while let Some((seq, entry)) = store.next(&mut cursor, causality) {
                // Two entries can stand under one dot, if a peer lied: the second one is written in a record of its own.
                if seq == last {
                    writer.end();
                    writer.state(self.places.name(causality, id), seq);
                } else {
                    writer.skip(seq - last - 1);
                }
                if let Some(deadline_us) = store.map.deadline_of(&entry) {
                    writer.deadline(deadline_us);
                }
                writer.entry(&entry);
                last = seq;
                if writer.written() >= most {
                    break;
                }
            }
            writer.end();
            if is_exact {
                // An entry must never be recovered without its dot: once deleted, it could be accepted again.
                self.write_marks(writer, causality, id, last);
            }
            if !cursor.is_at_end() {
                self.set_saved(id, last);
                return false;
            }
            // Entries may stand beyond the frontier. One that comes between them is named by `touched`.
            self.set_saved(id, row.frontier.max(last));
        }
        true
    }

    /// Writes the frontiers that have moved. Only now does the log have everything that they stand for. Those of this node follow
    /// from its changes, unless the records of these are about to be forgotten.
    fn write_frontiers<W: Sink>(&mut self, writer: &mut Writer<'_, W>, replica: &mut Replica<S>)
    where
        S: Product,
    {
        let rows = &replica.causality.rows;
        let is_exact = replica.store.map.is_level_1();
        for (id, row) in rows.awake(self.may_lack_dormant(rows)) {
            if is_exact && row.highest() > row.frontier {
                self.write_marks(writer, &replica.causality, id, u64::MAX);
            } else if row.moved > self.progress.sealed
                && row.frontier > 0
                && (self.progress.building || !rows.is_immune(id))
            {
                writer.covered(self.places.name(&replica.causality, id), row.frontier);
            }
        }
        self.progress.dormancy = rows.dormancy_version();
        self.progress.sealed = replica.causality.rows.seal();
    }

    /// Writes which dots of a row were applied, up to `last`.
    fn write_marks<W: Sink>(&self, writer: &mut Writer<'_, W>, causality: &Causality<S>, id: RowId, last: u64) {
        let (row, name) = (causality.rows.get(id), self.places.name(causality, id));
        writer.covered(name, row.frontier.min(last));
        row.beyond().take_while(|seq| *seq <= last).for_each(|seq| writer.marked(name, seq));
    }

    fn may_lack_dormant(&self, rows: &Rows<S>) -> bool {
        self.progress.building || self.progress.dormancy != rows.dormancy_version()
    }

    /// A batch is durable. False if it is not the one under way.
    pub fn confirm(&mut self, number: u64) -> bool {
        let Some(UnderWay { session, nodes, .. }) =
            self.under_way.take_if(|under_way| under_way.batch.number == number)
        else {
            return false;
        };
        (self.session, self.begun, self.retry_at, self.nodes) = (session, true, None, nodes);
        let (taken, len) = (core::mem::take(&mut self.forgotten_taken), self.forgotten.len());
        self.forgotten.copy_within(taken..len, 0);
        self.forgotten.truncate(len - taken);
        let spare = SPARE_BATCHES * self.batch_bytes as u64;
        self.wants_checkpoint |= self.progress.bytes > GROWTH * self.progress.whole_bytes + spare;
        self.begin_wanted();
        true
    }

    /// The changes of this node after the dot `from`, up to `to`, are part of the state now. The log has them already.
    pub fn merged_own(&mut self, row: RowId, from: u64, to: u64) {
        // A checkpoint that begins with the next batch does not have them: they are in the log before it.
        let is_empty = self.progress.building && self.next == self.progress.checkpoint;
        if !is_empty && self.saved.get(row.at()).copied().unwrap_or(0) >= from {
            self.set_saved(row, to);
        }
    }

    /// Whether the disk has all of the state.
    #[must_use]
    pub fn is_saved(&self) -> bool {
        self.progress.save_at.is_none() && self.under_way.is_none_or(|under_way| !under_way.saves)
    }

    /// The disk had no room for the batch under way, so it has nothing of it. False if no such batch is under way.
    pub fn reject(&mut self, number: u64, now: Instant) -> bool {
        let Some(UnderWay { before, .. }) = self.under_way.take_if(|under_way| under_way.batch.number == number) else {
            return false;
        };
        self.undo(before);
        self.forgotten_taken = 0;
        self.next = number;
        self.retry_at = Some(now.plus_ms(RETRY_MS));
        self.begin_wanted();
        true
    }

    /// Begins a checkpoint if one has waited for the batch that was under way.
    fn begin_wanted(&mut self) {
        let is_wanted = core::mem::take(&mut self.wants_checkpoint) && !self.progress.building;
        if core::mem::take(&mut self.wants_restart) || is_wanted {
            self.begin_checkpoint();
        }
    }

    /// The disk has nothing of a batch. What it was to have is written with the next one, and a checkpoint goes on where it was.
    #[cold]
    fn undo(&mut self, before: Progress) {
        self.saved.clear();
        self.saved.extend_all(&self.saved_before);
        let save_at = before.save_at.or(self.progress.save_at);
        self.progress = Progress { save_at, dormancy: 0, ..before };
    }

    /// Writes the whole state again with the next batches, unless that is being done. If a batch is under way, that begins after it,
    /// whatever becomes of the batch.
    pub fn compact(&mut self) {
        if self.under_way.is_some() {
            self.wants_checkpoint = true;
        } else if !self.progress.building {
            self.begin_checkpoint();
        }
    }

    /// Writes the whole state again from the next batch on, also if that is being done already. A batch that is under way is no part of that.
    pub fn restart(&mut self) {
        if self.under_way.is_some() {
            self.wants_restart = true;
        } else {
            self.begin_checkpoint();
        }
    }

    /// Takes the log for empty from here on, and writes the whole state again.
    #[cold]
    fn begin_checkpoint(&mut self) {
        (self.progress.building, self.progress.checkpoint, self.progress.bytes, self.progress.sealed) =
            (true, self.next, 0, 0);
        self.saved.clear();
    }

    fn set_saved(&mut self, row: RowId, to: u64) {
        if let Some(saved) = self.saved.grown_to(row.at(), 0) {
            *saved = to;
        }
    }
}

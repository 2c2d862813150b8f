//! Archives: rows that take over the entries of departed nodes, so that those nodes' names and rows can be dropped.
//!
//! Only the deprecated call `Member::archive` creates archives, and no current program makes it. Nodes must still read
//! and merge them, because the data of version 0.1.1 can contain some.
//!
//! An archive is a row of the node [`ARCHIVE`], which is never a member. One node creates it in a single step, and it
//! never grows. It contains:
//!
//! 1. A *marker* for each of [`BATCH`] nodes. The key is `¦a` and a number below [`BATCH`]; the value is the node's
//!    membership number and id. Applying a marker drops that membership entry (or an older one) and the node's empty
//!    rows. The next archive overwrites the markers.
//! 2. The unchanged entries of those nodes' small rows. The archive's name sorts after theirs, so each entry supersedes
//!    its original.
//!
//! A replica that misses the markers resends the rows to its peers, and a later archive takes them over again. The
//! caller decides when to create an archive. `docs/internals/level-0.md` has the rules.

use core::fmt::Write as _;

use crate::causality::{Arg, Causality, Dot, Entry, Row, RowId};
use crate::id::{NodeIndex, Value, json_len};
use crate::replicated::reserved::MARK;
use crate::replicated::{
    Bound, KeyText, LwwMap, Membership, Needs, Product, Refused, Replica, Replicated, ReservedKey, Status,
};
use crate::storage::{INCARNATION_MAX, Storage};

/// The node id of all archives. It sorts after all alphanumeric ids.
const ARCHIVE: &str = "~archive";
/// Number of nodes per archive.
const BATCH: usize = 64;
/// Rows with more bytes of entries are not archived, because the row's own overhead is small by comparison.
const ROW_BYTES_MAX: usize = 8 << 10;
/// Estimated size of an entry, excluding its strings.
const ENTRY_BYTES: usize = 64;
/// The bits of an archive's epoch from this position up are its generation. Archives of one generation may have taken
/// over the same rows.
const GENERATION_SHIFT: u32 = 32;
/// Number of random bits in the epoch, which distinguish archives created concurrently.
const RANDOM_BITS: u32 = 24;

type Batch = heapless::Vec<NodeIndex, BATCH>;

/// Whether a row is an archive.
pub(crate) fn is_archive<S: Storage>(causality: &Causality<S>, row: RowId) -> bool {
    S::ADJUSTABLE && is_archive_node(causality, causality.rows.get(row).node)
}

/// Whether the rows of a node are archives.
pub(crate) fn is_archive_node<S: Storage>(causality: &Causality<S>, node: NodeIndex) -> bool {
    S::ADJUSTABLE && causality.members.id_bytes(node) == ARCHIVE.as_bytes() && !causality.members.ranks().contains(node)
}

/// The node of the archives, if there is one.
pub(crate) fn archive_node<S: Storage>(causality: &Causality<S>) -> Option<NodeIndex> {
    let members = &causality.members;
    if S::ADJUSTABLE { members.find(ARCHIVE).filter(|node| !members.ranks().contains(*node)) } else { None }
}

fn marker_key(place: usize) -> KeyText {
    let mut key = KeyText::new();
    // The key is short enough to fit.
    let _ = write!(key, "{MARK}a{place}");
    key
}

/// Whether an entry of the row may be superseded by an archive that a peer `lacks`. If so, the peer must not be sent a
/// skip for the row: it would mark the dot as applied and treat the original as deleted. O(1) for a member's row,
/// otherwise O(archives).
pub(crate) fn may_be_archived<S: Storage>(causality: &Causality<S>, id: RowId, lacks: impl Fn(RowId) -> bool) -> bool {
    let Causality { members, rows, .. } = causality;
    let row = rows.get(id);
    if !S::ADJUSTABLE || members.ranks().contains(row.node) {
        return false;
    }

    let Some(node) = archive_node(causality) else { return false };
    let supersedes =
        |archive: &Row| row.node != node || (archive.epoch > row.epoch && generation(archive) == generation(row));
    rows.places_of(node)
        .map(|place| rows.at_place(place))
        .any(|archive| supersedes(rows.get(archive)) && lacks(archive))
}

fn generation(archive: &Row) -> u64 {
    archive.epoch >> GENERATION_SHIFT
}

impl<S: Product> Replica<S> {
    /// Creates an archive if enough nodes had already departed at the previous call. `random` must differ between
    /// nodes. Does not apply the markers. O(nodes + rows), plus O(entries · log entries) for the moved entries.
    ///
    /// # Errors
    /// A table is full, or a marker is too long. No entry has changed.
    pub(crate) fn archive(&mut self, random: u64) -> Result<Option<RowId>, Refused> {
        let batch = self.departed();
        self.store.members.age();
        if !batch.is_full() {
            return Ok(None);
        }

        // All markers must fit before anything changes.
        let mut needs = Needs::default();
        for (place, node) in batch.iter().enumerate() {
            self.store.map.count(&mut needs, Value::Text(&marker_key(place)), Value::Text(&self.marker(*node)), true);
        }
        if batch.iter().any(|node| json_len(&self.marker(*node)) > self.store.map.text_bytes()) {
            return Err(Refused::Unreadable);
        }
        self.store.map.check_capacity(&needs).map_err(Refused::Full)?;

        let archive = self.open_archive(&batch, random)?;
        let mut last = Dot { row: archive, seq: 0 };
        for (place, node) in batch.iter().enumerate() {
            let key = marker_key(place);
            let marker = self.marker(*node);
            let stamp_us = self.store.map.before_us(Value::Text(&key)).saturating_add(1);
            let entry = LwwMap::<S>::write(Value::Text(&key), Value::Text(&marker), stamp_us);
            last.seq += 1;
            // If the marker is rejected, the node stays known and goes into the next archive.
            let _ = self.store.merge(&mut self.causality, last, &entry);
        }

        for at in 0..self.causality.rows.len() as u32 {
            let row = RowId(at);
            if batch.contains(&self.causality.rows.get(row).node) && self.can_move(row, &batch) {
                self.move_entries(row, &mut last);
            }
        }
        self.causality.rows.mark_range(archive, 0, last.seq);
        Ok(Some(archive))
    }

    /// Up to one batch of departed nodes that have something to drop.
    fn departed(&self) -> Batch {
        let Causality { members, rows, .. } = &self.causality;
        let entries = &self.store.members;
        // An archive supersedes only the rows whose names sort before its own.
        let can_go = |node: &NodeIndex| !members.ranks().contains(*node) && members.id(*node) <= ARCHIVE;
        let nodes = (0..members.known() as u32).map(NodeIndex);
        let mut batch: Batch = nodes.filter(|node| entries.is_long_removed(*node)).filter(can_go).take(BATCH).collect();

        // Add rows whose node has no membership entry: empty archives, and rows that have shrunk or were resent.
        for (id, row) in rows.iter().filter(|(_, row)| row.frontier > 0 && entries.number(row.node) == 0) {
            if batch.is_full() {
                break;
            }
            if can_go(&row.node) && !batch.contains(&row.node) && self.can_move(id, &batch) {
                let _ = batch.push(row.node);
            }
        }
        batch
    }

    /// Whether a row is small and all its entries can be moved. Entries are never moved out of an archive.
    fn can_move(&self, row: RowId, batch: &Batch) -> bool {
        let mut cursor = self.store.seek(row, 0);
        if is_archive(&self.causality, row) {
            return cursor.is_at_end();
        }

        let mut bytes = 0;
        while let Some((_, entry)) = self.store.next(&mut cursor, &self.causality) {
            let text = |arg: &Arg<'_>| if let Arg::Text(text) = arg { text.len() } else { 0 };
            bytes += ENTRY_BYTES + entry.args().iter().map(text).sum::<usize>();
            if bytes > ROW_BYTES_MAX || !self.is_movable(&entry, batch) {
                return false;
            }
        }
        true
    }

    fn is_movable(&self, entry: &Entry<'_>, batch: &Batch) -> bool {
        if let Some((id, number)) = Membership::<S>::decode(entry) {
            // A removed node is sent only its removal entry, which it would not merge out of order from an archive.
            let is_dropped = || self.causality.members.find(id).is_some_and(|node| batch.contains(&node));
            return Status::of(number) != Some(Status::Out) || is_dropped();
        }

        // Set elements cannot move, because their writers are identified by row.
        let written = LwwMap::<S>::deletion_of(entry).and_then(|deletion| deletion.args().first()?.as_value());
        LwwMap::<S>::owns(entry.tag) && !matches!(written.and_then(ReservedKey::of), Some(ReservedKey::Element { .. }))
    }

    fn marker(&self, node: NodeIndex) -> KeyText {
        let mut text = KeyText::new();
        // A node's id always fits.
        let _ = write!(text, "{} {}", self.store.members.number(node), self.causality.members.id(node));
        text
    }

    /// Adds an archive row that sorts after all known archives. It shares the latest archive's generation if that
    /// archive names a node of the batch.
    fn open_archive(&mut self, batch: &Batch, random: u64) -> Result<RowId, Refused> {
        let last = archive_node(&self.causality).and_then(|node| self.causality.rows.newest_of(node));
        let shares_generation = last.is_some_and(|last| {
            self.named_by(last).iter().any(|node| batch.contains(node) && *node != self.causality.rows.get(last).node)
        });

        let Causality { members, rows, .. } = &mut self.causality;
        let node = members.add_node(ARCHIVE).map_err(|_| Refused::Full(Bound::Nodes(members.known())))?;
        rows.add_nodes(members.known());

        let above = match last.map(|last| rows.get(last)) {
            Some(last) if shares_generation => last.epoch,
            last => (last.map_or(0, generation) + 1) << GENERATION_SHIFT,
        };
        let epoch = above + 1 + (random >> (u64::BITS - RANDOM_BITS));
        if epoch > INCARNATION_MAX || members.ranks().contains(node) {
            return Err(Refused::Overflow);
        }
        rows.find_or_add(node, epoch, ARCHIVE).map_err(Refused::Row)
    }

    /// Moves a row's entries to the dots after `last`.
    fn move_entries(&mut self, row: RowId, last: &mut Dot) {
        // Each iteration removes one entry from the row.
        while let Some(at) = self.store.map.seek(row, 0) {
            last.seq += 1;
            self.store.map.move_to(&self.causality, at.slot, *last);
        }
        while let Some(at) = self.store.members.seek(row, 0) {
            last.seq += 1;
            self.store.members.move_to(NodeIndex(at.slot), *last);
        }
    }

    /// Applies the markers of an archive. Returns whether anything was dropped.
    pub(crate) fn apply_markers(&mut self, archive: RowId) -> bool {
        let mut has_dropped = false;
        // Drop the membership entries first, because they may be in the rows of other archived nodes.
        for place in 0..BATCH {
            if let Some((node, number)) = self.marked(archive, place)
                && (1..=number).contains(&self.store.members.number(node))
            {
                self.store.members.drop_entry(&mut self.causality, node);
                has_dropped = true;
            }
        }

        for node in self.named_by(archive) {
            let is_gone = self.store.members.number(node) == 0 && !self.causality.members.ranks().contains(node);
            for place in self.causality.rows.places_of(node) {
                let row = self.causality.rows.at_place(place);
                if is_gone && self.causality.rows.get(row).highest() > 0 && self.store.seek(row, 0).is_at_end() {
                    self.causality.rows.clear(row);
                    has_dropped = true;
                }
            }
        }
        has_dropped
    }

    /// The nodes named by an archive's markers, except for markers that a later archive has overwritten.
    pub(crate) fn named_by(&self, archive: RowId) -> Batch {
        (0..BATCH).filter_map(|place| Some(self.marked(archive, place)?.0)).collect()
    }

    /// Whether peers may have dropped rows that [`Replica::named_by`] does not report, because the archive's markers
    /// were overwritten or a marker names this node.
    pub(crate) fn has_missed_markers(&self, archive: RowId) -> bool {
        let me = self.causality.members.id(self.causality.members.me());
        self.read_marker(archive, 0).is_none()
            || (0..BATCH).any(|place| self.read_marker(archive, place).is_some_and(|(id, _)| id == me))
    }

    /// The node and membership number in a marker, unless the marker names this node.
    fn marked(&self, archive: RowId, place: usize) -> Option<(NodeIndex, u64)> {
        let members = &self.causality.members;
        let (id, number) = self.read_marker(archive, place)?;
        Some((members.find(id).filter(|node| *node != members.me())?, number))
    }

    /// The id and membership number in a marker, if the marker belongs to this archive.
    fn read_marker(&self, archive: RowId, place: usize) -> Option<(&str, u64)> {
        let map = &self.store.map;
        let at = map.find(Value::Text(&marker_key(place)))?;
        let (row, _) = map.written(at)?;
        if row != archive {
            return None;
        }

        let (_, Some(Value::Text(marker)), _) = map.slot(at)? else { return None };
        let (number, id) = marker.split_once(' ')?;
        Some((id, number.parse().ok()?))
    }
}

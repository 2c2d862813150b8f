//! Counters and sets by name, which are made of reserved keys of the store: who writes and who deletes which.
//!
//! - Only its writer writes a key, so its last write is right.
//! - A deletion has the stamp of the write that it saw. So whoever adds an element while another node removes it wins.
//! - Each life of a node without a disk is a writer of its own. What it has counted stays in its key, also after the node has left.

use super::Engine;
use crate::causality::{Row, RowId};
use crate::id::Value;
use crate::replicated::{
    Change, KeyText, Known, LwwMap, Made, Named, Product, Refused, Replicated as _, ReservedKey, archive_node,
    is_archive,
};
use crate::storage::Text;
use crate::time::Instant;

impl<S: Product> Engine<S> {
    /// Adds to this node's part of a counter. Gives by how much that part is ahead of the state then, because changes wait for the
    /// disk. O(1), unless `delta` is 0.
    pub(crate) fn add_to_counter(
        &mut self,
        name: &str,
        delta: i64,
        now: Instant,
    ) -> Result<(Option<Made>, i128), Refused> {
        let key = self.own_key(&Named::Counter(name))?;
        let key = Value::Text(&key);
        let total = self.replica.counted(key).checked_add(delta).ok_or(Refused::Overflow)?;
        let mut made = None;
        if delta != 0 || self.counter(name).is_none() {
            made = self.change(&Change::Write { key, value: Value::Int(total) }, now)?;
            self.replica.note_counted(key, Some(total));
        }
        let part =
            self.replica.store.map.get(key).map_or(0, |(part, _)| if let Value::Int(int) = part { int } else { 0 });
        Ok((made, i128::from(total) - i128::from(part)))
    }

    /// The value of a counter; `None` if nobody has counted. If the map does not keep its total O(rows), and O(keys) with archives.
    pub(crate) fn counter(&self, name: &str) -> Option<i128> {
        match self.replica.store.map.total(name) {
            Known::Sum(sum) => Some(sum),
            Known::Absent => None,
            Known::Unknown => self.add_up(name),
        }
    }

    fn add_up(&self, name: &str) -> Option<i128> {
        let mut sum = None;
        self.each_key(&Named::Counter(name), |at| {
            if let Some((_, Value::Int(part), _)) = self.replica.store.map.shown(at) {
                sum = Some(sum.unwrap_or(0) + i128::from(part));
            }
        });
        sum
    }

    /// Adds an element to a set. It is written also if it is there, or somebody who removes it meanwhile would win.
    pub(crate) fn insert(&mut self, set: &str, element: &str, now: Instant) -> Result<Option<Made>, Refused> {
        let key = self.own_key(&Named::Element { set, element })?;
        self.change(&Change::Write { key: Value::Text(&key), value: Value::Int(1) }, now)
    }

    /// Whether an element is in a set. O(rows).
    pub(crate) fn contains(&self, set: &str, element: &str) -> bool {
        let mut found = false;
        self.each_key(&Named::Element { set, element }, |_| found = true);
        found
    }

    /// Deletes a counter, or an element of a set, as this node sees it. Gives the last change, `None` if there was nothing.
    pub(crate) fn delete_named(&mut self, named: &Named<'_>, now: Instant) -> Result<Option<Made>, Refused> {
        let mut last = None;
        for at in 0..self.replica.causality.rows.len() {
            let row = *self.replica.causality.rows.get(RowId(at as u32));
            let Some(key) = self.key_of(named, &row) else { continue };
            let key = Value::Text(&key);
            let seen = if self.replica.own_row() == Some(RowId(at as u32)) {
                // This node's own write may still be waiting for the disk.
                self.replica.latest_with_staged(key)
            } else {
                self.find_written(key).and_then(|at| self.replica.store.map.slot(at)).map(|slot| (slot.1, slot.2))
            };
            if let Some((Some(_), stamp_us)) = seen {
                last = self.delete_seen(key, stamp_us, now)?.or(last);
            }
        }
        for at in self.slots_for_archived(named) {
            let Some((key, stamp_us)) = self.archived_part(named, at) else { continue };
            last = self.delete_seen(Value::Text(&key), stamp_us, now)?.or(last);
        }
        Ok(last)
    }

    /// Deletes all elements of a set, as this node sees them. Gives the last change. O(keys).
    pub(crate) fn delete_set(
        &mut self,
        set: &str,
        room: &mut impl Text,
        now: Instant,
    ) -> Result<Option<Made>, Refused> {
        let mut last = None;
        let (mut slots, mut staged) = (0..self.replica.store.map.slots(), self.replica.staged_cursor());
        loop {
            // First the stored elements, then those that this node added and that still wait for the disk.
            let stored = slots.find_map(|at| self.replica.store.map.slot(at));
            let Some(found) = stored.or_else(|| self.replica.next_staged_key(&mut staged)) else { return Ok(last) };
            let (Value::Text(key), Some(_), stamp_us) = found else { continue };
            let Some(ReservedKey::Element { set: found, .. }) = ReservedKey::of(Value::Text(key)) else { continue };
            room.clear();
            if found != set || !key.chars().all(|char| room.push(char)) {
                continue;
            }
            last = self.delete_seen(Value::Text(room.as_str()), stamp_us, now)?.or(last);
        }
    }

    /// The elements of a set, each once, in no particular order. O(keys + elements · rows).
    pub(crate) fn elements<'s>(&'s self, set: &'s str) -> impl Iterator<Item = &'s str> {
        let map = &self.replica.store.map;
        (0..map.slots()).filter_map(move |at| {
            let (key, Some(_), _) = map.slot(at)? else { return None };
            let Some(ReservedKey::Element { set: found, element, .. }) = ReservedKey::of(key) else { return None };
            // Of several writers the first one counts.
            let is_first = || {
                let mut first = None;
                self.each_key(&Named::Element { set, element }, |at| first = first.or(Some(at)));
                first == Some(at)
            };
            (found == set && is_first()).then_some(element)
        })
    }

    fn delete_seen(&mut self, key: Value<'_>, stamp_us: u64, now: Instant) -> Result<Option<Made>, Refused> {
        let made = self.change(&Change::Entry(LwwMap::<S>::delete(key, stamp_us)), now)?;
        self.replica.note_counted(key, None);
        Ok(made)
    }

    /// Calls `each` with the slot of each key that stands for this.
    fn each_key(&self, named: &Named<'_>, mut each: impl FnMut(u32)) {
        let map = &self.replica.store.map;
        for (id, row) in self.replica.causality.rows.iter() {
            // Who writes a key has an entry there.
            if map.seek(id, 0).is_some()
                && let Some(key) = self.key_of(named, row)
                && let Some(at) = self.find_written(Value::Text(&key))
            {
                each(at);
            }
        }
        self.slots_for_archived(named).filter(|at| self.archived_part(named, *at).is_some()).for_each(each);
    }

    /// The slot of a key that has a value, unless that is in an archive.
    fn find_written(&self, key: Value<'_>) -> Option<u32> {
        let map = &self.replica.store.map;
        map.find(key).filter(|at| map.slot(*at).is_some_and(|(_, value, _)| value.is_some()) && !self.is_archived(*at))
    }

    fn is_archived(&self, at: u32) -> bool {
        self.replica.store.map.written(at).is_some_and(|(row, _)| is_archive(&self.replica.causality, row))
    }

    /// Where keys may be whose writers have no row any more. Archives have no elements of sets.
    fn slots_for_archived(&self, named: &Named<'_>) -> core::ops::Range<u32> {
        let is_any = matches!(named, Named::Counter(_)) && archive_node(&self.replica.causality).is_some();
        0..if is_any { self.replica.store.map.slots() } else { 0 }
    }

    /// Key and stamp of a slot, if it is in an archive and has a part of this counter.
    fn archived_part(&self, named: &Named<'_>, at: u32) -> Option<(KeyText, u64)> {
        let (key @ Value::Text(text), Some(_), stamp_us) = self.replica.store.map.slot(at)? else { return None };
        let ReservedKey::Counter { name, .. } = ReservedKey::of(key)? else { return None };
        (*named == Named::Counter(name) && self.is_archived(at)).then(|| Some((text.try_into().ok()?, stamp_us)))?
    }

    fn key_of(&self, named: &Named<'_>, row: &Row) -> Option<KeyText> {
        named.key(self.replica.causality.members.id(row.node), row.epoch)
    }

    /// The key that this node writes.
    fn own_key(&self, named: &Named<'_>) -> Result<KeyText, Refused> {
        let row = self.replica.own_row().ok_or(Refused::Row(crate::causality::RowRefused::Stranger))?;
        let row = self.replica.causality.rows.get(row);
        self.key_of(named, row).ok_or(Refused::Unreadable)
    }
}

//! What takes the store's memory, by kind and by prefix. The store is scanned in bounded batches, so entries that
//! change during a scan may be counted in either state.

use std::collections::{BTreeMap, HashMap};

use rumormill_core::storage::Heap;
use rumormill_core::typed::Kind;
use rumormill_core::{Member, Now, ServiceApi as _, Value};
use serde::Serialize;

use super::budget::{Budget, Reading, slot_count};
use super::subject::Subject;

/// Prefixes that a scan tracks. When there are more, it drops the smaller half.
const TRACKED_PREFIXES_MAX: usize = 4_096;
/// A longer segment of a name is cut off.
const SEGMENT_BYTES_MAX: usize = 64;

/// The kind of a live entry, and the name by which clients know it. Entries without a name have no prefix.
fn classify(member: &Member<Heap>, now: Now, entry: Value<'_>, is_head: bool) -> (&'static str, Option<String>) {
    match Subject::of(entry) {
        Some(Subject::IntKey(_)) => ("keys", Some(String::new())),
        Some(Subject::Key(key)) => {
            let found = if is_head { member.keys(now).get(&key) } else { None };
            let kind = match found.map(|found| found.kind()) {
                Some(Kind::Hash) => "hashes",
                Some(Kind::Set) => "set keys",
                Some(Kind::SortedSet) => "sorted sets",
                _ => "keys",
            };
            let name = String::from_utf8_lossy(&key.name().to_bytes()).into_owned();
            (kind, Some(if key.database() == 0 { name } else { format!("db{}:{name}", key.database()) }))
        }
        Some(Subject::Counter(name)) => ("counters", Some(name.into_owned())),
        Some(Subject::Element { set, .. }) => ("sets", Some(set.into_owned())),
        None => ("internal", None),
    }
}

/// `name` up to and including the first `/` or `:` after its first `skipped` bytes, or else all of it.
fn prefix_of(name: &str, skipped: usize) -> &str {
    let name = &name[..name.floor_char_boundary(skipped.saturating_add(SEGMENT_BYTES_MAX))];
    let separator = name.bytes().skip(skipped).position(|byte| matches!(byte, b'/' | b':'));
    separator.map_or(name, |at| &name[..=skipped + at])
}

/// A number of entries, and what they cost in the memory budget.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Share {
    pub(crate) entries: usize,
    pub(crate) bytes: usize,
}

impl Share {
    fn add(&mut self, other: Self) {
        self.entries += other.entries;
        self.bytes += other.bytes;
    }
}

/// The entries of one kind, or of one kind and prefix.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Group {
    pub(crate) kind: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) prefix: Option<String>,
    #[serde(flatten)]
    pub(crate) share: Share,
}

/// The result of a scan. Both lists start with the largest group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Usage {
    pub(crate) kinds: Vec<Group>,
    pub(crate) prefixes: Vec<Group>,
    /// The named entries that `prefixes` omits.
    pub(crate) other_prefixes: Share,
    /// There were too many prefixes to track, so the figures in `prefixes` are lower bounds.
    pub(crate) approximate: bool,
}

/// A scan in progress.
#[derive(Debug, Default)]
pub(crate) struct UsageScan {
    /// Only names that start with this are counted.
    below: String,
    next_slot: u32,
    /// The scan starts again when this count of the store changes.
    moved_keys: u64,
    kinds: BTreeMap<&'static str, Share>,
    prefixes: HashMap<(&'static str, String), Share>,
    usage: Usage,
}

impl UsageScan {
    pub(crate) fn new(below: &str) -> Self {
        Self { below: below.into(), ..Self::default() }
    }

    /// Scans the next batch, and returns whether the scan is complete.
    pub(crate) fn step(&mut self, member: &Member<Heap>, now: Now) -> bool {
        let moved_keys = member.store().map.moved_keys();
        if self.moved_keys != moved_keys {
            *self = Self { moved_keys, ..Self::new(&self.below) };
        }

        let map = &member.store().map;
        let slots = Budget::slots(member, self.next_slot, Reading::Keys);
        self.next_slot = slots.end;
        for occupant in slots.filter_map(|slot| map.occupant(slot)) {
            let (kind, name) = if occupant.is_visible {
                classify(member, now, occupant.key, occupant.is_head)
            } else {
                ("deleted", None)
            };
            let [.., bytes] = occupant.charges;
            self.count(kind, name.as_deref(), Share { entries: occupant.entries, bytes });
        }

        // No occupant includes the tombstones of fields and members.
        let is_complete = self.next_slot >= slot_count(member);
        let (entries, [.., bytes]) = map.packed_tombstones();
        if is_complete && entries > 0 {
            self.count("deleted", None, Share { entries, bytes });
        }
        is_complete
    }

    fn count(&mut self, kind: &'static str, name: Option<&str>, share: Share) {
        if !name.unwrap_or_default().starts_with(&self.below) {
            return;
        }
        self.kinds.entry(kind).or_default().add(share);

        let Some(name) = name else { return };
        self.prefixes.entry((kind, prefix_of(name, self.below.len()).into())).or_default().add(share);
        if self.prefixes.len() > TRACKED_PREFIXES_MAX {
            self.usage.approximate = true;
            self.prefixes = self.take_largest(TRACKED_PREFIXES_MAX / 2).into_iter().collect();
        }
    }

    /// Removes all prefixes, and returns the largest ones in order. The rest is added to `other_prefixes`.
    fn take_largest(&mut self, count: usize) -> Vec<((&'static str, String), Share)> {
        let mut all: Vec<_> = self.prefixes.drain().collect();
        all.sort_unstable_by(|(group, share), (other_group, other_share)| {
            other_share.bytes.cmp(&share.bytes).then_with(|| group.cmp(other_group))
        });

        for (_, share) in all.drain(count.min(all.len())..) {
            self.usage.other_prefixes.add(share);
        }
        all
    }

    /// The result, with at most `limit` prefixes.
    pub(crate) fn finish(mut self, limit: usize) -> Usage {
        let prefixes = self.take_largest(limit).into_iter();
        let prefixes = prefixes.map(|((kind, prefix), share)| Group { kind, prefix: Some(prefix), share }).collect();
        let mut kinds: Vec<_> =
            self.kinds.into_iter().map(|(kind, share)| Group { kind, prefix: None, share }).collect();
        kinds.sort_by_key(|group| std::cmp::Reverse(group.share.bytes));
        Usage { kinds, prefixes, ..self.usage }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_ends_at_the_next_separator() {
        for (name, skipped, prefix) in [("a/b:c", 0, "a/"), ("a/b:c", 2, "a/b:"), ("a/b:c", 4, "a/b:c"), ("", 0, "")] {
            assert_eq!(prefix_of(name, skipped), prefix);
        }

        // A long prefix is cut between two characters.
        assert_eq!(prefix_of(&("€".repeat(30) + "/"), 0), "€".repeat(21));
    }

    #[test]
    fn a_large_prefix_is_found_among_more_prefixes_than_are_tracked() {
        let mut scan = UsageScan::new("");
        let one = Share { entries: 1, bytes: 10 };

        // The large prefix appears only when the table has long been full.
        for at in 0..3 * TRACKED_PREFIXES_MAX {
            scan.count("keys", Some(&at.to_string()), one);
            if at >= 2 * TRACKED_PREFIXES_MAX {
                scan.count("keys", Some("late/key"), one);
            }
            assert!(scan.prefixes.len() <= TRACKED_PREFIXES_MAX);
        }

        let usage = scan.finish(1);
        assert!(usage.approximate && usage.prefixes[0].prefix.as_deref() == Some("late/"), "{usage:?}");
        assert_eq!(usage.prefixes[0].share.entries + usage.other_prefixes.entries, usage.kinds[0].share.entries);
    }
}

//! Counts what the store does not count itself, by scanning it in bounded steps.

use std::collections::BTreeSet;
use std::time::Duration;

use rumormill_core::storage::Heap;
use rumormill_core::{Member, Now, ServiceApi as _, Value};
use tokio::time::Instant;

use super::budget::{Budget, Reading, release, slot_count};
use super::subject::Subject;

/// A result, or an unfinished scan, is discarded after this time.
const AGE_MAX: Duration = Duration::from_mins(5);

/// Counts that the store itself does not keep.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Sizes {
    pub(crate) counters: usize,
    pub(crate) sets: usize,
    /// Keys with a TTL.
    pub(crate) expiring: usize,
}

#[derive(Debug, Default)]
struct Scan {
    next_slot: u32,
    /// Hashes of names, because counters and sets have many slots.
    counters: BTreeSet<u64>,
    sets: BTreeSet<u64>,
    expiring: usize,
}

impl Scan {
    fn count(&mut self, subject: &Subject<'_>, member: &Member<Heap>, now: Now) {
        let map = &member.store().map;
        match subject {
            Subject::Counter(name) => {
                self.counters.insert(map.secret_hash(Value::Text(name)));
            }
            Subject::Element { set, .. } => {
                self.sets.insert(map.secret_hash(Value::Text(set)));
            }
            Subject::Key(key) => {
                // Unlike `key_info`, this does not read the value.
                let expires = member.keys(now).get(key).is_some_and(|found| found.remaining_ms().is_some());
                self.expiring += usize::from(expires);
            }
            Subject::IntKey(_) => {
                let expires = subject.key_info(member, now).is_some_and(|info| info.remaining_ms.is_some());
                self.expiring += usize::from(expires);
            }
        }
    }
}

/// A scan that all readers share, and the result of the previous one.
#[derive(Debug, Default)]
pub(crate) struct Census {
    /// Both with the time of their last step.
    scan: Option<(Scan, Instant)>,
    latest: Option<(Sizes, Instant)>,
}

impl Census {
    /// Continues or starts a scan. Returns its result if that completes it.
    pub(crate) fn step(&mut self, member: &Member<Heap>, now: Now) -> Option<Sizes> {
        let mut scan = self.scan.take().map_or_default(|(scan, _)| scan);
        let slots = Budget::slots(member, scan.next_slot, Reading::Keys);
        scan.next_slot = slots.end;
        for subject in slots.filter_map(|slot| Subject::in_slot(member, now, slot)) {
            scan.count(&subject, member, now);
        }

        if scan.next_slot < slot_count(member) {
            self.scan = Some((scan, Instant::now()));
            return None;
        }

        let sizes = Sizes { counters: scan.counters.len(), sets: scan.sets.len(), expiring: scan.expiring };
        self.latest = Some((sizes, Instant::now()));
        release(sizes.counters + sizes.sets, scan);
        Some(sizes)
    }

    /// The result of the last complete scan, if it is recent.
    pub(crate) fn latest(&self) -> Option<Sizes> {
        self.latest.map(|(sizes, _)| sizes)
    }

    pub(super) fn release_if_idle(&mut self) {
        self.latest.take_if(|(_, at)| at.elapsed() >= AGE_MAX);
        if self.scan.as_ref().is_some_and(|(_, at)| at.elapsed() >= AGE_MAX) {
            self.restart();
        }
    }

    pub(super) fn restart(&mut self) {
        if let Some((scan, _)) = self.scan.take() {
            release(scan.counters.len() + scan.sets.len(), scan);
        }
    }
}

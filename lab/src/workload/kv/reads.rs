//! Checkers for key reads: a read returns only written values, and never an older timestamp than an earlier read. Stale
//! reads are counted.
//!
//! [`super::lww`] determines the winner of each key, so the final check here only compares the nodes' memory.
//!
//! Maelstrom has no such workload.

use std::collections::BTreeMap;

use super::lww::{Read, Write};
use crate::check::monotonic::replay;
use crate::check::staleness::ReadCounts;
use crate::check::view::View;
use crate::check::{Found, final_state, monotonic, phantom};
use crate::diagnostic::Example;
use crate::history::{Answer, Call, Op, Phase};
use crate::settings::Micros;

pub(in crate::workload) fn final_state(view: &View<'_>) -> Found {
    let mut found = Found::default();
    final_state::common(view, |call| matches!(call, Call::KvRead(_)), &mut found);
    found
}

pub(in crate::workload) fn phantom(view: &View<'_>) -> Found {
    let written = |op: &Op| match op.call {
        Call::Write { key, value } => vec![(key, value)],
        _ => Vec::new(),
    };
    let shown = |op: &Op| match (&op.call, op.answer()) {
        (&Call::KvRead(key), Some(&Answer::Value(value, _))) => vec![(key, value)],
        (_, _) => Vec::new(),
    };
    phantom::under_keys(view, written, shown).findings()
}

pub(super) fn monotonic(view: &View<'_>) -> Found {
    monotonic::findings(regressions(view))
}

/// Describes the reads that returned an older timestamp than an earlier read from the same process.
fn regressions(view: &View<'_>) -> Vec<Example> {
    // A missing value counts as older than every timestamp, unless the key may have been deleted.
    let stamp = |op: &Op| Some(Read::of(op)?.winner?.stamp);
    let deletions = deletions(view);
    let deletions_of = |key: u64| deletions.get(&key).into_iter().flatten();

    // A missing value is attributed to one of the deletions invoked by then, and nothing older may appear afterwards. A
    // deletion with an unknown outcome may have had any timestamp.
    let seen = |latest: Option<u64>, op: &Op| match (stamp(op), latest, &op.call) {
        (None, Some(latest), Call::KvRead(key)) => {
            let before = deletions_of(*key).filter(|deletion| deletion.invoked_us <= op.completed_us);
            before.map(|deletion| deletion.stamp.unwrap_or(latest)).filter(|stamp| *stamp >= latest).min()
        }
        (shown, _, _) => shown,
    };

    // If a clock is behind, a write after a deletion may be older than the deleted value.
    let may_be_behind = |op: &Op, latest: Option<u64>| match op.call {
        Call::KvRead(key) if view.settings.has_wrong_clocks() => {
            deletions_of(key).any(|deletion| deletion.stamp.is_none() || deletion.stamp >= latest)
        }
        _ => false,
    };

    let mut broken = Vec::new();
    replay(
        view,
        |op| match op.call {
            Call::KvRead(key) => Some(key),
            _ => None,
        },
        |latest: &mut Option<u64>, op| *latest = (*latest).max(seen(*latest, op)),
        |latest, op| {
            if seen(*latest, op) < *latest && !may_be_behind(op, *latest) {
                let node = view.node(op.node);
                let at = view.time(op.completed_us);
                let now = stamp(op).map_or("no value".to_owned(), |stamp| format!("timestamp {stamp}"));
                let key = if let Call::KvRead(key) = op.call { key } else { 0 };
                let text = format!("{node} showed {now} for k{key} at {at} after timestamp {}", latest.unwrap_or(0));
                monotonic::add(view, &mut broken, text, op, |earlier| {
                    earlier.call == op.call && stamp(earlier) == *latest
                });
            }
        },
    );
    broken
}

struct Deletion {
    invoked_us: Micros,
    /// None if the outcome is unknown.
    stamp: Option<u64>,
}

/// The deletions of each key that may have happened.
fn deletions(view: &View<'_>) -> BTreeMap<u64, Vec<Deletion>> {
    let mut all: BTreeMap<u64, Vec<Deletion>> = BTreeMap::new();
    for op in view.history.ops.iter().filter(|op| op.may_have_happened()) {
        if let Call::Delete(key) = op.call {
            let stamp = if let Some(&Answer::Stamp(stamp)) = op.answer() { Some(stamp) } else { None };
            all.entry(key).or_default().push(Deletion { invoked_us: op.invoked_us, stamp });
        }
    }
    all
}

pub(super) fn staleness(view: &View<'_>) -> Found {
    let surviving = view.history.ops.iter().filter(|op| view.died(op).is_none());
    let mut writes: Vec<Write<'_>> = surviving.filter_map(Write::of).collect();
    writes.sort_unstable_by_key(|write| write.op.completed_us);
    let mut acknowledged = writes.into_iter().peekable();

    let mut latest_by_key = BTreeMap::new();
    let mut counts = ReadCounts::default();
    for op in view.history.ops.iter().filter(|op| op.phase == Phase::Main) {
        let Some(read) = Read::of(op) else { continue };
        while let Some(write) = acknowledged.next_if(|write| write.op.completed_us < op.invoked_us) {
            let latest = latest_by_key.entry(write.key).or_insert(write);
            *latest = std::cmp::max_by_key(*latest, write, |write| (write.stamp, !write.is_deletion()));
        }

        let is_stale = latest_by_key.get(&read.key).is_some_and(|latest| match read.winner {
            Some(winner) => winner.stamp < latest.stamp,
            None => !latest.is_deletion(),
        });
        counts.record(is_stale);
    }
    counts.findings()
}

#[cfg(test)]
mod tests {
    use crate::check::testing::Run;
    use crate::history::{Answer, Call};
    use crate::judgement::Validity;
    use crate::settings::Workload;

    #[test]
    fn value_from_another_key_is_a_phantom() {
        let mut run = Run::new(Workload::Kv, 1);
        run.ok(0, 100, 101, Call::Write { key: 1, value: 5 }, Answer::Stamp(10));
        run.ok(0, 200, 201, Call::KvRead(2), Answer::Value(5, 10));
        run.finds("phantom", Validity::Invalid, &["k2=5 by n0"]);
    }

    #[test]
    fn rejected_write_is_a_phantom() {
        let mut run = Run::new(Workload::Kv, 1);
        run.fail(0, 100, Call::Write { key: 1, value: 5 });
        run.ok(0, 200, 201, Call::KvRead(1), Answer::Value(5, 10));
        run.finds("phantom", Validity::Invalid, &["had failed", "k1=5 by n0"]);
    }

    #[test]
    fn stamps_must_not_decrease_per_key() {
        let mut run = Run::new(Workload::Kv, 1);
        run.ok(0, 200, 201, Call::KvRead(1), Answer::Value(5, 20));
        run.ok(0, 300, 301, Call::KvRead(2), Answer::Value(6, 10));
        run.is_silent("monotonic");
        run.ok(0, 400, 401, Call::KvRead(1), Answer::Value(4, 19));
        run.finds("monotonic", Validity::Invalid, &["timestamp 19 for k1 at 0.40 s after timestamp 20"]);
        run.settings.clocks_us = vec![(0, -5)];
        run.finds("monotonic", Validity::Invalid, &["timestamp 19 for k1 at 0.40 s after timestamp 20"]);
        run.ok(0, 300, 301, Call::Delete(1), Answer::Stamp(21));
        run.is_silent("monotonic");
    }

    #[test]
    fn vanishing_value_is_invalid() {
        let mut run = Run::new(Workload::Kv, 1);
        run.ok(0, 200, 201, Call::KvRead(1), Answer::Value(5, 20));
        run.ok(0, 400, 401, Call::KvRead(1), Answer::Missing);
        run.finds("monotonic", Validity::Invalid, &["showed no value for k1"]);
    }

    #[test]
    fn nothing_older_may_appear_after_a_deletion() {
        let mut run = Run::new(Workload::Kv, 1);
        run.ok(0, 200, 201, Call::KvRead(1), Answer::Value(5, 20));
        run.ok(0, 300, 301, Call::Delete(1), Answer::Stamp(25));
        run.ok(0, 400, 401, Call::KvRead(1), Answer::Missing);
        run.is_silent("monotonic");
        run.ok(0, 500, 501, Call::KvRead(1), Answer::Value(5, 20));
        run.finds("monotonic", Validity::Invalid, &["timestamp 20 for k1 at 0.50 s after timestamp 25"]);
    }

    #[test]
    fn missing_value_is_not_attributed_to_a_later_deletion() {
        let mut run = Run::new(Workload::Kv, 1);
        run.ok(0, 200, 201, Call::KvRead(1), Answer::Value(5, 20));
        run.info(0, 300, Call::Delete(1));
        run.ok(0, 400, 401, Call::KvRead(1), Answer::Missing);
        run.ok(0, 500, 501, Call::KvRead(1), Answer::Value(6, 30));
        run.ok(0, 600, 601, Call::Delete(1), Answer::Stamp(40));
        run.is_silent("monotonic");
    }

    fn counts(run: &Run) -> (usize, usize) {
        let judgement = run.judge();
        (judgement.reads, judgement.stale_reads)
    }

    #[test]
    fn read_older_than_an_acknowledged_write_is_stale() {
        let mut run = Run::new(Workload::Kv, 2);
        run.ok(0, 100, 101, Call::Write { key: 1, value: 5 }, Answer::Stamp(10));
        run.ok(1, 200, 201, Call::KvRead(1), Answer::Missing);
        run.ok(1, 210, 211, Call::KvRead(1), Answer::Value(5, 10));
        run.ok(1, 220, 221, Call::KvRead(1), Answer::Value(6, 11));
        run.ok(1, 230, 231, Call::KvRead(1), Answer::Value(4, 9));
        run.ok(1, 240, 241, Call::KvRead(2), Answer::Missing);
        assert_eq!(counts(&run), (5, 2));
    }
}

//! Checks last-writer-wins: all nodes return the same winner, no acknowledged write or deletion is newer than the
//! winner, and timestamps never decrease. A deletion counts as a write without a value, so a resurrected key appears as
//! an outdated winner.
//!
//! Maelstrom has no such workload.

use std::collections::{BTreeMap, BTreeSet};

use crate::check::Found;
use crate::check::final_state::differing;
use crate::check::members::DELETED_DURING_TURNOVER;
use crate::check::monotonic::replay;
use crate::check::view::{Fate, View};
use crate::check::words::{count, were};
use crate::diagnostic::{Diagnostic, Example};
use crate::history::{Answer, Call, Op};
use crate::trace::End;

pub(crate) fn check(view: &View<'_>) -> Found {
    let mut found = Found::default();
    let written = view.history.ops.iter().any(|op| matches!(op.answer(), Some(Answer::Stamp(_))));
    if !written {
        found.unknown(
            "no-acknowledgement",
            "No write was acknowledged: a longer time limit or a higher share of writes may help.".to_owned(),
        );
    }

    check_same_winner(view, &mut found);
    check_latest_wins(view, &mut found);
    check_timestamps_unchanged(view, &mut found);
    check_timestamps_advance(view, &mut found);
    check_timestamps_distinct(view, &mut found);
    found
}

/// A value with the timestamp of its write.
#[derive(Clone, Copy)]
pub(super) struct Version {
    value: i64,
    pub(super) stamp: u64,
}

impl Version {
    fn describe(self) -> String {
        format!("{} with timestamp {}", self.value, self.stamp)
    }
}

/// An acknowledged read.
#[derive(Clone, Copy)]
pub(super) struct Read {
    pub(super) key: u64,
    /// `None` if the key had no value.
    pub(super) winner: Option<Version>,
}

impl Read {
    pub(super) fn of(op: &Op) -> Option<Self> {
        let Call::KvRead(key) = op.call else { return None };
        match *op.answer()? {
            Answer::Value(value, stamp) => Some(Self { key, winner: Some(Version { value, stamp }) }),
            Answer::Missing => Some(Self { key, winner: None }),
            _ => None,
        }
    }

    fn describe(self) -> String {
        self.winner.map_or("no value".to_owned(), Version::describe)
    }
}

/// An acknowledged write or deletion.
#[derive(Clone, Copy)]
pub(super) struct Write<'a> {
    pub(super) op: &'a Op,
    pub(super) key: u64,
    /// `None` for a deletion.
    value: Option<i64>,
    pub(super) stamp: u64,
}

impl<'a> Write<'a> {
    pub(super) fn of(op: &'a Op) -> Option<Self> {
        let Answer::Stamp(stamp) = *op.answer()? else { return None };
        match op.call {
            Call::Write { key, value } => Some(Self { op, key, value: Some(value), stamp }),
            Call::Delete(key) => Some(Self { op, key, value: None, stamp }),
            _ => None,
        }
    }

    pub(super) fn is_deletion(self) -> bool {
        self.value.is_none()
    }

    /// At equal timestamps a deletion wins over a write.
    fn supersedes(self, other: Self) -> bool {
        self.stamp > other.stamp || (self.stamp == other.stamp && self.is_deletion())
    }

    fn describe(self) -> String {
        match self.value {
            Some(value) => Version { value, stamp: self.stamp }.describe(),
            None => format!("a deletion with timestamp {}", self.stamp),
        }
    }
}

/// Checks that all nodes end with the same value and timestamp for each key.
fn check_same_winner(view: &View<'_>, found: &mut Found) {
    let mut keys: BTreeMap<u64, Vec<(String, &Op)>> = BTreeMap::new();
    for op in view.closing() {
        if let Some(read) = Read::of(op) {
            keys.entry(read.key).or_default().push((read.describe(), op));
        }
    }

    let differ = differing(view, keys, |op, key| Write::of(op).is_some_and(|write| write.key == key));
    if !differ.is_empty() {
        let keys = count(differ.len(), "key");
        let message = format!("In the end nodes had different winners for {keys}{}", view.recovery_hint());
        found.note("different-winners", view.final_validity(), message).examples(differ);
    }
}

/// Checks that no acknowledged write of a key is newer than the final winner. Keys whose latest write was lost with its
/// process are skipped, because that write may already have superseded all copies of the others.
fn check_latest_wins(view: &View<'_>, found: &mut Found) {
    let mut latest = BTreeMap::new();
    for write in view.history.ops.iter().filter_map(Write::of) {
        if latest.get(&write.key).is_none_or(|earlier| write.supersedes(*earlier)) {
            latest.insert(write.key, write);
        }
    }
    latest.retain(|_, write| view.died(write.op).is_none());

    let mut lost = BTreeMap::new();
    let mut during_turnover = BTreeMap::new();
    let mut late_writes = BTreeMap::new();
    let may_have_purged = !view.trace.journeys.has_purged_nothing;
    for op in view.closing() {
        let Some(read @ Read { key, winner }) = Read::of(op) else { continue };
        let Some(&write) = latest.get(&key) else { continue };
        let is_outdated = match winner {
            None => !write.is_deletion() && !may_be_deleted(view, key, write.op),
            Some(winner) => {
                let is_written_after_purge = || may_have_purged && follows_deletion(view, key, winner.value, write.op);
                winner.stamp < write.stamp && !is_written_after_purge()
            }
        };
        if !is_outdated {
            continue;
        }

        let text = format!(
            "{} shows {} for k{key}, and {} acknowledged {} at {}",
            view.node(op.node),
            read.describe(),
            view.node(write.op.node),
            write.describe(),
            view.time(write.op.completed_us)
        );
        let may_be_purged = may_have_purged && write.is_deletion();
        let keys = if may_be_purged && missed_a_member(view, write.op) {
            &mut during_turnover
        } else if may_be_purged && winner.is_some_and(|winner| came_in_late_message(view, winner.value, write)) {
            &mut late_writes
        } else {
            &mut lost
        };
        keys.entry(key).or_insert(Example::of(text, [write.op.index, op.index]));
    }

    let turnover = "a documented limit: the deleting node had started without its state, and purged the tombstone \
                    before it knew all members. Replace one member at a time.";
    let late_write = "a documented limit: only a late message of a crashed process had the write, and the tombstone \
                      was no longer kept. Delete the key again.";
    for (rule, keys, cause) in [
        ("outdated-winner", lost, None),
        (DELETED_DURING_TURNOVER, during_turnover, Some(turnover)),
        (Diagnostic::LATE_WRITE_OF_DEAD_PROCESS, late_writes, Some(late_write)),
    ] {
        if !keys.is_empty() {
            let message =
                format!("The latest write did not win for {}{}", count(keys.len(), "key"), view.recovery_hint());
            let failure = found.note(rule, view.final_validity(), message).examples(keys.into_values());
            failure.cause = cause.map(str::to_owned);
        }
    }
}

/// Whether the process that acknowledged an operation still rejected an older member afterwards.
fn missed_a_member(view: &View<'_>, op: &Op) -> bool {
    view.trace.journeys.unknown_members.iter().any(|&(at_us, node)| {
        node == op.node && at_us >= op.completed_us && view.uptime.incarnation(node, op.invoked_us, at_us).is_some()
    })
}

/// Whether, in the keyspace, the value was lost with its writer, whose message then arrived after the deletion
/// had been purged.
fn came_in_late_message(view: &View<'_>, value: i64, deletion: Write<'_>) -> bool {
    let journeys = &view.trace.journeys;
    let key = deletion.key;
    let purge = journeys.watermarks.iter().find(|(_, watermark)| *watermark >= deletion.stamp);
    let Some(&(purged_us, _)) = purge else { return false };
    let Some(write) = view.history.ops.iter().find(|op| op.call == Call::Write { key, value }) else { return false };
    let has_keyspace = !journeys.deletion_probes.is_empty();
    if !has_keyspace || view.died(write) != Some(Fate::Undelivered) {
        return false;
    }

    let is_writer_running = |at_us| view.uptime.incarnation(write.node, write.invoked_us, at_us).is_some();
    let first_arrivals = (0..view.trace.messages.len()).filter_map(|index| match journeys.end(index)? {
        (End::Arrived, took_us) => Some((index, took_us)),
        _ => None,
    });
    first_arrivals.chain(journeys.copies()).any(|(index, took_us)| {
        let message = &view.trace.messages[index];
        let arrived_us = message.sent_us + took_us;
        let follows_write = message.from as usize == write.node && message.sent_us >= write.invoked_us;
        let outlives_writer = is_writer_running(message.sent_us) && !is_writer_running(arrived_us);
        follows_write && outlives_writer && arrived_us >= purged_us
    })
}

/// Whether the value was written after the deletion by a node whose clock may be behind. The tombstone may have been
/// purged by then, so the write survives, as its client expects.
fn follows_deletion(view: &View<'_>, key: u64, value: i64, deletion: &Op) -> bool {
    let mut ops = view.history.ops.iter().filter(|op| op.invoked_us >= deletion.completed_us);
    let is_deleted = matches!(deletion.call, Call::Delete(_)) && view.settings.has_wrong_clocks();
    is_deleted && ops.any(|op| op.call == Call::Write { key, value })
}

/// Whether an unanswered deletion may have a later timestamp than a write. On another process, the deletion may be
/// earlier by as much as the clocks differ.
fn may_be_deleted(view: &View<'_>, key: u64, write: &Op) -> bool {
    let is_unanswered_deletion =
        |op: &&Op| op.call == Call::Delete(key) && op.answer().is_none() && op.may_have_happened();
    let is_same_process =
        |op: &Op| op.node == write.node && view.uptime.incarnation(op.node, op.invoked_us, write.invoked_us).is_some();
    let spread_us = view.trace.clock_spread_us(view.settings);

    view.history.ops.iter().filter(is_unanswered_deletion).any(|deletion| {
        let earlier_by_us = write.invoked_us.saturating_sub(deletion.completed_us) as f64;
        let tolerance_us = if is_same_process(deletion) { 0.0 } else { spread_us };
        earlier_by_us <= tolerance_us
    })
}

/// Checks that every read returns a value with the timestamp of its write.
fn check_timestamps_unchanged(view: &View<'_>, found: &mut Found) {
    let mut stamps: BTreeMap<(u64, i64), Vec<u64>> = BTreeMap::new();
    // A write with an unknown outcome can account for one more timestamp.
    let mut unknown: BTreeMap<(u64, i64), usize> = BTreeMap::new();
    for op in &view.history.ops {
        if let Some(Write { key, value: Some(value), stamp, .. }) = Write::of(op) {
            stamps.entry((key, value)).or_default().push(stamp);
        } else if let Call::Write { key, value } = op.call
            && op.may_have_happened()
        {
            *unknown.entry((key, value)).or_default() += 1;
        }
    }

    let mut wrong = Vec::new();
    for op in &view.history.ops {
        let Some(Read { key, winner: Some(version @ Version { value, stamp }) }) = Read::of(op) else { continue };
        let known = stamps.entry((key, value)).or_default();
        if known.contains(&stamp) {
            continue;
        }

        if let Some(left) = unknown.get_mut(&(key, value)).filter(|left| **left > 0) {
            *left -= 1;
            known.push(stamp);
        } else if let Some(first) = known.first() {
            let node = view.node(op.node);
            let at = view.time(op.completed_us);
            let text =
                format!("{node} shows k{key}={} at {at}, elsewhere it has timestamp {first}", version.describe());
            wrong.push(Example::of(text, [op.index]));
        }
    }

    if !wrong.is_empty() {
        let n = count(wrong.len(), "read");
        found
            .invalid("changed-timestamp", format!("{n} showed a value with a timestamp other than that of its write"))
            .examples(wrong);
    }
}

/// Checks that a write's timestamp exceeds every timestamp that its process returned before the write was invoked. If
/// clocks are over a minute apart, this holds only per key, and only for keys that are never deleted, because a
/// node purges its tombstones.
fn check_timestamps_advance(view: &View<'_>, found: &mut Found) {
    let stamp = |op: &Op| Write::of(op).map(|write| write.stamp).or_else(|| Some(Read::of(op)?.winner?.stamp));
    let deleted_key = |op: &Op| if let Call::Delete(key) = op.call { Some(key) } else { None };
    let deleted: BTreeSet<u64> = view.history.ops.iter().filter_map(deleted_key).collect();

    // Timestamps are compared within a group: one for each key, or else one for all.
    let is_per_key = view.trace.has_far_clocks(view.settings);
    let group = |op: &Op| match op.call {
        _ if !is_per_key => Some(0),
        Call::Write { key, .. } | Call::KvRead(key) if !deleted.contains(&key) => Some(key),
        _ => None,
    };

    let mut wrong = Vec::new();
    replay(
        view,
        group,
        |latest: &mut Option<u64>, op| *latest = (*latest).max(stamp(op)),
        |latest, op| {
            if let (Some(write), Some(latest)) = (Write::of(op), *latest)
                && write.stamp <= latest
            {
                let node = view.node(op.node);
                let at = view.time(op.completed_us);
                let text = format!("{node} wrote k{}={} at {at} after timestamp {latest}", write.key, write.describe());
                wrong.push(Example::of(text, [op.index]));
            }
        },
    );

    if !wrong.is_empty() {
        let n = count(wrong.len(), "write");
        let symptom = format!("{n} got a timestamp no later than one that the same process had returned before");
        found.invalid("old-timestamp", symptom).examples(wrong);
    }
}

/// Checks that no process gives two writes the same timestamp, even if they overlap.
fn check_timestamps_distinct(view: &View<'_>, found: &mut Found) {
    let mut given: BTreeMap<(usize, usize, u64), Vec<&Op>> = BTreeMap::new();
    for Write { op, stamp, .. } in view.history.ops.iter().filter_map(Write::of) {
        let Some(incarnation) = view.incarnation(op) else { continue };
        given.entry((op.node, incarnation, stamp)).or_default().push(op);
    }

    // `check_timestamps_advance` covers writes that do not overlap.
    let overlap = |ops: &[&Op]| ops.array_windows().any(|[earlier, later]| later.invoked_us <= earlier.completed_us);
    let twice = given.into_iter().filter(|(_, ops)| overlap(ops));
    let twice: Vec<Example> = twice
        .map(|((node, _, stamp), ops)| {
            Example::of(format!("{stamp} by {} to {} writes", view.node(node), ops.len()), [ops[0].index, ops[1].index])
        })
        .collect();
    if !twice.is_empty() {
        let n = were(twice.len(), "timestamp");
        found.invalid("duplicate-timestamp", format!("{n} given to more than one write of a process")).examples(twice);
    }
}

#[cfg(test)]
mod tests {
    use crate::check::testing::Run;
    use crate::history::{Answer, Call, Outcome, Phase};
    use crate::judgement::Validity;
    use crate::settings::Workload;
    use crate::trace::End;

    fn write(run: &mut Run, node: usize, at: u64, value: i64, stamp: u64) -> usize {
        run.ok(node, at, at + 1, Call::Write { key: 1, value }, Answer::Stamp(stamp))
    }

    fn read(run: &mut Run, node: usize, at: u64, value: i64, stamp: u64) {
        run.ok(node, at, at + 1, Call::KvRead(1), Answer::Value(value, stamp));
    }

    /// n0 writes 5 with timestamp 10, and n1 writes 6 with timestamp 12. Both finally return the given value.
    fn ends_with(value: i64, stamp: u64) -> Run {
        let mut run = Run::new(Workload::Kv, 2);
        write(&mut run, 0, 100, 5, 10);
        write(&mut run, 1, 200, 6, 12);
        for node in 0..2 {
            read(&mut run, node, 20_600, value, stamp);
        }
        run
    }

    #[test]
    fn the_latest_write_everywhere_passes() {
        ends_with(6, 12).passes();
    }

    #[test]
    fn an_older_winner_is_invalid() {
        let parts = &["n0 shows 5 with timestamp 10 for k1", "n1 acknowledged 6 with timestamp 12 at 0.20 s"];
        ends_with(5, 10).finds("lww", Validity::Invalid, parts);
    }

    #[test]
    fn missing_final_value_is_invalid() {
        let mut run = Run::new(Workload::Kv, 1);
        write(&mut run, 0, 100, 5, 10);
        run.ok(0, 20_600, 20_601, Call::KvRead(1), Answer::Missing);
        run.finds("lww", Validity::Invalid, &["n0 shows no value for k1"]);
    }

    /// n0 writes 6 with timestamp 12 and deletes it. Both nodes finally return `answer`.
    fn deleted_and_ends_with(answer: &Answer) -> Run {
        let mut run = Run::new(Workload::Kv, 2);
        write(&mut run, 0, 200, 6, 12);
        run.ok(0, 300, 301, Call::Delete(1), Answer::Stamp(15));
        for node in 0..2 {
            run.ok(node, 20_600, 20_601, Call::KvRead(1), answer.clone());
        }
        run
    }

    #[test]
    fn write_after_deletion_may_survive_with_a_slow_clock() {
        let mut run = Run::new(Workload::Kv, 2);
        run.ok(0, 300, 301, Call::Delete(1), Answer::Stamp(15));
        write(&mut run, 1, 400, 6, 12);
        for node in 0..2 {
            read(&mut run, node, 20_600, 6, 12);
        }
        run.finds("lww", Validity::Invalid, &["n0 shows 6 with timestamp 12 for k1"]);

        run.settings.clocks_us = vec![(1, -5)];
        run.is_silent("lww");
    }

    #[test]
    fn resurrected_key_is_invalid() {
        deleted_and_ends_with(&Answer::Missing).is_silent("lww");
        let parts = &["n0 shows 6 with timestamp 12 for k1", "n0 acknowledged a deletion with timestamp 15 at 0.30 s"];
        deleted_and_ends_with(&Answer::Value(6, 12)).finds("lww", Validity::Invalid, parts);
    }

    #[test]
    fn resurrected_key_is_a_documented_limit_only_if_the_deleting_process_missed_a_member() {
        let rule = |rejected_ms: u64, node| {
            let mut run = deleted_and_ends_with(&Answer::Value(6, 12));
            run.kill(0, 1_000, &[], &[]);
            run.trace.journeys.unknown_members.push((rejected_ms * 1_000, node));
            let found = run.diagnostic("lww");
            (found.rule, found.cause.is_some())
        };
        assert_eq!(rule(400, 0), (super::DELETED_DURING_TURNOVER, true));
        assert_eq!([rule(250, 0), rule(400, 1), rule(3_000, 0)], [("outdated-winner", false); 3]);
    }

    #[test]
    fn missed_member_excuses_no_resurrected_key_if_nothing_was_purged() {
        let mut run = deleted_and_ends_with(&Answer::Value(6, 12));
        run.kill(0, 1_000, &[], &[]);
        run.trace.journeys.unknown_members.push((400_000, 0));

        run.trace.journeys.has_purged_nothing = true;

        assert_eq!(run.diagnostic("lww").rule, "outdated-winner");
    }

    /// n1 writes, sends a message at `sent_ms`, and is killed at 250 ms. n0 deletes the key at 300 ms, in vain,
    /// and purges the tombstone at 2,500 ms.
    fn with_late_message(sent_ms: u64, arrived_ms: u64) -> Run {
        let mut run = Run::new(Workload::Kv, 2);
        let lost = write(&mut run, 1, 200, 6, 12);
        run.message(sent_ms, 1);
        run.trace.journeys.record_send(Vec::new());
        run.trace.journeys.record_end(0, End::Arrived, (arrived_ms - sent_ms) * 1_000);
        run.trace.journeys.deletion_probes.push(1);
        run.trace.journeys.watermarks = vec![(100_000, 14), (2_500_000, 15)];
        run.kill(1, 250, &[], &[lost]);

        run.ok(0, 300, 301, Call::Delete(1), Answer::Stamp(15));
        for node in 0..2 {
            read(&mut run, node, 20_600, 6, 12);
        }
        run
    }

    #[test]
    fn late_message_of_a_dead_writer_is_a_documented_limit_only_if_it_can_have_brought_the_value() {
        let rule = |sent_ms, arrived_ms| with_late_message(sent_ms, arrived_ms).diagnostic("lww").rule;

        assert_eq!(rule(210, 3_000), super::Diagnostic::LATE_WRITE_OF_DEAD_PROCESS);
        assert_eq!(rule(100, 3_000), "outdated-winner", "it was sent before the write");
        assert_eq!(rule(2_000, 3_000), "outdated-winner", "the next process has sent it");
        assert_eq!(rule(210, 2_400), "outdated-winner", "the tombstone was still kept");
    }

    #[test]
    fn late_message_excuses_nothing_without_a_purge_in_the_keyspace_or_if_a_peer_had_the_value() {
        let rule = |change: fn(&mut Run)| {
            let mut run = with_late_message(210, 3_000);
            change(&mut run);
            run.diagnostic("lww").rule
        };

        assert_eq!(rule(|run| run.trace.journeys.watermarks.truncate(1)), "outdated-winner");
        assert_eq!(rule(|run| run.trace.journeys.deletion_probes.clear()), "outdated-winner");
        assert_eq!(rule(|run| run.trace.deaths.clear()), "outdated-winner");
    }

    #[test]
    fn write_from_a_slow_clock_survives_an_earlier_deletion_only_after_a_purge() {
        let mut run = Run::new(Workload::Kv, 2);
        run.settings.clocks_us = vec![(1, -1_000_000)];
        run.ok(0, 100, 101, Call::Delete(1), Answer::Stamp(20));
        write(&mut run, 1, 6_000, 5, 10);
        for node in 0..2 {
            run.ok(node, 20_600, 20_601, Call::KvRead(1), Answer::Value(5, 10));
        }
        run.is_silent("lww");

        run.trace.journeys.has_purged_nothing = true;

        assert_eq!(run.diagnostic("lww").rule, "outdated-winner");
    }

    #[test]
    fn unanswered_deletion_excuses_only_earlier_writes() {
        for (asked_ms, is_excused) in [(150, true), (6_000, false)] {
            let mut run = Run::new(Workload::Kv, 1);
            run.info(0, 100, Call::Delete(1));
            write(&mut run, 0, asked_ms, 5, 10);
            run.ok(0, 20_600, 20_601, Call::KvRead(1), Answer::Missing);

            if is_excused {
                run.is_silent("lww");
            } else {
                run.finds("lww", Validity::Invalid, &["n0 shows no value for k1"]);
            }
        }
    }

    #[test]
    fn unanswered_deletion_excuses_a_later_write_only_on_another_process_with_wrong_clocks() {
        let is_excused = |deleting_node, clocks_us: &[(usize, i64)]| {
            let mut run = Run::new(Workload::Kv, 2);
            run.settings.clocks_us = clocks_us.to_vec();
            run.info(deleting_node, 100, Call::Delete(1));
            write(&mut run, 0, 6_000, 5, 10);
            run.ok(0, 20_600, 20_601, Call::KvRead(1), Answer::Missing);
            run.findings("lww").is_empty()
        };

        let slow_writer = [(0, -30_000_000)];
        assert!(is_excused(1, &slow_writer));
        assert!(!is_excused(0, &slow_writer));
        assert!(!is_excused(1, &[]));
        assert!(!is_excused(1, &[(0, -100_000)]), "the clocks differ by less than the time between the two");
    }

    #[test]
    fn different_winners_with_equal_stamps_are_invalid() {
        let mut run = Run::new(Workload::Kv, 2);
        write(&mut run, 0, 100, 5, 10);
        write(&mut run, 1, 100, 6, 10);
        read(&mut run, 0, 20_600, 5, 10);
        read(&mut run, 1, 20_600, 6, 10);
        run.finds("lww", Validity::Invalid, &["k1 is 5 with timestamp 10 at n0; 6 with timestamp 10 at n1"]);
    }

    #[test]
    fn either_write_may_win_a_tie() {
        let mut run = Run::new(Workload::Kv, 2);
        write(&mut run, 0, 100, 5, 10);
        write(&mut run, 1, 100, 6, 10);
        read(&mut run, 0, 20_600, 5, 10);
        read(&mut run, 1, 20_600, 5, 10);
        run.is_silent("lww");
    }

    #[test]
    fn indefinite_write_may_win_with_one_stamp() {
        let mut run = Run::new(Workload::Kv, 2);
        write(&mut run, 0, 100, 5, 10);
        run.info(1, 200, Call::Write { key: 1, value: 6 });
        read(&mut run, 0, 20_600, 6, 15);
        read(&mut run, 1, 20_600, 6, 15);
        run.is_silent("lww");

        read(&mut run, 1, 20_700, 6, 16);
        let findings = run.findings("lww");
        assert!(
            findings
                .iter()
                .any(|f| f.message().contains("6 with timestamp 16") && f.message().contains("it has timestamp 15"))
        );
    }

    #[test]
    fn altered_stamp_is_invalid() {
        ends_with(6, 13).finds("lww", Validity::Invalid, &["6 with timestamp 13", "elsewhere it has timestamp 12"]);
    }

    #[test]
    fn write_lost_in_a_crash_need_not_win() {
        let mut run = ends_with(5, 10);
        run.kill(1, 300, &[1], &[]);
        run.is_silent("lww");
    }

    #[test]
    fn lost_write_excuses_only_what_it_superseded() {
        for (died, is_excused) in [(1, true), (0, false)] {
            let mut run = ends_with(5, 10);
            for op in run.history.ops.iter_mut().filter(|op| op.phase != Phase::Main) {
                op.outcome = Outcome::Ok { answer: Answer::Missing };
            }
            run.kill(1, 300, &[died], &[]);

            if is_excused {
                run.is_silent("lww");
            } else {
                run.finds("lww", Validity::Invalid, &["no value"]);
            }
        }
    }

    #[test]
    fn non_increasing_stamps_are_invalid() {
        for stamp in [10, 9] {
            let mut run = Run::new(Workload::Kv, 1);
            write(&mut run, 0, 100, 5, 10);
            write(&mut run, 0, 200, 6, stamp);
            run.finds("lww", Validity::Invalid, &["n0 wrote k1=6", "at 0.20 s after timestamp 10"]);
        }
    }

    #[test]
    fn write_must_be_newer_than_earlier_reads() {
        let mut run = Run::new(Workload::Kv, 2);
        write(&mut run, 0, 100, 5, 10);
        read(&mut run, 1, 200, 5, 10);
        write(&mut run, 1, 300, 6, 8);
        run.finds("lww", Validity::Invalid, &["n1 wrote k1=6 with timestamp 8 at 0.30 s after timestamp 10"]);
    }

    #[test]
    fn stamps_may_decrease_after_a_restart() {
        let mut run = Run::new(Workload::Kv, 1);
        write(&mut run, 0, 100, 5, 10);
        run.kill(0, 200, &[], &[]);
        write(&mut run, 0, 1300, 6, 8);
        run.is_silent("lww");
    }

    #[test]
    fn concurrent_writes_need_distinct_stamps() {
        let mut run = Run::new(Workload::Kv, 1);
        run.ok(0, 100, 150, Call::Write { key: 1, value: 5 }, Answer::Stamp(10));
        run.ok(0, 110, 140, Call::Write { key: 2, value: 6 }, Answer::Stamp(9));
        run.is_silent("lww");
        run.ok(0, 120, 130, Call::Write { key: 3, value: 7 }, Answer::Stamp(10));
        run.finds("lww", Validity::Invalid, &["10 by n0 to 2 writes"]);
    }

    #[test]
    fn no_acknowledged_write_is_unknown() {
        let mut run = Run::new(Workload::Kv, 1);
        run.ok(0, 100, 101, Call::KvRead(1), Answer::Missing);
        run.finds("lww", Validity::Unknown, &["No write was acknowledged"]);
    }
}

//! Checks that messages and offsets match one to one, that every acknowledged message is polled, and that polls return
//! only messages that were sent.
//!
//! Maelstrom checks this too.

use std::collections::BTreeMap;

use super::records::{Records, Sent};
use super::{add, causes, report};
use crate::check::Found;
use crate::diagnostic::{Evidence, Example, Explanation};
use crate::history::{Call, Op, Outcome, Phase};
use crate::trace::FaultChange;

pub(super) fn check(records: &Records<'_>, found: &mut Found) {
    check_offsets(records, found);
    check_all_polled(records, found);
    check_only_sent(records, found);
    check_successes(records, found);
}

fn check_offsets(records: &Records<'_>, found: &mut Found) {
    let mut shared_offsets = Vec::new();
    let mut duplicates = Vec::new();
    for (key, log) in &records.logs {
        let mut places: BTreeMap<i64, Vec<i64>> = BTreeMap::new();
        for (offset, values) in log {
            for value in values {
                places.entry(*value).or_default().push(*offset);
            }
            if values.len() > 1 {
                let sends: Vec<String> = records.sends(*key, *offset).take(2).map(|send| records.place(send)).collect();
                let sends =
                    if sends.is_empty() { String::new() } else { format!(" (sent to {})", sends.join(" and ")) };
                let values: Vec<String> = values.iter().map(i64::to_string).collect();
                let text = format!("k{key} has {} at {offset}{sends}", values.join(" and "));
                add(&mut shared_offsets, text, || causes::shared_offset(records, *key, *offset));
            }
        }

        for (value, offsets) in places.into_iter().filter(|(_, offsets)| offsets.len() > 1) {
            let list: Vec<String> = offsets.iter().map(i64::to_string).collect();
            add(&mut duplicates, format!("k{key}={value} is at {}", list.join(" and ")), || {
                let send = records.sent.get(&(*key, value)).map(|sent| sent.op.index);
                let polls =
                    offsets[..2].iter().filter_map(|offset| records.poll_with(*key, |pair| *pair == (*offset, value)));
                Explanation::without_cause(Evidence::of_entry(*key, offsets[0]).ops(send).ops(polls))
            });
        }
    }

    report("inconsistent-offsets", "one offset has two messages", shared_offsets, found);
    report("duplicate", "a message has two offsets", duplicates, found);
}

fn check_all_polled(records: &Records<'_>, found: &mut Found) {
    // The highest polled offset of each key.
    let mut polled: BTreeMap<u64, i64> = BTreeMap::new();
    for poll in records.polls.iter().filter(|poll| poll.failed_commit.is_none()) {
        for (offset, _) in poll.list {
            let highest = polled.entry(poll.key).or_insert(*offset);
            *highest = (*highest).max(*offset);
        }
    }

    let mut lost = Vec::new();
    let mut unseen = Vec::new();
    for ((key, value), sent) in &records.sent {
        let Sent { offset: Some(offset), is_acknowledged: true, polled_us: None, .. } = *sent else { continue };
        let text = format!("k{key}={value} at offset {offset} by {}", records.place(sent.op));
        let is_passed = polled.get(key).is_some_and(|highest| *highest > offset);
        add(if is_passed { &mut lost } else { &mut unseen }, text, || causes::unread(records, sent.op, *key, offset));
    }

    report("lost-write", "an acknowledged message was never polled, although a later one was", lost, found);
    report("unseen", "a message was acknowledged, and no poll ever showed it", unseen, found);
}

fn check_only_sent(records: &Records<'_>, found: &mut Found) {
    let mut refused = Vec::new();
    let mut early = Vec::new();
    for ((key, value), Sent { op, has_failed, polled_us, offset, .. }) in &records.sent {
        let Some(polled_us) = polled_us else { continue };
        let explain = || {
            let poll = records.poll_with(*key, |(_, polled)| polled == value);
            Explanation::without_cause(Evidence::of_entry(*key, offset.unwrap_or(0)).ops([op.index]).ops(poll))
        };
        if *has_failed {
            add(&mut refused, format!("k{key}={value}, rejected by {}", records.place(op)), explain);
        } else if *polled_us < op.invoked_us {
            add(&mut early, format!("k{key}={value}, sent at {}", records.view.time(op.invoked_us)), explain);
        }
    }

    let mut unknown_values = BTreeMap::new();
    for poll in &records.polls {
        let unknown = poll.list.iter().filter(|(_, value)| !records.sent.contains_key(&(poll.key, *value)));
        unknown_values.extend(unknown.map(|(offset, value)| {
            let evidence = Evidence::of_entry(poll.key, *offset).ops([poll.op.index]);
            (format!("k{}={value} by {}", poll.key, records.place(poll.op)), evidence)
        }));
    }

    report("G1a", "polls showed a message whose `send` had been rejected", refused, found);
    report("G1c-realtime", "a poll showed a message before it was sent", early, found);
    report(
        "unknown message",
        "polls showed a message that was never sent. Maelstrom's checker stops there, and its run counts as unknown",
        unknown_values.into_iter().map(|(text, evidence)| Example::new(text, evidence)).collect(),
        found,
    );
}

/// Whether a request is of a kind.
type IsKind = fn(&Call) -> bool;

/// Checks that each kind of operation succeeds at least once, and that some operation starts after another has
/// completed.
fn check_successes(records: &Records<'_>, found: &mut Found) {
    let ops = || records.view.history.ops.iter().filter(|op| op.phase == Phase::Main);
    let kinds: [(&str, IsKind); 3] = [
        ("send", |call| matches!(call, Call::Send { .. })),
        ("poll", |call| matches!(call, Call::Poll(_))),
        ("list_committed_offsets", |call| matches!(call, Call::Committed(_))),
    ];
    // If there are only a few requests, all of them may have gone to killed processes.
    let has_kills = records.view.trace.faults.iter().any(|fault| matches!(fault.what, FaultChange::Kill { .. }));
    let few = if has_kills { 3 } else { 0 };

    for (name, is_kind) in kinds {
        // Nothing is sent to a process that is known to be dead.
        let is_sent = |op: &&Op| !matches!(op.outcome, Outcome::Fail { code: -1, .. });
        let all = || ops().filter(|op| is_kind(&op.call)).filter(is_sent);
        if all().count() > few && all().all(|op| op.answer().is_none()) {
            let failure = found.invalid("stats", format!("stats: no `{name}` succeeded."));
            failure.explain(all().next().map_or_default(|op| records.view.explain_failure(op)));
            // In Maelstrom, this request is part of `assign`, and the final `assign` succeeds without it.
            if all().all(|op| matches!(op.call, Call::Committed(_))) {
                failure.lab_only().wrong_results(format!("no `{name}` succeeded"));
            }
        }
    }

    let done = |op: &&Op| op.answer().is_some() && matches!(op.call, Call::Send { .. } | Call::Poll(_));
    let first_end = records.view.history.ops.iter().filter(done).map(|op| op.completed_us).min();
    let last_start = records.view.history.ops.iter().filter(done).map(|op| op.invoked_us).max();
    if first_end.zip(last_start).is_some_and(|(end, start)| start <= end) {
        found.invalid(
            "empty-transaction-graph",
            "empty-transaction-graph: no `send` or `poll` began after another one had succeeded.".to_owned(),
        );
    }
}

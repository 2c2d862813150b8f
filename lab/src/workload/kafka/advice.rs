//! Checks that committed offsets are listed and advance, that offsets follow real time across clients, and that a
//! poll starts at the requested offset.
//!
//! Maelstrom checks none of this, and the findings are only warnings.

use std::collections::BTreeMap;

use super::records::Records;
use crate::check::Found;
use crate::check::words::count;
use crate::diagnostic::{Diagnostic, Example};
use crate::history::{Answer, Call, Op, Phase};
use crate::settings::{Micros, SECOND};

/// The time allowed for a commit to reach all nodes.
const COMMIT_PROPAGATION_US: Micros = 2 * SECOND;
/// Offsets above this, and above ten times the number of messages, cause a warning.
const LARGE_OFFSET: i64 = 100_000;

pub(super) fn check(records: &Records<'_>, found: &mut Found) {
    let highest = Highest::new(records);
    check_committed(records, found);
    check_order(records, &highest, found);
    check_poll_starts(records, found);
    count_stale_polls(records, &highest, found);
    check_form(records, found);
}

/// Returns the warning, if there are any examples.
fn warn<'a>(rule: &'static str, what: &str, list: Vec<Example>, found: &'a mut Found) -> Option<&'a mut Diagnostic> {
    if list.is_empty() {
        return None;
    }

    let n = count(list.len(), "time");
    Some(found.warn(rule, format!("{what}, {n}")).examples(list))
}

/// Each key's highest acknowledged offset over time.
struct Highest(BTreeMap<u64, Vec<(Micros, i64)>>);

impl Highest {
    fn new(records: &Records<'_>) -> Self {
        let mut all: BTreeMap<u64, Vec<(Micros, i64)>> = BTreeMap::new();
        for ((key, _), sent) in &records.sent {
            if sent.is_acknowledged
                && let Some(offset) = sent.offset
            {
                all.entry(*key).or_default().push((sent.op.completed_us, offset));
            }
        }

        for list in all.values_mut() {
            list.sort_unstable();
            let mut highest = i64::MIN;
            for (_, offset) in list {
                highest = highest.max(*offset);
                *offset = highest;
            }
        }
        Self(all)
    }

    fn before(&self, key: u64, at_us: Micros) -> Option<i64> {
        let list = self.0.get(&key)?;
        let count = list.partition_point(|(acknowledged_us, _)| *acknowledged_us < at_us);
        list[..count].last().map(|(_, offset)| *offset)
    }
}

/// A request to commit one key.
#[derive(Clone, Copy)]
struct Commit<'a> {
    op: &'a Op,
    offset: i64,
}

impl Commit<'_> {
    /// Whether every node must know of the commit by this time.
    fn is_due_at(&self, at_us: Micros) -> bool {
        self.op.answer().is_some() && self.op.completed_us + COMMIT_PROPAGATION_US < at_us
    }

    /// Whether the commit replaces an earlier one, both in a log that keeps the highest offset and in one that keeps
    /// the latest.
    fn replaces(&self, earlier: &Self) -> bool {
        let is_same_node = self.op.node == earlier.op.node && earlier.op.completed_us < self.op.invoked_us;
        let follows = earlier.op.answer().is_some() && (is_same_node || earlier.is_due_at(self.op.invoked_us));
        follows && self.offset > earlier.offset
    }
}

/// The commits of one key.
#[derive(Default)]
struct Commits<'a>(Vec<Commit<'a>>);

impl<'a> Commits<'a> {
    fn of_offset(&self, offset: i64) -> impl Iterator<Item = &Commit<'a>> {
        self.0.iter().filter(move |commit| commit.offset == offset)
    }

    /// The highest offset that every node must know of by this time.
    fn due_at(&self, at_us: Micros) -> Option<i64> {
        self.0.iter().filter(|commit| commit.is_due_at(at_us)).map(|commit| commit.offset).max()
    }

    /// A commit that `listing` should have shown, because each commit of the listed `offset` had been replaced.
    fn missed_by(&self, listing: &Op, offset: i64) -> Option<&Commit<'a>> {
        let mut missed = None;
        for listed in self.of_offset(offset).filter(|listed| listed.op.invoked_us <= listing.completed_us) {
            let later = self.0.iter().rfind(|later| later.is_due_at(listing.invoked_us) && later.replaces(listed));
            missed = Some(later?);
        }
        missed
    }
}

/// Checks that `list_committed_offsets` returns the committed offsets.
fn check_committed(records: &Records<'_>, found: &mut Found) {
    let mut commits: BTreeMap<u64, Commits<'_>> = BTreeMap::new();
    let ops = || records.view.history.ops.iter();
    for op in ops() {
        let Call::Commit(offsets) = &op.call else { continue };
        for (key, offset) in offsets {
            commits.entry(*key).or_default().0.push(Commit { op, offset: *offset });
        }
    }

    let mut forgotten = Vec::new();
    let mut outdated = Vec::new();
    let mut invented = Vec::new();
    let mut placeholders = Vec::new();
    for op in ops() {
        let (Call::Committed(keys), Some(Answer::Offsets(listed))) = (&op.call, op.answer()) else { continue };
        let listed: BTreeMap<u64, i64> = listed.iter().copied().collect();
        for key in keys {
            let known = commits.get(key);
            let Some(offset) = listed.get(key) else {
                if let Some(due) = known.and_then(|known| known.due_at(op.invoked_us)) {
                    let text = format!("k{key}, committed at offset {due}, by {}", records.place(op));
                    forgotten.push(Example::of(text, [op.index]));
                }
                continue;
            };

            if must_be_current(records, op)
                && let Some(missed) = known.and_then(|known| known.missed_by(op, *offset))
            {
                let place = records.place(op);
                let text = format!("k{key} at {offset} by {place}, although {} had been committed", missed.offset);
                outdated.push(Example::of(text, [op.index, missed.op.index]));
            }
            if known.is_none_or(|known| known.of_offset(*offset).next().is_none()) {
                let is_due = known.and_then(|known| known.due_at(op.invoked_us)).is_some();
                let is_placeholder = !is_due && precedes_all_messages(records, *key, *offset);
                let list = if is_placeholder { &mut placeholders } else { &mut invented };
                list.push(Example::of(format!("k{key} at {offset} by {}", records.place(op)), [op.index]));
            }
        }
    }

    let what = "`list_committed_offsets` omitted a key that had been committed";
    if let Some(warning) = warn("forgotten-commit", what, forgotten, found) {
        warning.wrong_results("`list_committed_offsets` omitted a committed offset");
    }

    let what = "`list_committed_offsets` showed an offset that a later commit had replaced";
    if let Some(warning) = warn("outdated-commit", what, outdated, found) {
        warning.wrong_results("acknowledged commits did not advance the committed offsets");
    }

    // Many correct solutions list a placeholder for a key without a commit. It makes no consumer skip a message.
    let is_wrong = !invented.is_empty();
    invented.append(&mut placeholders);
    let what = "`list_committed_offsets` showed an offset that was never committed";
    if let Some(warning) = warn("invented-commit", what, invented, found)
        && is_wrong
    {
        warning.wrong_results(what);
    }
}

/// Whether no fault can have kept a commit from the node that answers a listing.
fn must_be_current(records: &Records<'_>, listing: &Op) -> bool {
    let view = records.view;
    let has_recovered =
        listing.phase != Phase::Main && view.trace.healed_us + COMMIT_PROPAGATION_US < listing.invoked_us;
    view.trace.faults.is_empty() || (has_recovered && view.settings.faults.has_only_partitions())
}

/// Whether an offset is lower than that of every message of a key, such as -1, or 0 in a log that starts at 1.
fn precedes_all_messages(records: &Records<'_>, key: u64, offset: i64) -> bool {
    let first = records.logs.get(&key).and_then(|log| log.keys().next());
    first.map_or(offset <= 0, |first| offset < *first)
}

/// Checks that a message sent after another was acknowledged gets a higher offset, even from a different client.
fn check_order(records: &Records<'_>, highest: &Highest, found: &mut Found) {
    let mut back = Vec::new();
    for ((key, value), sent) in &records.sent {
        let before = highest.before(*key, sent.op.invoked_us);
        if let Some((offset, before)) = sent.offset.zip(before).filter(|(offset, before)| offset < before) {
            back.push(Example::of(
                format!("k{key}={value} got {offset} after {before} by {}", records.place(sent.op)),
                [sent.op.index],
            ));
        }
    }

    let what = "A message got a lower offset than one that another client had sent before";
    if let Some(warning) = warn("lower-offset", what, back, found) {
        warning.wrong_results("a later message got a lower offset");
    }
}

fn check_poll_starts(records: &Records<'_>, found: &mut Found) {
    let mut late = Vec::new();
    for poll in &records.polls {
        let (Some(from), Some((first, _))) = (poll.from, poll.list.first()) else { continue };
        let Some((offset, values)) = records.logs.get(&poll.key).and_then(|log| log.range(from..).next()) else {
            continue;
        };

        let mut sends = values.iter().filter_map(|value| records.sent.get(&(poll.key, *value)));
        let is_omitted =
            offset < first && sends.any(|sent| sent.is_acknowledged && sent.op.completed_us < poll.op.invoked_us);
        if is_omitted {
            let place = records.place(poll.op);
            late.push(Example::of(
                format!("k{} from {from} began with {first} instead of {offset} by {place}", poll.key),
                [poll.op.index],
            ));
        }
    }

    let what = "A reply to `poll` did not begin with the first message from the requested offset";
    if let Some(warning) = warn("late-poll-start", what, late, found) {
        warning.wrong_results("`poll` skipped the first message from the requested offset");
    }
}

fn count_stale_polls(records: &Records<'_>, highest: &Highest, found: &mut Found) {
    let mut all = 0;
    let mut stale = 0;
    for op in &records.view.history.ops {
        let (Call::Poll(asked), Some(Answer::Messages(messages))) = (&op.call, op.answer()) else { continue };
        all += usize::from(!asked.is_empty());
        stale += usize::from(asked.iter().any(|(key, from)| misses_latest(op, *key, *from, messages, highest)));
    }

    if stale > 0 {
        found.remark(
            "stale-polls",
            format!("{stale} of {} missed a previously acknowledged message, which is allowed.", count(all, "poll")),
        );
    }
}

/// Whether a poll misses a key's last previously acknowledged message.
fn misses_latest(op: &Op, key: u64, from: i64, messages: &[(u64, Vec<(i64, i64)>)], highest: &Highest) -> bool {
    let list = messages.iter().find(|(shown, _)| *shown == key).map(|(_, list)| list);
    let last = list.and_then(|list| list.iter().map(|(offset, _)| *offset).max()).unwrap_or(from.saturating_sub(1));
    highest.before(key, op.invoked_us).is_some_and(|known| known > last)
}

/// Warns of replies that Maelstrom's checker cannot handle. The exercise allows them, so they are no mistakes.
fn check_form(records: &Records<'_>, found: &mut Found) {
    let empty = records.polls.iter().find(|poll| poll.list.is_empty());
    if let Some(poll) = empty {
        found.warn(
            "empty-list",
            format!(
                "A reply to `poll` has an empty list, first for k{} by {}. Omit such keys: they can crash Maelstrom's \
                 checker or hide later skips from it.",
                poll.key,
                records.place(poll.op)
            ),
        );
    }

    let largest = records.logs.iter().filter_map(|(key, log)| Some((*log.keys().next_back()?, *key))).max();
    let messages = 10 * records.sent.len() as i64;
    if let Some((offset, key)) = largest.filter(|(offset, _)| *offset > LARGE_OFFSET.max(messages)) {
        found.warn(
            "large-offsets",
            format!(
                "Offsets are large: {offset} for k{key}. Maelstrom's checker needs memory for each offset from 0 on."
            ),
        );
    }
}

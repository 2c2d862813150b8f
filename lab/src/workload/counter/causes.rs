//! Finds the evidence and the likely cause for a wrong final total.

use std::collections::{HashMap, HashSet};

use serde_json::Value;

use crate::check::view::View;
use crate::check::words::count;
use crate::diagnostic::{Diagnostic, Event, Evidence, Explanation, Maelstrom, Validity};
use crate::history::{Call, Op};
use crate::trace::log::{Logged, Party};

/// `shortfall` is the sum of the acknowledged increments minus the total. An update that a store has lost or refused
/// makes every node's total wrong.
pub(super) fn explain(view: &View<'_>, read: &Op, shortfall: i128, are_all_wrong: bool, failure: &mut Diagnostic) {
    let is_loss =
        |first: &Logged, second: &Logged| !first.json()["value"].is_string() && !continues(view, first, second);
    let in_store =
        || view.lost_update(0..=view.trace.final_us, is_loss).or_else(|| explain_refused_cas(view, shortfall));
    if are_all_wrong && let Some(explanation) = in_store() {
        failure.explain(explanation);
    } else if let Some(stale) = view.trace.stale_read(view.settings, read.node, read.completed_us) {
        failure.evidence = Evidence::default()
            .noted(Event::Logged(stale.reply), "stale")
            .noted(Event::Logged(stale.newest_write), "the newest value")
            .with([Event::Logged(stale.read)]);
        failure.cause = Some(
            "a stale read. Only a request that changes seq-kv, such as a write of a new value, advances a node to the \
             newest state."
                .to_owned(),
        );
        failure.maelstrom = Maelstrom::OftenMisses("its seq-kv is stale in the final reads only by chance");
    } else if let Some(explanation) = explain_drops(view, read, shortfall) {
        failure.explain(explanation);
    } else {
        failure.explain(Explanation { evidence: last_steps(view, read), cause: view.no_replication() });
    }
}

/// Whether the `second` write adds to the `first` what their common node has received in between. Such a node keeps its
/// total in memory, and reads the key only for its clients.
fn continues(view: &View<'_>, first: &Logged, second: &Logged) -> bool {
    let ops = &view.history.ops;
    let [from, to] = [first, second].map(|write| ops.partition_point(|op| op.invoked_us <= write.sent_us));
    let between = ops[from..to.max(from)].iter().filter(|op| Party::Server(op.node) == second.from);
    let received: i128 = between.map(|op| if let Call::Increment(delta) = op.call { delta.into() } else { 0 }).sum();

    let [before, after] = [first, second].map(|write| write.json()["value"].as_i64().map(i128::from));
    first.from == second.from && before.is_some_and(|before| after == Some(before + received))
}

/// The acknowledged increments that change the total, each with its delta.
fn acknowledged<'a>(view: &View<'a>) -> impl DoubleEndedIterator<Item = (&'a Op, i128)> {
    let ops = view.history.ops.iter().filter(|op| op.answer().is_some() && op.call != Call::Increment(0));
    ops.filter_map(|op| if let Call::Increment(delta) = op.call { Some((op, delta.into())) } else { None })
}

/// Finds increments that were acknowledged although their `cas` was refused.
fn explain_refused_cas(view: &View<'_>, shortfall: i128) -> Option<Explanation> {
    let changes_total = |request: &Value| request["type"] != "cas" || request["from"] != request["to"];
    let mut sum = 0;
    let mut first = None;
    for (op, delta) in acknowledged(view) {
        if let Some(refusal) = view.refused_cas(op, changes_total) {
            sum += delta;
            first.get_or_insert((op, refusal));
        }
    }

    // A node that retries after the acknowledgement loses less than this sum.
    let explains_shortfall = sum == shortfall || (0 < sum && sum < shortfall);
    if !explains_shortfall {
        return None;
    }

    let (op, refusal) = first?;
    let evidence = refusal.noted(Event::Reply(op.index), "acknowledged anyway").ops([op.index]);
    let cause = format!(
        "{} acknowledged an increment although its `cas` was refused. Read the value again, and retry until the `cas` \
         succeeds.",
        view.node(op.node)
    );
    Some(Explanation { evidence, cause: Some(cause) })
}

/// An increment whose first message to the reading node was dropped.
struct Dropped<'a> {
    op: &'a Op,
    delta: i128,
    /// The entry of the log.
    message: usize,
    /// Whether no later message on that link has arrived.
    is_stranded: bool,
}

/// Finds the increments whose message to the reading node was dropped. The lab cannot see whether a later message
/// repeats an increment, so they are the cause only if the sums agree. A node that sends deltas loses all of them, and
/// one that sends totals only the stranded ones. A node that retries briefly is in between.
fn explain_drops(view: &View<'_>, read: &Op, shortfall: i128) -> Option<Explanation> {
    let dropped = find_dropped(view, read);
    let all: i128 = dropped.iter().map(|drop| drop.delta).sum();
    let stranded: i128 = dropped.iter().filter(|drop| drop.is_stranded).map(|drop| drop.delta).sum();
    let is_between = stranded != 0 && (stranded.min(all)..=stranded.max(all)).contains(&shortfall);
    let is_cause = (shortfall == all || is_between) && view.final_validity() == Validity::Invalid;

    let last = dropped.iter().max_by_key(|drop| (drop.is_stranded, drop.message))?;
    let evidence = Evidence::default().with([Event::Logged(last.message)]).ops([last.op.index]);
    let reader = view.node(read.node);
    let observation = if shortfall == all {
        format!(", which is the sum of the {} whose messages to it were dropped", count(dropped.len(), "increment"))
    } else {
        format!(": the last message from {} to it was dropped, and never resent", view.node(last.op.node))
    };
    let cause = format!(
        "{reader} is missing {shortfall}{observation}. Resend each message after a timeout until the peer acknowledges \
         it, or send each node's total periodically."
    );
    Some(Explanation { evidence, cause: is_cause.then_some(cause) })
}

/// An increment travels in its node's next message to the reading node, which a timer may delay. Replies do not count.
fn find_dropped<'a>(view: &View<'a>, read: &Op) -> Vec<Dropped<'a>> {
    let log = &view.trace.journeys.log;
    let mut links: HashMap<Party, Vec<(usize, &Logged)>> = HashMap::new();
    for (at, entry) in log.during(0..=read.completed_us) {
        if entry.to == Party::Server(read.node) && entry.message.is_some() && entry.json()["in_reply_to"].is_null() {
            links.entry(entry.from).or_default().push((at, entry));
        }
    }

    let drops: HashSet<usize> = view.trace.dropped(0..=read.completed_us).map(|(at, _)| at).collect();
    let drop_of = |(op, delta): (&'a Op, i128)| {
        let link = links.get(&Party::Server(op.node))?;
        let later = &link[link.partition_point(|(_, entry)| entry.sent_us < op.invoked_us)..];
        let (message, _) = *later.first().filter(|(at, _)| drops.contains(at))?;
        // An incomplete log may be missing the message that arrived.
        let is_stranded = log.omitted == 0 && later.iter().rev().all(|(at, _)| drops.contains(at));
        Some(Dropped { op, delta, message, is_stranded })
    };
    acknowledged(view).filter_map(drop_of).collect()
}

/// The last increment, the last message that the reading node received, and the other nodes' final reads.
fn last_steps(view: &View<'_>, read: &Op) -> Evidence {
    let mut inputs = view.trace.journeys.log.during(0..=read.completed_us).filter(|(_, entry)| {
        entry.to == Party::Server(read.node) && entry.message.is_some() && view.trace.was_delivered(entry)
    });
    let last_input =
        inputs.next_back().map(|(at, _)| (Event::Logged(at), format!("the last message to {}", view.node(read.node))));
    let last_add =
        acknowledged(view).next_back().map(|(op, _)| (Event::Request(op.index), "the last increment".to_owned()));
    let others = view.closing().filter(|op| op.node != read.node).map(|op| Event::Reply(op.index));
    Evidence { events: last_input.into_iter().chain(last_add).collect(), ..Evidence::default() }.with(others.take(2))
}

#[cfg(test)]
mod tests {
    use crate::check::testing::Run;
    use crate::diagnostic::Event;
    use crate::settings::Workload;
    use crate::trace::End;

    /// n0 acknowledges 2 and then 3. `during` adds the messages of the second increment.
    fn failure(totals: [i64; 2], during: impl Fn(&mut Run)) -> (Vec<Event>, String) {
        let mut run = Run::new(Workload::GCounter, 2);
        run.increment(0, 50, 2);
        run.increment(0, 100, 3);
        during(&mut run);
        for (node, total) in totals.into_iter().enumerate() {
            run.total(node, 20_000, 20_001, total);
        }
        let found = run.diagnostic("counter");
        (found.evidence.events.into_iter().map(|(event, _)| event).collect(), found.cause.unwrap_or_default())
    }

    #[test]
    fn a_refused_cas_is_the_cause_if_its_increment_is_missing() {
        let refuse = |run: &mut Run| {
            run.send(100, (0, 3), r#"{"type":"cas","key":"k","from":0,"to":3,"msg_id":1}"#, End::Arrived);
            run.send(100, (3, 0), r#"{"type":"error","code":22,"in_reply_to":1}"#, End::Arrived);
        };
        let (events, cause) = failure([2, 2], refuse);
        assert!(events[0] == Event::Logged(1) && cause.contains("`cas` was refused"), "{events:?} {cause}");
        assert_eq!(failure([3, 3], refuse).1, "");
    }

    #[test]
    fn a_total_that_a_node_keeps_in_memory_is_no_lost_update() {
        for (second_total, is_blamed) in [(3, true), (5, false)] {
            let (_, cause) = failure([3, 3], |run| {
                for msg_id in 1..=2 {
                    run.send(10, (0, 3), &format!(r#"{{"type":"read","key":"k","msg_id":{msg_id}}}"#), End::Arrived);
                    run.send(10, (3, 0), &format!(r#"{{"value":0,"in_reply_to":{msg_id}}}"#), End::Arrived);
                }
                run.send(50, (0, 3), r#"{"type":"write","key":"k","value":2}"#, End::Arrived);
                run.send(100, (0, 3), &format!(r#"{{"type":"write","key":"k","value":{second_total}}}"#), End::Arrived);
            });
            assert_eq!(cause.contains("loses updates"), is_blamed, "{cause}");
        }
    }

    #[test]
    fn a_dropped_increment_is_shown_and_is_the_cause_if_the_sums_agree() {
        for (total, is_blamed) in [(2, true), (0, false)] {
            let (events, cause) = failure([5, total], |run| {
                run.send(50, (0, 1), r#"{"delta":2}"#, End::Arrived);
                run.send(100, (0, 1), r#"{"delta":3}"#, End::Cut);
            });
            assert_eq!((events[0], cause.starts_with("n1 is missing")), (Event::Logged(1), is_blamed));
        }
    }

    #[test]
    fn a_batch_that_is_dropped_later_is_the_cause() {
        let (_, cause) = failure([5, 0], |run| _ = run.send(600, (0, 1), r#"{"delta":5}"#, End::Cut));
        assert!(cause.contains("the sum of the 2 increments"), "{cause}");
    }

    #[test]
    fn a_dropped_total_is_the_cause_only_if_no_later_message_arrives() {
        for (last, is_blamed) in [(End::Cut, true), (End::Arrived, false)] {
            let (_, cause) = failure([5, 2], |run| {
                run.send(50, (0, 1), r#"{"total":2}"#, End::Cut);
                run.send(70, (0, 1), r#"{"total":2}"#, End::Arrived);
                run.send(100, (0, 1), r#"{"total":5}"#, End::Cut);
                run.send(200, (0, 1), r#"{"total":5}"#, last);
            });
            assert_eq!(cause.contains("dropped, and never resent"), is_blamed, "{cause}");
        }
    }

    #[test]
    fn an_unexplained_total_is_shown_with_the_last_input_and_increment() {
        let (events, cause) = failure([5, 8], |run| _ = run.send(100, (0, 1), r#"{"delta":3}"#, End::Arrived));
        assert_eq!(events, [Event::Logged(0), Event::Reply(3), Event::Request(1), Event::Reply(2)]);
        assert_eq!(cause, "");
    }
}

//! Explains why a node is missing values, for all checkers that can notice it.

use std::collections::BTreeSet;

use super::sets::sets;
use crate::check::view::View;
use crate::check::words::{count, examples};
use crate::diagnostic::route::{Arrival, Carrier, Learning, Spread};
use crate::diagnostic::{Event, Evidence, Example, Explanation};
use crate::history::{Answer, Op};
use crate::judgement::Validity;
use crate::settings::{Micros, SECOND};
use crate::trace::{End, FaultChange, NEVER};

pub(super) const RULE: &str = "missing-values";
/// The maximum number of missing values whose messages are searched for a cause.
const MAX_TRACED: usize = 10;
/// The number of messages that show how far a value got.
const MAX_ATTEMPTS: usize = 3;
/// The time that a node gets to store a value from a message.
const STORE_TIMEOUT_US: Micros = SECOND;
/// Values are still spreading if a node receives a new one this shortly before the final reads.
const STILL_SPREADING_US: Micros = SECOND;

/// Picks one of the values, preferably one with a known cause. `read` is the operation that misses them.
pub(super) fn explain(view: &View<'_>, node: usize, values: &[i64], read: Option<usize>) -> Example {
    let learning = Learning::of(view.history, view.trace);
    // A value that has arrived comes first: if nodes ignore values, they do not forward them either.
    let (unseen, arrived): (Vec<i64>, Vec<i64>) = values.iter().partition(|value| never_arrived(view, node, **value));
    let candidates = arrived.iter().take(MAX_TRACED).chain(unseen.iter().take(MAX_TRACED));
    let mut traced = candidates.filter_map(|value| explain_value(view, &learning, node, *value, read));
    let explanation =
        traced.clone().find(|candidate| candidate.cause.is_some()).or_else(|| traced.next()).unwrap_or_default();

    let some = format!("{} of {}", values.len(), count(sets(view).elements.len().max(values.len()), "value"));
    let name = view.node(node);
    let hints = view.never_synced_hint(node) + &view.recovery_hint();
    let never_reached = read.is_none() || (arrived.is_empty() && sees_input(view, &learning, node));
    let text = if never_reached {
        format!("{some} never reached {name}{hints}.")
    } else {
        format!("The last read of {name} is missing {some}{hints}.")
    };
    Example::explained(text, explanation)
}

fn never_arrived(view: &View<'_>, node: usize, value: i64) -> bool {
    view.trace.arrivals.get(&value).and_then(|arrivals| arrivals.get(node)) == Some(&NEVER)
}

/// Whether the lab can tell which values a node has received: it can read the messages, or none has arrived.
fn sees_input(view: &View<'_>, learning: &Learning, node: usize) -> bool {
    let trace = view.trace;
    let may_have_arrived = |at| trace.journeys.end(at).is_none_or(|(end, _)| end == End::Arrived);
    learning.is_visible()
        || !trace.messages.iter().enumerate().any(|(at, message)| message.to as usize == node && may_have_arrived(at))
}

/// The evidence that a node is missing a value, and the cause if the messages show it.
fn explain_value(
    view: &View<'_>,
    learning: &Learning,
    node: usize,
    value: i64,
    read: Option<usize>,
) -> Option<Explanation> {
    let spread = Spread::of(view.history, view.trace, value)?;
    let mut evidence = Evidence::of_value(value).with([Event::Request(spread.add.index)]);
    evidence.events.extend(read.map(|read| (Event::Reply(read), format!("without {value}"))));
    let route = |node| spread.hops(node).into_iter().rev().map(|hop| Event::Message(hop.message));

    // The value arrived here, and was not stored.
    if spread.reached.contains_key(&node) {
        let ignored = explain_ignored(view, learning, &spread, node, value).unwrap_or_default();
        return Some(Explanation { evidence: evidence.supported_by(ignored.evidence).with(route(node)), ..ignored });
    }

    // Another node ignored the value, and so did not forward it.
    if let Some(ignored) =
        spread.reached.keys().find_map(|other| explain_ignored(view, learning, &spread, *other, value))
    {
        let cause = ignored.cause.map(|cause| format!("{value} did not get to {}. {cause}", view.node(node)));
        return Some(Explanation { evidence: evidence.supported_by(ignored.evidence), cause });
    }

    // The value did not arrive: either the network dropped it, or no node sent it.
    let drops = find_drops(&spread, node);
    let cause = if let Some(last) = drops.last() {
        let dropped = explain_dropped(view, learning, &drops, last, node, value);
        evidence.events.extend(dropped.evidence.events);
        evidence = evidence.with(route(last.from));
        dropped.cause
    } else {
        let unsent = explain_unsent(view, learning, &spread, node, value);
        let sent = spread.carriers.iter().take(MAX_ATTEMPTS).map(|carrier| Event::Message(carrier.message));
        evidence = evidence.supported_by(unsent.evidence).with(sent);
        view.no_replication().or(unsent.cause)
    };

    // A message that was not recorded, or that was still to come, may have carried the value.
    let last_message = view.trace.messages.len().checked_sub(1);
    let are_all_recorded = last_message.is_none_or(|last| view.trace.journeys.values(last).is_some());
    let is_certain = are_all_recorded && view.final_validity() == Validity::Invalid;
    Some(Explanation { evidence, cause: if is_certain { cause } else { None } })
}

/// The messages that would have brought the value to a node. If nothing was sent to the node itself, the value may have
/// been dropped on its way to a node in between.
fn find_drops(spread: &Spread<'_>, node: usize) -> Vec<Carrier> {
    let mut drops = spread.carriers.clone();
    drops.retain(|carrier| !spread.reached.contains_key(&carrier.to));
    if drops.iter().any(|carrier| carrier.to == node) {
        drops.retain(|carrier| carrier.to == node);
    }
    drops
}

/// Shows the last attempts to bring a value to `node`, or to a node in between. The cause is known if a partition
/// dropped them all, and healed after the `last` one.
fn explain_dropped(
    view: &View<'_>,
    learning: &Learning,
    drops: &[Carrier],
    last: &Carrier,
    node: usize,
    value: i64,
) -> Explanation {
    let last_sent_us = view.trace.messages[last.message].sent_us;
    let is_partition_to_blame = drops.iter().all(|carrier| carrier.end == End::Cut);
    let heal = if is_partition_to_blame {
        view.trace.faults.iter().position(|event| event.what == FaultChange::Heal && event.at_us >= last_sent_us)
    } else {
        None
    };

    let attempts = drops.iter().rev().take(MAX_ATTEMPTS).map(|carrier| Event::Message(carrier.message));
    let evidence = Evidence::default().with(heal.map(Event::Fault)).with(attempts);
    if heal.is_none() || !sees_input(view, learning, last.to) || !sees_input(view, learning, node) {
        return Explanation::without_cause(evidence);
    }

    let name = view.node(node);
    let cause = if last.to == node {
        format!(
            "no node sent {value} to {name} again after the heal. Resend on a timer, give each request a timeout, and \
             stop only when the peer has acknowledged that value."
        )
    } else {
        format!(
            "no node ever sent {value} to {name}. A partition dropped it on its way to {}, and it was not resent after \
             the heal. Resend on a timer, with a timeout for each request, until the peer acknowledges it; or compare \
             sets periodically.",
            view.node(last.to)
        )
    };
    Explanation { evidence, cause: Some(cause) }
}

/// Explains a node that received the value in a message, and whose last read is missing it.
fn explain_ignored(
    view: &View<'_>,
    learning: &Learning,
    spread: &Spread<'_>,
    node: usize,
    value: i64,
) -> Option<Explanation> {
    let &Arrival { at_us: arrived_us, message } = spread.reached.get(&node)?;
    let mut reads = view.history.ops.iter().rev().filter(|op| op.node == node);
    let (read, values): (&Op, _) =
        reads.find_map(|op| if let Answer::Elements(values) = op.answer()? { Some((op, values)) } else { None })?;
    if read.invoked_us < arrived_us + STORE_TIMEOUT_US || values.with(|values| values.contains(&value)) {
        return None;
    }

    let evidence = Evidence::default()
        .noted(Event::Message(message?), format!("delivers {value}"))
        .noted(Event::Reply(read.index), format!("without {value}"));

    // If the node stores other values from messages, this integer may be a sequence number. A kill erases values.
    let is_certain = !learning.is_unexplained
        && !learning.from_messages.contains(&node)
        && view.settings.faults.has_only_partitions();
    let cause = format!(
        "{} received {value}, but returns neither it nor any other value from a peer. Check that the handler of this \
         message reads the fields that the sender writes, and stores the values.",
        view.node(node)
    );
    Some(Explanation { evidence, cause: is_certain.then_some(cause) })
}

/// Explains a value that no message carried to the node, if the lab can read the messages.
fn explain_unsent(view: &View<'_>, learning: &Learning, spread: &Spread<'_>, node: usize, value: i64) -> Explanation {
    if !learning.is_visible() || !never_arrived(view, node, value) {
        return Explanation::default();
    }

    let trace = view.trace;
    let name = view.node(node);
    if let Some(late) = learning.latest.filter(|at| trace.messages[*at].sent_us + STILL_SPREADING_US >= trace.final_us)
    {
        let cause = format!(
            "values were still spreading at the final reads, and no node had sent {value} to {name} yet. Send more \
             often, or several values in one message."
        );
        let evidence = Evidence::default().noted(Event::Message(late), "still new to its receiver");
        return Explanation { evidence, cause: Some(cause) };
    }

    let receivers: BTreeSet<usize> = spread.carriers.iter().map(|carrier| carrier.to).collect();
    let others = examples(receivers.iter().map(|other| view.node(*other)));
    let others = if others.is_empty() { "nor to any other node".to_owned() } else { format!("only to {others}") };
    let advice = if learning.is_forwarded || spread.is_forwarded() {
        "Check which peers and values your forwarding skips"
    } else {
        "Forward values from peers too"
    };
    let cause = format!(
        "no node ever sent {value} to {name}, {others}. {advice}, and if you push to random peers, also compare sets \
         periodically."
    );
    Explanation { evidence: Evidence::default(), cause: Some(cause) }
}

#[cfg(test)]
mod tests {
    use crate::check::testing::Run;
    use crate::check::view::View;
    use crate::diagnostic::{Diagnostic, Event};
    use crate::settings::Workload;
    use crate::trace::{End, FaultChange, NEVER};

    /// n0 gets 7 and 8, and sends n1 one message in which the lab sees `visible`. n1 ends with `returned`.
    fn failure(visible: &[i64], returned: &[i64]) -> Diagnostic {
        let mut run = Run::new(Workload::Broadcast, 2);
        for value in [7, 8] {
            run.add(0, 100, 101, value);
            let has_arrived = visible.contains(&value) || returned.contains(&value);
            run.trace.arrivals.insert(value, vec![101_000, if has_arrived { 102_000 } else { NEVER }]);
        }
        run.message(102, 0);
        run.trace.journeys.record_send(visible.to_vec());
        run.trace.journeys.record_end(0, End::Arrived, 0);
        run.read(1, 20_000, 20_001, returned);
        run.diagnostic("convergence")
    }

    #[test]
    fn a_value_is_called_unsent_only_if_the_lab_can_read_the_messages() {
        assert!(failure(&[7], &[7]).cause.unwrap().starts_with("no node ever sent 8 to n1"));
        for unreadable in [failure(&[], &[7]), failure(&[], &[])] {
            assert!(unreadable.cause.is_none() && !unreadable.symptom.contains("never reached"), "{unreadable:?}");
        }
    }

    #[test]
    fn forwarding_is_advised_only_if_no_node_forwards() {
        // 8 stays at n0, and 7 reaches both other nodes.
        for (sender, at_ms, advice) in [
            (0, 200, "Forward values from peers too"),
            (1, 200, "your forwarding skips"),
            (1, 19_900, "still spreading"),
        ] {
            let mut run = Run::new(Workload::Broadcast, 3);
            run.add(0, 100, 101, 7);
            run.add(0, 100, 101, 8);
            run.trace.arrivals.insert(8, vec![101_000, NEVER, NEVER]);
            run.send(102, (0, 1), r#"{"message":7}"#, End::Arrived);
            run.send(at_ms, (sender, 2), r#"{"message":7}"#, End::Arrived);
            run.read(1, 20_000, 20_001, &[7]);
            run.read(2, 20_000, 20_001, &[7]);

            let cause = run.diagnostic("convergence").cause.unwrap();
            assert!(cause.contains(advice), "{cause}");
        }
    }

    #[test]
    fn the_cause_is_about_the_node_of_the_symptom_even_if_the_value_was_lost_on_its_way_to_another() {
        for (end, loss) in [(End::Cut, "A partition dropped it on its way to n1"), (End::Arrived, "n1 received 8, but")]
        {
            // n2 gets 7 from n0, so the lab can read the messages. 8 is sent only to n1.
            let mut run = Run::new(Workload::Broadcast, 3);
            run.add(0, 100, 101, 7);
            run.add(0, 100, 101, 8);
            run.trace.arrivals.insert(8, vec![101_000, if end == End::Arrived { 103_000 } else { NEVER }, NEVER]);
            run.send(102, (0, 2), r#"{"message":7}"#, End::Arrived);
            run.send(103, (0, 1), r#"{"message":8}"#, end);
            run.fault(5_000, FaultChange::Heal);
            run.read(1, 20_000, 20_001, &[]);
            let read = run.read(2, 20_000, 20_001, &[7]);

            let view = View::new(&run.settings, &run.history, &run.trace);
            let example = super::explain(&view, 2, &[8], Some(read));

            let cause = example.cause.unwrap();
            let (first_sentence, rest) = cause.split_once(". ").unwrap();
            assert!(example.text.contains("never reached n2"), "{}", example.text);
            assert!(first_sentence.contains('8') && first_sentence.ends_with(" n2") && rest.contains(loss), "{cause}");
        }
    }

    #[test]
    fn an_ignored_value_is_shown_with_its_delivery_and_the_read() {
        let ignores_all = failure(&[8], &[]);
        assert!(ignores_all.cause.as_ref().unwrap().starts_with("n1 received 8, but"));
        let ignores_one = failure(&[7, 8], &[7]);
        assert_eq!(ignores_one.cause, None);
        for found in [ignores_all, ignores_one] {
            let events: Vec<Event> = found.evidence.events.iter().map(|(event, _)| *event).collect();
            assert_eq!(events[..3], [Event::Request(1), Event::Reply(2), Event::Message(0)]);
        }
    }
}

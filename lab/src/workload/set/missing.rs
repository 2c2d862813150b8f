//! Explains why a node is missing values, for all checkers that can notice it.

use std::collections::BTreeSet;

use super::sets::sets;
use crate::check::view::View;
use crate::check::words::{count, examples};
use crate::diagnostic::route::Spread;
use crate::diagnostic::{Event, Evidence, Example};
use crate::judgement::Validity;
use crate::trace::{End, FaultChange, NEVER};

pub(super) const RULE: &str = "missing-values";
/// The maximum number of missing values whose messages are searched for a cause.
const MAX_TRACED: usize = 10;
/// The number of messages that show how far a value got.
const MAX_ATTEMPTS: usize = 3;

/// Picks one of the values, preferably one with a known cause. `read` is the operation that misses them.
pub(super) fn explain(view: &View<'_>, node: usize, values: &[i64], read: Option<usize>) -> Example {
    let mut traced = values.iter().take(MAX_TRACED).filter_map(|value| follow(view, node, *value, read));
    let (evidence, cause) =
        traced.clone().find(|(_, cause)| cause.is_some()).or_else(|| traced.next()).unwrap_or_default();
    let some = format!("{} of {}", values.len(), count(sets(view).elements.len().max(values.len()), "value"));
    let (name, hints) = (view.node(node), view.never_synced_hint(node) + &view.recovery_hint());
    let text = match read.is_none() || values.iter().all(|value| never_arrived(view, node, *value)) {
        true => format!("{some} never reached {name}{hints}."),
        false => format!("The last read of {name} is missing {some}{hints}."),
    };
    Example { text, evidence, cause }
}

fn never_arrived(view: &View<'_>, node: usize, value: i64) -> bool {
    view.trace.arrivals.get(&value).and_then(|arrivals| arrivals.get(node)) == Some(&NEVER)
}

/// The evidence that a node is missing a value, and the cause if the messages show it.
fn follow(view: &View<'_>, node: usize, value: i64, read: Option<usize>) -> Option<(Evidence, Option<String>)> {
    let trace = view.trace;
    let spread = Spread::of(view.history, trace, value)?;
    let mut evidence = Evidence { value: Some(value), events: Vec::new() }.with([Event::Request(spread.add.index)]);
    evidence.events.extend(read.map(|read| (Event::Reply(read), format!("without {value}"))));
    let route = |node| spread.hops(node).into_iter().rev().map(|(message, _)| Event::Message(message));
    if spread.reached.contains_key(&node) {
        return Some((evidence.with(route(node)), None));
    }
    let receiver = |message: usize| trace.messages[message].to as usize;
    // If nothing was sent to the node itself, the value may have been dropped on its way to a node in between.
    let mut drops = spread.carriers.clone();
    drops.retain(|(message, _)| !spread.reached.contains_key(&receiver(*message)));
    if drops.iter().any(|(message, _)| receiver(*message) == node) {
        drops.retain(|(message, _)| receiver(*message) == node);
    }
    // A message that was not recorded, or that was still to come, may have carried the value.
    let is_certain = view.final_validity() == Validity::Invalid
        && trace.messages.len().checked_sub(1).is_none_or(|last| trace.journeys.values(last).is_some());
    let Some(last) = drops.last().map(|(message, _)| &trace.messages[*message]) else {
        let sent = spread.carriers.iter().take(MAX_ATTEMPTS).map(|(message, _)| Event::Message(*message));
        let receivers = spread.carriers.iter().map(|(message, _)| receiver(*message)).collect();
        return Some((evidence.with(sent), never_sent(view, node, value, &receivers).filter(|_| is_certain)));
    };
    let heal = trace.faults.iter().position(|event| event.what == FaultChange::Heal && event.at_us >= last.sent_us);
    let heal = heal.filter(|_| drops.iter().all(|(_, end)| *end == End::Cut));
    let attempts = drops.iter().rev().take(MAX_ATTEMPTS).map(|(message, _)| Event::Message(*message));
    let cause = format!(
        "no node sent {value} to {} again after the heal. Resend a value until the peer acknowledges it.",
        view.node(last.to as usize)
    );
    let evidence = evidence.with(heal.map(Event::Fault)).with(attempts).with(route(last.from as usize));
    Some((evidence, (is_certain && heal.is_some()).then_some(cause)))
}

/// The cause if the lab can see values in the messages, but none carried this one to the node.
fn never_sent(view: &View<'_>, node: usize, value: i64, receivers: &BTreeSet<usize>) -> Option<String> {
    let has_values = |message| view.trace.journeys.values(message).is_some_and(|values| values.len() > 0);
    if !(0..view.trace.messages.len()).any(has_values) {
        return view.no_replication();
    }
    let others = examples(receivers.iter().map(|other| view.node(*other)));
    let others = if others.is_empty() { "nor to any other node".to_owned() } else { format!("only to {others}") };
    never_arrived(view, node, value).then(|| {
        format!(
            "no node ever sent {value} to {}, {others}. Forward values from peers too, and if you push to random \
             peers, also compare sets periodically.",
            view.node(node)
        )
    })
}

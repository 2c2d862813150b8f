//! A named set with removal, `named-set`. Clients add unique values, remove some recent ones, and read the set.

use std::collections::{BTreeMap, BTreeSet};

use rand::RngExt as _;
use rand_xorshift::XorShiftRng;
use rumormill_core::Workload;

#[cfg(test)]
use super::data_type::Done;
use super::data_type::{Calls, DataType, Effect, Wrong};
use super::fields::Fields;
use crate::check::view::View;
use crate::check::words::{count, examples};
use crate::check::{Checker, Found, final_state};
use crate::diagnostic::Example;
use crate::history::{Answer, Call, Op, Outcome};
use crate::settings::{Micros, Settings, ValueKind};

/// One in this many writes removes a value.
const REMOVE_PERIOD: u32 = 3;
/// A removal picks among this many most recently added values.
const RECENT_VALUES: i64 = 10;

#[derive(Debug)]
pub(crate) struct NamedSet;

impl DataType for NamedSet {
    fn name(&self) -> &'static str {
        "named-set"
    }

    fn of_node(&self) -> Workload {
        Workload::Kv
    }

    fn calls(&self, _: &Settings) -> Box<dyn Calls> {
        Box::new(Changes { next: 0 })
    }

    fn final_read(&self) -> Option<Call> {
        Some(Call::Read)
    }

    fn asks(&self, call: &Call) -> bool {
        matches!(call, Call::Add(_) | Call::Remove(_) | Call::Read)
    }

    fn effect(&self, call: &Call) -> Effect {
        if matches!(call, Call::Read) { Effect::Reads } else { Effect::Changes }
    }

    fn request(&self, call: &Call) -> &'static str {
        match call {
            Call::Add(_) => "set_add",
            Call::Remove(_) => "set_remove",
            _ => "set_read",
        }
    }

    fn fields(&self, call: &Call, values: ValueKind) -> String {
        match call {
            Call::Add(value) | Call::Remove(value) => format!(r#","set":"s","element":{}"#, values.json(*value)),
            _ => r#","set":"s""#.to_owned(),
        }
    }

    fn keys(&self, call: &Call) -> &'static [&'static str] {
        if matches!(call, Call::Read) { &["value"] } else { &[] }
    }

    fn answer(&self, call: &Call, reply: &Fields<'_>, settings: &Settings) -> Result<Answer, Wrong> {
        if !matches!(call, Call::Read) {
            return Ok(Answer::Done);
        }
        // Elements are strings, so an integer appears as its digits.
        let value = |text: String| text.parse().ok().or_else(|| settings.values.read(&text.into()));
        let texts: Option<Vec<String>> = serde_json::from_str(reply.raw("value")).ok();
        let values: Option<Vec<i64>> = texts.and_then(|texts| texts.into_iter().map(value).collect());
        let values = values.ok_or(Wrong { key: "value", wanted: "a list of strings that the lab has added" })?;
        Ok(Answer::Elements(values.into()))
    }

    fn checkers(&self) -> &'static [Checker] {
        const {
            &[
                final_state::checker(differ),
                Checker {
                    name: "named-set",
                    meaning: "only removed elements disappear, and no removed element returns",
                    run: check,
                },
            ]
        }
    }

    /// A node that removes a value that it has seen uses a later timestamp than the add.
    #[cfg(test)]
    fn model(&self, seen: &[Done], done: &Done) -> Answer {
        if !matches!(done.call, Call::Read) {
            return Answer::Done;
        }
        let is_removed =
            |value: i64, stamp: u64| seen.iter().any(|done| done.call == Call::Remove(value) && done.stamp > stamp);
        let values = seen.iter().filter_map(|done| match done.call {
            Call::Add(value) if !is_removed(value, done.stamp) => Some(value),
            _ => None,
        });
        Answer::Elements(values.collect::<BTreeSet<_>>().into_iter().collect::<Vec<_>>().into())
    }

    #[cfg(test)]
    fn corrupted(&self, answer: &Answer) -> Option<Answer> {
        let Answer::Elements(values) = answer else { return None };
        let mut values = values.to_vec();
        values.pop().map(|_| Answer::Elements(values.into()))
    }
}

/// Clients add integers in order, and remove some of the latest.
#[derive(Debug)]
struct Changes {
    next: i64,
}

impl Calls for Changes {
    fn draw(&mut self, _: usize, rng: &mut XorShiftRng, is_write: bool) -> Call {
        if !is_write {
            return Call::Read;
        }
        if self.next > 0 && rng.random_range(0..REMOVE_PERIOD) == 0 {
            return Call::Remove(rng.random_range((self.next - RECENT_VALUES).max(0)..self.next));
        }
        self.next += 1;
        Call::Add(self.next - 1)
    }

    fn inspection(&self) -> Vec<Call> {
        vec![Call::Read]
    }
}

/// Each member's last final read.
fn last_lists(view: &View<'_>) -> BTreeMap<usize, (usize, BTreeSet<i64>)> {
    let lists = view.closing().filter_map(|op| match op.answer() {
        Some(Answer::Elements(values)) if view.uptime.is_member_at(op.node, op.completed_us) => {
            Some((op.node, (op.index, values.to_vec().into_iter().collect())))
        }
        Some(_) | None => None,
    });
    lists.collect()
}

fn differ(view: &View<'_>) -> Found {
    let mut found = Found::default();
    let lists = last_lists(view);
    let all: BTreeSet<i64> = lists.values().flat_map(|(_, list)| list).copied().collect();
    let missing_by_node = lists.iter().filter_map(|(node, (read, list))| {
        let missing: Vec<String> = all.difference(list).map(i64::to_string).collect();
        (!missing.is_empty())
            .then(|| Example::of(format!("{} was missing {}", view.node(*node), examples(missing)), [*read]))
    });
    let missing_by_node: Vec<Example> = missing_by_node.collect();
    if !missing_by_node.is_empty() {
        let (n, hint) = (count(missing_by_node.len(), "node"), view.recovery_hint());
        let message = format!("In the end {n} missed values that others returned{hint}");
        found.note("missing-values", view.final_validity(), message).examples(missing_by_node);
    }
    final_state::common(view, |call| matches!(call, Call::Read), &mut found);
    found
}

/// The operations that added and removed a value.
#[derive(Default)]
struct Fate<'a> {
    added: Vec<&'a Op>,
    removed: Vec<&'a Op>,
}

/// Whether an operation definitely took effect and was not lost in a crash.
fn is_certain(view: &View<'_>, op: &Op) -> bool {
    matches!(op.outcome, Outcome::Ok { .. }) && view.died(op).is_none()
}

fn check(view: &View<'_>) -> Found {
    let mut found = Found::default();
    let mut fates: BTreeMap<i64, Fate<'_>> = BTreeMap::new();
    for op in view.history.ops.iter().filter(|op| op.may_have_happened()) {
        match op.call {
            Call::Add(value) => fates.entry(value).or_default().added.push(op),
            Call::Remove(value) => fates.entry(value).or_default().removed.push(op),
            _ => {}
        }
    }
    let seen = Seen::new(view);
    let (mut lost, mut back, mut unknown) = (Vec::new(), Vec::new(), Vec::new());
    for (node, (read, list)) in last_lists(view) {
        let at = view.node(node);
        for (value, fate) in &fates {
            let is_lost = fate.removed.is_empty() && fate.added.iter().any(|op| is_certain(view, op));
            if is_lost && !list.contains(value) {
                lost.push(Example::of(format!("{value} at {at}"), [fate.added[0].index, read]));
            }
            let saw = |op: &&&Op| {
                is_certain(view, op)
                    && seen.has(view, op, *value, &fate.added)
                    && fate.added.iter().all(|added| added.invoked_us <= op.invoked_us)
            };
            if let Some(op) = fate.removed.iter().find(saw).filter(|_| list.contains(value)) {
                back.push(Example::of(
                    format!("{value} at {at}, removed by {} at {}", view.node(op.node), view.time(op.invoked_us)),
                    [op.index, read],
                ));
            }
        }
        unknown.extend(
            list.iter()
                .filter(|value| !fates.contains_key(value))
                .map(|value| Example::of(format!("{value} at {at}"), [read])),
        );
    }
    let hint = view.recovery_hint();
    for (list, what) in [
        (lost, "was added and never removed, but is missing at the end"),
        (back, "is present at the end, although a node that had seen it removed it"),
        (unknown, "is present at the end, although it was never added"),
    ] {
        if !list.is_empty() {
            let n = count(list.len(), "time");
            found.note(what, view.final_validity(), format!("An element {what}{hint}, {n}")).examples(list);
        }
    }
    found
}

/// When each incarnation of each node first returned each value.
struct Seen(BTreeMap<(usize, usize, i64), Micros>);

impl Seen {
    fn new(view: &View<'_>) -> Self {
        let mut first = BTreeMap::new();
        for op in &view.history.ops {
            let Some(Answer::Elements(values)) = op.answer() else { continue };
            let Some(incarnation) = view.uptime.incarnation(op.node, op.invoked_us, op.completed_us) else { continue };
            values.with(|values| {
                for value in values {
                    let at = first.entry((op.node, incarnation, *value)).or_insert(op.completed_us);
                    *at = op.completed_us.min(*at);
                }
            });
        }
        Self(first)
    }

    /// Whether the node had the value when it was asked to remove it.
    fn has(&self, view: &View<'_>, removal: &Op, value: i64, added: &[&Op]) -> bool {
        let Some(incarnation) = view.uptime.incarnation(removal.node, removal.invoked_us, removal.completed_us) else {
            return false;
        };
        let shown = self.0.get(&(removal.node, incarnation, value)).is_some_and(|at| *at <= removal.invoked_us);
        let added_here = added.iter().any(|op| {
            matches!(op.outcome, Outcome::Ok { .. })
                && op.node == removal.node
                && op.completed_us <= removal.invoked_us
                && view.uptime.incarnation(op.node, op.invoked_us, op.completed_us) == Some(incarnation)
        });
        shown || added_here
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::testing::Run;
    use crate::judgement::Validity;
    use crate::settings::Workload;

    /// 1 is added on the first node and later removed; 2 is added and stays.
    fn run(removal: Outcome, removed_by: usize, end: &[i64]) -> Run {
        let mut run = Run::new(Workload::NamedSet, 2);
        run.add(0, 100, 101, 1);
        run.add(0, 200, 201, 2);
        run.op(removed_by, 300, 301, Call::Remove(1), removal);
        run.end(end);
        run
    }

    #[test]
    fn lost_and_resurrected_elements_are_invalid() {
        let done = || Outcome::Ok { answer: Answer::Done };
        run(done(), 0, &[2]).passes();
        run(done(), 0, &[1, 2]).finds("named-set", Validity::Invalid, &["1 at n0", "removed by n0"]);
        run(done(), 0, &[]).finds("named-set", Validity::Invalid, &["2 at n0", "never removed"]);
        run(done(), 0, &[2, 3]).finds("named-set", Validity::Invalid, &["3 at n0", "never added"]);
        // The other node may not have had the value, and a removal with an unknown outcome is optional.
        run(done(), 1, &[1, 2]).passes();
        for end in [&[1, 2][..], &[2]] {
            run(Outcome::Info { why: String::new() }, 0, end).passes();
        }
    }

    #[test]
    fn returning_an_element_proves_it_was_seen() {
        let mut run = Run::new(Workload::NamedSet, 2);
        run.add(0, 100, 101, 1);
        run.read(1, 200, 201, &[1]);
        run.ok(1, 300, 301, Call::Remove(1), Answer::Done);
        run.end(&[1]);
        run.finds("named-set", Validity::Invalid, &["removed by n1"]);
    }
}

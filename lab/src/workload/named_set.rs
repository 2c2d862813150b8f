//! A named set with removal, `named-set`. Clients add unique values, remove some recent ones, and read the set.
//!
//! The checker requires that only removed elements disappear, and that no removed element returns. Maelstrom has no
//! such workload.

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
        const { &[final_state::checker(compare_final_reads), Checker { name: "named-set", run: check }] }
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

struct FinalRead {
    op: usize,
    values: BTreeSet<i64>,
}

/// Each member's last final read.
fn final_reads(view: &View<'_>) -> BTreeMap<usize, FinalRead> {
    let mut reads = BTreeMap::new();
    for op in view.closing().filter(|op| view.uptime.is_member_at(op.node, op.completed_us)) {
        if let Some(Answer::Elements(values)) = op.answer() {
            reads.insert(op.node, FinalRead { op: op.index, values: values.to_vec().into_iter().collect() });
        }
    }
    reads
}

fn compare_final_reads(view: &View<'_>) -> Found {
    let reads = final_reads(view);
    let all: BTreeSet<i64> = reads.values().flat_map(|read| &read.values).copied().collect();
    let mut missing_by_node = Vec::new();
    for (node, read) in reads.iter().filter(|(_, read)| read.values != all) {
        let missing = examples(all.difference(&read.values).map(i64::to_string));
        missing_by_node.push(Example::of(format!("{} was missing {missing}", view.node(*node)), [read.op]));
    }

    let mut found = Found::default();
    if !missing_by_node.is_empty() {
        let n = count(missing_by_node.len(), "node");
        let hint = view.recovery_hint();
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

impl Fate<'_> {
    fn must_be_present(&self, view: &View<'_>) -> bool {
        self.removed.is_empty() && self.added.iter().any(|op| is_certain(view, op))
    }

    /// A removal after which the value must be absent: its node had the value, and no add was invoked later.
    fn final_removal(&self, view: &View<'_>, seen: &Seen, value: i64) -> Option<&Op> {
        self.removed.iter().copied().find(|removal| {
            is_certain(view, removal)
                && seen.has(view, removal, value, &self.added)
                && self.added.iter().all(|add| add.invoked_us <= removal.invoked_us)
        })
    }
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
    let mut lost = Vec::new();
    let mut resurrected = Vec::new();
    let mut unknown = Vec::new();
    for (node, read) in final_reads(view) {
        let at = view.node(node);
        for (value, fate) in &fates {
            let is_present = read.values.contains(value);
            if !is_present && fate.must_be_present(view) {
                lost.push(Example::of(format!("{value} at {at}"), [fate.added[0].index, read.op]));
            }
            if is_present && let Some(op) = fate.final_removal(view, &seen, *value) {
                let text =
                    format!("{value} at {at}, removed by {} at {}", view.node(op.node), view.time(op.invoked_us));
                resurrected.push(Example::of(text, [op.index, read.op]));
            }
        }
        for value in read.values.iter().filter(|value| !fates.contains_key(value)) {
            unknown.push(Example::of(format!("{value} at {at}"), [read.op]));
        }
    }

    let hint = view.recovery_hint();
    for (list, rule, what) in [
        (lost, "lost-element", "was added and never removed, but is missing at the end"),
        (resurrected, "returned-element", "is present at the end, although a node that had seen it removed it"),
        (unknown, "invented-element", "is present at the end, although it was never added"),
    ] {
        if !list.is_empty() {
            let n = count(list.len(), "time");
            found.note(rule, view.final_validity(), format!("An element {what}{hint}, {n}")).examples(list);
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
            let Some(incarnation) = view.incarnation(op) else { continue };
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
        let Some(incarnation) = view.incarnation(removal) else { return false };

        let shown = self.0.get(&(removal.node, incarnation, value)).is_some_and(|at| *at <= removal.invoked_us);
        let added_here = added.iter().any(|op| {
            matches!(op.outcome, Outcome::Ok { .. })
                && op.node == removal.node
                && op.completed_us <= removal.invoked_us
                && view.incarnation(op) == Some(incarnation)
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
            run(Outcome::Info { why: "".into() }, 0, end).passes();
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

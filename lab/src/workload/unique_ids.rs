//! `unique-ids`: clients request ids, which must all differ.
//!
//! The checker requires that all ids are distinct, and either all integers or all strings. Maelstrom checks this too.

use rand_xorshift::XorShiftRng;
use rumormill_core::Workload;

use super::data_type::{Calls, DataType, Effect, Wrong};
use super::fields::Fields;
use crate::check::view::View;
use crate::check::words::were;
use crate::check::{Checker, Found};
use crate::diagnostic::{Evidence, Example};
use crate::history::{Answer, Call, Op, Scalar};
use crate::settings::{Settings, ValueKind};

/// An id may be any JSON. One that is neither a string nor an `i64` is recorded as its text with this prefix.
const JSON: &str = "json:";
const ROUNDED: &str = "ids above 2^53 are rounded to floating-point numbers, as in JavaScript and in `Reply` of Go's \
                       Maelstrom library. Send the id as a string.";

/// The unique-ids workload. Nodes replicate nothing.
#[derive(Debug)]
pub(crate) struct UniqueIds;

impl DataType for UniqueIds {
    fn name(&self) -> &'static str {
        "unique-ids"
    }

    fn of_node(&self) -> Workload {
        Workload::UniqueIds
    }

    fn is_replicated(&self) -> bool {
        false
    }

    fn calls(&self, _: &Settings) -> Box<dyn Calls> {
        Box::new(Generates)
    }

    fn asks(&self, call: &Call) -> bool {
        matches!(call, Call::Generate)
    }

    fn effect(&self, _: &Call) -> Effect {
        Effect::None
    }

    fn request(&self, _: &Call) -> &'static str {
        "generate"
    }

    fn fields(&self, _: &Call, _: ValueKind) -> String {
        String::new()
    }

    fn keys(&self, _: &Call) -> &'static [&'static str] {
        &["id"]
    }

    fn answer(&self, _: &Call, reply: &Fields<'_>, _: &Settings) -> Result<Answer, Wrong> {
        let text = reply.text("id").map(|text| Scalar::Text(text.into_owned()));
        let id = text.or_else(|| reply.int("id").map(Scalar::Int));
        Ok(Answer::Id(id.unwrap_or_else(|| Scalar::Text(format!("{JSON}{}", reply.raw("id"))))))
    }

    fn lookback(&self) -> usize {
        usize::MAX
    }

    fn checkers(&self) -> &'static [Checker] {
        &[Checker { name: "unique-ids", run: check }]
    }
}

#[derive(Debug)]
struct Generates;

impl Calls for Generates {
    fn draw(&mut self, _: usize, _: &mut XorShiftRng, _: bool) -> Call {
        Call::Generate
    }

    fn inspection(&self) -> Vec<Call> {
        Vec::new()
    }
}

/// An id, and the operation that returned it.
struct Issued<'a> {
    id: &'a Scalar,
    op: &'a Op,
}

fn check(view: &View<'_>) -> Found {
    let mut ids = Vec::new();
    for op in &view.history.ops {
        if let Some(Answer::Id(id)) = op.answer() {
            ids.push(Issued { id, op });
        }
    }
    ids.sort_by_key(|issued| (issued.id, issued.op.index));

    let mut found = Found::default();
    check_distinct(view, &ids, &mut found);
    check_types(view, &ids, &mut found);
    found
}

/// `ids` is sorted, so equal ones are neighbours.
fn check_distinct(view: &View<'_>, ids: &[Issued<'_>], found: &mut Found) {
    let neighbours = ids.iter().zip(ids.iter().skip(1));
    let mut duplicates: Vec<_> = neighbours.filter(|(first, second)| first.id == second.id).collect();
    duplicates.sort_by_key(|(_, second)| second.op.index);
    let Some(&(first, second)) = duplicates.first() else { return };

    let examples = duplicates.iter().map(|(first, second)| {
        let text = format!("{} (by {} and by {})", show(first.id), view.place(first.op), view.place(second.op));
        Example::of(text, [first.op.index, second.op.index])
    });
    let failure =
        found.invalid("duplicate-id", format!("{} issued twice", were(duplicates.len(), "id"))).examples(examples);
    failure.is_irreversible = true;

    let are_large_ids_rounded =
        is_rounded(first.id) == Some(true) && ids.iter().all(|issued| is_rounded(issued.id) != Some(false));
    if are_large_ids_rounded {
        failure.cause = Some(ROUNDED.to_owned());
    } else if first.op.node != second.op.node {
        failure.cause = Some("different nodes can generate the same id. Make the node's name a part of it.".to_owned());
    }
}

fn check_types(view: &View<'_>, ids: &[Issued<'_>], found: &mut Found) {
    if let Some(Issued { id, op }) = ids.iter().find(|issued| is_object(issued.id)) {
        let symptom = format!("Maelstrom cannot sort ids that are JSON objects, such as {}. Use strings.", show(id));
        let unknown = found.unknown("object-id", symptom);
        unknown.evidence = Evidence::default().ops([op.index]);
    }

    let integer = ids.iter().find(|issued| matches!(issued.id, Scalar::Int(_)));
    let string = ids.iter().find(|issued| matches!(issued.id, Scalar::Text(text) if !text.starts_with(JSON)));
    if let (Some(integer), Some(string)) = (integer, string) {
        let describe = |issued: &Issued<'_>| format!("{} by {}", show(issued.id), view.node(issued.op.node));
        let symptom =
            format!("Ids are of two types, integers and strings: {} and {}.", describe(integer), describe(string));
        let failure = found.invalid("mixed-ids", symptom);
        failure.evidence = Evidence::default().ops([integer.op.index, string.op.index]);
        failure.is_irreversible = true;
    }
}

fn is_object(id: &Scalar) -> bool {
    let Scalar::Text(text) = id else { return false };
    text.strip_prefix(JSON).is_some_and(|json| json.starts_with('{'))
}

fn show(id: &Scalar) -> String {
    match id {
        Scalar::Int(id) => id.to_string(),
        Scalar::Text(id) => id.strip_prefix(JSON).map_or_else(|| format!("{id:?}"), str::to_owned),
    }
}

/// Whether an id is written as a 64-bit float is printed: with only the digits that identify it. `None` unless the id
/// is a number of at least 2^53.
fn is_rounded(id: &Scalar) -> Option<bool> {
    let text = show(id);
    let float = text.parse::<f64>().ok().filter(|float| float.abs() >= (1_u64 << f64::MANTISSA_DIGITS) as f64)?;
    Some(text == float.to_string() || text.contains(['.', 'e', 'E']))
}

#[cfg(test)]
mod tests {
    use crate::check::testing::Run;
    use crate::history::{Answer, Call, Scalar};
    use crate::judgement::Validity;
    use crate::settings::Workload;

    fn run(ids: &[Scalar]) -> Run {
        let mut run = Run::new(Workload::UniqueIds, ids.len());
        for (node, id) in ids.iter().enumerate() {
            run.ok(node, 100, 101, Call::Generate, Answer::Id(id.clone()));
        }
        run
    }

    fn text(id: &str) -> Scalar {
        Scalar::Text(id.to_owned())
    }

    #[test]
    fn different_ids_pass() {
        run(&[text("a"), text("b")]).passes();
        run(&[Scalar::Int(1), Scalar::Int(2)]).passes();
    }

    #[test]
    fn duplicate_id_names_both_nodes() {
        let run = run(&[text("a"), text("b"), text("a")]);
        run.finds("unique-ids", Validity::Invalid, &["1 id was issued twice", "\"a\"", "n0", "n2"]);
    }

    #[test]
    fn mixed_id_types_are_invalid() {
        run(&[text("1"), Scalar::Int(1)]).finds("unique-ids", Validity::Invalid, &["two types", "\"1\" by n0"]);
    }

    #[test]
    fn objects_cannot_be_judged() {
        let mut run = Run::new(Workload::UniqueIds, 1);
        run.ok(0, 1, 2, Call::Generate, Answer::Id(Scalar::Text("json:{}".to_owned())));
        run.finds("unique-ids", Validity::Unknown, &["JSON objects"]);
    }

    #[test]
    fn rounding_is_the_cause_only_if_all_large_ids_are_floats() {
        let is_blamed = |ids: [i64; 3]| {
            run(&ids.map(Scalar::Int)).diagnostic("unique-ids").cause.as_deref() == Some(super::ROUNDED)
        };
        let float = 1_152_921_504_606_847_000;
        assert!(is_blamed([float, float, 7]));
        assert!(!is_blamed([float, float, float + 1]) && !is_blamed([7, 7, float]) && !is_blamed([1 << 60; 3]));
    }
}

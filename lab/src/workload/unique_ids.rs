//! `unique-ids`: clients request ids, which must all differ.

use rand_xorshift::XorShiftRng;
use rumormill_core::Workload;

use super::data_type::{Calls, DataType, Effect, Wrong};
use super::fields::Fields;
use crate::check::view::View;
use crate::check::words::{examples, were};
use crate::check::{Checker, Found};
use crate::history::{Answer, Call, Op, Scalar};
use crate::settings::{Settings, ValueKind};

/// An id may be any JSON. One that is neither a string nor an `i64` is recorded as its text with this prefix.
const JSON: &str = "json:";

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

    fn checkers(&self) -> &'static [Checker] {
        &[Checker { name: "unique-ids", meaning: "all ids are unique and of one type", run: check }]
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

/// Checks that all ids are distinct, and either all integers or all strings.
fn check(view: &View<'_>) -> Found {
    let mut found = Found::default();
    let mut ids: Vec<(&Scalar, &Op)> = Vec::new();
    for op in &view.history.ops {
        if let Some(Answer::Id(id)) = op.answer() {
            ids.push((id, op));
        }
    }
    ids.sort_by_key(|&(id, op)| (id, op.index));
    let same: Vec<String> = ids
        .windows(2)
        .filter(|pair| pair[0].0 == pair[1].0)
        .map(|pair| {
            let [(id, first), (_, second)] = [pair[0], pair[1]];
            format!("{} (by {} and by {})", show(id), view.place(first), view.place(second))
        })
        .collect();
    if !same.is_empty() {
        found.invalid(format!("{} issued twice: {}.", were(same.len(), "id"), examples(same)));
    }
    let is_object = |id: &Scalar| matches!(id, Scalar::Text(text) if text.strip_prefix(JSON).is_some_and(|json| json.starts_with('{')));
    if let Some((id, _)) = ids.iter().find(|(id, _)| is_object(id)) {
        found.unknown(format!("Maelstrom cannot sort ids that are JSON objects, such as {}. Use strings.", show(id)));
    }
    let number = ids.iter().find(|(id, _)| matches!(id, Scalar::Int(_)));
    let text = ids.iter().find(|(id, _)| matches!(id, Scalar::Text(text) if !text.starts_with(JSON)));
    if let (Some((a, first)), Some((b, second))) = (number, text) {
        found.invalid(format!(
            "Ids are of two types, integers and strings: {} by {} and {} by {}.",
            show(a),
            view.node(first.node),
            show(b),
            view.node(second.node)
        ));
    }
    found
}

fn show(id: &Scalar) -> String {
    match id {
        Scalar::Int(id) => id.to_string(),
        Scalar::Text(id) => id.strip_prefix(JSON).map_or_else(|| format!("{id:?}"), str::to_owned),
    }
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
}

//! `echo`: clients send a string and expect it back.
//!
//! The checker requires that every echo equals its request. Maelstrom checks this too.

use rand_xorshift::XorShiftRng;
use rumormill_core::Workload;

use super::data_type::{Calls, DataType, Effect, Wrong};
use super::fields::Fields;
use crate::check::view::View;
use crate::check::words::were;
use crate::check::{Checker, Found};
use crate::diagnostic::Example;
use crate::history::{Answer, Call};
use crate::settings::{Settings, ValueKind};

/// The echo workload. Nodes replicate nothing.
#[derive(Debug)]
pub(crate) struct Echo;

impl DataType for Echo {
    fn name(&self) -> &'static str {
        "echo"
    }

    fn of_node(&self) -> Workload {
        Workload::Echo
    }

    fn is_replicated(&self) -> bool {
        false
    }

    fn calls(&self, _: &Settings) -> Box<dyn Calls> {
        Box::new(Texts { next: 0 })
    }

    fn asks(&self, call: &Call) -> bool {
        matches!(call, Call::Echo(_))
    }

    fn effect(&self, _: &Call) -> Effect {
        Effect::None
    }

    fn request(&self, _: &Call) -> &'static str {
        "echo"
    }

    fn fields(&self, call: &Call, _: ValueKind) -> String {
        let Call::Echo(text) = call else { return String::new() };
        format!(r#","echo":{}"#, serde_json::Value::from(text.as_str()))
    }

    fn keys(&self, _: &Call) -> &'static [&'static str] {
        &["echo"]
    }

    fn answer(&self, _: &Call, reply: &Fields<'_>, _: &Settings) -> Result<Answer, Wrong> {
        let text = reply.text("echo").ok_or(Wrong { key: "echo", wanted: "a string" })?;
        Ok(Answer::Echo(text.into_owned()))
    }

    fn lookback(&self) -> usize {
        usize::MAX
    }

    fn checkers(&self) -> &'static [Checker] {
        &[Checker { name: "echo", run: check }]
    }
}

/// Generates strings that differ by a number and contain characters that need escapes.
#[derive(Debug)]
struct Texts {
    next: u64,
}

impl Calls for Texts {
    fn draw(&mut self, _: usize, _: &mut XorShiftRng, _: bool) -> Call {
        let number = self.next;
        self.next += 1;
        Call::Echo(format!("Please echo {number} \"\u{e9}\u{1f600}\""))
    }

    fn inspection(&self) -> Vec<Call> {
        Vec::new()
    }
}

/// Checks that every echo equals the value that was sent.
fn check(view: &View<'_>) -> Found {
    let mut wrong = Vec::new();
    for op in &view.history.ops {
        let (Call::Echo(sent), Some(answer)) = (&op.call, op.answer()) else { continue };
        let back = match answer {
            Answer::Echo(back) if back == sent => continue,
            Answer::Echo(back) => format!("{back:?}"),
            _ => "something else".to_owned(),
        };
        let text =
            format!("{} got {sent:?} and sent back {back} at {}", view.node(op.node), view.time(op.completed_us));
        wrong.push(Example::of(text, [op.index]));
    }

    let mut found = Found::default();
    if !wrong.is_empty() {
        let symptom = format!("{} not what had been sent", were(wrong.len(), "echo"));
        let failure = found.invalid("wrong-echo", symptom).examples(wrong);
        failure.is_irreversible = true;
    }
    found
}

#[cfg(test)]
mod tests {
    use crate::check::testing::Run;
    use crate::history::{Answer, Call};
    use crate::judgement::Validity;
    use crate::settings::Workload;

    #[test]
    fn matching_echo_passes() {
        let mut run = Run::new(Workload::Echo, 1);
        run.ok(0, 100, 101, Call::Echo("a".into()), Answer::Echo("a".into()));
        run.info(0, 200, Call::Echo("b".into()));
        run.passes();
    }

    #[test]
    fn different_echo_is_invalid() {
        let mut run = Run::new(Workload::Echo, 1);
        run.ok(0, 4210, 4211, Call::Echo("a".into()), Answer::Echo("b".into()));
        run.finds("echo", Validity::Invalid, &["n0 got \"a\" and sent back \"b\" at 4.21 s"]);
    }
}

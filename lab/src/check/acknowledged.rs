//! Checks that each kind of request succeeds at least once. A run without any acknowledged operation cannot be judged.
//!
//! Maelstrom checks this too.

use super::Found;
use super::unanswered::{NOT_SUPPORTED, Unanswered, unanswered};
use super::view::View;
use crate::history::{Outcome, Phase};
use crate::trace::Misdeed;

pub(crate) fn check(view: &View<'_>) -> Found {
    let mut found = Found::default();
    let mut main = view.history.ops.iter().filter(|op| op.phase == Phase::Main).peekable();
    if let Some(unanswered) = unanswered(view.settings, view.history, view.trace, None) {
        report_unanswered(view, unanswered, &mut found);
    } else if main.peek().is_none() {
        // The `protocol` checker reports nodes that failed to start.
        if view.trace.complaints.iter().any(|complaint| matches!(complaint.what, Misdeed::NoInit | Misdeed::Exit)) {
            return found;
        }
        found.unknown(
            "no-operations",
            "No operation was invoked. The nodes did not start, or the run was too short.".to_owned(),
        );
    } else if main.all(|op| op.answer().is_none()) {
        let symptom = "No operation was acknowledged. Does the node answer requests of this workload, and does it \
                       flush after each line?";
        let unknown = found.unknown("no-acknowledgement", symptom.to_owned());
        unknown.evidence = view.explain_failure(&view.history.ops[0]).evidence;
    }
    found
}

fn report_unanswered(view: &View<'_>, unanswered: Unanswered<'_>, found: &mut Found) {
    let Unanswered { kind, first, mistake, violation } = unanswered;
    let node = view.node(first.node);
    let symptom =
        format!("No `{kind}` succeeded: {mistake}. The first went to {node} at {}.", view.time(first.invoked_us));
    let failure = found.invalid("never-succeeds", symptom);
    failure.label = Some(format!("no valid `{kind}_ok`"));
    failure.explain(violation.map_or_else(|| view.explain_failure(first), |at| view.explain_violation(at)));

    // Any other error comes from a handler that exists, and says nothing about the format of its replies.
    let may_lack_handler = view.timed_out(first) || matches!(first.outcome, Outcome::Fail { code: NOT_SUPPORTED, .. });
    if violation.is_none() && may_lack_handler {
        let keys = view.settings.workload.data_type().keys(&first.call);
        let keys: String = keys.iter().map(|key| format!(", `{key}`")).collect();
        failure.append(&format!(" The reply needs the type `{kind}_ok`{keys} and `in_reply_to`."));
    }
}

#[cfg(test)]
mod tests {
    use crate::check::testing::Run;
    use crate::history::{Answer, Call, Outcome};
    use crate::judgement::Validity;
    use crate::settings::Workload;

    #[test]
    fn one_acknowledgement_is_enough() {
        let mut run = Run::new(Workload::Echo, 1);
        run.info(0, 100, Call::Echo("a".into()));
        run.ok(0, 200, 201, Call::Echo("b".into()), Answer::Echo("b".into()));
        run.is_silent("acknowledged");
    }

    #[test]
    fn the_format_of_the_reply_is_advised_only_if_a_handler_may_be_missing() {
        for (outcome, completed_ms, is_advised) in [
            (Outcome::Fail { code: 20, text: "key does not exist".into() }, 1, false),
            (Outcome::Info { why: "error 13: crash".into() }, 1, false),
            (Outcome::Fail { code: 10, text: "not supported".into() }, 1, true),
            (Outcome::Info { why: "no reply".into() }, 5_000, true),
        ] {
            let mut run = Run::new(Workload::GCounter, 1);
            run.trace.main_until_us *= 2;
            run.op(0, 0, completed_ms, Call::Read, outcome);

            let symptom = run.diagnostic("acknowledged").symptom;
            assert!(symptom.starts_with("No `read` succeeded"), "{symptom}");
            assert_eq!(symptom.contains("The reply needs"), is_advised, "{symptom}");
        }
    }

    #[test]
    fn a_run_without_an_operation_is_unknown() {
        Run::new(Workload::Echo, 1).finds("acknowledged", Validity::Unknown, &["No operation was invoked"]);
    }

    #[test]
    fn a_run_without_an_acknowledgement_is_unknown() {
        let mut run = Run::new(Workload::Echo, 1);
        run.info(0, 100, Call::Echo("a".into()));
        run.finds("acknowledged", Validity::Unknown, &["No operation was acknowledged"]);
    }
}

//! Checks that each kind of request succeeds at least once. A run without any acknowledged operation cannot be judged.
//!
//! Maelstrom checks this too.

use super::Found;
use super::explain::objection_of_lab;
use super::unanswered::{NOT_SUPPORTED, Unanswered, unanswered};
use super::view::View;
use crate::diagnostic::Maelstrom;
use crate::history::{Op, Phase};
use crate::trace::Violation;

pub(crate) fn check(view: &View<'_>) -> Found {
    let mut found = Found::default();
    let mut main = view.history.ops.iter().filter(|op| op.phase == Phase::Main).peekable();
    if let Some(unanswered) = unanswered(view.settings, view.history, view.trace, None) {
        report_unanswered(view, unanswered, &mut found);
    } else if main.peek().is_none() {
        // The `protocol` checker reports nodes that failed to start.
        if view.trace.complaints.iter().any(|complaint| matches!(complaint.what, Violation::NoInit | Violation::Exit)) {
            return found;
        }
        found.unknown(
            "no-operations",
            "No operation was invoked. The nodes did not start, or the run was too short.".to_owned(),
        );
    } else if main.all(|op| op.answer().is_none()) {
        let question = " Does the node answer requests of this workload, and does it flush after each line?";
        let hint = view.hint_if_unanswered(question);
        let unknown = found.unknown("no-acknowledgement", format!("No operation was acknowledged.{hint}"));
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

    if objection_of_lab(first).is_some() {
        failure.maelstrom = Maelstrom::AcceptsReply;
    }
    if violation.is_some() {
        return;
    }

    let keys = view.settings.workload.data_type().keys(&first.call);
    let keys: String = keys.iter().map(|key| format!(", `{key}`")).collect();
    let reply = format!("the type `{kind}_ok`{keys} and `in_reply_to`");

    // An error shows that the node can format a reply. Unless it is the node's own error 10, a handler exists too.
    let mut requests = view.history.ops.iter().filter(|op| view.settings.workload.request(&op.call) == kind);
    match requests.find(|op| !view.timed_out(op) && !op.is_in_flight()) {
        None => failure.append(&format!(" The reply needs {reply}.")),
        Some(rejected) if lacks_handler(view, rejected) => {
            failure.append(&format!(" Add a handler for `{kind}`, which answers with {reply}."));
        }
        Some(_) => {}
    }
}

/// Whether a node has rejected an operation as not supported, and has not merely passed on that error from a service.
fn lacks_handler(view: &View<'_>, op: &Op) -> bool {
    let calls = view.trace.service_calls(view.settings, op.node, op.invoked_us..=op.completed_us);
    matches!(op.rejection(), Some((NOT_SUPPORTED, _))) && calls.iter().all(|call| call.error != Some(NOT_SUPPORTED))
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
    fn the_format_of_the_reply_is_advised_only_if_the_node_sends_none() {
        let timeout = (Outcome::Info { why: "no reply".into() }, 5_000);
        let definite = (Outcome::Fail { code: 20, text: "key does not exist".into() }, 1);
        let indefinite = (Outcome::Info { why: "error 13: crash".into() }, 1);
        let unsupported = (Outcome::Fail { code: 10, text: "not supported".into() }, 1);

        for (outcomes, ending) in [
            (vec![timeout.clone()], "The reply needs the type `read_ok`, `value` and `in_reply_to`."),
            (vec![definite.clone()], "to n0 at 0.00 s."),
            (vec![indefinite], "to n0 at 0.00 s."),
            (vec![timeout, definite], "to n0 at 0.00 s."),
            (vec![unsupported], "which answers with the type `read_ok`, `value` and `in_reply_to`."),
        ] {
            let mut run = Run::new(Workload::GCounter, 1);
            run.trace.main_until_us *= 2;
            for (outcome, completed_ms) in outcomes {
                run.op(0, 0, completed_ms, Call::Read, outcome);
            }

            let symptom = run.diagnostic("acknowledged").symptom;
            assert!(symptom.starts_with("No `read` succeeded") && symptom.ends_with(ending), "{symptom}");
        }
    }

    #[test]
    fn a_node_that_sends_errors_is_not_asked_whether_it_answers() {
        let mut run = Run::new(Workload::Broadcast, 1);
        run.fail(0, 100, Call::Add(7));

        let findings = run.judge().findings;
        assert!(findings.iter().any(|finding| finding.message() == "No operation was acknowledged."), "{findings:?}");
        assert!(findings.iter().all(|finding| !finding.message().contains('?')), "{findings:?}");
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

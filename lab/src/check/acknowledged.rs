//! Checks that each kind of request succeeds. A run without any acknowledged operation cannot be judged otherwise.

use super::Found;
use super::unanswered::{Unanswered, unanswered};
use super::view::View;
use crate::history::Phase;
use crate::trace::Misdeed;

pub(crate) fn check(view: &View<'_>) -> Found {
    let mut found = Found::default();
    let mut main = view.history.ops.iter().filter(|op| op.phase == Phase::Main).peekable();
    if let Some(Unanswered { kind, first, mistake, violation }) =
        unanswered(view.settings, view.history, view.trace, None)
    {
        let (node, at) = (view.node(first.node), view.time(first.invoked_us));
        let failure = found
            .invalid("never-succeeds", format!("No `{kind}` succeeded: {mistake}. The first went to {node} at {at}."));
        (failure.evidence, failure.cause) = violation.map_or_else(|| view.failed(first), |at| view.violation(at));
        if violation.is_none() {
            let keys = view.settings.workload.data_type().keys(&first.call);
            let keys: String = keys.iter().map(|key| format!(", `{key}`")).collect();
            failure.append(&format!(" The reply needs the type `{kind}_ok`{keys} and `in_reply_to`."));
        }
        failure.label = Some(format!("no valid `{kind}_ok`"));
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
        found.unknown("no-acknowledgement", 
            "No operation was acknowledged. Does the node answer requests of this workload, and does it flush after \
             each line?"
                .to_owned(),).evidence = view.failed(&view.history.ops[0]).0;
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
    fn one_acknowledgement_is_enough() {
        let mut run = Run::new(Workload::Echo, 1);
        run.info(0, 100, Call::Echo("a".into()));
        run.ok(0, 200, 201, Call::Echo("b".into()), Answer::Echo("b".into()));
        run.is_silent("acknowledged");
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

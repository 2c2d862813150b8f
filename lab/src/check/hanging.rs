//! Finds a node that has stopped answering one kind of request, although it may answer the others. The `availability`
//! checker reports it.
//!
//! Maelstrom has no such rule, but a hanging handler fails a challenge if the run has no faults.

use std::collections::BTreeMap;

use super::Found;
use super::view::View;
use super::words::seconds;
use crate::diagnostic::{Diagnostic, Event};
use crate::history::{Op, Phase};
use crate::settings::{Micros, SECOND};

/// A handler hangs if it has answered no request for this long. With Maelstrom's timeout of 5 s that takes two
/// requests, so a single lost one does not count.
const HANG_US: Micros = 10 * SECOND;

/// The latest requests of one kind to one node.
#[derive(Default)]
struct Handler<'a> {
    last_answered: Option<&'a Op>,
    /// The requests after that one, all of which have timed out.
    unanswered: Vec<&'a Op>,
}

impl Handler<'_> {
    fn silent_for_us(&self) -> Micros {
        let span = self.unanswered.first().zip(self.unanswered.last());
        span.map_or(0, |(first, last)| last.completed_us.saturating_sub(first.invoked_us))
    }

    /// Nodes that only leave their final reads unanswered have a finding of their own.
    fn hangs(&self) -> bool {
        self.silent_for_us() >= HANG_US && self.unanswered.len() > 1 && self.unanswered[0].phase == Phase::Main
    }
}

pub(super) fn check(view: &View<'_>, found: &mut Found) {
    // Kills, pauses and lost messages excuse a node.
    if !view.settings.faults.has_only_partitions() {
        return;
    }

    let hanging = handlers(view).into_iter().filter(|(_, handler)| handler.hangs());
    let earliest = hanging.min_by_key(|(_, handler)| handler.unanswered[0].invoked_us);
    let Some(((node, kind), handler)) = earliest else { return };

    let first = handler.unanswered[0];
    let symptom = format!(
        "{} answered no `{kind}` for the last {:.0} s: all {} since {} timed out.",
        view.node(node),
        seconds(handler.silent_for_us()),
        handler.unanswered.len(),
        view.time(first.invoked_us)
    );
    // Maelstrom lets a node wait for its peers during a partition, so that fails no run.
    let diagnostic = if view.trace.faults.is_empty() {
        found.lab_only(Diagnostic::HANGING_HANDLER, symptom)
    } else {
        found.warn(Diagnostic::HANGING_HANDLER, symptom)
    };

    // Dropped messages are no excuse: background gossip makes a deadlock look like a wait for a peer.
    diagnostic.wrong_results(format!("{} stopped answering `{kind}`", view.node(node)));

    let mut explanation = view.explain_failure(first);
    if let Some(answered) = handler.last_answered {
        explanation.evidence = explanation.evidence.noted(Event::Reply(answered.index), "the last reply of its kind");
    }
    diagnostic.explain(explanation);
}

/// The handlers by node and kind of request. An error is an answer too.
fn handlers<'a>(view: &View<'a>) -> BTreeMap<(usize, &'static str), Handler<'a>> {
    let mut handlers: BTreeMap<_, Handler<'a>> = BTreeMap::new();
    for op in &view.history.ops {
        let handler = handlers.entry((op.node, view.settings.workload.request(&op.call))).or_default();
        if view.timed_out(op) {
            handler.unanswered.push(op);
        } else if !op.is_in_flight() {
            handler.last_answered = Some(op);
            handler.unanswered.clear();
        }
    }
    handlers
}

#[cfg(test)]
mod tests {
    use crate::check::testing::Run;
    use crate::history::Call;
    use crate::judgement::Validity;
    use crate::settings::{FaultKind, Workload};
    use crate::trace::{End, FaultChange};

    /// n1 answers one `broadcast` and every `read`. Its other broadcasts time out after 5 s each.
    fn run_with_timeouts_at(times_ms: &[u64]) -> Run {
        let mut run = Run::new(Workload::Broadcast, 2);
        run.add(1, 100, 101, 7);
        for (value, at_ms) in (8..).zip(times_ms) {
            run.info(1, *at_ms, Call::Add(value));
            run.read(1, at_ms + 5_000, at_ms + 5_001, &[7]);
        }
        run
    }

    #[test]
    fn ten_seconds_without_a_reply_of_one_kind_are_invalid() {
        let run = run_with_timeouts_at(&[1_000, 6_002]);

        run.finds("availability", Validity::Invalid, &["n1 answered no `broadcast` for the last 10 s", "all 2 since"]);
        assert!(!run.findings("availability")[0].is_checked_by_maelstrom());
    }

    #[test]
    fn one_timeout_is_no_hang() {
        run_with_timeouts_at(&[1_000]).is_silent("availability");
    }

    #[test]
    fn a_later_reply_or_error_shows_that_the_handler_works() {
        let mut answered = run_with_timeouts_at(&[1_000, 6_002]);
        answered.add(1, 12_000, 12_001, 20);
        answered.is_silent("availability");

        let mut rejected = run_with_timeouts_at(&[1_000, 6_002]);
        rejected.fail(1, 12_000, Call::Add(20));
        rejected.is_silent("availability");
    }

    #[test]
    fn a_partition_leaves_a_warning_and_other_faults_excuse_the_node() {
        let mut run = run_with_timeouts_at(&[1_000, 6_002]);

        run.settings.faults.kinds = vec![FaultKind::Partition];
        run.fault(500, FaultChange::Partition { cuts: 2 });
        run.warns("availability", &["n1 answered no `broadcast`"]);

        run.settings.faults.kinds.push(FaultKind::Pause);
        run.is_silent("availability");
    }

    #[test]
    fn a_hang_under_a_partition_is_a_mistake_although_gossip_is_dropped_during_each_request() {
        let mut run = run_with_timeouts_at(&[1_000, 6_002]);
        run.settings.faults.kinds = vec![FaultKind::Partition];
        run.fault(500, FaultChange::Partition { cuts: 2 });

        run.send(1_500, (1, 0), r#"{"message":8,"msg_id":1}"#, End::Cut);
        run.send(6_500, (1, 0), r#"{"message":9,"msg_id":2}"#, End::Cut);

        assert_eq!(run.clause("availability").unwrap(), "n1 stopped answering `broadcast`");
        assert_eq!(run.diagnostic("availability").cause, None);
    }
}

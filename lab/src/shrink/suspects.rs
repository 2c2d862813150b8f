//! The requests and nodes that the evidence of a failure names. The search tries them first.

use std::collections::BTreeSet;

use crate::diagnostic::Evidence;
use crate::history::{Call, History, Op, Phase};
use crate::recording::Request;
use crate::settings::Micros;
use crate::trace::Trace;

#[derive(Debug, Default)]
pub(crate) struct Suspects {
    pub(super) requests: Vec<Request>,
    pub(super) nodes: BTreeSet<usize>,
}

impl Suspects {
    pub(super) fn of(evidence: &Evidence, history: &History, trace: &Trace) -> Self {
        let places = evidence.places(history, trace);
        let load = history.ops.iter().filter(|op| op.phase == Phase::Main);

        // The messages that carry a value concern other requests only by chance. Any other event belongs to the
        // requests that its node is handling.
        let is_handled_at = |op: &Op, &(node, at_us): &(usize, Micros)| {
            op.node == node && (op.invoked_us..=op.completed_us).contains(&at_us)
        };
        let is_suspect = |op: &&Op| match (evidence.value, &op.call) {
            (Some(value), Call::Add(added)) => *added == value,
            _ => places.iter().any(|place| is_handled_at(op, place)),
        };
        let requests: Vec<Request> = load.filter(is_suspect).map(|op| Request::of(op, trace)).collect();

        let nodes = places.iter().map(|(node, _)| *node).chain(requests.iter().map(|request| request.node)).collect();
        Self { requests, nodes }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::testing::Run;
    use crate::settings::Workload;
    use crate::trace::End;

    fn suspects(run: &Run, checker: &'static str) -> Suspects {
        Suspects::of(&run.diagnostic(checker).evidence, &run.history, &run.trace)
    }

    fn calls(suspects: &Suspects) -> Vec<Call> {
        suspects.requests.iter().map(|request| request.call.clone()).collect()
    }

    #[test]
    fn a_missing_value_names_its_request_and_the_node_that_misses_it() {
        let mut run = Run::new(Workload::Broadcast, 2);
        run.add(0, 100, 110, 7);
        run.add(0, 100, 120, 8);
        run.read(0, 20_000, 20_001, &[7, 8]);
        run.read(1, 20_000, 20_001, &[7]);

        let suspects = suspects(&run, "convergence");

        assert_eq!(calls(&suspects), [Call::Add(8)]);
        assert_eq!(suspects.nodes, BTreeSet::from([0, 1]));
    }

    #[test]
    fn a_lost_update_names_the_two_increments_that_raced() {
        let mut run = Run::new(Workload::GCounter, 2);
        let store = 3;
        run.increment(0, 50, 1);
        for (node, delta) in [(0, 2), (1, 3)] {
            run.increment(node, 100, delta);
            run.send(100, (node, store), r#"{"type":"read","key":"k","msg_id":1}"#, End::Arrived);
            run.send(100, (store, node), r#"{"type":"read_ok","value":1,"in_reply_to":1}"#, End::Arrived);
        }
        for (node, total) in [(0, 3), (1, 4)] {
            run.send(100, (node, store), &format!(r#"{{"type":"write","key":"k","value":{total}}}"#), End::Arrived);
            run.total(node, 20_000, 20_001, 4);
        }

        assert_eq!(calls(&suspects(&run, "counter")), [Call::Increment(2), Call::Increment(3)]);
    }
}

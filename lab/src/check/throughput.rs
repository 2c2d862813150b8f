//! Checks that clients achieved the requested rate. A client waits for each reply, so slow nodes receive fewer
//! requests.
//!
//! Maelstrom does not check this. A low rate fails no challenge, unless the nodes' own flood has caused it.

use super::figures::quantiles;
use super::flood::Flood;
use super::view::View;
use super::words::millis;
use super::{Found, machine};
use crate::diagnostic::{Evidence, Maelstrom};
use crate::history::Phase;
use crate::load;

/// Warn if the clients invoke less than this fraction of the requested operations.
const WARN_BELOW: f64 = 0.8;
/// Below this fraction, a flood has spoiled the run, and unanswered requests get a warning too.
const FEW_BELOW: f64 = 0.5;
/// If clients spend at least this fraction of the time waiting, the replies are what limits the rate.
const WAIT_THRESHOLD: f64 = 0.5;
/// Replies that take less on average are prompt. They limit the rate only where it leaves a client a few milliseconds
/// per request, and whether a node is that fast depends on the machine.
const PROMPT_REPLY_MS: f64 = 50.0;

pub(crate) fn check(view: &View<'_>) -> Found {
    let mut found = Found::default();
    let View { settings, trace, .. } = *view;
    let lasted_us = trace.main_until_us.saturating_sub(trace.main_from_us);
    let wanted = load::requested(settings, trace);
    let main: Vec<_> = view.history.ops.iter().filter(|op| op.phase == Phase::Main).collect();
    let share = main.len() as f64 / wanted.max(1.0);
    let is_noise = load::is_noise(main.len(), wanted);
    let is_few = !is_noise && share < FEW_BELOW;

    if let Some(flood) = Flood::of(settings, view.history, trace) {
        flood.report(view, is_few, &mut found);
        return found;
    }
    if main.is_empty() || is_noise || share >= WARN_BELOW {
        return found;
    }

    let answered: Vec<f64> =
        main.iter().filter(|op| op.answer().is_some()).map(|op| millis(op.completed_us - op.invoked_us)).collect();
    // Other checkers report nodes that do not answer.
    let are_most_unanswered = 2 * answered.len() < main.len();
    if answered.is_empty() || (are_most_unanswered && !is_few) {
        return found;
    }

    let waited_ms = main.iter().map(|op| millis(op.completed_us - op.invoked_us)).sum::<f64>();
    let waited_share = waited_ms / (settings.concurrency as f64 * millis(lasted_us)).max(1.0);
    let is_lab_late = waited_share < WAIT_THRESHOLD;
    // A replay makes every request, however late. Requests are missing only if they were left out, as by `--shrink`.
    if is_lab_late && trace.journeys.is_replay {
        return found;
    }

    let are_replies_prompt = answered.len() == main.len() && waited_ms < PROMPT_REPLY_MS * main.len() as f64;
    let why = if is_lab_late {
        "Clients rarely had to wait, so the lab itself was late, most likely because this machine is busy.".into()
    } else if waited_ms > 2.0 * answered.iter().sum::<f64>() {
        let unanswered = main.len() - answered.len();
        format!("Each client waits for a reply before its next request, and {unanswered} requests got no valid one.")
    } else {
        let latency = quantiles(answered);
        format!(
            "Each client waits for a reply before its next request, and half of the replies took {:.*} ms or \
             longer.",
            usize::from(latency.median < 10.0),
            latency.median
        )
    };
    let mut message = format!("Clients invoked {} of about {wanted:.0} operations. {why}", main.len());
    if let Some(first) = main.iter().find(|op| view.timed_out(op)) {
        let kind = settings.workload.request(&first.call);
        message += &format!(
            " The first to time out was `{kind}` to {} at {}.",
            view.node(first.node),
            view.time(first.invoked_us)
        );
    }

    let low = found.warn("low-rate", message);
    if !is_lab_late && let Some(slowest) = main.iter().max_by_key(|op| op.completed_us - op.invoked_us) {
        low.evidence = if slowest.answer().is_some() {
            Evidence::default().ops([slowest.index])
        } else {
            view.explain_failure(slowest).evidence
        };
    }
    if is_lab_late || are_replies_prompt {
        low.maelstrom = Maelstrom::Unrelated;
    }

    // A correct node may be slow, and may wait for its peers during a partition.
    if !machine::was_late(trace)
        && let Some(ignored) = main.iter().find(|op| view.timed_out(op) && !view.may_wait_for_peer(op))
    {
        let kind = settings.workload.request(&ignored.call);
        low.wrong_results(format!("{} left a request for `{kind}` unanswered", view.node(ignored.node)));
    }
    found
}

#[cfg(test)]
mod tests {
    use crate::check::testing::Run;
    use crate::history::Call;
    use crate::settings::{SECOND, Workload};
    use crate::trace::End;

    /// A run with `count` operations in ten seconds, at a requested rate of 20 per second.
    fn run(count: u64) -> Run {
        let mut run = Run::new(Workload::Broadcast, 1);
        run.settings.rate = 20.0;
        run.trace.main_from_us = 0;
        run.trace.main_until_us = 10 * SECOND;

        for at in 0..count {
            run.add(0, at * 10, at * 10 + 5, at as i64);
        }
        run
    }

    #[test]
    fn slow_node_only_warns() {
        // The warning begins below 80 %, which is 160 operations.
        run(150).warns("throughput", &["150 of about 200 operations"]);
        run(170).is_silent("throughput");
    }

    #[test]
    fn slow_replies_are_distinguished_from_a_busy_machine() {
        run(150).warns("throughput", &["the lab itself was late"]);

        // The only client waits for 90 % of the time.
        let mut run = run(0);
        run.settings.concurrency = 1;
        for at in 0..100 {
            run.add(0, at * 100, at * 100 + 90, at as i64);
        }
        run.warns("throughput", &["Each client waits for a reply"]);
    }

    #[test]
    fn a_low_rate_is_held_against_the_node_only_if_its_replies_are_slow() {
        for (reply_ms, is_about_node) in [(4, false), (400, true)] {
            // One client, which waits for the whole load of 10 s.
            let mut run = run(0);
            run.settings.rate = 1_000.0;
            run.settings.concurrency = 1;
            for value in 0..10_000 / reply_ms {
                run.add(0, value * reply_ms, (value + 1) * reply_ms, value as i64);
            }

            let warning = run.diagnostic("throughput");
            assert_eq!(warning.scope().is_some(), is_about_node, "{}", warning.symptom);
        }
    }

    #[test]
    fn a_low_rate_is_a_mistake_only_with_a_timeout_that_nothing_explains() {
        let with_timeout = || {
            let mut run = run(100);
            run.info(0, 2_000, Call::Read);
            run
        };
        let mut partitioned = with_timeout();
        partitioned.send(2_001, (0, 1), r#"{"msg_id":1}"#, End::Cut);
        let mut overloaded = with_timeout();
        overloaded.trace.lateness.worst_us = SECOND / 2;

        assert_eq!(run(100).clause("throughput"), None);
        assert_eq!(with_timeout().clause("throughput").unwrap(), "n0 left a request for `read` unanswered");
        assert_eq!(partitioned.clause("throughput"), None);
        assert_eq!(overloaded.clause("throughput"), None);
    }
}

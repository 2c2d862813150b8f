//! Checks that clients achieved the requested rate. A client waits for each reply, so slow nodes receive fewer
//! requests.

use super::Found;
use super::figures::quantiles;
use super::view::View;
use super::words::{millis, seconds};
use crate::history::Phase;

/// With less than this share of the operations a person is warned.
const USUAL: f64 = 0.8;
/// Clients that wait for this share of the time are what limits the rate.
const MOSTLY: f64 = 0.5;

#[allow(clippy::cast_precision_loss)]
pub(crate) fn check(view: &View<'_>) -> Found {
    let mut found = Found::default();
    let (settings, trace) = (view.settings, view.trace);
    let lasted_us = trace.main_until_us.saturating_sub(trace.main_from_us);
    let wanted = settings.rate * seconds(settings.ops_until_us.map_or(lasted_us, |until| until.min(lasted_us)));
    let main: Vec<_> = view.history.ops.iter().filter(|op| op.phase == Phase::Main).collect();
    let share = main.len() as f64 / wanted.max(1.0);
    // The gaps between operations are random. Their number is within four standard deviations of what was asked for.
    let is_chance = (wanted - main.len() as f64) < 4.0 * (wanted / 3.0).sqrt() + 1.0;
    if main.is_empty() || is_chance || share >= settings.throughput.unwrap_or(USUAL) {
        return found;
    }
    let answered: Vec<f64> =
        main.iter().filter(|op| op.answer().is_some()).map(|op| millis(op.completed_us - op.invoked_us)).collect();
    // Nodes that do not answer are named by other checkers.
    if 2 * answered.len() < main.len() {
        return found;
    }
    // How much of the time clients have waited for nodes.
    let waits = main.iter().map(|op| millis(op.completed_us - op.invoked_us)).sum::<f64>();
    let waited = waits / (settings.concurrency as f64 * millis(lasted_us)).max(1.0);
    let latency = quantiles(answered);
    let why = if waited < MOSTLY {
        "Clients rarely had to wait, so the lab itself was late, most likely because this machine is busy.".into()
    } else {
        format!(
            "Each client waits for a reply before its next request, and half of the replies took {:.*} ms or \
             longer. Use more clients (--concurrency) to raise the load.",
            usize::from(latency.median < 10.0),
            latency.median
        )
    };
    let message = format!("Clients invoked {} of about {wanted:.0} operations. {why}", main.len());
    if settings.throughput.is_some() {
        found.invalid(message);
    } else {
        found.warn(message);
    }
    found
}

#[cfg(test)]
mod tests {
    use crate::check::testing::Run;
    use crate::judgement::Validity;
    use crate::settings::{SECOND, Workload};

    /// `count` reads in ten seconds, where 20 a second were asked for.
    fn run(count: u64) -> Run {
        let mut run = Run::new(Workload::Broadcast, 1);
        (run.settings.rate, run.settings.throughput) = (20.0, None);
        (run.trace.main_from_us, run.trace.main_until_us) = (0, 10 * SECOND);
        for at in 0..count {
            run.add(0, at * 10, at * 10 + 5, at as i64);
        }
        run
    }

    #[test]
    fn a_node_that_is_too_slow_for_the_rate_is_named_and_valid() {
        run(150).warns("throughput", &["150 of about 200 operations"]);
        run(170).is_silent("throughput");
    }

    #[test]
    fn clients_that_wait_are_told_from_a_machine_that_is_busy() {
        run(150).warns("throughput", &["the lab itself was late"]);
        let mut run = run(0);
        run.settings.concurrency = 1;
        for at in 0..100 {
            run.add(0, at * 100, at * 100 + 90, at as i64);
        }
        run.warns("throughput", &["Each client waits for a reply"]);
    }

    #[test]
    fn less_than_the_wanted_share_is_invalid() {
        let mut run = run(150);
        run.settings.throughput = Some(0.9);
        run.finds("throughput", Validity::Invalid, &["150 of about 200 operations"]);
        run.settings.throughput = Some(0.7);
        run.is_silent("throughput");
    }
}

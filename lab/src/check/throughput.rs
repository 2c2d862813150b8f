//! Checks that clients achieved the requested rate. A client waits for each reply, so slow nodes receive fewer
//! requests.

use super::Found;
use super::figures::quantiles;
use super::view::View;
use super::words::{millis, seconds};
use crate::history::Phase;

/// Warn if the clients invoke less than this fraction of the requested operations.
const WARN_BELOW: f64 = 0.8;
/// If clients spend at least this fraction of the time waiting, the replies are what limits the rate.
const WAIT_THRESHOLD: f64 = 0.5;

#[allow(clippy::cast_precision_loss)]
pub(crate) fn check(view: &View<'_>) -> Found {
    let mut found = Found::default();
    let (settings, trace) = (view.settings, view.trace);
    let lasted_us = trace.main_until_us.saturating_sub(trace.main_from_us);
    let wanted = settings.rate * seconds(settings.ops_until_us.map_or(lasted_us, |until| until.min(lasted_us)));
    let main: Vec<_> = view.history.ops.iter().filter(|op| op.phase == Phase::Main).collect();
    let share = main.len() as f64 / wanted.max(1.0);
    // The gaps between operations are random, so tolerate four standard deviations from the requested count.
    let is_noise = (wanted - main.len() as f64) < 4.0 * (wanted / 3.0).sqrt() + 1.0;
    if main.is_empty() || is_noise || share >= settings.throughput.unwrap_or(WARN_BELOW) {
        return found;
    }
    let answered: Vec<f64> =
        main.iter().filter(|op| op.answer().is_some()).map(|op| millis(op.completed_us - op.invoked_us)).collect();
    // Other checkers report nodes that do not answer.
    if 2 * answered.len() < main.len() {
        return found;
    }
    // The fraction of the time that clients spent waiting for replies.
    let waits = main.iter().map(|op| millis(op.completed_us - op.invoked_us)).sum::<f64>();
    let waited = waits / (settings.concurrency as f64 * millis(lasted_us)).max(1.0);
    let latency = quantiles(answered);
    let why = if waited < WAIT_THRESHOLD {
        "Clients rarely had to wait, so the lab itself was late, most likely because this machine is busy.".into()
    } else {
        format!(
            "Each client waits for a reply before its next request, and half of the replies took {:.*} ms or \
             longer.",
            usize::from(latency.median < 10.0),
            latency.median
        )
    };
    let message = format!("Clients invoked {} of about {wanted:.0} operations. {why}", main.len());
    if settings.throughput.is_some() {
        found.invalid("low-rate", message);
    } else {
        found.warn("low-rate", message);
    }
    found
}

#[cfg(test)]
mod tests {
    use crate::check::testing::Run;
    use crate::judgement::Validity;
    use crate::settings::{SECOND, Workload};

    /// A run with `count` operations in ten seconds, at a requested rate of 20 per second.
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
    fn slow_node_only_warns() {
        run(150).warns("throughput", &["150 of about 200 operations"]);
        run(170).is_silent("throughput");
    }

    #[test]
    fn slow_replies_are_distinguished_from_a_busy_machine() {
        run(150).warns("throughput", &["the lab itself was late"]);
        let mut run = run(0);
        run.settings.concurrency = 1;
        for at in 0..100 {
            run.add(0, at * 100, at * 100 + 90, at as i64);
        }
        run.warns("throughput", &["Each client waits for a reply"]);
    }

    #[test]
    fn below_the_target_is_invalid() {
        let mut run = run(150);
        run.settings.throughput = Some(0.9);
        run.finds("throughput", Validity::Invalid, &["150 of about 200 operations"]);
        run.settings.throughput = Some(0.7);
        run.is_silent("throughput");
    }
}

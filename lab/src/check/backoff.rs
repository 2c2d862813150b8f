//! Checks that nodes back off while a member stays down, because they can then never go quiet.
//!
//! The limits follow from the node's timers, whose pauses grow with the time since the last change. No node sees a
//! change after the deadline ([`super::deadline`]). The limits therefore assume the shortest pauses until the deadline,
//! and are checked in periods that double from there. A node's probes also return to the shortest pause when it gives
//! up on a member, which can be much later.

use std::collections::BTreeMap;
use std::ops::Range;

use super::deadline::{MAX_PROBE_INTERVAL_US, check_in_period_us, slowest_us};
use super::view::View;
use super::words::seconds;
use crate::settings::{Micros, SECOND};

/// The first period ends this long after the deadline.
const FIRST_PERIOD_US: Micros = 8 * SECOND;
const MIN_PAUSE_US: Micros = SECOND;
/// The pause between probes is the time since the last change divided by this.
const PROBE_DIVISOR: Micros = 4;
/// The same for digest exchanges with running peers.
const EXCHANGE_DIVISOR: Micros = 8;
/// The timers that send to a dead member: the probes, and the pulls of `relay` or the survey of feature levels.
const PROBE_TIMERS: usize = 2;
/// The timers that send to running peers: exchanges or random digests, requests for agreement, and probes.
const EXCHANGE_TIMERS: usize = 3;
/// A peer is treated as running until it has left this many messages unanswered.
const UNANSWERED_MAX: usize = 8;
/// Requests of `relay` for a gap back off to 64 timeouts, which are at least this long together.
const GAP_PAUSE_US: Micros = 6_400_000;
/// While only a dead member prevents purging, check-ins are this many periods apart.
const BLOCKED_PERIODS: Micros = 10;
/// On one link, each node's check-in needs a request and a response. As many again allow for resync passes.
const MESSAGES_PER_CHECK_IN: usize = 4;
/// On a slow link, a request is repeated at least this far apart until its response arrives, or this often.
const RETRY_PAUSE_US: Micros = SECOND / 2;
const ATTEMPTS_MAX: Micros = 10;

/// Describes each limit that the nodes exceed while the members `down` are dead.
pub(super) fn excesses(view: &View<'_>, down: &[usize]) -> Vec<String> {
    let (calm, deadline) = (view.calm_from_us(), view.deadline.until_us);
    let mut period = calm..deadline + FIRST_PERIOD_US;
    let mut excesses = Vec::new();
    while period.start < view.trace.final_us {
        period.end = period.end.min(view.trace.final_us);
        let (from, until) = (seconds(period.start - calm), seconds(period.end - calm));
        let described = excesses_in(view, down, &period).into_iter();
        excesses.extend(described.map(|excess| format!("{excess} from {from:.0} to {until:.0} s after the load")));
        period = period.end..period.end + period.end.saturating_sub(deadline);
    }
    excesses
}

fn excesses_in(view: &View<'_>, down: &[usize], period: &Range<Micros>) -> Vec<String> {
    let (trace, deadline) = (view.trace, view.deadline.until_us);
    let [start, end] = [period.start, period.end].map(|at| trace.messages.partition_point(|sent| sent.sent_us < at));
    let mut links: BTreeMap<(usize, usize, bool), usize> = BTreeMap::new();
    let mut among_running = 0;
    // An inquiry follows a check-in, and takes as many messages as its holes fill.
    let is_paced = |at: &usize| trace.journeys.inquiries.binary_search(at).is_err();
    for (at, message) in trace.messages.iter().enumerate().take(end).skip(start).filter(|(at, _)| is_paced(at)) {
        let is_check_in = trace.journeys.deletion_probes.binary_search(&at).is_ok();
        if is_check_in || down.contains(&(message.to as usize)) {
            *links.entry((message.from as usize, message.to as usize, is_check_in)).or_default() += 1;
        } else {
            among_running += 1;
        }
    }
    // Before the deadline, running nodes may still be catching up with each other.
    let has_converged = period.start > deadline;
    let check_in_us = check_in_period_us(view.settings) * if has_converged { BLOCKED_PERIODS } else { 1 };
    let attempts = ATTEMPTS_MAX.min(1 + 2 * slowest_us(view.settings) / RETRY_PAUSE_US);
    let check_ins = 1 + (period.end - period.start).div_ceil(check_in_us);
    let max_check_ins = MESSAGES_PER_CHECK_IN * (attempts * check_ins) as usize;
    let gap_requests = if trace.journeys.by_relay > 0 { (period.end - period.start).div_ceil(GAP_PAUSE_US) } else { 0 };
    let gave_up_us = gave_up_us(view, down, period.end);
    let max_probes = |from| {
        let backs_off_us = gave_up_us.get(&from).map_or(deadline, |at| deadline.max(*at));
        PROBE_TIMERS * firings(period, backs_off_us, PROBE_DIVISOR)
            + gap_requests as usize
            + if has_converged { 0 } else { UNANSWERED_MAX }
    };
    let mut excesses = Vec::new();
    for ((from, to, is_check_in), sent) in links {
        let (max, what) =
            if is_check_in { (max_check_ins, "check-in messages") } else { (max_probes(from), "messages") };
        if sent > max && (has_converged || down.contains(&to)) {
            excesses.push(format!("{} sent {} {sent} {what}, of at most {max},", view.node(from), view.node(to)));
        }
    }
    let running = (0..view.settings.seats()).filter(|&node| view.uptime.alive_at_end(node)).count();
    // Each request has a response.
    let max = 2 * running * EXCHANGE_TIMERS * firings(period, deadline, EXCHANGE_DIVISOR);
    if has_converged && among_running > max {
        excesses.push(format!("the running nodes exchanged {among_running} messages, of at most {max},"));
    }
    excesses
}

/// For each node, the last time before `end_us` at which it can have given up on one of the members `down`.
fn gave_up_us(view: &View<'_>, down: &[usize], end_us: Micros) -> BTreeMap<usize, Micros> {
    // The last messages of those members may arrive after the load.
    let (trace, period) = (view.trace, view.calm_from_us() + slowest_us(view.settings)..end_us);
    let (mut unanswered, mut last_us) = (BTreeMap::new(), BTreeMap::new());
    for (at, message) in trace.messages.iter().enumerate() {
        let is_probe =
            down.contains(&(message.to as usize)) && trace.journeys.deletion_probes.binary_search(&at).is_err();
        if is_probe && period.contains(&message.sent_us) {
            let count = unanswered.entry((message.from, message.to)).or_insert(0);
            *count += 1;
            last_us.extend((*count <= UNANSWERED_MAX).then_some((message.from as usize, message.sent_us)));
        }
    }
    last_us
}

/// How often a timer can fire in a period, if its pause is the time since `deadline` divided by `divisor`.
fn firings(period: &Range<Micros>, deadline: Micros, divisor: Micros) -> usize {
    let next = |at: &Micros| {
        let pause = (at.saturating_sub(deadline) / divisor).clamp(MIN_PAUSE_US, MAX_PROBE_INTERVAL_US);
        // Jitter shortens a pause by up to a quarter.
        Some(at + pause * 3 / 4)
    };
    std::iter::successors(Some(period.start), next).take_while(|at| *at < period.end).count()
}

#[cfg(test)]
mod tests {
    use crate::check::testing::Run;
    use crate::judgement::Validity;
    use crate::settings::{SECOND, Workload};
    use crate::trace::{FaultChange, PeerMessage};

    /// A run in which n0 stays down, and n1 sends to a node at these times after the load, in milliseconds. The
    /// deadline is after 4 s, and the run ends after 516 s.
    fn sends(to: u32, times: impl IntoIterator<Item = u64>) -> Run {
        let mut run = Run::new(Workload::Broadcast, 3);
        (run.settings.recovery_us, run.trace.final_us) = (516 * SECOND, 526 * SECOND);
        run.add(1, 9000, 9001, 7);
        run.fault(5000, FaultChange::Kill { node: 0 });
        run.end(&[7]);
        for at in times.into_iter().take_while(|at| *at < 516_000) {
            run.trace.messages.push(PeerMessage { sent_us: (10_000 + at) * 1000, from: 1, to, bytes: 100 });
        }
        run
    }

    fn backing_off() -> impl Iterator<Item = u64> {
        std::iter::successors(Some(0), |at: &u64| Some(at + (at / 4).clamp(1_000, 30_000) * 3 / 4))
    }

    #[test]
    fn probing_with_backoff_is_a_remark() {
        sends(0, backing_off()).finds("silence", Validity::Valid, &["n0, which was down"]);
        sends(2, backing_off()).is_silent("silence");
    }

    #[test]
    fn probing_without_backoff_is_invalid() {
        let parts = ["While n0 was down", "n1 sent n0 16 messages, of at most 10, from 20 to 36 s after the load"];
        sends(0, (0..).step_by(1_000)).finds("silence", Validity::Invalid, &parts);
        sends(0, (0..).step_by(10_000)).finds("silence", Validity::Invalid, &["from 260 to 516 s"]);
        sends(0, (0..10_000).step_by(200)).finds("silence", Validity::Invalid, &["from 0 to 12 s"]);
    }

    #[test]
    fn backoff_starts_again_when_a_node_gives_up_on_a_member() {
        let after = |earlier| sends(0, (0..earlier).map(|at| at * 1_000).chain(backing_off().map(|at| at + 150_000)));
        after(7).finds("silence", Validity::Valid, &["n0, which was down"]);
        after(8).finds("silence", Validity::Invalid, &["n1 sent n0"]);
    }

    #[test]
    fn relay_may_keep_asking_for_a_gap() {
        let by_relay = |apart_ms| {
            let mut run = sends(0, (0..).step_by(apart_ms));
            run.trace.journeys.by_relay = 1;
            run
        };
        by_relay(6_400).finds("silence", Validity::Valid, &["n0, which was down"]);
        by_relay(3_200).finds("silence", Validity::Invalid, &["n1 sent n0"]);
    }

    #[test]
    fn running_nodes_must_back_off_too() {
        sends(2, (0..).step_by(1_000)).finds("silence", Validity::Invalid, &["the running nodes exchanged"]);
    }

    #[test]
    fn check_ins_keep_their_own_pace() {
        let check_ins = |apart_ms| {
            let mut run = sends(0, (0..).step_by(apart_ms));
            run.trace.journeys.deletion_probes.extend(0..run.trace.messages.len());
            run
        };
        check_ins(10_000).finds("silence", Validity::Valid, &["n0, which was down"]);
        check_ins(1_000).finds("silence", Validity::Invalid, &["check-in messages"]);
        let mut paged = check_ins(1_000);
        paged.trace.journeys.inquiries.extend((0..paged.trace.messages.len()).filter(|at| at % 10 > 0));
        paged.finds("silence", Validity::Valid, &["n0, which was down"]);
        let mut repeated = check_ins(1_000);
        repeated.settings.latency_us = SECOND / 2;
        repeated.finds("silence", Validity::Valid, &["n0, which was down"]);
    }
}

//! Decides whether a run has failed a challenge. [`Challenge::failure`] lists the rules.
//!
//! Its input is the diagnostics of [`crate::judge`], which has already run the checkers. For example, a value that a
//! partition has dropped is reported by `workload/set/convergence.rs`, and fails challenge 3c by the second rule. If
//! the very last read misses a value, `set_full.rs` reports the loss too, and its diagnostic is the one shown.

use super::super::limits::{Broken, Latency, Limit, MaelstromFailure, Part, Verdict, maelstrom_failure};
use super::super::text::{cut_at_word, plural, printable};
use super::super::{Report, Run};
use super::{Challenge, MAX_REASON_CHARS};
use crate::diagnostic::route::slow_value;
use crate::diagnostic::traffic::too_many;
use crate::diagnostic::{Diagnostic, Evidence, Example};
use crate::judgement::Validity;
use crate::settings::Micros;
use crate::trace::Violation;

/// One value may be delayed by several stalls of the lab, or miss a batch because of one.
const STALLS_PER_VALUE: Micros = 3;

impl Challenge {
    /// Applies the rules of the challenge in order. The first that the run breaks decides; `None` if it breaks none.
    pub(crate) fn failure(&self, run: &Report<'_>) -> Option<Failure> {
        // 1. The nodes do not flood each other. A flood overloads any machine, so nothing excuses it.
        if let Some(flood) = run.judgement.findings.iter().find(|diagnostic| diagnostic.is_harmful_flood()) {
            return Some(Failure { reason: flood.symptom.clone(), ..Failure::invalid(flood.clone()) });
        }

        // 2. The run breaks none of Maelstrom's rules: no lost value, no crash, no wrong reply.
        let by_maelstrom = maelstrom_failure(run);
        if let Some(failure @ MaelstromFailure { validity: Validity::Invalid, .. }) = by_maelstrom {
            return Some(self.allow_for_overload(run, Failure::by_maelstrom(run, failure)));
        }

        // 3. No node hangs: each answers a final read and, without faults, every kind of request until the end. Otherwise
        // nodes that hang would pass with their earlier replies.
        if let Some(hang) = hanging_nodes(run) {
            let failure = Failure { validity: hang.validity, ..Failure::invalid(hang.clone()) };
            return Some(self.allow_for_overload(run, failure));
        }

        // 4. Maelstrom's rules have enough to judge. An aborted run, for example, is "not judged".
        if let Some(undecided) = by_maelstrom {
            return Some(self.allow_for_overload(run, Failure::by_maelstrom(run, undecided)));
        }

        // 5. The run meets the challenge's limits on messages and latency, if there are any.
        if let Some(limit) = self.limit(run).filter(|limit| limit.verdict == Verdict::Missed) {
            return Some(self.allow_for_overload(run, self.explain_missed_limit(run, &limit)));
        }

        // Few operations are no failure, because a correct node may wait for its peers during a partition.
        None
    }

    /// Turns a failure into "not judged" if the machine was overloaded, and that alone can explain it.
    fn allow_for_overload(&self, run: &Report<'_>, mut failure: Failure) -> Failure {
        let is_overloaded = failure.is_overloaded
            || run.judgement.findings.iter().any(|diagnostic| diagnostic.checker == Diagnostic::MACHINE);
        if is_overloaded && self.can_blame_machine(run) {
            failure.validity = Validity::Unknown;
            failure.diagnostic.cause = None;
        }

        failure.is_overloaded = is_overloaded && !failure.diagnostic.is_fatal();
        failure
    }

    /// Whether a slow machine alone can explain a failed run.
    pub(crate) fn can_blame_machine(&self, run: &Report<'_>) -> bool {
        let Run { judgement, history, trace, settings, .. } = **run;
        if run.judgement.findings.iter().any(Diagnostic::is_fatal) {
            return false;
        }

        // A flood or a forwarding loop overloads any machine.
        if run.judgement.findings.iter().any(|diagnostic| diagnostic.rule == Diagnostic::FLOOD)
            || trace.forwarding_loop().is_some()
        {
            return false;
        }

        // A slow machine raises latencies. It raises the cost per operation only if clients miss their rate.
        let misses_only_a_limit = maelstrom_failure(run).is_none() && hanging_nodes(run).is_none();
        if misses_only_a_limit {
            let has_missed_rate = !judgement.passed.contains(&"throughput");
            return self.limit(run).is_some_and(|limit| limit.is_cost_met()) || has_missed_rate;
        }

        let has_timeouts = history.ops.iter().any(|op| op.completed_us >= op.invoked_us + settings.timeout_us);
        let never_started = history.ops.is_empty();
        let violates_only_timing = trace.complaints.iter().all(|complaint| {
            matches!(complaint.what, Violation::LateReply | Violation::Silent | Violation::NoInit | Violation::TooEarly)
        });
        (has_timeouts || never_started) && violates_only_timing
    }

    fn explain_missed_limit(&self, run: &Report<'_>, limit: &Limit) -> Failure {
        let reason = limit.details().join(" · ");
        let symptom = format!("The run misses the limits of {}: {reason}.", self.name);
        let mut diagnostic = Diagnostic::new(self.name, Validity::Invalid, symptom);

        // Stalls that are too short for a warning about the machine can still cause a narrow miss.
        let stalls = run.trace.journeys.lateness;
        let delay_ms = (stalls.sum_us.min(STALLS_PER_VALUE * stalls.worst_us) / 1_000) as f64;
        let is_narrow = |latency: Latency| latency.value_ms - latency.bound_ms < delay_ms;
        let is_overloaded = limit.missed_parts().all(|part| part.latency().is_some_and(is_narrow));

        if is_overloaded {
            diagnostic.append(&format!(" Stalls of the lab itself may have added {delay_ms} ms."));
        } else if let Some(example) = find_example(run, limit) {
            diagnostic.show(Example { text: format!("{} {}", diagnostic.symptom, example.text), ..example });
        }
        Failure { validity: Validity::Invalid, is_overloaded, diagnostic, reason }
    }
}

/// The failure of running nodes that answered no final read, or else of a handler that hangs. On a stalled machine, the
/// latter is `Unknown`.
fn hanging_nodes<'a>(run: &'a Report<'_>) -> Option<&'a Diagnostic> {
    let find = |rule, at_least| {
        run.judgement.findings.iter().find(|diagnostic| diagnostic.rule == rule && diagnostic.validity >= at_least)
    };
    find(Diagnostic::SILENT_NODES, Validity::Invalid).or_else(|| find(Diagnostic::HANGING_HANDLER, Validity::Unknown))
}

/// Illustrates a missed limit with the messages by type, or else with the route of the slowest value.
fn find_example(run: &Run<'_>, limit: &Limit) -> Option<Example> {
    let misses_only_latency = limit.missed_parts().all(|part| part.latency().is_some());
    if !misses_only_latency && let Some(traffic) = too_many(run.settings, run.history, run.trace) {
        return Some(traffic);
    }

    let bound_ms = limit.missed_parts().filter_map(Part::latency).map(|latency| latency.bound_ms).reduce(f64::max)?;
    let slowest = run.judgement.slowest.first()?;
    slow_value(run.history, run.trace, slowest.value, slowest.last_node, bound_ms)
}

/// Why a run has not passed a challenge.
pub(crate) struct Failure {
    /// `Invalid` for "not passed", and `Unknown` for "not judged".
    pub validity: Validity,
    /// Whether the verdict mentions an overloaded machine.
    is_overloaded: bool,
    pub diagnostic: Diagnostic,
    /// The diagnostic in one line.
    reason: String,
}

impl Failure {
    fn invalid(diagnostic: Diagnostic) -> Self {
        Self { validity: Validity::Invalid, is_overloaded: false, reason: diagnostic.details.clone(), diagnostic }
    }

    fn by_maelstrom(run: &Report<'_>, MaelstromFailure { validity, broken }: MaelstromFailure) -> Self {
        let diagnostic = match broken {
            Broken::Finding(at) => run.judgement.findings[at].clone(),
            Broken::Incomplete => Diagnostic::new("incomplete", validity, "The run is incomplete.".to_owned()),
            Broken::Echo(count) => Diagnostic {
                evidence: Evidence::default().ops(run.history.ops.iter().position(|op| op.answer().is_none())),
                ..Diagnostic::new("no-echo", validity, format!("{} got no valid echo.", plural(count, "request")))
            },
        };
        Self { validity, ..Self::invalid(diagnostic) }
    }

    /// The text after the name of the challenge. It includes the reason unless that is `shown` already.
    pub(in crate::report) fn verdict(&self, shown: Option<&Diagnostic>) -> String {
        let word = if self.validity == Validity::Invalid { "not passed" } else { "not judged" };
        let doubt = if self.is_overloaded { " on an overloaded machine" } else { "" };

        let is_shown = shown.is_some_and(|shown| shown.is_like(&self.diagnostic));
        let reason = if is_shown { self.diagnostic.label.as_ref() } else { Some(&self.reason) };
        match reason {
            Some(reason) => format!("{word}{doubt}: {}", printable(&cut_at_word(reason, MAX_REASON_CHARS))),
            None => format!("{word}{doubt}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::testing::Run;
    use crate::report::testing::{self, Sample, challenge};
    use crate::settings::{SECOND, Workload};
    use crate::trace::{End, Lateness};

    /// The failure of a run in challenge 3d, which allows 30 messages per operation and a latency of 600 ms.
    fn failure_in_3d(sample: &Sample) -> Failure {
        challenge("3d").failure(&sample.report()).unwrap()
    }

    fn set_max_latency(sample: &mut Sample, max_ms: f64) {
        sample.judgement.set.as_mut().unwrap().stable_latency_ms.max = max_ms;
    }

    #[test]
    fn an_overloaded_machine_excuses_latency_but_not_cost() {
        let mut sample = testing::quiet_run();
        set_max_latency(&mut sample, 4_000.0);
        assert_eq!(failure_in_3d(&sample).validity, Validity::Invalid);

        // The machine was overloaded, but the clients kept their rate.
        sample.judgement.passed.push("throughput");
        sample.judgement.warn(Diagnostic::MACHINE, String::new());
        assert_eq!(failure_in_3d(&sample).validity, Validity::Unknown);

        sample.judgement.messages_per_op = 50.0;
        assert_eq!(failure_in_3d(&sample).validity, Validity::Invalid);
    }

    #[test]
    fn short_stalls_excuse_only_a_narrow_miss() {
        // These stalls can add three times 200 ms to the limit of 600 ms.
        let mut sample = testing::quiet_run();
        sample.trace.journeys.lateness = Lateness { worst_us: 200_000, at_us: 0, sum_us: 2 * SECOND };

        for (max_ms, validity) in [(790.0, Validity::Unknown), (1_900.0, Validity::Invalid)] {
            set_max_latency(&mut sample, max_ms);
            assert_eq!(failure_in_3d(&sample).validity, validity);
        }
    }

    #[test]
    fn a_missed_latency_has_the_hops_and_waits_of_the_slowest_value() {
        // The value 7 travels along a line of nodes. Each keeps it for `wait_ms`, and each hop takes 100 ms.
        let cause = |hops: u32, wait_ms: u64| {
            let mut run = Run::new(Workload::Broadcast, 25);
            run.add(0, 0, 0, 7);
            for hop in 0..hops {
                run.message(u64::from(hop) * (100 + wait_ms) + wait_ms, hop);
                run.trace.journeys.record_send(vec![7]);
                run.trace.journeys.record_end(hop as usize, End::Arrived, 100_000);
            }

            let mut sample = Sample { history: run.history, trace: run.trace, ..testing::quiet_run() };
            set_max_latency(&mut sample, 800.0);
            sample.judgement.slowest[0].value = 7;
            sample.judgement.slowest[0].last_node = hops as usize;
            failure_in_3d(&sample).diagnostic.cause
        };

        assert!(cause(8, 1).unwrap().starts_with("7 needed 8 hops, which took 800 ms, and waited 8 ms"));
        assert!(cause(2, 300).unwrap().starts_with("nodes kept 7 for 600 ms"));
        assert_eq!(cause(2, 1), None, "a fast route does not explain slow reads");
    }

    /// The sender and the receiver of the message with this number, and its body.
    type Traffic = fn(u64) -> ((usize, usize), String);

    fn timer(_: u64) -> ((usize, usize), String) {
        ((0, 1), r#"{"type":"tick"}"#.to_owned())
    }

    /// n0 and n1 send two values back and forth.
    fn forwarding(number: u64) -> ((usize, usize), String) {
        let link = if number % 4 < 2 { (0, 1) } else { (1, 0) };
        (link, format!(r#"{{"type":"share","message":{}}}"#, number % 2))
    }

    /// n0 sends two values, and n1 acknowledges each copy with a message that quotes its value.
    fn retrying(number: u64) -> ((usize, usize), String) {
        let (link, kind) = if number % 4 < 2 { ((0, 1), "share") } else { ((1, 0), "got") };
        (link, format!(r#"{{"type":"{kind}","message":{}}}"#, number % 2))
    }

    /// A run of 3b on a late lab, with some of its 200 operations, and `messages` between n0 and n1.
    fn run_of_3b(operations: u64, messages: u64, traffic: Traffic) -> Run {
        let mut run = Run::new(Workload::Broadcast, 5);
        run.settings.rate = 20.0;
        run.settings.time_limit_us = 10 * SECOND;
        run.settings.falls_silent = false;
        run.trace.lateness.worst_us = 2 * SECOND;

        let values: Vec<i64> = (0..operations as i64).collect();
        for value in &values {
            run.add(0, 0, 1, *value);
        }
        run.end(&values);

        for number in 0..messages {
            let (link, body) = traffic(number);
            run.send(number * 10_000 / messages, link, &body, End::Arrived);
        }
        run.trace.final_us = 10 * SECOND;
        run
    }

    /// The verdict of a challenge, and the text above it.
    fn screen(id: &str, run: Run) -> (Validity, String) {
        let sample = Sample::judged(run);
        let mut report = sample.report();
        report.challenge = Some(challenge(id));

        let lead = report.lead();
        (lead.validity, crate::report::brief(&report, &lead, 200, 25).join("\n") + &lead.verdict)
    }

    #[test]
    fn a_harmful_flood_fails_a_challenge_and_the_machine_is_not_blamed() {
        for (traffic, cause, message) in [
            (timer as Traffic, "n0 sends to n1 almost without a pause", "  tick"),
            (forwarding, "an endless forwarding loop", "  share"),
        ] {
            let (validity, text) = screen("3b", run_of_3b(20, 11_000, traffic));

            assert!(validity == Validity::Invalid && text.contains(&format!("\nLikely cause: {cause}")), "{text}");
            assert!(text.contains(message) && !text.contains("machine"), "{text}");
        }

        // If every operation runs, only a flood that grows without a bound is harmful.
        let (validity, text) = screen("3b", run_of_3b(200, 21_000, timer));
        assert!(validity == Validity::Valid && text.contains("flooded") && !text.contains("machine"), "{text}");
        assert_eq!(screen("3b", run_of_3b(200, 21_000, forwarding)).0, Validity::Invalid);
    }

    #[test]
    fn a_node_that_only_retries_gets_advice_on_its_retries_and_not_on_forwarding() {
        // Every fourth message is a copy of the same value, so in 10 s the pauses are 4 ms and 500 ms.
        for (messages, advice) in [
            (10_000, "4.0 ms, although it had arrived. Make the pause between retries longer"),
            (80, "500.0 ms, although it had arrived. Stop retrying"),
        ] {
            let mut run = run_of_3b(20, messages, retrying);
            run.trace.lateness.worst_us = 0;

            let (_, text) = screen("3b", run);
            assert!(text.contains(advice) && !text.contains("orward"), "{text}");
        }
    }

    #[test]
    fn few_operations_are_only_a_warning() {
        let mut run = run_of_3b(20, 0, timer);
        run.trace.lateness.worst_us = 0;

        let (validity, text) = screen("3b", run);
        assert!(validity == Validity::Valid && text.contains("invoked 20 of about 200 operations"), "{text}");
    }

    #[test]
    fn too_many_messages_get_a_breakdown_by_type_and_advice() {
        let mut run = Run::new(Workload::Broadcast, 25);
        run.settings.rate = 100.0;
        run.settings.latency_us = 100_000;
        run.settings.time_limit_us = 20 * SECOND;
        // Without a duration of the load, three operations do not count as a low rate.
        run.trace.main_until_us = 0;

        run.read(0, 0, 1, &[]);
        run.add(0, 10, 11, 7);
        run.read(1, 500, 501, &[7]);
        // Each of the 24 peers receives the value three times, and acknowledges each copy.
        for to in (1..25).cycle().take(3 * 24) {
            run.send(11, (0, to), r#"{"type":"share","message":7,"msg_id":1}"#, End::Arrived);
            run.send(11, (to, 0), r#"{"type":"share_ok","in_reply_to":1}"#, End::Arrived);
        }

        let (validity, text) = screen("3d", run);

        assert_eq!(validity, Validity::Invalid);
        for part in
            ["50 % `share`, 50 % `share_ok`", "7 again", "in 72 messages of its own, although 24", "`share_ok` counts"]
        {
            assert!(text.contains(part), "{part}: {text}");
        }
    }
}

//! Determines why a run has failed a challenge, and whether a slow machine excuses it.

use super::super::limits::{Broken, Limit, Verdict, maelstrom_failure};
use super::super::text::{cut_at_word, plural, printable};
use super::super::{Report, Run};
use super::{Challenge, MAX_REASON_CHARS};
use crate::diagnostic::route::slow_value;
use crate::diagnostic::traffic::too_many;
use crate::diagnostic::{Diagnostic, Evidence, Example};
use crate::judgement::{Finding, Validity};
use crate::settings::Micros;
use crate::trace::Misdeed;

/// One value may be delayed by several stalls of the lab, or miss a batch because of one.
const STALLS_PER_VALUE: Micros = 3;

/// Why a run has not passed a challenge.
pub(crate) struct Failure {
    pub validity: Validity,
    is_overloaded: bool,
    pub diagnostic: Diagnostic,
    /// The diagnostic in one line.
    reason: String,
}

impl Failure {
    /// The text after the name of the challenge. It gives the reason unless that is `shown` already.
    pub(in crate::report) fn verdict(&self, shown: Option<&Diagnostic>) -> String {
        let word = if self.validity == Validity::Invalid { "not passed" } else { "not judged" };
        let doubt = if self.is_overloaded { " on an overloaded machine" } else { "" };
        let is_shown = shown.is_some_and(|shown| shown.is_like(&self.diagnostic));
        match if is_shown { self.diagnostic.label.as_ref() } else { Some(&self.reason) } {
            Some(reason) => format!("{word}{doubt}: {}", printable(&cut_at_word(reason, MAX_REASON_CHARS))),
            None => format!("{word}{doubt}"),
        }
    }
}

/// The failure of running nodes that answered no final read.
fn silent_nodes<'a>(run: &'a Report<'_>) -> Option<&'a Diagnostic> {
    run.diagnostics.iter().find(|found| found.rule == Diagnostic::SILENT_NODES && found.validity == Validity::Invalid)
}

impl Challenge {
    /// The verdict on a run that floods the lab, breaks one of Maelstrom's rules, hangs, or misses a limit.
    pub(crate) fn failure(&self, run: &Report<'_>) -> Option<Failure> {
        if let Some(flood) = run.diagnostics.iter().find(|found| found.is_harmful_flood()) {
            let (diagnostic, reason) = (flood.clone(), flood.symptom.clone());
            return Some(Failure { validity: Validity::Invalid, is_overloaded: false, diagnostic, reason });
        }
        let mut is_overloaded = run.diagnostics.iter().any(|found| found.checker == Finding::MACHINE);
        let fails_maelstrom = matches!(maelstrom_failure(run), Some((Validity::Invalid, _)));
        let (validity, reason, diagnostic) = if !fails_maelstrom && let Some(silent) = silent_nodes(run) {
            (Validity::Invalid, silent.details.clone(), silent.clone())
        } else if let Some((validity, broken)) = maelstrom_failure(run) {
            let diagnostic = match broken {
                Broken::Finding(at) => run.diagnostics[at].clone(),
                Broken::Incomplete => Diagnostic::new("incomplete", validity, "The run is incomplete.".to_owned()),
                Broken::Echo(count) => Diagnostic {
                    evidence: Evidence::default().ops(run.history.ops.iter().position(|op| op.answer().is_none())),
                    ..Diagnostic::new("no-echo", validity, format!("{} got no valid echo.", plural(count, "request")))
                },
            };
            (validity, diagnostic.details.clone(), diagnostic)
        } else {
            let limit = self.limit(run).filter(|limit| limit.verdict == Verdict::Missed)?;
            let (diagnostic, is_within_delay) = self.missed(run, &limit);
            is_overloaded |= is_within_delay;
            (Validity::Invalid, limit.details().join(" · "), diagnostic)
        };
        let is_excused = is_overloaded && self.is_only_slow(run);
        let validity = if is_excused { Validity::Unknown } else { validity };
        let diagnostic = Diagnostic { cause: diagnostic.cause.filter(|_| !is_excused), ..diagnostic };
        Some(Failure { validity, is_overloaded: is_overloaded && !diagnostic.is_fatal(), diagnostic, reason })
    }

    /// Describes a missed limit, and returns whether it was missed by less than the lab's own delay.
    fn missed(&self, run: &Report<'_>, limit: &Limit) -> (Diagnostic, bool) {
        let symptom = format!("The run misses the limits of {}: {}.", self.name, limit.details().join(" · "));
        let mut diagnostic = Diagnostic::new(self.name, Validity::Invalid, symptom);
        let missed = || limit.parts.iter().filter(|part| !part.is_met).map(|part| part.latency_ms);
        let late = run.trace.journeys.lateness;
        let delay_ms = (late.sum_us.min(STALLS_PER_VALUE * late.worst_us) / 1_000) as f64;
        if missed().all(|latency| latency.is_some_and(|(value, bound)| value - bound < delay_ms)) {
            diagnostic.append(&format!(" Stalls of the lab itself may have added {delay_ms} ms."));
            return (diagnostic, true);
        }
        if missed().any(|latency| latency.is_none())
            && let Some(traffic) = too_many(run.settings, run.history, run.trace)
        {
            diagnostic.show(Example { text: format!("{} {}", diagnostic.symptom, traffic.text), ..traffic });
            return (diagnostic, false);
        }
        let bound = missed().flatten().map(|(_, bound)| bound).reduce(f64::max);
        if let Some((slow, bound)) = run.judgement.slowest.first().zip(bound)
            && let Some(route) = slow_value(run.history, run.trace, slow, bound)
        {
            diagnostic.show(Example { text: format!("{} {}", diagnostic.symptom, route.text), ..route });
        }
        (diagnostic, false)
    }

    /// Whether a slow machine alone can explain a failed run.
    pub(crate) fn is_only_slow(&self, run: &Report<'_>) -> bool {
        let Run { judgement, history, trace, settings, .. } = **run;
        // A flood or a forwarding loop overloads any machine.
        if run.diagnostics.iter().any(|found| found.is_fatal() || found.rule == Diagnostic::FLOOD)
            || trace.forwarding_loop().is_some()
        {
            return false;
        }
        if maelstrom_failure(run).is_none() && silent_nodes(run).is_none() {
            // The first part of a limit is the cost per operation, which rises if clients miss their rate.
            return self.limit(run).is_some_and(|limit| limit.parts[0].is_met)
                || !judgement.passed.contains(&"throughput");
        }
        let timed_out = history.ops.iter().any(|op| op.completed_us >= op.invoked_us + settings.timeout_us);
        let is_late = |what| matches!(what, Misdeed::LateReply | Misdeed::Silent | Misdeed::NoInit | Misdeed::TooEarly);
        (timed_out || history.ops.is_empty()) && trace.complaints.iter().all(|complaint| is_late(complaint.what))
    }
}

#[cfg(test)]
mod tests {
    use super::super::CHALLENGES;
    use super::*;
    use crate::check::testing::Run;
    use crate::report::testing;
    use crate::settings::{SECOND, Workload};
    use crate::trace::End;

    #[test]
    fn an_overloaded_machine_excuses_latency_but_not_cost() {
        let mut sample = testing::quiet_run();
        let verdict = |sample: &testing::Sample| CHALLENGES[5].failure(&Report::of(&sample.run())).unwrap().validity;
        sample.judgement.set.as_mut().unwrap().stable_latency_ms.max = 4_000.0;
        assert_eq!(verdict(&sample), Validity::Invalid);
        sample.judgement.passed.push("throughput");
        let (checker, validity, message) = (Finding::MACHINE, Validity::Valid, String::new());
        sample.judgement.findings.push(Finding { checker, validity, is_warning: true, follows: false, message });
        assert_eq!(verdict(&sample), Validity::Unknown);
        sample.judgement.messages_per_op = 50.0;
        assert_eq!(verdict(&sample), Validity::Invalid);
    }

    #[test]
    fn short_stalls_excuse_only_a_narrow_miss() {
        let mut sample = testing::quiet_run();
        sample.trace.journeys.lateness = crate::trace::Lateness { worst_us: 200_000, at_us: 0, sum_us: 2 * SECOND };
        for (max_ms, validity) in [(790.0, Validity::Unknown), (1_900.0, Validity::Invalid)] {
            sample.judgement.set.as_mut().unwrap().stable_latency_ms.max = max_ms;
            assert_eq!(CHALLENGES[5].failure(&Report::of(&sample.run())).unwrap().validity, validity);
        }
    }

    #[test]
    fn a_missed_latency_has_the_hops_and_waits_of_the_slowest_value() {
        let cause = |hops: u32, wait_ms: u64| {
            let mut run = Run::new(Workload::Broadcast, 25);
            run.add(0, 0, 0, 7);
            for hop in 0..hops {
                run.message(u64::from(hop) * (100 + wait_ms) + wait_ms, hop);
                run.trace.journeys.leaves(vec![7]);
                run.trace.journeys.ends(hop as usize, End::Arrived, 100_000);
            }
            let mut sample = testing::Sample { history: run.history, trace: run.trace, ..testing::quiet_run() };
            sample.judgement.set.as_mut().unwrap().stable_latency_ms.max = 800.0;
            (sample.judgement.slowest[0].value, sample.judgement.slowest[0].last_node) = (7, hops as usize);
            CHALLENGES[5].failure(&Report::of(&sample.run())).unwrap().diagnostic.cause
        };
        assert!(cause(8, 1).unwrap().starts_with("7 needed 8 hops, which took 800 ms, and waited 8 ms"));
        assert!(cause(2, 300).unwrap().starts_with("nodes kept 7 for 600 ms"));
        assert_eq!(cause(2, 1), None, "a fast route does not explain slow reads");
    }

    /// A run of 3b on a late lab, with some of its 200 operations, and `messages` from n0 to n1.
    fn run_of_3b(operations: u64, messages: u64, body: fn(u64) -> String) -> Run {
        let mut run = Run::new(Workload::Broadcast, 5);
        (run.settings.rate, run.settings.time_limit_us, run.settings.falls_silent) = (20.0, 10 * SECOND, false);
        run.trace.lateness.worst_us = 2 * SECOND;
        let values: Vec<i64> = (0..operations as i64).collect();
        values.iter().for_each(|value| _ = run.add(0, 0, 1, *value));
        run.end(&values);
        (0..messages).for_each(|at| _ = run.send(at * 10_000 / messages, (0, 1), &body(at), End::Arrived));
        run.trace.final_us = 10 * SECOND;
        run
    }

    /// The verdict of a challenge, and the text above it.
    fn screen(challenge: usize, run: Run) -> (Validity, String) {
        let judgement = run.judge();
        let sample = testing::Sample { settings: run.settings, history: run.history, trace: run.trace, judgement };
        let mut report = Report::of(&sample.run());
        report.challenge = Some(&CHALLENGES[challenge]);
        let lead = report.lead();
        (lead.validity, crate::report::brief(&report, &lead, 200, 25).join("\n") + &lead.verdict)
    }

    #[test]
    fn a_harmful_flood_fails_a_challenge_and_the_machine_is_not_blamed() {
        let timer: fn(u64) -> String = |_| r#"{"type":"tick"}"#.to_owned();
        let forwarding: fn(u64) -> String = |at| format!(r#"{{"type":"share","message":{}}}"#, at % 2);
        for (body, cause) in
            [(timer, "n0 sends to n1 almost without a pause"), (forwarding, "an endless forwarding loop")]
        {
            let (validity, text) = screen(3, run_of_3b(20, 11_000, body));
            assert!(validity == Validity::Invalid && text.contains(&format!("\nLikely cause: {cause}")), "{text}");
            assert!(text.contains("n1  tick") != text.contains("n1  share") && !text.contains("machine"), "{text}");
        }
        let (validity, text) = screen(3, run_of_3b(200, 21_000, timer));
        assert!(validity == Validity::Valid && text.contains("flooded") && !text.contains("machine"), "{text}");
        assert_eq!(screen(3, run_of_3b(200, 21_000, forwarding)).0, Validity::Invalid);
    }

    #[test]
    fn few_operations_are_only_a_warning() {
        let mut run = run_of_3b(20, 0, |_| String::new());
        run.trace.lateness.worst_us = 0;
        let (validity, text) = screen(3, run);
        assert!(validity == Validity::Valid && text.contains("invoked 20 of about 200 operations"), "{text}");
    }

    #[test]
    fn too_many_messages_get_a_breakdown_by_type_and_advice() {
        let mut run = Run::new(Workload::Broadcast, 25);
        (run.settings.rate, run.settings.latency_us, run.settings.time_limit_us) = (100.0, 100_000, 20 * SECOND);
        run.trace.main_until_us = 0;
        run.read(0, 0, 1, &[]);
        run.add(0, 10, 11, 7);
        run.read(1, 500, 501, &[7]);
        for to in (1..25).cycle().take(72) {
            run.send(11, (0, to), r#"{"type":"share","message":7,"msg_id":1}"#, End::Arrived);
            run.send(11, (to, 0), r#"{"type":"share_ok","in_reply_to":1}"#, End::Arrived);
        }
        let (validity, text) = screen(5, run);
        assert_eq!(validity, Validity::Invalid);
        for part in
            ["50 % `share`, 50 % `share_ok`", "7 again", "in 72 messages of its own, although 24", "`share_ok` counts"]
        {
            assert!(text.contains(part), "{part}: {text}");
        }
    }
}

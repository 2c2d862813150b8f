//! The Gossip Glomers challenges: their settings, which of them a run matches, and the lines with their verdicts.
//! [`Challenge::failure`] decides whether a run has failed one.

mod failure;
#[cfg(test)]
mod verdict_tests;

use super::limits::{Limit, limits};
use super::text::{cut_at_word, printable, ratio, seconds};
use super::{BUILT_IN, Report, Run, facts, passed};
use crate::diagnostic::Diagnostic;
use crate::judgement::Validity;
use crate::settings::{Consistency, MAELSTROM_RECOVERY_US, Micros, Planned, SECOND, Settings, Workload};

pub(super) use failure::Failure;

/// A run passes only if the cluster was split for at least as long as Maelstrom's mean partition lasts.
const MIN_SPLIT_US: Micros = 10 * SECOND;
/// The maximum length of a quoted finding.
const MAX_REASON_CHARS: usize = 200;

/// The settings that a challenge requires.
pub(crate) struct Challenge {
    name: &'static str,
    pub(super) workload: Workload,
    nodes: usize,
    latency_ms: Micros,
    pub is_partitioned: bool,
    rate: f64,
    seconds: Micros,
    clients_per_node: usize,
    /// Whether every operation must succeed.
    is_available: bool,
    consistency: Option<Consistency>,
}

const PLAIN: Challenge = Challenge {
    name: "",
    workload: Workload::Broadcast,
    nodes: 1,
    latency_ms: 0,
    is_partitioned: false,
    rate: 10.0,
    seconds: 20,
    clients_per_node: 1,
    is_available: false,
    consistency: None,
};
const TXN: Challenge = Challenge { workload: Workload::TxnRwRegister, is_available: true, ..LOG };
const PARTITIONED_TXN: Challenge = Challenge { nodes: 2, is_partitioned: true, ..TXN };
const LOG: Challenge = Challenge { workload: Workload::Kafka, rate: 1000.0, clients_per_node: 2, ..PLAIN };
const FAST: Challenge = Challenge { nodes: 25, latency_ms: 100, rate: 100.0, ..PLAIN };

pub(crate) const CHALLENGES: [Challenge; 16] = [
    // The challenge's command sets no rate, and Maelstrom's default is 5.
    Challenge { name: "1", workload: Workload::Echo, rate: 5.0, seconds: 10, ..PLAIN },
    Challenge {
        name: "2",
        workload: Workload::UniqueIds,
        nodes: 3,
        is_partitioned: true,
        rate: 1000.0,
        seconds: 30,
        is_available: true,
        ..PLAIN
    },
    Challenge { name: "3a", ..PLAIN },
    Challenge { name: "3b", nodes: 5, ..PLAIN },
    Challenge { name: "3c", nodes: 5, is_partitioned: true, ..PLAIN },
    Challenge { name: "3d", ..FAST },
    Challenge { name: "3e", ..FAST },
    // Both challenges also require a valid run with partitions, to which their limits do not apply.
    Challenge { name: "3d with partitions", is_partitioned: true, ..FAST },
    Challenge { name: "3e with partitions", is_partitioned: true, ..FAST },
    Challenge { name: "4", workload: Workload::GCounter, nodes: 3, is_partitioned: true, rate: 100.0, ..PLAIN },
    Challenge { name: "5a", ..LOG },
    Challenge { name: "5b", nodes: 2, ..LOG },
    // The challenge asks for fewer messages, but sets no limit.
    Challenge { name: "5c", nodes: 2, ..LOG },
    Challenge { name: "6a", ..TXN },
    Challenge { name: "6b", consistency: Some(Consistency::ReadUncommitted), ..PARTITIONED_TXN },
    Challenge { name: "6c", consistency: Some(Consistency::ReadCommitted), ..PARTITIONED_TXN },
];

/// One line for each challenge that the run matches. They do not repeat the diagnostic that is `shown`.
pub(super) fn results(report: &Report<'_>, shown: Option<&Diagnostic>) -> String {
    let matching = CHALLENGES.iter().filter(|challenge| challenge.matches(report.settings));
    matching
        .map(|challenge| format!("Gossip Glomers {}: {}\n", challenge.name, challenge.result(report, shown)))
        .collect()
}

impl Report<'_> {
    /// Returns one line for each challenge that the run matches, with its verdict by Maelstrom's rules and the
    /// challenge's limits, and one for each failed check that only the lab makes. Empty for other runs.
    pub(crate) fn challenges_with_reasons(&self) -> String {
        let lines = results(self, None);
        if lines.is_empty() { lines } else { lines + &Challenge::lab_only(self) }
    }

    /// The verdicts of the matching challenges, to follow the terminal summary.
    pub(crate) fn challenges(&self) -> String {
        let lines = results(self, self.lead().subject.as_ref());
        if self.is_built_in && !lines.is_empty() { format!("{BUILT_IN}\n{lines}") } else { lines }
    }
}

/// The longest time for which some nodes had no path to the others. A ring leaves them connected.
fn longest_split_us(run: &Run<'_>) -> Micros {
    let schedule = &run.trace.schedule;
    let ends = schedule.iter().skip(1).map(|event| event.at_us).chain([run.settings.time_limit_us]);
    let splits = schedule.iter().zip(ends).filter(|(event, _)| matches!(event.what, Planned::Isolate(_)));
    splits.map(|(event, end_us)| end_us.saturating_sub(event.at_us)).max().unwrap_or(0)
}

impl Challenge {
    /// The name on the command line, which all parts of a challenge share.
    pub(crate) fn id(&self) -> &'static str {
        self.name.trim_end_matches(" with partitions")
    }

    /// The options of the challenge's official command.
    pub(crate) fn options(&self) -> String {
        let Self { nodes, latency_ms, rate, seconds, clients_per_node, .. } = self;
        let mut options =
            format!("-w {} --node-count {nodes} --rate {rate} --time-limit {seconds}", self.workload.name());

        if *latency_ms > 0 {
            options += &format!(" --latency {latency_ms}");
        }
        if *clients_per_node > 1 {
            options += &format!(" --concurrency {clients_per_node}n");
        }
        if self.workload == Workload::TxnRwRegister {
            let is_committed = self.consistency == Some(Consistency::ReadCommitted);
            options += " --consistency-models ";
            options += if is_committed { "read-committed" } else { "read-uncommitted" };
        }
        if self.is_available {
            options += " --availability total";
        }
        if self.is_partitioned {
            options += " --nemesis partition";
        }
        options
    }

    /// Whether several runs can share a machine.
    pub(crate) fn is_small(&self) -> bool {
        self.nodes < FAST.nodes
    }

    /// Whether the challenge is a small broadcast, whose verdict depends neither on speed nor on the message count.
    pub(crate) fn only_needs_convergence(&self) -> bool {
        self.workload == Workload::Broadcast && self.is_small()
    }

    /// Whether a run has the challenge's cluster and faults. Its load may be lighter.
    pub(crate) fn matches(&self, settings: &Settings) -> bool {
        let faults = &settings.faults;
        let has_faults = !faults.kinds.is_empty() || !faults.schedule.is_empty();
        settings.workload == self.workload
            && settings.nodes == self.nodes
            && settings.latency_us == self.latency_ms * 1_000
            && settings.writers == 0
            && settings.ops_until_us.is_none()
            && faults.has_only_partitions()
            && self.is_partitioned == has_faults
            && self.consistency.is_none_or(|consistency| settings.consistency == consistency)
    }

    /// One line for each failed check that is not part of any challenge.
    fn lab_only(run: &Run<'_>) -> String {
        let findings =
            run.judgement.findings.iter().filter(|finding| !finding.follows && !facts::ignored(run, finding.checker));
        let failed =
            findings.filter(|finding| finding.validity != Validity::Valid && !finding.is_checked_by_maelstrom());
        failed.map(|finding| Self::lab_only_line(finding) + "\n").collect()
    }

    pub(crate) fn lab_only_line(finding: &Diagnostic) -> String {
        let text = printable(&cut_at_word(&finding.details, MAX_REASON_CHARS));
        format!("Checked only by the lab ({}): {text}", finding.checker)
    }

    /// The run's figures beside the limits, or its cost if the challenge has none.
    pub(crate) fn figures(&self, run: &Run<'_>) -> String {
        let cost = || format!("{} msgs/op", ratio(run.judgement.messages_per_op));
        self.limit(run).map_or_else(cost, |limit| limit.details().join(" · "))
    }

    fn limit(&self, run: &Run<'_>) -> Option<Limit> {
        limits(run).into_iter().find(|limit| limit.name.strip_prefix("Gossip Glomers ") == Some(self.name))
    }

    /// The verdict on a run with the user's own options. It passes only if it was as hard as the challenge.
    fn result(&self, run: &Report<'_>, shown: Option<&Diagnostic>) -> String {
        if let Some(failure) = self.failure(run) {
            return failure.verdict(shown);
        }

        match (self.shortfall(run), run.reservation()) {
            (None, reservation) => passed(reservation.as_ref(), run.sliver()),
            (Some(shortfall), None) => format!("valid so far; {shortfall}"),
            (Some(shortfall), Some(reservation)) => format!("valid so far; {shortfall}. But {}", reservation.clause),
        }
    }

    /// Why a run was not as hard as the challenge.
    fn shortfall(&self, run: &Run<'_>) -> Option<String> {
        let limit = self.limit(run);
        let missing = self.missing_options(run, limit.as_ref());
        if !missing.is_empty() {
            return Some(format!("the challenge requires {}", missing.join(" ")));
        }
        if let Some(limit) = limit.filter(Limit::is_not_comparable) {
            return Some(limit.details().concat());
        }

        if !self.is_partitioned {
            return None;
        }

        let split_us = longest_split_us(run);
        let reason = if split_us < MIN_SPLIT_US {
            format!("the longest split lasted only {}", seconds(split_us))
        } else {
            run.sliver()?.to_string()
        };
        Some(format!("{reason}. For a verdict, run rumormill-lab challenge {}", self.id()))
    }

    /// The options that would make a run as hard as the challenge.
    fn missing_options(&self, run: &Run<'_>, limit: Option<&Limit>) -> Vec<String> {
        let settings = run.settings;
        let mut missing = Vec::new();
        if settings.rate < self.rate {
            missing.push(format!("--rate {}", self.rate));
        }
        if settings.time_limit_us < self.seconds * SECOND {
            missing.push(format!("--time-limit {}", self.seconds));
        }
        if settings.concurrency < self.clients_per_node * self.nodes {
            missing.push(format!("--concurrency {}n", self.clients_per_node));
        }
        if self.is_available && settings.availability != Some(1.0) {
            missing.push("--availability total".to_owned());
        }
        if settings.timeout_us > Settings::default().timeout_us {
            missing.push("--timeout 5".to_owned());
        }

        // A longer recovery time may help nodes to converge, and a shorter one hides messages from a limit.
        let used_more = run.judgement.last_message_ms.is_some_and(|ms| ms * 1e3 > MAELSTROM_RECOVERY_US as f64);
        let is_too_long = settings.recovery_us > MAELSTROM_RECOVERY_US && used_more;
        let is_too_short = settings.recovery_us < MAELSTROM_RECOVERY_US && limit.is_some();
        if is_too_long || is_too_short {
            missing.push("--recovery 10".to_owned());
        }
        missing
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{self, Sample};
    use super::*;
    use crate::settings::{FaultKind, Scheduled};
    use crate::trace::Violation;

    /// A partition that lasts from this second until the load ends, after 20 s.
    fn split_at(second: Micros) -> Vec<Scheduled> {
        vec![Scheduled { at_us: second * SECOND, what: Planned::Isolate(vec![0]) }]
    }

    #[test]
    fn result_says_passed_or_what_is_missing() {
        let mut sample = testing::quiet_run();
        sample.settings.nodes = 5;
        sample.settings.latency_us = 0;
        sample.settings.rate = 10.0;
        assert_eq!(sample.report().challenges_with_reasons(), "Gossip Glomers 3b: passed\n");

        sample.settings.time_limit_us = 3 * SECOND;
        assert!(
            sample
                .report()
                .challenges_with_reasons()
                .contains("3b: valid so far; the challenge requires --time-limit 20")
        );

        sample.judgement.validity = Validity::Invalid;
        assert!(sample.report().challenges_with_reasons().contains("3b: not passed"));

        sample.settings.nodes = 4;
        assert_eq!(sample.report().challenges_with_reasons(), "");
    }

    #[test]
    fn txn_needs_total_availability_and_2n_clients() {
        for (name, nodes, consistency) in [
            ("6a", 1, Consistency::ReadUncommitted),
            ("6b", 2, Consistency::ReadUncommitted),
            ("6c", 2, Consistency::ReadCommitted),
        ] {
            let mut sample = testing::quiet_run();
            let settings = &mut sample.settings;
            settings.workload = Workload::TxnRwRegister;
            settings.consistency = consistency;
            settings.nodes = nodes;
            settings.concurrency = nodes;
            settings.latency_us = 0;
            settings.rate = 1000.0;
            // A single node has no partitions.
            settings.faults.kinds = vec![FaultKind::Partition; nodes - 1];
            sample.trace.schedule = split_at(0);

            let missing = "valid so far; the challenge requires --concurrency 2n --availability total";
            assert_eq!(sample.report().challenges_with_reasons(), format!("Gossip Glomers {name}: {missing}\n"));

            sample.settings.concurrency = 2 * nodes;
            sample.settings.availability = Some(1.0);
            assert_eq!(sample.report().challenges_with_reasons(), format!("Gossip Glomers {name}: passed\n"));
        }
    }

    #[test]
    fn a_run_of_3d_with_partitions_has_no_limits_but_needs_a_long_split() {
        let mut sample = testing::quiet_run();
        sample.settings.faults.kinds = vec![FaultKind::Partition];
        sample.judgement.messages_per_op = 35.0;

        sample.trace.schedule = split_at(11);
        assert!(sample.report().challenges_with_reasons().contains("valid so far; the longest split lasted only 9 s"));

        sample.trace.schedule = split_at(10);
        let passed = "Gossip Glomers 3d with partitions: passed\nGossip Glomers 3e with partitions: passed\n";
        assert_eq!(sample.report().challenges_with_reasons(), passed);

        sample.judgement.validity = Validity::Invalid;
        assert!(sample.report().challenges_with_reasons().contains("3d with partitions: not passed"));
    }

    #[test]
    fn missed_limits_are_named() {
        let mut sample = testing::quiet_run();
        assert_eq!(sample.report().challenges_with_reasons(), "Gossip Glomers 3d: passed\nGossip Glomers 3e: passed\n");

        sample.judgement.messages_per_op = 25.0;
        let text = sample.report().challenges_with_reasons();
        assert!(text.contains("3d: passed") && text.contains("3e: not passed: 25.0 ≥ 20 msgs/op ✗"), "{text}");
    }

    #[test]
    fn only_maelstroms_rules_decide_even_if_they_are_ignored() {
        let verdict = |last_read: &[i64], violation| {
            let mut run = crate::check::testing::Run::new(Workload::Broadcast, 1);
            run.settings.rate = 10.0;
            run.settings.time_limit_us = 20 * SECOND;
            run.settings.ignore = vec!["set-full".to_owned(), "convergence".to_owned()];
            // The load is so short that one operation does not count as a low rate.
            run.trace.main_until_us = SECOND / 5;

            run.add(0, 100, 101, 7);
            run.end(last_read);
            run.complain(200, 0, violation, "a line");

            let sample = Sample::judged(run);
            assert_eq!(sample.judgement.validity, Validity::Invalid);
            Report::new(Run { tuning: None, ..sample.run() }).challenges_with_reasons()
        };

        let text = verdict(&[7, 7], Violation::SecondReply);
        assert!(
            text.contains("3a: passed by Maelstrom's rules, but a reply listed a value more than once\n"),
            "{text}"
        );
        assert!(text.contains("\nChecked only by the lab (protocol)") && text.contains("lab (duplicates)"));

        assert!(verdict(&[], Violation::Silent).contains("3a: not passed: 1 value was lost"));
        assert!(verdict(&[7], Violation::Exit).contains("3a: not passed: n0 exited"));
    }

    #[test]
    fn a_reason_is_cut_after_a_word() {
        assert_eq!(cut_at_word("one value was lost", 12), "one value …");
        assert_eq!(cut_at_word("one value", 9), "one value");
    }
}

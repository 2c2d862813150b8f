//! Determines which Gossip Glomers challenges a run matches, and whether it passed them.

use super::Run;
use super::limits::{Verdict, limits};
use crate::judgement::Validity;
use crate::settings::{Consistency, FaultKind, Micros, SECOND, Workload};

/// The settings that a challenge requires.
struct Challenge {
    name: &'static str,
    workload: Workload,
    nodes: usize,
    latency_ms: Micros,
    is_partitioned: bool,
    rate: f64,
    seconds: Micros,
    clients_per_node: usize,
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

const ALL: [Challenge; 15] = [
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
    Challenge { name: "6a", ..TXN },
    Challenge { name: "6b", consistency: Some(Consistency::ReadUncommitted), ..PARTITIONED_TXN },
    Challenge { name: "6c", consistency: Some(Consistency::ReadCommitted), ..PARTITIONED_TXN },
];

/// Returns one line for each challenge that the run matches, saying that it passed or what is missing. Empty for other
/// runs.
#[must_use]
pub fn challenges(run: &Run<'_>) -> String {
    let matching = ALL.iter().filter(|challenge| challenge.matches(run));
    matching.map(|challenge| format!("Gossip Glomers {}: {}\n", challenge.name, challenge.result(run))).collect()
}

impl Challenge {
    fn matches(&self, run: &Run<'_>) -> bool {
        let settings = run.settings;
        let faults = &settings.faults;
        let is_partitioned = faults.kinds == [FaultKind::Partition];
        settings.workload == self.workload
            && settings.nodes == self.nodes
            && settings.latency_us == self.latency_ms * 1_000
            && is_partitioned == self.is_partitioned
            && (is_partitioned || faults.kinds.is_empty() && faults.schedule.is_empty())
            && self.consistency.is_none_or(|consistency| settings.consistency == consistency)
    }

    fn result(&self, run: &Run<'_>) -> String {
        let settings = run.settings;
        if run.judgement.validity != Validity::Valid {
            return "not passed, for the reason in the first line".to_owned();
        }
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
        if !missing.is_empty() {
            return format!("valid so far; the challenge requires {}", missing.join(" "));
        }
        let name = format!("Gossip Glomers {}", self.name);
        match limits(run).into_iter().find(|limit| limit.name == name) {
            Some(limit) if limit.verdict != Verdict::Passed => format!("not passed: {}", limit.details().join(" · ")),
            Some(_) | None => "passed".to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing;
    use super::*;

    #[test]
    fn result_says_passed_or_what_is_missing() {
        let mut sample = testing::quiet_run();
        sample.settings.nodes = 5;
        sample.settings.latency_us = 0;
        sample.settings.rate = 10.0;
        assert_eq!(challenges(&sample.run()), "Gossip Glomers 3b: passed\n");
        sample.settings.time_limit_us = 3 * SECOND;
        assert!(challenges(&sample.run()).contains("3b: valid so far; the challenge requires --time-limit 20"));
        sample.judgement.validity = Validity::Invalid;
        assert!(challenges(&sample.run()).contains("3b: not passed"));
        sample.settings.nodes = 4;
        assert_eq!(challenges(&sample.run()), "");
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
            (settings.workload, settings.consistency) = (Workload::TxnRwRegister, consistency);
            (settings.nodes, settings.concurrency, settings.latency_us, settings.rate) = (nodes, nodes, 0, 1000.0);
            settings.faults.kinds = vec![FaultKind::Partition; nodes - 1];
            let missing = "valid so far; the challenge requires --concurrency 2n --availability total";
            assert_eq!(challenges(&sample.run()), format!("Gossip Glomers {name}: {missing}\n"));
            (sample.settings.concurrency, sample.settings.availability) = (2 * nodes, Some(1.0));
            assert_eq!(challenges(&sample.run()), format!("Gossip Glomers {name}: passed\n"));
        }
    }

    #[test]
    fn a_run_of_3d_with_partitions_only_has_to_be_valid() {
        let mut sample = testing::quiet_run();
        sample.settings.faults.kinds = vec![FaultKind::Partition];
        sample.judgement.messages_per_op = 35.0;
        let passed = "Gossip Glomers 3d with partitions: passed\nGossip Glomers 3e with partitions: passed\n";
        assert_eq!(challenges(&sample.run()), passed);
        sample.judgement.validity = Validity::Invalid;
        assert!(challenges(&sample.run()).contains("3d with partitions: not passed"));
    }

    #[test]
    fn missed_limits_are_named() {
        let mut sample = testing::quiet_run();
        assert_eq!(challenges(&sample.run()), "Gossip Glomers 3d: passed\nGossip Glomers 3e: passed\n");
        sample.judgement.messages_per_op = 25.0;
        let text = challenges(&sample.run());
        assert!(text.contains("3d: passed") && text.contains("3e: not passed: 25.0 ≥ 20 msgs/op ✗"), "{text}");
    }
}

//! Short-lived keys with a member that stays down or starts from an old disk. The checkers report the faults of the
//! plain map, and find none with the keyspace, where they excuse a deletion that has died with its last holder.

use rumormill_core::storage::Limits;
use rumormill_core::{Config, Protocol, Strategy};

use crate::bench::Bench;
use crate::fault::parse_schedule;
use crate::history::{Answer, Call};
use crate::judge;
use crate::judgement::Validity;
use crate::recording::Request;
use crate::settings::{FaultPlan, NetworkMode, SECOND, Settings, Workload};
use crate::sim::{self, Program, Tombstones};

const MEMBER_DOWN: &str = include_str!("../../examples/member-down.schedule");
const OLD_DISK: &str = include_str!("../../examples/old-disk.schedule");
const LATENCY_MS: u64 = 100;

/// Returns the findings that make the run invalid or unknown, each with the name of its checker.
fn findings(schedule: &str, keys: usize, protocol: Protocol, strategy: Strategy) -> String {
    let settings = Settings {
        workload: Workload::Churn,
        nodes: 3,
        concurrency: 3,
        rate: 150.0,
        write_share: 0.9,
        time_limit_us: 8 * SECOND,
        recovery_us: 30 * SECOND,
        has_disks: true,
        faults: FaultPlan { schedule: parse_schedule(schedule, 3).unwrap(), ..FaultPlan::default() },
        seed: 3,
        ..Settings::default()
    };
    let config = Config { workload: Some(settings.workload.of_node()), strategy, ..Config::default() };
    let limits = Some(Limits { keys, ..sim::limits_for(&settings) });

    let done = sim::run(settings, &Program { config, limits, protocol, ..Program::default() }).unwrap();

    let findings = judge::judge(&done.settings, &done.history, &done.trace).findings;
    let failed = findings.iter().filter(|finding| finding.validity != Validity::Valid);
    failed.map(|finding| [finding.checker, ": ", &finding.message(), "\n"].concat()).collect()
}

#[test]
fn down_member_does_not_fill_the_store() {
    for strategy in Strategy::ALL {
        for protocol in [Protocol::PlainMap, Protocol::Keyspace] {
            assert_eq!(findings(MEMBER_DOWN, 48, protocol, strategy), "", "{protocol:?}, {strategy:?}");
        }
    }
}

#[test]
fn old_disk_reuses_dots_only_in_the_plain_map() {
    for strategy in Strategy::ALL {
        let plain = findings(OLD_DISK, 1_024, Protocol::PlainMap, strategy);
        assert!(plain.contains("protocol: n2 reused a number"), "{strategy:?}: {plain}");
        assert_eq!(findings(OLD_DISK, 1_024, Protocol::Keyspace, strategy), "", "{strategy:?}");
    }
}

/// Runs two nodes with the keyspace. `n0` writes a key, confirms its deletion by `n1`, and crashes before it has saved
/// the tombstone. `n1` dies permanently `lives_ms` after the restart of `n0`.
///
/// The run must be valid. Returns whether `n0` ends with the deleted value.
fn deletion_is_undone(lives_ms: u64, tombstones: Tombstones) -> bool {
    let death_s = 4.0 + lives_ms as f64 / 1e3;
    let schedule = format!("1 disk n0 stalls\n4 kill n0\n4 disk n0 works\n4 restart n0\n{death_s:.3} kill n1");
    let settings = Settings {
        workload: Workload::Kv,
        nodes: 2,
        concurrency: 2,
        keys: 2,
        delete_share: 0.5,
        latency_us: 1_000 * LATENCY_MS,
        network: NetworkMode::Precise,
        time_limit_us: 8 * SECOND,
        recovery_us: 1_200 * SECOND,
        has_disks: true,
        faults: FaultPlan { schedule: parse_schedule(&schedule, 2).unwrap(), keep_dead: true, ..FaultPlan::default() },
        ..Settings::default()
    };
    let requests = vec![
        Request { at_us: 0, client: 0, node: 0, call: Call::Write { key: 0, value: 7 } },
        Request { at_us: SECOND, client: 1, node: 1, call: Call::Delete(0) },
        // When this later change arrives, the lab sees that the vector of `n0` covers the deletion.
        Request { at_us: 3 * SECOND / 2, client: 1, node: 1, call: Call::Write { key: 1, value: 8 } },
    ];
    let config = Config { workload: Some(settings.workload.of_node()), ..Config::default() };
    let program = Program { config, protocol: Protocol::Keyspace, ..Program::default() };

    let done = sim::simulate_with(Bench::repeating(settings, requests), &program, tombstones).unwrap();

    let judgement = judge::judge(&done.settings, &done.history, &done.trace);
    assert_eq!(judgement.validity, Validity::Valid, "{lives_ms} ms, {tombstones:?}: {:#?}", judgement.findings);
    let last_read = done.history.ops.iter().rfind(|op| op.node == 0 && op.call == Call::KvRead(0)).unwrap();
    matches!(last_read.answer().unwrap(), Answer::Value(7, _))
}

/// `bench/holdings.rs` tests the cases that must not be excused.
#[test]
fn a_deletion_may_die_with_the_last_node_that_knows_of_it() {
    // The steps are shorter than a message's delay, so `n1` dies once in each phase of the exchange.
    let lifetimes_ms: Vec<u64> = (0..3_000).step_by(LATENCY_MS as usize / 2).collect();
    let undone = |tombstones| lifetimes_ms.iter().filter(|ms| deletion_is_undone(**ms, tombstones)).count();

    let with_tombstone = undone(Tombstones::Kept);
    let with_skip = undone(Tombstones::Purged);

    // In place of a purged tombstone, `n0` receives a skip, and keeps the value until its resync pass has ended. The
    // additional runs are those in which `n1` dies between the two.
    assert!(with_skip > with_tombstone, "{with_skip} runs with a skip, {with_tombstone} with a tombstone");
    assert!(with_skip < lifetimes_ms.len(), "a completed resync pass deletes the value");
}

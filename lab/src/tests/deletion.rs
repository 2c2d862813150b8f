//! Short-lived keys with a member that stays down or starts from an old disk. The checkers report the faults of the
//! plain map, and find none with the keyspace.

use rumormill_core::storage::Limits;
use rumormill_core::{Config, Strategy};

use crate::fault::parse_schedule;
use crate::judge;
use crate::judgement::Validity;
use crate::settings::{FaultPlan, SECOND, Settings, Workload};
use crate::sim::{self, Program};

const MEMBER_DOWN: &str = include_str!("../../examples/member-down.schedule");
const OLD_DISK: &str = include_str!("../../examples/old-disk.schedule");
const PLAIN_MAP: bool = false;
const KEYSPACE: bool = true;

/// Returns the findings that make the run invalid or unknown, each with the name of its checker.
fn findings(schedule: &str, keys: usize, has_keyspace: bool, strategy: Strategy) -> String {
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

    let done = sim::run(settings, &Program { config, limits, has_keyspace, ..Program::default() }).unwrap();

    let findings = judge::judge(&done.settings, &done.history, &done.trace).findings;
    let failed = findings.iter().filter(|finding| finding.validity != Validity::Valid);
    failed.map(|finding| [finding.checker, ": ", &finding.message(), "\n"].concat()).collect()
}

#[test]
fn down_member_fills_the_store_only_beyond_the_space_of_tombstones_in_the_plain_map() {
    for strategy in Strategy::ALL {
        assert_eq!(findings(MEMBER_DOWN, 128, PLAIN_MAP, strategy), "", "{strategy:?}");

        let plain = findings(MEMBER_DOWN, 48, PLAIN_MAP, strategy);
        assert!(plain.contains("capacity: A full store rejected"), "{strategy:?}: {plain}");
        assert_eq!(findings(MEMBER_DOWN, 48, KEYSPACE, strategy), "", "{strategy:?}");
    }
}

#[test]
fn old_disk_loses_changes_only_in_the_plain_map() {
    for strategy in Strategy::ALL {
        let plain = findings(OLD_DISK, 1_024, PLAIN_MAP, strategy);
        assert!(plain.contains("lww: The latest write did not win"), "{strategy:?}: {plain}");
        assert_eq!(findings(OLD_DISK, 1_024, KEYSPACE, strategy), "", "{strategy:?}");
    }
}

//! Simulates the built-in node under every fault that the lab supports.

use clap::ValueEnum as _;
use rumormill_core::storage::Limits;
use rumormill_core::{Config, Protocol};

use super::scale::seeds;
use crate::history::{Answer, Doubt, Op, Outcome, Phase};
use crate::judge;
use crate::judgement::{Judgement, Validity};
use crate::settings::{
    ClockChange, FaultKind, FaultPlan, LatencyDist, NetworkMode, Planned, SECOND, Scheduled, Settings, Tuning,
    ValueKind, Workload,
};
use crate::sim::{self, Program, Simulated};
use crate::trace::{End, FaultChange, NEVER};

/// Five nodes, 50 operations per second for 6 s, 50 ms.
fn settings(workload: Workload, seed: u64) -> Settings {
    let recovery_us = 32 * SECOND;
    Settings {
        workload,
        rate: 50.0,
        time_limit_us: 6 * SECOND,
        latency_us: 50_000,
        recovery_us,
        seed,
        ..Settings::default()
    }
}

fn faults(kinds: &[FaultKind], interval_us: u64, loss_rate: f64) -> FaultPlan {
    FaultPlan { kinds: kinds.to_vec(), interval_us, loss_rate, ..FaultPlan::default() }
}

fn run(settings: Settings) -> (Simulated, Judgement) {
    run_with(settings, |_| {})
}

/// Runs nodes whose options `change` has adjusted.
fn run_with(settings: Settings, change: impl Fn(&mut Program)) -> (Simulated, Judgement) {
    let config = Config { workload: Some(settings.workload.of_node()), ..Config::default() };
    let mut program = Program { config, ..Program::default() };
    change(&mut program);

    let done = sim::run(settings, &program).unwrap();
    let judgement = judge::judge(&done.settings, &done.history, &done.trace);
    (done, judgement)
}

#[track_caller]
fn assert_valid(settings: Settings) {
    let (done, judgement) = run(settings);
    let Settings { workload, seed, faults, .. } = done.settings;
    assert_eq!(judgement.validity, Validity::Valid, "{workload:?}, seed {seed}, {faults:?}: {:#?}", judgement.findings);
}

#[test]
fn no_client_of_the_exercises_crashes_on_a_node_without_options() {
    // Maelstrom's counter clients crash anyway when a killed node does not answer.
    let partitions = [FaultKind::Partition];
    let kills = [FaultKind::Partition, FaultKind::Kill];
    for (workload, kinds) in [(Workload::GCounter, &partitions[..]), (Workload::Broadcast, &kills)] {
        for (rate, write_share) in [(2.0, 0.5), (50.0, 0.02), (50.0, 0.5)] {
            for seed in seeds(10) {
                let faults = faults(kinds, SECOND, 0.0);
                let settings = Settings { rate, write_share, faults, ..settings(workload, seed) };

                let (done, judgement) = run_with(settings, |program| program.config.workload = None);

                let has_crashed = |op: &Op| matches!(op.outcome, Outcome::Info { why: Doubt::ClientCrashed { .. } });
                let case = format!("{workload:?}, rate {rate}, seed {seed}");
                assert!(!done.history.ops.iter().any(has_crashed), "{case}");
                assert_eq!(judgement.validity, Validity::Valid, "{case}: {:#?}", judgement.findings);
            }
        }
    }
}

#[test]
#[ignore = "slow; the gate runs it"]
fn every_workload_is_valid_under_each_fault() {
    let two = 2 * SECOND;
    let plans = [
        FaultPlan::default(),
        faults(&[FaultKind::Partition], two, 0.0),
        faults(&[FaultKind::Loss, FaultKind::Duplicate], two, 0.1),
        faults(&[FaultKind::Kill], SECOND, 0.0),
        faults(&[FaultKind::Pause], two, 0.0),
        faults(&[FaultKind::Partition, FaultKind::Loss, FaultKind::Duplicate, FaultKind::Kill], two, 0.3),
    ];
    for workload in Workload::value_variants().iter().copied() {
        for plan in &plans {
            for seed in seeds(10) {
                // A log must not lose acknowledged data in a crash.
                let has_disks = workload == Workload::Kafka && plan.kinds.contains(&FaultKind::Kill);
                assert_valid(Settings { faults: plan.clone(), has_disks, ..settings(workload, seed) });
            }
        }
    }
}

#[test]
#[ignore = "slow; the gate runs it"]
fn reordering_and_the_precise_network_are_valid() {
    for workload in Workload::value_variants().iter().copied() {
        for seed in seeds(10) {
            assert_valid(Settings {
                latency_dist: LatencyDist::Exponential,
                network: NetworkMode::Precise,
                faults: faults(&[FaultKind::Partition, FaultKind::Loss], 2 * SECOND, 0.3),
                ..settings(workload, seed)
            });
        }
    }
}

/// An entry more than 64 changes beyond the frontier is merged but not marked. If its author dies with the changes
/// before it, only a repair replicates it.
#[test]
#[ignore = "slow; the gate runs it"]
fn entries_beyond_a_gap_survive_their_author() {
    let plan = faults(&[FaultKind::Kill, FaultKind::Partition, FaultKind::Loss], 700_000, 0.5);
    for seed in seeds(100).chain([116, 131, 235]) {
        assert_valid(Settings {
            faults: plan.clone(),
            time_limit_us: 8 * SECOND,
            ..settings(Workload::TxnRwRegister, seed)
        });
    }
}

/// A timer that is pending while its node is paused must run after the node resumes.
#[test]
fn timers_survive_a_pause() {
    let kinds = [FaultKind::Partition, FaultKind::Pause, FaultKind::Loss, FaultKind::Duplicate];
    let found = Settings {
        nodes: 4,
        concurrency: 4,
        rate: 1.0,
        time_limit_us: 20 * SECOND,
        latency_us: 100_000,
        latency_dist: LatencyDist::Exponential,
        recovery_us: 120 * SECOND,
        faults: faults(&kinds, 3 * SECOND, 0.3),
        ..settings(Workload::PnCounter, 98)
    };
    assert_valid(found);

    // All links are blocked until just before the pause, so only a timer of n0 can bring its value to n1.
    let event = |at_ms: u64, what| Scheduled { at_us: at_ms * 1_000, what };
    let schedule = vec![
        event(0, Planned::Isolate(vec![0])),
        event(1_000, Planned::Heal),
        event(1_001, Planned::Pause(0)),
        event(1_002, Planned::Resume(0)),
    ];
    let faults = FaultPlan { schedule, ..FaultPlan::default() };
    for seed in 0..20 {
        let small = Settings {
            nodes: 2,
            concurrency: 1,
            rate: 5.0,
            time_limit_us: 2 * SECOND,
            ..settings(Workload::GSet, seed)
        };
        assert_valid(Settings { faults: faults.clone(), ..small });
    }
}

#[test]
fn seed_determines_the_run() {
    let plan = faults(&[FaultKind::Partition, FaultKind::Loss, FaultKind::Duplicate, FaultKind::Kill], SECOND, 0.2);
    let bytes = |seed| {
        let settings = Settings {
            faults: plan.clone(),
            latency_dist: LatencyDist::Exponential,
            ..settings(Workload::Broadcast, seed)
        };
        let (done, judgement) = run(settings);
        let messages = serde_json::to_vec(&done.trace.messages).unwrap();
        [serde_json::to_vec(&done.history).unwrap(), messages, serde_json::to_vec(&judgement).unwrap()].concat()
    };
    assert_eq!(bytes(7), bytes(7));
    assert_ne!(bytes(7), bytes(8));
}

/// Messages are counted when sent, and each is accounted for as delivered, cut or lost.
#[test]
fn every_message_is_accounted_for() {
    for network in [NetworkMode::Compat, NetworkMode::Precise] {
        let plan = faults(&[FaultKind::Partition, FaultKind::Loss, FaultKind::Duplicate, FaultKind::Kill], SECOND, 0.2);
        let (done, judgement) = run(Settings { network, faults: plan, ..settings(Workload::GSet, 3) });
        let net = done.trace.net;

        assert_eq!(net.peer_sent as usize, done.trace.messages.len());
        assert_eq!(net.peer_sent + net.duplicated, net.peer_delivered + net.cut + net.lost, "{net:?}");
        assert!(net.cut > 0 && net.lost > 0 && net.duplicated > 0 && net.to_dead > 0, "{net:?}");
        let per_op = net.peer_sent as f64 / done.history.counted().count() as f64;
        assert!((judgement.messages_per_op - per_op).abs() < 1e-9);
    }
}

/// The checkers that found the run invalid.
fn wrong(judgement: &Judgement) -> Vec<&'static str> {
    let invalid = judgement.findings.iter().filter(|finding| finding.validity == Validity::Invalid);
    invalid.map(|finding| finding.checker).collect()
}

#[test]
fn string_and_mixed_values_are_valid() {
    for values in [ValueKind::Text, ValueKind::Mixed] {
        for workload in [Workload::Broadcast, Workload::GSet, Workload::Kv] {
            let (done, judgement) = run(Settings { values, ..settings(workload, 1) });
            assert_eq!(judgement.validity, Validity::Valid, "{workload:?}, {values:?}: {:#?}", judgement.findings);
            if let Some(set) = &judgement.set {
                // Message contents are tracked in both encodings.
                assert_eq!((set.incomplete, set.true_latency_ms.count), (0, set.acknowledged), "{workload:?}");
            }
            assert!(done.history.ops.len() > 100);
        }
    }
}

#[test]
#[ignore = "slow; the gate runs it"]
fn relay_meets_its_targets_from_the_start() {
    // The interval in milliseconds, the maximum messages per operation, and the maximum stable latency in milliseconds.
    for (seed, (interval_ms, messages, stable)) in
        seeds(8).flat_map(|seed| [(seed, (460, 0.97, 600.0)), (seed, (1_730, 0.35, 1_900.0))])
    {
        let load = Settings {
            nodes: 25,
            concurrency: 25,
            rate: 100.0,
            time_limit_us: 20 * SECOND,
            latency_us: 100_000,
            interval_us: u64::from(interval_ms) * 1_000,
            ..settings(Workload::Broadcast, seed)
        };

        let (_, judgement) = run_with(load, |program| {
            program.config.strategy = rumormill_core::Strategy::Relay;
            program.config.gossip_interval_ms = Some(interval_ms);
        });

        assert_eq!(judgement.validity, Validity::Valid, "seed {seed}: {:#?}", judgement.findings);
        let latest = judgement.set.unwrap().stable_latency_ms.max;
        assert!(judgement.messages_per_op <= messages, "seed {seed}: {}", judgement.messages_per_op);
        assert!(latest < stable, "seed {seed}: {latest} ms");
    }
}

#[test]
fn nodes_can_have_individual_options() {
    let relay = |program: &mut Program| {
        let config = Config { strategy: rumormill_core::Strategy::Relay, ..program.config };
        let limits = sim::limits_for(&settings(Workload::Broadcast, 1));
        program.others = vec![(1, config, limits), (2, config, limits)];
    };
    // Mixed strategies can take over 5 s to go quiet. The lab derives its deadline from this interval.
    let (_, judgement) = run_with(Settings { interval_us: SECOND, ..settings(Workload::Broadcast, 1) }, relay);
    assert_eq!(judgement.validity, Validity::Valid, "{:#?}", judgement.findings);

    // Only the node with the small set rejects values, with error 11.
    let small = |program: &mut Program| {
        let limits = Limits { values: 20, ..sim::limits_for(&settings(Workload::Broadcast, 1)) };
        program.others = vec![(3, program.config, limits)];
    };
    let (done, _) = run_with(settings(Workload::Broadcast, 1), small);
    let refused = done.history.ops.iter().filter(|op| matches!(op.outcome, Outcome::Fail { code: 11, .. }));
    let nodes: std::collections::BTreeSet<usize> = refused.map(|op| op.node).collect();
    assert_eq!(nodes.into_iter().collect::<Vec<_>>(), [3]);
}

#[test]
fn wall_clocks_can_differ_and_jump() {
    let writes = Settings { clocks_us: vec![(1, 30_000_000)], ..settings(Workload::Kv, 1) };
    let (_, judgement) = run(writes.clone());
    assert!(!wrong(&judgement).contains(&"lww"), "{:#?}", judgement.findings);

    // Nodes adopt the timestamps of their peers, so only an isolated node shows whose clock is ahead.
    let schedule = vec![Scheduled { at_us: 0, what: Planned::Isolate(vec![1]) }];
    let (done, _) = run(Settings { faults: FaultPlan { schedule, ..FaultPlan::default() }, ..writes });
    // The wall clocks start at 1,700,000,000 s. Offsets are rounded to seconds.
    let offsets_s = done.history.ops.iter().filter_map(|op| match op.answer() {
        Some(Answer::Stamp(stamp)) => Some((op.node, (stamp - op.invoked_us + SECOND / 2) / SECOND - 1_700_000_000)),
        _ => None,
    });
    assert_eq!(std::collections::BTreeSet::from_iter(offsets_s), [(0, 0), (1, 30), (2, 0), (3, 0), (4, 0)].into());

    let schedule = vec![Scheduled { at_us: SECOND, what: Planned::Clock(0, ClockChange::Jump(10_000_000)) }];
    let jump = FaultPlan { schedule, ..FaultPlan::default() };
    let (done, _) = run(Settings { faults: jump, ..settings(Workload::Kv, 1) });
    // The run lasts 6 s, so only the jump explains a timestamp more than 10 s after its start.
    assert!(
        done.history.ops.iter().any(|op| matches!(op.answer(), Some(Answer::Stamp(at)) if *at > 1_700_000_010_000_000))
    );
}

#[test]
fn nodes_can_be_configured_at_run_time() {
    let slow = Tuning { interval_ms: Some(2_000), ..Tuning::default() };
    let schedule = vec![Scheduled { at_us: 0, what: Planned::Configure(None, slow) }];
    let faults = FaultPlan { schedule, ..FaultPlan::default() };

    let (_, before) = run(settings(Workload::Broadcast, 1));
    let (_, slower) = run(Settings { faults, ..settings(Workload::Broadcast, 1) });

    assert!(
        slower.messages_per_op < before.messages_per_op / 2.0,
        "{} {}",
        slower.messages_per_op,
        before.messages_per_op
    );
    assert!(!wrong(&slower).contains(&"protocol"), "{:#?}", slower.findings);
}

#[test]
fn preload_replicates_over_a_slow_link() {
    let begun = Settings {
        nodes: 2,
        concurrency: 2,
        rate: 2.0,
        preload: 20_000,
        bandwidth: Some(50_000.0),
        latency_us: 10_000,
        time_limit_us: 2 * SECOND,
        ..settings(Workload::Broadcast, 1)
    };

    let (done, judgement) = run(begun);

    assert!(
        !wrong(&judgement).contains(&"phantom") && !wrong(&judgement).contains(&"protocol"),
        "{:#?}",
        judgement.findings
    );
    assert!(done.trace.diverged.is_empty(), "{:?}", done.trace.diverged);
    assert!(judgement.state_bytes > 128_000, "{}", judgement.state_bytes);
    assert!(judgement.delivered_bytes_max >= judgement.state_bytes);
    // 137 kB at 50 kB/s.
    assert!(done.trace.converged_us.unwrap() > done.trace.main_from_us + 2 * SECOND);
}

/// A client times out after five seconds. A node that still answers it is never read again.
#[test]
fn late_reply_mutes_a_node_on_request() {
    let event = |at_us, what| Scheduled { at_us, what };
    let schedule = vec![event(SECOND, Planned::Pause(0)), event(5 * SECOND, Planned::Resume(0))];
    let faults = FaultPlan { schedule, ..FaultPlan::default() };
    let paused = Settings { faults, timeout_us: SECOND, time_limit_us: 10 * SECOND, ..settings(Workload::GSet, 1) };

    let (_, forgiven) = run(paused.clone());
    assert!(!wrong(&forgiven).contains(&"protocol"), "{:#?}", forgiven.findings);

    let (done, muted) = run(Settings { mute_late: true, ..paused.clone() });
    assert!(wrong(&muted).contains(&"protocol"), "{:#?}", muted.findings);
    let later =
        done.history.ops.iter().filter(|op| op.node == 0 && op.invoked_us > done.trace.main_from_us + 6 * SECOND);
    assert!(later.clone().count() > 2 && later.clone().all(|op| op.answer().is_none()));

    // A node that was suspended for more than four seconds drops its queued input, and is not muted.
    let mut longer = Settings { mute_late: true, ..paused };
    longer.faults.schedule[1].at_us = 6 * SECOND;
    let (_, judgement) = run(longer);
    assert!(!wrong(&judgement).contains(&"protocol"), "{:#?}", judgement.findings);
}

#[test]
fn keep_dead_and_ops_until_take_effect() {
    let schedule = vec![Scheduled { at_us: 5 * SECOND, what: Planned::Kill(0) }];
    let faults = FaultPlan { schedule, keep_dead: true, ..FaultPlan::default() };

    let (done, _) = run(Settings { faults, ops_until_us: Some(2 * SECOND), ..settings(Workload::GSet, 1) });

    let last = done.history.ops.iter().filter(|op| op.phase == Phase::Main).map(|op| op.invoked_us).max().unwrap();
    assert!(last <= done.trace.main_from_us + 2 * SECOND);
    assert!(done.trace.main_until_us >= done.trace.main_from_us + 6 * SECOND);

    let changes: Vec<_> = done.trace.faults.iter().map(|event| event.what).collect();
    assert_eq!(changes, [FaultChange::Kill { node: 0 }]);
}

/// The report draws messages from these records, which must agree with the network's counters.
#[test]
fn message_outcomes_match_the_network_counters() {
    for network in [NetworkMode::Compat, NetworkMode::Precise] {
        let kinds = [FaultKind::Partition, FaultKind::Loss, FaultKind::Duplicate, FaultKind::Kill];
        let settings = Settings { network, faults: faults(&kinds, SECOND, 0.2), ..settings(Workload::Broadcast, 3) };
        let (done, _) = run(settings);
        let trace = &done.trace;
        let latency_us = done.settings.latency_us;

        let mut counts = std::collections::BTreeMap::new();
        for (index, message) in trace.messages.iter().enumerate() {
            let (end, took_us) = trace.journeys.end(index).unwrap();
            *counts.entry(format!("{end:?}")).or_insert(0) += 1;
            assert!(end != End::Arrived || took_us >= latency_us, "{message:?} took {took_us} µs");
        }

        let count = |end: End| counts.get(&format!("{end:?}")).copied().unwrap_or(0);
        assert_eq!(count(End::Lost), trace.net.lost, "{network:?}");
        // A duplicate may have a different outcome.
        assert!(count(End::Cut) > 0 && count(End::Cut).abs_diff(trace.net.cut) <= trace.net.duplicated, "{counts:?}");
        assert!(count(End::ToDead) > 0 && count(End::ToDead) <= trace.net.to_dead, "{counts:?}");
        let arrived = count(End::Arrived) + trace.journeys.copies().count() as u64;
        // `to_dead` includes client requests to dead nodes.
        let delivered = trace.net.peer_delivered;
        assert!((delivered - trace.net.to_dead..=delivered).contains(&arrived), "{network:?}: {arrived}, {counts:?}");

        // Each value reached a node in a message that carried it, or from a client.
        let brought =
            trace.arrivals.iter().flat_map(|(value, at)| at.iter().enumerate().map(move |(n, at)| (*value, n, *at)));
        let by_message = |(value, node, at_us): &(i64, usize, u64)| {
            trace.messages.iter().enumerate().any(|(index, message)| {
                let end = trace.journeys.end(index).unwrap();
                let is_here =
                    message.to as usize == *node && end == (End::Arrived, at_us.saturating_sub(message.sent_us));
                is_here && trace.journeys.carried(index, *value)
            })
        };
        let (known, alone): (Vec<_>, Vec<_>) = brought.filter(|(.., at)| *at != NEVER).partition(by_message);
        assert!(known.len() > 3 * alone.len(), "{} by messages, {} by clients", known.len(), alone.len());
    }
}

/// The staging buffer must hold the evictions that one message causes.
#[test]
#[ignore = "slow; the gate runs it"]
fn small_store_with_a_disk_evicts_with_every_seed() {
    let schedule = vec![Scheduled { at_us: 3 * SECOND, what: Planned::Pause(0) }];
    for seed in 0..8 {
        let churn = Settings {
            nodes: 3,
            concurrency: 3,
            rate: 80.0,
            write_share: 0.9,
            keys: 2,
            has_disks: true,
            disk_us: 30_000,
            faults: FaultPlan { schedule: schedule.clone(), ..FaultPlan::default() },
            ..settings(Workload::Churn, seed)
        };
        let limits = Limits { keys: 100, ..sim::limits_for(&churn) };

        let (_, judgement) = run_with(churn, |program| {
            program.config.strategy = rumormill_core::Strategy::Relay;
            program.config.gossip_interval_ms = Some(900);
            program.protocol = Protocol::Keyspace;
            program.limits = Some(limits);
        });
        assert!(!wrong(&judgement).contains(&"capacity"), "seed {seed}: {:#?}", judgement.findings);
    }
}

//! A search for deletions that do not hold, and for kept data that is lost.
//!
//! Each run draws a cluster, a workload and one or two kinds of fault (`plan.rs`), and plays them (`world.rs`). After
//! every step, the node that has acted is compared with what it has shown before (`history.rs`). What clients can read
//! decides whether a result is wrong. The nodes' inner state serves to recognize a documented limit, and to tell why an
//! overwritten value is missing.
//!
//! The soak runs many more cases. To repeat one: `RUMORMILL_FIRST_SEED=N RUMORMILL_SEEDS=1`. `cases.rs` arranges
//! single faults directly.

mod cases;
mod history;
mod plan;
mod process;
mod world;

use std::collections::BTreeSet;
use std::ops::Range;

use rumormill_core::gossip::Rule;

use crate::support::{Protocol, Rng, assert_rare, seeds};
use history::{Finding, Limit};
use plan::{Plan, Tombstones};
use world::World;

/// What one case has shown.
struct Trial {
    protocol: Protocol,
    /// No limit can be met without a purge.
    has_purged: bool,
    limits: BTreeSet<Limit>,
    failures: Vec<String>,
}

/// Plays the plan that `draw` makes of a case.
fn play(case: u64, draw: impl Fn(&mut Rng) -> Plan) -> Trial {
    let mut rng = Rng::new(rumormill_core::id::mix(case));
    let plan = draw(&mut rng);

    let mut world = World::new(plan, rng);
    let findings = world.play();

    let mut limits = BTreeSet::new();
    let mut failures = Vec::new();
    for finding in findings {
        match finding {
            Finding::Limit(limit) => _ = limits.insert(limit),
            Finding::Failure(what) => failures.push(format!("case {case}: {what}\n    {plan:?}")),
        }
    }

    if !limits.is_empty() {
        eprintln!("case {case} meets {limits:?}");
    }
    Trial { protocol: plan.protocol, has_purged: world.has_purged(), limits, failures }
}

/// Asserts that no case fails, and that each limit stays below its ceiling in the cases that have purged a tombstone.
fn search(cases: Range<u64>, draw: fn(&mut Rng) -> Plan, ceiling: fn(Limit) -> f64) {
    let trials: Vec<Trial> = cases.map(|case| play(case, draw)).collect();

    let failures: Vec<&str> = trials.iter().flat_map(|trial| &trial.failures).map(String::as_str).collect();
    assert!(failures.is_empty(), "{}", failures.join("\n"));

    let protocols = Protocol::ALL.into_iter().filter(|protocol| trials.iter().any(|trial| trial.protocol == *protocol));
    for protocol in protocols {
        let eligible = || trials.iter().filter(|trial| trial.protocol == protocol && trial.has_purged);
        for limit in Limit::ALL.into_iter().filter(|limit| limit.exists_in(protocol)) {
            let is_met = eligible().map(|trial| trial.limits.contains(&limit));
            assert_rare(&format!("{limit:?} in {protocol:?}"), ceiling(limit), is_met);
        }
    }
}

/// The ceiling of a limit that needs a coincidence.
const RARELY: f64 = 0.02;

/// Some stores are so small that many faults outlast their tombstones.
fn ceiling_of(limit: Limit) -> f64 {
    match limit {
        Limit::MissedEviction => 0.2,
        Limit::UnseenWriteAfterEviction => 0.1,
        _ => RARELY,
    }
}

#[test]
fn deletions_hold_and_kept_data_stays_under_any_two_faults() {
    search(seeds(40), Plan::draw, ceiling_of);
}

#[test]
fn kept_data_stays_and_deletions_spread_when_clusters_split_and_merge() {
    // Removed members return on purpose, and each of their limits is met in up to a sixth of the cases that purge.
    let ceiling = |limit| match limit {
        Limit::StaleFormerMember | Limit::WriteOfFormerMember => 0.4,
        _ => ceiling_of(limit),
    };

    search(seeds(40), Plan::draw_merges, ceiling);
}

#[test]
fn merging_clusters_lose_keys_if_a_watermark_also_applies_to_live_peers() {
    let draw = |rng: &mut Rng| Plan {
        without: Some(Rule::LateOnly),
        tombstones: Tombstones::Purged,
        ..Plan::draw_merges(rng)
    };

    let mut failures = (0..200).flat_map(|case| play(case, draw).failures);

    assert!(failures.any(|failure| failure.contains("shows None")));
}

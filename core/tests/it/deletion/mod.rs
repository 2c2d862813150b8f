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

use crate::support::{Rng, seeds};
use history::Finding;
use plan::{Plan, Tombstones};
use world::World;

/// Plays the plan that `draw` makes of a case, prints the limits that the run meets, and returns its failures.
fn play(case: u64, draw: impl Fn(&mut Rng) -> Plan) -> Vec<String> {
    let mut rng = Rng::new(rumormill_core::id::mix(case));
    let plan = draw(&mut rng);

    let mut limits = BTreeSet::new();
    let mut failures = Vec::new();
    for finding in World::new(plan, rng).play() {
        match finding {
            Finding::Limit(limit) => _ = limits.insert(limit),
            Finding::Failure(what) => failures.push(format!("case {case}: {what}\n    {plan:?}")),
        }
    }

    // A disabled rule provokes the limits, so their rate would tell the soak nothing.
    for limit in limits.into_iter().filter(|_| plan.without.is_none()) {
        eprintln!("Documented limit: {limit:?} in {:?}, {:?}, in case {case}", plan.protocol, plan.tombstones);
    }
    failures
}

fn search(cases: Range<u64>, draw: fn(&mut Rng) -> Plan) {
    let failures: Vec<String> = cases.flat_map(|case| play(case, draw)).collect();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn deletions_hold_and_kept_data_stays_under_any_two_faults() {
    search(seeds(40), Plan::draw);
}

#[test]
fn kept_data_stays_and_deletions_spread_when_clusters_split_and_merge() {
    search(seeds(10), Plan::draw_merges);
}

#[test]
fn merging_clusters_lose_keys_if_a_watermark_also_applies_to_live_peers() {
    let draw = |rng: &mut Rng| Plan {
        without: Some(Rule::LateOnly),
        tombstones: Tombstones::Purged,
        ..Plan::draw_merges(rng)
    };

    let mut failures = (0..200).flat_map(|case| play(case, draw));

    assert!(failures.any(|failure| failure.contains("shows None")));
}

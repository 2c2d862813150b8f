//! A search for deletions that do not hold, and for kept data that is lost.
//!
//! Each run draws a cluster, a workload and one or two kinds of fault (`plan.rs`), and plays them (`world.rs`). After
//! every step, the node that has acted is compared with what it has shown before (`history.rs`). Only what clients can
//! read decides whether a result is wrong. The nodes' inner state serves only to recognize a documented limit.
//!
//! The soak runs many more cases. To repeat one: `RUMORMILL_FIRST_SEED=N RUMORMILL_SEEDS=1`. `cases.rs` arranges
//! single faults directly.

mod cases;
mod history;
mod plan;
mod process;
mod world;

use std::collections::BTreeMap;

use crate::support::{Rng, seeds};
use history::Finding;
use plan::Plan;
use world::World;

#[test]
fn deletions_hold_and_kept_data_stays_under_any_two_faults() {
    let mut brief_changes = 0;
    let mut limits = BTreeMap::new();
    let mut failures = Vec::new();

    for case in seeds(40) {
        let mut rng = Rng::new(rumormill_core::id::mix(case));
        let plan = Plan::draw(&mut rng);

        for finding in World::new(plan, rng).play() {
            match finding {
                Finding::Brief => brief_changes += 1,
                Finding::Limit(limit) => *limits.entry(limit).or_insert(0) += 1,
                Finding::Failure(what) => failures.push(format!("case {case}: {what}\n    {plan:?}")),
            }
        }
    }

    eprintln!("Items that briefly went back or were missing on some node: {brief_changes}");
    for (limit, count) in limits {
        eprintln!("Documented limit: {limit:?}, {count} times");
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

//! A deterministic search: real cores and real voters on simulated machines, under random faults.
//!
//! A seed fixes the [set-up](setup), the [faults](nemesis) and every delay. A run fails if the [history] of
//! the clients is wrong, an [assertion](assertions) of a rule fails, or the cluster does not recover. Stores never fill
//! up, and [joining and catching up](process) are small models of the service's code.

mod assertions;
mod dice;
mod directory;
mod history;
mod nemesis;
mod network;
mod operation;
mod outside;
mod process;
mod regressions;
mod setup;
mod transcripts;
mod world;

use rumormill_sim::seeds::{are_default, assert_rare, reseed, seeds};

use crate::rule::{Rule, SWITCHED_OFF};
use dice::Dice;
use history::Limit;
use nemesis::Nemesis;
use outside::Milestone;
use setup::Setup;
use world::World;

const RULES: [Rule; 24] = [
    Rule::Quorum,
    Rule::OneVote,
    Rule::StaleTerm,
    Rule::LeaderCompleteness,
    Rule::Confirmation,
    Rule::NoGaps,
    Rule::Ceiling,
    Rule::JointConsensus,
    Rule::Window,
    Rule::ReadIndex,
    Rule::Promise,
    Rule::Hold,
    Rule::Fence,
    Rule::Seal,
    Rule::Swap,
    Rule::BestBase,
    Rule::Cover,
    Rule::Family,
    Rule::Suspension,
    Rule::SettledVotes,
    Rule::CheckQuorum,
    Rule::Bootstrap,
    Rule::Dissolution,
    Rule::Leaving,
];

/// Runs `body` with one rule switched off on this thread.
fn without<T>(rule: Rule, body: impl FnOnce() -> T) -> T {
    SWITCHED_OFF.set(Some(rule));
    let result = body();
    SWITCHED_OFF.set(None);
    result
}

fn new_world(seed: u64) -> World {
    let mut dice = Dice::new(seed);
    World::new(Setup::random(&mut dice), dice)
}

/// Returns the documented limit that has excused the run, if any.
fn run(world: &mut World) -> Option<Limit> {
    Nemesis::run(world);
    world.finish()
}

#[test]
fn random_faults_break_no_promise_and_no_rule() {
    let (mut discards, mut restores) = (0, 0);
    let (mut excused, mut failures) = (Vec::new(), Vec::new());
    for seed in seeds(40) {
        println!("seed {seed}");
        let mut world = new_world(reseed(seed));
        excused.push(run(&mut world));

        let outside = &world.outside;
        if let Some(violation) = &outside.violation {
            if failures.is_empty() {
                println!("{:?}\n{}\n{}", outside.setup, outside.log.join("\n"), world.describe());
            }
            failures.push(format!("seed {seed}: {violation:?}"));
        }
        let count = |milestone| outside.milestones.iter().filter(|(reached, _)| *reached == milestone).count();
        discards += count(Milestone::Discard);
        restores += count(Milestone::Restore);
    }

    println!("{} runs, {discards} discards, {restores} returns to a replica that was set aside", excused.len());
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    assert!(10 * restores >= discards.max(1) || !are_default(), "a tenth of the discards should end in a return");
    for (limit, ceiling) in [(Limit::CarriedCommand, 0.1), (Limit::SplitTail, 0.03)] {
        assert_rare(&format!("{limit:?}"), ceiling, excused.iter().map(|excuse| *excuse == Some(limit)));
    }
}

#[test]
fn one_seed_gives_the_same_trace_twice() {
    let trace = |seed| {
        let mut world = new_world(seed);
        world.outside.network.trace = Some(0);
        run(&mut world);
        (world.outside.network.trace, world.outside.log)
    };
    let seed = reseed(0);

    let first = trace(seed);

    assert_eq!(trace(seed), first);
    assert_ne!(trace(seed ^ 1).0, first.0);
}

/// Each rule gets the seeds from 0 on. They are not reseeded, because any number of runs can miss a rule by chance.
#[test]
#[ignore = "slow; the gate runs it"]
fn the_search_notices_the_removal_of_each_rule() {
    const RUNS_MAX: u64 = 300;
    let mut unnoticed = Vec::new();
    for rule in RULES {
        let fails = |seed| {
            let mut world = new_world(seed);
            run(&mut world);
            Some((seed + 1, world.outside.violation?))
        };
        match without(rule, || (0..RUNS_MAX).find_map(fails)) {
            Some((runs, violation)) => println!("{rule:?}, in run {runs}: {violation:?}"),
            None => unnoticed.push(rule),
        }
    }
    assert_eq!(unnoticed, []);
}

//! `rumormill-lab coverage`, which `experiment coverage` calls with its own defaults.

use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};

use clap::Args;
use rumormill_core::{Protocol, Strategy};

use super::answer::{announce, present};
use super::interrupt;
use super::output::{new_folder, print};
use super::sim::program;
use super::{End, first_given, this_command};
use crate::report::text::{count, plural};
use crate::settings::{Settings, Workload};
use crate::sim::Program;
use crate::studies::coverage::{self, Case, Spreading};
use crate::studies::experiments;

const NODES_MAX: usize = 200_000;
/// The largest cluster that is simulated until every node has the value. Each node then learns about every other, so
/// memory grows quadratically.
const FULL_RUN_NODES_MAX: usize = 20_000;
/// Clusters of at least this size are simulated one at a time, because one fills the memory of a small machine.
const SEQUENTIAL_FROM: usize = 5_000;

#[derive(Clone, Debug, Args)]
pub(super) struct Options {
    /// Cluster sizes, each 2 to 200000. Above 20000, only pushes are measured
    #[arg(long, value_delimiter = ',', default_value = "100,1000", value_name = "N,…")]
    node_counts: Vec<usize>,

    /// Numbers of peers to which a node pushes a new value (K in the theory), each 1 to 255
    #[arg(long, value_delimiter = ',', default_value = "1,2,3,5", value_name = "PEERS,…",
        value_parser = clap::value_parser!(u8).range(1..=255))]
    fanouts: Vec<u8>,

    /// Clusters per size and fanout, 1 to 10000. Each spreads one value, with consecutive seeds starting at --seed
    #[arg(long, default_value_t = 5, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=10_000))]
    seeds: u64,

    /// Constant delay between nodes in milliseconds, 1 to 1000; this is the length of a round
    #[arg(long, default_value_t = 100, value_name = "MS", value_parser = clap::value_parser!(u64).range(1..=1_000))]
    latency: u64,

    /// Measure only pushes, without the anti-entropy that reaches the remaining nodes
    #[arg(long)]
    push_only: bool,

    /// Gossip interval in milliseconds for the runs with anti-entropy, 1 to 60000 [default: 200; 460 with strategy
    /// relay]
    #[arg(long, value_name = "MS", value_parser = clap::value_parser!(u32).range(1..=60_000))]
    interval_ms: Option<u32>,

    /// Seed for all random choices
    #[arg(long, default_value_t = 0, value_name = "N")]
    seed: u64,

    /// Threads for clusters of fewer than 5000 nodes [default: one per core]
    #[arg(long, value_name = "N")]
    jobs: Option<usize>,

    /// Folder in which each measurement creates a subfolder
    #[arg(long, default_value = "results", value_name = "FOLDER")]
    results: PathBuf,

    /// Additional options for the built-in node. `--strategy relay` has no pushes and no fanout
    #[arg(last = true, value_name = "ARG")]
    args: Vec<OsString>,
}

pub(super) fn run(options: &Options) -> Result<End, String> {
    if let Some(wrong) = options.node_counts.iter().find(|nodes| !(2..=NODES_MAX).contains(*nodes)) {
        return Err(format!("--node-counts must each be from 2 to {NODES_MAX}, not {wrong}"));
    }

    let settings = Settings { workload: Workload::Broadcast, ..Settings::default() };
    let mut program = self::program(&settings, &options.args)?;
    if program.limits == self::program(&settings, &[])?.limits {
        // No capacity was set, so size each cluster as needed.
        program.limits = None;
    }

    if let Some(name) = first_given(&options.args, &["fanout", "max-nodes"]) {
        return Err(format!(
            "--{name} after `--` would have no effect, because each measurement sets it. Leave it out"
        ));
    }
    if program.protocol == Protocol::Keyspace || program.adaptive_interval {
        return Err("the spread of a value is measured only with the plain map and a fixed interval; leave out \
                    --feature-level and --profile adaptive"
            .to_owned());
    }
    if options.interval_ms.is_some() && program.config.gossip_interval_ms.is_some() {
        return Err("--interval-ms conflicts with the interval that the options after `--` set".to_owned());
    }

    let relays = program.config.strategy == Strategy::Relay;
    if relays && (options.push_only || options.node_counts.iter().any(|nodes| *nodes > FULL_RUN_NODES_MAX)) {
        return Err(format!(
            "strategy relay does not push: omit --push-only, and use at most {FULL_RUN_NODES_MAX} nodes"
        ));
    }

    let cases = cases(options, &program);
    let sizes: Vec<String> = options.node_counts.iter().copied().map(count).collect();
    let setup = format!(
        "{} simulated nodes; {} ms delay; each row is the mean of {}, with one value in each.",
        sizes.join(" and "),
        options.latency,
        plural(options.seeds as usize, "cluster")
    );
    announce(experiments::coverage::QUESTION, &setup)?;

    let bar =
        indicatif::ProgressBar::with_draw_target(Some(cases.len() as u64), indicatif::ProgressDrawTarget::stderr());
    let jobs = options.jobs.unwrap_or_else(|| std::thread::available_parallelism().map_or(1, usize::from)).max(1);
    let (small, large): (Vec<Case>, Vec<Case>) = cases.iter().partition(|case| case.nodes < SEQUENTIAL_FROM);
    let interrupts = interrupt::listen()?;
    let on_progress = || {
        bar.inc(1);
        interrupts.load(Ordering::Relaxed) == 0
    };

    let mut runs = measure(&small, jobs, &program, &on_progress)?;
    runs.extend(measure(&large, 1, &program, &on_progress)?);
    bar.finish_and_clear();
    if runs.len() < cases.len() {
        print(&format!("Interrupted after {} of {} measurements.\n", runs.len(), cases.len()))?;
    }

    let groups = coverage::groups(runs);
    let folder = new_folder(&options.results, &settings)?;
    coverage::write_files(&folder, &groups, &this_command())
        .map_err(|error| format!("{}: {error}", folder.display()))?;
    present(&experiments::coverage::answer(&groups), experiments::coverage::QUESTION, &setup, &options.results, &folder)
}

/// Returns each combination of size, fanout and seed once. Strategy `relay` ignores the fanout, so it uses only the
/// first.
fn cases(options: &Options, program: &Program) -> Vec<Case> {
    let relays = program.config.strategy == Strategy::Relay;
    let mut cases: Vec<Case> = Vec::new();
    let latency_us = options.latency * 1_000;
    let interval_ms = options.interval_ms.or(program.config.gossip_interval_ms);
    for nodes in &options.node_counts {
        let push_only = options.push_only || *nodes > FULL_RUN_NODES_MAX;
        for fanout in options.fanouts.iter().take(if relays { 1 } else { usize::MAX }) {
            for at in 0..options.seeds {
                let seed = options.seed.wrapping_add(at);
                let case = Case { nodes: *nodes, fanout: *fanout, seed, latency_us, interval_ms, push_only };
                if !cases.contains(&case) {
                    cases.push(case);
                }
            }
        }
    }
    cases
}

/// Measures cases in parallel and returns the results in order. No further case starts once `on_progress` returns
/// false.
fn measure(
    cases: &[Case],
    jobs: usize,
    program: &Program,
    on_progress: &(dyn Fn() -> bool + Sync),
) -> Result<Vec<Spreading>, String> {
    let next = AtomicUsize::new(0);
    let done: Mutex<Vec<(usize, Result<Spreading, String>)>> = Mutex::new(Vec::new());
    let work = || {
        loop {
            let at = next.fetch_add(1, Ordering::Relaxed);
            let Some(case) = cases.get(at) else { return };

            let run = coverage::spread(*case, program);
            done.lock().unwrap_or_else(PoisonError::into_inner).push((at, run));
            if !on_progress() {
                next.store(cases.len(), Ordering::Relaxed);
            }
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..jobs {
            scope.spawn(work);
        }
    });

    let mut done = done.into_inner().unwrap_or_else(PoisonError::into_inner);
    done.sort_by_key(|(at, _)| *at);
    done.into_iter().map(|(_, run)| run).collect()
}

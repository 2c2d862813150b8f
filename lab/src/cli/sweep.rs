//! `rumormill-lab sweep`.

use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use clap::Args;

use super::interrupt;
use super::options::RunOptions;
use super::output::{new_folder, print, width};
use super::sim::program;
use super::{End, first_given, this_command};
use crate::settings::{FaultKind, Planned, SECOND, Scheduled, Settings, Workload};
use crate::sim::{self, Program, Simulated};
use crate::studies::sweep::{self, Cell, Condition, Sweep};

/// The options of the node that a sweep sets for each run.
pub(super) const VARIED_OPTIONS: [&str; 4] = ["fanout", "gossip-interval-ms", "strategy", "profile"];
const RUNS_MAX: u64 = 1_000_000;
/// The maximum number of replicas in the counter plot. More lines would be indistinguishable.
const COUNTER_NODES_MAX: usize = 9;

#[derive(Clone, Debug, Args)]
#[command(mut_arg("node_count", |arg| arg.default_value("25")), mut_arg("rate", |arg| arg.default_value("100")))]
#[command(mut_arg("latency", |arg| arg.default_value("100")), mut_arg("time_limit", |arg| arg.default_value("20")))]
pub(super) struct Options {
    #[command(flatten)]
    run: RunOptions,

    /// Numbers of peers per gossip round, each 1 to 255
    #[arg(long, value_delimiter = ',', default_value = "1,2,3,5", value_name = "PEERS,…",
        value_parser = clap::value_parser!(u8).range(1..=255))]
    fanouts: Vec<u8>,

    /// Gossip intervals in milliseconds, each 1 to 60000
    #[arg(long, value_delimiter = ',', default_value = "50,100,200,400,800", value_name = "MS,…",
        value_parser = clap::value_parser!(u32).range(1..=60_000))]
    intervals_ms: Vec<u32>,

    /// Gossip strategies, named as in the node's --strategy
    #[arg(long, value_delimiter = ',', default_value = "rumor", value_name = "NAME,…")]
    strategies: Vec<String>,

    /// Runs per setting, 1 to 100000, with consecutive seeds starting at --seed
    #[arg(long, default_value_t = 5, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=100_000))]
    seeds: u64,

    /// Threads [default: one per core]
    #[arg(long, value_name = "N")]
    jobs: Option<usize>,

    /// Skip the runs without partitions
    #[arg(long)]
    partition_only: bool,

    /// Additional options for the built-in node
    #[arg(last = true, value_name = "ARG")]
    args: Vec<OsString>,
}

pub(super) fn run(options: &Options) -> Result<End, String> {
    let started = Instant::now();
    let (sweep, folder) = measure(options, None, &mut sweep::Details::default())?;
    let runs: usize = sweep.points.iter().map(|point| point.runs).sum();
    let took = started.elapsed().as_secs_f64();

    print(&sweep::screen(&sweep, width()))?;
    let page = folder.join("sweep.html");
    print(&format!("{runs} runs in {took:.1} s, {:.1} runs/s\nReport: {}\n", runs as f64 / took, page.display()))?;

    let valid = sweep.points.iter().all(|point| point.valid == point.runs);
    Ok(if valid { End::Valid } else { End::Invalid })
}

/// Runs the sweep, and returns it with the folder that has its results. `profile` are the node's options for one
/// more setting, which has its own interval.
pub(super) fn measure(
    options: &Options,
    profile: Option<&[&str]>,
    details: &mut sweep::Details,
) -> Result<(Sweep, PathBuf), String> {
    options.run.check_effects()?;
    let mut settings = options.run.settings()?;
    // A sweep measures how long nodes keep sending, so a slow setting is not a failure.
    settings.ignore.push("silence".to_owned());
    if !settings.faults.schedule.is_empty() {
        return Err(
            "--schedule cannot be used: sweep runs every setting with and without partitions; see --nemesis".into()
        );
    }
    if !settings.workload.is_replicated() {
        return Err(format!("--workload {} replicates nothing that could be tuned", settings.workload.name()));
    }

    let mut cells = cells(options, &settings)?;
    if let Some(profile) = profile {
        cells.extend(cells_of_profile(options, &settings, profile)?);
    }
    for (_, program) in &cells {
        settings = options.run.with_node(settings, &program.config)?;
    }
    let runs = (cells.len() as u64).saturating_mul(options.seeds);
    if runs > RUNS_MAX {
        return Err(format!("this sweep needs {runs} runs; the limit is {RUNS_MAX}"));
    }

    let jobs = options.jobs.unwrap_or_else(|| std::thread::available_parallelism().map_or(1, usize::from));
    let bar = progress_bar(runs);
    let interrupts = interrupt::listen()?;
    for (_, program) in &mut cells {
        program.interrupts = Arc::clone(&interrupts);
    }
    let keep_running = || {
        bar.inc(1);
        interrupts.load(Ordering::Relaxed) == 0
    };
    let points = sweep::run(&settings, &cells, (options.seeds, jobs), &keep_running, details);
    bar.finish_and_clear();
    let points = points?;

    let counter = if interrupts.load(Ordering::Relaxed) == 0 {
        Some(simulate_counter(options, &settings)?)
    } else {
        print("Interrupted: settings that were not measured are missing.\n")?;
        None
    };

    let sweep = Sweep { counter, settings, seeds: options.seeds, command: this_command(), points };
    let folder = new_folder(&options.run.results, &sweep.settings)?;
    sweep::write_folder(&folder, &sweep).map_err(|error| format!("{}: {error}", folder.display()))?;
    Ok((sweep, folder))
}

/// Returns each combination of fanout, interval, strategy and condition once. A strategy that ignores the fanout uses
/// only the first.
fn cells(options: &Options, settings: &Settings) -> Result<Vec<(Cell, Program)>, String> {
    if let Some(name) = first_given(&options.args, &VARIED_OPTIONS) {
        let lists = match name {
            "fanout" => "--fanouts takes a list",
            "gossip-interval-ms" => "--intervals-ms takes a list",
            "strategy" => "--strategies takes a list",
            _ => "it sets the strategy and the interval, for which --strategies and --intervals-ms take lists",
        };
        return Err(format!("--{name} after `--` would be the same for all runs; {lists}"));
    }

    let partition_only = options.partition_only || settings.faults.kinds.contains(&FaultKind::Partition);
    let conditions: &[Condition] =
        if partition_only { &[Condition::Partition] } else { &[Condition::Calm, Condition::Partition] };

    let mut cells: Vec<(Cell, Program)> = Vec::new();
    for strategy in &options.strategies {
        let max_fanouts = if sweep::has_fanout(strategy) { usize::MAX } else { 1 };
        for fanout in options.fanouts.iter().take(max_fanouts) {
            for interval_ms in &options.intervals_ms {
                let program = build_program(options, settings, strategy, *fanout, *interval_ms)?;
                for condition in conditions {
                    let cell = Cell {
                        strategy: strategy.clone(),
                        fanout: *fanout,
                        interval_ms: *interval_ms,
                        condition: *condition,
                    };
                    if !cells.iter().any(|(other, _)| *other == cell) {
                        cells.push((cell, program.clone()));
                    }
                }
            }
        }
    }
    Ok(cells)
}

fn cells_of_profile(options: &Options, settings: &Settings, profile: &[&str]) -> Result<[(Cell, Program); 2], String> {
    let args: Vec<OsString> = options.args.iter().cloned().chain(profile.iter().map(OsString::from)).collect();
    let program = program(settings, &args)?;

    let cell = |condition| Cell {
        strategy: program.config.strategy.name().to_owned(),
        fanout: program.config.fanout,
        interval_ms: program.config.gossip_interval_ms.unwrap_or_default(),
        condition,
    };
    Ok([Condition::Calm, Condition::Partition].map(|condition| (cell(condition), program.clone())))
}

/// Builds the program through the node's own options, so that the node reports invalid values itself.
fn build_program(
    options: &Options,
    settings: &Settings,
    strategy: &str,
    fanout: u8,
    interval_ms: u32,
) -> Result<Program, String> {
    let mut args = options.args.clone();
    for (name, value) in [
        ("--strategy", strategy.to_owned()),
        ("--fanout", fanout.to_string()),
        ("--gossip-interval-ms", interval_ms.to_string()),
    ] {
        args.extend([name.into(), value.into()]);
    }
    program(settings, &args)
}

/// Simulates a counter whose cluster is partitioned for a third of the time, for the plot of its replicas.
fn simulate_counter(options: &Options, common: &Settings) -> Result<(String, Simulated), String> {
    let nodes = common.nodes.min(COUNTER_NODES_MAX);
    let time_limit_us = common.time_limit_us.min(20 * SECOND);
    let cut: Vec<usize> = (0..nodes / 2).collect();
    let at = |third: u64, what: Planned| Scheduled { at_us: third * time_limit_us / 3, what };
    let mut settings = Settings {
        workload: Workload::PnCounter,
        nodes,
        concurrency: nodes,
        writers: 0,
        rate: common.rate.min(50.0),
        time_limit_us,
        ..common.clone()
    };
    settings.faults.schedule = vec![at(1, Planned::Isolate(cut)), at(2, Planned::Heal)];

    let strategy = options.strategies.first().map_or("rumor", String::as_str);
    let mut args = options.args.clone();
    args.extend(["--strategy".into(), strategy.into()]);
    let mut program = program(&settings, &args)?;
    program.config.workload = Some(settings.workload.of_node());

    let shown = format!(
        "strategy {strategy}, fanout {}, every {} ms; {} of {nodes} nodes are isolated for a third of the time",
        program.config.fanout,
        program.config.gossip_interval_ms.unwrap_or(100),
        nodes / 2,
    );
    let done = sim::run(settings, &program).map_err(|error| format!("the built-in node: {error}"))?;
    Ok((shown, done))
}

fn progress_bar(runs: u64) -> indicatif::ProgressBar {
    // Nothing is drawn when stderr is not a terminal.
    let bar = indicatif::ProgressBar::with_draw_target(Some(runs), indicatif::ProgressDrawTarget::stderr());
    if let Ok(style) = indicatif::ProgressStyle::with_template("{bar:30} {pos} of {len} runs, {eta} left") {
        bar.set_style(style);
    }
    bar
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    #[derive(Debug, clap::Parser)]
    struct Line {
        #[command(flatten)]
        options: Options,
    }

    fn parsed(args: &str) -> Options {
        Line::try_parse_from(std::iter::once("sweep").chain(args.split_whitespace())).unwrap().options
    }

    /// The error that the command returns for these options before it runs anything.
    fn refusal(args: &str) -> String {
        let options = parsed(args);
        let settings = options.run.settings().unwrap();
        cells(&options, &settings).err().or_else(|| run(&options).err()).unwrap()
    }

    #[test]
    fn defaults_match_the_published_benchmarks() {
        let settings = parsed("").run.settings().unwrap();
        assert!(sweep::floors::is_standard(&settings), "{settings:?}");
        assert_eq!(cells(&parsed(""), &settings).unwrap().len(), 4 * 5 * 2);
        assert_eq!(parsed("--node-count 7").run.settings().unwrap().nodes, 7);
    }

    #[test]
    fn unknown_strategy_gets_the_nodes_error() {
        let message = refusal("--strategies rumor,whisper");
        assert!(message.contains("invalid value 'whisper' for '--strategy"), "{message}");
    }

    #[test]
    fn invalid_options_are_explained() {
        assert!(refusal("-- --fanout 3").contains("--fanouts takes a list"));
        assert!(refusal("-- -p low-latency").contains("--strategies and --intervals-ms take lists"));
        assert!(refusal("--seeds 100000 --fanouts 1,2,3,4,5,6").contains("the limit is 1000000"));
        assert!(refusal("-w echo").contains("replicates nothing"));
        let no_fanout = Line::try_parse_from(["sweep", "--fanouts", "0"]).unwrap_err().to_string();
        assert!(no_fanout.contains("0 is not in 1..=255"), "{no_fanout}");
    }

    #[test]
    fn each_setting_runs_once_per_requested_condition() {
        let count = |args: &str| {
            let options = parsed(args);
            cells(&options, &options.run.settings().unwrap()).unwrap().len()
        };
        assert_eq!(count("--fanouts 2,2 --intervals-ms 100"), 2);
        assert_eq!(count("--fanouts 2 --intervals-ms 100 --partition-only"), 1);
        assert_eq!(count("--fanouts 2 --intervals-ms 100 --nemesis partition,loss"), 1);
        assert_eq!(count("--fanouts 2 --intervals-ms 100 --nemesis loss"), 2);
        // Strategy `relay` ignores the fanout.
        assert_eq!(count("--fanouts 1,2,3 --intervals-ms 100 --partition-only --strategies rumor,relay"), 4);
    }
}

//! `rumormill-lab experiment`.

use std::cell::OnceCell;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use clap::{Args, ValueEnum};

use super::answer::{announce, present};
use super::candidate::{Candidate, Selection, select};
use super::output::{new_folder, print};
use super::overlap::{self, Plan};
use super::pool::{INTERRUPTED, Pool};
use super::test::Tested;
use super::{End, coverage, first_given, interrupt, parse, sweep, test, units};
use crate::bench::Bench;
use crate::history::History;
use crate::process::{Exception, Go, exception};
use crate::report::text::printable;
use crate::settings::Settings;
use crate::studies::experiments::{Answer, Driver, broadcast, counter, fanout, kv};
use crate::studies::sweep::Details;
use crate::trace::Trace;

/// An experiment keeps every request and reply in memory.
const MAX_RATE: f64 = 2_000.0;
const DEFAULT_RATE: f64 = 100.0;
/// With so few nodes, the share that one value reaches varies widely.
const COVERAGE_CLUSTERS: u32 = 10;

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Experiment {
    /// Does broadcast stay under 30 messages per operation under partitions?
    Broadcast,
    /// Which fanout and interval are best?
    Fanout,
    /// How fast do the nodes agree after random increments?
    Counter,
    /// What does a partition do to the key-value store?
    Kv,
    /// How many nodes does a fanout of K reach?
    Coverage,
}

impl Experiment {
    fn requests(self) -> &'static str {
        match self {
            Self::Broadcast | Self::Fanout | Self::Coverage => "`broadcast` and `read`",
            Self::Counter => "`add` and `read`",
            Self::Kv => "`bench_write` and `kv_read`",
        }
    }

    fn defaults(self, has_own_node: bool) -> Defaults {
        match self {
            Self::Fanout if has_own_node => Defaults { nodes: 25, latency_ms: 100.0, seconds: 5 },
            Self::Fanout => Defaults { nodes: 25, latency_ms: 100.0, seconds: 12 },
            Self::Broadcast => Defaults { nodes: 25, latency_ms: 100.0, seconds: 20 },
            Self::Coverage => Defaults { nodes: 100, latency_ms: 100.0, seconds: 0 },
            Self::Counter | Self::Kv => Defaults { nodes: 5, latency_ms: 0.0, seconds: 10 },
        }
    }
}

struct Defaults {
    nodes: u8,
    latency_ms: f64,
    /// The duration of the load.
    seconds: u32,
}

#[derive(Clone, Debug, Args)]
pub(super) struct Options {
    /// The experiment
    experiment: Experiment,

    /// Your own node, which runs as real processes. `fanout` tunes it through `configure`, and `kv` needs it to answer
    /// `bench_write` and `kv_read` [default: the built-in node]
    #[arg(long, value_name = "PATH")]
    bin: Option<PathBuf>,

    /// Number of nodes, 2 to 100 [default: 25; 5 for counter and kv; 100 for coverage]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(2..=100))]
    node_count: Option<u8>,

    /// Total operations per second, 1 to 2000; not for coverage [default: 100]
    #[arg(long, value_name = "HZ", value_parser = units::rate, allow_negative_numbers = true)]
    rate: Option<f64>,

    /// Delay of messages between nodes, in milliseconds [default: 100; 0 for counter and kv]
    #[arg(long, value_name = "MS", value_parser = units::millis, allow_negative_numbers = true)]
    latency: Option<f64>,

    /// Seed for the operations and the partitions
    #[arg(long, default_value_t = 0, value_name = "N")]
    seed: u64,

    /// Folder in which the experiment creates a subfolder
    #[arg(long, default_value = "results", value_name = "FOLDER")]
    results: PathBuf,

    /// Arguments of the node, such as --fanout 3 for the built-in one
    #[arg(last = true, value_name = "ARG")]
    args: Vec<OsString>,
}

pub(super) fn run(options: &Options) -> Result<End, String> {
    let Options { experiment, seed, .. } = *options;
    let rate = options.rate.unwrap_or(DEFAULT_RATE);
    if !(1.0..=MAX_RATE).contains(&rate) {
        return Err(format!("--rate must be from 1 to {MAX_RATE}, not {rate}"));
    }

    let is_simulated_fanout = matches!(experiment, Experiment::Fanout) && options.bin.is_none();
    if is_simulated_fanout && let Some(name) = first_given(&options.args, &sweep::VARIED_OPTIONS) {
        return Err(format!(
            "this experiment compares its own settings, so it cannot take --{name}. To measure one setting, give that \
             option to `experiment broadcast`"
        ));
    }

    let Defaults { nodes, latency_ms, seconds } = experiment.defaults(options.bin.is_some());
    let nodes = options.node_count.unwrap_or(nodes);
    let latency = options.latency.unwrap_or(latency_ms);

    // An experiment is configured as a command line of `test` or `sweep`, to share their defaults and checks.
    let fanouts = fanout::FANOUTS.map(|peers| peers.to_string());
    let intervals = fanout::INTERVALS_MS.map(|ms| ms.to_string());
    let grid = format!("--fanouts {} --intervals-ms {} --seeds 1", fanouts.join(","), intervals.join(","));
    // In Maelstrom's network, delayed gossip would also delay the lab's polls.
    let (kind, preset) = match experiment {
        Experiment::Broadcast => ("processes, partitioned for 18 s", "--nemesis partition --recovery 10"),
        Experiment::Fanout if options.bin.is_some() => {
            ("processes, each setting once calm and once split for 4 s", "--recovery 10")
        }
        Experiment::Fanout => ("simulated nodes", &*grid),
        Experiment::Counter => ("processes", "--workload pn-counter --network precise"),
        Experiment::Kv => ("processes, once calm and once split for 8 s", "--workload kv --network precise"),
        Experiment::Coverage => return run_coverage(options, nodes, latency),
    };
    let line =
        format!("{preset} --node-count {nodes} --rate {rate} --latency {latency} --time-limit {seconds} --seed {seed}");
    let mut words: Vec<OsString> = line.split(' ').map(OsString::from).collect();
    words.extend(["--results".into(), options.results.clone().into()]);

    let help = experiment.to_possible_value().and_then(|value| value.get_help().map(ToString::to_string));
    let question = help.unwrap_or_default();
    let setup = format!("{nodes} {kind}; {latency} ms delay; {rate} operations per second for {seconds} s.");
    announce(&question, &setup)?;

    let (answer, folder) = match experiment {
        Experiment::Broadcast => run_with_processes(broadcast::run, &parse(&words)?, options),
        Experiment::Fanout if options.bin.is_some() => run_fanout(&parse(&words)?, options),
        Experiment::Fanout => run_with_sweep(&parse(&[&words[..], &["--".into()], &options.args].concat())?),
        Experiment::Counter => run_with_processes(counter::run, &parse(&words)?, options),
        Experiment::Kv => run_with_processes(kv::run, &parse(&words)?, options),
        Experiment::Coverage => unreachable!("this experiment has no load, and has returned above"),
    }?;
    present(&answer, &question, &setup, &options.results, &folder)
}

fn run_coverage(options: &Options, nodes: u8, latency_ms: f64) -> Result<End, String> {
    if options.bin.is_some() {
        return Err(
            "this experiment simulates the built-in node. `experiment fanout --bin` shows how many nodes your \
                    own reaches with each fanout"
                .to_owned(),
        );
    }
    if options.rate.is_some() {
        return Err("this experiment follows single values, so it has no --rate".to_owned());
    }
    if !(1.0..=1_000.0).contains(&latency_ms) || latency_ms.fract() != 0.0 {
        return Err(format!(
            "--latency must be whole milliseconds from 1 to 1000 in this experiment, not {latency_ms}"
        ));
    }

    let line =
        format!("--node-counts {nodes} --seeds {COVERAGE_CLUSTERS} --latency {latency_ms} --seed {}", options.seed);
    let mut words: Vec<OsString> = line.split(' ').map(OsString::from).collect();
    words.extend(["--results".into(), options.results.clone().into(), "--".into()]);
    words.extend(options.args.iter().cloned());
    coverage::run(&parse(&words)?)
}

/// A program that answers the requests of an experiment.
struct Subject {
    candidate: Candidate,
    settings: Settings,
    /// Counts the user's interrupts.
    stop: Arc<AtomicUsize>,
}

impl Subject {
    /// Makes one run, with a progress bar of its own.
    fn run(&self, folder: &Path, bench: Bench) -> Result<(Settings, History, Trace), String> {
        // The first interrupt already aborts the run.
        let go = || if self.stop.load(Ordering::Relaxed) == 0 { Go::On } else { Go::ToTheEnd };
        let (settings, history, trace) = test::run_with_progress(folder, bench, &self.candidate, false, None, &go)?;
        if trace.is_cut_short { Err(INTERRUPTED.to_owned()) } else { Ok((settings, history, trace)) }
    }

    /// A warning about the first exception in the logs that runs have left in this folder.
    fn find_exception(&self, folder: &Path) -> Option<String> {
        (0..self.settings.nodes).find_map(|node| {
            let Exception { description, .. } = exception(&test::log(folder, node))?;
            Some(format!("n{node} logged an exception: {description}."))
        })
    }
}

fn run_with_processes(
    experiment: fn(&Settings, Driver<'_>) -> Result<Answer, String>,
    options: &test::Options,
    given: &Options,
) -> Result<(Answer, PathBuf), String> {
    let subject = prepare(options, given)?;
    let folder = new_folder(&options.run.results, &subject.settings)?;
    let mut answer = experiment(&subject.settings, &|bench| subject.run(&folder, bench))?;
    answer.warnings.extend(subject.find_exception(&folder));
    Ok((answer, folder))
}

/// Like [`run_with_processes`], but the runs overlap, each in a subfolder.
fn run_fanout(options: &test::Options, given: &Options) -> Result<(Answer, PathBuf), String> {
    let subject = prepare(options, given)?;
    let Subject { candidate, settings, stop } = &subject;
    let obstacle = match overlap::plan(options, settings, candidate, stop)? {
        Plan::Overlap => None,
        Plan::TakeTurns(reason) => Some(reason),
        Plan::Failed(trial) => {
            trial.discard();
            Some("a trial without faults has failed".to_owned())
        }
    };
    if let Some(reason) = &obstacle {
        print(&format!("The runs take turns, because {}.\n", printable(reason)))?;
    }

    let folder = new_folder(&options.run.results, settings)?;
    let candidate = Candidate { has_own_folders: obstacle.is_none(), ..candidate.clone() };
    let pool = Pool::new(&folder, &candidate, settings.nodes, stop);
    let logged = OnceCell::new();
    let mut answer = fanout::run(settings, &|bench| subject.run(&folder, bench), &|names, job| {
        let order = pool.run_all(names, job)?;
        if let Some(warning) = names.iter().find_map(|name| subject.find_exception(&folder.join(name))) {
            logged.get_or_init(|| warning);
        }
        Ok(order)
    })?;
    drop(pool);

    answer.warnings.extend(logged.into_inner());
    Ok((answer, folder))
}

/// Selects the program, and checks that it answers the requests of the experiment.
fn prepare(options: &test::Options, Options { bin, args, experiment: kind, .. }: &Options) -> Result<Subject, String> {
    let run = &options.run;
    let selection = Selection { run, bin: bin.as_deref(), bin_for: &[], interval: None, args };
    let (candidate, mut settings) = select(&selection, run.settings()?)?;
    settings.falls_silent = candidate.falls_silent;
    // As in a sweep, a setting that keeps sending for long is measured, not rejected.
    settings.ignore.push("silence".to_owned());

    let stop = interrupt::listen()?;
    if bin.is_some() {
        print(&format!("The node must answer {}.\n", kind.requests()))?;
        // The requests of `kv` are not those of a workload, so it tries them itself.
        if !matches!(kind, Experiment::Kv) {
            let mut failed = test::trial(options, &settings, &candidate, &stop)?;
            if let Some(first) = failed.take_if(|tested| may_lack_topology(tested)) {
                // A folder that remains is harmless.
                let _ = std::fs::remove_dir_all(first.folder);
                print("It does not answer `topology`, so the lab leaves that out. Maelstrom requires it.\n")?;
                settings.omits_topology = true;
                failed = test::trial(options, &settings, &candidate, &stop)?;
            }
            if let Some(tested) = failed {
                test::save(&tested, run, None)?;
                require_handlers(&tested, *kind)?;
            }
        }
    }
    Ok(Subject { candidate, settings, stop })
}

/// Whether a trial has failed at `topology`, which the exercises do not mention.
fn may_lack_topology(tested: &Tested) -> bool {
    let trial = tested.run("");
    let log = &trial.trace.journeys.log.entries;
    let sent = |kind: &str| log.iter().filter(|entry| entry.json()["type"] == kind).count();
    sent("topology_ok") == 0 && sent("topology") > 0
}

/// Rejects a node whose trial has a kind of request that never succeeded.
fn require_handlers(tested: &Tested, experiment: Experiment) -> Result<(), String> {
    let trial = tested.report("", None);
    let has_all = !trial.history.ops.is_empty() && trial.judgement.operations.iter().all(|kind| kind.ok != 0);
    if has_all {
        return Ok(());
    }

    print(&test::report_line(tested, None))?;
    let lead = trial.lead();
    let mut lines = vec![format!("this experiment needs {}.", experiment.requests())];
    lines.push(format!("A trial run was {}. {}", lead.verdict, lead.reason));
    lines.extend(lead.subject.and_then(|subject| subject.likely_cause()));
    lines.extend(lead.context.iter().map(|warning| warning.symptom.clone()));
    Err(lines.iter().map(|line| printable(line)).collect::<Vec<_>>().join("\n"))
}

fn run_with_sweep(options: &sweep::Options) -> Result<(Answer, PathBuf), String> {
    let mut details = Details::default();
    let (sweep, folder) = sweep::measure(options, Some(&fanout::PROFILE), &mut details)?;

    // The counter is the last run of a complete sweep.
    if sweep.counter.is_none() {
        return Err(INTERRUPTED.to_owned());
    }
    for point in &sweep.points {
        if let Some((seed, reason)) = &point.first_invalid {
            return Err(format!("setting {} is not valid with seed {seed}: {reason}", point.cell.label()));
        }
    }
    Ok((fanout::answer(&sweep, details), folder))
}

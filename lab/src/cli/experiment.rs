//! `rumormill-lab experiment`.

use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::atomic::Ordering;

use clap::{Args, Command, ValueEnum};

use super::candidate::{Selection, first};
use super::options::RunOptions;
use super::output::{link_latest, new_folder, print, width};
use super::{End, interrupt, sweep, test, this_command, units};
use crate::process::Go;
use crate::report::text::wrap;
use crate::settings::Settings;
use crate::studies::experiments::{Answer, Driver, broadcast, counter, fanout, kv};

/// An experiment keeps every request and reply in memory.
const MAX_RATE: f64 = 2_000.0;
const INTERRUPTED: &str = "interrupted before the experiment had an answer";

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
}

#[derive(Clone, Debug, Args)]
pub(super) struct Options {
    /// The experiment
    experiment: Experiment,

    /// Number of nodes, 2 to 100 [default: 25; 5 for counter and kv]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(2..=100))]
    node_count: Option<u8>,

    /// Total operations per second, 1 to 2000
    #[arg(long, default_value_t = 100.0, value_name = "HZ", value_parser = units::rate, allow_negative_numbers = true)]
    rate: f64,

    /// Delay of messages between nodes, in milliseconds [default: 100; 0 for counter and kv]
    #[arg(long, value_name = "MS", value_parser = units::millis, allow_negative_numbers = true)]
    latency: Option<f64>,

    /// Seed for the operations and the partitions
    #[arg(long, default_value_t = 0, value_name = "N")]
    seed: u64,

    /// Folder in which the experiment creates a subfolder
    #[arg(long, default_value = "results", value_name = "FOLDER")]
    results: PathBuf,

    /// Options of the built-in node, such as --fanout 3
    #[arg(last = true, value_name = "ARG")]
    args: Vec<OsString>,
}

pub(super) fn run(options: &Options) -> Result<End, String> {
    let Options { experiment, rate, seed, .. } = *options;
    if !(1.0..=MAX_RATE).contains(&rate) {
        return Err(format!("--rate must be from 1 to {MAX_RATE}, not {rate}"));
    }
    let (nodes, latency, seconds) = match experiment {
        Experiment::Broadcast | Experiment::Fanout => (25, 100.0, 20),
        Experiment::Counter | Experiment::Kv => (5, 0.0, 10),
    };
    let (nodes, latency) = (options.node_count.unwrap_or(nodes), options.latency.unwrap_or(latency));
    // In Maelstrom's network, delayed gossip would also delay the lab's polls.
    let (kind, preset) = match experiment {
        Experiment::Broadcast => ("processes under random partitions", "--nemesis partition"),
        Experiment::Fanout => ("simulated nodes", "--fanouts 1,2,3,6 --intervals-ms 50,100,200 --seeds 1"),
        Experiment::Counter => ("processes", "--workload pn-counter --network precise"),
        Experiment::Kv => ("processes, once calm and once split for 8 s", "--workload kv --network precise"),
    };
    let line =
        format!("{preset} --node-count {nodes} --rate {rate} --latency {latency} --time-limit {seconds} --seed {seed}");
    let mut words: Vec<OsString> = line.split(' ').map(OsString::from).collect();
    words.extend(["--results".into(), options.results.clone().into()]);

    let help = experiment.to_possible_value().and_then(|value| value.get_help().map(ToString::to_string));
    let question = help.unwrap_or_default();
    let setup = format!("{nodes} {kind}; {latency} ms delay; {rate} operations per second for {seconds} s.");
    print(&format!("{question}\n{}\n", wrap(&setup, usize::from(width())).join("\n")))?;
    let (answer, folder) = match experiment {
        Experiment::Broadcast => with_processes(broadcast::run, &parse(&words)?, &options.args),
        Experiment::Fanout => with_sweep(&parse(&[&words[..], &["--".into()], &options.args].concat())?),
        Experiment::Counter => with_processes(counter::run, &parse(&words)?, &options.args),
        Experiment::Kv => with_processes(kv::run, &parse(&words)?, &options.args),
    }?;
    answer
        .write(&folder, &question, &setup, &this_command())
        .map_err(|error| format!("{}: {error}", folder.display()))?;
    link_latest(&options.results, &folder);
    print(&format!("Report: {}\n\n{}", folder.join("report.html").display(), answer.screen(width())))?;
    Ok(if answer.passed { End::Valid } else { End::Invalid })
}

/// Parses the options of another subcommand, so that an experiment shares its defaults and checks.
fn parse<T: Args>(words: &[OsString]) -> Result<T, String> {
    let matches = T::augment_args(Command::new("experiment").no_binary_name(true)).try_get_matches_from(words);
    matches.and_then(|matches| T::from_arg_matches(&matches)).map_err(|error| error.to_string())
}

fn with_processes(
    experiment: fn(&Settings, Driver<'_>) -> Result<Answer, String>,
    run: &RunOptions,
    args: &[OsString],
) -> Result<(Answer, PathBuf), String> {
    let selection = Selection { run, bin: None, bin_for: &[], interval: None, args };
    let (candidate, mut settings) = first(&selection, run.settings()?)?;
    // As in a sweep, a setting that keeps sending for long is measured, not rejected.
    settings.ignore.push("silence".to_owned());
    let (folder, stop) = (new_folder(&run.results, &settings)?, interrupt::listen()?);
    let answer = experiment(&settings, &|bench| {
        let go = || if stop.load(Ordering::Relaxed) == 0 { Go::On } else { Go::ToTheEnd };
        let (settings, history, trace) = test::run_with_progress(&folder, bench, &candidate, false, None, &go)?;
        if trace.is_cut_short { Err(INTERRUPTED.to_owned()) } else { Ok((settings, history, trace)) }
    })?;
    Ok((answer, folder))
}

fn with_sweep(options: &sweep::Options) -> Result<(Answer, PathBuf), String> {
    let (sweep, folder) = sweep::measure(options)?;
    // The counter is the last run of a complete sweep.
    sweep.counter.as_ref().ok_or(INTERRUPTED)?;
    Ok((fanout::answer(&sweep)?, folder))
}

//! `rumormill-lab test`.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, BufWriter, Write as _};
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicUsize, Ordering};

use clap::Args;
use indicatif::{MultiProgress, ProgressBar, ProgressStyle};

use super::about::about;
use super::candidate::{Candidate, Selection, select};
use super::interrupt;
use super::options::RunOptions;
use super::output::{is_coloured, link_latest, new_folder, print, warn_of_late_events, width};
use super::shrink::{self, Time, Trials};
use super::{End, fresh_seed, host, replay, this_command_with};
use crate::bench::{Bench, Progress};
use crate::check::trial_is_over;
use crate::diagnostic::Diagnostic;
use crate::history::History;
use crate::judge;
use crate::judgement::{Judgement, Validity};
use crate::process::{self, Exception, Go, Output, Program};
use crate::recording::{self, Event, Request};
use crate::report::{self, CHALLENGES, Challenge, Report, Run};
use crate::settings::{FaultPlan, MAELSTROM_RECOVERY_US, Planned, Settings};
use crate::shrink::{Case, Failure};
use crate::trace::Trace;

/// Steps of the progress bar.
pub(super) const PROGRESS_STEPS: u64 = 1_000;
/// The limits on parallel runs and processes while shrinking. Runs spend most of their time waiting.
const MAX_CONCURRENT_RUNS: usize = 16;
const MAX_PROCESSES: usize = 60;
/// The load of a trial, which usually ends within a second.
const TRIAL_TIMEOUT_US: u64 = 20_000_000;
const MIN_TRIAL_RATE: f64 = 50.0;
/// The subfolder of the results that holds the logs of the nodes.
const LOGS: &str = "nodes";

#[derive(Clone, Debug, Args)]
pub(super) struct Options {
    #[command(flatten)]
    pub run: RunOptions,

    /// The program under test, which receives the arguments after `--` [default: the built-in node]
    #[arg(long, value_name = "PATH", display_order = 2)]
    bin: Option<PathBuf>,

    /// A different program for some nodes: node names and a command with arguments, such as
    /// "n3,n4=firmware/node --workload broadcast". Can be repeated
    #[arg(long, value_name = "NODES=COMMAND", help_heading = "Nodes")]
    bin_for: Vec<String>,

    /// Number of runs, 1 to 100, with consecutive seeds starting at --seed
    #[arg(long, visible_alias = "test-count", default_value_t = 1, value_name = "N", conflicts_with = "replay",
        value_parser = clap::value_parser!(u64).range(1..=100), help_heading = "Several runs")]
    seeds: u64,

    /// Gossip interval of the --bin program in milliseconds, 1 to 3600000. A longer interval allows more time to
    /// converge. With this option, nodes must stop sending once converged, as the built-in node does; without it,
    /// continued traffic is only reported [default: 460]
    #[arg(long, value_name = "MS", requires = "bin", value_parser = clap::value_parser!(u32).range(1..=3_600_000), help_heading = "Judgement")]
    interval: Option<u32>,

    #[command(flatten)]
    again: replay::ReplayOptions,

    /// Show the nodes' stderr, which is always saved in the results
    #[arg(long, display_order = 10)]
    pub log_stderr: bool,

    /// Write every line that nodes receive and send to messages.log in the results, during the run and without a limit
    #[arg(long, visible_alias = "log-net-recv", help_heading = "Results")]
    log_net_send: bool,

    /// Arguments of the program under test
    #[arg(last = true, value_name = "ARG")]
    args: Vec<OsString>,
}

/// A program with the results of one run.
pub(super) struct Tested {
    candidate: Candidate,
    settings: Settings,
    history: History,
    trace: Trace,
    judgement: Judgement,
    pub folder: PathBuf,
    /// The nodes with an exception in their logs.
    raised: Vec<usize>,
}

pub(super) fn run(given: &Options) -> Result<End, String> {
    let Some(recording) = replay::read(&given.again)? else {
        given.run.check_effects()?;
        return run_with(given, None);
    };

    // A different program takes its own options.
    let program = if given.bin.is_none() { recording.program.clone() } else { recording::Program::default() };
    let program = recording::Program { without: Vec::new(), compact: false, ..program };
    run_with(&replay::with_recorded(&recording, &program)?, Some(recording.events))
}

fn run_with(options: &Options, events: Option<Vec<Event>>) -> Result<End, String> {
    let mut settings = options.run.settings()?;
    settings.seed = options.run.seed.unwrap_or_else(fresh_seed);
    let requests = match events {
        Some(events) => Some(replay::apply(events, &mut settings)?),
        None => None,
    };

    require_faketime(&settings, process::faketime)?;
    let has_disk_faults = settings.faults.kinds.iter().any(|kind| kind.is_of_disk())
        || settings.faults.schedule.iter().any(|event| matches!(event.what, Planned::Disk(..)));
    if has_disk_faults {
        return Err(
            "slow, full and failing disks are only available in `sim`; `test` supports kill and kill-disk".to_owned()
        );
    }
    if options.args.iter().any(|arg| arg.to_string_lossy().starts_with("--data-dir")) && options.bin.is_none() {
        return Err("use --disk instead of --data-dir, so that the lab knows each node's data directory".to_owned());
    }
    if options.bin.is_some() && !options.run.node_for.is_empty() {
        return Err("--node-for is for the built-in node; --bin-for names other programs".to_owned());
    }

    let Options { run, bin, bin_for, interval, args, .. } = options;
    let selection = Selection { run, bin: bin.as_deref(), bin_for, interval: *interval, args };
    let (candidate, settings) = select(&selection, settings)?;
    warn_of_late_events(&settings)?;

    let stop = interrupt::listen()?;
    test_each(options, &settings, requests.as_deref(), &candidate, &stop)
}

fn require_faketime(settings: &Settings, find: fn() -> Option<PathBuf>) -> Result<(), &'static str> {
    if settings.has_wrong_clocks() && find().is_none() {
        return Err("wrong clocks in real processes need libfaketime: apt-get install faketime, or use `sim`");
    }
    Ok(())
}

/// Runs the program with each seed and prints the results. Without `requests`, the requests are random.
fn test_each(
    options: &Options,
    settings: &Settings,
    requests: Option<&[Request]>,
    candidate: &Candidate,
    stop: &AtomicUsize,
) -> Result<End, String> {
    // In a challenge, a program that need not go quiet gets Maelstrom's recovery time, unless it converges sooner.
    let has_own_recovery = options.run.recovery.is_some() || candidate.falls_silent;
    let challenge =
        if has_own_recovery { None } else { CHALLENGES.iter().find(|challenge| challenge.matches(settings)) };
    let recovery_us = if challenge.is_some() { MAELSTROM_RECOVERY_US } else { settings.recovery_us };

    let mut ends = Vec::new();
    for at in 0..options.seeds {
        let seed = settings.seed.wrapping_add(at);
        let settings = Settings { seed, recovery_us, falls_silent: candidate.falls_silent, ..settings.clone() };
        let mut bench = match requests {
            None => Bench::new(settings.clone()),
            Some(requests) => Bench::repeating(settings.clone(), requests.to_vec()),
        };
        if challenge.is_some_and(Challenge::only_needs_convergence) {
            bench.end_when_converged();
        }
        let tested = test(options, bench, candidate.clone(), stop)?;
        save(&tested, &options.run, None)?;

        let shown = match options.seeds {
            1 => tested.report("", None).screen(width(), is_coloured()),
            _ => format!("{}, seed {seed}: {}\n", candidate.name, report::headline(&tested.run(""))),
        };
        print(&(shown + &report_line(&tested, None)))?;
        if tested.judgement.validity != Validity::Valid {
            print(&replay::hint("test", &tested.folder))?;
        }
        if stop.load(Ordering::Relaxed) > 0 {
            let what = if tested.trace.is_cut_short { "the run was aborted" } else { "clients stopped early" };
            print(&format!("Interrupted: {what}, and nothing else is run.\n"))?;
            return Ok(tested.judgement.validity.into());
        }

        shrink_failure(options, &tested, stop)?;
        let challenges = match options.seeds {
            1 => tested.report("", None).challenges(),
            _ => tested.report("", None).challenges_with_reasons(),
        };
        print(&challenges)?;
        ends.push(End::from(tested.judgement.validity));
    }
    Ok(ends.into_iter().max().unwrap_or(End::Unknown))
}

impl Tested {
    pub(super) fn run<'a>(&'a self, command: &'a str) -> Run<'a> {
        Run {
            settings: &self.settings,
            tuning: self.candidate.tuning,
            program: &self.candidate.name,
            command,
            history: &self.history,
            trace: &self.trace,
            judgement: &self.judgement,
        }
    }

    pub(super) fn report<'a>(&'a self, command: &'a str, challenge: Option<&'a Challenge>) -> Report<'a> {
        let mut report = Report::new(self.run(command));
        let program = &self.candidate.recorded;
        report.challenge = challenge;
        report.is_built_in = program.bin.is_none() && program.bin_for.is_empty();
        report
    }

    /// The descriptions of the exceptions in the nodes' logs.
    fn exceptions(&self) -> BTreeSet<String> {
        let description = |node: &usize| Some(process::exception(&log(&self.folder, *node))?.description);
        self.raised.iter().filter_map(description).collect()
    }

    /// Deletes the results of a run to which nothing refers.
    pub(super) fn discard(self) {
        // A folder that remains is harmless.
        let _ = fs::remove_dir_all(self.folder);
    }
}

/// Runs a program in a new results folder, and judges the run. `stop` counts the user's interrupts.
pub(super) fn test(
    options: &Options,
    bench: Bench,
    candidate: Candidate,
    stop: &AtomicUsize,
) -> Result<Tested, String> {
    test_while(options, bench, candidate, &|| Go::after(stop.load(Ordering::Relaxed)))
}

/// Like [`test()`], but `go` decides whether the run continues.
pub(super) fn test_while(
    options: &Options,
    bench: Bench,
    candidate: Candidate,
    go: &dyn Fn() -> Go,
) -> Result<Tested, String> {
    let folder = new_folder(&options.run.results, bench.settings())?;
    let failed = |error: io::Error| format!("{}: {error}", folder.display());
    let mut messages = None;
    if options.log_net_send {
        let file = File::create(folder.join("messages.log")).map_err(failed)?;
        messages = Some(BufWriter::new(file));
    }

    let (settings, history, trace) =
        run_with_progress(&folder, bench, &candidate, options.log_stderr, messages.as_mut(), go)?;
    if let Some(messages) = &mut messages {
        messages.flush().map_err(failed)?;
    }

    let mut judgement = judge::judge(&settings, &history, &trace);
    let exceptions = (0..settings.seats()).filter_map(|node| Some((node, process::exception(&log(&folder, node))?)));
    let mut exceptions: Vec<(usize, Exception)> = exceptions.collect();
    exceptions.sort_by_key(|(_, exception)| exception.is_expected);
    warn_of(&exceptions, &trace, &mut judgement);
    let raised = exceptions.iter().map(|(node, _)| *node).collect();
    Ok(Tested { candidate, settings, history, trace, judgement, folder, raised })
}

/// Runs a program without faults until each kind of request has succeeded. Returns the run only if it failed.
pub(super) fn trial(
    options: &Options,
    settings: &Settings,
    candidate: &Candidate,
    stop: &AtomicUsize,
) -> Result<Option<Tested>, String> {
    let mut bench = Bench::new(Settings {
        faults: FaultPlan::default(),
        time_limit_us: TRIAL_TIMEOUT_US,
        rate: settings.rate.max(MIN_TRIAL_RATE),
        falls_silent: false,
        ..settings.clone()
    });
    bench.stop_when(trial_is_over, 0);
    let tested = test(options, bench, candidate.clone(), stop)?;
    if stop.load(Ordering::Relaxed) > 0 {
        return Err("interrupted before there was a verdict".to_owned());
    }

    let fails = |finding: &Diagnostic| finding.validity == Validity::Invalid && finding.is_checked_by_maelstrom();
    if tested.history.ops.is_empty() || tested.judgement.findings.iter().any(fails) {
        return Ok(Some(tested));
    }

    fs::remove_dir_all(&tested.folder).map_err(|error| format!("{}: {error}", tested.folder.display()))?;
    Ok(None)
}

/// Adds a warning that quotes the first node's exception, unless the reason for the verdict already quotes it. The
/// warning does not change the verdict.
fn warn_of(exceptions: &[(usize, Exception)], trace: &Trace, judgement: &mut Judgement) {
    let Some(((node, Exception { description, is_expected }), others)) = exceptions.split_first() else { return };
    let quotes = |worst: &Diagnostic| {
        worst.evidence.violation().is_some_and(|at| trace.complaints[at].detail.contains(description))
    };
    if judgement.findings.first().is_some_and(quotes) {
        return;
    }

    let others = match others.len() {
        0 => String::new(),
        count => format!(" {} also logged one.", report::text::plural(count, "other node")),
    };
    let warning = judgement.warn(Diagnostic::EXCEPTION, format!("n{node} logged an exception: {description}.{others}"));
    if !is_expected {
        warning.wrong_results(format!("n{node} logged an exception"));
    }
}

/// The log of a node in the results folder of a run.
pub(super) fn log(folder: &Path, node: usize) -> PathBuf {
    process::log_path(&folder.join(LOGS), node)
}

/// Like [`run_and_log`], with a progress bar. `go` decides whether the run continues.
pub(super) fn run_with_progress(
    folder: &Path,
    bench: Bench,
    candidate: &Candidate,
    show_stderr: bool,
    messages: Option<&mut BufWriter<File>>,
    go: &dyn Fn() -> Go,
) -> Result<(Settings, History, Trace), String> {
    let bar = progress_bar(&candidate.name);
    let done = run_and_log(folder, bench, candidate, show_stderr, messages, &mut |progress| {
        show_progress(&bar, progress);
        go()
    });
    bar.finish_and_clear();
    done
}

/// Like [`run_in`], with a file of the messages.
pub(super) fn run_and_log(
    folder: &Path,
    bench: Bench,
    candidate: &Candidate,
    show_stderr: bool,
    messages: Option<&mut BufWriter<File>>,
    progress: &mut dyn FnMut(&Progress) -> Go,
) -> Result<(Settings, History, Trace), String> {
    let (settings, history, trace) = run_in(folder, bench, candidate, show_stderr, messages, progress)
        .map_err(|error| format!("{} could not be run: {error}", candidate.name))?;

    // The runs of an experiment share a folder.
    let names = (1..).map(|run| if run == 1 { "messages.tsv".to_owned() } else { format!("messages-{run}.tsv") });
    let path = names.map(|name| folder.join(name)).find(|path| !path.exists()).unwrap_or_default();
    File::create(&path)
        .and_then(|file| report::sequence::write_log(&mut BufWriter::new(file), &settings, &trace))
        .map_err(|error| format!("{}: {error}", path.display()))?;
    Ok((settings, history, trace))
}

/// Runs the processes, with their logs and data in this folder.
fn run_in(
    folder: &Path,
    bench: Bench,
    candidate: &Candidate,
    show_stderr: bool,
    messages: Option<&mut BufWriter<File>>,
    progress: &mut dyn FnMut(&Progress) -> Go,
) -> io::Result<(Settings, History, Trace)> {
    // Absolute paths, because the processes may have another working directory.
    let results = fs::canonicalize(folder)?;
    let logs = results.join(LOGS);
    fs::create_dir_all(&logs)?;
    let data = results.join("data");
    let data = bench.settings().has_disks.then_some(&*data);

    let messages = messages.map(|messages| messages as &mut dyn io::Write);
    let faketime = process::faketime();
    let faketime = faketime.as_deref();
    let origin = &candidate.origin;
    let work_parent = candidate.has_own_folders.then_some(&*results);
    let mut output = Output { origin, work_parent, logs: &logs, data, faketime, show_stderr, messages, progress };
    host::run_processes(bench, &candidate.program, &mut output)
}

/// With `--shrink`, searches for the fewest events that reproduce the failure.
fn shrink_failure(options: &Options, tested: &Tested, stop: &AtomicUsize) -> Result<(), String> {
    let Some(limit_s) = options.again.shrink else { return Ok(()) };
    let report = tested.report("", None);
    let Some(failure) = report.deciding().map(Failure::new) else { return Ok(()) };

    let program = &tested.candidate.program;
    let make = |case: &Case| {
        let (settings, requests) = case.parts();
        let place = |node: usize| case.nodes.iter().position(|other| *other == node);
        let others = program.others.iter().filter_map(|(node, program)| Some((place(*node)?, program.clone())));
        (Bench::repeating(settings, requests), Program { others: others.collect(), ..program.clone() })
    };

    // The tries overlap, so each gets its own folders, provided that the run fails in the same way there.
    let first = Case::new(&tested.settings, recording::events(&tested.history, &tested.trace));
    let (bench, _) = make(&first);
    let isolated = test(options, bench, Candidate { has_own_folders: true, ..tested.candidate.clone() }, stop)?;
    let has_own_folders = failure.is_in(&isolated.judgement) && isolated.exceptions() == tested.exceptions();
    isolated.discard();

    let tries = tested.folder.join("tries");
    let fails = |case: &Case, number: usize| {
        if stop.load(Ordering::Relaxed) > 0 {
            return Err("interrupted while shrinking".to_owned());
        }

        let folder = tries.join(number.to_string());
        let failed = |error: io::Error| format!("{}: {error}", folder.display());
        fs::create_dir_all(&folder).map_err(failed)?;
        let (bench, program) = make(case);
        let candidate = Candidate { program, has_own_folders, ..tested.candidate.clone() };
        let done = run_in(&folder, bench, &candidate, false, None, &mut |_| Go::On);
        let (settings, history, trace) = done.map_err(failed)?;
        fs::remove_dir_all(&folder).map_err(failed)?;
        Ok(failure.is_in(&judge::judge(&settings, &history, &trace)))
    };

    let parallelism = (MAX_PROCESSES / first.nodes.len()).clamp(1, MAX_CONCURRENT_RUNS);
    let mut runs = Trials::new(limit_s, parallelism, Time::Real, fails);
    let (found, text) = runs.smallest(first, &failure.suspects(&tested.history, &tested.trace))?;
    let again = runs.repeat(&found.case)?;
    // The folder is empty by now, and leaving it behind is harmless.
    let _ = fs::remove_dir_all(&tries);

    let (bench, program) = make(&found.case);
    let recorded = shrink::for_nodes(&tested.candidate.recorded, &found.case.nodes);
    let smallest = test(options, bench, Candidate { program, recorded, ..tested.candidate.clone() }, stop)?;
    save(&smallest, &options.run, None)?;
    print(&(text + &again + &failure.shown(&smallest.judgement) + &replay::hint("test", &smallest.folder)))
}

/// Writes a run's results. The report has the verdict of the `challenge`, if there is one.
pub(super) fn save(tested: &Tested, options: &RunOptions, challenge: Option<&Challenge>) -> Result<(), String> {
    let command = this_command_with(options.seed.is_none().then_some(tested.settings.seed));
    let about = about(options, &tested.settings, tested.trace.end_us)?;
    tested
        .report(&command, challenge)
        .write_folder(&tested.folder, &about)
        .map_err(|error| format!("{}: {error}", tested.folder.display()))?;

    let Tested { candidate, settings, history, trace, folder, .. } = tested;
    replay::write(folder, &replay::record(settings, history, trace, candidate.recorded.clone()))?;
    link_latest(&options.results, folder);
    Ok(())
}

/// Returns the path of the report, and of the log of a node that has failed or logged an exception. The node of the
/// deciding finding is preferred.
pub(super) fn report_line(tested: &Tested, challenge: Option<&Challenge>) -> String {
    let log = |node| log(&tested.folder, node);
    let has_text = |node: &usize| fs::metadata(log(*node)).is_ok_and(|data| data.len() > 0);
    let failures = tested.trace.complaints.iter().filter(|complaint| complaint.what.is_failure());
    let failed = failures.map(|complaint| complaint.node);

    let subject = tested.report("", challenge).lead().subject;
    let places = subject.map_or_default(|subject| subject.evidence.places(&tested.history, &tested.trace));
    let is_unrelated = |node: &usize| places.iter().all(|(place, _)| place != node);
    let node = failed.filter(has_text).chain(tested.raised.iter().copied()).min_by_key(is_unrelated);

    let stderr = node.map(|node| format!("Stderr of n{node}: {}\n", log(node).display()));
    format!("{}Report: {}\n", stderr.unwrap_or_default(), tested.folder.join("report.html").display())
}

pub(super) fn progress_bar(name: &str) -> ProgressBar {
    // Concurrent runs get a line each. Nothing is drawn when stderr is not a terminal.
    static BARS: LazyLock<MultiProgress> = LazyLock::new(MultiProgress::new);
    let bar = BARS.add(ProgressBar::new(PROGRESS_STEPS));
    if let Ok(style) = ProgressStyle::with_template("{prefix} {bar:24} {msg}") {
        bar.set_style(style);
    }
    bar.set_prefix(name.chars().take(30).collect::<String>());
    bar
}

fn show_progress(bar: &ProgressBar, progress: &Progress) {
    bar.set_position((progress.share * PROGRESS_STEPS as f64) as u64);
    if progress.invoked == 0 {
        return bar.set_message(progress.stage);
    }

    let per_op = progress.messages as f64 / progress.invoked as f64;
    let complaints = match progress.complaints {
        0 => String::new(),
        count => format!(", {count} complaints"),
    };
    bar.set_message(format!(
        "{}: {} operations, {} acknowledged, {per_op:.2} msgs/op{complaints}",
        progress.stage, progress.invoked, progress.acknowledged
    ));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wrong_clocks_without_libfaketime_say_what_to_install() {
        let skewed = Settings { clocks_us: vec![(0, 1)], ..Settings::default() };
        assert!(require_faketime(&skewed, || None).unwrap_err().contains("apt-get install faketime"));
        assert_eq!(require_faketime(&skewed, || Some(PathBuf::new())), Ok(()));
        assert_eq!(require_faketime(&Settings::default(), || None), Ok(()));
    }
}

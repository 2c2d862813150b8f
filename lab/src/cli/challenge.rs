//! `rumormill-lab challenge`: runs a challenge's official commands, those with partitions under several schedules.
//!
//! This module chooses the runs and prints their results. [`Challenge::failure`] decides whether a run passes.
//!
//! A *part* is one official command, and one entry of [`CHALLENGES`]. Only 3d and 3e have two parts. Each run takes
//! these steps:
//!
//! 1. `Runner::run` gives the schedule to a [`Bench`].
//! 2. `test::test_while` runs the processes, and then the checkers.
//! 3. `Screen::report` prints the verdict of `Report::lead`, which calls [`Challenge::failure`].

use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};

use clap::Args;

use super::candidate::{Candidate, Selection, select};
use super::output::{print, rows, width};
use super::overlap::{self, Plan};
use super::test::{self, Tested};
use super::{End, fresh_seed, interrupt, parse, this_command_with};
use crate::bench::Bench;
use crate::check::{cannot_pass, is_overwhelmed};
use crate::diagnostic::Diagnostic;
use crate::fault::parse_schedule;
use crate::judge::has_irreversible_failure;
use crate::judgement::Validity;
use crate::load::Sliver;
use crate::process::Go;
use crate::report::text::{plural, printable, wrap};
use crate::report::{BUILT_IN, CHALLENGES, Challenge, Report, Reservation, Severity, brief, explanation, passed};
use crate::settings::{FaultPlan, MAELSTROM_RECOVERY_US, Micros, SECOND, Settings, Topology};
use crate::trace::Violation;

/// The faults of one run.
struct Schedule {
    name: &'static str,
    /// In the format of `--schedule`: each line begins with a time in seconds.
    faults: &'static str,
}

const NO_FAULTS: Schedule = Schedule { name: "no faults", faults: "" };

/// Maelstrom can produce each of these schedules. The last two have no final `heal`: their partition lasts until the
/// load ends, so that no later request prompts a node to retry.
const PARTITIONS: [Schedule; 3] = [
    Schedule { name: "a long partition", faults: "0 partition majority\n19 heal" },
    Schedule { name: "a ring", faults: "0 partition majorities-ring\n9 heal\n11 partition majorities-ring" },
    Schedule { name: "n0 isolated", faults: "0 partition one n0\n7 heal\n10 partition one n0" },
];

/// The output of a failed challenge fits on a screen of this height.
const MAX_ROWS: usize = 25;
/// How often a run is searched for an irreversible failure. The clients pause meanwhile.
const CHECK_INTERVAL_US: Micros = 2 * SECOND;

#[derive(Clone, Debug, Args)]
pub(super) struct Options {
    /// The challenge: 1, 2, 3a to 3e, 4, 5a to 5c, or 6a to 6c
    challenge: String,

    /// The program under test, which receives the arguments after `--` [default: the built-in node]
    #[arg(long, value_name = "PATH")]
    bin: Option<PathBuf>,

    /// The neighbours that nodes receive in the `topology` message
    #[arg(long, value_enum, default_value = "grid")]
    topology: Topology,

    /// Seed for the operations and the partitions [default: a fresh one]
    #[arg(long, value_name = "N")]
    seed: Option<u64>,

    /// Folder in which each run creates a subfolder
    #[arg(long, default_value = "results", value_name = "FOLDER")]
    results: PathBuf,

    /// Show the nodes' stderr, which is always saved in the results. The runs then take turns
    #[arg(long)]
    log_stderr: bool,

    /// Arguments of the program under test
    #[arg(last = true, value_name = "ARG")]
    args: Vec<OsString>,
}

pub(super) fn run(options: &Options) -> Result<End, String> {
    let id = options.challenge.to_lowercase();
    if CHALLENGES.iter().all(|part| part.id() != id) {
        return Err(format!("unknown challenge \"{id}\"; choose 1, 2, 3a to 3e, 4, 5a to 5c, or 6a to 6c"));
    }

    let seed = options.seed.unwrap_or_else(fresh_seed);
    let stop = interrupt::listen()?;
    let command = this_command_with(options.seed.is_none().then_some(seed));
    let mut screen = Screen { command, ..Screen::default() };
    if options.bin.is_none() {
        screen.built_in = format!("{BUILT_IN}\n");
    }

    for part in CHALLENGES.iter().filter(|part| part.id() == id) {
        let end = run_part(options, part, seed, &stop, &mut screen)?;
        if end != End::Valid {
            return Ok(end);
        }
    }

    // The most serious finding comes last, beside the line that names it.
    let named = screen.reservation.as_ref().map(|reservation| reservation.diagnostic.rule);
    screen.notes.sort_by_key(|note| (note.severity, Some(note.rule) == named));
    let notes: String = screen.notes.iter().flat_map(|note| &note.lines).flat_map(|line| [line, "\n"]).collect();
    let verdict = passed(screen.reservation.as_ref(), screen.sliver_without_faults);
    print(&format!("\n{notes}{}\n{}Gossip Glomers {id}: {verdict}\n", screen.files, screen.built_in))?;
    Ok(End::Valid)
}

/// Runs one official command under each schedule, up to the first failure. If a partition leaves only a sliver of the
/// load, a run without faults follows, unless it was the first part of the challenge.
fn run_part(
    options: &Options,
    part: &Challenge,
    seed: u64,
    stop: &AtomicUsize,
    screen: &mut Screen,
) -> Result<End, String> {
    let official: Vec<OsString> = part.options().split(' ').map(OsString::from).collect();
    let mut test: test::Options = parse(&official)?;
    test.run.results = options.results.clone();
    test.run.topology = options.topology;
    test.run.seed = options.seed;
    test.log_stderr = options.log_stderr;

    let bin = options.bin.as_deref();
    let selection = Selection { run: &test.run, bin, bin_for: &[], interval: None, args: &options.args };
    let (mut candidate, mut settings) = select(&selection, test.run.settings()?)?;
    settings.seed = seed;
    screen.print(&format!("Challenge {}, seed {seed}: {}\n", part.id(), part.options()))?;

    // Heavier runs would slow each other down.
    let mut overlaps = part.is_partitioned && part.is_small() && !options.log_stderr;

    // Under a partition, a missing handler looks like a node that waits for its peers. A large challenge has already
    // had a run without faults.
    let needs_trial = part.is_partitioned && part.is_small() && bin.is_some();
    let mut failed = None;
    if needs_trial && overlaps {
        match overlap::plan(&test, &settings, &candidate, stop)? {
            Plan::Overlap => {}
            Plan::TakeTurns(reason) => {
                overlaps = false;
                screen.print(&format!("The runs take turns, because {}.\n", printable(&reason)))?;
            }
            Plan::Failed(tested) => failed = Some(*tested),
        }
    } else if needs_trial {
        failed = test::trial(&test, &settings, &candidate, stop)?;
    }
    if let Some(failed) = failed {
        test::save(&failed, &test.run, Some(part))?;
        return screen.report(part, NO_FAULTS.name, &failed);
    }
    candidate.has_own_folders = overlaps && bin.is_some();

    // As in Maelstrom, nodes need not go quiet, and have a fixed time to converge.
    settings.falls_silent = false;
    settings.recovery_us = MAELSTROM_RECOVERY_US;
    let runner = Runner { part, test, settings, candidate, stop };

    let schedules = if part.is_partitioned { &PARTITIONS[..] } else { &[NO_FAULTS] };
    let batch_size = if overlaps { schedules.len() } else { 1 };
    let end = runner.run_batches(schedules, batch_size, screen)?;

    // Nodes that wait for their peers during a partition hide their other mistakes, which only load can provoke.
    if end == End::Valid && screen.has_sliver_with_faults && part.is_small() {
        return runner.run_batch(&[NO_FAULTS], screen);
    }
    Ok(end)
}

/// What the runs of one official command share.
struct Runner<'a> {
    part: &'a Challenge,
    test: test::Options,
    settings: Settings,
    candidate: Candidate,
    stop: &'a AtomicUsize,
}

/// The name of the first schedule of a batch whose run has failed early, so that the others need not finish.
type FailedEarly = OnceLock<&'static str>;

impl Runner<'_> {
    /// Runs schedules, this many at a time, up to the first failure.
    fn run_batches(&self, schedules: &[Schedule], batch_size: usize, screen: &mut Screen) -> Result<End, String> {
        for batch in schedules.chunks(batch_size) {
            let end = self.run_batch(batch, screen)?;
            if end != End::Valid {
                return Ok(end);
            }
        }
        Ok(End::Valid)
    }

    /// Runs schedules in parallel. Returns the runs in order, and the schedule that has aborted the others.
    fn run_together(&self, batch: &[Schedule]) -> Result<(Vec<Tested>, Option<&'static str>), String> {
        let failed_early = FailedEarly::new();
        let runs: Vec<_> = std::thread::scope(|scope| {
            let threads: Vec<_> =
                batch.iter().map(|schedule| scope.spawn(|| self.run(schedule, &failed_early))).collect();
            threads.into_iter().map(std::thread::ScopedJoinHandle::join).collect()
        });

        let runs = runs.into_iter().map(|run| run.unwrap_or_else(|panic| std::panic::resume_unwind(panic)));
        Ok((runs.collect::<Result<_, _>>()?, failed_early.into_inner()))
    }

    /// Runs schedules in parallel, and reports them in order, up to the first failure.
    fn run_batch(&self, batch: &[Schedule], screen: &mut Screen) -> Result<End, String> {
        let (runs, failed_early) = self.run_together(batch)?;
        let was_aborted = |schedule: &Schedule| failed_early.is_some_and(|name| name != schedule.name);

        let mut end = End::Valid;
        for (mut tested, schedule) in runs.into_iter().zip(batch) {
            let has_other_failed = end != End::Valid || was_aborted(schedule);
            if has_other_failed {
                tested.discard();
                continue;
            }

            // The other runs may have caused a timeout, so the run that decides is repeated alone.
            if batch.len() > 1 && self.may_pass_alone(&tested) {
                tested = self.run(schedule, &FailedEarly::new())?;
            }
            if self.stop.load(Ordering::Relaxed) > 0 {
                return Err("interrupted before the challenge had a verdict".to_owned());
            }

            test::save(&tested, &self.test.run, Some(self.part))?;
            end = screen.report(self.part, schedule.name, &tested)?;
        }
        Ok(end)
    }

    /// Runs the nodes under one schedule, and judges the run. The run ends early once its verdict is certain.
    fn run(&self, schedule: &Schedule, failed_early: &FailedEarly) -> Result<Tested, String> {
        let mut settings = self.settings.clone();
        if schedule.faults.is_empty() {
            settings.faults = FaultPlan::default();
        } else {
            settings.faults.schedule =
                parse_schedule(schedule.faults, settings.nodes).map_err(|error| error.to_string())?;
        }

        // Broken or missing replies, a wrong result and a flood end the run early. A missing value does not, because
        // it may still arrive before the final reads.
        let mut bench = Bench::new(settings);
        bench.stop_when(cannot_pass, 0);
        bench.stop_when(has_irreversible_failure, CHECK_INTERVAL_US);
        bench.stop_when(is_overwhelmed, CHECK_INTERVAL_US);
        if self.part.only_needs_convergence() {
            bench.end_when_converged();
        }

        // Abort this run as soon as a parallel one has failed.
        let go = || match failed_early.get() {
            Some(_) => Go::ToTheEnd,
            None => Go::after(self.stop.load(Ordering::Relaxed)),
        };
        let tested = test::test_while(&self.test, bench, self.candidate.clone(), &go)?;

        let report = tested.report("", Some(self.part));
        let has_exit = report.trace.complaints.iter().any(|complaint| complaint.what == Violation::Exit);
        let has_ended_early = report.trace.is_cut_short || has_exit;
        if has_ended_early && !self.part.can_blame_machine(&report) {
            failed_early.get_or_init(|| schedule.name);
        }
        Ok(tested)
    }

    /// Whether a run has failed in a way that the load of the parallel runs can explain.
    fn may_pass_alone(&self, tested: &Tested) -> bool {
        let report = tested.report("", Some(self.part));
        !self.part.only_needs_convergence()
            && self.part.failure(&report).is_some()
            && self.part.can_blame_machine(&report)
    }
}

/// A warning, or a finding that does not fail the challenge.
struct Note {
    checker: &'static str,
    rule: &'static str,
    /// `None` if the finding proves no mistake.
    severity: Option<Severity>,
    lines: Vec<String>,
}

/// The output of a challenge.
#[derive(Default)]
struct Screen {
    printed_rows: usize,
    /// The worst warning of each checker and rule in the runs so far. They are printed only if all runs pass.
    notes: Vec<Note>,
    /// The most serious of these that proves a mistake. The last line names it.
    reservation: Option<Reservation>,
    /// Whether hardly any operation has succeeded in one of the runs with partitions.
    has_sliver_with_faults: bool,
    /// The counts if the same has happened without faults. The last line names them.
    sliver_without_faults: Option<Sliver>,
    /// The paths for the one report that is then named: that of the run with the reservation, or else of the first run
    /// with a warning, or else of the last run.
    files: String,
    /// The command that repeats the challenge.
    command: String,
    /// The line before the verdict, if the user gave no program.
    built_in: String,
}

impl Screen {
    fn print(&mut self, text: &str) -> Result<(), String> {
        self.printed_rows += rows(text, width().into());
        print(text)
    }

    /// Prints one line for a run that passes, and the diagnostic and the verdict for one that does not.
    fn report(&mut self, part: &Challenge, schedule: &str, tested: &Tested) -> Result<End, String> {
        let report = tested.report("", Some(part));
        let lead = report.lead();
        let files = test::report_line(tested, Some(part));

        if lead.validity == Validity::Valid {
            let sliver = report.sliver();
            let count = sliver.map_or_default(|sliver| format!(", but {sliver}"));
            self.print(&format!("With {schedule}: ok, {}{count}\n", part.figures(&report)))?;
            if schedule == NO_FAULTS.name {
                self.sliver_without_faults = sliver;
            } else {
                self.has_sliver_with_faults |= sliver.is_some();
            }

            let reservation = report.reservation();
            let severity = |reservation: &Option<Reservation>| reservation.as_ref().map(|worst| worst.severity);
            if self.notes.is_empty() || severity(&reservation) > severity(&self.reservation) {
                self.reservation = reservation;
                self.files = files;
            }
            for diagnostic in report.judgement.findings.iter().filter(|diagnostic| !diagnostic.follows) {
                self.add_note(&report, diagnostic);
            }
            return Ok(End::Valid);
        }

        self.print(&format!("With {schedule}:\n\n"))?;
        let more = match lead.others.len() {
            0 => String::new(),
            count => format!(", with {}", plural(count, "more finding")),
        };
        let repeat = format!("To reproduce: {}\n", self.command);
        let end = format!("{}{more}\n\n{}{}\n{repeat}", files.trim_end(), self.built_in, lead.verdict);

        let width = usize::from(width());
        let height = MAX_ROWS.saturating_sub(self.printed_rows + rows(&end, width));
        self.print(&format!("{}\n{end}", brief(&report, &lead, width, height).join("\n")))?;
        Ok(lead.validity.into())
    }

    fn add_note(&mut self, report: &Report<'_>, diagnostic: &Diagnostic) {
        let text = match diagnostic.validity {
            Validity::Valid if diagnostic.is_warning => format!("Warning: {}", printable(&diagnostic.scoped())),
            Validity::Valid => return,
            Validity::Unknown | Validity::Invalid => Challenge::lab_only_line(diagnostic),
        };

        let Diagnostic { checker, rule, .. } = *diagnostic;
        let severity = Reservation::of(diagnostic).map(|reservation| reservation.severity);
        let is_alike = |note: &Note| note.checker == checker && note.rule == rule;
        if self.notes.iter().any(|note| is_alike(note) && note.severity >= severity) {
            return;
        }

        let width = usize::from(width());
        let mut lines = wrap(&text, width);
        if severity.is_some() {
            lines.extend(explanation(report, diagnostic, width));
        }
        self.notes.retain(|note| !is_alike(note));
        self.notes.push(Note { checker, rule, severity, lines });
    }
}

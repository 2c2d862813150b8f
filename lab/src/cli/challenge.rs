//! `rumormill-lab challenge`.

use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};

use clap::Args;

use super::candidate::{Selection, first};
use super::output::{print, rows, width};
use super::test::{self, Tested};
use super::{End, fresh_seed, interrupt, parse, this_command_with};
use crate::bench::Bench;
use crate::check::{cannot_pass, is_overwhelmed};
use crate::fault::parse_schedule;
use crate::judge::has_failed;
use crate::judgement::Validity;
use crate::process::Go;
use crate::report::text::{plural, printable, wrap};
use crate::report::{BUILT_IN, CHALLENGES, Challenge, brief};
use crate::settings::{MAELSTROM_RECOVERY_US, Micros, SECOND, Settings, Topology};
use crate::trace::Misdeed;

/// Maelstrom can produce each of these schedules. The last two end with the load, so that no later request prompts a
/// node to retry.
const SCHEDULES: [(&str, &str); 3] = [
    ("a long partition", "0 partition majority\n19 heal"),
    ("a ring", "0 partition majorities-ring\n9 heal\n11 partition majorities-ring"),
    ("n0 isolated", "0 partition one n0\n7 heal\n10 partition one n0"),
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
    let (seed, stop) = (options.seed.unwrap_or_else(fresh_seed), interrupt::listen()?);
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
    let notes = screen.notes.iter().flat_map(|(_, note)| wrap(note, width().into()));
    let notes: String = notes.map(|line| line + "\n").collect();
    print(&format!("\n{notes}{}\n{}Gossip Glomers {id}: passed\n", screen.files, screen.built_in)).map(|()| End::Valid)
}

/// Runs one official command under each schedule, up to the first failure.
fn run_part(
    options: &Options,
    part: &Challenge,
    seed: u64,
    stop: &AtomicUsize,
    screen: &mut Screen,
) -> Result<End, String> {
    let mut test: test::Options = parse(&part.options().split(' ').map(OsString::from).collect::<Vec<_>>())?;
    (test.run.results, test.run.topology, test.run.seed) = (options.results.clone(), options.topology, options.seed);
    test.log_stderr = options.log_stderr;
    let (run, bin) = (&test.run, options.bin.as_deref());
    let (candidate, settings) =
        first(&Selection { run, bin, bin_for: &[], interval: None, args: &options.args }, run.settings()?)?;
    screen.print(&format!("Challenge {}, seed {seed}: {}\n", part.id(), part.options()))?;
    // Under a partition, a missing handler looks like a node that waits for its peers. A large challenge has already
    // had a run without faults.
    if part.is_partitioned
        && part.is_small()
        && bin.is_some()
        && let Some(tested) = test::trial(&test, &Settings { seed, ..settings.clone() }, &candidate, stop)?
    {
        test::save(&tested, run, Some(part))?;
        return screen.report(part, "no faults", &tested);
    }
    // The schedule of a run that has failed early, so that the others need not finish.
    let decided = OnceLock::new();
    let run_one = |schedule: &'static str| {
        let mut settings =
            Settings { seed, falls_silent: false, recovery_us: MAELSTROM_RECOVERY_US, ..settings.clone() };
        if part.is_partitioned {
            settings.faults.schedule = parse_schedule(schedule, settings.nodes).map_err(|error| error.to_string())?;
        }
        let mut bench = Bench::new(settings);
        bench.stop_when(cannot_pass, 0);
        bench.stop_when(has_failed, CHECK_INTERVAL_US);
        bench.stop_when(is_overwhelmed, CHECK_INTERVAL_US);
        if part.only_needs_convergence() {
            bench.end_when_converged();
        }
        let go = || if decided.get().is_some() { Go::ToTheEnd } else { Go::after(stop.load(Ordering::Relaxed)) };
        let tested = test::test_while(&test, bench, candidate.clone(), &go)?;
        let report = tested.report("", Some(part));
        let has_ended_early =
            report.trace.is_cut_short || report.trace.complaints.iter().any(|seen| seen.what == Misdeed::Exit);
        if has_ended_early && !part.is_only_slow(&report) {
            decided.get_or_init(|| schedule);
        }
        Ok::<_, String>(tested)
    };
    let schedules = if part.is_partitioned { &SCHEDULES[..] } else { &[("no faults", "")] };
    // Heavier runs would slow each other down.
    for batch in schedules.chunks(if part.is_small() && !options.log_stderr { schedules.len() } else { 1 }) {
        let runs: Vec<_> = std::thread::scope(|scope| {
            let threads: Vec<_> = batch.iter().map(|(_, schedule)| scope.spawn(|| run_one(schedule))).collect();
            threads.into_iter().map(std::thread::ScopedJoinHandle::join).collect()
        });
        let (mut end, decided) = (End::Valid, decided.get().copied());
        for (tested, (name, schedule)) in runs.into_iter().zip(batch) {
            let mut tested = tested.unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
            if end != End::Valid || decided.is_some_and(|decided| decided != *schedule) {
                // Nothing refers to this run, and a folder that remains is harmless.
                let _ = std::fs::remove_dir_all(&tested.folder);
                continue;
            }
            // The other runs may have caused a timeout, so the run that decides is repeated alone.
            let report = tested.report("", Some(part));
            if batch.len() > 1
                && !part.only_needs_convergence()
                && part.failure(&report).is_some()
                && part.is_only_slow(&report)
            {
                tested = run_one(schedule)?;
            }
            if stop.load(Ordering::Relaxed) > 0 {
                return Err("interrupted before the challenge had a verdict".to_owned());
            }
            test::save(&tested, run, Some(part))?;
            end = screen.report(part, name, &tested)?;
        }
        if end != End::Valid {
            return Ok(end);
        }
    }
    Ok(End::Valid)
}

/// The output of a challenge.
#[derive(Default)]
struct Screen {
    printed_rows: usize,
    /// The first warning of each checker and rule in the runs so far. They are printed only if all runs pass.
    notes: Vec<((&'static str, &'static str), String)>,
    /// The paths for the one report that is then named: that of the first run with a warning, or of the last run.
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
        let (report, width) = (tested.report("", Some(part)), usize::from(width()));
        let (lead, files) = (report.lead(), test::report_line(tested, Some(part)));
        if End::from(lead.validity) == End::Valid {
            self.print(&format!("With {schedule}: ok, {}\n", part.figures(&report)))?;
            if self.notes.is_empty() {
                self.files = files;
            }
            for found in report.diagnostics.iter().filter(|found| !found.follows) {
                let note = match found.validity {
                    Validity::Valid if found.is_warning => format!("Warning: {}", printable(&found.scoped())),
                    Validity::Valid => continue,
                    Validity::Unknown | Validity::Invalid => Challenge::lab_only_line(&found.finding()),
                };
                if self.notes.iter().all(|(kind, _)| *kind != (found.checker, found.rule)) {
                    self.notes.push(((found.checker, found.rule), note));
                }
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
        let height = MAX_ROWS.saturating_sub(self.printed_rows + rows(&end, width));
        self.print(&format!("{}\n{end}", brief(&report, &lead, width, height).join("\n")))?;
        Ok(lead.validity.into())
    }
}

//! `rumormill-lab challenge`.

use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};

use clap::Args;

use super::candidate::{Selection, first};
use super::output::{link_latest, print, width};
use super::test::{self, Tested};
use super::{End, fresh_seed, interrupt, parse, replay};
use crate::bench::Bench;
use crate::check::cannot_pass;
use crate::fault::parse_schedule;
use crate::report::text::{printable, wrap};
use crate::report::{CHALLENGES, Challenge};
use crate::settings::{MAELSTROM_RECOVERY_US, Settings, Topology};

/// Maelstrom can produce each of these schedules. The last two end with the load, so that no later request prompts a
/// node to retry.
const SCHEDULES: [(&str, &str); 3] = [
    ("a long partition", "0 partition majority\n19 heal"),
    ("a ring", "0 partition majorities-ring\n9 heal\n11 partition majorities-ring"),
    ("n0 isolated", "0 partition one n0\n7 heal\n10 partition one n0"),
];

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
    for part in CHALLENGES.iter().filter(|part| part.id() == id) {
        let end = run_part(options, part, seed, &stop)?;
        if end != End::Valid {
            return Ok(end);
        }
    }
    print(&format!("\nGossip Glomers {id}: passed\n")).map(|()| End::Valid)
}

/// Runs one official command under each schedule, up to the first failure.
fn run_part(options: &Options, part: &Challenge, seed: u64, stop: &AtomicUsize) -> Result<End, String> {
    let mut test: test::Options = parse(&part.options().split(' ').map(OsString::from).collect::<Vec<_>>())?;
    (test.run.results, test.run.topology, test.run.seed) = (options.results.clone(), options.topology, options.seed);
    let (run, bin) = (&test.run, options.bin.as_deref());
    let (candidate, settings) =
        first(&Selection { run, bin, bin_for: &[], interval: None, args: &options.args }, run.settings()?)?;
    print(&format!("Challenge {}, seed {seed}: {}\n", part.id(), part.options()))?;
    // Under a partition, a missing handler looks like a node that waits for its peers. A large challenge has already
    // had a run without faults.
    if part.is_partitioned
        && part.is_small()
        && bin.is_some()
        && let Some(tested) = test::trial(&test, &Settings { seed, ..settings.clone() }, &candidate, stop)?
    {
        return report(part, "no faults", &tested, &test::show(&tested, run)?);
    }
    let run_one = |schedule: &str| {
        let mut settings =
            Settings { seed, falls_silent: false, recovery_us: MAELSTROM_RECOVERY_US, ..settings.clone() };
        if part.is_partitioned {
            settings.faults.schedule = parse_schedule(schedule, settings.nodes).map_err(|error| error.to_string())?;
        }
        let mut bench = Bench::new(settings);
        bench.stop_when(cannot_pass);
        if part.only_needs_convergence() {
            bench.end_when_converged();
        }
        test::test(&test, bench, candidate.clone(), stop)
    };
    let schedules = if part.is_partitioned { &SCHEDULES[..] } else { &[("no faults", "")] };
    // Heavier runs would slow each other down.
    for batch in schedules.chunks(if part.is_small() { schedules.len() } else { 1 }) {
        let runs: Vec<_> = std::thread::scope(|scope| {
            let threads: Vec<_> = batch.iter().map(|(_, schedule)| scope.spawn(|| run_one(schedule))).collect();
            threads.into_iter().map(std::thread::ScopedJoinHandle::join).collect()
        });
        let mut results = Vec::new();
        for (tested, (_, schedule)) in runs.into_iter().zip(batch) {
            let mut tested = tested.unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
            let fails = |tested: &Tested| part.failure(&tested.run("")).is_some();
            // The other runs may have caused a timeout, so the run that decides is repeated alone.
            let decides = fails(&tested) && !results.iter().any(|(_, earlier)| fails(earlier));
            if decides && batch.len() > 1 && !part.only_needs_convergence() && part.is_only_slow(&tested.run("")) {
                tested = run_one(schedule)?;
            }
            if stop.load(Ordering::Relaxed) > 0 {
                return Err("interrupted before the challenge had a verdict".to_owned());
            }
            results.push((test::show(&tested, run)?, tested));
        }
        for ((name, _), (screen, tested)) in batch.iter().zip(results) {
            link_latest(&run.results, &tested.folder);
            let end = report(part, name, &tested, &screen)?;
            if end != End::Valid {
                return Ok(end);
            }
        }
    }
    Ok(End::Valid)
}

/// Prints the whole `screen` of a run that fails the challenge, and only the warnings of one that does not.
fn report(part: &Challenge, schedule: &str, tested: &Tested, screen: &str) -> Result<End, String> {
    let run = tested.run("");
    let notes = Challenge::lab_only(&run) + &test::report_line(tested);
    if let Some((validity, verdict)) = part.failure(&run) {
        let (id, repeat) = (part.id(), replay::hint("test", &tested.folder));
        print(&format!("With {schedule}:\n\n{screen}{notes}\nGossip Glomers {id}: {verdict}\n{repeat}"))?;
        return Ok(validity.into());
    }
    print(&format!("With {schedule}: ok, {}\n", part.figures(&run)))?;
    let warnings = run.judgement.findings.iter().filter(|finding| finding.only_warns());
    let warnings = warnings.flat_map(|found| {
        wrap(&format!("Warning: {} {}", printable(&found.message), found.scope()), usize::from(width()) - 2)
    });
    warnings.chain(notes.lines().map(str::to_owned)).try_for_each(|line| print(&format!("  {line}\n")))?;
    Ok(End::Valid)
}

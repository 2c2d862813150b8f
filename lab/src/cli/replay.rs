//! `--replay`: reads the options and events of a recorded run, and writes the recording of every run.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::Args;

use super::options::command_options;
use super::{maelstrom, quoted};
use crate::history::History;
use crate::recording::{self, Event, Program, Recording, Request};
use crate::settings::Settings;
use crate::shrink::Case;
use crate::trace::Trace;

/// The options that `test` and `sim` share.
#[derive(Clone, Debug, Args)]
pub(super) struct ReplayOptions {
    /// Replay a recorded run from its results folder or its events.txt, with the same requests, faults, times and
    /// settings. Options on the command line override the recorded ones
    #[arg(long, value_name = "FOLDER|FILE", conflicts_with_all = ["nemesis", "schedule"], help_heading = "Results")]
    pub replay: Option<PathBuf>,

    /// If a run fails, search for the fewest events and nodes that fail in the same way, for at most this many seconds,
    /// 1 to 86400 [default: 55]
    #[arg(long, value_name = "SECONDS", num_args = 0..=1, require_equals = true, default_missing_value = "55",
        value_parser = clap::value_parser!(u64).range(1..=86_400), help_heading = "Results")]
    pub shrink: Option<u64>,
}

/// Reads the recording that `--replay` names, if any.
pub(super) fn read(options: &ReplayOptions) -> Result<Option<Recording>, String> {
    let Some(path) = &options.replay else { return Ok(None) };
    let file = if path.is_dir() { path.join(recording::FILE) } else { path.clone() };
    let failed = |why: String| format!("--replay {}: {why}", file.display());
    let text = crate::saved::read(&file).map_err(failed)?;
    Recording::parse(&text).map(Some).map_err(failed)
}

/// Parses a command's options as if the recorded ones preceded those on the command line. `program` supplies the
/// options that select the program.
pub(super) fn with_recorded<T: Args>(recording: &Recording, program: &Program) -> Result<T, String> {
    // Skip the program name and the subcommand.
    let (given, _) = maelstrom::translate(super::host::args_os().collect())?;
    merged(recording, program, given.get(2..).unwrap_or_default())
}

fn merged<T: Args>(recording: &Recording, program: &Program, given: &[OsString]) -> Result<T, String> {
    let split = given.iter().position(|word| word == "--");
    let (given, args) = given.split_at(split.unwrap_or(given.len()));

    let mut words: Vec<OsString> = vec!["rumormill-lab".into()];
    words.extend(recording.options.split_whitespace().map(OsString::from));
    let mut add = |name: &str, value: &str| words.extend([name.into(), value.into()]);
    if let Some(bin) = &program.bin {
        add("--bin", bin);
    }
    if let Some(ms) = program.interval {
        add("--interval", &ms.to_string());
    }
    for text in &program.bin_for {
        add("--bin-for", text);
    }
    for text in &program.node_for {
        add("--node-for", text);
    }
    for rule in &program.without {
        add("--without", rule);
    }
    if program.compact {
        add("--form", "compact");
    }

    // The given options come last, so they win. Given arguments of the node replace the recorded ones.
    words.extend(given.iter().cloned());
    if args.len() > 1 {
        words.extend(args.iter().cloned());
    } else if !program.args.is_empty() {
        words.push("--".into());
        words.extend(program.args.iter().map(OsString::from));
    }

    let command = T::augment_args(clap::Command::new("rumormill-lab")).args_override_self(true);
    let matches = command.try_get_matches_from(words).map_err(|error| format!("a recorded run: {error}"))?;
    T::from_arg_matches(&matches).map_err(|error| format!("a recorded run: {error}"))
}

/// Applies the events of a recording to the settings. Returns the requests that replace the random ones.
pub(super) fn apply(events: Vec<Event>, settings: &mut Settings) -> Result<Vec<Request>, String> {
    recording::check(&events, settings).map_err(|why| format!("--replay: {why}"))?;
    let (with_faults, requests) = Case::new(settings, events).parts();
    *settings = with_faults;
    Ok(requests)
}

/// Builds the recording of a run.
pub(super) fn record(settings: &Settings, history: &History, trace: &Trace, program: Program) -> Recording {
    let events = recording::events(history, trace);
    // The faults are recorded as events, so the options omit them.
    let plain = Case::new(settings, Vec::new()).settings;
    Recording { options: command_options(&plain), program, events }
}

/// Writes a recording into a results folder.
pub(super) fn write(folder: &Path, recording: &Recording) -> Result<(), String> {
    let file = folder.join(recording::FILE);
    std::fs::write(&file, recording.text()).map_err(|error| format!("{}: {error}", file.display()))
}

/// Describes how to reproduce the run in this folder.
pub(super) fn hint(command: &str, folder: &Path) -> String {
    format!("To reproduce: rumormill-lab {command} --replay {}\n", quoted(&folder.display().to_string()))
}

#[cfg(test)]
mod tests {
    use super::super::options::RunOptions;
    use super::*;
    use crate::settings::{FaultPlan, LatencyDist, NetworkMode, SECOND, Topology, ValueKind, Workload};

    fn json(settings: &Settings) -> String {
        serde_json::to_string_pretty(settings).unwrap()
    }

    #[test]
    fn recorded_options_restore_settings_and_can_be_overridden() {
        let settings = Settings {
            workload: Workload::Kv,
            nodes: 7,
            rate: 33.3,
            time_limit_us: 1_234_567,
            latency_us: 12_345,
            latency_dist: LatencyDist::Exponential,
            network: NetworkMode::Precise,
            concurrency: 9,
            topology: Topology::Tree3,
            availability: Some(0.25),
            storm_above: Some(0),
            bandwidth: Some(2e5),
            mute_late: true,
            values: ValueKind::Mixed,
            ops_until_us: Some(SECOND / 2),
            clocks_us: vec![(1, -61_000_000)],
            has_disks: true,
            disk_us: 40_000,
            recovery_us: 3_000_001,
            timeout_us: 2_500_000,
            write_share: 0.3,
            delete_share: 0.1,
            writers: 3,
            keys: 20,
            seed: 77,
            ignore: vec!["storm".to_owned(), "silence".to_owned()],
            faults: FaultPlan { keep_dead: true, ..FaultPlan::default() },
            ..Settings::default()
        };
        let recording = record(&settings, &History::default(), &Trace::default(), Program::default());
        let parsed = |given: &[&str]| {
            let given: Vec<OsString> = given.iter().map(OsString::from).collect();
            merged::<RunOptions>(&recording, &Program::default(), &given).and_then(|options| options.settings())
        };
        assert_eq!(json(&parsed(&[]).unwrap()), json(&settings));
        let other = Settings { latency_us: 5_000, seed: 1, ..settings };
        assert_eq!(json(&parsed(&["--latency", "5", "--seed=1"]).unwrap()), json(&other));
    }
}

//! The program that `test` runs: the `--bin` program or the built-in node.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use super::executable::find;
use super::node_options;
use super::options::{RunOptions, node_for};
use super::units::node_number;
use crate::process::Program;
use crate::recording;
use crate::report::Tuning;
use crate::settings::{Settings, Workload};

/// The name of the built-in node.
const BUILT_IN: &str = "rumormill";

/// A program under test.
#[derive(Clone)]
pub(super) struct Candidate {
    pub(super) name: String,
    pub(super) program: Program,
    pub(super) tuning: Option<Tuning>,
    /// Whether its nodes must stop sending once they have converged.
    pub(super) falls_silent: bool,
    /// The program's description in a recording.
    pub(super) recorded: recording::Program,
    /// The user's working directory.
    pub(super) origin: PathBuf,
    /// Whether each run gets its own working directory and `TMPDIR`, as overlapping runs must.
    pub(super) has_own_folders: bool,
}

/// The options of `test` that select the program.
pub(super) struct Selection<'a> {
    pub(super) run: &'a RunOptions,
    pub(super) bin: Option<&'a Path>,
    pub(super) bin_for: &'a [String],
    pub(super) interval: Option<u32>,
    pub(super) args: &'a [OsString],
}

/// Returns the `--bin` program or the built-in node, with the settings adjusted for it.
pub(super) fn select(options: &Selection<'_>, mut settings: Settings) -> Result<(Candidate, Settings), String> {
    let mut tuning = None;
    let (mut name, mut program) = match options.bin {
        None if settings.workload == Workload::Kafka => built_in(&settings, options.args)?,
        None => {
            let config = node_options(options.args)?.shared.config();
            settings = options.run.with_node(settings, &config)?;
            tuning = Tuning::of(&config);
            built_in(&settings, options.args)?
        }
        Some(path) => {
            settings = options.run.with_interval(settings, options.interval)?;
            (path.display().to_string(), program(path, options.args.to_vec())?)
        }
    };

    // Some nodes may run other options or another program.
    for (node, args) in node_for(&options.run.node_for, options.args, settings.nodes)? {
        settings = options.run.with_node(settings, &node_options(&args)?.shared.config())?;
        let (_, other) = built_in(&settings, &args)?;
        program.others.push((node, other));
    }
    for text in options.bin_for {
        program.others.extend(parse_bin_for(text, settings.nodes)?);
    }
    for text in options.run.node_for.iter().chain(options.bin_for) {
        name.push_str(&format!(", {text}"));
    }
    if !program.others.is_empty() {
        tuning = None;
    }

    let recorded = recording::Program {
        // The absolute path, so that the recording works from any directory.
        bin: options.bin.map(|_| program.path.display().to_string()),
        interval: options.interval,
        bin_for: options.bin_for.to_vec(),
        node_for: options.run.node_for.clone(),
        without: Vec::new(),
        compact: false,
        args: options.args.iter().map(|arg| arg.to_string_lossy().into_owned()).collect(),
    };

    let origin =
        super::host::current_dir().map_err(|error| format!("the working directory cannot be read: {error}"))?;
    let falls_silent = options.bin.is_none() || options.interval.is_some();
    Ok((Candidate { name, program, tuning, falls_silent, recorded, origin, has_own_folders: false }, settings))
}

/// Returns the name and the program of the node that is built into this executable.
fn built_in(settings: &Settings, args: &[OsString]) -> Result<(String, Program), String> {
    if settings.workload == Workload::Kafka {
        let args = [&["log-node".into()], args].concat();
        return Ok(("the lab's log node".to_owned(), this_program(args)?));
    }

    // Validate the arguments here, so that an error is reported once and not by every process.
    node_options(args)?;

    let given = |name: &str| args.iter().any(|arg| arg.to_string_lossy().starts_with(name));
    let mut all = vec![OsString::from("node")];
    if !given("--workload") && !given("-w") {
        all.extend(["--workload".into(), settings.workload.of_node().name().into()]);
    }
    if settings.nodes > 256 && !given("--max-nodes") {
        all.extend(["--max-nodes".into(), settings.nodes.to_string().into()]);
    }
    all.extend(args.iter().cloned());

    let shown: Vec<_> = args.iter().map(|arg| arg.to_string_lossy().into_owned()).collect();
    let name = std::iter::once(BUILT_IN.to_owned()).chain(shown).collect::<Vec<_>>().join(" ");
    Ok((name, this_program(all)?))
}

pub(super) fn this_program(args: Vec<OsString>) -> Result<Program, String> {
    let path = std::env::current_exe().map_err(|error| format!("cannot locate this executable: {error}"))?;
    Ok(Program { path, args, others: Vec::new() })
}

pub(super) fn program(path: &Path, args: Vec<OsString>) -> Result<Program, String> {
    if path.file_stem().is_some_and(|name| name == "go") && args.first().is_some_and(|arg| arg == "run") {
        eprintln!(
            "note: `go run` compiles whenever a node starts, and `init` must be answered within 10 s. Build once \
             with go build -o node . and use --bin ./node"
        );
    }
    Ok(Program { path: find(path)?, args, others: Vec::new() })
}

/// Parses `--bin-for` for a cluster of `nodes` nodes.
fn parse_bin_for(text: &str, nodes: usize) -> Result<Vec<(usize, Program)>, String> {
    let wrong = || {
        let last = nodes - 1;
        format!("--bin-for must be nodes from n0 to n{last}, \"=\" and a command, such as n0,n{last}=PATH, not {text}")
    };
    let (names, command) = text.split_once('=').ok_or_else(wrong)?;
    let mut words = command.split_whitespace();
    let path = words.next().ok_or_else(wrong)?;
    let program = program(Path::new(path), words.map(OsString::from).collect())?;

    names
        .split(',')
        .map(|name| Some((node_number(name, nodes)?, program.clone())))
        .collect::<Option<_>>()
        .ok_or_else(wrong)
}

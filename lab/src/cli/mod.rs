//! The command line.

mod about;
mod answer;
mod candidate;
mod challenge;
mod check;
mod coverage;
mod executable;
mod experiment;
mod explore;
#[cfg_attr(test, path = "tests/host.rs")]
mod host;
mod interrupt;
mod log_node;
mod maelstrom;
mod new;
mod options;
mod output;
mod overlap;
mod pool;
mod replay;
mod shrink;
mod sim;
mod summary;
mod sweep;
mod test;
#[cfg(test)]
mod tests;
mod units;
mod window;

use std::ffi::OsString;
use std::hash::{BuildHasher as _, RandomState};
use std::process::ExitCode;

use clap::error::{ContextKind, ErrorKind};
use clap::parser::ValueSource;
use clap::{Args, Command, CommandFactory as _, Parser, Subcommand};

const ABOUT: &str = "\
A test bench for gossip nodes: real processes or simulated ones, faults, checkers, plots.

To start with a node of your own:
  cargo install --locked --path lab                # in a clone
  rumormill-lab new python my-node                 # or go, rust, javascript, java
  rumormill-lab challenge 1 --bin my-node/node.py";

#[derive(Debug, Parser)]
#[command(name = "rumormill-lab", version, about = ABOUT, max_term_width = 110)]
struct Lab {
    #[command(subcommand)]
    command: Subcommands,
}

#[derive(Debug, Subcommand)]
enum Subcommands {
    /// Generates a starter node and prints how to test it
    New(new::Options),
    /// Runs a Gossip Glomers challenge with its official options, under several partitions if it has any
    ///
    /// Maelstrom's rules and the challenge's limits decide, unless the nodes flood the lab. Exit status: 0 passed,
    /// 1 not passed, 2 could not judge.
    Challenge(challenge::Options),
    /// Plays the sample conversations of an exercise page, each with a fresh process
    ///
    /// The expected lines must appear in order, and are compared as JSON. A crash or a "not supported" error on a later
    /// request also fails a case. Exit status: 0 passed, 1 not passed, 2 could not judge.
    Check(check::Options),
    /// Tests real node processes in real time: any program that speaks the Maelstrom protocol on stdin and stdout
    ///
    /// Exit status: 0 valid, 1 invalid, 2 could not judge. The options have the same names as in Maelstrom.
    #[command(args_override_self = true)]
    Test(test::Options),
    /// Answers a question about the built-in node, or yours, in a few lines, and writes a report with a plot
    ///
    /// Exit status: 0 the node meets the experiment's limit, 1 it does not, 2 could not measure.
    Experiment(experiment::Options),
    /// Tests the built-in node in virtual time: thousands of runs, each reproducible from its seed
    ///
    /// Exit status: 0 all valid, 1 some invalid, 2 could not judge.
    Sim(sim::Options),
    /// Compares fanouts, intervals and strategies of the built-in node in virtual time: convergence time, messages per
    /// operation and stale reads
    ///
    /// Defaults: 25 nodes, 100 operations per second, 100 ms between nodes, 20 s, each setting with and without
    /// partitions. Exit status: 0 all runs valid, 1 some invalid, 2 could not judge.
    Sweep(Box<sweep::Options>),
    /// Runs `experiment coverage` with your own sizes and fanouts: how one value spreads through large simulated
    /// clusters, beside the theory of rumor mongering
    ///
    /// The default of 100 and 1,000 nodes takes a minute. 100,000 nodes with --push-only take 10 s and 6 GB of memory
    /// per value. Exit status: 0 the result matches the theory and every value reached every node, 1 otherwise, 2 could
    /// not measure.
    Coverage(coverage::Options),
    /// Exhaustively explores every order of messages, timers, writes and faults for two to four built-in nodes
    ///
    /// Defaults: three nodes, two writes to the set, one crash, six steps. Exit status: 0 no violation, 1 a violation
    /// was found and its trail is printed, 2 could not search.
    Explore(Box<explore::Options>),
    /// Prints a shell completion script
    Completion {
        /// The shell
        shell: clap_complete::Shell,
    },
    /// Runs one node for `-w kafka` on stdin and stdout
    #[command(hide = true)]
    LogNode(log_node::Options),
    /// Runs one built-in node on stdin and stdout, as `rumormill` does
    Node(Box<rumormill::options::Options>),
}

/// The outcome of a command, which determines the exit status.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum End {
    Valid,
    Unknown,
    Invalid,
}

impl From<End> for ExitCode {
    fn from(end: End) -> Self {
        match end {
            End::Valid => Self::SUCCESS,
            End::Invalid => Self::from(1),
            End::Unknown => Self::from(2),
        }
    }
}

impl From<crate::judgement::Validity> for End {
    fn from(validity: crate::judgement::Validity) -> Self {
        match validity {
            crate::judgement::Validity::Valid => Self::Valid,
            crate::judgement::Validity::Unknown => Self::Unknown,
            crate::judgement::Validity::Invalid => Self::Invalid,
        }
    }
}

/// The entry point of `rumormill-lab`.
pub fn main() -> ExitCode {
    match run() {
        Ok(status) => status,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::from(2)
        }
    }
}

fn run() -> Result<ExitCode, String> {
    let (words, notes) = maelstrom::translate(host::args_os().collect())?;
    for note in notes {
        eprintln!("note: {note}");
    }

    let lab = match Lab::try_parse_from(&words) {
        Ok(lab) => lab,
        Err(error) => match bare_argument(&error, &words) {
            Some(explanation) => return Err(explanation),
            None => error.exit(),
        },
    };

    let done = match lab.command {
        Subcommands::Check(options) => check::run(&options),
        Subcommands::Challenge(options) => challenge::run(&options),
        Subcommands::Experiment(options) => experiment::run(&options),
        Subcommands::Test(options) => test::run(&options),
        Subcommands::Sim(options) => sim::run(&options),
        Subcommands::Sweep(options) => sweep::run(&options),
        Subcommands::Coverage(options) => coverage::run(&options),
        Subcommands::Explore(options) => explore::run(&options),
        Subcommands::New(options) => new::run(&options),
        Subcommands::Completion { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Lab::command(), "rumormill-lab", &mut script);
            output::print(&String::from_utf8_lossy(&script)).map(|()| End::Valid)
        }
        Subcommands::LogNode(options) => log_node::run(&options),
        Subcommands::Node(options) => return Ok(rumormill::main(&options)),
    };
    done.map(ExitCode::from)
}

/// Explains a word that is not an option, which Maelstrom would pass to the node.
fn bare_argument(error: &clap::Error, words: &[OsString]) -> Option<String> {
    let word = error.get(ContextKind::InvalidArg)?.to_string();
    let takes_arguments = error.get(ContextKind::Usage)?.to_string().contains("[-- ");
    if error.kind() != ErrorKind::UnknownArgument || !takes_arguments || word.starts_with('-') {
        return None;
    }

    let has_bin = words.iter().any(|word| word == "--bin" || word.to_string_lossy().starts_with("--bin="));
    let takes_bin =
        words.get(1).is_some_and(|name| ["challenge", "check", "experiment", "test"].iter().any(|known| name == known));
    let word = quoted(&word);

    let mut advice = String::new();
    if words.get(1).is_some_and(|name| name == "check") {
        advice += " `check` takes one page, so run it once for each.";
    }
    if takes_bin && !has_bin {
        advice += &format!(" If it is your node, write --bin {word}.");
    }
    Some(format!("unexpected argument {word}.{advice} If it is an argument for the node, put it last, after \"--\""))
}

/// Parses the options of another subcommand, in order to share its defaults and checks.
fn parse<T: Args>(words: &[OsString]) -> Result<T, String> {
    let matches = T::augment_args(Command::new("rumormill-lab").no_binary_name(true)).try_get_matches_from(words);
    matches.and_then(|matches| T::from_arg_matches(&matches)).map_err(|error| error.to_string())
}

/// A random seed that is short enough to type.
fn fresh_seed() -> u64 {
    RandomState::new().hash_one(()) % 1_000_000_000
}

/// Parses the options of the built-in node, which follow `--`.
fn node_options(args: &[OsString]) -> Result<rumormill::options::Options, String> {
    let name = OsString::from("rumormill-lab [OPTIONS] --");
    rumormill::options::Options::try_parse_from(std::iter::once(name).chain(args.iter().cloned()))
        .map_err(|error| format!("invalid options for the built-in node after `--`: {error}"))
}

/// The first of these long options that the arguments give the built-in node, in any spelling.
fn first_given<'a>(args: &[OsString], names: &[&'a str]) -> Option<&'a str> {
    let matches = rumormill::options::Options::command().no_binary_name(true).try_get_matches_from(args).ok()?;
    let is_given = |name: &&str| matches.value_source(&name.replace('-', "_")) == Some(ValueSource::CommandLine);
    names.iter().copied().find(is_given)
}

/// The current command line, quoted so that it can be rerun.
fn this_command() -> String {
    this_command_with(None)
}

/// Like [`this_command`], with the seed that the lab has drawn if the user gave none.
fn this_command_with(drawn_seed: Option<u64>) -> String {
    let mut words: Vec<String> = host::args_os().skip(1).map(|word| quoted(&word.to_string_lossy())).collect();
    if let Some(seed) = drawn_seed {
        let end_of_options = words.iter().position(|word| word == "--").unwrap_or(words.len());
        words.insert(end_of_options, format!("--seed {seed}"));
    }
    format!("rumormill-lab {}", words.join(" "))
}

/// Quotes a word for a shell.
fn quoted(word: &str) -> String {
    // Only a NUL cannot be quoted, and no path or argument has one.
    shlex::try_quote(word).unwrap_or_default().into_owned()
}

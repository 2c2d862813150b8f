//! The command line.

mod about;
mod candidate;
mod coverage;
mod executable;
mod experiment;
mod explore;
mod interrupt;
mod log_node;
mod new;
mod options;
mod output;
mod replay;
mod shrink;
mod sim;
mod summary;
mod sweep;
mod test;
mod units;
mod window;

use std::ffi::OsString;
use std::process::ExitCode;

use clap::{CommandFactory as _, Parser, Subcommand};

/// A test bench for gossip nodes: real processes or simulated ones, faults, checkers, plots. Nothing else needs to be
/// installed.
#[derive(Debug, Parser)]
#[command(name = "rumormill-lab", version, max_term_width = 110)]
struct Lab {
    #[command(subcommand)]
    command: Subcommands,
}

#[derive(Debug, Subcommand)]
enum Subcommands {
    /// Answers a question about the built-in node in a few lines, and writes a report with a plot
    ///
    /// Exit status: 0 the node meets the experiment's limit, 1 it does not, 2 could not measure.
    Experiment(experiment::Options),
    /// Tests real node processes in real time: any program that speaks the Maelstrom protocol on stdin and stdout
    ///
    /// Exit status: 0 valid, 1 invalid, 2 could not judge. The options have the same names as in Maelstrom.
    Test(test::Options),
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
    /// Measures how one value spreads through large simulated clusters, and compares the result with the theory of
    /// rumor mongering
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
    /// Generates a starter node and prints how to test it
    New(new::Options),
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
#[must_use]
pub fn main() -> ExitCode {
    let done = match Lab::parse().command {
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
        Subcommands::Node(options) => return rumormill::main(&options),
    };
    match done {
        Ok(end) => end.into(),
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::from(2)
        }
    }
}

/// Parses the options of the built-in node, which follow `--`.
fn node_options(args: &[OsString]) -> Result<rumormill::options::Options, String> {
    let name = OsString::from("rumormill-lab [OPTIONS] --");
    rumormill::options::Options::try_parse_from(std::iter::once(name).chain(args.iter().cloned()))
        .map_err(|error| format!("invalid options for the built-in node after `--`: {error}"))
}

/// The current command line, quoted so that it can be rerun.
fn this_command() -> String {
    let words = std::env::args().skip(1).map(|word| quoted(&word));
    std::iter::once("rumormill-lab".to_owned()).chain(words).collect::<Vec<_>>().join(" ")
}

/// Quotes a word for a shell.
fn quoted(word: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "-_./=:,@%+".contains(c);
    let is_plain = !word.is_empty() && word.chars().all(plain);
    if is_plain { word.to_owned() } else { format!("'{}'", word.replace('\'', "'\\''")) }
}

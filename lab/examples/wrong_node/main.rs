//! A node with one deliberate defect, for testing that the lab detects it.
//!
//! ```text
//! cargo run --example wrong_node -- --list
//! rumormill-lab test --workload broadcast --bin target/debug/examples/wrong_node -- --defect phantom-value
//! ```
//!
//! [`node::WrongNode`] is a state machine without I/O or a clock, so a simulator can drive it too.

mod defects;
mod disk;
mod flood;
mod naive;
mod node;

use std::fs::{self, OpenOptions};
use std::io::{self, BufRead as _, Write as _};
use std::path::Path;
use std::process::ExitCode;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::thread;
use std::time::{Duration, Instant as Clock, SystemTime, UNIX_EPOCH};

use clap::Parser;
use rumormill_core::{Instant, Now};

use self::defects::Defect;
use self::node::{Output, WrongNode};

/// A gossip node that is correct except for one defect.
#[derive(Parser)]
struct Options {
    /// The defect to inject
    #[arg(long, required_unless_present = "list")]
    defect: Option<Defect>,

    /// The defect's period or threshold, as its description says [default: depends on the defect]
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    every: Option<u64>,

    /// What a bare read means: broadcast, g-set, g-counter, pn-counter, kv [default: depends on the defect]
    #[arg(long)]
    workload: Option<String>,

    /// Print all defects, tab-separated: name, workload, the checker that should detect it, and description
    #[arg(long)]
    list: bool,
}

fn main() -> ExitCode {
    let options = Options::parse();
    let Options { defect: Some(defect), list: false, .. } = options else {
        print!("{}", defects::list());
        return ExitCode::SUCCESS;
    };

    let facts = defect.facts();
    let workload = options.workload.as_deref().unwrap_or(facts.workload);
    let started = Clock::now();
    let incarnation = now(started).wall_us.unwrap_or_default() / 1_000;
    let file = std::env::var_os("RUMORMILL_DATA_DIR").map(|folder| Path::new(&folder).join("kept"));
    let kept = file.as_ref().and_then(|file| fs::read(file).ok()).unwrap_or_default();
    let Some(node) = WrongNode::new(defect, options.every.unwrap_or(facts.every), workload, incarnation, kept) else {
        eprintln!("error: unknown workload '{workload}'");
        return ExitCode::from(2);
    };

    // The process exits quietly if stdout is closed.
    run(node, &spawn_reader(), file.as_deref(), started).unwrap_or(ExitCode::SUCCESS)
}

/// Drives the node until the end of input, or until it exits.
fn run(mut node: WrongNode, lines: &Receiver<String>, file: Option<&Path>, started: Clock) -> io::Result<ExitCode> {
    let mut stdout = io::stdout().lock();
    loop {
        while let Some(output) = node.poll_output() {
            match output {
                Output::Line(line) => writeln!(stdout, "{line}")?,
                Output::Keep(batch) => {
                    if let Some(file) = file {
                        OpenOptions::new().create(true).append(true).open(file)?.write_all(&batch)?;
                    }
                }
                Output::Exit(status) => return Ok(ExitCode::from(status)),
            }
        }
        stdout.flush()?;

        match next(lines, node.poll_timeout(), now(started)) {
            Ok(line) => node.handle_line(now(started), &line),
            Err(RecvTimeoutError::Timeout) => node.handle_timeout(now(started)),
            Err(RecvTimeoutError::Disconnected) => return Ok(ExitCode::SUCCESS),
        }
    }
}

/// Waits for the next line, or until a timer is due.
fn next(lines: &Receiver<String>, due: Option<Instant>, now: Now) -> Result<String, RecvTimeoutError> {
    match due {
        Some(due) => lines.recv_timeout(Duration::from_micros(due.as_micros().saturating_sub(now.at.as_micros()))),
        None => lines.recv().map_err(|_| RecvTimeoutError::Disconnected),
    }
}

/// Reads the lines of stdin on a separate thread.
fn spawn_reader() -> Receiver<String> {
    let (sender, receiver) = channel();
    thread::spawn(move || {
        for line in io::stdin().lock().lines().map_while(Result::ok) {
            if sender.send(line).is_err() {
                return;
            }
        }
    });
    receiver
}

fn now(started: Clock) -> Now {
    let wall = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Now { at: Instant::from_micros(started.elapsed().as_micros() as u64), wall_us: Some(wall.as_micros() as u64) }
}

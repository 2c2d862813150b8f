//! Runs the scripts in `core/tests/transcripts`, and compares every message with the recorded ones. After a change of
//! the rules, `UPDATE_EXPECT=1 cargo test --test core transcripts::` rewrites the files.
//!
//! `core/tests/transcripts/README.md` explains the commands and the output. The runs compare exact times, so they are
//! not reseeded.

mod observed;
mod summary;

use std::fs;
use std::path::PathBuf;
use std::rc::Rc;

use rumormill_core::data_type::Application;
use rumormill_core::storage::{Heap, Storage as _, Tiny};
use rumormill_core::{Change, Config, Member, Options, Strategy, Value};
use rumormill_sim::Cluster;

use crate::support::wrapped::Wrapped;
use crate::support::{self, CALM};
use observed::{Line, Observed, SharedLog, Wait};

const SEED: u64 = 1;
/// The longest time that a cluster may take to go quiet.
const QUIET_TIMEOUT_MS: u64 = 300_000;

/// A running script.
struct Script<S: Application> {
    cluster: Cluster<Wrapped<Observed<S>>>,
    log: SharedLog,
    options: Options,
}

impl<S: Application> Script<S> {
    /// Runs the lines after the command `cluster`, and returns them with their output.
    fn run(nodes: usize, options: Options, lines: &[&str]) -> String {
        let cluster = Cluster::vacant((0..nodes).map(|at| format!("n{at}")), CALM, SEED);
        let mut script = Self { cluster, log: SharedLog::default(), options };
        script.cluster.let_members_change();
        for at in 0..nodes {
            script.start(at);
        }
        script.cluster.fall_silent(QUIET_TIMEOUT_MS);
        script.log.borrow_mut().lines.clear();

        let start_us = script.cluster.now_us();
        for line in lines {
            script.log.borrow_mut().lines.push(Line::Text((*line).to_owned()));
            if let Some(command) = line.strip_prefix("> ") {
                script.execute(&Vec::from_iter(command.split_whitespace()));
            }
        }

        // Deliver the messages in flight, so that they do not count as lost.
        let end = script.log.borrow().lines.len();
        script.cluster.run_for_ms(1_000);
        let mut log = script.log.borrow_mut();
        log.lines.truncate(end);

        let mut ids_by_rank = script.cluster.ids().to_vec();
        ids_by_rank.sort();
        log.render(start_us, &ids_by_rank)
    }

    fn execute(&mut self, command: &[&str]) {
        match *command {
            ["broadcast", node, value] => self.update(node, Change::Broadcast(Value::Int(number(value)))),
            ["add", node, delta] => self.update(node, Change::Add(number(delta))),
            ["write", node, key, value] => {
                self.update(node, Change::Write { key: Value::Text(key), value: Value::Int(number(value)) });
            }
            ["leave", node] => self.cluster.with(index(node), |node, now| node.member.leave(now)).unwrap(),
            ["may_overwrite", node, on] => self.wait(node, "may_overwrite", Member::may_overwrite, on),
            ["may_power_down", node, on] => self.wait(node, "may_power_down", Member::may_power_down, on),
            ["crash", node] => self.cluster.crash(index(node)),
            ["start", node] => self.start(index(node)),
            ["partition", ref side @ ..] => self.cluster.partition(&Vec::from_iter(side.iter().map(|id| index(id)))),
            ["cut", one, other] => {
                self.cluster.cuts_mut().add(index(one), index(other));
                self.cluster.cuts_mut().add(index(other), index(one));
            }
            ["link", one, other] => {
                self.cluster.cuts_mut().remove(index(one), index(other));
                self.cluster.cuts_mut().remove(index(other), index(one));
            }
            ["heal"] => self.cluster.heal(),
            ["run"] => _ = self.cluster.fall_silent(QUIET_TIMEOUT_MS),
            ["run", time] => self.cluster.run_for_ms(milliseconds(time)),
            ["skip", time] => {
                let first = self.log.borrow().lines.len();
                self.cluster.run_for_ms(milliseconds(time));
                self.log.borrow_mut().summarize_from(first);
            }
            _ => panic!("unknown command: {}", command.join(" ")),
        }
    }

    fn start(&mut self, at: usize) {
        let mut options = self.options;
        let log = Rc::clone(&self.log);
        self.cluster.start(at, |mut seat| {
            // With fixed storage, only a node that has started many times collects its earlier changes.
            seat.life += 100;
            options.config = seat.config(options.config);
            Observed::new(Member::join_with_options(options, seat.id, seat.ids(), seat.now).unwrap(), log)
        });
    }

    fn update(&mut self, node: &str, change: Change<'_>) {
        self.cluster.with(index(node), |node, now| node.member.update(now, change)).unwrap();
    }

    /// Runs until the wait is over.
    fn wait(&mut self, node: &str, name: &'static str, is_over: observed::IsOver<S>, on: &str) {
        let at = index(node);
        let end_us = self.cluster.now_us() + 1_000 * QUIET_TIMEOUT_MS;
        self.cluster.with(at, |node, _| node.wait = Some(Wait { name, is_over, stay_on: on.to_owned() }));
        while self.cluster.node(at).wait.is_some() {
            self.cluster.step(end_us).expect("the wait should end");
        }
    }
}

fn number(word: &str) -> i64 {
    word.parse().unwrap_or_else(|_| panic!("`{word}` should be an integer"))
}

fn index(id: &str) -> usize {
    number(id.trim_start_matches('n')) as usize
}

fn milliseconds(time: &str) -> u64 {
    match time.strip_suffix("ms") {
        Some(ms) => number(ms) as u64,
        None => 1_000 * number(time.trim_end_matches('s')) as u64,
    }
}

/// Returns the transcript that the script in `text` produces. Lines that start with a space are earlier output.
fn transcribe(text: &str) -> String {
    let lines = Vec::from_iter(text.lines().filter(|line| !line.starts_with(' ')));
    let first = lines.iter().position(|line| line.starts_with('>')).expect("the script should have a command");
    let (head, rest) = lines.split_at(first + 1);
    let [">", "cluster", nodes, ref words @ ..] = Vec::from_iter(lines[first].split_whitespace())[..] else {
        panic!("the first command should be `cluster`");
    };

    let nodes = number(nodes) as usize;
    let mut options = Options::new(Config { max_message_bytes: 2_048, ..Config::default() });
    options.limits = Some(support::limits(nodes));
    match words {
        [] => {}
        ["relay"] => options.config.strategy = Strategy::Relay,
        ["trees"] => options.spanning_trees = true,
        ["devices"] => options.limits = Some(Tiny::LIMITS),
        _ => panic!("unknown options: {words:?}"),
    }

    let run = if words == ["devices"] { Script::<Tiny>::run } else { Script::<Heap>::run };
    let output = run(nodes, options, rest);
    format!("{}\n{output}", head.join("\n"))
}

fn folder() -> PathBuf {
    support::repository().join("core/tests/transcripts")
}

#[test]
fn every_script_produces_its_recorded_messages() {
    let paths = fs::read_dir(folder()).unwrap().map(|entry| entry.unwrap().path());
    let paths = Vec::from_iter(paths.filter(|path| path.extension().is_some_and(|extension| extension == "txt")));
    assert!(!paths.is_empty());

    let mut changed = Vec::new();
    for path in &paths {
        let check = || expect_test::expect_file![path].assert_eq(&transcribe(&fs::read_to_string(path).unwrap()));
        let outcome = std::panic::catch_unwind(check);
        if outcome.is_err() {
            changed.push(path.file_name().unwrap());
        }
    }

    assert!(changed.is_empty(), "{changed:?} differ. Run this test with UPDATE_EXPECT=1, and review the git diff");
}

#[test]
fn the_architecture_page_quotes_the_current_transcripts() {
    let page = fs::read_to_string(support::repository().join("ARCHITECTURE.md")).unwrap();
    let blocks = Vec::from_iter(page.split("```transcript ").skip(1));
    assert!(!blocks.is_empty());
    for block in blocks {
        let (name, rest) = block.split_once('\n').unwrap();
        let (quoted, _) = rest.split_once("```").unwrap();
        let transcript = fs::read_to_string(folder().join(name)).unwrap();
        for part in quoted.split("…\n") {
            assert!(transcript.contains(part), "ARCHITECTURE.md quotes lines that {name} no longer has:\n{part}");
        }
    }
}

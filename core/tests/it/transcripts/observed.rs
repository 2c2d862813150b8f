//! A member that records what it sends and receives.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::rc::Rc;

use rumormill_core::causality::Sum;
use rumormill_core::data_type::Application;
use rumormill_core::{Instant, Member, Now, Rejected, Transmit};
use rumormill_sim::Machine;

use super::summary::summarize;
use crate::support::wrapped::{Wrapped, Wrapper};

pub(super) enum Line {
    /// A line of the script, or the summary of skipped messages.
    Text(String),
    Message {
        at: Instant,
        cause: String,
        json: String,
    },
    Event {
        at: Instant,
        text: String,
    },
}

/// The output of all nodes of a cluster, in order.
#[derive(Default)]
pub(super) struct Log {
    pub(super) lines: Vec<Line>,
    delivered: BTreeSet<String>,
}

pub(super) type SharedLog = Rc<RefCell<Log>>;

impl Log {
    /// Replaces the lines from index `first` on by the number of messages of each cause.
    pub(super) fn summarize_from(&mut self, first: usize) {
        let mut counts = BTreeMap::<String, usize>::new();
        for line in self.lines.drain(first..) {
            if let Line::Message { cause, .. } = line {
                *counts.entry(cause).or_default() += 1;
            }
        }
        let counts = Vec::from_iter(counts.iter().map(|(cause, count)| format!("{count} {cause}")));
        let counts = if counts.is_empty() { "no messages".to_owned() } else { counts.join(", ") };
        self.lines.push(Line::Text(format!("{:10}({counts})", "")));
    }

    /// Formats the lines, with times in seconds since `start_us`.
    pub(super) fn render(&self, start_us: u64, ids_by_rank: &[String]) -> String {
        let seconds = |at: &Instant| (at.as_micros() - start_us) as f64 / 1e6;
        let mut output = String::new();
        for line in &self.lines {
            let text = match line {
                Line::Text(text) => text.clone(),
                Line::Event { at, text } => format!(" {:7.3}  {text}", seconds(at)),
                Line::Message { at, cause, json } => {
                    let message: serde_json::Value = serde_json::from_str(json).unwrap();
                    let [from, to] = ["src", "dest"].map(|key| message[key].as_str().unwrap());
                    let arrow = if self.delivered.contains(json) { "->" } else { "-x" };
                    format!(
                        " {:7.3}  {from} {arrow} {to}  {cause:9}  {}",
                        seconds(at),
                        summarize(&message["body"], ids_by_rank)
                    )
                }
            };
            writeln!(output, "{}", text.trim_end()).unwrap();
        }
        output
    }
}

pub(super) type IsOver<S> = fn(&mut Member<S>, Now, &[&str]) -> bool;

/// A call that the node's program repeats after each input, until it returns true.
pub(super) struct Wait<S: Application> {
    pub(super) name: &'static str,
    pub(super) is_over: IsOver<S>,
    pub(super) stay_on: String,
}

pub(super) struct Observed<S: Application> {
    pub(super) member: Member<S>,
    pub(super) wait: Option<Wait<S>>,
    log: SharedLog,
    /// The state on which the node had converged after the previous input.
    converged_on: Option<Sum>,
    /// Whether the messages of the latest input are being polled.
    is_sending: bool,
}

impl<S: Application> Observed<S> {
    pub(super) fn new(member: Member<S>, log: SharedLog) -> Wrapped<Self> {
        Wrapped(Self { member, wait: None, log, converged_on: None, is_sending: false })
    }

    fn record(&self, now: Now, event: &str) {
        let text = format!("{} {event}", self.member.id(self.member.me()));
        self.log.borrow_mut().lines.push(Line::Event { at: now.at, text });
    }

    /// Does what a program does after an input, before it polls messages.
    fn end_input(&mut self, now: Now) {
        if let Some(wait) = &self.wait {
            let name = wait.name;
            let is_over = (wait.is_over)(&mut self.member, now, &[&wait.stay_on]);
            if is_over {
                self.wait = None;
                self.record(now, &format!("{name} returns true"));
            }
        }

        let converged_on = self.member.is_settled().then(|| self.member.digest());
        if converged_on.is_some() && converged_on != self.converged_on {
            self.record(now, "has converged");
        }
        self.converged_on = converged_on;
    }
}

impl<S: Application> Wrapper for Observed<S> {
    type Inner = Member<S>;

    fn inner(&self) -> &Member<S> {
        &self.member
    }

    fn inner_mut(&mut self) -> &mut Member<S> {
        &mut self.member
    }

    fn handle_line(&mut self, now: Now, line: &[u8]) -> Result<(), Rejected> {
        self.log.borrow_mut().delivered.insert(String::from_utf8_lossy(line).into_owned());
        self.member.handle_line(now, line)
    }

    fn poll_transmit(&mut self, now: Now, line: &mut Vec<u8>) -> Option<Transmit> {
        if !self.is_sending {
            self.end_input(now);
        }

        let cause = self.member.next_cause();
        let sent = Machine::poll_transmit(&mut self.member, now, line);
        self.is_sending = sent.is_some();
        if self.is_sending {
            let cause = cause.expect("only gossip sends messages").name().to_owned();
            let json = String::from_utf8_lossy(line).trim_end().to_owned();
            self.log.borrow_mut().lines.push(Line::Message { at: now.at, cause, json });
        }
        sent
    }
}

//! Runs processes in virtual time, so that a seed determines a run on any machine.
//!
//! The clock stops after each delivery, until the node reports that it has handled the line. `tests/nodes/lockstep.py`
//! adds these reports to a node, which must have no timers.

use std::collections::{HashMap, HashSet, VecDeque};
use std::io;
use std::sync::mpsc::Receiver;

use super::{Line, Output, Processes, Program, StdoutEvent, TICK, run_with};
use crate::bench::{Action, Bench};
use crate::history::History;
use crate::settings::{Micros, Settings};
use crate::trace::Trace;

/// The virtual time from an input to its output, during which other operations can start.
const HANDLER_US: Micros = 200;

/// Like [`super::run`].
pub(crate) fn run(bench: Bench, program: &Program, output: &mut Output<'_>) -> io::Result<(Settings, History, Trace)> {
    run_with(bench, program, output, |processes, bench, lines| Lockstep::default().run(processes, bench, lines))
}

#[derive(Default)]
struct Lockstep {
    now: Micros,
    /// The output that the bench has yet to receive, each line with its time.
    pending: VecDeque<(Micros, Line)>,
    /// The processes that have exited or are stuck, by number.
    stopped: HashSet<u64>,
    /// The processes that have exited, by number. Their input may never be written.
    exited: HashSet<u64>,
    /// The ends of the processes that exited while another had its turn, by number.
    early_ends: HashMap<u64, Line>,
    /// The length of each process's input.
    input_bytes: HashMap<u64, u64>,
}

impl Lockstep {
    fn run(mut self, processes: &mut Processes<'_, '_>, bench: &mut Bench, lines: &Receiver<Line>) -> io::Result<()> {
        let mut tick_us = 0;
        while let Some(due) = bench.poll_timeout() {
            let output_us = self.pending.front().map_or(Micros::MAX, |(at, _)| *at);
            self.now = self.now.max(due.min(output_us).min(tick_us));

            if let Some((_, line)) = self.pending.pop_front_if(|(at, _)| *at <= self.now) {
                processes.handle_output(bench, self.now, &line)?;
                self.execute_actions(processes, bench, lines)?;
            }

            bench.handle_timeout(self.now);
            self.execute_actions(processes, bench, lines)?;

            if self.now >= tick_us {
                tick_us += TICK.as_micros() as Micros;
                if processes.poll_stop(bench, || self.now).is_break() {
                    break;
                }
            }
        }

        // The examination of a silent node depends on what it has read, and on what is left in its pipe.
        for process in processes.children.iter_mut().flatten().filter(|process| !self.exited.contains(&process.number))
        {
            process.stdin.wait_until_written(self.input_bytes.get(&process.number).copied().unwrap_or(0));
            process.stdin.poll();
        }
        Ok(())
    }

    fn execute_actions(
        &mut self,
        processes: &mut Processes<'_, '_>,
        bench: &mut Bench,
        lines: &Receiver<Line>,
    ) -> io::Result<()> {
        while let Some(action) = bench.poll_action() {
            let mut receiver = None;
            if let Action::Deliver(node, line) = &action
                && let Some(process) = &processes.children[*node]
            {
                *self.input_bytes.entry(process.number).or_default() += line.len() as u64 + 1;
                receiver = Some(process.number);
            }

            // A node does nothing between inputs anyway, and a suspended one could not report.
            if !matches!(action, Action::Pause(_)) {
                processes.execute(bench, self.now, action)?;
            }

            if let Some(process) = receiver {
                self.await_output(process, lines);
            }
        }
        Ok(())
    }

    fn next_line(&mut self, process: u64, lines: &Receiver<Line>) -> Option<Line> {
        if let Some(end) = self.early_ends.remove(&process) {
            return Some(end);
        }

        // The only other lines are the ends of processes that were killed, or have crashed at their start.
        for line in lines {
            if line.incarnation == process {
                return Some(line);
            }
            if matches!(line.event, StdoutEvent::End) {
                self.early_ends.insert(line.incarnation, line);
            }
        }
        None
    }

    fn await_output(&mut self, process: u64, lines: &Receiver<Line>) {
        while !self.stopped.contains(&process) {
            let Some(line) = self.next_line(process, lines) else { return };
            match &line.event {
                StdoutEvent::Line(text) if text == b"#handled" => return,
                StdoutEvent::Line(text) if text == b"#stuck" => {
                    self.stopped.insert(process);
                    return;
                }
                StdoutEvent::End => {
                    self.stopped.insert(process);
                    self.exited.insert(process);
                }
                StdoutEvent::Line(_) | StdoutEvent::Unterminated => {}
            }

            let after_previous = self.pending.back().map_or(0, |(at, _)| at + 1);
            self.pending.push_back((after_previous.max(self.now + HANDLER_US), line));
        }
    }
}

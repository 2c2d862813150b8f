//! Simulates runs of `kafka` with [`LogNode`]s.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::log_node::LogNode;
use super::{Program, Simulated};
use crate::bench::{Action, Bench};
use crate::settings::Micros;

/// How often nodes check what their peers are missing.
const TICK: Micros = 100_000;

struct Logs {
    bench: Bench,
    nodes: Vec<Seat>,
    program: Program,
    now: Micros,
    steps: u64,
}

#[derive(Default)]
struct Seat {
    node: Option<LogNode>,
    /// The state that survives on a dead node's disk.
    kept: Option<LogNode>,
    is_paused: bool,
    /// Lines queued for a suspended process.
    waiting: Vec<Vec<u8>>,
}

pub(super) fn run(bench: Bench, program: &Program) -> Simulated {
    let nodes = (0..bench.settings().seats()).map(|_| Seat::default()).collect();
    let mut logs = Logs { bench, nodes, program: program.clone(), now: 0, steps: 0 };
    logs.run(&Arc::clone(&program.interrupts));
    let (settings, history, trace) = logs.bench.finish();
    Simulated { settings, history, trace, steps: logs.steps }
}

impl Logs {
    fn run(&mut self, interrupts: &AtomicUsize) {
        let mut tick = TICK;
        self.bench.handle_timeout(0);
        self.execute_actions();

        while let Some(due) = self.bench.poll_timeout() {
            match interrupts.load(Ordering::Relaxed) {
                0 => {}
                1 => self.bench.stop_clients(self.now),
                _ => return self.bench.interrupt(self.now),
            }

            self.now = self.now.max(due.min(tick));
            if due <= tick {
                self.bench.handle_timeout(self.now);
            } else {
                tick += TICK;
                self.tick();
            }
            self.execute_actions();
        }
    }

    fn tick(&mut self) {
        for at in 0..self.nodes.len() {
            let mut out = Vec::new();
            let seat = &mut self.nodes[at];
            if !seat.is_paused
                && let Some(node) = &mut seat.node
            {
                node.handle_timeout(&mut out);
            }
            self.emit(at, &out);
        }
    }

    fn emit(&mut self, at: usize, lines: &[Vec<u8>]) {
        self.steps += 1;
        for line in lines {
            self.bench.handle_line(self.now, at, line);
        }
    }

    fn deliver(&mut self, at: usize, line: &[u8]) {
        let mut out = Vec::new();
        if let Some(node) = &mut self.nodes[at].node {
            node.handle_line(line, &mut out);
        }
        self.emit(at, &out);
    }

    fn execute_actions(&mut self) {
        let has_disks = self.bench.settings().has_disks;
        while let Some(action) = self.bench.poll_action() {
            match action {
                Action::Start(at) => {
                    let node = self.nodes[at].kept.take().map(LogNode::restarted);
                    self.nodes[at].node = Some(node.unwrap_or_else(|| LogNode::new(self.program.log_defect)));
                }
                Action::Kill(at) => {
                    let seat = std::mem::take(&mut self.nodes[at]);
                    if has_disks {
                        self.nodes[at].kept = seat.node.or(seat.kept);
                    }
                }
                Action::LoseDisk(at) => self.nodes[at].kept = None,
                // The command line rejects these events for this workload.
                Action::Backup(_) | Action::Restore(_) => {}
                Action::Pause(at) => self.nodes[at].is_paused = true,
                Action::Resume(at) => {
                    self.nodes[at].is_paused = false;
                    let waiting = std::mem::take(&mut self.nodes[at].waiting);
                    for line in &waiting {
                        self.deliver(at, line);
                    }
                }
                Action::Deliver(at, line) if self.nodes[at].is_paused => self.nodes[at].waiting.push(line),
                Action::Deliver(at, line) => self.deliver(at, &line),
                // These nodes have no clocks, and disks that always work.
                Action::Clock(..) | Action::Disk(..) => {}
            }
        }
    }
}

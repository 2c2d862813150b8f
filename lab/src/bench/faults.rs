//! Applies a fault, either by changing the network or by sending the driver an action for a process.

use crate::fault::Fault;
use crate::settings::DiskState;
use crate::trace::{Death, FaultChange, FaultEvent};

use super::{Action, Bench};

impl Bench {
    pub(super) fn apply(&mut self, fault: Fault) {
        let mut label = fault.label();
        let what = match fault {
            Fault::Partition { cuts, .. } => {
                *self.network.cuts_mut() = cuts;
                FaultChange::Partition { cuts: self.network.cuts().count() }
            }
            Fault::Cut { link: (from, to), .. } => {
                self.network.cuts_mut().add(from, to);
                FaultChange::Partition { cuts: self.network.cuts().count() }
            }
            Fault::Heal => {
                self.network.cuts_mut().clear();
                FaultChange::Heal
            }
            Fault::Kill(node) if self.cluster.is_down(node) => return,
            Fault::Kill(node) => {
                self.kill(node);
                FaultChange::Kill { node }
            }
            Fault::LoseDisk(node) => {
                self.lose_disk(node);
                FaultChange::LoseDisk { node }
            }
            // No node can observe a backup, so the trace does not show it.
            Fault::Backup(node) => return self.actions.push_back(Action::Backup(node)),
            Fault::Restore(node) => {
                self.restore_disk(node);
                FaultChange::LoseDisk { node }
            }
            Fault::Disk(node, state) => {
                self.set_disk(node, state);
                FaultChange::Disk { node, state }
            }
            // The disk was set to fail, but the process has not written since.
            Fault::Restart(node) if !self.cluster.is_down(node) => return self.set_disk(node, DiskState::Works),
            Fault::Restart(_) if self.abort.is_some() => return,
            Fault::Restart(node) => {
                self.start_node(node);
                FaultChange::Restart { node }
            }
            Fault::Pause(node) => {
                self.actions.push_back(Action::Pause(node));
                self.cluster.pause(node, self.now);
                FaultChange::Pause { node }
            }
            Fault::Resume(node) => {
                self.actions.push_back(Action::Resume(node));
                self.cluster.resume(node, self.now);
                FaultChange::Resume { node }
            }
            Fault::Loss(rate) => {
                self.network.links_mut().loss = rate;
                FaultChange::Loss { rate }
            }
            Fault::Duplicate(rate) => {
                self.network.links_mut().duplicates = rate;
                FaultChange::Duplicate { rate }
            }
            Fault::Clock(node, change) => {
                self.actions.push_back(Action::Clock(node, change));
                FaultChange::Clock { node, change }
            }
            Fault::Configure(node, tuning) => {
                let nodes = node.map_or(0..self.settings.seats(), |node| node..node + 1);
                for node in nodes.filter(|&node| self.cluster.is_up(node)).collect::<Vec<_>>() {
                    let fields = tuning.fields();
                    let line = self.clients.lab_request(self.now, node, "configure", &fields, &self.settings);
                    self.send_request(node, line);
                }
                FaultChange::Configure { interval_ms: tuning.interval_ms }
            }
            Fault::Join(node, through) => self.request_join(node, through),
            Fault::Leave(node) => self.request_leave(node),
            Fault::Remove(node) => {
                self.destroy(node);
                self.mark_dead(node)
            }
            Fault::Replace(node) => self.replace(node),
        };

        // Links that are cut at the same instant are one partition.
        let is_simultaneous =
            |last: &FaultEvent| last.at_us == self.now && matches!(last.what, FaultChange::Partition { .. });
        if let FaultChange::Partition { cuts } = what
            && self.trace.faults.last().is_some_and(is_simultaneous)
        {
            self.trace.faults.pop();
            label = format!("{cuts} one-way links blocked");
        }
        self.trace.faults.push(FaultEvent { at_us: self.now, what, label });

        if matches!(what, FaultChange::Clock { .. }) && !self.numbers.stamps_may_decrease {
            self.numbers.stamps_may_decrease = self.trace.has_far_clocks(&self.settings);
        }
    }

    fn kill(&mut self, node: usize) {
        if !self.settings.has_disks {
            self.note_state_lost(node);
        }
        self.actions.push_back(Action::Kill(node));
        self.note_process_gone(node, "the process was killed");
    }

    fn lose_disk(&mut self, node: usize) {
        self.actions.push_back(Action::LoseDisk(node));
        self.note_state_lost(node);
        let death = self.cluster.lose_disk(node, self.now);
        self.note_death(death);
    }

    fn restore_disk(&mut self, node: usize) {
        self.actions.push_back(Action::Restore(node));
        self.note_state_lost(node);
        let death = self.cluster.restore_disk(node, self.now);
        self.note_death(death);
    }

    /// Destroys a node and starts a new process under the same id.
    fn replace(&mut self, node: usize) -> FaultChange {
        self.destroy(node);
        let label = format!("n{node} killed permanently");
        self.trace.faults.push(FaultEvent { at_us: self.now, what: FaultChange::Kill { node }, label });
        self.start_node(node);
        FaultChange::Restart { node }
    }

    /// Kills the process, if it is running, and erases its disk.
    fn destroy(&mut self, node: usize) {
        if !self.cluster.is_down(node) {
            self.kill(node);
        }
        if self.settings.has_disks {
            self.lose_disk(node);
        }
    }

    /// Records that a node lost its state. If its clock may be wrong, its next process may reuse numbers.
    fn note_state_lost(&mut self, node: usize) {
        self.operator.forget_list(node);
        if self.settings.has_wrong_clocks() {
            self.numbers.forget(node);
        }
    }

    /// Records that a process died and lost its memory.
    pub(super) fn note_process_gone(&mut self, node: usize, why: &str) {
        let death = self.cluster.kill(node, self.now);
        self.note_death(death);
        self.clients.lose_node(self.now, node, why);
    }

    pub(super) fn note_death(&mut self, death: Death) {
        if !death.unsent.is_empty() || !death.undelivered.is_empty() {
            self.trace.deaths.push(death);
        }
    }

    fn set_disk(&mut self, node: usize, state: DiskState) {
        self.cluster.set_disk_failing(node, state == DiskState::Fails);
        self.actions.push_back(Action::Disk(node, state));
    }

    /// Records the expected exit of a process whose disk failed. It is restarted like a killed process.
    pub(super) fn exited_on_disk_failure(&mut self, node: usize) {
        self.note_process_gone(node, "the process exited because its disk failed");
        let label = format!("n{node} exited: its disk failed");
        self.trace.faults.push(FaultEvent { at_us: self.now, what: FaultChange::Kill { node }, label });
    }
}

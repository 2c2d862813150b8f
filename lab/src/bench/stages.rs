//! Moves a run through its stages, from startup to the final inspection.

use super::clients::{self, Invocation};
use super::{Bench, Stage};
use crate::fault::Nemesis;
use crate::history::Phase;
use crate::settings::{Micros, SECOND};

/// Clients stop repeating their final reads after this time.
const FINAL_READS_TIMEOUT_US: Micros = 10 * SECOND;

impl Bench {
    /// Moves to the next stage if the current one is complete.
    pub(super) fn advance(&mut self) {
        // Several stages can be complete at the same instant.
        loop {
            let before = self.stage;
            match self.stage {
                Stage::Starting if self.abort.is_some() => self.stage = Stage::Done,
                Stage::Starting if self.cluster.up_count() == self.settings.nodes => self.preload_or_load(),
                Stage::Load if self.now >= self.stage_until || self.abort.is_some() => {
                    self.trace.main_until_us = self.now;
                    self.stage = Stage::Draining;
                }
                Stage::Draining if self.clients.ops_in_flight() == 0 => {
                    self.heal_faults();
                    self.stage = Stage::Healing;
                }
                Stage::Healing if self.clients.in_flight() == 0 && self.operator_is_done() => {
                    self.trace.healed_us = self.now;
                    let is_shared =
                        self.settings.workload.data_type().needs_recovery_time() || self.settings.members_change();
                    let quiet = if is_shared && self.abort.is_none() { self.settings.recovery_us } else { 0 };
                    self.stage_until = self.now + quiet;
                    self.stage = Stage::Quiet;
                }
                Stage::Quiet if self.now >= self.stage_until => {
                    self.stage = Stage::Views;
                    self.request_views();
                }
                Stage::Views if self.clients.in_flight() == 0 => {
                    if self.repeat_lost_requests() {
                        self.stage = Stage::Healing;
                    } else {
                        self.note_views();
                        self.write_off_dead_disks();
                        self.trace.final_us = self.now;
                        self.stage = Stage::FinalReads;
                        self.begin_final_reads();
                    }
                }
                Stage::FinalReads if self.clients.in_flight() == 0 && self.clients.next_final_read_us().is_none() => {
                    self.stage = Stage::Inspection;
                    self.inspect();
                    self.run_final_probes();
                }
                Stage::Inspection if self.clients.in_flight() == 0 => self.stage = Stage::Done,
                Stage::Starting
                | Stage::Load
                | Stage::Draining
                | Stage::Healing
                | Stage::Quiet
                | Stage::Views
                | Stage::FinalReads
                | Stage::Inspection
                | Stage::Done => {}
            }

            if self.stage == before {
                return;
            }
        }
    }

    /// Preloads the first node, and starts the clients once it has acknowledged the values.
    fn preload_or_load(&mut self) {
        if !self.is_preloaded {
            self.is_preloaded = true;
            for line in self.clients.preload(self.now, &self.settings) {
                self.send_request(0, line);
            }
        }
        if self.clients.in_flight() == 0 {
            self.enter_load();
        }
    }

    fn enter_load(&mut self) {
        self.trace.main_from_us = self.now;
        self.stage = Stage::Load;
        self.stage_until = self.now + self.settings.time_limit_us;
        self.clients.next_op_us = self.now;
        self.clients.ends_us = self.settings.ops_until_us.map(|until| self.now + until);

        let faults = &self.settings.faults;
        self.nemesis = Some(Nemesis::new(faults, self.settings.nodes, self.settings.seed, self.now));
        self.run_nemesis();
        self.run_clients();
    }

    fn heal_faults(&mut self) {
        let Some(nemesis) = &mut self.nemesis else { return };
        for fault in nemesis.take_back() {
            self.apply(fault);
        }
    }

    /// The disk of a member that stays down is out of reach, so the others cannot have what only that disk stores.
    fn write_off_dead_disks(&mut self) {
        if !self.settings.has_disks || !self.settings.faults.keep_dead {
            return;
        }

        for node in 0..self.settings.seats() {
            if self.is_member(node) && self.cluster.is_down(node) {
                let death = self.cluster.lose_disk(node, self.now);
                self.note_death(death);
            }
        }
    }

    /// Each client reads once, as in Maelstrom. These reads count in the statistics.
    fn begin_final_reads(&mut self) {
        self.services.begin_final_reads(self.settings.seats());
        let Some(read) = self.settings.workload.data_type().final_read() else {
            self.clients.begin_final_reads(self.now);
            return self.run_final_reads();
        };
        for client in 0..self.settings.concurrency {
            let node = self.clients.node_of(client);
            self.invoke(Invocation { client, node, phase: Phase::Final, call: read.clone() });
        }
    }

    /// Repeats the final reads until the clients have read everything or time out.
    pub(super) fn run_final_reads(&mut self) {
        if self.stage != Stage::FinalReads {
            return;
        }
        if self.now >= self.trace.final_us + FINAL_READS_TIMEOUT_US {
            self.clients.end_final_reads();
        }
        while let Some(read) = self.clients.poll_final_read(self.now) {
            self.invoke(read);
        }
    }

    /// Reads everything that no client has read. These reads do not count in the statistics.
    fn inspect(&mut self) {
        for node in self.clients.used().to_vec() {
            for call in self.clients.inspection(node, &self.settings) {
                if self.cluster.is_up(node) {
                    self.invoke(Invocation { client: clients::LAB, node, phase: Phase::Inspection, call });
                }
            }
        }
    }
}

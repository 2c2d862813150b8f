//! Observations that a driver reports in addition to node output: internal node state and the driver's own scheduling
//! delay.

use crate::settings::Micros;
use crate::trace::Violation;
use crate::trace::patterns::ServiceLoad;

use super::{Bench, Stage};

impl Bench {
    /// Records which values of the last delivered message the node stored, and its frontier for each node and epoch. A
    /// node may reject values because it does not know the members yet. Drivers with access to node state call this
    /// before the next input.
    pub(crate) fn note_taken(&mut self, values: impl Fn(i64) -> bool, frontier: impl Fn(usize, u64) -> u64) {
        self.cluster.restrict_delivery(values, frontier);
    }

    /// Like [`Bench::note_taken`], but for the node's entire state, after the node has resumed and processed its queued
    /// input.
    pub(crate) fn note_held(
        &mut self,
        node: usize,
        values: impl Fn(i64) -> bool,
        frontier: impl Fn(usize, u64) -> u64,
    ) {
        self.cluster.holdings.stores_only(node, values, frontier);
    }

    /// Records that a node rejected the last delivered message because it does not know the sender.
    pub(crate) fn note_refused(&mut self) {
        self.trace.journeys.rejected.extend(self.operator.last_delivery());

        if let Some(unaware) = self.operator.refuse() {
            self.trace.journeys.unknown_members.push((self.now, unaware));
        }
    }

    /// Records that a node's internal state violated an invariant.
    pub(crate) fn note_unsafe(&mut self, node: usize, detail: String) {
        self.complain(node, Violation::Unsafe, detail);
    }

    /// Records that the driver ran `late_us` late, because the machine was busy or suspended.
    pub(crate) fn note_late(&mut self, now: Micros, late_us: Micros) {
        let during_load = (self.stage == Stage::Load).then_some(&mut self.trace.journeys.lateness);
        for late in during_load.into_iter().chain([&mut self.trace.lateness]) {
            late.sum_us += late_us;
            if late_us > late.worst_us {
                late.worst_us = late_us;
                late.at_us = now;
            }
        }
    }

    /// Whether the log still has capacity for lines of stderr.
    pub(crate) fn keeps_stderr(&self) -> bool {
        !self.trace.journeys.log.is_stderr_full()
    }

    pub(crate) fn note_stderr(&mut self, now: Micros, node: usize, line: String) {
        self.trace.journeys.log.push_stderr(self.now.max(now), node, line);
    }

    /// The service that a node has been busy with since it stopped answering, if any.
    pub(crate) fn service_load(&self, node: usize) -> Option<ServiceLoad> {
        self.trace.service_load(&self.settings, node, self.cluster.silent_since(node)?..=self.now)
    }

    /// Like [`Bench::note_silence`], with the likely cause apart from the observation.
    pub(crate) fn note_examined(&mut self, node: usize, observed: &str, cause: Option<String>) {
        self.note_silence(node, observed);
        self.trace.journeys.silence_causes.extend(cause.map(|cause| (node, cause)));
    }

    /// Records a sample of a replica's counter. For drivers with access to node state.
    pub(crate) fn note_total(&mut self, node: usize, total: i64) {
        self.trace.totals.push((self.now, node, total));
    }

    /// Records whether and when the nodes converged. For drivers with access to node state.
    pub(crate) fn note_convergence(&mut self, converged_us: Option<Micros>, diverged: Vec<String>, state_bytes: u64) {
        self.trace.state_bytes = state_bytes;
        self.trace.converged_us = converged_us;
        self.trace.diverged = diverged;
    }
}

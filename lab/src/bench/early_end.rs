//! Ends a run by its caller's rule, or the recovery time of a set workload once every node has every value.
//!
//! Polling would help a node that only gossips when it receives a request. The bench therefore waits until messages
//! have carried every value to every node, and confirms that with one read per node. If a read misses a value, the
//! recovery time runs to its end.

use std::collections::HashSet;

use super::clients::Purpose;
use super::{Bench, Stage, reply};
use crate::history::{Answer, Call, History};
use crate::settings::{Micros, SECOND, Settings};
use crate::trace::Trace;
use crate::workload::Fields;

/// The time that nodes get to apply the last message.
const APPLY_DELAY_US: Micros = SECOND / 5;

/// Decides from a run so far and the time whether to abort the run.
type Condition = fn(&Settings, &History, &Trace, Micros) -> bool;

#[derive(Debug)]
pub(super) struct StopRule {
    condition: Condition,
    interval_us: Micros,
    due_us: Micros,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum EarlyEnd {
    Off,
    AwaitingDelivery,
    ReadAt(Micros),
    /// This many nodes have not yet returned all values.
    Unconfirmed(usize),
}

impl Bench {
    /// Aborts the run once a condition holds, which is evaluated at most once per interval.
    pub(crate) fn stop_when(&mut self, condition: Condition, interval_us: Micros) {
        self.stop_rules.push(StopRule { condition, interval_us, due_us: 0 });
    }

    /// The driver calls this a few times per second.
    pub(crate) fn check_stop_rule(&mut self) {
        if !matches!(self.stage, Stage::Starting | Stage::Load) {
            return;
        }

        for rule in &mut self.stop_rules {
            if rule.due_us > self.now {
                continue;
            }
            rule.due_us = self.now + rule.interval_us;
            if (rule.condition)(&self.settings, &self.clients.history, &self.trace, self.now) {
                return self.interrupt(self.now);
            }
        }
    }

    /// Enables the early end. It sets no timer, so it needs a driver that calls [`Bench::handle_timeout`] periodically.
    pub(crate) fn end_when_converged(&mut self) {
        self.early_end = EarlyEnd::AwaitingDelivery;
    }

    pub(super) fn check_convergence(&mut self) {
        match self.early_end {
            EarlyEnd::AwaitingDelivery if self.stage == Stage::Quiet && self.cluster.holdings.is_complete() => {
                self.early_end = EarlyEnd::ReadAt(self.now + APPLY_DELAY_US);
            }
            EarlyEnd::ReadAt(due) if self.stage == Stage::Quiet && due <= self.now => {
                self.early_end = EarlyEnd::Unconfirmed(self.settings.nodes);
                for node in 0..self.settings.nodes {
                    let line =
                        self.clients.request_of_lab(self.now, node, "read", "", Purpose::Convergence, &self.settings);
                    self.send_request(node, line);
                }
            }
            EarlyEnd::Off | EarlyEnd::AwaitingDelivery | EarlyEnd::ReadAt(_) | EarlyEnd::Unconfirmed(_) => {}
        }
    }

    pub(super) fn handle_convergence_reply(&mut self, fields: &Fields<'_>) {
        let Ok(Answer::Elements(values)) = reply::answer(&Call::Read, &self.settings, fields) else { return };
        let values: HashSet<i64> = values.with(|values| values.iter().copied().collect());

        let is_missing = |call: &Call| matches!(call, Call::Add(value) if !values.contains(value));
        if let EarlyEnd::Unconfirmed(nodes) = &mut self.early_end
            && !self.clients.history.ops.iter().any(|op| is_missing(&op.call))
        {
            *nodes -= 1;
            if *nodes == 0 {
                self.stage_until = self.now;
            }
        }
    }
}

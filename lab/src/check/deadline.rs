//! Bounds how long nodes may keep sending and diverging after the clients stop and all faults are healed. If a run's
//! recovery time is shorter, its final state cannot be judged, and the findings say so.
//!
//! With a long recovery time, as in the soak, the deadline is half of that time, whatever the node's timers and the
//! faults. Idle time costs a simulation almost nothing.
//!
//! Other runs need an estimate. Its bounds are those of the protocol for up to 25 nodes, a 460 ms gossip interval and a
//! 100 ms delay. They grow with the interval and the delay. Beyond 25 nodes they grow with the logarithm of the node
//! count, because an update needs that many rounds to reach every node. Nodes that miss the estimate may still be
//! right, so `sim` runs on for a long recovery time before it calls them noisy.

use super::words::seconds;
use crate::history::{History, Phase};
use crate::settings::{DiskState, FaultKind, LatencyDist, Micros, Planned, SECOND, Settings};
use crate::trace::{FaultChange, Trace};

/// From this recovery time on, the deadline is half of that time.
const LONG_RECOVERY_US: Micros = 1_200 * SECOND;
/// The bound without faults, measured from the last operation.
const NO_FAULT_BOUND_US: Micros = 4 * SECOND;
/// The bound after a partition, measured from the last operation.
const PARTITION_BOUND_US: Micros = 6 * SECOND;
/// Between [`IMPATIENT_NODES`] and [`NODES`] nodes, these two bounds rise to this one, because a larger cluster waits
/// longer before it exchanges digests. The strategy `relay` does not wait.
const PATIENT_BOUND_US: Micros = 10 * SECOND;
const IMPATIENT_NODES: usize = 5;
/// The bound after message loss or a pause, measured from the last operation; a paused process may drop its queued
/// input. The same bound applies after the first message of the last new incarnation.
const LOSS_BOUND_US: Micros = 15 * SECOND;
/// A new incarnation starts sending at the first message after `init`, or unprompted after this time.
pub(crate) const FIRST_MESSAGE_TIMEOUT_US: Micros = 12 * SECOND;
/// Peers probe a node with increasing backoff once it has been unreachable for this long.
const BACKOFF_AFTER_US: Micros = 20 * SECOND;
/// The maximum interval between probes of an unreachable node.
const MAX_PROBE_INTERVAL_US: Micros = 30 * SECOND;
/// The interval, delay and node count for which the bounds are stated.
const INTERVAL_US: Micros = 460_000;
const DELAY_US: Micros = 100_000;
const NODES: usize = 25;
/// An acknowledgement may take this much longer than the interval.
const ACK_DELAY_US: Micros = SECOND;
/// The maximum length of a chain of messages that depend on each other.
const MAX_HOPS: Micros = 10;

/// The time by which nodes must have converged and stopped sending, and the reason for it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Deadline {
    pub(crate) until_us: Micros,
    /// The start of the recovery time.
    healed_us: Micros,
    /// The end of the recovery time.
    final_us: Micros,
    why: &'static str,
}

impl Deadline {
    /// Computes the deadline from a run's settings and events.
    pub(crate) fn new(settings: &Settings, history: &History, trace: &Trace) -> Self {
        // A workload without shared state skips its recovery time, and so does an aborted run.
        if trace.final_us.saturating_sub(trace.healed_us).min(settings.recovery_us) < LONG_RECOVERY_US {
            return Self::estimate(settings, history, trace);
        }

        let until_us = trace.healed_us + settings.recovery_us / 2;
        Self { until_us, healed_us: trace.healed_us, final_us: trace.final_us, why: "after the last fault" }
    }

    /// The latest of the deadlines that the load and each fault imply.
    fn estimate(settings: &Settings, history: &History, trace: &Trace) -> Self {
        let main = history.ops.iter().filter(|op| op.phase == Phase::Main).map(|op| op.completed_us);
        let calm = main.max().unwrap_or(trace.main_from_us).max(trace.healed_us);

        // A node that was asked to `configure` a longer interval may be slower.
        let configured = trace.faults.iter().filter_map(|fault| match fault.what {
            FaultChange::Configure { interval_ms } => interval_ms,
            _ => None,
        });
        let configured_us = configured.max().map_or(0, |ms| Micros::from(ms) * 1_000);
        let is_relay = trace.journeys.by_relay >= trace.messages.len().max(1);
        let scaled = |bound: Micros| {
            let bound = if is_relay { bound } else { patient(bound, settings) };
            scaled_for(bound, settings, settings.interval_us.max(configured_us))
        };

        let mut deadline = Self {
            until_us: calm + scaled(NO_FAULT_BOUND_US),
            healed_us: trace.healed_us,
            final_us: trace.final_us,
            why: "after the last operation",
        };
        let mut extend = |until_us: Micros, why| {
            if until_us > deadline.until_us {
                deadline = Self { until_us, why, ..deadline };
            }
        };

        // A large state takes as long as its message size, its bandwidth and its losses require.
        if settings.preload > 0
            && let Some(equal_us) = trace.converged_us
        {
            extend(equal_us + scaled(LOSS_BOUND_US), "after a transfer");
        }

        // A node that hears a peer keeps sending it entries, with pauses that double from the first loss.
        let backoff_after_us = if settings.faults.one_way { 0 } else { BACKOFF_AFTER_US };
        let mut partitioned_since = None;
        let mut paused_since = vec![None; settings.seats()];
        for fault in &trace.faults {
            let mut on_recovery = |since: Option<Micros>, bound: Micros, why| {
                let Some(since) = since else { return };
                let late = (fault.at_us - since).saturating_sub(backoff_after_us).min(MAX_PROBE_INTERVAL_US);
                extend(fault.at_us.max(calm) + scaled(bound) + late, why);
            };
            match fault.what {
                FaultChange::Partition { .. } => {
                    partitioned_since.get_or_insert(fault.at_us);
                }
                FaultChange::Heal => on_recovery(partitioned_since.take(), PARTITION_BOUND_US, "after partitions"),
                FaultChange::Pause { node } => paused_since[node] = Some(fault.at_us),
                FaultChange::Resume { node } => on_recovery(paused_since[node].take(), LOSS_BOUND_US, "after pauses"),
                FaultChange::Kill { .. } | FaultChange::LoseDisk { .. } | FaultChange::Disk { .. } => {}
                FaultChange::Restart { node } => {
                    let later = trace.messages.partition_point(|message| message.sent_us < fault.at_us);
                    let first_message = trace.messages[later..].iter().find(|message| message.from as usize == node);
                    let latest = fault.at_us + FIRST_MESSAGE_TIMEOUT_US;
                    let first_message_us = first_message.map_or(latest, |message| message.sent_us.min(latest));
                    extend(first_message_us + scaled(LOSS_BOUND_US), "after the first message of a new incarnation");
                }
                FaultChange::Member { .. } => {
                    extend(fault.at_us.max(calm) + scaled(LOSS_BOUND_US), "after a membership change");
                }
                FaultChange::Loss { rate } if rate > 0.0 => {
                    extend(calm + scaled(LOSS_BOUND_US), "after messages were lost");
                }
                FaultChange::Loss { .. }
                | FaultChange::Duplicate { .. }
                | FaultChange::Clock { .. }
                | FaultChange::Configure { .. } => {}
            }
        }

        if !trace.journeys.deletion_probes.is_empty() {
            deadline.until_us += keyspace_allowance_us(settings);
        }
        deadline
    }

    /// Whether the deadline is after the end of the recovery time, so that the final state cannot be judged.
    pub(crate) fn exceeds_recovery(&self) -> bool {
        self.final_us < self.until_us
    }

    /// A suffix ` (…)` for findings about a final state that cannot be judged; otherwise empty.
    pub(crate) fn hint(&self, has_option: bool) -> String {
        if !self.exceeds_recovery() {
            return String::new();
        }

        let allowed = self.until_us - self.healed_us;
        let quiet = self.final_us.saturating_sub(self.healed_us);
        let enough = recovery_for(allowed.next_multiple_of(SECOND) + SECOND) / SECOND;
        let advice = if has_option { format!("; --recovery {enough} is enough") } else { String::new() };
        format!(
            " (this could not be judged: {}, nodes may need {:.1} s, and the recovery time was {:.1} s{advice})",
            self.why,
            seconds(allowed),
            seconds(quiet)
        )
    }
}

/// The time between two check-ins of a node with the keyspace.
fn check_in_period_us(settings: &Settings) -> Micros {
    (settings.nodes as Micros * SECOND / 5).max(SECOND)
}

/// The time that the keyspace adds to every bound. The members agree again after a resync pass.
/// Then they purge, which may take a check-in that was already running and two more. Each can be followed by an inquiry,
/// which asks one member after the other.
fn keyspace_allowance_us(settings: &Settings) -> Micros {
    let inquiry_us = settings.nodes as Micros * 2 * settings.latency_us.saturating_sub(DELAY_US);
    scaled(NO_FAULT_BOUND_US, settings) + 3 * (check_in_period_us(settings) + inquiry_us)
}

/// The default recovery time: long enough for every fault that the settings allow.
pub(crate) fn recovery_us(settings: &Settings) -> Micros {
    recovery_for(longest_bound_us(settings))
}

/// The default recovery time for nodes with the keyspace.
pub(crate) fn keyspace_recovery_us(settings: &Settings) -> Micros {
    recovery_for(longest_bound_us(settings) + keyspace_allowance_us(settings))
}

/// A recovery time whose deadline is no estimate, and comes after the end of the present recovery time. `None` if the
/// present deadline is no estimate either.
pub(crate) fn extended_recovery_us(settings: &Settings) -> Option<Micros> {
    (settings.recovery_us < LONG_RECOVERY_US).then(|| LONG_RECOVERY_US.max(2 * settings.recovery_us))
}

/// The recovery time in which nodes get `needed_us` to converge.
fn recovery_for(needed_us: Micros) -> Micros {
    if needed_us < LONG_RECOVERY_US { needed_us } else { 2 * needed_us }
}

fn longest_bound_us(settings: &Settings) -> Micros {
    let faults = &settings.faults;
    let is_random = |kind| faults.schedule.is_empty() && faults.kinds.contains(&kind);
    let planned = |is: fn(&Planned) -> bool| faults.schedule.iter().any(|event| is(&event.what));
    let partitions = |what: &Planned| {
        matches!(
            what,
            Planned::Partition(..) | Planned::Isolate(_) | Planned::OneWay(_) | Planned::Ring(..) | Planned::Cut(..)
        )
    };
    let loses =
        |what: &Planned| matches!(what, Planned::Pause(_)) || matches!(what, Planned::Loss(rate) if *rate > 0.0);

    let mut bound = scaled(NO_FAULT_BOUND_US, settings);
    if is_random(FaultKind::Partition) || planned(partitions) {
        bound = scaled(PARTITION_BOUND_US, settings);
    }
    if is_random(FaultKind::Loss) || is_random(FaultKind::Pause) || planned(loses) {
        bound = scaled(LOSS_BOUND_US, settings);
    }
    let restarts = [FaultKind::Kill, FaultKind::KillDisk, FaultKind::DiskFail].into_iter().any(is_random);
    let starts = |what: &Planned| matches!(what, Planned::Kill(_) | Planned::Disk(_, DiskState::Fails));
    if restarts || settings.members_change() || planned(starts) {
        bound = FIRST_MESSAGE_TIMEOUT_US + scaled(LOSS_BOUND_US, settings);
    }

    (bound + 2 * SECOND).max(10 * SECOND)
}

/// Adapts a bound to the run's settings.
fn scaled(bound: Micros, settings: &Settings) -> Micros {
    scaled_for(patient(bound, settings), settings, settings.interval_us)
}

/// Raises a bound towards [`PATIENT_BOUND_US`], in proportion to the size of the cluster.
fn patient(bound: Micros, settings: &Settings) -> Micros {
    let size = (settings.nodes.clamp(IMPATIENT_NODES, NODES) - IMPATIENT_NODES) as Micros;
    bound + PATIENT_BOUND_US.saturating_sub(bound) * size / (NODES - IMPATIENT_NODES) as Micros
}

/// The delay of a slow message.
fn slowest_us(settings: &Settings) -> Micros {
    settings.latency_us
        * match settings.latency_dist {
            LatencyDist::Constant => 1,
            LatencyDist::Uniform => 2,
            // One message in 3,000 takes longer.
            LatencyDist::Exponential => 8,
        }
}

/// Scales a bound to this interval and to the run's delay and node count.
fn scaled_for(bound: Micros, settings: &Settings, interval_us: Micros) -> Micros {
    let interval = interval_us.max(INTERVAL_US);
    let rounds = (settings.nodes.max(NODES) as f64).ln() / (NODES as f64).ln();
    let longest = (bound as f64 * rounds) as Micros;
    // Pauses between retries double while such a chain is in flight, so the last retry can take as long again.
    let chain = 2 * MAX_HOPS * slowest_us(settings).saturating_sub(DELAY_US);
    longest * (interval + ACK_DELAY_US) / (INTERVAL_US + ACK_DELAY_US) + chain
}

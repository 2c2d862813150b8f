//! The input of the checkers: settings, history, trace, and derived data that several checkers share. This module does
//! not depend on any checker or data type.

use std::any::Any;
use std::cell::OnceCell;
use std::collections::BTreeMap;

use super::deadline::Deadline;
use super::uptime::Uptime;
use super::words::seconds;
use crate::history::{Call, History, Op, Phase};
use crate::judgement::Validity;
use crate::settings::{MAELSTROM_RECOVERY_US, Micros, Settings};
use crate::trace::{FaultChange, FaultEvent, Trace};

/// How far an acknowledged operation had been replicated when the only process that stored it was killed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    /// No message had carried it.
    Unsent,
    /// Messages had carried it, but none had arrived.
    Undelivered,
}

/// A run, with derived data that several checkers need.
pub(crate) struct View<'a> {
    pub(crate) settings: &'a Settings,
    pub(crate) history: &'a History,
    pub(crate) trace: &'a Trace,
    pub(crate) uptime: Uptime,
    /// When nodes must have converged and stopped sending.
    pub(crate) deadline: Deadline,
    /// Whether findings may advise the option `--recovery`.
    pub(crate) has_recovery_option: bool,
    /// Acknowledged operations that may be lost with a killed process, by index.
    died: BTreeMap<usize, Fate>,
    /// The values that those operations have added.
    died_values: BTreeMap<i64, Fate>,
    shared: OnceCell<Box<dyn Any>>,
}

impl<'a> View<'a> {
    pub(crate) fn new(settings: &'a Settings, history: &'a History, trace: &'a Trace) -> Self {
        let mut died = BTreeMap::new();
        for death in &trace.deaths {
            died.extend(death.undelivered.iter().map(|&op| (op, Fate::Undelivered)));
        }
        for death in &trace.deaths {
            died.extend(death.unsent.iter().map(|&op| (op, Fate::Unsent)));
        }

        let added = |(op, fate): (&usize, &Fate)| {
            if let Call::Add(value) = history.ops.get(*op)?.call { Some((value, *fate)) } else { None }
        };
        let died_values = died.iter().filter_map(added).collect();

        let deadline = Deadline::new(settings, history, trace);
        Self {
            settings,
            history,
            trace,
            uptime: Uptime::new(trace, settings.nodes, settings.seats()),
            deadline,
            has_recovery_option: true,
            died,
            died_values,
            shared: OnceCell::new(),
        }
    }

    /// Whether an acknowledged operation may be lost with a killed process, and how.
    pub(crate) fn died(&self, op: &Op) -> Option<Fate> {
        self.died.get(&op.index).copied()
    }

    /// Like [`View::died`], for a value of a set. A death names only one of the operations that have added it.
    pub(crate) fn fate_of_value(&self, value: i64) -> Option<Fate> {
        self.died_values.get(&value).copied()
    }

    /// The index of the incarnation that handled an operation. `None` if a process exited during the operation.
    pub(crate) fn incarnation(&self, op: &Op) -> Option<usize> {
        self.uptime.incarnation(op.node, op.invoked_us, op.completed_us)
    }

    /// Returns data that the data type's checkers share, creating it on first use. A run has one data type, so all
    /// callers use the same type `T`.
    pub(crate) fn shared<T: Any>(&self, make: impl FnOnce() -> T) -> &T {
        let shared = self.shared.get_or_init(|| Box::new(make()));
        shared.downcast_ref().unwrap_or_else(|| unreachable!("the checkers of one data type share one type"))
    }

    /// Operations after the main phase: final reads and inspection.
    pub(crate) fn closing(&self) -> impl Iterator<Item = &'a Op> {
        self.history.ops.iter().filter(|op| op.phase != Phase::Main)
    }

    /// The time by which all operations of the main phase had completed and all faults were healed.
    pub(crate) fn calm_from_us(&self) -> Micros {
        let main = self.history.ops.iter().filter(|op| op.phase == Phase::Main);
        let last = main.map(|op| op.completed_us).max();
        last.unwrap_or(self.trace.main_from_us).max(self.trace.healed_us)
    }

    /// The name of a node: `n3`.
    pub(crate) fn node(&self, node: usize) -> String {
        self.settings.id(node)
    }

    /// Formats a time relative to the start of the clients: `4.21 s`.
    pub(crate) fn time(&self, at: Micros) -> String {
        if at >= self.trace.main_from_us {
            format!("{:.2} s", seconds(at - self.trace.main_from_us))
        } else {
            format!("{:.2} s before the first operation", seconds(self.trace.main_from_us - at))
        }
    }

    /// Identifies an operation, even among many in the same hundredth of a second: `n1 at 4.21 s [op 17]`.
    pub(crate) fn place(&self, op: &Op) -> String {
        format!("{} at {} [op {}]", self.node(op.node), self.time(op.completed_us), op.index)
    }

    /// A suffix for a finding about a node with missing data, if the node restarted empty and sent nothing before the
    /// final reads.
    pub(crate) fn never_synced_hint(&self, node: usize) -> String {
        let is_restart =
            |event: &&FaultEvent| matches!(event.what, FaultChange::Restart { node: back } if back == node);
        let Some(event) = self.trace.faults.iter().rev().find(is_restart) else { return String::new() };

        let later = self.trace.messages.partition_point(|message| message.sent_us < event.at_us);
        let mut sent = self.trace.messages[later..].iter().take_while(|message| message.sent_us <= self.trace.final_us);
        if sent.any(|message| message.from as usize == node) {
            return String::new();
        }
        format!(": it was killed, restarted at {}, and never requested the data it had lost", self.time(event.at_us))
    }

    /// Returns a hint for nodes that send no replies, unless some operation was rejected in time.
    pub(crate) fn hint_if_unanswered(&self, hint: &'static str) -> &'static str {
        let is_unanswered = |op: &Op| op.is_in_flight() || op.timed_out(self.settings.timeout_us);
        let mut unsuccessful = self.history.ops.iter().filter(|op| op.answer().is_none());
        if unsuccessful.all(is_unanswered) { hint } else { "" }
    }

    /// A suffix for a finding about the final state, if that state cannot be judged.
    pub(crate) fn recovery_hint(&self) -> String {
        if self.had_time_to_converge() { String::new() } else { self.deadline.hint(self.has_recovery_option) }
    }

    /// The severity of a diverged final state: unknown if the nodes had too little time to converge.
    pub(crate) fn final_validity(&self) -> Validity {
        if self.had_time_to_converge() { Validity::Invalid } else { Validity::Unknown }
    }

    /// The deadline is that of the built-in node. After partitions, an unknown program gets as long as in Maelstrom,
    /// and so does every program in a challenge.
    fn had_time_to_converge(&self) -> bool {
        let Settings { falls_silent, recovery_us, faults, .. } = self.settings;
        let is_as_in_maelstrom = !falls_silent && *recovery_us == MAELSTROM_RECOVERY_US && faults.has_only_partitions();
        is_as_in_maelstrom || !self.deadline.exceeds_recovery()
    }
}

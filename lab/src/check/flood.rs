//! Detects nodes that send so many messages that they, and not the machine, delay the lab and each other. The
//! `throughput` checker reports them.
//!
//! Maelstrom has no such rule, but a harmful flood fails a challenge.

use super::Found;
use super::view::View;
use crate::diagnostic::Diagnostic;
use crate::diagnostic::traffic::too_many;
use crate::history::{History, Phase};
use crate::judgement::Validity;
use crate::settings::{Micros, SECOND, Settings};
use crate::trace::{Trace, Violation};

/// A flood has at least this many messages per operation, and this many per node and second. A slow machine raises the
/// first figure by delaying the clients, but never the second.
const FLOOD_PER_OP: u64 = 100;
const FLOOD_PER_NODE_S: u64 = 200;
/// A flood of this many messages per operation, and this many in all, fails a run even if the clients keep up. Only a
/// loop without a pause sends as many.
const OVERWHELMING_PER_OP: u64 = 5_000;
const OVERWHELMING_MESSAGES: u64 = 50_000;

/// The messages between nodes until the end of the load.
pub(super) struct Flood {
    messages: u64,
    operations: u64,
}

impl Flood {
    pub(super) fn of(settings: &Settings, history: &History, trace: &Trace) -> Option<Self> {
        let until_us = if trace.main_until_us > 0 { trace.main_until_us } else { trace.end_us };
        Self::until(settings, history, trace, until_us)
    }

    fn until(settings: &Settings, history: &History, trace: &Trace, until_us: Micros) -> Option<Self> {
        // A simulation has no log, and messages take none of its time.
        if trace.journeys.log.entries.is_empty() {
            return None;
        }

        let sent = &trace.messages[..trace.messages.partition_point(|message| message.sent_us <= until_us)];
        let messages = sent.iter().filter(|sent| (sent.from.max(sent.to) as usize) < settings.seats()).count() as u64;
        let lasted_us = (until_us - sent.first()?.sent_us).max(SECOND);
        let operations = history.ops.iter().filter(|op| op.phase == Phase::Main).count() as u64;

        let is_flood = messages >= FLOOD_PER_OP * operations
            && messages * SECOND >= FLOOD_PER_NODE_S * settings.nodes as u64 * lasted_us;
        is_flood.then_some(Self { messages, operations })
    }

    fn is_overwhelming(&self) -> bool {
        self.messages >= OVERWHELMING_MESSAGES.max(OVERWHELMING_PER_OP * self.operations)
    }

    /// A flood is a failure if it is overwhelming, if a request has timed out, if most operations never ran, or if a
    /// forwarding loop makes it grow without a bound.
    pub(super) fn report(&self, view: &View<'_>, has_few_operations: bool, found: &mut Found) {
        let has_timeouts = view.history.ops.is_empty() || view.history.ops.iter().any(|op| view.timed_out(op));
        let harm = if has_few_operations {
            ", and most operations never ran"
        } else if has_timeouts {
            ", and requests timed out"
        } else {
            ""
        };
        let Self { messages, operations } = self;
        let symptom = format!("Nodes flooded each other with {messages} messages for {operations} operations{harm}.");

        // After a heal, the retries of a correct node can look like a loop.
        let is_endless = view.trace.faults.is_empty() && view.trace.forwarding_loop().is_some();
        let is_harmful = self.is_overwhelming() || is_endless || has_few_operations || has_timeouts;
        // An exit states its own cause.
        let has_exit = view.trace.complaints.iter().any(|complaint| complaint.what == Violation::Exit);
        let diagnostic = if is_harmful && !has_exit {
            found.note(Diagnostic::FLOOD, Validity::Invalid, symptom)
        } else {
            // Correct solutions with short retry intervals cause a harmless flood. A loop has its own finding.
            found.warn(Diagnostic::FLOOD, symptom)
        };
        diagnostic.is_irreversible = true;

        if let Some(example) = too_many(view.settings, view.history, view.trace) {
            diagnostic.append(&format!(" {}", example.text));
            diagnostic.evidence = example.evidence;
            diagnostic.cause = example.cause;
        }
    }
}

/// Whether a flood has already failed a run in progress.
pub(crate) fn is_overwhelmed(settings: &Settings, history: &History, trace: &Trace, now: Micros) -> bool {
    Flood::until(settings, history, trace, now).is_some_and(|flood| flood.is_overwhelming())
}

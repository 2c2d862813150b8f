//! Requests that an experiment sends beside the workload. They are not operations, so no checker or statistic sees them.

use std::sync::mpsc::{self, Receiver, Sender};

use serde_json::Value;

use super::clients::Purpose;
use super::{Bench, Stage};
use crate::settings::Micros;
use crate::trace::Violation;

/// A scheduled request.
#[derive(Clone, Debug)]
pub(crate) struct Probe {
    /// The time since the clients started. Probes that are not due by the end of the run are sent then.
    pub at_us: Micros,
    pub node: usize,
    /// Whether the request only watches for convergence.
    pub is_poll: bool,
    pub kind: &'static str,
    /// An object with the other fields of the body, or `null`.
    pub fields: Value,
}

/// A probe with its reply. Times are those of the trace.
#[derive(Clone, Debug)]
pub(crate) struct Sample {
    pub probe: Probe,
    pub sent_us: Micros,
    pub answered_us: Micros,
    pub reply: Value,
}

/// Decides what each poll asks for, from the replies so far.
pub(crate) trait Steering: std::fmt::Debug + Send {
    /// Sets the fields of a poll that is about to be sent.
    fn prepare(&mut self, poll: &mut Probe);

    /// Receives the reply to any probe.
    fn observe(&mut self, sample: &Sample);
}

#[derive(Debug)]
pub(super) struct Probes {
    /// In time order.
    all: Vec<Probe>,
    sent: usize,
    samples: Sender<Sample>,
    steering: Option<Box<dyn Steering>>,
}

impl Bench {
    /// Schedules probes. The channel yields one sample for each reply, in the order of the replies.
    pub(crate) fn probe(&mut self, mut all: Vec<Probe>, steering: Option<Box<dyn Steering>>) -> Receiver<Sample> {
        all.sort_by_key(|probe| probe.at_us);
        let (samples, receiver) = mpsc::channel();
        self.probes = Some(Probes { all, sent: 0, samples, steering });
        receiver
    }

    pub(super) fn next_probe_us(&self) -> Option<Micros> {
        // The other stages wait until no request is in flight.
        if !matches!(self.stage, Stage::Load | Stage::Quiet) {
            return None;
        }

        let probes = self.probes.as_ref()?;
        Some(probes.all.get(probes.sent)?.at_us.saturating_add(self.trace.main_from_us))
    }

    pub(super) fn run_probes(&mut self) {
        while self.next_probe_us().is_some_and(|due| due <= self.now) {
            self.send_probe();
        }
    }

    /// Whether only the final probes remain. They are optional: a node may ignore them or exit, so nothing but its
    /// replies is recorded from then on.
    pub(super) fn is_measured(&self) -> bool {
        self.probes.is_some() && self.stage == Stage::Inspection
    }

    pub(super) fn run_final_probes(&mut self) {
        while self.abort.is_none() && self.probes.as_ref().is_some_and(|probes| probes.sent < probes.all.len()) {
            self.send_probe();
        }
    }

    /// Sends the next probe, if one remains.
    fn send_probe(&mut self) {
        let Some(probes) = &mut self.probes else { return };
        let Some(probe) = probes.all.get_mut(probes.sent) else { return };
        if let Some(steering) = &mut probes.steering
            && probe.is_poll
        {
            steering.prepare(probe);
        }

        let Probe { node, kind, ref fields, .. } = *probe;
        let fields = fields.as_object().into_iter().flatten();
        let fields: String = fields.map(|(key, value)| format!(",\"{key}\":{value}")).collect();
        let purpose = Purpose::Probe(probes.sent);
        probes.sent += 1;

        let line = self.clients.request_of_lab(self.now, node, kind, &fields, purpose, &self.settings);
        self.send_request(node, line);
    }

    pub(super) fn handle_probe_timeout(&mut self, index: usize) {
        let Some(&Probe { node, kind, .. }) = self.probes.as_ref().map(|probes| &probes.all[index]) else { return };
        self.complain(node, Violation::Silent, format!("`{kind}` got no answer within 10 s"));
    }

    pub(super) fn handle_probe_reply(&mut self, index: usize, sent_us: Micros, body: &str) {
        let Some(Probes { all, samples, steering, .. }) = &mut self.probes else { return };
        let reply = serde_json::from_str(body).unwrap_or_default();
        let sample = Sample { probe: all[index].clone(), sent_us, answered_us: self.now, reply };
        if let Some(steering) = steering {
            steering.observe(&sample);
        }

        // The run continues if the receiver has been dropped.
        let _ = samples.send(sample);
    }
}

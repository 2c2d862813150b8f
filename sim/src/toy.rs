//! A minimal node for testing the simulator: it records its inputs and sends scripted messages.

use std::collections::VecDeque;

use rumormill_core::causality::Sum;
use rumormill_core::{Instant, NodeIndex, Now, Rejected, Transmit};

use crate::machine::Machine;

/// The line that the toy rejects.
pub(crate) const REFUSED: &[u8] = b"refused";
/// The toy's maximum message size.
pub(crate) const BYTES_MAX: usize = 16;

#[derive(Clone, Debug, Default)]
pub(crate) struct Toy {
    /// Received lines and fired timers, in order.
    pub(crate) happened: Vec<(Now, String)>,
    pub(crate) outbox: VecDeque<(Transmit, &'static str)>,
    /// The timer deadline, in microseconds.
    pub(crate) due_us: Option<u64>,
    /// The peer that gets a message for every line received.
    pub(crate) answers: Option<u32>,
}

impl Toy {
    /// Returns the recorded events with their times in microseconds.
    pub(crate) fn log(&self) -> Vec<(u64, &str)> {
        self.happened.iter().map(|(now, what)| (now.at.as_micros(), what.as_str())).collect()
    }

    /// Queues a message for a peer.
    pub(crate) fn say(&mut self, to: u32, what: &'static str) {
        self.outbox.push_back((Transmit::Gossip(NodeIndex(to)), what));
    }
}

impl Machine for Toy {
    fn handle_line(&mut self, now: Now, line: &[u8]) -> Result<(), Rejected> {
        if line == REFUSED {
            return Err(Rejected::Stranger);
        }
        self.happened.push((now, String::from_utf8_lossy(line).into_owned()));
        if let Some(peer) = self.answers {
            self.say(peer, "answer");
        }
        Ok(())
    }

    fn overhear_line(&mut self, now: Now, to: usize, line: &[u8]) {
        self.happened.push((now, format!("{} for {to}", String::from_utf8_lossy(line))));
    }

    fn handle_timeout(&mut self, now: Now) {
        if self.due_us.is_some_and(|due| due <= now.at.as_micros()) {
            self.due_us = None;
            self.happened.push((now, "timer".to_owned()));
        }
    }

    fn poll_transmit(&mut self, _: Now, line: &mut Vec<u8>) -> Option<Transmit> {
        let (to, what) = self.outbox.pop_front()?;
        line.extend_from_slice(what.as_bytes());
        line.push(b'\n');
        Some(to)
    }

    fn poll_timeout(&self) -> Option<Instant> {
        self.due_us.map(Instant::from_micros)
    }

    fn digest(&self) -> Sum {
        Sum { vector: 0, state: self.happened.len() as u64 }
    }

    fn is_settled(&self) -> bool {
        self.happened.is_empty()
    }

    fn max_message_bytes(&self) -> usize {
        BYTES_MAX
    }
}

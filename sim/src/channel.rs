//! A radio channel that carries one message at a time, and on which the nodes take turns.

use std::collections::VecDeque;

use crate::Micros;

#[derive(Debug, Default)]
pub(crate) struct Channel {
    /// The time that a message of this many bytes takes; `None` if the nodes share no channel.
    pub(crate) airtime_us: Option<fn(usize) -> Micros>,
    free_at_us: Micros,
    /// The nodes that may have a message, each at most once.
    waiting: VecDeque<usize>,
}

impl Channel {
    /// Returns whether a node may send now. Otherwise the node gets a later turn.
    pub(crate) fn request(&mut self, now_us: Micros, at: usize) -> bool {
        let is_free = self.free_at_us <= now_us && self.waiting.is_empty();
        if !is_free && !self.waiting.contains(&at) {
            self.waiting.push_back(at);
        }
        is_free
    }

    /// Returns when the message has been transmitted.
    pub(crate) fn transmit(&mut self, now_us: Micros, bytes: usize) -> Micros {
        self.free_at_us = self.free_at_us.max(now_us) + self.airtime_us.map_or(0, |airtime_us| airtime_us(bytes));
        self.free_at_us
    }

    pub(crate) fn next_turn_us(&self) -> Option<Micros> {
        (!self.waiting.is_empty()).then_some(self.free_at_us)
    }

    pub(crate) fn take_turn(&mut self) -> Option<usize> {
        self.waiting.pop_front()
    }
}

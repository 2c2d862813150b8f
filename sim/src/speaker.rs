//! A member whose driver uses the compact form.

use std::ops::{Deref, DerefMut};

use rumormill_core::causality::Sum;
use rumormill_core::data_type::Application;
use rumormill_core::id::NodeIndex;
use rumormill_core::{Instant, Member, Now, Rejected, Transmit};

use crate::frame::Frame;
use crate::machine::Machine;

/// A member that sends the compact form to selected peers, and reads both forms.
#[derive(Clone, Debug)]
pub struct Speaker<S: Application> {
    member: Member<S>,
    to_whom: fn(&str) -> bool,
    max: usize,
}

impl<S: Application> Speaker<S> {
    /// Wraps a member so that it sends compact messages of at most `max` bytes to the peers whose ids satisfy
    /// `to_whom`.
    #[must_use]
    pub fn new(member: Member<S>, to_whom: fn(&str) -> bool, max: usize) -> Self {
        Self { member, to_whom, max }
    }

    /// Returns the framing overhead of each compact message.
    #[must_use]
    pub fn frame_len(&self) -> usize {
        Frame::len(self.member.id(self.member.me()))
    }
}

impl<S: Application> Deref for Speaker<S> {
    type Target = Member<S>;

    fn deref(&self) -> &Member<S> {
        &self.member
    }
}

impl<S: Application> DerefMut for Speaker<S> {
    fn deref_mut(&mut self) -> &mut Member<S> {
        &mut self.member
    }
}

impl<S: Application> Machine for Speaker<S> {
    fn handle_line(&mut self, now: Now, line: &[u8]) -> Result<(), Rejected> {
        Machine::handle_line(&mut self.member, now, line)
    }

    fn overhear_line(&mut self, now: Now, to: usize, line: &[u8]) {
        self.member.overhear_line(now, to, line);
    }

    fn handle_timeout(&mut self, now: Now) {
        self.member.handle_timeout(now);
    }

    fn poll_transmit(&mut self, now: Now, line: &mut Vec<u8>) -> Option<Transmit> {
        let is_compact = self.member.next_peer().is_some_and(|peer| (self.to_whom)(self.member.id(peer)));
        if !is_compact {
            return Machine::poll_transmit(&mut self.member, now, line);
        }

        let mut message = Vec::new();
        let to = self.member.poll_compact(now, self.max, &mut message).expect("the message fits within the size limit");
        Frame::put(self.member.id(self.member.me()), &message, line);
        to.map(Transmit::Gossip)
    }

    fn poll_timeout(&self) -> Option<Instant> {
        Machine::poll_timeout(&self.member)
    }

    fn peer(&self, peer: NodeIndex, seats: usize) -> Option<&str> {
        Machine::peer(&self.member, peer, seats)
    }

    fn digest(&self) -> Sum {
        self.member.digest()
    }

    fn is_settled(&self) -> bool {
        self.member.is_settled()
    }

    fn max_message_bytes(&self) -> usize {
        self.member.config().max_message_bytes
    }

    fn summary(&self) -> String {
        self.member.summary()
    }
}

//! A node before its cluster is known. It rejects every request except `init`, which makes it a member.
//!
//! This module must never touch the state or gossip. The member's memory is already reserved, so a memory shortage
//! fails at startup.

use super::join::NEW_EPOCH;
use super::request;
use super::{Node, Rejected};
use crate::client::{self, Answer, Application, Done, Problem};
use crate::engine::Engine;
use crate::output::{Sink, SinkFull, Transmit};
use crate::time::Now;
use crate::wire::{Kind, Message, Out};

impl<S: Application> Node<S> {
    /// Handles a line while the cluster is unknown.
    #[cold]
    #[inline(never)]
    pub(super) fn handle_line_before_init(&mut self, now: Now, line: &[u8]) -> Result<(), Rejected> {
        let member = &mut self.member;
        if member.reply_waits {
            return Err(Rejected::ReplyPending);
        }
        // With a disk, a node stays in this state after `init`, until it has recovered.
        let knows_cluster = !member.engine.replica.causality.members.is_empty();
        if knows_cluster {
            return Err(Rejected::Recovering);
        }

        member.engine.stats.lines += 1;
        let mut message = Message::new();
        if let Err(malformed) = message.decode(line) {
            member.engine.stats.malformed_lines += 1;
            return Err(Rejected::Malformed(malformed));
        }
        if message.is_reply {
            member.engine.stats.replies_received += 1;
            return Ok(());
        }

        let has_reply_address = member.address_reply(&message);
        // Gossip gets no error reply, and no sender is a member yet.
        if message.kind.is_some_and(Kind::is_unanswered) {
            member.engine.stats.strangers += 1;
            return Err(Rejected::Stranger);
        }

        // The node does not know its id yet, so it replies under the id that the request was sent to.
        let has_own_id = match &message.dest {
            Some(dest) => member.reply.from.assign_id(dest, member.engine.limits.id_bytes),
            None => false,
        };
        let in_reply_to = match message.msg_id {
            Some(msg_id) if has_reply_address && has_own_id => msg_id,
            Some(_) | None => return member.reject_unanswerable(),
        };

        self.answer_before_init(now, line, &message, in_reply_to);
        Ok(())
    }

    /// Executes a request and prepares its reply.
    fn answer_before_init(&mut self, now: Now, line: &[u8], message: &Message<'_>, in_reply_to: i64) {
        match self.handle_init(now, line, message) {
            Ok(()) => self.member.reply.answer = Answer::Done(Done::Init),
            Err(problem) => self.member.reply_with_error(problem, message),
        }
        self.member.reply.in_reply_to = in_reply_to;

        if self.is_recovering() {
            // The reply is sent once recovery has finished and this incarnation is durable.
            self.member.init_waits = true;
        } else {
            self.member.reply_waits = true;
        }
    }

    /// Handles `init`, and rejects any other request.
    fn handle_init(&mut self, now: Now, line: &[u8], message: &Message<'_>) -> Result<(), Problem> {
        if message.kind != Some(Kind::Init) {
            return Err(Problem::NotInitialised);
        }
        request::check_duplicates(message)?;

        let Engine { replica, limits, config, .. } = &mut self.member.engine;
        client::init(message, &mut replica.causality.members, limits)?;
        if let Some(protocol) = self.member.protocol.as_deref_mut() {
            protocol.record_init(line, replica.causality.members.len());
        }

        // A node with a disk starts its incarnation in `Recovery::finish`.
        if !config.durable {
            self.member.begin(now, NEW_EPOCH);
        }
        Ok(())
    }

    /// Writes the pending reply, which is always an error before `init`.
    #[cold]
    #[inline(never)]
    pub(super) fn poll_reply_before_init<W: Sink>(&mut self, sink: &mut W) -> Result<Option<Transmit>, SinkFull> {
        let member = &mut self.member;
        if !member.reply_waits {
            return Ok(None);
        }
        member.reply_waits = false;

        let mut out = Out::new(sink);
        member.reply.write_refusal(&mut out, &member.next_msg_id);
        member.next_msg_id.advance();

        let sent = out.finish().map(|_| Some(Transmit::Reply));
        if sent.is_err() {
            member.engine.stats.sink_full += 1;
        }
        sent
    }
}

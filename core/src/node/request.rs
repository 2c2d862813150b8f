//! Dispatches a line: a peer's message goes to the engine, and a client's request goes to the client protocol.

use super::{Member, Rejected};
use crate::client::{Answer, Application, Context, Problem};
use crate::engine::{Dropped, Stranger};
use crate::id::Id;
use crate::replicated::Lane;
use crate::time::Now;
use crate::wire::gossip::{Foreign, Inbound, Lists, Received};
use crate::wire::{BadField, Key, Kind, Message, Str, Why, same};

impl<S: Application> Member<S> {
    /// Passes a decoded line to the engine or to the client protocol.
    #[inline]
    pub(super) fn dispatch(&mut self, now: Now, line: &[u8], message: &Message<'_>) -> Result<(), Rejected> {
        if message.is_reply {
            self.engine.stats.replies_received += 1;
            return Ok(());
        }

        let has_reply_address = self.address_reply(message);
        let is_for_me = message.dest.as_ref().is_some_and(|dest| self.is_me(dest));
        if !is_for_me {
            self.engine.stats.misdelivered += 1;
            return Err(Rejected::Misdelivered);
        }

        self.engine.ensure_gossip_started(now);
        if let Some(kind @ (Kind::Gossip | Kind::Replicate)) = message.kind {
            return self.receive_line(now, kind, message);
        }

        // Every other line is a client's request, which is executed only if it can be answered.
        let in_reply_to = match message.msg_id {
            Some(msg_id) if has_reply_address && self.protocol.is_some() => msg_id,
            Some(_) | None => return self.reject_unanswerable(),
        };

        if self.engine.replica.is_staging() {
            self.answer_when_durable(now, line, message, in_reply_to);
        } else {
            self.answer(now, line, message, in_reply_to);
        }
        Ok(())
    }

    /// Handles a `gossip` or `replicate` line from a peer.
    #[inline(never)]
    fn receive_line(&mut self, now: Now, kind: Kind, message: &Message<'_>) -> Result<(), Rejected> {
        let mut scratch = Id::new();
        // No node has an empty id.
        let src = message.src.and_then(|src| src.unescape(&mut scratch)).unwrap_or("");

        let has_duplicate = message.duplicate_envelope_field().is_some() || message.duplicate_known_field().is_some();
        // A rumormill peer states its incarnation, so its line is `Ours`. A line without one is `Foreign`.
        let foreign = match Inbound::decode(kind, message) {
            _ if has_duplicate => Foreign::Unreadable,
            Inbound::Ours(received) => return self.receive(now, src, kind, received),
            Inbound::Foreign(foreign) => foreign,
            Inbound::Unreadable => Foreign::Unreadable,
        };

        self.engine.receive_foreign(now, src, foreign).map_err(|Stranger| Rejected::Stranger)?;
        self.measure_convergence(now.at);
        Ok(())
    }

    /// Handles a rumormill message in either format.
    pub(super) fn receive<'m, L: Lists<'m>>(
        &mut self,
        now: Now,
        src: &str,
        kind: Kind,
        message: Received<'m, L>,
    ) -> Result<(), Rejected> {
        let lane = if kind == Kind::Replicate { Lane::Tick } else { Lane::Push };
        self.engine.receive(now, src, lane, message).map_err(|dropped| match dropped {
            Dropped::Stranger => Rejected::Stranger,
            Dropped::OtherProtocol => Rejected::OtherProtocol,
        })?;
        self.measure_convergence(now.at);
        Ok(())
    }

    /// Executes a request on a node with a disk, and queues the reply if it has to wait.
    // Separate from `answer`, so that a node without a disk skips these checks.
    #[inline(never)]
    fn answer_when_durable(&mut self, now: Now, line: &[u8], message: &Message<'_>, in_reply_to: i64) {
        let staged_index = self.engine.replica.staged_index();
        let mark = self.engine.replica.staged_mark();
        self.reserve_reply_space();

        self.answer(now, line, message, in_reply_to);
        if matches!(self.reply.answer, Answer::Error(_)) {
            // A request with several changes may have staged some of them before it failed.
            self.engine.replica.unstage(mark);
        }

        self.queue_reply_until_durable(staged_index, now.at);
    }

    /// Executes a request and prepares its reply for the next poll.
    #[inline(always)]
    fn answer(&mut self, now: Now, line: &[u8], message: &Message<'_>, in_reply_to: i64) {
        match self.execute_request(now, line, message) {
            Ok(answer) => self.reply.answer = answer,
            Err(problem) => self.reply_with_error(problem, message),
        }

        self.reply.in_reply_to = in_reply_to;
        self.reply_waits = true;
    }

    /// Passes a request to its handler.
    #[inline(always)]
    fn execute_request(&mut self, now: Now, line: &[u8], message: &Message<'_>) -> Result<Answer, Problem> {
        check_duplicates(message)?;

        let Self { engine, protocol, .. } = self;
        let Some(protocol) = protocol.as_deref_mut() else { return Err(Problem::UnknownType) };
        let mut cx = Context { engine, now };
        let answered = match (message.kind, message.type_name) {
            (Some(kind), _) => protocol.handle(kind, message, line, &mut cx),
            (None, Some(name)) => protocol.handle_own(name, message, line, &mut cx),
            (None, None) => Err(invalid_type_error(message)),
        };

        // Without peers, all members have the change already.
        if !self.engine.gossip.has_peers() {
            self.measure_convergence(now.at);
        }
        answered
    }

    /// Addresses the next reply to the sender of a message; false when it has no usable `src`.
    #[cfg_attr(feature = "fast", inline(always))]
    pub(super) fn address_reply(&mut self, message: &Message<'_>) -> bool {
        let Some(src) = &message.src else { return false };
        self.reply.to.assign_id(src, self.engine.limits.id_bytes)
    }

    /// Makes the next reply an error.
    #[cold]
    pub(super) fn reply_with_error(&mut self, problem: Problem, message: &Message<'_>) {
        self.engine.stats.errors_sent += 1;
        if let Problem::Full(bound) = problem {
            self.engine.full_tables.note(bound);
        }

        self.reply.answer = Answer::Error(problem);
        self.reply.name.clear();
        if matches!(problem, Problem::UnknownType)
            && let Some(type_name) = message.type_name
        {
            for character in type_name.chars() {
                // The name is truncated if it does not fit.
                let Ok(()) = self.reply.name.push(character) else { break };
            }
        }
    }

    /// Counts and rejects a request that has no usable reply address.
    pub(super) fn reject_unanswerable<T>(&mut self) -> Result<T, Rejected> {
        self.engine.stats.unanswerable += 1;
        Err(Rejected::Unanswerable)
    }

    #[inline]
    fn is_me(&self, dest: &Str<'_>) -> bool {
        let members = &self.engine.replica.causality.members;
        if dest.is_escaped() {
            return dest.is(members.id(members.me()));
        }
        same(dest.raw(), members.id_bytes(members.me()))
    }
}

#[inline]
pub(super) fn check_duplicates(message: &Message<'_>) -> Result<(), Problem> {
    if message.has_duplicate() { duplicate_field_error(message) } else { Ok(()) }
}

#[cold]
fn duplicate_field_error(message: &Message<'_>) -> Result<(), Problem> {
    if let Some(part) = message.duplicate_envelope_field() {
        return Err(Problem::EnvelopeTwice(part));
    }
    match message.duplicate_known_field() {
        Some(key) => Err(BadField { key, why: Why::Twice }.into()),
        None => Ok(()),
    }
}

/// The error for a message whose type is missing or not a string.
#[cold]
fn invalid_type_error(message: &Message<'_>) -> Problem {
    let why = if message.need(Key::Type).is_ok() { Why::Not("a string") } else { Why::Missing };
    BadField { key: Key::Type, why }.into()
}

//! A node before its cluster is known. It rejects every request except `init`, which makes it a member.
//!
//! This module must never touch the state or gossip. The member's memory is already reserved, so a memory shortage
//! fails at startup.

use super::request;
use super::{Node, Rejected};
use crate::client::{self, Answer, Application, Done, Problem};
use crate::config::{Config, ConfigError, Options};
use crate::engine::Engine;
use crate::output::{Sink, SinkFull, Transmit};
use crate::storage::Limits;
use crate::time::Now;
use crate::wire::{Kind, Message, Out};

/// Validates a configuration and its capacities.
pub(super) fn check<S: Application>(config: &Config, limits: &Limits) -> Result<(), ConfigError> {
    if !S::ADJUSTABLE && *limits != S::LIMITS {
        return Err(ConfigError::Capacity { name: "capacities of fixed storage", min: 0, max: 0 });
    }
    if !config.strategy.is_available::<S>() {
        return Err(ConfigError::NoStrategy);
    }
    config.check(limits)
}

/// Like [`check`], for all options. Returns the capacities of the tables.
pub(super) fn check_options<S: Application>(options: &Options) -> Result<Limits, ConfigError> {
    let limits = options.limits.unwrap_or(S::LIMITS);
    let min = options.min_message_bytes(&limits);
    if S::ADJUSTABLE && options.feature_level > 0 && options.config.max_message_bytes < min {
        return Err(ConfigError::MessageBytes { min });
    }
    check::<S>(&options.config, &limits)?;
    Ok(options.table_limits::<S>())
}

impl<S: Application> Node<S> {
    /// Handles a line while the cluster is unknown.
    #[cold]
    #[inline(never)]
    pub(super) fn handle_first_lines(&mut self, now: Now, line: &[u8]) -> Result<(), Rejected> {
        let member = &mut self.member;
        if member.reply_waits {
            return Err(Rejected::ReplyPending);
        }
        if !member.engine.replica.causality.members.is_empty() {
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
        let answerable = member.address_reply(&message);
        if message.kind.is_some_and(Kind::is_unanswered) {
            member.engine.stats.strangers += 1;
            return Err(Rejected::Stranger);
        }
        let (from, id_bytes) = (&mut member.reply.from, member.engine.limits.id_bytes);
        let named = message.dest.as_ref().is_some_and(|dest| from.assign_id(dest, id_bytes));
        let Some(in_reply_to) = message.msg_id.filter(|_| answerable && named) else {
            return member.unanswerable();
        };
        let done = self.init(now, &message);
        let member = &mut self.member;
        match done {
            Ok(()) => member.reply.answer = Answer::Done(Done::Init),
            Err(problem) => member.refuse(problem, &message),
        }
        member.reply.in_reply_to = in_reply_to;
        member.reply_waits = true;
        if self.is_recovering() {
            // The reply is sent once recovery has finished and this incarnation is durable.
            let member = &mut self.member;
            member.init_waits = core::mem::take(&mut member.reply_waits);
        }
        Ok(())
    }

    /// Handles `init`, and rejects any other request.
    fn init(&mut self, now: Now, message: &Message<'_>) -> Result<(), Problem> {
        if message.kind != Some(Kind::Init) {
            return Err(Problem::NotInitialised);
        }
        request::check_duplicates(message)?;
        let Engine { replica, limits, config, .. } = &mut self.member.engine;
        client::init(message, &mut replica.causality.members, limits)?;
        if !config.durable {
            self.member.begin(now, None);
        }
        Ok(())
    }

    /// Writes the pending reply, which is always an error before `init`.
    #[cold]
    #[inline(never)]
    pub(super) fn poll_refused<W: Sink>(&mut self, sink: &mut W) -> Result<Option<Transmit>, SinkFull> {
        let member = &mut self.member;
        if !core::mem::take(&mut member.reply_waits) {
            return Ok(None);
        }
        let mut out = Out::new(sink);
        member.reply.write_refusal(&mut out, &member.next_msg_id);
        member.next_msg_id.advance();
        let sent = out.finish().map(|_| Some(Transmit::Reply));
        member.engine.stats.sink_full += u64::from(sent.is_err());
        sent
    }
}

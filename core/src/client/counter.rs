//! The PN-counter: `add` with `delta`, `read` as an integer, `gossip_status`.

use super::answer::{Source, write_body};
use super::{Answered, Application, ClientProtocol, Context, Done, Shape};
use crate::config::Workload;
use crate::output::Sink;
use crate::wire::{BadField, Key, Message, Out, Token, integer};

/// Replies to requests on the counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Answer {
    /// `read_ok`
    Value(i128),
    /// `gossip_status_ok`
    Status {
        /// The counter's value on this node.
        local_value: i128,
        /// The number of gossip rounds so far.
        gossip_rounds: u64,
        /// The number of peers known to have the same state.
        peers_synced: u64,
        /// See [`super::Bench::counter_convergence_ms`].
        convergence_ms: u64,
    },
}

impl Answer {
    pub(super) fn write<S: Application, W: Sink>(self, out: &mut Out<'_, W>, _: &Source<'_, S>) {
        match self {
            Self::Value(value) => write_body!(out, "read_ok", { "value" => out.wide(value) }),
            Self::Status { local_value, gossip_rounds, peers_synced, convergence_ms } => {
                write_body!(out, "gossip_status_ok", {
                    "local_value" => out.wide(local_value),
                    "gossip_rounds" => out.unsigned(gossip_rounds),
                    "peers_synced" => out.unsigned(peers_synced),
                    "convergence_ms" => out.unsigned(convergence_ms),
                });
            }
        }
    }
}

impl<S: Application> ClientProtocol<S> {
    pub(super) fn add_delta(&mut self, message: &Message<'_>, cx: &mut Context<'_, S>) -> Answered {
        self.add_token(message.need(Key::Delta)?, cx)
    }

    #[inline(always)]
    pub(super) fn add_token(&mut self, delta: Token<'_>, cx: &mut Context<'_, S>) -> Answered {
        let is_grow_only = cx.engine.config.workload == Some(Workload::GCounter);
        let min = if is_grow_only { 0 } else { i64::MIN };
        let delta = integer(delta, min, i64::MAX).map_err(|why| BadField { key: Key::Delta, why })?;

        let accepted = cx.engine.replica.add(delta);
        let has_changed = cx.notify_gossip(accepted, Key::Delta)?;
        if has_changed {
            self.bench.counter_changed(cx.engine.replica.last_seq(), cx.now.at);
        }

        self.shape = Some(Shape::Count);
        Ok(Done::Add.into())
    }

    pub(super) fn gossip_status(&self, cx: &mut Context<'_, S>) -> Answer {
        Answer::Status {
            local_value: cx.engine.replica.store.counter.value(),
            gossip_rounds: cx.engine.gossip.rounds(),
            peers_synced: cx.engine.peers_that_agree(),
            convergence_ms: self.bench.counter_convergence_ms(cx.now.at),
        }
    }
}

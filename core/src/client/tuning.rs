//! Requests that configure and inspect gossip: `configure`, `gossip_stats` and `gossip_round`.

use super::answer::{Source, write_body};
use super::{Answered, Application, Context, Done, Problem};
use crate::config::{Config, FANOUT, INTERVAL_MS, Strategy};
use crate::output::Sink;
use crate::wire::{BadField, Key, Message, Out, Why};

/// Replies to the gossip requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Answer {
    /// `gossip_stats_ok`
    Stats,
    /// `gossip_round_ok`
    Round {
        /// The number of peers chosen.
        peers_contacted: u64,
        /// The number of messages queued.
        messages_sent: u64,
    },
}

impl Answer {
    pub(super) fn write<S: Application, W: Sink>(self, out: &mut Out<'_, W>, source: &Source<'_, S>) {
        match self {
            Self::Stats => {
                let received = source.engine.stats.broadcasts_received;
                let sent = source.engine.stats.gossip_messages_sent;
                write_body!(out, "gossip_stats_ok", {
                    "broadcasts_received" => out.unsigned(received),
                    "gossip_messages_sent" => out.unsigned(sent),
                    "messages_per_op" => out.ratio(sent, received),
                    "unique_messages" => out.unsigned(source.engine.replica.store.set.len() as u64),
                });
            }
            Self::Round { peers_contacted, messages_sent } => write_body!(out, "gossip_round_ok", {
                "peers_contacted" => out.unsigned(peers_contacted),
                "messages_sent" => out.unsigned(messages_sent),
            }),
        }
    }
}

pub(super) fn configure<S: Application>(message: &Message<'_>, cx: &mut Context<'_, S>) -> Answered {
    let fanout = parse_optional_int(message, Key::Fanout, FANOUT)?;
    let interval_ms = parse_optional_int(message, Key::GossipIntervalMs, INTERVAL_MS)?;
    let strategy = parse_strategy(message)?;

    if strategy.is_some_and(|strategy| !strategy.is_available::<S>()) {
        return Err(BadField { key: Key::Strategy, why: Why::Not("\"rumor\" on this node") }.into());
    }
    if fanout.is_none() && interval_ms.is_none() && strategy.is_none() {
        return Err(Problem::FanoutOrInterval);
    }
    let changed = Config { strategy: strategy.unwrap_or(cx.engine.config.strategy), ..cx.engine.config };
    if changed.max_message_bytes < changed.min_message_bytes(&cx.engine.limits) {
        return Err(BadField { key: Key::Strategy, why: Why::Not("compatible with max_message_bytes") }.into());
    }

    // The request is valid. Both numbers were range-checked above, so the conversions succeed.
    let config = &mut cx.engine.config;
    config.strategy = changed.strategy;
    if let Some(Ok(fanout)) = fanout.map(u8::try_from) {
        config.fanout = fanout;
    }
    if let Some(Ok(interval_ms)) = interval_ms.map(u32::try_from) {
        config.gossip_interval_ms = Some(interval_ms);
    }

    cx.engine.configure(cx.now.at);
    Ok(Done::Configure.into())
}

fn parse_optional_int(message: &Message<'_>, key: Key, (min, max): (u32, u32)) -> Result<Option<i64>, BadField> {
    match message.get(key) {
        None => Ok(None),
        Some(_) => message.int(key, i64::from(min), i64::from(max)).map(Some),
    }
}

fn parse_strategy(message: &Message<'_>) -> Result<Option<Strategy>, BadField> {
    if message.get(Key::Strategy).is_none() {
        return Ok(None);
    }

    let name = message.text(Key::Strategy)?;
    let found = Strategy::ALL.into_iter().find(|strategy| name.is(strategy.name()));
    found.map(Some).ok_or(BadField { key: Key::Strategy, why: Why::Not(Strategy::NAMES) })
}

pub(super) fn gossip_round<S: Application>(cx: &mut Context<'_, S>) -> Answer {
    let (peers_contacted, messages_sent) = cx.engine.round_now(cx.now.at);
    Answer::Round { peers_contacted, messages_sent }
}

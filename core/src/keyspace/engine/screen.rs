//! Decides what the keyspace does with a peer's message, before anything of it is merged.
//!
//! A node of version 0.1.12 starts with the plain map even if it allows the keyspace. It announces that in its digests,
//! and switches when it is greeted. A rolling upgrade meets such a node whenever one is new or has restarted without a
//! disk. It ignores the greeting while another of its members does not allow the keyspace, even one that is down.

use super::{Context, Engine, FEATURE_LEVEL_MAX};
use crate::header::{Header, Probe, ProbeKind};
use crate::id::NodeIndex;
use crate::replicated::{GcWatermark, Product};
use crate::time::{Instant, Now};
use crate::wire::gossip::{Lists, Received, RowName};

/// The digest row by which a node of version 0.1.12 announces that it allows the keyspace.
const ANNOUNCEMENT: &[u8] = b"~level@2";

const HELLO_INTERVAL_MS: u64 = 250;
/// A peer that sends the plain map after this many greetings and this time will not switch. Fewer may have been lost,
/// and a burst may answer messages that were already in flight.
const IGNORED_GREETINGS: u8 = 3;
const SWITCH_TIMEOUT_MS: u64 = 5_000;

/// The greetings that a peer has not followed yet.
#[derive(Clone, Copy, Debug)]
pub(super) struct Greetings {
    first_at: Instant,
    last_at: Instant,
    count: u8,
}

/// What to do with a member's message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Disposition {
    /// Read it as gossip.
    Gossip,
    /// Do nothing more: it was a probe, or counts as lost.
    Done,
    /// Reject it: the sender's running process cannot use the keyspace, or does not switch to it.
    OtherProtocol,
}

/// Whether the sender of a message uses the keyspace, or will do so when it is greeted.
pub(crate) fn supports_keyspace<'m, L: Lists<'m>>(message: &Received<'m, L>) -> bool {
    let is_announcement = |(name, _)| matches!(name, RowName::Text(text) if text.raw() == ANNOUNCEMENT);
    match message.header.level {
        Some(header) if header.level >= FEATURE_LEVEL_MAX => header.level == FEATURE_LEVEL_MAX,
        Some(_) | None => message.lists.rows().any(is_announcement),
    }
}

impl<S: Product> Context<'_, S> {
    /// Makes a peer of version 0.1.12 switch to the keyspace.
    fn greet(&mut self, node: NodeIndex) {
        let Some(peer) = self.state.peers.get_mut(node) else { return };
        if peer.greetings.is_some_and(|sent| self.now.ms_since(sent.last_at) < HELLO_INTERVAL_MS) {
            return;
        }

        let sent = peer.greetings.get_or_insert(Greetings { first_at: self.now, last_at: self.now, count: 0 });
        sent.last_at = self.now;
        sent.count = sent.count.saturating_add(1);
        self.state.outbox.push(node, ProbeKind::Hello, 0);
    }

    fn ignores_greetings(&self, node: NodeIndex) -> bool {
        let sent = self.state.peers.get(node).and_then(|peer| peer.greetings);
        sent.is_some_and(|sent| {
            sent.count >= IGNORED_GREETINGS && self.now.ms_since(sent.first_at) >= SWITCH_TIMEOUT_MS
        })
    }
}

impl<S: Product> Engine<S> {
    /// Applies the rules of the keyspace to a member's message before anything of it is merged.
    #[inline(never)]
    pub(crate) fn screen_for_keyspace<'m, L: Lists<'m>>(
        &mut self,
        from: NodeIndex,
        message: &Received<'m, L>,
        now: Now,
    ) -> Disposition {
        let Header { ranked, incarnation, level, floor_us, .. } = message.header;
        if !ranked && !self.is_impossible_incarnation(incarnation) {
            self.gossip.record_incarnation(from, incarnation, now.at);
        }

        // A late message of an earlier incarnation says nothing about the running process, which may have been
        // converted or have lost its data. Its entries are still merged, but its clock and probe do not count.
        let is_current = ranked || self.gossip.incarnation_of(from) == Some(incarnation);

        let Some(mut cx) = self.context(now.at) else { return Disposition::Gossip };
        cx.refresh_peers();
        if !supports_keyspace(message) {
            self.stats.refused_unreadable += 1;
            return if is_current { Disposition::OtherProtocol } else { Disposition::Done };
        }

        // The plain map does not mark the skips that hide deletions or holes, so this node would take them for
        // overwritten entries. Nothing is lost: the sender switches on the greeting, and sends its entries again.
        let Some(level) = level.filter(|level| level.level == FEATURE_LEVEL_MAX) else {
            let is_held_back = is_current && cx.ignores_greetings(from);
            cx.greet(from);
            return if is_held_back { Disposition::OtherProtocol } else { Disposition::Done };
        };
        if is_current && let Some(peer) = cx.state.peers.get_mut(from) {
            peer.greetings = None;
        }

        // A stale message would extend its TTLs by the suspension. The sender treats it as lost.
        if cx.is_stale(from, level.wall_ms, now.wall_us) {
            return Disposition::Done;
        }

        // The floor is raised before the entries are merged, or a late copy of a deleted value would lie above it and
        // be accepted. A resync pass also frees only values at or below it.
        //
        // Ignore an impossibly high floor: new timestamps must exceed the floor, so it would block all writes.
        if self.replica.causality.clock.is_possible(floor_us) {
            self.replica.restore_watermark(GcWatermark { stamp_us: floor_us });
        }

        if is_current && let Some(mut cx) = self.context(now.at) {
            cx.note_wall_clock(from, level.wall_ms);
            cx.note_heard(from);

            // A deadline that is set now would move when the uptime is corrected, so the message counts as lost.
            let is_verified = cx.verify_downtime();
            if !is_verified {
                return Disposition::Done;
            }

            match level.probe {
                Some(Probe { kind: ProbeKind::Fates, id }) => self.handle_fates(from, id, &message.lists, now.at),
                Some(Probe { kind: ProbeKind::Holdings, id }) if message.header.full => {
                    self.handle_handover(from, id, &message.lists, now.at);
                }
                Some(probe) => cx.read_probe(from, probe, message),
                None => {}
            }
        }
        if level.probe.is_some() { Disposition::Done } else { Disposition::Gossip }
    }
}

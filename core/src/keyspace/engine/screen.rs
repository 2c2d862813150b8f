//! Decides what the keyspace does with a peer's message, before anything of it is merged.

use super::Engine;
use crate::header::{Header, Probe, ProbeKind};
use crate::id::NodeIndex;
use crate::replicated::{GcWatermark, Product};
use crate::time::Now;
use crate::wire::gossip::{Lists, Received};

/// What to do with a member's message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Disposition {
    /// Read it as gossip.
    Gossip,
    /// Do nothing more: it was a probe, or counts as lost.
    Done,
    /// Reject it: the sender's running process does not use the keyspace.
    OtherProtocol,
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
        let Header { ranked, incarnation, floor_us, .. } = message.header;
        if !ranked && !self.is_impossible_incarnation(incarnation) {
            self.gossip.record_incarnation(from, incarnation, now.at);
        }

        // A late message of an earlier incarnation says nothing about the running process, which may have been
        // converted or have lost its data. Its entries are still merged, but its clock and probe do not count.
        let is_current = ranked || self.gossip.incarnation_of(from) == Some(incarnation);

        let Some(mut cx) = self.context(now.at) else { return Disposition::Gossip };
        cx.refresh_peers();
        let Some(level) = message.header.keyspace() else {
            self.stats.refused_unreadable += 1;
            return if is_current { Disposition::OtherProtocol } else { Disposition::Done };
        };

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

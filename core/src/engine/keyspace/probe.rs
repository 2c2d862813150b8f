//! Probes: the messages of check-ins, resync passes and inquiries. They use the format of gossip messages, but bypass
//! the gossip strategy, so they cause no retransmissions and do not count against its windows.

use core::ops;

use super::inquiry::write_fates;
use super::ranges::{Cursor, ForeignDot, PAGE_ENTRIES, PAGE_RANGES, RangeWriter, dead_in, find_row, name, ranges};
use super::{Context, Engine, announcements};
use crate::causality::Range;
use crate::header::{Header, LevelHeader, Probe, ProbeKind};
use crate::id::{NodeIndex, mix};
use crate::output::{Sink, SinkFull};
use crate::replicated::Product;
use crate::storage::{Buf, Limits, Storage};
use crate::time::Now;
use crate::wire::gossip::{Form, Lists, Received, SizeLimit, Writer};
use crate::wire::{Kind, Out};

/// Maximum number of ranges in all responses that wait to be sent.
const QUEUED_RANGES: usize = 4 * PAGE_RANGES;
/// Size limit of the ranges in one message.
const PAGE_BYTES: usize = 32 << 10;

#[derive(Clone, Debug)]
struct Queued {
    to: NodeIndex,
    probe: Probe,
    /// Indices in [`Outbox::ranges`]: the response to `Holdings` and whether it is complete, or the request `Holes`.
    page: (ops::Range<usize>, bool),
    /// The last dot of the request `Holes`, if only ranges of unknown rows follow the page.
    foreign_end: Option<ForeignDot>,
}

/// The probes that wait to be sent: at most one of each kind per peer.
#[derive(Clone)]
pub(super) struct Outbox<S: Storage> {
    queued: S::Changing<Queued>,
    ranges: S::Changing<Range>,
    ids: u64,
}

impl<S: Storage> Outbox<S> {
    pub(super) fn new(limits: &Limits) -> Self {
        let kinds = ProbeKind::Fates as usize;
        let queued = S::Changing::with_limit(limits.nodes.saturating_mul(kinds));
        Self { queued, ranges: S::Changing::with_limit(QUEUED_RANGES), ids: 0 }
    }

    /// Returns a new request id, which is unlikely to match a late response to this process or an earlier one. Ids
    /// advance by 2, so `id - 1` matches no request of this process.
    pub(super) fn next_id(&mut self, incarnation: u64) -> u32 {
        self.ids += 2;
        (mix(incarnation) >> 40).wrapping_add(self.ids) as u32
    }

    pub(super) fn push(&mut self, to: NodeIndex, kind: ProbeKind, id: u32) {
        self.push_page(to, Probe { kind, id }, (0..0, false));
    }

    fn push_page(&mut self, to: NodeIndex, probe: Probe, page: (ops::Range<usize>, bool)) {
        self.enqueue(Queued { to, probe, page, foreign_end: None });
    }

    fn enqueue(&mut self, new: Queued) {
        match self.queued.iter_mut().find(|queued| queued.to == new.to && queued.probe.kind == new.probe.kind) {
            Some(queued) => *queued = new,
            // Cannot fail: the queue has capacity for one probe of each kind per peer.
            None => drop(self.queued.push(new)),
        }
    }

    fn pop(&mut self) {
        self.queued.truncate(self.queued.len().saturating_sub(1));
        if self.queued.is_empty() {
            self.ranges.clear();
        }
    }
}

impl<S: Product> Context<'_, S> {
    pub(super) fn read_probe<'m, L: Lists<'m>>(
        &mut self,
        from: NodeIndex,
        Probe { kind, id }: Probe,
        message: &Received<'m, L>,
    ) {
        let causality = &self.replica.causality;
        match kind {
            // The peer has switched and drops the messages of lower levels, so resend what it is missing.
            ProbeKind::Hello => self.gossip.copy_to_one(from),
            ProbeKind::Behind | ProbeKind::Fates => {}
            ProbeKind::CheckIn => {
                let is_applied = |(name, frontier)| {
                    find_row(causality, name).is_some_and(|row| causality.rows.get(row).frontier >= frontier)
                };
                let is_covered = message.lists.digest().all(is_applied);
                self.handle_check_in(from, id, is_covered);
            }
            ProbeKind::Confirm => self.handle_confirm(from, id, &message.lists),
            ProbeKind::Holdings => {
                let mut is_certain = !self.needs_resync();
                let (outbox, replica) = (&mut self.state.outbox, &*self.replica);
                let (start, mut budget) = (outbox.ranges.len(), 2 * PAGE_ENTRIES);
                let is_whole = ranges(causality, &message.lists, |held| {
                    is_certain &= replica.store.map.first_keyspace_hole(held).is_none();
                    let push = |dead| outbox.ranges.len() < start + PAGE_RANGES && outbox.ranges.push(dead).is_ok();
                    dead_in(replica, held, &mut budget, push)
                });
                let kind = if is_certain { ProbeKind::Dead } else { ProbeKind::DeadSoFar };
                outbox.push_page(from, Probe { kind, id }, (start..outbox.ranges.len(), is_whole));
            }
            ProbeKind::Holes => self.queue_fates(from, id, &message.lists),
            ProbeKind::Dead | ProbeKind::DeadSoFar if self.is_handover(from, id) => self.handle_handover_response(from),
            ProbeKind::Dead | ProbeKind::DeadSoFar => self.handle_dead(from, id, kind == ProbeKind::Dead, message),
        }
    }

    /// Queues the response to a list of holes.
    fn queue_fates<'m>(&mut self, to: NodeIndex, id: u32, holes: &impl Lists<'m>) {
        let causality = &self.replica.causality;
        let outbox = &mut self.state.outbox;
        let start = outbox.ranges.len();
        let push = |hole| outbox.ranges.len() < start + PAGE_RANGES && outbox.ranges.push(hole).is_ok();
        let is_whole = ranges(causality, holes, push);

        let page = (start..outbox.ranges.len(), false);
        let foreign_end = if is_whole { ForeignDot::at_end_of(causality, holes) } else { None };
        outbox.enqueue(Queued { to, probe: Probe { kind: ProbeKind::Fates, id }, page, foreign_end });
    }

    /// Writes the digest and ranges of a probe. Returns true only for a handover request, and for a response that has
    /// all the dead ranges of the requested page. A truncated digest does not affect the result.
    fn write_lists<W: Sink, F: Form>(
        &mut self,
        queued: &Queued,
        huge_bytes: Option<usize>,
        writer: &mut Writer<'_, '_, W, F>,
    ) -> bool {
        let (causality, Probe { kind, id }) = (&self.replica.causality, queued.probe);
        let mut outages = writer.incarnations();
        if kind == ProbeKind::Confirm && self.replica.store.map.uses_keyspace_level_2() {
            self.outages().all(|(node, number)| outages.incarnation(causality.members.id(node), number));
        }
        outages.end();
        let mut digest = writer.digest();
        let mut list = |(row, frontier)| frontier == 0 || digest.row(name(causality, row), frontier);
        match kind {
            ProbeKind::CheckIn => drop(self.state.check_in.snapshot.iter().copied().all(list)),
            ProbeKind::Confirm | ProbeKind::Dead | ProbeKind::DeadSoFar | ProbeKind::Fates => {
                // This node's own row comes first, because a short message may have no space for the others.
                let own = self.replica.own_row();
                let with_dormant = kind != ProbeKind::Confirm && self.gossip.is_missing_dormant(queued.to);
                let others = causality.rows.awake(with_dormant).map(|(row, _)| row).filter(|row| Some(*row) != own);
                own.into_iter().chain(others).all(|row| list((row, causality.rows.get(row).frontier)));
            }
            ProbeKind::Hello | ProbeKind::Behind | ProbeKind::Holdings | ProbeKind::Holes => {}
        }
        announcements((self.replica.store.map.feature_level(), self.state.allowed_level))
            .all(|name| digest.row(name, 0));
        digest.end();
        let (mut data, (page, is_whole)) = (writer.data(), queued.page.clone());
        let page = self.state.outbox.ranges.get(page).unwrap_or(&[]);
        if kind == ProbeKind::Fates {
            if let Some(huge_bytes) = huge_bytes {
                data.reserve_huge_entry(huge_bytes);
            }
            write_fates(&mut data, self.replica, page, queued.foreign_end.as_ref(), self.state.uptime.durable_us());
            data.end();
            return false;
        }
        let mut ranges = RangeWriter { data, causality, last: None };
        ranges.data.bound(PAGE_BYTES);
        if kind == ProbeKind::Holes {
            self.write_holes(id, &mut ranges);
        }
        let is_handover = kind == ProbeKind::Holdings && self.is_handover(queued.to, id);
        if is_handover {
            self.write_dead_beyond_gaps(&mut ranges);
        }
        match self.state.resync.cursor(id).filter(|_| kind == ProbeKind::Holdings) {
            Some(Cursor::Start) => self.state.resync.listed(Cursor::FIRST),
            Some(Cursor::After(start)) => self.state.resync.listed(ranges.holdings(&self.replica.store.map, start)),
            Some(Cursor::End) | None => {}
        }
        let fits = page.iter().all(|range| ranges.push(*range));
        ranges.data.end();
        is_handover || is_whole && fits
    }
}

impl<S: Product> Engine<S> {
    /// The fields that level 1 adds to a header; `None` at level 0.
    pub(in crate::engine) fn keyspace_header(&self, probe: Option<Probe>, now: Now) -> Option<LevelHeader> {
        let wall_ms = now.wall_us.unwrap_or(0) / 1_000;
        self.uses_keyspace().then_some(LevelHeader { level: self.feature_level(), wall_ms, probe })
    }

    /// The receiver of the next probe, if one waits.
    #[inline]
    pub(crate) fn next_keyspace_probe(&self) -> Option<NodeIndex> {
        self.keyspace.as_deref()?.outbox.queued.last().map(|queued| queued.to)
    }

    /// Writes the next probe, like [`Engine::write_message`].
    pub(in crate::engine) fn write_keyspace_probe<W: Sink, F: Form>(
        &mut self,
        now: Now,
        size_limit: SizeLimit<F>,
        head: &[u8],
        number: u64,
        sink: &mut W,
    ) -> Result<Option<NodeIndex>, SinkFull> {
        let Some(queued) = self.keyspace.as_deref().and_then(|state| state.outbox.queued.last().cloned()) else {
            return Ok(None);
        };
        let mut header = Header {
            incarnation: self.gossip.incarnation(),
            level: self.keyspace_header(Some(queued.probe), now),
            floor_us: self.replica.store.map.watermark().stamp_us,
            number: Some(number.cast_signed()),
            ..Header::default()
        };
        let is_large = queued.probe.kind == ProbeKind::Fates && self.has_large_entries();
        let huge_bytes = is_large.then(|| self.huge_entry_bytes());
        let size_limit = if let Some(bytes) = huge_bytes {
            size_limit.with_large_entry().with_entry_bytes(bytes)
        } else {
            size_limit
        };
        let mut out = Out::new(sink);
        let mut writer =
            Writer::new(&mut out, size_limit, head, self.replica.causality.members.id(queued.to), Kind::Gossip);
        writer.header(&header, None);
        if let Some(mut cx) = self.context(now.at) {
            header.full = cx.write_lists(&queued, huge_bytes, &mut writer);
            cx.state.outbox.pop();
        }
        writer.finish(&header);
        self.stats.gossip_messages_sent += 1;
        out.finish().map(|_| Some(queued.to))
    }
}

//! Probes: the messages of check-ins, resync passes and inquiries. They use the format of gossip messages, but bypass
//! the gossip strategy, so they cause no retransmissions and do not count against its windows.
//!
//! | request | lists | response |
//! |---|---|---|
//! | `CheckIn` | the sender's frontiers | `Confirm`, or `Behind` if the receiver has not reached them |
//! | `Holdings` | the dots that the sender stores | `Dead`, or `DeadSoFar` if the receiver may have missed deletions |
//! | `Holes` | the sender's holes | `Fates` |
//!
//! The format has no fields for some of this content, so a probe borrows those of gossip:
//!
//! | field | in | meaning |
//! |---|---|---|
//! | incarnations | `Confirm` | the members that the sender cannot reach, each with a number that identifies its outage |
//! | skips | `Holdings`, `Holes`, `Dead`, `DeadSoFar` | the listed ranges of dots, alternating with the gaps between them |
//! | `full` | `Holdings` | the request is a handover (`handover.rs`), and lists dead dots instead of stored ones |
//! | `full` | `Dead`, `DeadSoFar` | the response covers the whole request, so the pass may go on to its next page |

use core::ops;

use super::inquiry::write_fates;
use super::ranges::{
    Cursor, ForeignDot, PAGE_ENTRIES, PAGE_RANGES, RangeWriter, find_row, row_name, visit_dead, visit_ranges,
};
use super::{Context, Engine};
use crate::causality::Range;
use crate::header::{Header, KEYSPACE_LEVEL, LevelHeader, Probe, ProbeKind};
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
    /// Indices in [`Outbox::ranges`]: the response to `Holdings`, or the request `Holes`.
    page: ops::Range<usize>,
    /// Whether the page is the complete response to `Holdings`.
    is_whole: bool,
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
        self.enqueue(Queued { to, probe: Probe { kind, id }, page: 0..0, is_whole: false, foreign_end: None });
    }

    /// Adds a range to the page that begins at index `start`. Returns false if the page or the outbox is full.
    fn push_range(&mut self, start: usize, range: Range) -> bool {
        if self.ranges.len() >= start + PAGE_RANGES {
            return false;
        }
        self.ranges.push(range).is_ok()
    }

    /// Replaces an earlier probe of the same kind, which is obsolete. A request that gets no response is repeated.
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
            ProbeKind::Behind | ProbeKind::Fates => {}
            ProbeKind::CheckIn => {
                let is_applied = |(name, frontier)| {
                    find_row(causality, name).is_some_and(|row| causality.rows.get(row).frontier >= frontier)
                };
                let is_covered = message.lists.digest().all(is_applied);
                self.handle_check_in(from, id, is_covered);
            }
            ProbeKind::Confirm => self.handle_confirm(from, id, &message.lists),
            ProbeKind::Holdings => self.queue_dead(from, id, &message.lists),
            ProbeKind::Holes => self.queue_fates(from, id, &message.lists),
            ProbeKind::Dead | ProbeKind::DeadSoFar if self.is_handover(from, id) => self.handle_handover_response(from),
            ProbeKind::Dead | ProbeKind::DeadSoFar => self.handle_dead(from, id, kind == ProbeKind::Dead, message),
        }
    }

    /// Queues the response to a list of the dots that a peer stores.
    fn queue_dead<'m>(&mut self, to: NodeIndex, id: u32, holdings: &impl Lists<'m>) {
        // A node that still needs a resync pass (a *task* in `resync.rs`) may store deleted values itself, and a hole
        // may be a deletion. It cannot report either, so `DeadSoFar` makes the requester ask the other peers too.
        let mut is_certain = !self.needs_resync();
        let replica = &*self.replica;
        let outbox = &mut self.state.outbox;

        let start = outbox.ranges.len();
        let mut budget = 2 * PAGE_ENTRIES;
        let is_whole = visit_ranges(&replica.causality, holdings, |held| {
            is_certain &= replica.store.map.first_keyspace_hole(held).is_none();
            visit_dead(replica, held, &mut budget, |dead| outbox.push_range(start, dead))
        });

        let kind = if is_certain { ProbeKind::Dead } else { ProbeKind::DeadSoFar };
        let page = start..outbox.ranges.len();
        outbox.enqueue(Queued { to, probe: Probe { kind, id }, page, is_whole, foreign_end: None });
    }

    /// Queues the response to a list of holes.
    fn queue_fates<'m>(&mut self, to: NodeIndex, id: u32, holes: &impl Lists<'m>) {
        let causality = &self.replica.causality;
        let outbox = &mut self.state.outbox;
        let start = outbox.ranges.len();
        let has_all_holes = visit_ranges(causality, holes, |hole| outbox.push_range(start, hole));

        let page = start..outbox.ranges.len();

        // The last dot tells the requester that all holes before it are answered for. After a truncated page, it would
        // close holes whose entries this node stores.
        let foreign_end = if has_all_holes { ForeignDot::at_end_of(causality, holes) } else { None };
        outbox.enqueue(Queued { to, probe: Probe { kind: ProbeKind::Fates, id }, page, is_whole: false, foreign_end });
    }

    /// A truncated list is safe: the receiver then assumes that the omitted members may store any entry.
    fn write_outages<W: Sink, F: Form>(&self, kind: ProbeKind, writer: &mut Writer<'_, '_, W, F>) {
        let mut outages = writer.incarnations();
        if kind == ProbeKind::Confirm {
            for (node, number) in self.outages() {
                let fits = outages.incarnation(self.replica.causality.members.id(node), number);
                if !fits {
                    break;
                }
            }
        }
        outages.end();
    }

    /// Writes as many of a probe's frontiers as fit.
    fn write_digest<W: Sink, F: Form>(&self, queued: &Queued, writer: &mut Writer<'_, '_, W, F>) {
        let causality = &self.replica.causality;
        let kind = queued.probe.kind;
        let mut digest = writer.digest();
        let mut try_write =
            |row, frontier| if frontier == 0 { true } else { digest.row(row_name(causality, row), frontier) };

        match kind {
            ProbeKind::CheckIn => {
                for (row, frontier) in self.state.check_in.snapshot.iter() {
                    if !try_write(*row, *frontier) {
                        break;
                    }
                }
            }
            ProbeKind::Confirm | ProbeKind::Dead | ProbeKind::DeadSoFar | ProbeKind::Fates => {
                // This node's own row comes first, because a short message may have no space for the others.
                let own = self.replica.own_row();
                let with_dormant = kind != ProbeKind::Confirm && self.gossip.is_missing_dormant(queued.to);
                let others = causality.rows.awake(with_dormant).map(|(row, _)| row).filter(|row| Some(*row) != own);
                for row in own.into_iter().chain(others) {
                    if !try_write(row, causality.rows.get(row).frontier) {
                        break;
                    }
                }
            }
            ProbeKind::Behind | ProbeKind::Holdings | ProbeKind::Holes => {}
        }
        digest.end();
    }

    /// Writes the ranges or fates of a probe, and returns the header's flag `full`. That is set only for a handover
    /// request, and for a response that has all the dead ranges of the requested page.
    fn write_data<W: Sink, F: Form>(
        &mut self,
        queued: &Queued,
        huge_bytes: Option<usize>,
        writer: &mut Writer<'_, '_, W, F>,
    ) -> bool {
        let Probe { kind, id } = queued.probe;
        let page = self.state.outbox.ranges.get(queued.page.clone()).unwrap_or(&[]);
        let mut data = writer.data();

        if kind == ProbeKind::Fates {
            if let Some(huge_bytes) = huge_bytes {
                data.reserve_huge_entry(huge_bytes);
            }
            write_fates(&mut data, self.replica, page, queued.foreign_end.as_ref(), self.state.uptime.durable_us());
            data.end();
            return false;
        }

        // The ranges of a request are chosen only now.
        let mut ranges = RangeWriter { data, causality: &self.replica.causality, last: None };
        ranges.data.bound(PAGE_BYTES);
        if kind == ProbeKind::Holes {
            self.write_holes(id, &mut ranges);
        }
        let is_handover = kind == ProbeKind::Holdings && self.is_handover(queued.to, id);
        if is_handover {
            self.write_dead_beyond_gaps(&mut ranges);
        }
        if kind == ProbeKind::Holdings {
            match self.state.resync.cursor(id) {
                // The first request of a pass only fetches the source's version vector. It lists nothing, so the next
                // page starts at the first dot.
                Some(Cursor::Start) => self.state.resync.note_listed(Cursor::FIRST),
                Some(Cursor::After(start)) => {
                    let next = ranges.write_holdings(&self.replica.store.map, start);
                    self.state.resync.note_listed(next);
                }
                // Nothing is left to list, or the request belongs to a handover or to a pass that has moved on.
                Some(Cursor::End) | None => {}
            }
        }

        let mut is_whole = queued.is_whole;
        for range in page {
            if !ranges.push(*range) {
                is_whole = false;
                break;
            }
        }
        ranges.data.end();
        is_handover || is_whole
    }
}

impl<S: Product> Engine<S> {
    /// The fields that the keyspace adds to a header; `None` with the plain map.
    pub(crate) fn keyspace_header(&self, probe: Option<Probe>, now: Now) -> Option<LevelHeader> {
        let wall_ms = now.wall_us.unwrap_or(0) / 1_000;
        self.uses_keyspace().then_some(LevelHeader { level: KEYSPACE_LEVEL, wall_ms, probe })
    }

    /// The receiver of the next probe, if one waits.
    #[inline]
    pub(crate) fn next_keyspace_probe(&self) -> Option<NodeIndex> {
        self.keyspace.as_deref()?.outbox.queued.last().map(|queued| queued.to)
    }

    /// Writes the next probe, like [`Engine::write_message`].
    pub(crate) fn write_keyspace_probe<W: Sink, F: Form>(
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

        // Only this probe carries entries.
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
            cx.write_outages(queued.probe.kind, &mut writer);
            cx.write_digest(&queued, &mut writer);
            header.full = cx.write_data(&queued, huge_bytes, &mut writer);
            cx.state.outbox.pop();
        }
        writer.finish(&header);

        self.stats.gossip_messages_sent += 1;
        out.finish().map(|_| Some(queued.to))
    }
}

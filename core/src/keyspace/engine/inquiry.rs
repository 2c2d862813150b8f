//! The inquiry finds out what has become of the entries behind this node's holes.
//!
//! It follows a check-in. Page by page, the node lists its holes to one confirming member after the other. A member
//! returns its visible entries and deletions, and names the dots that it knows to be dead. Those holes close. The
//! others close too, unless an unreachable member may store their entries.
//!
//! The result of the check-in, its *verdict*, takes effect only after the inquiry, because a hidden entry may be hidden
//! only for lack of another entry of its key.

use super::check_in::Confirmed;
use super::freeing::may_be_renewed;
use super::peers::Peer;
use super::ranges::{ForeignDot, PAGE_ENTRIES, PAGE_RANGES, RangeWriter, Target, find_row, row_name, visit_dead};
use super::resync::{Attempts, CATCH_UP_TIMEOUT_MS, POLL_MS, RETRY_INTERVAL_MS};
use super::{BATCH_SIZE, Context, Engine, NEVER};
use crate::causality::{Dot, Entry, Range, RowId};
use crate::gossip::DotRange;
use crate::header::ProbeKind;
use crate::id::NodeIndex;
use crate::keyspace::map::DotSet;
use crate::output::Sink;
use crate::replicated::{LwwMap, Product, Replica, Replicated as _};
use crate::storage::{Buf, Limits, Scratch as _, Storage};
use crate::time::Instant;
use crate::wire::gossip::{Data, Form, Lists, Note, ReadChunks};
use crate::wire::{Item, SEQ_MAX};

/// If check-ins do not complete, for example because a member is far behind, an inquiry without a verdict starts after
/// this many of their periods.
const OVERDUE_PERIODS: u64 = 5;
/// All holes are listed again after this time, because a reachable member may have received their entries meanwhile.
const RELIST_INTERVAL_MS: u64 = 10_000;
/// The interval grows by 1 ms per this many holes.
const HOLES_PER_MS: u64 = 10;
/// How often one inquiry lists the open holes at most.
const LAPS_MAX: u8 = 3;
/// Size limit of a response, apart from its first entry.
const RESPONSE_BYTES: usize = 256 << 10;
/// Each late response doubles the retry interval, up to this many times. Otherwise a slow link would carry nothing but
/// copies of the first response.
const BACKOFFS_MAX: u8 = 6;

const FIRST: Dot = Dot { row: RowId(0), seq: 0 };
/// The notes of a skip whose dots the responder knows nothing about.
const UNKNOWN: [Option<Note>; 2] = [Some(Note::Hole), None];

#[derive(Clone, Copy, Debug)]
enum Phase {
    /// The next request has to be chosen.
    Idle,
    /// Waiting for the response to request `id`.
    Asking { id: u32, attempts: Attempts },
    /// Waiting for the dots that the member had when it responded, which include the successors of the dead ones.
    CatchingUp { until: Instant },
    /// Closing the dead ranges, from this index on.
    Closing { next: usize },
    /// All members have answered for the page. Closing its holes, from this index on.
    Settling { next: usize },
}

#[derive(Clone, Copy, Debug)]
struct Run {
    /// `None` if the holes that no member knows have to stay open.
    verdict: Option<Confirmed>,
    /// The member that is being asked. It has answered for the holes of the page up to `cursor`.
    member: NodeIndex,
    cursor: Dot,
    phase: Phase,
    /// Whether a member has returned an entry in this lap, which is one pass over the holes.
    has_restored: bool,
    lap: u8,
    /// The uptime at the start of the first lap.
    started_us: u64,
    /// Whether all holes were listed, and all returned entries stored.
    is_exhaustive: bool,
}

impl Run {
    fn note_returned_entry(&mut self, is_stored: bool) {
        self.has_restored = true;
        if !is_stored {
            // The entry is not dead, so its hole must stay open.
            self.is_exhaustive = false;
            self.verdict = None;
        } else if let Some(verdict) = &mut self.verdict {
            // Entries that were hidden for lack of this one may be visible again.
            verdict.frees_hidden = false;
        }
    }
}

#[derive(Clone)]
pub(super) struct Inquiry<S: Storage> {
    run: Option<Run>,
    /// The holes of this lap. Some may have closed since.
    listed: DotSet,
    /// The listed ranges that the members are being asked about.
    page: S::PerKey<Range>,
    /// The dead ranges in the last response, and the frontiers that this node must reach before it closes them.
    dead: S::PerKey<Range>,
    target: Target<S>,
    /// The number of the last inquiry that has ended.
    completed: u64,
    /// The responses to abandoned requests since the last verdict. They count for all members, because a verdict needs
    /// a timely response from each of them.
    late_responses: u8,
    /// While a response is being stored, entries that have waited since before this uptime may be evicted. Otherwise 0.
    pub(super) displaces_before_us: u64,
    /// When an inquiry starts even without a verdict.
    overdue_at: Instant,
    /// An inquiry that starts from then on lists all holes.
    pub(super) relist_at: Instant,
    wake_at: Instant,
}

impl<S: Storage> Inquiry<S> {
    pub(super) fn new(limits: &Limits) -> Self {
        Self {
            run: None,
            listed: DotSet::new(usize::MAX),
            page: S::PerKey::with_limit(PAGE_RANGES),
            dead: S::PerKey::with_limit(PAGE_RANGES),
            target: Target::new(limits),
            completed: 0,
            late_responses: 0,
            displaces_before_us: 0,
            overdue_at: NEVER,
            relist_at: Instant::ZERO,
            wake_at: NEVER,
        }
    }

    pub(super) fn is_running(&self) -> bool {
        self.run.is_some()
    }

    /// Whether there are holes whose entries a reachable member may still return.
    pub(super) fn is_pending(&self, map: &LwwMap<S>) -> bool {
        map.keyspace_holes().is_some_and(|holes| self.is_running() || holes.needs_inquiry())
    }

    pub(super) fn wake_at(&self) -> Instant {
        if self.is_running() { self.wake_at } else { self.overdue_at }
    }

    /// Drops the verdict, because the members or their reachability have changed.
    pub(super) fn revoke(&mut self) {
        if let Some(run) = &mut self.run {
            run.verdict = None;
        }
    }

    /// The number of the first inquiry that will list all holes that are open now.
    pub(super) fn next_number(&self) -> u64 {
        self.completed + 1 + u64::from(self.is_running())
    }

    pub(super) fn has_completed(&self, number: u64) -> bool {
        self.completed >= number
    }

    pub(super) fn note_heard(&mut self, from: NodeIndex) {
        if let Some(run) = &mut self.run
            && run.member == from
            && let Phase::Asking { attempts, .. } = &mut run.phase
        {
            attempts.note_heard();
        }
    }

    /// The run, if it waits for the response to request `id`.
    fn asking(&self, id: u32) -> Option<Run> {
        self.run.filter(|run| matches!(run.phase, Phase::Asking { id: open, .. } if open == id))
    }

    fn load_page(&mut self, after: Dot) {
        self.page.clear();
        for range in self.listed.after(after) {
            if self.page.push(range).is_err() {
                break;
            }
        }
    }

    /// The holes of the page after `cursor`.
    fn remaining<'s>(&'s self, map: &'s LwwMap<S>, cursor: Dot) -> impl Iterator<Item = Range> {
        let start = self.page.partition_point(|range| (range.row.0, range.last) <= (cursor.row.0, cursor.seq));
        let clip = move |range: &Range| {
            if range.row == cursor.row { Range { after: range.after.max(cursor.seq), ..*range } } else { *range }
        };
        self.page.iter().skip(start).map(clip).flat_map(|range| map.keyspace_holes_within(range))
    }
}

impl<S: Product> Context<'_, S> {
    /// Starts an inquiry with the members that have confirmed. Returns false if there are no holes to list.
    pub(super) fn start_inquiry(&mut self, verdict: Option<Confirmed>) -> bool {
        // Holes that were listed before are waiting for an unreachable member, so they can close once all have
        // confirmed.
        let lists_all = verdict.is_some_and(|verdict| verdict.by_all) || self.state.inquiry.relist_at <= self.now;
        if lists_all {
            self.relist_holes();
        }
        self.start_lap();

        let inquiry = &mut self.state.inquiry;
        if lists_all {
            inquiry.relist_at = self.now.plus_ms(RELIST_INTERVAL_MS + inquiry.listed.ranges() as u64 / HOLES_PER_MS);
        }
        if inquiry.listed.is_empty() {
            return false;
        }

        for peer in self.state.peers.all_mut() {
            peer.is_asked = peer.answers_inquiries();
        }
        inquiry.run = Some(Run {
            verdict,
            member: NodeIndex(0),
            cursor: FIRST,
            phase: Phase::Idle,
            has_restored: false,
            lap: 1,
            started_us: self.replica.store.map.keyspace_now_us(),
            is_exhaustive: lists_all,
        });
        inquiry.wake_at = self.now;
        inquiry.overdue_at = NEVER;
        true
    }

    fn start_lap(&mut self) {
        // The listing includes the skipped holes, so later ones need not wait for the peers that have skipped these.
        self.distrust_skips();
        if let Some(holes) = self.replica.store.map.keyspace_holes_mut() {
            holes.list_into(&mut self.state.inquiry.listed);
            self.state.inquiry.load_page(FIRST);
        }
    }

    pub(super) fn advance_inquiry(&mut self) {
        if let Some(run) = self.state.inquiry.run {
            if self.state.inquiry.wake_at <= self.now {
                self.state.inquiry.wake_at = self.now;
                self.state.inquiry.run = self.step(run);
            }
            return;
        }

        // Usually the end of a check-in starts an inquiry. This timer is for check-ins that do not end.
        if !self.has_unlisted_holes() {
            self.state.inquiry.overdue_at = NEVER;
        } else if self.state.inquiry.overdue_at == NEVER {
            self.state.inquiry.overdue_at = self.now.plus_ms(OVERDUE_PERIODS * self.period_ms());
        } else if self.state.inquiry.overdue_at <= self.now {
            self.state.inquiry.overdue_at = self.now.plus_ms(self.period_ms());
            if self.state.peers.all().iter().any(Peer::answers_inquiries) {
                self.start_inquiry(None);
            }
        }
    }

    /// Takes the next step of an inquiry whose timer has fired. Returns `None` when it is over.
    fn step(&mut self, run: Run) -> Option<Run> {
        let inquiry = &mut self.state.inquiry;
        let phase = match run.phase {
            Phase::Idle => return self.choose_request(run),
            // The holes have closed meanwhile. A response to an empty list names no dot, and so never ends the wait.
            Phase::Asking { .. } if inquiry.remaining(&self.replica.store.map, run.cursor).next().is_none() => {
                return self.choose_request(run);
            }
            Phase::Asking { id, attempts } if attempts.are_exhausted() => {
                if let Some(peer) = self.state.peers.get_mut(run.member) {
                    peer.is_asked = false;
                    peer.abandoned_request = Some(id);
                }

                // The silent member may store the entries. With a verdict, their holes would close as if nobody did.
                return Some(Run { verdict: None, phase: Phase::Idle, ..run });
            }
            Phase::Asking { id, attempts } => self.ask_about_holes(run.member, id, attempts),
            // A dead dot may only have been overwritten. If its hole closed before the successor has arrived, this node
            // would report the key as deleted, and a peer could free the last copy.
            Phase::CatchingUp { .. } if inquiry.target.is_reached(&self.replica.causality.rows) => {
                Phase::Closing { next: 0 }
            }

            // The member may have died. Its dead ranges are treated like holes that it does not know.
            Phase::CatchingUp { until } if until <= self.now => Phase::Idle,
            Phase::CatchingUp { .. } => {
                inquiry.wake_at = self.now.plus_ms(POLL_MS);
                run.phase
            }
            Phase::Closing { next } => self.close_dead_ranges(next),
            Phase::Settling { next } => return self.settle_page(run, next),
        };
        Some(Run { phase, ..run })
    }

    fn ask_about_holes(&mut self, member: NodeIndex, id: u32, earlier: Attempts) -> Phase {
        self.state.outbox.push(member, ProbeKind::Holes, id);

        let attempts = earlier.plus_one();
        let interval_ms = RETRY_INTERVAL_MS << self.state.inquiry.late_responses;
        self.state.inquiry.wake_at = self.now.plus_ms(interval_ms * u64::from(attempts.sent));
        Phase::Asking { id, attempts }
    }

    fn close_dead_ranges(&mut self, mut next: usize) -> Phase {
        for _ in 0..BATCH_SIZE {
            let Some(range) = self.state.inquiry.dead.get(next).copied() else { return Phase::Idle };
            let Some(closed) = self.close_holes(range) else {
                self.state.inquiry.wake_at = self.now.plus_ms(POLL_MS);
                break;
            };

            self.state.inquiry.dead[next].after = closed;
            if closed == range.last {
                next += 1;
            }
        }
        Phase::Closing { next }
    }

    /// Continues with the same member, the next member or the next page.
    fn choose_request(&mut self, run: Run) -> Option<Run> {
        let inquiry = &self.state.inquiry;
        let map = &self.replica.store.map;
        let members = self.state.peers.all().iter().filter(|peer| peer.is_asked && peer.node >= run.member);
        let mut requests = members.map(|peer| (peer.node, if peer.node == run.member { run.cursor } else { FIRST }));
        let next = requests.find(|(_, cursor)| inquiry.remaining(map, *cursor).next().is_some());
        let Some((member, cursor)) = next else { return self.settle_page(run, 0) };

        let id = self.state.outbox.next_id(self.gossip.incarnation());
        let phase = self.ask_about_holes(member, id, Attempts::NONE);
        Some(Run { member, cursor, phase, ..run })
    }

    /// Closes a batch of the page's holes that no member has returned and no unreachable member can store.
    fn settle_page(&mut self, run: Run, mut next: usize) -> Option<Run> {
        for _ in 0..BATCH_SIZE {
            let Some(range) = self.state.inquiry.page.get(next).copied() else { return self.turn_page(run) };

            // A closed hole counts as a deletion. So a hole stays open if an unreachable member may store its entry, or
            // if it has opened since the listing, and no member was asked about it.
            let has_unreachable = run.verdict.is_some_and(|verdict| !verdict.by_all);
            let last_shared = if has_unreachable { self.state.check_in.last_shared(range.row) } else { 0 };
            let closable = Range { after: range.after.max(last_shared), ..range };
            let Some(hole) = self.replica.store.map.keyspace_holes().and_then(|holes| holes.first_listed(closable))
            else {
                next += 1;
                continue;
            };

            // Without a verdict, the holes stay open for the next inquiry.
            if run.verdict.is_none() {
                self.relist_holes();
                return self.turn_page(run);
            }

            let Some(closed) = self.close_holes(hole) else {
                self.state.inquiry.wake_at = self.now.plus_ms(POLL_MS);
                break;
            };
            self.state.inquiry.page[next].after = closed;
        }
        Some(Run { phase: Phase::Settling { next }, ..run })
    }

    /// Continues with the next page or the next lap. Returns `None` when the inquiry is over.
    fn turn_page(&mut self, run: Run) -> Option<Run> {
        let run = Run { member: NodeIndex(0), cursor: FIRST, phase: Phase::Idle, ..run };
        let inquiry = &mut self.state.inquiry;
        if let Some(Range { row, last, .. }) = inquiry.page.last().copied() {
            inquiry.load_page(Dot { row, seq: last });
        }
        if !inquiry.page.is_empty() {
            return Some(run);
        }

        if run.has_restored && run.lap < LAPS_MAX {
            // The returned entries may have displaced other entries of their keys.
            self.start_lap();
            return Some(Run { has_restored: false, lap: run.lap + 1, ..run });
        }

        self.end_inquiry(run);
        None
    }

    fn end_inquiry(&mut self, run: Run) {
        self.state.inquiry.listed.clear();
        self.state.inquiry.completed += 1;

        // `answered_inquiry` ends a repair. If a hole was not listed, or its entry was refused or evicted again, a peer
        // could depart with the only copy, or a new primary could start without it.
        let has_displaced = run.has_restored && self.has_unlisted_holes();
        if run.is_exhaustive && !has_displaced {
            for peer in self.state.peers.all_mut().iter_mut().filter(|peer| peer.is_asked) {
                peer.answered_inquiry = self.state.inquiry.completed;
            }
        }

        if run.verdict.is_some() {
            self.state.inquiry.late_responses = 0;
        }
        self.state.check_in.confirmed = run.verdict;
    }

    /// Lists the holes of request `id`, unless it is obsolete.
    pub(super) fn write_holes<W: Sink, F: Form>(&self, id: u32, ranges: &mut RangeWriter<'_, '_, '_, S, W, F>) {
        let Some(run) = self.state.inquiry.asking(id) else { return };
        for hole in self.state.inquiry.remaining(&self.replica.store.map, run.cursor) {
            if !ranges.push(hole) {
                break;
            }
        }
    }
}

/// What a response says about a range of dots.
enum Fate<'a> {
    Unknown,
    Dead,
    /// An entry and its remaining time in milliseconds.
    Live(Entry<'a>, Option<u64>),
}

/// Writes the fates of ranges that ascend within each row.
struct FateWriter<'d, 'o, 'w, 'n, S: Product, W: Sink, F: Form> {
    data: &'d mut Data<'o, 'w, 'n, W, F>,
    replica: &'n Replica<S>,
    /// The last dot that was written.
    last: Option<Dot>,
}

impl<S: Product, W: Sink, F: Form> FateWriter<'_, '_, '_, '_, S, W, F> {
    /// Returns false if the range does not fit.
    fn push(&mut self, Range { row, after, last }: Range, fate: &Fate<'_>) -> bool {
        match self.last.filter(|previous| previous.row == row && previous.seq <= after) {
            Some(previous) if previous.seq == after => {}
            Some(previous) => {
                // The dots between two ranges may be alive, and a plain skip would report them as dead.
                let gap_fits = self.data.annotated(UNKNOWN, after - previous.seq, None);
                if !gap_fits {
                    return false;
                }
            }
            None => {
                self.data.end();
                self.data.begin(row_name(&self.replica.causality, row), after);
            }
        }

        self.last = Some(Dot { row, seq: last });
        match fate {
            Fate::Unknown => self.data.annotated(UNKNOWN, last - after, None),
            Fate::Dead => self.data.skip(last - after),
            Fate::Live(entry, ms) => self.data.annotated([None, ms.map(Note::Remaining)], 0, Some(entry)),
        }
    }
}

/// Writes the response to a list of holes. Its last dot tells the requester where to continue, so a complete response
/// ends with the last dot of the request. That is `foreign_end` if this node does not know its row.
///
/// An entry counts as live unless it was hidden before `durable_us`, because a renewal may be waiting for the disk.
pub(super) fn write_fates<'n, S: Product, W: Sink, F: Form>(
    data: &mut Data<'_, '_, 'n, W, F>,
    replica: &'n Replica<S>,
    holes: &[Range],
    foreign_end: Option<&'n ForeignDot>,
    durable_us: u64,
) {
    data.bound(RESPONSE_BYTES);
    let map = &replica.store.map;
    let mut writer = FateWriter { data, replica, last: None };
    let mut budget = PAGE_ENTRIES;

    for hole in holes {
        let mut rest = *hole;
        // Each iteration passes one stored entry.
        loop {
            let stored = map.seek(rest.row, rest.after).filter(|at| map.seq(*at) <= rest.last);
            let gap = Range { last: stored.map_or(rest.last, |at| map.seq(at) - 1), ..rest };
            // A gap has no entries, so it needs no budget.
            let gap_fits = visit_dead(replica, gap, &mut { usize::MAX }, |dead| writer.push(dead, &Fate::Dead));
            if !gap_fits {
                return;
            }

            let Some(at) = stored else { break };
            let dot = Range::of(Dot { row: rest.row, seq: map.seq(at) });
            budget -= 1;

            // The requester may still store what a skipped deletion has replaced.
            let is_deletion = || map.outline(at.slot).is_some_and(|(key, value, _)| !may_be_renewed(key, value));
            if map.was_visible_since(at.slot, durable_us) || is_deletion() {
                let entry = map.entry(at, &replica.causality);
                let fits = writer.push(dot, &Fate::Live(entry, map.remaining_ms_of(&entry)));
                if !fits || budget == 0 {
                    return;
                }
            } else if budget == 0 {
                writer.push(dot, &Fate::Unknown);
                return;
            }
            rest.after = dot.last;
        }
    }

    let end = holes.last().map(|hole| Dot { row: hole.row, seq: hole.last });
    if let Some(end) = end.filter(|end| writer.last != Some(*end)) {
        writer.push(Range::of(end), &Fate::Unknown);
    }

    if let Some(end) = foreign_end {
        data.end();
        data.begin(end.row_name(), end.seq - 1);
        data.annotated(UNKNOWN, 1, None);
    }
}

impl<S: Product> Engine<S> {
    /// Handles a member's response: stores the returned entries, and notes the dead ranges.
    #[cold]
    pub(super) fn handle_fates<'m>(&mut self, from: NodeIndex, id: u32, lists: &impl Lists<'m>, now: Instant) {
        let Some(state) = self.keyspace.as_deref_mut() else { return };
        let inquiry = &mut state.inquiry;
        if state.peers.get(from).is_some_and(|peer| peer.abandoned_request == Some(id)) {
            inquiry.late_responses = BACKOFFS_MAX.min(inquiry.late_responses + 1);
        }

        // An earlier request has listed other holes. Its response could move the cursor past holes that the member was
        // not asked about, and those would close.
        let Some(mut run) = inquiry.asking(id).filter(|run| run.member == from) else { return };
        let Some(chunks) = lists.data() else { return };

        inquiry.dead.clear();
        // Otherwise the entries of a key that does not fit would displace each other in every lap.
        inquiry.displaces_before_us = run.started_us;
        let start = run.cursor;
        self.read_fates(&mut run, chunks, now);

        let Some(inquiry) = self.keyspace.as_deref_mut().map(|state| &mut state.inquiry) else { return };
        inquiry.displaces_before_us = 0;

        // After a response without progress, the timer repeats the request.
        if run.cursor != start {
            run.phase = Phase::Idle;
            inquiry.wake_at = now;
            inquiry.target.clear();
            if !inquiry.dead.is_empty() {
                // The successors may be in a row that is unknown here. The dead ranges then close no hole.
                let knows_all_rows = inquiry.target.extend(&self.replica.causality, lists);
                if knows_all_rows {
                    run.phase = Phase::CatchingUp { until: now.plus_ms(CATCH_UP_TIMEOUT_MS) };
                }
            }
        }
        inquiry.run = Some(run);
    }

    /// Applies the items of a response, and advances the run's cursor to its last dot.
    fn read_fates<'m>(&mut self, run: &mut Run, mut chunks: impl ReadChunks<'m>, now: Instant) {
        let mut scratch = self.scratch.lend();
        // Bounded by the length of the message.
        while let Some((name, mut seq)) = chunks.chunk() {
            let Some(row) = find_row(&self.replica.causality, name) else { break };

            // A note applies to the next entry or skip.
            let mut remaining_ms = None;
            let mut is_unknown = false;
            while let Some(item) = chunks.item() {
                let after = seq;
                match item {
                    Item::Entry(raw) => match Note::of(&raw) {
                        Some(Note::Remaining(ms)) => remaining_ms = Some(ms),
                        Some(Note::Hole) => is_unknown = true,
                        Some(Note::Horizon(_)) => {}
                        None => {
                            seq = (seq + 1).min(SEQ_MAX);
                            let is_stored = match raw.resolve(scratch.as_mut()) {
                                Some(entry) => self.fill_hole(Dot { row, seq }, &entry, remaining_ms, now),
                                None => false,
                            };
                            remaining_ms = None;
                            run.note_returned_entry(is_stored);
                        }
                    },
                    Item::Skip(count) => {
                        seq = (seq + count).min(SEQ_MAX);
                        let is_dead = !is_unknown && after < seq;
                        is_unknown = false;
                        if is_dead && let Some(state) = self.keyspace.as_deref_mut() {
                            // A range that does not fit is treated like one that the member does not know.
                            let _ = state.inquiry.dead.push(Range { row, after, last: seq });
                        }
                    }
                    Item::Int(_) => {}
                }
            }

            run.cursor = core::cmp::max_by_key(run.cursor, Dot { row, seq }, |dot| (dot.row.0, dot.seq));
        }
        self.scratch.give_back(scratch);
    }

    /// Stores a returned entry under its old dot. Returns false if its hole remains.
    fn fill_hole(&mut self, dot: Dot, entry: &Entry<'_>, remaining_ms: Option<u64>, now: Instant) -> bool {
        // A hole can span dots that are not marked, after a crash or an overflow. Gossip delivers those. If the
        // hole has closed since the request, the key may have been deleted, and storing the entry would undo that.
        let is_seen = self.replica.causality.rows.get(dot.row).contains(dot.seq);
        if !is_seen || self.replica.store.map.keyspace_holes_within(Range::of(dot)).next().is_none() {
            return true;
        }
        if !LwwMap::<S>::owns(entry.tag) {
            return false;
        }

        let merged = self.retry_with_eviction(now, |engine| engine.replica.remerge(dot, entry));
        if merged.is_err() {
            return false;
        }
        self.replica.store.map.set_remaining(&self.replica.causality, dot, remaining_ms);
        self.mark_unsaved(DotRange::dot(dot, None), now);

        if let Some(cx) = self.context(now) {
            if let Some(events) = cx.events {
                events.push_applied(dot);
            }
            cx.state.stats.restored += 1;
            cx.gossip.handle_state_change(now);
            // The member may have missed a deletion of the entry.
            cx.state.resync.add_task_for_any_peer(now);
        }
        true
    }
}

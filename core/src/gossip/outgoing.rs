//! What a peer is sent: which rumors, rows, sessions and entries, in which order, and where the next message continues
//! if one was cut.
//!
//! A message is made in this order: [`Gossip::plan`], [`Gossip::outgoing`], the lists and entries of the [`Outgoing`],
//! [`Gossip::written`]. This module knows no bytes: the writer says what does not fit any more.

mod selection;

use super::policy::Assumed;
use super::send_window::Goal;
use super::{Agreement, Control, DotRange, Gossip, Offer, Reasons, Resume, Rule, Sent, Want};
use crate::causality::{Row, RowId, Rows};
use crate::id::{NodeIndex, Value};
use crate::replicated::{Lane, Product, Replica, Status};
use crate::storage::Storage;
use crate::time::Instant;

pub use selection::Page;
use selection::{Phase, Place, Selection};

/// A push to a peer that was heard within this time, in milliseconds, carries all that the peer lacks, not only rumors.
const FRESH_MS: u64 = 5_000;
/// A push carries all that the peer lacks only up to this number of changes. A peer that lacks more asks one node for
/// them; if every node that pushed sent them too, each change would arrive many times.
pub(super) const UNASKED_CHANGES: u64 = 1_024;
/// A member that has left this many messages unanswered may have started again, and know nobody.
const UNANSWERED: u8 = 2;
/// The same, in milliseconds since it was heard. Answers to a relay may take a second and a half.
const UNANSWERED_MS: u64 = 2_000;
/// How many rows of past epochs a digest lists, in turn, besides the rows that moved. So restarts do not make messages
/// longer.
const PAST_ROWS: u32 = 4;

/// Where the message after one that was cut continues.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Sending {
    place: Option<Place>,
    /// Messages that went to the present peer at once before this one, and the bytes of those that hand something over.
    burst: u8,
    bytes: usize,
}

/// The next message: its receiver and its reasons.
#[derive(Debug)]
#[must_use = "the peer waits until the message was written"]
pub struct Plan {
    to: NodeIndex,
    reasons: Reasons,
    /// Whether this is the last message to the peer for now.
    last: bool,
    /// Bytes that the peer may be handed.
    window: usize,
    /// This node's digest in short.
    sum: u64,
    now: Instant,
    /// Whether the peer is a member.
    is_member: bool,
    /// See [`Gossip::notice`].
    notice: Option<DotRange>,
}

impl Plan {
    /// The peer.
    #[must_use]
    pub const fn to(&self) -> NodeIndex {
        self.to
    }

    /// The lane whose message it is.
    #[must_use]
    pub fn lane(&self) -> Lane {
        self.reasons.lane.unwrap_or(Lane::Push)
    }
}

/// What one peer is sent, made from the state as it is now.
pub struct Outgoing<'e, S: Product> {
    gossip: &'e Gossip<S>,
    plan: &'e Plan,
    control: Option<Control>,
    start: Place,
    selection: Selection<'e, S>,
}

names_itself!(impl[S: Product] Outgoing<'_, S>, "Outgoing");

/// Whether all sessions that the peer may lack were named; if not, the member with which the next list begins.
#[derive(Clone, Copy, Debug)]
pub struct Named(Result<(), u32>);

/// Which rows a digest lists.
#[derive(Clone, Copy, Debug)]
pub struct Listed {
    /// `Ok` if the digest lists all rows that moved and all of the newest epochs; else the step at which it was cut.
    rows: Result<(), u32>,
    /// The row of a past epoch with which the next digest continues.
    past_from: u32,
}

/// Where the entries of a message ended.
#[derive(Clone, Copy, Debug)]
pub struct Ended {
    end: Place,
    /// The row at which the message ended, and the row with which the walk over the rows begins.
    row: u32,
    first: u32,
    /// The last dot that was written.
    last: Option<(RowId, u64)>,
    listed: Listed,
    /// The ordinal of the message; 0 without one.
    ord: u32,
    /// Whether the message is part of a repair.
    repairs: bool,
    /// Whether the message holds all that the sender has for the peer. Only strategy `relay` says so.
    pub full: bool,
    /// What the message asks for.
    pub want: Want,
}

impl<S: Product> Gossip<S> {
    /// Whether a message to any peer waits.
    #[must_use]
    #[inline]
    pub fn is_waiting(&self) -> bool {
        self.shared.peers.is_waiting()
    }

    /// The next message, if a peer waits for one. It may have `most` bytes.
    pub fn plan(&mut self, replica: &Replica<S>, most: usize, now: Instant) -> Option<Plan> {
        let (to, reasons) = self.shared.peers.first()?;
        let sum = replica.sum().short();
        self.shared.refresh(sum);
        let Sending { burst, bytes, .. } = self.sending;
        let window = self.shared.peers.window(to).saturating_sub(bytes);
        let may_follow = self.shared.peers.may_burst(to, now) || !self.keeps(Rule::Window);
        let last = burst + 1 >= reasons.burst.max(1) || window <= most || (burst == 0 && !may_follow);
        let is_member = !S::MEMBERS_CHANGE || self.shared.ranks.contains(to);
        let notice = self.notice(to, is_member, replica, now);
        Some(Plan { to, reasons, last, window, sum, now, is_member, notice })
    }

    /// The entry that says whether a peer is a member, or that this node is none. Between two of which one is none, only that is said. A new
    /// member may know nobody yet, and lets itself be joined by who sends it; so may a member that was restarted and has not answered. One
    /// whose session is known has answered another member.
    fn notice(&self, to: NodeIndex, is_member: bool, replica: &Replica<S>, now: Instant) -> Option<DotRange> {
        let members = &replica.store.members;
        let has_left = !is_member && members.status(self.shared.me()) == Some(Status::Out);
        let dot = members.dot(if has_left { self.shared.me() } else { to })?;
        let peers = &self.shared.peers;
        let was_heard = peers.was_heard(to) || self.shared.view.session(to).is_some();
        let answers = was_heard && (peers.unheard(to) < UNANSWERED || peers.is_fresh(to, now, UNANSWERED_MS));
        (!is_member || !answers).then(|| DotRange::dot(dot, None))
    }

    /// What the message of a plan holds.
    pub fn outgoing<'e>(&'e self, plan: &'e Plan, replica: &'e Replica<S>) -> Outgoing<'e, S> {
        let offer = self.offer(plan.to, plan.now);
        let selection = self.select(plan, &offer, replica);
        let start = self.sending.place.unwrap_or(selection.start());
        Outgoing { gossip: self, plan, control: offer.control, start, selection }
    }

    fn select<'e>(&'e self, plan: &'e Plan, offer: &Offer<'e>, replica: &'e Replica<S>) -> Selection<'e, S> {
        let Plan { to: peer, reasons, window, now, is_member, .. } = *plan;
        let settled = !is_member || self.shared.agreement.contains(peer);
        let vector = self.shared.peers.vector(peer);
        let fresh = self.shared.peers.is_fresh(peer, now, FRESH_MS);
        let resume = self.shared.peers.resume(peer);
        let assumed = offer.assumed;
        let bounded = self.keeps(Rule::Window);
        let on_top = assumed.as_ref().is_some_and(|assumed| assumed.at.is_some());
        let bounded = bounded && !assumed.as_ref().is_some_and(Assumed::is_stuck);
        // A strategy that makes assumptions (`relay`) decides by itself when it answers a peer that lacks much.
        let peers = &self.shared.peers;
        let has_room =
            !bounded || if assumed.is_some() { peers.has_room(peer, now) } else { peers.may_fill(peer, now) };
        let all = plan.notice.is_some() || self.shared.peers.lacks_dormant(peer);
        let unasked =
            || changes_lacking(&replica.causality.rows, vector.unwrap_or(&[]), all) <= UNASKED_CHANGES || !bounded;
        let is_lost = plan.notice.is_some() && self.shared.peers.was_heard(peer);
        let heard = vector.is_some() || !self.shared.peers.was_heard(peer);
        // If nothing is known of the peer, it may hold all that this node holds: so it is asked first. One that never answered is handed a part
        // at a time.
        let asks_first = if plan.notice.is_some() { !has_room } else { vector.is_none() && !unasked() };
        let blind = assumed.is_some() && ((!on_top && asks_first) || !has_room);
        Selection {
            replica,
            peer,
            // What a peer was known to hold does not count if it may have started again.
            vector: vector.filter(|_| plan.notice.is_none()).unwrap_or(&[]),
            all,
            rumors: match &plan.notice {
                Some(notice) => core::slice::from_ref(notice),
                None if settled || !reasons.rumors => &[],
                None => offer.rumors,
            },
            blind: blind && reasons.delta && !settled,
            // A push to a peer that was heard lately also carries all that it lacks, up to a bound.
            rows: !settled
                && !is_lost
                && !blind
                && has_room
                && (reasons.delta || (assumed.is_none() && fresh && heard && unasked())),
            assumed: assumed.filter(|_| plan.notice.is_none()),
            window: if bounded { window } else { usize::MAX },
            repair_from: (!settled && has_room && reasons.delta && self.shared.peers.is_diverged(peer))
                .then_some(resume.repaired_to),
            first_row: resume.row,
        }
    }

    /// A message of `bytes` bytes was written. The next one to the peer begins where this one ended.
    #[expect(clippy::needless_pass_by_value, reason = "a plan is used up")]
    pub fn written(&mut self, plan: Plan, named: Named, ended: Ended, bytes: usize, replica: &mut Replica<S>) {
        let Plan { to, reasons, last, sum, now, .. } = plan;
        let is_end = last || ended.end.phase == Phase::Done;
        match named {
            Named(Ok(())) => self.shared.peers.told_view(to, self.shared.view_name(), now),
            Named(Err(from)) => self.shared.peers.set_sessions_from(to, from),
        }
        let rows = &mut replica.causality.rows;
        let version = rows.seal();
        self.shared.make_dormant(rows, version);
        self.shared.peers.set_listed(to, ended.listed.rows.is_ok().then_some(version), ended.listed.past_from);
        self.shared.peers.sent(to, self.shared.key(), now);
        let sent = Sent {
            to,
            data: ended.last.is_some(),
            delta: reasons.delta && is_end,
            full: ended.full,
            want: ended.want,
            sum,
            last: is_end && self.shared.peers.done(),
        };
        self.sent(sent, rows, now);
        self.sending.bytes += if ended.last.is_some() { bytes } else { 0 };
        self.sending.place = (!is_end).then_some(ended.end);
        if !is_end {
            self.sending.burst += 1;
            return;
        }
        let Sending { burst, bytes, .. } = self.sending;
        if bytes > 0
            && let Some(last) = ended.last
        {
            let last = Goal { row: last.0, seq: last.1, ord: ended.ord };
            let cut = ended.ord > 0 && ended.end.phase != Phase::Done;
            self.shared.peers.filled(to, last, bytes, burst + 1, cut, now);
        }
        self.shared.peers.burst(to, burst + 1, now);
        (self.sending.burst, self.sending.bytes) = (0, 0);
        if let Some(resume) = ended.resume(self.shared.peers.resume(to)) {
            self.shared.peers.set_resume(to, resume);
        }
    }
}

impl Ended {
    /// Where the next message to the peer begins. This one began at `before`.
    fn resume(&self, before: Resume) -> Option<Resume> {
        match self.end.phase {
            Phase::Repair => Some(Resume { row: self.row, repaired_to: self.end.seq }),
            Phase::Rows => {
                // The next message begins with the next row, so that a peer which cannot take the entries of a long row
                // gets those of the others.
                let next = self.row.wrapping_add(u32::from(self.row == self.first));
                Some(Resume { row: next, repaired_to: 0 })
            }
            Phase::Done => {
                // A digest that was cut continues where it was cut.
                let step = self.listed.rows.err().unwrap_or(0);
                // A message that was not part of a repair does not move the place where the repair continues.
                let repaired_to = if self.repairs || step > 0 { 0 } else { before.repaired_to };
                Some(Resume { row: self.first.wrapping_add(step), repaired_to })
            }
            Phase::Rumors => None,
        }
    }
}

impl<'e, S: Product> Outgoing<'e, S> {
    /// The value, if the message will hold exactly one entry and that entry is a value of the set.
    #[must_use]
    pub fn only_value(&self) -> Option<Value<'e>> {
        self.selection.only_value(self.start)
    }

    /// The session of the peer, if it is of this implementation.
    #[must_use]
    pub fn session_of_peer(&self) -> Option<u64> {
        self.gossip.shared.view.session(self.plan.to)
    }

    /// Whether the peer is known to have this node's view, and to have read its messages lately. Then members can be named by their ranks. A
    /// view that lacks sessions changes many times within a moment, and a message in such a view might not be read any more.
    #[must_use]
    pub fn shares_view(&self) -> bool {
        let Plan { to, is_member, notice, .. } = self.plan;
        let shared = &self.gossip.shared;
        *is_member
            && notice.is_none()
            && shared.view.is_complete()
            && !shared.lacks_view(*to)
            && !shared.peers.is_old_session(*to)
    }

    /// The rank of the node of a row, and whether the epoch of the row is the newest session known of the node. `None` if it is no member.
    #[must_use]
    pub fn rank(&self, row: &Row) -> Option<(u32, bool)> {
        let shared = &self.gossip.shared;
        Some((shared.ranks.rank(row.node)?, shared.view.session(row.node) == Some(row.epoch)))
    }

    /// The part of the header that is about messages, with strategy `relay`.
    #[must_use]
    pub const fn control(&self) -> Option<Control> {
        self.control
    }

    /// The members that are known to hold this node's state.
    #[must_use]
    pub const fn agreement(&self) -> &'e Agreement<S> {
        &self.gossip.shared.agreement
    }

    /// This node's round and epoch, and the members that it has reached in this round. `None` if nothing was ever deleted, as far as this
    /// node knows.
    #[must_use]
    pub fn gc_round(&self) -> Option<(u32, u64, &'e Agreement<S>)> {
        let map = &self.selection.replica.store.map;
        let (round, reached) = self.gossip.shared.gc.as_deref()?.stated();
        let is_needed = !map.is_level_1() && (map.tombstones() > 0 || map.watermark().stamp_us > 0);
        is_needed.then(|| (round, self.gossip.shared.own.epoch(), reached))
    }

    /// Whether this node has to refuse some entries.
    #[must_use]
    pub fn refuses(&self) -> bool {
        self.gossip.shared.refuses(self.plan.now)
    }

    /// Whether this node has no room for a row of the peer's present epoch.
    #[must_use]
    pub fn has_no_row(&self) -> bool {
        let to = self.plan.to;
        let epoch = self.gossip.shared.epoch(to);
        epoch.is_some_and(|epoch| !self.selection.replica.causality.rows.has_room_for_epoch(to, epoch))
    }

    /// Lists the sessions that the peer may lack: those that became known after the view that it is known to have.
    /// `write` says whether one fits. If not all fit, the next message begins with the first one that did not.
    pub fn sessions(&self, mut write: impl FnMut(NodeIndex, u64) -> bool) -> Named {
        let to = self.plan.to;
        let shared = &self.gossip.shared;
        let old = shared.peers.is_old_session(to);
        if !old && !shared.lacks_view(to) {
            return Named(Ok(()));
        }
        if old && let Some(session) = shared.view.session(to) {
            write(to, session);
        }
        let version = if old { 0 } else { shared.peers.view_version(to) };
        let others = shared.view.since(version, shared.peers.sessions_from(to));
        for (node, session) in others.filter(|(node, _)| *node != shared.me() && *node != to) {
            if !write(node, session) {
                return Named(Err(node.0));
            }
        }
        Named(Ok(()))
    }

    /// Lists the rows of the digest, beginning with the row of the first entry: the rows that moved since they were
    /// listed to the peer, those that the peer lacks, and those of the newest epochs of members. After them it lists some
    /// of the others, which are past epochs, in turn. `write` says whether one fits; the first one always does.
    pub fn digest(&self, mut write: impl FnMut(RowId, u64) -> bool) -> Listed {
        let rows = &self.selection.replica.causality.rows;
        let (before, all, past_from) = self.gossip.shared.peers.listed(self.plan.to);
        let Plan { is_member, notice, .. } = self.plan;
        let (ranks, me) = (&self.gossip.shared.ranks, self.gossip.shared.me());
        let first = |id: RowId, row: &Row| {
            // Who is no member needs no other row than that of the notice.
            let is_needed = match is_member {
                true => {
                    row.is_newest() && ranks.contains(row.node) || row.moved > before || self.selection.lacks(id, row)
                }
                false => row.is_newest() && row.node == me || notice.as_ref().is_some_and(|notice| notice.row == id),
            };
            row.frontier > 0 && is_needed
        };
        // There is always the node's own row. `max` tells the compiler that nothing is divided by 0.
        let count = rows.len().max(1) as u32;
        let from = self.start.step_of_rows();
        let mut cut = Ok(());
        for step in self.selection.steps(from, from + count) {
            let id = self.selection.row_at(step);
            let row = rows.get(id);
            if first(id, row) && !write(id, row.frontier) {
                cut = Err(step);
                break;
            }
        }
        let mut next = past_from;
        let mut left = PAST_ROWS;
        for step in 0..if cut.is_ok() && *is_member { count } else { 0 } {
            let id = RowId((past_from % count + step) % count);
            let row = rows.get(id);
            // What the peer lacks or has besides is not in the dormant rows.
            let all = all && (self.selection.all || !rows.is_dormant(id));
            if row.frontier == 0 || first(id, row) {
                continue;
            }
            next = id.0;
            if left == 0 && !all || !write(id, row.frontier) {
                break;
            }
            next = id.0 + 1;
            left = left.saturating_sub(1);
        }
        Listed { rows: cut, past_from: next }
    }

    /// Writes entries until the page takes no more. After the rumors it takes entries only from rows that the digest
    /// lists.
    pub fn entries(&self, listed: Listed, page: &mut impl Page) -> Ended {
        let (end, last) = self.selection.write(self.start, listed.rows.err(), page);
        let done = end.phase == Phase::Done;
        // If the message was cut, the peer is asked what it holds, and the rest follows its answer.
        let Reasons { want, delta, .. } = self.plan.reasons;
        let is_half_full = self.gossip.shared.peers.is_half_full(self.plan.to);
        let is_open = self.selection.blind || (self.plan.last && !done) || (self.control.is_some() && is_half_full);
        let want = if is_open { want.max(Want::Reply) } else { want };
        Ended {
            end,
            row: self.selection.row_at(end.step()).0,
            first: self.selection.row_at(0).0,
            last,
            listed,
            ord: self.control.map_or(0, |control| control.ord),
            repairs: self.selection.repair_from.is_some(),
            full: delta && self.control.is_some() && done && !self.selection.blind,
            want,
        }
    }
}

/// How many of the changes in these rows a peer with this vector lacks. O(rows).
#[inline(never)]
pub(super) fn changes_lacking<S: Storage>(rows: &Rows<S>, vector: &[u64], all: bool) -> u64 {
    let known = |id: RowId| vector.get(id.at()).copied().unwrap_or(0);
    rows.awake(all).fold(0, |sum: u64, (id, row)| sum.saturating_add(row.frontier.saturating_sub(known(id))))
}

#[cfg(test)]
mod tests;

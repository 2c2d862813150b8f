//! The check-in confirms that dead entries can be freed, also under constant writes and while members are unreachable.
//!
//! The node takes a snapshot of its version vector and sends it to every member. A member confirms once it has applied
//! all of those dots and the writes that it had accepted before are durable; it responds with its own vector. When the
//! node has caught up with these vectors, every responding member stores what was dead at the time of the snapshot, and
//! none has an older write of those keys that is missing here.

use super::peers::DeferredConfirmation;
use super::ranges::Target;
use super::{Context, NEVER};
use crate::causality::{Dot, RowId};
use crate::header::ProbeKind;
use crate::id::NodeIndex;
use crate::keyspace::map::Stage;
use crate::replicated::Product;
use crate::storage::{Buf, Limits, Storage};
use crate::time::Instant;
use crate::wire::gossip::Lists;

/// The time between two check-ins is `PERIOD_PER_MEMBER_MS` per member, but at least `PERIOD_MS`.
const PERIOD_MS: u64 = 1_000;
const PERIOD_PER_MEMBER_MS: u64 = 200;
/// Time for gossip to spread the dots of a snapshot before the members are asked about them.
const SPREAD_MS: u64 = 250;
/// A member that has left this many requests unanswered is unreachable.
const UNREACHABLE_AFTER: u8 = 3;
/// If only unreachable members prevent purging, check-ins are this many periods apart.
const BLOCKED_PERIODS: u64 = 10;
/// The polling interval while waiting for the disk or for missing dots.
const POLL_MS: u64 = 20;

/// The result of a check-in.
#[derive(Clone, Copy, Debug)]
pub(super) struct Confirmed {
    /// Tombstones of this era or an earlier one are confirmed. Each check-in starts a new era.
    pub(super) era: u32,
    /// Entries that were hidden before this uptime are confirmed.
    pub(super) before_us: u64,
    /// No member was unreachable.
    pub(super) by_all: bool,
    /// False if only tombstones are confirmed.
    pub(super) frees_hidden: bool,
}

#[derive(Clone, Copy, Debug)]
struct Round {
    covers: Confirmed,
    /// When the members that have not confirmed are asked.
    ask_at: Instant,
    /// When the round is abandoned if the dots that the members reported have not arrived.
    catch_up_until: Option<Instant>,
    /// The last change that was staged when the round started. It may be a renewal.
    staged_index: u64,
}

#[derive(Clone, Copy)]
struct RoundEnd {
    at: Instant,
    /// The round left nothing to do but wait for unreachable members.
    is_blocked: bool,
}

#[derive(Clone)]
pub(super) struct CheckIn<S: Storage> {
    round: Option<Round>,
    /// The id of the round's requests.
    id: u32,
    /// This node's frontiers at the start of the round.
    pub(super) snapshot: S::Changing<(RowId, u64)>,
    /// The frontiers that the members have reported in their confirmations.
    target: Target<S>,
    ended: Option<RoundEnd>,
    /// The highest dot of each row at the end of the first round after reachability changed. Unreachable members
    /// store no later dots. `outages.rs` establishes this.
    shared: S::PerRow<u64>,
    is_shared_current: bool,
    /// The snapshot of the last round that all members confirmed, by row.
    stable: S::PerRow<u64>,
    /// When to poll the round and the deferred confirmations next.
    poll_at: Instant,
    /// What can be purged now.
    pub(super) confirmed: Option<Confirmed>,
}

impl<S: Storage> CheckIn<S> {
    pub(super) fn new(limits: &Limits) -> Self {
        Self {
            round: None,
            id: 0,
            snapshot: S::Changing::with_limit(limits.rows),
            target: Target::new(limits),
            ended: None,
            shared: S::PerRow::with_limit(limits.rows),
            is_shared_current: false,
            stable: S::PerRow::with_limit(limits.rows),
            poll_at: NEVER,
            confirmed: None,
        }
    }

    /// Whether all members are known to have seen this dot.
    pub(super) fn is_stable(&self, dot: Dot) -> bool {
        self.stable.get(dot.row.at()).is_some_and(|last| dot.seq <= *last)
    }

    /// The last marked dot of a row that an unreachable member may store.
    pub(super) fn last_shared(&self, row: RowId) -> u64 {
        if self.is_shared_current { self.shared.get(row.at()).copied().unwrap_or(0) } else { u64::MAX }
    }
}

impl<S: Product> Context<'_, S> {
    /// Whether an unreachable member may store the entry with this dot. An unmarked entry dates from the plain map.
    pub(super) fn is_shared(&self, dot: Dot) -> bool {
        dot.seq <= self.state.check_in.last_shared(dot.row)
            || !self.replica.causality.rows.get(dot.row).contains(dot.seq)
    }

    /// Abandons the current round. Called when the members or their reachability change, and when the uptime is set
    /// back.
    ///
    /// A member that joins, restarts or returns can bring older writes and renewals, and is sent entries again. A round
    /// or a verdict that has not waited for that member would free what those changes need.
    pub(super) fn restart_check_in(&mut self) {
        let check_in = &mut self.state.check_in;
        check_in.round = None;
        check_in.ended = None;
        check_in.is_shared_current = false;

        self.state.inquiry.revoke();
        self.distrust_skips();
        self.relist_holes();
    }

    pub(super) fn period_ms(&self) -> u64 {
        PERIOD_MS.max(PERIOD_PER_MEMBER_MS * self.replica.causality.members.len() as u64)
    }

    /// When the next round should start. A node with nothing to free starts none.
    fn next_round(&self) -> Instant {
        let map = &self.replica.store.map;
        let has_work = || map.surplus_tombstones() + map.hidden() > 0 || map.keyspace_holes().is_some();
        if !self.gossip.has_peers() || !has_work() {
            return NEVER;
        }

        let Some(ended) = self.state.check_in.ended else { return self.now };
        let is_still_blocked = ended.is_blocked
            && map.queued(Stage::Hidden) + map.queued(Stage::Waiting) == 0
            && !self.has_unlisted_holes();
        let periods = if is_still_blocked { BLOCKED_PERIODS } else { 1 };
        ended.at.plus_ms(self.period_ms() * periods)
    }

    pub(super) fn next_check_in(&self) -> Instant {
        let check_in = &self.state.check_in;
        if self.state.inquiry.is_running() {
            return check_in.poll_at;
        }
        check_in.round.map_or_else(|| self.next_round(), |round| round.ask_at).min(check_in.poll_at)
    }

    pub(super) fn advance_check_in(&mut self) {
        self.state.check_in.poll_at = NEVER;
        self.send_deferred();

        // The end of another round would start another inquiry, and discard the list of the running one.
        if self.state.inquiry.is_running() {
            return;
        }

        let next_round = self.next_round();
        if next_round == NEVER {
            self.state.check_in.round = None;
        } else if self.state.check_in.round.is_none() && next_round <= self.now {
            self.start_round();
        }

        let Some(mut round) = self.state.check_in.round else { return };
        if round.ask_at <= self.now {
            round.ask_at = self.now.plus_ms(self.period_ms());
            self.ask_members();
        }
        self.state.check_in.round = Some(round);

        self.try_end_round(round);
    }

    /// Ends the round once all reachable members have confirmed it, and this node has caught up with them.
    fn try_end_round(&mut self, mut round: Round) {
        let check_ins = || self.state.peers.all().iter().map(|peer| peer.check_in);
        if !check_ins().all(|check_in| check_in.has_confirmed || check_in.is_unreachable()) {
            return;
        }

        // A confirmation only says which changes the member has. Until they have arrived, a purged tombstone could let
        // an older write revive its key, and a freed value could have a renewal in flight, which is void without the
        // value. The same holds for a renewal that waits for this node's own disk.
        let is_durable = round.staged_index <= self.replica.commit_index();
        if is_durable && self.state.check_in.target.is_reached(&self.replica.causality.rows) {
            let by_all = check_ins().all(|check_in| check_in.has_confirmed);
            self.end_round(Confirmed { by_all, ..round.covers });
            return;
        }

        // The only member that stored the missing dots may have died since. Without a timeout, this round would wait
        // for them forever, and nothing would be freed.
        let until = *round.catch_up_until.get_or_insert(self.now.plus_ms(3 * self.period_ms()));
        self.state.check_in.round = (self.now < until).then_some(round);
        self.state.check_in.poll_at = self.now.plus_ms(POLL_MS);
    }

    fn start_round(&mut self) {
        let map = &mut self.replica.store.map;
        let era = map.end_era();
        let covers = Confirmed { era, before_us: map.keyspace_now_us(), by_all: false, frees_hidden: true };
        let staged_index = self.replica.staged_index();

        // A round that waits for nobody ends immediately. It has to ask first, or idle nodes would never notice that a
        // partition has healed.
        let waits_for_nobody = self.state.peers.all().iter().all(|peer| peer.check_in.is_unreachable());
        let ask_at = if waits_for_nobody { self.now } else { self.now.plus_ms(SPREAD_MS) };

        let check_in = &mut self.state.check_in;
        check_in.round = Some(Round { covers, ask_at, catch_up_until: None, staged_index });
        check_in.id = self.state.outbox.next_id(self.gossip.incarnation());
        check_in.target.clear();

        check_in.snapshot.clear();
        for (id, row) in self.replica.causality.rows.awake(false).filter(|(_, row)| row.frontier > 0) {
            // Cannot fail: the snapshot has capacity for every row.
            let _ = check_in.snapshot.push((id, row.frontier));
        }

        for peer in self.state.peers.all_mut() {
            peer.check_in.has_confirmed = false;
        }
    }

    fn ask_members(&mut self) {
        let check_in = &mut self.state.check_in;
        for peer in self.state.peers.all_mut().iter_mut().filter(|peer| !peer.check_in.has_confirmed) {
            let state = &mut peer.check_in;
            state.unanswered = state.unanswered.saturating_add(1);
            if state.unanswered > UNREACHABLE_AFTER && !state.is_unreachable() {
                state.unreachable_since = Some(self.now);

                // This member may store later dots than those that were recorded for the earlier outages.
                check_in.is_shared_current = false;
            }
            self.state.outbox.push(peer.node, ProbeKind::CheckIn, check_in.id);
        }
    }

    fn end_round(&mut self, confirmed: Confirmed) {
        let mut has_new_shared_dots = false;
        if confirmed.by_all {
            self.record_stable_dots();
        } else if !self.state.check_in.is_shared_current {
            has_new_shared_dots = self.record_shared_dots();
        }

        // Another round has to show that the outages continue. A member with nothing to free never reports
        // one, so that round is urgent only while new dots arrive.
        let is_blocked = !confirmed.by_all && !has_new_shared_dots;
        self.state.check_in.round = None;
        self.state.check_in.ended = Some(RoundEnd { at: self.now, is_blocked });
        self.state.stats.check_ins += 1;

        // An inquiry keeps the result until it ends. An entry may be hidden only because the rest of its key is in a
        // hole, and freeing it now would delete it from a key that is alive.
        let has_inquiry = self.start_inquiry(Some(confirmed));
        self.state.check_in.confirmed = if has_inquiry { None } else { Some(confirmed) };
    }

    /// Updates [`CheckIn::stable`].
    fn record_stable_dots(&mut self) {
        let check_in = &mut self.state.check_in;
        for (row, frontier) in check_in.snapshot.iter() {
            if let Some(last) = check_in.stable.grown_to(row.at(), 0) {
                *last = *frontier;
            }
        }
    }

    /// Updates [`CheckIn::shared`], and returns whether it has changed.
    fn record_shared_dots(&mut self) -> bool {
        let check_in = &mut self.state.check_in;
        check_in.is_shared_current = true;

        let highest = || self.replica.causality.rows.iter().map(|(_, row)| row.highest());
        if highest().eq(check_in.shared.iter().copied()) {
            return false;
        }

        check_in.shared.clear();
        for seq in highest() {
            // Cannot fail: the table has capacity for every row.
            let _ = check_in.shared.push(seq);
        }
        true
    }

    /// Marks a member as reachable. Called for any message from it.
    pub(super) fn note_reachable(&mut self, from: NodeIndex) {
        let Some(check_in) = self.state.peers.get_mut(from).map(|peer| &mut peer.check_in) else { return };
        check_in.unanswered = 0;
        if check_in.is_unreachable() {
            check_in.unreachable_since = None;
            self.gossip.reset_window(from, self.now);

            // The member may store the entries of holes, and can confirm what was parked. A check-in that only
            // unreachable members have blocked would be followed by the next only after `BLOCKED_PERIODS`.
            self.restart_check_in();
        }
    }

    /// Requires a new confirmation from a member that has sent a skip and has more. The skipped entry may have been a
    /// renewal whose successor lies beyond the vector that the member has confirmed.
    pub(super) fn distrust_confirmation(&mut self, from: NodeIndex) {
        if let Some(peer) = self.state.peers.get_mut(from) {
            peer.check_in.has_confirmed = false;
        }
    }

    /// Handles a member's request. `is_covered` tells whether this node has applied all dots of its snapshot.
    pub(super) fn handle_check_in(&mut self, from: NodeIndex, id: u32, is_covered: bool) {
        // An early confirmation would let the sender purge a tombstone that this node has not received. This node could
        // then accept an older write of the key. `Behind` only keeps this node from counting as unreachable.
        if !is_covered {
            self.state.outbox.push(from, ProbeKind::Behind, id);
        } else if let Some(peer) = self.state.peers.get_mut(from) {
            // A repeated request keeps its original index. Otherwise, under constant writes, a slow disk would never
            // catch up.
            let is_repeated = peer.check_in.deferred.is_some_and(|deferred| deferred.id == id);
            if !is_repeated {
                peer.check_in.deferred = Some(DeferredConfirmation { id, staged_index: self.replica.staged_index() });
            }
            self.send_deferred();
        }
    }

    /// Sends the confirmations that no longer wait for the disk.
    ///
    /// The vector in a confirmation omits staged changes. If it were sent earlier, the requester would not wait for
    /// them, and could free the value of a staged renewal, or the tombstone that has to supersede a staged write.
    fn send_deferred(&mut self) {
        let commit_index = self.replica.commit_index();
        for peer in self.state.peers.all_mut() {
            let Some(deferred) = peer.check_in.deferred else { continue };
            if deferred.staged_index <= commit_index {
                peer.check_in.deferred = None;
                self.state.outbox.push(peer.node, ProbeKind::Confirm, deferred.id);
            } else {
                let poll_at = &mut self.state.check_in.poll_at;
                *poll_at = self.now.plus_ms(POLL_MS).min(*poll_at);
            }
        }
    }

    /// Handles a member's confirmation, whose digest is its version vector.
    pub(super) fn handle_confirm<'m>(&mut self, from: NodeIndex, id: u32, lists: &impl Lists<'m>) {
        // A late confirmation is for an earlier snapshot, so its sender may be missing what this round frees.
        let check_in = &mut self.state.check_in;
        if check_in.round.is_none() || id != check_in.id {
            return;
        }

        // This node cannot wait for a row that it does not know, so the member is asked again.
        let knows_all_rows = check_in.target.extend(&self.replica.causality, lists);
        if !knows_all_rows {
            return;
        }

        let Some(peer) = self.state.peers.get_mut(from) else { return };
        peer.check_in.has_confirmed = true;
        check_in.poll_at = self.now;

        // The sender may have passed later dots on to a member that this node cannot reach, and that member may renew
        // them. All dots count as shared until they are recorded again.
        let outages_continue = self.record_outages(from, lists);
        if !outages_continue {
            self.state.check_in.is_shared_current = false;
        }
    }
}

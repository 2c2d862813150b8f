//! How this node leaves the cluster: it hands its data over, announces its departure, and waits for a confirmation.

use crate::causality::{Entry, RowId};
use crate::engine::Engine;
use crate::gossip::Rule;
use crate::id::NodeIndex;
use crate::replicated::{Membership, Product, Status, WriteError};
use crate::storage::{Buf, Part as _, Storage};
use crate::time::{Instant, Now};

/// The state of this node's departure from the cluster.
#[derive(Clone)]
pub(in crate::engine) struct Departure<S: Storage> {
    pub(super) step: Step,
    /// For each row, the highest dot that this node stored when the handover began.
    frontiers: S::Changing<u64>,
    /// The membership number that this node has last written for itself. `None` on fixed storage.
    written_number: Option<S::Chosen<u64>>,
}

impl<S: Storage> Default for Departure<S> {
    fn default() -> Self {
        Self { step: Step::Staying, frontiers: S::Changing::with_limit(0), written_number: None }
    }
}

impl<S: Storage> Departure<S> {
    /// Excludes a dropped row from the handover.
    pub(in crate::engine) fn clear_row(&mut self, row: RowId) {
        if let Some(frontier) = self.frontiers.get_mut(row.at()) {
            *frontier = 0;
        }
    }
}

/// The phases of leaving the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// The node is not leaving.
    Staying,
    /// Since the given time, the node has rejected changes and waited for remaining members to store everything it had
    /// when it began to leave.
    HandingOver(Instant),
    /// The node has announced its departure in the change with this sequence number, and waits for a remaining member
    /// to store that change. No peer relies on the node any more, because its messages also carry the announcement.
    Announced(u64),
    /// A member has confirmed this node's departure.
    Confirmed,
}

/// The peers that count as holders of this node's data in a handover.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Eligible {
    AllPeers,
    /// The peers that are not leaving.
    RemainingPeers,
}

impl<S: Product> Engine<S> {
    /// Whether there is another member that is not leaving.
    pub(crate) fn has_remaining_peer(&self) -> bool {
        let stays = |node| self.replica.store.members.status(node) != Some(Status::Leaving);
        self.replica.causality.members.ranks().iter().any(|node| node != self.me() && stays(node))
    }

    /// Starts leaving the cluster. From now on this node rejects changes.
    ///
    /// # Errors
    /// The announcement cannot be stored because a table or the disk is full.
    pub(crate) fn leave(&mut self, now: Instant) -> Result<(), WriteError> {
        if self.departure.step != Step::Staying {
            return Ok(());
        }

        self.departure.step = Step::HandingOver(now);
        let written = self.write_own_status(Status::Leaving, now);
        if written.is_err() {
            self.departure.step = Step::Staying;
            return written;
        }

        self.departure.frontiers.clear();
        self.reject_local_changes();
        // The first membership entries change the view, and the handover can need an agreement in it.
        self.sync_membership(now);
        self.advance_departure(now);
        Ok(())
    }

    /// See [`Member::is_handed_over`](crate::Member::is_handed_over).
    pub(crate) fn is_handed_over(&mut self, now: Now, since: Instant) -> bool {
        let has_withheld_changes = self.gossip.is_restarting() && self.replica.own_seq() > 0;
        if has_withheld_changes {
            return false;
        }
        if !S::MEMBERS_CHANGE {
            return true;
        }
        if self.replica.staged() > 0 {
            return false;
        }

        // Changes made since the handover began, such as admitting a member, must be handed over too.
        let recorded_seq = self.replica.own_row().and_then(|row| self.departure.frontiers.get(row.at())).copied();
        let has_changed = !self.is_leaving() && self.replica.own_seq() > recorded_seq.unwrap_or(0);
        if self.departure.frontiers.is_empty() || has_changed {
            self.record_handover_frontiers();
        }

        if !self.gossip.has_peers() {
            return true;
        }
        self.query_holders(since, Eligible::AllPeers, now.at)
    }

    /// Queries the peers until enough of them have this node's entries and deletions. Returns whether they do.
    fn query_holders(&mut self, since: Instant, eligible: Eligible, now: Instant) -> bool {
        let incarnation = self.gossip.incarnation();
        let mut keyspace = if self.must_hand_over_keyspace_deletions() { self.keyspace.as_deref_mut() } else { None };
        let stays = |peer| self.replica.store.members.status(peer) != Some(Status::Leaving);

        self.gossip.is_handed_over(
            (self.replica.sum().short(), now),
            since,
            &self.replica.causality.rows,
            &self.departure.frontiers,
            |peer| eligible == Eligible::AllPeers || stays(peer),
            |peer| match keyspace.as_mut() {
                Some(keyspace) => keyspace.hand_over_keyspace_deletions(*peer, incarnation, now),
                None => !self.plain.has_unshared_deletion,
            },
        )
    }

    /// Records the frontiers to hand over. Entries received later need no handover, because their senders store them.
    fn record_handover_frontiers(&mut self) {
        // A peer that had the same state earlier may be missing changes that were still staged then.
        self.gossip.begin_hand_over();
        if let Some(state) = self.keyspace.as_deref_mut() {
            state.restart_keyspace_handover();
        }

        let rows = &self.replica.causality.rows;
        self.departure.frontiers = S::Changing::with_limit(rows.len());
        for (_, row) in rows.iter() {
            // The table was sized for all rows.
            let _ = self.departure.frontiers.push(row.highest());
        }
    }

    #[inline]
    pub(crate) fn is_leaving(&self) -> bool {
        self.departure.step != Step::Staying
    }

    /// Whether a leave is waiting for the remaining members alone. A node with a disk may be waiting for free space.
    pub(in crate::engine) fn awaits_holders(&self) -> bool {
        let is_leaving = |node| self.replica.store.members.status(node) == Some(Status::Leaving);
        matches!(self.departure.step, Step::HandingOver(_))
            && self.journal.is_none()
            && is_leaving(self.me())
            && self.gossip.has_peer(|peer| !is_leaving(peer))
    }

    /// If this node is leaving, advances to the next phase when possible. O(nodes · rows).
    #[inline]
    pub(crate) fn advance_departure(&mut self, now: Instant) {
        if S::MEMBERS_CHANGE && self.departure.step != Step::Staying {
            self.step_departure(now);
        }
    }

    #[cold]
    fn step_departure(&mut self, now: Instant) {
        if self.replica.staged() > 0 {
            return;
        }
        if self.departure.frontiers.is_empty() && matches!(self.departure.step, Step::HandingOver(_)) {
            self.record_handover_frontiers();
        }

        let sum = self.replica.sum().short();
        let own_status = self.replica.store.members.status(self.me());
        let members = &self.replica.store.members;
        let stays = |peer| members.status(peer) != Some(Status::Leaving);

        match self.departure.step {
            Step::Staying => {}
            Step::HandingOver(_) if own_status == Some(Status::In) && self.is_departure_outdated() => {
                // If the entry cannot be stored, the next call retries.
                let _ = self.write_status_while_leaving(Status::Leaving, now);
            }
            Step::HandingOver(_) if own_status != Some(Status::Leaving) => {
                // The node was asked to stay, was removed, or could not write the entry because its disk was full.
                self.departure.step = Step::Staying;
                self.accept_local_changes();

                // If the cluster's first entries were rolled back, its view must remain that of the initial list.
                if self.replica.store.members.has_entries() {
                    self.apply_membership(now);
                }
            }
            Step::HandingOver(since) => self.announce_departure_if_handed_over(since, now),
            // The entry was rolled back because the disk was full, or a member was asked to keep this node.
            Step::Announced(_) if own_status != Some(Status::Out) => self.departure.step = Step::HandingOver(now),
            Step::Confirmed => {
                self.departure.step = Step::Staying;
                self.apply_membership(now);
            }
            Step::Announced(seq) => {
                // A silent cluster may only be partitioned, and would keep this node as a member if it stopped now.
                if self.gossip.holders(sum, seq).any(stays) {
                    self.departure.step = Step::Staying;
                    self.apply_membership(now);
                }
            }
        }
    }

    /// Ends the handover that began at `since`, once enough remaining members store this node's data.
    fn announce_departure_if_handed_over(&mut self, since: Instant, now: Instant) {
        if self.gossip.follows(Rule::HandOver) {
            let is_handed_over = self.query_holders(since, Eligible::RemainingPeers, now);
            if !is_handed_over {
                return;
            }
        }

        // If the announcement cannot be stored, the next call retries.
        let written = self.write_status_while_leaving(Status::Out, now);
        if written.is_ok() {
            self.departure.step = Step::Announced(self.replica.last_seq());
        }
        self.sync_membership(now);
    }

    /// Whether this node's entry was replaced for a higher incarnation of its name, as after a correction of its clock.
    /// A request to stay only advances the entry to the next number.
    fn is_departure_outdated(&self) -> bool {
        let number = self.replica.store.members.number(self.me());
        self.departure.written_number.as_deref().is_some_and(|written| number > Status::In.after(*written))
    }

    /// The entry is itself a local change, which a leaving node rejects otherwise.
    fn write_status_while_leaving(&mut self, status: Status, now: Instant) -> Result<(), WriteError> {
        self.accept_local_changes();
        let written = self.write_own_status(status, now);
        self.reject_local_changes();
        written
    }

    fn write_own_status(&mut self, status: Status, now: Instant) -> Result<(), WriteError> {
        self.write_missing_entries(now)?;

        let me = self.me();
        let before = self.replica.store.members.number(me).max(status.number(self.gossip.incarnation()) - 1);
        let number = status.after(before);
        self.write_member_number(me, number, now)?;
        self.departure.written_number = S::Chosen::new(number);
        Ok(())
    }

    /// Checks whether a peer's entry confirms this node's departure. A peer that knows of the departure ignores this
    /// node's messages, so the confirmation has to be read from the entries that the peer sends.
    #[cold]
    pub(in crate::engine) fn check_departure_confirmed(&mut self, from: NodeIndex, entry: &Entry<'_>) {
        let me = self.me();
        let Some((id, number)) = Membership::<S>::decode(entry) else { return };
        let is_announced = matches!(self.departure.step, Step::Announced(_));
        if !is_announced || id != self.replica.causality.members.id(me) {
            return;
        }

        // While the announcement is being written to disk, this node's own entry still says `Leaving`.
        let entries = &self.replica.store.members;
        let confirms_departure = Status::of(number) == Some(Status::Out) && number >= entries.number(me);
        // All data was handed over before the announcement. A peer that is also leaving does not count, because it may
        // never pass the announcement on.
        let sender_stays = entries.status(from) != Some(Status::Leaving);
        if confirms_departure && sender_stays {
            self.departure.step = Step::Confirmed;
        }
    }
}

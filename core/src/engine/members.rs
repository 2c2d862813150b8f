//! Members come and go: what operators ask for, and what follows from the entries of the members.

use super::Engine;
use crate::causality::{Causality, Entry, RowId};
use crate::gossip::Rule;
use crate::id::{Id, NodeIndex};
use crate::journal::Journal;
use crate::replicated::{
    Bound, Membership, Product, Refused, Status, archive_node, forgotten_after, forgotten_session,
};
use crate::storage::{Buf, Scratch as _, Storage};
use crate::time::{Instant, Now};
use crate::wire::Item;
use crate::wire::gossip::{Lists, ReadChunks as _, Received};

/// How this node leaves its cluster.
#[derive(Clone)]
pub(super) struct Departure<S: Storage> {
    step: Step,
    /// For each row the last dot that this node held when it began to hand over.
    frontiers: S::Changing<u64>,
}

impl<S: Storage> Default for Departure<S> {
    fn default() -> Self {
        Self { step: Step::Stays, frontiers: S::Changing::with_limit(0) }
    }
}

impl<S: Storage> Departure<S> {
    /// A row was dropped: nobody has to hold it.
    pub(super) fn forget_row(&mut self, row: RowId) {
        if let Some(frontier) = self.frontiers.get_mut(row.at()) {
            *frontier = 0;
        }
    }
}

/// How far this node is with leaving its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// It stays.
    Stays,
    /// It makes no change any more, and waits since this time until members that stay hold what it held when it began to leave.
    HandsOver(Instant),
    /// It has said with its change of this number that it is gone, and waits until a member that stays has that. Nobody relies on it any
    /// more: who hears from it also hears that it leaves.
    Said(u64),
    /// A member has said that this node is gone.
    Known,
}

impl<S: Product> Engine<S> {
    /// Makes a node a member, or ends its membership.
    ///
    /// # Errors
    /// There is no room for the change.
    pub(crate) fn change_member(&mut self, id: &str, joins: bool, session: u64, now: Instant) -> Result<(), Refused> {
        self.set_member(id, joins, session, now)?;
        self.follow_members(now);
        self.go_on_leaving(now);
        Ok(())
    }

    /// Ends the membership of a node that nobody reaches. If it lives, it comes back by itself: see [`Engine::members_changed`].
    ///
    /// # Errors
    /// There is no room for the change.
    pub(crate) fn forget_member(&mut self, id: &str, now: Instant) -> Result<(), Refused> {
        // A change that waits for the disk counts.
        let staged = self.replica.staged_member(id);
        let Some(node) = self.peer(id).filter(|_| Status::of(staged) != Some(Status::Out)) else { return Ok(()) };
        self.name_all(now)?;
        let session = self.gossip.session_of(node).unwrap_or(0);
        let before = self.replica.store.members.number(node).max(staged).max(Status::In.number(session));
        self.say_number(node, forgotten_after(before), now)?;
        self.follow_members(now);
        self.go_on_leaving(now);
        Ok(())
    }

    /// Whether there is another member that is not about to leave.
    pub(crate) fn somebody_stays(&self) -> bool {
        let stays = |node| self.replica.store.members.status(node) != Some(Status::Leaving);
        self.replica.causality.members.ranks().iter().any(|node| node != self.me() && stays(node))
    }

    /// Begins to leave the cluster. From now on this node makes no change.
    ///
    /// # Errors
    /// There is no room for the change that says so.
    pub(crate) fn leave(&mut self, now: Instant) -> Result<(), Refused> {
        if self.departure.step == Step::Stays {
            self.departure.step = Step::HandsOver(now);
            self.say_own(Status::Leaving, now).inspect_err(|_| self.departure.step = Step::Stays)?;
            self.departure.frontiers.clear();
            self.gossip.begin_hand_over();
            self.replica.retire(true);
            self.go_on_leaving(now);
        }
        Ok(())
    }

    /// See [`Member::is_handed_over`](crate::Member::is_handed_over).
    pub(crate) fn is_handed_over(&mut self, now: Now, since: Instant) -> bool {
        if !S::MEMBERS_CHANGE || self.replica.staged() > 0 {
            return !S::MEMBERS_CHANGE;
        }
        // Nobody else has what this node has changed meanwhile, as when it admits a member.
        let noted = self.replica.own_row().and_then(|row| self.departure.frontiers.get(row.at())).copied();
        let has_changed = !self.is_leaving() && self.replica.own_seq() > noted.unwrap_or(0);
        if self.departure.frontiers.is_empty() || has_changed {
            self.gossip.begin_hand_over();
            self.note_held();
        }
        let (sum, rows) = (self.replica.sum().short(), &self.replica.causality.rows);
        !self.gossip.has_peers()
            || self.gossip.is_handed_over((sum, now.at), since, rows, &self.departure.frontiers, |_| true)
    }

    /// Notes what this node holds now. What comes later is held by those from whom it comes.
    fn note_held(&mut self) {
        let rows = &self.replica.causality.rows;
        self.departure.frontiers = S::Changing::with_limit(rows.len());
        for (_, row) in rows.iter() {
            // There is a place for each row.
            let _ = self.departure.frontiers.push(row.highest());
        }
    }

    /// Whether this node is leaving its cluster.
    #[inline]
    pub(super) fn is_leaving(&self) -> bool {
        self.departure.step != Step::Stays
    }

    /// If this node is leaving, does the next step if its time has come. O(nodes · rows).
    #[inline]
    pub(super) fn go_on_leaving(&mut self, now: Instant) {
        if S::MEMBERS_CHANGE && self.departure.step != Step::Stays {
            self.leave_further(now);
        }
    }

    #[cold]
    fn leave_further(&mut self, now: Instant) {
        if self.replica.staged() > 0 {
            return;
        }
        if self.departure.frontiers.is_empty() && matches!(self.departure.step, Step::HandsOver(_)) {
            self.note_held();
        }
        let sum = self.replica.sum().short();
        let own = self.replica.store.members.status(self.me());
        let members = &self.replica.store.members;
        let stays = |peer| members.status(peer) != Some(Status::Leaving);
        match self.departure.step {
            Step::Stays => {}
            Step::HandsOver(_) if own != Some(Status::Leaving) => {
                // It was asked to stay or was removed, or its disk had no room for the entry.
                self.departure.step = Step::Stays;
                self.replica.retire(false);
                self.members_changed(now);
            }
            Step::HandsOver(since) => {
                let rows = &self.replica.causality.rows;
                let hands_over = self.gossip.keeps(Rule::HandOver);
                if hands_over && !self.gossip.is_handed_over((sum, now), since, rows, &self.departure.frontiers, stays)
                {
                    return;
                }
                self.replica.retire(false);
                // If there is no room for the entry, the next call tries again.
                if self.say_own(Status::Out, now).is_ok() {
                    self.departure.step = Step::Said(self.replica.last_seq());
                }
                self.replica.retire(true);
                self.follow_members(now);
            }
            // The disk had no room for the entry, or a member was asked to let this node stay.
            Step::Said(_) if own != Some(Status::Out) => self.departure.step = Step::HandsOver(now),
            Step::Known => {
                self.departure.step = Step::Stays;
                self.members_changed(now);
            }
            Step::Said(seq) => {
                // All else was handed over before it said so. If the members that it knew are gone, nobody is left who could tell.
                if self.gossip.holders(sum, seq).any(stays) || self.gossip.nobody_answers(now) {
                    self.departure.step = Step::Stays;
                    self.members_changed(now);
                }
            }
        }
    }

    fn say_own(&mut self, status: Status, now: Instant) -> Result<(), Refused> {
        self.name_all(now)?;
        let me = self.me();
        let before = self.replica.store.members.number(me).max(status.number(self.gossip.session()) - 1);
        self.say_number(me, status.after(before), now)
    }

    /// Makes the entry that makes a node a member or ends that, unless that is so already.
    fn set_member(&mut self, id: &str, joins: bool, session: u64, now: Instant) -> Result<(), Refused> {
        let members = &self.replica.causality.members;
        let node = members.find(id);
        // A change that waits for the disk counts: the number of the next one has to be larger.
        let staged = self.replica.staged_member(id);
        let status = node.and_then(|node| self.replica.store.members.status(node));
        // A node that is about to leave can be asked to stay.
        let is_so = |status: Status| if joins { status == Status::In } else { !status.is_in() };
        // Another member may have a node in its list of which this one has never heard. So a removal without an entry is made in any case.
        if staged == 0 && status.map_or(joins && node.is_some_and(|node| members.ranks().contains(node)), is_so) {
            // Who asks again may have started it again, with a list that names only itself.
            if let Some(node) = node.filter(|node| joins && *node != self.me()) {
                if status.is_none() {
                    // It is told of its membership by its entry, and members of a list have none.
                    self.name_all(now)?;
                }
                self.gossip.tell_member(node);
            }
            return Ok(());
        }
        if joins && self.is_cluster_full(node) {
            return Err(Refused::Full(Bound::Nodes(self.limits.nodes)));
        }
        self.name_all(now)?;
        let status = if joins { Status::In } else { Status::Out };
        let before = node.map_or(0, |node| self.replica.store.members.number(node)).max(staged);
        let session = if self.is_impossible(session) { 0 } else { session };
        let session = node.and_then(|node| self.gossip.session_of(node)).unwrap_or(0).max(session);
        let number = status.after(before.max(status.number(session) - 1));
        // The only change that a leaving node makes: it stays.
        let stays = node == Some(self.me()) && self.departure.step != Step::Stays;
        if stays {
            self.replica.retire(false);
        }
        let said = self.say(id, number, now);
        if stays {
            self.replica.retire(true);
        }
        said
    }

    /// Whether [`Limits::nodes`](crate::storage::Limits::nodes) forbids one more member, although the tables have
    /// space for its name. At level 1 only members count. At level 0 all names do, as they must at the other nodes.
    fn is_cluster_full(&self, node: Option<NodeIndex>) -> bool {
        let members = &self.replica.causality.members;
        let (is_new, used) = if self.is_level_1() {
            (node.is_none_or(|node| !members.ranks().contains(node)), members.len())
        } else {
            (node.is_none(), members.known())
        };
        self.supports_level_1() && is_new && used >= self.limits.nodes
    }

    /// Nodes can have begun with different lists. If members have changed, each of them names those of its list that have no entry, so that all
    /// have the same view. O(1) in a cluster in which members never changed, else O(nodes).
    pub(super) fn name_unnamed(&mut self, now: Instant) {
        if S::MEMBERS_CHANGE
            && self.replica.store.members.has_entries()
            && self.replica.staged() == 0
            && !self.replica.is_retired()
        {
            // If there is no room for an entry, the next call tries again.
            let _ = self.name_all(now);
            self.follow_members(now);
        }
    }

    /// A member has changes of a node that is unknown here, and nobody has said who is a member: the two were started with different lists.
    /// This node names those in its list, and the other one adds whom it misses.
    #[cold]
    pub(super) fn compare_lists(&mut self, now: Instant) {
        if self.replica.staged() == 0 && !self.replica.is_retired() {
            // If there is no room for an entry, the next message tries again.
            let _ = self.name_all(now);
        }
    }

    /// The first change names all members, so that a node that joins learns them.
    fn name_all(&mut self, now: Instant) -> Result<(), Refused> {
        for rank in 0..self.replica.causality.members.len() as u32 {
            let Some(node) = self.replica.causality.members.ranks().node(rank) else { continue };
            if self.replica.store.members.number(node) == 0 {
                self.say_number(node, Status::In.number(0), now)?;
            }
        }
        Ok(())
    }

    fn say_number(&mut self, node: NodeIndex, number: u64, now: Instant) -> Result<(), Refused> {
        let mut id = Id::new();
        // Ids of nodes fit.
        let _ = id.push_str(self.replica.causality.members.id(node));
        self.say(&id, number, now)
    }

    /// Makes the entry that gives the node with this id a number.
    fn say(&mut self, id: &str, number: u64, now: Instant) -> Result<(), Refused> {
        if let Some(made) = self.replica.apply(&Membership::<S>::entry_of(id, number))? {
            self.made(made, None, now);
        }
        Ok(())
    }

    /// If entries of the members have changed, gossip follows. O(nodes · log rows).
    #[inline]
    pub(crate) fn follow_members(&mut self, now: Instant) {
        if !S::MEMBERS_CHANGE {
            return;
        }
        if self.replica.store.members.take_changed() {
            self.members_changed(now);
        } else if self.replica.causality.members.known() > self.gossip.known_nodes() {
            // A row has named a node that is new here.
            self.gossip_follows(now);
        }
    }

    /// The disk was read. A node that began alone, and whose disk does not say yet who is a member, takes all nodes that it knows for members:
    /// they tell it the rest. Those that it was `asked` to meet are members too, unless the disk says that they have left.
    #[cold]
    pub(crate) fn go_on_with_nodes(&mut self, asked: &[u32], now: Instant) {
        if !S::MEMBERS_CHANGE {
            return;
        }
        let me = self.me();
        let archive = archive_node(&self.replica.causality);
        let members = &mut self.replica.causality.members;
        if members.listed() == 1 && members.known() > 1 && self.replica.store.members.number(me) == 0 {
            let nodes = (0..members.known() as u32).map(NodeIndex);
            nodes.filter(|node| Some(*node) != archive).for_each(|node| members.set_member(node, true));
            self.gossip_follows(now);
        } else if !asked.is_empty() {
            let entries = &self.replica.store.members;
            let unknown = |node: &NodeIndex| entries.status(*node).is_none();
            asked.iter().map(|node| NodeIndex(*node)).filter(unknown).for_each(|node| members.set_member(node, true));
            self.gossip_follows(now);
            // Members have changed, and the others may have been started with yet another list. If there is no room for the entries, it is
            // tried again with the next change.
            let _ = self.name_all(now);
        }
        self.follow_members(now);
    }

    /// A batch is durable. If the disk has all members now, the others may count on this node again.
    pub(super) fn members_saved(&mut self, now: Instant) {
        let is_saved = self.journal.as_deref().is_some_and(Journal::is_saved);
        if S::MEMBERS_CHANGE && self.replica.store.members.is_unsaved() && is_saved {
            self.replica.store.members.saved();
            self.gossip.speak_again(now);
        }
    }

    /// Members have come or gone. Who agreed with this node agreed in another view.
    fn gossip_follows(&mut self, now: Instant) {
        self.gossip.set_members(&mut self.replica.causality, now);
        if let Some(journal) = self.journal.as_deref_mut() {
            journal.hurry(now);
        }
        self.note_settled();
    }

    #[cold]
    pub(super) fn members_changed(&mut self, now: Instant) {
        let me = self.me();
        let mut is_in = true;
        for node in (0..self.replica.causality.members.known() as u32).map(NodeIndex) {
            let number = self.replica.store.members.number(node);
            let session = if node == me { Some(self.gossip.session()) } else { self.gossip.session_of(node) };
            // A removal or a departure covers the sessions up to one. A later session of the same node stays, and the others have to hear that.
            let Some(status) = Status::of(number) else { continue };
            let later = session.map(|session| Status::In.number(session)).filter(|later| *later > number);
            let stays = later.filter(|_| status != Status::In);
            if let Some(later) = stays {
                // If there is no room for the entry now, somebody else makes it, or this node does with the next change.
                let _ = self.say_number(node, later, now);
            }
            // This node was forgotten, and lives. In a later session it is a member again.
            let forgotten = forgotten_session(number).filter(|_| node == me && stays.is_none());
            if let Some(session) = forgotten {
                self.gossip.want_session_above(session, now);
            }
            let is_member = stays.is_some() || status.is_in() || forgotten.is_some();
            is_in &= node != me || is_member;
            self.replica.causality.members.set_member(node, is_member || node == me);
        }
        if is_in && self.departure.step == Step::Stays {
            self.replica.retire(false);
        } else if self.departure.step == Step::Stays {
            // Nobody listens to this node any more.
            self.replica.retire(true);
            for node in (0..self.replica.causality.members.known() as u32).map(NodeIndex) {
                self.replica.causality.members.set_member(node, node == me);
            }
        }
        self.gossip_follows(now);
    }

    /// A message came from a node that is no member. If the sender names this node as a member, it is one itself: a
    /// node that began alone, or without its disk, joins its cluster, and one whose cluster has changed learns of it. A
    /// node that has left or was removed is a member again when it was started after that. O(length of the message).
    #[cold]
    pub(super) fn joined_by<'m, L: Lists<'m>>(
        &mut self,
        src: &str,
        message: &Received<'m, L>,
        now: Now,
    ) -> Option<NodeIndex> {
        if !S::MEMBERS_CHANGE {
            return None;
        }
        if matches!(self.departure.step, Step::Said(_) | Step::Known) {
            return None;
        }
        let node = self.replica.causality.members.find(src);
        let is_out = |node| self.replica.store.members.status(node) == Some(Status::Out);
        if let Some(node) = node.filter(|node| is_out(*node) && !is_out(self.me())) {
            return self.returned(node, message.header.session, now);
        }
        // A node that was removed can be joined again, and then it cannot know who else was.
        if !self.names_member(message, Some(self.me())) {
            return None;
        }
        let Causality { members, rows, .. } = &mut self.replica.causality;
        let node = members.add_node(src).ok()?;
        rows.add_nodes(members.known());
        members.set_member(node, true);
        self.gossip_follows(now.at);
        Some(node)
    }

    /// A node that has left or was removed writes in this session.
    fn returned(&mut self, node: NodeIndex, session: u64, now: Now) -> Option<NodeIndex> {
        // A compact message may leave its session to a view that this node does not have. That counts as one that cannot be.
        if self.is_impossible(session) {
            return None;
        }
        let number = Status::In.number(session);
        if number <= self.replica.store.members.number(node) {
            return None;
        }
        // If there is no room for the entry now, the next message tries again.
        self.say_number(node, number, now.at).ok()?;
        self.follow_members(now.at);
        Some(node).filter(|node| self.replica.causality.members.ranks().contains(*node))
    }

    /// Whether a message has an entry that makes a node a member, and is newer than what is known of it; if no node is given, whether it has any
    /// entry about members. O(length of the message).
    pub(super) fn names_member<'m, L: Lists<'m>>(
        &mut self,
        message: &Received<'m, L>,
        node: Option<NodeIndex>,
    ) -> bool {
        let Some(mut chunks) = message.lists.data() else { return false };
        let mut scratch = self.scratch.lend();
        // If it is out, only a newer entry makes it a member again.
        let members = &self.replica.store.members;
        let least = |node| if members.status(node) == Some(Status::Out) { members.number(node) } else { 0 };
        let named = node.map(|node| (self.replica.causality.members.id(node), least(node)));
        let is_in = |number| Status::of(number).is_some_and(Status::is_in);
        let is_it = |(id, number): (&str, u64)| {
            named.is_none_or(|(named, least)| id == named && number >= least && is_in(number))
        };
        let mut is_named = false;
        // Bounded by the length of the line.
        while !is_named && chunks.chunk().is_some() {
            while let Some(item) = chunks.item() {
                if let Item::Entry(raw) = item
                    && let Some(entry) = raw.resolve(scratch.as_mut())
                {
                    is_named |= Membership::<S>::said(&entry).is_some_and(is_it);
                }
            }
        }
        self.scratch.give_back(scratch);
        is_named
    }

    /// A member sends an entry. Whoever knows that this node is gone does not listen to it any more: so this node has to see that it is known.
    #[cold]
    pub(super) fn hear_of_departure(&mut self, from: NodeIndex, entry: &Entry<'_>) {
        let me = self.me();
        let known = Membership::<S>::said(entry).filter(|(id, _)| *id == self.replica.causality.members.id(me));
        // While the disk writes that this node is gone, its entry still says that it is about to leave.
        let says_so =
            |number| Status::of(number) == Some(Status::Out) && number >= self.replica.store.members.number(me);
        // All else was handed over before this node said so. One that is about to leave as well may tell nobody.
        let stays = self.replica.store.members.status(from) != Some(Status::Leaving);
        if stays && matches!(self.departure.step, Step::Said(_)) && known.is_some_and(|(_, number)| says_so(number)) {
            self.departure.step = Step::Known;
        }
    }

    /// This node has said that it is gone, and a node that it does not know takes it for a member: the members that it
    /// told may be gone. The node gets a number here, so that it can be told.
    #[cold]
    pub(super) fn meet_while_leaving(&mut self, src: &str, now: Instant) -> Option<NodeIndex> {
        if !S::MEMBERS_CHANGE || !matches!(self.departure.step, Step::Said(_)) {
            return None;
        }
        let Causality { members, rows, .. } = &mut self.replica.causality;
        let node = members.add_node(src).ok()?;
        rows.add_nodes(members.known());
        self.gossip_follows(now);
        Some(node)
    }

    /// A message came from a node that is no member. If it was one, it is told that it was removed. If this node is none any more, the other
    /// one is told that.
    #[cold]
    pub(super) fn answer_stranger(&mut self, node: NodeIndex, now: Instant) {
        let is_out = |node| self.replica.store.members.status(node) == Some(Status::Out);
        // What the disk does not have yet may be forgotten, and a node that leaves relies on it.
        let is_unsaved = self.journal.is_some() && self.replica.store.members.is_unsaved();
        if S::MEMBERS_CHANGE && !is_unsaved && (is_out(node) || is_out(self.me())) {
            self.gossip.answer_stranger(node, now);
        }
    }
}

//! Passes votes, rounds and asks between this node's leader, its follower and the other members.

use std::sync::Arc;

use rumormill_core::storage::Heap;
use rumormill_core::{Instant, Member, Now, ServiceApi as _, Unconfirmed};

use super::{Event, Role, Transmit, Voter};
use crate::ballot::Ballot;
use crate::leader::Traffic;
use crate::promise::Promise;
use crate::record::Saved;
use crate::rule::Rule;
use crate::stamp::LineId;
use crate::wire::{Answer, Body, Message, Request, push};

/// What a follower's message may take for the unconfirmed changes, besides one value of the largest size.
const UNCONFIRMED_BYTES: usize = 2 << 20;

impl<R> Voter<R> {
    /// Handles a message of an authenticated node, which need not be a member.
    pub fn handle_message(&mut self, from: Arc<str>, Message(body): Message, member: &mut Member<Heap>, now: Instant) {
        self.has_news = true;

        // A former member's answers must not count, and its requests must not raise the term and depose the primary.
        // But a seal can come from a member that has joined during this node's absence, and go to one that was evicted.
        let is_about_lines = matches!(body, Body::Seal(_) | Body::WantSeal);
        if is_about_lines || self.replica.members.contains(&from) {
            self.receive(from, body, member, now);
        }
    }

    /// Does everything that follows from an input or from the time. The core may have gossip and a batch afterwards.
    pub fn advance(&mut self, traffic: Traffic, member: &mut Member<Heap>, now: Now) {
        self.request_seals(now.at);
        self.send_due_ask(member, now.at);
        if let Role::Leader(leader) = &mut self.role {
            leader.traffic = traffic;
            leader.asks.observe(member);
        }
        self.exchange(member, now);
        self.saver.save_in_memory(&self.record, self.lineage.descent());

        let own_line = self.own_line();
        if let Role::Leader(leader) = &mut self.role {
            leader.own_line = own_line;
            leader.update_window(member);
        }
        member.keep_relay_role(self.role.leader().is_some());
        self.apply_window_rule(member);
    }

    /// Rule *Window*: gossip keeps the unconfirmed changes together, and the core accepts them only in order.
    pub(super) fn apply_window_rule(&self, member: &mut Member<Heap>) {
        member.set_unconfirmed(self.unconfirmed(member).filter(|_| Rule::Window.is_on()));

        // Only a round names the row in which the commands of a line are.
        let is_row_unknown = self.lineage.term().is_some_and(|term| !self.follower.has_received_round_of(term));
        member.order_all_rows(is_row_unknown && !self.replica.is_full && Rule::Window.is_on());
    }

    /// The changes of this node or of the latest primary that have to travel together.
    pub(crate) fn unconfirmed(&self, member: &Member<Heap>) -> Option<Unconfirmed> {
        if let Some(own) = self.role.leader().and_then(|leader| leader.unconfirmed(member)) {
            return Some(own);
        }

        // Enough for a full window and one value of the largest size in base64. A follower that no longer hears the
        // primary counts ever more changes as unconfirmed, and needs this bound on the size of its message.
        let bytes_max = || 3 * self.config.value_bytes_max / 2 + UNCONFIRMED_BYTES;
        let received = self.follower.unconfirmed(member, bytes_max)?;
        // A full member has gaps, and needs the deletions behind them.
        if self.replica.is_full { None } else { Some(received) }
    }

    /// Sends the requests and answers that are due, and acts on those that have arrived.
    fn exchange(&mut self, member: &mut Member<Heap>, now: Now) {
        let mut has_news = std::mem::take(&mut self.has_news);

        // The leader can make its next request due, for example by completing the take-over, and the second pass sends
        // it. This node answers its own requests, so further passes could go on and keep the driver from its other
        // work. A request that is due after the second pass waits for `poll_timeout`.
        for _ in 0..2 {
            has_news |= self.send_due_request(member, now);

            self.observe(member, now);

            // A diskless node can then answer in the same pass. Safety does not depend on the order, because an answer
            // waits for what it needs to be saved.
            self.saver.save_in_memory(&self.record, self.lineage.descent());
            has_news |= self.send_due_answer(member, now.at);
            if !has_news || self.role.leader().is_none() {
                return;
            }
            has_news = false;

            self.advance_leader(member, now);
            self.send_confirmations(member, now.at);
            // No gossip of the earlier line may follow a take-over.
            self.update_line(member, now);
        }
    }

    fn advance_leader(&mut self, member: &mut Member<Heap>, now: Now) {
        let has_successor = || self.elector.ballots.values().any(|ballot| ballot.is_eligible);
        let is_disk_stalled = self.is_disk_stalled(now.at) && has_successor();
        let own_line = self.own_line();
        let Role::Leader(leader) = &mut self.role else { return };
        leader.own_line = own_line;
        let result = leader.advance(&mut self.record, member, now);
        self.events.extend(leader.released.drain(..).map(Event::Reply));

        // The leader cannot detect this. The others keep confirming heartbeats, while the writes wait here for a round.
        let result = if is_disk_stalled { Err("its disk has not answered for 4 s") } else { result };
        if let Err(why) = result {
            tracing::warn!("this node gives up term {} as the Redis primary: {why}", leader.term);
            self.role.step_down();
        }
    }

    /// Sends the leader's next request to its followers, including this node. Returns whether one was due.
    fn send_due_request(&mut self, member: &mut Member<Heap>, now: Now) -> bool {
        let Role::Leader(leader) = &mut self.role else { return false };
        if leader.traffic.is_gathering || now.at.as_micros() < leader.due_at(member) {
            return false;
        }

        let (request, mut to) = leader.build_request(&mut self.record, member, now);
        to.retain(|name| *name != self.config.name);
        if !to.is_empty() {
            self.transmits.push_back(Transmit { to, message: Message(Body::Request(request.clone())) });
        }
        for peer in leader.unsealed() {
            self.send_seal(&peer, member, now.at);
        }
        self.receive_request(Arc::clone(&self.config.name), request, member, now.at);
        true
    }

    /// Lets the rounds that have arrived become durable, and updates the line.
    fn observe(&mut self, member: &mut Member<Heap>, now: Now) {
        // A round of another line says nothing about this replica.
        let is_in_line = self.lineage.term().is_none_or(|term| term == self.follower.term);
        // A new replica can have caught up with the connected members although none of them had the data.
        let leader = &self.follower.leader;
        let is_missing_data = self.lineage.is_incomplete()
            && !member.index_of(leader).is_some_and(|leader| member.has_caught_up_with(leader));

        let has_caught_up = || is_in_line && !is_missing_data && !self.replica.is_catching_up;
        self.follower.observe(member, &mut self.random, now, has_caught_up);
        self.update_line(member, now);
    }

    /// Sends this node's vote or confirmation to its leader. Returns whether one was due.
    fn send_due_answer(&mut self, member: &mut Member<Heap>, now: Instant) -> bool {
        // Rule *Best base*: after a restart with a lower base, this node would vote as if it had none of the writes
        // that it has confirmed.
        let Saved { record: saved, descent: saved_descent, .. } = &self.saver.saved;
        let descent = self.lineage.descent();
        if saved_descent.base < descent.base {
            return false;
        }
        let Some(mut answer) = self.follower.poll_answer(&self.record, saved, member) else { return false };

        if let Some(vote) = &mut answer.vote {
            vote.base = descent.line_id().map(|line| LineId { term: descent.base, ..line });
            if let Some(frontiers) = self.lineage.old_frontiers() {
                vote.frontiers.clone_from(frontiers);
                vote.is_set_aside = true;
            }
        }
        let answer =
            Answer { storage: self.saver.storage, is_full: self.replica.is_full, line: self.lineage.term(), ..answer };
        self.deliver(Arc::clone(&self.follower.leader), Body::Answer(answer), member, now);
        true
    }

    /// Rule *Cover*: whether this node is waiting for its first line.
    fn needs_cover(&self) -> bool {
        let has_stored_round = self.follower.stored_term() == Some(self.record.term);
        self.lineage.line().is_none() && self.record.voters.family != 0 && has_stored_round
    }

    /// Rule *Hold*: asks the primary to have the held writes confirmed.
    fn send_due_ask(&mut self, member: &mut Member<Heap>, now: Instant) {
        if !self.has_voters() {
            return self.events.extend(self.holds.release_all().map(Event::Reply));
        }
        let needs_cover = self.needs_cover();
        let Some(ask) = self.holds.poll_ask(member, needs_cover, &mut self.random, now) else { return };

        let leader = Arc::clone(&self.follower.leader);
        push(member, &leader);
        self.deliver(leader, Body::Ask(ask), member, now);
    }

    fn send_confirmations(&mut self, member: &mut Member<Heap>, now: Instant) {
        let Role::Leader(leader) = &mut self.role else { return };
        let confirmed = leader.take_confirmed_asks();
        let Some(line) = leader.line.as_ref().filter(|_| !confirmed.is_empty()).cloned() else { return };
        for (asker, id) in confirmed {
            self.deliver(asker, Body::Confirmed { id, line: line.clone() }, member, now);
        }
    }

    fn receive(&mut self, from: Arc<str>, body: Body, member: &mut Member<Heap>, now: Instant) {
        match (body, &mut self.role) {
            (Body::Request(request), _) => self.receive_request(from, request, member, now),
            (Body::Seal(seal), _) => self.receive_seal(&from, seal, member),
            (Body::StepAside { term }, _) => self.step_aside(term, now),
            (Body::WantSeal, _) => self.answer_outdated(&from, member, now),
            (Body::Confirmed { id, line }, _) => {
                let Some((ask, replies)) = self.holds.confirm(id) else { return };
                self.events.extend(replies.into_iter().map(Event::Reply));

                // Rule *Cover*: each reply since that ask was held too.
                let current = LineId { family: self.record.voters.family, term: self.record.term };
                if ask.is_cover && self.needs_cover() && line.id == current {
                    self.lineage.cover(line);
                }
            }
            (Body::Answer(answer), Role::Leader(leader)) => leader.receive(from, answer, &mut self.record),
            (Body::Ask(ask), Role::Leader(leader)) => leader.asks.receive(from, ask),
            // The term has ended here. The batches that waited for an answer have failed, and an ask is repeated.
            (Body::Answer(_) | Body::Ask(_), _) => {}
        }
    }

    fn receive_request(&mut self, from: Arc<str>, request: Request, member: &mut Member<Heap>, now: Instant) {
        let void_terms = request.void_terms();
        let is_round = request.round.is_some();
        let line = request.round.as_ref().and_then(|round| round.line.clone());
        let term = request.record.term;

        // Rule *Promise*. The claimant repeats its request. A round shows that a quorum has voted already.
        self.release_promise();
        if !is_round && self.promise.is_some_and(|promise| promise.forbids_vote(term, now)) && Rule::Promise.is_on() {
            return;
        }
        if let Some(refusal) = self.follower.receive(&from, request, &mut self.record, member, now) {
            return self.deliver(from, Body::Answer(refusal), member, now);
        }

        self.promise = Some(Promise::new(term, now));
        if is_round {
            self.round_at = now;
        }
        self.lineage.follow(void_terms, line);
    }

    /// Ends the promise if its leader has withdrawn, so that a hand-over need not wait for it. A leader sends requests
    /// only to members that have seen its claim, so a ballot without that claim is the later one.
    pub(super) fn release_promise(&mut self) {
        let Some(Promise { term, .. }) = self.promise else { return };
        let ballot_of = |name: &Arc<str>| -> Option<&Ballot> {
            if *name == self.config.name {
                Some(&self.elector.election.ballot)
            } else {
                Some(self.elector.ballots.get(name)?)
            }
        };
        let has_withdrawn = |name: &Arc<str>| {
            ballot_of(name).is_some_and(|ballot| ballot.claim_of(name).is_none_or(|claim| claim.since > term))
        };

        // A new process does not know which member has the promise of the previous one.
        let is_released = if self.follower.term == term {
            has_withdrawn(&self.follower.leader)
        } else {
            self.record.voters.names().chain(self.replica.members.iter()).all(has_withdrawn)
        };
        if is_released {
            self.promise = None;
        }
    }

    /// Sends a message to a member, which may be this node.
    pub(super) fn deliver(&mut self, to: Arc<str>, body: Body, member: &mut Member<Heap>, now: Instant) {
        if to == self.config.name { self.receive(to, body, member, now) } else { self.send(to, body) }
    }

    pub(super) fn send(&mut self, to: Arc<str>, body: Body) {
        self.transmits.push_back(Transmit { to: vec![to], message: Message(body) });
    }
}

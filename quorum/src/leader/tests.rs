//! A leader's safety rules, one by one. The tests play the other members, so each decides what arrives and when.

use std::sync::Arc;

use rumormill_core::storage::Heap;
use rumormill_core::{Change, Config, Instant, Node, Now, Value};

use super::{Effect, Leader, OwnLine, Waiter};
use crate::ballot::{ConfirmedRound, VoterSet, Voters};
use crate::random::Random;
use crate::record::Record;
use crate::roster::Roster;
use crate::stamp::LineId;
use crate::window::Window;
use crate::wire::{Answer, Request, StoredRound, Vote};

const NAMES: [&str; 3] = ["n1", "n2", "n3"];
const TERM: u64 = 3;
const FAMILY: u64 = 9;
/// The hash of a row that `n1` does not have.
const MISSING_ROW: u64 = 77;

/// Member `n2` has the storage 2.
fn storage_of(name: &str) -> u64 {
    name.trim_start_matches('n').parse().unwrap()
}

fn voter_set(names: &[&str]) -> VoterSet {
    names.iter().map(|name| ((*name).into(), storage_of(name))).collect()
}

fn roster(names: &[&str]) -> Roster {
    let followers: std::collections::BTreeSet<Arc<str>> = names.iter().map(|name| (*name).into()).collect();
    Roster { members: Arc::new(followers.clone()), followers, ..Roster::default() }
}

/// Node `n1`, which has a disk and claims [`TERM`]. All of [`NAMES`] have been voters since the term before.
struct Claimant {
    leader: Leader<()>,
    record: Record,
    node: Node<Heap>,
    /// Stands still unless a test advances it.
    now: Now,
}

impl Claimant {
    fn new() -> Self {
        let now = Now { at: Instant::from_millis(1), wall_us: Some(rumormill_sim::EPOCH_US) };
        let mut node = Node::new(Config { durable: true, ..Config::default() }).unwrap();
        node.recover("n1", NAMES).unwrap().finish(now).unwrap();

        let voters = Voters { rank: (TERM - 1, 3), old: voter_set(&NAMES), new: voter_set(&NAMES), family: FAMILY };
        let record = Record { term: TERM, ceiling_us: 0, voters: Arc::new(voters) };
        let mut leader = Leader::new(TERM, Window::new(0), &mut Random::new(1), now.at.as_micros());
        leader.set_roster(roster(&NAMES));

        let mut claimant = Self { leader, record, node, now };
        claimant.commit();
        // The first step adopts the voters of the record.
        claimant.advance().unwrap();
        claimant
    }

    /// A claimant that has taken over with the votes of `n1` and `n2`.
    fn serving() -> Self {
        let mut claimant = Self::new();
        let request = claimant.request();
        for name in ["n1", "n2"] {
            claimant.receive(name, claimant.vote(&request));
        }
        assert!(claimant.leader.has_taken_over());
        claimant
    }

    fn commit(&mut self) {
        while let Some(batch) = self.node.poll_persist(self.now, &mut Vec::new()).unwrap() {
            self.node.handle_persisted(self.now, batch.number);
        }
    }

    fn advance(&mut self) -> Result<(), &'static str> {
        self.leader.advance(&mut self.record, self.node.member_mut().unwrap(), self.now)
    }

    fn request(&mut self) -> Request {
        self.request_with_receivers().0
    }

    fn request_with_receivers(&mut self) -> (Request, Vec<Arc<str>>) {
        self.leader.build_request(&mut self.record, self.node.member_mut().unwrap(), self.now)
    }

    /// The vote of a member that has the same state as the claimant.
    fn vote(&self, request: &Request) -> Answer {
        let digest = self.node.member().unwrap().digest().short();
        let vote = Vote { record: self.record.clone(), frontiers: Vec::new(), digest, ..Vote::default() };
        Answer { claim: request.claim, heard: request.id, vote: Some(vote), ..Answer::default() }
    }

    /// The answer of a member that has saved a round and the current record.
    fn confirmation(&self, request: &Request) -> Answer {
        Answer {
            claim: request.claim,
            heard: request.id,
            stored: StoredRound { id: request.id, seq: request.round.as_ref().unwrap().seq },
            ceiling_us: self.record.ceiling_us,
            rank: self.record.voters.rank,
            ..Answer::default()
        }
    }

    fn receive(&mut self, from: &str, answer: Answer) {
        self.leader.receive(from.into(), Answer { storage: storage_of(from), ..answer }, &mut self.record);
        self.advance().unwrap();
    }

    fn receive_from_quorum(&mut self, answer: &Answer) {
        for name in ["n1", "n2"] {
            self.receive(name, answer.clone());
        }
    }

    /// Stages a write. Its reply waits for a round.
    fn write(&mut self) {
        let member = self.node.member_mut().unwrap();
        member.update(self.now, Change::Write { key: Value::Int(1), value: Value::Int(1) }).unwrap();

        let waiter = Waiter { change: member.ticket(), effect: Effect::Writes, reply: () };
        self.leader.unsent.push_back(waiter);
    }

    fn may_run_command(&mut self) -> bool {
        self.leader.prepare_command(&mut self.record, self.node.member_mut().unwrap(), self.now)
    }
}

#[test]
fn a_vote_for_another_claim_does_not_count() {
    let mut claimant = Claimant::new();
    let request = claimant.request();
    claimant.receive("n1", claimant.vote(&request));

    claimant.receive("n2", Answer { claim: request.claim ^ 2, ..claimant.vote(&request) });
    assert!(!claimant.leader.has_taken_over());

    claimant.receive("n2", claimant.vote(&request));
    assert!(claimant.leader.has_taken_over());
}

#[test]
fn a_vote_does_not_count_while_the_claimant_is_missing_its_changes() {
    let mut claimant = Claimant::new();
    let request = claimant.request();
    claimant.receive("n1", claimant.vote(&request));

    let mut ahead = claimant.vote(&request);
    ahead.vote.as_mut().unwrap().frontiers = vec![(MISSING_ROW, 1)];
    claimant.receive("n2", ahead);
    assert!(!claimant.leader.has_taken_over());

    claimant.receive("n3", claimant.vote(&request));
    assert!(claimant.leader.has_taken_over());
}

#[test]
fn a_leader_serves_only_in_a_saved_line_that_a_quorum_has_confirmed() {
    let mut claimant = Claimant::serving();
    claimant.leader.own_line = OwnLine { term: Some(TERM), is_saved: true };
    assert!(!claimant.leader.serves());

    let request = claimant.request();
    claimant.receive_from_quorum(&claimant.confirmation(&request));
    assert!(claimant.leader.serves());

    claimant.leader.own_line.is_saved = false;
    assert!(!claimant.leader.serves());
}

#[test]
fn a_claimant_takes_over_only_in_the_line_of_the_best_base_and_with_its_data() {
    let (earlier, later) = (TERM - 2, TERM - 1);
    let mut claimant = Claimant::new();
    claimant.leader.own_line.term = Some(earlier);
    let request = claimant.request();
    let vote = |claimant: &Claimant, line, base| {
        let mut answer = Answer { line: Some(line), ..claimant.vote(&request) };
        answer.vote.as_mut().unwrap().base = Some(LineId { family: FAMILY, term: base });
        answer
    };

    claimant.receive("n2", vote(&claimant, later, later));
    for name in ["n1", "n3"] {
        claimant.receive(name, vote(&claimant, earlier, earlier));
    }
    assert!(!claimant.leader.has_taken_over(), "two votes are merged, but the third has a later base");

    // The claimant moves to that line, in which the member with the best base has set its replica aside.
    claimant.leader.own_line.term = Some(later);
    let mut set_aside = vote(&claimant, later, later);
    set_aside.vote.as_mut().unwrap().is_set_aside = true;
    claimant.receive("n2", set_aside);
    assert!(!claimant.leader.has_taken_over());

    claimant.receive("n2", vote(&claimant, later, later));
    assert!(claimant.leader.has_taken_over());
}

#[test]
fn a_take_over_outranks_an_unseen_change_of_the_voters() {
    let unseen = Voters { rank: (TERM - 1, 100), old: voter_set(&NAMES), new: voter_set(&["n3"]), family: FAMILY };
    let mut claimant = Claimant::serving();

    claimant.record.merge(&Record { voters: Arc::new(unseen), ..Record::default() });

    assert_eq!(claimant.record.voters.new, voter_set(&NAMES));
}

#[test]
fn dissolved_voters_end_the_term() {
    let mut claimant = Claimant::serving();

    claimant.record.merge(&Record { voters: Arc::new(Voters::dissolved(TERM)), ..Record::default() });

    assert!(claimant.advance().is_err());
}

#[test]
fn a_reply_is_not_released_by_an_earlier_round_of_the_same_microsecond() {
    let mut claimant = Claimant::serving();
    claimant.now.at = claimant.now.at.plus_ms(1);
    let earlier = claimant.request();
    claimant.write();
    claimant.commit();
    let later = claimant.request();

    claimant.receive_from_quorum(&claimant.confirmation(&earlier));
    assert!(claimant.leader.released.is_empty());

    claimant.receive_from_quorum(&claimant.confirmation(&later));
    assert_eq!(claimant.leader.released.len(), 1);
}

#[test]
fn a_reply_is_not_released_by_a_round_that_started_before_the_write_was_durable() {
    let mut claimant = Claimant::serving();
    claimant.write();

    let earlier = claimant.request();
    claimant.commit();
    claimant.receive_from_quorum(&claimant.confirmation(&earlier));
    assert!(claimant.leader.released.is_empty());

    let later = claimant.request();
    claimant.receive_from_quorum(&claimant.confirmation(&later));
    assert_eq!(claimant.leader.released.len(), 1);
}

#[test]
fn a_follower_that_the_quorum_does_not_need_gets_a_round_every_ten_milliseconds() {
    let mut claimant = Claimant::serving();
    // The first confirmation makes another round urgent.
    for _ in 0..2 {
        let request = claimant.request();
        for name in ["n1", "n3"] {
            claimant.receive(name, claimant.confirmation(&request));
        }
    }
    let started = claimant.now.at;

    claimant.now.at = started.plus_ms(1);
    assert_eq!(claimant.request_with_receivers().1, ["n1".into(), "n3".into()]);

    let member = claimant.node.member().unwrap();
    assert_eq!(claimant.leader.due_at(member), started.plus_ms(10).as_micros());
    claimant.now.at = started.plus_ms(10);
    assert_eq!(claimant.request_with_receivers().1, NAMES.map(Arc::from));
}

#[test]
fn a_command_needs_spare_timestamps_below_a_saved_ceiling() {
    let mut claimant = Claimant::serving();
    assert!(!claimant.may_run_command(), "no ceiling is confirmed yet");
    let request = claimant.request();

    let just_ahead_us = claimant.now.wall_us.unwrap() + 1_000;
    claimant.receive_from_quorum(&Answer { ceiling_us: just_ahead_us, ..claimant.confirmation(&request) });
    assert!(!claimant.may_run_command(), "a long transaction would pass this ceiling");

    claimant.receive_from_quorum(&claimant.confirmation(&request));
    assert!(claimant.may_run_command());
}

#[test]
fn new_voters_apply_only_after_a_quorum_has_saved_the_joint_voters() {
    let grown = ["n1", "n2", "n3", "n4"];
    let mut claimant = Claimant::serving();
    let first_rank = claimant.record.voters.rank;
    claimant.leader.set_roster(roster(&grown));
    let confirm = |claimant: &mut Claimant, answer: Answer| {
        for name in ["n4", "n2", "n1"] {
            claimant.receive(name, answer.clone());
        }
    };

    // Once n4 has confirmed a round, the change begins.
    let before_change = claimant.request();
    let answer = claimant.confirmation(&before_change);
    confirm(&mut claimant, answer);
    let joint = Arc::clone(&claimant.record.voters);
    assert_eq!(joint.old, voter_set(&NAMES));
    assert_eq!(joint.new, voter_set(&grown));

    let during_change = claimant.request();
    let answer = Answer { rank: first_rank, ..claimant.confirmation(&during_change) };
    confirm(&mut claimant, answer);
    assert_eq!(claimant.record.voters, joint, "the members have saved the round, but not the voters");

    let answer = claimant.confirmation(&before_change);
    confirm(&mut claimant, answer);
    assert_eq!(claimant.record.voters, joint, "the members have saved the voters, but no round since the change");

    let answer = claimant.confirmation(&during_change);
    confirm(&mut claimant, answer);
    assert_eq!(claimant.record.voters.old, voter_set(&grown));
}

#[test]
fn confirmed_rounds_are_ordered_by_term_and_sent_as_pairs() {
    let earlier = ConfirmedRound { term: 1, id: 900 };
    let later = ConfirmedRound { term: 2, id: 5 };

    assert!(earlier < later);
    assert_eq!(serde_json::to_string(&later).unwrap(), "[2,5]");
    assert_eq!(serde_json::from_str::<ConfirmedRound>("[2,5]").unwrap(), later);
}

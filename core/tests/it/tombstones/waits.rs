//! Tombstones that wait longer than the agreement or the GC rounds require, because those do not cover an older write
//! of their key.

use rumormill_core::Strategy;
use rumormill_sim::Joined as _;

use crate::support::one::{One, config, view};

/// A node at level 0, and its only peer `n2`, whose messages the test writes.
struct Scripted {
    one: One,
    incarnation: u64,
}

impl Scripted {
    fn new(incarnation: u64) -> Self {
        let mut one = One::new(config(1, Strategy::Rumor), &[]);
        one.join("n1", &["n1", "n2"]);
        Self { one, incarnation }
    }

    /// Delivers a message with the state hash `sum` and these further fields.
    fn receive(&mut self, sum: &str, fields: &str) {
        let inc = self.incarnation;
        let view = view(&[("n1", 1), ("n2", inc)]);
        self.one.receive("n2", &format!(r#""inc":{inc},"sum":"{sum}","agree":"{view}",{fields}"#));
    }

    /// Delivers a message of a peer whose state differs, which ends any agreement.
    fn receive_disagreeing(&mut self, fields: &str) {
        self.receive(&"1".repeat(32), fields);
    }

    fn agree(&mut self) {
        self.receive(&self.one.sum().to_string(), r#""msg_id":1"#);
        assert!(self.one.node().is_settled());
    }

    /// Lets the node complete a GC round, without an agreement: the peer has the same vector, but another state.
    fn complete_round(&mut self, round: u64) {
        let sum = self.one.sum().to_string();
        let (vector, state) = sum.split_at(16);
        self.receive(&format!("{vector}{}", "1".repeat(state.len())), &format!(r#""cut":"{round}""#));
        assert!(!self.one.node().is_settled());
    }

    fn tombstones(&mut self) -> usize {
        self.one.node().store().map.tombstones()
    }
}

#[test]
fn a_tombstone_waits_for_an_author_that_continues_its_row_after_a_restart() {
    let mut pair = Scripted::new(6);
    pair.receive_disagreeing(r#""digest":{"n2@5":2},"data":[["n2@5",1,["d","k",7]]]"#);

    pair.agree();
    assert_eq!(pair.tombstones(), 1);

    pair.receive_disagreeing(r#""digest":{"n2@5":2},"data":[["n2@5",0,42]]"#);
    pair.agree();
    assert_eq!(pair.tombstones(), 0);
}

#[test]
fn a_gap_that_a_running_author_never_closes_does_not_block_purging() {
    let mut pair = Scripted::new(6);
    pair.receive_disagreeing(r#""data":[["n2@6",9,["d","behind the gap",7]]]"#);
    pair.receive_disagreeing(r#""data":[["n2@6",0,["d","in the frontier",8]]]"#);

    pair.agree();
    assert_eq!(pair.tombstones(), 1, "only the tombstone behind the gap waits");

    // It arrived in round 0, and waits for two rounds more than the usual three.
    for round in 0..5 {
        pair.complete_round(round);
    }
    assert_eq!(pair.tombstones(), 0);
}

#[test]
fn changes_of_the_view_do_not_shorten_the_wait_after_a_gap_has_closed() {
    let mut pair = Scripted::new(6);
    pair.receive_disagreeing(r#""data":[["n2@6",1,["d","k",7]]]"#);
    for _ in 0..3 {
        pair.incarnation += 1;
        pair.receive_disagreeing(r#""msg_id":1"#);
    }

    // The gap closes in round 0. Others need the tombstone only to finish round 1, and report that in round 2.
    pair.receive_disagreeing(r#""data":[["n2@6",0,42]]"#);
    pair.complete_round(0);
    pair.complete_round(1);
    assert_eq!(pair.tombstones(), 1);

    pair.complete_round(2);
    assert_eq!(pair.tombstones(), 0);
}

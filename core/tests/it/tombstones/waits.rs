//! Tombstones that outlast an agreement or an eviction, because an older write of their key may still arrive.

use rumormill_core::storage::{Heap, Limits, Storage as _};
use rumormill_core::{Change, Config, Member, Node, Strategy, Value};
use rumormill_sim::Joined as _;

use crate::support::disk::{self, Disk, at};
use crate::support::one::{One, config, view};
use crate::support::purging;

const KEY: Value<'_> = Value::Text("k");

/// A node with the plain map, and its only peer `n2`, whose messages the test writes.
struct Scripted {
    one: One,
    incarnation: u64,
}

impl Scripted {
    fn new(incarnation: u64) -> Self {
        let options = purging(config(1, Strategy::Rumor), Limits { keys: 8, ..Heap::LIMITS });
        let mut one = One::with_node(Node::with_options(options).unwrap(), &[]);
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

    /// Writes new keys until the node has evicted `count` tombstones.
    fn evict(&mut self, count: usize) {
        let left = self.tombstones() - count;
        let mut key = 0;
        while self.tombstones() > left {
            self.one.update(Change::Write { key: Value::Int(key), value: Value::Int(0) });
            key += 1;
        }
    }

    fn tombstones(&mut self) -> usize {
        self.one.node().store().map.tombstones()
    }

    fn has_key(&self) -> bool {
        self.one.node().store().map.get(KEY).is_some()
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

    pair.evict(1);
}

/// The two changes of the peer's previous process: it has written [`KEY`], and then deleted it.
const OLD_WRITE: &str = r#""data":[["n2@5",0,["w","k",1,6]]]"#;
const OLD_DELETION: &str = r#""data":[["n2@5",1,["d","k",7]]]"#;

#[test]
fn a_tombstone_behind_a_gap_is_evicted_after_newer_ones() {
    let mut pair = Scripted::new(6);
    pair.receive_disagreeing(OLD_DELETION);
    pair.receive_disagreeing(r#""data":[["n2@6",0,["d","newer",8]]]"#);

    pair.evict(1);
    pair.receive_disagreeing(OLD_WRITE);

    assert!(!pair.has_key());
}

#[test]
fn a_deletion_that_no_peer_has_is_evicted_after_newer_ones() {
    let mut pair = Scripted::new(6);
    pair.one.update(Change::Delete { key: KEY });
    pair.receive_disagreeing(r#""data":[["n2@6",0,["d","newer",8]]]"#);

    pair.evict(1);
    pair.receive_disagreeing(r#""data":[["n2@5",0,["w","k",1,0]]]"#);

    assert!(!pair.has_key());
}

/// The peer may have received a skip in place of the tombstone, and still store the key.
#[test]
fn an_acknowledged_dot_confirms_a_write_but_not_a_deletion() {
    for (change, is_confirmed) in [(Change::Write { key: KEY, value: KEY }, true), (Change::Delete { key: KEY }, false)]
    {
        let mut pair = Scripted::new(6);
        let may_power_down =
            |pair: &mut Scripted| pair.one.with(|node, now| node.member_mut().unwrap().may_power_down(now, &["n2"]));
        pair.one.update(change);

        pair.receive_disagreeing(r#""digest":{"n1@1":1}"#);
        assert_eq!(may_power_down(&mut pair), is_confirmed, "{change:?}");

        pair.agree();
        assert!(may_power_down(&mut pair));
    }
}

/// Fails if a node adopts a watermark only once it has everything that the sender has.
#[test]
fn a_node_that_is_catching_up_rejects_a_value_whose_tombstone_the_sender_has_evicted() {
    let mut pair = Scripted::new(6);
    pair.receive_disagreeing(r#""floor":7,"digest":{"n2@5":9},"data":[["n2@5",0,[2]]]"#);

    pair.receive_disagreeing(OLD_WRITE);

    assert!(!pair.has_key());
}

/// Fails without `unmark_behind_gap`.
#[test]
fn a_deletion_that_was_purged_behind_a_gap_is_resent_once_the_gap_closes() {
    // Its author is gone, and no peer reports the write, so the node takes the gap for final.
    let mut pair = Scripted::new(6);
    pair.receive_disagreeing(OLD_DELETION);
    pair.agree();
    assert_eq!(pair.tombstones(), 0);

    // The peer has received both changes after all. It sends whatever the node's digest does not show.
    pair.receive_disagreeing(&format!(r#""digest":{{"n2@5":2}},{OLD_WRITE},"want":1"#));
    pair.one.run_for_ms(1_000);
    let answer = pair.one.sent.last().unwrap();
    if answer.body["digest"]["n2@5"] == 1 {
        pair.receive_disagreeing(&format!(r#""digest":{{"n2@5":2}},{OLD_DELETION}"#));
    }

    assert!(!pair.has_key());
}

/// Fails without the wait for a staged write in `try_purge`.
#[test]
fn a_tombstone_outlasts_an_older_write_that_waits_for_the_disk() {
    let mut disk = Disk::default();
    let options = |incarnation, durable| purging(Config { incarnation, durable, ..disk::DURABLE }, disk::limits());
    let mut node = disk::recovered(Node::with_options(options(5, true)).unwrap(), &disk, r#"["n1","n2"]"#, at(0));
    disk::sync(&mut node, &mut disk, at(0));
    disk::drain_output(&mut node, at(0));
    let mut peer = Member::join_with_options(options(3, false), "n2", ["n1", "n2"], at(0)).unwrap();

    // No digest shows the write until it is saved, so the nodes agree on a state with only the deletion.
    disk::ask(&mut node, at(0), r#""type":"write","key":"k","value":1"#);
    peer.update(at(10), Change::Delete { key: KEY }).unwrap();
    for ms in (10..5_000).step_by(10) {
        disk::talk_once(&mut node, &mut peer, ms);
    }
    assert_eq!(peer.store().map.tombstones(), 0);

    for ms in (5_000..10_000).step_by(10) {
        disk::sync(&mut node, &mut disk, at(ms));
        disk::talk_once(&mut node, &mut peer, ms);
    }

    assert_eq!(node.replica().own_seq(), 1, "the write should be applied");
    assert_eq!(node.store().map.get(KEY), None);
    assert_eq!(peer.store().map.get(KEY), None);
    assert_eq!(node.store().map.tombstones(), 0);
}

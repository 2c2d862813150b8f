//! Tests of outgoing message selection. Each test sets how many entries fit into a message.

use std::vec::Vec;

use super::*;
use crate::causality::{Arg, Dot, Entry};
use crate::gossip::Strategy;
use crate::gossip::bench::{INCARNATION, members, seeded_rng};
use crate::replicated::Change;
use crate::storage::Small;

const ME: NodeIndex = NodeIndex(0);
const PEER: NodeIndex = NodeIndex(1);
const OTHER: NodeIndex = NodeIndex(2);
const OWN_ROW: RowId = RowId(0);
const NOW: Instant = Instant::from_millis(1_000);
/// The maximum message size in bytes, far below the send window.
const MAX_BYTES: usize = 1_000;

/// A node whose outgoing messages are inspected.
struct Sender {
    gossip: Gossip<Small>,
    replica: Replica<Small>,
    /// The size reported for each message.
    bytes: usize,
}

/// A message sent by the node.
#[derive(Debug, PartialEq, Eq)]
struct Message {
    to: NodeIndex,
    /// The rows listed in the digest.
    digest: Vec<u32>,
    /// The row and sequence number of each entry.
    entries: Vec<(u32, u64)>,
    want: Want,
}

/// A page with capacity for a fixed number of entries.
struct TestPage {
    max_entries: usize,
    chunk: (u32, u64),
    entries: Vec<(u32, u64)>,
    begun: bool,
}

impl Page for TestPage {
    fn bound(&mut self, _: usize) {}

    fn begin(&mut self, row: RowId, from: u64) {
        self.chunk = (row.0, from);
        self.begun = false;
    }

    fn entry(&mut self, superseded: u64, _: &Entry<'_>) -> bool {
        if self.entries.len() == self.max_entries {
            return false;
        }
        self.chunk.1 += superseded + 1;
        self.entries.push(self.chunk);
        self.begun = true;
        true
    }

    fn skip(&mut self, superseded: u64) -> bool {
        if self.entries.len() == self.max_entries {
            return false;
        }
        self.chunk.1 += superseded;
        self.begun = true;
        true
    }

    fn end(&mut self) -> bool {
        self.begun
    }
}

impl Sender {
    /// Creates a node that has made `changes` changes, in a cluster of `nodes`.
    fn new(nodes: usize, changes: i64) -> Self {
        let mut replica = Replica::<Small>::new(&Small::LIMITS, 0);
        replica.causality.members = members(nodes, ME.0);
        replica.begin(INCARNATION).unwrap();

        let rng = seeded_rng();
        let mut gossip = Gossip::uninit(nodes, ME, &Small::LIMITS, rng, INCARNATION);
        gossip.init(&replica.causality.members, NOW);
        gossip.start(NOW);

        let mut sender = Self { gossip, replica, bytes: 100 };
        for value in 0..changes {
            sender.change(value);
        }
        sender
    }

    fn change(&mut self, value: i64) {
        let dot = self.replica.update(&Entry::bare(Arg::Int(value))).unwrap().unwrap();
        self.gossip.spread_change(Lane::Push, DotRange::dot(dot, None), NOW);
    }

    /// Merges `changes` changes made by `node`.
    fn merge(&mut self, node: NodeIndex, changes: u64) {
        let row = self.replica.open(node, INCARNATION).unwrap();
        for seq in 1..=changes {
            self.replica.merge(Dot { row, seq }, &Entry::bare(Arg::Int(-(seq as i64))));
        }
        assert_eq!(self.replica.close(row), Some(row));
    }

    /// While the counter's timer runs, messages are not limited to the recent changes.
    fn arm_tick(&mut self) {
        self.gossip.spread_change(Lane::Tick, DotRange { row: OWN_ROW, from: 0, to: 0, source: None }, NOW);
    }

    /// Queues up to `burst` messages with everything that the peer is missing.
    fn send_delta(&mut self, peer: NodeIndex, burst: u8) {
        self.gossip.shared.peers.enqueue(peer, Reasons { delta: true, burst, rumors: false, ..Reasons::default() });
    }

    /// Queues up to `burst` messages that ask only for the recent changes.
    fn send_rumors(&mut self, peer: NodeIndex, burst: u8) {
        self.gossip.shared.peers.enqueue(peer, Reasons { delta: false, burst, rumors: true, ..Reasons::default() });
    }

    /// Writes the next message, limited to `max_entries` entries and `rows` digest rows.
    fn write(&mut self, max_entries: usize, rows: usize) -> Option<Message> {
        let plan = self.gossip.plan(&self.replica, MAX_BYTES, NOW)?;
        let delta = self.gossip.outgoing(&plan, &self.replica);
        let named = delta.incarnations(|_, _| true);

        let mut digest = Vec::new();
        let listed = delta.digest(|row, _| {
            let fits = digest.len() < rows;
            if fits {
                digest.push(row.0);
            }
            fits
        });

        let mut page = TestPage { max_entries, chunk: (0, 0), entries: Vec::new(), begun: false };
        let ended = delta.entries(listed, &mut page);
        let message = Message { to: plan.to(), digest, entries: page.entries, want: ended.want };
        self.gossip.record_written(plan, named, ended, self.bytes, &mut self.replica);
        Some(message)
    }

    fn entries(&mut self, max_entries: usize) -> Vec<Vec<(u32, u64)>> {
        core::iter::from_fn(|| self.write(max_entries, usize::MAX).map(|message| message.entries)).collect()
    }
}

#[test]
fn an_empty_queue_yields_no_plan() {
    let mut sender = Sender::new(3, 1);
    assert_eq!(sender.write(9, 9), None);
}

#[test]
fn a_truncated_message_resumes_after_its_last_entry() {
    let mut sender = Sender::new(3, 5);
    sender.send_delta(PEER, 6);
    assert_eq!(sender.entries(2), [&[(0, 1), (0, 2)][..], &[(0, 3), (0, 4)], &[(0, 5)]]);
}

#[test]
fn the_last_truncated_message_of_a_burst_requests_a_reply() {
    let mut sender = Sender::new(3, 5);
    sender.send_delta(PEER, 2);
    assert_eq!(sender.write(2, 9).unwrap().want, Want::Nothing);
    assert_eq!(sender.write(2, 9).unwrap().want, Want::Reply);
    assert_eq!(sender.write(2, 9), None);
}

#[test]
fn only_dots_after_the_peers_frontier_are_sent() {
    let mut sender = Sender::new(3, 5);
    sender.gossip.shared.peers.learn(PEER, OWN_ROW, 3);
    sender.send_delta(PEER, 1);
    assert_eq!(sender.entries(9), [[(0, 4), (0, 5)]]);
}

#[test]
fn a_peer_that_agrees_is_sent_a_digest_only() {
    let mut sender = Sender::new(3, 5);
    let sum = sender.replica.sum().short();
    sender.gossip.record_equal_digest(PEER, sum);
    sender.send_delta(PEER, 1);
    sender.send_delta(OTHER, 1);
    assert_eq!(sender.entries(1), [&[][..], &[(0, 1)]]);
}

#[test]
fn a_peer_that_agreed_before_a_change_is_sent_the_change() {
    let mut sender = Sender::new(3, 1);
    let sum = sender.replica.sum().short();
    sender.gossip.record_equal_digest(PEER, sum);
    sender.gossip.shared.peers.learn(PEER, OWN_ROW, 1);

    sender.change(7);
    sender.send_delta(PEER, 1);
    assert_eq!(sender.entries(9), [[(0, 2)]]);
}

#[test]
fn entries_of_an_unlisted_row_wait_for_the_next_message() {
    let mut sender = Sender::new(3, 1);
    sender.merge(OTHER, 2);
    sender.send_delta(PEER, 6);

    let first = sender.write(9, 1).unwrap();
    assert_eq!((first.digest, first.entries), (std::vec![0], std::vec![(0, 1)]));

    let second = sender.write(9, 9).unwrap();
    assert_eq!((second.digest, second.entries), (std::vec![1, 0], std::vec![(1, 1), (1, 2)]));
}

#[test]
fn a_long_row_does_not_starve_other_rows() {
    let mut sender = Sender::new(3, 5);
    sender.merge(OTHER, 1);

    let mut rows = Vec::new();
    for _ in 0..2 {
        sender.send_delta(PEER, 1);
        rows.push(sender.write(1, 9).unwrap().entries);
    }

    assert_eq!(rows, [[(0, 1)], [(1, 1)]]);
}

#[test]
fn two_entries_with_the_same_dot_are_both_sent() {
    let mut sender = Sender::new(3, 0);
    sender.merge(OTHER, 2);

    // A malicious peer sends a change of another data type with the same first dot.
    let row = sender.replica.open(OTHER, INCARNATION).unwrap();
    let _ = sender.replica.merge(Dot { row, seq: 1 }, &Entry::one(crate::replicated::Sign::P.tag(), Arg::Int(9)));
    assert_eq!(sender.replica.close(row), Some(row));

    sender.send_delta(PEER, 0);
    assert_eq!(sender.entries(9), [[(row.0, 1), (row.0, 1), (row.0, 2)]]);
}

#[test]
fn a_single_value_is_detected() {
    for (changes, value) in [(0, None), (1, Some(Value::Int(0))), (2, None)] {
        let mut sender = Sender::new(3, changes);
        sender.send_delta(PEER, 1);
        let plan = sender.gossip.plan(&sender.replica, MAX_BYTES, NOW).unwrap();
        assert_eq!(sender.gossip.outgoing(&plan, &sender.replica).only_value(), value, "{changes}");
    }
}

#[test]
fn incarnations_that_did_not_fit_come_first_in_the_next_message() {
    let mut sender = Sender::new(5, 0);
    for node in 1..5 {
        sender.gossip.record_incarnation(NodeIndex(node), 9, NOW);
    }

    let mut first_rumor = Vec::new();
    for _ in 0..2 {
        sender.send_delta(PEER, 1);
        let plan = sender.gossip.plan(&sender.replica, MAX_BYTES, NOW).unwrap();
        let delta = sender.gossip.outgoing(&plan, &sender.replica);

        // Only two incarnations fit into each message.
        let mut nodes = Vec::new();
        let named = delta.incarnations(|node, _| {
            let fits = nodes.len() < 2;
            if fits {
                nodes.push(node.0);
            }
            fits
        });

        let listed = delta.digest(|_, _| true);
        let mut page = TestPage { max_entries: 9, chunk: (0, 0), entries: Vec::new(), begun: false };
        let ended = delta.entries(listed, &mut page);
        sender.gossip.record_written(plan, named, ended, 100, &mut sender.replica);
        first_rumor.push(nodes);
    }

    assert_eq!(first_rumor, [[2, 3], [4, 2]]);
}

#[test]
fn past_epoch_rows_are_listed_on_change_then_four_at_a_time() {
    let mut sender = Sender::new(3, 1);
    for epoch in 1..=6 {
        sender.replica.take_epoch(INCARNATION + epoch).unwrap();
        sender.change(epoch as i64);
    }
    for row in 0..7 {
        sender.gossip.shared.peers.learn(OTHER, RowId(row), 1);
    }

    let digests: Vec<Vec<u32>> = (0..3)
        .map(|_| {
            sender.send_delta(OTHER, 1);
            sender.write(9, 9).unwrap().digest
        })
        .collect();

    assert_eq!(digests, [&[0, 1, 2, 3, 4, 5, 6][..], &[6, 0, 1, 2, 3], &[6, 4, 5, 0, 1]]);
}

/// A node with five own changes and three of another node. A peer reports all of them, but a different state.
fn with_a_diverged_peer() -> Sender {
    let mut sender = Sender::new(3, 5);
    sender.merge(OTHER, 3);
    sender.gossip.shared.peers.learn(PEER, OWN_ROW, 5);
    sender.gossip.shared.peers.learn(PEER, RowId(1), 3);
    for _ in 0..2 {
        sender.gossip.shared.peers.note_divergence(PEER, true, 7);
    }
    sender
}

#[test]
fn a_completed_repair_restarts_at_the_first_dot() {
    let mut sender = with_a_diverged_peer();
    let sizes = [2, 9, 2].map(|max_entries| {
        sender.send_delta(PEER, 1);
        sender.entries(max_entries).concat()
    });
    let rest = [(0, 3), (0, 4), (0, 5), (1, 1), (1, 2), (1, 3)];
    assert_eq!(sizes, [&[(0, 1), (0, 2)][..], &rest, &[(0, 1), (0, 2)]]);
}

#[test]
fn other_messages_do_not_move_the_repair_position() {
    let mut sender = with_a_diverged_peer();
    sender.send_delta(PEER, 1);
    assert_eq!(sender.entries(2).concat(), [(0, 1), (0, 2)]);

    sender.send_rumors(PEER, 1);
    assert_eq!(sender.entries(9).concat(), []);

    sender.send_delta(PEER, 1);
    assert_eq!(sender.entries(2).concat(), [(0, 3), (0, 4)]);
}

#[test]
fn a_digest_truncated_at_another_row_moves_the_repair_there() {
    let mut sender = with_a_diverged_peer();
    sender.send_delta(PEER, 1);
    assert_eq!(sender.entries(2).concat(), [(0, 1), (0, 2)]);

    sender.send_rumors(PEER, 1);
    let message = sender.write(9, 1).unwrap();
    assert_eq!((message.digest, message.want), (std::vec![0], Want::Nothing), "no reply should be requested");

    sender.send_delta(PEER, 1);
    assert_eq!(sender.entries(3).concat(), [(1, 1), (1, 2), (1, 3)]);
}

#[test]
fn a_relay_requests_a_digest_before_a_bulk_transfer() {
    let few = MAX_UNREQUESTED_CHANGES as usize;
    for (changes, entries, want) in [(few, few, Want::Nothing), (few + 1, 0, Want::Reply)] {
        let mut sender = Sender::new(3, changes as i64);
        sender.gossip.use_strategy(Strategy::Relay, NOW);
        sender.send_delta(PEER, 1);
        let message = sender.write(usize::MAX, 9).unwrap();
        assert_eq!((message.entries.len(), message.want), (entries, want));
    }
}

#[test]
fn a_full_window_holds_back_entries() {
    for strategy in Strategy::ALL {
        let mut sender = Sender::new(3, 2);
        sender.gossip.use_strategy(strategy, NOW);

        // One message takes the peer's whole window.
        let window = sender.gossip.shared.peers.window(PEER);
        let last = Goal { row: OWN_ROW, seq: 1, ord: 0 };
        let is_truncated = false;
        sender.gossip.shared.peers.record_entries_sent(PEER, last, window, 1, is_truncated, NOW);

        sender.send_delta(PEER, 1);
        assert_eq!(sender.entries(9).concat(), [], "{strategy:?}");
    }
}

#[test]
fn a_peer_without_a_recorded_vector_is_sent_what_it_requests() {
    for (heard, delta, entries) in [(true, false, 0), (true, true, 2), (false, false, 2), (false, true, 2)] {
        let mut sender = Sender::new(3, 2);
        sender.arm_tick();
        if heard {
            sender.gossip.shared.peers.link_mut(PEER).mark_heard(NOW);
        }

        if delta {
            sender.send_delta(PEER, 1);
        } else {
            sender.send_rumors(PEER, 1);
        }
        assert_eq!(sender.entries(9).concat().len(), entries, "{heard} {delta}");
    }
}

#[test]
fn a_row_without_a_frontier_is_not_listed() {
    let mut sender = Sender::new(3, 1);
    let row = sender.replica.open(OTHER, INCARNATION).unwrap();
    sender.replica.merge(Dot { row, seq: 2 }, &Entry::bare(Arg::Int(7)));
    assert_eq!(sender.replica.close(row), Some(row));

    sender.send_delta(PEER, 1);
    let message = sender.write(9, 9).unwrap();
    assert_eq!((message.digest, message.entries), (std::vec![0], std::vec![(0, 1), (1, 2)]));
}

#[test]
fn a_digest_resumes_at_the_row_where_it_was_truncated() {
    let mut sender = Sender::new(5, 1);
    for node in 1..5 {
        sender.merge(NodeIndex(node), 1);
    }

    let digests = [2, 9].map(|rows| {
        sender.send_delta(PEER, 1);
        sender.write(9, rows).unwrap().digest
    });
    assert_eq!(digests, [&[0, 1][..], &[2, 3, 4, 0, 1]]);
}

/// Merges individual changes of `node`, leaving gaps before them.
fn merge_beyond(sender: &mut Sender, node: NodeIndex, seqs: &[u64]) -> RowId {
    let row = sender.replica.open(node, INCARNATION).unwrap();
    for seq in seqs {
        sender.replica.merge(Dot { row, seq: *seq }, &Entry::bare(Arg::Int(-(*seq as i64))));
    }
    sender.replica.close(row).unwrap()
}

/// Runs the pending push and returns the entries sent to `PEER`.
fn pushed(sender: &mut Sender) -> Vec<(u32, u64)> {
    let sum = sender.replica.sum().short();
    sender.gossip.timeout(sum, &sender.replica.causality.rows, NOW);
    let mut entries = Vec::new();
    while let Some(message) = sender.write(99, 99) {
        entries.extend(message.entries.into_iter().filter(|_| message.to == PEER));
    }
    entries
}

#[test]
fn a_message_truncated_beyond_a_gap_resumes_after_its_last_entry() {
    let mut sender = Sender::new(3, 0);
    merge_beyond(&mut sender, OTHER, &[2, 3, 4, 6]);
    sender.send_delta(PEER, 6);
    assert_eq!(sender.entries(2), [[(1, 2), (1, 3)], [(1, 4), (1, 6)]]);
}

#[test]
fn a_push_includes_older_changes_only_beside_the_counter() {
    for (has_counter, entries) in [(false, &[(0, 1)][..]), (true, &[(0, 1), (1, 1), (1, 2)])] {
        let mut sender = Sender::new(3, 0);
        sender.merge(OTHER, 2);
        sender.gossip.shared.peers.link_mut(PEER).mark_heard(NOW);
        sender.gossip.shared.peers.track_vector(PEER);
        sender.change(7);
        if has_counter {
            sender.arm_tick();
        }

        assert_eq!(pushed(&mut sender), entries);
    }
}

#[test]
fn recent_changes_are_repeated_to_a_peer_that_answers() {
    let mut sender = Sender::new(3, 2);
    assert_eq!(pushed(&mut sender).len(), 2);

    sender.gossip.shared.peers.link_mut(OTHER).mark_suspected();
    sender.send_rumors(PEER, 6);
    sender.send_rumors(OTHER, 6);
    assert_eq!(sender.entries(9), [&[(0, 1), (0, 2)][..], &[]]);
}

#[test]
fn a_push_in_a_large_cluster_lists_the_peers_row_the_rows_of_skips_and_four_more() {
    for skips in [false, true] {
        let mut sender = Sender::new(25, 0);
        for node in 1..25 {
            sender.merge(NodeIndex(node), 1);
        }

        // Writing one key twice supersedes the first change, which the push then skips.
        let write = |key| Change::Write { key: Value::Int(key), value: Value::Int(0) };
        let keys = if skips { [1, 1] } else { [1, 2] };
        for key in keys {
            sender.replica.change(&write(key)).unwrap();
        }

        sender.gossip.spread_change(Lane::Push, DotRange { row: OWN_ROW, from: 0, to: 2, source: None }, NOW);
        sender.gossip.timeout(sender.replica.sum().short(), &sender.replica.causality.rows, NOW);

        let Message { to, digest, .. } = sender.write(99, 99).unwrap();
        assert_eq!(digest[..digest.len() - 4], [0, to.0][usize::from(!skips)..]);
    }
}

#[test]
fn a_rumor_beyond_a_gap_is_sent_once_along_with_earlier_entries() {
    let mut sender = Sender::new(3, 0);
    let row = merge_beyond(&mut sender, OTHER, &[3, 5]);
    sender.gossip.shared.peers.link_mut(PEER).mark_heard(NOW);
    sender.gossip.shared.peers.track_vector(PEER);
    sender.arm_tick();

    sender.gossip.spread_change(Lane::Push, DotRange { row, from: 4, to: 5, source: None }, NOW);
    assert_eq!(pushed(&mut sender), [(1, 5), (1, 3)]);
}

#[test]
fn queued_rumors_are_not_sent_to_a_peer_that_now_agrees() {
    let mut sender = Sender::new(3, 1);
    let sum = sender.replica.sum().short();
    sender.gossip.timeout(sum, &sender.replica.causality.rows, NOW);
    sender.gossip.record_equal_digest(PEER, sum);
    let entries = pushed(&mut sender);
    assert_eq!(entries, []);
}

#[test]
fn a_relay_waits_for_the_echo_of_a_truncated_message() {
    for (strategy, then) in [(Strategy::Rumor, &[(0, 2), (0, 3)][..]), (Strategy::Relay, &[][..])] {
        let mut sender = Sender::new(3, 3);
        sender.gossip.use_strategy(strategy, NOW);
        sender.gossip.shared.peers.track_vector(PEER);

        sender.send_delta(PEER, 1);
        let first = sender.write(1, 9).unwrap();
        assert_eq!((first.entries, first.want), (std::vec![(0, 1)], Want::Reply));

        sender.gossip.shared.peers.learn(PEER, OWN_ROW, 1);
        sender.send_delta(PEER, 1);
        assert_eq!(sender.entries(9).concat(), then, "{strategy:?}");

        sender.gossip.shared.peers.check_acknowledgement(PEER, 1, NOW);
        sender.send_delta(PEER, 1);
        assert_eq!(sender.entries(9).concat(), [(0, 2), (0, 3)], "{strategy:?}");
    }
}

#[test]
fn a_full_window_holds_back_a_repair() {
    let mut sender = with_a_diverged_peer();
    let window = sender.gossip.shared.peers.window(PEER);
    let last = Goal { row: OWN_ROW, seq: 9, ord: 0 };
    let is_truncated = false;
    sender.gossip.shared.peers.record_entries_sent(PEER, last, window, 1, is_truncated, NOW);

    sender.send_delta(PEER, 1);
    assert_eq!(sender.entries(9).concat(), []);
}

#[test]
fn only_messages_with_entries_count_toward_the_limit_of_16() {
    let mut sender = Sender::new(3, 1);
    for at in 1..=16 {
        assert!(sender.gossip.shared.peers.may_send_entries(PEER, NOW), "{at}");
        sender.change(at);
        sender.send_delta(PEER, 1);
        assert!(!sender.write(99, 9).unwrap().entries.is_empty());
        sender.gossip.shared.peers.learn(PEER, OWN_ROW, at as u64 + 1);

        // This message has only a digest.
        sender.send_rumors(PEER, 1);
        assert_eq!(sender.write(99, 9).unwrap().entries, []);
    }

    assert!(!sender.gossip.shared.peers.may_send_entries(PEER, NOW));
}

#[test]
fn the_pause_after_a_burst_is_proportional_to_its_length() {
    let mut sender = Sender::new(3, 5);
    sender.send_delta(PEER, 6);
    assert_eq!(sender.entries(2).len(), 3);
    let may_burst = |ms| sender.gossip.shared.peers.may_burst(PEER, NOW.plus_ms(ms));
    assert_eq!([299, 300].map(may_burst), [false, true]);
}

#[test]
fn a_message_without_entries_does_not_use_the_window() {
    let mut sender = Sender::new(3, 3);
    sender.send_delta(PEER, 6);
    let window = sender.gossip.shared.peers.window(PEER);
    for (max_entries, bytes, want) in [(0, window, Want::Nothing), (1, 100, Want::Nothing), (9, 100, Want::Nothing)] {
        sender.bytes = bytes;
        assert_eq!(sender.write(max_entries, 9).unwrap().want, want);
    }
}

#[test]
fn rumors_count_against_the_window() {
    let mut sender = Sender::new(3, 0);
    // No version vector is kept for the peer.
    sender.gossip.shared.peers.link_mut(PEER).mark_heard(NOW);
    sender.bytes = sender.gossip.shared.peers.window(PEER);

    sender.change(7);
    assert_eq!(pushed(&mut sender), [(0, 1)]);
    assert!(!sender.gossip.shared.peers.may_send_entries(PEER, NOW));
}

#[test]
fn entries_beyond_a_gap_wait_if_the_digest_omits_their_row() {
    for (shown, entries, want) in
        [(0, &[(0, 1)][..], Want::Reply), (2, &[(0, 1)], Want::Nothing), (5, &[(0, 1)], Want::Nothing)]
    {
        let mut sender = Sender::new(4, 1);
        sender.merge(NodeIndex(3), 1);
        merge_beyond(&mut sender, OTHER, &[2]);
        sender.gossip.shared.peers.learn(PEER, RowId(1), 1);
        sender.gossip.shared.peers.learn(PEER, RowId(2), shown);

        sender.send_delta(PEER, 1);
        let message = sender.write(9, 1).unwrap();
        assert_eq!((&message.entries[..], message.want), (entries, want), "{shown}");
    }
}

#[test]
fn a_past_epoch_row_that_the_peer_is_missing_is_listed() {
    let mut sender = Sender::new(3, 1);
    for epoch in 1..=12 {
        sender.replica.take_epoch(INCARNATION + epoch).unwrap();
        sender.change(epoch as i64);
    }
    for row in (0..13).filter(|row| *row != 7) {
        sender.gossip.shared.peers.learn(OTHER, RowId(row), 1);
    }

    for _ in 0..4 {
        sender.send_delta(OTHER, 1);
        let message = sender.write(9, 99).unwrap();
        assert!(message.digest.contains(&7) && message.entries == [(7, 1)], "{message:?}");
    }
}

#[test]
fn an_exactly_full_message_is_not_truncated() {
    let mut sender = Sender::new(3, 2);
    sender.send_delta(PEER, 1);
    let message = sender.write(2, 9).unwrap();
    assert_eq!((message.entries.len(), message.want), (2, Want::Nothing));
}

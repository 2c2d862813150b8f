//! Tests of strategy-independent rules: when a node starts gossiping, and how it handles incarnations.

use super::bench::{members, message, rows, seeded_rng};
use super::*;
use crate::causality::{RowId, Rows};
use crate::output::Timer;
use crate::storage::Small;

const ME: NodeIndex = NodeIndex(0);
const PEER: NodeIndex = NodeIndex(1);
const OTHER: NodeIndex = NodeIndex(2);
const MS: fn(u64) -> Instant = Instant::from_millis;
const INCARNATION: u64 = 5;

fn gossip(off: &[Rule]) -> Gossip<Small> {
    let rng = seeded_rng();
    let mut gossip = Gossip::uninit(3, ME, &Small::LIMITS, rng, INCARNATION);
    gossip.init(&members(3, ME.0), MS(0));
    off.iter().for_each(|rule| gossip.switch_off(*rule));
    gossip
}

fn written(gossip: &mut Gossip<Small>) -> std::vec::Vec<(NodeIndex, Want)> {
    let mut written = std::vec::Vec::new();
    while let Some((to, why)) = gossip.shared.peers.first() {
        written.push((to, why.want));
        gossip.shared.peers.dequeue();
    }
    written
}

fn nothing() -> Rows<Small> {
    rows(3)
}

#[test]
fn an_uncontacted_node_starts_after_12_s() {
    for strategy in Strategy::ALL {
        let mut gossip = gossip(&[]);
        gossip.use_strategy(strategy, MS(0));
        assert_eq!(gossip.next_timeout(), Some(Wakeup { at: MS(12_000), why: Timer::Incarnation }));
        assert!(!gossip.is_due(MS(11_999)) && gossip.is_due(MS(12_000)));
        gossip.timeout(1, &nothing(), MS(12_000));
        assert!(gossip.is_started());
        assert_eq!(written(&mut gossip).len(), 1, "the node should contact a peer immediately");
    }
}

#[test]
fn a_contacted_node_does_not_poll_immediately() {
    for strategy in Strategy::ALL {
        let mut gossip = gossip(&[]);
        gossip.use_strategy(strategy, MS(0));
        gossip.start(MS(100));
        gossip.timeout(1, &nothing(), MS(100));
        assert!(written(&mut gossip).is_empty());
        let next = gossip.next_timeout().unwrap();
        assert!(next.why != Timer::Incarnation && next.at < MS(12_000));
    }
}

#[test]
fn a_higher_incarnation_of_the_own_name_triggers_a_bump() {
    for (off, incarnation) in [(&[][..], 10), (&[Rule::HigherSession][..], INCARNATION)] {
        let mut gossip = gossip(off);
        gossip.record_incarnation(ME, 9, MS(100));
        assert_eq!(gossip.is_due(MS(100)), off.is_empty());
        assert_eq!(gossip.take_incarnation(MS(100)), off.is_empty().then_some(10));
        assert_eq!(gossip.shared.own.incarnation(), incarnation, "{off:?}");
        assert_eq!(gossip.shared.view.incarnation(ME), Some(incarnation), "{off:?}");
    }
}

#[test]
fn an_equal_or_lower_own_incarnation_triggers_no_bump() {
    let mut gossip = gossip(&[]);
    gossip.record_incarnation(ME, INCARNATION, MS(100));
    gossip.record_incarnation(ME, INCARNATION - 1, MS(100));
    assert_eq!(gossip.take_incarnation(MS(100)), None);
}

#[test]
fn a_bump_starts_a_new_unacknowledged_row() {
    let mut gossip = gossip(&[]);
    gossip.shared.peers.learn_own(PEER, 7);
    gossip.record_incarnation(ME, 9, MS(100));
    gossip.take_incarnation(MS(100));
    assert_eq!(gossip.shared.peers.own_acked(PEER), 0);
}

#[test]
fn a_listed_new_incarnation_resets_that_members_state() {
    let mut gossip = gossip(&[]);
    gossip.start(MS(0));
    gossip.begin_message(OTHER, 3, MS(0));
    gossip.shared.peers.learn_own(OTHER, 7);
    let before = gossip.shared.view_name();

    gossip.record_incarnation(OTHER, 4, MS(0));
    assert_eq!(
        (gossip.shared.peers.own_acked(OTHER), gossip.shared.peers.link(OTHER).heard_at().is_some()),
        (0, false)
    );
    assert_ne!(gossip.shared.view_name(), before);
}

#[test]
fn a_new_incarnation_ends_convergence() {
    for strategy in Strategy::ALL {
        let mut gossip = gossip(&[]);
        gossip.use_strategy(strategy, MS(0));
        gossip.start(MS(0));
        gossip.shared.refresh(1);
        gossip.shared.agreement.join_all();
        assert!(gossip.stop_if_converged(1));

        gossip.record_incarnation(PEER, 4, MS(0));
        assert!(!gossip.stop_if_converged(1));
        assert!(gossip.next_timeout().is_some());
    }
}

#[test]
fn a_peer_with_a_stale_incarnation_is_notified_once_per_500_ms() {
    let mut gossip = gossip(&[]);
    gossip.answer_old_incarnation(PEER, MS(0));
    let (_, why) = gossip.shared.peers.first().unwrap();
    assert_eq!(why.lane, Some(Lane::Push), "the notification should be queued on the push lane");
    assert_eq!(written(&mut gossip), [(PEER, Want::Nothing)]);
    gossip.shared.peers.record_view_sent(PEER, 7, MS(0));
    gossip.answer_old_incarnation(PEER, MS(499));
    assert!(written(&mut gossip).is_empty());
    gossip.answer_old_incarnation(PEER, MS(500));
    assert_eq!(written(&mut gossip), [(PEER, Want::Nothing)]);
}

#[test]
fn a_new_strategy_keeps_disseminating_existing_state() {
    let pairs = Strategy::ALL.map(|strategy| Strategy::ALL.map(|other| (strategy, other)));
    for (strategy, other) in pairs.into_iter().flatten().filter(|(strategy, other)| strategy != other) {
        let mut gossip = gossip(&[]);
        gossip.use_strategy(other, MS(0));
        gossip.start(MS(0));

        gossip.use_strategy(strategy, MS(1_000));
        let (at, why) = match strategy {
            Strategy::Rumor => (MS(1_100), Timer::Tick),
            Strategy::Relay => (MS(1_000), Timer::Relay),
        };
        assert_eq!(gossip.next_timeout(), Some(Wakeup { at, why }), "{strategy:?} after {other:?}");
    }
}

#[test]
fn a_single_node_sends_nothing() {
    let rng = seeded_rng();
    let mut gossip = Gossip::<Small>::uninit(1, ME, &Small::LIMITS, rng, INCARNATION);
    gossip.init(&members(1, ME.0), MS(0));
    gossip.start(MS(0));
    gossip.spread_change(Lane::Push, DotRange { row: RowId(0), from: 0, to: 1, source: None }, MS(0));
    assert_eq!(gossip.next_timeout(), None);
    assert!(gossip.stop_if_converged(1));
    assert_eq!(gossip.next_timeout(), None);
}

#[test]
fn an_equal_peer_is_notified_of_convergence() {
    let mut gossip = gossip(&[]);
    gossip.start(MS(0));
    gossip.shared.refresh(1);
    gossip.shared.agreement.join_all();
    gossip.handle_received(message(PEER.0).same_state(true), 1, &nothing(), MS(0));
    assert_eq!(written(&mut gossip), [(PEER, Want::Nothing)]);
}

//! Tests of strategy `relay` against simulated peers, one rule per test. This file has the helpers, and each submodule
//! covers one group of rules.
//!
//! Unless a test states otherwise, the RTT is unmeasured (assumed to be 300 ms) and flushes are 460 ms apart.

mod acknowledgements;
mod commands;
mod gaps;
mod incarnations;
mod quiet;
mod tree;
mod watch;

use std::vec::Vec;

use super::*;
use crate::gossip::bench::{Bench, INCARNATION, Message, message, receivers, times};
use crate::header::Ack;
use crate::storage::Small;

const T: u64 = 460;
/// The acknowledgement timeout of a flush, in milliseconds. `RTO` is the retransmission timeout for an unmeasured RTT.
const A: u64 = T + 1_000;
const RTO: u64 = 475;

/// Creates node `me` in a cluster of `nodes`. All nodes share one view and use node 0 as their relay.
fn bench(nodes: usize, me: u32, off: &[Rule]) -> Bench<Relay<Small>> {
    let mut bench = Bench::new(nodes, me, off, |shared| {
        let mut relay = Relay::uninit(nodes, NodeIndex(me), &Small::LIMITS, shared.rules);
        relay.init(nodes);
        relay
    });
    let view = bench.shared.view_name();
    for peer in bench.policy.peers() {
        bench.shared.peers.record_peer_view(peer, view, (view, bench.shared.view.version()), 0, bench.now);
    }
    bench.start();
    bench
}

/// The next message from a peer. It names node 0 as the relay and echoes the last message sent to that peer.
fn next(bench: &Bench<Relay<Small>>, from: u32) -> Observed {
    let delivery = bench.policy.delivery(NodeIndex(from));
    let echoed = (delivery.sent_ord > 0).then_some(Ack { ord: delivery.sent_ord, held_ms: 0 });
    let control = Control { ord: delivery.heard_ord + 1, echoed, relay: Some(NodeIndex(0)), ..Control::default() };
    Observed { control: Some(control), ..message(from) }
}

/// Like `next`, with `change` applied to the message's `Control`.
fn next_with(bench: &Bench<Relay<Small>>, from: u32, change: impl FnOnce(&mut Control)) -> Observed {
    let mut observed = next(bench, from);
    change(observed.control.as_mut().unwrap());
    observed
}

fn flush(bench: &Bench<Relay<Small>>, from: u32) -> Observed {
    next_with(bench, from, |control| control.flush_ms = Some(T as u32))
}

/// Advances time by `ms`. Each peer in `alive` acknowledges every message within 10 ms.
fn run_with(bench: &mut Bench<Relay<Small>>, alive: &[u32], ms: u64) -> Vec<Message> {
    let mut written = Vec::new();
    for _ in 0..ms / 10 {
        let mut now = bench.run(10);
        let at = written.len();
        written.append(&mut now);
        let mut answered: Vec<u32> = written[at..].iter().map(|message: &Message| message.to).collect();
        answered.dedup();
        for peer in answered.into_iter().filter(|peer| alive.contains(peer)) {
            bench.shared.peers.learn_all(NodeIndex(peer), &bench.rows);
            let observed = next(bench, peer);
            written.extend(bench.receive(observed));
        }
    }
    written
}

/// Feeds identical RTT samples for a peer until the deviation is below 1 ms.
fn measure(bench: &mut Bench<Relay<Small>>, peer: u32, rtt_ms: u64) {
    for _ in 0..40 {
        bench.policy.delivery_mut(NodeIndex(peer)).path.sample(rtt_ms * 1_000, Instant::ZERO);
    }
}

/// Feeds RTT samples for a peer that alternate between two values.
fn vary(bench: &mut Bench<Relay<Small>>, peer: u32, rtts_ms: [u64; 2]) {
    for rtt_ms in (0..20).flat_map(|_| rtts_ms) {
        bench.policy.delivery_mut(NodeIndex(peer)).path.sample(rtt_ms * 1_000, Instant::ZERO);
    }
}

fn is_suspected(bench: &Bench<Relay<Small>>, peer: u32) -> bool {
    bench.policy.delivery(NodeIndex(peer)).suspected
}

fn to(messages: &[Message], peer: u32) -> Vec<Message> {
    messages.iter().filter(|message| message.to == peer).copied().collect()
}

fn asking(messages: &[Message], want: Want) -> Vec<Message> {
    messages.iter().filter(|message| message.want == want).copied().collect()
}

fn pauses(messages: &[Message]) -> Vec<u64> {
    times(messages).array_windows().map(|[earlier, later]| later - earlier).collect()
}

/// Like [`bench`], without the pulls of a new incarnation, which go to random peers.
fn bench_without_pulls(nodes: usize, me: u32, off: &[Rule]) -> Bench<Relay<Small>> {
    let mut bench = bench(nodes, me, off);
    bench.policy.pull_at = NEVER;
    bench
}

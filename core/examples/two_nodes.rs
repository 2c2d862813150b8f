//! A minimal driver loop for two nodes. It uses no sockets and no allocator, and simulated time jumps to the next timer.

use rumormill_core::storage::Tiny;
use rumormill_core::{Change, Config, Member, Now, Value};

const IDS: [&str; 2] = ["ann", "bob"];
const BYTES: usize = 1_024;

fn main() {
    let mut now = Now::monotonic_ms(0);
    // The incarnation must increase with each start.
    let config = Config { incarnation: 1, max_message_bytes: BYTES, ..Config::default() };
    let [mut ann, mut bob] = IDS.map(|me| Member::<Tiny>::join(config, me, IDS, now).expect("valid settings"));
    ann.update(now, Change::Broadcast(Value::Text("hello"))).expect("the set is not full");
    bob.update(now, Change::Add(42)).expect("no overflow");

    while !(ann.is_settled() && bob.is_settled()) {
        if !deliver(&mut ann, &mut bob, now) && !deliver(&mut bob, &mut ann, now) {
            // A device sleeps here until a datagram arrives or its timer is due.
            let timers = [&ann, &bob].into_iter().filter_map(Member::poll_timeout);
            now.at = timers.map(|wakeup| wakeup.at).min().expect("an unconverged node has a timer");
            ann.handle_timeout(now);
            bob.handle_timeout(now);
        }
    }
    assert!(bob.store().set.contains(Value::Text("hello")));
    println!("the counter is {}", ann.store().counter.value());
}

/// Stands in for the network. Returns whether there was a message.
fn deliver(from: &mut Member<Tiny>, to: &mut Member<Tiny>, now: Now) -> bool {
    let mut datagram = heapless::Vec::<u8, BYTES>::new();
    let is_sent = from.poll_transmit(now, &mut datagram).expect("gossip fits into BYTES").is_some();
    if is_sent {
        to.handle_gossip(now, &datagram).expect("the sender is a member");
    }
    is_sent
}

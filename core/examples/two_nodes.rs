//! A minimal driver loop for two nodes. It uses no sockets and no allocator, and simulated time jumps to the next timer.

use rumormill_core::storage::Tiny;
use rumormill_core::{Change, Config, Member, Now, SliceSink, Value};

const IDS: [&str; 2] = ["gateway", "sensor"];
const STAY_ON: &[&str] = &["gateway"];
const BYTES: usize = 1_024;

fn main() {
    let mut now = Now::monotonic_ms(0);
    // The incarnation must increase with each start.
    let config = Config { incarnation: 1, max_message_bytes: BYTES, ..Config::default() };
    let [mut gateway, mut sensor] = IDS.map(|me| Member::<Tiny>::join(config, me, IDS, now).expect("valid settings"));

    while !sensor.may_overwrite(now, STAY_ON) {
        step(&mut sensor, &mut gateway, &mut now);
    }

    let key = Value::Text("celsius");
    let value = Value::Int(21);
    sensor.update(now, Change::Write { key, value }).expect("the store is not full");
    sensor.update(now, Change::Add(42)).expect("no overflow");

    while !sensor.may_power_down(now, STAY_ON) {
        step(&mut sensor, &mut gateway, &mut now);
    }

    assert!(gateway.store().map.get(key).is_some_and(|(found, _)| found == value));
    println!("the counter is {}", gateway.store().counter.value());
}

/// One turn of both event loops.
fn step(one: &mut Member<Tiny>, other: &mut Member<Tiny>, now: &mut Now) {
    let has_delivered = deliver(one, other, *now) || deliver(other, one, *now);
    if has_delivered {
        return;
    }

    // A device sleeps here until a datagram arrives or its timer is due.
    let timers = [one.poll_timeout(), other.poll_timeout()].into_iter().flatten();
    now.at = timers.map(|wakeup| wakeup.at).min().expect("an unconverged node has a timer");
    one.handle_timeout(*now);
    other.handle_timeout(*now);
}

/// Stands in for the network. Returns whether there was a message.
fn deliver(from: &mut Member<Tiny>, to: &mut Member<Tiny>, now: Now) -> bool {
    let mut buffer = [0; BYTES];
    let mut datagram = SliceSink::new(&mut buffer);
    let is_sent = from.poll_transmit(now, &mut datagram).expect("gossip fits into BYTES").is_some();
    if is_sent {
        to.handle_gossip(now, datagram.written()).expect("the sender is a member");
    }
    is_sent
}

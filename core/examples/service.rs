//! A small service: three nodes that gossip over UDP on loopback.

use std::error::Error;
use std::net::{SocketAddr, UdpSocket};
use std::time::{Duration, Instant as Clock, SystemTime, UNIX_EPOCH};

use rumormill_core::storage::Tiny;
use rumormill_core::{Change, Config, Event, Instant, Member, Now, Transmit, Value};

const IDS: [&str; 3] = ["ann", "bob", "cat"];
/// The largest message, in bytes. It fits into a datagram that is not fragmented.
const MESSAGE_BYTES: usize = 1_200;

fn main() {
    let sockets = IDS.map(|_| UdpSocket::bind("127.0.0.1:0").expect("a local port is free"));
    let addresses = sockets.each_ref().map(|socket| socket.local_addr().expect("the socket is bound"));
    std::thread::scope(|threads| {
        for (id, socket) in IDS.into_iter().zip(&sockets) {
            threads.spawn(move || serve(id, socket, &addresses).unwrap_or_else(|why| panic!("{id}: {why}")));
        }
    });
}

/// Runs a node until all nodes have the same state and no message has arrived for a second. A real service would run
/// forever.
fn serve(id: &str, socket: &UdpSocket, addresses: &[SocketAddr]) -> Result<(), Box<dyn Error>> {
    let started = Clock::now();
    let now = || Now {
        at: Instant::from_micros(started.elapsed().as_micros() as u64),
        wall_us: SystemTime::now().duration_since(UNIX_EPOCH).ok().map(|since| since.as_micros() as u64),
    };

    // The incarnation must increase with each start, and the seed should differ between nodes.
    let start_us = now().wall_us.ok_or("the clock is before 1970")?;
    let seed = start_us ^ u64::from(socket.local_addr()?.port()) << 48;
    let config =
        Config { incarnation: start_us, seed, max_message_bytes: MESSAGE_BYTES, events: true, ..Config::default() };
    let mut node = Member::<Tiny>::join(config, id, IDS, now())?;

    node.update(now(), Change::Broadcast(Value::Text(id)))?;
    node.update(now(), Change::Add(1))?;

    let mut out = Vec::new();
    let mut datagram = [0; MESSAGE_BYTES];
    let mut last_received = Clock::now();
    while !node.is_settled() || last_received.elapsed() <= Duration::from_secs(1) {
        while let Some(to) = node.poll_transmit(now(), &mut out)? {
            if let Transmit::Gossip(peer) = to {
                // Members are numbered in the order of their ids, and so are `addresses`. A change in a lost message is
                // sent again later.
                let _ = socket.send_to(&out, addresses[peer.at()]);
            }
            out.clear();
        }

        while let Some(event) = node.poll_event() {
            if let Event::Changed { change, by } = event {
                println!("{id}: {change:?} by {by}");
            }
        }

        // Sleep until a message arrives or a timer is due.
        let due_us = node.poll_timeout().map_or(u64::MAX, |wakeup| wakeup.at.as_micros());
        let wait_us = due_us.saturating_sub(now().at.as_micros()).clamp(1, 100_000);
        socket.set_read_timeout(Some(Duration::from_micros(wait_us)))?;
        if let Ok((len, from)) = socket.recv_from(&mut datagram)
            && addresses.contains(&from)
        {
            last_received = Clock::now();
            if let Err(why) = node.handle_gossip(now(), &datagram[..len]) {
                eprintln!("{id}: {why}");
            }
        }
        node.handle_timeout(now());
    }

    assert_eq!(node.store().set.len(), 3);
    assert_eq!(node.store().counter.value(), 3);
    let values: Vec<Value<'_>> = node.store().set.values().collect();
    println!("{id}: all hold {values:?}, and the counter is {}", node.store().counter.value());
    Ok(())
}

//! Two servers that share a counter with a microcontroller (`firmware/embassy`) over UDP.
//!
//! ```sh
//! cargo run -p rumormill-device --example servers      # and beside it: firmware/embassy/run
//! ```
//!
//! Each server adds to the counter too, and the office opens the microcontroller's valve. They exit once each has the
//! full sum and knows that its peers have its changes.

use std::error::Error;
use std::net::{SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant as Clock, SystemTime, UNIX_EPOCH};

use rumormill_core::storage::Heap;
use rumormill_core::{Change, Config, Instant, Member, Now, Value};
use rumormill_seal::Seal;

/// All members, sorted and identical on each node, with their addresses as seen by the servers.
const IDS: [&str; 3] = ["cellar", "office", "porch"];
const ADDRESSES: [&str; 3] = ["127.0.0.1:7201", "127.0.0.1:7202", "127.0.0.1:7203"];
/// As in `firmware/embassy`.
const SECRET: &[u8] = b"a secret for the test bench";
const DATAGRAM: usize = 1_024;
/// Each server's share, and the count that the microcontroller must reach before they exit.
const SHARE: i64 = 100;
const PULSES: i128 = 5;

/// The servers that are not done. One that is done keeps serving, because the other may need its acknowledgement.
static UNFINISHED: AtomicUsize = AtomicUsize::new(IDS.len() - 1);

fn main() {
    std::thread::scope(|threads| {
        for (me, id) in IDS.iter().enumerate().skip(1) {
            threads.spawn(move || serve(me).unwrap_or_else(|why| panic!("{id}: {why}")));
        }
    });
}

fn serve(me: usize) -> Result<(), Box<dyn Error>> {
    let socket = UdpSocket::bind(ADDRESSES[me])?;
    let addresses: Vec<SocketAddr> = ADDRESSES.iter().map(|address| address.parse()).collect::<Result<_, _>>()?;
    let started = Clock::now();
    let now = || Now {
        at: Instant::from_micros(started.elapsed().as_micros() as u64),
        wall_us: SystemTime::now().duration_since(UNIX_EPOCH).ok().map(|since| since.as_micros() as u64),
    };

    // Must increase with each start, because peers reject a reused incarnation.
    let incarnation = now().wall_us.ok_or("the clock is before 1970")?;
    let mut seal = Seal::<2>::new(SECRET, me as u16, incarnation)?;
    let config = Config { incarnation, seed: incarnation ^ (me as u64) << 48, ..Config::default() };
    let mut node = Member::<Heap>::join(config, IDS[me], IDS, now())?;

    node.update(now(), Change::Add(SHARE))?;
    if IDS[me] == "office" {
        node.update(now(), Change::Write { key: Value::Text("valve"), value: Value::Int(75) })?;
    }

    let mut message = Vec::new();
    let mut datagram = [0; DATAGRAM];
    let full_sum = 2 * i128::from(SHARE) + PULSES;
    let mut is_done = false;
    while UNFINISHED.load(Relaxed) > 0 {
        while let Some(to) = node.next_peer() {
            let address = to.at() as u16;
            node.poll_compact(now(), DATAGRAM - seal.overhead(address), &mut message)?;
            let len = seal.seal(address, &message, &mut datagram)?;
            // Gossip retransmits the contents of lost datagrams.
            let _ = socket.send_to(&datagram[..len], addresses[to.at()]);
            message.clear();
        }

        // Sleep until a datagram arrives or a timer is due.
        let due_us = node.poll_timeout().map_or(u64::MAX, |wakeup| wakeup.at.as_micros());
        let wait_us = due_us.saturating_sub(now().at.as_micros()).clamp(1, 100_000);
        socket.set_read_timeout(Some(Duration::from_micros(wait_us)))?;

        // Forged and replayed datagrams are ignored.
        if let Ok(len) = socket.recv(&mut datagram)
            && let Ok((from, message)) = seal.open(&mut datagram[..len])
            && let Some(from) = IDS.get(usize::from(from))
        {
            let handled = node.handle_compact(now(), from, message);
            if let Err(why) = handled {
                eprintln!("{}: {why}", IDS[me]);
            }
        }
        node.handle_timeout(now());

        let has_full_sum = node.store().counter.value() >= full_sum;
        if !is_done && has_full_sum && node.copies(node.latest_change()) == IDS.len() {
            is_done = true;
            UNFINISHED.fetch_sub(1, Relaxed);
        }
    }

    println!("{}: the cluster counts {}", IDS[me], node.store().counter.value());
    Ok(())
}

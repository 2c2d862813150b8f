//! A program against the API that release 0.1.10 added. A later version must compile it unchanged and print the same.
//!
//! It prints only documented behaviour: no error texts.

use std::error::Error;

use rumormill_core::storage::{Heap, Limits, Storage};
use rumormill_core::{Change, Config, Member, Node, Now, Options, Value};

const IDS: [&str; 2] = ["a", "b"];
const KEYS: i64 = 4;

fn start(me: &str, store_headroom: bool) -> Result<Box<Node<Heap>>, Box<dyn Error>> {
    let mut options = Options::new(Config { incarnation: 1, ..Config::default() });
    options.limits = Some(Limits { keys: KEYS as usize, ..Heap::LIMITS });
    options.store_headroom = store_headroom;

    let mut node = Box::new(Node::with_options(options)?);
    node.join(me, IDS, Now::monotonic_ms(0))?;
    Ok(node)
}

fn write(member: &mut Member<Heap>, key: i64, now: Now) -> bool {
    member.update(now, Change::Write { key: Value::Int(key), value: Value::Int(1) }).is_ok()
}

fn deliver(from: &mut Member<Heap>, to: &mut Member<Heap>, now: Now) {
    from.handle_timeout(now);
    let mut message = Vec::new();
    while let Ok(Some(_)) = from.poll_transmit(now, &mut message) {
        let _ = to.handle_gossip(now, &message);
        message.clear();
    }
}

fn main() -> Result<(), Box<dyn Error>> {
    println!("headroom by default: {}", Options::new(Config::default()).store_headroom);

    for store_headroom in [false, true] {
        let (mut a, mut b) = (start("a", store_headroom)?, start("b", store_headroom)?);
        let (a, b) = (a.member_mut().unwrap(), b.member_mut().unwrap());
        for key in 0..KEYS {
            assert!(write(a, key, Now::monotonic_ms(0)));
            assert!(write(b, KEYS + key, Now::monotonic_ms(0)));
        }

        for ms in (0..60_000).step_by(100) {
            deliver(a, b, Now::monotonic_ms(ms));
            deliver(b, a, Now::monotonic_ms(ms));
        }
        println!("headroom {store_headroom}: {} and {} keys", a.store().map.len(), b.store().map.len());
        println!("a further key is stored: {}", write(a, 2 * KEYS, Now::monotonic_ms(60_000)));
    }
    Ok(())
}

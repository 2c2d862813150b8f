//! The smallest node: eight members share a set of integers over a radio, without flash or encryption.
//!
//! Each start adds one value. The node logs the size of its set whenever that changes. See `docs/guides/embedding.md`.

#![no_std]
#![no_main]

mod board;

use core::mem::MaybeUninit;

use rumormill_core::storage::Limits;
use rumormill_core::{Change, Config, Node, SliceSink, Value, fixed_storage};

use board::{Radio, host};

fixed_storage! {
    /// A set of 64 integers, for a cluster of eight nodes.
    struct Broadcast { nodes: 8, rows: 12, values: 64, rumors: 4, ..Limits::LEAST }
    impl { const COUNTER: bool = false; }
}

/// The member list, sorted and identical on every node. A node's radio address is its index.
const IDS: [&str; 8] = ["a", "b", "c", "d", "e", "f", "g", "h"];
/// The radio's maximum datagram size. The first byte of a datagram is the sender's address.
const DATAGRAM: usize = 222;

static mut NODE: MaybeUninit<Option<Node<Broadcast>>> = MaybeUninit::uninit();

#[board::entry]
fn main() -> ! {
    let place = &raw mut NODE;
    // SAFETY: `main` runs once, and nothing else refers to `NODE`.
    let place = unsafe { &mut *place };
    let mut radio = Radio::start();

    // A real device has a constant address, and counts its starts in a backup register or in EEPROM.
    let mut memory = [0; 8];
    let Some(&[address @ b'a'..=b'h', b' ', starts @ b'1'..=b'9']) = host::command_line(&mut memory).map(str::as_bytes)
    else {
        host::refuse("usage: [a-h] [1-9]")
    };
    let address = address - b'a';
    let starts = starts - b'0';

    let config = Config { incarnation: starts.into(), ..Config::default() };
    let Ok(node) = Node::new_in(place.write(None), config) else { host::fail("invalid settings") };
    let Ok(node) = node.join(IDS[usize::from(address)], IDS, board::now()) else { host::fail("invalid member list") };

    let value = Value::Int((10 * address + starts).into());
    let Ok(_) = node.update(board::now(), Change::Broadcast(value)) else { host::fail("the set is full") };

    let mut datagram = [0; DATAGRAM];
    let mut values = 0;
    loop {
        let now = board::now();
        if let Some([from, message @ ..]) = radio.receive(&mut datagram).and_then(|len| datagram.get(..len))
            && let Some(from) = IDS.get(usize::from(*from))
        {
            // Malformed messages are ignored.
            let _ = node.handle_compact(now, from, message);
        }
        node.handle_timeout(now);

        loop {
            let [from, message @ ..] = &mut datagram;
            *from = address;
            let mut message = SliceSink::new(message);
            let Ok(Some(to)) = node.poll_compact(now, DATAGRAM - 1, &mut message) else { break };

            let len = 1 + message.written().len();
            radio.send(to.0 as u8, datagram.get(..len).unwrap_or_default());
        }

        if node.store().set.len() != values {
            values = node.store().set.len();
            host::log("values ");
            host::log_number(values as u32);
            host::log("\n");
            #[cfg(feature = "footprint")]
            board::log_stack();
        }
        board::sleep();
    }
}

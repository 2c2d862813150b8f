//! Links the smallest Maelstrom node: the set, strategy `rumor`, and clients and gossip in JSON. It is never run;
//! `firmware/footprint` measures its size.

#![no_std]
#![no_main]

use core::hint::black_box;
use core::mem::MaybeUninit;

use lm3s6965 as _;
use rumormill_core::storage::Limits;
use rumormill_core::{Config, Node, Now, fixed_storage};
use rumormill_semihosting as host;

fixed_storage! {
    /// A set of 64 integers, for a cluster of eight nodes.
    struct Broadcast { nodes: 8, rows: 12, values: 64, id_bytes: 8, rumors: 4, clients: 1, ..Limits::LEAST }
    impl { const COUNTER: bool = false; }
}

const LINE_BYTES: usize = 1_024;

#[cortex_m_rt::entry]
fn main() -> ! {
    static mut NODE: MaybeUninit<Option<Node<Broadcast>>> = MaybeUninit::uninit();
    let config = Config { max_message_bytes: LINE_BYTES, incarnation: black_box(1), ..Config::default() };
    let Ok(node) = Node::new_in(NODE.write(None), config) else { host::fail("invalid settings") };
    let mut line = heapless::Vec::<u8, LINE_BYTES>::new();
    loop {
        let now = Now::monotonic_ms(black_box(1));
        let _ = node.handle_line(now, black_box(&line));
        node.handle_timeout(now);
        line.clear();
        let _ = black_box(node.poll_transmit(now, &mut line));
        black_box((&line, node.poll_timeout()));
    }
}

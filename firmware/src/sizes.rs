//! Asserts type sizes on 32-bit targets. A node is one static value, so its size matters to users; any change fails the
//! build with both numbers, which makes it visible in review. `core/tests/it/devices/sizes.rs` does the same for 64 bits.

use rumormill_core::client::{ClientProtocol, Reply};
use rumormill_core::gossip::{DotRange, Gossip};
use rumormill_core::replicated::{Replica, Store};
use rumormill_core::storage::{Small, Tiny};
use rumormill_core::wire::{Message, Token};
use rumormill_core::{Config, Node, Stats};

macro_rules! sizes {
    ($($type:ty: $size:expr,)+) => {
        $(const _: [(); $size] = [(); size_of::<$type>()];)+
    };
}

sizes! {
    Node<Tiny>: 22_840,
    Node<Small>: 303_400,
    Replica<Tiny>: 12_200,
    Store<Tiny>: 10_152,
    Gossip<Tiny>: 6_568,
    ClientProtocol<Tiny>: 912,
    Reply: 256,
    Config: 48,
    Stats: 296,
    DotRange: 32,
    Token<'_>: 16,
    Message<'_>: 1_112,
}

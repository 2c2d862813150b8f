//! The sizes of types. A node with fixed storage is one value in static memory, so its size matters to users.

#![cfg(target_pointer_width = "64")]

use rumormill_core::causality::{Causality, Dot, Entry, Row};
use rumormill_core::client::{ClientProtocol, Reply};
use rumormill_core::gossip::{DotRange, Gossip};
use rumormill_core::replicated::{Replica, Store};
use rumormill_core::storage::{Small, Tiny};
use rumormill_core::wire::{Message, Out, Parser, Token};
use rumormill_core::{Config, Event, Node, Stats};

/// The bytes that the feature `fast` adds to a node: the layouts of earlier lines, and the digits of a number.
const FAST: usize = if cfg!(feature = "fast") { 784 } else { 0 };

/// Compares the sizes of types with the expected ones, and reports all differences at once.
macro_rules! assert_sizes {
    ($($type:ty: $expected:expr,)+) => {
        let sizes = [$((stringify!($type), size_of::<$type>(), $expected)),+];
        let changed: Vec<_> = sizes.into_iter().filter(|(_, size, expected)| size != expected).collect();
        assert!(
            changed.is_empty(),
            "sizes changed (type, size, size in this test): {changed:?}. If that is deliberate, update the numbers \
             here and wherever the documentation states them"
        );
    };
}

#[test]
fn fixed_storage_node_sizes_are_stable() {
    assert_sizes! {
        Node<Tiny>: 23_344 + FAST,
        Node<Small>: 307_744 + FAST,
    }
}

#[test]
fn node_component_sizes_are_stable() {
    assert_sizes! {
        Replica<Tiny>: 12_544,
        Store<Tiny>: 10_448,
        Causality<Tiny>: 2_064,
        Gossip<Tiny>: 6_648,
        ClientProtocol<Tiny>: 920,
        Replica<Small>: 232_976,
        Store<Small>: 224_800,
        Causality<Small>: 8_144,
        Gossip<Small>: 52_696,
        ClientProtocol<Small>: 4_440,
        Parser: if cfg!(feature = "fast") { 760 } else { 0 },
        Config: 48,
        Stats: 304,
        Reply: 288,
    }
}

#[test]
fn record_and_stack_type_sizes_are_stable() {
    assert_sizes! {
        Dot: 16,
        Row: 48,
        DotRange: 32,
        Event<'_>: 128,
        Entry<'_>: 104,
        Token<'_>: 24,
        Message<'_>: if cfg!(feature = "fast") { 2_232 } else { 1_504 },
        Out<'_, heapless::Vec<u8, 64>>: 288,
    }
}

#[test]
fn minimum_message_limits_match_the_documentation() {
    use rumormill_core::Strategy;
    use rumormill_core::storage::{Heap, Storage as _};

    let page = include_str!("../../../../docs/guides/embedding.md");
    let row = |name: &str, limits| {
        let [rumor, relay] = Strategy::ALL.map(|strategy| Config { strategy, ..Config::default() });
        let lines = [rumor, relay].map(|config| config.min_message_bytes(&limits));
        let compact = [rumor, relay].map(|config| config.min_compact_bytes(&limits));
        format!("| `{name}` | {} | {} | {} | {} |", lines[0], lines[1], compact[0], compact[1])
    };
    let rows = [row("Tiny", Tiny::LIMITS), row("Small", Small::LIMITS), row("Heap", Heap::LIMITS)];
    assert!(rows.iter().all(|row| page.contains(row)), "docs/guides/embedding.md should have\n{}", rows.join("\n"));
}

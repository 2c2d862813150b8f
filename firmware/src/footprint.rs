//! Reports type sizes and stack depth for the tables in docs/results.md.

use rumormill_core::causality::Causality;
use rumormill_core::client::ClientProtocol;
use rumormill_core::gossip::Gossip;
use rumormill_core::replicated::{BroadcastSet, Counter, LwwMap};
use rumormill_core::storage::{Small, Tiny};
use rumormill_core::{Node, fixed_storage};

use crate::board::host;

fixed_storage! {
    /// `Tiny` with eight more nodes of four rows each.
    struct TinyNodes { nodes: 16, rows: 64, ..Tiny::LIMITS }
}
fixed_storage! {
    /// `Tiny` with 128 more values.
    struct TinyValues { values: 256, set_text_bytes: 1_024, dense_values: 2_048, ..Tiny::LIMITS }
}
fixed_storage! {
    /// `Small` with 32 more nodes of four rows each.
    struct SmallNodes { nodes: 64, rows: 256, ..Small::LIMITS }
}
fixed_storage! {
    /// `Small` with 4,096 more values.
    struct SmallValues { values: 8_192, set_text_bytes: 32_768, dense_values: 32_768, ..Small::LIMITS }
}

/// Logs all figures, one per line.
pub(crate) fn log() {
    let tiny = size_of::<Node<Tiny>>();
    let small = size_of::<Node<Small>>();
    for (name, number) in [
        ("stack used", host::stack_used()),
        ("tiny node", tiny),
        ("tiny per node", (size_of::<Node<TinyNodes>>() - tiny) / 8),
        ("tiny per value", (size_of::<Node<TinyValues>>() - tiny) / 128),
        ("small node", small),
        ("small per node", (size_of::<Node<SmallNodes>>() - small) / 32),
        ("small per value", (size_of::<Node<SmallValues>>() - small) / 4_096),
        ("part set", size_of::<BroadcastSet<Tiny>>()),
        ("part counter", size_of::<Counter<Tiny>>()),
        ("part map", size_of::<LwwMap<Tiny>>()),
        ("part causality", size_of::<Causality<Tiny>>()),
        ("part gossip", size_of::<Gossip<Tiny>>()),
        ("part service", size_of::<ClientProtocol<Tiny>>()),
    ] {
        host::log(name);
        host::log(": ");
        host::log_number(number as u32);
        host::log("\n");
    }
}

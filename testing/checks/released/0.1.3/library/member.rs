//! What 0.1.3 added to `Member` and its options, and the clock of `rumormill-store`.

use std::time::Duration;

use rumormill_core::storage::{HUGE_ENTRY_BYTES, HUGE_TEXT_BYTES, Heap, LARGE_TEXT_BYTES, Limits, Storage as _};
use rumormill_core::typed::TypeError;
use rumormill_core::{Config, DeletionStats, Options};
use rumormill_store::clock::since_boot;

use crate::nodes::{key, pair, read, try_write, write};

pub fn levels() {
    for level in [1, 2] {
        let nodes = &mut pair(|options| options.feature_level = level);
        println!("level {level}: {}", nodes.with(0, |member, now| member.require_level_2(now)));
        try_write(nodes, 0, |tx| {
            let before: bool = tx.lacks_level_2();
            let is_refused = tx.increment_field(&key("hash"), b"views", 1) == Err(TypeError::FeatureLevel);
            println!("  {before}, refused {is_refused}, {}, {:?}", tx.lacks_level_2(), tx.require_level_2());
        });
    }
}

pub fn options() {
    let defaults = Options::new(Config::default());
    println!("defaults: {} {}", defaults.huge_values, defaults.packed_sizes);
    println!("limits: {} {}", HUGE_TEXT_BYTES >= 43_usize << 20, HUGE_ENTRY_BYTES > HUGE_TEXT_BYTES);
    for is_on in [false, true] {
        let (nodes, value) = (&mut pair(|options| (options.huge_values, options.config.max_message_bytes) = (is_on, 4 << 20)), vec![b'x'; LARGE_TEXT_BYTES + 1]);
        let is_written = try_write(nodes, 0, |tx| tx.set(&key("huge"), &value, None));
        println!("huge_values {is_on}: {is_written} {:?}", read(nodes, 0, "huge", |found| found.string_len() == value.len()));

        let nodes = &mut pair(|options| (options.packed_sizes, options.limits) = (is_on, Some(Limits { keys: 64, ..Heap::LIMITS })));
        let names: Vec<String> = (0..100).map(|number| number.to_string()).collect();
        let is_written = try_write(nodes, 0, |tx| _ = tx.add_members(&key("set"), names.iter().map(String::as_bytes)));
        println!("packed_sizes {is_on}: 100 members fit into 64 keys: {is_written}");
    }
}

/// A full node evicts an expired session that the other side of a partition has renewed.
pub fn holes() {
    let nodes = &mut pair(|options| options.limits = Some(Limits { keys: 64, ..Heap::LIMITS }));
    write(nodes, 0, |tx| tx.set(&key("session"), b"ada", Some(tx.now_ms() + 10_000)));
    nodes.run_for_ms(5_000);
    nodes.partition(&[0]);
    write(nodes, 0, |tx| assert!(tx.set_deadline(&key("session"), Some(tx.now_ms() + 3_600_000))));
    nodes.run_for_ms(60_000);
    for number in 0..64 {
        try_write(nodes, 1, |tx| tx.set(&key(&number.to_string()), b"filler", None));
    }
    for number in 0..32 {
        write(nodes, 1, |tx| assert!(tx.delete(&key(&number.to_string()))));
    }
    for when in ["partitioned", "healed"] {
        let DeletionStats { holes, restored, hole_overflows, .. } = nodes.node(1).deletion_stats();
        let sessions = [0, 1].map(|at| read(nodes, at, "session", |_| ()).is_some());
        println!("{when}: sessions {sessions:?}; holes, restored, overflows {:?}", [holes, restored, hole_overflows].map(|count: u64| count > 0));
        nodes.heal();
        nodes.run_for_ms(300_000);
    }
}

pub fn workload_and_clock() {
    let nodes = &mut pair(|_| ());
    let before: bool = nodes.node(0).has_guessed_workload();
    nodes.deliver(0, br#"{"src":"c","dest":"n0","body":{"type":"read","msg_id":1}}"#).unwrap();
    println!("guessed: {before}, after a read {}", nodes.node(0).has_guessed_workload());
    let earlier: Duration = since_boot();
    println!("the clock is monotonic: {}", Duration::ZERO < earlier && earlier <= since_boot());
}

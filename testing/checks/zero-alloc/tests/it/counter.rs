//! Ten members gossip the counter in virtual time. Unlike the three of the process's load, they are often behind a
//! sender's skips, for which the keyspace opens holes.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::collections::VecDeque;

use rumormill_core::storage::Heap;
use rumormill_core::{Change, Config, Member, Now, Options, Protocol, Transmit};

const IDS: [&str; 10] = ["n0", "n1", "n2", "n3", "n4", "n5", "n6", "n7", "n8", "n9"];
const DELAY_MS: u64 = 50;
const ADDITION_INTERVAL_MS: u64 = 10;
const WARM_UP_MS: u64 = 2_000;
const END_MS: u64 = 12_000;

thread_local! {
    static ALLOCATIONS: Cell<u64> = const { Cell::new(0) };
}

/// Counts the allocations of each thread, because other tests run beside this one.
struct Counting;

// SAFETY: Both methods pass their arguments to the system's allocator. Reallocation goes through them by default.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATIONS.set(ALLOCATIONS.get() + 1);
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        unsafe { System.dealloc(pointer, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: Counting = Counting;

struct InFlight {
    arrives_ms: u64,
    to: usize,
    line: Vec<u8>,
}

#[test]
fn members_that_gossip_the_counter_allocate_nothing_in_the_keyspace() {
    let mut options = Options::new(Config { incarnation: 1, ..Config::default() });
    options.protocol = Protocol::Keyspace;
    let join = |id| Member::<Heap>::join_with_options(options, id, IDS, Now::monotonic_ms(0)).unwrap();
    let mut members = Vec::from_iter(IDS.map(join));
    let mut network = VecDeque::<InFlight>::new();
    let mut line = Vec::with_capacity(options.config.max_message_bytes);

    // The test's own copies of the messages are the only allocations that may occur.
    let mut allocations = 0;
    let mut has_had_holes = false;
    for ms in 0..END_MS {
        let now = Now::monotonic_ms(ms);
        network.reserve(IDS.len() * IDS.len());
        let before = ALLOCATIONS.get();

        if ms % ADDITION_INTERVAL_MS == 0 {
            let writer = (ms / ADDITION_INTERVAL_MS) as usize % IDS.len();
            members[writer].update(now, Change::Add(1)).unwrap();
        }
        while let Some(message) = network.pop_front_if(|message| message.arrives_ms <= ms) {
            members[message.to].handle_line(now, &message.line).unwrap();
        }

        let mut copies = 0;
        for member in &mut members {
            member.handle_timeout(now);
            while let Some(Transmit::Gossip(to)) = member.poll_transmit(now, &mut line).unwrap() {
                network.push_back(InFlight { arrives_ms: ms + DELAY_MS, to: to.at(), line: line.clone() });
                copies += 1;
                line.clear();
            }
        }

        if ms >= WARM_UP_MS {
            allocations += ALLOCATIONS.get() - before - copies;
            has_had_holes |= members.iter().any(|member| member.deletion_stats().holes > 0);
        }
    }

    assert!(has_had_holes, "the load should open holes");
    assert_eq!(allocations, 0);
}

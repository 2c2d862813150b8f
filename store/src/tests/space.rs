//! Disk space usage.

use rand::{RngExt as _, SeedableRng as _};
use rand_xorshift::XorShiftRng;
use rumormill_sim::seeds::{reseed, seeds};

use super::{MemoryDisk, open};

/// `RUMORMILL_SEEDS` sets the number of thousands of records.
#[test]
fn the_space_of_dropped_records_is_reused() {
    let disk = MemoryDisk::with_log();
    let mut log = open(&disk).unwrap();
    let mut rng = XorShiftRng::seed_from_u64(reseed(1));
    let mut longest = 0;
    let rounds = seeds(20).count();

    for round in 0..rounds {
        // One record in a hundred is large, and the latest 200 are kept.
        for _ in 0..1_000 {
            let number = log.next_number();
            let len = if rng.random_range(0..100) == 0 { rng.random_range(0..1 << 20) } else { 30 };
            log.append(number, &vec![1; len], number.saturating_sub(200)).unwrap();
            disk.state().events.clear();
        }

        let len = disk.state().bytes.len();
        println!("{} records: {len} bytes", (round + 1) * 1_000);

        // The first quarter of the run shows what the kept records need. Without reuse, the file would grow by about 5
        // MiB per round.
        if round < rounds / 4 {
            longest = longest.max(len);
        }
        assert!(len <= 2 * longest.max(8 << 20), "the file size should stay bounded");
    }
}

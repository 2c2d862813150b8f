//! Deletions on a network that reorders and loses frames.

use rumormill_core::storage::{Limits, Storage as _};
use rumormill_core::{Change, Config, fixed_storage};
use rumormill_device::buffer_bytes;
use rumormill_sim::seeds::{is_full, reseed, seeds};
use rumormill_sim::{Delay, Links};

use crate::support::field::{Field, MINUTE_MS, int, links, read, write};
use crate::support::{Flash, next};

fixed_storage! {
    struct Alarms { nodes: 2, rows: 4, keys: STEPS, id_bytes: 4, rumors: 4, staged_bytes: 128, ..Limits::LEAST }
}

const STEPS: usize = 120;

type Pair = Field<Alarms, Flash, { buffer_bytes(&Alarms::LIMITS) }>;

/// Makes a change on the first board, and returns its sequence number.
fn update(pair: &mut Pair, change: Change<'_>) -> u64 {
    pair.radio.with(0, |board, now| board.device.update(now, change)).unwrap();
    pair.device(0).member().replica().own_seq()
}

/// The sequence number up to which the second board reports all changes of the first.
fn reported_seq(pair: &Pair) -> u64 {
    let causality = &pair.device(1).member().replica().causality;
    let author = causality.members.find("s00").unwrap();
    causality.rows.newest_of(author).map_or(0, |row| causality.rows.get(row).frontier)
}

#[test]
fn a_board_that_reports_a_deletion_does_not_store_the_key() {
    for seed in seeds(if is_full() { 200 } else { 10 }) {
        eprintln!("seed {seed}");
        let mut random = reseed(seed);
        let links = Links { delay: Delay::Uniform { least_us: 0, most_us: 800_000 }, ..links(0.1) };
        // Short rounds put more frames in flight than the default.
        let config = Config { gossip_interval_ms: seed.is_multiple_of(2).then_some(20), ..Config::default() };
        let mut pair = Pair::new((0..2).map(|_| Flash::new(8)), config, links, seed);
        pair.start(0);
        pair.start(1);

        let max_pause_ms = 30 + next(&mut random) % 300;
        let mut live_keys = Vec::new();
        let mut deletions = Vec::new();
        for step in 0..STEPS {
            let deletes = next(&mut random) % 10 < 6;
            if deletes && let Some(key) = live_keys.pop() {
                let seq = update(&mut pair, Change::Delete { key: int(key) });
                deletions.push((key, seq));
            } else {
                update(&mut pair, write(step, 1));
                live_keys.push(step);
            }

            let pause_ms = 1 + next(&mut random) % max_pause_ms;
            pair.radio.run_for_ms(pause_ms as u64);

            let reported = reported_seq(&pair);
            for (key, _) in deletions.iter().filter(|(_, seq)| *seq <= reported) {
                assert_eq!(read(pair.device(1), *key), None, "key {key}");
            }
        }

        pair.radio.converge(10 * MINUTE_MS);
        assert_eq!(pair.device(1).member().store().map.len(), live_keys.len());
    }
}

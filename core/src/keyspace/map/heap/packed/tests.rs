//! Compares packed storage with the plain map, which keeps the same entries as opaque text in slots.

use std::format;
use std::string::String;
use std::vec::Vec;

use crate::causality::{Dot, Range, RowId};
use crate::id::{NodeIndex, Value, mix2};
use crate::keyspace::map::Stage;
use crate::keyspace::typed_entry::GenerationId;
use crate::replicated::map::usage::Measure;
use crate::replicated::raw::{Raw, encode_full_key};
use crate::replicated::{LwwMap, Replica, Replicated as _};
use crate::storage::{Heap, Limits, Storage as _};

const LIMITS: Limits = Limits { keys: 20_000, text_bytes: 8_192, store_text_bytes: 4 << 20, ..Heap::LIMITS };
const ID: GenerationId = GenerationId { stamp_us: 1_000, writer: 7 };
const ROWS: [RowId; 2] = [RowId(0), RowId(1)];

/// A replica with the plain map, or with a keyspace that charges entries by this measure.
fn replica(keyspace: Option<Measure>) -> Replica<Heap> {
    let mut replica = Replica::<Heap>::new(&LIMITS, 0);
    replica.causality.members.set("a", ["a", "b"].into_iter()).unwrap();
    replica.begin(1).unwrap();
    replica.causality.rows.find_or_add(NodeIndex(1), 1, "b").unwrap();
    if let Some(measure) = keyspace {
        replica.store.map.enable_keyspace(&LIMITS, measure == Measure::Packed);
    }
    replica
}

fn merge(replica: &mut Replica<Heap>, dot: Dot, key: &str, value: Option<Value<'_>>, stamp_us: u64) {
    let key = Value::Text(key);
    let entry =
        value.map_or(LwwMap::<Heap>::delete(key, stamp_us), |value| LwwMap::<Heap>::write(key, value, stamp_us));
    replica.store.map.merge(&mut replica.causality, dot, &entry).unwrap();
}

/// All entries as they are sent. Entries with the same dot can come in any order.
fn sent(replica @ Replica { store, causality, .. }: &Replica<Heap>) -> Vec<(u32, u64, String)> {
    let mut all = Vec::new();
    for row in ROWS {
        let positions = core::iter::successors(store.map.seek(row, 0), |at| store.map.next(*at));
        all.extend(positions.map(|at| (row.0, store.map.seq(at), format!("{:?}", store.map.entry(at, causality)))));
    }

    let mut walked = Vec::new();
    for row in ROWS {
        let mut entries = replica.entries(Range { row, after: 0, last: u64::MAX });
        while let Some((seq, entry, _)) = entries.next() {
            walked.push((row.0, seq, format!("{entry:?}")));
        }
    }
    assert_eq!(walked, all, "`entries` should return the same entries as `seek` and `next`");

    assert!(all.is_sorted_by_key(|(row, seq, _)| (*row, *seq)));
    all.sort();
    all
}

/// A keyspace that has merged each entry of `source` once.
fn rebuild(source: &Replica<Heap>) -> Replica<Heap> {
    let mut rebuilt = replica(Some(Measure::Packed));
    for row in ROWS {
        let mut entries = source.entries(Range { row, after: 0, last: u64::MAX });
        while let Some((seq, entry, _)) = entries.next() {
            rebuilt.store.map.merge(&mut rebuilt.causality, Dot { row, seq }, &entry).unwrap();
        }
    }
    rebuilt
}

fn value(random: u64) -> String {
    let bytes: Vec<u8> =
        (0..[0, 3, 20, 20, 200, 1_500][random as usize % 6]).map(|at| (random >> 8) as u8 ^ at as u8).collect();
    match (random >> 16) % 4 {
        0 => Raw::Binary { prefix: &[], bytes: &bytes }.encode(),
        1 => "\u{fdd0}bAB==".into(),
        _ => "v".repeat(bytes.len()),
    }
}

#[test]
fn packed_entries_are_sent_summed_and_counted_like_opaque_ones() {
    for seed in 0..3 {
        let mut replicas = [None, Some(Measure::TextForm), Some(Measure::Packed)].map(replica);
        let keys = ["small", "large", "\u{fdd0}k3sother"];
        for (replica, (key, seq)) in (0..3).flat_map(|at| keys.into_iter().zip(1..).map(move |key| (at, key))) {
            let dot = Dot { row: ROWS[0], seq };
            merge(&mut replicas[replica], dot, &encode_full_key(key, ID, b""), Some(Value::Int(1)), ID.stamp_us);
        }

        // The first 2,500 steps mostly merge entries, and the others only move or free them.
        for step in 0..4_000 {
            let random = |which| mix2(mix2(seed, step), which);
            let (key, names) = [(keys[0], 5), (keys[1], 600), (keys[1], 600), (keys[2], 90)][random(0) as usize % 4];
            let name = format!("{}{}", ["s", "s", "n"][random(1) as usize % 3], random(2) % names);
            let key = if random(3) % 8 == 0 { name } else { encode_full_key(key, ID, name.as_bytes()) };
            // Some dots are used twice, and some entries are older than the stored ones.
            let dot = Dot { row: ROWS[random(4) as usize % 2], seq: 10 + step - random(5) % 3 };
            let text = value(random(6));
            let stamp_us = 900 + step - random(7) % 200;
            let value =
                [None, Some(Value::Int(random(8).cast_signed())), Some(Value::Text(&text)), Some(Value::Text(&text))];

            for replica in &mut replicas {
                let found = replica.store.map.find(Value::Text(&key));
                match found.filter(|_| random(9) % 8 < if step < 2_500 { 1 } else { 8 }) {
                    Some(at) if random(10) % 16 == 0 => replica.store.map.move_to(&replica.causality, at, dot),
                    Some(at) => replica.store.map.free_dead(&replica.causality, at),
                    None if step < 2_500 => merge(replica, dot, &key, value[random(11) as usize % 4], stamp_us),
                    None => {}
                }
            }

            let [opaque, packed, _] = replicas.each_ref().map(|it| &it.store.map);
            let summary = |map: &LwwMap<Heap>| (map.used(), map.free_keys(), map.tombstones(), map.len());
            assert_eq!(summary(opaque), summary(packed), "seed {seed}, step {step}");
            if step % 500 == 499 {
                let expected = sent(&replicas[0]);
                assert!(replicas.iter().all(|it| sent(it) == expected), "seed {seed}, step {step}");
                assert!(replicas.iter().all(|it| it.store.map.stored().count() == opaque.stored().count()));
            }
        }

        // The running sums equal those of a map that has merged only the remaining entries.
        let [opaque, _, packed] = &mut replicas;
        let rebuilt = rebuild(opaque);
        let summary = |map: &LwwMap<Heap>| (map.fingerprint(), map.used(), map.live_fill());
        assert_eq!(summary(&rebuilt.store.map), summary(&packed.store.map), "seed {seed}");

        // Freeing all entries leaves nothing behind.
        while let Some(at) = ROWS.into_iter().find_map(|row| packed.store.map.seek(row, 0)) {
            packed.store.map.free_dead(&packed.causality, at.slot);
        }
        assert_eq!(summary(&packed.store.map), summary(&replica(Some(Measure::Packed)).store.map), "seed {seed}");
        let store = packed.store.map.keyspace_reader().unwrap().packed;
        assert!(store.is_empty() && store.directory.is_empty() && store.pages.used() == 0 && store.unlisted == 0);
    }
}

#[test]
fn a_hidden_generation_is_freed_head_first_and_keeps_its_tombstones() {
    let mut replica = replica(Some(Measure::Packed));
    let dot = |seq| Dot { row: ROWS[0], seq };

    // Every other member is a tombstone.
    for member in 1..=1_000 {
        let key = encode_full_key("set", ID, format!("s{member}").as_bytes());
        merge(&mut replica, dot(member), &key, (member % 2 == 0).then_some(Value::Text("")), 2_000);
    }
    assert_eq!(replica.store.map.queued(Stage::Waiting), 500);

    merge(&mut replica, dot(2_000), &encode_full_key("set", ID, b""), Some(Value::Text("s")), ID.stamp_us);
    assert_eq!((replica.store.map.hidden(), replica.store.map.typed_keys(0)), (0, 1));

    // A later head hides the generation.
    merge(
        &mut replica,
        dot(2_001),
        &encode_full_key("set", ID, b""),
        Some(Value::Text("\u{fdd0}x0s")),
        ID.stamp_us + 1,
    );
    let map = &mut replica.store.map;
    assert_eq!((map.queued(Stage::Hidden), map.typed_keys(0), map.live_fill().text_bytes.used), (501, 0, 0));

    let mut freed = Vec::new();
    while let Some((at, _)) = map.first_queued(Stage::Hidden) {
        freed.push(map.dot(at).unwrap().seq);
        map.free_dead(&replica.causality, at);
    }
    assert_eq!((freed[0], freed.len(), map.tombstones()), (2_001, 501, 500));

    for member in (1..1_000).step_by(2) {
        let (at, _) = map.oldest_tombstone().unwrap();
        assert_eq!(map.dot(at), Some(dot(member)));
        map.free_dead(&replica.causality, at);
    }
    assert_eq!(map.used(), (0, 0));
}

#[test]
fn a_generation_takes_at_most_88_bytes() {
    assert!(size_of::<super::Generation<crate::storage::Span>>() <= 88);
}

#[test]
fn a_refreshed_cursor_finds_its_entry_after_any_change() {
    let mut replica = replica(Some(Measure::Packed));
    let parts = (0..12).map(|at| encode_full_key(["a", "b"][at % 6 / 5], ID, format!("s{at}").as_bytes()));
    let keys: Vec<_> = parts.chain(["a".into(), "b".into()]).collect();
    let ids = keys.iter().map(|key| replica.store.map.entry_id(Value::Text(key)));
    let mut cursors: Vec<_> = ids.map(|id| (id, replica.store.map.locate(&id))).collect();

    for step in 1..600 {
        let key = &keys[mix2(step, 0) as usize % keys.len()];
        if let Some(at) = replica.store.map.find(Value::Text(key)).filter(|_| step % 2 == 0) {
            replica.store.map.free_dead(&replica.causality, at);
        } else {
            let dot = Dot { row: ROWS[0], seq: step };
            merge(&mut replica, dot, key, Some(Value::Text(&value(mix2(step, 1)))), ID.stamp_us + step);
        }

        let map = &replica.store.map;
        for (id, cursor) in &mut cursors {
            map.refresh(id, cursor);
            let [found, expected] =
                [*cursor, map.locate(id)].map(|it| map.keyspace_record_at(id, &it).map(|it| it.dot));
            assert_eq!(found, expected, "step {step}");
        }
    }
}

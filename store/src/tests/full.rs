//! Full and failing disks.

use std::assert_matches;
use std::io::ErrorKind;

use rand::{RngExt as _, SeedableRng as _};
use rand_xorshift::XorShiftRng;
use rumormill_sim::seeds::{reseed, seeds};

use super::{Event, MemoryDisk, after_power_cut, apply, open, records};
use crate::AppendError;
use crate::fragment::SEGMENT;
use crate::front;

#[test]
fn a_full_disk_rejects_records_until_space_is_freed() {
    const ROUNDS: usize = 40;
    let mut accepted = 0;
    let mut refused = 0;

    for seed in seeds(100) {
        println!("seed {seed}");
        let mut rng = XorShiftRng::seed_from_u64(reseed(seed));
        let disk = MemoryDisk::with_log();
        let mut log = open(&disk).unwrap();
        let mut expected: Vec<(u64, Vec<u8>)> = Vec::new();

        for round in 1..=ROUNDS {
            // The disk has space in a third of the rounds, and in the last. Otherwise it can fill up anywhere.
            let len = disk.state().bytes.len() as u64;
            let has_space = round == ROUNDS || rng.random_range(0..3) == 0;
            disk.state().capacity = if has_space { None } else { Some(rng.random_range(4_096..len + 20_000)) };

            let number = log.next_number();
            let bytes = vec![rng.random_range(0..=255); rng.random_range(0..30_000)];
            let forget_before = number.saturating_sub(rng.random_range(0..10));
            let synced = disk.state().bytes.clone();
            disk.state().events.clear();

            match log.append(number, &bytes, forget_before) {
                Ok(()) => {
                    accepted += 1;
                    expected.push((number, bytes));
                    expected.retain(|(number, _)| *number >= forget_before);
                }
                Err(AppendError::NoRoom) => {
                    refused += 1;
                    assert!(!has_space, "an append should not be refused while the disk has space");
                    assert_eq!(log.next_number(), number);

                    // The record must be absent after both a kill and a power cut.
                    let cut = after_power_cut(&synced, &disk.state().events, &mut rng);
                    let killed = disk.state().bytes.clone();
                    for file in [killed, cut] {
                        let log = open(&MemoryDisk::new(file)).unwrap();
                        assert!(records(&log).unwrap() == expected, "a refused append should not change the records");
                    }
                }
                Err(AppendError::Failed(error)) => panic!("{error}"),
            }
        }

        drop(log);
        let log = open(&disk).unwrap();
        assert!(records(&log).unwrap() == expected, "the records differ from the accepted ones");
    }

    // Each outcome makes up at least a quarter of the 4,000 appends, so both were exercised.
    assert!(accepted > 1_000 && refused > 1_000, "{accepted} records accepted, {refused} refused");
}

#[test]
fn a_short_record_fits_after_a_long_one_is_rejected() {
    let disk = MemoryDisk::with_log();
    let mut log = open(&disk).unwrap();
    disk.state().capacity = Some(100_000);

    for _ in 0..3 {
        assert_matches!(log.append(1, &[1; 200_000], 0), Err(AppendError::NoRoom));
    }

    log.append(1, b"short", 0).unwrap();
    assert_matches!(log.append(2, &[1; 200_000], 0), Err(AppendError::NoRoom));

    disk.state().capacity = Some(1 << 20);
    log.append(2, &[1; 200_000], 0).unwrap();
    assert_eq!(records(&log).unwrap(), [(1, b"short".to_vec()), (2, vec![1; 200_000])]);
}

/// The first attempt leaves fragments behind. A power cut during the second one can lose the writes that made them
/// unreadable.
#[test]
fn fragments_of_two_attempts_do_not_combine() {
    let disk = MemoryDisk::with_log();
    let mut log = open(&disk).unwrap();
    let mut file = disk.state().bytes.clone();

    disk.state().capacity = Some(180_000);
    assert_matches!(log.append(1, &[1; 190_000], 0), Err(AppendError::NoRoom));
    disk.state().capacity = None;
    log.append(1, &[2; 190_000], 0).unwrap();

    // Of the writes to the start of the second segment, only the first reaches the disk.
    let mut has_written_second_segment = false;
    for event in &disk.state().events {
        let is_second_segment = matches!(event, Event::Write(at, _) if *at == front::LEN as u64 + SEGMENT);
        let is_lost = is_second_segment && has_written_second_segment;
        if !is_lost {
            apply(&mut file, std::slice::from_ref(event));
        }
        has_written_second_segment |= is_second_segment;
    }

    // The seal is lost too, so the record does not count as durable.
    let unsealed = front::Seal::default().to_bytes();
    for slot in [front::SealSlot::First, front::SealSlot::Second] {
        file[slot.offset()..][..unsealed.len()].copy_from_slice(&unsealed);
    }

    let has_bytes_of = |attempt: u8| file.windows(100).any(|bytes| bytes == [attempt; 100]);
    assert!(has_written_second_segment && has_bytes_of(1) && has_bytes_of(2));

    let log = open(&MemoryDisk::new(file)).unwrap();
    assert_eq!(records(&log).unwrap(), []);
}

#[test]
fn a_failed_sync_is_fatal_even_if_it_reports_a_full_disk() {
    for kind in [ErrorKind::StorageFull, ErrorKind::Other] {
        let disk = MemoryDisk::with_log();
        let mut log = open(&disk).unwrap();
        log.append(1, b"one", 0).unwrap();

        disk.state().sync_error = Some(kind);
        assert_matches!(log.append(2, b"two", 0), Err(AppendError::Failed(_)), "{kind}");

        disk.state().sync_error = None;
        assert_matches!(log.append(2, b"two", 0), Err(AppendError::Failed(_)), "{kind}: the log should stay failed");
    }
}

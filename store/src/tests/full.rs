//! Full and failing disks.

use std::io::ErrorKind;

use rand::{RngExt as _, SeedableRng as _};
use rand_xorshift::XorShiftRng;

use super::{Event, MemoryDisk, after_power_cut, apply, as_disk, records, seeds};
use crate::AppendError;
use crate::fragment::SEGMENT;
use crate::front;
use crate::log::Log;

#[test]
fn a_full_disk_refuses_records_and_takes_them_again_when_there_is_room() {
    let (mut taken, mut refused) = (0, 0);
    for seed in 0..seeds(100) {
        println!("seed {seed}");
        let mut rng = XorShiftRng::seed_from_u64(seed);
        let disk = MemoryDisk::with_log();
        let mut log = Log::open(as_disk(&disk), "n1").unwrap();
        let mut expected: Vec<(u64, Vec<u8>)> = Vec::new();
        for round in 0..40 {
            let len = disk.state().bytes.len() as u64;
            let is_room = round == 39 || rng.random_range(0..3) == 0;
            disk.state().room = if is_room { None } else { Some(rng.random_range(4_096..len + 20_000)) };
            let number = log.next_number();
            let bytes = vec![rng.random_range(0..=255); rng.random_range(0..30_000)];
            let forget_before = number.saturating_sub(rng.random_range(0..10));
            let synced = disk.state().bytes.clone();
            disk.state().events.clear();
            match log.append(number, &bytes, forget_before) {
                Ok(()) => {
                    taken += 1;
                    expected.push((number, bytes));
                    expected.retain(|(number, _)| *number >= forget_before);
                }
                Err(AppendError::NoRoom) => {
                    refused += 1;
                    assert!(!is_room, "there is room");
                    assert_eq!(log.next_number(), number);
                    // The record is not there now, nor after the power was cut.
                    let cut = after_power_cut(&synced, &disk.state().events, &mut rng);
                    let killed = disk.state().bytes.clone();
                    for file in [killed, cut] {
                        let log = Log::open(as_disk(&MemoryDisk::new(file)), "n1").unwrap();
                        assert!(records(&log).unwrap() == expected, "not what was there before");
                    }
                }
                Err(AppendError::Failed(error)) => panic!("{error}"),
            }
        }
        drop(log);
        let log = Log::open(as_disk(&disk), "n1").unwrap();
        assert!(records(&log).unwrap() == expected, "not what was taken");
    }
    assert!(taken > 1_000 && refused > 1_000, "{taken} records taken, {refused} refused");
}

#[test]
fn a_shorter_record_is_taken_while_there_is_no_room_for_a_longer_one() {
    let disk = MemoryDisk::with_log();
    let mut log = Log::open(as_disk(&disk), "n1").unwrap();
    disk.state().room = Some(100_000);
    for _ in 0..3 {
        assert!(matches!(log.append(1, &[1; 200_000], 0), Err(AppendError::NoRoom)));
    }
    log.append(1, b"short", 0).unwrap();
    assert!(matches!(log.append(2, &[1; 200_000], 0), Err(AppendError::NoRoom)));
    disk.state().room = Some(1 << 20);
    log.append(2, &[1; 200_000], 0).unwrap();
    assert_eq!(records(&log).unwrap(), [(1, b"short".to_vec()), (2, vec![1; 200_000])]);
}

/// The first attempt leaves fragments behind. A power cut during the second one can lose the writes that made them unreadable.
#[test]
fn fragments_of_two_attempts_are_not_taken_for_one_record() {
    let disk = MemoryDisk::with_log();
    let mut log = Log::open(as_disk(&disk), "n1").unwrap();
    let empty = disk.state().bytes.clone();
    disk.state().room = Some(180_000);
    assert!(matches!(log.append(1, &[1; 190_000], 0), Err(AppendError::NoRoom)));
    disk.state().room = None;
    log.append(1, &[2; 190_000], 0).unwrap();
    let (mut file, mut is_mixed) = (empty, false);
    for event in &disk.state().events {
        let is_second_segment = matches!(event, Event::Write(at, _) if *at == front::LEN as u64 + SEGMENT);
        if !(is_second_segment && is_mixed) {
            apply(&mut file, std::slice::from_ref(event));
        }
        is_mixed |= is_second_segment;
    }
    for seal in [3_072, 3_584] {
        file[seal..seal + 20].copy_from_slice(&front::seal(false, front::Seal::default()).1);
    }
    assert!(
        is_mixed
            && file.windows(100).any(|bytes| bytes == [1; 100])
            && file.windows(100).any(|bytes| bytes == [2; 100])
    );
    let log = Log::open(as_disk(&MemoryDisk::new(file)), "n1").unwrap();
    assert_eq!(records(&log).unwrap(), []);
}

#[test]
fn a_failed_sync_is_final_also_when_it_says_that_there_is_no_room() {
    for kind in [ErrorKind::StorageFull, ErrorKind::Other] {
        let disk = MemoryDisk::with_log();
        let mut log = Log::open(as_disk(&disk), "n1").unwrap();
        log.append(1, b"one", 0).unwrap();
        disk.state().sync_error = Some(kind);
        assert!(matches!(log.append(2, b"two", 0), Err(AppendError::Failed(_))), "{kind}");
        disk.state().sync_error = None;
        assert!(matches!(log.append(2, b"two", 0), Err(AppendError::Failed(_))), "{kind}: not tried again");
    }
}

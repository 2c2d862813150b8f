//! Corrupt files.

use std::assert_matches;
use std::panic::{AssertUnwindSafe, catch_unwind};

use rand::{RngExt as _, SeedableRng as _};
use rand_xorshift::XorShiftRng;
use rumormill_sim::seeds::{reseed, seeds};

use super::{MemoryDisk, SECTOR, open, records};
use crate::fragment::HEAD;
use crate::front::{self, Seal};
use crate::log::Refusal;
use crate::{LogFile, Salvage};

/// Returns the file of a killed log with a few records, some of them dropped. One record has `len` bytes.
fn file(len: usize) -> (Vec<u8>, Vec<(u64, Vec<u8>)>) {
    let disk = MemoryDisk::with_log();
    let mut log = open(&disk).unwrap();

    let lens = [10, 300, 700, 0, len, 100, 7];
    for (number, len) in (1..).zip(lens) {
        // The fourth append drops the first two records.
        let forget_before = if number == 4 { 3 } else { 0 };
        log.append(number, &vec![number as u8; len], forget_before).unwrap();
    }

    let expected = records(&log).unwrap();
    assert_eq!(expected.len(), lens.len() - 2);

    drop(log);
    let bytes = disk.state().bytes.clone();
    (bytes, expected)
}

/// Checks that a damaged file is either rejected, or reads correctly and accepts another record. Returns whether it was
/// rejected.
fn rejected_or_correct(damaged: &[u8], expected: &[(u64, Vec<u8>)], how: &str) -> bool {
    let disk = MemoryDisk::new(damaged.to_owned());
    let outcome = catch_unwind(AssertUnwindSafe(|| {
        let mut log = open(&disk).ok()?;
        let found = records(&log).ok()?;

        log.append(log.next_number(), b"further", 0).unwrap();
        drop(log);
        let log = open(&disk).unwrap();
        assert_eq!(records(&log).unwrap().len(), found.len() + 1);
        Some(found)
    }));

    match outcome {
        Ok(Some(ref found)) => assert!(*found == expected, "{how}: wrong records"),
        Ok(None) => assert!(disk.state().bytes == damaged, "{how}: a refused file was changed"),
        Err(_) => panic!("{how}: recovery panicked"),
    }
    matches!(outcome, Ok(None))
}

#[test]
fn a_changed_byte_is_rejected_or_harmless() {
    let (file, expected) = file(1_000);
    let mut rng = XorShiftRng::seed_from_u64(reseed(1));
    let mut refused = 0;

    for (sector, bytes) in file.chunks(SECTOR).enumerate() {
        // Unused space is uniform, so one byte represents it.
        let count = if bytes.iter().all(|byte| *byte == bytes[0]) { 1 } else { bytes.len() };
        for place in sector * SECTOR..sector * SECTOR + count {
            let mut damaged = file.clone();
            damaged[place] ^= 1 << rng.random_range(0..8);

            let is_rejected = rejected_or_correct(&damaged, &expected, &format!("byte {place}"));
            refused += u32::from(is_rejected);
        }
    }

    // The kept records alone have 1,807 bytes. Their headers and the front of the file are checksummed too.
    assert!(refused > 2_000, "only {refused} changes were refused");
}

#[test]
fn a_lost_or_misplaced_sector_is_rejected_or_harmless() {
    let (file, expected) = file(20_000);
    let sectors = file.len() / SECTOR;
    let mut rng = XorShiftRng::seed_from_u64(reseed(2));

    for sector in 0..sectors {
        let place = sector * SECTOR..(sector + 1) * SECTOR;
        let other = rng.random_range(0..sectors) * SECTOR;
        let random: Vec<u8> = (0..SECTOR).map(|_| rng.random_range(0..=255)).collect();

        for (what, bytes) in
            [("zeros", &[0; SECTOR][..]), ("another", &file[other..other + SECTOR]), ("random", &random)]
        {
            let mut damaged = file.clone();
            damaged[place.clone()].copy_from_slice(bytes);
            rejected_or_correct(&damaged, &expected, &format!("sector {sector}, {what}"));
        }
    }
}

#[test]
fn a_truncated_file_is_rejected_or_harmless() {
    let (file, expected) = file(20_000);
    assert!(rejected_or_correct(&[], &expected, "empty"), "an empty file should be rejected, not treated as new");
    for len in (1..file.len()).step_by(SECTOR / 2) {
        rejected_or_correct(&file[..len], &expected, &format!("{len} bytes"));
    }
}

#[test]
fn a_corrupt_durable_record_is_not_taken_for_a_torn_write() {
    let disk = MemoryDisk::with_log();
    let mut log = open(&disk).unwrap();
    log.append(1, b"first", 0).unwrap();
    log.append(2, b"the last record", 0).unwrap();
    drop(log);

    let mut file = disk.state().bytes.clone();
    let place = file.windows(15).rposition(|bytes| bytes == b"the last record").unwrap();
    file[place] = b'T';

    let refusal = open(&MemoryDisk::new(file)).unwrap_err();
    assert_matches!(&refusal, Refusal::Damaged(what) if what.contains("record 2"));
}

#[test]
fn a_torn_seal_is_not_corruption() {
    const RECORD: &[u8] = b"record";
    let seal_of = |number: u64| {
        let place = number.saturating_sub(1) * (HEAD + RECORD.len()) as u64;
        Seal { number, place }.to_bytes()
    };

    for last in 1..=4_u64 {
        // The seals alternate between two slots, so each overwrites the one before its predecessor.
        let slot = if last % 2 == 1 { front::SealSlot::Second } else { front::SealSlot::First };
        let seal = seal_of(last);
        let overwritten = seal_of(last.saturating_sub(2));
        let at = slot.offset();

        for written in 0..=seal.len() {
            let disk = MemoryDisk::with_log();
            let mut log = open(&disk).unwrap();
            for number in 1..=last {
                log.append(number, RECORD, 0).unwrap();
            }
            drop(log);

            // Only the first `written` bytes of the last seal reach the disk.
            let mut file = disk.state().bytes.clone();
            assert!(file[at..at + seal.len()] == seal, "wrong seal offset in the test");
            file[at..at + overwritten.len()].copy_from_slice(&overwritten);
            file[at..at + written].copy_from_slice(&seal[..written]);

            let how = format!("{written} bytes of seal {last}");
            let expected: Vec<_> = (1..=last).map(|number| (number, RECORD.to_vec())).collect();
            assert!(!rejected_or_correct(&file, &expected, &how), "{how}: the file should be accepted");
        }
    }
}

/// Corrupts many bytes per run. `RUMORMILL_SEEDS` sets the number of seeds.
#[test]
fn random_damage_is_rejected_or_harmless() {
    let (file, expected) = file(20_000);

    for seed in seeds(2_000) {
        let mut rng = XorShiftRng::seed_from_u64(reseed(seed));
        let mut damaged = file.clone();
        // Most of the file's metadata is in its first pages.
        let end = if rng.random_range(0..2) == 0 { 8_192 } else { file.len() };
        for _ in 0..rng.random_range(2..20) {
            damaged[rng.random_range(0..end)] = rng.random_range(0..=255);
        }

        rejected_or_correct(&damaged, &expected, &format!("seed {seed}"));
    }
}

/// Returns the live records of a file, with `None` for those that are damaged.
fn salvage(file: &[u8]) -> Vec<(u64, Option<Vec<u8>>)> {
    let folder = tempfile::tempdir().unwrap();
    let path = LogFile::Current.path(folder.path());
    std::fs::write(&path, file).unwrap();

    let mut found = Vec::new();
    let read = Salvage::open(folder.path()).unwrap().read(|number, bytes| {
        found.push((number, bytes.map(<[u8]>::to_vec)));
        Ok::<(), ()>(())
    });

    read.unwrap();
    assert!(std::fs::read(path).unwrap() == file, "the file was changed");
    found
}

#[test]
fn a_salvage_misses_only_the_record_with_a_changed_byte_and_says_so() {
    let (file, records) = file(100_000);
    let intact: Vec<_> = records.into_iter().map(|(number, bytes)| (number, Some(bytes))).collect();
    assert!(salvage(&file) == intact);

    for number in [3, 5, 6, 7] {
        let content = file.windows(7).position(|bytes| bytes == [number; 7]).unwrap();
        let mut expected = intact.clone();
        expected.iter_mut().find(|record| record.0 == u64::from(number)).unwrap().1 = None;

        for place in content - HEAD..=content {
            let mut damaged = file.clone();
            damaged[place] ^= 0x10;

            assert!(salvage(&damaged) == expected, "record {number}, byte {place}");
        }
    }
}

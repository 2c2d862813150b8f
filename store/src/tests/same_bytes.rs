//! Pins a hash of every write, resize and sync, to show that a refactoring has changed none of them.

use super::{Event, MemoryDisk, apply, open, records};
use crate::fragment::{HEAD, SEGMENT};

/// FNV-1a. A CRC would not do, because the CRC of bytes that end with their own CRC is constant.
fn add(hash: &mut u64, bytes: &[u8]) {
    for byte in bytes {
        *hash = (*hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
    }
}

#[test]
fn a_history_with_restarts_torn_records_and_a_full_disk_writes_the_same_bytes() {
    let segment = SEGMENT as usize;
    // The first record leaves too little of its segment for a fragment, and the second fills its segment exactly.
    let lengths = [segment - 2 * HEAD, segment - HEAD, 0, 1, 700, 3 * segment, 30];
    let disk = MemoryDisk::with_log();
    let mut log = open(&disk).unwrap();
    let mut hash = 0;

    for turn in 0..90 {
        let mut file = disk.state().bytes.clone();
        let first_event = disk.state().events.len();
        disk.state().capacity = (turn % 4 == 1).then_some(file.len() as u64);

        let number = log.next_number();
        let kept = if turn < 40 { 30 } else { 2 };
        let appended = log.append(number, &vec![turn as u8; lengths[turn % 7]], number.saturating_sub(kept));
        add(&mut hash, format!("{appended:?}").as_bytes());
        disk.state().capacity = None;

        if turn % 6 == 2 {
            // The process is killed halfway through the append.
            let mut state = disk.state();
            let events = &state.events[first_event..];
            apply(&mut file, &events[..events.len() / 2]);
            state.bytes = file;
        }
        if turn % 3 == 2 {
            log = open(&disk).unwrap();
        }
    }

    for event in &disk.state().events {
        match event {
            Event::Write(at, bytes) => add(&mut hash, &[&at.to_le_bytes(), &bytes[..]].concat()),
            Event::SetLen(_) | Event::Sync | Event::Mark(..) => add(&mut hash, format!("{event:?}").as_bytes()),
        }
    }
    records(&log).unwrap().iter().for_each(|(_, bytes)| add(&mut hash, bytes));
    assert_eq!(format!("{hash:016x}"), "d86d71d1363968e2");
}

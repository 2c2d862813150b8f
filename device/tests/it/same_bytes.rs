//! Pins a hash of the flash and the datagrams of two boards, to show that a refactoring has changed none of them.

use rumormill_core::storage::{Limits, Storage as _};
use rumormill_core::{Change, Now, fixed_storage};
use rumormill_device::buffer_bytes;

use crate::support::Flash;
use crate::support::field::{Node, int, open, write};

fixed_storage! {
    /// More keys than the first area holds.
    struct Meter { nodes: 2, rows: 8, values: 4, keys: 64, id_bytes: 4, rumors: 4, staged_bytes: 32, ..Limits::LEAST }
}

type Board = Node<Meter, Flash, { buffer_bytes(&Meter::LIMITS) }>;

const IDS: [&str; 2] = ["s00", "s01"];

/// FNV-1a.
fn add(hash: &mut u64, bytes: &[u8]) {
    for byte in bytes {
        *hash = (*hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
    }
}

/// Starts both boards, and makes 20 changes. Returns how many were rejected.
fn run(flash: &[Flash; 2], start: usize, hash: &mut u64) -> usize {
    let mut boards: [Board; 2] = [0, 1].map(|at| open(IDS[at], IDS, flash[at].clone()).unwrap());
    let mut rejected = 0;
    for board in &mut boards {
        // Neither board relies on the other, or waits until its log takes changes.
        let _ = board.may_overwrite(Now::monotonic_ms(0), &[]);
    }

    for turn in 0..20 {
        let now = Now::monotonic_ms(700 * turn as u64);
        let number = 20 * start + turn;
        let change = match number % 11 {
            0 => Change::Add(number as i64),
            1 => Change::Broadcast(int(number % 4)),
            2 => Change::Delete { key: int(number / 2 % 64) },
            _ => write(number % 64, number << 20),
        };
        rejected += usize::from(boards[turn % 2].update(now, change).is_err());

        for from in [0, 1, 0, 1] {
            boards[from].handle_timeout(now);
            let mut datagram = [0; 222];
            while let Some((to, len)) = boards[from].poll(now, &mut datagram) {
                add(hash, &datagram[..len]);
                let _ = boards[to.at()].receive(now, &mut datagram[..len]);
            }
        }
        flash.iter().for_each(|chip| add(hash, &chip.bytes()));
    }
    rejected
}

#[test]
fn a_history_with_faults_a_full_flash_and_an_enlargement_writes_the_same_bytes() {
    let mut flash = [Flash::new(4), Flash::new(4)];
    let mut hash = 0;
    let mut rejected = 0;

    flash[0].fail_after(3);
    for start in 0..12 {
        match start {
            1 | 10 => flash[1].damage_last_write(),
            2 => flash[0].damage(0),
            8 => {
                for chip in &mut flash {
                    *chip = Flash::of([chip.bytes(), vec![0x5a; 2_048]].concat());
                    Board::enlarge_log(chip, 0..2_048).unwrap();
                }
            }
            _ => {}
        }
        rejected += run(&flash, start, &mut hash);
    }

    assert!(rejected > 0);
    assert_eq!(format!("{hash:016x}"), "a7b8c7a50c8b342c");
}

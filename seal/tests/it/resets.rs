//! A million starts with arbitrary resets: no session is reused, and no message is accepted twice.

use std::collections::HashSet;

use rumormill_seal::{CELL_BYTES, Cells, Seal, next_session};

const SECRET: &[u8] = b"sixteen or more bytes";
const MESSAGE: &[u8] = b"same";
/// The encrypted message and its tag, which end a datagram.
const CIPHERTEXT_BYTES: usize = MESSAGE.len() + 16;

/// SplitMix64, which makes runs reproducible.
struct Rng(u64);

impl Rng {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let bits = (self.0 ^ self.0 >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let bits = (bits ^ bits >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        bits ^ bits >> 31
    }

    fn once_in(&mut self, count: u64) -> bool {
        self.next().is_multiple_of(count)
    }
}

/// Two pages of flash. Power may fail during a write.
struct Flash {
    cells: [[u8; CELL_BYTES]; 2],
    rng: Rng,
    has_power: bool,
}

impl Cells for Flash {
    fn read(&mut self, at: usize) -> [u8; CELL_BYTES] {
        self.cells[at]
    }

    fn write(&mut self, at: usize, cell: &[u8; CELL_BYTES]) {
        if self.rng.once_in(4) {
            // A torn write: only a prefix is written, followed by one arbitrary byte.
            let done = self.rng.next() as usize % CELL_BYTES;
            self.cells[at][..done].copy_from_slice(&cell[..done]);
            self.cells[at][done] = self.rng.next() as u8;
            self.has_power = false;
        } else {
            self.cells[at] = *cell;
        }
    }
}

#[test]
fn resets_reuse_no_session_and_accept_no_replay() {
    let resets = if rumormill_sim::seeds::is_full() { 1_000_000 } else { 4_000 };
    let mut flash = Flash { cells: [[0xff; CELL_BYTES]; 2], rng: Rng(7), has_power: true };
    let mut receiver = Seal::<1>::new(SECRET, 2, 1).unwrap();
    let mut ciphertexts = HashSet::new();
    let mut recorded = Vec::new();
    let mut accepted = 0;
    let mut last_session = 0;
    let mut starts = 0;

    for reset in 0..resets {
        flash.has_power = true;
        let session = next_session(&mut flash);
        // A node that has lost power does not get to use its number.
        let Some(session) = session.ok().filter(|_| flash.has_power) else { continue };
        assert!(session > last_session, "reset {reset}");
        last_session = session;
        starts += 1;

        let mut sender = Seal::<1>::new(SECRET, 1, session).unwrap();
        let messages = flash.rng.next() % 3;
        for _ in 0..messages {
            let mut buffer = [0; 40];
            let len = sender.seal(2, MESSAGE, &mut buffer).unwrap();
            let datagram = &mut buffer[..len];

            // The message is constant, so a reused session would produce identical bytes.
            let ciphertext = *datagram.last_chunk::<CIPHERTEXT_BYTES>().unwrap();
            let is_new = ciphertexts.insert(ciphertext);
            assert!(is_new, "reset {reset}");

            if reset % 64 == 0 {
                recorded.push(datagram.to_vec());
            }
            if receiver.open(datagram).is_ok() {
                accepted += 1;
            }
        }
    }

    // The power fails in a quarter of the writes.
    assert!(starts > resets / 2, "{starts} starts");
    assert_eq!(accepted, ciphertexts.len());

    let known_session = receiver.session_of(1);
    for mut datagram in recorded {
        assert!(receiver.open(&mut datagram).is_err());
    }
    assert_eq!(receiver.session_of(1), known_session);
}

//! Pins a hash of datagrams, verdicts and flash cells, to show that a refactoring has changed none of them.

use rumormill_seal::{CELL_BYTES, Cells, Overheard, Seal, next_session};

/// FNV-1a.
fn add(hash: &mut u64, bytes: &[u8]) {
    for byte in bytes {
        *hash = (*hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
    }
}

struct Flash([[u8; CELL_BYTES]; 2]);

impl Cells for Flash {
    fn read(&mut self, at: usize) -> [u8; CELL_BYTES] {
        self.0[at]
    }

    fn write(&mut self, at: usize, cell: &[u8; CELL_BYTES]) {
        self.0[at] = *cell;
    }
}

/// Two nodes talk with restarts, an outage, replays and corruption, and a third listens.
fn converse(secret: &[u8], hash: &mut u64) {
    let start = |me, session| Seal::<2>::new(secret, me, session).unwrap();
    let mut flash = Flash([[0xff; CELL_BYTES]; 2]);
    let mut nodes = [start(0, next_session(&mut flash).unwrap()), start(1, 1 << 40)];
    let listener = start(2, 1);
    let mut overheard = Overheard::<3>::new();
    let mut sent = Vec::new();

    for turn in 0..600 {
        match turn {
            41 | 530 => nodes[0] = start(0, next_session(&mut flash).unwrap()),
            70 => nodes[1].begin((1 << 40) + 5),
            100 => nodes[1].know(0, 3).unwrap(),
            110 => nodes[0].begin(next_session(&mut flash).unwrap()),
            _ => {}
        }
        add(hash, flash.0.as_flattened());

        let to = u16::from(turn % 3 > 0);
        let sender = &mut nodes[usize::from(1 - to)];
        let mut datagram = vec![0; turn % 20 + sender.overhead(to)];
        sender.seal(to, &vec![turn as u8; turn % 20], &mut datagram).unwrap();
        add(hash, &datagram);
        sent.push(datagram.clone());

        match turn {
            150..450 => continue,
            _ if turn % 7 == 0 => datagram[turn % 11] ^= 1 << (turn % 8),
            _ if turn % 5 == 0 => datagram = sent[turn.saturating_sub(turn % 4 * 9 + 3)].clone(),
            _ => {}
        }
        add(hash, format!("{:?}", listener.overhear(&mut overheard, to, &mut datagram.clone())).as_bytes());
        add(hash, format!("{:?}", nodes[usize::from(to)].open(&mut datagram)).as_bytes());
    }
}

#[test]
fn a_conversation_with_faults_has_the_same_bytes() {
    let mut hash = 0;
    converse(b"exactly 16 bytes", &mut hash);
    converse(b"more than sixteen bytes", &mut hash);
    assert_eq!(format!("{hash:016x}"), "adad41f8154a8763");
}

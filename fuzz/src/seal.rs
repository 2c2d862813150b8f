//! Checks sealed datagrams: only bytes that a node sealed can be opened, and no input prevents the next valid datagram
//! from being opened. The same holds for a node that overhears.

use rumormill_seal::{Overheard, Seal};

/// Checks truncated, corrupted and arbitrary datagrams. The first byte selects where a valid datagram is truncated. The
/// other bytes corrupt the datagram, and are also tried as a datagram of their own.
///
/// # Panics
/// If an invariant is violated.
pub fn check(bytes: &[u8]) {
    // The secret depends on the input. Otherwise the fuzzer would learn the right tag by observing the comparison.
    let secret = &[&b"the secret of this test"[..], bytes].concat();
    let mut one = Seal::<2>::new(secret, 1, 5).expect("the secret and session are valid");
    let mut two = Seal::<2>::new(secret, 2, 300).expect("the secret and session are valid");
    assert!(two.open(&mut bytes.to_vec()).is_err(), "a forged datagram was opened");

    let listener = Seal::<2>::new(secret, 0, 1).expect("the secret and session are valid");
    let mut overheard = Overheard::<3>::new();
    let mut overhears = |datagram: &[u8]| listener.overhear(&mut overheard, 2, &mut datagram.to_vec()).is_ok();
    assert!(!overhears(bytes), "a forged datagram was overheard");

    for turn in 0..3_u8 {
        let mut datagram = [0; 64];
        let len = one.seal(2, &[turn; 7], &mut datagram).expect("there is enough capacity");
        if let [cut, changes @ ..] = bytes {
            let mut changed = datagram[..len].to_vec();
            changed.truncate(len - usize::from(*cut) % 8);
            for (byte, change) in changed.iter_mut().rev().zip(changes) {
                *byte ^= change;
            }
            if changed != datagram[..len] {
                assert!(!overhears(&changed), "a modified datagram was overheard");
                assert!(two.open(&mut changed).is_err(), "a modified datagram was opened");
            }
        }

        assert!(overhears(&datagram[..len]), "a valid datagram was not overheard");
        assert!(!overhears(&datagram[..len]), "a replay was overheard");
        assert_eq!(two.open(&mut datagram[..len]), Ok((1, &[turn; 7][..])));

        let len = two.seal(1, &[], &mut datagram).expect("there is enough capacity");
        assert_eq!(one.open(&mut datagram[..len]), Ok((2, &[][..])));
    }
}

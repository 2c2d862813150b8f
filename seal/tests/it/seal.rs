//! Tests which datagrams a node accepts and which it drops.

use proptest::prelude::*;
use rumormill_seal::{Address, Dropped, Overheard, Seal, SealError};

const SECRET: &[u8] = b"sixteen or more bytes";
const TAG_BYTES: usize = 16;

type Node = Seal<4>;

fn node(me: Address, session: u64) -> Node {
    Seal::new(SECRET, me, session).unwrap()
}

fn sealed(from: &mut Node, to: Address, message: &[u8]) -> Vec<u8> {
    let mut datagram = vec![0; message.len() + Node::OVERHEAD_MAX];
    let len = from.seal(to, message, &mut datagram).unwrap();
    datagram.truncate(len);
    datagram
}

fn opened(by: &mut Node, datagram: &[u8]) -> Result<(Address, Vec<u8>), Dropped> {
    by.open(&mut datagram.to_vec()).map(|(from, message)| (from, message.to_vec()))
}

/// Seals a message for the node `to`, which opens it.
fn deliver(from: &mut Node, to: Address, by: &mut Node, message: &[u8]) -> Result<(Address, Vec<u8>), Dropped> {
    let datagram = sealed(from, to, message);
    opened(by, &datagram)
}

/// Seals messages that never arrive.
fn lose(from: &mut Node, to: Address, count: usize) {
    for _ in 0..count {
        sealed(from, to, b"");
    }
}

#[test]
fn the_overhead_is_19_bytes_after_an_exchange() {
    const MESSAGE: &[u8] = b"1234567";
    /// The flags and the address, a session of 8 bytes, and the sequence number.
    const FULL_HEADER_BYTES: usize = 2 + 8 + 1;
    let mut one = node(1, 1_700_000_000_000_000);
    let mut two = node(2, 5);

    let first = sealed(&mut one, 2, MESSAGE);
    let full_len = FULL_HEADER_BYTES + MESSAGE.len() + TAG_BYTES;
    assert_eq!(first.len(), full_len, "the first datagram should have a full header");
    assert_eq!(opened(&mut two, &first), Ok((1, MESSAGE.to_vec())));
    assert_eq!(sealed(&mut one, 2, MESSAGE).len(), full_len, "the header should stay full until a reply");

    assert_eq!(deliver(&mut two, 1, &mut one, b"answer"), Ok((2, b"answer".to_vec())));
    assert_eq!(sealed(&mut one, 2, MESSAGE).len(), MESSAGE.len() + 19);
    assert_eq!(sealed(&mut one, 2, b"").len(), 19);
}

/// OpenSSL's AES-CMAC and AES-SIV have computed these bytes from the format in the crate's documentation.
#[test]
fn a_datagram_has_the_documented_format() {
    let datagram = sealed(&mut node(1, 7), 2, b"hello");

    let digits: String = datagram.iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(digits, "e0010701491c60aedd56c321485f8c388a98a8218ff4007727");
}

#[test]
fn a_reused_session_shares_no_key_stream_between_different_messages() {
    const HEADER_BYTES: usize = 4;
    // They differ only in their last bit.
    let messages = [b"the code of the door is 4710", b"the code of the door is 4711"];

    let [first, second] = messages.map(|message| sealed(&mut node(1, 1), 2, message));

    assert_eq!(first[..HEADER_BYTES], second[..HEADER_BYTES], "the nonce should be the same");
    // A shared key stream would leave all bytes of the message but one equal. Independent ones agree in one of 256.
    let equal_bytes = first.iter().zip(&second).skip(HEADER_BYTES).filter(|(one, other)| one == other).count();
    assert!(equal_bytes < 4, "{equal_bytes} equal bytes");

    let mut two = node(2, 1);
    assert_eq!(opened(&mut two, &first), Ok((1, messages[0].to_vec())));
    assert_eq!(opened(&mut two, &second), Err(Dropped::Repeated));
}

#[test]
fn a_datagram_of_the_previous_format_is_malformed() {
    let mut datagram = sealed(&mut node(1, 1), 2, b"hello");
    // The version was `10`.
    datagram[0] &= 0b1011_1111;

    assert_eq!(opened(&mut node(2, 1), &datagram), Err(Dropped::Malformed));
}

#[test]
fn a_restart_is_accepted_and_invalidates_old_messages() {
    let mut one = node(1, 1);
    let mut two = node(2, 1);
    for _ in 0..3 {
        deliver(&mut one, 2, &mut two, b"to two").unwrap();
        deliver(&mut two, 1, &mut one, b"to one").unwrap();
    }
    let late = sealed(&mut one, 2, b"late");

    // The restarted node does not know its peer's session yet, so it cannot expand a short sequence number.
    let mut one = node(1, 2);
    assert_eq!(deliver(&mut two, 1, &mut one, b"early"), Err(Dropped::Unheard));

    assert_eq!(deliver(&mut one, 2, &mut two, b"again"), Ok((1, b"again".to_vec())));
    assert_eq!(opened(&mut two, &late), Err(Dropped::Forged), "a late datagram of the old session should fail");
    assert_eq!(deliver(&mut two, 1, &mut one, b"full again"), Ok((2, b"full again".to_vec())));

    assert_eq!(two.session_of(1), Some(2));
    assert_eq!(one.session_of(2), Some(1));
    assert_eq!(one.session_of(3), None);
}

#[test]
fn a_peer_that_missed_hundreds_of_messages_catches_up() {
    /// At least one of this many datagrams has a full header.
    const FULL_HEADER_INTERVAL: usize = 64;
    let mut one = node(1, 1);
    let mut two = node(2, 1);
    let both_talk = |one: &mut Node, two: &mut Node| {
        deliver(two, 1, one, b"").unwrap();
        deliver(one, 2, two, b"")
    };
    both_talk(&mut one, &mut two).unwrap();

    for lost in [10, 150, 300, 1_000] {
        for _ in 0..lost {
            // The reverse direction works, so the sender does not notice the loss.
            deliver(&mut two, 1, &mut one, b"").unwrap();
            lose(&mut one, 2, 1);
        }

        let mut dropped = 0;
        while both_talk(&mut one, &mut two).is_err() {
            dropped += 1;
            assert!(dropped < FULL_HEADER_INTERVAL, "{lost}");
        }
    }
}

#[test]
fn a_peer_that_returns_from_an_absence_opens_the_first_answer_that_arrives() {
    let mut gateway = node(1, 1);
    let mut sensor = node(2, 1);

    for missed in [0, 20, 63, 191, 193, 700] {
        // After an absence, 16 answers have a full header.
        for lost_answers in [0, 15] {
            lose(&mut gateway, 2, missed);

            for answer in 0..20 {
                deliver(&mut sensor, 1, &mut gateway, b"").unwrap();
                if answer < lost_answers {
                    lose(&mut gateway, 2, 1);
                } else {
                    let opened = deliver(&mut gateway, 2, &mut sensor, b"");
                    assert!(opened.is_ok(), "{missed} missed, answer {answer}");
                }
            }
        }
    }

    assert_eq!(gateway.overhead(2), 19);
}

#[test]
fn invalid_input_is_rejected_with_a_reason() {
    assert_eq!(Node::new(b"short", 1, 1).unwrap_err(), SealError::ShortSecret);
    assert_eq!(Node::new(SECRET, 1, 0).unwrap_err(), SealError::NoSession);

    // With a header of 4 bytes and the tag, this message takes 27.
    let mut one = node(1, 1);
    assert_eq!(one.seal(2, b"message", &mut [0; 26]), Err(SealError::NoRoom));

    // A node has capacity for four peers.
    for peer in 2..6 {
        lose(&mut one, peer, 1);
    }
    assert_eq!(one.seal(6, b"", &mut [0; 40]), Err(SealError::TooManyPeers));
    assert_eq!(deliver(&mut node(6, 1), 1, &mut one, b""), Err(Dropped::TooManyPeers));

    let mut two = node(2, 1);
    two.know(1, 5).unwrap();
    assert_eq!(deliver(&mut one, 2, &mut two, b""), Err(Dropped::OldSession));

    let foreign = sealed(&mut Seal::new(b"another secret of a cluster", 1, 9).unwrap(), 2, b"");
    let for_three = sealed(&mut node(1, 9), 3, b"");
    assert_eq!(opened(&mut two, &foreign), Err(Dropped::Forged));
    assert_eq!(opened(&mut two, &for_three), Err(Dropped::Forged));
    assert_eq!(two.session_of(1), Some(5), "neither datagram should change the session");
}

proptest! {
    #[test]
    fn a_modified_datagram_is_dropped_and_the_original_accepted(
        message in prop::collection::vec(any::<u8>(), 0..60),
        bit in any::<prop::sample::Index>(),
        heard: bool,
    ) {
        let mut one = node(1, 1);
        let mut two = node(2, 1);
        if heard {
            deliver(&mut one, 2, &mut two, b"").unwrap();
            deliver(&mut two, 1, &mut one, b"").unwrap();
        }

        let right = sealed(&mut one, 2, &message);
        let mut changed = right.clone();
        let bit = bit.index(8 * changed.len());
        changed[bit / 8] ^= 1 << (bit % 8);

        prop_assert!(opened(&mut two, &changed).is_err());
        prop_assert_eq!(opened(&mut two, &right), Ok((1, message)));
        prop_assert!(opened(&mut two, &right).is_err());
    }

    #[test]
    fn arbitrary_bytes_are_dropped(mut bytes in prop::collection::vec(any::<u8>(), 0..60)) {
        let mut one = node(1, 1);
        prop_assert!(one.open(&mut bytes).is_err());

        // With a valid version in the first byte, the parser gets further.
        if let Some(first) = bytes.first_mut() {
            *first |= 0xc0;
        }
        prop_assert!(one.open(&mut bytes).is_err());
    }
}

#[test]
fn a_new_session_has_other_ciphertexts_and_is_accepted() {
    const CIPHERTEXT_BYTES: usize = b"same".len() + TAG_BYTES;
    let mut one = node(1, 5);
    let mut two = node(2, 1);
    let before = sealed(&mut one, 2, b"same");
    opened(&mut two, &before).unwrap();

    for session in [5, 4] {
        one.begin(session);
        assert_eq!(one.session(), 5, "a session number that is not larger should be ignored");
    }

    one.begin(9);
    let after = sealed(&mut one, 2, b"same");

    assert_ne!(
        before.last_chunk::<CIPHERTEXT_BYTES>(),
        after.last_chunk::<CIPHERTEXT_BYTES>(),
        "a new session should have another ciphertext"
    );
    assert_eq!(opened(&mut two, &after), Ok((1, b"same".to_vec())));
    assert_eq!(two.session_of(1), Some(9));
}

#[test]
fn the_overhead_of_the_next_message_is_predicted() {
    const MESSAGE: &[u8] = b"message";
    let mut one = node(1, 1 << 40);
    let mut two = node(2, 300);

    for round in 0..200 {
        let predicted = one.overhead(2);
        let datagram = sealed(&mut one, 2, MESSAGE);
        assert_eq!(datagram.len(), predicted + MESSAGE.len(), "round {round}");

        opened(&mut two, &datagram).unwrap();
        if round % 3 == 0 {
            deliver(&mut two, 1, &mut one, b"").unwrap();
        }
    }
}

fn overhear(by: &Node, state: &mut Overheard<4>, to: Address, datagram: &[u8]) -> Result<(Address, Vec<u8>), Dropped> {
    by.overhear(state, to, &mut datagram.to_vec()).map(|(from, message)| (from, message.to_vec()))
}

#[test]
fn a_datagram_is_overheard_once_and_only_with_its_receiver() {
    let mut one = node(1, 1);
    let mut three = node(3, 1);
    let state = &mut Overheard::new();
    // All three have the sequence number 1.
    let [to_zero, to_two, to_three] = [0, 2, 3].map(|to| sealed(&mut one, to, b"hi"));

    // The radio's header names a wrong receiver, or one beyond the table.
    assert_eq!(overhear(&three, state, 0, &to_two), Err(Dropped::Forged));
    assert_eq!(overhear(&three, state, 4, &to_two), Err(Dropped::TooManyPeers));

    for (to, datagram) in [(0, &to_zero), (2, &to_two)] {
        assert_eq!(overhear(&three, state, to, datagram), Ok((1, b"hi".to_vec())));
        assert_eq!(overhear(&three, state, to, datagram), Err(Dropped::Repeated));
        assert_eq!(opened(&mut three, datagram), Err(Dropped::Forged));
    }

    // A node overhears neither what it has received nor what it has sent.
    assert!(opened(&mut three, &to_three).is_ok());
    assert_eq!(overhear(&three, state, 3, &to_three), Err(Dropped::Repeated));
    assert_eq!(overhear(&one, &mut Overheard::new(), 2, &to_two), Err(Dropped::Repeated));

    // The guide states this size.
    assert_eq!(size_of::<Overheard<8>>(), 576);
}

#[test]
fn an_outdated_session_is_not_overheard() {
    let mut three = node(3, 1);
    let state = &mut Overheard::new();
    let [first, second, third] = [1, 2, 3].map(|session| sealed(&mut node(1, session), 2, b""));

    assert!(overhear(&three, state, 2, &first).is_ok());
    assert!(overhear(&three, state, 2, &second).is_ok());
    assert_eq!(overhear(&three, state, 2, &first), Err(Dropped::OldSession));

    // A session that the listener knows from its own datagrams counts too.
    deliver(&mut node(1, 4), 3, &mut three, b"").unwrap();
    assert_eq!(overhear(&three, state, 2, &third), Err(Dropped::OldSession));
}

#[test]
fn a_late_listener_follows_from_the_next_full_header() {
    const LAST_UNHEARD: u64 = 300;
    /// Every 64th datagram has a full header.
    const NEXT_FULL_HEADER: u64 = LAST_UNHEARD.next_multiple_of(64);
    let mut one = node(1, 1);
    let mut two = node(2, 1);
    let three = node(3, 1);
    let state = &mut Overheard::new();

    for number in 1..600 {
        let datagram = sealed(&mut one, 2, b"");
        opened(&mut two, &datagram).unwrap();
        deliver(&mut two, 1, &mut one, b"").unwrap();

        if number > LAST_UNHEARD {
            let overheard = overhear(&three, state, 2, &datagram);
            assert_eq!(overheard.is_ok(), number >= NEXT_FULL_HEADER, "datagram {number}");
        }
    }
}

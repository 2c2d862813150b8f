//! Tests which datagrams a node accepts and which it drops.

use proptest::prelude::*;
use rumormill_seal::{Address, Dropped, LongTag, Overheard, Seal, SealError, ShortTag};

const SECRET: &[u8] = b"sixteen or more bytes";

type Node = Seal<ShortTag, 4>;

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

#[test]
fn the_overhead_is_11_bytes_after_an_exchange() {
    let (mut one, mut two) = (node(1, 1_700_000_000_000_000), node(2, 5));
    let first = sealed(&mut one, 2, b"1234567");
    assert_eq!(first.len(), 7 + 2 + 8 + 1 + 8, "the first datagram should have a full header");
    assert_eq!(opened(&mut two, &first), Ok((1, b"1234567".to_vec())));
    assert_eq!(sealed(&mut one, 2, b"1234567").len(), first.len(), "the header should stay full until a reply");
    let answer = sealed(&mut two, 1, b"answer");
    assert_eq!(opened(&mut one, &answer), Ok((2, b"answer".to_vec())));
    assert_eq!(sealed(&mut one, 2, b"1234567").len(), 7 + 11);
    assert_eq!(sealed(&mut one, 2, b"").len(), 11);
    let mut long = Seal::<LongTag, 1>::new(SECRET, 1, 1).unwrap();
    assert_eq!(long.seal(2, b"", &mut [0; 40]), Ok(4 + 16));
}

#[test]
fn a_restart_is_accepted_and_invalidates_old_messages() {
    let (mut one, mut two) = (node(1, 1), node(2, 1));
    for _ in 0..3 {
        let message = sealed(&mut one, 2, b"to two");
        opened(&mut two, &message).unwrap();
        let message = sealed(&mut two, 1, b"to one");
        opened(&mut one, &message).unwrap();
    }
    let late = sealed(&mut one, 2, b"late");
    let mut one = node(1, 2);
    // The restarted node does not know its peer's session yet, so it cannot expand a short sequence number.
    let early = sealed(&mut two, 1, b"early");
    assert_eq!(opened(&mut one, &early), Err(Dropped::Unheard));
    let message = sealed(&mut one, 2, b"again");
    assert_eq!(opened(&mut two, &message), Ok((1, b"again".to_vec())));
    assert_eq!(opened(&mut two, &late), Err(Dropped::Forged), "a late datagram of the old session should fail");
    let message = sealed(&mut two, 1, b"full again");
    assert_eq!(opened(&mut one, &message), Ok((2, b"full again".to_vec())));
    assert_eq!((two.session_of(1), one.session_of(2), one.session_of(3)), (Some(2), Some(1), None));
}

#[test]
fn a_peer_that_missed_hundreds_of_messages_catches_up() {
    let (mut one, mut two) = (node(1, 1), node(2, 1));
    let both_talk = |one: &mut Node, two: &mut Node| {
        let message = sealed(two, 1, b"");
        opened(one, &message).unwrap();
        let message = sealed(one, 2, b"");
        opened(two, &message)
    };
    both_talk(&mut one, &mut two).unwrap();
    for lost in [10, 150, 300, 1_000] {
        for _ in 0..lost {
            // The reverse direction works, so the sender does not notice the loss.
            let message = sealed(&mut two, 1, b"");
            opened(&mut one, &message).unwrap();
            sealed(&mut one, 2, b"");
        }
        let dropped = (0..64).take_while(|_| both_talk(&mut one, &mut two).is_err()).count();
        assert!(dropped < 64, "{lost}");
    }
}

#[test]
fn a_peer_that_returns_from_an_absence_opens_the_first_answer_that_arrives() {
    let (mut gateway, mut sensor) = (node(1, 1), node(2, 1));
    for (missed, lost) in [0, 20, 63, 191, 193, 700].into_iter().flat_map(|missed| [(missed, 0), (missed, 15)]) {
        (0..missed).for_each(|_| drop(sealed(&mut gateway, 2, b"")));
        for answer in 0..20 {
            opened(&mut gateway, &sealed(&mut sensor, 1, b"")).unwrap();
            let datagram = sealed(&mut gateway, 2, b"");
            assert!(answer < lost || opened(&mut sensor, &datagram).is_ok(), "{missed} missed, answer {answer}");
        }
    }
    assert_eq!(gateway.overhead(2), 11);
}

#[test]
fn invalid_input_is_rejected_with_a_reason() {
    assert_eq!(Node::new(b"short", 1, 1).unwrap_err(), SealError::ShortSecret);
    assert_eq!(Node::new(SECRET, 1, 0).unwrap_err(), SealError::NoSession);
    let mut one = node(1, 1);
    assert_eq!(one.seal(2, b"message", &mut [0; 18]), Err(SealError::NoRoom));
    (2..6).for_each(|peer| drop(sealed(&mut one, peer, b"")));
    assert_eq!(one.seal(6, b"", &mut [0; 40]), Err(SealError::TooManyPeers));
    let message = sealed(&mut node(6, 1), 1, b"");
    assert_eq!(opened(&mut one, &message), Err(Dropped::TooManyPeers));
    let mut two = node(2, 1);
    two.know(1, 5).unwrap();
    let message = sealed(&mut one, 2, b"");
    assert_eq!(opened(&mut two, &message), Err(Dropped::OldSession));
    let foreign = sealed(&mut Seal::new(b"another secret of a cluster", 1, 9).unwrap(), 2, b"");
    assert_eq!(opened(&mut two, &foreign), Err(Dropped::Forged));
    let for_three = sealed(&mut node(1, 9), 3, b"");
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
        let (mut one, mut two) = (node(1, 1), node(2, 1));
        if heard {
            let first = sealed(&mut one, 2, b"");
            opened(&mut two, &first).unwrap();
            let answer = sealed(&mut two, 1, b"");
            opened(&mut one, &answer).unwrap();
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
        if let Some(first) = bytes.first_mut() {
            *first = 0x80 | *first & 0x3f;
        }
        prop_assert!(one.open(&mut bytes).is_err());
    }
}

#[test]
fn a_new_session_uses_a_new_key_and_is_accepted() {
    let (mut one, mut two) = (node(1, 5), node(2, 1));
    let before = sealed(&mut one, 2, b"same");
    opened(&mut two, &before).unwrap();
    for session in [5, 4] {
        one.begin(session);
        assert_eq!(one.session(), 5, "a session number that is not larger should be ignored");
    }
    one.begin(9);
    let after = sealed(&mut one, 2, b"same");
    assert!(before[before.len() - 12..] != after[after.len() - 12..], "a new session should use a new key");
    assert_eq!(opened(&mut two, &after), Ok((1, b"same".to_vec())));
    assert_eq!(two.session_of(1), Some(9));
}

#[test]
fn the_overhead_of_the_next_message_is_predicted() {
    let (mut one, mut two) = (node(1, 1 << 40), node(2, 300));
    for round in 0..200 {
        let (expected, message) = (one.overhead(2), sealed(&mut one, 2, b"message"));
        assert_eq!(message.len(), expected + 7, "round {round}");
        opened(&mut two, &message).unwrap();
        if round % 3 == 0 {
            let answer = sealed(&mut two, 1, b"");
            opened(&mut one, &answer).unwrap();
        }
    }
}

fn overhear(by: &Node, state: &mut Overheard<4>, to: Address, datagram: &[u8]) -> Result<(Address, Vec<u8>), Dropped> {
    by.overhear(state, to, &mut datagram.to_vec()).map(|(from, message)| (from, message.to_vec()))
}

#[test]
fn a_datagram_is_overheard_once_and_only_with_its_receiver() {
    let (mut one, mut three, state) = (node(1, 1), node(3, 1), &mut Overheard::new());
    // All three have the sequence number 1.
    let [to_zero, to_two, to_three] = [0, 2, 3].map(|to| sealed(&mut one, to, b"hi"));
    assert_eq!(overhear(&three, state, 0, &to_two), Err(Dropped::Forged));
    assert_eq!(overhear(&three, state, 4, &to_two), Err(Dropped::TooManyPeers));
    for (to, datagram) in [(0, &to_zero), (2, &to_two)] {
        assert_eq!(overhear(&three, state, to, datagram), Ok((1, b"hi".to_vec())));
        assert_eq!(overhear(&three, state, to, datagram), Err(Dropped::Repeated));
        assert_eq!(opened(&mut three, datagram), Err(Dropped::Forged));
    }
    assert!(opened(&mut three, &to_three).is_ok());
    assert_eq!(overhear(&three, state, 3, &to_three), Err(Dropped::Repeated));
    assert_eq!(overhear(&one, &mut Overheard::new(), 2, &to_two), Err(Dropped::Repeated));
    assert_eq!(size_of::<Overheard<8>>(), 704);
}

#[test]
fn an_outdated_session_is_not_overheard() {
    let (mut three, state) = (node(3, 1), &mut Overheard::new());
    let [first, second, third] = [1, 2, 3].map(|session| sealed(&mut node(1, session), 2, b""));
    assert!(overhear(&three, state, 2, &first).is_ok() && overhear(&three, state, 2, &second).is_ok());
    assert_eq!(overhear(&three, state, 2, &first), Err(Dropped::OldSession));
    opened(&mut three, &sealed(&mut node(1, 4), 3, b"")).unwrap();
    assert_eq!(overhear(&three, state, 2, &third), Err(Dropped::OldSession));
}

#[test]
fn a_late_listener_follows_from_the_next_full_header() {
    let (mut one, mut two, three, state) = (node(1, 1), node(2, 1), node(3, 1), &mut Overheard::new());
    for number in 1..600 {
        let datagram = sealed(&mut one, 2, b"");
        opened(&mut two, &datagram).unwrap();
        opened(&mut one, &sealed(&mut two, 1, b"")).unwrap();
        if number > 300 {
            assert_eq!(overhear(&three, state, 2, &datagram).is_ok(), number >= 320, "datagram {number}");
        }
    }
}

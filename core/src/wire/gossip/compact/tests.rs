//! Tests of ranked names, size bounds and corrupt messages. The parent module tests that both encodings are equivalent.

use core::assert_matches;

use proptest::prelude::*;
use std::vec::Vec;

use super::super::{SizeLimit, Writer};
use super::*;
use crate::causality::Sum;
use crate::storage::{INCARNATION_MAX, Storage as _, Tiny};
use crate::wire::gossip::{Ack, Control, Lists, ReadChunks as _, Str};
use crate::wire::{Item, Scratch};

/// Encodes a message with ranked names in at most `limit` bytes.
fn ranked(
    limit: usize,
    (header, relay): (&Header<'_>, Option<RowName<'_>>),
    rows: &[(Name<'_>, u64)],
    entries: &[(Name<'_>, Entry<'_>)],
) -> Vec<u8> {
    let mut message = heapless::Vec::<u8, 4096>::new();
    let mut out = Out::new(&mut message);
    let size_limit = SizeLimit::<Compact>::new(limit, &Tiny::LIMITS, true);
    let mut writer = Writer::new(&mut out, size_limit, b"", "", Kind::Gossip);
    writer.header(header, relay);
    writer.incarnations().end();

    let mut digest = writer.digest();
    for (name, frontier) in rows {
        assert!(digest.row(*name, *frontier), "{name:?}");
    }
    digest.end();

    let mut data = writer.data();
    for (name, entry) in entries {
        data.begin(*name, 0);
        assert!(data.entry(0, entry), "{entry:?}");
        assert!(data.end(), "{entry:?}");
    }

    writer.finish(header);
    out.finish().unwrap();
    message.to_vec()
}

/// The row of a member's incarnation in the message's view.
const fn current_row(rank: u32, epoch: u64) -> Name<'static> {
    Name { node: "not written", epoch, rank: Some((rank, true)), is_own: false }
}

/// The row of another epoch of a member.
const fn past_row(rank: u32, epoch: u64) -> Name<'static> {
    Name { rank: Some((rank, false)), ..current_row(rank, epoch) }
}

#[test]
fn incarnations_in_the_view_are_omitted() {
    let control = Some(Control { ord: 4, echoed: Some(Ack { ord: 5, held_ms: 6 }), ..Control::default() });
    let relay = Some(RowName::Rank(1, None));
    let sum = Some(Sum { vector: 1, state: 2 });
    let view = Some(3);
    let end = Header { full: true, want: Want::Gap, number: Some(7), ..Header::default() };
    let header = Header { ranked: true, incarnation: 70, control, echoed_incarnation: 80, sum, view, ..end };
    let rows = [(current_row(0, 70), 9), (past_row(62, 71), 10), (Name::full("gone", 5), 11)];
    let entries = [(current_row(0, 70), Entry::bare(Arg::Int(-42)))];

    let message = ranked(1_000, (&header, relay), &rows, &entries);
    let (_, mut read) = Compact::decode(&message).expect("an encoded message decodes");
    assert_ne!(read.header, header, "the message should omit the incarnations");
    assert_eq!(read.relay, relay);
    read.header.name_incarnations(70, 80);
    assert_eq!(read.header, header);

    let rows: Vec<_> = read.lists.digest().collect();
    let departed = RowName::Text(Str::literal("gone@5"));
    assert_eq!(rows, [(RowName::Rank(0, None), 9), (RowName::Rank(62, Some(71)), 10), (departed, 11)]);

    let mut search = read.lists.search();
    assert_eq!(search.find(departed, || false), 11);
    assert_eq!(search.find(RowName::Rank(0, None), || true), 9);

    let mut data = read.lists.data().expect("the message has an entry");
    assert_eq!(data.chunk(), Some((RowName::Rank(0, None), 0)));
    assert_matches!(data.item(), Some(Item::Int(-42)));
    assert!(data.item().is_none());
    assert!(data.chunk().is_none());
}

#[test]
fn a_value_among_three_nodes_takes_37_bytes() {
    let header = Header { ranked: true, sum: Some(Sum { vector: 1, state: 2 }), view: Some(3), ..Header::default() };
    let row = current_row(2, 1);
    let own = Name { is_own: true, ..row };
    let message = ranked(1_000, (&header, None), &[(row, 1)], &[(own, Entry::bare(Arg::Int(42)))]);
    assert_eq!(message.len(), 37);
}

#[test]
fn minimum_size_fits_the_longest_header_a_row_and_any_entry() {
    let limits = Tiny::LIMITS;
    let id = "i".repeat(limits.id_bytes);
    let text = "t".repeat(limits.text_bytes);
    let all = u32::MAX;
    let header = Header {
        ranked: false,
        incarnation: INCARNATION_MAX,
        control: Some(Control {
            ord: all,
            echoed: Some(Ack { ord: all, held_ms: all }),
            turn: all,
            flush_ms: Some(all),
            stable: true,
            ..Control::default()
        }),
        echoed_incarnation: INCARNATION_MAX,
        holders: Holders::Listed(Digits::Bits { words: &[u64::MAX; 64], count: 1_024 }),
        refuses: Refuses::Row,
        floor_us: u64::MAX,
        ..Header::default()
    };

    let relay = Some(RowName::Text(Str::literal(&id)));
    let name = Name::full(&id, INCARNATION_MAX);
    let row = Arg::Row { node: &id, incarnation: INCARNATION_MAX };
    let write = Entry::three(Tag(b'w'), [Arg::Text(&text), Arg::Text(&text), Arg::Int(i64::MAX)]);
    let cell = Entry::two(Tag(b'p'), [row, Arg::Int(i64::MAX)]);

    for entry in [write, cell, Entry::bare(Arg::Text(&text))] {
        let min = Compact::min_bytes(&limits, true);
        let message = ranked(min, (&header, relay), &[(name, 1 << 62)], &[(name, entry)]);
        assert!(message.len() <= min, "{} > {min}", message.len());
        let (_, read) = Compact::decode(&message).expect("an encoded message decodes");
        assert_eq!(
            (read.header.holders, read.header.floor_us),
            (Holders::Sender, 0),
            "optional header fields that do not fit should be omitted"
        );
    }

    // With enough space, the optional fields are written.
    let message = ranked(4_000, (&header, relay), &[], &[]);
    let (_, read) = Compact::decode(&message).expect("an encoded message decodes");
    assert_eq!((read.header.holders, read.header.floor_us), (header.holders, u64::MAX));
}

#[test]
fn the_gc_round_of_an_earlier_version_is_skipped() {
    let sum = Some(Sum { vector: 1, state: 2 });
    let header = Header { ranked: true, sum, view: Some(3), floor_us: 4, ..Header::default() };
    let message = ranked(200, (&header, None), &[(current_row(0, 70), 9)], &[]);
    let fields = |flags| {
        let mut bytes = heapless::Vec::<u8, 64>::new();
        let mut out = Out::new(&mut bytes);
        write_fields(&mut out, &header, None, flags);
        out.finish().unwrap();
        bytes
    };
    let flags = flags(&header, false);
    let (kind, lists) = (&message[..1], &message[1 + fields(flags).len()..]);

    // Round 5, and a set of one byte.
    for (round_flags, round) in [(flag::CUT, &[5][..]), (flag::CUT | flag::REACHED, &[5, 1, 0x30])] {
        let old = [kind, &fields(flags | round_flags), round, lists].concat();

        let (_, read) = Compact::decode(&old).expect("a message of 0.2 decodes");
        assert_eq!((read.header.floor_us, read.lists.digest().count()), (4, 1));
    }
}

/// Reads everything in a message.
fn read_all(message: &[u8]) -> Option<usize> {
    let (_, read) = Compact::decode(message)?;
    let mut count = read.lists.incarnations().count() + read.lists.digest().count();
    let Some(mut data) = read.lists.data() else { return Some(count) };
    while let Some((row, _)) = data.chunk() {
        count += read.lists.search().find(row, || true) as usize & 1;
        let mut peeked = data.peek_keys().count();
        while let Some(item) = data.item() {
            peeked -= 1;
            if let Item::Entry(raw) = item {
                count += usize::from(raw.resolve(&mut Scratch::default()).is_some());
            }
        }
        assert_eq!(peeked, 0, "each item should have been peeked");
    }
    Some(count)
}

#[test]
fn peeking_finds_the_string_key_of_an_entry_and_consumes_nothing() {
    let header = Header { ranked: true, ..Header::default() };
    let cases = [
        (Entry::two(Tag(b'x'), [Arg::Text("key"), Arg::Int(2)]), "key"),
        (Entry::two(Tag(b'x'), [Arg::Int(1), Arg::Text("value")]), ""),
        (Entry::bare(Arg::Int(5)), ""),
    ];

    for (entry, key) in cases {
        let message = ranked(1_000, (&header, None), &[], &[(current_row(0, 0), entry)]);
        let (_, read) = Compact::decode(&message).expect("the message is valid");
        let mut data = read.lists.data().expect("the message has entries");
        data.chunk().expect("the entry is in a chunk");

        assert_eq!(data.peek_keys().collect::<Vec<_>>(), [key.as_bytes()]);
        assert!(data.item().is_some());
    }
}

#[test]
fn unknown_entry_is_skipped_by_length() {
    let header = Header { ranked: true, ..Header::default() };
    let known = Entry::bare(Arg::Int(5));
    let message = ranked(
        1_000,
        (&header, None),
        &[],
        &[(current_row(0, 0), Entry::two(Tag(b'?'), [Arg::Int(1), Arg::Int(2)])), (current_row(1, 0), known)],
    );

    // Change the entry's second argument to an unknown type.
    let at = message.windows(3).position(|bytes| bytes == [b'?', 8, 16]).expect("the entry is in the message");
    let mut later = message;
    later[at + 2] = 3;

    let (_, read) = Compact::decode(&later).expect("an unknown argument type does not break decoding");
    let mut data = read.lists.data().expect("the message has entries");
    let mut items = Vec::new();
    while data.chunk().is_some() {
        while let Some(item) = data.item() {
            items.push(match item {
                Item::Int(int) => Some(int),
                Item::Entry(raw) => raw.resolve(&mut Scratch::default()).map(|_| 0),
                Item::Skip(_) => Some(-1),
            });
        }
    }

    // The unknown entry does not resolve, and the next one is still read.
    assert_eq!(items, [None, Some(5)]);
}

proptest! {
    #[test]
    fn arbitrary_bytes_are_decoded_or_rejected(mut bytes in prop::collection::vec(any::<u8>(), 0..200), flags in 0_u8..128) {
        read_all(&bytes);

        // With a valid start, decoding gets further.
        if let [first, second, ..] = &mut bytes[..] {
            *first = GOSSIP;
            *second = flags;
        }
        read_all(&bytes);
    }

    #[test]
    fn truncated_or_padded_messages_are_rejected(at in 0..60_usize, int: i64) {
        let header = Header { ranked: true, ..Header::default() };
        let row = past_row(2, 1);
        let mut message = ranked(1_000, (&header, None), &[(row, 1)], &[(row, Entry::bare(Arg::Int(int)))]);

        prop_assert!(read_all(&message).is_some());
        prop_assert!(read_all(&message[..at.min(message.len() - 1)]).is_none());
        message.push(0);
        prop_assert!(read_all(&message).is_none());
    }

    #[test]
    fn integers_use_the_fewest_bytes(int: u64, shift in 0..64_u32) {
        let int = int >> shift;
        let mut bytes = heapless::Vec::<u8, 16>::new();
        let mut out = Out::new(&mut bytes);
        varint(&mut out, int);
        out.finish().unwrap();

        prop_assert_eq!(bytes.len(), varint_len(int));
        prop_assert_eq!(bytes.len(), (64 - int.leading_zeros() as usize).div_ceil(7).max(1));
    }
}

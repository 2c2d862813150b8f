//! Tests that messages round-trip and stay within their size bounds.

use proptest::prelude::*;
use std::string::String;
use std::vec::Vec;

use super::super::chunks::{Item, Scratch};
use super::super::encode::length;
use super::super::message::Message;
use super::read::Line;
use super::*;
use crate::causality::{Arg, Entry, Sum, Tag};
use crate::header::{Probe, ProbeKind};
use crate::id::Value;
use crate::storage::{INCARNATION_MAX, Limits, Storage as _, Tiny};

const WITH_RELAY_FIELDS: bool = true;
const WITHOUT_RELAY_FIELDS: bool = false;

/// Node, epoch and number of each row or incarnation.
type Numbers = Vec<(String, u64, u64)>;
/// Chunks to encode: node, epoch, starting dot, and entries as (superseded dots before the entry, integer).
type Chunks = Vec<(String, u64, u64, Vec<(u64, i64)>)>;
/// Decoded chunks: row, starting dot, and items as (dots covered, integer if any).
type Read = Vec<(String, u64, Vec<(u64, Option<i64>)>)>;

/// A message that owns all of its data.
#[derive(Clone, Debug)]
struct Owned {
    incarnation: u64,
    level: Option<LevelHeader>,
    control: Option<Control>,
    echoed_incarnation: u64,
    relay: Option<String>,
    sum: Option<(u64, u64)>,
    agree: Option<(u64, Option<Option<Vec<u64>>>)>,
    refuses: Refuses,
    floor_us: u64,
    full: bool,
    want: Want,
    number: Option<i64>,
    incarnations: Numbers,
    digest: Numbers,
    data: Chunks,
}

impl Owned {
    fn header(&self) -> Header<'_> {
        let holders = match &self.agree {
            None | Some((_, None)) => Holders::Sender,
            Some((_, Some(None))) => Holders::All,
            Some((_, Some(Some(words)))) => Holders::Listed(Digits::Bits { words, count: 16 * words.len() - 4 }),
        };

        Header {
            floor_us: self.floor_us,
            ranked: false,
            reads_ranks: false,
            reads_notes: false,
            has_notes: false,
            level: self.level,
            incarnation: self.incarnation,
            control: self.control,
            echoed_incarnation: self.echoed_incarnation,
            sum: self.sum.map(|(vector, state)| Sum { vector, state }),
            view: self.agree.as_ref().map(|agree| agree.0),
            holders,
            refuses: self.refuses,
            full: self.full,
            want: self.want,
            number: self.number,
        }
    }

    fn relay(&self) -> Option<RowName<'_>> {
        self.relay.as_deref().map(|relay| RowName::Text(Str::literal(relay)))
    }

    /// The length of the header before the lists, given a limit of `until` bytes.
    fn header_len(&self, until: usize) -> usize {
        length(|out| self.header().encode(out, self.relay(), until))
    }

    /// Encodes the message in at most `limit` bytes.
    fn write<F: Form>(&self, limit: usize, limits: &Limits, kind: Kind) -> Vec<u8> {
        let mut message: Vec<u8> = Vec::new();
        let mut sink = Growing(&mut message);
        let mut out = Out::new(&mut sink);
        let size_limit = SizeLimit::<F>::new(limit, limits, WITH_RELAY_FIELDS);
        let mut writer = Writer::new(&mut out, size_limit, b"{\"src\": \"n1\", \"dest\": \"", "n2", kind);

        writer.header(&self.header(), self.relay());
        let mut list = writer.incarnations();
        for (node, _, incarnation) in &self.incarnations {
            assert!(list.incarnation(node, *incarnation));
        }
        list.end();

        let mut list = writer.digest();
        for (node, epoch, frontier) in &self.digest {
            assert!(list.row(Name::full(node, *epoch), *frontier));
        }
        list.end();

        if self.control.is_some_and(|control| control.random) {
            writer.random();
        }

        let mut data = writer.data();
        for (node, epoch, from, entries) in &self.data {
            data.begin(Name::full(node, *epoch), *from);
            for (skip, int) in entries {
                assert!(data.entry(*skip, &Entry::bare(Arg::Int(*int))));
            }
            assert_eq!(data.end(), !entries.is_empty());
        }

        writer.finish(&self.header());
        out.finish().unwrap();
        message
    }
}

struct Growing<'v>(&'v mut Vec<u8>);

impl Sink for Growing<'_> {
    fn put(&mut self, bytes: &[u8]) -> Result<(), crate::output::SinkFull> {
        self.0.extend_from_slice(bytes);
        Ok(())
    }
}

fn row_name(node: &str, epoch: u64) -> String {
    if epoch == 0 { node.into() } else { std::format!("{node}@{epoch}") }
}

fn text_form(name: RowName<'_>) -> Str<'_> {
    match name {
        RowName::Text(text) => text,
        RowName::Own(_) | RowName::Rank(..) => panic!("a JSON message should name rows by string"),
    }
}

fn text(text: Str<'_>) -> String {
    text.chars().collect()
}

fn id() -> impl Strategy<Value = String> {
    "[a-z\"\\\\\n\u{e9}]{1,8}"
}

fn numbers(max: u64) -> impl Strategy<Value = Numbers> {
    prop::collection::vec((id(), 0..=INCARNATION_MAX, 1..=max), 0..4)
}

fn messages() -> impl Strategy<Value = Owned> {
    let incarnation = || prop_oneof![Just(0), Just(INCARNATION_MAX), 0..=INCARNATION_MAX];
    let some_u32 = || prop_oneof![Just(u32::MAX), any::<u32>()];
    let control = (
        prop::option::of(1..=u32::MAX),
        prop::option::of((some_u32(), incarnation(), some_u32())),
        prop::option::of(id()),
        some_u32(),
        prop::option::of(some_u32()),
        any::<(bool, bool)>(),
    );

    let holders = prop::option::of(prop::option::of(prop::collection::vec(any::<u64>(), 1..4)));
    let refuses = prop::sample::select(&[Refuses::Nothing, Refuses::Something, Refuses::Row]);
    let state = (prop::option::of(any::<(u64, u64)>()), prop::option::of((any::<u64>(), holders)), refuses);

    let floor_us = prop_oneof![Just(0), any::<u64>()];

    let want = prop::sample::select(&[Want::Nothing, Want::Reply, Want::Gap]);
    let closing = (any::<bool>(), want, prop::option::of(0..=i64::MAX));

    let entries = prop::collection::vec((0_u64..1 << 40, any::<i64>()), 0..4);
    let data = prop::collection::vec((id(), 0..=INCARNATION_MAX, 0_u64..1 << 60, entries), 0..3);
    let lists = (numbers(INCARNATION_MAX), numbers(1 << 61), data);

    let probe = (2_u64..=7, some_u32()).prop_map(|(code, id)| Probe { kind: ProbeKind::of(code).unwrap(), id });
    let level = (1..=u8::MAX, 0_u64..1 << 50, prop::option::of(probe));
    let level = prop::option::of(level.prop_map(|(level, wall_ms, probe)| LevelHeader { level, wall_ms, probe }));

    let all = ((incarnation(), level), control, state, floor_us, closing, lists);
    all.prop_map(|(sender, (ord, echoed, relay, turn, flush_ms, (stable, random)), state, floor_us, closing, lists)| {
        Owned {
            incarnation: sender.0,
            level: sender.1,
            floor_us,
            control: ord.map(|ord| {
                let echoed = echoed.map(|(ord, _, held_ms)| Ack { ord, held_ms });
                Control { ord, echoed, relay: None, turn, flush_ms, stable, random }
            }),
            echoed_incarnation: ord.and(echoed).map_or(0, |echoed| echoed.1),
            relay: relay.filter(|_| ord.is_some()),
            sum: state.0,
            agree: state.1,
            refuses: state.2,
            full: closing.0,
            want: closing.1,
            number: closing.2,
            incarnations: lists.0,
            digest: lists.1,
            data: lists.2,
        }
    })
}

fn decode<'a>(message: &'a Message<'a>) -> Received<'a, Line<'a>> {
    match Inbound::decode(message.kind.unwrap(), message) {
        Inbound::Ours(received) => received,
        Inbound::Foreign(_) | Inbound::Unreadable => {
            panic!("a message with an incarnation should be recognized: {message:?}")
        }
    }
}

proptest! {
    #[test]
    fn messages_round_trip(owned in messages(), tick: bool) {
        let kind = if tick { Kind::Replicate } else { Kind::Gossip };
        let line = owned.write::<Json>(1 << 20, &Tiny::LIMITS, kind);

        let mut message = Message::new();
        prop_assert_eq!(message.decode(line.trim_ascii_end()), Ok(()), "{}", String::from_utf8_lossy(&line));
        prop_assert_eq!(message.kind, Some(kind));

        let received = decode(&message);
        prop_assert_eq!(received.header, owned.header());
        prop_assert_eq!(received.relay, owned.relay());

        let rows = |list: &Numbers| -> Vec<(String, u64)> {
            list.iter().map(|(node, epoch, number)| (row_name(node, *epoch), *number)).collect()
        };
        let incarnations: Vec<(String, u64)> =
            received.lists.incarnations().map(|(name, incarnation)| (text(name), incarnation)).collect();
        let expected: Vec<(String, u64)> =
            owned.incarnations.iter().map(|(node, _, incarnation)| (node.clone(), *incarnation)).collect();
        prop_assert_eq!(incarnations, expected);
        let digest: Vec<(String, u64)> =
            received.lists.digest().map(|(name, frontier)| (text(text_form(name)), frontier)).collect();
        prop_assert_eq!(digest, rows(&owned.digest));

        prop_assert_eq!(chunks(&received), entries(&owned.data));
    }

    #[test]
    fn a_message_is_the_same_in_both_forms(mut owned in messages(), tick: bool) {
        // A real node always sends both fields.
        owned.sum.get_or_insert((1, 2));
        owned.agree.get_or_insert((3, None));

        let kind = if tick { Kind::Replicate } else { Kind::Gossip };
        let line = owned.write::<Json>(1 << 20, &Tiny::LIMITS, kind);
        let mut message = Message::new();
        prop_assert_eq!(message.decode(line.trim_ascii_end()), Ok(()));
        let line = decode(&message);

        let compact = owned.write::<Compact>(1 << 20, &Tiny::LIMITS, kind);
        let Some((read, compact)) = Compact::decode(&compact) else { panic!("{compact:x?}") };
        prop_assert_eq!(read, kind);

        let header = Header { number: line.header.number.filter(|number| *number < 1 << 60), ..line.header };
        prop_assert_eq!((&compact.header, compact.relay), (&header, line.relay));
        prop_assert_eq!(lists(&compact), lists(&line));
        prop_assert_eq!(chunks(&compact), chunks(&line));
    }

}

/// Incarnations and digest.
fn lists<'a, L: Lists<'a>>(received: &Received<'a, L>) -> [Vec<(String, u64)>; 2] {
    let row = |(name, frontier)| (text(text_form(name)), frontier);
    let incarnations = received.lists.incarnations().map(|(name, incarnation)| (text(name), incarnation)).collect();
    [incarnations, received.lists.digest().map(row).collect()]
}

/// The chunks of a message.
fn chunks<'a, L: Lists<'a>>(received: &Received<'a, L>) -> Read {
    let Some(mut data) = received.lists.data() else { return Vec::new() };
    let mut all = Vec::new();
    while let Some((name, from)) = data.chunk() {
        let mut items = Vec::new();
        while let Some(item) = data.item() {
            items.push(match item {
                Item::Int(int) => (1, Some(int)),
                Item::Skip(dots) => (dots, None),
                Item::Entry(raw) => {
                    let mut scratch = Scratch::default();
                    let entry = raw.resolve(&mut scratch).expect("an encoded entry decodes");
                    let Some(Value::Int(int)) = entry.args()[0].as_value() else { panic!("{entry:?}") };
                    (1, Some(int))
                }
            });
        }
        all.push((text(text_form(name)), from, items));
    }
    all
}

/// The chunks that decoding should return. Empty chunks are not encoded.
fn entries(data: &Chunks) -> Read {
    let written = data.iter().filter(|chunk| !chunk.3.is_empty());
    let items = |entries: &[(u64, i64)]| {
        let items = entries.iter().flat_map(|(skip, int)| [(*skip, None), (1, Some(*int))]);
        items.filter(|(dots, _)| *dots > 0).collect()
    };
    written.map(|(node, epoch, from, entries)| (row_name(node, *epoch), *from, items(entries))).collect()
}

/// A message without lists, in which every field has its maximum length under `limits`.
fn longest(limits: &Limits) -> Owned {
    Owned {
        incarnation: INCARNATION_MAX,
        level: None,
        control: Some(Control {
            ord: u32::MAX,
            echoed: Some(Ack { ord: u32::MAX, held_ms: u32::MAX }),
            relay: None,
            turn: u32::MAX,
            flush_ms: Some(u32::MAX),
            stable: true,
            random: false,
        }),
        echoed_incarnation: INCARNATION_MAX,
        relay: Some("r".repeat(limits.id_bytes)),
        sum: Some((u64::MAX, u64::MAX)),
        agree: Some((u64::MAX, Some(None))),
        refuses: Refuses::Row,
        floor_us: 0,
        full: true,
        want: Want::Gap,
        number: Some(i64::MAX),
        incarnations: Vec::new(),
        digest: Vec::new(),
        data: Vec::new(),
    }
}

#[test]
fn minimum_size_fits_the_longest_header_a_row_and_any_entry() {
    let limits = Tiny::LIMITS;
    let id = "i".repeat(limits.id_bytes);
    let text = "t".repeat(limits.text_bytes);
    let written = Arg::Int(99_999_999_999_999_999);
    let write = Entry::new(Tag(b'w'), &[Arg::Text(&text), Arg::Text(&text), written]).unwrap();
    let row = Arg::Row { node: &id, incarnation: INCARNATION_MAX };
    let cell = Entry::new(Tag(b'p'), &[row, Arg::Int(i64::MAX)]).unwrap();
    let longest = longest(&limits);

    for entry in [write, cell] {
        let mut line: Vec<u8> = Vec::new();
        let mut sink = Growing(&mut line);
        let mut out = Out::new(&mut sink);
        let min = size::min_bytes(&limits) + size::control(&limits);
        let head = std::format!("{{\"src\": \"{id}\", \"dest\": \"");
        let size_limit = SizeLimit::<Json>::new(min, &limits, WITH_RELAY_FIELDS);
        let mut writer = Writer::new(&mut out, size_limit, head.as_bytes(), &id, Kind::Replicate);
        for name in ["p_counters", "n_counters"] {
            let end = writer.end_of_vectors();
            writer.vector(name, end).end();
        }

        writer.header(&longest.header(), longest.relay());
        let mut list = writer.digest();
        assert!(list.row(Name::full(&id, INCARNATION_MAX), 1 << 62), "a row should fit");
        list.end();
        let mut data = writer.data();
        data.begin(Name::full(&id, INCARNATION_MAX), 1 << 62);
        assert!(data.entry(0, &entry), "the entry should fit: {entry:?}");
        assert!(data.end());

        writer.finish(&longest.header());
        let len = out.finish().unwrap();

        assert!(len <= min, "{len} > {min}");
        assert!(Message::new().decode(line.trim_ascii_end()).is_ok());
    }
}

#[test]
fn oversized_entry_is_sent_alone() {
    let limits = Tiny::LIMITS;
    let text = "t".repeat(limits.text_bytes);
    let long = Entry::bare(Arg::Text(&text));
    for (first, another_fits) in [(&long, false), (&Entry::bare(Arg::Int(1)), true)] {
        let mut line: Vec<u8> = Vec::new();
        let mut sink = Growing(&mut line);
        let mut out = Out::new(&mut sink);
        let size_limit = SizeLimit::<Json>::new(1 << 10, &limits, WITHOUT_RELAY_FIELDS);
        let mut writer = Writer::new(&mut out, size_limit, b"", "n1", Kind::Gossip);

        let mut data = writer.data();
        data.bound(text.len() + 8);
        data.begin(Name::full("n2", 0), 0);
        assert!(data.entry(0, first));
        assert_eq!(data.entry(0, &Entry::bare(Arg::Int(2))), another_fits);
        assert!(!data.entry(0, &long) && data.end());

        writer.finish(&Header::default());
    }
}

#[test]
fn member_list_is_omitted_if_too_long_but_all_always_fits() {
    let mut owned = longest(&Tiny::LIMITS);
    owned.agree = Some((7, Some(Some(std::vec![5; 64]))));
    let all = owned.header_len(usize::MAX);
    let fits = all - ", \"refuses\": 2".len();
    for (until, listed) in [(fits, true), (fits - 2, false)] {
        assert_eq!(owned.header_len(until) == all, listed, "{until}");
    }

    owned.agree = Some((7, Some(None)));
    assert_eq!(owned.header_len(0), owned.header_len(usize::MAX));
}

#[test]
fn the_watermark_is_omitted_if_it_does_not_fit() {
    let mut owned = longest(&Tiny::LIMITS);
    let min = owned.header_len(usize::MAX);
    owned.floor_us = u64::MAX;

    let all = min + size::FLOOR_FIELD;
    for (until, expected) in [(all, all), (all - 1, min)] {
        assert_eq!(owned.header_len(until), expected, "{until}");
    }
}

#[test]
fn truncation_sizes_are_stable() {
    let limits = Limits { id_bytes: 10, text_bytes: 100, ..Tiny::LIMITS };
    assert_eq!((size::REST, size::TAIL, size::LATE, size::CHUNK, size::SKIP), (216, 56, 48, 16, 24));
    assert_eq!((size::EMPTY_OLD, size::FRAMING_INCARNATION, size::FRAMING_ROW), (16, 8, 4));

    let row = size::digest_row(&limits);
    let entry = size::largest_entry(&limits);
    assert_eq!((row, entry), (53, 10 + 16 + 3 + 36 + 232));
    assert_eq!(size::min_bytes(&limits), 297 + 16 + 20 + row + entry);
    assert_eq!(size::control(&limits), 145 + 16 + 10);
}

#[test]
fn a_missing_incarnation_is_foreign_and_a_bad_one_unreadable() {
    for (inc, readable) in [("0", true), ("9007199254740991", true), ("9007199254740992", false), ("-1", false)] {
        let line = std::format!("{{\"body\":{{\"type\":\"gossip\",\"inc\":{inc},\"value\":1}}}}");
        let mut message = Message::new();
        message.decode(line.as_bytes()).unwrap();
        let inbound = Inbound::decode(Kind::Gossip, &message);
        assert_eq!(matches!(inbound, Inbound::Ours(_)), readable, "{inc}");
        assert_eq!(matches!(inbound, Inbound::Unreadable), !readable, "{inc}");
    }

    for (body, kind) in [
        (r#""type":"gossip","value":1"#, "value"),
        (r#""type":"gossip","value":null"#, "nothing"),
        (r#""type":"replicate","p_counters":{"a":1},"n_counters":{}"#, "vectors"),
        (r#""type":"replicate","p_counters":{"a":-1},"n_counters":{}"#, "unreadable"),
        (r#""type":"replicate","p_counters":{}"#, "unreadable"),
    ] {
        let line = std::format!("{{\"body\":{{{body}}}}}");
        let mut message = Message::new();
        message.decode(line.as_bytes()).unwrap();
        let Inbound::Foreign(foreign) = Inbound::decode(message.kind.unwrap(), &message) else { panic!("{body}") };
        let found = match foreign {
            Foreign::Value(_) => "value",
            Foreign::Vectors(..) => "vectors",
            Foreign::Nothing => "nothing",
            Foreign::Unreadable => "unreadable",
        };
        assert_eq!(found, kind, "{body}");
    }
}

#[test]
fn digest_search_restarts_only_if_allowed() {
    let line = br#"{"src":"a","dest":"b","body":{"type":"gossip","inc":1,"digest":{"a@1":1,"b@1":2,"c@1":3,"d@1":4}}}"#;
    let mut message = Message::new();
    message.decode(line).unwrap();
    let received = decode(&message);

    let mut search = received.lists.search();
    let names = ["a@1", "c@1", "d@1"].map(|name| RowName::Text(Str::literal(name)));
    assert_eq!(names.map(|name| search.find(name, || panic!("the search should not restart"))), [1, 3, 4]);

    // A name before the current position is found only after a restart. A missing name has the frontier 0.
    let mut find = |name, again| search.find(RowName::Text(Str::literal(name)), || again);
    assert_eq!((find("b@1", false), find("b@1", true)), (0, 2));
    assert_eq!((find("e@1", true), find("a@1", true)), (0, 1));
}

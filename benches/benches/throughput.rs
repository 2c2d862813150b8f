//! The cost of one line: decoding, handling, encoding, and two data structures on that path.
//!
//! ```text
//! cargo bench throughput            all groups, about a minute after the build
//! cargo bench throughput/decode     one group
//! ```
//!
//! Alternative implementations run in the same group for comparison. The benchmark first verifies that all decoders
//! return the same results.

use std::assert_matches;
use std::collections::HashSet;
use std::fmt;
use std::hint::black_box;
use std::marker::PhantomData;
use std::time::Duration;

use criterion::measurement::WallTime;
use criterion::{BatchSize, BenchmarkGroup, Criterion, Throughput, criterion_group, criterion_main};
use rand_core::SeedableRng;
use rand_xorshift::XorShiftRng;
use rumormill_benches::{GOSSIP_VALUES, KEYS, Kind, init};
use rumormill_core::causality::{Arg, Causality, Dot, Entry, RowId};
use rumormill_core::gossip::Fanout;
use rumormill_core::replicated::{BroadcastSet, Replicated};
use rumormill_core::storage::{Heap, Limits, Storage};
use rumormill_core::wire::gossip::RowName;
use rumormill_core::wire::{Item, Key, Message, Parser, Scratch, Token};
use rumormill_core::{Config, Node, NodeIndex, Now, Options, Transmit, Value};
use serde::de::{Deserialize, Deserializer, Error, SeqAccess, Visitor};
use serde::{Deserialize as DeriveDeserialize, Serialize};

/// The number of lines that a benchmark cycles through.
const LINES: usize = 512;
/// The number of values in a reply to `read`.
const LISTED: usize = 1_000;
/// The cluster size, as in the Gossip Glomers challenges.
const NODES: usize = 25;

criterion_group! {
    name = throughput;
    config = Criterion::default()
        .sample_size(20)
        .warm_up_time(Duration::from_millis(300))
        .measurement_time(Duration::from_millis(700));
    targets = decode, handle, encode, seen_set, fanout
}
criterion_main!(throughput);

/// Measures decoding a line and reading every field.
fn decode(c: &mut Criterion) {
    for kind in Kind::ALL {
        let lines = kind.lines(LINES);
        for line in &lines {
            let expected = with_our_parser(&mut |line, message| message.decode(line).is_ok(), line);
            let mut parser = Parser::default();
            // The second pass uses the layout that the first one has learned.
            for _ in 0..2 {
                let predicted = with_our_parser(&mut |line, message| parser.decode(line, message).is_ok(), line);
                assert_eq!(predicted, expected);
            }
            assert_eq!(with_serde_json(line), expected);
            assert_eq!(with_serde_json_core(line), expected);
        }

        let mut group = c.benchmark_group(format!("throughput/decode/{}", kind.name()));
        group.throughput(Throughput::Bytes(lines[0].len() as u64));
        let mut parser = Parser::default();
        bench_lines(&mut group, "predicted", &lines, |line| {
            with_our_parser(&mut |line, message| parser.decode(line, message).is_ok(), line)
        });
        bench_lines(&mut group, "general", &lines, |line| {
            with_our_parser(&mut |line, message| message.decode(line).is_ok(), line)
        });
        bench_lines(&mut group, "serde_json", &lines, with_serde_json);
        bench_lines(&mut group, "serde-json-core", &lines, with_serde_json_core);
        group.finish();
    }
}

fn bench_lines<T>(
    group: &mut BenchmarkGroup<'_, WallTime>,
    name: &str,
    lines: &[Vec<u8>],
    mut decode: impl FnMut(&[u8]) -> T,
) {
    let mut turn = lines.iter().cycle();
    group.bench_function(name, |b| {
        b.iter(|| turn.next().map(|line| decode(black_box(line))));
    });
}

/// The result of reading a line: the lengths of its strings, and the sum of its numbers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Summary {
    strings: usize,
    numbers: i64,
}

impl Summary {
    fn add_string(&mut self, length: usize) {
        self.strings += length;
    }

    fn add_number(&mut self, number: i64) {
        self.numbers += number;
    }
}

#[inline]
fn with_our_parser<'a>(decode: &mut impl FnMut(&'a [u8], &mut Message<'a>) -> bool, line: &'a [u8]) -> Option<Summary> {
    let mut message = Message::new();
    if !decode(line, &mut message) {
        return None;
    }

    let mut summary = Summary::default();
    for string in [message.src, message.dest, message.type_name].into_iter().flatten() {
        summary.add_string(string.raw().len());
    }
    summary.add_number(message.msg_id.unwrap_or_default());
    for key in [Key::Message, Key::Delta, Key::Key, Key::Value, Key::Incarnation] {
        match message.get(key) {
            Some(Token::Int(int)) => summary.add_number(int),
            Some(Token::Text(text)) => summary.add_string(text.raw().len()),
            _ => {}
        }
    }

    if let Some(mut chunks) = message.chunks() {
        let mut scratch = Scratch::default();
        while let Some(chunk) = chunks.chunk() {
            if let RowName::Text(name) = chunk.row {
                summary.add_string(name.raw().len());
            }
            summary.add_number(chunk.from.cast_signed());
            while let Some(item) = chunks.item() {
                match item {
                    Item::Int(int) => summary.add_number(int),
                    Item::Entry(raw) => {
                        if let Some([Arg::Int(int)]) = raw.resolve(&mut scratch).as_ref().map(Entry::args) {
                            summary.add_number(*int);
                        }
                    }
                    Item::Skip(_) => {}
                }
            }
        }
    }
    Some(summary)
}

/// Every field of every request, borrowed. One flat struct decodes in one pass.
#[derive(DeriveDeserialize)]
#[serde(bound(deserialize = "Values: Default + Extend<i64>, 'de: 'a"))]
struct Request<'a, Values> {
    src: &'a str,
    dest: &'a str,
    body: Body<'a, Values>,
}

#[derive(DeriveDeserialize)]
#[serde(bound(deserialize = "Values: Default + Extend<i64>, 'de: 'a"))]
struct Body<'a, Values> {
    #[serde(rename = "type")]
    kind: &'a str,
    msg_id: i64,
    message: Option<i64>,
    delta: Option<i64>,
    key: Option<&'a str>,
    value: Option<i64>,
    inc: Option<i64>,
    data: Option<[Chunk<'a, Values>; 1]>,
}

/// `["row", from, value, …]`
struct Chunk<'a, Values> {
    row: &'a str,
    from: i64,
    values: Values,
}

impl<'de: 'a, 'a, Values: Default + Extend<i64>> Deserialize<'de> for Chunk<'a, Values> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        struct Items<'a, Values>(PhantomData<(&'a (), Values)>);

        impl<'de: 'a, 'a, Values: Default + Extend<i64>> Visitor<'de> for Items<'a, Values> {
            type Value = Chunk<'a, Values>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a chunk")
            }

            fn visit_seq<S: SeqAccess<'de>>(self, mut seq: S) -> Result<Self::Value, S::Error> {
                let missing = || S::Error::custom("too short");
                let row = seq.next_element()?.ok_or_else(missing)?;
                let from = seq.next_element()?.ok_or_else(missing)?;
                let mut values = Values::default();
                while let Some(value) = seq.next_element()? {
                    values.extend([value]);
                }
                Ok(Chunk { row, from, values })
            }
        }

        from.deserialize_seq(Items(PhantomData))
    }
}

fn summary<Values>(request: &Request<'_, Values>) -> Summary
where
    for<'v> &'v Values: IntoIterator<Item = &'v i64>,
{
    let Request { src, dest, body } = request;
    let mut summary = Summary::default();
    for string in [Some(*src), Some(*dest), Some(body.kind), body.key].into_iter().flatten() {
        summary.add_string(string.len());
    }
    summary.add_number(body.msg_id);
    for number in [body.message, body.delta, body.value, body.inc].into_iter().flatten() {
        summary.add_number(number);
    }

    if let Some([chunk]) = &body.data {
        summary.add_string(chunk.row.len());
        summary.add_number(chunk.from);
        for value in &chunk.values {
            summary.add_number(*value);
        }
    }
    summary
}

fn with_serde_json(line: &[u8]) -> Option<Summary> {
    // Validating the UTF-8 of the whole line once is cheaper than validating each string in `from_slice`.
    let line = str::from_utf8(line).ok()?;
    serde_json::from_str::<Request<'_, Vec<i64>>>(line).ok().map(|request| summary(&request))
}

fn with_serde_json_core(line: &[u8]) -> Option<Summary> {
    type Values = heapless::Vec<i64, GOSSIP_VALUES>;
    serde_json_core::from_slice::<Request<'_, Values>>(line).ok().map(|(request, _)| summary(&request))
}

/// A node in a cluster of [`NODES`]. Time is frozen, so no timer fires during a measurement.
struct Bench {
    node: Node<Heap>,
    output: Vec<u8>,
}

const NOW: Now = Now { wall_us: Some(1_700_000_000_000_000), ..Now::monotonic_ms(1_000) };
/// A time at which the next round of gossip is due.
const LATER: Now = Now { wall_us: Some(1_700_000_000_500_000), ..Now::monotonic_ms(1_500) };

impl Bench {
    fn new() -> Self {
        let limits = Limits { values: 1 << 17, dense_values: 1 << 20, keys: 1 << 10, ..Heap::LIMITS };
        let mut options = Options::new(Config { seed: 1, ..Config::default() });
        options.limits = Some(limits);
        let node = Node::with_options(options);
        let mut bench = Self { node: node.expect("the limits are valid"), output: Vec::with_capacity(64 << 10) };
        bench.handle_line(&init(NODES));
        bench
    }

    /// A node that has handled these lines.
    fn after(lines: &[Vec<u8>]) -> Self {
        let mut bench = Self::new();
        bench.handle_lines(lines);
        bench
    }

    /// Passes a line to the node and polls all its messages. Returns their total size in bytes.
    #[inline]
    fn handle_line(&mut self, line: &[u8]) -> usize {
        let accepted = self.node.handle_line(NOW, line);
        assert!(accepted.is_ok());
        self.poll_all(NOW)
    }

    #[inline]
    fn poll_all(&mut self, now: Now) -> usize {
        self.output.clear();
        while let Ok(Some(_)) = self.node.poll_transmit(now, &mut self.output) {}
        self.output.len()
    }

    fn handle_lines(&mut self, lines: &[Vec<u8>]) {
        for line in lines {
            black_box(self.handle_line(black_box(line)));
        }
    }
}

/// Measures handling a line and polling all resulting messages.
fn handle(c: &mut Criterion) {
    let mut group = c.benchmark_group("throughput/node");
    let broadcasts = Kind::Broadcast.lines(LISTED);
    let adds = Kind::Add.lines(LINES);
    let writes = Kind::Write.lines(LINES);

    group.throughput(Throughput::Elements(broadcasts.len() as u64));
    group.bench_function("broadcast, 1,000 new values", |b| {
        b.iter_batched(Bench::new, |mut bench| bench.handle_lines(&broadcasts), BatchSize::LargeInput);
    });

    let gossip = Kind::Gossip.lines(LINES);
    group.throughput(Throughput::Elements(gossip.len() as u64));
    group.bench_function("gossip_100, 512 lines of new values", |b| {
        b.iter_batched(Bench::new, |mut bench| bench.handle_lines(&gossip), BatchSize::LargeInput);
    });

    group.throughput(Throughput::Elements(1));
    let mut steady = |name: &str, before: &[Vec<u8>], lines: &[Vec<u8>]| {
        let mut bench = Bench::after(before);
        let mut turn = lines.iter().cycle();
        group.bench_function(name, |b| {
            b.iter(|| turn.next().map(|line| bench.handle_line(black_box(line))));
        });
        let errors = bench.node.stats().errors_sent;
        assert_eq!(errors, 0, "{name}");
    };
    steady("broadcast, known value", &broadcasts, &broadcasts);
    steady("read, 1,000 values", &broadcasts, &Kind::Read.lines(LINES));
    steady("add", &[], &adds);
    steady("write", &writes, &writes);
    steady("kv_read", &writes, &Kind::KvRead.lines(LINES));
    steady("gossip_100, known values", &gossip, &gossip);
    group.finish();
    const { assert!(KEYS <= LINES, "KEYS must not exceed LINES, or reads would hit unwritten keys") };
}

#[derive(Serialize)]
struct Reply<'a> {
    src: &'a str,
    dest: &'a str,
    body: ReplyBody<'a>,
}

#[derive(Serialize)]
struct ReplyBody<'a> {
    #[serde(rename = "type")]
    kind: &'a str,
    messages: &'a [i64],
    in_reply_to: i64,
    msg_id: u64,
}

/// Measures encoding a pending message.
fn encode(c: &mut Criterion) {
    let broadcasts = Kind::Broadcast.lines(LISTED);
    let mut group = c.benchmark_group("throughput/encode");
    let waiting_reply = || {
        let mut bench = Bench::after(&broadcasts);
        assert!(bench.node.handle_line(NOW, &Kind::Read.line(0)).is_ok());
        bench
    };
    let waiting_gossip = || {
        let mut bench = Bench::new();
        // The first value is pushed immediately. Later ones wait for the round.
        bench.handle_lines(&broadcasts[..=GOSSIP_VALUES]);
        bench.node.handle_timeout(LATER);
        bench
    };

    let mut bench = waiting_reply();
    group.throughput(Throughput::Bytes(bench.poll_all(NOW) as u64));
    group.bench_function("read_ok, 1,000 values", |b| {
        b.iter_batched_ref(waiting_reply, |bench| bench.poll_all(NOW), BatchSize::LargeInput);
    });

    let messages: Vec<i64> = (100..).take(LISTED).collect();
    let mut output = Vec::with_capacity(bench.output.len());
    group.bench_function("read_ok, 1,000 values, serde_json", |b| {
        b.iter(|| {
            output.clear();
            let body = ReplyBody { kind: "read_ok", messages: black_box(&messages), in_reply_to: 1, msg_id: 2 };
            serde_json::to_writer(&mut output, &Reply { src: "n1", dest: "c1", body }).map(|()| output.len())
        });
    });

    let poll_one = |bench: &mut Bench| {
        bench.output.clear();
        bench.node.poll_transmit(LATER, &mut bench.output)
    };
    let mut bench = waiting_gossip();
    assert_matches!(poll_one(&mut bench), Ok(Some(Transmit::Gossip(_))));
    group.throughput(Throughput::Bytes(bench.output.len() as u64));
    group.bench_function("gossip_100", |b| b.iter_batched_ref(waiting_gossip, poll_one, BatchSize::LargeInput));
    group.finish();
}

/// Measures membership in the broadcast set. Both sets also keep the arrival order, and ours keeps dots as well.
fn seen_set(c: &mut Criterion) {
    const VALUES: i64 = 10_000;
    let limits = Limits { values: 1 << 14, dense_values: 1 << 16, rows: 1_024, ..Heap::LIMITS };
    let dense: Vec<i64> = (0..VALUES).collect();
    let sparse: Vec<i64> =
        (0..VALUES).map(|value| value.wrapping_mul(0x9e37_79b9_7f4a_7c15_u64.cast_signed())).collect();

    let mut causality = Causality::<Heap>::new(&limits, 0);
    let ours = || BroadcastSet::<Heap>::new(&limits);
    let mut fill = |set: &mut BroadcastSet<Heap>, values: &[i64]| {
        for (value, seq) in values.iter().zip(1..) {
            let merged = set.merge(&mut causality, Dot { row: RowId(0), seq }, &Entry::bare(Arg::Int(*value)));
            assert!(merged.is_ok());
        }
    };

    let standard = || (HashSet::with_capacity(limits.values), Vec::with_capacity(limits.values));
    let fill_standard = |(seen, log): &mut (HashSet<i64>, Vec<i64>), values: &[i64]| {
        for value in values {
            if seen.insert(*value) {
                log.push(*value);
            }
        }
    };

    let mut group = c.benchmark_group("throughput/seen_set");
    group.throughput(Throughput::Elements(VALUES.cast_unsigned()));
    for (name, values) in [("dense", &dense), ("sparse", &sparse)] {
        group.bench_function(format!("insert, {name}, ours"), |b| {
            b.iter_batched_ref(ours, |set| fill(set, black_box(values)), BatchSize::LargeInput);
        });
        group.bench_function(format!("insert, {name}, HashSet and Vec"), |b| {
            b.iter_batched_ref(standard, |set| fill_standard(set, black_box(values)), BatchSize::LargeInput);
        });

        // Half of the values that are looked up are in the set.
        let known: Vec<i64> = values.iter().step_by(2).copied().collect();
        let mut set = ours();
        fill(&mut set, &known);
        group.bench_function(format!("lookup, {name}, ours"), |b| {
            b.iter(|| black_box(values).iter().filter(|value| set.contains(Value::Int(**value))).count());
        });

        let mut set = standard();
        fill_standard(&mut set, &known);
        let (seen, _) = set;
        group.bench_function(format!("lookup, {name}, HashSet and Vec"), |b| {
            b.iter(|| black_box(values).iter().filter(|value| seen.contains(value)).count());
        });
    }
    group.finish();
}

/// Measures drawing random peers without replacement.
fn fanout(c: &mut Criterion) {
    let mut group = c.benchmark_group("throughput/fanout");
    for peers in [25, 10_000] {
        for fanout in [2, 5] {
            let mut sampler = Fanout::<Heap>::uninit(peers + 1);
            sampler.init(peers + 1, NodeIndex(0));
            let mut rng = XorShiftRng::seed_from_u64(1);
            group.throughput(Throughput::Elements(fanout));
            group.bench_function(format!("{fanout} of {peers}"), |b| {
                b.iter(|| {
                    let mut draw = Default::default();
                    for _ in 0..fanout {
                        black_box(sampler.draw(&mut draw, peers, &mut rng));
                    }
                });
            });
        }
    }
    group.finish();
}

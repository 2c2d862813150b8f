//! Encodes and decodes a gossip message with 25 frontiers and 50 values in JSON, in the compact form and in `postcard`.
//!
//! ```text
//! cargo bench forms
//! ```
//!
//! The benchmark first verifies that all three encodings carry the same data. The `postcard` encoding has no header and
//! identifies rows by number, so a real reader would also have to map the numbers to names.

use std::hint::black_box;
use std::time::Duration;

use criterion::{Criterion, criterion_group, criterion_main};
use rumormill_core::causality::{Arg, Entry, Sum};
use rumormill_core::storage::{Heap, Storage as _};
use rumormill_core::wire::gossip::{
    Compact, Form, Header, Inbound, Json, Lists, Name, ReadChunks as _, Received, SizeLimit, Writer,
};
use rumormill_core::wire::{Item, Kind, Message, Out, Parser};
use serde::{Deserialize, Serialize};

const ROWS: u32 = 25;
const VALUES: i64 = 50;

criterion_group! {
    name = forms;
    config = Criterion::default()
        .sample_size(20)
        .warm_up_time(Duration::from_millis(300))
        .measurement_time(Duration::from_millis(700));
    targets = encode, decode
}
criterion_main!(forms);

/// The message as plain data, for `postcard`.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Plain {
    sum: [u64; 2],
    view: u64,
    /// Each row with its frontier.
    digest: Vec<(u32, u64)>,
    data: Vec<Chunk>,
    msg_id: u64,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Chunk {
    row: u32,
    from: u64,
    values: Vec<i64>,
}

impl Plain {
    fn new() -> Self {
        let digest = (0..ROWS).map(|row| (row, 100 + u64::from(row))).collect();
        Self {
            sum: [1 << 60, 3 << 60],
            view: 5 << 60,
            digest,
            data: vec![Chunk { row: 3, from: 53, values: (1_000..1_000 + VALUES).collect() }],
            msg_id: 7,
        }
    }
}

fn write<F: Form>(plain: &Plain, ids: &[String], message: &mut Vec<u8>) {
    message.clear();
    let mut out = Out::new(message);
    let mut writer = Writer::new(
        &mut out,
        SizeLimit::<F>::new(1 << 16, &Heap::LIMITS, false),
        br#"{"src": "n3", "dest": ""#,
        "n4",
        Kind::Gossip,
    );

    let sum = Some(Sum { vector: plain.sum[0], state: plain.sum[1] });
    let view = Some(plain.view);
    let header = Header { ranked: !F::IS_LINE, incarnation: 7, sum, view, number: Some(7), ..Header::default() };
    writer.header(&header, None);

    let name = |row: u32| Name {
        node: &ids[row as usize],
        epoch: 7,
        rank: (!F::IS_LINE).then_some((row, true)),
        is_own: false,
    };
    writer.incarnations().end();
    let mut list = writer.digest();
    for (row, frontier) in &plain.digest {
        assert!(list.row(name(*row), *frontier));
    }
    list.end();

    let mut data = writer.data();
    for Chunk { row, from, values } in &plain.data {
        data.begin(name(*row), *from);
        for value in values {
            assert!(data.entry(0, &Entry::bare(Arg::Int(*value))));
        }
        data.end();
    }

    writer.finish(&header);
    out.finish().expect("a Vec is never full");
}

/// Returns the sum of all decoded numbers.
fn read<'a, L: Lists<'a>>(received: &Received<'a, L>) -> u64 {
    let mut sum = received.lists.digest().map(|(_, frontier)| frontier).sum();
    if let Some(mut data) = received.lists.data() {
        while let Some((_, from)) = data.chunk() {
            sum += from;
            while let Some(item) = data.item() {
                if let Item::Int(int) = item {
                    sum += int as u64;
                }
            }
        }
    }
    sum
}

fn read_compact(message: &[u8]) -> u64 {
    Compact::decode(message).map_or(0, |(_, received)| read(&received))
}

fn read_line<'l>(line: &'l [u8], parser: &mut Parser, message: &mut Message<'l>) -> u64 {
    parser.decode(line, message).expect("the benchmark encoded this message");
    match Inbound::decode(Kind::Gossip, message) {
        Inbound::Ours(received) => read(&received),
        Inbound::Foreign(_) | Inbound::Unreadable => 0,
    }
}

fn read_postcard(bytes: &[u8]) -> u64 {
    let plain: Plain = postcard::from_bytes(bytes).expect("the benchmark encoded this message");
    let data: u64 = plain.data.iter().map(|chunk| chunk.from + chunk.values.iter().sum::<i64>() as u64).sum();
    plain.digest.iter().map(|(_, frontier)| frontier).sum::<u64>() + data
}

fn ids() -> Vec<String> {
    (0..ROWS).map(|row| format!("n{row}")).collect()
}

fn encode(c: &mut Criterion) {
    let plain = Plain::new();
    let ids = ids();

    let mut group = c.benchmark_group("forms/encode");
    let mut message = Vec::with_capacity(1 << 12);
    group.bench_function("compact", |b| b.iter(|| write::<Compact>(black_box(&plain), &ids, &mut message)));
    group.bench_function("JSON", |b| b.iter(|| write::<Json>(black_box(&plain), &ids, &mut message)));
    let mut buffer = [0; 4_096];
    group.bench_function("postcard", |b| {
        b.iter(|| postcard::to_slice(black_box(&plain), &mut buffer).expect("the buffer is large enough").len());
    });
}

fn decode(c: &mut Criterion) {
    let plain = Plain::new();
    let ids = ids();
    let mut compact = Vec::new();
    let mut line = Vec::new();
    write::<Compact>(&plain, &ids, &mut compact);
    write::<Json>(&plain, &ids, &mut line);
    let line = line.trim_ascii_end();
    let postcard = postcard::to_stdvec(&plain).expect("plain data always serializes");

    let mut parser = Parser::default();
    let expected = read_postcard(&postcard);
    assert_eq!(read_compact(&compact), expected);
    assert_eq!(read_line(line, &mut parser, &mut Message::new()), expected);
    println!("bytes: compact {}, JSON {}, postcard {}", compact.len(), line.len() + 1, postcard.len());

    let mut group = c.benchmark_group("forms/decode");
    group.bench_function("compact", |b| b.iter(|| read_compact(black_box(&compact))));
    group.bench_function("JSON", |b| {
        b.iter(|| read_line(black_box(line), &mut parser, &mut Message::new()));
    });
    group.bench_function("postcard", |b| b.iter(|| read_postcard(black_box(&postcard))));
}

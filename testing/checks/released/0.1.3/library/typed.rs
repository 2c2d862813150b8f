//! What 0.1.3 added to `rumormill_core::typed`.

use std::borrow::Cow;
use std::fmt::{Debug, Display};

use rumormill_core::typed::{Bytes, Decimal, Kind, Ranking, TypeError};

use crate::nodes::{key, pair, read, write};

const BINARY: &[u8] = b"\x00\xff\xfe\r\n";

fn decimal(text: &str) -> Decimal {
    Decimal::parse(text.as_bytes()).unwrap()
}

fn ascii(bytes: Cow<'_, [u8]>) -> String {
    bytes.escape_ascii().to_string()
}

fn show<T: Display>(what: &str, result: Result<T, TypeError>) {
    match result {
        Ok(value) => println!("{what}: {value}"),
        Err(TypeError::NotANumber) => println!("{what}: not a number"),
        Err(TypeError::OutOfRange) => println!("{what}: out of range"),
        Err(error) => println!("{what}: {error:?}"),
    }
}

pub fn decimals() {
    fn plain<T: Copy + Debug + Display + Send + Sync>() {}
    plain::<Decimal>();
    for text in ["0", "-1.50", "2.5e3", "0.123456789012345678", "one", ""] {
        show(&format!("{text:?}"), Decimal::parse(text.as_bytes()));
    }
    write(&mut pair(|_| ()), 0, |tx| {
        for delta in ["0.1", "0.2", "-1", "2e21"] {
            show::<Decimal>(&format!("plus {delta}"), tx.increment_decimal(&key("price"), decimal(delta)));
        }
        show("plus an integer", tx.increment(&key("price"), 1));
        tx.set(&key("word"), b"one", None);
        show("a word", tx.increment_decimal(&key("word"), decimal("1")));
    });
}

pub fn field_counters() {
    write(&mut pair(|_| ()), 0, |tx| {
        let hash = &key("hash");
        tx.set_fields(hash, [(&b"views"[..], &b"40"[..]), (b"name", b"ada")]).unwrap();
        for (field, delta) in [("views", 2), ("new", -1), ("name", 1), ("views", i64::MAX)] {
            show::<i64>(&format!("{field} plus {delta}"), tx.increment_field(hash, field.as_bytes(), delta));
        }
        for field in ["views", "name"] {
            show::<Decimal>(&format!("{field} plus 0.5"), tx.increment_field_decimal(hash, field.as_bytes(), decimal("0.5")));
        }
        show::<usize>("fields", tx.count_members(hash, Kind::Hash));
        show("as a sorted set", tx.count_members(hash, Kind::SortedSet));
    });
}

pub fn sorted_sets() {
    let (nodes, board) = (&mut pair(|_| ()), &key("board"));
    write(nodes, 0, |tx| {
        show::<usize>("new", tx.set_scores(board, [(&b"bob"[..], 2.0), (b"ada", 2.0), (b"old", 1.0), (BINARY, f64::INFINITY)]));
        show::<f64>("incremented", tx.increment_score(board, b"eve", -0.5));
        show("infinity minus infinity", tx.increment_score(board, BINARY, f64::NEG_INFINITY));
        show("removed", tx.remove(board, Kind::SortedSet, [&b"old"[..]]));
        println!("copied: {} {}", tx.copy(board, &key("copy")), tx.copy(&key("missing"), board));
        let names: Vec<String> = (0..1_000).map(|number| format!("m{number}")).collect();
        show("many", tx.set_scores(&key("many"), names.iter().zip(0..).map(|(name, number)| (name.as_bytes(), f64::from(number % 10)))));
    });
    nodes.run_for_ms(5_000);
    write(nodes, 1, |tx| {
        for name in ["board", "many", "missing"] {
            let ranking: Ranking<'_> = tx.ranking(&key(name), Kind::SortedSet).unwrap();
            let _: &dyn Debug = &ranking;
            let counts: [usize; 3] = [ranking.len(), ranking.rank(2.0, b"bob"), ranking.count_up_to(2.0)];
            print!("{name}: empty {}, {counts:?}", ranking.is_empty());
            ranking.for_each(0..ranking.len().min(4), |name: &[u8], score: f64| print!(" {}={score}", name.escape_ascii()));
            println!();
        }
    });
    read(nodes, 1, "copy", |found| {
        let mut scores: Vec<(String, f64)> = found.scores().into_iter().map(|(name, score)| (ascii(name.to_bytes()), score)).collect();
        scores.sort_by(|left, right| left.0.cmp(&right.0));
        println!("{:?} {scores:?} {:?} {:?}", found.kind(), found.score(b"eve"), found.score(b"old"));
    });
}

pub fn bytes_and_scans() {
    let nodes = &mut pair(|_| ());
    write(nodes, 0, |tx| {
        tx.set(&key("string"), BINARY, None);
        let names: Vec<String> = (0..1_000).map(|number| number.to_string()).collect();
        tx.set_fields(&key("hash"), names.iter().map(|name| (name.as_bytes(), BINARY))).unwrap();
    });
    nodes.run_for_ms(5_000);
    for name in ["string", "hash"] {
        println!("{name}: {:?}", read(nodes, 1, name, |found| (found.string_bytes().map(ascii), found.string_len())));
    }
    println!("field: {:?}", read(nodes, 1, "hash", |found| (found.field_bytes(b"7").map(ascii), found.contains(b"7"), found.contains(b"x"))));
    let mut all: Vec<[String; 2]> = read(nodes, 1, "hash", |found| found.fields_bytes().into_iter().map(|field| field.map(ascii)).collect()).unwrap();
    let (mut scanned, mut cursor) = (Vec::new(), 0_u64);
    // The pages alternate between the nodes and between the methods.
    for page in 0..1_000 {
        read(nodes, page % 2, "hash", |found| {
            if page % 2 == 0 {
                let fields: Vec<(Bytes<'_>, Bytes<'_>)>;
                (fields, cursor) = found.scan(cursor, 100);
                scanned.extend(fields.into_iter().map(|(name, value)| [name.to_bytes(), value.to_bytes()].map(ascii)));
            } else {
                let fields: Vec<[Cow<'_, [u8]>; 2]>;
                (fields, cursor) = found.scan_bytes(cursor, 100);
                scanned.extend(fields.into_iter().map(|field| field.map(ascii)));
            }
        });
        if cursor == 0 {
            break;
        }
    }
    all.sort();
    scanned.sort();
    println!("{} fields, each scanned once: {}", all.len(), all == scanned);
}

pub fn concurrent() {
    let nodes = &mut pair(|_| ());
    nodes.partition(&[0]);
    for at in [0, 1, 0] {
        write(nodes, at, |tx| {
            tx.increment_decimal(&key("price"), decimal("0.1")).unwrap();
            tx.increment_field(&key("hash"), b"views", 14).unwrap();
            tx.increment_score(&key("board"), b"ada", 0.25).unwrap();
        });
    }
    nodes.heal();
    nodes.run_for_ms(60_000);
    for at in 0..2 {
        let price = read(nodes, at, "price", |found| found.string_bytes().map(ascii)).flatten();
        let views = read(nodes, at, "hash", |found| found.field_bytes(b"views").map(ascii)).flatten();
        println!("n{at}: {price:?} {views:?} {:?}", read(nodes, at, "board", |found| found.score(b"ada")).flatten());
    }
}

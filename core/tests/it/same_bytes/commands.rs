//! Reads and writes of typed keys. Each returns everything that it has learned, as a string for the hash.

use std::fmt::Write as _;
use std::ops::Range;

use rumormill_core::storage::Heap;
use rumormill_core::typed::{Decimal, Key, Kind, Transaction, View};

use crate::support::Rng;

const NAMES: [&[u8]; 4] = [b"a", b"b", b"7", b"\xff\x00"];
const VALUES: [&[u8]; 8] =
    [b"", b"12", b"-3", b"1.5", b"text \"quoted\"", b"\xfe\x01binary", &[b'x'; 70], &[0x80; 300]];
const TTLS_MS: [Option<u64>; 8] = [None, None, None, Some(0), Some(150), Some(900), Some(5_000), Some(3_600_000)];

/// The commands of a family normally go to the keys that are named after it.
#[derive(Clone, Copy)]
enum Family {
    String,
    Counter,
    Hash,
    Set,
    SortedSet,
    AnyType,
}

const FAMILIES: [(Family, &str); 5] = [
    (Family::String, "string"),
    (Family::Counter, "counter"),
    (Family::Hash, "hash"),
    (Family::Set, "set"),
    (Family::SortedSet, "sorted"),
];

pub(super) struct Command {
    family: Family,
    /// Selects a command of the family; below 8.
    choice: u64,
    key: Key<'static>,
    other_key: Key<'static>,
    name: &'static [u8],
    value: &'static [u8],
    number: i64,
    ttl_ms: Option<u64>,
}

fn random_key(rng: &mut Rng, prefix: &str) -> Key<'static> {
    let (database, suffix) = rng.pick(&[(0, b'0'), (0, b'0'), (0, 0xff), (1, b'0')]);
    Key::new(database, &[prefix.as_bytes(), &[suffix]].concat()).into_owned()
}

impl Command {
    pub(super) fn random(rng: &mut Rng) -> Self {
        let (family, prefix) = rng.pick(&FAMILIES);
        Self {
            family: match rng.below(20) {
                0 => rng.pick(&FAMILIES).0,
                1..6 => Family::AnyType,
                _ => family,
            },
            choice: rng.below(8),
            key: random_key(rng, prefix),
            other_key: random_key(rng, prefix),
            name: rng.pick(&NAMES),
            value: rng.pick(&VALUES),
            number: rng.pick(&[-2, 0, 1, 1, 3, 40, 1 << 40, i64::MAX]),
            ttl_ms: rng.pick(&TTLS_MS),
        }
    }

    /// Runs the command, and reads its key.
    pub(super) fn run(&self, transaction: &mut Transaction<'_, Heap>) -> String {
        transaction.view().prefetch([self.key.clone()], true);
        let reply = self.execute(transaction);

        let view = transaction.view();
        let charges = view.charges_of_fields(&self.key, [(self.name, self.value)].into_iter());
        let totals = (view.len(self.key.database()), view.uncommitted_keys().len(), transaction.needed_space());
        format!("{reply} {} {charges:?} {totals:?}", describe(&view, &self.key))
    }

    fn execute(&self, transaction: &mut Transaction<'_, Heap>) -> String {
        let Self { ref key, ref other_key, name, value, number, .. } = *self;
        let deadline_ms = self.ttl_ms.map(|ttl_ms| transaction.now_ms() + ttl_ms);
        let decimal = Decimal::parse(format!("{number}.25").as_bytes()).unwrap();
        let score = number as f64 / 4.0;
        let fields = [(name, value), (&b"c"[..], &b"5"[..])].into_iter();
        let names = [name, b"c"].into_iter();

        let reply: &dyn std::fmt::Debug = match (self.family, self.choice) {
            (Family::String, 0) | (Family::Counter, 0) => &transaction.set_integer(key, number, deadline_ms),
            (Family::String, _) => &transaction.set(key, value, deadline_ms),
            (Family::Counter, 1..4) if transaction.get(key).is_none() => {
                &transaction.create_counter(key, number, deadline_ms)
            }
            (Family::Counter, 1) => &transaction.increment_decimal(key, decimal).map(|sum| sum.to_string()),
            (Family::Counter, _) => &transaction.increment(key, number),
            (Family::Hash, 0) => &transaction.remove(key, Kind::Hash, names),
            (Family::Hash, 1 | 2) => &transaction.increment_field(key, name, number),
            (Family::Hash, 3) => &transaction.increment_field_decimal(key, name, decimal).map(|sum| sum.to_string()),
            (Family::Hash, 4) => {
                let draft = transaction.write_draft(key, (Kind::Hash, None), fields);
                match draft {
                    Ok(Some(draft)) if number > 0 => transaction.publish_draft(key, draft, deadline_ms),
                    Ok(Some(draft)) if number < 0 => transaction.discard_draft(key, draft),
                    _ => {}
                }
                return format!("{draft:?}");
            }
            (Family::Hash, _) => &transaction.set_fields(key, fields),
            (Family::Set, 0 | 1) => &transaction.remove(key, Kind::Set, names),
            (Family::Set, 2) => &rank(transaction, key, Kind::Set),
            (Family::Set, _) => &transaction.add_members(key, names),
            (Family::SortedSet, 0) => &transaction.remove(key, Kind::SortedSet, names),
            (Family::SortedSet, 1) => &rank(transaction, key, Kind::SortedSet),
            (Family::SortedSet, 2 | 3) => &transaction.increment_score(key, name, score),
            (Family::SortedSet, _) => &transaction.set_scores(key, names.zip([score, 0.5])),
            (Family::AnyType, 0) => &transaction.delete(key),
            (Family::AnyType, 1) if number <= 0 => &transaction.abort(),
            (Family::AnyType, 1) => &transaction.discard(key),
            (Family::AnyType, 2) => &transaction.rename(key, other_key),
            (Family::AnyType, 3) => &transaction.copy(key, other_key),
            (Family::AnyType, _) => &transaction.set_deadline(key, deadline_ms),
        };
        format!("{reply:?}")
    }
}

/// Reads a key in every way.
pub(super) fn describe(view: &View<'_, Heap>, key: &Key<'_>) -> String {
    let Some(found) = view.get(key) else { return String::new() };
    let times = (found.stamp_us(), found.deadline_ms(), found.remaining_ms());
    let mut text = format!("{:?} {times:?} {:?}", found.kind(), found.charges());
    if let Some(string) = found.string() {
        write!(text, "{string:?} {} {}", found.string_len(), found.is_binary()).unwrap();
        return text;
    }

    write!(text, "{} {} {:?} {:?}", found.len(), found.len_at_most(), found.fields(), found.scores()).unwrap();
    for name in NAMES {
        write!(text, "{} {:?} {:?}", found.contains(name), found.field_bytes(name), found.score(name)).unwrap();
    }
    let (page, cursor) = found.scan(0, 10);
    write!(text, "{page:?} {:?} {}", found.scan_bytes(cursor, 10), found.iter_fields().count()).unwrap();
    text
}

/// Reads a collection through its index.
pub(super) fn rank(transaction: &mut Transaction<'_, Heap>, key: &Key<'_>, kind: Kind) -> String {
    let mut text = format!("{:?}", transaction.count_members(key, kind));
    if let Ok(ranking) = transaction.ranking(key, kind) {
        write!(text, "{} {}", ranking.rank(0.5, b"c"), ranking.count_up_to(3.0)).unwrap();
        ranking.for_each(ranking.len() / 2..ranking.len(), |name, score| write!(text, "{name:?} {score}").unwrap());
    }
    text
}

fn member_names(numbers: Range<u32>) -> Vec<String> {
    numbers.map(|number| format!("member{number}")).collect()
}

pub(super) fn add_range(
    transaction: &mut Transaction<'_, Heap>,
    key: &Key<'_>,
    kind: Kind,
    numbers: Range<u32>,
) -> String {
    let names = member_names(numbers);
    let names = names.iter().map(String::as_bytes);
    let added = match kind {
        Kind::Hash => transaction.set_fields(key, names.zip(VALUES[..6].iter().copied().cycle())),
        Kind::Set => transaction.add_members(key, names),
        _ => transaction.set_scores(key, names.zip((0..7).map(f64::from).cycle())),
    };
    format!("{added:?}")
}

pub(super) fn remove_range(
    transaction: &mut Transaction<'_, Heap>,
    key: &Key<'_>,
    kind: Kind,
    numbers: Range<u32>,
) -> String {
    format!("{:?}", transaction.remove(key, kind, member_names(numbers).iter().map(String::as_bytes)))
}

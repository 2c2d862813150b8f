//! Compares typed keys with a model of their merge rules. The fuzz target `typed` includes this file.
//!
//! Each four bytes of input are a step: a command, a pause, a restart, or the arrival of a concurrent generation in the
//! encoding of version 0.1.2. The store is small, so that dead entries are evicted and some writes are refused.

use std::assert_matches;
use std::collections::BTreeMap;

use rumormill_core::storage::{Heap, Limits, Storage as _, Tiny};
use rumormill_core::typed::{Bytes, Decimal, Key, Kind, Transaction, View};
use rumormill_core::{
    Change, Config, LwwMap, Member, Node, Now, Operation, OperationErrorKind, Options, Protocol, ServiceApi as _, Value,
};
use rumormill_sim::{Cluster, Disk, Links};

const STEPS_MAX: usize = 300;
const LIMITS: Limits = Limits {
    keys: 96,
    text_bytes: 256,
    store_text_bytes: 1 << 20,
    staged_bytes: 1 << 20,
    held_replies: 4,
    rows: 512,
    changing_members: 1,
    ..Tiny::LIMITS
};
const KEYS: [(u8, &[u8]); 4] = [(0, b"a"), (0, b"ab"), (1, b"a"), (0, b"\xff")];
/// Strings, and their encoding in 0.1.2.
const STRINGS: [(&[u8], &str); 6] = [
    (b"7", "7"),
    (b"07", "07"),
    (b"", ""),
    (b"\xff\x00", "\u{fdd0}b/wA="),
    ("\u{fdd0}x1s".as_bytes(), "\u{fdd0}b77eQeDFz"),
    ("1ааааааааааааааааааааааааааааааа".as_bytes(), "1ааааааааааааааааааааааааааааааа"),
];
const NAMES: [(&[u8], &str); 3] = [(b"f", "sf"), (b"", "s"), (b"\xff", "b/w==")];
/// Nothing is compared this close to a deadline, because a copy's deadline moves by transit times.
const MARGIN_MS: u64 = 200;

type Members = BTreeMap<Vec<u8>, Vec<u8>>;

#[derive(Clone, Debug)]
struct Generation {
    kind: Kind,
    is_root: bool,
    string: Vec<u8>,
    /// Each field is a root or a head of its own.
    members: BTreeMap<Vec<u8>, Generation>,
    deadline_ms: Option<u64>,
}

impl Generation {
    fn head(kind: Kind) -> Self {
        Self { kind, is_root: false, string: b"0".into(), members: BTreeMap::new(), deadline_ms: None }
    }

    fn root(string: &[u8], deadline_ms: Option<u64>) -> Self {
        Self { is_root: true, string: string.into(), deadline_ms, ..Self::head(Kind::String) }
    }

    fn integer(&self) -> Option<i64> {
        let text = str::from_utf8(&self.string).ok()?;
        text.parse().ok().filter(|int: &i64| int.to_string() == text)
    }

    /// All numbers here are multiples of 0.5, so their sums are exact.
    fn number(&self) -> Option<f64> {
        str::from_utf8(&self.string).ok()?.parse().ok()
    }

    fn add(&mut self, delta: f64) {
        self.string = (self.number().unwrap_or(0.0) + delta).to_string().into();
    }

    fn fields(&self) -> Members {
        self.members.iter().map(|(name, field)| (name.clone(), field.string.clone())).collect()
    }
}

/// The generations of one key or field.
#[derive(Clone, Debug)]
struct History {
    /// Newest first.
    generations: Vec<Generation>,
}

/// Which values an addition accepts. An integer can only be added to an integer.
#[derive(Clone, Copy)]
enum Delta {
    Integer(f64),
    Decimal(f64),
}

impl History {
    /// Drops the generations that have expired, are empty, or lose.
    fn settle(&mut self, now_ms: u64) {
        self.generations.retain(|generation| {
            let is_unexpired = generation.deadline_ms.is_none_or(|ms| ms > now_ms);
            let has_content = generation.kind == Kind::String || !generation.members.is_empty();
            is_unexpired && has_content
        });

        // A head joins an older head of its kind, or a root to which it can be added. All older generations lose.
        let is_summand = |root: &Generation| root.number().is_some();
        let joins = |newer: &Generation, older: &Generation| {
            !newer.is_root && newer.kind == older.kind && (!older.is_root || is_summand(older))
        };
        let joined = self.generations.array_windows().take_while(|[earlier, later]| joins(earlier, later)).count();
        self.generations.truncate(1 + joined);
    }

    /// The joined generations as one.
    fn value(&self) -> Option<Generation> {
        let mut value = self.generations.first()?.clone();
        if self.generations.len() > 1 {
            value.string = self.generations.iter().filter_map(Generation::number).sum::<f64>().to_string().into();
        }
        let names = self.generations.iter().flat_map(|generation| generation.members.keys());
        value.members = names.filter_map(|name| Some((name.clone(), self.field(name)?))).collect();
        value.deadline_ms =
            self.generations.iter().try_fold(0, |latest, generation| Some(generation.deadline_ms?.max(latest)));
        Some(value)
    }

    /// The value of a field, as a root.
    fn field(&self, name: &[u8]) -> Option<Generation> {
        let generations = self.generations.iter().filter_map(|generation| generation.members.get(name).cloned());
        let mut field = Self { generations: generations.collect() };
        field.settle(0);
        Some(Generation::root(&field.value()?.string, None))
    }

    /// Adds to the key, or to a field, and returns the sum. Returns `None` if the value cannot take the delta.
    fn add(&mut self, kind: Kind, name: &[u8], delta: Delta) -> Option<f64> {
        self.newest(kind)?;
        let current = if kind == Kind::String { self.value() } else { self.field(name) };
        let current = current.unwrap_or(Generation::head(Kind::String));
        let delta = match delta {
            Delta::Integer(_) if current.integer().is_none() => return None,
            Delta::Integer(delta) | Delta::Decimal(delta) => delta,
        };
        let sum = current.number()? + delta;

        let at = self.generations.iter().position(|generation| generation.members.contains_key(name)).unwrap_or(0);
        match &mut self.generations[at] {
            generation if kind == Kind::String => generation.add(delta),
            generation => generation.members.entry(name.into()).or_insert(Generation::head(Kind::String)).add(delta),
        }
        Some(sum)
    }

    /// The generation that an update goes to. `None` if the key has another type.
    fn newest(&mut self, kind: Kind) -> Option<&mut Generation> {
        if self.generations.is_empty() {
            self.generations.push(Generation::head(kind));
        }
        self.generations.first_mut().filter(|generation| generation.kind == kind)
    }

    /// Sets fields, and returns how many are new.
    fn set(&mut self, kind: Kind, names: &[Vec<u8>], value: &[u8]) -> Option<usize> {
        let replaced = self.remove_all(kind, names)?;
        self.generations[0].members.extend(names.iter().map(|name| (name.clone(), Generation::root(value, None))));
        Some(names.len() - replaced)
    }

    /// Removes fields from all generations, and returns how many existed. `None` if the key has another type.
    fn remove_all(&mut self, kind: Kind, names: &[Vec<u8>]) -> Option<usize> {
        self.newest(kind)?;

        let mut removed = 0;
        for name in names {
            if self.generations.iter().any(|generation| generation.members.contains_key(name)) {
                removed += 1;
            }
            for generation in &mut self.generations {
                generation.members.remove(name);
            }
        }
        Some(removed)
    }
}

type Model = [History; KEYS.len()];

fn key(at: usize) -> Key<'static> {
    Key::new(KEYS[at].0, KEYS[at].1)
}

fn pick<T: Copy>(items: &[T], byte: u8) -> T {
    items[usize::from(byte) % items.len()]
}

fn ttl_ms(byte: u8) -> Option<u64> {
    pick(&[None, Some(1_000), Some(2_500), Some(60_000)], byte)
}

/// Runs a command on the node and on the model, and compares the replies. `x` and `y` select its arguments.
fn command(tx: &mut Transaction<'_, Heap>, model: &mut Model, [what, at, x, y]: [u8; 4]) {
    let at = usize::from(at) % KEYS.len();
    let key = key(at);
    let history = &mut model[at];

    let string = pick(&STRINGS, x).0;
    let deadline_ms = ttl_ms(y).map(|ms| tx.now_ms() + ms);
    let kind = pick(&[Kind::Hash, Kind::Set], x / 8);

    // Some commands name about 32 fields at once.
    let many = (0..if y >= 200 { 30 + y % 2 * 4 } else { 0 }).map(|number| vec![b'm', number]);
    let names: Vec<Vec<u8>> = many.chain([pick(&NAMES, y).0.into()]).collect();

    let name = pick(&NAMES, y).0;
    let half = f64::from(x % 16) / 2.0 - 4.0;
    let decimal = Decimal::parse(half.to_string().as_bytes()).expect("the decimal parses");
    let number = |sum: Decimal| sum.to_string().parse::<f64>().expect("the decimal parses");

    let choice = if what >= 80 { 16 + what % 10 } else { what % 16 };
    match choice {
        16 => assert_eq!(
            tx.increment_decimal(&key, decimal).ok().map(number),
            history.add(Kind::String, name, Delta::Decimal(half))
        ),
        17 | 18 => {
            let sum = tx.increment_field(&key, name, x.into()).ok().map(|sum| sum as f64);
            assert_eq!(sum, history.add(Kind::Hash, name, Delta::Integer(x.into())));
        }
        19 => {
            let sum = tx.increment_field_decimal(&key, name, decimal).ok().map(number);
            assert_eq!(sum, history.add(Kind::Hash, name, Delta::Decimal(half)));
        }
        20 | 21 => {
            assert_eq!(
                tx.increment_score(&key, name, half).ok(),
                history.add(Kind::SortedSet, name, Delta::Decimal(half))
            );
        }
        22 | 23 => {
            let expected = history.set(Kind::SortedSet, &names, half.to_string().as_bytes());
            assert_eq!(tx.set_scores(&key, names.iter().map(|name| (&name[..], half))).ok(), expected);
        }
        24 | 25 => {
            let kind = pick(&[Kind::Hash, Kind::SortedSet], x);
            let expected = history.remove_all(kind, &[name.into()]);
            assert_eq!(tx.remove(&key, kind, [name]).ok(), expected);
        }
        0 | 1 => {
            tx.set(&key, string, deadline_ms);
            history.generations = vec![Generation::root(string, deadline_ms)];
        }
        2 => {
            assert_eq!(tx.delete(&key), !history.generations.is_empty());
            history.generations.clear();
        }
        3..6 => {
            let sum = tx.increment(&key, i64::from(x) - 100).ok().map(|sum| sum as f64);
            assert_eq!(sum, history.add(Kind::String, name, Delta::Integer(f64::from(x) - 100.0)));
        }
        6..11 => {
            let value = if kind == Kind::Hash { string } else { b"" };
            let expected = history.set(kind, &names, value);
            let names = names.iter().map(Vec::as_slice);
            let added = match kind {
                Kind::Hash => tx.set_fields(&key, names.map(|name| (name, value))),
                _ => tx.add_members(&key, names),
            };
            assert_eq!(added.ok(), expected);
        }
        11 | 12 => {
            let expected = history.remove_all(kind, &names);
            assert_eq!(tx.remove(&key, kind, names.iter().map(Vec::as_slice)).ok(), expected);
        }
        13 | 14 => {
            assert_eq!(tx.set_deadline(&key, deadline_ms), !history.generations.is_empty());
            for generation in &mut history.generations {
                generation.deadline_ms = deadline_ms;
            }
        }
        _ => {
            let to = usize::from(x) % KEYS.len();
            let value = history.value();
            assert_eq!(tx.rename(&key, &self::key(to)), value.is_some());
            if let Some(value) = value.filter(|_| to != at) {
                history.generations.clear();
                model[to].generations = vec![Generation { is_root: value.kind == Kind::String, ..value }];
            }
        }
    }

    for history in model {
        history.settle(tx.now_ms());
    }
}

/// Asserts that every way to read a key returns what the model has.
fn compare(view: View<'_, Heap>, model: &Model) {
    let owned = |(name, value): (Bytes<'_>, Bytes<'_>)| (name.to_bytes().into_owned(), value.to_bytes().into_owned());
    for (at, history) in model.iter().enumerate() {
        let key = key(at);
        let expected = history.value();
        let found = view.get(&key);
        assert_eq!(
            found.as_ref().map(rumormill_core::typed::Found::kind),
            expected.as_ref().map(|generation| generation.kind),
            "{key:?}"
        );
        let Some((found, expected)) = found.zip(expected) else { continue };

        let [actual_ms, expected_ms] = [found.deadline_ms(), expected.deadline_ms].map(|ms| ms.unwrap_or(0));
        assert!(
            actual_ms.abs_diff(expected_ms) < MARGIN_MS / 2,
            "{key:?} expires at {actual_ms}, expected {expected:?}"
        );

        let members = expected.fields();
        let string = (expected.kind == Kind::String).then_some(expected.string);
        assert_eq!(found.string_len(), string.as_ref().map_or(0, Vec::len), "{key:?}");
        assert_eq!(found.string().map(|bytes| bytes.to_bytes().into_owned()), string, "{key:?}");
        assert_eq!(found.fields().into_iter().map(owned).collect::<Members>(), members, "{key:?}");
        assert_eq!(found.len(), expected.members.len());
        assert_eq!(found.scan(0, 3).0.len(), expected.members.len());
        for (name, _) in NAMES {
            assert_eq!(found.field(name).map(|value| value.to_bytes().into_owned()), members.get(name).cloned());
            assert_eq!(found.contains(name), members.contains_key(name));
        }
    }

    for database in 0..2 {
        let keys = model.iter().zip(KEYS).filter(|(history, key)| key.0 == database && !history.generations.is_empty());
        assert_eq!(view.len(database), keys.count());
    }
}

fn compare_rankings(tx: &mut Transaction<'_, Heap>, model: &Model) {
    for (at, value) in model.iter().enumerate().filter_map(|(at, history)| Some((at, history.value()?))) {
        let score = |field: &Generation| field.number().filter(|_| value.kind == Kind::SortedSet).unwrap_or(0.0);
        let mut expected: Vec<_> = value.members.iter().map(|(name, field)| (score(field), name.clone())).collect();
        expected.sort_by(|one, other| one.0.total_cmp(&other.0));

        let mut ranked = Vec::new();
        let ranking = tx.ranking(&key(at), value.kind).expect("the key has the same type as in the model");
        ranking.for_each(0..usize::MAX, |name, score| ranked.push((score, name.to_vec())));
        assert_eq!(tx.count_members(&key(at), value.kind), Ok(expected.len()));
        assert_eq!(ranked, expected);
    }
}

pub(super) fn base32(number: u64, digits: u32) -> String {
    (0..digits).rev().filter_map(|place| char::from_digit((number >> (5 * place)) as u32 & 31, 32)).collect()
}

/// The key and the value of an entry.
type TextForm = (String, Stored);

enum Stored {
    Int(i64),
    Text(String),
}

/// A generation that another node has created, and its entries.
fn concurrent(stamp_us: u64, now_ms: u64, [_, at, x, y]: [u8; 4]) -> (Generation, Vec<TextForm>) {
    let key = pick(&["a", "ab", "\u{fdd0}k1sa", "\u{fdd0}k0b/w=="], at);
    let head = format!("\u{fdd0}g{}{}{}{key}", base32(stamp_us, 13), base32(99, 7), base32(key.len() as u64, 5));

    let is_sorted = x >= 176;
    let mut generation =
        Generation::head(if is_sorted { Kind::SortedSet } else { pick(&[Kind::String, Kind::Hash, Kind::Set], x) });
    let mut entries = Vec::new();
    if generation.kind == Kind::String {
        entries.extend([(head.clone(), Stored::Int(5)), (format!("{head}n{}", base32(99, 13)), Stored::Int(x.into()))]);
        generation.string = (5 + i64::from(x)).to_string().into();
    } else {
        let (letter, value) = match generation.kind {
            Kind::Hash => ("h", pick(&STRINGS, y)),
            Kind::SortedSet => ("z", STRINGS[0]),
            _ => ("s", STRINGS[2]),
        };
        entries.push((head.clone(), Stored::Text(letter.into())));
        for (name, text_form) in &NAMES[usize::from(x / 3 % 3)..] {
            entries.push((format!("{head}{text_form}"), Stored::Text(value.1.into())));
            generation.members.insert(name.to_vec(), Generation::root(value.0, None));
        }
    }

    if let Some(ms) = ttl_ms(y) {
        entries.push((format!("{head}t"), Stored::Text(format!("\u{fdd0}x{ms}mi0"))));
        generation.deadline_ms = Some(now_ms + ms);
    }

    // The entries arrive in any rotation, so that the head is not always first.
    let first = usize::from(y / 4) % entries.len();
    entries.rotate_left(first);
    (generation, entries)
}

struct Run {
    cluster: Cluster<Node<Heap>>,
    options: Options,
    model: Model,
    /// The timestamp of the oldest concurrent generation.
    oldest_us: u64,
    /// Whether a second node is running.
    has_peer: bool,
}

impl Run {
    fn with<T>(&mut self, at: usize, body: impl FnOnce(&mut Member<Heap>, Now, &mut Model) -> T) -> T {
        let model = &mut self.model;
        self.cluster.with(at, |node, now| body(node.member_mut().expect("the node has joined"), now, model))
    }

    fn start(&mut self, at: usize) {
        let options = self.options;
        self.cluster.start(at, |seat| seat.node_with_options(options));
        // A node stays silent until its first request.
        self.with(at, |member, now, _| _ = member.read_key(now, Value::Int(0)));
    }

    /// Runs for at least `ms`, until no deadline is near.
    fn pause(&mut self, ms: u64) {
        self.cluster.run_for_ms(ms);
        let now_ms = self.with(0, |member, now, _| member.keys(now).now_ms());

        let mut deadlines =
            self.model.iter().flat_map(|history| &history.generations).filter_map(|generation| generation.deadline_ms);
        if deadlines.any(|deadline_ms| deadline_ms.abs_diff(now_ms) < MARGIN_MS) {
            return self.pause(MARGIN_MS);
        }
        for history in &mut self.model {
            history.settle(now_ms);
        }
    }

    /// A peer that has missed a deletion rightly ends an older generation as a loser, but the model has only one node.
    fn let_peer_catch_up(&mut self) {
        for _ in 0..100 {
            if !self.has_peer
                || self.with(0, |member, _, _| member.digest()) == self.with(1, |member, _, _| member.digest())
            {
                return;
            }
            self.pause(100);
        }
    }

    /// Applies a concurrent generation, which is older than all others if the first byte is even, and otherwise newer.
    fn receive(&mut self, step: [u8; 4]) {
        self.pause(10);
        self.oldest_us -= 1;
        let oldest_us = step[0].is_multiple_of(2).then_some(self.oldest_us);
        if oldest_us.is_some() {
            self.let_peer_catch_up();
        }

        self.with(0, |member, now, model| {
            // A generation has at most five entries, and all of them have to fit.
            if member.store().map.room() + member.store().map.tombstones() < 6 {
                return;
            }
            let stamp_us = oldest_us.or(now.wall_us).expect("the node has a wall clock");
            let (generation, entries) = concurrent(stamp_us, member.keys(now).now_ms(), step);

            for (key, value) in &entries {
                let value = match value {
                    Stored::Int(int) => Value::Int(*int),
                    Stored::Text(text) => Value::Text(text),
                };
                let entry = LwwMap::<Heap>::write(Value::Text(key), value, stamp_us);
                member.update(now, Change::Entry(entry)).expect("the entry fits");
            }

            let history = &mut model[usize::from(step[1]) % KEYS.len()].generations;
            history.insert(if oldest_us.is_some() { history.len() } else { 0 }, generation);
            for history in model {
                history.settle(member.keys(now).now_ms());
            }
        });
        self.pause(20);
    }

    /// Writes or deletes a key without a transaction.
    fn write_plain(&mut self, [_, at, x, _]: [u8; 4]) {
        let key = Value::Text(pick(&["a", "ab"], at));
        let value = Value::Int(7);
        self.with(0, |member, now, model| {
            let is_done = match x % 4 {
                0 => member.update(now, Change::Write { key, value }).is_ok(),
                1 => member.update(now, Change::Delete { key }).is_ok(),
                2 => member.execute(now, Operation::Put { key, value, ttl_ms: None }).is_ok(),
                _ => member.execute(now, Operation::Delete { key }).is_ok(),
            };

            if is_done {
                let written = (x % 2 == 0).then(|| Generation::root(b"7", None));
                model[usize::from(at % 2)].generations = Vec::from_iter(written);
            }
        });
    }

    fn transact(&mut self, step: [u8; 4]) {
        self.with(0, |member, now, model| {
            let mut changed = model.clone();
            let ((), receipt) = member.transact(now, |tx| {
                command(tx, &mut changed, step);
                if step[1] >= 192 {
                    command(tx, &mut changed, [step[2], step[1], step[3], step[0]]);
                }
                compare(tx.view(), &changed);
                compare_rankings(tx, &changed);
            });

            match receipt {
                Ok(_) => *model = changed,
                Err(error) => assert_matches!(error.kind(), OperationErrorKind::Full(_), "{error}"),
            }
        });
    }

    fn step(&mut self, step: [u8; 4]) {
        match step[0] {
            0..160 => self.transact(step),
            160..175 => self.write_plain(step),
            175..205 => self.receive(step),
            205..250 => self.pause(pick(&[1, 2, 5, 10, 700, 3_000], step[1])),
            250.. => {
                self.pause(20);
                self.cluster.crash(0);
                self.start(0);
                self.pause(20);
            }
        }

        self.with(0, |member, now, model| {
            member.compact_slots(usize::from(step[3] % 3));
            let _ = member.transact(now, |tx| {
                compare(tx.view(), model);
                compare_rankings(tx, model);
            });
            if member.stats().staged == 0 {
                compare(member.keys(now), model);
            }
        });
    }
}

/// Runs the steps of a script, and returns how many entries were evicted since the last restart. The first byte selects
/// whether the node keeps tombstones, and whether it has no peer, a running one or one that is down.
///
/// # Panics
/// If the node differs from the model.
#[must_use]
#[allow(unreachable_pub, reason = "the fuzz crate exports it")]
pub fn check(script: &[u8]) -> u64 {
    let Some((&setup, steps)) = script.split_first() else { return 0 };
    let (nodes, running) = pick(&[(1, 1), (2, 2), (2, 1)], setup / 2);
    let mut options = Options::new(Config { durable: true, ..Config::default() });
    // As in the service.
    options.saves_before_sending = false;
    options.limits = Some(LIMITS);
    options.protocol = Protocol::Keyspace;
    options.keeps_tombstones = setup % 2 == 0;
    options.packed_sizes = setup / 6 % 3 == 2;

    let cluster =
        Cluster::vacant(["n1", "n2"].into_iter().take(nodes), Links::default(), rumormill_sim::seeds::reseed(1));
    let model = std::array::from_fn(|_| History { generations: Vec::new() });
    let mut run = Run { cluster, options, model, oldest_us: 1_000, has_peer: running > 1 };

    for at in 0..nodes {
        run.cluster.set_disk(at, Disk::new(1_000, 1));
        run.start(at);
    }

    run.pause(5_000);
    for at in running..nodes {
        run.cluster.crash(at);
    }

    for step in steps.as_chunks().0.iter().take(STEPS_MAX) {
        run.step(*step);
    }
    run.pause(70_000);
    for at in 0..running {
        run.with(at, |member, now, model| compare(member.keys(now), model));
    }
    run.with(0, |member, _, _| member.deletion_stats().evicted)
}

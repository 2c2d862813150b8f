//! The laws that every data type and their product must satisfy: replicas with the same dots have the same state,
//! regardless of the order, duplication and grouping of entries.
//!
//! To add a data type, implement [`Subject`] and add its name to `together!`, both in `laws/subjects.rs`, and add a
//! line to `laws!`.

mod cases;
mod epochs;
mod subjects;

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use proptest::test_runner::TestCaseError;
use rumormill_core::causality::{Arg, Dot, Entry, RowId, RowRefused, Sum, Tag, WINDOW};
use rumormill_core::data_type::Product;
use rumormill_core::id::NodeIndex;
use rumormill_core::replicated::{Bound, Lane, Outcome, Refused, Replica, Replicated as _, Sign, Store, WriteError};
use rumormill_core::storage::{Storage as _, Tiny};
use rumormill_core::{Value, fixed_storage};

use subjects::{BroadcastSet, Counter, LwwMap, Together};

use crate::support::seeded;

/// Makes one module of property tests per data type and storage.
macro_rules! laws {
    ($($(#[$when:meta])* $name:ident: $subject:ident on $storage:ty;)+) => {
        $($(#[$when])* mod $name {
            use super::*;

            proptest! {
                #![proptest_config(seeded())]

                #[test]
                fn merge_is_commutative_and_idempotent(
                    (history, order) in history_and_order::<$subject>(),
                ) {
                    super::merge_is_commutative_and_idempotent::<$subject, $storage>(&history, &order)?;
                }

                #[test]
                fn copying_a_replica_into_an_empty_one_preserves_it(history in any_part::<$subject>()) {
                    super::copying_a_replica_into_an_empty_one_preserves_it::<$subject, $storage>(&history)?;
                }

                #[test]
                fn merge_is_associative(parts in three_parts::<$subject>()) {
                    super::merge_is_associative::<$subject, $storage>(&parts)?;
                }

                #[test]
                fn fingerprints_are_equal_exactly_when_states_are(
                    [one, other, _] in three_parts::<$subject>(),
                    [another, _, _] in three_parts::<$subject>(),
                ) {
                    super::fingerprints_are_equal_exactly_when_states_are::<$subject, $storage>(&one, &other)?;
                    super::fingerprints_are_equal_exactly_when_states_are::<$subject, $storage>(&one, &another)?;
                }

                #[test]
                fn distinct_entries_have_distinct_fingerprints(
                    entries in prop::collection::vec(authored::<$subject>(), 2..24),
                ) {
                    for (at, one) in entries.iter().enumerate() {
                        for other in &entries[..at] {
                            let one = [dotted(1, one)];
let other = [dotted(1, other)];
                            super::fingerprints_are_equal_exactly_when_states_are::<$subject, $storage>(&one, &other)?;
                        }
                    }
                }

                #[test]
                fn a_full_store_changes_nothing(
                    history in history::<$subject>(),
                    local in prop::collection::vec($subject::change(), 0..20),
                ) {
                    super::a_full_store_changes_nothing::<$subject>(&history, &local)?;
                }

                #[test]
                fn dots_beyond_the_window_are_not_marked(
                    change in $subject::change(),
                    beyond in 2 + WINDOW - 6..2 + WINDOW + 6,
                ) {
                    super::dots_beyond_the_window_are_not_marked::<$subject, $storage>(&change, beyond)?;
                }
            }
        })+
    };
}

laws! {
    set: BroadcastSet on Tiny;
    counter: Counter on Tiny;
    map: LwwMap on Tiny;
    product: Together on Tiny;
    product_on_the_heap: Together on rumormill_core::storage::Heap;
}

/// All nodes, sorted by bytes as nodes sort them: `n10` comes before `n2`.
const NODES: [&str; 5] = ["b", "n10", "n2", "observer", "é"];
/// The nodes whose changes are merged. The observer makes no changes.
const AUTHORS: [usize; 4] = [0, 1, 2, 4];
const OBSERVER: &str = "observer";
const EPOCHS: [u64; 3] = [0, 7, 12];
const WRITE: Tag = Tag(b'w');
const DELETE: Tag = Tag(b'd');

fixed_storage! {
    /// A storage with capacity for four values, sixteen bytes of set strings, and two keys.
    struct Cramped {
        values: 4,
        set_text_bytes: 16,
        dense_values: 64,
        keys: 2,
        rumors: 4,
        events: 0,
        payload_bytes: 64,
        ..Tiny::LIMITS
    }
}

/// What the laws need to know about a data type: changes to try, and the content of a state, whatever its
/// representation.
trait Subject {
    /// Any change that a node could make.
    fn change() -> BoxedStrategy<Change>;
    /// Whether a node can never make both changes in one row. A history keeps only the first of them.
    fn excludes(_: &Change, _: &Change) -> bool {
        false
    }
    /// The content of the state, sorted.
    fn content<S: Product>(replica: &Replica<S>) -> Vec<String>;
    /// The content after these entries, by the definition of the data type.
    fn model(history: &[Dotted]) -> Vec<String>;
    /// The fingerprint of this data type alone.
    fn fingerprint<S: Product>(store: &Store<S>) -> u64;
}

/// An owned entry argument.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Field {
    Number(u64),
    Negative(i64),
    Text(String),
}

/// An owned entry.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Change {
    tag: Tag,
    fields: Vec<Field>,
}

/// An entry with its dot.
#[derive(Clone, Debug)]
struct Dotted {
    node: usize,
    epoch: u64,
    seq: u64,
    change: Change,
}

impl Change {
    fn with_entry<R>(&self, take: impl FnOnce(&Entry<'_>) -> R) -> R {
        let args: Vec<Arg<'_>> = self
            .fields
            .iter()
            .map(|field| match field {
                Field::Number(number) => Arg::unsigned(*number),
                Field::Negative(int) => Arg::Int(*int),
                Field::Text(text) => Arg::Text(text),
            })
            .collect();
        take(&Entry::new(self.tag, &args).expect("the arguments fit in an entry"))
    }
}

/// In any order and with any duplicates, entries produce the state of the model. Every dot counts as applied, and a
/// second delivery changes nothing.
fn merge_is_commutative_and_idempotent<T: Subject, S: Product>(
    history: &[Dotted],
    order: &[Dotted],
) -> Result<(), TestCaseError> {
    let mut replica = observer::<S>();
    for dotted in order.iter().chain(history) {
        let outcome = deliver(&mut replica, dotted);
        prop_assert!(matches!(outcome, Outcome::News | Outcome::Covered | Outcome::Known), "{outcome:?}");
    }

    let straight = observer_of::<S>(history);
    prop_assert_eq!(T::content(&replica), T::model(history));
    prop_assert_eq!(whole(&replica, T::content), whole(&straight, T::content));
    for Dotted { node, epoch, seq, .. } in history {
        let row = row(&mut replica, *node, *epoch);
        prop_assert!(replica.causality.rows.get(row).contains(*seq));
    }

    for dotted in order {
        prop_assert_eq!(deliver(&mut replica, dotted), Outcome::Known);
    }
    prop_assert_eq!(T::content(&replica), T::model(history));
    Ok(())
}

/// Transferring a replica row by row to an empty one, as messages do, preserves its state, digest and vector.
fn copying_a_replica_into_an_empty_one_preserves_it<T: Subject, S: Product>(
    history: &[Dotted],
) -> Result<(), TestCaseError> {
    let replica = observer_of::<S>(history);
    let mut other = observer::<S>();
    transfer(&replica, &mut other, Since::TheBeginning);
    prop_assert_eq!(whole(&replica, T::content), whole(&other, T::content));
    Ok(())
}

/// Joining replicas is commutative, associative and idempotent, and a delta has the same effect as the whole state.
fn merge_is_associative<T: Subject, S: Product>(parts: &[Vec<Dotted>; 3]) -> Result<(), TestCaseError> {
    let [a, b, c] = parts;
    let join = |into: &[Dotted], others: &[&Replica<S>], since| {
        let mut replica = observer_of::<S>(into);
        for other in others {
            transfer(other, &mut replica, since);
        }
        replica
    };

    let [ra, rb, rc] = [a, b, c].map(|part| observer_of::<S>(part));
    let all = whole(&join(a, &[&rb, &rc], Since::TheBeginning), T::content);
    let bc = join(b, &[&rc], Since::TheBeginning);
    let ca = join(c, &[&ra], Since::TheDigest);

    prop_assert_eq!(&all, &whole(&join(a, &[&bc], Since::TheBeginning), T::content));
    prop_assert_eq!(&all, &whole(&join(b, &[&ca], Since::TheBeginning), T::content));
    prop_assert_eq!(&all, &whole(&join(c, &[&rb, &ra], Since::TheBeginning), T::content));
    prop_assert_eq!(&all, &whole(&join(a, &[&bc, &bc, &ra], Since::TheBeginning), T::content));
    prop_assert_eq!(&all, &whole(&join(a, &[&rb, &rc], Since::TheDigest), T::content));
    prop_assert_eq!(&all, &whole(&join(a, &[&bc], Since::TheDigest), T::content));
    Ok(())
}

/// Two states are equal exactly if their fingerprints are equal.
fn fingerprints_are_equal_exactly_when_states_are<T: Subject, S: Product>(
    one: &[Dotted],
    other: &[Dotted],
) -> Result<(), TestCaseError> {
    let one = observer_of::<S>(one);
    let other = observer_of::<S>(other);
    let same = T::content(&one) == T::content(&other);
    prop_assert_eq!(T::fingerprint(&one.store) == T::fingerprint(&other.store), same);
    prop_assert_eq!(one.store.fingerprint() == other.store.fingerprint(), same);
    prop_assert_eq!(one.sum().state == other.sum().state, same);
    prop_assert_eq!(one.sum().vector == other.sum().vector, frontiers(&one) == frontiers(&other));
    Ok(())
}

/// When the store is full, neither a local change nor a peer's entry changes anything or uses a dot.
fn a_full_store_changes_nothing<T: Subject>(history: &[Dotted], local: &[Change]) -> Result<(), TestCaseError> {
    let mut replica = observer::<Cramped>();
    let mut local = local.iter();
    for dotted in history {
        row(&mut replica, dotted.node, dotted.epoch);
        let before = whole(&replica, T::content);
        let outcome = deliver(&mut replica, dotted);
        if let Outcome::Refused(refused) = outcome {
            prop_assert!(matches!(refused, Refused::Full(_)), "{refused:?}");
            prop_assert_eq!(before, whole(&replica, T::content));
            prop_assert_eq!(deliver(&mut replica, dotted), outcome, "a redelivered entry should be refused again");
        }

        let Some(change) = local.next() else { continue };
        let before = whole(&replica, T::content);
        let next = replica.own_seq() + 1;
        match change.with_entry(|entry| replica.update(entry)) {
            Ok(Some(dot)) => {
                prop_assert_eq!(dot.seq, next);
                prop_assert_eq!(replica.own_seq(), next);
            }
            Ok(None) => prop_assert_eq!(before, whole(&replica, T::content)),
            Err(refused) => {
                prop_assert!(matches!(refused, WriteError::Full(_)), "{refused:?}");
                prop_assert_eq!(before, whole(&replica, T::content));
                prop_assert_eq!(replica.own_seq() + 1, next);
            }
        }
    }
    Ok(())
}

/// An entry beyond the window is merged but not marked, and its dot counts once the gap has closed.
fn dots_beyond_the_window_are_not_marked<T: Subject, S: Product>(
    change: &Change,
    beyond: u64,
) -> Result<(), TestCaseError> {
    let dotted = Dotted { node: 1, epoch: 7, seq: beyond, change: change.clone() };
    let mut replica = observer::<S>();
    let id = row(&mut replica, 1, 7);
    let before = whole(&replica, T::content);
    let outcome = deliver(&mut replica, &dotted);

    if beyond <= 1 + WINDOW {
        prop_assert_eq!(outcome, Outcome::News);
        prop_assert!(replica.causality.rows.get(id).contains(beyond));
        return Ok(());
    }

    // A deletion is not applied before it can be marked.
    let is_applied = change.tag != DELETE;
    prop_assert_eq!(outcome, Outcome::TooFarAhead { news: is_applied });
    prop_assert_eq!(deliver(&mut replica, &dotted), Outcome::TooFarAhead { news: false });
    prop_assert!(!replica.causality.rows.get(id).contains(beyond));
    prop_assert_eq!(replica.causality.rows.get(id).highest(), 0);
    prop_assert_eq!(before != whole(&replica, T::content), is_applied);

    replica.skip(id, 0, beyond - 1, u64::MAX);
    prop_assert_eq!(deliver(&mut replica, &dotted), if is_applied { Outcome::Covered } else { Outcome::News });
    prop_assert_eq!(replica.causality.rows.get(id).frontier, beyond);
    Ok(())
}

fn value() -> impl Strategy<Value = Field> + Clone {
    let texts = ["", "a", "5", "\"\n", "äöü", "twenty-four bytes, a lot"];
    prop_oneof![
        4 => (0_u64..8).prop_map(Field::Number),
        1 => prop::sample::select(vec![1_023_u64, 1_024, 5_000, i64::MAX as u64]).prop_map(Field::Number),
        1 => prop::sample::select(vec![-1, -5, i64::MIN]).prop_map(Field::Negative),
        2 => prop::sample::select(texts.to_vec()).prop_map(|text| Field::Text(text.into())),
    ]
}

impl Field {
    fn get(&self) -> Value<'_> {
        match self {
            Self::Number(number) => Value::Int(i64::try_from(*number).expect("the value fits in an i64")),
            Self::Negative(int) => Value::Int(*int),
            Self::Text(text) => Value::Text(text),
        }
    }
}

fn epoch() -> impl Strategy<Value = u64> + Clone {
    prop::sample::select(EPOCHS.to_vec())
}

fn row_name(node: usize, epoch: u64) -> String {
    match epoch {
        0 => NODES[node].into(),
        epoch => format!("{}@{epoch}", NODES[node]),
    }
}

fn write_line(key: Value<'_>, value: Value<'_>, stamp: u64, node: &str, epoch: u64) -> String {
    format!("{key:?} = {value:?} at {stamp} by {node}@{epoch}")
}

/// A change, and the row that makes it.
fn authored<T: Subject>() -> impl Strategy<Value = (usize, u64, Change)> {
    (prop::sample::select(AUTHORS.to_vec()), epoch(), T::change())
}

fn dotted(seq: u64, (node, epoch, change): &(usize, u64, Change)) -> Dotted {
    Dotted { node: *node, epoch: *epoch, seq, change: change.clone() }
}

/// The changes of a few rows, each under the next dot of its row.
fn history<T: Subject>() -> impl Strategy<Value = Vec<Dotted>> {
    prop::collection::vec(authored::<T>(), 0..40).prop_map(|changes| {
        let mut history: Vec<Dotted> = Vec::new();
        for authored in &changes {
            let (node, epoch, change) = authored;
            let of_row = |dotted: &&Dotted| (dotted.node, dotted.epoch) == (*node, *epoch);
            let seq = 1 + history.iter().filter(of_row).count() as u64;
            if !history.iter().filter(of_row).any(|dotted| T::excludes(&dotted.change, change)) {
                history.push(dotted(seq, authored));
            }
        }
        history
    })
}

/// A history, and an order in which all of it arrives, some of it more than once.
fn history_and_order<T: Subject>() -> impl Strategy<Value = (Vec<Dotted>, Vec<Dotted>)> {
    let doubled = (history::<T>(), prop::collection::vec(any::<prop::sample::Index>(), 0..20));
    doubled.prop_flat_map(|(history, again)| {
        let mut order = history.clone();
        if !history.is_empty() {
            order.extend(again.iter().map(|index| index.get(&history).clone()));
        }
        (Just(history), Just(order).prop_shuffle())
    })
}

/// A part of a history in any order, so that rows have gaps.
fn any_part<T: Subject>() -> impl Strategy<Value = Vec<Dotted>> {
    three_parts::<T>().prop_map(|[part, _, _]| part)
}

/// Three overlapping parts of one history, each in its own order. Together they need not cover the history.
fn three_parts<T: Subject>() -> impl Strategy<Value = [Vec<Dotted>; 3]> {
    let weights = prop::sample::select(vec![0.3, 0.8, 0.97]);
    (history::<T>(), weights).prop_flat_map(|(history, weight)| {
        let part = || {
            let history = history.clone();
            let mask = prop::collection::vec(prop::bool::weighted(weight), history.len());
            mask.prop_flat_map(move |mask| {
                let taken = history.iter().zip(mask).filter(|(_, taken)| *taken);
                let taken: Vec<Dotted> = taken.map(|(dotted, _)| dotted.clone()).collect();
                Just(taken).prop_shuffle()
            })
        };
        [part(), part(), part()]
    })
}

fn observer<S: Product>() -> Replica<S> {
    replica_of(OBSERVER, 3)
}

fn observer_of<S: Product>(history: &[Dotted]) -> Replica<S> {
    let mut replica = observer();
    for dotted in history {
        deliver(&mut replica, dotted);
    }
    replica
}

fn replica_of<S: Product>(me: &str, epoch: u64) -> Replica<S> {
    let limits = if S::ADJUSTABLE { Tiny::LIMITS } else { S::LIMITS };
    let mut replica = Replica::new(&limits, 0);
    replica.causality.members.set(me, NODES.into_iter()).expect("the member list is valid");
    replica.begin(epoch).expect("one row fits");
    replica
}

fn row<S: Product>(replica: &mut Replica<S>, node: usize, epoch: u64) -> RowId {
    let rows = &mut replica.causality.rows;
    rows.find_or_add(NodeIndex(node as u32), epoch, NODES[node]).expect("every epoch fits")
}

fn deliver<S: Product>(replica: &mut Replica<S>, dotted: &Dotted) -> Outcome {
    let row = row(replica, dotted.node, dotted.epoch);
    let dot = Dot { row, seq: dotted.seq };
    dotted.change.with_entry(|entry| replica.merge(dot, entry))
}

/// The point from which a replica sends entries.
#[derive(Clone, Copy)]
enum Since {
    /// Everything.
    TheBeginning,
    /// The entries beyond the receiver's version vector.
    TheDigest,
}

/// Sends entries as a message does: for each row a range that is covered completely. A dot without an entry in that
/// range was superseded.
fn transfer<S: Product>(from: &Replica<S>, to: &mut Replica<S>, since: Since) {
    for (id, row) in from.causality.rows.iter() {
        let node = NODES[row.node.at()];
        let theirs = to.causality.rows.find_or_add(row.node, row.epoch, node);
        let theirs = theirs.expect("every epoch fits");
        let known = match since {
            Since::TheBeginning => 0,
            Since::TheDigest => to.causality.rows.get(theirs).frontier,
        };

        if row.frontier > known {
            send_stretch(from, to, id, theirs, known, row.frontier);
        }
        for seq in row.beyond().filter(|seq| *seq > known) {
            send_stretch(from, to, id, theirs, seq - 1, seq);
        }
    }
}

/// Sends the dots after `after` up to `last`. `mine` and `theirs` are the row's ids on the two replicas.
fn send_stretch<S: Product>(from: &Replica<S>, to: &mut Replica<S>, mine: RowId, theirs: RowId, after: u64, last: u64) {
    let mut covered = after;
    let mut cursor = from.store.seek(mine, after);
    while let Some((seq, entry)) = from.store.next(&mut cursor, &from.causality)
        && seq <= last
    {
        assert!(seq > covered, "the entries of a row should be in dot order");
        to.skip(theirs, covered, seq - 1, u64::MAX);
        to.merge(Dot { row: theirs, seq }, &entry);
        covered = seq;
    }
    to.skip(theirs, covered, last, u64::MAX);
}

/// The dots that a replica has applied in one row.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Marks {
    row: String,
    frontier: u64,
    beyond: Vec<u64>,
}

/// The rows that have any dots, sorted by name.
fn vector<S: Product>(replica: &Replica<S>) -> Vec<Marks> {
    let rows = replica.causality.rows.iter().map(|(id, row)| {
        let (node, epoch) = replica.causality.name(id);
        let name = if epoch == 0 { node.to_owned() } else { format!("{node}@{epoch}") };
        Marks { row: name, frontier: row.frontier, beyond: row.beyond().collect() }
    });
    let mut rows: Vec<_> = rows.filter(|marks| marks.frontier > 0 || !marks.beyond.is_empty()).collect();
    rows.sort();
    rows
}

fn frontiers<S: Product>(replica: &Replica<S>) -> Vec<(String, u64)> {
    vector(replica).into_iter().filter(|marks| marks.frontier > 0).map(|marks| (marks.row, marks.frontier)).collect()
}

/// Everything that two replicas with the same dots have in common.
#[derive(Debug, PartialEq)]
struct Whole {
    content: Vec<String>,
    sum: Sum,
    fingerprint: u64,
    vector: Vec<Marks>,
}

fn whole<S: Product>(replica: &Replica<S>, content: impl FnOnce(&Replica<S>) -> Vec<String>) -> Whole {
    Whole {
        content: content(replica),
        sum: replica.sum(),
        fingerprint: replica.store.fingerprint(),
        vector: vector(replica),
    }
}

fn sorted(lines: impl Iterator<Item = String>) -> Vec<String> {
    let mut lines: Vec<String> = lines.collect();
    lines.sort();
    lines
}

/// Calls `visit` with every order of `0..count`.
fn permutations(count: usize, visit: &mut dyn FnMut(&[usize])) {
    fn permute(order: &mut [usize], fixed: usize, visit: &mut dyn FnMut(&[usize])) {
        if fixed == order.len() {
            return visit(order);
        }
        for at in fixed..order.len() {
            order.swap(fixed, at);
            permute(order, fixed + 1, visit);
            order.swap(fixed, at);
        }
    }

    let mut order: Vec<usize> = (0..count).collect();
    permute(&mut order, 0, visit);
}

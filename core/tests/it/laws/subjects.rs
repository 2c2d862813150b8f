//! The data types that the laws are checked for.

use super::*;

/// The order of the writes to a key, by these fields in turn. The largest rank wins.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    stamp: u64,
    /// A deletion wins over a write with the same timestamp.
    is_deletion: bool,
    node: usize,
    epoch: u64,
}

/// The set of `broadcast`.
pub(crate) struct BroadcastSet;

impl Subject for BroadcastSet {
    fn change() -> BoxedStrategy<Change> {
        value().prop_map(|value| Change { tag: Tag::BARE, fields: vec![value] }).boxed()
    }

    fn content<S: Product>(replica: &Replica<S>) -> Vec<String> {
        let set = &replica.store.set;
        let content = sorted(set.values().map(|value| format!("{value:?}")));
        assert_eq!(content.len(), set.len());
        assert!(set.values().all(|value| set.contains(value)));
        content
    }

    fn model(history: &[Dotted]) -> Vec<String> {
        let own = history.iter().filter(|dotted| dotted.change.tag == Tag::BARE);
        let values: BTreeSet<&Field> = own.map(|dotted| &dotted.change.fields[0]).collect();
        sorted(values.into_iter().map(|value| format!("{:?}", value.get())))
    }

    fn fingerprint<S: Product>(store: &Store<S>) -> u64 {
        store.set.fingerprint()
    }
}

/// The counter of `add`.
pub(crate) struct Counter;

impl Subject for Counter {
    fn change() -> BoxedStrategy<Change> {
        let tag = prop::sample::select(Sign::ALL.map(Sign::tag).to_vec());
        let number = prop_oneof![6 => 1_u64..9, 1 => Just(u64::MAX), 1 => Just(1 << 63)];
        let own =
            (tag.clone(), number.clone()).prop_map(|(tag, number)| Change { tag, fields: vec![Field::Number(number)] });
        let foreign = (tag, 0..NODES.len(), epoch(), number).prop_map(|(tag, node, epoch, number)| Change {
            tag,
            fields: vec![Field::Text(row_name(node, epoch)), Field::Number(number)],
        });
        prop_oneof![own, foreign].boxed()
    }

    fn content<S: Product>(replica: &Replica<S>) -> Vec<String> {
        let counter = &replica.store.counter;
        let mut cells = Vec::new();
        let mut value = 0_i128;
        for (row, _) in replica.causality.rows.iter() {
            let name = replica.causality.name(row);
            let [p, n] = Sign::ALL.map(|sign| counter.cell(row, sign));
            value += i128::from(p) - i128::from(n);
            cells.extend([("P", p), ("N", n)].map(|(sign, number)| (name, sign, number)));
        }

        assert_eq!(counter.value(), value);
        let shown = cells.into_iter().filter(|(_, _, number)| *number > 0);
        sorted(shown.map(|((node, epoch), sign, number)| format!("{node}@{epoch} {sign} {number}")))
    }

    fn model(history: &[Dotted]) -> Vec<String> {
        let mut cells: BTreeMap<String, u64> = BTreeMap::new();
        for Dotted { node, epoch, change, .. } in history {
            let Some(sign) = Sign::ALL.into_iter().find(|sign| sign.tag() == change.tag) else {
                continue;
            };
            let (name, number) = match &change.fields[..] {
                [Field::Number(number)] => (row_name(*node, *epoch), number),
                [Field::Text(name), Field::Number(number)] => (name.clone(), number),
                other => panic!("{other:?} is not a counter cell"),
            };
            let name = if name.contains('@') { name } else { name + "@0" };
            let cell = cells.entry(format!("{name} {sign:?}")).or_default();
            *cell = (*cell).max(*number);
        }
        sorted(cells.into_iter().map(|(cell, number)| format!("{cell} {number}")))
    }

    fn fingerprint<S: Product>(store: &Store<S>) -> u64 {
        store.counter.fingerprint()
    }
}

/// The key-value store of `write`.
pub(crate) struct LwwMap;

impl Subject for LwwMap {
    fn change() -> BoxedStrategy<Change> {
        let keys = [Field::Number(1), Field::Number(5), Field::Text("5".into()), Field::Text("k".into())];
        let key = prop::sample::select(keys.to_vec());
        let stamp = prop_oneof![4 => 0_u64..5, 1 => Just(i64::MAX as u64 - 1)].prop_map(Field::Number);
        let write = (key.clone(), value(), stamp.clone())
            .prop_map(|(key, value, stamp)| Change { tag: WRITE, fields: vec![key, value, stamp] });
        let delete = (key, stamp).prop_map(|(key, stamp)| Change { tag: DELETE, fields: vec![key, stamp] });
        prop_oneof![2 => write, 1 => delete].boxed()
    }

    /// One node never repeats a timestamp for a key.
    fn excludes(one: &Change, other: &Change) -> bool {
        let is_own = |change: &Change| change.tag == WRITE || change.tag == DELETE;
        is_own(one)
            && is_own(other)
            && one.fields.first() == other.fields.first()
            && one.fields.last() == other.fields.last()
    }

    fn content<S: Product>(replica: &Replica<S>) -> Vec<String> {
        let Replica { causality, store, .. } = replica;
        let mut content = Vec::new();
        for (row, _) in causality.rows.iter() {
            let mut at = store.map.seek(row, 0);
            while let Some(here) = at {
                let (key, value, stamp) = store.map.slot(here.slot).expect("the cursor points to an occupied slot");
                assert_eq!(store.map.get(key), value.map(|value| (value, stamp)));
                let (node, epoch) = causality.name(row);
                // A tombstone has no content.
                content.extend(value.map(|value| write_line(key, value, stamp, node, epoch)));
                at = store.map.next(here);
            }
        }

        assert_eq!(content.len(), store.map.len());
        sorted(content.into_iter())
    }

    fn model(history: &[Dotted]) -> Vec<String> {
        let mut winners: BTreeMap<&Field, (Rank, Option<&Field>)> = BTreeMap::new();
        for Dotted { node, epoch, change, .. } in history {
            let (key, value, stamp) = match &change.fields[..] {
                [key, value, Field::Number(stamp)] if change.tag == WRITE => (key, Some(value), stamp),
                [key, Field::Number(stamp)] if change.tag == DELETE => (key, None, stamp),
                _ => continue,
            };

            let rank = Rank { stamp: *stamp, is_deletion: value.is_none(), node: *node, epoch: *epoch };
            if winners.get(key).is_none_or(|(best, _)| rank > *best) {
                winners.insert(key, (rank, value));
            }
        }

        sorted(winners.into_iter().filter_map(|(key, (Rank { stamp, node, epoch, .. }, value))| {
            Some(write_line(key.get(), value?.get(), stamp, NODES[node], epoch))
        }))
    }

    fn fingerprint<S: Product>(store: &Store<S>) -> u64 {
        store.map.fingerprint()
    }
}

/// All data types side by side.
pub(crate) struct Together;

macro_rules! together {
    ($($subject:ident),+) => {
        impl Subject for Together {
            fn change() -> BoxedStrategy<Change> {
                prop_oneof![$($subject::change()),+].boxed()
            }

            fn excludes(one: &Change, other: &Change) -> bool {
                [$($subject::excludes(one, other)),+].contains(&true)
            }

            fn content<S: Product>(replica: &Replica<S>) -> Vec<String> {
                [$($subject::content(replica)),+].concat()
            }

            fn model(history: &[Dotted]) -> Vec<String> {
                [$($subject::model(history)),+].concat()
            }

            fn fingerprint<S: Product>(store: &Store<S>) -> u64 {
                store.fingerprint()
            }
        }
    };
}

together!(BroadcastSet, Counter, LwwMap);

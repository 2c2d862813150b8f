//! Individual cases for data types and rows, each with the entries that reproduce it.

use super::*;

#[test]
fn a_value_under_several_dots_is_stored_once_and_all_count() {
    let content =
        |node, seq| Dotted { node, epoch: 0, seq, change: Change { tag: Tag::BARE, fields: vec![Field::Number(5)] } };
    let history = [content(0, 1), content(1, 1), content(0, 2)];

    let mut replica = observer::<Tiny>();
    let outcomes = history.each_ref().map(|dotted| deliver(&mut replica, dotted));

    assert_eq!(outcomes, [Outcome::News, Outcome::Covered, Outcome::Covered]);
    assert_eq!(replica.store.set.values().collect::<Vec<_>>(), [Value::Int(5)]);
    assert_eq!(frontiers(&replica), [("b".into(), 2), ("n10".into(), 1)]);
}

#[test]
fn superseded_entries_count_as_applied_even_if_never_received() {
    let cell = |seq, number| Dotted {
        node: 2,
        epoch: 7,
        seq,
        change: Change { tag: Sign::P.tag(), fields: vec![Field::Number(number)] },
    };
    let mut late = observer::<Tiny>();

    assert_eq!(deliver(&mut late, &cell(3, 30)), Outcome::News);
    assert_eq!(frontiers(&late), []);
    assert_eq!(deliver(&mut late, &cell(1, 10)), Outcome::Covered);
    assert_eq!(deliver(&mut late, &cell(2, 20)), Outcome::Covered);
    assert_eq!(frontiers(&late), [("n2@7".into(), 3)]);

    let mut never = observer::<Tiny>();
    transfer(&late, &mut never, Since::TheDigest);
    assert_eq!(whole(&late, Counter::content), whole(&never, Counter::content));
}

#[test]
fn writes_are_ordered_by_timestamp_then_node_then_epoch() {
    let write = |node: usize, epoch, seq, stamp| Dotted {
        node,
        epoch,
        seq,
        change: Change {
            tag: WRITE,
            fields: vec![
                Field::Text("k".into()),
                Field::Text(format!("{}@{epoch}#{seq}", NODES[node])),
                Field::Number(stamp),
            ],
        },
    };

    // In ascending order: by timestamp, then by the bytes of the id (`n10` before `n2`), then numerically by epoch.
    let ascending = [
        write(4, 12, 1, 8),
        write(0, 12, 1, 9),
        write(1, 0, 1, 9),
        write(1, 7, 1, 9),
        write(1, 12, 1, 9),
        write(2, 0, 1, 9),
    ];

    for count in 2..=ascending.len() {
        let writes = &ascending[..count];
        let expected = LwwMap::model(&writes[count - 1..]);
        permutations(count, &mut |order| {
            let mut replica = observer::<Tiny>();
            for at in order {
                deliver(&mut replica, &writes[*at]);
            }

            assert_eq!(LwwMap::content(&replica), expected, "{order:?}");
            for Dotted { node, epoch, .. } in writes {
                let row = row(&mut replica, *node, *epoch);
                assert_eq!(replica.causality.rows.get(row).frontier, 1, "{order:?}");
            }
        });
    }
}

#[test]
fn foreign_cells_are_separate_from_the_row_that_carried_them() {
    let mut replica = observer::<Tiny>();
    let cell = |seq, sign: Sign, of: &str, number| Dotted {
        node: 0,
        epoch: 7,
        seq,
        change: Change { tag: sign.tag(), fields: vec![Field::Text(of.into()), Field::Number(number)] },
    };

    for dotted in [
        cell(1, Sign::P, "n10", 10),
        cell(2, Sign::N, "n10", 3),
        cell(3, Sign::P, "n2@12", 5),
        cell(4, Sign::P, "n10", 7),
    ] {
        deliver(&mut replica, &dotted);
    }

    let expected = ["n10@0 N 3", "n10@0 P 10", "n2@12 P 5"];
    assert_eq!(Counter::content(&replica), expected);
    assert_eq!(replica.store.counter.value(), 12);
    assert_eq!(frontiers(&replica), [("b@7".into(), 4)]);

    let mut other = observer::<Tiny>();
    transfer(&replica, &mut other, Since::TheBeginning);
    assert_eq!(Counter::content(&other), expected);
}

#[test]
fn slightly_different_states_have_different_fingerprints() {
    let one_and_five = [Field::Number(1), Field::Number(5), Field::Text("5".into())];
    let mut changes = Vec::new();
    for first in &one_and_five {
        changes.push(Change { tag: Tag::BARE, fields: vec![first.clone()] });
        for second in &one_and_five {
            let write = |stamp| vec![first.clone(), second.clone(), Field::Number(stamp)];
            changes.extend([1, 5].map(|stamp| Change { tag: WRITE, fields: write(stamp) }));
        }
    }
    for tag in Sign::ALL.map(Sign::tag) {
        for number in [1, 5].map(Field::Number) {
            let names = ["b", "b@12", "n10"].map(|name| Field::Text(name.into()));
            changes.extend(names.map(|name| Change { tag, fields: vec![name, number.clone()] }));
            changes.push(Change { tag, fields: vec![number] });
        }
    }

    let all: BTreeSet<u64> = changes
        .iter()
        .map(|change| observer_of::<Tiny>(&[dotted(1, &(0, 7, change.clone()))]).store.fingerprint())
        .collect();
    assert_eq!(all.len(), changes.len());
}

#[test]
fn every_full_table_rejects_a_dot_that_fits_elsewhere() {
    let numbers = |from: u64| (from..).map(Field::Number);
    let texts = (0..).map(|at| Field::Text(format!("seven{at:02}")));
    let content = |value| Change { tag: Tag::BARE, fields: vec![value] };
    let write = |key| Change { tag: WRITE, fields: vec![key, Field::Number(0), Field::Number(1)] };

    full::<BroadcastSet>(&mut numbers(0).map(content), 4, Bound::Values(4));
    full::<BroadcastSet>(&mut numbers(1_000).map(content), 4, Bound::Values(4));
    full::<BroadcastSet>(&mut texts.clone().map(content), 2, Bound::SetText(16));
    full::<LwwMap>(&mut texts.map(write), 2, Bound::Keys(2));
    full::<LwwMap>(&mut numbers(0).map(write), 2, Bound::Keys(2));
}

/// Asserts that the first `fitting` changes fit and the next one fails with `bound`, both as local changes and as a
/// peer's entries.
fn full<T: Subject>(changes: &mut dyn Iterator<Item = Change>, fitting: u64, bound: Bound) {
    let changes: Vec<Change> = changes.take(fitting as usize + 1).collect();
    let (last, first) = changes.split_last().expect("there is at least one change");
    let refused = Refused::Full(bound);
    let mut local = observer::<Cramped>();
    let mut remote = observer::<Cramped>();
    let mut large = observer::<Tiny>();
    let dotted = |seq: u64, change: &Change| Dotted { node: 1, epoch: 7, seq, change: change.clone() };

    for (seq, change) in (1..).zip(first) {
        let dot = change.with_entry(|entry| local.update(entry)).expect("the replica has capacity");
        assert_eq!(dot.map(|dot| dot.seq), Some(seq));
        assert_eq!(deliver(&mut remote, &dotted(seq, change)), Outcome::News);
        assert_eq!(deliver(&mut large, &dotted(seq, change)), Outcome::News);
    }

    let local_before = whole(&local, T::content);
    let remote_before = whole(&remote, T::content);
    let last = dotted(fitting + 1, last);
    assert_eq!(last.change.with_entry(|entry| local.update(entry)), Err(WriteError::Full(bound)));
    assert_eq!(deliver(&mut remote, &last), Outcome::Refused(refused));
    assert_eq!(whole(&local, T::content), local_before);
    assert_eq!(whole(&remote, T::content), remote_before);
    assert_eq!(local.own_seq(), fitting);
    assert_eq!(frontiers(&remote), vec![("n10@7".into(), fitting)]);

    assert_eq!(deliver(&mut large, &last), Outcome::News);
    assert_eq!(frontiers(&large), [("n10@7".into(), fitting + 1)]);

    // The dot was not consumed, so the next change that fits gets it.
    let cell = Entry::new(Sign::P.tag(), &[Arg::Int(1)]).expect("a cell has one argument");
    assert_eq!(local.update(&cell).map(|dot| dot.map(|dot| dot.seq)), Ok(Some(fitting + 1)));
}

#[test]
fn only_the_current_epoch_creates_own_dots() {
    let mut replica = observer::<Tiny>();
    let own = replica.own_row().expect("the epoch has started");
    replica.update(&Entry::bare(Arg::Int(1))).expect("the replica has capacity");
    let before = whole(&replica, Together::content);

    let forged = Entry::bare(Arg::Int(2));
    assert_eq!(replica.merge(Dot { row: own, seq: 2 }, &forged), Outcome::Impostor);
    assert_eq!(
        replica.merge(Dot { row: own, seq: 1 }, &forged),
        Outcome::Impostor,
        "a used dot should not change its value"
    );
    assert_eq!(replica.merge(Dot { row: own, seq: 1 }, &Entry::bare(Arg::Int(1))), Outcome::Known);
    assert_eq!(replica.skip(own, 1, 9, u64::MAX), Outcome::Impostor);

    assert_eq!(before, whole(&replica, Together::content));
}

#[test]
fn a_superseded_own_change_is_told_apart_from_a_forgery() {
    let mut replica = observer::<Tiny>();
    let own = replica.own_row().expect("the epoch has started");
    let write = |value, stamp_us| Entry::three(WRITE, [Arg::Text("k"), Arg::Int(value), Arg::Int(stamp_us)]);
    for entry in
        [write(1, 10), write(2, 20), Entry::one(Sign::P.tag(), Arg::Int(3)), Entry::one(Sign::P.tag(), Arg::Int(5))]
    {
        replica.update(&entry).expect("the replica has capacity").expect("the entry is new");
    }

    let cell = |number| Entry::one(Sign::P.tag(), Arg::Int(number));
    let other = Entry::three(WRITE, [Arg::Text("z"), Arg::Int(1), Arg::Int(10)]);

    for (seq, entry, outcome) in [
        (1, write(1, 10), Outcome::Known),
        (2, write(2, 20), Outcome::Known),
        (3, cell(3), Outcome::Known),
        (4, cell(5), Outcome::Known),
        (1, other, Outcome::Impostor),
        (1, write(9, 30), Outcome::Impostor),
        (3, cell(6), Outcome::Impostor),
    ] {
        assert_eq!(replica.merge(Dot { row: own, seq }, &entry), outcome, "{seq}: {entry:?}");
    }
}

#[test]
fn own_counter_cells_change_only_locally_under_any_name() {
    let mut replica = replica_of::<Tiny>("b", 5);
    let first = replica.own_row().expect("the epoch has started");
    let cell = |args: &[Arg<'static>]| Entry::new(Sign::P.tag(), args).expect("a cell has at most two arguments");
    replica.update(&cell(&[Arg::Int(7)])).expect("the replica has capacity");
    let second = replica.take_epoch(9).expect("the replica has capacity");
    replica.update(&cell(&[Arg::Int(1)])).expect("the replica has capacity");
    assert_eq!(replica.own_row(), Some(second));
    assert_eq!(replica.own_seq(), 1);

    let other = row(&mut replica, 1, 3);
    let number = |replica: &Replica<Tiny>| [first, second].map(|row| replica.store.counter.cell(row, Sign::P));

    for (seq, name) in [(1, "b@5"), (2, "b@9")] {
        let before = whole(&replica, Together::content);
        for args in [[Arg::Text(name), Arg::Int(8)], [Arg::Text(name), Arg::Big(u64::MAX)]] {
            assert_eq!(replica.merge(Dot { row: other, seq }, &cell(&args)), Outcome::Impostor);
        }

        let node = &name[..1];
        let incarnation = name[2..].parse().expect("the name ends with an epoch");
        let structured = cell(&[Arg::Row { node, incarnation }, Arg::Int(8)]);
        assert_eq!(replica.merge(Dot { row: other, seq }, &structured), Outcome::Impostor);
        assert_eq!(replica.update(&structured), Err(WriteError::Impostor));
        assert_eq!(before, whole(&replica, Together::content));

        // One of the node's own changes is not a false claim.
        let known = cell(&[Arg::Text(name), Arg::Int(1)]);
        assert_eq!(replica.merge(Dot { row: other, seq }, &known), Outcome::Covered);
    }
    assert_eq!(number(&replica), [7, 1]);

    for row in [first, second] {
        assert_eq!(replica.merge(Dot { row, seq: 2 }, &cell(&[Arg::Int(9)])), Outcome::Impostor);
        assert_eq!(replica.skip(row, 1, 2, u64::MAX), Outcome::Impostor);
        assert_eq!(replica.skip(row, 0, 1, u64::MAX), Outcome::Known);
    }

    // Without its immunity, the row of the earlier epoch is like any other.
    replica.causality.rows.revoke_immunity(first);
    assert_eq!(replica.merge(Dot { row: first, seq: 2 }, &cell(&[Arg::Int(9)])), Outcome::News);
    assert_eq!(replica.merge(Dot { row: other, seq: 3 }, &cell(&[Arg::Text("b@5"), Arg::Int(10)])), Outcome::News);
    assert_eq!(replica.merge(Dot { row: second, seq: 2 }, &cell(&[Arg::Int(9)])), Outcome::Impostor);
    assert_eq!(number(&replica), [10, 1]);
    assert_eq!(replica.store.counter.value(), 11);
}

#[test]
fn a_counter_saturates_at_64_bits_and_recovers() {
    let mut replica = replica_of::<Tiny>("b", 5);
    let own = replica.own_row().expect("the epoch has started");
    let other = row(&mut replica, 1, 7);
    let cell = |sign: Sign, number| Entry::new(sign.tag(), &[Arg::unsigned(number)]).expect("one argument fits");
    let after = |replica: &Replica<Tiny>, delta| replica.store.counter.after(own, delta);
    let max = i64::MAX.cast_unsigned();

    for (sign, against, one) in [(Sign::P, Sign::N, 1), (Sign::N, Sign::P, -1)] {
        let mut replica = replica_of::<Tiny>("b", 5);
        row(&mut replica, 1, 7);
        let limit = if sign == Sign::P { max } else { max + 1 };
        assert_eq!(after(&replica, 0), Some((Sign::P, 0)));
        replica.update(&cell(sign, limit - 1)).expect("the replica has capacity");
        assert_eq!(after(&replica, one), Some((sign, limit)));
        assert_eq!(after(&replica, 2 * one), None);

        replica.update(&cell(sign, limit)).expect("the replica has capacity");
        assert_eq!(after(&replica, one), None);
        assert_eq!(after(&replica, -one), Some((against, 1)));

        // A peer that did not know that number has added more.
        assert_eq!(replica.merge(Dot { row: other, seq: 1 }, &cell(sign, 10)), Outcome::News);
        assert_eq!(after(&replica, one), None);
        assert_eq!(after(&replica, 0), Some((Sign::P, replica.store.counter.cell(own, Sign::P))));
        assert_eq!(after(&replica, -one), Some((against, 1)));
        assert_eq!(replica.store.counter.cells(), 2);
    }

    // A cell saturates before the counter's value does.
    replica.update(&cell(Sign::P, u64::MAX - 1)).expect("the replica has capacity");
    replica.update(&cell(Sign::N, u64::MAX - 1)).expect("the replica has capacity");
    assert_eq!(after(&replica, 1), Some((Sign::P, u64::MAX)));
    assert_eq!(after(&replica, 2), None);
    assert_eq!(after(&replica, -1), Some((Sign::N, u64::MAX)));
    assert_eq!(after(&replica, -2), None);
    assert_eq!(replica.store.counter.value(), 0);
    assert_eq!(replica.store.counter.cells(), 2);
    replica.update(&cell(Sign::P, u64::MAX)).expect("the replica has capacity");
    assert_eq!(replica.store.counter.cells(), 2);
}

#[test]
fn strings_are_limited_by_wire_size_and_unknown_tags_ignored() {
    let mut replica = replica_of::<Tiny>("b", 5);
    let own = replica.own_row().expect("the epoch has started");
    let fits = "\"".repeat(12);
    let long = "\"".repeat(13);
    assert!(replica.store.set.is_empty());
    let before = whole(&replica, Together::content);

    for entry in [
        Entry::bare(Arg::Text(&long)),
        Entry::new(WRITE, &[Arg::Text(&long), Arg::Int(1), Arg::Int(1)]).expect("three arguments fit"),
        Entry::new(WRITE, &[Arg::Int(1), Arg::Text(&long), Arg::Int(1)]).expect("three arguments fit"),
        Entry::new(Tag(b'?'), &[Arg::Int(1), Arg::Int(1), Arg::Int(1)]).expect("three arguments fit"),
        Entry::new(Tag(b'?'), &[Arg::Int(1)]).expect("one argument fits"),
    ] {
        assert_eq!(replica.change(&rumormill_core::Change::Entry(entry)), Err(WriteError::InvalidEntry), "{entry:?}");
    }

    assert_eq!(before, whole(&replica, Together::content));
    assert_eq!(replica.own_seq(), 0);

    for (seq, entry) in [
        (1, Entry::bare(Arg::Text(&fits))),
        (2, Entry::new(WRITE, &[Arg::Text(&fits), Arg::Text(&fits), Arg::Int(1)]).expect("three arguments fit")),
    ] {
        assert_eq!(replica.update(&entry), Ok(Some(Dot { row: own, seq })));
    }
    assert!(!replica.store.set.is_empty());
}

#[test]
fn the_set_hash_is_independent_of_order() {
    let set = |values: &[Value<'static>]| {
        let mut replica = replica_of::<Tiny>("b", 5);
        for value in values {
            replica.update(&Entry::bare((*value).into())).expect("the replica has capacity");
        }
        replica.store.set.hash()
    };

    let one = Value::Int(1);
    let two = Value::Text("1");
    assert_eq!(set(&[one, two]), set(&[two, one]));
    let hashes = [set(&[]), set(&[one]), set(&[two]), set(&[one, two]), set(&[Value::Int(-1)])];
    assert_eq!(hashes.iter().collect::<BTreeSet<_>>().len(), hashes.len());
}

#[test]
fn looking_up_a_row_by_name_creates_none() {
    let mut replica = replica_of::<Tiny>("b", 5);
    let zero = row(&mut replica, 1, 0);
    let seven = row(&mut replica, 1, 7);

    let find = |name| replica.causality.find_row(name);
    assert_eq!([find("n10"), find("n10@7"), find("b@5")], [Some(zero), Some(seven), replica.own_row()]);
    assert_eq!(["b", "n10@8", "n2", "x", "n10@07", "@7"].map(find), [None; 6]);
    assert_eq!(replica.causality.rows.len(), 3);
}

#[test]
fn every_pooled_row_has_both_counter_cells_in_its_vectors() {
    fn check<S: Product>() {
        let mut replica = replica_of::<S>("b", 5);
        let mut rows = vec![];
        for (node, epoch) in (0..5).flat_map(|node| (0..9).map(move |epoch| (node, epoch))) {
            let row = replica.causality.rows.find_or_add(NodeIndex(node), epoch, NODES[node as usize]);
            rows.extend(row);
        }

        assert_eq!(replica.causality.rows.len(), Tiny::LIMITS.rows);
        let own = replica.own_row().expect("the epoch has started");
        for row in rows.iter().copied().filter(|row| *row != own) {
            for (seq, sign) in [(1, Sign::P), (2, Sign::N)] {
                let number = 10 * u64::from(row.0) + seq;
                let cell = Entry::new(sign.tag(), &[Arg::unsigned(number)]).expect("one argument fits");
                assert_eq!(replica.merge(Dot { row, seq }, &cell), Outcome::News);
                assert_eq!(replica.store.counter.cell(row, sign), number);
            }
        }

        let first = rows[0];
        let mut shown = vec![];
        replica.store.vectors(Lane::Tick, |name, number| shown.push((name, [first, RowId(31), own].map(number))));
        let expected = |seq| [Some(10 * u64::from(first.0) + seq), Some(10 * 31 + seq), None];
        assert_eq!(shown, [("p_counters", expected(1)), ("n_counters", expected(2))]);

        // A row with one of the two cells reports both.
        let cell = Entry::new(Sign::N.tag(), &[Arg::Int(3)]).expect("one argument fits");
        replica.update(&cell).expect("the replica has capacity");
        let mut numbers = vec![];
        replica.store.vectors(Lane::Tick, |_, number| numbers.push(number(own)));
        assert_eq!(numbers, [Some(0), Some(3)]);
        replica.store.vectors(Lane::Push, |name, _| panic!("{name}"));
    }

    check::<Tiny>();
    check::<rumormill_core::storage::Heap>();
}

#[test]
fn an_entry_travels_on_the_lane_of_its_data_type() {
    let lane = Store::<Tiny>::lane;
    assert_eq!([Tag::BARE, WRITE].map(lane), [Some(Lane::Push); 2]);
    assert_eq!(Sign::ALL.map(|sign| lane(sign.tag())), [Some(Lane::Tick); 2]);
    assert_eq!(lane(Tag(b'?')), None);
    assert_eq!(Lane::ALL.map(Lane::at), [0, 1]);
    assert_eq!(Lane::ALL.map(Lane::default_interval_ms), [200, 100]);
}

#[test]
fn only_state_or_vector_changes_count_as_news() {
    for outcome in
        [Outcome::News, Outcome::Covered, Outcome::TooFarAhead { news: true }, Outcome::SkipTooFar { marked: true }]
    {
        assert!(outcome.is_news(), "{outcome:?}");
    }
    for outcome in [
        Outcome::Known,
        Outcome::Impostor,
        Outcome::Refused(Refused::ClockAhead),
        Outcome::TooFarAhead { news: false },
        Outcome::SkipTooFar { marked: false },
    ] {
        assert!(!outcome.is_news(), "{outcome:?}");
    }
}

#[test]
fn the_digest_depends_on_vector_and_state() {
    let sums = [(0, 0), (0, 1), (1, 0), (1, 1), (1, 2), (2, 1)].map(|(vector, state)| Sum { vector, state }.short());
    assert_eq!(sums.iter().collect::<BTreeSet<_>>().len(), sums.len());
}

#[test]
fn a_new_epoch_must_exceed_all_known_ones() {
    let mut replica = replica_of::<Tiny>("b", 5);
    replica.update(&Entry::bare(Arg::Int(1))).expect("the replica has capacity");
    row(&mut replica, 0, 8);
    let before = whole(&replica, Together::content);

    for epoch in [0, 4, 5, 7, 8] {
        assert_eq!(replica.take_epoch(epoch), Err(RowRefused::Taken));
    }
    assert_eq!(replica.own_seq(), 1);
    assert_eq!(before, whole(&replica, Together::content));

    let row = replica.take_epoch(9).expect("the replica has capacity");
    assert_eq!(replica.causality.name(row), ("b", 9));
    let dot = replica.update(&Entry::bare(Arg::Int(2))).expect("the replica has capacity");
    assert_eq!(dot, Some(Dot { row, seq: 1 }));
    assert_eq!(frontiers(&replica), [("b@5".into(), 1), ("b@9".into(), 1)]);
}

#[test]
fn a_node_starts_epochs_until_the_pool_is_exhausted() {
    let mut replica = replica_of::<Tiny>("b", 0);
    // Half of the pool is reserved, in equal shares for the members. A node may use all but the others' shares.
    let pool = Tiny::LIMITS.rows;
    let reserved_per_member = pool / 2 / NODES.len();
    let fits = pool - (NODES.len() - 1) * reserved_per_member;
    for epoch in 1..fits as u64 {
        assert!(replica.take_epoch(epoch).is_ok(), "{epoch}");
    }

    let own = replica.own_row();
    assert_eq!(replica.take_epoch(1_000), Err(RowRefused::Full));
    assert_eq!(replica.own_row(), own);
}

#[test]
fn a_row_is_created_only_by_an_applied_entry() {
    let mut replica = replica_of::<Cramped>("b", 5);
    let rows = |replica: &Replica<Cramped>| replica.causality.rows.len();
    let node = NodeIndex(1);
    let cell = |args: &[Arg<'static>]| Entry::new(Sign::P.tag(), args).expect("at most two arguments are passed");
    let write = Entry::new(WRITE, &[Arg::Int(1), Arg::Int(2), Arg::Big(u64::MAX)]).expect("three arguments fit");

    for (entry, outcome) in [
        (cell(&[Arg::Text("x@1"), Arg::Int(1)]), Outcome::Refused(Refused::Row(RowRefused::Stranger))),
        (cell(&[Arg::Text("b@5"), Arg::Int(1)]), Outcome::Impostor),
        (cell(&[Arg::Text("n10@8"), Arg::Text("x")]), Outcome::Refused(Refused::Unreadable)),
        (write, Outcome::Refused(Refused::ClockAhead)),
        (Entry::bare(Arg::Big(u64::MAX)), Outcome::Refused(Refused::Unreadable)),
    ] {
        let row = replica.open(node, 7).expect("the replica has capacity");
        assert_eq!(replica.merge(Dot { row, seq: 1 }, &entry), outcome);
        assert_eq!(replica.close(row), None, "{entry:?}");
        assert_eq!(rows(&replica), 1, "{entry:?}");
    }

    // The number 0 is already known, and its dot counts. The row that it names is not created.
    let row = replica.open(node, 7).expect("the replica has capacity");
    assert_eq!(replica.merge(Dot { row, seq: 1 }, &cell(&[Arg::Text("n10@8"), Arg::Int(0)])), Outcome::Covered);
    assert_eq!(replica.close(row), Some(row));
    assert_eq!(rows(&replica), 2);

    // An entry too far ahead is kept in its row.
    let row = replica.open(node, 9).expect("the replica has capacity");
    assert_eq!(replica.merge(Dot { row, seq: 999 }, &Entry::bare(Arg::Int(3))), Outcome::TooFarAhead { news: true });
    assert_eq!(replica.close(row), Some(row));
    assert_eq!(rows(&replica), 3);
    let row = replica.open(node, 10).expect("the replica has capacity");
    assert_eq!(replica.merge(Dot { row, seq: 999 }, &Entry::bare(Arg::Int(3))), Outcome::TooFarAhead { news: false });
    assert_eq!(replica.skip(row, 500, 600, u64::MAX), Outcome::TooFarAhead { news: false });
    assert_eq!(replica.close(row), None);
    assert_eq!(rows(&replica), 3);

    // An entry too far ahead that names another row is also kept, and that row is created.
    let row = replica.open(node, 11).expect("the replica has capacity");
    let named = cell(&[Arg::Text("n10@12"), Arg::Int(4)]);
    assert_eq!(replica.merge(Dot { row, seq: 999 }, &named), Outcome::TooFarAhead { news: true });
    assert_eq!(replica.close(row), Some(row));
    assert_eq!(rows(&replica), 5);

    // A full set refuses a value, but not a skip.
    for value in 10..13 {
        replica.update(&Entry::bare(Arg::Int(value))).expect("the replica has capacity");
    }
    let row = replica.open(node, 13).expect("the replica has capacity");
    let refused = replica.merge(Dot { row, seq: 1 }, &Entry::bare(Arg::Int(99)));
    assert_eq!(refused, Outcome::Refused(Refused::Full(Bound::Values(4))));
    assert_eq!(replica.close(row), None);
    assert_eq!(rows(&replica), 5);

    let row = replica.open(node, 13).expect("the replica has capacity");
    assert_eq!(replica.skip(row, 4, 5, u64::MAX), Outcome::Covered);
    assert_eq!(replica.close(row), Some(row));
    assert_eq!(rows(&replica), 6);
}

#[test]
fn a_skip_counts_up_to_its_bound() {
    let mut replica = replica_of::<Tiny>("b", 5);
    let id = row(&mut replica, 1, 7);
    let frontier = |replica: &Replica<Tiny>| replica.causality.rows.get(id).frontier;

    assert_eq!(replica.skip(id, 0, 1 << 62, 3), Outcome::SkipTooFar { marked: true });
    assert_eq!(frontier(&replica), 3);
    assert_eq!(replica.skip(id, 0, 1 << 62, 3), Outcome::SkipTooFar { marked: false });

    assert_eq!(replica.skip(id, 5, 1 << 62, 8), Outcome::SkipTooFar { marked: true });
    assert_eq!(replica.causality.rows.get(id).beyond().collect::<Vec<_>>(), [6, 7, 8]);
    assert_eq!(replica.skip(id, 5, 9, 4), Outcome::SkipTooFar { marked: false });
    assert_eq!(replica.skip(id, 5, 8, 8), Outcome::Known);
    assert_eq!(replica.skip(id, 0, 3, 0), Outcome::Known, "a known range should be Known even beyond the bound");

    assert_eq!(replica.skip(id, 1_000, 1_001, 2_000), Outcome::TooFarAhead { news: false });
    assert_eq!(replica.skip(id, 60, 2_000, 2_000), Outcome::Covered);
    assert_eq!(replica.causality.rows.get(id).highest(), 3 + 1 + WINDOW);
    assert_eq!(replica.skip(id, 3, 5, 5), Outcome::Covered);
    assert_eq!(frontier(&replica), 8);
}

//! Shows why a node that has lost its state needs a new epoch: reusing dots would lose data.

use super::*;

proptest! {
    #![proptest_config(seeded())]

    #[test]
    fn an_epoch_that_reuses_earlier_dots_loses_data(first in 1_u64..40, second in 1_u64..40) {
        let Restarted { survivor, restarted, content } = two_epochs(7, 7, first, second);
        let missing = |replica: &Replica<Tiny>, epochs: &[u64]| -> u64 {
            let values = content.iter().filter(|(epoch, _)| epochs.contains(epoch));
            values.filter(|(_, value)| !replica.store.set.contains(Value::Int(*value))).count() as u64
        };

        // Changes of the first epoch that peers have never return. Changes of the second epoch under the same dots are
        // mistaken for duplicates.
        prop_assert_eq!(missing(&restarted, &[1]), first);
        prop_assert_eq!(missing(&survivor, &[2]), first.min(second));
        if second >= first {
            // The version vectors are equal; only the fingerprints differ.
            prop_assert_eq!(survivor.sum().vector, restarted.sum().vector);
        }
        prop_assert_ne!(survivor.sum().state, restarted.sum().state);
    }

    #[test]
    fn an_epoch_with_its_own_incarnation_loses_nothing(first in 1_u64..40, second in 1_u64..40, later in 1_u64..9) {
        let Restarted { survivor, restarted, content } = two_epochs(7, 7 + later, first, second);
        for replica in [&survivor, &restarted] {
            for (_, value) in &content {
                prop_assert!(replica.store.set.contains(Value::Int(*value)), "{value} is lost");
            }
        }
        prop_assert_eq!(survivor.sum(), restarted.sum());
        prop_assert_eq!(restarted.own_seq(), second);
    }

    #[test]
    fn a_counter_keeps_the_additions_of_every_epoch(
        deltas in prop::collection::vec(prop::collection::vec(-9_i64..10, 0..6), 1..5),
    ) {
        let mut survivor = replica_of::<Tiny>(OBSERVER, 1);
        let mut expected = 0;

        for (epoch, deltas) in (1..).zip(&deltas) {
            let mut node = replica_of::<Tiny>("b", epoch);
            for delta in deltas {
                let row = node.own_row().expect("the epoch has started");
                let (sign, number) = node.store.counter.after(row, *delta).expect("the counter does not overflow");
                let cell = Entry::new(sign.tag(), &[Arg::unsigned(number)]).expect("one argument fits");
                node.update(&cell).expect("the replica has capacity");
                expected += i128::from(*delta);
            }

            transfer(&node, &mut survivor, Since::TheDigest);
            transfer(&survivor, &mut node, Since::TheDigest);
            prop_assert_eq!(node.store.counter.value(), expected);
            prop_assert_eq!(survivor.store.counter.value(), expected);
        }
    }
}

/// A node that crashed and restarted, and a peer that has received changes from both epochs.
struct Restarted {
    survivor: Replica<Tiny>,
    restarted: Replica<Tiny>,
    /// Every value that was sent, with the epoch that sent it.
    content: Vec<(u64, i64)>,
}

fn two_epochs(epoch: u64, next_epoch: u64, first: u64, second: u64) -> Restarted {
    let mut survivor = replica_of::<Tiny>(OBSERVER, 1);
    let mut content = Vec::new();
    let mut write = |replica: &mut Replica<Tiny>, epoch: u64, count: u64| {
        for at in 0..count {
            let value = (1_000 * epoch + at) as i64;
            replica.update(&Entry::bare(Arg::Int(value))).expect("the replica has capacity");
            content.push((epoch, value));
        }
    };

    let mut node = replica_of::<Tiny>("b", epoch);
    write(&mut node, 1, first);
    transfer(&node, &mut survivor, Since::TheDigest);

    let mut restarted = replica_of::<Tiny>("b", next_epoch);
    write(&mut restarted, 2, second);
    // Four rounds are more than enough.
    for _ in 0..4 {
        transfer(&restarted, &mut survivor, Since::TheDigest);
        transfer(&survivor, &mut restarted, Since::TheDigest);
    }
    Restarted { survivor, restarted, content }
}

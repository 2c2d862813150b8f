//! Shows why a node that has lost its state needs a new epoch: reusing dots would lose data.

use super::*;

proptest! {
    #![proptest_config(seeded())]

    #[test]
    fn an_epoch_that_reuses_earlier_dots_loses_data(first in 1_u64..40, second in 1_u64..40) {
        let Lives { survivor, reborn, content } = two_lives(7, 7, first, second);
        let lacks = |replica: &Replica<Tiny>, lives: &[u64]| -> u64 {
            let values = content.iter().filter(|(life, _)| lives.contains(life));
            values.filter(|(_, value)| !replica.store.set.contains(Value::Int(*value))).count() as u64
        };
        // Changes of the first epoch that peers have never return. Changes of the second epoch under the same dots are
        // mistaken for duplicates.
        prop_assert_eq!(lacks(&reborn, &[1]), first);
        prop_assert_eq!(lacks(&survivor, &[2]), first.min(second));
        if second >= first {
            // The version vectors are equal; only the fingerprints differ.
            prop_assert_eq!(survivor.sum().vector, reborn.sum().vector);
        }
        prop_assert_ne!(survivor.sum().state, reborn.sum().state);
    }

    #[test]
    fn an_epoch_with_its_own_incarnation_loses_nothing(first in 1_u64..40, second in 1_u64..40, later in 1_u64..9) {
        let Lives { survivor, reborn, content } = two_lives(7, 7 + later, first, second);
        for replica in [&survivor, &reborn] {
            for (_, value) in &content {
                prop_assert!(replica.store.set.contains(Value::Int(*value)), "{value} is lost");
            }
        }
        prop_assert_eq!(survivor.sum(), reborn.sum());
        prop_assert_eq!(reborn.own_seq(), second);
    }

    #[test]
    fn a_counter_keeps_the_additions_of_every_epoch(deltas in prop::collection::vec(prop::collection::vec(-9_i64..10, 0..6), 1..5)) {
        let mut survivor = replica_of::<Tiny>(OBSERVER, 1);
        let mut expected = 0;
        for (life, deltas) in (1..).zip(&deltas) {
            let mut node = replica_of::<Tiny>("b", life);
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
struct Lives {
    survivor: Replica<Tiny>,
    reborn: Replica<Tiny>,
    /// Every value that was sent, with the epoch that sent it.
    content: Vec<(u64, i64)>,
}

fn two_lives(life: u64, next_life: u64, first: u64, second: u64) -> Lives {
    let mut survivor = replica_of::<Tiny>(OBSERVER, 1);
    let mut content = Vec::new();
    let mut say = |replica: &mut Replica<Tiny>, life: u64, count: u64| {
        for at in 0..count {
            let value = (1_000 * life + at) as i64;
            replica.update(&Entry::bare(Arg::Int(value))).expect("the replica has capacity");
            content.push((life, value));
        }
    };
    let mut node = replica_of::<Tiny>("b", life);
    say(&mut node, 1, first);
    transfer(&node, &mut survivor, Since::TheDigest);
    let mut reborn = replica_of::<Tiny>("b", next_life);
    say(&mut reborn, 2, second);
    // Four rounds are more than enough.
    for _ in 0..4 {
        transfer(&reborn, &mut survivor, Since::TheDigest);
        transfer(&survivor, &mut reborn, Since::TheDigest);
    }
    Lives { survivor, reborn, content }
}

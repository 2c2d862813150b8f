//! The table of concurrent commands in `docs/guarantees.md#concurrent-commands`.

use super::*;

/// What all nodes have at first, the earlier and the later of two concurrent commands, and the result.
const PAIRS: &[(&str, &str, &str, &str)] = &[
    ("", "set k a 90000", "set k b", "b"),
    ("", "set k a", "set k b 90000", "b expires"),
    ("set k 0", "set k a", "del k", "-"),
    ("set k 0", "del k", "set k a", "a"),
    ("", "set k a", "del k", "-"),
    ("", "incr k 1", "incr k 2", "3"),
    ("incr k 10", "incr k 1", "incr k 2", "13"),
    ("set k 10", "incr k 1", "incr k 2", "13"),
    ("set k 10", "incr k 1", "set k 5", "5"),
    ("incr k 10", "set k 5", "incr k 1", "5"),
    ("", "incr k 1", "set k 5", "5"),
    ("", "set k 5", "incr k 1", "6"),
    ("", "set k a", "incr k 1", "1"),
    ("incr k 10", "del k", "incr k 1", "-"),
    ("", "incr k 1", "del k", "-"),
    ("", "del k", "incr k 1", "1"),
    ("", "incr k 1", "del k; incr k 2", "2"),
    ("incr k 10 & expire k 400", "", "incr k 1", "-"),
    ("set k a", "expire k 90000", "expire k 400", "-"),
    ("set k a", "expire k 400", "expire k 90000", "a expires"),
    ("set k a 90000", "expire k 400", "persist k", "a"),
    ("set k a 90000", "persist k", "expire k 80000", "a expires"),
    ("set k a 90000", "del k", "expire k 80000", "-"),
    ("hset k f a & expire k 90000", "del k", "persist k", "-"),
    ("set k a 90000", "set k b", "expire k 400", "b"),
    ("set k a 400", "", "expire k 90000", "a expires"),
    ("hset k f a g b & expire k 400", "", "expire k 90000", "{f=a,g=b} expires"),
    ("sadd k a b", "sadd k a", "srem k a", "[a,b]"),
    ("sadd k a", "srem k a", "sadd k b", "[b]"),
    ("hset k f a g b", "hset k f c", "hdel k f", "{f=c,g=b}"),
    ("hset k f a", "hset k f b g b", "hset k f c h c", "{f=c,g=b,h=c}"),
    ("", "hset k f b g b", "hset k f c h c", "{f=c,g=b,h=c}"),
    ("hset k f a", "del k", "hset k g b", "-"),
    ("sadd k a", "del k", "sadd k b", "-"),
    ("", "sadd k a", "del k", "-"),
    ("", "hset k f a", "del k", "-"),
    ("", "del k", "hset k f a", "{f=a}"),
    ("", "hset k f a", "del k & hset k g b", "{g=b}"),
    ("hset j g b", "hset k f a", "rename j k & del j", "{g=b}"),
    ("hset k f a", "del k; hset k g b", "del k", "-"),
    ("", "hset k f a", "set k a; expire k 0", "-"),
    ("", "sadd k a", "hset k f b", "{f=b}"),
    ("", "hset k f b", "set k a", "a"),
    // The loser is deleted, so it does not reappear when the winner expires.
    ("", "hset k f b", "set k a 9000", "-"),
    ("", "set k a", "sadd k b & expire k 9000", "-"),
    // Each count leaves with its own window.
    ("", "incr k 1; expire k 9000", "incr k 2; expire k 90000", "2 expires"),
    ("", "incrf k 0.1", "incrf k 0.2", "0.3"),
    ("set k 1000.1", "incrf k 0.1", "incrf k -2", "998.2"),
    ("incr k 1", "incrf k 0.5", "incr k 1", "2.5"),
    ("", "set k 1.5", "incr k 1", "2.5"),
    ("", "hincr k f 1", "hincr k f 2", "{f=3}"),
    ("hset k g a", "hincr k f 1; hincr k f 4", "hincr k f 2", "{f=7,g=a}"),
    ("hset k f 10", "hincr k f 1", "hincrf k f 0.5", "{f=11.5}"),
    ("hset k f 10", "hincr k f 1", "hset k f 5", "{f=5}"),
    ("hincr k f 10", "hset k f 5", "hincr k f 1", "{f=5}"),
    ("hset k g a", "hincr k f 1", "hset k f 5", "{f=5,g=a}"),
    ("hset k g a", "hset k f 5", "hincr k f 1", "{f=6,g=a}"),
    ("", "hset k f 5", "hincr k f 1", "{f=6}"),
    ("", "hset k f a", "hincr k f 1", "{f=1}"),
    ("hset k f 10 g a", "hdel k f", "hincr k f 1", "{g=a}"),
    ("hincr k f 10", "hdel k f", "hincr k f 1", "-"),
    ("hset k g a", "hincr k f 1", "hincr k f 2; hdel k f", "{f=1,g=a}"),
    ("hincr k f 10", "del k", "hincr k f 1", "-"),
    ("", "zincr k a 1", "zincr k a 0.5", "<a=1.5>"),
    ("zadd k a 10", "zincr k a 1", "zincr k a 2", "<a=13>"),
    ("zadd k a 10", "zincr k a inf", "zincr k a -inf", "<a=0>"),
    ("zadd k a 10", "zadd k a 5", "zincr k a 1", "<a=5>"),
    ("zadd k b 0", "zadd k a 5", "zincr k a 1", "<a=6,b=0>"),
    ("zadd k a 10 b 0", "zrem k a", "zincr k a 1", "<b=0>"),
    ("zadd k b 0", "zincr k a 1", "zincr k a 2; zrem k a", "<a=1,b=0>"),
    ("", "zadd k a 1 b 1", "zadd k a 2 c 2", "<a=2,b=1,c=2>"),
    ("zadd k a 1 b 9", "zadd k a 2", "zrem k a", "<a=2,b=9>"),
    ("zadd k a 1", "zadd k b 2", "ztrim k 5", "<b=2>"),
    ("zadd k a 1 & expire k 400", "", "zadd k b 2 & expire k 90000", "<a=1,b=2> expires"),
    // The first node sees the key expire and creates it again.
    ("zadd k a 1 & expire k 400", "wait; zadd k c 3", "zadd k b 2 & expire k 90000", "<a=1,b=2,c=3>"),
    ("zadd k a 1", "del k", "zadd k b 2", "-"),
    ("", "zadd k a 1", "del k", "-"),
];

#[test]
fn concurrent_commands_have_the_documented_result_on_every_node() {
    for (strategy, [first, second]) in Strategy::ALL.into_iter().zip([[0, 1], [1, 0]]) {
        for pair @ (before, earlier, later, expected) in PAIRS {
            let mut sim = Sim::three(strategy, 100);
            sim.send(2, before);
            sim.run_for_ms(300);

            sim.partition(&[first]);
            let (earlier, after_wait) = earlier.split_once("wait;").unwrap_or((earlier, ""));
            sim.send(first, earlier);
            sim.run_for_ms(10);
            sim.send(second, later);
            sim.run_for_ms(if earlier.is_empty() { 20_000 } else { 10 });
            sim.send(first, after_wait);

            sim.heal();
            sim.run_for_ms(40_000);
            sim.assert_shown("k", expected, &format!("{pair:?}"));

            // Whatever the result is, a deletion frees all of its entries.
            sim.send(2, "del k");
            sim.run_for_ms(20_000);
            assert_eq!([0, 1, 2].map(|at| sim.used(at)), [0; 3], "{pair:?}: {}", sim.summary());
        }
    }
}

#[test]
fn a_removal_reaches_all_generations_that_were_created_concurrently() {
    let mut sim = Sim::three(Strategy::Relay, 100);
    for at in 0..3 {
        sim.send(at, &format!("hset k all {at} only{at} x"));
    }
    sim.run_for_ms(500);

    assert_eq!(sim.send(0, "hset k only1 y"), "Ok(0)");
    assert_eq!(sim.send(0, "hdel k all only0"), "Ok(2)");

    sim.run_for_ms(500);
    sim.assert_shown("k", "{only1=y,only2=x}", "");
    assert_eq!(sim.snapshot(1).len(), 1);
}

//! Simulated members for the core's part of the program.

use rumormill_core::storage::Heap;
use rumormill_core::typed::{Found, Key, Transaction};
use rumormill_core::{Config, Member, Options};
use rumormill_sim::{Cluster, Links};

pub type Nodes = Cluster<Member<Heap>>;

pub fn key(name: &str) -> Key<'_> {
    Key::new(0, name.as_bytes())
}

/// Two members that have had time to switch their feature level, which is 2 unless `adjust` changes it.
pub fn pair(adjust: impl Fn(&mut Options)) -> Nodes {
    let ids = ["n0", "n1"];
    let mut nodes = Nodes::vacant(ids, Links::default(), 1);
    for at in 0..2 {
        nodes.start(at, |seat| {
            let mut options = Options::new(seat.config(Config::default()));
            (options.feature_level, options.large_entries, options.fast_transfers) = (2, true, true);
            adjust(&mut options);
            Member::join_with_options(options, seat.id, ids, seat.now).unwrap()
        });
    }
    nodes.run_for_ms(30_000);
    nodes
}

/// Returns whether the transaction was committed.
pub fn try_write(nodes: &mut Nodes, at: usize, body: impl FnOnce(&mut Transaction<'_, Heap>)) -> bool {
    let is_committed = nodes.with(at, |member, now| member.transact(now, body).1.is_ok());
    nodes.run_for_ms(1);
    is_committed
}

pub fn write(nodes: &mut Nodes, at: usize, body: impl FnOnce(&mut Transaction<'_, Heap>)) {
    assert!(try_write(nodes, at, body));
}

pub fn read<T>(nodes: &mut Nodes, at: usize, name: &str, body: impl FnOnce(Found<'_, '_, Heap>) -> T) -> Option<T> {
    nodes.with(at, |member, now| member.keys(now).get(&key(name)).map(body))
}

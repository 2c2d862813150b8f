//! Generates log requests as Maelstrom does: half are sends and half are polls, and clients occasionally switch keys.

use std::collections::{BTreeMap, BTreeSet};

use rand::RngExt as _;
use rand_xorshift::XorShiftRng;

use crate::history::{Answer, Call, Op, Outcome};
use crate::settings::Settings;
use crate::workload::data_type::{Calls, KeyPool, Slot};

/// One in this many operations assigns new keys to the client.
const REASSIGN_PERIOD: u32 = 64;
/// One in this many assignments also includes all keys with unpolled messages.
const ASSIGN_UNSEEN_PERIOD: u32 = 3;
/// The mean number of seconds between a client's crashes. Its successor has no keys.
const CRASH_INTERVAL_S: f64 = 30.0;
/// The keys whose commits are listed at the end. They are few, because a node may ask a service for each in turn.
const INSPECTED_KEYS: usize = 8;

/// All clients, and what they know of the logs.
#[derive(Debug)]
pub(super) struct Readers {
    pool: KeyPool,
    /// For each client: its keys, and the offset from which it polls each.
    positions: BTreeMap<usize, BTreeMap<u64, i64>>,
    /// The highest offset of each key that some client has seen.
    highest: BTreeMap<u64, i64>,
    /// The highest offset that was polled and committed.
    polled: BTreeMap<u64, i64>,
    /// The fraction of operations before which a client crashes.
    crashes: f64,
    /// The clients that have started their final reads.
    last: BTreeSet<usize>,
}

impl Readers {
    pub(super) fn new(settings: &Settings) -> Self {
        Self {
            pool: KeyPool::new(settings.keys),
            positions: BTreeMap::new(),
            highest: BTreeMap::new(),
            polled: BTreeMap::new(),
            crashes: settings.concurrency as f64 / (CRASH_INTERVAL_S * settings.rate),
            last: BTreeSet::new(),
        }
    }

    fn send(&mut self, rng: &mut XorShiftRng) -> Call {
        let slot = self.pool.pick(rng);
        let Slot { key, value } = self.pool.write(slot);
        Call::Send { key, value }
    }

    fn assign_keys(&self, rng: &mut XorShiftRng) -> Call {
        let slot = self.pool.pick(rng);
        let mut keys = BTreeSet::from([self.pool.key(slot)]);
        if rng.random_range(0..ASSIGN_UNSEEN_PERIOD) == 0 {
            let is_unseen = |(key, highest): &(&u64, &i64)| self.polled.get(key).is_none_or(|polled| polled < highest);
            keys.extend(self.highest.iter().filter(is_unseen).map(|(key, _)| *key));
        }
        Call::Committed(keys.into_iter().collect())
    }

    fn poll(&self, client: usize) -> Call {
        let keys = self.positions.get(&client).into_iter().flatten();
        Call::Poll(keys.map(|(key, offset)| (*key, *offset)).collect())
    }

    /// Records the messages that a client received. Returns the offsets that it has reached and will commit.
    fn receive(&mut self, client: usize, messages: &[(u64, Vec<(i64, i64)>)]) -> Vec<(u64, i64)> {
        let highest = |list: &Vec<(i64, i64)>| list.iter().map(|(offset, _)| *offset).max();
        let read: Vec<(u64, i64)> = messages.iter().filter_map(|(key, list)| Some((*key, highest(list)?))).collect();
        for (key, offset) in &read {
            self.positions.entry(client).or_default().insert(*key, offset.saturating_add(1));
            raise(&mut self.highest, *key, *offset);
        }
        read
    }
}

fn raise(offsets: &mut BTreeMap<u64, i64>, key: u64, offset: i64) {
    let known = offsets.entry(key).or_insert(offset);
    *known = offset.max(*known);
}

impl Calls for Readers {
    fn draw(&mut self, client: usize, rng: &mut XorShiftRng, is_write: bool) -> Call {
        if rng.random::<f64>() < self.crashes {
            self.positions.remove(&client);
        }
        if rng.random_range(0..REASSIGN_PERIOD) == 0 {
            return self.assign_keys(rng);
        }
        if is_write { self.send(rng) } else { self.poll(client) }
    }

    fn ended(&mut self, op: &Op) -> Option<Call> {
        let Outcome::Ok { answer } = &op.outcome else {
            // After an unknown outcome, a new client replaces this one.
            if matches!(op.outcome, Outcome::Info { .. }) && !matches!(op.call, Call::Committed(_)) {
                self.positions.remove(&op.client);
            }
            return None;
        };

        match (&op.call, answer) {
            (Call::Send { key, .. }, Answer::Offset(offset)) => raise(&mut self.highest, *key, *offset),
            (Call::Commit(read), _) => {
                for (key, offset) in read {
                    raise(&mut self.polled, *key, *offset);
                }
            }
            (Call::Poll(_), Answer::Messages(messages)) => {
                let read = self.receive(op.client, messages);
                return (!read.is_empty()).then_some(Call::Commit(read));
            }
            // Maelstrom looks for a key in the body of the reply, not in its `offsets`, and so starts a new key at 0.
            (Call::Committed(keys), Answer::Offsets(_)) => {
                let before = self.positions.remove(&op.client).unwrap_or_default();
                let from = |key: &u64| before.get(key).copied().unwrap_or(0);
                self.positions.insert(op.client, keys.iter().map(|key| (*key, from(key))).collect());
            }
            _ => {}
        }
        None
    }

    /// At the end, every client reads all keys from the start, until it has every message that was observed.
    fn last(&mut self, client: usize) -> Option<Call> {
        let is_first_final_read = self.last.insert(client);
        if is_first_final_read {
            self.positions.insert(client, self.highest.keys().map(|key| (*key, 0)).collect());
        }

        let positions = self.positions.get(&client)?;
        let is_behind = |(key, highest): (&u64, &i64)| positions.get(key).is_some_and(|next| next <= highest);
        self.highest.iter().any(is_behind).then(|| self.poll(client))
    }

    /// Lists the committed offsets that have advanced furthest. During the load, clients rarely list a key after its
    /// commits have had time to spread.
    fn inspection(&self) -> Vec<Call> {
        let mut keys: Vec<u64> = self.polled.keys().copied().collect();
        keys.sort_by_key(|key| std::cmp::Reverse(self.polled[key]));
        keys.truncate(INSPECTED_KEYS);

        if keys.is_empty() { Vec::new() } else { vec![Call::Committed(keys)] }
    }
}

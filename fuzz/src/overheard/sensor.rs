//! A node of the fleet, and what the checks read from it.

use rumormill_core::storage::Limits;
use rumormill_core::{Change, Config, Instant, Member, NodeIndex, Now, Value, fixed_storage};

use super::{Contents, Input};

fixed_storage! {
    struct Field { nodes: 10, rows: 40, known_peers: 10, values: 256, keys: 20, rumors: 8, ..Limits::LEAST }
}

fn now(ms: u64) -> Now {
    Now { at: Instant::from_millis(ms), wall_us: Some(1_700_000_000_000_000 + 1_000 * ms) }
}

pub(super) struct Sensor(Box<Member<Field>>);

impl Sensor {
    /// Starts node `at` of these ids in an incarnation, at a time in milliseconds.
    pub(super) fn boot(at: usize, ids: &[&str], incarnation: u64, ms: u64) -> Self {
        let config = Config { incarnation, ..Config::default() };
        Self(Box::new(Member::join(config, ids[at], ids.iter().copied(), now(ms)).expect("the settings are valid")))
    }

    /// Returns the frames that the node then sends, with their recipients.
    pub(super) fn handle(&mut self, ms: u64, input: Input<'_>) -> Vec<(usize, Vec<u8>)> {
        let mut update = |change| _ = self.0.update(now(ms), change).expect("there is enough capacity");
        match input {
            Input::Broadcast(value) => update(Change::Broadcast(Value::Int(value))),
            Input::Add => update(Change::Add(1)),
            Input::Write(key, value) => update(Change::Write { key: Value::Int(key), value: Value::Int(value) }),
            Input::Delete(key) => update(Change::Delete { key: Value::Int(key) }),
            Input::Timer => self.0.handle_timeout(now(ms)),
            Input::Receive(from, frame) => self.0.handle_compact(now(ms), from, frame).expect("the frame is valid"),
            Input::Overhear(from, frame) => self.0.handle_overheard(now(ms), from, frame).expect("the frame is valid"),
        }

        let mut frames = Vec::new();
        loop {
            let mut frame = Vec::new();
            let Some(to) = self.0.poll_compact(now(ms), 222, &mut frame).expect("the frame fits") else {
                return frames;
            };
            frames.push((to.at(), frame));
        }
    }

    pub(super) fn due_ms(&self) -> Option<u64> {
        Some(self.0.poll_timeout()?.at.as_micros().div_ceil(1_000))
    }

    pub(super) fn sum(&self) -> (u64, u64) {
        (self.0.digest().vector, self.0.digest().state)
    }

    pub(super) fn contents(&self) -> Contents {
        let store = self.0.store();
        let entry = |key| match store.map.get(Value::Int(key))?.0 {
            Value::Int(value) => Some((key, value)),
            Value::Text(_) => unreachable!("no string was written"),
        };
        let set = (0..256).filter(|value| store.set.contains(Value::Int(*value))).collect();
        Contents { set, counter: store.counter.value(), keys: (0..20).filter_map(entry).collect() }
    }

    /// The incarnation of a peer, if the node reports that it has the same state.
    pub(super) fn agreeing(&self, peer: usize) -> Option<u64> {
        let peer = NodeIndex(peer as u32);
        self.0.standing(peer, Instant::ZERO).agrees.then(|| self.0.gossip().incarnation_of(peer).unwrap_or(0))
    }

    /// How many members are known to have all changes of this node.
    pub(super) fn reported_copies(&mut self) -> usize {
        self.0.copies(self.0.latest_change())
    }
}

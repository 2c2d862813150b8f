// `Sensor` for the core that the including module imports as `version`. That module also defines `overhear`.

use version::storage::Limits;
use version::{Change, Config, Instant, Member, NodeIndex, Now, Value};

use crate::overheard::{Contents, Input, Sensor};

version::fixed_storage! {
    struct Field { nodes: 10, rows: 40, known_peers: 10, values: 256, keys: 20, rumors: 8, ..Limits::LEAST }
}

fn now(ms: u64) -> Now {
    Now { at: Instant::from_millis(ms), wall_us: Some(1_700_000_000_000_000 + 1_000 * ms) }
}

/// See [`Boot`](crate::overheard::Boot).
pub fn boot(at: usize, ids: &[&str], incarnation: u64, ms: u64) -> Box<dyn Sensor> {
    let config = Config { incarnation, ..Config::default() };
    Box::new(Member::<Field>::join(config, ids[at], ids.iter().copied(), now(ms)).expect("the settings are valid"))
}

impl Sensor for Member<Field> {
    fn handle(&mut self, ms: u64, input: Input<'_>) -> Vec<(usize, Vec<u8>)> {
        let mut update = |change| _ = self.update(now(ms), change).expect("there is enough capacity");
        match input {
            Input::Broadcast(value) => update(Change::Broadcast(Value::Int(value))),
            Input::Add => update(Change::Add(1)),
            Input::Write(key, value) => update(Change::Write { key: Value::Int(key), value: Value::Int(value) }),
            Input::Delete(key) => update(Change::Delete { key: Value::Int(key) }),
            Input::Timer => self.handle_timeout(now(ms)),
            Input::Receive(from, frame) => self.handle_compact(now(ms), from, frame).expect("the frame is valid"),
            Input::Overhear(from, frame) => overhear(self, now(ms), from, frame),
        }

        let mut frames = Vec::new();
        loop {
            let mut frame = Vec::new();
            let Some(to) = self.poll_compact(now(ms), 222, &mut frame).expect("the frame fits") else { return frames };
            frames.push((to.at(), frame));
        }
    }

    fn due_ms(&self) -> Option<u64> {
        Some(self.poll_timeout()?.at.as_micros().div_ceil(1_000))
    }

    fn sum(&self) -> (u64, u64) {
        (self.digest().vector, self.digest().state)
    }

    fn contents(&self) -> Contents {
        let store = self.store();
        let entry = |key| match store.map.get(Value::Int(key))?.0 {
            Value::Int(value) => Some((key, value)),
            Value::Text(_) => unreachable!("no string was written"),
        };
        let set = (0..256).filter(|value| store.set.contains(Value::Int(*value))).collect();
        Contents { set, counter: store.counter.value(), keys: (0..20).filter_map(entry).collect() }
    }

    fn agreeing(&self, peer: usize) -> Option<u64> {
        let peer = NodeIndex(peer as u32);
        self.standing(peer, Instant::ZERO).agrees.then(|| self.gossip().incarnation_of(peer).unwrap_or(0))
    }

    fn reported_copies(&mut self) -> usize {
        self.copies(self.latest_change())
    }
}

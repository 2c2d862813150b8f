//! The set workloads, `broadcast` and `g-set`. Clients add unique values and read the set.
//!
//! `set_full` and `convergence` find lost values, and so decide challenge 3. `missing` explains such a loss.

mod convergence;
mod duplicates;
pub(crate) mod inside;
mod missing;
mod reads;
mod set_full;
#[cfg(test)]
mod set_full_tests;
mod sets;

use rand::RngExt as _;
use rand_xorshift::XorShiftRng;
use rumormill_core::Workload;

#[cfg(test)]
use super::data_type::Done;
use super::data_type::{Calls, DataType, Effect, Wrong};
use super::fields::Fields;
use crate::check::{Checker, final_state, monotonic, phantom, staleness};
use crate::history::{Answer, Call};
use crate::settings::{Settings, ValueKind};

/// The maximum number of values in one `gossip_sync` request.
const PRELOAD_BATCH_SIZE: usize = 10_000;

/// Maelstrom's broadcast.
pub(crate) static BROADCAST: Set = Set {
    name: "broadcast",
    of_node: Workload::Broadcast,
    add: "broadcast",
    element: "message",
    list: &["messages"],
    needs_topology: true,
    repeats: false,
    handles_errors: true,
};

/// Maelstrom's grow-only set.
pub(crate) static G_SET: Set = Set {
    name: "g-set",
    of_node: Workload::GSet,
    add: "add",
    element: "element",
    list: &["value"],
    needs_topology: false,
    repeats: true,
    handles_errors: false,
};

/// A set workload, and the names in its messages.
#[derive(Debug)]
pub(crate) struct Set {
    name: &'static str,
    of_node: Workload,
    /// The request that adds a value.
    add: &'static str,
    /// The key of that value.
    element: &'static str,
    /// The only key of a read's reply, which lists the values.
    list: &'static [&'static str; 1],
    needs_topology: bool,
    /// Whether clients add some values again, as they do after a lost reply.
    repeats: bool,
    handles_errors: bool,
}

impl DataType for Set {
    fn name(&self) -> &'static str {
        self.name
    }

    fn of_node(&self) -> Workload {
        self.of_node
    }

    fn follows_values(&self) -> bool {
        true
    }

    fn needs_topology(&self) -> bool {
        self.needs_topology
    }

    fn calls(&self, settings: &Settings) -> Box<dyn Calls> {
        let first = settings.preload as i64;
        Box::new(Adds { first, next: first, repeats: self.repeats })
    }

    fn preload(&self, settings: &Settings) -> Vec<(&'static str, String)> {
        let values: Vec<usize> = (0..settings.preload).collect();
        let requests = values.chunks(PRELOAD_BATCH_SIZE).map(|values| {
            let values: Vec<String> = values.iter().map(|value| settings.values.json(*value as i64)).collect();
            ("gossip_sync", format!(r#","messages":[{}]"#, values.join(",")))
        });
        requests.collect()
    }

    fn final_read(&self) -> Option<Call> {
        Some(Call::Read)
    }

    fn asks(&self, call: &Call) -> bool {
        matches!(call, Call::Add(_) | Call::Read)
    }

    fn effect(&self, call: &Call) -> Effect {
        if matches!(call, Call::Add(_)) { Effect::Changes } else { Effect::Reads }
    }

    fn request(&self, call: &Call) -> &'static str {
        if matches!(call, Call::Add(_)) { self.add } else { "read" }
    }

    fn fields(&self, call: &Call, values: ValueKind) -> String {
        let Call::Add(value) = call else { return String::new() };
        format!(r#","{}":{}"#, self.element, values.json(*value))
    }

    fn keys(&self, call: &Call) -> &'static [&'static str] {
        if matches!(call, Call::Add(_)) { &[] } else { self.list }
    }

    fn answer(&self, call: &Call, reply: &Fields<'_>, settings: &Settings) -> Result<Answer, Wrong> {
        if matches!(call, Call::Add(_)) {
            return Ok(Answer::Done);
        }
        let [key] = *self.list;
        let values = elements(reply.raw(key), settings).ok_or(Wrong { key, wanted: settings.values.list() })?;
        Ok(Answer::Elements(values.into()))
    }

    fn handles_errors(&self) -> bool {
        self.handles_errors
    }

    fn checkers(&self) -> &'static [Checker] {
        const {
            &[
                Checker { name: "set-full", run: set_full::check },
                final_state::checker(reads::final_state),
                Checker { name: "convergence", run: convergence::check },
                phantom::checker(reads::phantom),
                Checker { name: "duplicates", run: duplicates::check },
                monotonic::checker(reads::monotonic),
            ]
        }
    }

    fn statistics(&self) -> &'static [Checker] {
        const { &[staleness::checker(reads::staleness)] }
    }

    #[cfg(test)]
    fn model(&self, seen: &[Done], done: &Done) -> Answer {
        if matches!(done.call, Call::Add(_)) {
            return Answer::Done;
        }
        let values = seen.iter().filter_map(|done| if let Call::Add(value) = done.call { Some(value) } else { None });
        Answer::Elements(values.collect::<std::collections::BTreeSet<_>>().into_iter().collect::<Vec<_>>().into())
    }

    #[cfg(test)]
    fn corrupted(&self, answer: &Answer) -> Option<Answer> {
        let Answer::Elements(values) = answer else { return None };
        let mut values = values.to_vec();
        values.pop().map(|_| Answer::Elements(values.into()))
    }
}

/// Parses a list of values, omitting the preloaded ones.
fn elements(raw: &str, settings: &Settings) -> Option<Vec<i64>> {
    // Go encodes a nil slice as `null`, which Maelstrom accepts as an empty list.
    let raw = if raw == "null" { "[]" } else { raw };
    let mut elements: Vec<i64> = if settings.values == ValueKind::Int {
        serde_json::from_str(raw).ok()?
    } else {
        let list: Vec<serde_json::Value> = serde_json::from_str(raw).ok()?;
        list.iter().map(|value| settings.values.read(value)).collect::<Option<_>>()?
    };

    if settings.preload > 0 {
        elements.retain(|value| !settings.is_preloaded(*value));
    }
    Some(elements)
}

/// One in this many adds is a repeat.
const REPEAT_PERIOD: u32 = 20;
/// A repeat picks among this many most recently added values.
const RECENT_VALUES: i64 = 10;

/// Clients add consecutive integers, starting after the preloaded ones.
#[derive(Debug)]
struct Adds {
    first: i64,
    next: i64,
    repeats: bool,
}

impl Calls for Adds {
    fn draw(&mut self, _: usize, rng: &mut XorShiftRng, is_write: bool) -> Call {
        if !is_write {
            return Call::Read;
        }
        if self.repeats && self.next > self.first && rng.random_range(0..REPEAT_PERIOD) == 0 {
            return Call::Add(rng.random_range(self.first.max(self.next - RECENT_VALUES)..self.next));
        }

        let value = self.next;
        self.next += 1;
        Call::Add(value)
    }

    fn inspection(&self) -> Vec<Call> {
        vec![Call::Read]
    }
}

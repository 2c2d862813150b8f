//! Short-lived keys, `churn`. Each key is written once and deleted at most once, by the same client.
//!
//! A client has at most `--keys` + 1 live keys, so a store that fills up is wasting space on deleted keys. The `lww`
//! checker finds lost writes and undone deletions. Maelstrom has no such workload.

use std::collections::BTreeMap;

use rand::RngExt as _;
use rand_xorshift::XorShiftRng;
use rumormill_core::Workload;

#[cfg(test)]
use super::data_type::Done;
use super::data_type::{Calls, DataType, Effect, Wrong};
use super::fields::Fields;
use super::kv::{self, Kv};
use crate::check::view::View;
use crate::check::words::count;
use crate::check::{Checker, Found, final_state, phantom};
use crate::diagnostic::Evidence;
use crate::history::{Answer, Call, Op, Outcome};
use crate::settings::{Settings, ValueKind};

/// The share of deletions that pick a random live key. The others pick the newest, so a few keys outlive the faults.
const RANDOM_DELETIONS: f64 = 0.05;
/// The start of the error text of a node that has no space for a key.
const STORE_FULL: &str = "store full";

#[derive(Debug)]
pub(crate) struct Churn;

impl DataType for Churn {
    fn name(&self) -> &'static str {
        "churn"
    }

    fn of_node(&self) -> Workload {
        Workload::Kv
    }

    fn calls(&self, settings: &Settings) -> Box<dyn Calls> {
        Box::new(Turnover { live: BTreeMap::new(), live_max: settings.keys as usize, next_key: 0 })
    }

    fn asks(&self, call: &Call) -> bool {
        Kv.asks(call)
    }

    fn effect(&self, call: &Call) -> Effect {
        Kv.effect(call)
    }

    fn request(&self, call: &Call) -> &'static str {
        Kv.request(call)
    }

    fn fields(&self, call: &Call, values: ValueKind) -> String {
        Kv.fields(call, values)
    }

    fn keys(&self, call: &Call) -> &'static [&'static str] {
        Kv.keys(call)
    }

    fn answer(&self, call: &Call, reply: &Fields<'_>, settings: &Settings) -> Result<Answer, Wrong> {
        Kv.answer(call, reply, settings)
    }

    fn answer_of_error(&self, call: &Call, code: i64) -> Option<Answer> {
        Kv.answer_of_error(call, code)
    }

    fn checkers(&self) -> &'static [Checker] {
        const {
            &[
                final_state::checker(kv::final_state),
                phantom::checker(kv::phantom),
                kv::LWW,
                Checker { name: "capacity", run: capacity },
            ]
        }
    }

    #[cfg(test)]
    fn model(&self, seen: &[Done], done: &Done) -> Answer {
        Kv.model(seen, done)
    }

    #[cfg(test)]
    fn corrupted(&self, answer: &Answer) -> Option<Answer> {
        Kv.corrupted(answer)
    }
}

#[derive(Debug)]
struct Turnover {
    /// The acknowledged keys of each client that it has not deleted, oldest first.
    live: BTreeMap<usize, Vec<u64>>,
    live_max: usize,
    next_key: u64,
}

impl Calls for Turnover {
    fn draw(&mut self, client: usize, rng: &mut XorShiftRng, is_write: bool) -> Call {
        if !is_write {
            return Call::KvRead(rng.random_range(0..self.next_key.max(1)));
        }

        let live = self.live.entry(client).or_default();
        if live.len() > self.live_max {
            let at = if rng.random_bool(RANDOM_DELETIONS) { rng.random_range(0..live.len()) } else { live.len() - 1 };
            return Call::Delete(live.remove(at));
        }

        let key = self.next_key;
        self.next_key += 1;
        Call::Write { key, value: key.cast_signed() }
    }

    fn ended(&mut self, op: &Op) -> Option<Call> {
        // A key is live after its write has succeeded, and again if its deletion is rejected.
        if let (&Call::Write { key, .. }, Outcome::Ok { .. }) | (&Call::Delete(key), Outcome::Fail { .. }) =
            (&op.call, &op.outcome)
        {
            self.live.entry(op.client).or_default().push(key);
        }
        None
    }

    fn note(&mut self, call: &Call) {
        if let Call::Write { key, .. } | Call::KvRead(key) | Call::Delete(key) = call {
            self.next_key = self.next_key.max(key + 1);
        }
    }

    fn inspection(&self) -> Vec<Call> {
        (0..self.next_key.max(1)).map(Call::KvRead).collect()
    }
}

/// Reports rejections for lack of space. The user has to configure a store that fits the live keys of all clients.
fn capacity(view: &View<'_>) -> Found {
    let mut found = Found::default();
    let ops = &view.history.ops;
    let is_full = |op: &&Op| matches!(&op.outcome, Outcome::Fail { text, .. } if text.starts_with(STORE_FULL));
    let Some(first) = ops.iter().find(is_full) else { return found };

    let earlier = || ops.iter().filter(|op| op.invoked_us <= first.completed_us);
    let written = earlier().filter(|op| matches!(op.call, Call::Write { .. }) && op.may_have_happened()).count();
    let deleted = earlier().filter(|op| matches!(op.call, Call::Delete(_)) && op.answer().is_some()).count();

    let symptom = format!(
        "A full store rejected {}, first at {} at {}, when at most {} of {} were live.",
        count(ops.iter().filter(is_full).count(), "operation"),
        view.node(first.node),
        view.time(first.completed_us),
        written.saturating_sub(deleted),
        count(written, "key")
    );
    let failure = found.invalid("store-full", symptom);
    failure.evidence = Evidence::default().ops([first.index]);
    found
}

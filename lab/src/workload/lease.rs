//! Keys that expire, `lease`. Each client repeatedly writes its own keys with a ttl, and reads the keys of all clients.
//!
//! The checker requires that no key expires early, and that none outlives its ttl for long. Maelstrom has no such
//! workload.

use std::collections::BTreeMap;

use rand::RngExt as _;
use rand_xorshift::XorShiftRng;
use rumormill_core::Workload;

#[cfg(test)]
use super::data_type::Done;
use super::data_type::{Calls, DataType, Effect, Wrong};
use super::fields::Fields;
use super::kv::Kv;
use crate::check::view::View;
use crate::check::words::count;
use crate::check::{Checker, Found, final_state, phantom};
use crate::diagnostic::Example;
use crate::history::{Answer, Call, Op};
use crate::settings::{Micros, SECOND, Settings, ValueKind};

/// The TTL of each write, in seconds.
const TTL_S: u64 = 2;
/// Chosen so that a client's keys are sometimes renewed in time and sometimes not.
const KEYS_PER_CLIENT: u64 = 8;
/// How long a key may outlive its TTL, even if the node that wrote it is gone.
const EXPIRY_GRACE_US: Micros = 6 * SECOND;

#[derive(Debug)]
pub(crate) struct Lease;

impl DataType for Lease {
    fn name(&self) -> &'static str {
        "lease"
    }

    fn of_node(&self) -> Workload {
        Workload::Kv
    }

    fn calls(&self, settings: &Settings) -> Box<dyn Calls> {
        let clients = settings.concurrency.max(1) as u64;
        Box::new(Renewals { clients, keys: clients * KEYS_PER_CLIENT, next: 0 })
    }

    fn asks(&self, call: &Call) -> bool {
        matches!(call, Call::Write { .. } | Call::KvRead(_))
    }

    fn effect(&self, call: &Call) -> Effect {
        Kv.effect(call)
    }

    fn request(&self, call: &Call) -> &'static str {
        if matches!(call, Call::Write { .. }) { "kv_write" } else { "kv_read" }
    }

    fn fields(&self, call: &Call, values: ValueKind) -> String {
        let fields = Kv.fields(call, values);
        if matches!(call, Call::Write { .. }) { format!(r#"{fields},"ttl":{TTL_S}"#) } else { fields }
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
                final_state::checker(super::kv::final_state),
                phantom::checker(super::kv::phantom),
                Checker { name: "lease", run: check },
            ]
        }
    }

    /// By the final reads, all keys have expired.
    #[cfg(test)]
    fn model(&self, seen: &[Done], done: &Done) -> Answer {
        let is_last = done.op == usize::MAX && matches!(done.call, Call::KvRead(_));
        if is_last { Answer::Missing } else { Kv.model(seen, done) }
    }

    #[cfg(test)]
    fn corrupted(&self, answer: &Answer) -> Option<Answer> {
        Kv.corrupted(answer)
    }
}

#[derive(Debug)]
struct Renewals {
    clients: u64,
    keys: u64,
    /// The next value.
    next: i64,
}

impl Calls for Renewals {
    fn draw(&mut self, client: usize, rng: &mut XorShiftRng, is_write: bool) -> Call {
        if !is_write {
            return Call::KvRead(rng.random_range(0..self.keys));
        }

        let key = client as u64 % self.clients + self.clients * rng.random_range(0..KEYS_PER_CLIENT);
        let value = self.next;
        self.next += 1;
        Call::Write { key, value }
    }

    fn note(&mut self, call: &Call) {
        if let Call::Write { key, .. } | Call::KvRead(key) = call {
            self.keys = self.keys.max(key + 1);
        }
    }

    fn inspection(&self) -> Vec<Call> {
        (0..self.keys).map(Call::KvRead).collect()
    }
}

fn check(view: &View<'_>) -> Found {
    let mut found = Found::default();
    let mut by_key: BTreeMap<u64, Vec<&Op>> = BTreeMap::new();
    for op in view.history.ops.iter().filter(|op| op.may_have_happened()) {
        if let Call::Write { key, .. } = op.call {
            by_key.entry(key).or_default().push(op);
        }
    }

    let mut early = Vec::new();
    let mut late = Vec::new();
    let calm_us = view.calm_from_us();
    for read in &view.history.ops {
        let (&Call::KvRead(key), Some(answer)) = (&read.call, read.answer()) else { continue };
        let writes = by_key.get(&key).map_or(&[][..], Vec::as_slice);
        let describe_read = |op: &Op| {
            let text = format!(
                "k{key} of {} at {} {}",
                view.time(op.completed_us),
                view.node(read.node),
                view.time(read.completed_us)
            );
            Example::of(text, [read.index, op.index])
        };

        match answer {
            Answer::Missing => {
                if let Some(write) = writes.iter().find(|write| must_be_live(view, write, read, writes)) {
                    early.push(describe_read(write));
                }
            }
            &Answer::Value(value, _) => {
                let Some(write) = writes.iter().find(|op| op.call == Call::Write { key, value }) else { continue };
                // Until the heal, a node may have been waiting for the write or for its deletion.
                let deadline_us = calm_us.max(write.completed_us) + TTL_S * SECOND + EXPIRY_GRACE_US;
                if read.invoked_us > deadline_us {
                    late.push(describe_read(write));
                }
            }
            _ => {}
        }
    }

    if !early.is_empty() {
        let n = count(early.len(), "read");
        found.invalid("early-expiry", format!("{n} showed no value although the ttl had not elapsed")).examples(early);
    }
    if !late.is_empty() {
        let n = count(late.len(), "read");
        let symptom = format!("{n} showed a value long after its ttl had elapsed{}", view.recovery_hint());
        found.note("late-expiry", view.final_validity(), symptom).examples(late);
    }
    found
}

/// Whether the read goes to the incarnation that acknowledged this write, within the TTL.
fn must_be_live(view: &View<'_>, write: &Op, read: &Op, writes: &[&Op]) -> bool {
    let is_within_ttl = write.completed_us <= read.invoked_us && read.completed_us < write.invoked_us + TTL_S * SECOND;
    if write.answer().is_none() || !is_within_ttl {
        return false;
    }

    let Some(incarnation) = view.incarnation(write) else { return false };
    let is_same_process = |op: &Op| op.node == write.node && view.incarnation(op) == Some(incarnation);
    if !is_same_process(read) {
        return false;
    }

    // With wrong clocks, an earlier write by another incarnation may have a later timestamp; it then wins and expires
    // sooner.
    let mut earlier_writes = writes.iter().copied().take_while(|op| op.invoked_us <= read.completed_us);
    !view.settings.has_wrong_clocks() || earlier_writes.all(is_same_process)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::testing::Run;
    use crate::judgement::Validity;
    use crate::settings::Workload;

    /// A write and a read of the same key. From 20 s on, the read is a final read.
    fn read(written_ms: u64, node: usize, at_ms: u64, answer: Answer) -> Run {
        let mut run = Run::new(Workload::Lease, 2);
        run.ok(0, written_ms, written_ms + 1, Call::Write { key: 0, value: 7 }, Answer::Stamp(5));
        run.ok(node, at_ms, at_ms + 1, Call::KvRead(0), answer);
        run
    }

    #[test]
    fn key_lasts_for_its_ttl_and_not_much_longer() {
        let present = || Answer::Value(7, 5);
        read(9_500, 0, 11_000, Answer::Missing).finds("lease", Validity::Invalid, &["1 read showed no value", "at n0"]);
        read(9_500, 0, 11_600, Answer::Missing).is_silent("lease");
        // The other node may not have received it yet.
        read(9_500, 1, 11_000, Answer::Missing).is_silent("lease");
        read(12_500, 1, 20_000, present()).is_silent("lease");
        read(11_500, 1, 20_000, present()).finds("lease", Validity::Invalid, &["long after its ttl", "at n1"]);
    }

    #[test]
    fn crash_may_lose_keys() {
        let mut run = read(9_500, 0, 11_000, Answer::Missing);
        run.kill(0, 10_000, &[0], &[]);
        run.is_silent("lease");
    }
}

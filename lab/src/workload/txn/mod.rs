//! Transactions: `txn-rw-register`. Clients send lists of reads and writes; each value is written once per key.

mod anomalies;
mod cycle;
mod effects;
mod reads;
#[cfg(test)]
mod tests;

use rand::RngExt as _;
use rand_xorshift::XorShiftRng;
use rumormill_core::Workload;
use serde_json::Value;

use self::reads::micros;
#[cfg(test)]
use super::data_type::Done;
use super::data_type::{Calls, DataType, Effect, KeyPool, Slot, Wrong};
use super::fields::Fields;
use crate::check::{Checker, final_state, phantom};
use crate::history::{Answer, Call, Micro};
use crate::settings::{Settings, ValueKind};

/// The maximum number of reads and writes in a transaction.
const LENGTH_MAX: usize = 4;
/// The maximum number of keys that one inspection transaction reads.
const INSPECTION_BATCH_SIZE: usize = 64;

#[derive(Debug)]
pub(crate) struct Txn;

impl DataType for Txn {
    fn name(&self) -> &'static str {
        "txn-rw-register"
    }

    fn of_node(&self) -> Workload {
        Workload::TxnRwRegister
    }

    fn calls(&self, settings: &Settings) -> Box<dyn Calls> {
        Box::new(Txns { pool: KeyPool::new(settings.keys) })
    }

    fn asks(&self, call: &Call) -> bool {
        matches!(call, Call::Txn(_))
    }

    fn effect(&self, call: &Call) -> Effect {
        let writes = micros(call).iter().any(|micro| matches!(micro, Micro::Write(..)));
        if writes { Effect::Changes } else { Effect::Reads }
    }

    fn request(&self, _: &Call) -> &'static str {
        "txn"
    }

    fn fields(&self, call: &Call, _: ValueKind) -> String {
        let written = micros(call).iter().map(|micro| match micro {
            Micro::Read(key, _) => format!(r#"["r",{key},null]"#),
            Micro::Write(key, value) => format!(r#"["w",{key},{value}]"#),
        });
        format!(r#","txn":[{}]"#, written.collect::<Vec<_>>().join(","))
    }

    fn keys(&self, _: &Call) -> &'static [&'static str] {
        &["txn"]
    }

    fn answer(&self, call: &Call, reply: &Fields<'_>, _: &Settings) -> Result<Answer, Wrong> {
        let wanted = "the requested transaction, with its reads filled in";
        filled_in(micros(call), reply.raw("txn")).map(Answer::Txn).ok_or(Wrong { key: "txn", wanted })
    }

    /// Maelstrom requires only a list of reads and writes, whose keys and values may have any type.
    fn requirement_of_lab(&self, reply: &Fields<'_>) -> Option<&'static str> {
        let steps: Vec<(String, Value, Value)> = serde_json::from_str(reply.raw("txn")).ok()?;
        if steps.iter().any(|(f, ..)| f != "r" && f != "w") {
            return None;
        }

        let has_integers = steps.iter().all(|(_, key, value)| key.is_i64() && (value.is_i64() || value.is_null()));
        Some(if has_integers {
            "`txn_ok` to repeat the requested steps in their order"
        } else {
            "integers as the keys and values of `txn_ok`, and null for a missing key"
        })
    }

    fn lookback(&self) -> usize {
        2_500
    }

    fn checkers(&self) -> &'static [Checker] {
        const {
            &[
                final_state::checker(reads::final_state),
                phantom::checker(reads::phantom),
                Checker { name: "txn", run: anomalies::check },
            ]
        }
    }

    #[cfg(test)]
    fn model(&self, seen: &[Done], done: &Done) -> Answer {
        // The last value that a transaction wrote to a key.
        let last = |call: &Call, key: u64| {
            let writes = micros(call).iter().filter_map(reads::write);
            writes.rev().find(|(written, _)| *written == key).map(|(_, value)| value)
        };
        let shown = |key: u64| {
            let values = seen.iter().filter_map(|done| Some((done.stamp, done.node, last(&done.call, key)?)));
            values.max().map(|(.., value)| value)
        };
        let asked = micros(&done.call);
        let filled = asked.iter().enumerate().map(|(at, micro)| match *micro {
            Micro::Read(key, _) => {
                let own = last(&Call::Txn(asked[..at].to_vec()), key);
                Micro::Read(key, own.or_else(|| shown(key)))
            }
            Micro::Write(key, value) => Micro::Write(key, value),
        });
        Answer::Txn(filled.collect())
    }

    #[cfg(test)]
    fn corrupted(&self, answer: &Answer) -> Option<Answer> {
        let Answer::Txn(micros) = answer else { return None };
        let (last, others) = micros.split_last()?;
        let Micro::Read(key, value) = *last else { return None };
        let wrong = Micro::Read(key, value.is_none().then_some(-1));
        Some(Answer::Txn([others, &[wrong]].concat()))
    }
}

/// Parses the returned transaction, if it matches the requested one.
fn filled_in(asked: &[Micro], raw: &str) -> Option<Vec<Micro>> {
    let done: Vec<(String, u64, Option<i64>)> = serde_json::from_str(raw).ok()?;
    if done.len() != asked.len() {
        return None;
    }

    let fill = |(asked, (f, key, value)): (&Micro, &(String, u64, Option<i64>))| match (asked, f.as_str(), value) {
        (Micro::Read(wanted, _), "r", value) if wanted == key => Some(Micro::Read(*key, *value)),
        (Micro::Write(wanted, written), "w", Some(value)) if wanted == key && written == value => {
            Some(Micro::Write(*key, *value))
        }
        (Micro::Read(..) | Micro::Write(..), ..) => None,
    };
    asked.iter().zip(&done).map(fill).collect()
}

#[derive(Debug)]
struct Txns {
    pool: KeyPool,
}

impl Calls for Txns {
    /// Each micro-operation is randomly a read or a write, so `is_write` is ignored.
    fn draw(&mut self, _: usize, rng: &mut XorShiftRng, _: bool) -> Call {
        let length = rng.random_range(1..=LENGTH_MAX);
        let mut micros = Vec::with_capacity(length);
        for _ in 0..length {
            let slot = self.pool.pick(rng);
            let is_read: bool = rng.random();
            if is_read {
                micros.push(Micro::Read(self.pool.key(slot), None));
            } else {
                let Slot { key, value } = self.pool.write(slot);
                micros.push(Micro::Write(key, value));
            }
        }
        Call::Txn(micros)
    }

    fn note(&mut self, call: &Call) {
        for Micro::Read(key, _) | Micro::Write(key, _) in micros(call) {
            self.pool.next_key = self.pool.next_key.max(key + 1);
        }
    }

    fn inspection(&self) -> Vec<Call> {
        let keys: Vec<u64> = (0..self.pool.next_key).collect();
        let read = |keys: &[u64]| Call::Txn(keys.iter().map(|key| Micro::Read(*key, None)).collect());
        keys.chunks(INSPECTION_BATCH_SIZE).map(read).collect()
    }
}

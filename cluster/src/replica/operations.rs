//! Translates writes into calls of the core.
//!
//! Text and integers in database 0 are written as plain keys. Everything else is a transaction on typed keys.

use rumormill_core::id::json_len;
use rumormill_core::storage::Heap;
use rumormill_core::typed::{Key, Transaction};
use rumormill_core::{Call, Member, Now, Operation, ServiceApi as _, Value};

use super::command::{DraftStep, Entries, Op, OpError, Restored, WriteResult};
use super::edit::{Edit, NAME_BYTES_MAX, Outcome};
use crate::keyspace::{RESERVED, plain_name};
use crate::memory::name_bytes_max;
use crate::status::Status;

/// An upper bound on what a TTL adds to a stored value.
const TTL_BYTES_MAX: usize = 20;

/// Executes writes on the core, which validates them.
pub(super) struct Executor<'a> {
    pub(super) member: &'a mut Member<Heap>,
    pub(super) status: &'a Status,
    pub(super) now: Now,
}

/// Whose limit applies to the length of a string.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Limit {
    Clients,
    Store,
}

fn deadline_ms(keys: &Transaction<'_, Heap>, ttl_ms: Option<u64>) -> Option<u64> {
    ttl_ms.map(|ttl_ms| keys.now_ms().saturating_add(ttl_ms))
}

impl Executor<'_> {
    pub(super) fn execute(&mut self, op: &Op) -> WriteResult {
        let operation = match op {
            Op::Put { key, value, ttl_ms } => {
                Operation::Put { key: Value::Text(key), value: value.as_value(), ttl_ms: *ttl_ms }
            }
            Op::Delete { key } => Operation::Delete { key: Value::Text(key) },
            Op::Set { key, value, ttl_ms } => return self.set(key, value, *ttl_ms, Limit::Clients),
            Op::SetInteger { key, value, ttl_ms } => match plain_name(key) {
                Some(name) => Operation::Put { key: Value::Text(name), value: Value::Int(*value), ttl_ms: *ttl_ms },
                None => return self.transact(|keys| keys.set_integer(key, *value, deadline_ms(keys, *ttl_ms))),
            },
            Op::Edit { key, edit, ttl_ms } => return self.edit(key, edit, *ttl_ms),
            Op::Remove { key } => match plain_name(key).filter(|name| !self.is_oversized(key, name)) {
                Some(name) => Operation::Delete { key: Value::Text(name) },
                None => return self.transact(|keys| _ = keys.delete(key)),
            },
            Op::Expire { key, ttl_ms } => {
                return self.transact(|keys| _ = keys.set_deadline(key, deadline_ms(keys, *ttl_ms)));
            }
            Op::Restore { key, value, ttl_ms } => return self.restore(key, value, *ttl_ms),
            Op::CheckRestore { key, value } => {
                self.check_restore(key, value)?;
                return self.transact(|_| ());
            }
            Op::MakeSpace { .. } => return self.transact(|_| ()),
            Op::Draft { key, step } => return self.draft(key, step),
            Op::RestoreCounter { name, lasting, expiring, ttl_ms } => {
                return self.restore_counter(name, *lasting, *expiring, *ttl_ms);
            }
            Op::CounterAdd { name, delta } => Operation::CounterAdd { name, delta: *delta },
            Op::CounterAddWithTtl { name, delta, ttl_ms } => {
                Operation::CounterAddWithTtl { name, delta: *delta, ttl_ms: *ttl_ms }
            }
            Op::CounterDelete { name } => Operation::CounterDelete { name },
            Op::SetAdd { set, element } => Operation::SetAdd { set, element },
            Op::SetRemove { set, element } => Operation::SetRemove { set, element },
            Op::SetDelete { set } => Operation::SetDelete { set },
            Op::RemoveMember { name } => return self.member.execute_removal(self.now, name).map_err(OpError::Rejected),
            Op::Write { key, value: Some(value) } => {
                Operation::Put { key: key.as_value(), value: value.as_value(), ttl_ms: None }
            }
            Op::Write { key, value: None } => Operation::Delete { key: key.as_value() },
            Op::Broadcast { value } => return self.call(Call::Broadcast(value.as_value())),
            Op::Add { delta } => return self.call(Call::Add(*delta)),
            Op::Join { name } => return self.call(Call::Join(name)),
            Op::Expel { name } => return self.call(Call::Remove(name)),
            Op::Leave => return self.call(Call::Leave),
        };
        self.execute_plain(operation)
    }

    /// Whether a key exists although its name exceeds the clients' limit, which does not apply to Redis clients.
    fn is_oversized(&self, key: &Key<'_>, name: &str) -> bool {
        json_len(name) > self.member.limits().text_bytes && self.member.keys(self.now).get(key).is_some()
    }

    fn execute_plain(&mut self, operation: Operation<'_>) -> WriteResult {
        self.member.execute(self.now, operation).map_err(OpError::Rejected)
    }

    fn call(&mut self, call: Call<'_>) -> WriteResult {
        self.member.call(self.now, call).map_err(OpError::Rejected)
    }

    fn transact(&mut self, body: impl FnOnce(&mut Transaction<'_, Heap>)) -> WriteResult {
        let ((), receipt) = self.member.transact(self.now, body);
        receipt.map_err(OpError::Rejected)
    }

    /// Writes a string, as a plain key if possible.
    fn set(&mut self, key: &Key<'_>, value: &[u8], ttl_ms: Option<u64>, limit: Limit) -> WriteResult {
        let max_bytes = self.member.limits().text_bytes;
        let texts = plain_name(key).zip(str::from_utf8(value).ok());

        if let Some((name, text)) = texts {
            let ttl_bytes = if ttl_ms.is_some() { TTL_BYTES_MAX } else { 0 };
            let fits = |text: &str| json_len(text) + ttl_bytes <= max_bytes;
            // Binary data can happen to be UTF-8. Its limit must not depend on JSON escaping.
            let is_binary = || text.bytes().any(|byte| byte.is_ascii_control() && !byte.is_ascii_whitespace());
            // For a client's text that may be too long, the core decides.
            let is_clients_text = || limit == Limit::Clients && !is_binary();
            if !text.starts_with(RESERVED) && ((fits(name) && fits(text)) || is_clients_text()) {
                return self.execute_plain(Operation::Put { key: Value::Text(name), value: Value::Text(text), ttl_ms });
            }
        }

        if limit == Limit::Clients && value.len().max(key.name().to_bytes().len()) > max_bytes {
            return Err(OpError::TooLong { max_bytes });
        }

        let ((), receipt) = self.member.transact(self.now, |keys| keys.set(key, value, deadline_ms(keys, ttl_ms)));
        receipt.map_err(OpError::Rejected)
    }

    fn edit(&mut self, key: &Key<'_>, edit: &Edit, ttl_ms: Option<u64>) -> WriteResult {
        let text_bytes = self.member.limits().text_bytes;
        let removes = matches!(edit, Edit::Remove { .. });
        if !removes && edit.name_len().max(key.name().to_bytes().len()) > NAME_BYTES_MAX {
            return Err(OpError::TooLong { max_bytes: NAME_BYTES_MAX });
        }
        if edit.value_len() > text_bytes {
            return Err(OpError::TooLong { max_bytes: text_bytes });
        }

        let (outcome, receipt) = self.member.transact(self.now, |keys| {
            let outcome = edit.apply(keys, key)?;
            if !removes && ttl_ms.is_some() && keys.get(key).is_some_and(|found| found.deadline_ms().is_none()) {
                keys.set_deadline(key, deadline_ms(keys, ttl_ms));
            }
            Ok(outcome)
        });

        let mut receipt = receipt.map_err(OpError::Rejected)?;
        let Outcome(outcome) = outcome.map_err(|error| OpError::Type(error, receipt))?;
        receipt.counter = outcome;
        Ok(receipt)
    }

    fn draft(&mut self, key: &Key<'_>, step: &DraftStep) -> WriteResult {
        let mut written = Ok(None);
        let mut receipt = self.transact(|keys| match step {
            DraftStep::Write { id, kind, fields } => {
                let fields = fields.iter().map(|(name, value)| (&name[..], &value[..]));
                written = keys.write_draft(key, (*kind, *id), fields);
            }
            DraftStep::Publish { id, ttl_ms } => keys.publish_draft(key, *id, deadline_ms(keys, *ttl_ms)),
            DraftStep::Discard { id } => keys.discard_draft(key, *id),
        })?;

        let draft_id = written.map_err(|error| OpError::Type(error, receipt))?;
        receipt.counter = draft_id.unwrap_or(0).into();
        Ok(receipt)
    }

    /// Adds to a counter and opens its window in one step, and thus in one batch of the log.
    fn restore_counter(&mut self, name: &str, lasting: i64, expiring: i64, ttl_ms: u64) -> WriteResult {
        let existed = self.member.counter(name).is_some();
        let added = self.execute_plain(Operation::CounterAdd { name, delta: lasting })?;
        let is_new = !existed && added.counter == i128::from(lasting);

        let result = self.execute_plain(Operation::CounterAddWithTtl { name, delta: expiring, ttl_ms });
        if result.is_err() {
            // Undoing the first addition overwrites the entry that was just accepted, so it needs no space.
            let _ = self.execute_plain(Operation::CounterAdd { name, delta: lasting.saturating_neg() });
            if is_new {
                let _ = self.execute_plain(Operation::CounterDelete { name });
            }
        }
        result
    }

    /// Checks the size limits.
    fn check_restore(&self, key: &Key<'_>, value: &Restored) -> Result<(), OpError> {
        // The longest name and the longest value.
        let (name_bytes, value_bytes) = match value {
            Restored::String(value) => (0, value.len()),
            Restored::Collection { entries, .. } => {
                entries.lengths().fold((0, 0), |(names, values), (name, value)| (name.max(names), value.max(values)))
            }
        };

        let max_bytes = name_bytes_max(self.status.value_bytes_max());
        if name_bytes.max(key.name().to_bytes().len()) > max_bytes {
            return Err(OpError::TooLong { max_bytes });
        }
        if value_bytes > self.status.value_bytes_max() {
            return Err(OpError::TooLong { max_bytes: self.status.value_bytes_max() });
        }
        Ok(())
    }

    fn restore(&mut self, key: &Key<'_>, value: &Restored, ttl_ms: Option<u64>) -> WriteResult {
        self.check_restore(key, value)?;
        let (entries, appends) = match value {
            Restored::String(value) => return self.set(key, value, ttl_ms, Limit::Store),
            Restored::Collection { entries, appends } => (entries, *appends),
        };

        self.transact(|keys| {
            if !appends {
                keys.delete(key);
            } else if keys.get(key).is_none_or(|found| found.kind() != entries.kind()) {
                // The rest of a key that has expired or was replaced must not become a key of its own.
                return;
            }

            let added = match entries {
                Entries::Fields(all) => keys.set_fields(key, all.iter().map(|(name, value)| (&name[..], &value[..]))),
                Entries::Members(all) => keys.add_members(key, all.iter().map(Vec::as_slice)),
                Entries::Scores(all) => keys.set_scores(key, all.iter().map(|(name, score)| (&name[..], *score))),
            };
            debug_assert!(added.is_ok(), "the key is missing or has this type");
            if !appends && ttl_ms.is_some() {
                keys.set_deadline(key, deadline_ms(keys, ttl_ms));
            }
        })
    }
}

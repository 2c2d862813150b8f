//! Client requests as typed calls, for drivers that have their own protocol.
//!
//! These calls validate, fail and count in [`Stats`](crate::Stats) exactly like the corresponding request lines.

use super::disk::OLDER_DATA;
use super::{Member, Ticket, Undone};
use crate::client::operation::{self, Executed};
use crate::client::{Application, Operation, OperationError, OperationErrorKind};
use crate::id::{Value, is_valid_id};
#[cfg(feature = "alloc")]
use crate::keyspace::engine::Untyped;
use crate::storage::Scratch as _;
use crate::time::Now;
use crate::wire::Key;

/// The result of a write. Pass it to [`Member::is_committed`] and [`Member::copies_of`] to track the write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[non_exhaustive]
pub struct Receipt {
    /// The timestamp of a put or delete in microseconds; 0 for other operations.
    pub stamp_us: u64,
    /// The counter's total after an addition; 0 for other operations.
    pub counter: i128,
    /// This node's epoch at the time of the write. Sequence numbers restart with each epoch.
    pub epoch: u64,
    /// The sequence number of this node's latest change at the time of the write.
    pub seq: u64,
    /// Used to check whether the write is durable. `None` if no change was waiting for the disk.
    ticket: Option<Ticket>,
}

/// # Client requests as calls
impl<S: Application> Member<S> {
    /// Applies a client's write. Writes take effect in call order, also while earlier ones wait for the disk.
    ///
    /// # Errors
    /// The operation was rejected. With a disk nothing changed. Without one, a counter or set may be partly deleted.
    pub fn execute(&mut self, now: Now, operation: Operation<'_>) -> Result<Receipt, OperationError> {
        self.run_client_write(now, |member| {
            let mut borrowed = member.engine.scratch.lend();
            let [buffer, ..] = borrowed.as_mut();
            let done = operation::execute(&mut member.engine, operation, buffer, now.at);
            member.engine.scratch.give_back(borrowed);
            done
        })
    }

    pub(crate) fn is_valid_peer_id(&self, id: &str) -> bool {
        is_valid_id(id, self.engine.limits.id_bytes) && id != self.id(self.me())
    }

    /// Reads a key for a client. Unlike a read through [`Member::store`], it takes part in stale-read tracking.
    ///
    /// # Errors
    /// The key does not exist, is too long, or is reserved, or it is a hash, a set or binary.
    pub fn read_key(&mut self, now: Now, key: Value<'_>) -> Result<Value<'_>, OperationError> {
        self.read_stamped(now, key).map(|(value, _)| value)
    }

    /// [`Member::read_key`], with the value's timestamp in microseconds.
    pub(crate) fn read_stamped(&mut self, now: Now, key: Value<'_>) -> Result<(Value<'_>, u64), OperationError> {
        self.begin_request(now);
        if let Err(error) = operation::check_plain(key, Key::Key, &self.engine.limits) {
            return Err(self.count_error(error));
        }

        let slot = self.engine.read(key);

        #[cfg(feature = "alloc")]
        match self.engine.untyped_keyspace_value(key) {
            Untyped::Root => {}
            Untyped::Counter(total, stamp_us) => return Ok((Value::Int(total), stamp_us)),
            Untyped::Other => return Err(self.count_error(OperationError::WRONG_TYPE)),
        }

        let map = &self.engine.replica.store.map;
        let Some((_, value, stamp_us)) = slot.and_then(|at| map.shown(at)) else {
            self.engine.stats.errors_sent += 1;
            return Err(OperationError::NOT_FOUND);
        };
        Ok((value, stamp_us))
    }

    /// Whether a write is durable and visible. Ask after every input, as for [`Member::is_durable`].
    ///
    /// # Errors
    /// The write was rolled back: the disk is full, or the node started a new epoch.
    pub fn is_committed(&self, receipt: &Receipt) -> Result<bool, OperationError> {
        let Some(ticket) = receipt.ticket else { return Ok(true) };

        self.is_durable(ticket).map_err(|Undone| match self.engine.full_disk() {
            Some(bound) => OperationError::full(bound),
            None => OperationError { kind: OperationErrorKind::RolledBack, problem: OLDER_DATA },
        })
    }

    /// How many members are known to store a committed write, including this node. O(members).
    #[must_use]
    pub fn copies_of(&mut self, receipt: &Receipt) -> usize {
        if receipt.epoch == self.epoch() {
            return self.copies(receipt.seq);
        }

        // Acknowledgements are tracked for the current epoch only. A peer with an identical state has the write too.
        let peers = self.engine.peers_that_agree() as usize;
        1 + peers
    }

    fn epoch(&self) -> u64 {
        let replica = &self.engine.replica;
        replica.own_row().map_or(0, |row| replica.causality.rows.get(row).epoch)
    }

    pub(super) fn begin_request(&mut self, now: Now) {
        self.engine.stats.lines += 1;
        self.engine.begin_input(now);
        self.engine.ensure_gossip_started(now);
    }

    /// Runs `write` as one client request.
    pub(crate) fn run_client_write(
        &mut self,
        now: Now,
        write: impl FnOnce(&mut Self) -> Result<Executed, OperationError>,
    ) -> Result<Receipt, OperationError> {
        self.begin_request(now);
        // A call queues no reply, so the state of the reply queue does not matter.
        self.engine.close_if_full(|| None);

        let mark = self.engine.replica.staged_mark();
        let receipt = match write(self) {
            // Even a write that changes nothing waits for the staged changes.
            Ok(executed) => Ok(self.issue_receipt(executed)),
            Err(error) => {
                // An operation with several changes may have staged some of them before it failed.
                self.engine.replica.unstage(mark);
                Err(self.count_error(error))
            }
        };

        self.run_due_timers(now);
        receipt
    }

    /// A receipt that is committed once the changes staged so far are durable.
    #[inline]
    pub(crate) fn issue_receipt(&self, executed: Executed) -> Receipt {
        let ticket = (self.engine.replica.staged() > 0).then(|| self.ticket());
        Receipt { ticket, ..self.issue_committed_receipt(executed) }
    }

    /// A receipt for a result that depends on no staged change.
    #[inline]
    pub(crate) fn issue_committed_receipt(&self, Executed { stamp_us, counter }: Executed) -> Receipt {
        Receipt { stamp_us, counter, epoch: self.epoch(), seq: self.latest_change(), ticket: None }
    }

    pub(crate) fn count_error(&mut self, error: OperationError) -> OperationError {
        self.engine.stats.errors_sent += 1;
        if let OperationErrorKind::Full(bound) = error.kind {
            self.engine.full_tables.note(bound);
        }
        error
    }
}

//! Executes writes in order, and acknowledges them once they are durable.

use std::time::Duration;

use rumormill_core::typed::TypeError;
use rumormill_core::{Bound, Now, OperationError, OperationErrorKind as Kind, Receipt};
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

use super::Replica;
use super::balance::{WRITE_COPIES, Workspace};
use super::command::{Op, OpError, WriteResult};
use super::counters::{Batch, OPEN_BATCHES_MAX};
use super::evictor::Capacity;
use super::operations::Executor;
use super::upgrade::require_level_1;
use crate::counts::Count;
use crate::error::Error;
use crate::status::Status;

/// How long a large write waits for memory. All later writes wait with it.
const WORKSPACE_TIMEOUT: Duration = Duration::from_secs(2);

/// The receiver of a write's result.
pub(super) enum Waiter {
    One(oneshot::Sender<WriteResult>),
    /// An edit that failed because of a value, which the client must not learn of before it is durable.
    Failed(oneshot::Sender<WriteResult>, TypeError),
    Batch(watch::Sender<Option<WriteResult>>),
}

/// A write that waits for space or for a feature level. Later writes stay in their queue meanwhile.
pub(super) struct Deferred {
    op: Op,
    reply: oneshot::Sender<WriteResult>,
    /// The eviction that makes the space.
    awaited: Option<Receipt>,
}

impl OpError {
    /// The library's form of the error.
    pub(crate) fn into_error(self, status: &Status) -> Error {
        let mut advice = String::new();
        let kind = match self {
            Self::Stopping => return status.stop_error(),
            Self::Replaced => return Error::NotJoined("a newer process with this node's name has replaced it".into()),
            Self::Joining(progress) => return Error::NotJoined(progress.to_string()),
            Self::QueueFull | Self::DiskBacklog(_) => return Error::Busy,
            Self::FeatureLevel(why) => return Error::FeatureLevel(why),
            Self::Type(error, _) => return Error::of_type(error),
            Self::TooLong { max_bytes } => Kind::TooLong { max_bytes },
            Self::Unanswered => {
                let error = status.stop_error();
                return if error.nothing_changed() { Error::Unconfirmed { copies: 0 } } else { error };
            }
            Self::Full(error, text) => {
                advice = text;
                error.kind()
            }
            Self::Rejected(error) => error.kind(),
        };
        let table = match kind {
            Kind::TooLong { max_bytes } | Kind::BadName { max_bytes } => {
                let peer = status.peers().text_limit.clone().filter(|(bytes, _)| *bytes == max_bytes);
                let peer = peer.filter(|_| max_bytes < status.text_bytes).map(|(_, peer)| peer);
                return Error::TooLong { max_bytes, member: peer.as_ref().unwrap_or(&status.name).to_string() };
            }
            Kind::Removed => return Error::Stopped,
            Kind::RolledBack => return Error::Busy,
            Kind::Full(Bound::Disk(_)) => "disk",
            Kind::Full(Bound::Keys(_)) => "keys",
            Kind::Full(Bound::StoreText(_)) => "text",
            Kind::Full(Bound::Nodes(_)) => "members",
            Kind::Full(Bound::Rows(_)) => "member epochs",
            Kind::Full(_) => "table",
            Kind::Overflow => "counter",
            Kind::EndOfTime => "clock",
            other => return Error::Options(format!("the write was rejected: {other:?}")),
        };
        Error::Full { table, advice }
    }
}

impl Replica {
    pub(super) fn write(&mut self, op: Op, reply: oneshot::Sender<WriteResult>, now: Now) {
        if matches!(&op, Op::Edit { edit, .. } if self.awaits_level(edit.feature_level())) || self.awaits_workspace(&op)
        {
            self.deferred = Some(Deferred { op, reply, awaited: None });
            return;
        }
        if let awaited @ Some(_) = op.added_bytes().and_then(|bytes| self.make_space(bytes, now)) {
            self.deferred = Some(Deferred { op, reply, awaited });
            return;
        }
        if let Op::Expire { key, .. } | Op::Edit { key, .. } = &op {
            self.evictor.touch(key);
        }
        if let Op::Expel { name } | Op::RemoveMember { name } = &op {
            self.quorum.note_removal(name);
        }
        self.write_now(&op, reply, now);
    }

    /// Whether a large write should wait for messages and the disk to return their memory.
    fn awaits_workspace(&mut self, op: &Op) -> bool {
        let Workspace { bytes, is_reduced, .. } = self.balance.workspace;
        let awaits = is_reduced
            && op.added_bytes().is_some_and(|added| WRITE_COPIES * added > bytes)
            && self.balance.awaited_since.get_or_insert_with(Instant::now).elapsed() < WORKSPACE_TIMEOUT;
        self.balance.awaited_since.take_if(|_| !awaits);
        awaits
    }

    /// Whether an edit that needs this feature level should wait for the switch.
    fn awaits_level(&mut self, level: u8) -> bool {
        let Some(member) = self.node.member() else { return false };
        let awaits = self.level_wait.should_wait(level, member, &self.status) && member.members().nth(1).is_some();
        if awaits {
            self.level_wait.start(member);
        }
        awaits
    }

    /// Evicts keys for a write of this size. Returns the receipt of a change that the disk has to commit first.
    pub(super) fn make_space(&mut self, bytes: usize, now: Now) -> Option<Receipt> {
        loop {
            let member = self.node.member_mut().filter(|member| self.evictor.is_due(member, bytes))?;
            require_level_1(member, &self.status, now).ok()?;
            let uncommitted = self.uncommitted.back().map(|(receipt, _)| receipt);
            let uncommitted = uncommitted.filter(|receipt| member.is_committed(receipt) == Ok(false));
            let awaited = match self.evictor.make_space(member, bytes, uncommitted, now) {
                Capacity::After(receipt) => Some((receipt, member.is_committed(&receipt))),
                // The core decides whether the write fits.
                Capacity::Available | Capacity::Full => None,
            };
            self.awaits_resync |= self.apply_events();
            // Each further round follows an eviction that has freed space.
            if let (receipt, Ok(false)) = awaited? {
                return Some(receipt);
            }
        }
    }

    /// Continues a write that has waited for the disk to commit an eviction, or for a feature level.
    pub(super) fn resume_deferred(&mut self, now: Now) {
        let state = self
            .deferred
            .as_ref()
            .zip(self.node.member())
            .map(|(it, member)| it.awaited.map_or(Ok(true), |eviction| member.is_committed(&eviction)));
        match self.deferred.take_if(|_| state != Some(Ok(false))) {
            Some(Deferred { op, reply, .. }) if state == Some(Ok(true)) => self.write(op, reply, now),
            Some(Deferred { op, reply, .. }) => self.write_now(&op, reply, now),
            None => {}
        }
    }

    fn write_now(&mut self, op: &Op, reply: oneshot::Sender<WriteResult>, now: Now) {
        // A write must not overtake counter additions that were queued before it.
        let result = if self.counter_batches.is_empty() { self.execute(op, now) } else { Err(OpError::QueueFull) };
        self.track(result, Waiter::One(reply));
    }

    pub(super) fn queue_batch(&mut self, batch: Batch<WriteResult>) {
        if self.counter_batches.len() < OPEN_BATCHES_MAX {
            return self.counter_batches.push_back(batch);
        }
        self.open_batches.take(&batch);
        self.answer(Waiter::Batch(batch.result), Err(OpError::QueueFull));
    }

    /// Writes the queued counter batches. They stay queued while the node is joining or the disk is backlogged.
    pub(super) fn flush_counters(&mut self, now: Now) {
        if self.counter_batches.is_empty() || self.status.joining().is_some() {
            return;
        }
        while let Some(batch) = self.counter_batches.pop_front() {
            // An addition is small, so it need not wait for an eviction to commit.
            self.make_space(0, now);
            let op = Op::CounterAdd { name: batch.name.clone(), delta: self.open_batches.take(&batch) };
            match self.execute(&op, now) {
                Err(OpError::DiskBacklog(_)) => return self.counter_batches.push_front(batch),
                result => self.track(result, Waiter::Batch(batch.result)),
            }
        }
    }

    fn execute(&mut self, op: &Op, now: Now) -> WriteResult {
        let member = self.node.member_mut().ok_or(OpError::Stopping)?;
        let result = Executor { member, status: &self.status, now }.execute(op);
        self.awaits_resync |= self.apply_events();
        result.map_err(|error| if let OpError::Rejected(error) = error { self.rejection(error) } else { error })
    }

    fn rejection(&self, error: OperationError) -> OpError {
        match error.kind() {
            Kind::Full(Bound::Disk(_)) if !self.disk.is_full() => OpError::DiskBacklog(error),
            Kind::Full(bound) if let Some(advice) = self.note_full_table(bound) => OpError::Full(error, advice),
            _ => OpError::Rejected(error),
        }
    }

    /// If the store or the unnamed set has refused a write, counts that and returns what to do about it.
    pub(super) fn note_full_table(&self, full: Bound) -> Option<String> {
        self.counts.one(match full {
            Bound::Keys(_) | Bound::StoreText(_) => Count::StoreFull,
            Bound::Values(_) | Bound::SetText(_) => Count::SetFull,
            _ => return None,
        });
        Some(self.status.advice(full))
    }

    fn track(&mut self, result: WriteResult, waiter: Waiter) {
        match (result, waiter) {
            (Ok(receipt), waiter) => self.uncommitted.push_back((receipt, waiter)),
            (Err(OpError::Type(error, receipt)), Waiter::One(reply)) => {
                self.uncommitted.push_back((receipt, Waiter::Failed(reply, error)));
            }
            (result, waiter) => self.answer(waiter, result),
        }
    }

    /// Answers the writes that were committed or rolled back. Events must have been applied first, so that a caller
    /// reads its own write.
    pub(super) fn acknowledge_writes(&mut self) {
        self.node.member().inspect(|member| self.jobs.acknowledge(member));
        self.awaits_resync &= self.keyspace.resync_due().is_some();
        if self.awaits_resync {
            return;
        }
        while let Some(((receipt, _), member)) = self.uncommitted.front().zip(self.node.member()) {
            let result = match member.is_committed(receipt) {
                Ok(false) => return,
                Ok(true) => Ok(*receipt),
                Err(error) => Err(OpError::Rejected(error)),
            };
            if let Some((_, waiter)) = self.uncommitted.pop_front() {
                self.answer(waiter, result);
            }
        }
    }

    fn answer(&self, waiter: Waiter, result: WriteResult) {
        let unobserved = match waiter {
            Waiter::One(reply) => reply.send(result).err(),
            Waiter::Failed(reply, error) => {
                reply.send(result.and_then(|receipt| Err(OpError::Type(error, receipt)))).err()
            }
            Waiter::Batch(batch) => batch.send(Some(result)).err().and_then(|unsent| unsent.0),
        };
        if let Some(Err(error)) = unobserved {
            self.status.unobserved.log(&error.into_error(&self.status));
        }
    }
}

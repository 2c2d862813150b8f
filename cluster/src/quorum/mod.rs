//! Confirmed writes for `--redis-primary majority`. `docs/internals/primary.md` has the details.
//!
//! The election (`primary`) only picks who leads a term; no acknowledged write depends on its being right. This module
//! runs in the replica task, which orders votes and confirmations with the data. It knows nothing of Redis commands.
//!
//! # Vocabulary
//!
//! - The *leader* is the member that claims a term. It is the Redis *primary* once it serves.
//! - The *record* is what a member saves for this module: the term, the voters and the ceiling of timestamps.
//! - A member's *storage* is a random id, which changes if the member may have lost writes.
//! - A version vector has a *row* for each epoch of each writer. A row's *frontier* is the sequence number reached.
//! - A write is *durable* once this node has committed it, and *confirmed* once a quorum stores it.
//!
//! # The path of a write
//!
//! 1. A Redis session calls [`Quorum::permit`] before the command, and [`Quorum::end_batch`] after its batch. The
//!    connection holds the replies back (`redis/outbox.rs`).
//! 2. Once the write is durable here, [`Leader::build_request`] starts a *round*: it pushes the changes by gossip, and
//!    sends the version vector in a request.
//! 3. Each member, including this one, queues the round in [`Follower::receive`], waits for its changes in
//!    [`Follower::observe`], and confirms it in [`Follower::poll_answer`] once they are durable.
//! 4. [`Leader::advance`] counts the answers, and releases the replies once a quorum has confirmed the round.
//!
//! # Safety rules
//!
//! These rules ensure that each primary stores all writes that its predecessors have acknowledged. The code that
//! enforces a rule names it.
//!
//! - *Quorum*: a quorum is a majority of the voters that still have their storage, or all of them with any storage.
//! - *One vote*: a member votes for one claim per term, and saves the term before it answers.
//! - *Fencing*: a member that has seen a term confirms nothing for an earlier one, and stops leading an earlier one.
//! - *Take-over*: a claimant serves once a quorum has voted for it, and it stores what they stored when they voted.
//! - *Confirmation*: the reply to a write waits until a quorum durably stores a round that started after the write.
//! - *No gaps*: a member confirms no round while it may be missing an entry that its version vector covers.
//! - *Ceiling*: a primary takes timestamps only up to a ceiling that a quorum has saved. Its successor starts above
//!   that ceiling, so a late write of a deposed primary loses.
//! - *Joint change*: new voters replace the old ones only after a quorum of both sets has confirmed the change.
//! - *Window*: the unconfirmed changes stay few and travel together, so a successor has a state that its primary has
//!   had.
//!
//! There is one exception. While full stores prevent the take-over or all confirmations, the leader is *blocked*. It
//! then serves reads and acknowledges deletions without a quorum, so that clients can free space.

mod follower;
mod leader;
mod record;
#[cfg(test)]
mod tests;
mod window;
mod wire;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use rumormill_core::storage::Heap;
use rumormill_core::{Member, Now, Unconfirmed};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::clock::Clock;
use crate::protocol::ballot::{Standing, Voters};
use crate::protocol::messages::{Messenger, Topic};
use crate::status::{CatchUp, Status};
use crate::task;
use crate::transport::HUGE_BYTES;
use follower::Follower;
pub(crate) use leader::{FullDisks, Roster};
use leader::{Leader, STALL_TIMEOUT_US, Waiter};
use record::Record;
use window::Window;
use wire::{Answer, Message};
pub(crate) use wire::{Rows, frontiers, push, stores};

/// Further messages are dropped. That loses nothing, because the leader repeats its request, and each answer has the
/// member's whole state.
const INBOX_CAPACITY: usize = 256;
const SAVE_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The free space that a disk needs after it has rejected a batch. It does not depend on the size of that batch, which
/// was rolled back, and may never be sent again.
const DISK_MARGIN_BYTES: usize = 1 << 20;

/// Whether the primary may execute a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Permit {
    Now,
    /// Once the lease or the ceiling has been renewed.
    Later,
    /// Only deletions run, because full stores prevent confirmations.
    Full,
    /// Nothing runs, because full disks prevent confirmations.
    DisksFull,
}

/// The progress of this node in the term that it leads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Mandate {
    /// The node leads no term, or has not taken over yet.
    #[default]
    Pending,
    Serving {
        /// Some replies are waiting for their confirmation.
        holds_replies: bool,
    },
    /// The term has ended, and the election has yet to withdraw the claim.
    Lost,
}

/// An operator's removal of a voter at this node.
pub(crate) struct Removal {
    pub(crate) name: Arc<str>,
    pub(crate) at: Instant,
}

#[derive(Clone)]
struct DataDirectory {
    path: PathBuf,
    /// Keeps shutdown waiting for a write.
    guard: mpsc::Sender<()>,
}

/// See the [module](self).
pub(crate) struct Quorum {
    status: Status,
    clock: Clock,
    messenger: Arc<Messenger>,
    inbox: mpsc::Receiver<(Arc<str>, Message)>,
    received: Vec<(Arc<str>, Message)>,
    disk: Option<DataDirectory>,
    /// The random id of this node's storage. A node that may have lost writes gets a new one.
    storage: u64,
    record: Record,
    /// The durable part of `record`.
    saved: Record,
    saving: Option<JoinHandle<io::Result<Record>>>,
    /// Since when the record has been waiting for the disk.
    unsaved_since: Option<Instant>,
    /// Since when a batch of the log has been waiting for the disk.
    pub(crate) logging_since: Option<Instant>,
    /// After the disk has rejected a batch: the space that it has yet to show. Smaller batches may still fit, so
    /// without this, members with equally full disks would keep passing the role to each other.
    missing_disk_bytes: usize,
    follower: Follower,
    leader: Option<Leader>,
    /// Writes need confirmations.
    is_required: bool,
    /// The term that the election has assigned to this node. It stays set when `leader` gives up.
    term: Option<u64>,
    /// If the current batch has run a write command: whether all of them were deletions.
    only_deletes: Option<bool>,
    pub(crate) latest_removal: Option<Removal>,
}

impl Quorum {
    /// Blocks while it reads the record.
    pub(crate) fn new(
        status: &Status,
        clock: Clock,
        messenger: &Arc<Messenger>,
        disk: Option<(&Path, &mpsc::Sender<()>)>,
    ) -> Self {
        let (sender, inbox) = mpsc::channel(INBOX_CAPACITY);
        messenger.listen(Topic::Quorum, move |peer, body| {
            // A message that cannot be parsed or queued counts as lost, which is safe: see `INBOX_CAPACITY`. It is no
            // vote and no confirmation, so a leader that gets only such messages gives up its term.
            if let Ok(message) = serde_json::from_slice(body) {
                let _ = sender.try_send((Arc::clone(peer), message));
            }
        });

        let (record, storage) = disk.and_then(|(folder, _)| record::load(folder)).unwrap_or_default();
        Self {
            status: status.clone(),
            clock,
            messenger: Arc::clone(messenger),
            inbox,
            received: Vec::new(),
            disk: disk.map(|(path, guard)| DataDirectory { path: path.into(), guard: guard.clone() }),
            // A new storage id has yet to be saved, together with the record.
            saved: if storage.is_some() { record.clone() } else { Record::default() },
            storage: storage.unwrap_or_else(record::random_id),
            record,
            saving: None,
            unsaved_since: None,
            logging_since: None,
            missing_disk_bytes: 0,
            follower: Follower::default(),
            leader: None,
            is_required: false,
            term: None,
            only_deletes: None,
            latest_removal: None,
        }
    }

    fn is_full(&self) -> bool {
        self.status.replica().is_full
    }

    /// Records the result of writing a batch of the log.
    pub(crate) fn note_logged(&mut self, bytes: usize, is_disk_full: bool) {
        self.logging_since = None;
        self.missing_disk_bytes =
            if is_disk_full { DISK_MARGIN_BYTES } else { self.missing_disk_bytes.saturating_sub(bytes) };
    }

    fn is_disk_full(&self) -> bool {
        let is_short = |disk: &DataDirectory| {
            rustix::fs::statvfs(&disk.path)
                .is_ok_and(|space| space.f_bavail.saturating_mul(space.f_frsize) < self.missing_disk_bytes as u64)
        };
        self.status.replica().is_disk_full || (self.missing_disk_bytes > 0 && self.disk.as_ref().is_some_and(is_short))
    }

    pub(crate) fn is_disk_stalled(&self) -> bool {
        let is_overdue = |since: Instant| since.elapsed() >= Duration::from_micros(STALL_TIMEOUT_US);

        // A full copy-on-write file system cannot even overwrite the record. That must not count as a stall, or with
        // full disks everywhere each leader would give up its term, and no primary would serve reads.
        let is_record_stalled =
            self.unsaved_since.is_some_and(|since| !self.status.replica().is_disk_full && is_overdue(since));
        is_record_stalled || self.logging_since.is_some_and(is_overdue)
    }

    /// Whether this node cannot keep up with the primary. A full node has its own rules for readiness.
    pub(crate) fn is_behind(&self) -> bool {
        self.follower.is_behind && !self.is_full()
    }

    pub(crate) fn standing(&self) -> Standing {
        let is_disk_full = self.is_disk_full();
        Standing {
            storage: self.storage,
            term: self.record.term,
            voters: Arc::clone(&self.record.voters),
            is_incomplete: self.follower.is_torn() || self.is_full() || is_disk_full,
            is_disk_full,
            confirmed: self.follower.confirmed.map(Into::into),
        }
    }

    pub(crate) fn mandate(&self) -> Mandate {
        match &self.leader {
            Some(leader) if leader.serves() => Mandate::Serving { holds_replies: leader.holds_replies() },
            None if self.term.is_some() => Mandate::Lost,
            _ => Mandate::Pending,
        }
    }

    /// Adopts voters if they are newer than the known ones.
    pub(crate) fn adopt(&mut self, voters: Arc<Voters>) {
        self.record.merge(&Record { voters, ..Record::default() });
    }

    /// Ends the term that this node leads, if any. The batches that wait for a confirmation fail without their replies.
    pub(crate) fn give_up_term(&mut self) {
        self.leader = None;
    }

    pub(crate) fn note_removal(&mut self, name: &str) {
        if self.record.voters.names().any(|voter| **voter == *name) {
            self.latest_removal = Some(Removal { name: name.into(), at: Instant::now() });
        }
    }

    /// Sets whether writes need confirmations, and the term that this node leads.
    pub(crate) fn apply_election(
        &mut self,
        is_required: bool,
        term: Option<u64>,
        roster: Roster,
        member: &mut Member<Heap>,
    ) {
        self.is_required = is_required;

        // A leader that has given up is not created again for the same term, because the members have voted in it and
        // would refuse a second claim.
        if self.term != term {
            self.term = term;
            let now = self.clock.now();
            // The previous term's floor has widened the limit on how far the clock may be ahead of the wall clock.
            // Without this call, the configured limit would not apply again. The next term sets its own floor.
            member.raise_clock(now, None);
            self.leader =
                term.map(|term| Leader::new(term, Window::new(self.status.value_bytes_max()), now.at.as_micros()));
        }

        if let Some(leader) = &mut self.leader {
            leader.set_roster(roster);
        }
    }

    /// Whether Redis clients have to be disconnected.
    pub(crate) fn is_deposed(&self) -> bool {
        self.is_required && !self.leader.as_ref().is_some_and(Leader::serves)
    }

    /// Whether all writers have to pause until more changes are confirmed.
    pub(crate) fn is_window_full(&self, member: &Member<Heap>) -> bool {
        self.leader.as_ref().is_some_and(|leader| leader.is_window_full(member))
    }

    /// Called in primary mode before each command that may write. A leader's [`Permit::Now`] also marks the batch, so
    /// that [`Quorum::end_batch`] makes its replies wait.
    pub(crate) fn permit(&mut self, is_deletion: bool, member: &mut Member<Heap>, now: Now) -> Permit {
        // `now` is the start of the batch, and the process may have been suspended since.
        // See the rule *Lease* of the module `primary`.
        if self.clock.monotonic().as_micros() > self.status.role.lease_us.load(Relaxed) {
            return Permit::Later;
        }

        // Without a leader, writes need no confirmations: a batch checks `is_deposed` before its first command.
        let Some(leader) = &mut self.leader else { return Permit::Now };
        if leader.is_blocked && leader.roster.full_disks.block_writes {
            return Permit::DisksFull;
        }
        if leader.is_blocked && !is_deletion {
            return Permit::Full;
        }
        let may_take_timestamps = leader.prepare_command(&mut self.record, member, now);
        if !may_take_timestamps {
            return Permit::Later;
        }

        *self.only_deletes.get_or_insert(true) &= is_deletion;
        Permit::Now
    }

    /// Ends a batch. If its replies have to wait, the result resolves when they may be sent, and fails if they may not.
    pub(crate) fn end_batch(&mut self, has_replies: bool, member: &Member<Heap>) -> Option<oneshot::Receiver<()>> {
        // `permit` has set this if the batch may have written. Other batches need no confirmation.
        let only_deletes = self.only_deletes.take()?;
        let leader = self.leader.as_mut()?;

        // Without replies nothing is acknowledged.
        if !has_replies {
            return None;
        }

        // Rule *Confirmation*. A write that has changed nothing waits too: its reply, such as the refusal of `SET NX`,
        // may rest on an unconfirmed write, or on a state that a successor has already changed.
        let (reply, confirmation) = oneshot::channel();
        leader.unsent.push_back(Waiter { change: member.ticket(), only_deletes, reply });
        Some(confirmation)
    }

    /// The sequence number up to which each other member has confirmed this node's changes, until the term ends.
    pub(crate) fn copies(&self) -> Option<watch::Receiver<Vec<u64>>> {
        self.leader.as_ref().map(|leader| leader.copies.subscribe())
    }

    pub(crate) fn next_deadline(&self, member: &Member<Heap>) -> Option<Instant> {
        let due_us = self.leader.as_ref()?.due_at(member);
        Some(self.clock.instant_of(rumormill_core::Instant::from_micros(due_us)))
    }

    /// Waits for messages or for the disk. Cancelling the call loses nothing.
    pub(crate) async fn input(&mut self) {
        tokio::select! {
            biased;
            Some(result) = async { Some(self.saving.as_mut()?.await) } => {
                self.handle_saved(result.map_err(io::Error::other).flatten());
            }
            _ = self.inbox.recv_many(&mut self.received, INBOX_CAPACITY) => {}
        }
    }

    fn handle_saved(&mut self, result: io::Result<Record>) {
        self.saving = None;
        match result {
            Ok(saved) => {
                self.saved = saved;
                self.unsaved_since = None;
                self.follower.is_due = true;
            }
            Err(error) if self.is_disk_stalled() => tracing::debug!("cannot save the vote: {error}"),
            Err(error) => tracing::error!("cannot save the vote in the data directory: {error}"),
        }
    }

    /// Does everything that follows from an input of the replica task. Gossip and a disk write may be due afterwards.
    pub(crate) fn poll(&mut self, member: &mut Member<Heap>, now: Now, is_transmitting: impl Fn() -> bool) {
        self.exchange(member, now, is_transmitting);

        // Rule *Window*: gossip keeps the unconfirmed changes together.
        if let Some(leader) = &mut self.leader {
            leader.update_window(member);
        }
        member.set_unconfirmed(self.unconfirmed(member));
    }

    /// The changes of this node or of the latest primary that have to travel together.
    fn unconfirmed(&self, member: &Member<Heap>) -> Option<Unconfirmed> {
        if let Some(own) = self.leader.as_ref().and_then(|leader| leader.unconfirmed(member)) {
            return Some(own);
        }

        // Enough for a full window and one value of the largest size in base64. A follower that no longer hears the
        // primary counts ever more changes as unconfirmed, and needs this bound on the size of its message.
        let bytes_max = || 3 * self.status.value_bytes_max() / 2 + HUGE_BYTES;
        let received = self.follower.unconfirmed(member, bytes_max)?;
        // A full member has gaps, and needs the deletions behind them.
        if self.is_full() { None } else { Some(received) }
    }

    /// Handles the received messages, and sends those that are due.
    fn exchange(&mut self, member: &mut Member<Heap>, now: Now, is_transmitting: impl Fn() -> bool) {
        let mut has_news = !self.received.is_empty();
        for (peer, message) in std::mem::take(&mut self.received) {
            // A former member's answers must not count, and its requests must not raise the term and depose the
            // primary.
            if self.status.replica().members.contains(&peer) {
                self.receive(peer, message, member);
            }
        }

        // `advance` can make the next request due, for example by completing the take-over, and the second pass sends
        // it. This node answers its own requests, so further passes could go on and keep the task from its other work.
        // A request that is due after the second pass waits for the next flush, which `next_deadline` brings about.
        for _ in 0..2 {
            has_news |= self.send_due_request(member, now);

            // A diskless node has saved its record after this call, and can answer in the same pass. Safety does not
            // depend on the order, because `poll_answer` waits for the saved term itself.
            self.start_saving();
            has_news |= self.send_due_answer(member, now);
            if !has_news {
                return;
            }
            has_news = false;

            let is_disk_stalled = self.is_disk_stalled();
            let Some(leader) = &mut self.leader else { return };
            let result = leader.advance(&mut self.record, member, now, is_transmitting());

            // `advance` cannot detect this. The others keep confirming heartbeats, while the writes wait here for a
            // round.
            let result = if is_disk_stalled { Err("its disk has not answered for 4 s") } else { result };
            if let Err(why) = result {
                tracing::warn!("this node gives up term {} as the Redis primary: {why}", leader.term);
                self.leader = None;
            }
        }
    }

    /// Sends the leader's next request to all followers, including this node. Returns whether one was due.
    fn send_due_request(&mut self, member: &mut Member<Heap>, now: Now) -> bool {
        let Some(leader) = &mut self.leader else { return false };
        if now.at.as_micros() < leader.due_at(member) {
            return false;
        }

        let request = Message::Request(leader.build_request(&mut self.record, member, now));
        let body = serde_json::to_vec(&request).unwrap_or_default();
        for peer in &leader.roster.followers {
            self.messenger.send(peer, Topic::Quorum, &body);
        }
        self.receive(Arc::clone(&self.status.name), request, member);
        true
    }

    /// Sends this node's vote or confirmation to its leader. Returns whether one was due.
    fn send_due_answer(&mut self, member: &mut Member<Heap>, now: Now) -> bool {
        self.follower.observe(member, now, || self.status.replica().catch_up != CatchUp::Behind);
        let Some(answer) = self.follower.poll_answer(&self.record, &self.saved, member) else { return false };

        let answer = Answer { storage: self.storage, is_full: self.is_full(), ..answer };
        self.reply(Arc::clone(&self.follower.leader), answer, member);
        true
    }

    fn receive(&mut self, from: Arc<str>, message: Message, member: &mut Member<Heap>) {
        match (message, &mut self.leader) {
            (Message::Request(request), _) => {
                if let Some(refusal) = self.follower.receive(&from, request, &mut self.record, member) {
                    self.reply(from, refusal, member);
                }
            }
            (Message::Answer(answer), Some(leader)) => leader.receive(from, answer, &mut self.record),
            // A late answer for a term that has ended here. The batches that waited for it have already failed.
            (Message::Answer(_), None) => {}
        }
    }

    fn reply(&mut self, to: Arc<str>, answer: Answer, member: &mut Member<Heap>) {
        if to == self.status.name {
            return self.receive(to, Message::Answer(answer), member);
        }

        let body = serde_json::to_vec(&Message::Answer(answer)).unwrap_or_default();
        self.messenger.send(&to, Topic::Quorum, &body);
    }

    /// Starts to write the record if it has changed. [`Quorum::input`] receives the result. Only one write is in
    /// flight, because two could finish out of order, or damage both files.
    fn start_saving(&mut self) {
        if self.saving.is_some() || self.record == self.saved {
            return;
        }
        let Some(DataDirectory { path, guard }) = self.disk.clone() else {
            // A diskless node forgets its vote in a restart. It also gets a new storage id, so no majority of the
            // current voters counts it.
            self.saved.clone_from(&self.record);
            return;
        };

        let is_retry = self.unsaved_since.is_some();
        self.unsaved_since.get_or_insert_with(Instant::now);

        let record = self.record.clone();
        let storage = self.storage;
        self.saving = Some(task::spawn(async move {
            if is_retry {
                tokio::time::sleep(SAVE_RETRY_INTERVAL).await;
            }
            // The write owns the guard, because it continues even if this task is dropped.
            let write = move || (record::save(&path, &record, storage).map(|()| record), guard);
            let (result, _guard) = task::spawn_blocking(write).await?;
            result
        }));
    }
}

//! Confirmed writes for `--redis-primary majority`. `docs/internals/primary.md` has the rules.
//!
//! The election (`primary`) only picks who leads a term; no acknowledged write depends on its being right. This module
//! runs in the replica task, which orders votes and confirmations with the data. It knows nothing of Redis commands.

mod follower;
mod leader;
mod record;
mod window;
mod wire;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use rumormill_core::storage::Heap;
use rumormill_core::{Member, Now};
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
pub(crate) use wire::{frontiers, push, stores};

/// Further messages are dropped, and later ones replace them.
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
    #[default]
    Pending,
    Serving {
        holds_replies: bool,
    },
    Lost,
}

/// See the [module](self).
pub(crate) struct Quorum {
    status: Status,
    clock: Clock,
    messenger: Arc<Messenger>,
    inbox: mpsc::Receiver<(Arc<str>, Message)>,
    received: Vec<(Arc<str>, Message)>,
    /// The data directory, and a lease that keeps shutdown waiting for a write.
    disk: Option<(PathBuf, mpsc::Sender<()>)>,
    storage: u64,
    record: Record,
    saved: Record,
    saving: Option<JoinHandle<io::Result<Record>>>,
    /// Since when the record has been waiting for the disk, and since when a batch of the log has.
    unsaved_since: Option<Instant>,
    pub(crate) logging_since: Option<Instant>,
    /// After the disk has rejected a batch: the space that it has yet to show. Smaller batches may still fit, so without
    /// this, members with equally full disks would keep passing the role to each other.
    missing_disk_bytes: usize,
    follower: Follower,
    leader: Option<Leader>,
    /// The latest arguments of [`Quorum::direct`].
    is_required: bool,
    term: Option<u64>,
    /// If the current batch has run a write command: whether all of them were deletions.
    only_deletes: Option<bool>,
    /// The latest voter that an operator has removed at this node, and when.
    pub(crate) removal: Option<(Arc<str>, Instant)>,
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
            let _ = serde_json::from_slice(body).map(|message| sender.try_send((Arc::clone(peer), message)).is_ok());
        });
        let (record, storage) = disk.and_then(|(folder, _)| record::load(folder)).unwrap_or_default();
        Self {
            status: status.clone(),
            clock,
            messenger: Arc::clone(messenger),
            inbox,
            received: Vec::new(),
            disk: disk.map(|(folder, lease)| (folder.into(), lease.clone())),
            saved: storage.map(|_| record.clone()).unwrap_or_default(),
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
            removal: None,
        }
    }

    fn is_full(&self) -> bool {
        self.status.replica().is_full
    }

    /// Records the result of writing a batch of the log.
    pub(crate) fn note_logged(&mut self, bytes: usize, is_disk_full: bool) {
        let missing = if is_disk_full { DISK_MARGIN_BYTES } else { self.missing_disk_bytes.saturating_sub(bytes) };
        (self.logging_since, self.missing_disk_bytes) = (None, missing);
    }

    fn is_disk_full(&self) -> bool {
        let is_short = |(folder, _): &(PathBuf, _)| {
            rustix::fs::statvfs(folder)
                .is_ok_and(|it| it.f_bavail.saturating_mul(it.f_frsize) < self.missing_disk_bytes as u64)
        };
        self.status.replica().is_disk_full || self.missing_disk_bytes > 0 && self.disk.as_ref().is_some_and(is_short)
    }

    pub(crate) fn is_disk_stalled(&self) -> bool {
        // A full copy-on-write file system cannot even overwrite the record.
        let mut waits =
            self.unsaved_since.iter().filter(|_| !self.status.replica().is_disk_full).chain(&self.logging_since);
        waits.any(|since| since.elapsed() >= Duration::from_micros(STALL_TIMEOUT_US))
    }

    /// Whether this node cannot keep up with the primary. A full node has its own rules for readiness.
    pub(crate) fn is_behind(&self) -> bool {
        self.follower.is_behind && !self.is_full()
    }

    pub(crate) fn standing(&self) -> Standing {
        let (Record { term, voters, .. }, storage) = (self.record.clone(), self.storage);
        let is_disk_full = self.is_disk_full();
        let is_incomplete = self.follower.is_torn() || self.is_full() || is_disk_full;
        Standing { storage, term, voters, is_incomplete, is_disk_full, confirmed: self.follower.confirmed }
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

    /// Ends the term that this node leads, if any.
    pub(crate) fn give_up_term(&mut self) {
        self.leader = None;
    }

    pub(crate) fn note_removal(&mut self, name: &str) {
        if self.record.voters.names().any(|voter| **voter == *name) {
            self.removal = Some((name.into(), Instant::now()));
        }
    }

    /// Sets whether writes need confirmations, and the term that this node leads.
    pub(crate) fn direct(&mut self, is_required: bool, term: Option<u64>, roster: Roster, member: &mut Member<Heap>) {
        self.is_required = is_required;
        if std::mem::replace(&mut self.term, term) != term {
            let now = self.clock.now();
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

    /// Called in primary mode before each command that may write.
    pub(crate) fn permit(&mut self, is_deletion: bool, member: &mut Member<Heap>, now: Now) -> Permit {
        // `now` is the start of the batch, and the process may have been suspended since.
        if self.clock.monotonic().as_micros() > self.status.role.lease_us.load(Relaxed) {
            return Permit::Later;
        }
        let Some(leader) = &mut self.leader else { return Permit::Now };
        if leader.is_blocked && leader.roster.full_disks.block_writes {
            return Permit::DisksFull;
        }
        if leader.is_blocked && !is_deletion {
            return Permit::Full;
        }
        if !leader.admit(&mut self.record, member, now) {
            return Permit::Later;
        }
        *self.only_deletes.get_or_insert(true) &= is_deletion;
        Permit::Now
    }

    /// Ends a batch. If its replies have to wait, the result resolves when they may be sent, and fails if they may not.
    pub(crate) fn end_batch(&mut self, has_replies: bool, member: &Member<Heap>) -> Option<oneshot::Receiver<()>> {
        let (only_deletes, leader) = self.only_deletes.take().zip(self.leader.as_mut()).filter(|_| has_replies)?;
        let (reply, confirmation) = oneshot::channel();
        leader.unsent.push_back(Waiter { change: member.ticket(), only_deletes, reply });
        Some(confirmation)
    }

    /// The sequence number up to which each other member has confirmed this node's changes, until the term ends.
    pub(crate) fn copies(&self) -> Option<watch::Receiver<Vec<u64>>> {
        self.leader.as_ref().map(|leader| leader.copies.subscribe())
    }

    pub(crate) fn next_deadline(&self, member: &Member<Heap>) -> Option<Instant> {
        Some(self.clock.instant_of(rumormill_core::Instant::from_micros(self.leader.as_ref()?.due_at(member))))
    }

    /// Waits for messages or for the disk. Cancelling the call loses nothing.
    pub(crate) async fn input(&mut self) {
        tokio::select! {
            biased;
            Some(result) = async { Some(self.saving.as_mut()?.await) } => {
                self.saving = None;
                match result.map_err(io::Error::other).flatten() {
                    Ok(saved) => (self.saved, self.unsaved_since, self.follower.is_due) = (saved, None, true),
                    Err(error) if self.is_disk_stalled() => tracing::debug!("cannot save the vote: {error}"),
                    Err(error) => tracing::error!("cannot save the vote in the data directory: {error}"),
                }
            }
            _ = self.inbox.recv_many(&mut self.received, INBOX_CAPACITY) => {}
        }
    }

    /// Does everything that follows from an input of the replica task. Gossip and a disk write may be due afterwards.
    pub(crate) fn poll(&mut self, member: &mut Member<Heap>, now: Now, is_transmitting: impl Fn() -> bool) {
        self.exchange(member, now, is_transmitting);
        let unconfirmed = self.leader.as_mut().and_then(|leader| leader.unconfirmed(member)).or_else(|| {
            // A full member has gaps, and needs the deletions behind them.
            self.follower
                .unconfirmed(member, || 3 * self.status.value_bytes_max() / 2 + HUGE_BYTES)
                .filter(|_| !self.is_full())
        });
        member.set_unconfirmed(unconfirmed);
    }

    fn exchange(&mut self, member: &mut Member<Heap>, now: Now, is_transmitting: impl Fn() -> bool) {
        let is_due = |it: &Leader, member: &_| it.due_at(member) <= now.at.as_micros();
        let mut has_news = !self.received.is_empty();
        for (peer, message) in std::mem::take(&mut self.received) {
            if self.status.replica().members.contains(&peer) {
                self.receive(peer, message, member);
            }
        }
        // Answers can make the next request due.
        for _ in 0..2 {
            if let Some(leader) = self.leader.as_mut().filter(|leader| is_due(leader, member)) {
                let request = Message::Request(leader.request(&mut self.record, member, now));
                let body = serde_json::to_vec(&request).unwrap_or_default();
                leader.roster.followers.iter().for_each(|peer| _ = self.messenger.send(peer, Topic::Quorum, &body));
                self.receive(Arc::clone(&self.status.name), request, member);
                has_news = true;
            }
            self.save();
            self.follower.observe(member, now, || self.status.replica().catch_up != CatchUp::Behind);
            if let Some(answer) = self.follower.answer(&self.record, &self.saved, member) {
                let answer = Answer { storage: self.storage, is_full: self.is_full(), ..answer };
                self.reply(Arc::clone(&self.follower.leader), answer, member);
                has_news = true;
            }
            let is_disk_stalled = has_news && self.is_disk_stalled();
            let Some(leader) = self.leader.as_mut().filter(|_| std::mem::take(&mut has_news)) else { return };
            let result = leader.advance(&mut self.record, member, now, is_transmitting());
            if let Some(why) = is_disk_stalled.then_some("its disk has not answered for 4 s").or(result.err()) {
                tracing::warn!("this node gives up term {} as the Redis primary: {why}", leader.term);
                self.leader = None;
            }
        }
    }

    fn receive(&mut self, from: Arc<str>, message: Message, member: &mut Member<Heap>) {
        match (message, &mut self.leader) {
            (Message::Request(request), _) => {
                if let Some(refusal) = self.follower.receive(&from, request, &mut self.record, member) {
                    self.reply(from, refusal, member);
                }
            }
            (Message::Answer(answer), Some(leader)) => leader.receive(from, answer, &mut self.record),
            (Message::Answer(_), None) => {}
        }
    }

    fn reply(&mut self, to: Arc<str>, answer: Answer, member: &mut Member<Heap>) {
        if to == self.status.name {
            return self.receive(to, Message::Answer(answer), member);
        }
        self.messenger.send(&to, Topic::Quorum, &serde_json::to_vec(&Message::Answer(answer)).unwrap_or_default());
    }

    fn save(&mut self) {
        if self.saving.is_some() || self.record == self.saved {
            return;
        }
        let Some((folder, lease)) = self.disk.clone() else { return self.saved.clone_from(&self.record) };
        let (record, storage, is_retry) = (self.record.clone(), self.storage, self.unsaved_since.is_some());
        self.unsaved_since.get_or_insert_with(Instant::now);
        self.saving = Some(task::spawn(async move {
            if is_retry {
                tokio::time::sleep(SAVE_RETRY_INTERVAL).await;
            }
            let write = move || (record::save(&folder, &record, storage).map(|()| record), lease);
            task::spawn_blocking(write).await?.0
        }));
    }
}

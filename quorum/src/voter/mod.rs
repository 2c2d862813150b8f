//! One member's state machine. This file has its state, and the inputs and outputs that decide nothing.
//!
//! | file | decides |
//! |---|---|
//! | `gate.rs` | whether a command may run, and when its reply may leave |
//! | `terms.rs` | what to do with votes, rounds and asks |
//! | `fence.rs` | which gossip is merged, and when the replica is replaced |
//! | `elect.rs`, `suspension.rs` | one step of the election |
//! | `disk.rs` | when a disk counts as stalled |
//! | `electorate.rs`, `departure.rs` | when voters are founded and dissolved, and when one may leave |

mod departure;
mod disk;
mod elect;
mod electorate;
mod fence;
mod gate;
mod suspension;
mod terms;

use std::collections::{BTreeMap, VecDeque};
use std::fmt::{self, Debug, Formatter};
use std::sync::Arc;

use rumormill_core::storage::Heap;
use rumormill_core::{Instant, Member};

use crate::ballot::{Endpoint, PrimaryMode};
use crate::follower::Follower;
use crate::holds::Holds;
use crate::leader::Leader;
use crate::lineage::Lineage;
use crate::promise::Promise;
use crate::random::Random;
use crate::record::Record;
use crate::saver::{Loaded, Save, Saver};
use crate::surroundings::{ReplicaState, Surroundings};
use crate::wire::Message;
use disk::DiskTimes;
use elect::Elector;
pub use elect::{HAND_OVER_TIMEOUT, Impediment, Primary, Report};
pub use electorate::Advice;
use gate::Batch;
pub use gate::{NoMajority, Pass, Refusal, WriteKind};

/// What does not change while a process runs.
#[derive(Clone, Debug)]
pub struct Config {
    pub name: Arc<str>,
    pub mode: PrimaryMode,
    pub endpoint: Option<Endpoint>,
    /// The node runs in a program that uses the library.
    pub is_embedded: bool,
    pub has_disk: bool,
    /// The node's data lists other members from the start.
    pub has_peers: bool,
    /// The size limit of a value.
    pub value_bytes_max: usize,
    /// Has to differ in each process, because the ids of storage and of claims come from it.
    pub seed: u64,
}

/// A message for other members. It may be lost, delayed or reordered.
#[derive(Clone, Debug)]
pub struct Transmit {
    pub to: Vec<Arc<str>>,
    pub message: Message,
}

/// Something for the driver to do.
#[derive(Debug)]
pub enum Event<R> {
    /// This reply may leave now.
    Reply(R),
    /// The result of a step of the election, for the peers and the front ends.
    Election(Box<Report>),
    /// Whether the node may leave now. The error names the members at fault and the remedies.
    Leave(Result<(), String>),
}

/// This node's part in the term that the election has assigned to it.
pub(crate) enum Role<R> {
    Follower,
    Leader(Box<Leader<R>>),
    /// The term has ended here, and the election has yet to withdraw the claim. The node does not lead that term again,
    /// because the members have voted in it and would refuse a second claim.
    Deposed {
        term: u64,
    },
}

impl<R> Role<R> {
    pub(crate) fn leader(&self) -> Option<&Leader<R>> {
        if let Self::Leader(leader) = self { Some(leader) } else { None }
    }

    fn term(&self) -> Option<u64> {
        match self {
            Self::Follower => None,
            Self::Leader(leader) => Some(leader.term),
            Self::Deposed { term } => Some(*term),
        }
    }

    /// Ends the term that this node leads, if any. The replies that wait for its rounds are dropped.
    fn step_down(&mut self) {
        if let Self::Leader(leader) = self {
            *self = Self::Deposed { term: leader.term };
        }
    }
}

/// One member's part in the election and in the terms, whether or not it is among the voters.
///
/// The driver owns the core's [`Member`] too. After any input to either, it calls [`Voter::advance`], and then polls.
///
/// | input | output |
/// |---|---|
/// | [`Voter::handle_message`], [`Voter::screen_gossip`] | [`Voter::poll_transmit`], [`Voter::stamp`] |
/// | [`Voter::handle_saved`], [`Voter::handle_save_failed`] | [`Voter::poll_save`] |
/// | [`Voter::handle_surroundings`], [`Voter::set_replica`] | [`Voter::poll_event`] |
/// | [`Voter::admit`], [`Voter::hold`]; [`Voter::admit_command`], [`Voter::note_read`], [`Voter::end_batch`] | [`Event::Reply`] |
/// | [`Voter::note_log_write`], [`Voter::note_logged`] | [`Voter::may_write_log`] |
/// | [`Voter::note_discard`], [`Voter::note_restore`] | [`Voter::due_replacement`] |
/// | the time | [`Voter::poll_timeout`], [`Voter::election_due`] |
///
/// `R` is the driver's handle for a reply. One whose write cannot be confirmed is dropped. That write may still take
/// effect, so its client must get neither the reply nor an error.
pub struct Voter<R> {
    config: Config,
    random: Random,
    replica: ReplicaState,
    surroundings: Surroundings,

    pub(crate) record: Record,
    pub(crate) saver: Saver,
    disk: DiskTimes,

    elector: Elector,
    pub(crate) role: Role<R>,
    pub(crate) follower: Follower,
    promise: Option<Promise>,
    /// When the latest round has arrived, or the process has started.
    round_at: Instant,
    /// A message has arrived since the latest [`Voter::advance`].
    has_news: bool,

    pub(crate) lineage: Lineage,
    /// The peers that have been sent a seal recently.
    sealed_at: BTreeMap<Arc<str>, Instant>,
    seals_requested_at: Instant,

    holds: Holds<R>,
    batch: Batch,

    /// These two have the outputs of one input, because the driver empties them after each.
    transmits: VecDeque<Transmit>,
    events: VecDeque<Event<R>>,
}

impl<R> Debug for Voter<R> {
    fn fmt(&self, to: &mut Formatter<'_>) -> fmt::Result {
        let Self { record, lineage, .. } = self;
        to.debug_struct("Voter").field("record", record).field("lineage", lineage).finish_non_exhaustive()
    }
}

impl<R> Voter<R> {
    pub fn new(config: Config, loaded: Loaded, now: Instant) -> Self {
        let mut random = Random::new(config.seed);
        Self {
            saver: Saver::new(config.has_disk, &loaded, &mut random),
            elector: Elector::new(&config, now),
            config,
            random,
            replica: ReplicaState::default(),
            surroundings: Surroundings::default(),
            // The previous process may have promised just before it stopped.
            promise: Some(loaded.saved.record.term).filter(|term| *term > 0).map(|term| Promise::new(term, now)),
            record: loaded.saved.record,
            disk: DiskTimes::default(),
            role: Role::Follower,
            follower: Follower::default(),
            round_at: now,
            has_news: false,
            lineage: Lineage::new(loaded.saved.descent),
            sealed_at: BTreeMap::new(),
            seals_requested_at: now,
            holds: Holds::new(),
            batch: Batch::default(),
            transmits: VecDeque::new(),
            events: VecDeque::new(),
        }
    }

    /// Call it at the start, and after each change.
    pub fn set_replica(&mut self, replica: ReplicaState) {
        self.replica = replica;
    }

    /// Returns the next write of the record. There is none until its result has been reported.
    pub fn poll_save(&mut self, now: Instant) -> Option<Save> {
        self.saver.poll(&self.record, self.lineage.descent(), now)
    }

    /// Reports that the latest [`Save`] has failed. Another one follows after a pause.
    pub fn handle_save_failed(&mut self, now: Instant) {
        self.saver.handle_failed(now);
    }

    pub fn poll_transmit(&mut self) -> Option<Transmit> {
        self.transmits.pop_front()
    }

    pub fn poll_event(&mut self) -> Option<Event<R>> {
        self.events.pop_front()
    }

    /// When [`Voter::advance`] is due without a further input. The time may have passed.
    pub fn poll_timeout(&self, member: &Member<Heap>) -> Option<Instant> {
        let request_due = self.role.leader().map(|leader| Instant::from_micros(leader.due_at(member)));
        [request_due, self.holds.next_deadline(), self.saver.retry_at()].into_iter().flatten().min()
    }

    /// The latest time at which the replica is known to have been current. It has every write that was acknowledged
    /// before the primary sent the round that arrived then.
    pub fn current_at(&self) -> Option<Instant> {
        self.follower.current_at
    }

    /// While this node leads a term: that term, and the sequence number up to which each other member has confirmed
    /// this node's changes.
    pub fn copies(&self) -> Option<(u64, &[u64])> {
        self.role.leader().map(|leader| (leader.term, &*leader.copies))
    }
}

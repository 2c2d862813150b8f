//! A test harness that runs one strategy against peers simulated by hand-written messages.
//!
//! Time advances only when the test advances it. Every message that the strategy queues is sent immediately and
//! returned to the test.

use rand_core::SeedableRng;
use rand_xorshift::XorShiftRng;
use std::format;
use std::string::String;
use std::vec::Vec;

use super::observed::{Comparison, Contents, Lag, Missing, Observed, SenderStatus};
use super::peers::Peers;
use super::policy::{DotRange, Offer, Policy, Sent, StartReason};
use super::rule::Rule;
use super::shared::Shared;
use crate::causality::{Dot, RowId, Rows};
use crate::header::{Control, Want};
use crate::id::{Members, NodeIndex};
use crate::replicated::Lane;
use crate::storage::{Small, Storage};
use crate::time::Instant;

/// The initial incarnation of every node.
pub(super) const INCARNATION: u64 = 1;

/// A generator whose seed `RUMORMILL_RESEED` can replace. The published crate cannot use `rumormill-sim` for this.
pub(super) fn seeded_rng() -> XorShiftRng {
    let seed = std::env::var("RUMORMILL_RESEED").map_or(1, |text| text.trim().parse().unwrap());
    std::eprintln!("RUMORMILL_RESEED={seed}");
    XorShiftRng::seed_from_u64(seed)
}

/// The strategy under test and its environment.
pub(super) struct Bench<T> {
    pub(super) policy: T,
    pub(super) shared: Shared<Small>,
    pub(super) rows: Rows<Small>,
    pub(super) now: Instant,
    /// Stands in for the short digest. Incremented on every state change.
    pub(super) sum: u64,
}

/// A message sent by the strategy.
#[derive(Clone, Copy, Debug)]
pub(super) struct Message {
    pub(super) at_ms: u64,
    pub(super) to: u32,
    pub(super) lane: Option<Lane>,
    pub(super) want: Want,
    /// Whether the message carries pending rumors.
    pub(super) rumors: bool,
    /// Whether the message is meant to carry everything the peer is missing.
    pub(super) full: bool,
    /// Whether the message carries entries that the peer was not known to have.
    pub(super) data: bool,
    pub(super) control: Option<Control>,
}

/// An otherwise empty message from a peer with a different state and the same view.
pub(super) fn message(from: u32) -> Observed {
    Observed {
        from: NodeIndex(from),
        lane: Lane::Push,
        want: Want::Nothing,
        control: None,
        is_newest: true,
        sender: SenderStatus::default(),
        contents: Contents::default(),
        comparison: Comparison::StateDiffers,
        missing: Missing::default(),
    }
}

/// Builder methods for variations of [`message`].
impl Observed {
    pub(super) fn same_state(mut self, value: bool) -> Self {
        self.comparison = Comparison::new(value, self.comparison.same_view(), false);
        self
    }

    pub(super) fn same_view(mut self, value: bool) -> Self {
        self.comparison = Comparison::new(self.comparison.same_state(), value, false);
        self
    }

    pub(super) fn converged(mut self, value: bool) -> Self {
        self.comparison = Comparison::new(self.comparison.same_state(), self.comparison.same_view(), value);
        self
    }

    pub(super) fn behind(mut self, value: bool) -> Self {
        self.missing.lag = if value { Lag::Behind } else { Lag::UpToDate };
        self
    }

    pub(super) fn far_behind(mut self, value: bool) -> Self {
        if value {
            self.missing.lag = Lag::FarBehind;
        }
        self
    }

    pub(super) fn can_pull(mut self, value: bool) -> Self {
        self.missing.can_pull = value;
        self
    }

    pub(super) fn unknown_rows(mut self, value: bool) -> Self {
        self.missing.has_unknown_rows = value;
        self
    }

    pub(super) fn refusing(mut self, value: bool) -> Self {
        self.sender.refuses = value;
        self
    }

    pub(super) fn entries(mut self, value: bool) -> Self {
        self.contents.has_entries = value;
        self
    }

    pub(super) fn new_entries(mut self, value: bool) -> Self {
        self.contents.has_new_entries = value;
        self
    }

    pub(super) fn incarnations(mut self, value: bool) -> Self {
        self.contents.has_incarnations = value;
        self
    }

    pub(super) fn full(mut self, value: bool) -> Self {
        self.contents.is_full = value;
        self
    }

    pub(super) fn truncated(mut self, value: bool) -> Self {
        self.contents.is_truncated = value;
        self
    }
}

pub(super) fn members(nodes: usize, me: u32) -> Members<Small> {
    let ids: Vec<String> = (0..nodes).map(|node| format!("n{node:02}")).collect();
    let mut members = Members::new(Small::LIMITS.nodes, Small::LIMITS.id_bytes);
    members.set(&ids[me as usize], ids.iter().map(String::as_str)).unwrap();
    members
}

/// Creates a `Shared` in which all peers are in their first incarnation and the rules in `off` are disabled.
pub(super) fn shared(nodes: usize, me: u32, off: &[Rule]) -> Shared<Small> {
    let rng = seeded_rng();
    let mut shared = Shared::uninit(nodes, NodeIndex(me), &Small::LIMITS, rng, INCARNATION);
    shared.init(&members(nodes, me), &Small::LIMITS);
    off.iter().for_each(|rule| shared.rules.switch_off(*rule));
    for peer in (0..nodes as u32).map(NodeIndex) {
        shared.learn_incarnation(peer, INCARNATION);
    }
    shared
}

pub(super) fn peers(nodes: usize) -> Peers<Small> {
    let mut peers = Peers::uninit(nodes, &Small::LIMITS);
    peers.init(nodes, &Small::LIMITS);
    peers
}

/// Creates a row table with one row per node, for its first incarnation. Node k has row k.
pub(super) fn rows(nodes: usize) -> Rows<Small> {
    let mut rows = Rows::new(Small::LIMITS.rows);
    rows.set_nodes(nodes);
    for node in 0..nodes as u32 {
        rows.find_or_add(NodeIndex(node), INCARNATION, &format!("n{node:02}")).unwrap();
    }
    rows
}

impl<T: Policy<Small>> Bench<T> {
    pub(super) fn new(nodes: usize, me: u32, off: &[Rule], make: impl FnOnce(&Shared<Small>) -> T) -> Self {
        let mut shared = shared(nodes, me, off);
        shared.refresh(1);
        let now = Instant::from_millis(1_000_000);
        Self { policy: make(&shared), shared, rows: rows(nodes), now, sum: 1 }
    }

    /// Milliseconds since the start of the test.
    pub(super) fn ms(&self) -> u64 {
        self.now.ms_since(Instant::from_millis(1_000_000))
    }

    pub(super) fn start(&mut self) {
        self.policy.start(&mut self.shared, StartReason::Heard, self.now);
    }

    /// Applies a change made by node `of`. `source` is the peer that delivered it, or `None` for a local change.
    pub(super) fn change(&mut self, of: u32, source: Option<u32>, lane: Lane) {
        let row = RowId(of);
        let seq = self.rows.get(row).frontier + 1;
        self.rows.mark(Dot { row, seq });
        self.sum += 1;
        self.shared.refresh(self.sum);
        let range = DotRange::dot(Dot { row, seq }, source.map(NodeIndex));
        if self.shared.has_peers() {
            self.policy.spread_change(&mut self.shared, lane, range, self.now);
        }
    }

    /// Applies a local write.
    pub(super) fn write(&mut self) {
        self.change(self.shared.me().0, None, Lane::Push);
    }

    /// Records that `peer` has all dots of `row` up to `frontier`.
    pub(super) fn shows(&mut self, peer: u32, row: u32, frontier: u64) {
        self.shared.peers.learn(NodeIndex(peer), RowId(row), frontier);
    }

    /// Processes an incoming message as a node would. Returns the messages sent in immediate response.
    pub(super) fn receive(&mut self, observed: Observed) -> Vec<Message> {
        let from = observed.from;
        let view = self.shared.view_name();
        self.shared.peers.link_mut(from).mark_heard(self.now);
        self.shared.peers.track_vector(from);
        if observed.comparison.same_view() {
            self.shared.peers.record_peer_view(from, view, (view, self.shared.view.version()), 0, self.now);
        }
        if observed.comparison.agrees() {
            self.shared.agreement.insert(from);
            self.shared.peers.learn_all(from, &self.rows);
        } else if observed.is_newest {
            self.shared.agreement.remove(from);
        }
        if observed.comparison == Comparison::Converged {
            self.shared.agreement.join_all();
        }
        self.policy.handle_received(&mut self.shared, observed, &self.rows, self.now);
        self.drain()
    }

    /// The earliest deadline of the strategy.
    pub(super) fn next_timeout(&self) -> Option<Instant> {
        let own = Some(self.policy.own_deadline()).filter(|at| *at != super::NEVER);
        self.shared.timers.next().map(|wakeup| wakeup.at).into_iter().chain(own).min()
    }

    /// Advances time by `ms` and runs the timers that expire. Returns the messages sent meanwhile.
    pub(super) fn run(&mut self, ms: u64) -> Vec<Message> {
        let end = self.now.plus_ms(ms);
        let mut written = self.drain();
        let mut steps = 0;
        while let Some(due) = self.next_timeout().filter(|due| *due <= end) {
            steps += 1;
            assert!(steps < 100_000, "a timer should not stay due: {due:?}");
            self.now = self.now.max(due);
            self.policy.timeout(&mut self.shared, &self.rows, self.now);
            written.extend(self.drain());
        }
        self.now = end;
        written
    }

    /// Sends and returns all queued messages.
    pub(super) fn drain(&mut self) -> Vec<Message> {
        let mut written = Vec::new();
        while let Some((to, why)) = self.shared.peers.first() {
            let vector = self.shared.peers.vector(to).unwrap_or(&[]);
            let Offer { assumed, control, .. } = self.policy.offer(&self.shared, to, self.now);
            let is_missing_data = self.rows.iter().any(|(id, row)| {
                row.frontier > vector.get(id.at()).copied().unwrap_or(0)
                    && assumed.is_none_or(|assumed| row.frontier > assumed.frontier(to, id, row))
            });
            let data = is_missing_data && (why.rumors || why.delta);
            let Self { shared, policy, rows, now, sum, .. } = self;
            shared.peers.record_view_sent(to, shared.view_name(), *now);
            let key = shared.key();
            let became_distant = shared.peers.link_mut(to).record_sent(key, *now);
            let last = shared.peers.dequeue();
            let sent =
                Sent { to, data, delta: why.delta, full: why.delta, want: why.want, sum: *sum, last, became_distant };
            policy.handle_sent(shared, sent, rows, *now);
            written.push(Message {
                at_ms: self.ms(),
                to: to.0,
                lane: why.lane,
                want: why.want,
                rumors: why.rumors,
                full: why.delta,
                data,
                control,
            });
        }
        written
    }
}

/// The receivers of messages, sorted.
pub(super) fn receivers(messages: &[Message]) -> Vec<u32> {
    let mut receivers: Vec<u32> = messages.iter().map(|message| message.to).collect();
    receivers.sort_unstable();
    receivers
}

/// The send times of `messages`, in milliseconds since the start of the test.
pub(super) fn times(messages: &[Message]) -> Vec<u64> {
    messages.iter().map(|message| message.at_ms).collect()
}

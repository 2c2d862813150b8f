//! Bounded exhaustive exploration of a few nodes that run the production code.
//!
//! A *state* consists of the nodes, the messages in flight, and the remaining faults and writes (`world`). A *step*
//! leads to the next state: a message is delivered, lost or duplicated; a timer fires; a client writes; or a node
//! restarts, dies or is partitioned ([`Step`]). Safety is checked after every step. At every leaf, all faults end and
//! the nodes run under a fair schedule until they are equal, settled and silent, or until ten minutes of virtual time
//! have passed (`fair`).
//!
//! Nodes use a few KB of fixed storage, which makes them cheap to copy. They have the usual rules and options but
//! smaller capacities. A sample of trails is rerun on the heap and must produce the same output.
//!
//! Some documented limits let a write survive its deletion. The search recognizes them by their causes, and continues
//! (`limit`).
//!
//! # State equivalence
//!
//! A node is a function of its inputs and their times, so their hash (`hash`, 128 bits) represents everything that
//! determines its behaviour: its values, its knowledge of peers, its timers and its random numbers. Two states are
//! equal if all nodes have the same inputs and clocks, the same messages are in flight, the same faults and writes
//! remain, and all ended incarnations had the same inputs. Steps at different nodes therefore commute, and two copies
//! of a message count as one choice. States that differ only in node names are not merged, because names determine
//! ranks and random numbers.
//!
//! # Time
//!
//! See [`Clocks`].

mod contents;
mod disk;
mod fair;
mod hash;
mod limit;
mod observe;
mod packet;
mod recipe;
mod search;
mod sets;
mod snapshot;
mod step;
mod trail;
mod violation;
mod visited;
mod world;

use std::time::Duration;

use rumormill_core::gossip::Rule;
use rumormill_core::storage::{Heap, Limits, Storage as _};
use rumormill_core::{Config, ConfigError, fixed_storage};

pub(crate) use contents::Kind;
pub(crate) use search::LimitCounts;
pub(crate) use search::{Progress, run};
pub(crate) use step::Step;
pub(crate) use trail::{Replayed, Trail, replay};
pub(crate) use violation::Violation;

/// The maximum number of nodes in a search.
pub(crate) const NODES_MAX: usize = 4;
/// The maximum number of writes in a search.
pub(crate) const WRITES_MAX: usize = 8;

fixed_storage! {
    /// The storage of a search. It is small, because every step copies a node.
    pub(crate) struct Few {
        // Names that are waiting for the disk take one slot each.
        nodes: 2 * NODES_MAX,
        rows: 12,
        known_peers: 4,
        values: WRITES_MAX,
        set_text_bytes: 8,
        dense_values: 64,
        // Clients use one key, but each change that is waiting for the disk reserves a slot.
        keys: WRITES_MAX,
        text_bytes: 8,
        id_bytes: 4,
        rumors: 8,
        events: 0,
        payload_bytes: 64,
        staged_bytes: 512,
        held_replies: 4,
        changing_members: 1,
        clients: 1,
        relay: 1,
    }
}

fixed_storage! {
    /// The storage of a node whose capacity is one value and one key.
    pub(crate) struct Fewer { values: 1, keys: 1, ..Few::LIMITS }
}

/// The capacities for rerunning a trail on the heap. They differ from those of the search, to expose behaviour that
/// depends on capacities.
const HEAP_LIMITS: Limits = Limits {
    nodes: 16,
    rows: 128,
    known_peers: 16,
    values: 256,
    set_text_bytes: 1_024,
    dense_values: 1_024,
    keys: 64,
    rumors: 64,
    payload_bytes: 1_024,
    staged_bytes: 1_024,
    held_replies: 64,
    ..Heap::LIMITS
};

/// The gossip strategies of the nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Strategies {
    /// All nodes use `rumor`.
    #[default]
    Rumor,
    /// All nodes use `relay`.
    Relay,
    /// n0 and n2 use `relay`, the others `rumor`.
    Mixed,
}

/// How time advances. In both modes, messages may be delayed arbitrarily.
///
/// With a shared clock, only the earliest timer of all nodes can fire. Every such trail is possible, but trails in
/// which one node is suspended while the others continue are missing. Per-node clocks add those: any node's timer may
/// fire next, and advances only that node's clock, as on a machine whose monotonic clock stops during suspension. The
/// order of steps at different nodes then does not affect their times, so many more states coincide and the search goes
/// deeper. Per-node clocks are therefore the default.
///
/// Wall clocks advance with the monotonic clocks. A restarted node keeps its clocks. In the fair run at a leaf, all
/// clocks advance together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Clocks {
    /// Each node has its own clock, which advances when its timer fires.
    #[default]
    Own,
    /// All nodes share one clock, so only the earliest timer can fire.
    Shared,
}

/// The bound of the search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reach {
    /// All trails of this many steps.
    Depth(u8),
    /// All trails with this many *detours*, which are steps that deviate from the fair schedule. The fair schedule
    /// delivers the oldest message or, with none in flight, fires the earliest timer. These trails end when all nodes
    /// are silent, so a few detours reach states far from the start, such as a crash after all nodes have settled. This
    /// is the delay-bounded scheduling of Emmi, Qadeer and Rakamarić (2011).
    Detours(u8),
}

/// The parameters of a search.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Options {
    /// Nodes, 2 to [`NODES_MAX`].
    pub nodes: usize,
    /// The number of nodes that start as a cluster, at least 1; the others start alone. `None` for all.
    pub members: Option<usize>,
    /// The maximum number of join requests.
    pub joins: u8,
    /// The maximum number of nodes that are asked to leave.
    pub leaves: u8,
    /// The maximum number of nodes that are removed.
    pub removals: u8,
    /// The gossip strategies of the nodes.
    pub strategies: Strategies,
    /// Writes that may happen, in any order and at any node, at most [`WRITES_MAX`].
    pub writes: Vec<Kind>,
    /// Messages that may be lost.
    pub losses: u8,
    /// Messages that may arrive twice, or that a third node may overhear.
    pub duplicates: u8,
    /// Crashes after which the node has a higher incarnation number.
    pub crashes: u8,
    /// Crashes after which the node has a lower incarnation number.
    pub crashes_behind: u8,
    /// Whether nodes have disks that survive crashes.
    pub disks: bool,
    /// Crashes that also lose the disk.
    pub crashes_disk: u8,
    /// Nodes that die permanently. The other nodes must still converge, but they do not settle and keep probing the
    /// dead nodes.
    pub deaths: u8,
    /// Nodes that are partitioned from all others until they are healed or the faults end.
    pub cuts: u8,
    /// A node whose capacity is one value and one key. The other nodes must still converge. While the small node is
    /// missing data, no node is settled or silent.
    pub small: Option<u8>,
    /// Steps executed before the search starts. They do not count against the writes or faults.
    pub from: Vec<Step>,
    /// Peers per gossip round.
    pub fanout: u8,
    /// Milliseconds between rounds; `None` for the default.
    pub interval_ms: Option<u32>,
    /// The maximum message size in bytes; `None` for the default.
    pub max_message_bytes: Option<usize>,
    /// Seed of all nodes.
    pub seed: u64,
    /// Whether a client sends something to each node right after `init`, as Maelstrom does.
    pub greeted: bool,
    /// Whether to skip the checks of settledness. The nodes must end equal and silent in any case.
    pub lenient: bool,
    /// How time advances.
    pub clocks: Clocks,
    /// Seconds of virtual time after the faults end within which all nodes must be equal, settled and silent.
    pub recovery_s: u32,
    /// The bound of the search.
    pub reach: Reach,
    /// In a search by detours, a trail ends when a clock reaches this many seconds, because nodes never fall silent
    /// while a member is unreachable.
    pub time_limit_s: u32,
    /// Rules that are disabled in every node.
    pub without: Vec<Rule>,
    /// Threads; 0 for one per core.
    pub jobs: usize,
    /// Stop after this many steps.
    pub max_states: u64,
    /// Stop after this time.
    pub max_time: Duration,
    /// Stop when the tables of visited states use this many bytes.
    pub max_bytes: usize,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            nodes: 3,
            members: None,
            joins: 0,
            leaves: 0,
            removals: 0,
            strategies: Strategies::Rumor,
            writes: vec![Kind::Set, Kind::Set],
            losses: 0,
            duplicates: 0,
            crashes: 1,
            crashes_behind: 0,
            disks: false,
            crashes_disk: 0,
            deaths: 0,
            cuts: 0,
            small: None,
            from: Vec::new(),
            fanout: Config::default().fanout,
            interval_ms: None,
            max_message_bytes: None,
            seed: 0,
            greeted: false,
            lenient: false,
            clocks: Clocks::Own,
            recovery_s: 600,
            reach: Reach::Depth(6),
            time_limit_s: 60,
            without: Vec::new(),
            jobs: 0,
            max_states: u64::MAX,
            max_time: Duration::MAX,
            max_bytes: 2 << 30,
        }
    }
}

impl Options {
    /// Validates the options.
    ///
    /// # Errors
    /// A sentence that describes the invalid option.
    pub(crate) fn check(&self) -> Result<(), String> {
        if !(2..=NODES_MAX).contains(&self.nodes) {
            return Err(format!("nodes must be from 2 to {NODES_MAX}, not {}", self.nodes));
        }
        if let Some(members) = self.members.filter(|members| !(1..=self.nodes).contains(members)) {
            return Err(format!("from 1 to {} nodes can start as a cluster, not {members}", self.nodes));
        }
        if self.writes.len() > WRITES_MAX {
            return Err(format!("at most {WRITES_MAX} writes are allowed, not {}", self.writes.len()));
        }
        if let Some(small) = self.small.filter(|small| usize::from(*small) >= self.nodes) {
            return Err(format!("there is no n{small} among {} nodes", self.nodes));
        }
        if self.crashes_disk > 0 && !self.disks {
            return Err("only nodes with disks can lose them".to_owned());
        }

        let node = |error: ConfigError| format!("the node: {error}");
        recipe::Recipe::new(self, Few::LIMITS).map_err(node)?;
        recipe::Recipe::new(self, HEAP_LIMITS).map(drop).map_err(node)
    }

    fn left(&self) -> world::Left {
        let count = |kind: Kind| self.writes.iter().filter(|other| **other == kind).count() as u8;
        world::Left {
            writes: Kind::ALL.map(count),
            losses: self.losses,
            duplicates: self.duplicates,
            crashes: self.crashes,
            crashes_behind: self.crashes_behind,
            crashes_disk: self.crashes_disk,
            deaths: self.deaths,
            cuts: self.cuts,
            joins: self.joins,
            leaves: self.leaves,
            removals: self.removals,
        }
    }
}

/// A violation and the trail that leads to it.
#[derive(Clone, Debug)]
pub(crate) struct Found {
    /// The violation.
    pub violation: Violation,
    /// The shortened trail.
    pub trail: Trail,
    /// The length of the trail before shortening.
    pub found_steps: usize,
    /// Depth, or number of detours, of the search that found it.
    pub found_reach: u8,
    /// Time until it was found.
    pub found_after: Duration,
    /// Whether the trail causes the same violation on the heap.
    pub on_heap: bool,
}

/// Why a search ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ended {
    /// The search covered every state within its bound.
    Complete,
    /// The search found a violation.
    Violated,
    /// The search reached the state limit.
    States,
    /// The search reached the time limit.
    Time,
    /// The search reached the memory limit.
    Memory,
    /// The user interrupted the search.
    Interrupted,
}

/// The result of a search.
#[derive(Clone, Debug)]
pub(crate) struct Report {
    /// Why the search ended.
    pub ended: Ended,
    /// The final statistics.
    pub progress: Progress,
    /// Threads.
    pub jobs: usize,
    /// The first violation.
    pub found: Option<Found>,
    /// A trail whose output on the heap differs from its output on fixed storage.
    pub other_on_heap: Option<Trail>,
    /// The documented limits that the search has met.
    pub(crate) limits: LimitCounts,
}

/// Returns the variant name of a core rule that can be disabled.
#[must_use]
pub(crate) fn rule_name(rule: Rule) -> String {
    format!("{rule:?}")
}

/// Compares two names of rules, ignoring case and hyphens.
pub(crate) fn is_same_name(one: &str, other: &str) -> bool {
    let plain = |name: &str| name.replace(['-', '_'], "").to_ascii_lowercase();
    plain(one) == plain(other)
}

/// Looks up a rule by name, ignoring case and hyphens.
///
/// # Errors
/// The name is unknown. The message lists the valid names.
pub(crate) fn rule_named(name: &str) -> Result<Rule, String> {
    let found = Rule::ALL.into_iter().find(|rule| is_same_name(&rule_name(*rule), name));
    found.ok_or_else(|| {
        let names: Vec<String> = Rule::ALL.into_iter().map(rule_name).collect();
        format!("unknown rule \"{name}\"; the rules are {}", names.join(", "))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use rumormill_core::Node;

    #[test]
    fn node_fits_in_16_kib() {
        let size = size_of::<Node<Few>>();
        assert!(size <= 16 << 10, "{size} bytes");
    }

    #[test]
    fn rules_are_found_by_their_names() {
        assert!(Rule::ALL.into_iter().all(|rule| rule_named(&rule_name(rule)) == Ok(rule)));
        assert_eq!(rule_named("stable-word"), Ok(Rule::StableWord));
        assert!(rule_named("nothing").is_err_and(|error| error.contains("StableWord")));
    }
}

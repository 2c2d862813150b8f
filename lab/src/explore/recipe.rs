//! The options and capacities of the nodes in a search, and the properties required of them.

use rumormill_core::gossip::Rule;
use rumormill_core::storage::{Limits, Storage as _};
use rumormill_core::{Config, ConfigError, Strategy};

use super::sets::NodeSet;
use super::{Clocks, Fewer, NODES_MAX, Options, Reach, Strategies};

/// The allowed wall clock skew, in milliseconds. It exceeds any trail, because temporarily rejected timestamps are
/// outside the scope of the search.
const CLOCK_AHEAD_MS: u64 = 1 << 40;

/// The parameters for creating the nodes of a search.
pub(super) struct Recipe {
    pub(super) configs: [Config; NODES_MAX],
    pub(super) limits: Limits,
    pub(super) nodes: usize,
    /// The number of nodes that start as a cluster. The others start alone.
    pub(super) members: usize,
    pub(super) without: Vec<Rule>,
    pub(super) greeted: bool,
    /// The nodes with the small capacities.
    pub(super) small: NodeSet,
    pub(super) lenient: bool,
    pub(super) clocks: Clocks,
    /// Whether the order of the messages in flight distinguishes states. It does in a search by detours, because the
    /// oldest message determines the fair step.
    pub(super) in_order: bool,
    /// The time allowed for final convergence, in microseconds.
    pub(super) recovery_us: u64,
}

impl Recipe {
    /// # Errors
    /// The options are invalid for the node.
    pub(super) fn new(options: &Options, limits: Limits) -> Result<Self, ConfigError> {
        let config = |at: usize| Config {
            strategy: match options.strategies {
                Strategies::Rumor => Strategy::Rumor,
                Strategies::Relay => Strategy::Relay,
                Strategies::Mixed if at.is_multiple_of(2) => Strategy::Relay,
                Strategies::Mixed => Strategy::Rumor,
            },
            fanout: options.fanout,
            gossip_interval_ms: options.interval_ms,
            seed: options.seed,
            max_message_bytes: options.max_message_bytes.unwrap_or(Config::default().max_message_bytes),
            max_clock_ahead_ms: CLOCK_AHEAD_MS,
            durable: options.disks,
            ..Config::default()
        };
        let configs: [Config; NODES_MAX] = std::array::from_fn(config);
        for config in &configs {
            config.check(&limits)?;
            config.check(&Fewer::LIMITS)?;
        }

        Ok(Self {
            configs,
            limits,
            nodes: options.nodes,
            members: options.members.unwrap_or(options.nodes),
            without: options.without.clone(),
            greeted: options.greeted,
            small: options.small.map(usize::from).into_iter().collect(),
            lenient: options.lenient,
            clocks: options.clocks,
            in_order: matches!(options.reach, Reach::Detours(_)),
            recovery_us: u64::from(options.recovery_s) * 1_000_000,
        })
    }

    /// Whether a node has the small capacities.
    pub(super) fn is_small(&self, at: usize) -> bool {
        self.small.contains(at)
    }
}

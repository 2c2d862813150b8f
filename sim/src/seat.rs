//! A seat in a cluster, with the information needed to create its node.

use rumormill_core::data_type::Application;
use rumormill_core::storage::Limits;
use rumormill_core::{Config, Member, Node, Now, Options};

/// A cluster's ids and their sort order.
#[derive(Clone, Debug)]
pub(crate) struct Roster {
    ids: Vec<String>,
    /// Seat indices sorted by id, which is the order in which nodes number each other.
    by_rank: Vec<usize>,
}

impl Roster {
    pub(crate) fn new(ids: Vec<String>) -> Self {
        let mut by_rank: Vec<usize> = (0..ids.len()).collect();
        by_rank.sort_by(|one, other| ids[*one].cmp(&ids[*other]));
        let differ = |&[lower, higher]: &[usize; 2]| ids[lower] != ids[higher];
        assert!(by_rank.array_windows().all(differ), "two nodes of the cluster have the same id");
        Self { ids, by_rank }
    }

    pub(crate) fn ids(&self) -> &[String] {
        &self.ids
    }

    /// Returns the seat with this id.
    pub(crate) fn of_name(&self, name: &str) -> Option<usize> {
        let rank = self.by_rank.binary_search_by(|at| self.ids[*at].as_str().cmp(name)).ok()?;
        Some(self.by_rank[rank])
    }

    /// Returns the seat of the member with this rank.
    pub(crate) fn of_rank(&self, rank: usize) -> usize {
        self.by_rank[rank]
    }
}

/// The position in a [`crate::Cluster`] for which a node is being created.
#[derive(Clone, Copy, Debug)]
pub struct Seat<'a> {
    /// The seat's index, from 0.
    pub at: usize,
    /// The node's id.
    pub id: &'a str,
    /// The number of starts in this seat, including this one.
    pub life: u64,
    /// A random seed that is unique to this seat.
    pub seed: u64,
    /// The current time, as seen by the node.
    pub now: Now,
    pub(crate) roster: &'a Roster,
}

impl<'a> Seat<'a> {
    /// Iterates over the ids of all members, including this one.
    pub fn ids(&self) -> impl Iterator<Item = &'a str> + Clone + use<'a> {
        let Roster { ids, by_rank } = self.roster;
        // Presorted, so that no node has to sort thousands of ids.
        by_rank.iter().map(move |at| ids[*at].as_str())
    }

    /// Returns `config` with this seat's incarnation and seed.
    #[must_use]
    pub fn config(&self, config: Config) -> Config {
        Config { incarnation: self.life, seed: self.seed, ..config }
    }

    /// Creates a member with this configuration.
    ///
    /// # Panics
    /// The configuration is invalid, or the cluster exceeds the storage's capacity.
    #[must_use]
    pub fn member<S: Application>(&self, config: Config) -> Member<S> {
        self.member_with(config, S::LIMITS)
    }

    /// Like [`Seat::member`], with explicit capacities.
    ///
    /// # Panics
    /// The configuration or a capacity is invalid, or the cluster exceeds the capacities.
    #[must_use]
    pub fn member_with<S: Application>(&self, config: Config, limits: Limits) -> Member<S> {
        let joined = Member::join_with_limits(self.config(config), limits, self.id, self.ids(), self.now);
        joined.unwrap_or_else(|why| panic!("{} cannot join: {why}", self.id))
    }

    /// Creates a node that has handled `init`. With [`Config::durable`] it recovers from its disk next; see
    /// [`Cluster::set_disk`](crate::Cluster::set_disk).
    ///
    /// # Panics
    /// As [`Seat::member_with`].
    #[must_use]
    pub fn node<S: Application>(&self, config: Config, limits: Limits) -> Node<S> {
        let mut options = Options::new(config);
        options.limits = Some(limits);
        self.node_with_options(options)
    }

    /// Like [`Seat::node`], with any options.
    ///
    /// # Panics
    /// As [`Seat::member_with`].
    #[must_use]
    pub fn node_with_options<S: Application>(&self, mut options: Options) -> Node<S> {
        options.config = self.config(options.config);
        let made = Node::with_options(options);
        let mut node = made.unwrap_or_else(|why| panic!("{} cannot be created: {why}", self.id));

        let id = self.id;
        let ids = self.ids().map(|id| format!("{id:?}")).collect::<Vec<_>>().join(",");
        let body = format!(r#"{{"type":"init","msg_id":1,"node_id":{id:?},"node_ids":[{ids}]}}"#);
        let init = format!(r#"{{"src":"c0","dest":{id:?},"body":{body}}}"#);
        if let Err(why) = node.handle_line(self.now, init.as_bytes()) {
            panic!("{id} rejected {init}: {why:?}");
        }
        node
    }
}

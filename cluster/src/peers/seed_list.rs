//! Interprets the configured seeds for one node.

use std::sync::Arc;
use std::time::Duration;

use crate::config::address::{PORT, Seed, Target};
use crate::status::Names;

/// How long the first node of a list of names waits for the others before it starts a cluster.
pub(super) const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a node waits before it starts a cluster, once others can find it. Within this time, the members notice that
/// its previous process has crashed and dial it, and nodes that start with it have exchanged their candidacies.
pub(super) const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a node that is its only seed waits for its host to resolve to itself. DNS caches often keep a miss this
/// long.
const PUBLICATION_TIMEOUT: Duration = Duration::from_secs(30);

/// The seeds of one node.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct SeedList {
    /// The other nodes whose names are known.
    pub(super) nodes: Vec<Target>,
    /// The hosts for discovery, each with its port.
    pub(super) hosts: Vec<Arc<str>>,
    /// If this node is listed first by name, or has no seeds: how long it waits before it starts a cluster.
    pub(super) bootstrap_after: Option<Duration>,
    /// Whether the list has more than one name or host, counting this node.
    pub(super) has_several: bool,
}

fn name_or_host(seed: &Seed) -> &str {
    let (Seed::Node(Target { name: text, .. }) | Seed::Word(text) | Seed::Host(text)) = seed;
    text
}

impl SeedList {
    /// The list of an empty node that has no seeds, but may be a member that has lost its data. It has nobody to ask, so
    /// the members must dial it.
    pub(super) fn awaiting_members() -> Self {
        Self { bootstrap_after: Some(DISCOVERY_TIMEOUT), ..Self::default() }
    }

    /// `members` are those in the data directory, including this node.
    pub(super) fn new(seeds: &[Seed], me: &str, members: &Names, has_data: bool) -> Self {
        let is_me = |seed: &Seed| matches!(seed, Seed::Node(Target { name, .. }) | Seed::Word(name) if **name == *me);
        let mut list = Self::default();

        if seeds.iter().all(is_me) {
            // An empty node may be a member that has lost its data. It has nobody to ask, so the members must dial it.
            if !seeds.is_empty() && !has_data {
                let host = |seed: &Seed| if let Seed::Node(node) = seed { node.host.clone() } else { None };
                list.hosts = seeds.iter().filter_map(host).collect();
                list.bootstrap_after =
                    Some(if list.hosts.is_empty() { DISCOVERY_TIMEOUT } else { PUBLICATION_TIMEOUT });
            }
            return list;
        }

        list.bootstrap_after = seeds.first().is_some_and(is_me).then_some(BOOTSTRAP_TIMEOUT);
        list.has_several = seeds.array_windows().any(|[seed, next]| name_or_host(seed) != name_or_host(next));
        for seed in seeds {
            match seed {
                Seed::Node(_) if is_me(seed) => {}
                Seed::Node(node) => list.nodes.push(node.clone()),
                Seed::Host(host) => list.hosts.push(Arc::clone(host)),
                Seed::Word(word) => {
                    // A member's name is often its host name too, and its address may have changed.
                    list.hosts.push(format!("{word}:{PORT}").into());
                    if members.contains(word) && !is_me(seed) {
                        list.nodes.push(Target { name: Arc::clone(word), host: None });
                    }
                }
            }
        }
        list
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::address::seed;

    fn list(seeds: &[&str], has_data: bool) -> SeedList {
        let seeds: Vec<_> = seeds.iter().map(|text| seed(text).unwrap()).collect();
        SeedList::new(&seeds, "n1", &Arc::new(["n1".into(), "n2".into()].into()), has_data)
    }

    #[test]
    fn a_word_is_a_host_and_also_names_a_known_member() {
        let expected = SeedList {
            nodes: vec![Target { name: "n2".into(), host: None }],
            hosts: ["n1:7117", "n2:7117", "peers:7117"].map(Arc::from).into(),
            bootstrap_after: Some(BOOTSTRAP_TIMEOUT),
            has_several: true,
        };
        assert_eq!(list(&["n1", "n2", "peers"], true), expected);
    }

    #[test]
    fn a_node_that_is_its_only_seed_waits_only_if_it_is_empty() {
        assert_eq!(list(&["n1@a"], true), SeedList::default());
        assert_eq!(list(&[], false), SeedList::default());
        assert_eq!(list(&["n1@a"], false).bootstrap_after, Some(PUBLICATION_TIMEOUT));
        assert_eq!(list(&["n1"], false).bootstrap_after, Some(DISCOVERY_TIMEOUT));
    }
}

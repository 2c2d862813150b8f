//! Finds the nodes behind the seeds that have an address but no name.
//!
//! Each host is resolved periodically, and each of its addresses is [probed](super::probe), unless a connection already
//! identifies it. Lookups and probes run independently, so a slow one delays no other. The nodes that answer become
//! seeds of the [joiner](super::join), and are dialed by name like any other.
//!
//! Some name servers, such as Consul's, answer with a random few of the addresses. While the answers keep changing, an
//! address is therefore kept although the latest answer omits it. Otherwise a node would seldom find itself for long
//! enough to start a cluster, and would decide without knowing most of the others.
//!
//! A failed lookup says nothing about a host's addresses, so they all stay, and their timeouts pause until it answers.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::Instant;
use tracing::Instrument as _;

use super::handshake::resolve;
use super::probe::ProbeError;
use super::{PeerManager, TICK};
use crate::protocol::Hello;
use crate::transport::{Connection as _, Disconnect, Transport};

/// The pause between two lookups of a host, and between two probes of an address.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);
/// The same while this node is waiting for an answer.
const URGENT_REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// The pause between two lookups while clients wait for the join and the answers keep changing. It is below [`TICK`], so
/// that each tick starts a lookup.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(125);
/// An answer that has not changed for this long is taken to be complete. Partial answers often repeat once by chance.
const SETTLE_TIME: Duration = Duration::from_secs(2);
/// How long an address is kept after it was last listed, if the answers never settle.
const LISTING_TIMEOUT: Duration = Duration::from_secs(30);
const HOSTS_MAX: usize = 256;
/// Maximum number of addresses of all hosts together.
const ADDRESSES_MAX: usize = 1_024;
/// Further probes wait for a tick, or until one of these ends.
const PROBE_BATCH_SIZE: usize = 16;
/// Maximum number of errors in the description of the progress.
const ERRORS_SHOWN_MAX: usize = 4;

/// The schedule of a repeated lookup or probe.
#[derive(Clone, Copy, Debug, Default)]
enum Attempt {
    #[default]
    Due,
    Started(Instant),
    Ended(Instant),
}

impl Attempt {
    fn is_due(self, interval: Duration) -> bool {
        match self {
            Self::Due => true,
            Self::Started(_) => false,
            Self::Ended(at) => at.elapsed() >= interval,
        }
    }
}

#[derive(Debug, Default)]
struct Host {
    attempt: Attempt,
    /// The result of the last successful lookup.
    addresses: BTreeSet<SocketAddr>,
    /// When that result last changed, unless it has [settled](SETTLE_TIME).
    changed_at: Option<Instant>,
    /// The addresses that partial answers may have omitted by chance, and since when.
    omitted: BTreeMap<SocketAddr, Instant>,
    /// Since when all lookups have failed.
    failing_since: Option<Instant>,
    /// The outcome of the last lookup.
    outcome: Option<Result<(), Disconnect>>,
    /// The host is an IP address, whose answer is never partial.
    is_literal: bool,
}

impl Host {
    fn new(name: &str) -> Self {
        Self { is_literal: name.parse::<SocketAddr>().is_ok(), ..Self::default() }
    }

    fn on_resolved(&mut self, result: Result<Vec<SocketAddr>, Disconnect>) {
        let started = if let Attempt::Started(at) = self.attempt { at } else { Instant::now() };
        self.attempt = Attempt::Ended(Instant::now());

        match result {
            Ok(addresses) => {
                self.outcome = Some(Ok(()));
                self.end_outage();
                self.replace_addresses(BTreeSet::from_iter(addresses));
            }
            Err(why) => {
                self.outcome = Some(Err(why));
                self.failing_since.get_or_insert(started);
            }
        }
    }

    /// Postpones the timeouts by the time for which lookups have failed.
    fn end_outage(&mut self) {
        let Some(outage) = self.failing_since.take().map(|since| since.elapsed()) else { return };
        for since in self.omitted.values_mut().chain(&mut self.changed_at) {
            *since += outage;
        }
    }

    fn replace_addresses(&mut self, addresses: BTreeSet<SocketAddr>) {
        if addresses == self.addresses {
            self.changed_at = self.changed_at.filter(|at| at.elapsed() < SETTLE_TIME);
        } else {
            self.changed_at = Some(Instant::now());
        }

        let is_changing = self.is_changing();
        self.omitted.retain(|at, since| is_changing && !addresses.contains(at) && since.elapsed() < LISTING_TIMEOUT);
        let space = ADDRESSES_MAX.saturating_sub(self.omitted.len());
        self.omitted.extend(self.addresses.difference(&addresses).take(space).map(|at| (*at, Instant::now())));
        self.addresses = addresses;
    }

    fn is_changing(&self) -> bool {
        self.changed_at.is_some() && !self.is_literal
    }
}

/// What is at an address.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
enum Answer {
    #[default]
    Pending,
    Own,
    /// `is_related` holds if the node is connected, has this node's cluster identity, has discovered this node too, or
    /// is a former member in a new cluster.
    Node {
        name: Arc<str>,
        is_related: bool,
    },
    Failed(ProbeError),
}

#[derive(Debug, Default)]
struct Address {
    attempt: Attempt,
    answer: Answer,
    /// The latest answer of a host has the address.
    is_listed: bool,
}

/// The result of a task.
pub(super) enum Report {
    Resolved(Arc<str>, Result<Vec<SocketAddr>, Disconnect>),
    Probed(SocketAddr, Result<Box<Hello>, ProbeError>),
}

/// A summary for the decision to start a cluster. The default describes a node without hosts.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Survey {
    /// The first lookup of a host or the first probe of an address has not ended.
    pub(super) is_pending: bool,
    /// A node has answered, but is not authenticated or not compatible. It may have the cluster's data.
    pub(super) is_refused: bool,
    /// The number of hosts and addresses that have not answered.
    pub(super) unanswered: usize,
    /// Since when one of the addresses has been this node's.
    pub(super) listed_since: Option<Instant>,
    /// A latest answer has this node's address, so the node has not been withdrawn.
    pub(super) is_listed: bool,
    /// The answers of a host have not settled, so they may be partial.
    pub(super) is_changing: bool,
}

/// See the [module](self).
#[derive(Debug)]
pub(super) struct Discovery {
    hosts: BTreeMap<Arc<str>, Host>,
    addresses: BTreeMap<SocketAddr, Address>,
    /// The addresses that this node listens on or advertises. The node may be unable to reach the latter itself.
    own: Vec<SocketAddr>,
    listed_since: Option<Instant>,
    /// The node that last answered while there was only one address.
    sole_node: Option<Arc<str>>,
    /// The same node, if it is or was a member.
    sole_member: Option<Arc<str>>,
    pub(super) tasks: JoinSet<Report>,
}

impl Discovery {
    pub(super) fn new(hosts: Vec<Arc<str>>, own: Vec<SocketAddr>) -> Self {
        for host in hosts.iter().skip(HOSTS_MAX) {
            tracing::warn!("ignoring the seed {host}: a node resolves at most {HOSTS_MAX} hosts, and a few are enough");
        }

        let hosts = hosts.into_iter().take(HOSTS_MAX).map(|host| (Arc::clone(&host), Host::new(&host))).collect();
        Self {
            hosts,
            addresses: BTreeMap::new(),
            own,
            listed_since: None,
            sole_node: None,
            sole_member: None,
            tasks: JoinSet::new(),
        }
    }

    pub(super) fn hosts(&self) -> impl Iterator<Item = &Arc<str>> {
        self.hosts.keys()
    }

    pub(super) fn sole_member(&self) -> Option<&Arc<str>> {
        self.sole_member.as_ref()
    }

    pub(super) fn note_members(&mut self, members: &BTreeSet<Arc<str>>) {
        let is_or_was_member = |name: &Arc<str>| members.contains(name) || self.sole_member() == Some(name);
        self.sole_member = self.sole_node.clone().filter(is_or_was_member);
    }

    /// The nodes that have answered, and whether each is related to this node.
    fn nodes(&self) -> impl Iterator<Item = (&Arc<str>, bool)> {
        self.addresses.values().filter_map(|address| match &address.answer {
            Answer::Node { name, is_related } => Some((name, *is_related)),
            _ => None,
        })
    }

    /// Whether the node `name` has answered at one of the addresses.
    pub(super) fn has_found(&self, name: &str) -> bool {
        self.nodes().any(|(found, _)| **found == *name)
    }

    pub(super) fn survey(&self) -> Survey {
        let mut survey = Survey { listed_since: self.listed_since, ..Survey::default() };
        for host in self.hosts.values() {
            survey.is_pending |= host.outcome.is_none();
            survey.is_changing |= host.is_changing();
            survey.unanswered += usize::from(host.addresses.is_empty());
        }
        for address in self.addresses.values() {
            let answer = &address.answer;
            survey.is_listed |= *answer == Answer::Own && address.is_listed;
            survey.is_pending |= *answer == Answer::Pending;
            survey.is_refused |= matches!(answer, Answer::Failed(ProbeError::Refused(_)));
            survey.unanswered += usize::from(matches!(answer, Answer::Pending | Answer::Failed(_)));
        }
        survey
    }

    /// Why the hosts have not led to a cluster.
    pub(super) fn errors(&self) -> Vec<String> {
        let lookups = self.hosts.values().filter_map(|host| Some(host.outcome.as_ref()?.as_ref().err()?.to_string()));
        let refusals = self.addresses.iter().filter_map(|(at, address)| {
            let Answer::Failed(ProbeError::Refused(why)) = &address.answer else { return None };
            Some(format!("{at}: {why}"))
        });
        let silences = self.addresses.iter().filter_map(|(at, address)| {
            let Answer::Failed(ProbeError::Silent(why)) = &address.answer else { return None };
            Some(format!("{at}: {why}"))
        });

        let mut errors: Vec<_> = refusals.chain(lookups).chain(silences).take(ERRORS_SHOWN_MAX).collect();
        if !errors.is_empty() && self.listed_since.is_none() && !self.survey().is_pending {
            errors.push("none of the addresses is this node's own, so it does not start a cluster".into());
        }
        errors
    }

    fn on_resolved(&mut self, name: &str, result: Result<Vec<SocketAddr>, Disconnect>) {
        let Some(host) = self.hosts.get_mut(name) else { return };
        host.on_resolved(result);

        let listed = self.hosts.values().flat_map(|host| &host.addresses).map(|at| (at, true));
        let omitted = self.hosts.values().flat_map(|host| host.omitted.keys()).map(|at| (at, false));

        // An address that stays keeps its state.
        let mut previous = std::mem::take(&mut self.addresses);
        for (at, is_listed) in listed.chain(omitted) {
            if self.addresses.len() == ADDRESSES_MAX {
                break;
            }
            // Several hosts can have the same address.
            if self.addresses.contains_key(at) {
                continue;
            }
            let answer = if self.own.contains(at) { Answer::Own } else { Answer::Pending };
            let address = previous.remove(at).unwrap_or(Address { answer, ..Address::default() });
            self.addresses.insert(*at, Address { is_listed, ..address });
        }
        self.summarize();
    }

    /// Returns whether the answer differs from the previous one.
    fn on_answer(&mut self, at: SocketAddr, answer: Answer) -> bool {
        let Some(address) = self.addresses.get_mut(&at) else { return false };
        let is_new = address.answer != answer;
        address.attempt = Attempt::Ended(Instant::now());
        address.answer = answer;
        self.summarize();
        is_new
    }

    /// Updates `listed_since` and `sole_node`.
    fn summarize(&mut self) {
        let has_own = self.addresses.values().any(|address| address.answer == Answer::Own);
        if has_own {
            self.listed_since.get_or_insert_with(Instant::now);
        } else {
            self.listed_since = None;
        }

        // A sole seed that has moved stays the sole one, although its previous address is kept for a while.
        let listed: Vec<_> = self.addresses.values().filter(|address| address.is_listed).take(2).collect();
        match listed[..] {
            [Address { answer: Answer::Node { name, .. }, .. }] => self.sole_node = Some(Arc::clone(name)),
            [_, _] => self.sole_node = None,
            _ => {}
        }
    }
}

impl<T: Transport> PeerManager<T> {
    /// Starts the lookups and probes that are due.
    pub(super) fn discover(&mut self) {
        if self.discovery.hosts.is_empty() || self.wiring.status.replica().is_retired {
            return;
        }

        let is_isolated = self.members.len() > 1 && self.connections.is_empty();
        let is_urgent = is_isolated || self.wiring.status.joining().is_some() || self.missing_first_seed().is_some();
        let interval = if is_urgent { URGENT_REFRESH_INTERVAL } else { REFRESH_INTERVAL };

        self.start_lookups(interval);
        self.start_probes(interval);
    }

    fn start_lookups(&mut self, interval: Duration) {
        let is_joining = self.wiring.status.joining().is_some();
        let is_due = |host: &Host| {
            let is_sampling = is_joining && host.is_changing() && host.failing_since.is_none();
            host.attempt.is_due(if is_sampling { SAMPLE_INTERVAL } else { interval })
        };

        let Discovery { hosts, tasks, .. } = &mut self.discovery;
        for (name, host) in hosts.iter_mut().filter(|(_, host)| is_due(host)) {
            host.attempt = Attempt::Started(Instant::now());

            let name = Arc::clone(name);
            let transport = Arc::clone(&self.transport);
            let lookup = async move {
                let result = resolve(&*transport, &name, ADDRESSES_MAX).await;
                Report::Resolved(name, result)
            };
            tasks.spawn(lookup.in_current_span());
        }
    }

    fn start_probes(&mut self, interval: Duration) {
        let addresses = &self.discovery.addresses;
        let is_recent = |address: &&Address| matches!(address.attempt, Attempt::Started(at) if at.elapsed() < TICK);
        let batch_size = PROBE_BATCH_SIZE.saturating_sub(addresses.values().filter(is_recent).count());

        // Repeated probes of dead addresses must not starve new ones.
        let is_due = |address: &Address| address.answer != Answer::Own && address.attempt.is_due(interval);
        let due = addresses.iter().filter(|(_, address)| is_due(address));
        let (new, repeated): (Vec<_>, Vec<_>) = due.partition(|(_, address)| address.answer == Answer::Pending);
        let batch: Vec<_> = new.into_iter().chain(repeated).take(batch_size).map(|(at, _)| *at).collect();
        for at in batch {
            self.identify(at);
        }
    }

    /// Probes an address, unless a connection shows which node is there.
    fn identify(&mut self, at: SocketAddr) {
        if let Some((name, _)) = self.connections.iter().find(|(_, peer)| peer.connection.address() == Some(at)) {
            self.discovery.on_answer(at, Answer::Node { name: Arc::clone(name), is_related: true });
        } else if let Some(address) = self.discovery.addresses.get_mut(&at) {
            address.attempt = Attempt::Started(Instant::now());
            let probe = self.prober().probe(at);
            self.discovery.tasks.spawn(async move { Report::Probed(at, probe.await.map(Box::new)) }.in_current_span());
        }
    }

    pub(super) fn on_discovery_report(&mut self, report: Report) {
        match report {
            Report::Resolved(host, result) => self.discovery.on_resolved(&host, result),
            Report::Probed(at, result) => self.on_probed(at, result),
        }
        self.discover();
    }

    fn on_probed(&mut self, at: SocketAddr, result: Result<Box<Hello>, ProbeError>) {
        let answer = match result {
            Ok(hello) if hello.entry.name != self.name => {
                let claim = hello.cluster.unwrap_or_default();
                // Only a handshake lets a seed that has left decide whether its new cluster is reclaimed.
                let has_left = self.joiner.departed_seeds(&self.members).any(|name| *name == hello.entry.name);
                let may_be_reclaimed = has_left && claim.is_new && !claim.ids.is_empty();
                let is_related = claim.has_found_you || !claim.ids.is_disjoint(self.cluster.ids()) || may_be_reclaimed;
                Answer::Node { name: hello.entry.name, is_related }
            }
            Ok(hello) if hello.entry.born == self.address_book.own().born => Answer::Own,
            Ok(_) => Answer::Failed(ProbeError::Refused(Disconnect::Failed(
                "another process there has this node's name; give each node its own --name".into(),
            ))),
            Err(error) => Answer::Failed(error),
        };

        let is_new = self.discovery.on_answer(at, answer.clone());
        let is_known = |name: &Arc<str>| self.members.contains(name) || self.discovery.sole_member() == Some(name);
        match answer {
            // The address of a node that this node will not dial must not end up in the address book.
            Answer::Node { name, is_related } if is_related || is_known(&name) || !self.joiner.has_joined() => {
                self.address_book.observe(&name, at);
                if is_new {
                    tracing::debug!("found {name} at {at}");
                    self.dial_new_address(&name);
                }
            }
            Answer::Failed(ProbeError::Refused(why)) if is_new => {
                tracing::warn!("cannot identify the node at {at}: {}", self.wiring.status.reword(&why));
            }
            _ => {}
        }
    }

    /// The discovered nodes to join. A member ignores unrelated nodes, which may have inherited an address by chance.
    pub(super) fn discovered_seeds(&self) -> BTreeSet<Arc<str>> {
        let is_new = !self.joiner.has_joined() && !self.discovery.hosts.is_empty();
        let found = self.discovery.nodes().filter(|(_, is_related)| *is_related || is_new).map(|(name, _)| name);

        // This node's DNS answer may be older than the peer's.
        let has_found_me = |hello: &Hello| is_new && hello.cluster.as_ref().is_some_and(|claim| claim.has_found_you);
        let finders = self.connections.iter().filter(|(_, peer)| has_found_me(&peer.hello)).map(|(name, _)| name);
        found.chain(finders).chain(self.discovery.sole_member()).cloned().collect()
    }
}

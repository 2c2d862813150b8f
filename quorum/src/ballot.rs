//! What members tell each other in the election of the Redis primary. The serialized names are part of the wire format.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::rule::Rule;

/// Whether one member executes the Redis commands of the whole cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PrimaryMode {
    /// The node executes its own clients' commands. It still votes, but never becomes the primary.
    #[default]
    Off,
    /// A primary answers a write once a majority of the voters stores it.
    Majority,
    /// Each side of a partition gets a primary.
    Any,
}

/// How far a claim has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Level {
    /// The claimant does not serve yet.
    Candidate,
    Minority,
    Majority,
}

/// A member's claim to be the primary. The greater claim is the better one.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Claim {
    pub level: Level,
    /// The term. Unless writes are confirmed, it is at least the time of the claim, in microseconds since 1970.
    pub since: u64,
    pub name: Arc<str>,
}

impl Claim {
    /// Whether both are the same claim, at any level.
    pub fn is_same(&self, other: &Self) -> bool {
        self.since == other.since && self.name == other.name
    }

    pub fn is_elected(&self) -> bool {
        self.level > Level::Candidate
    }
}

/// Where Redis clients reach a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Endpoint {
    /// `None` stands for the address of the node's peer connections.
    pub host: Option<Arc<str>>,
    pub port: u16,
    pub sentinel_port: Option<u16>,
    /// The host of the Sentinel port, if it differs from `host`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sentinel_host: Option<Arc<str>>,
}

/// A version vector: the hash and the frontier of each row.
pub type Frontiers = Vec<(u64, u64)>;

/// The names of voters, each with the id of its storage. No storage has the id 0.
pub type VoterSet = BTreeMap<Arc<str>, u64>;

/// Whose answers count. The sets differ during a change, and are empty before founding. The greater value is newer.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Voters {
    /// The term in which the voters were issued, and their version in that term.
    pub rank: (u64, u64),
    pub old: VoterSet,
    pub new: VoterSet,
    /// A random number that the founders choose, and that lasts until the voters are dissolved. It is 0 in voters that
    /// were stored before version 0.2.0, until a leader takes over.
    #[serde(default)]
    pub family: u64,
}

/// How far one member has come, as an input of [`Voters::reached`].
pub(crate) struct Progress {
    /// The id of the member's storage, or `None` if it is presumed unchanged.
    pub(crate) storage: Option<u64>,
    pub(crate) value: u64,
}

impl Voters {
    /// No voters, which outrank all that were issued up to `term`.
    pub(crate) fn dissolved(term: u64) -> Self {
        Self { rank: (term, u64::MAX), ..Self::default() }
    }

    /// The term in which the voters were issued.
    pub fn term(&self) -> u64 {
        self.rank.0
    }

    pub fn version(&self) -> u64 {
        self.rank.1
    }

    pub fn are_founded(&self) -> bool {
        !self.new.is_empty()
    }

    pub fn names(&self) -> impl Iterator<Item = &Arc<str>> {
        self.new.keys().chain(self.old.keys().filter(|name| !self.new.contains_key(*name)))
    }

    pub(crate) fn storage_of(&self, name: &str) -> Option<u64> {
        self.new.get(name).or(self.old.get(name)).copied()
    }

    pub fn includes(&self, name: &str, storage: u64) -> bool {
        [&self.old, &self.new].iter().all(|set| set.get(name) == Some(&storage))
    }

    /// These voters, or before founding, voters whose only quorum is all members.
    pub(crate) fn or_founders(self: &Arc<Self>, members: &BTreeSet<Arc<str>>) -> Arc<Self> {
        if self.are_founded() {
            return Arc::clone(self);
        }

        // No storage has the id 0, so no majority has kept its storage.
        let all = || members.iter().map(|name| (Arc::clone(name), 0)).collect();
        Arc::new(Self { rank: self.rank, old: all(), new: all(), family: 0 })
    }

    /// The highest value that a quorum of each set has reached, or 0. A quorum is a majority that has kept its storage,
    /// or all names. This is the rule *Quorum*.
    pub(crate) fn reached(&self, progress_of: impl Fn(&str) -> Option<Progress>) -> u64 {
        reached_in(&self.old, &progress_of).min(reached_in(&self.new, &progress_of))
    }

    /// Whether the members that satisfy `counts` are a quorum. `storage_of` returns their [`Progress::storage`].
    pub(crate) fn has_quorum(&self, counts: impl Fn(&str) -> bool, storage_of: impl Fn(&str) -> Option<u64>) -> bool {
        self.reached(|name| counts(name).then(|| Progress { storage: storage_of(name), value: 1 })) > 0
    }
}

/// The highest value that a quorum of one set has reached, or 0.
fn reached_in(set: &VoterSet, progress_of: impl Fn(&str) -> Option<Progress>) -> u64 {
    let by_all = set.keys().map(|name| progress_of(name).map_or(0, |progress| progress.value)).min();

    // A voter with another storage may have lost what it has confirmed.
    let values = set.iter().filter_map(|(name, &id)| {
        let progress = progress_of(name)?;
        let is_same = progress.storage.is_none_or(|storage| storage == id) || !Rule::Quorum.is_on();
        let has_kept_storage = id > 0 && is_same;
        has_kept_storage.then_some(progress.value)
    });
    let mut values: Vec<_> = values.collect();
    values.sort_unstable();
    let by_majority = values.into_iter().nth_back(set.len() / 2);

    by_majority.max(by_all).unwrap_or(0)
}

/// A round that a member has confirmed. On the wire, it is the pair `[term, id]`.
///
/// The greater value is the later round, and the take-over relies on that. The term has to be the first field, because
/// ids are times on one leader's clock and cannot be compared between terms.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "(u64, u64)", into = "(u64, u64)")]
pub struct ConfirmedRound {
    pub term: u64,
    pub id: u64,
}

impl From<(u64, u64)> for ConfirmedRound {
    fn from((term, id): (u64, u64)) -> Self {
        Self { term, id }
    }
}

impl From<ConfirmedRound> for (u64, u64) {
    fn from(round: ConfirmedRound) -> Self {
        (round.term, round.id)
    }
}

/// What a member knows of terms and voters.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Standing {
    pub storage: u64,
    pub term: u64,
    pub voters: Arc<Voters>,
    /// The member may be missing entries that it cannot fetch quickly.
    #[serde(rename = "incomplete")]
    pub is_incomplete: bool,
    #[serde(rename = "disk_full", skip_serializing_if = "std::ops::Not::not")]
    pub is_disk_full: bool,
    #[serde(rename = "disk", skip_serializing_if = "std::ops::Not::not")]
    pub has_disk: bool,
    /// The seconds that the member's recent syncs have taken, or 0 for an ordinary time.
    #[serde(skip_serializing_if = "is_zero")]
    pub sync_s: u64,
    /// While the member reaches no primary: the term and the id of the latest round that its process has confirmed.
    pub confirmed: Option<(u64, u64)>,
    /// The latest term of which the member's data has a round.
    pub base: u64,
    /// The member's mode is not `majority`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub never_leads: bool,
    /// It never leads, and embeds the library or has no disk. Such members often vanish without leaving. `None` until
    /// the member's first step of the election.
    #[serde(rename = "transient")]
    pub is_transient: Option<bool>,
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn is_zero(number: &u64) -> bool {
    *number == 0
}

impl Standing {
    pub fn confirmed_round(&self) -> Option<ConfirmedRound> {
        self.confirmed.map(ConfirmedRound::from)
    }
}

/// How far a voter's request to leave the cluster has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Leave {
    /// Of several such voters, the one with the lowest name goes first.
    Requested,
    Approved,
}

/// A member's part in the election.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Ballot {
    /// The ballot does not fit into a `Hello`, and follows in the next message.
    #[serde(rename = "omitted", skip_serializing_if = "std::ops::Not::not")]
    pub is_omitted: bool,
    #[serde(rename = "eligible", skip_serializing_if = "std::ops::Not::not")]
    pub is_eligible: bool,
    /// No member can still count on a vote of the node's previous process.
    #[serde(rename = "settled", skip_serializing_if = "std::ops::Not::not")]
    pub is_settled: bool,
    /// A claimant follows itself.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub follows: Option<Claim>,
    /// The changes that others must store before the election continues: a follower's for its candidate, or those of a
    /// primary that is handing over for its followers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub offered: Option<Frontiers>,
    /// The node stores everything that the primary has offered.
    #[serde(rename = "received", skip_serializing_if = "std::ops::Not::not")]
    pub has_received: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<Endpoint>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub standing: Option<Standing>,
    /// As the primary, the node would confirm nothing: its mode is `any`.
    #[serde(rename = "unconfirmed", skip_serializing_if = "std::ops::Not::not")]
    pub is_unconfirmed: bool,
    /// As the primary, the node would serve the HTTP requests that other members forward.
    #[serde(rename = "requests", skip_serializing_if = "std::ops::Not::not")]
    pub serves_requests: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub leave: Option<Leave>,
}

impl Ballot {
    pub fn storage(&self) -> Option<u64> {
        self.standing.as_ref().map(|standing| standing.storage)
    }

    /// The claim of the member `name`, if this is its ballot and it makes one.
    pub fn claim_of(&self, name: &str) -> Option<&Claim> {
        self.follows.as_ref().filter(|claim| *claim.name == *name)
    }

    pub fn supports(&self, claim: &Claim) -> bool {
        self.follows.as_ref().is_some_and(|followed| followed.is_same(claim))
    }

    /// What a `Hello` carries instead of this ballot.
    pub fn placeholder(&self) -> Self {
        Self { is_omitted: *self != Self::default(), ..Self::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quorum_of_each_set_is_a_majority_with_its_storage_or_all_names() {
        // Each letter is a voter, which was recorded with the storage 1.
        let set = |names: &str| names.chars().map(|name| (name.to_string().into(), 1)).collect();
        let voters = Voters { rank: (1, 1), old: set("abc"), new: set("cde"), family: 0 };

        // The voters in `kept` answer with that storage, and those in `wiped` with another one.
        for (kept, wiped, reached) in [("bcd", "", 1), ("abc", "", 0), ("cde", "", 0), ("cd", "b", 0), ("cd", "ab", 1)]
        {
            let storage = |name: &str| kept.contains(name).then_some(1).or(wiped.contains(name).then_some(2));
            let progress = |name: &str| Some(Progress { storage: Some(storage(name)?), value: 1 });
            assert_eq!(voters.reached(progress), reached, "{kept}, {wiped}");
        }
    }
}

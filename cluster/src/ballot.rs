//! What members tell each other in the election of the Redis primary. The serialized names are part of the wire format.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// Whether one member executes the Redis commands of the whole cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PrimaryMode {
    /// The node executes its own clients' commands. It still votes, but never becomes the primary.
    #[default]
    Off,
    /// A primary needs a majority of the members.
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
    /// When the claim was made, in microseconds since 1970.
    pub since: u64,
    pub name: Arc<str>,
}

impl Claim {
    /// Whether both are the same claim, at any level.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        self.since == other.since && self.name == other.name
    }

    pub(crate) fn is_elected(&self) -> bool {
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
}

/// A version vector: the hash and the frontier of each row.
pub type Frontiers = Vec<(u64, u64)>;

/// A member's part in the election.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[allow(clippy::struct_excessive_bools, reason = "the facts are independent")]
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
}

impl Ballot {
    /// The claim of the member `name`, if this is its ballot and it makes one.
    pub(crate) fn claim_of(&self, name: &str) -> Option<&Claim> {
        self.follows.as_ref().filter(|claim| *claim.name == *name)
    }

    pub(crate) fn supports(&self, claim: &Claim) -> bool {
        self.follows.as_ref().is_some_and(|followed| followed.is_same(claim))
    }

    /// What a `Hello` carries instead of this ballot.
    pub(crate) fn placeholder(&self) -> Self {
        Self { is_omitted: *self != Self::default(), ..Self::default() }
    }
}

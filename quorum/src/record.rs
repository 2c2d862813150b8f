//! What a voter must remember across restarts. The field names are part of the formats on the disk and on the wire.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::ballot::Voters;
use crate::line::Descent;
use crate::roster::Kinds;

/// Each field only grows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    pub term: u64,
    /// The highest timestamp that a primary has asked to use.
    pub ceiling_us: u64,
    pub voters: Arc<Voters>,
}

impl Record {
    pub(crate) fn merge(&mut self, other: &Self) {
        // Voters prove that their term has begun, so rule *Stale term* applies to it even if no request has arrived.
        self.term = self.term.max(other.term).max(other.voters.term());
        self.ceiling_us = self.ceiling_us.max(other.ceiling_us);
        self.voters = Arc::clone((&self.voters).max(&other.voters));
    }
}

/// All that a member saves, except for the id of its storage.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Saved {
    #[serde(flatten)]
    pub record: Record,
    #[serde(default)]
    pub descent: Descent,
    /// The kinds of the voters, because one that is down cannot tell the next process.
    #[serde(default, rename = "transient")]
    pub kinds: Arc<Kinds>,
}

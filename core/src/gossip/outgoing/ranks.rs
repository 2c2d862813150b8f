//! Decides when a JSON line names rows by rank. Full names are otherwise nearly half of all bytes.
//!
//! A node offers ranks once its view is complete, and sends them only to a peer that has made that offer and has
//! reported the same view. Earlier releases and fixed storage make no offer, and so get names.
//!
//! A rank means nothing without the view, which a line states only as a hash. Before a node uses the ranks of a view, it
//! therefore writes one *legend*: a line whose incarnations are those of all members, in the order of their ranks.
//! Whoever records the node's output, such as a test bench, can then resolve all of its ranks.

use super::{Extent, Gossip, Named, Outgoing};
use crate::gossip::Rule;
use crate::id::NodeIndex;
use crate::replicated::Product;

/// How a message identifies members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Naming {
    Ids,
    /// By their ids, and the line is a legend.
    Legend,
    Ranks,
}

/// This node's latest legend.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::gossip) enum Legend {
    Missing,
    Written {
        view: u64,
    },
    /// The legend did not fit into a message, or a member's incarnation was unknown.
    Incomplete {
        view: u64,
    },
}

impl<S: Product> Gossip<S> {
    pub(super) fn record_legend(&mut self, extent: Extent) {
        let view = self.view_name();
        if let Some(legend) = self.legend.as_deref_mut() {
            *legend = if extent.is_whole() { Legend::Written { view } } else { Legend::Incomplete { view } };
        }
    }
}

impl<S: Product> Outgoing<'_, S> {
    /// Whether a line states that this node reads ranks.
    #[inline(always)]
    pub(crate) fn offers_ranks(&self) -> bool {
        let shared = &self.gossip.shared;
        self.gossip.legend.is_some() && shared.view.is_complete() && shared.follows(Rule::Views)
    }

    /// How the message identifies members if it is a line.
    #[inline(always)]
    pub(crate) fn naming_in_line(&self) -> Naming {
        let Some(legend) = self.gossip.legend.as_deref() else { return Naming::Ids };
        let can_be_read = self.gossip.shared.peers.reads_ranks(self.plan.to) && self.shares_view();
        if !can_be_read {
            return Naming::Ids;
        }

        let current_view = self.gossip.view_name();
        match *legend {
            Legend::Written { view } if view == current_view => Naming::Ranks,
            Legend::Incomplete { view } if view == current_view => Naming::Ids,
            Legend::Missing | Legend::Written { .. } | Legend::Incomplete { .. } => Naming::Legend,
        }
    }

    /// Like [`Outgoing::incarnations`], for a legend.
    #[cold]
    pub(crate) fn legend(&self, mut write: impl FnMut(NodeIndex, u64) -> bool) -> Named {
        let shared = &self.gossip.shared;
        for node in shared.ranks.iter() {
            let is_written = match shared.view.incarnation(node) {
                Some(incarnation) => write(node, incarnation),
                None => false,
            };
            if !is_written {
                return Named { incarnations: Extent::TruncatedAt(node.0), is_legend: true };
            }
        }
        Named { incarnations: Extent::Whole, is_legend: true }
    }
}

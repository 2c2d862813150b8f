//! Tracks which peers have the dormant rows, and decides which rows may become dormant. See [`Rows::make_dormant`].

use super::record::Peer;
use super::{Known, Peers};
use crate::causality::{RowId, Rows};
use crate::id::{NodeIndex, Ranks};
use crate::storage::Storage;

impl<S: Storage> Peers<S> {
    /// Whether a peer may be missing dormant rows.
    #[must_use]
    pub(in crate::gossip) fn is_missing_dormant(&self, peer: NodeIndex) -> bool {
        S::MEMBERS_CHANGE && !self.peers.get(peer).holds_dormant
    }

    /// Whether a peer has not reported some dot of `rows`.
    pub(in crate::gossip) fn is_missing_data(&self, peer: NodeIndex, rows: &Rows<S>) -> bool {
        let vector = self.vector(peer).unwrap_or(&[]);
        let mut rows = rows.awake(self.is_missing_dormant(peer));
        rows.any(|(id, row)| row.highest() > vector.get(id.at()).copied().unwrap_or(0))
    }

    /// Discards a peer's recorded version vector, because the peer is missing data that it seemed to have.
    pub(in crate::gossip) fn reset_vector(&mut self, peer: NodeIndex) {
        let record = self.peers.get_mut(peer);
        record.holds_dormant = false;
        if let Some(known) = record.known.and_then(|slot| self.known.get_mut(slot as usize)) {
            known.clear();
        }
    }

    /// Resets every peer's recorded frontier in `row` to 0.
    pub(in crate::gossip) fn clear_row(&mut self, row: RowId) {
        for known in &mut *self.known {
            if let Some(frontier) = known.frontiers.get_mut(row.at()) {
                *frontier = 0;
            }
        }
    }

    /// Records which of `others` have all dormant rows. `agrees` returns whether a peer has this node's whole state.
    /// Returns false if a responsive peer may be missing a dormant row. O(peers), plus O(rows) for each peer not yet
    /// known to have them.
    pub(in crate::gossip) fn record_dormant_holders(
        &mut self,
        rows: &Rows<S>,
        agrees: impl Fn(NodeIndex) -> bool,
        others: impl Iterator<Item = NodeIndex>,
    ) -> bool {
        let dormant = || rows.iter().filter(|(id, _)| rows.is_dormant(*id));
        let mut all_have_dormant = true;
        for peer in others {
            let Peer { holds_dormant, known, link, .. } = *self.peers.get(peer);
            if holds_dormant {
                continue;
            }

            let known = known.and_then(|slot| self.known.get_mut(slot as usize));
            if agrees(peer) {
                if let Some(known) = known {
                    dormant().for_each(|(id, row)| known.learn(id, row.frontier));
                }
                self.peers.get_mut(peer).holds_dormant = true;
                continue;
            }

            let Some(known) = known else { continue };
            if dormant().all(|(id, row)| known.holds(id, row)) {
                self.peers.get_mut(peer).holds_dormant = true;
            } else if link.state().is_healthy() {
                all_have_dormant = false;
            }
        }
        all_have_dormant
    }

    /// Marks past-epoch rows as dormant if all members have them. Unhealthy links are ignored. O(peers · rows).
    pub(in crate::gossip) fn make_dormant(
        &mut self,
        rows: &mut Rows<S>,
        agrees: impl Fn(NodeIndex) -> bool,
        ranks: &Ranks<S>,
        others: impl Iterator<Item = NodeIndex>,
    ) {
        let Self { peers, known, .. } = self;
        let is_live = |known: &Known<S>| {
            known.peer.is_some_and(|peer| ranks.contains(peer) && peers.get(peer).link.state().is_healthy())
        };

        let dormant_before = rows.dormant();
        let mut at = rows.next_awake(false, 0);
        while at < rows.len() {
            let id = RowId(at as u32);
            let row = *rows.get(id);
            let is_current_epoch = row.is_newest() && ranks.contains(row.node);
            let has_row = |known: &Known<S>| known.holds(id, &row) || known.peer.is_some_and(&agrees);
            if !is_current_epoch && known.iter().filter(|known| is_live(known)).all(has_row) {
                let became_dormant = rows.make_dormant(id);
                if became_dormant {
                    known.iter_mut().filter(|known| is_live(known)).for_each(|known| known.learn(id, row.frontier));
                }
            }
            at = rows.next_awake(false, at + 1);
        }

        // The peers that were ignored above may be missing the new dormant rows.
        if rows.dormant() > dormant_before {
            for peer in others {
                let Peer { holds_dormant, known, link, .. } = *peers.get(peer);
                let was_ignored = known.is_none() || !link.state().is_healthy();
                if holds_dormant && !agrees(peer) && was_ignored {
                    peers.get_mut(peer).holds_dormant = false;
                }
            }
        }
    }
}

//! Decides whether the local replica has caught up with the other members.
//!
//! Once caught up, a node stays so during a partition: both sides keep serving. Only a table that is full here and not
//! elsewhere revokes it.

use std::time::Duration;

use rumormill_core::Member;
use rumormill_core::storage::Heap;
use tokio::time::Instant;

use crate::status::{CatchUp, Peer, PeerStatus};

/// How long to wait for connections to all members before the connected ones suffice. There is no wait if a connected
/// member is ready itself; another node that has just started proves nothing.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// A node that reaches nobody serves its own data after this time, since the others may never come back.
const ISOLATION_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(super) struct Tracker {
    started: Instant,
    expected_members: usize,
    has_seen_expected: bool,
    has_caught_up: bool,
    /// The count of peers' entries rejected for lack of space, at the last update.
    rejected: u64,
    is_missing_entries: bool,
}

/// What is known about another member.
struct Other {
    is_connected: bool,
    has_caught_up: bool,
    agrees: bool,
    is_ready: bool,
}

impl Tracker {
    pub(super) fn new(expected_members: usize) -> Self {
        Self {
            started: Instant::now(),
            expected_members,
            has_seen_expected: false,
            has_caught_up: false,
            rejected: 0,
            is_missing_entries: false,
        }
    }

    /// O(members).
    pub(super) fn update(
        &mut self,
        member: &Member<Heap>,
        peers: &PeerStatus,
        is_connected: impl Fn(&str) -> bool,
        now: rumormill_core::Instant,
    ) -> CatchUp {
        let members = member.replica().causality.members.ranks().iter();
        let others = members.filter(|node| *node != member.me()).map(|node| {
            // In a quiescent cluster, agreement is mostly learned from third parties.
            let agrees = member.standing(node, now).agrees;
            Other {
                is_connected: is_connected(member.id(node)),
                has_caught_up: agrees || member.has_caught_up_with(node),
                agrees,
                is_ready: peers.peers.get(member.id(node)).is_some_and(Peer::is_ready),
            }
        });
        let others: Vec<_> = others.collect();
        if peers.joining.is_some() && others.is_empty() {
            return CatchUp::Behind;
        }
        self.judge(&others, member.stats().refused_full, self.started.elapsed())
    }

    fn judge(&mut self, others: &[Other], rejected: u64, uptime: Duration) -> CatchUp {
        let connected = || others.iter().filter(|other| other.is_connected);
        self.has_seen_expected |= 1 + connected().count() >= self.expected_members;
        if !self.has_seen_expected {
            return CatchUp::TooFewMembers { expected: self.expected_members };
        }
        if !self.has_caught_up {
            let has_enough_connections = connected().count() == others.len()
                || connected().any(|other| other.is_ready)
                || uptime >= CONNECT_TIMEOUT && connected().next().is_some();
            let is_isolated = connected().next().is_none() && uptime >= ISOLATION_TIMEOUT;
            if is_isolated && !others.is_empty() {
                tracing::warn!("no other member was reached for {} s; serving local data", ISOLATION_TIMEOUT.as_secs());
            }
            self.has_caught_up = is_isolated || has_enough_connections && connected().all(|other| other.has_caught_up);
        }
        // A member that agrees has the same state, so nothing is missing.
        self.is_missing_entries =
            (self.is_missing_entries || rejected > self.rejected) && !others.iter().any(|other| other.agrees);
        self.rejected = rejected;
        match (self.has_caught_up, self.is_missing_entries) {
            (_, true) => CatchUp::MissingEntries,
            (false, _) => CatchUp::Behind,
            (true, false) => CatchUp::Done,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NEW: Other = Other { is_connected: true, has_caught_up: false, agrees: false, is_ready: false };
    const SAME: Other = Other { is_connected: true, has_caught_up: true, agrees: true, is_ready: false };
    const DOWN: Other = Other { is_connected: false, has_caught_up: false, agrees: false, is_ready: false };
    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_node_has_caught_up_when_it_has_the_data_of_all_connected_members() {
        let mut tracker = Tracker::new(1);
        for (others, seconds, expected) in [
            // Another node that has just started is no proof.
            (vec![SAME, DOWN], 1, CatchUp::Behind),
            (vec![SAME, NEW], 2, CatchUp::Behind),
            (vec![SAME, SAME], 2, CatchUp::Done),
            // A partition changes nothing.
            (vec![DOWN, DOWN], 100, CatchUp::Done),
        ] {
            assert_eq!(tracker.judge(&others, 0, seconds * SECOND), expected, "{seconds}");
        }
        assert_eq!(Tracker::new(1).judge(&[SAME, DOWN], 0, 4 * SECOND), CatchUp::Done, "a dead member");
        let ready = || Other { is_ready: true, ..SAME };
        assert_eq!(Tracker::new(1).judge(&[ready(), DOWN], 0, SECOND), CatchUp::Done, "a member vouches for it");
        assert_eq!(Tracker::new(1).judge(&[ready(), NEW, DOWN], 0, SECOND), CatchUp::Behind);
        assert_eq!(Tracker::new(1).judge(&[], 0, SECOND), CatchUp::Done, "a cluster by itself");
    }

    #[test]
    fn a_node_that_reaches_nobody_is_ready_after_a_while() {
        let mut tracker = Tracker::new(1);
        assert_eq!(tracker.judge(&[DOWN], 0, 29 * SECOND), CatchUp::Behind);
        assert_eq!(tracker.judge(&[DOWN], 0, 30 * SECOND), CatchUp::Done);
    }

    #[test]
    fn the_expected_members_have_to_be_connected_once() {
        let mut tracker = Tracker::new(3);
        let few = CatchUp::TooFewMembers { expected: 3 };
        assert_eq!(tracker.judge(&[], 0, 60 * SECOND), few);
        assert_eq!(tracker.judge(&[SAME, DOWN], 0, 60 * SECOND), few);
        assert_eq!(tracker.judge(&[SAME, SAME], 0, 60 * SECOND), CatchUp::Done);
        assert_eq!(tracker.judge(&[SAME, DOWN], 0, 60 * SECOND), CatchUp::Done);
    }

    #[test]
    fn a_table_that_is_full_only_here_revokes_readiness() {
        let mut tracker = Tracker::new(1);
        let differs = || vec![Other { agrees: false, ..SAME }];
        assert_eq!(tracker.judge(&[SAME], 5, SECOND), CatchUp::Done, "all are full");
        assert_eq!(tracker.judge(&differs(), 5, SECOND), CatchUp::Done);
        assert_eq!(tracker.judge(&differs(), 6, SECOND), CatchUp::MissingEntries);
        assert_eq!(tracker.judge(&differs(), 6, SECOND), CatchUp::MissingEntries);
        assert_eq!(tracker.judge(&[SAME], 6, SECOND), CatchUp::Done);
    }
}

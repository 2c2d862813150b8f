//! Detects a wait that is blocked because a peer has run out of rows.
//!
//! With equal capacities, two members that have filled a table differently reject each other's entries, so both notice.
//! Rows are the exception. A replacement takes a row for itself, which peers do not see until it makes a change. It then
//! rejects one of their rows, while they reject nothing. No message reports that, so a device infers it.

use rumormill_core::data_type::Application;
use rumormill_core::{Bound, Instant, Member, NodeIndex};

/// A wait that lasts this long is stalled. It allows for several retries at the longest backoff.
const STALL_TIMEOUT_S: u8 = 30;

#[derive(Clone, Copy, Default)]
pub(crate) struct StallTimer {
    /// The start of a wait in seconds, modulo 256 to save RAM. A waiting program makes its call far more often than that.
    start_s: Option<u8>,
}

impl StallTimer {
    /// Records the result of a wait's call, and reports the rows as full if they can explain a stall. Time without
    /// contact to a peer does not count.
    #[inline(never)]
    pub(crate) fn observe<S: Application>(&mut self, member: &mut Member<S>, now: Instant, is_over: bool) {
        if is_over || !hears_a_peer(member, now) {
            self.start_s = None;
            return;
        }

        let now_s = (now.as_micros() / 1_000_000) as u8;
        let start_s = *self.start_s.get_or_insert(now_s);
        if now_s.wrapping_sub(start_s) >= STALL_TIMEOUT_S && !has_spare_row(member) {
            member.note_refusal(Bound::Rows(S::LIMITS.rows));
        }
    }
}

fn hears_a_peer<S: Application>(member: &Member<S>, now: Instant) -> bool {
    let mut peers = nodes(member).filter(|node| *node != member.me());
    peers.any(|peer| member.standing(peer, now).heard_ms.is_some_and(|ms| ms < 1_000 * u64::from(STALL_TIMEOUT_S)))
}

/// Whether any one member could start another epoch.
fn has_spare_row<S: Application>(member: &Member<S>) -> bool {
    nodes(member).all(|node| member.replica().causality.rows.has_capacity_for_epoch(node, u64::MAX))
}

fn nodes<S: Application>(member: &Member<S>) -> impl Iterator<Item = NodeIndex> {
    (0..member.replica().causality.members.len() as u32).map(NodeIndex)
}

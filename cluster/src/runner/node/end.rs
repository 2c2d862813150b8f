//! How a node ends: others have what it has, and so has the disk.

use std::io;
use std::time::Duration;

use rumormill_core::Instant;
use tokio::time::{Instant as Clock, timeout};

use super::Task;

/// How long a node that stops, and has no disk, waits for a link to anybody.
const COMES_BACK: Duration = Duration::from_secs(3);
/// How long a node that stops waits for its disk.
const LAST_WRITE: Duration = Duration::from_secs(3);

impl Task {
    /// Whether a node that was told to stop at `since` can end: others have all that it has, or there is nobody who could take it, or it has
    /// waited as long as it may.
    pub(super) fn is_done(&mut self, since: Clock) -> bool {
        let now = self.parts.clock.now();
        let since_us = now.at.as_micros().saturating_sub(since.elapsed().as_micros() as u64);
        let is_late = since.elapsed() >= self.parts.hand_over;
        let Some(member) = self.parts.node.member_mut() else { return true };
        let adds = self.parts.tables.as_ref().is_some_and(|tables| tables.has_additions());
        if !adds && !member.is_waiting_for_disk() {
            // Others that are away cannot take it. The core would wait for them a while.
            let only = self.links.keys().next().filter(|_| self.links.len() == 1);
            let only = only.and_then(|peer| member.replica().causality.members.find(peer));
            let is_held = only.is_some_and(|peer| member.standing(peer, now.at).agrees);
            if member.is_handed_over(now, Instant::from_micros(since_us)) || is_held {
                // The only member has nothing to wait for, and its changes end with it.
                self.is_handed_over = member.members().count() > 1;
                return true;
            }
        }
        let left = member.changes_only_here();
        let is_alone = self.links.is_empty();
        if is_alone && left > 0 && !self.parts.disk.is_on() && since.elapsed() < COMES_BACK {
            return false;
        }
        if is_late {
            let seconds = self.parts.hand_over.as_secs();
            tracing::warn!(
                "no other member is known to hold all that this node holds after {seconds} s (--hand-over-seconds): {left} of its own \
                 changes were confirmed by none"
            );
        } else if is_alone && left > 0 {
            tracing::warn!("ends without a link to another member: {left} changes of this node were confirmed by none");
        }
        is_late || is_alone
    }

    /// Sends what waits for a push, and ends.
    pub(super) async fn finish(mut self) -> io::Result<u64> {
        let now = self.parts.clock.now();
        self.parts.node.finish(now);
        self.transmit(now, None);
        if let Some(writing) = self.writing.take() {
            match timeout(LAST_WRITE, writing).await {
                Ok(written) => self.handle_written(written.map_err(io::Error::other)?)?,
                Err(_) => return Err(io::Error::other("the disk has not taken the last changes in time")),
            }
        }
        self.tell_changes();
        self.answer_made();
        tracing::info!("the node has stopped");
        tracing::debug!(stats = ?self.parts.node.stats());
        let lost = self.parts.node.member().map_or(0, |member| {
            // One that has left has handed over what it had, and knows nobody any more.
            let has_left = member.replica().is_retired() && member.members().count() <= 1;
            if has_left { 0 } else { member.changes_only_here() }
        });
        Ok(if self.parts.disk.is_on() || self.is_handed_over { 0 } else { lost })
    }
}

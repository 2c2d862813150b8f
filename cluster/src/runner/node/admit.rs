//! How other nodes become members, also those that come back without their data.

use std::sync::Arc;

use rumormill_core::replicated::Status;
use rumormill_core::{NodeIndex, Now};

use super::Task;

/// How far a member is that has come back without its data. With a disk each step takes a while.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Return {
    Removed,
    Admitted,
}

impl Task {
    /// Makes a node a member that knows nobody. If it is one already, it has lost its data: then its former life ends first, because the
    /// others think that it has what it had.
    pub(super) fn admit(&mut self, peer: &Arc<str>, session: u64, now: Now) -> Result<(), String> {
        let Some(member) = self.parts.node.member_mut() else { return Err("this node is no member yet".into()) };
        if member.replica().is_retired() {
            return Err("this node is leaving, or is no member any more".into());
        }
        let known = (0..)
            .map(NodeIndex)
            .take_while(|node| !member.id(*node).is_empty())
            .find(|node| member.id(*node) == &**peer);
        let is_member = member.members().any(|id| id == &**peer);
        let before = known.and_then(|node| member.standing(node, now.at).session);
        if is_member && before.is_some_and(|before| before < session) {
            tracing::info!("{peer} has come back without its data and joins again");
            member.expel(now, peer).map_err(|why| why.to_string())?;
            self.returning.insert(Arc::clone(peer), Return::Removed);
            return Ok(());
        }
        if !is_member {
            tracing::info!("{peer} joins");
        }
        member.admit(now, peer).map_err(|why| why.to_string())
    }

    /// Nodes that came back without their data join when their removal is a part of the state, and are told when they have.
    pub(super) fn readmit(&mut self) {
        if self.returning.is_empty() {
            return;
        }
        let now = self.parts.clock.now();
        for (peer, mut step) in std::mem::take(&mut self.returning) {
            if step == Return::Removed && !self.is_member(&peer) {
                if let Some(Err(why)) = self.parts.node.member_mut().map(|member| member.admit(now, &peer)) {
                    tracing::warn!("{peer} cannot join again: {why}");
                    continue;
                }
                step = Return::Admitted;
            }
            if step == Return::Admitted && self.is_member(&peer) {
                // The relay may have no link to this process yet, and tell the one that has ended.
                self.speak_to(&peer, now);
                self.transmit(now, None);
            } else {
                self.returning.insert(peer, step);
            }
        }
    }

    fn is_member(&self, peer: &str) -> bool {
        self.parts.node.member().is_some_and(|member| member.members().any(|id| id == peer))
    }

    /// Tells a member that it is one.
    pub(super) fn speak_to(&mut self, peer: &str, now: Now) {
        let is_member = self.is_member(peer);
        let Some(member) = self.parts.node.member_mut() else { return };
        let status = |node| member.replica().store.members.status(node);
        let stays = member.replica().causality.members.find(peer).map(status) != Some(Some(Status::Leaving));
        // One that is a member is only written to.
        if is_member
            && stays
            && let Err(why) = member.admit(now, peer)
        {
            tracing::debug!("{peer} is not written to: {why}");
        }
    }
}

//! Replaces the core while the node runs: by an empty one if it has late commands, and by the old one if the voters
//! need that again. `lineage.rs` of `rumormill-quorum` decides both.
//!
//! The connections, the vote and the membership stay. To its peers, the node looks like a new incarnation.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use rumormill_core::Node;
use rumormill_core::storage::Heap;
use rumormill_quorum::{Discard, Replacement};
use rumormill_store::LogFile;
use rumormill_store::node::Disk;

use super::blueprint::Blueprint;
use super::catch_up::Origin;
use super::{Refresh, Replica, backpressure, compaction, jobs, pending};
use crate::counts::Count;

/// What outlasts a discard.
#[derive(Default)]
pub(super) struct Aside {
    /// The old replica of a diskless node, for as long as it counts.
    node: Option<Box<Node<Heap>>>,
    /// The node was leaving, and continues once it has fetched the data.
    is_leaving: bool,
}

/// Creates a core with an empty log, in which `members` are members already. A node that is alone would ask to join,
/// and the others would first remove it as one that has lost its data.
fn build_empty(blueprint: &Blueprint, disk: &mut Disk, members: &BTreeSet<Arc<str>>) -> io::Result<Node<Heap>> {
    disk.switch_to(LogFile::Next, &blueprint.name).map_err(io::Error::other)?;
    let mut node = blueprint.build(disk)?;

    // These entries have the lowest numbers, so the cluster's own replace them.
    let now = blueprint.clock.now();
    let member = node.member_mut().ok_or_else(|| io::Error::other("the core has not recovered"))?;
    for name in members {
        member.add_member(now, name).map_err(io::Error::other)?;
    }

    // They take effect once they are durable.
    while let Some(write) = disk.next_write(&mut node, now) {
        disk.handle_written(&mut node, now, write.run())?;
        if disk.is_full() {
            return Err(io::ErrorKind::StorageFull.into());
        }
    }
    Ok(node)
}

fn build_old(blueprint: &Blueprint, disk: &mut Disk) -> io::Result<Node<Heap>> {
    disk.switch_to(LogFile::Current, &blueprint.name).map_err(io::Error::other)?;
    blueprint.build(disk)
}

impl Replica {
    /// Carries out a replacement, if one is due and no batch is being written. Returns whether the core has changed.
    ///
    /// # Errors
    /// Not even the old log can be opened, so the node has to stop.
    pub(super) async fn replace_if_due(&mut self) -> io::Result<bool> {
        let Some(replacement) = self.quorum.voter.due_replacement().filter(|_| !self.disk.is_writing()).cloned() else {
            return Ok(false);
        };

        match replacement {
            // The node is not ready anyway, and reports what to do.
            Replacement::Discard(_) if self.quorum.is_disk_full() => {
                self.quorum.voter.postpone_discard();
                return Ok(false);
            }
            Replacement::Discard(discard) => self.discard(discard).await?,
            Replacement::Restore => {
                tracing::warn!(
                    "no member can supply newer data, so this node returns to the data that it has set aside"
                );
                self.restore().await?;
            }
        }
        Ok(true)
    }

    async fn discard(&mut self, discard: Discard) -> io::Result<()> {
        let Some(member) = self.node.member() else { return Ok(()) };
        tracing::warn!(
            "this node stores commands that a former Redis primary never answered, so it has to start again without \
             them; it fetches all data from the other members"
        );
        self.counts.one(Count::PrimaryDiscarded);

        let mut members: BTreeSet<Arc<str>> = member.members().map(Arc::from).collect();
        self.aside.is_leaving |= member.replica().is_retired() && members.len() > 1;
        members.insert(Arc::clone(&discard.source));
        self.quorum.voter.note_discard(discard, member, self.clock.monotonic());

        let old = self.retire_core(Origin::Joined)?;
        if self.disk.is_on() || self.aside.node.is_some() {
            release(old).await;
        } else {
            self.aside.node = Some(old);
        }

        let blueprint = self.blueprint.clone();
        match self.disk.lend(move |disk| build_empty(&blueprint, disk, &members).map(Box::new)).await? {
            Ok(node) => self.node = *node,
            Err(error) => {
                tracing::error!("cannot fetch the data again: {error}");
                // The next attempt waits until the disk has free space.
                self.quorum.note_logged(0, true);
                return self.restore().await;
            }
        }
        self.publish_status(Refresh::Tick);
        Ok(())
    }

    async fn restore(&mut self) -> io::Result<()> {
        release(self.retire_core(Origin::Started)?).await;

        // A replica in memory raises its incarnation by itself, once a peer reports the later one.
        let blueprint = self.blueprint.clone();
        self.node = match self.aside.node.take() {
            Some(node) => *node,
            None => *self.disk.lend(move |disk| build_old(&blueprint, disk).map(Box::new)).await??,
        };
        self.quorum.voter.note_restore();
        self.publish_status(Refresh::Tick);
        Ok(())
    }

    /// Takes the core out, and drops all state that refers to it. The writes that wait for it stay unanswered.
    fn retire_core(&mut self, origin: Origin) -> io::Result<Box<Node<Heap>>> {
        // The settings may have been changed since the start.
        let config = &mut self.blueprint.options.config;
        if let Some(member) = self.node.member() {
            // A replica that has returned from memory may not have learned of its successor's incarnation.
            let incarnation = member.incarnation().max(config.incarnation);
            *config = *member.config();
            config.incarnation = incarnation;
        }
        config.incarnation = config.incarnation.saturating_add(1);

        self.keyspace.suspend();
        self.catch_up.start_over(origin);
        self.publisher.send_modify(|status| {
            status.is_refetching = true;
            status.catch_up = crate::status::CatchUp::Behind;
        });
        self.quorum.note_status(&self.status.replica());

        self.uncommitted.clear();
        self.awaits_resync = false;
        self.deferred = None;
        self.jobs = jobs::Jobs::default();
        self.pending_copies = pending::PendingCopies::default();
        self.lines.drop_all();
        self.readmissions.clear();
        self.asked_for_digest.clear();
        self.outbox.forget_messages();
        self.evictor.forget_eviction();
        self.backpressure = backpressure::Backpressure::new();
        self.compaction = compaction::Compaction::default();

        // The task handles no input until the next core is in place.
        let placeholder = Node::new(rumormill_core::Config::default()).map_err(io::Error::other)?;
        Ok(Box::new(std::mem::replace(&mut self.node, placeholder)))
    }

    /// Drops the old replica once the new one counts, and serves the new one once it is complete.
    pub(super) fn continue_replacement(&mut self) {
        if !self.quorum.voter.has_old_replica()
            && let Some(old) = self.aside.node.take()
        {
            drop(crate::task::spawn_blocking(|| drop(old)));
        }

        if !self.keyspace.is_suspended() || self.quorum.voter.is_refetching() {
            return;
        }
        let Some(member) = self.node.member_mut() else { return };
        self.keyspace.resume(member);

        let was_leaving = std::mem::take(&mut self.aside.is_leaving);
        if was_leaving && let Err(why) = member.leave(self.clock.now()) {
            tracing::warn!("this node cannot continue to leave, and remains a member: {why}");
        }
    }
}

/// Frees a core on another thread, because a large one takes long.
async fn release(node: Box<Node<Heap>>) {
    // Dropping cannot fail.
    let _ = crate::task::spawn_blocking(|| drop(node)).await;
}

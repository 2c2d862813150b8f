//! What others are told of the node: each change, and how it stands.

use std::collections::BTreeSet;
use std::sync::Arc;

use rumormill_core::{Applied, Event};
use tokio::time::Instant as Clock;

use super::{Parts, Task, View};
use crate::runner::changes;
use crate::runner::clients::Joining;
use crate::runner::ready::Readiness;

impl Task {
    /// Tells others of changes.
    pub(super) fn tell_changes(&mut self) {
        let Parts { name, node, changes, tables, .. } = &mut self.parts;
        let (mut has_missed, mut was_forgotten, mut touched) = (false, false, BTreeSet::new());
        while let Some(event) = node.poll_event() {
            if let Event::Changed { change: Applied::Member { node, is_in }, by } = event {
                tracing::debug!("{node} is {} member", if is_in { "a" } else { "no" });
                // A node that was alone would first speak to the new member after a second.
                self.urged |= is_in && *by == **name;
                was_forgotten |= !is_in && *node == **name && *by != **name;
            }
            if let Some(tables) = tables {
                touched.extend(tables.take(&event));
                has_missed |= matches!(event, Event::Lagged { .. });
            }
            touched.extend(self.index.take(&event).or_else(|| self.feed.touched(&event)));
            // The others know nothing of how things are stored.
            let Some(event) = changes::plain(event) else { continue };
            self.feed.take(&event);
            if changes.receiver_count() > 0 {
                // Those who listened may have gone meanwhile.
                let _ = changes.send(changes::to_json(&event).into());
            }
        }
        let Some(member) = node.member() else { return };
        if was_forgotten && !member.replica().is_retired() {
            tracing::warn!(
                "the others had not reached this node for long and forgot it: it is a member again, with all that it has"
            );
        }
        for touched in &touched {
            self.index.look(touched, member);
            self.feed.look(touched, member);
        }
        if let Some(tables) = tables {
            if has_missed {
                tables.compare(member);
            }
            touched.iter().for_each(|touched| tables.look(touched, member));
        }
    }

    /// A node is ready when it has caught up with all members that it reaches, and most of them speak only to their relay. So it asks them, once
    /// it has what one of them has.
    pub(super) fn ask_the_rest(&mut self) {
        let Self { parts: Parts { node, view, .. }, links, .. } = self;
        let Some(member) = node.member_mut().filter(|_| view.borrow().readiness == Readiness::Behind) else { return };
        let linked = links.keys().filter_map(|name| member.replica().causality.members.find(name));
        let (done, rest): (Vec<_>, Vec<_>) = linked.partition(|peer| member.has_caught_up_with(*peer));
        if !done.is_empty() {
            rest.into_iter().for_each(|peer| member.copy_now_to(peer));
        }
    }

    /// Tells others of changes, and of the state of the node.
    pub(super) fn tell(&mut self) {
        self.tell_changes();
        let Some(member) = self.parts.node.member() else { return };
        let (session, is_retired) = (member.session(), member.replica().is_retired());
        let is_disk_full = self.parts.disk.is_full();
        let View { mut readiness, mut unshared_since, mut in_sync, .. } = self.parts.view.borrow().clone();
        if self.looks && self.parts.tables.is_some() {
            let now = self.parts.clock.now().at;
            let agree = |id: &&Arc<str>| {
                member.replica().causality.members.find(id).is_some_and(|node| member.standing(node, now).agrees)
            };
            let agree: BTreeSet<_> = self.parts.view.borrow().members.iter().filter(agree).cloned().collect();
            if *in_sync != agree {
                in_sync = Arc::new(agree);
            }
        }
        if self.looks {
            let only_here = if member.members().count() > 1 { member.changes_only_here() } else { 0 };
            if member.latest_change() - only_here >= self.unshared {
                // What was new at the last look is shared. What came since is looked at from now on.
                self.unshared = member.latest_change();
                unshared_since = (only_here > 0).then(Clock::now);
            }
        }
        if readiness != Readiness::Ready || std::mem::take(&mut self.looks) {
            let waits = matches!(self.parts.outside.borrow().joining, Joining::Waits(_));
            readiness = self.parts.ready.look(member, &self.links, waits, self.parts.clock.now().at);
        }
        self.parts.view.send_if_modified(|view| {
            let is_same = view.members.len() == member.members().count()
                && view.members.iter().zip(member.members()).all(|(known, id)| **known == *id);
            let before = (view.session, view.is_retired, view.is_disk_full, view.readiness, view.unshared_since);
            let is_known = before == (session, is_retired, is_disk_full, readiness, unshared_since);
            if is_same && is_known && Arc::ptr_eq(&view.in_sync, &in_sync) {
                return false;
            }
            if before.3 != readiness {
                match readiness.why_not() {
                    None => tracing::info!("clients can be sent to this node"),
                    Some(why) => tracing::warn!("clients should not be sent to this node: {why}"),
                }
            }
            let members =
                if is_same { Arc::clone(&view.members) } else { Arc::new(member.members().map(Arc::from).collect()) };
            if view.members.len() <= 1 && members.len() > 1 {
                tracing::info!("this node is one of {} members", members.len());
            }
            *view = View { members, is_retired, session, is_disk_full, readiness, in_sync, unshared_since };
            true
        });
        self.readmit();
    }
}

//! How a node becomes a member: whom it asks, and what its clients are told until then.
//!
//! A node that knows nobody asks those of `--join`, and those who take it for a member although it has forgotten them. Two clusters whose
//! nodes were told of each other become one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::runner::clients::Joining;
use crate::runner::node::View;
use crate::runner::protocol::Say;
use crate::runner::transport::Lost;

/// How long a node that was asked has time to answer with gossip.
const ANSWER: Duration = Duration::from_secs(1);
/// How long a node of another cluster has time to join this one, before this one joins that.
const OTHERS_FIRST: Duration = Duration::from_secs(3);
/// How long a refusal counts.
const REFUSAL: Duration = Duration::from_secs(30);
/// How long the first node of the list waits for the others.
const FOUNDER: Duration = Duration::from_secs(3);
/// The most nodes that are looked for besides the members.
const TARGETS_MAX: usize = 256;

/// A node that this one was told of.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    pub name: Arc<str>,
    /// Host and port. The name service is asked again for each attempt. None if it is known already where the node is.
    pub host: Option<Arc<str>>,
}

#[derive(Debug, Default)]
struct Asked {
    host: Option<Arc<str>>,
    /// Since when it has had a link without being a member.
    linked: Option<Instant>,
    last: Option<Instant>,
    refused: Option<Instant>,
    /// The last thing that went wrong, for people.
    trouble: Option<String>,
    /// It was a member, and is none any more.
    has_gone: bool,
    was_member: bool,
}

/// See the module.
#[derive(Debug)]
pub(super) struct Joins {
    targets: BTreeMap<Arc<str>, Asked>,
    /// Whether this node is the first of its own list: then it begins the cluster if nobody else is there.
    is_founder: bool,
    began: Instant,
    has_joined: bool,
}

impl Joins {
    pub(super) fn new(targets: Vec<Target>, me: &str) -> Self {
        let is_founder = targets.first().is_some_and(|first| *first.name == *me);
        let mut joins = Self { targets: BTreeMap::new(), is_founder, began: Instant::now(), has_joined: false };
        targets.into_iter().filter(|target| *target.name != *me).for_each(|target| joins.find(target));
        joins
    }

    /// Looks for a node.
    pub(super) fn find(&mut self, Target { name, host }: Target) {
        if self.targets.len() >= TARGETS_MAX
            && let Some(gone) = self.targets.iter().find(|(_, asked)| asked.has_gone).map(|(name, _)| Arc::clone(name))
        {
            self.targets.remove(&gone);
        }
        if self.targets.len() < TARGETS_MAX || self.targets.contains_key(&name) {
            let asked = self.targets.entry(name).or_default();
            asked.host = host.or(asked.host.take());
        }
    }

    /// A node takes this one for a member.
    pub(super) fn known_by(&mut self, name: &Arc<str>) {
        if !self.has_joined {
            self.find(Target { name: Arc::clone(name), host: None });
        }
    }

    /// Those to whom there should be a link, whether they are members or not.
    pub(super) fn names(&self) -> impl Iterator<Item = &Arc<str>> {
        self.targets.keys()
    }

    pub(super) fn host(&self, name: &str) -> Option<Arc<str>> {
        self.targets.get(name)?.host.clone()
    }

    pub(super) fn not_reached(&mut self, name: &str, why: &Lost) {
        if let Some(asked) = self.targets.get_mut(name) {
            asked.trouble = Some(format!("{name}: {why}"));
        }
    }

    pub(super) fn refused(&mut self, name: &str, why: &str) {
        if let Some(asked) = self.targets.get_mut(name) {
            asked.refused = Some(Instant::now());
            asked.trouble = Some(format!("{name}: {why}"));
        }
    }

    /// Whom to ask now, if anybody.
    pub(super) fn next(&mut self, view: &View, is_linked: impl Fn(&str) -> bool) -> Option<(Arc<str>, Say)> {
        let is_alone = view.members.len() <= 1;
        self.has_joined |= !is_alone;
        let is_recent = |at: Option<Instant>, within| at.is_some_and(|at| at.elapsed() < within);
        let mut best: Option<(&Arc<str>, &mut Asked)> = None;
        let mut is_waiting = false;
        for (name, asked) in &mut self.targets {
            let is_member = view.members.contains(name);
            asked.was_member |= is_member;
            asked.has_gone = asked.was_member && !is_member;
            if !is_linked(name) {
                asked.linked = None;
                continue;
            }
            asked.linked = (!is_member).then(|| asked.linked.unwrap_or_else(Instant::now));
            is_waiting |= is_recent(asked.last, ANSWER);
            let is_wanted = asked.linked.is_some_and(|linked| is_alone || linked.elapsed() >= OTHERS_FIRST);
            if is_wanted
                && !is_recent(asked.refused, REFUSAL)
                && best.as_ref().is_none_or(|(_, best)| asked.last < best.last)
            {
                best = Some((name, asked));
            }
        }
        // A node that has left stays away until it is started again.
        let (name, asked) = best.filter(|_| !is_waiting && !view.is_retired && !view.members.is_empty())?;
        asked.last = Some(Instant::now());
        Some((Arc::clone(name), Say::Join { session: view.session }))
    }

    /// Whether this node looks for a cluster.
    pub(super) fn is_joining(&self, view: &View) -> bool {
        !self.has_joined && !self.targets.is_empty() && !view.is_retired && view.members.len() == 1
    }

    /// Whether clients have to wait.
    pub(super) fn state(&self, view: &View) -> Joining {
        let begins_alone = self.targets.is_empty() || self.is_founder && self.began.elapsed() >= FOUNDER;
        if self.has_joined || view.is_retired || begins_alone || view.members.len() > 1 {
            return Joining::No;
        }
        let names: Vec<_> = self.targets.keys().map(|name| &**name).collect();
        let trouble: Vec<_> = self.targets.values().filter_map(|asked| asked.trouble.as_deref()).collect();
        let trouble = if trouble.is_empty() { String::new() } else { format!(" ({})", trouble.join("; ")) };
        Joining::Waits(
            format!("this node has not joined its cluster yet: it asks {}{trouble}", names.join(", ")).into(),
        )
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_member_that_has_left_has_time_to_end_before_it_is_asked_to_join() {
        let view = |names: &[&str]| View {
            members: Arc::new(names.iter().map(|name| Arc::from(*name)).collect()),
            ..View::default()
        };
        let mut joins = Joins::new(vec![Target { name: "n3".into(), host: None }], "n1");
        let mut asked = |members: &[&str]| joins.next(&view(members), |_| true).map(|(name, _)| name);
        for _ in 0..10 {
            sleep(ANSWER).await;
            assert_eq!(asked(&["n1", "n2", "n3"]), None);
        }
        assert_eq!(asked(&["n1", "n2"]), None);
        sleep(OTHERS_FIRST).await;
        assert_eq!(asked(&["n1", "n2"]), Some("n3".into()));
    }
}

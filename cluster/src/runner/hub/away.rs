//! Members that nobody reaches any more: they are forgotten if that is wanted.
//!
//! Such a member has ended without a word, or the network is cut, and no node can know which. The two halves of a cut cluster must not forget
//! each other, or nobody would look for the others when the cut is over. So
//!
//! - a node forgets nobody unless it reaches more members, itself included, than it misses. One that has ended in good order is not missed, nor is
//!   one that was lost while this was so, and stayed away until all links of a cut would have ended;
//! - it first asks all whom it reaches. One objection is enough: of a node that has reached the member within this time, that misses too many
//!   itself, or that does not know the question;
//! - only time counts in which a process has run. One that is new is told for how long the others have missed somebody.
//!
//! The core takes care of a member that was forgotten and lives.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::Hub;
use crate::runner::clients::Joining;
use crate::runner::node::Ask;
use crate::runner::protocol::Say;
use crate::runner::ready::Readiness;
use crate::runner::transport::Transport;

/// After this time all links over a cut have ended.
const CUT: Duration = Duration::from_secs(30);
/// A process that looks so seldom stood still. What it remembers of others is as old.
const STANDSTILL: Duration = Duration::from_secs(5);
/// How often the others are asked.
const ASK_AGAIN: Duration = Duration::from_secs(5);
/// The members ask one after the other, in the order of their names, so that usually one of them does it all.
const IN_TURN: Duration = Duration::from_secs(2);
/// How often the first of the members looks whether enough have gone to drop their names. All have heard of one that went so long ago.
const ARCHIVE: Duration = Duration::from_secs(2);
/// The most members in a question.
const NAMES_MAX: usize = 64;
/// The most members of which others say for how long they are away.
const TOLD_MAX: usize = 1_024;

/// A member without a link.
#[derive(Clone, Copy, Debug)]
struct Lost {
    time: Duration,
    /// This process had a link to it.
    was_linked: bool,
    /// It may be on the other side of a cut.
    is_missed: bool,
}

/// See the module.
#[derive(Debug)]
pub(super) struct Away {
    /// After this time members are forgotten.
    after: Option<Duration>,
    /// The members with which this process began: its disk had them.
    first: Option<Arc<BTreeSet<Arc<str>>>>,
    linked: BTreeSet<Arc<str>>,
    lost: BTreeMap<Arc<str>, Lost>,
    /// For how long others have missed members of which this process may not have heard yet.
    told: (Instant, BTreeMap<Arc<str>, Duration>),
    looked: (Instant, u64),
    asked: Option<Instant>,
    archived: Option<Instant>,
    /// The members that could be forgotten, and who agrees.
    agree: BTreeMap<Arc<str>, BTreeSet<Arc<str>>>,
}

impl Away {
    pub(super) fn new(after: Option<Duration>, wall_us: u64) -> Self {
        let looked = (Instant::now(), wall_us);
        let told = (Instant::now(), BTreeMap::new());
        let (first, asked, archived, linked, lost, agree) = Default::default();
        Self { after, first, linked, lost, told, looked, asked, archived, agree }
    }

    /// The members, when they have changed.
    pub(super) fn begin(&mut self, members: &Arc<BTreeSet<Arc<str>>>) {
        if self.first.is_none() && !members.is_empty() {
            self.first = Some(Arc::clone(members));
        }
    }

    /// There is a link to a node, which may be lost before the next look.
    pub(super) fn met(&mut self, name: &Arc<str>) {
        self.linked.insert(Arc::clone(name));
    }

    /// A member has said that it ends.
    pub(super) fn ended(&mut self, name: &Arc<str>) {
        if self.linked.remove(name) {
            let lost = Lost { time: Duration::ZERO, was_linked: true, is_missed: false };
            self.lost.insert(Arc::clone(name), lost);
        }
    }

    /// For how many seconds this node has missed others.
    pub(super) fn missed(&self) -> BTreeMap<Arc<str>, u64> {
        self.lost.iter().take(TOLD_MAX).map(|(name, lost)| (Arc::clone(name), lost.time.as_secs())).collect()
    }

    /// For how long a node has been missed, here or by another one.
    pub(super) fn missed_for(&self, name: &str) -> Duration {
        self.lost.get(name).map(|lost| lost.time).or_else(|| self.told.1.get(name).copied()).unwrap_or_default()
    }

    /// For how many seconds another node has missed others. It counts for those that this process has never reached.
    pub(super) fn told(&mut self, missed: BTreeMap<Arc<str>, u64>) {
        self.told.0 = Instant::now();
        for (name, seconds) in missed.into_iter().take(TOLD_MAX) {
            let time = Duration::from_secs(seconds);
            match self.lost.get_mut(&name) {
                Some(lost) if lost.was_linked => {}
                Some(lost) => lost.time = lost.time.max(time),
                None if self.told.1.len() < TOLD_MAX => drop(self.told.1.insert(name, time)),
                None => {}
            }
        }
    }

    /// Looks who of the `others` has a link. The wall clock shows `wall_us`: a machine that sleeps may stop the other clock.
    fn look<'a>(&mut self, others: impl Iterator<Item = (&'a Arc<str>, bool)>, wall_us: u64) {
        let (before, wall_before_us) = std::mem::replace(&mut self.looked, (Instant::now(), wall_us));
        let passed = before.elapsed();
        let is_late = passed.max(Duration::from_micros(wall_us.saturating_sub(wall_before_us))) >= STANDSTILL;
        let (linked, lost) = (std::mem::take(&mut self.linked), std::mem::take(&mut self.lost));
        for (name, is_linked) in others {
            if is_linked {
                self.linked.insert(Arc::clone(name));
                continue;
            }
            let was_linked = linked.contains(name);
            let is_missed = was_linked || self.first.as_ref().is_some_and(|first| first.contains(name));
            let told = self.told.1.remove(name).filter(|_| !was_linked).unwrap_or_default();
            let new = Lost { time: told, was_linked, is_missed };
            let lost = lost.get(name).map_or(new, |lost| Lost { time: lost.time + passed, ..*lost });
            let time = if is_late { Duration::ZERO } else { lost.time };
            self.lost.insert(Arc::clone(name), Lost { time, ..lost });
        }
        if self.told.0.elapsed() >= CUT {
            self.told.1.clear();
        }
        if self.reaches_more_than(|_| true) {
            self.lost.values_mut().filter(|lost| lost.time >= CUT).for_each(|lost| lost.is_missed = false);
        }
    }

    /// Whether this node reaches more members, itself included, than it misses of these.
    fn reaches_more_than(&self, of: impl Fn(&Lost) -> bool) -> bool {
        1 + self.linked.len() > self.lost.values().filter(|lost| lost.is_missed && of(lost)).count()
    }

    /// The members about which the others are to be asked now, if it is time for that.
    fn question(&mut self, me: &str) -> Option<(Vec<Arc<str>>, Duration)> {
        let after = self.after.filter(|_| self.reaches_more_than(|_| true))?;
        if self.asked.is_some_and(|asked| asked.elapsed() < ASK_AGAIN) {
            return None;
        }
        let turn = self.linked.iter().take_while(|name| ***name < *me).count() as u32;
        let is_due = |lost: &Lost| lost.time >= after + turn * IN_TURN;
        let due = self.lost.iter().filter(|(_, lost)| is_due(lost)).map(|(name, _)| Arc::clone(name));
        let due: Vec<_> = due.take(NAMES_MAX).collect();
        self.agree = due.iter().map(|name| (Arc::clone(name), BTreeSet::new())).collect();
        self.asked = Some(Instant::now());
        Some((due, after)).filter(|(due, _)| !due.is_empty())
    }

    /// Whether it is time to drop the names of those who have gone, and this node's turn. The smaller part of a cut cluster drops none.
    fn archives(&mut self, me: &str) -> bool {
        let is_due = self.after.is_some()
            && self.archived.is_none_or(|archived| archived.elapsed() >= ARCHIVE)
            && self.linked.first().is_none_or(|first| *me < **first)
            && self.reaches_more_than(|_| true);
        if is_due {
            self.archived = Some(Instant::now());
        }
        is_due
    }

    /// Whether this node has not reached a member for so long, and can tell that from a cut.
    fn agrees(&self, name: &str, after: Duration) -> bool {
        let is_away = |lost: &Lost| !lost.was_linked || lost.time >= after;
        !self.linked.contains(name)
            && self.lost.get(name).is_none_or(is_away)
            && self.reaches_more_than(|lost| lost.was_linked)
    }

    /// A member agrees that these can be forgotten.
    pub(super) fn agreed(&mut self, peer: &Arc<str>, names: &[Arc<str>]) {
        for name in names {
            if let Some(agree) = self.agree.get_mut(name) {
                agree.insert(Arc::clone(peer));
            }
        }
    }

    /// The members that all agree to forget. Each is named once.
    fn forgotten(&mut self) -> Vec<Arc<str>> {
        let Self { linked, lost, agree, .. } = self;
        agree.retain(|name, _| lost.contains_key(name));
        agree.extract_if(.., |_, agree| linked.is_subset(agree)).map(|(name, _)| name).collect()
    }
}

impl<T: Transport> Hub<T> {
    /// Forgets members that nobody has reached for as long as was stated.
    pub(super) fn forget(&mut self) {
        let me = Arc::clone(&self.parts.settings.name);
        let others = self.members.iter().filter(|name| **name != me);
        self.away.look(others.map(|name| (name, self.links.contains_key(name))), self.parts.clock.wall_us());
        if self.parts.view.borrow().is_retired || self.parts.outside.borrow().joining != Joining::No {
            return;
        }
        // Version 0.1.0 drops nothing, and would send it all again.
        let is_known = self.links.values().all(|held| held.about.is_some());
        if is_known && self.parts.view.borrow().readiness == Readiness::Ready && self.away.archives(&me) {
            // If too much waits, it is tried again.
            let _ = self.parts.asks.try_send(Ask::Archive);
        }
        if let Some((names, after)) = self.away.question(&me) {
            let question = Say::Away { names, seconds: after.as_secs() };
            self.links.keys().for_each(|name| self.say_if_known(name, &question));
        }
        for peer in self.away.forgotten() {
            tracing::warn!(
                "no member has reached {peer} for {} s, so it is forgotten. If it comes back, it brings what only it has",
                self.away.after.unwrap_or_default().as_secs()
            );
            // If too much waits, it is tried again.
            let _ = self.parts.asks.try_send(Ask::Forget { peer });
        }
    }

    /// Answers whether these members can be forgotten.
    pub(super) fn answer_about(&self, peer: &Arc<str>, names: Vec<Arc<str>>, seconds: u64) {
        let after = Duration::from_secs(seconds);
        let is_away = |name: &Arc<str>| !self.links.contains_key(name) && self.away.agrees(name, after);
        let names = names.into_iter().take(NAMES_MAX).filter(is_away).collect();
        self.say(peer, &Say::AwayToo { names });
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const AFTER: Duration = Duration::from_mins(10);
    const SECOND: Duration = Duration::from_secs(1);

    /// A node, the members that it knows, and the side of the cut where it is; `None` if it has ended.
    struct Node {
        name: Arc<str>,
        away: Away,
        members: BTreeSet<Arc<str>>,
        side: Option<usize>,
    }

    /// Nodes of which the first ones are on another side of a cut.
    fn nodes(count: usize) -> Vec<Node> {
        let members: BTreeSet<Arc<str>> = (0..count).map(|at| format!("n{at}").into()).collect();
        let node = |name: &Arc<str>| {
            let mut away = Away::new(Some(AFTER), 0);
            away.begin(&Arc::new([Arc::clone(name)].into()));
            Node { name: Arc::clone(name), away, members: members.clone(), side: Some(0) }
        };
        members.iter().map(node).collect()
    }

    /// Lets one second pass, as the hub does.
    async fn step(nodes: &mut [Node]) {
        advance(SECOND).await;
        let sides: BTreeMap<_, _> = nodes.iter().map(|node| (Arc::clone(&node.name), node.side)).collect();
        for at in 0..nodes.len() {
            let Node { name, away, members, side: side @ Some(_) } = &mut nodes[at] else { continue };
            let (me, side) = (Arc::clone(name), *side);
            away.look(members.iter().filter(|name| **name != me).map(|name| (name, sides[name] == side)), 0);
            if let Some((names, after)) = away.question(&me) {
                for other in 0..nodes.len() {
                    if other != at && nodes[other].side == side {
                        let agreed: Vec<_> =
                            names.iter().filter(|name| nodes[other].away.agrees(name, after)).cloned().collect();
                        let peer = Arc::clone(&nodes[other].name);
                        nodes[at].away.agreed(&peer, &agreed);
                    }
                }
            }
            for name in nodes[at].away.forgotten() {
                for node in nodes.iter_mut().filter(|node| node.side == side) {
                    node.members.remove(&name);
                }
            }
        }
    }

    async fn run(nodes: &mut [Node], time: Duration) {
        for _ in 0..time.as_secs() {
            step(nodes).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn of_a_cut_cluster_only_the_larger_part_forgets_the_other() {
        for count in 2..7 {
            for cut in 1..count {
                let mut nodes = nodes(count);
                run(&mut nodes, 2 * CUT).await;
                // Links do not end all at once.
                for at in 0..cut {
                    nodes[at].side = Some(1);
                    step(&mut nodes).await;
                }
                run(&mut nodes, 2 * AFTER).await;
                let kept = |at: usize| nodes[at].members.len();
                let left = |part: usize| if 2 * part > count { part } else { count };
                assert_eq!((kept(0), kept(count - 1)), (left(cut), left(count - cut)), "{cut} of {count}");
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn however_many_end_one_after_the_other_are_forgotten_by_those_who_stay() {
        let mut nodes = nodes(9);
        for at in 0..7 {
            run(&mut nodes, 2 * CUT).await;
            nodes[at].side = None;
        }
        run(&mut nodes, 2 * AFTER).await;
        assert_eq!(nodes[8].members.len(), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn one_is_forgotten_although_nobody_lives_as_long_as_it_is_away() {
        let mut nodes = nodes(4);
        run(&mut nodes, SECOND).await;
        let missed: Arc<str> = "n3".into();
        nodes[3].side = None;
        let mut forgotten_after = 0;
        while nodes[0].members.contains(&missed) {
            // Every two minutes one starts again, and is told by another.
            for at in 0..3 {
                run(&mut nodes, 2 * CUT).await;
                let told = nodes[(at + 1) % 3].away.missed();
                nodes[at].away = Away::new(Some(AFTER), 0);
                nodes[at].away.told(told);
                forgotten_after += 1;
            }
            assert!(forgotten_after < 20, "after {forgotten_after} minutes");
        }
        assert!(forgotten_after >= 10, "after {forgotten_after} minutes");
    }

    #[tokio::test(start_paused = true)]
    async fn a_process_that_stood_still_begins_to_count_anew() {
        for (stands_ms, sleeps_ms) in [(3_600_000, 0), (0, 3_600_000)] {
            let mut nodes = nodes(3);
            run(&mut nodes, SECOND).await;
            nodes[2].side = None;
            run(&mut nodes, AFTER - 10 * SECOND).await;
            advance(Duration::from_millis(stands_ms)).await;
            let Node { away, members, .. } = &mut nodes[0];
            away.look(members.iter().skip(1).map(|name| (name, **name == *"n1")), sleeps_ms * 1_000);
            away.looked.1 = 0;
            run(&mut nodes, AFTER - 10 * SECOND).await;
            assert_eq!(nodes[0].members.len(), 3);
            run(&mut nodes, AFTER).await;
            assert_eq!(nodes[0].members.len(), 2);
        }
    }
}

//! Tracks the active faults, rejects faults that conflict with them, and heals them all.

use std::collections::BTreeSet;

use super::Fault;
use crate::settings::{ClockChange, DiskState, PartitionKind, Planned, Scheduled};

/// The maximum number of nodes that can join.
const NEW_MAX: usize = 1_000;

#[derive(Clone, Debug)]
pub(super) struct ActiveFaults {
    /// The number of nodes at the start.
    nodes: usize,
    /// Nodes that joined or are joining, except those that have departed.
    joined: BTreeSet<usize>,
    /// The subset of `joined` that is not known to be members yet.
    joining: BTreeSet<usize>,
    /// Nodes that were asked to leave and are not known to have left.
    leaving: BTreeSet<usize>,
    /// Nodes that have departed permanently.
    gone: BTreeSet<usize>,
    cut: bool,
    killed: BTreeSet<usize>,
    paused: BTreeSet<usize>,
    /// Nodes with a faulty disk.
    disks: BTreeSet<usize>,
    /// Nodes whose disks have been copied.
    backups: BTreeSet<usize>,
    /// Nodes whose wall clocks are wrong.
    clocks: BTreeSet<usize>,
    loss: f64,
    duplicate: f64,
}

impl ActiveFaults {
    pub(super) fn new(nodes: usize) -> Self {
        let none = BTreeSet::new;
        Self {
            nodes,
            joined: none(),
            joining: none(),
            leaving: none(),
            gone: none(),
            cut: false,
            killed: none(),
            paused: none(),
            disks: none(),
            backups: none(),
            clocks: none(),
            loss: 0.0,
            duplicate: 0.0,
        }
    }

    /// All nodes of the cluster, including those that are joining or leaving.
    pub(super) fn nodes(&self) -> impl Iterator<Item = usize> {
        (0..self.nodes).filter(|node| !self.gone.contains(node)).chain(self.joined.iter().copied())
    }

    /// The length of [`ActiveFaults::nodes`].
    pub(super) fn count(&self) -> usize {
        self.nodes + self.joined.len() - self.gone.range(..self.nodes).count()
    }

    /// Nodes that are neither killed nor paused.
    pub(super) fn up(&self) -> impl Iterator<Item = usize> {
        self.nodes().filter(|&node| self.is_up(node))
    }

    pub(super) fn is_up(&self, node: usize) -> bool {
        self.is_node(node) && !self.killed.contains(&node) && !self.paused.contains(&node)
    }

    /// Members that are up and are not about to leave.
    pub(super) fn staying(&self) -> impl Iterator<Item = usize> {
        self.up().filter(|node| !self.leaving.contains(node) && !self.joining.contains(node))
    }

    /// Records that a joining node has become a member.
    pub(super) fn has_joined(&mut self, node: usize) {
        self.joining.remove(&node);
    }

    /// The number that the next new node gets.
    pub(super) fn next_new(&self) -> Option<usize> {
        let last = self.joined.last().max(self.gone.last()).map_or(0, |last| last + 1);
        Some(last.max(self.nodes)).filter(|new| *new < self.nodes + NEW_MAX)
    }

    /// Records that a node has departed, so that no further fault affects it.
    pub(super) fn mark_gone(&mut self, node: usize) {
        self.gone.insert(node);
        for set in [&mut self.joined, &mut self.joining, &mut self.leaving, &mut self.killed, &mut self.paused] {
            set.remove(&node);
        }
        self.disks.remove(&node);
        self.clocks.remove(&node);
    }

    fn is_node(&self, node: usize) -> bool {
        (node < self.nodes && !self.gone.contains(&node)) || self.joined.contains(&node)
    }

    /// Records a fault, unless it is invalid.
    ///
    /// # Errors
    /// The reason why the fault is invalid. The state is unchanged.
    pub(super) fn apply(&mut self, what: &Planned) -> Result<(), String> {
        self.check_names(what)?;
        match *what {
            Planned::Partition(..)
            | Planned::Isolate(_)
            | Planned::OneWay(_)
            | Planned::Ring(..)
            | Planned::Cut(..) => self.cut = true,
            Planned::Heal => self.cut = false,
            // A process must exit when its disk fails.
            Planned::Kill(node) | Planned::Disk(node, DiskState::Fails) => {
                self.check_up(node)?;
                self.killed.insert(node);
            }
            Planned::LoseDisk(node) => {
                if !self.killed.contains(&node) {
                    return Err(format!("n{node} is running; 'kill n{node}' must come before its disk is lost"));
                }
            }
            Planned::Backup(node) | Planned::Restore(node) if !self.killed.contains(&node) => {
                return Err(format!("n{node} is running; 'kill n{node}' must come before a backup or a restore"));
            }
            Planned::Backup(node) => {
                self.backups.insert(node);
            }
            Planned::Restore(node) => {
                if !self.backups.contains(&node) {
                    return Err(format!("n{node} has no backup; 'backup n{node}' must come before this"));
                }
            }
            Planned::Disk(node, DiskState::Works) => {
                self.disks.remove(&node);
            }
            Planned::Disk(node, DiskState::Slow | DiskState::Stalls | DiskState::Full) => {
                self.disks.insert(node);
            }
            Planned::Pause(node) => {
                self.check_up(node)?;
                self.paused.insert(node);
            }
            Planned::Restart(node) => {
                let was_killed = self.killed.remove(&node);
                if !was_killed {
                    return Err(format!("n{node} was not killed, so it cannot be restarted"));
                }
            }
            Planned::Resume(node) => {
                let was_paused = self.paused.remove(&node);
                if !was_paused {
                    return Err(format!("n{node} is not paused, so it cannot be resumed"));
                }
            }
            Planned::Loss(rate) => self.loss = rate,
            Planned::Duplicate(rate) => self.duplicate = rate,
            Planned::Clock(node, ClockChange::Right) => {
                self.clocks.remove(&node);
            }
            Planned::Clock(node, _) => {
                self.clocks.insert(node);
            }
            Planned::Configure(..) => {}
            Planned::Join(node, _) => {
                self.joined.insert(node);
                self.joining.insert(node);
            }
            Planned::Leave(node) => {
                self.check_up(node)?;
                self.check_stays(node)?;
                self.leaving.insert(node);
            }
            Planned::Remove(node) => {
                self.check_others(node)?;
                self.mark_gone(node);
            }
            Planned::Replace(node) => {
                self.check_stays(node)?;
                self.killed.remove(&node);
                self.paused.remove(&node);
            }
        }
        Ok(())
    }

    /// Returns the events that heal every active fault, each once.
    pub(super) fn take_back(&mut self) -> Vec<Fault> {
        // Membership changes are permanent.
        let Self { joined, joining, leaving, gone, .. } = self.clone();
        let calm = Self { joined, joining, leaving, gone, ..Self::new(self.nodes) };
        let Self {
            nodes: _,
            backups: _,
            joined: _,
            joining: _,
            leaving: _,
            gone: _,
            cut,
            killed,
            paused,
            disks,
            clocks,
            loss,
            duplicate,
        } = std::mem::replace(self, calm);

        let mut heals = Vec::new();
        if cut {
            heals.push(Fault::Heal);
        }
        if loss > 0.0 {
            heals.push(Fault::Loss(0.0));
        }
        if duplicate > 0.0 {
            heals.push(Fault::Duplicate(0.0));
        }
        heals.extend(disks.into_iter().map(|node| Fault::Disk(node, DiskState::Works)));
        heals.extend(clocks.into_iter().map(|node| Fault::Clock(node, ClockChange::Right)));
        heals.extend(paused.into_iter().map(Fault::Resume));
        heals.extend(killed.into_iter().map(Fault::Restart));
        heals
    }

    fn check_up(&self, node: usize) -> Result<(), String> {
        if self.killed.contains(&node) {
            return Err(format!("n{node} is dead; only 'restart n{node}' can come before this"));
        }
        if self.paused.contains(&node) {
            return Err(format!("n{node} is paused; 'resume n{node}' must come before this"));
        }
        Ok(())
    }

    fn check_stays(&self, node: usize) -> Result<(), String> {
        if self.leaving.contains(&node) { Err(format!("n{node} was already asked to leave")) } else { Ok(()) }
    }

    /// Checks that another member remains.
    fn check_others(&self, node: usize) -> Result<(), String> {
        let stays = |other: usize| other != node && !self.leaving.contains(&other);
        if self.nodes().any(stays) { Ok(()) } else { Err(format!("n{node} is the last remaining member")) }
    }

    fn check_new(&self, node: usize) -> Result<(), String> {
        if self.is_node(node) || self.gone.contains(&node) {
            return Err(format!("n{node} is not new; a joining node needs a name that was never used"));
        }

        let first = self.nodes;
        let last = first + NEW_MAX - 1;
        let fits = node <= last;
        fits.ok_or_else(|| format!("n{node} is out of range; new nodes are n{first} to n{last}"))
    }

    /// Checks a fault's nodes and rates, regardless of the active faults.
    fn check_names(&self, what: &Planned) -> Result<(), String> {
        match what {
            Planned::Partition(PartitionKind::MajoritiesRing, Some(_)) => {
                Err("majorities-ring isolates no side, so it takes no node".to_owned())
            }
            Planned::Partition(_, victim) => {
                if let Some(node) = victim {
                    self.check_node(*node)?;
                }
                self.check_links()
            }
            Planned::Isolate(nodes) | Planned::OneWay(nodes) => self.check_side(nodes),
            Planned::Ring(order, _) => self.check_ring(order),
            Planned::Cut(from, to) => {
                self.check_node(*from)?;
                self.check_node(*to)?;
                if from == to { Err(format!("a node cannot be partitioned from itself: n{from}")) } else { Ok(()) }
            }
            Planned::Heal => Ok(()),
            Planned::Kill(node)
            | Planned::LoseDisk(node)
            | Planned::Backup(node)
            | Planned::Restore(node)
            | Planned::Disk(node, _)
            | Planned::Restart(node)
            | Planned::Pause(node)
            | Planned::Resume(node)
            | Planned::Remove(node)
            | Planned::Replace(node)
            | Planned::Clock(node, _) => self.check_node(*node),
            Planned::Leave(node) => {
                self.check_node(*node)?;
                self.check_others(*node)
            }
            Planned::Join(node, through) => {
                self.check_new(*node)?;
                through.map_or(Ok(()), |through| self.check_node(through))
            }
            Planned::Configure(node, _) => node.map_or(Ok(()), |node| self.check_node(node)),
            Planned::Loss(rate) | Planned::Duplicate(rate) => {
                let allowed = (0.0..=1.0).contains(rate);
                allowed.ok_or_else(|| format!("{rate} is not a fraction from 0 to 1"))
            }
        }
    }

    fn check_ring(&self, order: &[usize]) -> Result<(), String> {
        self.check_each(order)?;
        self.check_links()?;
        let all = order.len() == self.count();
        all.ok_or_else(|| "a ring needs every node once, in the order of the ring".to_owned())
    }

    fn check_each(&self, nodes: &[usize]) -> Result<(), String> {
        let mut named = BTreeSet::new();
        for &node in nodes {
            self.check_node(node)?;
            if !named.insert(node) {
                return Err(format!("n{node} is named twice"));
            }
        }
        Ok(())
    }

    fn check_side(&self, side: &[usize]) -> Result<(), String> {
        self.check_each(side)?;
        if side.is_empty() {
            return Err("at least one node is needed".to_owned());
        }
        self.check_links()?;
        if side.len() == self.count() {
            Err("at least one node must remain on the other side".to_owned())
        } else {
            Ok(())
        }
    }

    fn check_links(&self) -> Result<(), String> {
        if self.count() < 2 { Err("a single node cannot be partitioned".to_owned()) } else { Ok(()) }
    }

    fn check_node(&self, node: usize) -> Result<(), String> {
        if self.is_node(node) {
            return Ok(());
        }
        if self.gone.contains(&node) {
            return Err(format!("n{node} has departed permanently"));
        }
        match self.nodes {
            0 | 1 => Err(format!("n{node} does not exist; the only node is n0")),
            nodes => Err(format!("n{node} does not exist; the nodes are n0 to n{}", nodes - 1)),
        }
    }
}

/// Checks that each event of a schedule is valid when it falls due.
///
/// # Errors
/// The first invalid event and the reason.
pub(crate) fn check(events: &[Scheduled], nodes: usize) -> Result<(), (Scheduled, String)> {
    let mut active = ActiveFaults::new(nodes);
    for event in events {
        active.apply(&event.what).map_err(|why| (event.clone(), why))?;
    }
    Ok(())
}

/// Returns the events of a schedule that are valid when they fall due.
#[must_use]
pub(crate) fn sensible(events: Vec<Scheduled>, nodes: usize) -> Vec<Scheduled> {
    let mut active = ActiveFaults::new(nodes);
    let mut valid = Vec::new();
    for event in events {
        if let Ok(()) = active.apply(&event.what) {
            valid.push(event);
        }
    }
    valid
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn active_faults_are_healed_once() {
        let mut active = ActiveFaults::new(5);
        let faults = [
            Planned::Kill(3),
            Planned::Kill(1),
            Planned::Pause(2),
            Planned::Pause(0),
            Planned::Resume(0),
            Planned::Cut(0, 4),
            Planned::Loss(0.5),
            Planned::Duplicate(0.5),
            Planned::Duplicate(0.0),
        ];
        for what in &faults {
            assert_eq!(active.apply(what), Ok(()));
        }

        let back = [Fault::Heal, Fault::Loss(0.0), Fault::Resume(2), Fault::Restart(1), Fault::Restart(3)];
        assert_eq!(active.take_back(), back);
        assert_eq!(active.take_back(), []);
        assert_eq!(active.up().count(), 5);
    }

    #[test]
    fn healed_faults_are_not_healed_again() {
        let mut active = ActiveFaults::new(5);
        for what in [Planned::Cut(0, 4), Planned::Heal] {
            assert_eq!(active.apply(&what), Ok(()));
        }
        assert_eq!(active.take_back(), []);
    }

    #[test]
    fn invalid_fault_is_rejected_without_effect() {
        let mut active = ActiveFaults::new(3);
        for what in [Planned::Kill(0), Planned::Pause(1)] {
            assert_eq!(active.apply(&what), Ok(()));
        }

        let invalid = [
            (Planned::Kill(0), "n0 is dead"),
            (Planned::Pause(0), "n0 is dead"),
            (Planned::Kill(1), "n1 is paused"),
            (Planned::Pause(1), "n1 is paused"),
            (Planned::Restart(1), "n1 was not killed"),
            (Planned::Resume(0), "n0 is not paused"),
            (Planned::Kill(3), "nodes are n0 to n2"),
            (Planned::Cut(1, 1), "partitioned from itself"),
            (Planned::Isolate(vec![]), "at least one node"),
            (Planned::Isolate(vec![1, 1]), "named twice"),
            (Planned::Isolate(vec![0, 1, 2]), "must remain on the other side"),
            (Planned::Partition(PartitionKind::MajoritiesRing, Some(0)), "takes no node"),
            (Planned::Partition(PartitionKind::One, Some(3)), "nodes are n0 to n2"),
            (Planned::Loss(1.5), "from 0 to 1"),
            (Planned::Duplicate(f64::NAN), "from 0 to 1"),
        ];
        for (what, why) in invalid {
            let actual = active.apply(&what).expect_err("the fault should be rejected");
            assert!(actual.contains(why), "{what:?}: {actual}");
        }

        assert_eq!(active.take_back(), [Fault::Resume(1), Fault::Restart(0)]);
    }

    #[test]
    fn single_node_cannot_be_partitioned() {
        let mut active = ActiveFaults::new(1);
        for what in [Planned::Partition(PartitionKind::One, None), Planned::Isolate(vec![0])] {
            assert_eq!(active.apply(&what), Err("a single node cannot be partitioned".to_owned()));
        }
        assert_eq!(active.apply(&Planned::Cut(0, 1)), Err("n1 does not exist; the only node is n0".to_owned()));
    }
}

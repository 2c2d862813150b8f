//! Decides when each fault occurs, either randomly from a seed or from a schedule.
//!
//! This module chooses faults and tracks which are active. It does not depend on messages or processes; the bench
//! applies the faults.
//!
//! ```text
//!   clocks, one per kind --.                        .--> Cuts: the links that drop messages
//!                           >-- Planned -- Fault --<
//!   schedule --------------'       |                `--> kill, pause, loss, duplicate
//!                                  v
//!                     active: the active faults, and which further faults are invalid
//! ```

mod active;
mod clock;
mod members;
mod nemesis;
mod partition;
mod schedule;

use rumormill_sim::Cuts;

use crate::settings::{ClockChange, DiskState, Planned, Tuning};

pub(crate) use active::{check, sensible};
pub(crate) use members::newcomers;
pub(crate) use nemesis::Nemesis;
pub(crate) use schedule::{at, event_line, parse_event, parse_schedule};

/// A fault that is ready to be applied.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Fault {
    /// These directed links drop all messages from now on, and all other links are healed.
    Partition {
        /// The blocked links.
        cuts: Cuts,
        /// The schedule event that blocks exactly these links.
        exact: Planned,
        /// A human-readable description.
        label: String,
    },
    /// One more directed link drops all messages, in addition to those already blocked.
    Cut {
        /// (from, to); for [`Cuts::add`].
        link: (usize, usize),
        /// A human-readable description.
        label: String,
    },
    /// All links work again.
    Heal,
    /// The process is killed.
    Kill(usize),
    /// The disk of a killed process is lost.
    LoseDisk(usize),
    /// The disk of a killed process is copied.
    Backup(usize),
    /// The disk of a killed process is replaced by its latest copy.
    Restore(usize),
    /// The behaviour of a node's disk changes.
    Disk(usize, DiskState),
    /// A killed process is restarted.
    Restart(usize),
    /// The process is suspended.
    Pause(usize),
    /// The process is resumed.
    Resume(usize),
    /// Sets the fraction of messages that are lost.
    Loss(f64),
    /// Sets the fraction of messages that are duplicated.
    Duplicate(f64),
    /// A node's wall clock is skewed or corrected.
    Clock(usize, ClockChange),
    /// One node, or every node, receives a `configure` request.
    Configure(Option<usize>, Tuning),
    /// A new node starts and joins, through the second node if one is given.
    Join(usize, Option<usize>),
    /// A member is asked to leave.
    Leave(usize),
    /// A node dies permanently and is removed.
    Remove(usize),
    /// A node dies permanently, and a new process with the same name replaces it.
    Replace(usize),
}

impl Fault {
    /// Returns the schedule event that reproduces this fault without any random choice.
    #[must_use]
    pub(crate) fn exact(&self) -> Planned {
        match self {
            Self::Partition { exact, .. } => exact.clone(),
            Self::Cut { link: (from, to), .. } => Planned::Cut(*from, *to),
            Self::Heal => Planned::Heal,
            Self::Kill(node) => Planned::Kill(*node),
            Self::LoseDisk(node) => Planned::LoseDisk(*node),
            Self::Backup(node) => Planned::Backup(*node),
            Self::Restore(node) => Planned::Restore(*node),
            Self::Disk(node, state) => Planned::Disk(*node, *state),
            Self::Restart(node) => Planned::Restart(*node),
            Self::Pause(node) => Planned::Pause(*node),
            Self::Resume(node) => Planned::Resume(*node),
            Self::Loss(rate) => Planned::Loss(*rate),
            Self::Duplicate(rate) => Planned::Duplicate(*rate),
            Self::Clock(node, change) => Planned::Clock(*node, *change),
            Self::Configure(node, tuning) => Planned::Configure(*node, tuning.clone()),
            Self::Join(node, through) => Planned::Join(*node, *through),
            Self::Leave(node) => Planned::Leave(*node),
            Self::Remove(node) => Planned::Remove(*node),
            Self::Replace(node) => Planned::Replace(*node),
        }
    }

    /// Returns a human-readable description, such as "n3 killed".
    #[must_use]
    pub(crate) fn label(&self) -> String {
        match self {
            Self::Partition { label, .. } | Self::Cut { label, .. } => label.clone(),
            Self::Heal => "all links work".to_owned(),
            Self::Kill(node) => format!("n{node} killed"),
            Self::LoseDisk(node) => format!("the disk of n{node} lost"),
            Self::Backup(node) => format!("the disk of n{node} backed up"),
            Self::Restore(node) => format!("the disk of n{node} restored from its backup"),
            Self::Disk(node, state) => format!("the disk of n{node} {}", state.label()),
            Self::Restart(node) => format!("n{node} restarted with empty memory"),
            Self::Pause(node) => format!("n{node} paused"),
            Self::Resume(node) => format!("n{node} resumed"),
            Self::Loss(rate) => format!("{} of messages lost", percent(*rate)),
            Self::Duplicate(rate) => format!("{} of messages arrive twice", percent(*rate)),
            Self::Clock(node, change) => match change {
                ClockChange::Jump(us) => format!("the clock of n{node} jumps by {} s", *us as f64 / 1e6),
                ClockChange::Rate(0.0) => format!("the clock of n{node} stops"),
                ClockChange::Rate(rate) => format!("the clock of n{node} runs {rate} times as fast"),
                ClockChange::Right => format!("the clock of n{node} is corrected"),
            },
            Self::Configure(node, tuning) => {
                let who = node.map_or("all nodes".to_owned(), |node| format!("n{node}"));
                format!("configure {who}: {}", tuning.fields().trim_start_matches(','))
            }
            Self::Join(node, None) => format!("n{node} started, to join"),
            Self::Join(node, Some(through)) => format!("n{node} started, to join through n{through}"),
            Self::Leave(node) => format!("n{node} asked to leave"),
            Self::Remove(node) => format!("n{node} killed permanently, to be removed"),
            Self::Replace(node) => format!("n{node} killed permanently and replaced by a new process"),
        }
    }
}

impl DiskState {
    /// A human-readable description of the state.
    fn label(self) -> &'static str {
        match self {
            Self::Works => "works again",
            Self::Slow => "is slow",
            Self::Stalls => "is stalled",
            Self::Full => "is full",
            Self::Fails => "fails with the next batch",
        }
    }
}

/// Formats a fraction as a percentage: 0.125 is "12.5%".
fn percent(share: f64) -> String {
    format!("{}%", (share * 1e6).round() / 1e4)
}

/// Lists node names, truncating a long list and counting the rest.
fn names(nodes: &[usize]) -> String {
    const MAX_NAMES: usize = 100;
    let shown = if nodes.len() > MAX_NAMES + 1 { MAX_NAMES } else { nodes.len() };
    let mut text = nodes[..shown].iter().map(|node| format!("n{node}")).collect::<Vec<_>>().join(" ");
    if shown < nodes.len() {
        text += &format!(" and {} more", nodes.len() - shown);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn faults_have_descriptive_labels() {
        let actual: Vec<_> = [
            partition::cut_off(5, &[3], false),
            Fault::Heal,
            Fault::Kill(1),
            Fault::Loss(0.125),
            Fault::Duplicate(0.0),
        ]
        .iter()
        .map(Fault::label)
        .collect();
        let expected = [
            "partition: n3 isolated from the rest",
            "all links work",
            "n1 killed",
            "12.5% of messages lost",
            "0% of messages arrive twice",
        ];
        assert_eq!(actual, expected);
    }

    #[test]
    fn long_node_lists_are_truncated() {
        assert_eq!(names(&[]), "");
        assert_eq!(names(&[3, 7]), "n3 n7");
        assert!(names(&(0..101).collect::<Vec<_>>()).ends_with("n98 n99 n100"));
        assert!(names(&(0..5_000).collect::<Vec<_>>()).ends_with("n98 n99 and 4900 more"));
    }
}

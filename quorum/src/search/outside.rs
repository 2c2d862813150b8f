//! All that a process shares with the others, and what observes it.

use std::fmt::Display;

use rumormill_sim::Micros;

use super::assertions::{Assertions, Checked};
use super::dice::Dice;
use super::history::History;
use super::network::Network;
use super::setup::{MS, NAMES, SEATS, Seat, Setup};
use crate::rule::Rule;

/// Why a run has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Violation {
    /// The rule whose assertion has failed. `None` if the clients have noticed.
    pub(super) rule: Option<Rule>,
    pub(super) text: String,
}

/// What a process can do that the faults wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Milestone {
    TakeOver,
    Discard,
    /// The voters have needed a replica that was set aside.
    Restore,
    FirstLine,
}

pub(super) struct Outside {
    pub(super) setup: Setup,
    pub(super) now_us: Micros,
    pub(super) dice: Dice,
    pub(super) network: Network,
    pub(super) history: History,
    pub(super) assertions: Assertions,
    /// When each machine last had a process, even a paused one.
    pub(super) alive_us: [Micros; SEATS],

    /// The faults, and the changes of roles, lines and voters.
    pub(super) log: Vec<String>,
    /// The log has each write too.
    pub(super) logs_writes: bool,
    pub(super) milestones: Vec<(Milestone, Seat)>,
    /// The first one, which ends the run.
    pub(super) violation: Option<Violation>,
}

impl Outside {
    pub(super) fn new(setup: Setup, dice: Dice) -> Self {
        Self {
            network: Network::new(&setup),
            setup,
            now_us: 0,
            dice,
            history: History::default(),
            assertions: Assertions::default(),
            alive_us: [0; SEATS],
            log: Vec::new(),
            logs_writes: false,
            milestones: Vec::new(),
            violation: None,
        }
    }

    pub(super) fn note(&mut self, seat: Seat, what: impl Display) {
        if self.violation.is_some() {
            return;
        }
        let ms = self.now_us / MS;
        self.log.push(format!("{:3}.{:03} {} {what}", ms / 1_000, ms % 1_000, NAMES[seat]));
    }

    pub(super) fn fail(&mut self, text: String) {
        self.violation.get_or_insert(Violation { rule: None, text });
    }

    pub(super) fn heed(&mut self, seat: Seat, checked: Checked) {
        if let Err((rule, why)) = checked
            && self.violation.is_none()
        {
            self.note(seat, format_args!("breaks the rule {rule:?}"));
            self.violation = Some(Violation { rule: Some(rule), text: format!("{}: {why}", NAMES[seat]) });
        }
    }
}

//! The steps of a trail and their text format.

use std::fmt;
use std::str::FromStr;

use super::contents::Kind;

/// Identifies a message by its sender, its receiver and its sequence number on that link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Parcel {
    /// The sender.
    pub from: u8,
    /// The receiver.
    pub to: u8,
    /// The number, from 1. In [`Step::Repeat`], the highest byte can name a listener: see [`Parcel::overheard_by`].
    pub number: u32,
}

const LISTENER_SHIFT: u32 = 24;

impl Parcel {
    /// The copy of this message that a third node overhears.
    #[must_use]
    pub(crate) const fn overheard_by(self, listener: u8) -> Self {
        Self { number: self.number | (listener.saturating_add(1) as u32) << LISTENER_SHIFT, ..self }
    }

    /// The inverse of [`Parcel::overheard_by`].
    pub(super) const fn split(self) -> (Self, Option<u8>) {
        let listener = ((self.number >> LISTENER_SHIFT) as u8).checked_sub(1);
        (Self { number: self.number % (1 << LISTENER_SHIFT), ..self }, listener)
    }
}

/// One event in a trail.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Step {
    /// A client writes at a node.
    Write(Kind, u8),
    /// A client asks the first node to let the second one join.
    Join(u8, u8),
    /// A client asks a node to leave.
    Leave(u8),
    /// A client asks the first node to remove the second one.
    Remove(u8, u8),
    /// A message arrives.
    Deliver(Parcel),
    /// A message is lost.
    Lose(Parcel),
    /// A message arrives or is overheard, and a copy stays in flight.
    Repeat(Parcel),
    /// The clock of one node moves to its next timer, which fires.
    Fire(u8),
    /// All clocks move until the first timer of any node is due. That timer fires.
    Wait,
    /// The batch that a node submitted to its disk becomes durable, and the node is notified.
    Persist(u8),
    /// A node crashes and restarts with a higher incarnation number. It keeps its disk, if it has one, but loses the
    /// batch in flight.
    Crash(u8),
    /// Like `Crash`, but the batch in flight became durable without the node being notified.
    CrashWritten(u8),
    /// Like `Crash`, but the disk is lost.
    CrashDisk(u8),
    /// A node crashes and restarts with a lower incarnation number, because its wall clock was set back.
    CrashBehind(u8),
    /// A node dies permanently.
    Kill(u8),
    /// A node is partitioned from all others. Messages to and from it are lost, including those in flight.
    Cut(u8),
    /// A node's partition heals.
    Heal(u8),
}

impl fmt::Display for Parcel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "n{}>n{} {}", self.from, self.to, self.number)
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Write(kind, node) => write!(f, "write {} n{node}", kind.name()),
            Self::Join(at, who) => write!(f, "join n{at} n{who}"),
            Self::Leave(at) => write!(f, "leave n{at}"),
            Self::Remove(at, who) => write!(f, "remove n{at} n{who}"),
            Self::Deliver(parcel) => write!(f, "deliver {parcel}"),
            Self::Lose(parcel) => write!(f, "lose {parcel}"),
            Self::Repeat(parcel) => match parcel.split() {
                (parcel, Some(listener)) => write!(f, "overhear {parcel} n{listener}"),
                (parcel, None) => write!(f, "repeat {parcel}"),
            },
            Self::Fire(node) => write!(f, "fire n{node}"),
            Self::Wait => f.write_str("wait"),
            Self::Persist(node) => write!(f, "persist n{node}"),
            Self::Crash(node) => write!(f, "crash n{node}"),
            Self::CrashWritten(node) => write!(f, "crash-written n{node}"),
            Self::CrashDisk(node) => write!(f, "crash-disk n{node}"),
            Self::CrashBehind(node) => write!(f, "crash-behind n{node}"),
            Self::Kill(node) => write!(f, "kill n{node}"),
            Self::Cut(node) => write!(f, "cut n{node}"),
            Self::Heal(node) => write!(f, "heal n{node}"),
        }
    }
}

impl FromStr for Step {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let words: Vec<&str> = text.split_whitespace().collect();
        let step = match words.as_slice() {
            ["write", kind, at] => {
                let kind = Kind::ALL.into_iter().find(|known| known.name() == *kind);
                kind.zip(node(at)).map(|(kind, at)| Self::Write(kind, at))
            }
            ["join", at, who] => node(at).zip(node(who)).map(|(at, who)| Self::Join(at, who)),
            ["leave", at] => node(at).map(Self::Leave),
            ["remove", at, who] => node(at).zip(node(who)).map(|(at, who)| Self::Remove(at, who)),
            ["deliver", link, number] => parcel(link, number).map(Self::Deliver),
            ["lose", link, number] => parcel(link, number).map(Self::Lose),
            ["repeat", link, number] => parcel(link, number).map(Self::Repeat),
            ["overhear", link, number, at] => {
                parcel(link, number).zip(node(at)).map(|(parcel, at)| Self::Repeat(parcel.overheard_by(at)))
            }
            ["fire", at] => node(at).map(Self::Fire),
            ["wait"] => Some(Self::Wait),
            ["persist", at] => node(at).map(Self::Persist),
            ["crash", at] => node(at).map(Self::Crash),
            ["crash-written", at] => node(at).map(Self::CrashWritten),
            ["crash-disk", at] => node(at).map(Self::CrashDisk),
            ["crash-behind", at] => node(at).map(Self::CrashBehind),
            ["kill", at] => node(at).map(Self::Kill),
            ["cut", at] => node(at).map(Self::Cut),
            ["heal", at] => node(at).map(Self::Heal),
            _ => None,
        };
        step.ok_or_else(|| {
            format!(
                "unknown step \"{text}\"; the steps are \"write set|counter|store|delete n0\", \"join n0 n1\", \
                 \"leave n0\", \"remove n0 n1\", \"deliver n0>n1 1\", \"lose n0>n1 1\", \"repeat n0>n1 1\", \
                 \"overhear n0>n1 1 n2\", \"fire n0\", \"wait\", \"persist n0\", \"crash n0\", \"crash-written n0\", \
                 \"crash-disk n0\", \"crash-behind n0\", \"kill n0\", \"cut n0\" and \"heal n0\""
            )
        })
    }
}

/// Parses a node name: `n0`, `n1`, …
pub(super) fn node(text: &str) -> Option<u8> {
    text.strip_prefix('n')?.parse().ok()
}

fn parcel(link: &str, number: &str) -> Option<Parcel> {
    let (from, to) = link.split_once('>')?;
    Some(Parcel { from: node(from)?, to: node(to)?, number: number.parse().ok()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_round_trip_through_text() {
        let parcel = Parcel { from: 0, to: 2, number: 17 };
        let kinds = Kind::ALL.map(|kind| Step::Write(kind, 1));
        let steps = [
            Step::Join(0, 2),
            Step::Leave(1),
            Step::Remove(1, 0),
            Step::Deliver(parcel),
            Step::Lose(parcel),
            Step::Repeat(parcel),
            Step::Repeat(parcel.overheard_by(1)),
            Step::Fire(3),
            Step::Wait,
            Step::Persist(1),
            Step::Crash(0),
            Step::CrashWritten(2),
            Step::CrashDisk(1),
            Step::CrashBehind(1),
            Step::Kill(2),
            Step::Cut(0),
            Step::Heal(0),
        ];
        for step in steps.into_iter().chain(kinds) {
            assert_eq!(step.to_string().parse(), Ok(step));
        }
        for wrong in ["", "deliver n0 1", "deliver n0>n1", "fire 1", "write map n0", "wait n1"] {
            assert!(wrong.parse::<Step>().is_err(), "{wrong}");
        }
    }
}

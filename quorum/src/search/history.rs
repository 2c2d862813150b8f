//! What the clients do and see, and the checks of that history. They know nothing of the rules.
//!
//! Each write adds a key of its own, its *marker*, which shows whether it has taken effect. A command at a primary is a
//! transaction that also overwrites two registers, and some read all keys first. If such a command is acknowledged, its
//! read is *confirmed*. So is an answered read that writes nothing, either of all keys or of one register.

use std::collections::{BTreeMap, BTreeSet};

use rumormill_core::storage::Heap;
use rumormill_core::typed::{Key, View, parse_integer};
use rumormill_core::{Member, Now, OperationError, Receipt, ServiceApi as _};

use super::setup::{NAMES, Seat};
use crate::stamp::LineId;

/// Only the last one is ever deleted.
pub(super) const REGISTERS: [&[u8]; 4] = [b"r0", b"r1", b"r2", b"r3"];
/// A few markers fill a small message.
const MARKER_VALUE: [u8; 200] = [b'x'; 200];

/// The number of a write or of a read. They are numbered in the order in which they run.
pub(super) type WriteId = usize;
/// Each register has the number of the latest command that has set it.
pub(super) type Registers = [Option<WriteId>; REGISTERS.len()];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The write may or may not take effect.
    Unanswered,
    /// A full disk has rolled it back.
    Failed,
    /// Its reply has left when this many writes had run.
    Acknowledged { before: WriteId },
    /// Its node has answered without voters or as the only one, so the write lasts only as long as that node's storage.
    AcknowledgedAlone,
    /// It only reads.
    Read { is_answered: bool },
}

/// What a read has seen.
#[derive(Debug)]
enum Seen {
    All(State),
    Register { register: usize, value: Option<WriteId> },
}

#[derive(Debug)]
pub(super) struct Write {
    pub(super) seat: Seat,
    /// The term in which a primary has run it as a command.
    pub(super) term: Option<LineId>,
    pub(super) receipt: Receipt,
    pub(super) outcome: Outcome,
    /// It has met the cause of [`Limit::CarriedCommand`].
    pub(super) is_carried: bool,
    /// It has met the cause of [`Limit::SplitTail`].
    pub(super) is_split: bool,
    /// What it has read, if it has.
    read: Option<Seen>,
}

impl Write {
    pub(super) fn is_acknowledged(&self) -> bool {
        matches!(self.outcome, Outcome::Acknowledged { .. })
    }
}

/// A limit in `docs/guarantees.md`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Limit {
    /// A member without a line has carried a late command from one line to another.
    CarriedCommand,
    /// A member that could not know which changes were unconfirmed has split them, and a successor has a part.
    SplitTail,
}

/// All keys of a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct State {
    markers: BTreeSet<WriteId>,
    registers: Registers,
}

pub(super) fn has_marker(view: &View<'_, Heap>, id: WriteId) -> bool {
    view.get(&Key::new(0, id.to_string().as_bytes())).is_some()
}

pub(super) fn registers(view: &View<'_, Heap>) -> Registers {
    REGISTERS.map(|name| Some(parse_integer(&view.get(&Key::new(0, name))?.string_bytes()?)? as WriteId))
}

/// The registers that a command changes, with their new values.
pub(super) fn assignments(id: WriteId) -> [(usize, Option<WriteId>); 2] {
    let last = REGISTERS.len() - 1;
    [(id % last, Some(id)), (last, (!id.is_multiple_of(4)).then_some(id))]
}

#[derive(Default)]
pub(super) struct History {
    pub(super) writes: Vec<Write>,
}

impl History {
    pub(super) fn read_state(&self, view: &View<'_, Heap>) -> State {
        State {
            markers: (0..self.writes.len()).filter(|id| has_marker(view, *id)).collect(),
            registers: registers(view),
        }
    }

    /// Runs a write, which is a command if it has a `term`.
    pub(super) fn execute(
        &mut self,
        seat: Seat,
        term: Option<LineId>,
        reads: bool,
        member: &mut Member<Heap>,
        now: Now,
    ) -> Result<WriteId, OperationError> {
        let id = self.writes.len();
        let (read, receipt) = member.transact(now, |transaction| {
            let read = reads.then(|| Seen::All(self.read_state(&transaction.view())));
            transaction.set(&Key::new(0, id.to_string().as_bytes()), &MARKER_VALUE, None);
            for (register, value) in assignments(id).into_iter().filter(|_| term.is_some()) {
                let key = Key::new(0, REGISTERS[register]);
                match value {
                    Some(value) => transaction.set(&key, value.to_string().as_bytes(), None),
                    None => _ = transaction.delete(&key),
                }
            }
            read
        });

        self.writes.push(Write {
            seat,
            term,
            receipt: receipt?,
            outcome: Outcome::Unanswered,
            is_carried: false,
            is_split: false,
            read,
        });
        Ok(id)
    }

    /// Reads one register, or else all keys. Also returns the latest command whose effect the read shows.
    pub(super) fn read(
        &mut self,
        seat: Seat,
        register: Option<usize>,
        member: &mut Member<Heap>,
        now: Now,
    ) -> Result<(WriteId, Option<WriteId>), OperationError> {
        let (seen, receipt) = member.transact(now, |transaction| match register {
            Some(register) => Seen::Register { register, value: registers(&transaction.view())[register] },
            None => Seen::All(self.read_state(&transaction.view())),
        });
        let shown = match &seen {
            Seen::All(state) => state.registers.into_iter().max().flatten(),
            Seen::Register { value, .. } => *value,
        };

        self.writes.push(Write {
            seat,
            term: None,
            receipt: receipt?,
            outcome: Outcome::Read { is_answered: false },
            is_carried: false,
            is_split: false,
            read: Some(seen),
        });
        Ok((self.writes.len() - 1, shown))
    }

    /// The commands, each with its term.
    pub(super) fn commands(&self) -> impl Iterator<Item = (WriteId, &Write, LineId)> {
        self.writes.iter().enumerate().filter_map(|(id, write)| Some((id, write, write.term?)))
    }

    /// Withdraws the promises that rest on a node's storage alone.
    pub(super) fn lose_storage(&mut self, seat: Seat) {
        for write in self.writes.iter_mut().filter(|write| write.seat == seat) {
            if write.outcome == Outcome::AcknowledgedAlone {
                write.outcome = Outcome::Unanswered;
            }
        }
    }

    /// Checks that the confirmed reads and the final state are states of one server that has run the commands in order,
    /// and has skipped only unanswered ones. Returns the limit that has excused a wrong state, if any.
    pub(super) fn check(&self, end: &State) -> Result<Option<Limit>, String> {
        let is_confirmed =
            |write: &Write| write.is_acknowledged() || write.outcome == Outcome::Read { is_answered: true };
        let mut reads = Vec::new();
        let mut register_limit = None;
        for (reader, write) in self.writes.iter().enumerate().filter(|(_, write)| is_confirmed(write)) {
            match write.read {
                Some(Seen::All(ref state)) => reads.push((reader, state)),
                Some(Seen::Register { register, value }) => {
                    register_limit = self.check_register(reader, register, value, end)?.or(register_limit);
                }
                None => {}
            }
        }

        let mut limit = None;
        let mut previous: Option<(WriteId, &State)> = None;
        for (reader, state) in reads.into_iter().chain([(self.writes.len(), end)]) {
            let name = if reader == self.writes.len() { "the final state".into() } else { format!("read {reader}") };
            let explain = |why| format!("{name} {why}");
            self.check_outcomes(reader, state).map_err(explain)?;
            if let Some((earlier, before)) = previous {
                limit = self.check_step(earlier, before, state).map_err(explain)?.or(limit);
            }
            if self.awaits_carried_command(reader, state, end) {
                limit = Some(Limit::CarriedCommand);
            }
            // A late command has no place in the order.
            if limit != Some(Limit::CarriedCommand) {
                limit = self.check_order(reader, state).map_err(explain)?.or(limit);
            }
            previous = Some((reader, state));
        }
        Ok(limit.or(register_limit))
    }

    /// A register has the value of the latest command before the read that has lasted.
    fn check_register(
        &self,
        reader: WriteId,
        register: usize,
        value: Option<WriteId>,
        end: &State,
    ) -> Result<Option<Limit>, String> {
        let lasting = self.commands().filter(|(id, ..)| *id < reader && end.markers.contains(id));
        let assigned = |id| assignments(id).into_iter().find(|(at, _)| *at == register).map(|(_, value)| value);
        let latest = lasting.filter_map(|(id, write, _)| Some((write, assigned(id)?))).last();
        match latest {
            _ if value == latest.and_then(|(_, expected)| expected) => Ok(None),
            Some((write, _)) if write.is_carried => Ok(Some(Limit::CarriedCommand)),
            Some((write, _)) if write.is_split && !write.is_acknowledged() => Ok(Some(Limit::SplitTail)),
            _ => {
                Err(format!("read {reader} has {value:?} in register {register}, which no order of commands explains"))
            }
        }
    }

    /// Whether a carried command takes effect after this read, although it ran before. The read can then have the part
    /// of the carried commands that has arrived so far.
    fn awaits_carried_command(&self, reader: WriteId, state: &State, end: &State) -> bool {
        let mut late = end.markers.range(..reader).filter(|id| !state.markers.contains(id));
        late.any(|id| self.writes[*id].is_carried)
    }

    /// A read has what was acknowledged, and nothing that has failed.
    fn check_outcomes(&self, reader: WriteId, state: &State) -> Result<(), String> {
        for (id, write) in self.writes[..reader].iter().enumerate() {
            let is_present = state.markers.contains(&id);
            let is_promised = match write.outcome {
                Outcome::Acknowledged { before } => write.term.is_some() || before <= reader,
                Outcome::AcknowledgedAlone => reader == self.writes.len(),
                Outcome::Failed if is_present => return Err(format!("has write {id}, which was rolled back")),
                Outcome::Failed | Outcome::Unanswered | Outcome::Read { .. } => false,
            };
            if is_promised && !is_present {
                return Err(format!("is missing write {id}, which {} has acknowledged", NAMES[write.seat]));
            }
        }
        Ok(())
    }

    /// A confirmed read decides the fate of all commands before it.
    fn check_step(&self, earlier: WriteId, before: &State, state: &State) -> Result<Option<Limit>, String> {
        let mut limit = None;
        for (id, write, _) in self.commands().take_while(|(id, ..)| *id < earlier) {
            match (before.markers.contains(&id), state.markers.contains(&id)) {
                (true, false) => return Err(format!("is missing command {id}, which read {earlier} has seen")),
                (false, true) if write.is_carried => limit = Some(Limit::CarriedCommand),
                (false, true) => return Err(format!("has command {id}, which is late: read {earlier} was without it")),
                (true, true) | (false, false) => {}
            }
        }
        Ok(limit)
    }

    /// A state has a prefix of each term's commands, and the registers that those commands produce in order.
    fn check_order(&self, reader: WriteId, state: &State) -> Result<Option<Limit>, String> {
        let mut first_missing = BTreeMap::new();
        let mut expected = Registers::default();
        let mut may_be_skipped = [false; REGISTERS.len()];
        for (id, write, term) in self.commands().take_while(|(id, ..)| *id < reader) {
            if write.outcome == Outcome::Failed {
                continue;
            }
            if !state.markers.contains(&id) {
                first_missing.entry((term.family, term.term)).or_insert(id);
                continue;
            }

            if let Some(missing) = first_missing.get(&(term.family, term.term)) {
                // The carrier can have missed a message, whose commands the former primary has then discarded.
                if write.is_carried && write.outcome == Outcome::Unanswered {
                    return Ok(Some(Limit::CarriedCommand));
                }
                return Err(format!("has command {id} without the earlier command {missing} of the same term"));
            }
            for (register, value) in assignments(id) {
                expected[register] = value;
                may_be_skipped[register] = write.is_split && !write.is_acknowledged();
            }
        }

        if state.registers == expected {
            return Ok(None);
        }
        if (0..REGISTERS.len()).all(|at| state.registers[at] == expected[at] || may_be_skipped[at]) {
            return Ok(Some(Limit::SplitTail));
        }
        Err(format!("has the registers {:?}, but its commands produce {expected:?}", state.registers))
    }
}

#[test]
fn a_limit_excuses_a_wrong_state_only_if_the_command_has_met_its_cause() {
    let now = Now { at: rumormill_core::Instant::ZERO, wall_us: Some(rumormill_sim::EPOCH_US) };
    let options = super::setup::Setup { has_disks: false, ..super::setup::Setup::calm(1) }.core_options(0, 1, 1);
    let new_member = || Member::<Heap>::join_with_options(options, "n1", ["n1"], now).unwrap();
    let term = |term| Some(LineId { family: 1, term });

    // Command 0 stays unanswered, and the successor's confirmed read does not show it.
    let mut history = History::default();
    let (mut former, mut successor) = (new_member(), new_member());
    history.execute(0, term(1), false, &mut former, now).unwrap();
    history.execute(1, term(2), true, &mut successor, now).unwrap();
    history.writes[1].outcome = Outcome::Acknowledged { before: 2 };
    let correct = history.read_state(&successor.keys(now));
    assert_eq!(history.check(&correct), Ok(None));

    let late = State { markers: [0, 1].into(), ..correct };
    assert!(history.check(&late).is_err());
    history.writes[0].is_carried = true;
    assert_eq!(history.check(&late), Ok(Some(Limit::CarriedCommand)));

    // Only the marker of command 0 has survived.
    history.writes.truncate(1);
    let torn = State { markers: [0].into(), registers: [None, None, None, None] };
    assert!(history.check(&torn).is_err());
    history.writes[0].is_split = true;
    assert_eq!(history.check(&torn), Ok(Some(Limit::SplitTail)));
    history.writes[0].outcome = Outcome::Acknowledged { before: 1 };
    assert!(history.check(&torn).is_err());
}

#[test]
fn a_read_may_have_a_part_of_the_carried_commands_only_while_the_rest_is_arriving() {
    let now = Now { at: rumormill_core::Instant::ZERO, wall_us: Some(rumormill_sim::EPOCH_US) };
    let options = super::setup::Setup { has_disks: false, ..super::setup::Setup::calm(1) }.core_options(0, 1, 1);
    let mut member = Member::<Heap>::join_with_options(options, "n1", ["n1"], now).unwrap();

    // Commands 0 and 1 stay unanswered, and the successor's confirmed read has only the marker of command 0.
    let mut history = History::default();
    for (seat, term) in [(0, 1), (0, 1), (1, 2)] {
        history.execute(seat, Some(LineId { family: 1, term }), false, &mut member, now).unwrap();
    }
    history.writes[2].outcome = Outcome::Acknowledged { before: 3 };
    history.writes[2].read = Some(Seen::All(State { markers: [0].into(), registers: Registers::default() }));
    let end = history.read_state(&member.keys(now));
    assert!(history.check(&end).is_err());

    history.writes[0].is_carried = true;
    history.writes[1].is_carried = true;
    assert_eq!(history.check(&end), Ok(Some(Limit::CarriedCommand)));

    let without_rest = State { markers: [0, 2].into(), registers: [Some(0), None, Some(2), Some(2)] };
    assert!(history.check(&without_rest).is_err());
}

#[test]
fn only_an_unanswered_command_that_was_carried_may_follow_a_missing_one() {
    let now = Now { at: rumormill_core::Instant::ZERO, wall_us: Some(rumormill_sim::EPOCH_US) };
    let options = super::setup::Setup { has_disks: false, ..super::setup::Setup::calm(1) }.core_options(0, 1, 1);
    let new_member = || Member::<Heap>::join_with_options(options, "n1", ["n1"], now).unwrap();
    let term = Some(LineId { family: 1, term: 1 });

    // The final state has command 1, but not command 0.
    let mut history = History::default();
    let mut successor = new_member();
    history.execute(0, term, false, &mut new_member(), now).unwrap();
    history.execute(0, term, false, &mut successor, now).unwrap();
    let end = history.read_state(&successor.keys(now));
    history.writes[0].is_carried = true;
    assert!(history.check(&end).is_err());

    history.writes[1].is_carried = true;
    assert_eq!(history.check(&end), Ok(Some(Limit::CarriedCommand)));

    history.writes[1].outcome = Outcome::Acknowledged { before: 2 };
    assert!(history.check(&end).is_err());
}

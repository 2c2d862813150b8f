//! Connections between processes, and the messages in flight on them.

use std::collections::BTreeMap;
use std::sync::Arc;

use rumormill_core::id::{hash_bytes, mix2};
use rumormill_sim::Micros;

use super::dice::Dice;
use super::setup::{SEATS, SECOND, Seat, Setup};
use crate::Message;
use crate::ballot::Ballot;

const LATE_US: Micros = 3 * SECOND;

/// What a process tells its peers about itself, whenever that changes.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Metadata {
    pub(super) revision: u64,
    pub(super) ballot: Arc<Ballot>,
    pub(super) is_ready: bool,
    pub(super) is_catching_up: bool,
    pub(super) admits_nodes: bool,
}

/// The highest sequence number of each row, by its writer and epoch.
pub(super) type Frontiers = BTreeMap<(Seat, u64), u64>;

/// What the sender of gossip knows about the primary's unconfirmed changes.
#[derive(Clone, Debug)]
pub(super) enum Tail {
    /// It leads, and they are its own changes after `confirmed`.
    Own {
        epoch: u64,
        confirmed: u64,
        latest: u64,
    },
    Relayed,
    /// It stores this much, and has received no round since its start, or since it has replaced its replica.
    Unknown(Frontiers),
}

pub(super) enum Payload {
    /// Only the checks read `tail`.
    Gossip {
        bytes: Vec<u8>,
        tail: Tail,
    },
    Quorum(Message),
    Metadata(Metadata),
    Join {
        incarnation: u64,
    },
}

pub(super) struct Packet {
    pub(super) from: Seat,
    pub(super) to: Seat,
    pub(super) connection: u64,
    pub(super) payload: Payload,
}

/// What one direction between two machines drops.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Cut {
    #[default]
    Nothing,
    /// As when a long transfer delays the data, and not the short messages.
    Gossip,
    /// As when gossip overtakes the first round on a new connection.
    Quorum,
    Everything,
}

/// A connection between two processes.
#[derive(Clone, Copy)]
struct Connection {
    id: u64,
    processes: [u64; 2],
    heard_us: Micros,
}

/// The process on a machine, as the network sees it.
#[derive(Clone, Copy)]
pub(super) struct Endpoint {
    pub(super) process: u64,
    pub(super) is_paused: bool,
}

pub(super) struct Network {
    /// By sender and receiver.
    pub(super) cuts: [[Cut; SEATS]; SEATS],
    pub(super) loss_percent: u64,
    delay_us: Micros,
    detection_us: Micros,
    /// By the lower seat and the higher one.
    connections: [[Option<Connection>; SEATS]; SEATS],
    /// By the time of arrival and a number.
    in_flight: BTreeMap<(Micros, u64), Packet>,
    numbers: u64,
    /// If it is set: a hash of all messages and their times.
    pub(super) trace: Option<u64>,
}

impl Network {
    pub(super) fn new(setup: &Setup) -> Self {
        Self {
            cuts: Default::default(),
            loss_percent: setup.loss_percent,
            delay_us: setup.delay_us,
            detection_us: setup.detection_us,
            connections: Default::default(),
            in_flight: BTreeMap::new(),
            numbers: 0,
            trace: None,
        }
    }

    pub(super) fn send(&mut self, packet: Packet, dice: &mut Dice, now_us: Micros) {
        if let Some(trace) = &mut self.trace {
            let bytes = match &packet.payload {
                Payload::Gossip { bytes, .. } => bytes.clone(),
                Payload::Quorum(message) => message.encode(),
                Payload::Metadata(metadata) => format!("{metadata:?}").into_bytes(),
                Payload::Join { incarnation } => incarnation.to_le_bytes().into(),
            };
            *trace = [now_us, packet.from as u64, packet.to as u64, hash_bytes(&bytes)].into_iter().fold(*trace, mix2);
        }

        let mut delay_us = self.delay_us / 2 + dice.below(self.delay_us / 2);
        match dice.below(100) {
            percent if percent < self.loss_percent => return,
            percent if percent < 2 * self.loss_percent => delay_us += dice.below(LATE_US),
            _ => {}
        }
        self.numbers += 1;
        self.in_flight.insert((now_us + delay_us, self.numbers), packet);
    }

    pub(super) fn next_arrival(&self) -> Option<Micros> {
        self.in_flight.first_key_value().map(|((at_us, _), _)| *at_us)
    }

    /// Takes the next packet, and returns it unless a cut drops it.
    pub(super) fn receive(&mut self) -> Option<Packet> {
        let (_, packet) = self.in_flight.pop_first()?;
        let is_dropped = match self.cuts[packet.from][packet.to] {
            Cut::Nothing => false,
            Cut::Gossip => matches!(packet.payload, Payload::Gossip { .. }),
            Cut::Quorum => matches!(packet.payload, Payload::Quorum(_)),
            Cut::Everything => true,
        };
        (!is_dropped).then_some(packet)
    }

    /// The longest time that a message can take.
    pub(super) fn latest_delay_us(&self) -> Micros {
        self.delay_us + if self.loss_percent > 0 { LATE_US } else { 0 }
    }

    /// The id of the open connection between a process on `own` and another machine.
    pub(super) fn connection(&self, own: Seat, other: Seat, process: u64) -> Option<u64> {
        let connection = self.connections[own.min(other)][own.max(other)]?;
        (connection.processes[usize::from(own > other)] == process).then_some(connection.id)
    }

    /// Opens connections, and closes those that have been silent, as the dialer and the failure detector do.
    pub(super) fn update_connections(&mut self, endpoints: &[Option<Endpoint>; SEATS], now_us: Micros) {
        for (low, high) in (0..SEATS).flat_map(|high| (0..high).map(move |low| (low, high))) {
            let is_cut = [self.cuts[low][high], self.cuts[high][low]].contains(&Cut::Everything);
            let running = |seat: Seat| endpoints[seat].filter(|end| !end.is_paused).map(|end| end.process);
            let processes = running(low).zip(running(high)).filter(|_| !is_cut).map(<[u64; 2]>::from);

            let slot = &mut self.connections[low][high];
            match (slot.as_mut(), processes) {
                (Some(open), Some(processes)) if open.processes == processes => open.heard_us = now_us,
                (_, Some(processes)) => {
                    self.numbers += 1;
                    *slot = Some(Connection { id: self.numbers, processes, heard_us: now_us });
                }
                (Some(open), None) if now_us >= open.heard_us + self.detection_us => *slot = None,
                (_, None) => {}
            }
        }
    }
}

//! A cluster of sensors on a radio that loses every fifth datagram, and processes behind a gateway.

use std::collections::BTreeSet;

use rumormill_core::causality::Sum;
use rumormill_core::id::NodeIndex;
use rumormill_core::storage::{Heap, Limits, Storage as _};
use rumormill_core::{Change, Config, Instant, Member, Now, Rejected, Transmit, Value, fixed_storage};
use rumormill_device::{Device, ReceiveError, buffer_bytes};
use rumormill_seal::Seal;
use rumormill_sim::seeds::{is_full, reseed, seeds};
use rumormill_sim::{Cluster, Delay, Links, Machine, Seat, State};

use crate::support::{Flash, next};

fixed_storage! {
    /// Counter and set for eight nodes.
    struct Sensor { nodes: 8, rows: 32, known_peers: 2, values: 256, dense_values: 0, id_bytes: 8, rumors: 4, staged_bytes: 64, ..Limits::LEAST }
}

/// Short strings and ids, so that each entry fits into a datagram.
const LIMITS: Limits = Limits { id_bytes: 8, text_bytes: 24, ..Heap::LIMITS };
const IDS: [&str; 8] = ["gate", "p1", "p2", "s1", "s2", "s3", "s4", "s5"];
const FIRST_SENSOR: usize = 3;
const SECRET: &[u8] = b"sixteen or more bytes";
/// The radio's maximum datagram size.
const RADIO_BYTES: usize = 222;
/// The prefix of a datagram, because the simulated network also carries lines.
const SEALED: u8 = 2;

enum Node {
    Sensor(Box<Device<'static, Sensor, Flash, 7, { buffer_bytes(&Sensor::LIMITS) }>>, Flash),
    /// The gateway exchanges datagrams with sensors and lines with processes.
    Gate(Box<Member<Heap>>, Box<Seal<8>>),
    Process(Box<Member<Heap>>),
}

impl Node {
    fn state(&self) -> State {
        match self {
            Self::Sensor(device, _) => State::of(device.member()),
            Self::Gate(member, _) | Self::Process(member) => State::of(member),
        }
    }

    fn update(&mut self, now: Now, change: Change<'_>) {
        match self {
            Self::Sensor(device, flash) => {
                let done = device.update(now, change);
                assert!(done.is_ok() || flash.is_off(), "{done:?} {:?}", device.member().stats());
            }
            Self::Gate(member, _) | Self::Process(member) => member.update(now, change).map(drop).unwrap(),
        }
    }

    fn has(&self, value: i64) -> bool {
        match self {
            Self::Sensor(device, _) => device.member().store().set.contains(Value::Int(value)),
            Self::Gate(member, _) | Self::Process(member) => member.store().set.contains(Value::Int(value)),
        }
    }

    /// Whether a sensor has lost power during a write.
    fn is_off(&self) -> bool {
        matches!(self, Self::Sensor(_, flash) if flash.is_off())
    }

    fn counted(&self) -> i128 {
        match self {
            Self::Sensor(device, _) => device.member().store().counter.value(),
            Self::Gate(member, _) | Self::Process(member) => member.store().counter.value(),
        }
    }
}

/// Appends a datagram in the form that the simulated network carries.
fn put(datagram: &[u8], line: &mut Vec<u8>) {
    assert!(datagram.len() <= RADIO_BYTES);
    line.push(SEALED);
    line.extend(datagram);
    line.push(b'.');
}

impl Machine for Node {
    fn handle_line(&mut self, now: Now, line: &[u8]) -> Result<(), Rejected> {
        let mut datagram = match line {
            [SEALED, datagram @ .., b'.'] => datagram.to_vec(),
            _ => Vec::new(),
        };
        match self {
            Self::Sensor(device, _) => match device.receive(now, &mut datagram) {
                Err(ReceiveError::Rejected(why)) => Err(why),
                // The sender's new incarnation is not known yet, or this is a late duplicate.
                Ok(()) | Err(_) => Ok(()),
            },
            Self::Gate(member, seal) if !datagram.is_empty() => {
                let Ok((from, message)) = seal.open(&mut datagram) else { return Ok(()) };
                let from = member.id(NodeIndex(from.into())).to_owned();
                member.handle_compact(now, &from, message)
            }
            Self::Gate(member, _) | Self::Process(member) => member.handle_line(now, line),
        }
    }

    fn handle_timeout(&mut self, now: Now) {
        match self {
            Self::Sensor(device, _) => device.handle_timeout(now),
            Self::Gate(member, _) | Self::Process(member) => member.handle_timeout(now),
        }
    }

    fn poll_transmit(&mut self, now: Now, line: &mut Vec<u8>) -> Option<Transmit> {
        let mut datagram = [0; RADIO_BYTES];
        match self {
            Self::Sensor(_, flash) if flash.is_off() => None,
            Self::Sensor(device, _) => {
                let (to, len) = device.poll(now, &mut datagram)?;
                put(&datagram[..len], line);
                Some(Transmit::Gossip(to))
            }
            Self::Gate(member, seal) if member.next_peer().is_some_and(|peer| peer.0 as usize >= FIRST_SENSOR) => {
                let address = member.next_peer()?.0 as u16;
                let mut message = Vec::new();
                let to = member.poll_compact(now, RADIO_BYTES - seal.overhead(address), &mut message).unwrap()?;
                let len = seal.seal(address, &message, &mut datagram).unwrap();
                put(&datagram[..len], line);
                Some(Transmit::Gossip(to))
            }
            Self::Gate(member, _) | Self::Process(member) => member.poll_transmit(now, line),
        }
    }

    fn poll_timeout(&self) -> Option<Instant> {
        match self {
            Self::Sensor(_, flash) if flash.is_off() => None,
            Self::Sensor(device, _) => device.poll_timeout().map(|wakeup| wakeup.at),
            Self::Gate(member, _) | Self::Process(member) => member.poll_timeout(),
        }
    }

    fn digest(&self) -> Sum {
        match self {
            Self::Sensor(device, _) => device.member().digest(),
            Self::Gate(member, _) | Self::Process(member) => member.digest(),
        }
    }

    fn is_settled(&self) -> bool {
        match self {
            Self::Sensor(device, _) => device.member().is_settled(),
            Self::Gate(member, _) | Self::Process(member) => member.is_settled(),
        }
    }

    fn max_message_bytes(&self) -> usize {
        1 << 20
    }
}

/// Starts a node. A sensor recovers from its flash.
fn make(seat: Seat<'_>, flash: &[Flash]) -> Node {
    make_with_list(seat, flash, &IDS)
}

fn make_with_list(seat: Seat<'_>, flash: &[Flash], ids: &[&str]) -> Node {
    let ids = ids.iter().copied();
    let Some(flash) = seat.at.checked_sub(FIRST_SENSOR).map(|sensor| flash[sensor].clone()) else {
        let config = seat.config(Config::default());
        let member = Box::new(Member::join_with_limits(config, LIMITS, seat.id, ids, seat.now).unwrap());
        return if seat.at == 0 {
            Node::Gate(member, Box::new(Seal::new(SECRET, 0, seat.life).unwrap()))
        } else {
            Node::Process(member)
        };
    };
    flash.cut_after(None);
    // A device keeps its node in static memory.
    let place = Box::leak(Box::new(None));
    let config = Config { seed: seat.seed, ..Config::default() };
    let device = Device::open(place, config, seat.id, ids, SECRET, flash.clone(), RADIO_BYTES, seat.now).unwrap();
    Node::Sensor(Box::new(device), flash)
}

fn separate_processes_from_sensors(cluster: &mut Cluster<Node>) {
    for process in 1..FIRST_SENSOR {
        for sensor in FIRST_SENSOR..IDS.len() {
            cluster.cuts_mut().add(process, sensor);
            cluster.cuts_mut().add(sensor, process);
        }
    }
}

/// A value that a node has broadcast, together with an addition of 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Attempt {
    at: usize,
    value: i64,
}

/// Makes changes on random nodes while sensors lose power, and checks that no value in flash is lost.
fn survive(seed: u64) {
    let delay = Delay::Uniform { least_us: 1_000, most_us: 60_000 };
    let links = Links { delay, loss: 0.2, duplicates: 0.1, ..Links::default() };
    let mut cluster = Cluster::<Node>::vacant(IDS, links, reseed(seed));
    let flash: Vec<_> = (FIRST_SENSOR..IDS.len()).map(|_| Flash::new(16)).collect();
    for at in 0..IDS.len() {
        cluster.start(at, |seat| make(seat, &flash));
    }
    separate_processes_from_sensors(&mut cluster);

    let mut random = reseed(seed);
    let mut attempts = Vec::new();
    let mut saved = BTreeSet::new();
    let mut power_cuts = 0;
    for op in 0..60 {
        let at = next(&mut random) % IDS.len();
        if !cluster.node(at).is_off() {
            let value = i64::from(op) * 10 + at as i64;
            cluster.with(at, |node, now| node.update(now, Change::Broadcast(Value::Int(value))));
            cluster.with(at, |node, now| node.update(now, Change::Add(1)));
            attempts.push(Attempt { at, value });
        }
        cluster.run_for_ms(next(&mut random) as u64 % 1_500);

        // A value that is visible on a sensor is in its flash and must survive.
        for attempt in attempts.iter().filter(|attempt| attempt.at >= FIRST_SENSOR) {
            let sensor = cluster.node(attempt.at);
            if !sensor.is_off() && sensor.has(attempt.value) {
                saved.insert(*attempt);
            }
        }

        if op % 3 == 0 {
            let flash = &flash[next(&mut random) % flash.len()];
            let bytes = 1 + next(&mut random) % 400;
            if !flash.is_off() {
                flash.cut_after(Some(bytes));
            }
        }

        for sensor in FIRST_SENSOR..IDS.len() {
            if cluster.node(sensor).is_off() {
                cluster.start(sensor, |seat| make(seat, &flash));
                power_cuts += 1;
            }
        }
    }

    // After a last restart, the sensors have only what is in their flash.
    for chip in &flash {
        chip.cut_after(None);
    }
    for sensor in FIRST_SENSOR..IDS.len() {
        cluster.start(sensor, |seat| make(seat, &flash));
    }
    cluster.links_mut().loss = 0.0;
    cluster.converge(120_000);
    // Sensors and processes cannot reach each other, so agreement spreads through the gateway.
    cluster.fall_silent(60_000);

    let gateway = cluster.node(0);
    assert!(cluster.nodes().all(|node| node.state() == gateway.state() && node.is_settled()), "seed {seed}");
    assert!(power_cuts > 3 && saved.len() > 10, "seed {seed}: {power_cuts} power cuts, {} values saved", saved.len());

    let lost: Vec<_> = saved.iter().filter(|attempt| !gateway.has(attempt.value)).collect();
    assert!(lost.is_empty(), "seed {seed}: values stored in flash were lost: {lost:?}");

    // Only a sensor can lose an addition, in a power cut before it is saved.
    let counted = gateway.counted();
    let of_processes = attempts.iter().filter(|attempt| attempt.at < FIRST_SENSOR).count();
    let possible = of_processes as i128..=attempts.len() as i128;
    assert!(possible.contains(&counted), "seed {seed}: {counted} of {}", attempts.len());
}

#[test]
fn sensors_and_processes_converge_through_a_gateway() {
    seeds(if is_full() { 60 } else { 4 }).for_each(survive);
}

#[test]
fn a_sensor_is_added_beside_members_on_the_heap() {
    let mut cluster = Cluster::<Node>::vacant(IDS, Links::default(), reseed(0));
    let flash: Vec<_> = (FIRST_SENSOR..IDS.len()).map(|_| Flash::new(16)).collect();
    separate_processes_from_sensors(&mut cluster);
    for at in 0..7 {
        cluster.start(at, |seat| make_with_list(seat, &flash, &IDS[..7]));
    }

    // Sensors, processes and the gateway get the longer list in a mixed order, and the new sensor starts last.
    for at in [3, 1, 4, 0, 5, 2, 6, 7] {
        cluster.start(at, |seat| make(seat, &flash));
        cluster.with(at, |node, now| node.update(now, Change::Add(1)));
        cluster.run_for_ms(5_000);
    }
    cluster.fall_silent(300_000);

    assert!(cluster.nodes().all(|node| node.counted() == 8 && node.is_settled()));
}

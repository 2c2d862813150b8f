//! The network emulator: delay, loss, duplication and partitions. It is a state machine that takes the time as an input
//! and returns the messages that have arrived.
//!
//! Payloads are opaque. Messages are reordered when their delays differ.

use std::cmp::{Ordering, Reverse};
use std::collections::{BinaryHeap, HashMap};

use rand_core::{Rng as _, SeedableRng as _};
use rand_xorshift::XorShiftRng;

use crate::Micros;
use crate::cuts::Cuts;

const SECOND: Micros = 1_000_000;

/// The delay distribution between nodes, excluding queueing for bandwidth. Client messages have no delay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delay {
    /// A constant delay.
    Constant(
        /// The delay.
        Micros,
    ),
    /// A uniformly distributed delay.
    Uniform {
        /// The inclusive lower bound.
        least_us: Micros,
        /// The exclusive upper bound.
        most_us: Micros,
    },
    /// An exponentially distributed delay: mostly below the mean, with a long tail.
    Exponential {
        /// The mean.
        mean_us: Micros,
    },
}

/// The delivery model.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Delivery {
    /// Messages travel independently. A message is dropped if its link is blocked on departure or arrival.
    #[default]
    Precise,
    /// Maelstrom's model: each receiver dequeues its earliest message, checks for a partition at that moment, and
    /// sleeps until the message is due. All other messages wait meanwhile, including client requests.
    Compat,
}

/// The properties shared by all links.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Links {
    /// The delay distribution.
    pub delay: Delay,
    /// The probability that a message between nodes is lost, 0 to 1.
    pub loss: f64,
    /// The probability that a message between nodes is duplicated, 0 to 1.
    pub duplicates: f64,
    /// The bandwidth of a link in each direction; `None` for unlimited.
    pub bytes_per_second: Option<f64>,
    /// The delivery model.
    pub delivery: Delivery,
}

impl Default for Links {
    /// Every message arrives once, after 100 ms.
    fn default() -> Self {
        Self {
            delay: Delay::Constant(SECOND / 10),
            loss: 0.0,
            duplicates: 0.0,
            bytes_per_second: None,
            delivery: Delivery::Precise,
        }
    }
}

/// Network-wide counters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Messages between nodes, counted when sent.
    pub sent: u64,
    /// Messages between nodes that were delivered, including duplicates.
    pub delivered: u64,
    /// Messages dropped by a partition.
    pub cut: u64,
    /// Messages lost at random.
    pub lost: u64,
    /// Duplicates created.
    pub duplicated: u64,
    /// Messages dropped because the receiver was down.
    pub to_dead: u64,
    /// Bytes of messages between nodes, counted when sent, newlines included.
    pub bytes: u64,
    /// Messages to or from a client.
    pub client: u64,
}

/// One node's traffic with other nodes. Byte counts include newlines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Messages sent by the node.
    pub sent: u64,
    /// Bytes sent by the node.
    pub sent_bytes: u64,
    /// Messages addressed to the node, whether or not they arrived.
    pub addressed: u64,
    /// Bytes addressed to the node.
    pub addressed_bytes: u64,
    /// Messages delivered to the node, including duplicates.
    pub delivered: u64,
    /// Bytes delivered to the node.
    pub delivered_bytes: u64,
}

/// A message in flight.
#[derive(Clone, Debug)]
struct Flight<P> {
    due: Micros,
    /// Keeps messages with the same `due` in the order of sending. Set by `launch`.
    order: u64,
    /// The sender; `None` for a client.
    from: Option<usize>,
    to: usize,
    /// The message's length; 0 for a client's.
    bytes: u64,
    payload: P,
}

impl<P> Flight<P> {
    fn key(&self) -> (Micros, u64) {
        (self.due, self.order)
    }
}

impl<P> PartialEq for Flight<P> {
    fn eq(&self, other: &Self) -> bool {
        self.key() == other.key()
    }
}

impl<P> Eq for Flight<P> {}

impl<P> PartialOrd for Flight<P> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<P> Ord for Flight<P> {
    fn cmp(&self, other: &Self) -> Ordering {
        self.key().cmp(&other.key())
    }
}

/// The queue of one receiver in [`Delivery::Compat`].
#[derive(Debug)]
struct Receiver<P> {
    queue: BinaryHeap<Reverse<Flight<P>>>,
    /// The dequeued message that the receiver is sleeping on.
    held: Option<Flight<P>>,
}

/// A delivered message.
#[derive(Debug)]
pub struct Arrival<P> {
    /// The sender; `None` for a client.
    pub from: Option<usize>,
    /// The receiver.
    pub to: usize,
    /// The message's contents.
    pub payload: P,
}

/// The network between nodes, and from clients to nodes. Replies to clients take no time and do not pass through it.
#[derive(Debug)]
pub struct Network<P> {
    links: Links,
    receivers: Vec<Receiver<P>>,
    /// With [`Delivery::Compat`]: for each held message, the wake-up time, its `order` and its receiver.
    wakes: BinaryHeap<Reverse<(Micros, u64, usize)>>,
    /// With [`Delivery::Precise`]: all messages in flight.
    flights: BinaryHeap<Reverse<Flight<P>>>,
    cuts: Cuts,
    rng: XorShiftRng,
    order: u64,
    counts: Counts,
    traffic: Vec<Traffic>,
    /// When each link finishes sending its queued messages.
    busy: HashMap<(usize, usize), Micros>,
    /// The delay of individual links in addition to [`Links::delay`].
    extra_delays: HashMap<(usize, usize), Micros>,
}

impl<P: Clone> Network<P> {
    /// Creates a network of `nodes` nodes. The same seed and inputs give the same outputs.
    #[must_use]
    pub fn new(nodes: usize, links: Links, seed: u64) -> Self {
        Self {
            links,
            receivers: (0..nodes).map(|_| Receiver { queue: BinaryHeap::new(), held: None }).collect(),
            wakes: BinaryHeap::new(),
            flights: BinaryHeap::new(),
            cuts: Cuts::default(),
            // Nodes may use the same seed, so decorrelate the network's generator from theirs.
            rng: XorShiftRng::seed_from_u64(seed ^ 0x006e_6574_776f_726b),
            order: 0,
            counts: Counts::default(),
            traffic: vec![Traffic::default(); nodes],
            busy: HashMap::new(),
            extra_delays: HashMap::new(),
        }
    }

    /// Returns the link properties.
    #[must_use]
    pub fn links(&self) -> &Links {
        &self.links
    }

    /// Returns the link properties for modification. Messages in flight are unaffected. [`Links::delivery`] must not
    /// change while any message is in flight.
    pub fn links_mut(&mut self) -> &mut Links {
        &mut self.links
    }

    /// Delays all further messages from `from` to `to` by `delay_us`, in addition to [`Links::delay`].
    pub fn set_extra_delay(&mut self, from: usize, to: usize, delay_us: Micros) {
        self.extra_delays.insert((from, to), delay_us);
    }

    /// Returns the network's counters.
    #[must_use]
    pub fn counts(&self) -> &Counts {
        &self.counts
    }

    /// Returns each node's traffic counters.
    #[must_use]
    pub fn traffic(&self) -> &[Traffic] {
        &self.traffic
    }

    /// Counts a message between a client and a node that does not pass through the network.
    pub fn count_client(&mut self) {
        self.counts.client += 1;
    }

    /// Counts a message whose receiver was down.
    pub fn count_to_dead(&mut self) {
        self.counts.to_dead += 1;
    }

    /// Returns the blocked links.
    #[must_use]
    pub fn cuts(&self) -> &Cuts {
        &self.cuts
    }

    /// Returns the blocked links for modification.
    pub fn cuts_mut(&mut self) -> &mut Cuts {
        &mut self.cuts
    }

    /// Sends a client request, without delay or loss.
    pub fn send_from_client(&mut self, now: Micros, to: usize, payload: P) {
        self.counts.client += 1;
        self.launch(now, Flight { due: now, order: 0, from: None, to, bytes: 0, payload });
    }

    /// Like [`Network::send`], without random loss or duplication.
    pub fn send_reliably(&mut self, now: Micros, from: usize, to: usize, bytes: usize, payload: P) {
        let usual = self.links;
        self.links = Links { loss: 0.0, duplicates: 0.0, ..usual };
        self.send(now, from, to, bytes, payload);
        self.links = usual;
    }

    /// Sends a message of `bytes` bytes between nodes.
    pub fn send(&mut self, now: Micros, from: usize, to: usize, bytes: usize, payload: P) {
        self.counts.sent += 1;
        self.counts.bytes += bytes as u64;
        self.traffic[from].sent += 1;
        self.traffic[from].sent_bytes += bytes as u64;
        self.traffic[to].addressed += 1;
        self.traffic[to].addressed_bytes += bytes as u64;
        self.carry(now, from, to, bytes, payload);
    }

    /// Carries a message that was already counted as sent to one receiver.
    pub(crate) fn carry(&mut self, now: Micros, from: usize, to: usize, bytes: usize, payload: P) {
        if self.links.delivery == Delivery::Precise && self.cuts.is_cut(from, to) {
            self.counts.cut += 1;
            return;
        }

        // Loss happens in transit, so a lost message still uses bandwidth.
        let transmitted_us = self.occupy_link(now, from, to, bytes);
        let left_us = transmitted_us + self.extra_delays.get(&(from, to)).copied().unwrap_or(0);
        if self.chance(self.links.loss) {
            self.counts.lost += 1;
            return;
        }

        let flight = Flight { due: 0, order: 0, from: Some(from), to, bytes: bytes as u64, payload };
        if self.chance(self.links.duplicates) {
            self.counts.duplicated += 1;
            let due = left_us + self.draw_delay();
            self.launch(now, Flight { due, ..flight.clone() });
        }
        let due = left_us + self.draw_delay();
        self.launch(now, Flight { due, ..flight });
    }

    /// Returns when a message has been fully transmitted. Each direction of a link sends one message at a time.
    fn occupy_link(&mut self, now: Micros, from: usize, to: usize, bytes: usize) -> Micros {
        let Some(bandwidth) = self.links.bytes_per_second else { return now };
        let busy = self.busy.entry((from, to)).or_default();
        *busy = now.max(*busy) + (bytes as f64 / bandwidth * SECOND as f64) as Micros;
        *busy
    }

    /// Returns the next message that has arrived by `now`. Call it until it returns `None`.
    pub fn poll(&mut self, now: Micros) -> Option<Arrival<P>> {
        while self.poll_timeout()? <= now {
            let flight = match self.links.delivery {
                Delivery::Compat => {
                    let Reverse((_, _, to)) = self.wakes.pop()?;
                    let flight = self.receivers[to].held.take()?;
                    self.take_next(now, to);
                    flight
                }
                Delivery::Precise => {
                    let Reverse(flight) = self.flights.pop()?;
                    if flight.from.is_some_and(|from| self.cuts.is_cut(from, flight.to)) {
                        self.counts.cut += 1;
                        continue;
                    }
                    flight
                }
            };

            if flight.from.is_some() {
                self.counts.delivered += 1;
                self.traffic[flight.to].delivered += 1;
                self.traffic[flight.to].delivered_bytes += flight.bytes;
            }
            return Some(Arrival { from: flight.from, to: flight.to, payload: flight.payload });
        }
        None
    }

    /// Returns the arrival time of the next message.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Micros> {
        match self.links.delivery {
            Delivery::Compat => self.wakes.peek().map(|Reverse((due, ..))| *due),
            Delivery::Precise => self.flights.peek().map(|Reverse(flight)| flight.due),
        }
    }

    fn launch(&mut self, now: Micros, mut flight: Flight<P>) {
        self.order += 1;
        flight.order = self.order;

        match self.links.delivery {
            Delivery::Precise => self.flights.push(Reverse(flight)),
            Delivery::Compat => {
                let to = flight.to;
                self.receivers[to].queue.push(Reverse(flight));
                if self.receivers[to].held.is_none() {
                    self.take_next(now, to);
                }
            }
        }
    }

    /// Makes an idle receiver dequeue its earliest message and sleep until it is due. Messages on links that are
    /// blocked now are dropped.
    fn take_next(&mut self, now: Micros, to: usize) {
        while let Some(Reverse(flight)) = self.receivers[to].queue.pop() {
            if flight.from.is_some_and(|from| self.cuts.is_cut(from, to)) {
                self.counts.cut += 1;
                continue;
            }

            self.wakes.push(Reverse((flight.due.max(now), flight.order, to)));
            self.receivers[to].held = Some(flight);
            return;
        }
    }

    fn chance(&mut self, rate: f64) -> bool {
        // Draw no random number at rate 0, so that disabled faults do not affect a run.
        rate > 0.0 && self.unit() < rate
    }

    fn draw_delay(&mut self) -> Micros {
        match self.links.delay {
            Delay::Constant(us) => us,
            Delay::Uniform { least_us, most_us } => {
                least_us + (most_us.saturating_sub(least_us) as f64 * self.unit()) as Micros
            }
            // 1 - u lies in (0, 1], so the logarithm is finite.
            Delay::Exponential { mean_us } => (-(1.0 - self.unit()).ln() * mean_us as f64) as Micros,
        }
    }

    /// A random number in [0, 1).
    fn unit(&mut self) -> f64 {
        (self.rng.next_u64() >> 11) as f64 / (1_u64 << 53) as f64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Micros = 1_000;

    /// The size of a message, where it does not matter.
    const BYTES: usize = 10;

    const CONSTANT: Delay = Delay::Constant(100 * MS);
    const UNIFORM: Delay = Delay::Uniform { least_us: 0, most_us: 200 * MS };
    const EXPONENTIAL: Delay = Delay::Exponential { mean_us: 100 * MS };

    fn network(delivery: Delivery, delay: Delay) -> Network<u32> {
        Network::new(3, Links { delivery, delay, ..Links::default() }, 0)
    }

    /// All messages that arrive until `until`, each with its time and its receiver.
    fn drain(network: &mut Network<u32>, until: Micros) -> Vec<(Micros, usize, u32)> {
        let mut arrived = Vec::new();
        while let Some(due) = network.poll_timeout().filter(|due| *due <= until) {
            while let Some(arrival) = network.poll(due) {
                arrived.push((due, arrival.to, arrival.payload));
            }
        }
        arrived
    }

    #[test]
    fn only_compat_queues_clients_behind_messages() {
        for (mode, expected) in [(Delivery::Compat, 100 * MS), (Delivery::Precise, 20 * MS)] {
            let mut network = network(mode, CONSTANT);

            network.send(0, 1, 0, BYTES, 7);
            network.send_from_client(20 * MS, 0, 8);

            let arrived = drain(&mut network, 1_000 * MS);
            assert!(arrived.contains(&(expected, 0, 8)), "{mode:?}: {arrived:?}");
            assert!(arrived.contains(&(100 * MS, 0, 7)), "{mode:?}: {arrived:?}");
        }
    }

    #[test]
    fn simultaneous_messages_arrive_together() {
        let mut network = network(Delivery::Compat, CONSTANT);

        for payload in 0..5 {
            network.send(0, 1, 0, BYTES, payload);
        }

        let expected: Vec<_> = (0..5).map(|payload| (100 * MS, 0, payload)).collect();
        assert_eq!(drain(&mut network, 100 * MS), expected);
    }

    #[test]
    fn compat_checks_partitions_on_dequeue() {
        let mut network = network(Delivery::Compat, CONSTANT);
        network.send(0, 1, 0, BYTES, 1);
        network.send(0, 1, 0, BYTES, 2);

        // The first message was dequeued before the partition; the second is dequeued after it.
        network.cuts_mut().add(1, 0);
        assert_eq!(drain(&mut network, 150 * MS), [(100 * MS, 0, 1)]);
        assert_eq!(network.counts().cut, 1);

        // A message that is queued behind another one and dequeued after the heal arrives.
        network.send(200 * MS, 2, 0, BYTES, 3);
        network.send(250 * MS, 1, 0, BYTES, 4);
        network.cuts_mut().clear();
        assert_eq!(drain(&mut network, 1_000 * MS), [(300 * MS, 0, 3), (350 * MS, 0, 4)]);
    }

    #[test]
    fn precise_checks_partitions_on_send_and_arrival() {
        let mut network = network(Delivery::Precise, CONSTANT);
        network.send(0, 1, 0, BYTES, 1);

        network.cuts_mut().add(1, 0);
        network.send(50 * MS, 1, 0, BYTES, 2);
        network.send(50 * MS, 0, 1, BYTES, 3);
        assert_eq!(drain(&mut network, 120 * MS), []);

        // Message 1 was due during the partition, and message 2 was sent during it.
        network.cuts_mut().clear();
        assert_eq!(drain(&mut network, 1_000 * MS), [(150 * MS, 1, 3)]);
        assert_eq!(network.counts().cut, 2);
        assert_eq!(network.counts().sent, 3);
    }

    #[test]
    fn loss_and_duplication_match_their_rates() {
        for mode in [Delivery::Compat, Delivery::Precise] {
            let mut network = network(mode, UNIFORM);
            network.links_mut().loss = 0.3;
            network.links_mut().duplicates = 0.1;

            for payload in 0..10_000 {
                network.send(0, 0, 1, BYTES, payload);
            }

            let arrived = drain(&mut network, 1_000_000 * MS).len() as f64;
            assert!((arrived - 10_000.0 * 0.7 * 1.1).abs() < 200.0, "{arrived}");
            let counts = *network.counts();
            assert_eq!(counts.sent + counts.duplicated - counts.lost, counts.delivered);
            assert_eq!(counts.bytes, 10_000 * BYTES as u64);
        }
    }

    #[test]
    fn bandwidth_serializes_each_link_direction() {
        for mode in [Delivery::Compat, Delivery::Precise] {
            let links = Links { delivery: mode, bytes_per_second: Some(1_000.0), ..Links::default() };
            let mut network = Network::new(3, links, 0);

            network.send(0, 1, 0, 200, 1);
            network.send(0, 1, 0, 300, 2);
            network.send(0, 0, 1, 100, 3);
            network.send(0, 0, 2, 50, 4);
            network.send_from_client(0, 2, 5);

            // A byte takes 1 ms and the link 100 ms. Only message 2 has to wait, for message 1.
            let mut arrived = drain(&mut network, 1_000 * MS);
            arrived.sort_unstable();
            let expected = [(300 * MS, 0, 1), (600 * MS, 0, 2), (200 * MS, 1, 3), (150 * MS, 2, 4)];
            assert!(expected.iter().all(|arrival| arrived.contains(arrival)), "{mode:?}: {arrived:?}");

            let bytes = |of: fn(&Traffic) -> u64| network.traffic().iter().map(of).collect::<Vec<_>>();
            assert_eq!(bytes(|node| node.sent_bytes), [150, 500, 0]);
            assert_eq!(bytes(|node| node.addressed_bytes), [500, 100, 50]);
            assert_eq!(bytes(|node| node.delivered_bytes), [500, 100, 50]);
            assert_eq!(
                network.traffic()[0],
                Traffic {
                    sent: 2,
                    sent_bytes: 150,
                    addressed: 2,
                    addressed_bytes: 500,
                    delivered: 2,
                    delivered_bytes: 500,
                }
            );

            // The link is free again.
            network.send(2_000 * MS, 1, 0, 100, 6);
            assert!(drain(&mut network, 3_000 * MS).contains(&(2_200 * MS, 0, 6)));
        }
    }

    #[test]
    fn delays_match_their_distribution() {
        for (dist, max) in [(UNIFORM, 200 * MS), (EXPONENTIAL, 2_000 * MS)] {
            let mut network = network(Delivery::Precise, dist);

            for payload in 0..20_000 {
                network.send(0, 0, 1, BYTES, payload);
            }

            let arrived = drain(&mut network, max);
            let mean = arrived.iter().map(|(at, ..)| *at as f64).sum::<f64>() / arrived.len() as f64;
            assert_eq!(arrived.len(), 20_000);
            assert!((mean - 100_000.0).abs() < 3_000.0, "{dist:?}: {mean}");

            // The share of the delays below half of the mean. For the exponential distribution it is 1 - e^-0.5.
            let below_half = arrived.iter().filter(|(at, ..)| *at < 50 * MS).count() as f64 / 20_000.0;
            let expected = if dist == UNIFORM { 0.25 } else { 0.393 };
            assert!((below_half - expected).abs() < 0.02, "{dist:?}: {below_half}");
        }
    }
}

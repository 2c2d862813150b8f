//! The reusable part of the example `stream`, on fixed storage with loss, reordering, restarts and a dead member.

#[path = "../../../examples/stream/window.rs"]
mod window;

use std::collections::HashSet;

use rumormill_core::storage::Storage as _;
use rumormill_core::{Change, Config, Member, Node, Now, Value};
use rumormill_sim::{Cluster, Delay, Disk, Links};

use super::Durable;
use crate::support::{Rng, for_seeds, reseed};
use window::{Receiver, Sender};

const SENDERS: usize = 3;
const WINDOW: usize = 4;
const KEYS: usize = SENDERS * WINDOW;

/// The first three members send, the first four receive, and the last never starts.
const IDS: [&str; 5] = ["a", "b", "c", "gateway", "unplugged"];
const GATEWAY: usize = 3;
const BOARDS: usize = 4;
const STAY_ON: &[&str] = &["gateway"];

const TICK_MS: u64 = 250;
const MINUTE_MS: u64 = 60_000;

/// Loses every fifth message. The delays exceed a tick, so that messages overtake each other.
fn bad_links() -> Links {
    Links {
        delay: Delay::Uniform { least_us: 1_000, most_us: 400_000 },
        loss: 0.2,
        duplicates: 0.05,
        ..Links::default()
    }
}

/// A receiver, and what it has returned since it was created.
struct Inbox {
    receiver: Receiver<SENDERS, WINDOW>,
    payloads: HashSet<u32>,
    missed: usize,
}

impl Inbox {
    fn new() -> Self {
        Self { receiver: Receiver::new(), payloads: HashSet::new(), missed: 0 }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Memory {
    Disk,
    RamOnly,
}

struct Fleet {
    cluster: Cluster<Node<Durable>>,
    memory: [Memory; BOARDS],
    /// `None` while a board waits for `may_overwrite`.
    senders: [Option<Sender<WINDOW>>; SENDERS],
    inboxes: [Inbox; BOARDS],
    /// The sender of each accepted message. A message's payload is its position here.
    sent: Vec<usize>,
}

impl Fleet {
    /// Starts all boards, without wall clocks, and runs until the senders are ready.
    fn start(memory: [Memory; BOARDS], links: Links, seed: u64) -> Self {
        let mut fleet = Self {
            cluster: Cluster::vacant(IDS, links, reseed(seed)),
            memory,
            senders: Default::default(),
            inboxes: std::array::from_fn(|_| Inbox::new()),
            sent: Vec::new(),
        };
        for (at, memory) in memory.into_iter().enumerate() {
            fleet.cluster.set_clock(at, None);
            if memory == Memory::Disk {
                fleet.cluster.set_disk(at, Disk::new(5_000, seed));
            }
            fleet.restart(at);
        }
        fleet.run_until(|fleet| fleet.senders.iter().all(Option::is_some));
        fleet
    }

    fn with_member<R>(&mut self, at: usize, call: impl FnOnce(&mut Member<Durable>, Now) -> R) -> R {
        self.cluster.with(at, |node, now| call(node.member_mut().unwrap(), now))
    }

    /// Cuts a board's power and starts it again. The program has saved its receiver.
    fn restart(&mut self, at: usize) {
        let config = Config { durable: self.memory[at] == Memory::Disk, max_message_bytes: 1_024, ..Config::default() };
        self.cluster.crash(at);
        self.cluster.start(at, |seat| seat.node(config, Durable::LIMITS));

        let receiver = &mut self.inboxes[at].receiver;
        *receiver = Receiver::from_bytes(receiver.as_bytes()).unwrap();

        if let Some(sender) = self.senders.get_mut(at) {
            *sender = None;
        }
        self.end_input(at);
    }

    /// Cuts the power of these boards at the same time, and runs until the senders are ready.
    fn restart_together(&mut self, boards: &[usize]) {
        for at in boards {
            self.cluster.crash(*at);
        }
        // The messages in flight would bring data back.
        self.cluster.run_for_ms(1_000);

        for at in boards {
            self.restart(*at);
        }
        self.run_until(|fleet| fleet.senders.iter().all(Option::is_some));
    }

    /// What a board's program does after each input.
    fn end_input(&mut self, at: usize) {
        let is_waiting = self.senders.get(at).is_some_and(Option::is_none);
        if is_waiting {
            self.senders[at] = self.with_member(at, |member, now| {
                let may_overwrite = member.may_overwrite(now, STAY_ON);
                may_overwrite.then(|| Sender::resume(at, member))
            });
        }

        let inbox = &mut self.inboxes[at];
        let map = &self.cluster.node(at).member().unwrap().store().map;
        while let Some(message) = inbox.receiver.poll(map) {
            assert_eq!(message.sender, self.sent[message.payload as usize]);
            let is_new = inbox.payloads.insert(message.payload);
            assert!(is_new, "board {at} has received {message:?} twice");
            inbox.missed += message.missed as usize;
        }
    }

    /// Sends a message, unless the board is still waiting after its start.
    fn send(&mut self, at: usize) {
        let Some(sender) = &mut self.senders[at] else { return };
        let payload = self.sent.len() as u32;
        let update = |node: &mut Node<Durable>, now| {
            sender.send(payload, |change| node.member_mut().unwrap().update(now, change))
        };
        self.cluster.with(at, update).unwrap();

        self.sent.push(at);
        self.end_input(at);
    }

    fn run_for_ms(&mut self, ms: u64) {
        let end_us = self.cluster.now_us() + ms * 1_000;
        while let Some(at) = self.cluster.step(end_us) {
            if at < BOARDS {
                self.end_input(at);
            }
        }
        self.cluster.run_until(end_us);
    }

    fn run_until(&mut self, mut is_over: impl FnMut(&mut Self) -> bool) {
        let timeout_us = self.cluster.now_us() + 10 * MINUTE_MS * 1_000;
        while !is_over(self) {
            assert!(self.cluster.now_us() < timeout_us, "the wait should end: {}", self.cluster.summary());
            self.run_for_ms(10);
        }
    }

    fn wait_for_power_down(&mut self, at: usize) {
        self.run_until(|fleet| fleet.with_member(at, |member, now| member.may_power_down(now, STAY_ON)));
    }

    /// Heals the network, and runs until all boards have the same state.
    fn converge(&mut self) {
        self.cluster.heal();
        self.run_until(|fleet| fleet.cluster.is_converged() && fleet.senders.iter().all(Option::is_some));
        self.run_for_ms(MINUTE_MS);
    }

    /// Lets one board send at a steady pace.
    fn send_series(&mut self, at: usize, count: usize) {
        for _ in 0..count {
            self.send(at);
            self.run_for_ms(5_000);
        }
    }
}

/// Sends `messages` while boards restart and go out of range. Checks that each receiver accounts for every message.
fn stream_through_faults(messages: usize, seed: u64) {
    let memory = [Memory::Disk, Memory::RamOnly, Memory::RamOnly, Memory::Disk];
    let mut fleet = Fleet::start(memory, bad_links(), seed);
    let mut rng = Rng::new(seed);
    let mut restarts = [0; BOARDS];

    while fleet.sent.len() < messages || restarts.contains(&0) {
        let at = rng.below(BOARDS as u64) as usize;
        match rng.below(400) {
            0..2 => fleet.cluster.partition(&[at]),
            2..22 => fleet.cluster.heal(),
            22..26 => {
                // The gateway loses power at any time. A sender first waits, so that all of its messages count as sent.
                if at != GATEWAY {
                    fleet.cluster.heal();
                    fleet.wait_for_power_down(at);
                }
                fleet.restart(at);
                restarts[at] += 1;

                // A program without a disk has also lost its position.
                if at == SENDERS - 1 {
                    fleet.inboxes[at] = Inbox::new();
                }
            }
            _ if at == GATEWAY => {}
            _ => fleet.send(at),
        }
        fleet.run_for_ms(TICK_MS);
    }
    fleet.converge();

    for (at, Inbox { payloads, missed, .. }) in fleet.inboxes.iter().enumerate() {
        println!("board {at}: {} starts, {} received, {missed} missed", 1 + restarts[at], payloads.len());
        assert_eq!(payloads.len() + missed, fleet.sent.len(), "board {at}");
    }
    assert!(fleet.inboxes[GATEWAY].payloads.len() > messages / 2, "most messages should arrive");
    assert_eq!(fleet.with_member(GATEWAY, |member, _| member.store().map.len()), KEYS);
}

#[test]
fn each_message_is_received_once_or_counted_as_missed() {
    for_seeds(1, |seed| stream_through_faults(50 * KEYS, seed));
}

#[test]
#[ignore = "slow; the gate runs it"]
fn a_stream_carries_a_thousand_times_as_many_messages_as_it_has_keys() {
    stream_through_faults(1_000 * KEYS, 0);
}

#[test]
fn a_receiver_misses_only_what_exceeds_the_window_while_it_is_away() {
    for sent in [WINDOW, WINDOW + 1, 3 * WINDOW + 2] {
        let mut fleet = Fleet::start([Memory::RamOnly; BOARDS], Links::default(), 0);

        fleet.cluster.partition(&[GATEWAY]);
        fleet.send_series(0, sent);
        fleet.converge();

        let inbox = &fleet.inboxes[GATEWAY];
        assert_eq!(inbox.missed, sent - WINDOW);
        assert_eq!(inbox.payloads, (sent - WINDOW..sent).map(|payload| payload as u32).collect());
    }
}

#[test]
fn a_receiver_that_has_lost_its_position_gets_the_window_again_and_counts_the_rest_as_missed() {
    const SENT: usize = 2 * WINDOW + 1;
    for memory in [Memory::Disk, Memory::RamOnly] {
        let mut fleet = Fleet::start([memory; BOARDS], Links::default(), 0);
        fleet.send_series(0, SENT);

        fleet.inboxes[1] = Inbox::new();
        fleet.restart(1);
        fleet.converge();

        assert_eq!(fleet.inboxes[1].payloads.len(), WINDOW, "{memory:?}");
        assert_eq!(fleet.inboxes[1].missed, SENT - WINDOW, "{memory:?}");
    }
}

#[test]
fn a_sender_that_is_reset_out_of_range_loses_its_unsent_messages_only_without_a_disk() {
    for (memory, expected) in [(Memory::Disk, vec![0, 1, 2]), (Memory::RamOnly, vec![0, 2])] {
        let mut fleet = Fleet::start([memory; BOARDS], Links::default(), 0);
        fleet.send_series(0, 1);

        fleet.cluster.partition(&[0]);
        fleet.send_series(0, 1);
        fleet.inboxes[0] = Inbox::new();
        fleet.restart(0);
        fleet.converge();
        fleet.send_series(0, 1);

        assert_eq!(fleet.inboxes[GATEWAY].payloads, expected.into_iter().collect(), "{memory:?}");
        assert_eq!(fleet.inboxes[GATEWAY].missed, 0, "{memory:?}");
    }
}

#[test]
fn a_diskless_sender_with_a_wall_clock_delivers_a_message_whose_number_it_has_used_before() {
    const NEIGHBOUR: usize = 1;
    let mut fleet = Fleet::start([Memory::RamOnly; BOARDS], Links::default(), 0);
    fleet.cluster.set_clock(0, Some(0));

    // Only the neighbour receives the first message, so the sender does not find it on the gateway.
    fleet.cluster.partition(&[0, NEIGHBOUR]);
    fleet.send_series(0, 1);
    fleet.run_until(|fleet| fleet.inboxes[NEIGHBOUR].payloads.contains(&0));
    fleet.cluster.heal();
    fleet.cluster.partition(&[NEIGHBOUR]);
    fleet.restart(0);
    fleet.run_until(|fleet| fleet.senders[0].is_some());
    fleet.send_series(0, 1);
    fleet.converge();

    assert_eq!(fleet.inboxes[NEIGHBOUR].payloads, HashSet::from([0, 1]));
    assert_eq!(fleet.inboxes[NEIGHBOUR].missed, 0);
    assert_eq!(fleet.inboxes[GATEWAY].payloads, HashSet::from([1]));
}

#[test]
fn a_clock_that_is_a_day_ahead_in_one_start_costs_no_message() {
    const DAY_US: i64 = 86_400_000_000;
    const ROUNDS: usize = 4;
    let mut fleet = Fleet::start([Memory::RamOnly; BOARDS], Links::default(), 0);
    let mut receiver = Receiver::<SENDERS, WINDOW>::new();
    let mut received = Vec::new();
    for at in 0..BOARDS {
        fleet.cluster.set_clock(at, Some(0));
    }

    // The sender restarts before each message, and this receiver reads only once per window.
    for start in 0..ROUNDS * WINDOW {
        fleet.cluster.set_clock(0, Some(if start == 1 { DAY_US } else { 0 }));
        fleet.restart_together(&[0]);
        fleet.send_series(0, 1);

        if start % WINDOW == WINDOW - 1 {
            let map = &fleet.cluster.node(GATEWAY).member().unwrap().store().map;
            received.extend(std::iter::from_fn(|| receiver.poll(map)).map(|message| message.payload));
        }
    }

    assert_eq!(received, Vec::from_iter(0..(ROUNDS * WINDOW) as u32));
}

#[test]
fn a_saved_receiver_returns_or_counts_each_message_after_all_boards_have_lost_their_data() {
    const AWAY: usize = 1;
    let mut fleet = Fleet::start([Memory::RamOnly; BOARDS], Links::default(), 0);

    // Each series is shorter than the first, so its timestamps stay below those that the receivers have saved.
    let mut missed = 0;
    for sent in [5 * WINDOW, WINDOW, 3 * WINDOW + 1, 1] {
        fleet.cluster.partition(&[AWAY]);
        fleet.send_series(0, sent);
        fleet.converge();
        missed += sent.saturating_sub(WINDOW);

        assert_eq!(fleet.inboxes[GATEWAY].payloads.len(), fleet.sent.len());
        assert_eq!(fleet.inboxes[GATEWAY].missed, 0);
        assert_eq!(fleet.inboxes[AWAY].payloads.len(), fleet.sent.len() - missed);
        assert_eq!(fleet.inboxes[AWAY].missed, missed);

        fleet.restart_together(&[0, 1, 2, GATEWAY]);
    }
}

#[test]
fn old_data_that_returns_after_a_power_cut_doubles_no_message() {
    const KEEPER: usize = 1;
    for sent_meanwhile in 1..=2 * WINDOW {
        let mut fleet = Fleet::start([Memory::RamOnly; BOARDS], Links::default(), 0);
        fleet.send_series(0, 3 * WINDOW);
        fleet.cluster.partition(&[KEEPER]);
        fleet.restart_together(&[0, 2, GATEWAY]);
        fleet.send_series(0, sent_meanwhile);

        // The old messages have higher timestamps, so they displace the new ones. `end_input` rejects a repetition.
        fleet.converge();
        fleet.send_series(0, 1);
        fleet.restart_together(&[0]);
        fleet.send_series(0, WINDOW);

        assert_eq!(fleet.inboxes[GATEWAY].payloads.len(), fleet.sent.len(), "{sent_meanwhile} sent meanwhile");
        assert_eq!(fleet.inboxes[GATEWAY].missed, 0, "{sent_meanwhile} sent meanwhile");
    }
}

#[test]
fn a_receiver_that_was_saved_with_another_window_is_refused() {
    let saved = Receiver::<SENDERS, WINDOW>::new();

    assert_eq!(saved.as_bytes().len(), Receiver::<SENDERS, WINDOW>::BYTES);
    assert!(Receiver::<SENDERS, { 2 * WINDOW }>::from_bytes(saved.as_bytes()).is_none());
}

#[test]
fn the_numbers_wrap_around() {
    let now = Now::monotonic_ms(0);
    let config = Config { incarnation: 1, max_message_bytes: 1_024, ..Config::default() };
    let mut member = Member::<Durable>::join(config, "a", ["a"], now).unwrap();
    let mut receiver = Receiver::<SENDERS, WINDOW>::new();

    // The last window before the numbers wrap around, with the payload 0.
    for slot in 0..WINDOW as i64 {
        let number = slot - WINDOW as i64;
        member.update(now, Change::Write { key: Value::Int(slot), value: Value::Int(number << 32) }).unwrap();
        receiver.poll(&member.store().map).unwrap();
    }

    // The first message is overwritten before the receiver polls.
    let mut sender = Sender::<WINDOW>::resume(0, &member);
    for payload in 0..=WINDOW as u32 {
        sender.send(payload, |change| member.update(now, change)).unwrap();
    }

    let messages: Vec<_> = std::iter::from_fn(|| receiver.poll(&member.store().map)).collect();
    assert!(messages.iter().map(|message| message.payload).eq(1..=WINDOW as u32));
    assert_eq!(messages.iter().map(|message| message.missed).sum::<u32>(), 1);
}

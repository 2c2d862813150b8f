//! Boards on a simulated radio, with the event loop of `docs/guides/boards.md`.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;

use embedded_storage::nor_flash::NorFlash;
use rumormill_core::data_type::Application;
use rumormill_core::{Change, Config, Instant, NodeIndex, Now, Rejected, Sum, Transmit, UpdateError, Value};
use rumormill_device::{Device, Overheard, StartError};
use rumormill_sim::seeds::reseed;
use rumormill_sim::{Cluster, Delay, Links, Machine};

pub(crate) type Node<S, F, const BUFFER: usize> = Device<'static, S, F, 23, BUFFER>;
pub(crate) type Wait<S, F, const BUFFER: usize> = fn(&mut Node<S, F, BUFFER>, Now, &[&str]) -> bool;
/// The receiver of each frame with a full header, and that header's sender, session and sequence number.
type Nonces = Rc<RefCell<BTreeSet<(u32, Vec<u8>)>>>;

const STAY_ON: &[&str] = &["s00"];
const SECRET: &[u8] = b"sixteen or more bytes";
pub(crate) const MINUTE_MS: u64 = 60_000;
const FRAME_BYTES: usize = 222;
/// The flag in the first byte of a frame that has its session and sequence number in full.
const FULL_HEADER: u8 = 0x20;

/// A device with its event loop.
pub(crate) struct Board<S: Application + 'static, F: NorFlash, const BUFFER: usize> {
    pub(crate) device: Node<S, F, BUFFER>,
    /// The call that the program repeats until it returns true.
    pub(crate) wait: Option<Wait<S, F, BUFFER>>,
    pub(crate) overheard: Option<Box<Overheard<24>>>,
    skips_sleepers: bool,
    pub(crate) polls_events: bool,
    pub(crate) sent: usize,
    pub(crate) received: usize,
    nonces: Nonces,
}

impl<S: Application + 'static, F: NorFlash, const BUFFER: usize> Board<S, F, BUFFER> {
    /// What the program does after each input.
    pub(crate) fn end_input(&mut self, now: Now) {
        if self.polls_events {
            while self.device.poll_event().is_some() {}
        }

        let Some(call) = self.wait else { return };
        let is_over = call(&mut self.device, now, STAY_ON);
        if is_over {
            self.wait = None;
        }
    }

    /// The guide's driver for a radio with a duty cycle.
    fn poll_for_listener(&mut self, now: Now, frame: &mut [u8]) -> Option<(NodeIndex, usize)> {
        let device = &mut self.device;
        loop {
            let (to, len) = device.poll(now, frame)?;
            let heard_ms = device.member().standing(to, now.at).heard_ms;
            if heard_ms.is_some_and(|ms| ms < 2_000) || STAY_ON.contains(&device.member().id(to)) {
                return Some((to, len));
            }
        }
    }
}

impl<S: Application + 'static, F: NorFlash, const BUFFER: usize> Machine for Board<S, F, BUFFER> {
    fn handle_line(&mut self, now: Now, line: &[u8]) -> Result<(), Rejected> {
        self.received += 1;
        // After a start, a board cannot open short headers.
        let _ = self.device.receive(now, &mut line[..line.len() - 1].to_vec());
        self.end_input(now);
        Ok(())
    }

    fn overhear_line(&mut self, now: Now, to: usize, line: &[u8]) {
        if let Some(overheard) = &mut self.overheard {
            let _ = self.device.overhear(now, overheard, NodeIndex(to as u32), &mut line[..line.len() - 1].to_vec());
            self.end_input(now);
        }
    }

    fn handle_timeout(&mut self, now: Now) {
        self.device.handle_timeout(now);
        self.end_input(now);
    }

    fn poll_transmit(&mut self, now: Now, line: &mut Vec<u8>) -> Option<Transmit> {
        let mut frame = [0; FRAME_BYTES];
        let (to, len) = if self.skips_sleepers {
            self.poll_for_listener(now, &mut frame)
        } else {
            self.device.poll(now, &mut frame)
        }?;

        // The first frame of a session to each peer has a full header: a flag, and then three varints.
        if frame[0] & FULL_HEADER != 0 {
            let nonce = frame[1..].split_inclusive(|byte| *byte < 0x80).take(3).flatten().copied().collect();
            let is_unused = self.nonces.borrow_mut().insert((to.0, nonce));
            assert!(is_unused, "a sequence number is used twice, so the peer would drop the frame as a replay");
        }

        self.sent += 1;
        // The simulator would remove a final newline.
        line.extend(frame[..len].iter().chain(b"."));
        Some(Transmit::Gossip(to))
    }

    fn poll_timeout(&self) -> Option<Instant> {
        self.device.poll_timeout().map(|wakeup| wakeup.at)
    }

    fn digest(&self) -> Sum {
        self.device.member().digest()
    }

    fn is_settled(&self) -> bool {
        self.device.member().is_settled()
    }

    fn max_message_bytes(&self) -> usize {
        FRAME_BYTES + 2
    }
}

/// A gateway and its sensors, without wall clocks.
pub(crate) struct Field<S: Application + 'static, F: NorFlash, const BUFFER: usize> {
    pub(crate) radio: Cluster<Board<S, F, BUFFER>>,
    pub(crate) flash: Vec<F>,
    pub(crate) config: Config,
    /// The length of the member list with which boards start.
    pub(crate) listed: usize,
    /// Whether boards start with a driver that drops the frames for sleeping peers.
    pub(crate) skips_sleepers: bool,
    /// Whether boards start with a program that polls and discards its events after each input.
    pub(crate) polls_events: bool,
    nonces: Nonces,
}

impl<S: Application + 'static, F: NorFlash + Clone, const BUFFER: usize> Field<S, F, BUFFER> {
    /// Starts no board yet.
    pub(crate) fn new(flash: impl Iterator<Item = F>, config: Config, links: Links, seed: u64) -> Self {
        let flash: Vec<_> = flash.collect();
        let mut radio = Cluster::vacant((0..flash.len()).map(|at| format!("s{at:02}")), links, reseed(seed));
        for at in 0..flash.len() {
            radio.set_clock(at, None);
        }

        Self {
            radio,
            listed: flash.len(),
            flash,
            config,
            skips_sleepers: false,
            polls_events: false,
            nonces: Nonces::default(),
        }
    }

    /// Switches all boards off, and gives them firmware with other capacities. They keep their flash.
    pub(crate) fn reprogram<T: Application, const OTHER: usize>(self) -> Field<T, F, OTHER> {
        Field { nonces: self.nonces, ..Field::new(self.flash.into_iter(), Config::default(), links(0.0), 0) }
    }

    /// Starts the listed boards, which stay on.
    pub(crate) fn start_all(&mut self) {
        for at in 0..self.listed {
            self.start(at);
        }
    }

    /// Starts the listed boards, which then wait until they may overwrite.
    pub(crate) fn wake_all(&mut self) {
        for at in 0..self.listed {
            self.wake(at).unwrap();
        }
    }

    /// Starts a board that stays on.
    pub(crate) fn start(&mut self, at: usize) {
        self.boot(at, None).unwrap();
    }

    /// Starts a board that relies on no other, and so accepts writes immediately.
    pub(crate) fn start_independent(&mut self, at: usize) {
        self.boot(at, Some(|device, now, _| device.may_overwrite(now, &[]))).unwrap();
    }

    /// Starts a board, which then waits until it may overwrite.
    pub(crate) fn wake(&mut self, at: usize) -> Result<(), StartError> {
        self.boot(at, Some(Device::may_overwrite))
    }

    fn boot(&mut self, at: usize, wait: Option<Wait<S, F, BUFFER>>) -> Result<(), StartError> {
        self.radio.try_start(at, |seat| {
            let ids = seat.ids().take(self.listed);
            let config = Config { seed: seat.seed, ..self.config };
            let flash = self.flash[at].clone();
            // A device keeps its node in static memory.
            let place = Box::leak(Box::new(None));
            let device = Device::open(place, config, seat.id, ids, SECRET, flash, FRAME_BYTES, seat.now)?;

            let mut board = Board {
                device,
                wait,
                overheard: None,
                skips_sleepers: self.skips_sleepers,
                polls_events: self.polls_events,
                sent: 0,
                received: 0,
                nonces: self.nonces.clone(),
            };
            board.end_input(seat.now);
            Ok(board)
        })
    }

    /// Returns what a board would start with from this flash.
    pub(crate) fn saved(&self, at: usize, flash: F) -> Node<S, F, BUFFER> {
        let ids = self.radio.ids();
        open(&ids[at], ids.iter().take(self.listed).map(String::as_str), flash).unwrap()
    }

    pub(crate) fn device(&self, at: usize) -> &Node<S, F, BUFFER> {
        &self.radio.node(at).device
    }

    /// Runs until a board's wait is over.
    pub(crate) fn wait(&mut self, at: usize, within_ms: u64) {
        let end_us = self.radio.now_us() + within_ms * 1_000;
        while self.radio.node(at).wait.is_some() {
            self.radio.step(end_us).expect("the wait should end");
        }
    }

    /// Lets a board make its changes, and wait until it may power down.
    pub(crate) fn work(&mut self, at: usize, changes: &[Change<'_>]) {
        let made = self.try_work(at, changes);
        assert!(made.is_ok() || self.device(at).has_failed(), "{made:?}");
    }

    /// Like [`Field::work`], but a working board may reject the changes.
    pub(crate) fn try_work(&mut self, at: usize, changes: &[Change<'_>]) -> Result<(), UpdateError> {
        self.radio.with(at, |board, now| {
            let made = board.device.update_all(now, changes);
            board.wait = Some(Node::may_power_down);
            board.end_input(now);
            made
        })
    }
}

/// Starts a board without a radio.
pub(crate) fn open<'a, S: Application + 'static, F: NorFlash, const BUFFER: usize>(
    me: &str,
    ids: impl IntoIterator<Item = &'a str>,
    flash: F,
) -> Result<Node<S, F, BUFFER>, StartError> {
    Device::open(
        Box::leak(Box::new(None)),
        Config::default(),
        me,
        ids,
        SECRET,
        flash,
        FRAME_BYTES,
        Now::monotonic_ms(0),
    )
}

/// Links for a channel on which all delay is airtime.
pub(crate) fn links(loss: f64) -> Links {
    Links { delay: Delay::Uniform { least_us: 0, most_us: 0 }, loss, ..Links::default() }
}

/// About 1,700 bit/s, like LoRa with spreading factor 9.
pub(crate) fn slow_airtime_us(bytes: usize) -> u64 {
    100_000 + 4_600 * bytes as u64
}

pub(crate) fn write(key: usize, value: usize) -> Change<'static> {
    Change::Write { key: int(key), value: int(value) }
}

pub(crate) fn int(number: usize) -> Value<'static> {
    Value::Int(number as i64)
}

pub(crate) fn read<S: Application + 'static, F: NorFlash, const BUFFER: usize>(
    device: &Node<S, F, BUFFER>,
    key: usize,
) -> Option<Value<'_>> {
    device.member().store().map.get(int(key)).map(|(value, _)| value)
}

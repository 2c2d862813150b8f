//! Boards that wake, wait for their gateway, and sleep again, as `docs/guides/devices.md` describes.

mod faults;
mod wakings;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;

use embedded_storage::nor_flash::NorFlash;
use rumormill_core::storage::{Limits, Storage as _};
use rumormill_core::{Config, Instant, Now, Rejected, Sum, Transmit, Value, fixed_storage};
use rumormill_device::{Device, StartError, buffer_bytes};
use rumormill_sim::{Cluster, Links, Machine};

fixed_storage! {
    struct Sensor { nodes: 24, rows: 24, known_peers: 4, keys: 24, id_bytes: 4, rumors: 8, staged_bytes: 64, ..Limits::LEAST }
}

type Node<F> = Device<'static, Sensor, F, 23, { buffer_bytes(&Sensor::LIMITS) }>;
type Wait<F> = fn(&mut Node<F>, Now, &[&str]) -> bool;
/// The receiver of each frame with a full header, and that header's sender, session and sequence number.
type Nonces = Rc<RefCell<BTreeSet<(u32, Vec<u8>)>>>;

const GATEWAY: &[&str] = &["s00"];
const FRAME_BYTES: usize = 222;

/// A device with its event loop.
struct Board<F> {
    device: Node<F>,
    /// The call that the program repeats until it returns true.
    wait: Option<Wait<F>>,
    sent: usize,
    received: usize,
    nonces: Nonces,
}

impl<F: NorFlash> Board<F> {
    fn repeat_call(&mut self, now: Now) {
        self.wait.take_if(|is_over| is_over(&mut self.device, now, GATEWAY));
    }
}

impl<F: NorFlash> Machine for Board<F> {
    fn handle_line(&mut self, now: Now, line: &[u8]) -> Result<(), Rejected> {
        self.received += 1;
        // After a start, a board cannot open short headers.
        let _ = self.device.receive(now, &mut line[..line.len() - 1].to_vec());
        self.repeat_call(now);
        Ok(())
    }

    fn handle_timeout(&mut self, now: Now) {
        self.device.handle_timeout(now);
        self.repeat_call(now);
    }

    fn poll_transmit(&mut self, now: Now, line: &mut Vec<u8>) -> Option<Transmit> {
        let mut frame = [0; FRAME_BYTES];
        let (to, len) = self.device.poll(now, &mut frame)?;
        // The first frame of a session to each peer has a full header: a flag, and then three varints.
        if frame[0] & 0x20 != 0 {
            let nonce = frame[1..].split_inclusive(|byte| *byte < 0x80).take(3).flatten().copied().collect();
            assert!(self.nonces.borrow_mut().insert((to.0, nonce)), "a nonce is used twice");
        }
        self.sent += 1;
        if std::env::var_os("T").is_some() {
            let m = self.device.member();
            println!(
                "TRACE {} {}->{} len {len} applied {} known {} view {:x} sum {:x} ov {}",
                now.at.as_micros() / 1000,
                m.me().0,
                to.0,
                m.stats().entries_applied,
                m.stats().entries_known,
                m.gossip().view_name() as u16,
                m.digest().vector as u16,
                m.stats().other_views
            );
        }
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
struct Field<F: NorFlash> {
    radio: Cluster<Board<F>>,
    flash: Vec<F>,
    config: Config,
    nonces: Nonces,
}

impl<F: NorFlash + Clone> Field<F> {
    /// Starts only the gateway.
    fn new(sensors: usize, flash: fn() -> F, config: Config, links: Links, seed: u64) -> Self {
        let mut radio = Cluster::vacant((0..=sensors).map(|at| format!("s{at:02}")), links, seed);
        (0..=sensors).for_each(|at| radio.set_clock(at, None));
        let mut field =
            Self { radio, flash: (0..=sensors).map(|_| flash()).collect(), config, nonces: Nonces::default() };
        field.start(0).unwrap();
        field
    }

    /// Starts a board, which then waits until it may overwrite.
    fn start(&mut self, at: usize) -> Result<(), StartError> {
        let ids = self.radio.ids().to_vec();
        self.radio.try_start(at, |seat| {
            let device = open(&ids, at, Config { seed: seat.seed, ..self.config }, self.flash[at].clone(), seat.now)?;
            let mut board =
                Board { device, wait: Some(Node::may_overwrite), sent: 0, received: 0, nonces: self.nonces.clone() };
            board.repeat_call(seat.now);
            Ok(board)
        })
    }

    /// Lets a board make its changes, and wait until it may power down.
    fn work(&mut self, at: usize, changes: &[rumormill_core::Change<'_>]) {
        self.radio.with(at, |board, now| {
            let made = board.device.update_all(now, changes);
            assert!(made.is_ok() || board.device.has_failed(), "{made:?}");
            board.wait = Some(Node::may_power_down);
            board.repeat_call(now);
        });
    }
}

fn open<F: NorFlash>(ids: &[String], at: usize, config: Config, flash: F, now: Now) -> Result<Node<F>, StartError> {
    let (place, secret) = (Box::leak(Box::new(None)), b"sixteen or more bytes");
    Node::open(place, config, &ids[at], ids.iter().map(String::as_str), secret, flash, FRAME_BYTES, now)
}

fn int(number: usize) -> Value<'static> {
    Value::Int(number as i64)
}

fn read<F: NorFlash>(device: &Node<F>, key: usize) -> Option<Value<'_>> {
    device.member().store().map.get(int(key)).map(|(value, _)| value)
}

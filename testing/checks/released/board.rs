//! One member of a fleet as a process: a board whose flash is a file, or the gateway. The radio is UDP.
//!
//! `board NAME ADDRESS,… [FLASH]` takes the addresses of all members, in the order of `IDS`. `members.py` describes
//! the requests on stdin. The checks build this file against the checkout, and with `--cfg released` against a release.

use std::error::Error;
use std::fs::File;
use std::net::{SocketAddr, UdpSocket};
use std::os::unix::fs::FileExt as _;
use std::sync::mpsc::{Sender, channel};
use std::time::{Duration, Instant as Clock, SystemTime, UNIX_EPOCH};

use embedded_storage::nor_flash::{ErrorType, NorFlash, NorFlashErrorKind, ReadNorFlash};
use rumormill_core::storage::{Heap, Limits, Storage as _};
use rumormill_core::{Change, Config, Instant, Member, Now, UpdateError, Value, fixed_storage};
use rumormill_device::{Device, buffer_bytes};
use serde_json::{Map, Value as Json, json};

const IDS: [&str; 4] = ["b1", "b2", "b3", GATEWAY];
const GATEWAY: &str = "gate";
const SECRET: &[u8] = b"a secret that only these checks use";
const FRAME_BYTES: usize = 222;
const AREA_BYTES: usize = 8 << 10;
const TICK: Duration = Duration::from_millis(10);
/// The error code of a request that may succeed later.
const LATER: u8 = 11;

// The stored flash images have these limits and this area.
fixed_storage! {
    struct Sensor {
        nodes: 4, rows: 16, values: 128, keys: 256, text_bytes: 24, id_bytes: 4, rumors: 8, staged_bytes: 64,
        set_text_bytes: 512,
        ..Limits::LEAST
    }
}

type Board = Device<'static, Sensor, Flash, 3, { buffer_bytes(&Sensor::LIMITS) }>;
type Seal = rumormill_seal::Seal<3>;
type Outcome = Result<(), Box<dyn Error>>;

struct Flash(File);

impl ErrorType for Flash {
    type Error = NorFlashErrorKind;
}

impl ReadNorFlash for Flash {
    const READ_SIZE: usize = 4;

    fn read(&mut self, at: u32, bytes: &mut [u8]) -> Result<(), Self::Error> {
        self.0.read_exact_at(bytes, at.into()).map_err(|_| NorFlashErrorKind::Other)
    }

    fn capacity(&self) -> usize {
        AREA_BYTES
    }
}

impl NorFlash for Flash {
    const WRITE_SIZE: usize = 4;
    const ERASE_SIZE: usize = 1_024;

    fn erase(&mut self, from: u32, to: u32) -> Result<(), Self::Error> {
        self.write(from, &vec![0xff; (to - from) as usize])
    }

    fn write(&mut self, at: u32, bytes: &[u8]) -> Result<(), Self::Error> {
        self.0.write_all_at(bytes, at.into()).map_err(|_| NorFlashErrorKind::Other)
    }
}

/// What the event loop needs from a board and from the gateway.
trait Radio {
    fn receive(&mut self, now: Now, datagram: &mut [u8]) -> Outcome;
    fn handle_timeout(&mut self, now: Now);
    /// Writes the next datagram, and returns the index of its destination and its length.
    fn poll(&mut self, now: Now, datagram: &mut [u8]) -> Option<(usize, usize)>;
    fn may_write(&mut self, now: Now) -> bool;
    fn update(&mut self, now: Now, change: Change<'_>) -> Result<(), UpdateError>;
    fn show(&self) -> Json;
}

/// The reply to `show`. A macro, because the type of a store depends on its storage.
macro_rules! show {
    ($member:expr) => {{
        let store = $member.store();
        let set: Vec<_> = store.set.values().map(text).collect();
        let map: Map<_, _> = store.map.iter().map(|(key, value, _)| (text(key), text(value).into())).collect();
        json!({"set": set, "counter": store.counter.value(), "map": map, "incarnation": $member.incarnation()})
    }};
}

fn text(value: Value<'_>) -> String {
    match value {
        Value::Text(text) => text.into(),
        Value::Int(number) => number.to_string(),
    }
}

impl Radio for Board {
    fn receive(&mut self, now: Now, datagram: &mut [u8]) -> Outcome {
        Ok(Device::receive(self, now, datagram)?)
    }

    fn handle_timeout(&mut self, now: Now) {
        Device::handle_timeout(self, now);
    }

    fn poll(&mut self, now: Now, datagram: &mut [u8]) -> Option<(usize, usize)> {
        Device::poll(self, now, datagram).map(|(to, len)| (to.at(), len))
    }

    fn may_write(&mut self, now: Now) -> bool {
        // After that wait, a board of 0.2.0 can still keep changes out of its flash, and has space for only a few.
        self.may_overwrite(now, &[GATEWAY]) && !self.is_waiting()
    }

    fn update(&mut self, now: Now, change: Change<'_>) -> Result<(), UpdateError> {
        Device::update(self, now, change).map(drop)
    }

    fn show(&self) -> Json {
        show!(self.member())
    }
}

struct Gateway {
    member: Member<Heap>,
    seal: Seal,
}

impl Gateway {
    fn start(now: Now) -> Result<Self, Box<dyn Error>> {
        let incarnation = SystemTime::now().duration_since(UNIX_EPOCH)?.as_micros() as u64;
        let config = Config { incarnation, seed: incarnation, ..Config::default() };
        let limits = Limits { id_bytes: 4, text_bytes: 24, ..Heap::LIMITS };
        let member = Member::join_with_limits(config, limits, GATEWAY, IDS, now)?;
        Ok(Self { member, seal: Seal::new(SECRET, 3, incarnation)? })
    }
}

impl Radio for Gateway {
    fn receive(&mut self, now: Now, datagram: &mut [u8]) -> Outcome {
        let (from, message) = self.seal.open(datagram)?;
        self.member.handle_compact(now, IDS[usize::from(from)], message)?;
        Ok(())
    }

    fn handle_timeout(&mut self, now: Now) {
        self.member.handle_timeout(now);
    }

    fn poll(&mut self, now: Now, datagram: &mut [u8]) -> Option<(usize, usize)> {
        let to = self.member.next_peer()?.at();
        let mut message = Vec::new();
        let max_bytes = FRAME_BYTES - self.seal.overhead(to as u16);
        self.member.poll_compact(now, max_bytes, &mut message).expect("a vector has space")?;
        Some((to, self.seal.seal(to as u16, &message, datagram).expect("the message fits")))
    }

    fn may_write(&mut self, now: Now) -> bool {
        self.member.may_overwrite(now, &IDS[..3])
    }

    fn update(&mut self, now: Now, change: Change<'_>) -> Result<(), UpdateError> {
        self.member.update(now, change).map(drop)
    }

    fn show(&self) -> Json {
        show!(self.member)
    }
}

enum Input {
    Datagram(Vec<u8>),
    Request(String),
}

fn answer(node: &mut dyn Radio, now: Now, request: &Json) -> Json {
    let field = |name: &str| Value::Text(request[name].as_str().expect("the field is a string"));
    let change = match request["type"].as_str() {
        Some("broadcast") => Change::Broadcast(field("message")),
        Some("add") => Change::Add(request["delta"].as_i64().expect("the delta is an integer")),
        Some("write") => Change::Write { key: field("key"), value: field("value") },
        Some("kv_delete") => Change::Delete { key: field("key") },
        _ => return node.show(),
    };
    if !node.may_write(now) {
        return json!({"code": LATER});
    }
    node.update(now, change).map_or_else(|why| json!({"error": why.to_string()}), |()| json!({}))
}

fn receive_datagrams(socket: &UdpSocket, inputs: &Sender<Input>) {
    let mut datagram = [0; FRAME_BYTES];
    while let Ok(len) = socket.recv(&mut datagram) {
        let _ = inputs.send(Input::Datagram(datagram[..len].into()));
    }
}

fn receive_requests(inputs: &Sender<Input>) {
    for line in std::io::stdin().lines().map_while(Result::ok) {
        let _ = inputs.send(Input::Request(line));
    }
    std::process::exit(0);
}

fn main() -> Outcome {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    let [name, addresses, flash @ ..] = &arguments[..] else { return Err("too few arguments".into()) };
    let addresses: Vec<SocketAddr> = addresses.split(',').map(str::parse).collect::<Result<_, _>>()?;
    let me = IDS.iter().position(|id| id == name).ok_or("the name is not in `IDS`")?;

    let started = Clock::now();
    let now = || Now { at: Instant::from_micros(started.elapsed().as_micros() as u64), wall_us: None };
    let mut node: Box<dyn Radio> = if let [path] = flash {
        let flash = Flash(File::options().read(true).write(true).open(path)?);
        let config = Config { seed: me as u64, ..Config::default() };
        let place = Box::leak(Box::new(None));
        Box::new(Board::open(place, config, name, IDS, SECRET, flash, FRAME_BYTES, now())?)
    } else {
        Box::new(Gateway::start(now())?)
    };

    let socket = UdpSocket::bind(addresses[me])?;
    let receiver = socket.try_clone()?;
    let (requests, inputs) = channel();
    let datagrams = requests.clone();
    std::thread::spawn(move || receive_datagrams(&receiver, &datagrams));
    std::thread::spawn(move || receive_requests(&requests));

    loop {
        match inputs.recv_timeout(TICK) {
            Ok(Input::Datagram(mut datagram)) => {
                if let Err(why) = node.receive(now(), &mut datagram) {
                    eprintln!("ignored a datagram: {why}");
                }
            }
            Ok(Input::Request(line)) => {
                let request: Json = serde_json::from_str(&line)?;
                println!("{}", answer(&mut *node, now(), &request["body"]));
            }
            Err(_) => {}
        }
        node.handle_timeout(now());

        let mut datagram = [0; FRAME_BYTES];
        while let Some((to, len)) = node.poll(now(), &mut datagram) {
            socket.send_to(&datagram[..len], addresses[to])?;
        }
    }
}

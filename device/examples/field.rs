//! A cluster of five sensors in QEMU, a gateway and two processes. The radio loses every fifth datagram, and the
//! sensors suffer power cuts. The first board that powers down never wakes again, and is replaced by one with blank flash.
//!
//! ```sh
//! cargo run -p rumormill-device --example field -- firmware/sensor/run target/release/rumormill DIRECTORY [SEED]
//! ```
//!
//! This program is the gateway, the radio and the checker. The directory holds the files that emulate flash. The run
//! fails unless all nodes converge, every sensor event and acknowledged request is counted exactly once, and the
//! cluster goes quiet.

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use rumormill_core::id::NodeIndex;
use rumormill_core::storage::{Heap, Limits, Storage as _};
use rumormill_core::{Config, Member, Now, Value};
use rumormill_seal::{Seal, ShortTag};

const IDS: [&str; 8] = ["gate", "p1", "p2", "s1", "s2", "s3", "s4", "s5"];
const FIRST_SENSOR: usize = 3;
/// As in `firmware/sensor`.
const SECRET: &[u8] = b"a secret for the test bench";
const EVENTS: i64 = 8;
const RADIO_BYTES: usize = 222;
/// Number of broadcasts, and of additions, sent to each process.
const REQUESTS: i64 = 4;
/// Total number of power cuts.
const CUTS: i64 = 12;
/// The time allowed for convergence after the last power cut.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(120);

/// The cluster counts as quiet after this long without a datagram.
const SILENCE: Duration = Duration::from_secs(10);

type Failure = Box<dyn std::error::Error>;

enum Input {
    /// A sensor's frame and its destination address.
    Frame(usize, Vec<u8>),
    Line(String),
}

/// A node in a process of its own.
struct Node {
    child: Child,
    input: ChildStdin,
}

impl Node {
    fn start(command: &mut Command, read: impl FnOnce(ChildStdout) + Send + 'static) -> Result<Self, Failure> {
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let (input, output) = child.stdin.take().zip(child.stdout.take()).ok_or("no pipes")?;
        std::thread::spawn(move || read(output));
        Ok(Self { child, input })
    }

    fn process(program: &str, to: &Sender<Input>) -> Result<Self, Failure> {
        let to = to.clone();
        Self::start(&mut Command::new(program), move |output| {
            let lines = BufReader::new(output).lines().map_while(Result::ok);
            lines.for_each(|line| drop(to.send(Input::Line(line))));
        })
    }

    fn kill(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Starts the sensors' boards.
struct Boards {
    script: String,
    directory: String,
    to: Sender<Input>,
    /// The sensor whose board was replaced.
    replaced: Option<usize>,
}

impl Boards {
    fn flash(&self, at: usize) -> String {
        format!("{}/{}", self.directory, IDS[at])
    }

    fn start(&self, at: usize) -> Result<Node, Failure> {
        let (predecessors, to) = (if self.replaced == Some(at) { "1" } else { "0" }, self.to.clone());
        Node::start(Command::new(&self.script).args([IDS[at], &self.flash(at), predecessors]), move |output| {
            read_frames(output, &to);
        })
    }
}

/// Reads frames as in SLIP (RFC 1055).
fn read_frames(output: ChildStdout, to: &Sender<Input>) {
    let (mut frame, mut escaped) = (Vec::new(), false);
    for byte in BufReader::new(output).bytes().map_while(Result::ok) {
        match (std::mem::take(&mut escaped), byte) {
            (_, 0xc0) => {
                if let Some((address, datagram)) = frame.split_first() {
                    let _ = to.send(Input::Frame(usize::from(*address), datagram.to_vec()));
                }
                frame.clear();
            }
            (_, 0xdb) => escaped = true,
            (true, 0xdc) => frame.push(0xc0),
            (true, 0xdd) => frame.push(0xdb),
            (_, byte) => frame.push(byte),
        }
    }
}

fn framed(datagram: &[u8]) -> Vec<u8> {
    let mut frame = vec![0xc0];
    for byte in datagram {
        match byte {
            0xc0 => frame.extend([0xdb, 0xdc]),
            0xdb => frame.extend([0xdb, 0xdd]),
            byte => frame.push(*byte),
        }
    }
    frame.push(0xc0);
    frame
}

struct Field {
    gate: Member<Heap>,
    seal: Seal<ShortTag, 8>,
    /// All nodes except the gateway.
    nodes: Vec<Node>,
    boards: Boards,
    inputs: Receiver<Input>,
    started: Instant,
    random: u64,
    datagrams: u64,
    bytes: u64,
    lost: u64,
    acknowledged: i64,
}

impl Field {
    fn now(&self) -> Now {
        let at = rumormill_core::Instant::from_micros(self.started.elapsed().as_micros() as u64);
        Now { at, wall_us: Some(wall_us()) }
    }

    fn random(&mut self) -> usize {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        rumormill_core::id::mix(self.random) as usize
    }

    /// Sends a datagram over the lossy radio.
    fn transmit(&mut self, to: usize, mut datagram: Vec<u8>) {
        assert!(datagram.len() <= RADIO_BYTES, "{} bytes", datagram.len());
        (self.datagrams, self.bytes) = (self.datagrams + 1, self.bytes + datagram.len() as u64);
        if self.random().is_multiple_of(5) {
            self.lost += 1;
        } else if to == 0 {
            if let Ok((from, message)) = self.seal.open(&mut datagram) {
                let from = self.gate.id(NodeIndex(from.into())).to_owned();
                let _ = self.gate.handle_compact(self.now(), &from, message);
            }
        } else if to >= FIRST_SENSOR {
            // Writing to a powered-off sensor fails, which models a lost datagram.
            let _ = self.nodes[to - 1].input.write_all(&framed(&datagram));
        }
    }

    /// Routes a line printed by a process.
    fn route(&mut self, line: &str) -> Result<(), Failure> {
        let rest = line.split_once(r#""dest": ""#).map_or("", |(_, rest)| rest);
        let dest = rest.split_once('"').map_or("", |(dest, _)| dest);
        match IDS.iter().position(|id| *id == dest) {
            Some(0) => drop(self.gate.handle_line(self.now(), line.as_bytes())),
            Some(to) if to < FIRST_SENSOR => writeln!(self.nodes[to - 1].input, "{line}")?,
            // Processes do not reach sensors.
            Some(_) => {}
            None => self.acknowledged += i64::from(line.contains("broadcast_ok") || line.contains("add_ok")),
        }
        Ok(())
    }

    /// Sends the gateway's pending messages: lines to processes, and datagrams to sensors.
    fn flush_gateway(&mut self) -> Result<(), Failure> {
        while let Some(NodeIndex(peer)) = self.gate.next_peer() {
            let (now, address) = (self.now(), peer as u16);
            let mut message = Vec::new();
            if (peer as usize) < FIRST_SENSOR {
                self.gate.poll_transmit(now, &mut message)?;
                self.nodes[peer as usize - 1].input.write_all(&message)?;
            } else {
                self.gate.poll_compact(now, RADIO_BYTES - self.seal.overhead(address), &mut message)?;
                let mut datagram = vec![0; RADIO_BYTES];
                let len = self.seal.seal(address, &message, &mut datagram)?;
                datagram.truncate(len);
                self.transmit(peer as usize, datagram);
            }
        }
        Ok(())
    }

    /// Wakes the sensors that have powered down, and replaces the first one.
    fn wake_sensors(&mut self) -> Result<(), Failure> {
        for (at, id) in IDS.iter().enumerate().skip(FIRST_SENSOR) {
            let Some(status) = self.nodes[at - 1].child.try_wait()? else { continue };
            if !status.success() {
                return Err(format!("INVALID: {id} has failed with {status}").into());
            }
            if self.boards.replaced.is_none() {
                std::fs::remove_file(self.boards.flash(at))?;
                self.boards.replaced = Some(at);
                println!("replaced the board of {id}");
            }
            self.nodes[at - 1] = self.boards.start(at)?;
        }
        Ok(())
    }

    /// Runs the cluster for `time`.
    fn run(&mut self, time: Duration) -> Result<(), Failure> {
        let end = Instant::now() + time;
        while let Some(left) = end.checked_duration_since(Instant::now()) {
            match self.inputs.recv_timeout(left.min(Duration::from_millis(2))) {
                Ok(Input::Frame(to, datagram)) => self.transmit(to, datagram),
                Ok(Input::Line(line)) => self.route(&line)?,
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return Err("all nodes have exited".into()),
            }
            self.gate.handle_timeout(self.now());
            self.flush_gateway()?;
        }
        self.wake_sensors()
    }

    fn request(&mut self, process: usize, body: &str) -> Result<(), Failure> {
        let id = IDS[process];
        Ok(writeln!(self.nodes[process - 1].input, r#"{{"src":"c1","dest":"{id}","body":{{{body}}}}}"#)?)
    }

    /// Checks that every event is counted once and that the cluster goes quiet.
    fn check(&mut self) -> Result<(), Failure> {
        let mut expected: BTreeSet<i64> =
            (3..8).flat_map(|at| (1..=EVENTS).map(move |event| 100 * at + event)).collect();
        expected.extend((1..3).flat_map(|at| (0..REQUESTS).map(move |request| 1_000 * at + request)));
        let started = Instant::now();
        while !self.gate.is_settled() || self.gate.store().set.len() < expected.len() {
            if started.elapsed() > CONVERGENCE_TIMEOUT {
                let set = self.gate.store().set.len();
                return Err(format!("INVALID: {set} values after {CONVERGENCE_TIMEOUT:?}, {:?}", self.gate).into());
            }
            self.run(Duration::from_millis(10))?;
        }
        println!("converged {:.1} s after the last power cut", started.elapsed().as_secs_f64());
        // Agreement has to spread through the gateway, because sensors and processes cannot reach each other.
        let mut last = (self.datagrams, Instant::now());
        while last.1.elapsed() < SILENCE {
            if started.elapsed() > CONVERGENCE_TIMEOUT {
                return Err("INVALID: the cluster does not go quiet".into());
            }
            self.run(Duration::from_millis(10))?;
            if self.datagrams > last.0 {
                last = (self.datagrams, Instant::now());
            }
        }
        println!("silent {:.1} s after the last power cut", (last.1 - started).as_secs_f64());
        let int = |value: Value<'_>| if let Value::Int(int) = value { Some(int) } else { None };
        let found: BTreeSet<i64> = self.gate.store().set.values().filter_map(int).collect();
        let counted = self.gate.store().counter.value();
        let average = self.bytes / self.datagrams.max(1);
        println!("{} datagrams of {average} bytes on average, {} of them lost", self.datagrams, self.lost);
        let all = expected.len();
        if found != expected || counted != all as i128 || self.acknowledged != 4 * REQUESTS {
            let missing: Vec<_> = expected.difference(&found).collect();
            return Err(format!(
                "INVALID: counted {counted} of {all}, {} acknowledged, missing {missing:?}",
                self.acknowledged
            )
            .into());
        }
        self.boards.replaced.ok_or("INVALID: no sensor has powered down")?;
        println!("VALID: {all} values and as many additions, the same on {} nodes", IDS.len());
        Ok(())
    }
}

fn wall_us() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_micros() as u64
}

fn main() -> Result<(), Failure> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [sensor, process, directory, rest @ ..] = &arguments[..] else {
        return Err("usage: field SENSOR_SCRIPT NODE_BINARY DIRECTORY [SEED]".into());
    };
    let seed = rest.first().map_or(Ok(1), |seed| seed.parse())?;
    std::fs::create_dir_all(directory)?;
    let (to, inputs) = channel();
    let boards = Boards { script: sensor.clone(), directory: directory.clone(), to, replaced: None };
    let mut nodes = Vec::new();
    for at in 1..IDS.len() {
        let _ = std::fs::remove_file(boards.flash(at));
        nodes.push(if at >= FIRST_SENSOR { boards.start(at)? } else { Node::process(process, &boards.to)? });
    }
    let config = Config { incarnation: wall_us(), seed, ..Config::default() };
    let limits = Limits { id_bytes: 8, text_bytes: 24, ..Heap::LIMITS };
    let seal = Seal::new(SECRET, 0, config.incarnation)?;
    let gate = Member::join_with_limits(config, limits, "gate", IDS, Now::monotonic_ms(0))?;
    let started = Instant::now();
    let mut field = Field {
        gate,
        seal,
        nodes,
        boards,
        inputs,
        started,
        random: seed,
        datagrams: 0,
        bytes: 0,
        lost: 0,
        acknowledged: 0,
    };
    for (at, id) in IDS.iter().enumerate().take(FIRST_SENSOR).skip(1) {
        field.request(at, &format!(r#""type":"init","msg_id":1,"node_id":"{id}","node_ids":{IDS:?}"#))?;
    }
    for cut in 0..CUTS {
        for at in (1..FIRST_SENSOR).filter(|_| cut < REQUESTS) {
            field.request(at, &format!(r#""type":"broadcast","msg_id":2,"message":{}"#, 1_000 * at as i64 + cut))?;
            field.request(at, r#""type":"add","msg_id":3,"delta":1"#)?;
        }
        let time = Duration::from_millis(field.random() as u64 % 700);
        field.run(time)?;
        let at = FIRST_SENSOR + field.random() % (IDS.len() - FIRST_SENSOR);
        field.nodes[at - 1].kill();
        field.nodes[at - 1] = field.boards.start(at)?;
    }
    println!("{CUTS} power cuts in {:.1} s", started.elapsed().as_secs_f64());
    field.check()
}

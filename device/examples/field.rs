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
use std::process::{Child, ChildStderr, ChildStdin, ChildStdout, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use rumormill_core::id::NodeIndex;
use rumormill_core::storage::{Heap, Limits, Storage as _};
use rumormill_core::{Config, Member, Now, Value};
use rumormill_seal::Seal;

const IDS: [&str; 8] = ["gate", "p1", "p2", "s1", "s2", "s3", "s4", "s5"];
const GATEWAY: usize = 0;
const FIRST_PROCESS: usize = 1;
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

// The special bytes of SLIP (RFC 1055).
const END: u8 = 0xc0;
const ESCAPE: u8 = 0xdb;
const ESCAPED_END: u8 = 0xdc;
const ESCAPED_ESCAPE: u8 = 0xdd;

type Failure = Box<dyn std::error::Error>;

enum Input {
    /// From a sensor.
    Frame { to: usize, datagram: Vec<u8> },
    /// From a process.
    Line(String),
}

/// A node in a process of its own.
struct Node {
    child: Child,
    input: ChildStdin,
}

impl Node {
    fn start(command: &mut Command, read: impl FnOnce(ChildStdout) + Send + 'static) -> Result<Self, Failure> {
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        let input = child.stdin.take().ok_or("no pipes")?;
        let output = child.stdout.take().ok_or("no pipes")?;
        let log = child.stderr.take().ok_or("no pipes")?;

        std::thread::spawn(move || read(output));
        std::thread::spawn(move || forward_log(log));
        Ok(Self { child, input })
    }

    fn process(program: &str, inputs: &Sender<Input>) -> Result<Self, Failure> {
        let inputs = inputs.clone();
        Self::start(&mut Command::new(program), move |output| {
            for line in BufReader::new(output).lines().map_while(Result::ok) {
                let _ = inputs.send(Input::Line(line));
            }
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
    inputs: Sender<Input>,
    /// The sensor whose board was replaced.
    replaced: Option<usize>,
}

impl Boards {
    fn flash(&self, at: usize) -> String {
        format!("{}/{}", self.directory, IDS[at])
    }

    fn start(&self, at: usize) -> Result<Node, Failure> {
        let predecessors = if self.replaced == Some(at) { "1" } else { "0" };
        let inputs = self.inputs.clone();
        Node::start(Command::new(&self.script).args([IDS[at], &self.flash(at), predecessors]), move |output| {
            read_frames(output, &inputs);
        })
    }
}

/// Copies a node's log line by line. Sensors write single digits, which would mix on a shared stream.
fn forward_log(log: ChildStderr) {
    for line in BufReader::new(log).split(b'\n').map_while(Result::ok) {
        eprintln!("{}", String::from_utf8_lossy(&line));
    }
}

/// Decodes a sensor's frames, each of which starts with the address of its receiver.
fn read_frames(output: ChildStdout, inputs: &Sender<Input>) {
    let mut frame = Vec::new();
    let mut is_escaped = false;
    for byte in BufReader::new(output).bytes().map_while(Result::ok) {
        match byte {
            END => {
                if let Some((address, datagram)) = frame.split_first() {
                    let _ = inputs.send(Input::Frame { to: usize::from(*address), datagram: datagram.to_vec() });
                }
                frame.clear();
            }
            ESCAPE => {}
            ESCAPED_END if is_escaped => frame.push(END),
            ESCAPED_ESCAPE if is_escaped => frame.push(ESCAPE),
            byte => frame.push(byte),
        }
        is_escaped = byte == ESCAPE;
    }
}

fn encode_frame(datagram: &[u8]) -> Vec<u8> {
    let mut frame = vec![END];
    for byte in datagram {
        match *byte {
            END => frame.extend([ESCAPE, ESCAPED_END]),
            ESCAPE => frame.extend([ESCAPE, ESCAPED_ESCAPE]),
            byte => frame.push(byte),
        }
    }
    frame.push(END);
    frame
}

struct Field {
    gate: Member<Heap>,
    seal: Seal<8>,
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

    /// The node with this index in `IDS`.
    fn node(&mut self, at: usize) -> &mut Node {
        &mut self.nodes[at - FIRST_PROCESS]
    }

    fn random(&mut self) -> usize {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        rumormill_core::id::mix(self.random) as usize
    }

    /// Sends a datagram over the lossy radio.
    fn transmit(&mut self, to: usize, mut datagram: Vec<u8>) {
        assert!(datagram.len() <= RADIO_BYTES, "{} bytes", datagram.len());
        self.datagrams += 1;
        self.bytes += datagram.len() as u64;

        let is_lost = self.random().is_multiple_of(5);
        if is_lost {
            self.lost += 1;
        } else if to == GATEWAY {
            if let Ok((from, message)) = self.seal.open(&mut datagram) {
                let from = self.gate.id(NodeIndex(from.into())).to_owned();
                let _ = self.gate.handle_compact(self.now(), &from, message);
            }
        } else if to >= FIRST_SENSOR {
            // Writing to a powered-off sensor fails, which models a lost datagram.
            let _ = self.node(to).input.write_all(&encode_frame(&datagram));
        }
    }

    /// Routes a line printed by a process.
    fn route(&mut self, line: &str) -> Result<(), Failure> {
        let rest = line.split_once(r#""dest": ""#).map_or("", |(_, rest)| rest);
        let dest = rest.split_once('"').map_or("", |(dest, _)| dest);
        match IDS.iter().position(|id| *id == dest) {
            Some(GATEWAY) => drop(self.gate.handle_line(self.now(), line.as_bytes())),
            Some(to) if to < FIRST_SENSOR => writeln!(self.node(to).input, "{line}")?,
            // Processes do not reach sensors.
            Some(_) => {}
            None => self.acknowledged += i64::from(line.contains("broadcast_ok") || line.contains("add_ok")),
        }
        Ok(())
    }

    /// Sends the gateway's pending messages: lines to processes, and datagrams to sensors.
    fn flush_gateway(&mut self) -> Result<(), Failure> {
        while let Some(NodeIndex(peer)) = self.gate.next_peer() {
            let now = self.now();
            let mut message = Vec::new();
            if (peer as usize) < FIRST_SENSOR {
                self.gate.poll_transmit(now, &mut message)?;
                self.node(peer as usize).input.write_all(&message)?;
            } else {
                let address = peer as u16;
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
            let Some(status) = self.node(at).child.try_wait()? else { continue };
            if !status.success() {
                return Err(format!("INVALID: {id} has failed with {status}").into());
            }

            if self.boards.replaced.is_none() {
                std::fs::remove_file(self.boards.flash(at))?;
                self.boards.replaced = Some(at);
                println!("replaced the board of {id}");
            }
            *self.node(at) = self.boards.start(at)?;
        }
        Ok(())
    }

    /// Runs the cluster for `time`.
    fn run(&mut self, time: Duration) -> Result<(), Failure> {
        let end = Instant::now() + time;
        while let Some(left) = end.checked_duration_since(Instant::now()) {
            match self.inputs.recv_timeout(left.min(Duration::from_millis(2))) {
                Ok(Input::Frame { to, datagram }) => self.transmit(to, datagram),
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
        Ok(writeln!(self.node(process).input, r#"{{"src":"c1","dest":"{id}","body":{{{body}}}}}"#)?)
    }

    fn wait_for_convergence(&mut self, values: usize, last_cut: Instant) -> Result<(), Failure> {
        while !self.gate.is_settled() || self.gate.store().set.len() < values {
            if last_cut.elapsed() > CONVERGENCE_TIMEOUT {
                let set = self.gate.store().set.len();
                return Err(format!("INVALID: {set} values after {CONVERGENCE_TIMEOUT:?}, {:?}", self.gate).into());
            }
            self.run(Duration::from_millis(10))?;
        }

        println!("converged {:.1} s after the last power cut", last_cut.elapsed().as_secs_f64());
        Ok(())
    }

    fn wait_for_silence(&mut self, last_cut: Instant) -> Result<(), Failure> {
        let mut silent_since = Instant::now();
        while silent_since.elapsed() < SILENCE {
            if last_cut.elapsed() > CONVERGENCE_TIMEOUT {
                return Err("INVALID: the cluster does not go quiet".into());
            }

            let datagrams_before = self.datagrams;
            self.run(Duration::from_millis(10))?;
            if self.datagrams > datagrams_before {
                silent_since = Instant::now();
            }
        }

        println!("silent {:.1} s after the last power cut", (silent_since - last_cut).as_secs_f64());
        Ok(())
    }

    /// Checks that every event is counted once and that the cluster goes quiet.
    fn check(&mut self) -> Result<(), Failure> {
        let expected = expected_values();
        let last_cut = Instant::now();
        self.wait_for_convergence(expected.len(), last_cut)?;
        // Agreement has to spread through the gateway, because sensors and processes cannot reach each other.
        self.wait_for_silence(last_cut)?;

        let average = self.bytes / self.datagrams.max(1);
        println!("{} datagrams of {average} bytes on average, {} of them lost", self.datagrams, self.lost);

        let int = |value: Value<'_>| if let Value::Int(int) = value { Some(int) } else { None };
        let found: BTreeSet<i64> = self.gate.store().set.values().filter_map(int).collect();
        let counted = self.gate.store().counter.value();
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

/// The values that the processes and the sensors broadcast.
fn expected_values() -> BTreeSet<i64> {
    let mut values = BTreeSet::new();
    for process in FIRST_PROCESS..FIRST_SENSOR {
        values.extend((0..REQUESTS).map(|request| 1_000 * process as i64 + request));
    }
    for sensor in FIRST_SENSOR..IDS.len() {
        values.extend((1..=EVENTS).map(|event| 100 * sensor as i64 + event));
    }
    values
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
    let (sender, inputs) = channel();
    let boards = Boards { script: sensor.clone(), directory: directory.clone(), inputs: sender, replaced: None };
    let mut nodes = Vec::new();
    for at in FIRST_PROCESS..IDS.len() {
        let _ = std::fs::remove_file(boards.flash(at));
        let node = if at >= FIRST_SENSOR { boards.start(at)? } else { Node::process(process, &boards.inputs)? };
        nodes.push(node);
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

    for (at, id) in IDS.iter().enumerate().take(FIRST_SENSOR).skip(FIRST_PROCESS) {
        field.request(at, &format!(r#""type":"init","msg_id":1,"node_id":"{id}","node_ids":{IDS:?}"#))?;
    }

    for cut in 0..CUTS {
        if cut < REQUESTS {
            for at in FIRST_PROCESS..FIRST_SENSOR {
                field
                    .request(at, &format!(r#""type":"broadcast","msg_id":2,"message":{}"#, 1_000 * at as i64 + cut))?;
                field.request(at, r#""type":"add","msg_id":3,"delta":1"#)?;
            }
        }

        let time = Duration::from_millis(field.random() as u64 % 700);
        field.run(time)?;

        let at = FIRST_SENSOR + field.random() % (IDS.len() - FIRST_SENSOR);
        field.node(at).kill();
        *field.node(at) = field.boards.start(at)?;
    }

    println!("{CUTS} power cuts in {:.1} s", started.elapsed().as_secs_f64());
    field.check()
}

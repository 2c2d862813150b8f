//! A durable server: a cluster member that accepts requests over TCP and acknowledges changes once they are on disk.
//!
//! ```sh
//! cargo build -p rumormill-store --features node --example server
//! for name in ann bob cat; do target/debug/examples/server $name data & done
//! python3 - <<'END'
//! import socket
//! for port, request in (7311, b"set lamp on\n"), (7312, b"get lamp\n"):
//!     with socket.create_connection(("127.0.0.1", port)) as server:
//!         server.sendall(request)
//!         print(server.recv(1000).decode(), end="")
//! END
//! ```
//!
//! Kill and restart a server at any time. This example trusts the network; `rumormill-net` authenticates and encrypts.

use std::error::Error;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::{Duration, Instant as Clock, SystemTime, UNIX_EPOCH};

use rumormill_core::storage::Heap;
use rumormill_core::{Change, Config, Instant, Member, Node, Now, Ticket, Transmit, Value};
use rumormill_store::node::Disk;

/// The members, sorted.
const IDS: [&str; 3] = ["ann", "bob", "cat"];
const FIRST_PEER_PORT: u16 = 7301;
const FIRST_CLIENT_PORT: u16 = 7311;
/// The maximum gossip message size, small enough to avoid IP fragmentation.
const MESSAGE_BYTES: usize = 1_400;
/// The maximum request size, and the length of the node's input queue.
const REQUEST_BYTES: u64 = 1_000;
const QUEUE_LEN: usize = 1_000;

type Outcome = Result<(), Box<dyn Error>>;

enum Input {
    Datagram(Vec<u8>),
    /// A client request and its reply channel.
    Request(String, SyncSender<String>),
}

/// A client that waits until its change is durable.
struct PendingReply {
    ticket: Ticket,
    client: SyncSender<String>,
}

fn address(first_port: u16, member: usize) -> SocketAddr {
    ([127, 0, 0, 1], first_port + member as u16).into()
}

fn main() -> Outcome {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [name, data] = &arguments[..] else { return Err("usage: server NAME DIRECTORY".into()) };
    let me = IDS.iter().position(|id| id == name).ok_or("the name must be ann, bob or cat")?;

    let socket = UdpSocket::bind(address(FIRST_PEER_PORT, me))?;
    let listener = TcpListener::bind(address(FIRST_CLIENT_PORT, me))?;
    let (requests, inputs) = sync_channel(QUEUE_LEN);

    let receiver = socket.try_clone()?;
    let datagrams = requests.clone();
    std::thread::spawn(move || receive_datagrams(&receiver, &datagrams));
    std::thread::spawn(move || accept_clients(&listener, &requests));
    run(IDS[me], data, &socket, &inputs)
}

fn receive_datagrams(socket: &UdpSocket, node: &SyncSender<Input>) {
    let mut datagram = [0; MESSAGE_BYTES];
    loop {
        let Ok((len, from)) = socket.recv_from(&mut datagram) else { continue };
        let is_member = (0..IDS.len()).any(|member| from == address(FIRST_PEER_PORT, member));
        if is_member {
            let _ = node.send(Input::Datagram(datagram[..len].to_vec()));
        }
    }
}

fn accept_clients(listener: &TcpListener, node: &SyncSender<Input>) {
    for client in listener.incoming().flatten() {
        let node = node.clone();
        // A disconnected client is not an error.
        std::thread::spawn(move || drop(serve(&client, &node)));
    }
}

/// Serves one request per line.
fn serve(mut client: &TcpStream, node: &SyncSender<Input>) -> Outcome {
    let (reply_to, reply) = sync_channel(1);
    let mut lines = BufReader::new(client);
    let mut line = String::new();
    while lines.by_ref().take(REQUEST_BYTES).read_line(&mut line)? > 0 {
        node.send(Input::Request(std::mem::take(&mut line), reply_to.clone()))?;
        client.write_all((reply.recv()? + "\n").as_bytes())?;
    }
    Ok(())
}

/// Runs the node's event loop.
fn run(id: &str, data: &str, socket: &UdpSocket, inputs: &Receiver<Input>) -> Outcome {
    let started = Clock::now();
    let wall_us = || SystemTime::now().duration_since(UNIX_EPOCH).ok().map(|since| since.as_micros() as u64);
    let now = || Now { at: Instant::from_micros(started.elapsed().as_micros() as u64), wall_us: wall_us() };

    let seed = wall_us().ok_or("the clock is before 1970")?;
    let config = Config { durable: true, seed, max_message_bytes: MESSAGE_BYTES, ..Config::default() };
    let mut node = Node::<Heap>::new(config)?;
    let mut disk = Disk::new(Some(data.into()));

    // Restore the state from the previous run.
    drop(node.recover(id, IDS)?);
    disk.recover(&mut node, now)?;

    let mut out = Vec::new();
    let mut pending = Vec::new();
    loop {
        node.handle_timeout(now());
        while let Some(write) = disk.next_write(&mut node, now()) {
            disk.handle_written(&mut node, now(), write.run())?;
        }

        let member = node.member_mut().ok_or("the directory belongs to another cluster")?;
        while let Some(to) = member.poll_transmit(now(), &mut out)? {
            if let Transmit::Gossip(peer) = to {
                // Gossip retransmits the contents of lost datagrams.
                let _ = socket.send_to(&out, address(FIRST_PEER_PORT, peer.at()));
            }
            out.clear();
        }
        send_replies(member, &mut pending);

        let due_us = member.poll_timeout().map_or(u64::MAX, |wakeup| wakeup.at.as_micros());
        let wait_us = due_us.saturating_sub(now().at.as_micros()).min(1_000_000);
        let first = inputs.recv_timeout(Duration::from_micros(wait_us)).ok();

        // Group commit: all queued inputs share one disk write.
        for input in first.into_iter().chain(inputs.try_iter()).take(QUEUE_LEN) {
            match input {
                Input::Datagram(message) => {
                    if let Err(why) = member.handle_gossip(now(), &message) {
                        eprintln!("{id}: {why}");
                    }
                }
                Input::Request(request, client) => match answer(member, now(), &request) {
                    Some(reply) => drop(client.try_send(reply)),
                    None => pending.push(PendingReply { ticket: member.ticket(), client }),
                },
            }
        }
    }
}

/// Answers the clients whose changes are durable or were rolled back.
fn send_replies(member: &Member<Heap>, pending: &mut Vec<PendingReply>) {
    let is_decided = |reply: &mut PendingReply| member.is_durable(reply.ticket) != Ok(false);
    for PendingReply { ticket, client } in pending.extract_if(.., is_decided) {
        let reply = match member.is_durable(ticket) {
            Ok(_) => "made".into(),
            Err(why) => why.to_string(),
        };
        let _ = client.try_send(reply);
    }
}

/// Executes a request. Returns `None` for a change, whose reply must wait until it is durable.
fn answer(member: &mut Member<Heap>, now: Now, request: &str) -> Option<String> {
    let words: Vec<&str> = request.split_whitespace().collect();
    match words[..] {
        ["get", key] => Some(match member.store().map.get(Value::Text(key)) {
            Some((Value::Text(value), _)) => value.into(),
            Some((Value::Int(_), _)) | None => "no value".into(),
        }),
        ["set", key, value] => {
            let change = Change::Write { key: Value::Text(key), value: Value::Text(value) };
            member.update(now, change).err().map(|why| why.to_string())
        }
        _ => Some("the requests are: get KEY, set KEY VALUE".into()),
    }
}

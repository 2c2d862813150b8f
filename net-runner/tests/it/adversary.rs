//! Attacks without the secret: no data leaks, memory stays bounded, and each attempt is counted by its reason.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::thread;

use quinn::crypto::rustls::QuicClientConfig;
use quinn::{ClientConfig, Endpoint};
use rumormill_cluster::runner::identity::Identity;
use rumormill_cluster::runner::transport::tls;
use serde_json::json;

use crate::support::{Node, TIMEOUT, secret, until};

/// The maximum memory that an attack may cost.
const ATTACK_BYTES_MAX: u64 = 40_000_000;

#[track_caller]
fn assert_memory_is_bounded(node: &Node, bytes_before: u64) {
    let bytes = node.memory();
    assert!(bytes < bytes_before + ATTACK_BYTES_MAX, "{bytes_before} bytes before, and {bytes} now");
}

/// Deterministic pseudo-random numbers.
fn noise(seed: u64) -> impl Iterator<Item = u8> {
    let mut state = seed | 1;
    std::iter::repeat_with(move || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state as u8
    })
}

/// A second node joins the first one, and both have the same values.
fn assert_a_member_can_join(one: &Node) {
    let two = Node::start("n2", &[&one.join("n1")]);
    until("a member joins all the same", || two.json("/health")["status"] == "ok");
    let count = one.json("/set")["count"].clone();
    until("the member has the values", || two.json("/set")["count"] == count);
}

#[test]
fn a_node_with_another_secret_gets_no_data_and_a_reason() {
    let one = Node::start("n1", &[]);
    one.ask("POST", "/set", "42");

    let stranger = Node::start_with_secret("n2", "another secret, as long as the other", &[&one.join("n1")]);

    until("the attempt is counted", || one.metric("rumormill_links_refused_total{kind=\"handshake\"}") > 0);
    until("the stranger knows that it was not let in", || {
        stranger.json("/health")["detail"]
            .as_str()
            .is_some_and(|detail| detail.contains("n1: ") && detail.contains("secret"))
    });

    let stats = stranger.json("/stats");
    assert_eq!((&stats["members"], &stats["entries_applied"]), (&json!(1), &json!(0)));
    assert_eq!(stranger.status("GET", "/set", ""), 503);
}

#[test]
fn garbage_on_the_peer_port_is_harmless() {
    let one = Node::start("n1", &[]);
    one.ask("POST", "/set", "42");
    let before = one.memory();

    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let mut noise = noise(1);
    for at in 0..30_000 {
        let imitates_quic = at % 3 == 0;
        // QUIC discards an Initial packet of less than 1,200 bytes unread.
        let len_min = if imitates_quic { 1_200 } else { 1 };
        let len = (1 + at * 7 % 1_400).max(len_min);
        let mut packet: Vec<u8> = noise.by_ref().take(len).collect();
        if imitates_quic {
            // It starts like a QUIC Initial packet.
            packet[..6].copy_from_slice(&[0xc3, 0, 0, 0, 1, 8]);
        }
        // The system may drop it.
        let _ = socket.send_to(&packet, one.gossip);
    }

    assert_a_member_can_join(&one);
    assert_memory_is_bounded(&one, before);
}

#[test]
#[ignore = "slow; the gate runs it"]
fn silent_connections_are_dropped_and_members_still_connect() {
    let one = Node::start("n1", &[]);
    one.ask("POST", "/set", "42");
    let before = one.memory();

    let runtime = tokio::runtime::Runtime::new().unwrap();
    let key = Identity::derived(secret(), "n1").unwrap().key_of("n1").unwrap();
    // Anyone who knows a node's public key passes the TLS handshake with any key of their own.
    let tls = tls::Tls::new(&[7; 32], b"rumormill/1").unwrap().client(Some(&[key])).unwrap();
    let config = ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls).unwrap()));

    let guests = runtime.block_on(async {
        let endpoint = Endpoint::client("127.0.0.1:0".parse().unwrap()).unwrap();
        let mut guests = Vec::new();
        for _ in 0..200 {
            guests.push(endpoint.connect_with(config.clone(), one.gossip, "node").unwrap().await.unwrap());
        }
        guests
    });

    assert_a_member_can_join(&one);
    let refused = |why: &str| one.metric(&format!("rumormill_links_refused_total{{kind=\"{why}\"}}"));
    until("all of them were dismissed", || refused("no_hello") + refused("flood") >= 200);

    // None of them received any data.
    for guest in guests {
        let stream = runtime.block_on(async { tokio::time::timeout(TIMEOUT, guest.accept_uni()).await });
        assert!(stream.unwrap().is_err());
    }
    assert_memory_is_bounded(&one, before);
}

#[derive(Clone, Copy)]
enum Direction {
    ToServer,
    ToClient,
}

/// Starts a UDP proxy that corrupts some packets and replays others. Returns its address, and its count of corrupted
/// packets.
fn careless_network(server: SocketAddr) -> (SocketAddr, Arc<AtomicU64>) {
    let front = UdpSocket::bind("127.0.0.1:0").unwrap();
    let back = UdpSocket::bind("127.0.0.1:0").unwrap();
    let address = front.local_addr().unwrap();
    let corrupted = Arc::new(AtomicU64::new(0));
    let client = Arc::new(std::sync::Mutex::new(None));

    let forward = |from: UdpSocket, out: UdpSocket, direction: Direction| {
        let client = Arc::clone(&client);
        let corrupted = Arc::clone(&corrupted);
        move || {
            let mut packet = [0; 2_048];
            let mut noise = noise(7);
            let mut previous = Vec::new();
            while let Ok((len, sender)) = from.recv_from(&mut packet) {
                let receiver = match direction {
                    Direction::ToServer => {
                        *client.lock().unwrap() = Some(sender);
                        Some(server)
                    }
                    Direction::ToClient => *client.lock().unwrap(),
                };
                let Some(receiver) = receiver else { continue };

                // About one packet in ten has a bit flipped.
                let chance = noise.next().unwrap();
                if chance < 25 {
                    packet[len / 2] ^= 1 << (chance % 8);
                    corrupted.fetch_add(1, Relaxed);
                }
                let _ = out.send_to(&packet[..len], receiver);

                // One in eight is followed by a replay of its predecessor.
                if chance.is_multiple_of(8) && !previous.is_empty() {
                    let _ = out.send_to(&previous, receiver);
                }
                previous = packet[..len].to_vec();
            }
        }
    };

    thread::spawn(forward(front.try_clone().unwrap(), back.try_clone().unwrap(), Direction::ToServer));
    thread::spawn(forward(back, front, Direction::ToClient));
    (address, corrupted)
}

#[test]
fn altered_or_replayed_packets_change_nothing() {
    let one = Node::start("n1", &[]);
    let (address, corrupted) = careless_network(one.gossip);
    let two = Node::start("n2", &[&format!("--join=n1@{address}"), "--gossip-interval-ms", "20"]);
    until("the node joins", || two.json("/health")["status"] == "ok");

    let mut count = 0;
    while corrupted.load(Relaxed) < 20 && count < 2_000 {
        assert_eq!(one.status("POST", "/counter", "1"), 200);
        assert_eq!(two.status("POST", "/set", &count.to_string()), 200);
        count += 1;
    }

    until("each node has the other's writes", || {
        one.json("/set")["count"] == count && two.json("/counter")["value"] == count
    });
    assert_eq!(one.metric("rumormill_malformed_lines_total") + two.metric("rumormill_malformed_lines_total"), 0);
}

#[test]
fn slow_huge_or_non_http_clients_do_not_block_others() {
    let one = Node::start("n1", &["--max-line-bytes", "1000000", "--max-message-bytes", "100000"]);
    let before = one.memory();
    let send_part = |text: &[u8]| {
        let mut stream = one.connect();
        stream.write_all(text).unwrap();
        stream
    };

    let slow: Vec<_> = (0..200).map(|_| send_part(b"POST /set HTTP/1.1\r\nhost: loc")).collect();
    let short_body = b"POST /set HTTP/1.1\r\nhost: localhost\r\ncontent-length: 9\r\n\r\n1";
    let waiting: Vec<_> = (0..50).map(|_| send_part(short_body)).collect();

    assert_eq!(one.status("POST", "/set", "42"), 200);
    assert_eq!(one.status("POST", "/set", &"9".repeat(2_000_000)), 413);
    assert_eq!(one.ask_with("GET", "/set", &format!("x: {}\r\n", "y".repeat(100_000)), "").0, 431);
    assert_eq!(one.ask_with("GET", "/set", "origin: http://evil.example\r\n", "").0, 403);
    let mut nonsense = send_part(&noise(3).take(10_000).collect::<Vec<_>>());
    let _ = nonsense.read_to_end(&mut Vec::new());

    // Each of them is refused, or finds the connection closed.
    for mut stream in slow.into_iter().chain(waiting) {
        let _ = stream.read_to_end(&mut Vec::new());
    }

    until("they are counted", || one.metric("rumormill_http_requests_total{kind=\"broken\"}") >= 200);
    assert_eq!(one.metric("rumormill_http_requests_total{kind=\"foreign\"}"), 1);
    assert_eq!(one.json("/set")["values"], json!([42]));
    assert_memory_is_bounded(&one, before);
}

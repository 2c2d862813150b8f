//! Attacks without the secret: no data leaks, memory stays bounded, and each attempt is counted by its reason.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::thread;

use quinn::crypto::rustls::QuicClientConfig;
use quinn::{ClientConfig, Endpoint};
use rumormill_cluster::runner::transport::tls;
use rumormill_net::identity::Identity;
use serde_json::json;

use crate::support::{Node, SECRET, TIMEOUT, until};

/// The most memory that an attack may cost, in bytes.
const MEMORY: u64 = 40_000_000;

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
fn works(one: &Node) {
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
    assert_eq!(stranger.ask("GET", "/set", "").0, 503);
}

#[test]
fn garbage_on_the_peer_port_is_harmless() {
    let one = Node::start("n1", &[]);
    one.ask("POST", "/set", "42");
    let before = one.memory();
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let mut noise = noise(1);
    for at in 0..30_000 {
        let len = 1 + at * 7 % 1_400;
        let mut packet: Vec<u8> = noise.by_ref().take(len.max(if at % 3 == 0 { 1_200 } else { 1 })).collect();
        if at % 3 == 0 {
            // It starts like a QUIC Initial packet.
            packet[..6].copy_from_slice(&[0xc3, 0, 0, 0, 1, 8]);
        }
        // The system may drop it.
        let _ = socket.send_to(&packet, one.gossip);
    }
    works(&one);
    assert!(one.memory() < before + MEMORY, "{} bytes before, and {} now", before, one.memory());
}

#[test]
#[ignore = "slow; the gate runs it"]
fn silent_connections_are_dropped_and_members_still_connect() {
    let one = Node::start("n1", &[]);
    one.ask("POST", "/set", "42");
    let before = one.memory();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let key = Identity::derived(SECRET, "n1").unwrap().key_of("n1").unwrap();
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
    works(&one);
    let refused = |why: &str| one.metric(&format!("rumormill_links_refused_total{{kind=\"{why}\"}}"));
    until("all of them were dismissed", || refused("no_hello") + refused("flood") >= 200);
    // None of them received any data.
    for guest in guests {
        let told = runtime.block_on(async { tokio::time::timeout(TIMEOUT, guest.accept_uni()).await });
        assert!(told.unwrap().is_err());
    }
    assert!(one.memory() < before + MEMORY, "{} bytes before, and {} now", before, one.memory());
}

/// A UDP proxy that corrupts some packets and replays others.
fn careless_network(to: SocketAddr) -> (SocketAddr, Arc<AtomicU64>) {
    let (front, back) = (UdpSocket::bind("127.0.0.1:0").unwrap(), UdpSocket::bind("127.0.0.1:0").unwrap());
    let (address, changed) = (front.local_addr().unwrap(), Arc::new(AtomicU64::new(0)));
    let client = Arc::new(std::sync::Mutex::new(None));
    let pass = |from: UdpSocket, out: UdpSocket, is_there: bool| {
        let (client, changed) = (Arc::clone(&client), Arc::clone(&changed));
        move || {
            let (mut packet, mut noise, mut old) = ([0; 2_048], noise(7), Vec::new());
            while let Ok((len, sender)) = from.recv_from(&mut packet) {
                if is_there {
                    *client.lock().unwrap() = Some(sender);
                }
                let Some(receiver) = (if is_there { Some(to) } else { *client.lock().unwrap() }) else { continue };
                let chance = noise.next().unwrap();
                if chance < 25 {
                    packet[len / 2] ^= 1 << (chance % 8);
                    changed.fetch_add(1, Relaxed);
                }
                let _ = out.send_to(&packet[..len], receiver);
                if chance % 8 == 0 && !old.is_empty() {
                    let _ = out.send_to(&old, receiver);
                }
                old = packet[..len].to_vec();
            }
        }
    };
    thread::spawn(pass(front.try_clone().unwrap(), back.try_clone().unwrap(), true));
    thread::spawn(pass(back, front, false));
    (address, changed)
}

#[test]
fn altered_or_replayed_packets_change_nothing() {
    let one = Node::start("n1", &[]);
    let (address, changed) = careless_network(one.gossip);
    let two = Node::start("n2", &[&format!("--join=n1@{address}"), "--gossip-interval-ms", "20"]);
    until("the node joins", || two.json("/health")["status"] == "ok");
    let mut count = 0;
    while changed.load(Relaxed) < 20 && count < 2_000 {
        assert_eq!(one.ask("POST", "/counter", "1").0, 200);
        assert_eq!(two.ask("POST", "/set", &count.to_string()).0, 200);
        count += 1;
    }
    until("both have the same", || {
        let (one, two) = (one.json("/set")["count"].clone(), two.json("/counter")["value"].clone());
        (one, two) == (json!(count), json!(count))
    });
    assert_eq!(one.metric("rumormill_malformed_lines_total") + two.metric("rumormill_malformed_lines_total"), 0);
}

#[test]
fn slow_huge_or_non_http_clients_do_not_block_others() {
    let one = Node::start("n1", &["--max-line-bytes", "1000000", "--max-message-bytes", "100000"]);
    let before = one.memory();
    let half = |text: &[u8]| {
        let mut stream = one.connect();
        stream.write_all(text).unwrap();
        stream
    };
    let slow: Vec<_> = (0..200).map(|_| half(b"POST /set HTTP/1.1\r\nhost: loc")).collect();
    let waiting: Vec<_> =
        (0..50).map(|_| half(b"POST /set HTTP/1.1\r\nhost: localhost\r\ncontent-length: 9\r\n\r\n1")).collect();
    assert_eq!(one.ask("POST", "/set", "42").0, 200);
    assert_eq!(one.ask("POST", "/set", &"9".repeat(2_000_000)).0, 413);
    assert_eq!(one.ask_with("GET", "/set", &format!("x: {}\r\n", "y".repeat(100_000)), "").0, 431);
    assert_eq!(one.ask_with("GET", "/set", "origin: http://evil.example\r\n", "").0, 403);
    let mut nonsense = half(&noise(3).take(10_000).collect::<Vec<_>>());
    let _ = nonsense.read_to_end(&mut Vec::new());
    // Each of them is refused, or finds the connection closed.
    for mut stream in slow.into_iter().chain(waiting) {
        let _ = stream.read_to_end(&mut Vec::new());
    }
    until("they are counted", || one.metric("rumormill_http_requests_total{kind=\"broken\"}") >= 200);
    assert_eq!(one.metric("rumormill_http_requests_total{kind=\"foreign\"}"), 1);
    assert_eq!(one.json("/set")["values"], json!([42]));
    assert!(one.memory() < before + MEMORY, "{} bytes before, and {} now", before, one.memory());
}

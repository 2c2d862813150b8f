use std::assert_matches;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::write_queue::QUEUED_BYTES_MAX;
use super::*;

const LISTEN: [&str; 2] = ["127.0.0.1:0", "[::1]:0"];

/// A node with its public key.
fn node(secret: u8, listen: &[&str]) -> (Quic, Key) {
    let listen: Vec<_> = listen.iter().map(|address| address.parse().unwrap()).collect();
    let key = ed25519_dalek::SigningKey::from_bytes(&[secret; 32]).verifying_key().to_bytes();
    (Quic::bind(&[secret; 32], &listen, 1_000, Arc::default()).unwrap(), key)
}

/// Returns the ends of a new connection at `from` and at `to`, whose key is `key`.
async fn connect(from: &Quic, to: &Quic, key: Key) -> (QuicConnection, QuicConnection) {
    let keys = [key];
    let addresses = to.addresses();
    let (made, taken) = tokio::join!(from.dial(&keys, &addresses), to.accept());
    (made.unwrap(), taken.unwrap())
}

impl Inbox for mpsc::Sender<usize> {
    async fn deliver(&self, message: Bytes) -> bool {
        self.send(message.len()).await.is_ok()
    }
}

#[tokio::test]
async fn short_messages_do_not_overtake_a_bulk_transfer() {
    let (one, _) = node(1, &LISTEN[..1]);
    let (two, key) = node(2, &LISTEN[..1]);
    let (made, taken) = connect(&one, &two, key).await;
    let (inbox, mut received) = mpsc::channel(8);
    tokio::spawn(async move { taken.receive(Arc::new(inbox)).await });

    let sizes = [200_000, 100_000, 5_000, 10];

    for size in sizes {
        made.send_unreliable(vec![0; size].into()).await.unwrap();
    }

    for size in sizes {
        assert_eq!(received.recv().await, Some(size));
    }
}

#[tokio::test]
async fn an_abandoned_message_is_released_and_no_part_of_it_is_delivered() {
    let (one, _) = node(1, &LISTEN[..1]);
    let (two, key) = node(2, &LISTEN[..1]);
    let (made, taken) = connect(&one, &two, key).await;
    let (guard, released) = tokio::sync::oneshot::channel::<()>();

    // The peer does not read yet, so flow control keeps the call from finishing.
    let mut sent = std::pin::pin!(made.send_unreliable(crate::memory::pool::guarded(vec![0; HUGE_BYTES], guard)));
    assert!(timeout(Duration::from_millis(20), &mut sent).await.is_err());

    made.abandon_signal().notify_waiters();
    assert_eq!(futures_util::FutureExt::now_or_never(sent), Some(Ok(())));

    let (inbox, mut received) = mpsc::channel(8);
    tokio::spawn(async move { taken.receive(Arc::new(inbox)).await });
    made.send_reliable(vec![0; 10].into()).await.unwrap();
    assert_eq!(received.recv().await, Some(10));
    assert!(released.await.is_err());
}

#[tokio::test]
async fn unread_streams_are_bounded_and_delay_no_other_traffic() {
    let (one, _) = node(1, &LISTEN[..1]);
    let (two, key) = node(2, &LISTEN[..1]);
    let (gossip, gossip_end) = connect(&one, &two, key).await;
    let (tunnel, tunnel_end) = tokio::join!(one.dial_tunnel(key, two.addresses()[0]), two.accept());
    let tunnel = tunnel.unwrap();
    let tunnel_end = tunnel_end.unwrap();
    tunnel_end.allow_streams();

    // Each direction of each stream takes this much, and then blocks.
    let window = STREAM_WINDOW_BYTES as usize + QUEUED_BYTES_MAX;
    let mut streams = Vec::new();
    for _ in 0..8 {
        let mut opened = tunnel.open_stream().await.unwrap();
        opened.write_all(&vec![1; window]).await.unwrap();
        assert!(timeout(Duration::from_millis(20), opened.write_u8(1)).await.is_err());
        let mut accepted = tunnel_end.accept_stream().await.unwrap();
        accepted.write_all(&vec![7; window]).await.unwrap();
        assert!(timeout(Duration::from_millis(20), accepted.write_u8(7)).await.is_err());
        streams.push((opened, accepted));
    }

    gossip_end.send_reliable(Bytes::from_static(b"hello")).await.unwrap();
    assert_eq!(gossip.receive_first(5).await.unwrap(), "hello");

    // What was written arrives, although its writer is dropped.
    let (mut last, accepted) = streams.pop().unwrap();
    drop(accepted);
    assert_eq!(last.read_to_end(&mut Vec::new()).await.unwrap(), window);
}

#[tokio::test]
async fn every_stream_of_a_busy_tunnel_makes_progress() {
    let (one, _) = node(1, &LISTEN[..1]);
    let (two, key) = node(2, &LISTEN[..1]);
    let (tunnel, tunnel_end) = tokio::join!(one.dial_tunnel(key, two.addresses()[0]), two.accept());
    let tunnel = tunnel.unwrap();
    let tunnel_end = tunnel_end.unwrap();
    tunnel_end.allow_streams();
    tunnel.connection.set_send_window(2 * QUEUED_BYTES_MAX as u64);

    // A stream that is never read stays at the head of the queue.
    let mut unread = tunnel.open_stream().await.unwrap();
    unread.write_all(&vec![0; STREAM_WINDOW_BYTES as usize]).await.unwrap();
    let _ = timeout(Duration::from_millis(20), unread.write_u8(0)).await;
    let _unread_end = tunnel_end.accept_stream().await.unwrap();

    let streams = 16;
    let reply: Bytes = (0..STREAM_WINDOW_BYTES).map(|at| (at % 251) as u8).collect();
    let started = Arc::new(AtomicU64::new(0));
    let mut writers = tokio::task::JoinSet::new();
    for _ in 0..streams {
        let mut stream = tunnel.open_stream().await.unwrap();
        let reply = reply.clone();
        let started = Arc::clone(&started);
        writers.spawn(async move {
            let (start, rest) = reply.split_at(2 * QUEUED_BYTES_MAX);
            stream.write_all(start).await.unwrap();
            started.fetch_add(1, Relaxed);
            stream.write_all(rest).await.unwrap();
            started.load(Relaxed)
        });
    }

    assert_eq!(writers.join_all().await.into_iter().min(), Some(streams), "a reply ended before all had started");
    for _ in 0..streams {
        let mut received = Vec::new();
        tunnel_end.accept_stream().await.unwrap().read_to_end(&mut received).await.unwrap();
        assert!(received == reply);
    }
}

#[tokio::test]
async fn a_node_is_reached_at_any_address_but_only_with_its_key() {
    let (one, key) = node(1, &LISTEN);
    let (two, its_key) = node(2, &LISTEN);
    let silent = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    for address in two.addresses() {
        let keys = [key, its_key];
        let addresses = [silent.local_addr().unwrap(), address];
        let (made, taken) = tokio::join!(one.dial(&keys, &addresses), two.accept());
        let made = made.unwrap();
        let taken = taken.unwrap();
        assert_eq!(made.key(), its_key);
        assert_eq!(made.address(), Some(address));
        assert_eq!(taken.key(), key);

        made.send_reliable(Bytes::from_static(b"hello")).await.unwrap();
        assert_eq!(taken.receive_first(5).await.unwrap(), "hello");
        made.close(CloseReason::Duplicate);
        assert_eq!(taken.receive_first(5).await, Err(Disconnect::Closed(CloseReason::Duplicate)));
    }

    assert_eq!(one.dial(&[key], &two.addresses()).await.unwrap_err(), Disconnect::Closed(CloseReason::Stranger));

    // A node without an IPv6 socket cannot dial an IPv6 address.
    let (narrow, _) = node(3, &LISTEN[..1]);
    assert_matches!(narrow.dial(&[its_key], &two.addresses()[1..]).await, Err(Disconnect::Failed(_)));
}

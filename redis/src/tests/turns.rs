//! Memory that is not in use can always be taken back, and a request that will fit waits its turn.

use std::time::Duration;

use futures_util::future::join_all;
use rumormill_cluster::front_end::{Direction, Policy, Reservation};
use rumormill_core::id::mix;
use tokio::io::AsyncReadExt as _;
use tokio::time::{Instant, sleep};

use super::memory::{start, write_pages};
use super::{Client, Server, encode};
use crate::connection::CLIENT_TIMEOUT;
use crate::tests::seeds::seeds;

const SECOND: Duration = Duration::from_secs(1);
const PAGE_REPLY_BYTES: usize = "$100000\r\n\r\n".len() + 100_000;

fn mget(pages: usize) -> String {
    format!("MGET{}\r\n", " page:0".repeat(pages))
}

/// Requests pages in one command, and pauses before it reads each.
async fn read_pages(client: &mut Client, pages: usize, pause: Duration) {
    client.send(mget(pages)).await;
    let expected = format!("*{pages}\r\n");
    let mut bytes = vec![0; PAGE_REPLY_BYTES];
    client.0.read_exact(&mut bytes[..expected.len()]).await.unwrap();
    assert_eq!(String::from_utf8_lossy(&bytes[..expected.len()]), expected);

    for _ in 0..pages {
        sleep(pause).await;
        client.0.read_exact(&mut bytes).await.unwrap();
    }
}

/// Requests that each need a large part of the pool.
async fn make_large_requests(server: &Server) {
    let mut client = server.connect();
    let value = "v".repeat(100_000);
    let pages = server.shared.pool.capacity() / value.len();

    // The whole pipeline is sent before any reply is read.
    client.send(encode(&[b"ECHO", value.as_bytes()]).repeat(pages / 4)).await;
    for _ in 0..pages / 4 {
        assert_eq!(client.reply().await.len(), value.len());
    }

    client.expect("MULTI => +OK").await;
    for _ in 0..pages / 2 {
        assert_eq!(client.ask(&[b"EXISTS", value.as_bytes()]).await, "+QUEUED");
    }
    client.expect(&format!("EXEC => *{} :0 ...", pages / 2)).await;

    read_pages(&mut client, pages * 4 / 5, Duration::ZERO).await;
}

#[tokio::test(start_paused = true)]
async fn idle_slow_and_busy_clients_cause_no_refusal() {
    for seed in seeds(2) {
        let mut random = mix(seed);
        let mut below = |limit: usize| {
            random = mix(random.wrapping_add(1));
            random as usize % limit
        };

        // The store is either empty or full.
        let (budget_mib, full_pages) = [(32, 155), (48, 280)][below(2)];
        let (server, mut client) = start(budget_mib, Policy::NoEviction).await;
        write_pages(&mut client, if seed % 2 == 0 { 1 } else { full_pages }).await;
        make_large_requests(&server).await;

        // Many clients have grown their buffers, and are then idle.
        let mut idle: Vec<_> = (0..100 + below(100)).map(|_| server.connect()).collect();
        for client in &mut idle {
            let value = vec![b'v'; 20_000 + below(100_000)];
            assert_eq!(client.ask(&[b"ECHO", &value]).await.len(), value.len());
        }
        make_large_requests(&server).await;

        // One client stops reading, and one abandons a transaction.
        let mut stalled = server.connect();
        let mut abandoned = server.connect();
        stalled.send(mget(server.shared.pool.size() / 5 / PAGE_REPLY_BYTES)).await;
        abandoned.expect("MULTI => +OK").await;
        assert_eq!(abandoned.ask(&[b"ECHO", &vec![b'v'; 600_000]]).await, "+QUEUED");
        sleep(CLIENT_TIMEOUT).await;
        make_large_requests(&server).await;

        // Together, these readers need more than the pool.
        let readers = idle.iter_mut().take(40).map(|client| {
            let pages = 1 + below(10);
            let pause = SECOND / 2 * below(3) as u32;
            async move {
                for _ in 0..2 {
                    read_pages(client, pages, pause).await;
                }
            }
        });
        join_all(readers).await;
        for client in &mut idle {
            client.expect("PING => +PONG").await;
        }

        // Nothing stays reserved.
        drop((stalled, abandoned));
        sleep(SECOND).await;
        assert_eq!(server.shared.pool.used(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn every_kind_of_request_waits_for_an_exhausted_pool() {
    let (server, mut client) = start(32, Policy::NoEviction).await;
    for key in 0..40 {
        client.expect(&format!("SET {key:01000} v => +OK")).await;
    }
    let transaction = format!("MULTI => +OK\n{}EXEC => *900 ...", "EXISTS key => +QUEUED\n".repeat(900));

    for (direction, cases) in [
        (Direction::Output, "KEYS 0* => *40 ..."),
        (Direction::Output, "SCAN 0 MATCH 0* COUNT 99 => *2 0 *40 ..."),
        (Direction::Input, &transaction),
    ] {
        let mut client = server.connect();
        let mut others = Reservation::new(&server.shared.pool, direction);
        others.set(server.shared.pool.capacity());

        let release = async {
            sleep(10 * SECOND).await;
            drop(others);
        };
        tokio::join!(client.expect(cases), release);
    }
}

#[tokio::test(start_paused = true)]
async fn a_reply_is_refused_if_the_queue_never_moves() {
    let (server, mut client) = start(32, Policy::NoEviction).await;
    write_pages(&mut client, 1).await;
    let mut others = Reservation::new(&server.shared.pool, Direction::Output);
    others.set(server.shared.pool.capacity());

    server.connect().expect("GET page:0 => -OOM the buffers...\nSTRLEN page:0 => :100000").await;
}

#[tokio::test(start_paused = true)]
async fn a_small_reply_does_not_wait_for_slow_readers_of_large_ones() {
    let (server, mut client) = start(32, Policy::NoEviction).await;
    write_pages(&mut client, 155).await;
    client.expect("SETRANGE row 19999 x => :20000").await;

    for pages in 1..=10 {
        let slow = join_all((0..60 / pages).map(async |_| read_pages(&mut server.connect(), pages, 2 * SECOND).await));
        let small = async {
            sleep(SECOND / 2).await;
            let started = Instant::now();
            assert_eq!(server.connect().ask(&[b"GET", b"row"]).await.len(), 20_000);
            assert_eq!(started.elapsed(), Duration::ZERO, "beside readers of {pages} pages");
        };
        tokio::select! {
            _ = slow => panic!("the small reply should come first"),
            () = small => sleep(SECOND).await,
        }
    }
}

#[tokio::test(start_paused = true)]
async fn growing_requests_take_turns_and_do_not_wait_for_a_slow_one() {
    let (server, _client) = start(32, Policy::NoEviction).await;
    let name = vec![b'k'; 10_000];
    let count = server.shared.pool.capacity() / 5 / name.len();
    let transaction = [&b"MULTI\r\n"[..], &encode(&[b"EXISTS", &name]).repeat(count), b"EXEC\r\n"].concat();
    let command = encode(&[vec![&b"EXISTS"[..]], vec![&name[..]; count]].concat());

    for (request, replies) in [(transaction, count + 2), (command, 1)] {
        // One client never sends its last byte.
        let mut slow = server.connect();
        let started = Instant::now();
        slow.send(&request[..request.len() - 1]).await;

        // Each of the others needs a fifth of the pool.
        let work = async |_| {
            let mut client = server.connect();
            for part in request.chunks(50_000) {
                client.send(part).await;
                sleep(SECOND / 500).await;
            }
            for _ in 0..replies {
                let reply = client.reply().await;
                assert!(reply.starts_with(['+', '*', ':']), "{reply}");
            }
        };
        join_all((0..30).map(work)).await;

        assert!(started.elapsed() < 4 * SECOND, "{:?}", started.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn slow_uploads_delay_no_fast_transaction_and_each_other_only_in_a_crowded_pool() {
    let (server, _client) = start(128, Policy::NoEviction).await;
    let part = encode(&[b"EXISTS", &[b'k'; 1_000]]).repeat(20);

    // Returns how long the transaction has waited.
    let upload = async |pause: Duration| {
        let mut client = server.connect();
        let started = Instant::now();
        client.expect("MULTI => +OK").await;
        for _ in 0..25 {
            client.send(&part).await;
            for _ in 0..20 {
                assert_eq!(client.reply().await, "+QUEUED");
            }
            sleep(pause).await;
        }
        client.expect("EXEC => *500 ...").await;
        started.elapsed().saturating_sub(25 * pause)
    };

    // A third of the pool, and all of it.
    for (count, fits) in [(20, true), (60, false)] {
        let fast = async {
            for _ in 0..15 {
                sleep(SECOND).await;
                assert_eq!(upload(Duration::ZERO).await, Duration::ZERO, "beside {count} uploads");
            }
        };
        let (waits, ()) = tokio::join!(join_all((0..count).map(|_| upload(SECOND * 2 / 5))), fast);
        assert_eq!(waits.iter().all(Duration::is_zero), fits, "{waits:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn uploads_of_single_values_need_no_turn() {
    let (server, _client) = start(32, Policy::NoEviction).await;
    let request = encode(&[b"SET", b"key", &vec![b'v'; 500_000], b"EX", b"9"]);
    let upload = async |_| {
        let mut client = server.connect();
        client.send(&request[..400_000]).await;
        sleep(SECOND).await;
        client.send(&request[400_000..]).await;
        assert_eq!(client.reply().await, "+OK");
    };

    let started = Instant::now();
    join_all((0..8).map(upload)).await;

    // Each has waited only for its own pause.
    assert_eq!(started.elapsed(), SECOND);
}

#[tokio::test(start_paused = true)]
async fn beside_slow_readers_a_transaction_takes_one_value_of_the_largest_size_and_no_more() {
    let (server, mut client) = start(32, Policy::NoEviction).await;
    write_pages(&mut client, 155).await;
    let mut readers = Reservation::new(&server.shared.pool, Direction::Output);
    readers.set(server.shared.pool.capacity());

    // The request ends in the middle of `EXEC`, so the transaction is still open when the pool is checked.
    let set = encode(&[b"SET", b"key", &vec![b'v'; 1 << 20], b"XX"]);
    client.send(&[&b"MULTI\r\n"[..], &set, b"ECHO 'a b'\r\n*1\r\n$4\r\nEX"].concat()).await;
    for reply in ["+OK", "+QUEUED", "+QUEUED"] {
        assert_eq!(client.reply().await, reply);
    }
    assert!(server.shared.pool.used() <= server.shared.pool.size());

    client.send(b"EC\r\n").await;
    assert_eq!(client.reply().await, "*2 $-1 a b");

    client.send(&[&b"MULTI\r\n"[..], &set, &set, b"EXEC\r\n"].concat()).await;
    for reply in ["+OK", "+QUEUED", "-OOM the buffers", "-EXECABORT"] {
        assert!(client.reply().await.starts_with(reply), "{reply}");
    }
}

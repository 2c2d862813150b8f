//! Three nodes in primary mode: forwarding, access control, hand-over, stalled clients and the Sentinel port.

use std::cell::Cell;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use rumormill_cluster::front_end::access::Tokens;
use rumormill_cluster::front_end::{Count, Endpoint, STALLED_STREAMS_MAX};
use rumormill_cluster::test_support::{
    Clock, Config, Edit, Key, Network, Op, OpError, PrimaryMode, Shutdown, Supervisor,
};
use rumormill_core::ServiceApi as _;
use tokio::io::{AsyncWriteExt as _, BufReader, duplex};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::{Client, Port, SOCKET_BYTES, START_US, Server, core_options, encode, first_node, key_of, start_node};
use crate::context::{RedisConfig, Shared};
use crate::forward::Router;
use crate::sentinel;

const SECOND: Duration = Duration::from_secs(1);

thread_local!(static FIRST_NODE_SUSPENDED: Cell<Duration> = const { Cell::new(Duration::ZERO) });

/// A node whose clients are taken to the primary.
struct Node {
    supervisor: Supervisor,
    router: Arc<Router>,
    key: Key,
    tokens: Option<watch::Sender<Tokens>>,
    stop: watch::Sender<bool>,
}

impl Node {
    fn start(network: &Network, port: u16, mode: PrimaryMode, tokens: Option<&str>) -> Self {
        let name = format!("n{port}");
        let suspended = if port == 1 { || FIRST_NODE_SUSPENDED.get() } else { || Duration::ZERO };
        let core = rumormill_core::Config { gossip_interval_ms: Some(1_650), incarnation: 1, ..Default::default() };
        let config = Config {
            clock: Clock::simulated(START_US).with_suspends(suspended),
            seeds: vec![first_node()],
            expected_members: 3,
            primary_mode: mode,
            redis_endpoint: Some(Endpoint {
                host: None,
                port: 6_000 + port,
                sentinel_port: Some(26_000 + port),
                sentinel_host: None,
            }),
            ..Config::new(&name, core_options(core))
        };
        let supervisor = start_node(network, &name, port, config);

        let tokens = tokens.map(|text| watch::Sender::new(Tokens::parse(text).unwrap()));
        let config = RedisConfig { tokens: tokens.as_ref().map(watch::Sender::subscribe), ..RedisConfig::default() };
        let router = Router::new(Shared::new(supervisor.handle().clone(), config));
        let serving = Arc::clone(&router);
        tokio::spawn(async move { serving.serve_forwarded().await });

        Self { supervisor, router, key: key_of(&name), tokens, stop: watch::Sender::new(false) }
    }

    fn connect(&self) -> Client {
        let (ours, theirs) = duplex(SOCKET_BYTES);
        let router = Arc::clone(&self.router);
        let stops = self.stop.subscribe();
        tokio::spawn(async move { router.serve(Box::new(theirs), None, stops).await });
        Client(BufReader::new(ours))
    }

    fn sentinel(&self) -> Client {
        let (ours, theirs) = duplex(SOCKET_BYTES);
        let router = Arc::clone(&self.router);
        let stops = self.stop.subscribe();
        tokio::spawn(async move {
            sentinel::serve(Box::new(theirs), &router.shared, Ipv4Addr::LOCALHOST.into(), stops).await
        });
        Client(BufReader::new(ours))
    }

    /// The clients whose commands this node executes.
    fn clients(&self) -> usize {
        self.supervisor.handle().counts().redis_clients().try_into().unwrap()
    }

    fn replace_tokens(&self, text: &str) {
        self.tokens.as_ref().unwrap().send_replace(Tokens::parse(text).unwrap());
    }

    fn count(&self, count: Count) -> u64 {
        self.supervisor.handle().counts().get(count)
    }
}

/// Starts three nodes, of which the first becomes the primary.
async fn cluster_with(modes: [PrimaryMode; 3], tokens: [Option<&str>; 3]) -> (Network, [Node; 3]) {
    let network = Network::default();
    network.set_latency(Duration::from_millis(2));
    let nodes = [0, 1, 2].map(|at| Node::start(&network, at as u16 + 1, modes[at], tokens[at]));
    sleep(15 * SECOND).await;

    if nodes[0].count(Count::PrimaryElected) == 0 {
        // Another node was ready first. The successor has the lowest name.
        let first = nodes.iter().find(|node| node.count(Count::PrimaryElected) > 0).unwrap();
        first.supervisor.set_ready(false);
        sleep(SECOND).await;
        first.supervisor.set_ready(true);
        sleep(SECOND).await;
    }

    assert!(nodes.iter().all(|node| node.supervisor.handle().status().primary().as_deref() == Some("n1")));
    (network, nodes)
}

async fn cluster() -> (Network, [Node; 3]) {
    cluster_with([PrimaryMode::Majority; 3], [None; 3]).await
}

#[tokio::test(start_paused = true)]
async fn clients_of_all_nodes_see_one_server() {
    let (_network, [one, two, three]) = cluster().await;

    two.connect().expect("SET lock two NX => +OK").await;
    three.connect().expect("SET lock three NX => $-1\nGETDEL lock => two").await;
    one.connect().expect("GET lock => $-1").await;

    assert_eq!([&one, &two, &three].map(|node| node.count(Count::RedisForwarded)), [0, 1, 1]);
}

/// Sends a command and closes the sending side, as `nc -N` does. Returns the reply.
async fn ask_and_end_input(mut client: Client, command: &str) -> String {
    client.send(command).await;
    client.0.shutdown().await.unwrap();
    client.reply().await
}

#[tokio::test(start_paused = true)]
async fn a_client_that_ends_its_input_is_served_by_a_distant_primary() {
    let (network, [_one, two, _three]) = cluster().await;
    network.set_latency(Duration::from_millis(150));

    assert_eq!(ask_and_end_input(two.connect(), "INCR n\r\n").await, ":1");
}

#[tokio::test(start_paused = true)]
async fn a_client_that_ends_its_input_is_served_by_a_single_node_that_is_starting() {
    let configure = |config: &mut Config| config.primary_mode = PrimaryMode::Majority;
    let server = Server::start_in(&Network::default(), 1, RedisConfig::default(), 1 << 24, configure).await;
    server.node.set_ready(false);

    // The node elects itself only once it is ready.
    let client = Client(BufReader::new(Port::open(server.node.handle().clone()).connect()));
    let reply = tokio::spawn(ask_and_end_input(client, "INCR n\r\n"));
    sleep(SECOND).await;
    assert!(!reply.is_finished());
    server.node.set_ready(true);

    assert_eq!(reply.await.unwrap(), ":1");
}

#[tokio::test(start_paused = true)]
async fn killing_a_forwarded_client_by_its_address_disconnects_no_other() {
    for kill in ["CLIENT KILL ADDR {} => :1", "CLIENT KILL {} => +OK"] {
        let (_network, [one, two, three]) = cluster().await;
        let mut victim = two.connect();
        let mut others = [two.connect(), three.connect()];
        for other in &mut others {
            other.expect("PING => +PONG").await;
        }
        let info = victim.ask(&[b"CLIENT", b"INFO"]).await;
        let address = info.split(' ').find_map(|field| field.strip_prefix("addr=")).unwrap();

        one.connect().expect(&kill.replace("{}", address)).await;

        assert_eq!(victim.reply().await, "");
        for other in &mut others {
            other.expect("PING => +PONG").await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_without_the_option_votes_but_serves_its_own_clients() {
    let (network, [one, two, three]) =
        cluster_with([PrimaryMode::Majority, PrimaryMode::Off, PrimaryMode::Majority], [None; 3]).await;
    two.connect().expect("SET lock two NX => -ERR ...").await;

    // The third node has a majority only with the vote of the second.
    network.kill(one.key);

    three.connect().expect("SET lock three NX => +OK").await;
    assert!(three.supervisor.handle().counts().is_primary());
}

#[tokio::test(start_paused = true)]
async fn planned_stops_answer_every_command_that_runs_and_lose_no_write() {
    const INCREMENTS_MAX: u32 = 400;

    for stopping in [0, 1] {
        let stops_primary = stopping == 0;
        let (_network, nodes) = cluster().await;
        let clients = [0, 1, 2].map(|at| {
            let mut client = nodes[at].connect();
            tokio::spawn(async move {
                let mut answered = 0;
                while answered < INCREMENTS_MAX {
                    let reply = client.ask(&[b"INCR", b"n"]).await;
                    if !reply.starts_with(':') {
                        break;
                    }
                    answered += 1;
                    sleep(Duration::from_millis(1)).await;
                }
                answered
            })
        });
        sleep(SECOND / 4).await;

        let started = Instant::now();
        nodes[stopping].supervisor.shut_down(Shutdown::Stop);
        let answered: u32 = futures_util::future::try_join_all(clients).await.unwrap().into_iter().sum();

        nodes[2].connect().expect(&format!("GET n => {answered}")).await;
        // The stop has come while the clients were writing.
        assert!((100..3 * INCREMENTS_MAX).contains(&answered), "{answered}");
        if stops_primary {
            assert!(started.elapsed() < SECOND / 2, "{:?}", started.elapsed());
        }
        assert_eq!(nodes[0].count(Count::PrimaryHandedOver), u64::from(stops_primary));
    }
}

#[tokio::test(start_paused = true)]
async fn a_minority_disconnects_its_clients_and_refuses_new_ones() {
    let (network, [one, two, _three]) = cluster().await;
    let mut clients = [one.connect(), two.connect()];
    for client in &mut clients {
        client.expect("PING => +PONG").await;
    }

    network.cut_off(one.key);

    for client in &mut clients {
        assert_eq!(client.reply().await, "");
    }
    two.connect().expect("SET a 1 NX => +OK").await;
    one.connect().expect("SET a 2 NX => -LOADING this node cannot reach a primary...").await;
    assert!(one.supervisor.handle().status().is_missing_primary());

    // The minority still names the last primary, but a new node knows none.
    let cases = "
        SENTINEL MASTERS => *1 *18 name mymaster ip 127.0.0.1 port 6001 runid n1 flags s_down,master ...
        SENTINEL GET-MASTER-ADDR-BY-NAME mymaster => *2 127.0.0.1 6001
        SENTINEL CKQUORUM mymaster => -NOQUORUM ...";
    one.sentinel().expect(cases).await;
    let new = Node::start(&network, 4, PrimaryMode::Majority, None);
    new.sentinel().expect("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster => -IDONTKNOW ...").await;
}

#[tokio::test(start_paused = true)]
async fn an_unheard_primary_executes_a_pipeline_but_answers_no_write() {
    let (network, [one, two, three]) = cluster().await;
    one.connect().expect("SADD set a => :1\nWAIT 2 0 => :2").await;

    network.block([(one.key, two.key), (one.key, three.key)]);
    let mut clients = Vec::new();
    for request in ["SET lock a NX\r\nWAIT 1 0", "SADD set a", "MULTI\r\nDEL b\r\nEXEC", "INCR n"] {
        let mut client = one.connect();
        for _ in 0..20 {
            client.send(format!("{request}\r\n")).await;
            sleep(SECOND / 1_000).await;
        }
        clients.push(client);
    }

    // A connection runs only a limited number of batches ahead of their confirmation.
    let count = one.supervisor.handle().read(|member, now| {
        let key = rumormill_core::typed::Key::new(0, b"n");
        member.keys(now).get(&key).and_then(|found| Some(found.string_bytes()?.into_owned()))
    });
    assert_eq!(count.await, Ok(Some(b"16".into())));

    // Only the reads that could show those writes wait for them.
    one.connect().expect("GET untouched => $-1").await;
    for request in ["GET n", "DBSIZE", "EXISTS untouched lock"] {
        let mut client = one.connect();
        client.send(format!("{request}\r\n")).await;
        clients.push(client);
    }
    for client in &mut clients {
        assert_eq!(client.reply().await, "");
    }
    sleep(SECOND).await;
    assert_eq!(one.count(Count::PrimaryDeposed), 1);
}

/// Gossip sends only the counter's latest value, which comes after all the large values.
#[tokio::test(start_paused = true)]
async fn a_crash_in_a_transfer_loses_no_superseded_acknowledged_value() {
    // Either both followers are torn, or only the one with the lowest name.
    for slow in [0, 1] {
        let (network, nodes) = cluster().await;
        let mut counter = nodes[0].connect();
        let mut filler = nodes[0].connect();
        counter.expect("INCR n => :1\nWAIT 2 0 => :2").await;

        // Each value takes a second. The second increment follows the first value.
        network.set_bandwidth(nodes[slow].key, 100_000);
        for key in 0..8 {
            filler.send(encode(&[b"SET", &[b'a' + key], &[b'x'; 100_000]])).await;
            sleep(SECOND / 50).await;
            if key == 0 {
                counter.send("INCR n\r\n").await;
                sleep(SECOND / 50).await;
            }
        }

        // The third increment supersedes the second, which is then acknowledged.
        network.block((slow == 1).then_some((nodes[0].key, nodes[2].key)));
        filler.send("INCR n\r\n").await;
        sleep(3 * SECOND).await;
        assert_eq!(counter.reply().await, ":2");

        network.kill(nodes[0].key);
        network.set_bandwidth(nodes[slow].key, 1 << 30);

        // The third was never acknowledged, so it may or may not count.
        let next = nodes[2].connect().ask(&[b"INCR", b"n"]).await;
        assert!(next == ":3" || next == ":4", "{slow}: {next}");
    }
}

#[tokio::test(start_paused = true)]
async fn forwarded_clients_with_unread_pipelines_behind_a_wait_are_limited() {
    // With one follower down, `WAIT 2 0` never returns.
    let (network, [one, two, three]) = cluster().await;
    network.kill(three.key);

    let mut waiting: Vec<_> = (0..STALLED_STREAMS_MAX + 6).map(|_| two.connect()).collect();
    for client in &mut waiting {
        client.send(format!("SET a 1\r\nWAIT 2 0\r\n{}", "PING\r\n".repeat(20_000))).await;
    }
    sleep(3 * SECOND).await;

    assert_eq!(one.clients(), STALLED_STREAMS_MAX);
}

#[tokio::test(start_paused = true)]
async fn an_edit_is_refused_without_a_primary_and_confirmed_with_one() {
    let (network, [one, two, _three]) = cluster().await;
    network.cut_off(one.key);
    sleep(15 * SECOND).await;
    assert!(one.supervisor.handle().status().is_missing_primary());

    // An edit is what HTTP and the library write.
    let key = rumormill_core::typed::Key::new(0, b"n").into_owned();
    let increment = || Op::Edit { key: key.clone(), edit: Edit::Increment { delta: 5 }, ttl_ms: None };
    assert_eq!(one.supervisor.handle().execute(increment()).await, Err(OpError::NoMajority));
    two.connect().expect("INCR n => :1").await;

    network.heal(one.key);
    sleep(30 * SECOND).await;
    one.supervisor.handle().execute(increment()).await.unwrap();
    two.connect().expect("GET n => 6").await;
}

#[tokio::test(start_paused = true)]
async fn a_resumed_primary_checks_its_followers_before_it_executes() {
    let (network, [one, _two, _three]) = cluster().await;
    let mut client = one.connect();
    client.expect("PING => +PONG").await;

    // After a suspension, the lease has run out.
    FIRST_NODE_SUSPENDED.set(3 * SECOND);
    client.send("SET a 1\r\n").await;
    assert!(timeout(SECOND / 2, client.reply()).await.is_err());

    network.cut_off(one.key);
    assert_eq!(client.reply().await, "");
}

#[tokio::test(start_paused = true)]
async fn a_pipeline_stops_when_the_lease_ends_within_a_batch() {
    // The process is suspended for 3 s once it has read the clock this often.
    thread_local!(static READINGS_LEFT: Cell<u64> = const { Cell::new(u64::MAX) });
    let suspended = || {
        let readings_left = READINGS_LEFT.get();
        READINGS_LEFT.set(readings_left.saturating_sub(1));
        if readings_left == 0 { 3 * SECOND } else { Duration::ZERO }
    };
    let configure = |config: &mut Config| {
        config.primary_mode = PrimaryMode::Majority;
        config.clock = config.clock.with_suspends(suspended);
    };
    let server = Server::start_in(&Network::default(), 1, RedisConfig::default(), 1 << 24, configure).await;
    sleep(SECOND).await;
    let mut client = server.connect();
    client.expect("INCR n => :1").await;

    let readings = 100;
    READINGS_LEFT.set(readings);
    client.send("INCR n\r\n".repeat(200)).await;
    sleep(SECOND / 2).await;

    // Each write reads the clock at least once. The count includes the write before the pipeline.
    let writes = server.node.handle().counts().get(Count::RedisWrite);
    assert!((2..=1 + readings).contains(&writes));
}

#[tokio::test(start_paused = true)]
async fn a_forwarded_client_has_the_lower_role_of_both_nodes() {
    let primary = "admin 0000000000000000\nadmin 1111111111111111\nread 2222222222222222\nadmin 3333333333333333";
    let entry = "read 1111111111111111\nadmin 2222222222222222\nwrite 3333333333333333\nadmin 4444444444444444";
    let (_network, [one, two, three]) =
        cluster_with([PrimaryMode::Majority; 3], [Some(primary), Some(entry), None]).await;

    let cases = "
        GET a => -NOAUTH ...
        AUTH 0000000000000000 => -WRONGPASS ...
        AUTH 4444444444444444 => -WRONGPASS ...
        AUTH 1111111111111111 => +OK
        SET a 1 => -NOPERM ...
        HELLO 2 AUTH default 2222222222222222 => *14 ...
        SET a 1 => -NOPERM ...
        AUTH 3333333333333333 => +OK
        SET a 1 => +OK";
    let mut client = two.connect();
    client.expect(cases).await;
    three.connect().expect("GET a => -NOAUTH ...").await;

    // A new token on the entry node disconnects nobody.
    two.replace_tokens(&format!("{entry}\nread 5555555555555555"));
    client.expect("SET a 2 => +OK").await;

    // When the primary reloads its file, the entry node's lower role still applies.
    let mut reader = two.connect();
    reader.expect("AUTH 1111111111111111 => +OK").await;
    one.replace_tokens(primary);
    reader.expect("SET a 3 => -NOPERM ...").await;

    // A lower role on the entry node disconnects its clients.
    two.replace_tokens("read 3333333333333333");
    assert_eq!(client.ask(&[b"SET", b"a", b"4"]).await, "");
    two.connect().expect("AUTH 3333333333333333 => +OK\nSET a 5 => -NOPERM ...\nGET a => 2").await;
}

#[tokio::test(start_paused = true)]
async fn a_primary_without_tokens_refuses_the_clients_of_a_node_that_has_them() {
    let tokens = [None, Some("admin 0000000000000000"), None];
    let (_network, [_one, two, _three]) = cluster_with([PrimaryMode::Majority; 3], tokens).await;
    two.connect().expect("FLUSHALL => -ERR this node requires a password...").await;
}

#[tokio::test(start_paused = true)]
async fn a_paused_subscriber_misses_nothing_while_memory_is_free() {
    const MESSAGES: usize = 60;

    let (_network, [one, two, _three]) = cluster().await;
    let mut subscribers = [one.connect(), two.connect()];
    let mut publisher = one.connect();
    for subscriber in &mut subscribers {
        subscriber.expect("SUBSCRIBE a => *3 subscribe a :1").await;
    }

    // The messages exceed the sockets' buffers, and the pause exceeds every timeout.
    for _ in 0..MESSAGES {
        assert_eq!(publisher.ask(&[b"PUBLISH", b"a", &[b'x'; 10_000]]).await, ":2");
    }
    sleep(40 * SECOND).await;

    for number in 0..MESSAGES {
        for subscriber in &mut subscribers {
            assert!(subscriber.reply().await.starts_with("*3 message a xxx"), "{number}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn stalled_clients_are_disconnected_and_delay_nobody() {
    let (_network, [one, two, _three]) = cluster().await;
    let mut active = two.connect();
    assert_eq!(active.ask(&[b"SET", b"large", &[b'x'; 100_000]]).await, "+OK");

    let mut stalled: Vec<_> = (0..STALLED_STREAMS_MAX + 6).map(|_| two.connect()).collect();
    for client in &mut stalled {
        client.send("GET large\r\n").await;
    }

    // Those beyond the limit are disconnected after a second, and the others after the timeout.
    for (seconds, still_stalled) in [(2, STALLED_STREAMS_MAX), (15, 0)] {
        sleep(seconds * SECOND).await;
        active.expect("INCR n => :...\nWAIT 2 100 => :2").await;
        assert_eq!(one.clients(), 1 + still_stalled);
    }
}

#[tokio::test(start_paused = true)]
async fn hello_on_the_sentinel_port_has_the_fields_of_redis_sentinel() {
    let (_network, [one, _two, _three]) = cluster().await;
    for id in 1..=2 {
        let fields = format!("server redis version 7.0.0 proto :2 id :{id} mode sentinel modules *0");
        one.sentinel().expect(&format!("HELLO 2 => *12 {fields}\nCLIENT ID => :{id}")).await;
    }
}

#[tokio::test(start_paused = true)]
async fn sentinel_failover_moves_the_primary_with_its_data() {
    let (_network, [one, two, _three]) = cluster().await;
    one.connect().expect("SET plan gold => +OK").await;
    assert!(one.connect().ask(&[b"INFO", b"replication"]).await.contains("connected_slaves:2"));
    let mut subscriber = two.sentinel();
    subscriber.expect("SUBSCRIBE +switch-master => *3 subscribe +switch-master :1").await;

    two.sentinel()
        .expect("SENTINEL FAILOVER other => -ERR No such master ...\nSENTINEL FAILOVER mymaster => +OK")
        .await;

    assert_eq!(subscriber.reply().await, "*3 message +switch-master mymaster 127.0.0.1 6001 127.0.0.1 6002");
    one.connect().expect("GET plan => gold").await;
}

#[tokio::test(start_paused = true)]
async fn the_sentinel_port_names_the_primary_and_announces_its_successor() {
    let (network, [one, two, _three]) =
        cluster_with([PrimaryMode::Majority; 3], [Some("metrics 0000000000000000"); 3]).await;
    let cases = "
        SENTINEL MASTERS => -NOAUTH ...
        AUTH 1111111111111111 => -WRONGPASS ...
        AUTH 0000000000000000 => +OK
        GET a => -ERR unknown command 'GET'...
        ROLE => *2 sentinel *1 mymaster
        SENTINEL GET-MASTER-ADDR-BY-NAME mymaster => *2 127.0.0.1 6001
        SENTINEL GET-MASTER-ADDR-BY-NAME other => *-1
        SENTINEL MASTER other => -ERR No such master ...
        SENTINEL MASTERS => *1 *18 name mymaster ip 127.0.0.1 port 6001 runid n1 flags master num-slaves 2 num-other-sentinels 2 ...
        SENTINEL REPLICAS mymaster => *2 *16 name n2 ip 127.0.0.1 port 6002 runid n2 flags slave ...
        SENTINEL SLAVES mymaster => *0
        SENTINEL CKQUORUM mymaster => +OK 3 usable Sentinels
        SENTINEL FAILOVER mymaster => -NOPERM ...
        SENTINEL SENTINELS mymaster => *2 *10 name n1 ip 127.0.0.1 port 26001 ...
        SUBSCRIBE +switch-master => *3 subscribe +switch-master :1
        PING => *2 pong ...";
    let mut resp2 = two.sentinel();
    let mut resp3 = two.sentinel();
    resp2.expect(cases).await;
    let master = "master0:name=mymaster,status=ok,address=127.0.0.1:6001,slaves=2,sentinels=3";
    assert!(resp2.ask(&[b"INFO"]).await.contains(master));
    resp3.expect("HELLO 3 AUTH default 0000000000000000 => %6 ...\nPSUBSCRIBE [-+]sdown => >3...").await;

    network.kill(one.key);

    assert_eq!(resp2.reply().await, "*3 message +switch-master mymaster 127.0.0.1 6001 127.0.0.1 6002");
    resp2.expect("UNSUBSCRIBE => *3 unsubscribe +switch-master :0\nPING => +PONG").await;

    let mut replies = Vec::new();
    while replies.last().is_none_or(|reply: &String| !reply.contains("master")) {
        replies.push(resp3.reply().await);
    }
    assert!(replies.join(" ").ends_with(">4 pmessage [-+]sdown +sdown master mymaster 127.0.0.1 6001"), "{replies:?}");

    // A command may have 4 KiB on this port.
    resp2.send([b'x'; 5_000]).await;
    assert!(resp2.reply().await.starts_with("-ERR Protocol error"));
}

//! Nodes on the real transport: ports, credentials, addresses and failure detection.

use std::assert_matches;
use std::net::SocketAddr;

use rumormill_cluster::runner::identity::{new_secret, public_key};
use rumormill_cluster::{Builder, Error, Member, Node};
use tempfile::TempDir;
use tokio::net::UdpSocket;
use tokio::time::{Instant, sleep, timeout};

use crate::ports::Ports;
use crate::{MINUTE, SECOND, SECRET, joined, member};

fn on_quic(name: &str, address: SocketAddr) -> Builder {
    Node::builder(name).secret(SECRET).listen(address)
}

fn any_port() -> SocketAddr {
    ([127, 0, 0, 1], 0).into()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn the_port_is_free_as_soon_as_stop_returns() {
    // Several nodes at once delay the task that closes a socket.
    let ports = Ports::<16>::reserve().await;
    let restarts = ports.addresses().into_iter().map(|address| async move {
        for _ in 0..8 {
            let node = on_quic("one", address).start().await.unwrap();
            node.stop().await.unwrap();
            drop(std::net::UdpSocket::bind(node.local_addr()).unwrap());
        }
    });
    restarts.collect::<tokio::task::JoinSet<_>>().join_all().await;
}

#[tokio::test]
#[ignore = "slow; the gate runs it"]
async fn a_leave_that_times_out_frees_its_port_and_ends_its_tasks() {
    let ports = Ports::reserve().await;
    let [address] = ports.addresses();
    let small = joined(on_quic("small", any_port()).max_keys(64)).await;
    let leaver = joined(on_quic("leaver", address).join([format!("small@{}", small.local_addr())])).await;
    // The peer cannot store this many keys, so it never confirms the hand-over.
    for key in 0..200 {
        leaver.map::<u8>("map").insert(&key.to_string(), &1).copies(1).await.unwrap();
    }

    assert_matches!(leaver.leave().await, Err(Error::Unconfirmed { .. }));
    drop(std::net::UdpSocket::bind(leaver.local_addr()).unwrap());

    let _ = small.stop().await;
    let tasks = || tokio::runtime::Handle::current().metrics().num_alive_tasks();
    let ended = async {
        while tasks() > 0 {
            sleep(SECOND / 50).await;
        }
    };
    assert!(timeout(MINUTE, ended).await.is_ok(), "{} tasks remain", tasks());
}

#[tokio::test]
async fn members_can_join_a_port_that_the_system_has_assigned() {
    let one = joined(on_quic("one", any_port())).await;
    let two = joined(on_quic("two", any_port()).join([one.local_addr().to_string()])).await;
    assert_eq!(member(&two, "one").address(), Some(one.local_addr()));

    let taken = on_quic("three", one.local_addr()).start().await.unwrap_err();
    assert_matches!(&taken, Error::Options(why) if why.contains(&one.local_addr().to_string()), "{taken}");
}

#[tokio::test]
async fn a_node_rejects_writes_once_a_newer_process_has_its_name() {
    let seed = joined(on_quic("seed", any_port()).cluster_name("named")).await;
    // A node without a cluster name connects to any cluster.
    let builder = on_quic("twin", any_port()).join([format!("seed@{}", seed.local_addr())]);
    let older = joined(builder.clone()).await;
    let newer = joined(builder).await;

    let replaced = async {
        while older.is_ready() {
            sleep(SECOND / 50).await;
        }
    };
    timeout(MINUTE, replaced).await.unwrap();

    assert_matches!(older.map::<u8>("map").insert("key", &1).await, Err(Error::NotJoined(_)));
    newer.map::<u8>("map").insert("key", &2).copies(2).await.unwrap();
}

#[tokio::test]
async fn nodes_with_key_files_admit_only_the_listed_peers() {
    let folder = TempDir::new().unwrap();
    let [one_key, two_key, _] = ["one", "two", "three"].map(|name| {
        let key = new_secret();
        std::fs::write(folder.path().join(name), format!("{key}\n")).unwrap();
        format!("{name}={}", public_key(&key).unwrap())
    });

    // All three also have the same secret, over which the key takes precedence.
    let with_key = |name, peer: &String| on_quic(name, any_port()).key_file(folder.path().join(name)).peers([peer]);
    let one = joined(with_key("one", &two_key)).await;
    let seed = [format!("one@{}", one.local_addr())];
    let three = with_key("three", &one_key).join(&seed).start_empty().await.unwrap();
    let two = joined(with_key("two", &one_key).join(&seed)).await;

    two.map::<u8>("map").insert("key", &1).copies(2).await.unwrap();
    assert_matches!(three.joined(SECOND).await, Err(Error::NotJoined(_)));
    assert_eq!(one.map::<u8>("map").get("key").unwrap(), Some(1));
    assert_eq!(one.members().len(), 2);
}

#[tokio::test]
async fn members_dial_the_advertised_address() {
    let public = UdpSocket::bind(any_port()).await.unwrap();
    let one = joined(on_quic("one", any_port())).await;
    let ports = Ports::reserve().await;
    let [address] = ports.addresses();
    let two = on_quic("two", address).advertise(public.local_addr().unwrap());

    // The address from which it has connected is tried first, and no longer answers.
    let two = joined(two.join([format!("one@{}", one.local_addr())])).await;
    two.stop().await.unwrap();

    let (_, from) = timeout(MINUTE, public.recv_from(&mut [0; 2_048])).await.unwrap().unwrap();
    assert_eq!(from, one.local_addr());
}

/// Passes datagrams between `server` and its only client.
async fn forward(socket: &UdpSocket, server: SocketAddr, client: SocketAddr) {
    let mut buffer = vec![0; 1 << 16];
    while let Ok((len, from)) = socket.recv_from(&mut buffer).await {
        socket.send_to(&buffer[..len], if from == server { client } else { server }).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_silent_connection_is_given_up_within_six_seconds() {
    let link = UdpSocket::bind(any_port()).await.unwrap();
    let one = joined(on_quic("one", any_port())).await;
    let two =
        on_quic("two", any_port()).join([format!("one@{}", link.local_addr().unwrap())]).start_empty().await.unwrap();

    // The link forwards for a minute, and then falls silent.
    let _ = timeout(MINUTE, forward(&link, one.local_addr(), two.local_addr())).await;
    let views = || [member(&one, "two"), member(&two, "one")];
    let uses_link = |peer: &Member| peer.is_reachable() && peer.address() == link.local_addr().ok();
    assert!(views().iter().all(uses_link), "{:?}", views());

    let silent_since = Instant::now();
    while views().iter().any(uses_link) {
        assert!(silent_since.elapsed() < 6 * SECOND, "{:?}", views());
        sleep(SECOND / 20).await;
    }
    assert!(silent_since.elapsed() > 2 * SECOND, "a short silence is no failure");
}

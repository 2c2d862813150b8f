//! A program against the API that release 0.1.8 added. A later version must compile it unchanged and print the same.
//!
//! It prints only documented behaviour: no error texts.

use std::net::SocketAddr;
use std::time::Duration;

use rumormill_cluster::test_util::Network;
use rumormill_cluster::{Error, Member, Node};

const _: fn(&Node) -> SocketAddr = Node::local_addr;
const _: fn(&Member) -> u64 = Member::generation;

/// What `node` knows about the member `name` after two seconds.
async fn member(node: &Node, name: &str) -> Member {
    tokio::time::sleep(Duration::from_secs(2)).await;
    node.members().into_iter().find(|member| member.name() == name).expect("it is a member")
}

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn main() -> Result<(), Error> {
    let network = Network::new();
    let [one, two] = network.start(["one", "two"]).await;

    let unlabelled = member(&one, "two").await;
    println!("its address is known: {}", unlabelled.address() == Some(two.local_addr()));
    println!("it has a generation: {}", unlabelled.generation() != 0);

    two.set_label("zone", "west")?;
    two.set_label(String::from("load"), String::from("7"))?;
    let labelled = member(&one, "two").await;
    println!("labels: {:?}", Vec::from_iter(labelled.labels()));
    println!("equal to its clone: {}", labelled == labelled.clone());
    println!("equal without its labels: {}", labelled == unlabelled);
    println!("same generation: {}", labelled.generation() == unlabelled.generation());

    let too_large = two.set_label("load", "7".repeat(2_000));
    println!("a large label is refused: {}", matches!(too_large, Err(Error::Options(_))));

    two.remove_label("zone");
    two.remove_label("missing");
    println!("labels: {:?}", Vec::from_iter(member(&one, "two").await.labels()));

    let stop = tokio::spawn(two.stop());
    drop(two);
    println!("a spawned stop succeeds: {}", matches!(stop.await, Ok(Ok(()))));
    Ok(())
}

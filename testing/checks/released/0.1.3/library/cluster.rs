//! What 0.1.3 added to `rumormill-cluster`: typed keys and eviction.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::time::Duration;

use axum::response::IntoResponse;
use rumormill_cluster::test_util::Network;
use rumormill_cluster::{Error, Iter, Key, PendingWrite, Value, Watch};
use tokio::time::sleep;

const MINUTE: Duration = Duration::from_secs(60);

fn show<T: Debug>(what: &str, result: Result<T, Error>) {
    let error = match result {
        Ok(value) => return println!("{what}: {value:?}"),
        Err(error) => error,
    };
    let kind = match &error {
        Error::WrongType(why) => format!("WrongType({})", !String::is_empty(why)),
        Error::Options(_) => "Options".into(),
        Error::Full { .. } => "Full".into(),
        _ => "another".into(),
    };
    println!("{what}: {kind}, nothing changed {}, status {}", error.nothing_changed(), error.clone().into_response().status().as_u16());
}

fn describe(value: Option<Value>) -> String {
    match value {
        Some(Value::String(bytes)) => format!("string {:?}", Vec::<u8>::clone(&bytes)),
        Some(Value::Hash(fields)) => format!("hash {:?}", BTreeMap::<Vec<u8>, Vec<u8>>::clone(&fields)),
        Some(Value::Set(members)) => format!("set {:?}", BTreeSet::<Vec<u8>>::clone(&members)),
        Some(Value::SortedSet(scores)) => format!("sorted set {:?}", Vec::<(Vec<u8>, f64)>::clone(&scores)),
        Some(_) => "another".into(),
        None => "missing".into(),
    }
}

pub async fn types() -> Result<(), Error> {
    fn shared<T: Clone + Debug + Send + Sync + 'static>() {}
    shared::<(Key, Value)>();
    let network = Network::new();
    let [n1, n2] = network.start(["n1", "n2"]).await;
    sleep(MINUTE).await;
    let [string, counter, hash, set, board]: [Key; 5] = ["string", "counter", "hash", "set", "board"].map(|name| n1.key(format!("app/{name}")));

    let write: PendingWrite = string.set(b"\x00\xff");
    write.copies(2).await?;
    show::<Option<Vec<u8>>>("get", string.get().await);
    show::<i64>("count of a missing key", counter.count().await);
    let write: PendingWrite<i64> = counter.increment(42);
    show("increment", write.await);
    show("overflow", counter.increment(i64::MAX).await);
    show("count of a string", string.count().await);

    let writes: [PendingWrite<bool>; 3] = [hash.set_field("old", "x"), set.insert("old"), board.set_score("old", 1.0)];
    for write in writes {
        show("new", write.await);
    }
    show::<i64>("increment_field", hash.increment_field("a", 7).await);
    println!("insert twice: {} {}", set.insert([255]).await?, set.insert(vec![255]).await?);
    show::<f64>("increment_score", board.increment_score("a", 2.5).await);
    show("set_score", board.set_score("b", -1.0).await);
    show("NaN", board.set_score("b", f64::NAN).await);
    for _ in 0..2 {
        let found: (Option<Vec<u8>>, bool, Option<f64>) = (hash.field("old").await?, set.contains("old").await?, board.score("old").await?);
        let removed: [bool; 3] = [hash.remove_field("old").await?, set.remove("old").await?, board.remove_score("old").await?];
        println!("found {found:?}, removed {removed:?}");
    }
    show("get of a hash", hash.get().await);
    show("insert into a sorted set", board.insert("a").await);

    n1.key_in(15, "app/string")?.set("15").copies(2).await?;
    show("database 15", n2.key_in(15, b"app/string")?.count().await);
    show("database 16", n1.key_in(16, "key").map(drop));
    sleep(MINUTE).await;
    let map = n2.map::<String>("app");
    let names: Iter<String> = map.keys();
    for name in names {
        let name = name?;
        let value = map.key(&name).value().await?;
        assert!(value == n1.key(format!("app/{name}")).value().await?);
        println!("{name}: {}", describe(value));
    }
    Ok(())
}

pub async fn ttls_and_watches() -> Result<(), Error> {
    let network = Network::new();
    let [n1, n2] = network.start(["n1", "n2"]).await;
    sleep(MINUTE).await;
    let window: Key = n1.key("window").with_ttl(10 * MINUTE);
    let minutes = async || window.ttl().await.unwrap().map(|ttl: Duration| (ttl.as_secs() + 30) / 60);
    let mut watch: Watch<Option<Value>> = n2.key("window").watch();
    println!("watched: {}", describe(watch.next().await?));
    for _ in 0..2 {
        println!("increment: {} {:?}", window.increment(1).await?, minutes().await);
        sleep(MINUTE).await;
        println!("watched: {}", describe(watch.next().await?));
    }
    println!("expire: {} {:?}", window.expire(60 * MINUTE).await?, minutes().await);
    println!("persist: {} {:?}", window.persist().await?, minutes().await);
    show::<()>("delete", window.delete().copies(2).await);
    println!("watched: {}", describe(watch.next().await?));
    println!("a missing key: {} {}", window.expire(MINUTE).await?, window.persist().await?);
    window.set("x").await?;
    println!("set: {:?}", minutes().await);
    sleep(11 * MINUTE).await;
    println!("later: {}", describe(window.value().await?));
    Ok(())
}

pub async fn eviction() -> Result<(), Error> {
    show("unknown policy", Network::new().builder("n1").eviction(String::from("oldest")).start().await.map(drop));
    for policy in ["noeviction", "allkeys-lru", "volatile-lru", "volatile-ttl"] {
        let network = Network::new();
        let node = network.builder("n1").max_keys(200).eviction(policy).start().await?;
        node.joined(MINUTE).await?;
        sleep(MINUTE).await;
        let mut result = Ok(());
        for number in 0..300 {
            result = result.and(node.key(format!("page/{number}")).with_ttl(60 * MINUTE).set("x").await);
            sleep(Duration::from_millis(10)).await;
        }
        show(policy, result);
    }
    Ok(())
}

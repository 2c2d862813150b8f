//! Values beyond 1 MiB, which need a sufficient budget.

use rumormill_cluster::front_end::Policy;
use rumormill_cluster::test_support::{Config, Network};

use super::Server;
use super::memory::set_budget;
use crate::context::RedisConfig;

#[tokio::test(start_paused = true)]
async fn a_value_may_have_one_32nd_of_the_budget() {
    let configure = |config: &mut Config| set_budget(config, 128, Policy::NoEviction);
    let redis = RedisConfig { local_nx: vec!["*".into()], ..RedisConfig::default() };
    let server = Server::start_in(&Network::default(), 1, redis, 16 << 20, configure).await;
    let mut client = server.connect();
    let oversized = vec![b'v'; (4 << 20) + 1];
    let largest = &oversized[1..];

    assert_eq!(client.ask(&[b"SET", b"a", largest]).await, "+OK");
    assert_eq!(client.ask(&[b"HSET", b"h", b"f", largest]).await, ":1");
    assert_eq!(client.ask(&[b"HGET", b"h", b"f"]).await.len(), largest.len());

    assert!(client.ask(&[b"SET", b"a", &oversized]).await.contains("1/32 of --max-memory, which is 4194304 bytes"));
    client.expect("APPEND a v => -ERR the value is too large...\nSTRLEN a => :4194304").await;
}

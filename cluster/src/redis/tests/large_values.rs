//! Values beyond 1 MiB, which need feature level 2 and a sufficient budget.

use rumormill_core::storage::{Heap, Storage as _};

use super::Server;
use crate::config::Config;
use crate::memory::{Memory, MemoryOptions};
use crate::redis::context::RedisConfig;
use crate::transport::memory::Network;

#[tokio::test(start_paused = true)]
async fn a_value_may_have_one_32nd_of_the_budget() {
    let configure = |config: &mut Config| {
        let (options, mut limits) = (MemoryOptions { max_memory: Some(128 << 20), ..Default::default() }, Heap::LIMITS);
        config.memory = Some(Memory::derive(options, &mut limits));
        (config.core.limits, config.core.feature_level) = (Some(limits), 2);
    };
    let redis = RedisConfig { local_nx: vec!["*".into()], ..RedisConfig::default() };
    let server = Server::start_in(&Network::default(), 1, redis, 16 << 20, configure).await;
    let (mut client, value) = (server.connect(), vec![b'v'; (4 << 20) + 1]);
    assert_eq!(client.ask(&[b"SET", b"a", &value[1..]]).await, "+OK");
    assert_eq!(client.ask(&[b"HSET", b"h", b"f", &value[1..]]).await, ":1");
    assert_eq!(client.ask(&[b"HGET", b"h", b"f"]).await.len(), 4 << 20);
    assert!(client.ask(&[b"SET", b"a", &value]).await.contains("1/32 of --max-memory, which is 4194304 bytes"));
    client.expect("APPEND a v => -ERR the value is too large...\nSTRLEN a => :4194304").await;
}

#[tokio::test(start_paused = true)]
async fn a_value_may_have_1_mib_at_level_1() {
    let (server, value) = (Server::with_defaults().await, vec![0xff; (1 << 20) + 1]);
    let mut client = server.connect();
    assert_eq!(client.ask(&[b"SET", b"a", &value[1..]]).await, "+OK");
    assert!(client.ask(&[b"SET", b"a", &value]).await.contains("more than 1 MiB needs feature level 2"));
}

//! The options and the listener of the Redis front end.

use std::sync::Arc;

use clap::Args;
use clap::builder::BoolishValueParser;
use rumormill_cluster::runner::Handle;
use rumormill_cluster::runner::access::{self, tls};
use rumormill_cluster::runner::ballot::{Endpoint, PrimaryMode};
use rumormill_redis::{RedisConfig, serve};
use tokio::sync::watch;

use crate::failure::Failure;
use crate::primary::PrimaryOptions;
use crate::redis_listeners::{RedisAddress, Sockets};

/// The options for Redis clients.
#[derive(Clone, Debug, Args)]
pub(crate) struct RedisOptions {
    /// Addresses for Redis clients: a port on 127.0.0.1, ADDRESS:PORT, the path of a Unix socket, or `off`. An address
    /// that other machines can reach requires --tokens-file; the password is a token
    #[arg(long, env = "RUMORMILL_REDIS", default_value = "off", value_name = "ADDRESS", value_delimiter = ',')]
    redis: Vec<RedisAddress>,

    /// Require TLS from Redis clients, with the certificate of --tls-cert-file
    #[arg(long, env = "RUMORMILL_REDIS_TLS", value_parser = BoolishValueParser::new())]
    redis_tls: bool,

    #[command(flatten)]
    primary: PrimaryOptions,

    /// With --redis-primary off: allow SET NX, GETDEL, SPOP and similar commands for keys that match these glob
    /// patterns. They check only this node, so they are not locks
    #[arg(long, env = "RUMORMILL_REDIS_LOCAL_NX", value_name = "PATTERN", value_delimiter = ',')]
    redis_local_nx: Vec<String>,

    /// Whether tokens that can write may run Lua scripts (EVAL). --redis-scripts=false refuses them [default: true]
    #[arg(long, env = "RUMORMILL_REDIS_SCRIPTS", value_parser = BoolishValueParser::new(), value_name = "BOOL")]
    #[arg(num_args = 0..=1, default_missing_value = "true")]
    redis_scripts: Option<bool>,
}

/// A bound listener that does not accept connections yet.
pub(crate) struct RedisListener {
    sockets: Sockets,
    tls: Option<tls::InForce>,
    config: RedisConfig,
    pub(crate) endpoint: Option<Endpoint>,
}

impl RedisOptions {
    fn is_on(&self) -> bool {
        self.redis.iter().any(|address| *address != RedisAddress::Off)
    }

    /// A node without Redis clients votes, but never becomes the primary.
    pub(crate) fn mode(&self) -> PrimaryMode {
        if self.is_on() { self.primary.mode() } else { PrimaryMode::Off }
    }

    /// The [mode](Self::mode) as a value of `--redis-primary`.
    pub(crate) fn mode_name(&self) -> &'static str {
        match self.mode() {
            PrimaryMode::Off => "off",
            PrimaryMode::Majority => "majority",
            PrimaryMode::Any => "any",
        }
    }

    pub(crate) fn runs_scripts(&self) -> bool {
        self.redis_scripts.unwrap_or(cfg!(feature = "redis-scripts"))
    }

    /// Checks the options, and binds the addresses, if there are any.
    pub(crate) async fn bind(
        &self,
        tokens: Option<&access::InForce>,
        tls: Option<&tls::InForce>,
        cluster_name: Option<Arc<str>>,
    ) -> Result<Option<RedisListener>, Failure> {
        self.primary.check(&self.redis, tokens.is_some())?;
        if !self.is_on() {
            return Ok(None);
        }

        if tokens.is_none()
            && let Some(address) = self.redis.iter().find(|address| address.is_public())
        {
            return Err(Failure::Options(format!(
                "--redis {address} is not a loopback address, so it requires --tokens-file with a file of tokens"
            )));
        }
        if self.redis_tls && tls.is_none() {
            return Err(Failure::Options("--redis-tls requires --tls-cert-file and --tls-key-file".into()));
        }
        if self.runs_scripts() && !cfg!(feature = "redis-scripts") {
            return Err(Failure::Options(
                "--redis-scripts requires a build with the Cargo feature redis-scripts".into(),
            ));
        }

        let mut sockets = Sockets::bind("--redis", &self.redis, self.redis_tls).await?;
        let (endpoint, sentinel_port) = self.primary.bind(&mut sockets, self.redis_tls).await?;
        let config = RedisConfig {
            sentinel_port,
            master_name: cluster_name,
            runs_scripts: self.runs_scripts(),
            tokens: tokens.cloned(),
            local_nx: self.redis_local_nx.iter().map(|pattern| pattern.trim().to_owned()).collect(),
        };
        let tls = if self.redis_tls { tls.cloned() } else { None };
        Ok(Some(RedisListener { sockets, tls, config, endpoint }))
    }
}

impl RedisListener {
    /// Logs the addresses, and returns the server, which runs until `stops` becomes true.
    pub(crate) fn serve(self, handle: Handle, stops: watch::Receiver<bool>) -> impl Future<Output = ()> {
        let Sockets { listeners, files, urls } = self.sockets;
        tracing::info!("serving Redis clients at {}", urls.join(" and "));
        async move {
            serve((listeners, self.tls), handle, self.config, stops).await;
            drop(files);
        }
    }
}

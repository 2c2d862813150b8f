//! The Sentinel port: tells Redis clients which member is the primary, and notifies them when that changes.
//!
//! It is never forwarded, and reads only the published status. A token of any role suffices.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use rumormill_cluster::front_end::access::{InForce, Role, TokenHash, hash};
use rumormill_cluster::front_end::{Ballot, Endpoint, Primary, Stream, deadline_after};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::watch;
use tokio::time::{sleep_until, timeout};

use super::commands::client::REDIS_VERSION;
use super::connection::CLIENT_TIMEOUT;
use super::context::{Keyword, Shared};
use super::error::{Error, Result, quoted};
use super::glob;
use super::parser::{Args, Requests};
use super::refusals::unknown_subcommand;
use super::reply::Replies;

const SUBSCRIPTIONS_MAX: usize = 32;
const CHANNEL_BYTES_MAX: usize = 128;
/// The size limit of a request. No command of this port needs more.
const INPUT_BYTES_MAX: usize = 4 << 10;
const OUTPUT_BYTES_MAX: usize = 4 << 20;

/// Where clients reach a port of a node.
#[derive(Clone, PartialEq, Eq)]
struct Address {
    host: String,
    port: u16,
}

/// A replica or a Sentinel, as clients see it.
struct Instance {
    name: Arc<str>,
    address: Address,
}

/// A node in primary mode.
struct Participant {
    name: Arc<str>,
    endpoint: Endpoint,
    /// The node is ready and has a primary.
    is_serving: bool,
}

impl Participant {
    fn of(name: &Arc<str>, ballot: &Ballot, is_ready: bool) -> Option<Self> {
        let endpoint = ballot.endpoint.clone()?;
        Some(Self { name: Arc::clone(name), endpoint, is_serving: is_ready && ballot.follows.is_some() })
    }
}

#[derive(Clone, PartialEq, Eq)]
struct Subscription {
    is_pattern: bool,
    name: Vec<u8>,
}

/// The state of one connection.
struct Sentinel<'s> {
    shared: &'s Shared,
    /// Unique among the clients of both ports.
    id: u64,
    /// The address at which the client has reached this node.
    local_ip: IpAddr,
    token: Option<TokenHash>,
    subscriptions: Vec<Subscription>,
    /// The address of the latest primary.
    announced: Option<Address>,
    out: Replies,
    is_closing: bool,
}

/// Serves a client until it disconnects, or until `stops` becomes true.
pub(super) async fn serve(
    mut stream: Stream,
    shared: &Shared,
    local_ip: IpAddr,
    mut stops: watch::Receiver<bool>,
) -> io::Result<()> {
    let mut sentinel = Sentinel {
        shared,
        id: shared.last_client_id.fetch_add(1, Relaxed) + 1,
        local_ip,
        token: None,
        subscriptions: Vec::new(),
        announced: None,
        out: Replies::new(OUTPUT_BYTES_MAX),
        is_closing: false,
    };
    let mut requests = Requests::default();
    let mut process = shared.handle.status().watch_process();
    let login_deadline = deadline_after(CLIENT_TIMEOUT);

    while !sentinel.is_closing {
        sentinel.announce_change();

        // Every client is parsed like an unauthenticated one, because one command at a time bounds the output.
        let parsed = requests.parse(false);
        if let Some(args) = requests.peek() {
            let start = sentinel.out.len();
            if let Err(error) = sentinel.execute(args) {
                sentinel.out.replace(start, &error);
            }
            requests.advance();
        } else if parsed.is_err() || requests.input().len() >= INPUT_BYTES_MAX {
            sentinel
                .out
                .line(b'-', b"ERR Protocol error: the Sentinel port accepts commands of up to 10 arguments and 4 KiB");
            sentinel.is_closing = true;
        } else if sentinel.out.bytes.is_empty() {
            requests.input().reserve(INPUT_BYTES_MAX / 8);
            tokio::select! {
                read = stream.read_buf(requests.input()) => sentinel.is_closing = read.unwrap_or(0) == 0,
                Ok(()) = process.changed() => {}
                () = sleep_until(login_deadline), if !sentinel.is_authenticated() => {
                    return Err(io::ErrorKind::TimedOut.into());
                }
                _ = async { stops.wait_for(|stops| *stops).await.is_ok() } => return Ok(()),
            }
            continue;
        }

        let output = std::mem::take(&mut sentinel.out.bytes);
        let write = async {
            stream.write_all(&output).await?;
            drop(output);
            stream.flush().await
        };
        timeout(CLIENT_TIMEOUT, write).await??;
    }
    timeout(CLIENT_TIMEOUT, stream.shutdown()).await?
}

impl<'s> Sentinel<'s> {
    fn is_authenticated(&self) -> bool {
        let tokens = self.shared.config.tokens.as_ref();
        tokens.is_none_or(|tokens| self.token.is_some_and(|token| tokens.borrow().role(&token).is_some()))
    }

    fn authenticate(&mut self, password: &[u8]) -> Result {
        let token = hash(password);
        if self.shared.config.tokens.as_ref().is_some_and(|tokens| tokens.borrow().role(&token).is_none()) {
            return Err(Error::fixed("WRONGPASS invalid username-password pair or user is disabled"));
        }
        self.token = Some(token);
        Ok(())
    }

    fn require_token(&self) -> Result {
        let missing = "NOAUTH Authentication required. The Sentinel password is a token from --tokens-file";
        self.is_authenticated().ok_or_else(|| Error::fixed(missing))
    }

    fn master_name(&self) -> &'s str {
        self.shared.config.master_name.as_deref().unwrap_or("mymaster")
    }

    fn primary(&self) -> Option<Primary> {
        self.shared.handle.status().process().election.primary.clone().ok()
    }

    /// The primary or, as in Sentinel, the latest one while this node reaches none.
    fn last_primary(&self) -> Option<Primary> {
        self.shared.handle.status().process().election.last_primary.clone()
    }

    /// The host that a node announces, or else the address at which this node or the client has seen it.
    fn host(&self, name: &str, endpoint: &Endpoint) -> String {
        if let Some(host) = endpoint.host.as_deref() {
            return host.into();
        }
        let seen = self.shared.handle.status().peers().peers.get(name).and_then(|peer| peer.address);
        seen.map_or(self.local_ip, |address| address.ip()).to_canonical().to_string()
    }

    fn data_address(&self, name: &str, endpoint: &Endpoint) -> Address {
        Address { host: self.host(name, endpoint), port: endpoint.port }
    }

    /// This node and the connected nodes, if they are in primary mode.
    fn participants(&self) -> Vec<Participant> {
        let status = self.shared.handle.status();
        let own_ballot = Arc::clone(&status.process().election.ballot);
        let own = Participant::of(&status.name, &own_ballot, status.readiness().is_ok());

        let peers = Arc::clone(&status.peers().peers);
        let others = peers.iter().filter(|(_, peer)| peer.is_connected).filter_map(|(name, peer)| {
            let ballot = peer.metadata.as_ref()?.ballot.as_ref()?;
            Participant::of(name, ballot, peer.is_ready())
        });
        own.into_iter().chain(others).collect()
    }

    fn other_sentinels(&self) -> Vec<Instance> {
        let others = self.participants().into_iter().filter(|node| *node.name != *self.shared.handle.name());
        let sentinels = others.filter_map(|Participant { name, endpoint, .. }| {
            let host = endpoint.sentinel_host.as_deref().map_or_else(|| self.host(&name, &endpoint), Into::into);
            Some(Instance { name, address: Address { host, port: endpoint.sentinel_port? } })
        });
        sentinels.collect()
    }

    /// The nodes that forward their clients to `primary`.
    fn replicas(&self, primary: &str) -> Vec<Instance> {
        let followers = self.participants().into_iter().filter(|node| node.is_serving && *node.name != *primary);
        followers
            .map(|node| Instance { address: self.data_address(&node.name, &node.endpoint), name: node.name })
            .collect()
    }

    /// Some clients read the first five fields by their position.
    fn append_instances(&mut self, instances: &[Instance], flags: &str, more: &[[&str; 2]]) {
        self.out.array(instances.len());
        for Instance { name, address: Address { host, port } } in instances {
            let port = port.to_string();
            let fields = [["name", name], ["ip", host], ["port", &port], ["runid", name], ["flags", flags]];
            self.append_record(&[&fields, more].concat());
        }
    }

    fn info(&mut self) {
        let master = self.last_primary().map(|Primary { name, endpoint, .. }| {
            format!(
                "master0:name={},status={},address={}:{},slaves={},sentinels={}\r\n",
                self.master_name(),
                if self.primary().is_some() { "ok" } else { "sdown" },
                self.host(&name, &endpoint),
                endpoint.port,
                self.replicas(&name).len(),
                self.other_sentinels().len() + 1
            )
        });
        self.out.verbatim(&format!(
            "# Server\r\nredis_version:{REDIS_VERSION}\r\nredis_mode:sentinel\r\nrumormill_node:{}\r\n\r\n\
             # Sentinel\r\nsentinel_masters:1\r\n{}",
            self.shared.handle.name(),
            master.unwrap_or_default()
        ));
    }

    fn append_strings(&mut self, strings: &[&str]) {
        for string in strings {
            self.out.bulk(string.as_bytes());
        }
    }

    fn append_record(&mut self, fields: &[[&str; 2]]) {
        self.out.map(fields.len());
        self.append_strings(fields.as_flattened());
    }

    fn start_push(&mut self, len: usize) {
        self.out.line(if self.out.is_resp3 { b'>' } else { b'*' }, len.to_string().as_bytes());
    }

    fn execute(&mut self, args: Args<'_>) -> Result {
        let command = Keyword::new(args.get(0));
        if !matches!(command.bytes(), b"auth" | b"hello" | b"quit") {
            self.require_token()?;
        }

        match (command.bytes(), args.len()) {
            (b"auth", 2 | 3) => {
                self.authenticate(args.get(args.len() - 1))?;
                self.out.ok();
            }
            (b"hello", _) => self.hello(args)?,
            (b"quit", _) => {
                self.is_closing = true;
                self.out.ok();
            }
            (b"ping", 1 | 2) if !self.subscriptions.is_empty() && !self.out.is_resp3 => {
                self.out.array(2);
                self.out.bulk(b"pong");
                self.out.bulk(args.get(1));
            }
            (b"ping", 1) => self.out.status(b"PONG"),
            (b"ping" | b"echo", 2) => self.out.bulk(args.get(1)),
            (b"client", _) => match Keyword::new(args.get(1)).bytes() {
                b"setname" | b"setinfo" => self.out.ok(),
                b"id" => self.out.integer(self.id as i64),
                _ => return Err(unknown_subcommand(args, "CLIENT ID, SETNAME and SETINFO")),
            },
            (b"info", _) => self.info(),
            (b"role", 1) => {
                self.out.array(2);
                self.out.bulk(b"sentinel");
                self.out.array(1);
                self.append_strings(&[self.master_name()]);
            }
            (b"sentinel", 2..) => self.sentinel(args)?,
            (b"subscribe" | b"psubscribe", 2..) => self.subscribe(command.bytes(), args)?,
            (b"unsubscribe" | b"punsubscribe", _) => self.unsubscribe(command.bytes(), args),
            _ => {
                let name = quoted(args.get(0));
                return Err(Error::new(format!(
                    "ERR unknown command '{name}', or wrong arguments, on the Sentinel port"
                )));
            }
        }
        Ok(())
    }

    fn hello(&mut self, args: Args<'_>) -> Result {
        let is_resp3 = match args.get(1) {
            b"" => self.out.is_resp3,
            version @ (b"2" | b"3") => version == b"3",
            _ => return Err(Error::fixed("NOPROTO unsupported protocol version")),
        };

        let mut words = args.skip(2);
        while let Some(option) = words.next() {
            match Keyword::new(option).bytes() {
                b"auth" if words.len() >= 2 => self.authenticate(words.nth(1).unwrap_or_default())?,
                // The name is ignored.
                b"setname" => {
                    words.next().ok_or(Error::SYNTAX)?;
                }
                _ => return Err(Error::SYNTAX),
            }
        }

        self.require_token()?;
        self.out.is_resp3 = is_resp3;

        self.out.map(6);
        self.append_strings(&["server", "redis", "version", REDIS_VERSION, "proto"]);
        self.out.integer(if is_resp3 { 3 } else { 2 });
        self.out.bulk(b"id");
        self.out.integer(self.id as i64);
        self.append_strings(&["mode", "sentinel", "modules"]);
        self.out.array(0);
        Ok(())
    }

    /// As in Sentinel, the reply only says that the failover has started.
    fn fail_over(&mut self) -> Result {
        let role = |tokens: &InForce| self.token.and_then(|token| tokens.borrow().role(&token));
        if self.shared.config.tokens.as_ref().is_some_and(|tokens| role(tokens) < Some(Role::Admin)) {
            return Err(Error::fixed("NOPERM SENTINEL FAILOVER needs a token for admin"));
        }
        self.shared.handle.start_failover().map_err(|why| Error::new(format!("NOGOODSLAVE {why}")))?;
        self.out.ok();
        Ok(())
    }

    fn sentinel(&mut self, args: Args<'_>) -> Result {
        let is_ours = args.get(2) == self.master_name().as_bytes();
        match (Keyword::new(args.get(1)).bytes(), args.len(), self.last_primary()) {
            (b"masters", 2, None) => self.out.array(0),
            (b"masters", 2, Some(primary)) => {
                self.out.array(1);
                self.append_master(&primary);
            }
            (b"get-master-addr-by-name", 3, Some(Primary { name, endpoint, .. })) if is_ours => {
                self.out.array(2);
                self.append_strings(&[&self.host(&name, &endpoint), &endpoint.port.to_string()]);
            }
            // Null would mean that the name is wrong. After this error, clients ask the next Sentinel.
            (b"get-master-addr-by-name" | b"master", 3, None) if is_ours => {
                return Err(Error::fixed("IDONTKNOW this node has not reached a primary yet; ask another node"));
            }
            (b"get-master-addr-by-name", 3, _) => self.out.null_array(),
            (b"master" | b"replicas" | b"slaves" | b"sentinels" | b"ckquorum" | b"failover", 3, _) if !is_ours => {
                return Err(Error::new(format!("ERR No such master with that name. Use {}", self.master_name())));
            }
            (b"master", 3, Some(primary)) => self.append_master(&primary),
            (b"replicas", 3, Some(Primary { name, endpoint, .. })) => {
                let host = self.host(&name, &endpoint);
                let port = endpoint.port.to_string();
                let link = [["master-link-status", "ok"], ["master-host", &host], ["master-port", &port]];
                self.append_instances(&self.replicas(&name), "slave", &link);
            }
            // Predis reads from any node that `SLAVES` lists, and fails because `ROLE` is forwarded to the primary.
            (b"replicas" | b"slaves", 3, _) => self.out.array(0),
            (b"sentinels", 3, _) => self.append_instances(&self.other_sentinels(), "sentinel", &[]),
            (b"failover", 3, _) => self.fail_over()?,
            (b"ckquorum", 3, _) if self.primary().is_some() => {
                self.out.status(format!("OK {} usable Sentinels", self.other_sentinels().len() + 1).as_bytes());
            }
            (b"ckquorum", 3, _) => return Err(Error::fixed("NOQUORUM this node cannot reach a primary")),
            _ => {
                let supported = "SENTINEL CKQUORUM, FAILOVER, GET-MASTER-ADDR-BY-NAME, MASTER, MASTERS, REPLICAS, SLAVES and SENTINELS";
                return Err(unknown_subcommand(args, supported));
            }
        }
        Ok(())
    }

    fn append_master(&mut self, Primary { name, since, endpoint, .. }: &Primary) {
        self.append_record(&[
            ["name", self.master_name()],
            ["ip", &self.host(name, endpoint)],
            ["port", &endpoint.port.to_string()],
            ["runid", name],
            ["flags", if self.primary().is_some() { "master" } else { "s_down,master" }],
            ["num-slaves", &self.replicas(name).len().to_string()],
            ["num-other-sentinels", &self.other_sentinels().len().to_string()],
            ["quorum", &self.shared.handle.majority().to_string()],
            ["config-epoch", &since.to_string()],
        ]);
    }

    fn subscribe(&mut self, command: &[u8], args: Args<'_>) -> Result {
        let is_too_long = args.skip(1).any(|channel| channel.len() > CHANNEL_BYTES_MAX);
        if is_too_long || self.subscriptions.len() + args.len() - 1 > SUBSCRIPTIONS_MAX {
            return Err(Error::fixed("ERR a Sentinel client may have 32 subscriptions of 128 bytes each"));
        }

        for channel in args.skip(1) {
            let subscription = Subscription { is_pattern: command.starts_with(b"p"), name: channel.to_vec() };
            if !self.subscriptions.contains(&subscription) {
                self.subscriptions.push(subscription);
            }
            self.confirm(command, Some(channel));
        }
        Ok(())
    }

    fn unsubscribe(&mut self, command: &[u8], args: Args<'_>) {
        let is_pattern = command.starts_with(b"p");
        let mut channels: Vec<_> = args.skip(1).map(<[u8]>::to_vec).collect();
        if channels.is_empty() {
            let all = self.subscriptions.iter().filter(|subscription| subscription.is_pattern == is_pattern);
            channels.extend(all.map(|subscription| subscription.name.clone()));
        }
        if channels.is_empty() {
            self.confirm(command, None);
        }

        for name in channels {
            let ended = Subscription { is_pattern, name };
            self.subscriptions.retain(|subscription| *subscription != ended);
            self.confirm(command, Some(&ended.name));
        }
    }

    fn confirm(&mut self, command: &[u8], channel: Option<&[u8]>) {
        self.start_push(3);
        self.out.bulk(command);
        match channel {
            Some(channel) => self.out.bulk(channel),
            None => self.out.null(),
        }
        self.out.count(self.subscriptions.len());
    }

    /// Notifies the subscriptions if the primary has moved.
    fn announce_change(&mut self) {
        let Some(Primary { name, endpoint, .. }) = self.primary() else { return };
        let new = self.data_address(&name, &endpoint);
        // A client that has connected during an election may know an older primary from another node.
        let old = self.announced.replace(new.clone());
        if old.as_ref() == Some(&new) || !self.is_authenticated() {
            return;
        }

        let master = self.master_name();
        let old = old.as_ref().unwrap_or(&new);
        // node-redis subscribes to `switch-master` without the plus sign, so only this event reaches it.
        self.publish("+sdown", &format!("master {master} {} {}", old.host, old.port));
        self.publish("+switch-master", &format!("{master} {} {} {} {}", old.host, old.port, new.host, new.port));
    }

    fn publish(&mut self, channel: &str, message: &str) {
        for Subscription { is_pattern, name } in self.subscriptions.clone() {
            if is_pattern && glob::matches(&name, channel.as_bytes()) {
                self.start_push(4);
                self.out.bulk(b"pmessage");
                self.out.bulk(&name);
                self.append_strings(&[channel, message]);
            } else if !is_pattern && name == channel.as_bytes() {
                self.start_push(3);
                self.append_strings(&["message", channel, message]);
            }
        }
    }
}

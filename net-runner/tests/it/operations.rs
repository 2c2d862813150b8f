//! What operators rely on: a trial without options, listeners, probes, process limits and the log.

use std::fs::{self, File};
use std::io::{BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::net::UnixStream;
use std::process::{Child, Command};

use crate::support::ctl::ctl;
use crate::support::resp::Resp;
use crate::support::{Folder, Node, Signal, binary, exists, kill, limited, secret, until};

/// A node that logs to a file.
pub(crate) struct Logged {
    pub(crate) process: Child,
    log: String,
}

impl Logged {
    pub(crate) fn start(folder: &Folder, command: &mut Command) -> Self {
        let log = folder.at("log");
        Self { process: command.stderr(File::create(&log).unwrap()).spawn().unwrap(), log }
    }

    /// Waits for a line with this text, and returns the rest of the line.
    pub(crate) fn after(&self, text: &str) -> String {
        let find = || {
            let log = fs::read_to_string(&self.log).unwrap();
            let (_, rest) = log.split_once(text)?;
            let (rest_of_line, _) = rest.split_once('\n')?;
            Some(rest_of_line.to_owned())
        };
        until(text, || find().is_some());
        find().unwrap()
    }

    /// The TCP addresses for Redis clients.
    pub(crate) fn redis(&self) -> Vec<SocketAddr> {
        let urls = self.after("serving Redis clients at ");
        urls.split(' ').filter_map(|url| url.strip_prefix("redis://")?.parse().ok()).collect()
    }
}

impl Drop for Logged {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

pub(crate) fn connect(address: SocketAddr) -> Resp {
    Resp(BufReader::new(TcpStream::connect(address).unwrap()))
}

/// The binary, with its default data directory in the folder.
pub(crate) fn node_in(folder: &Folder, args: &[&str]) -> Command {
    let mut command = binary(args);
    command.env("XDG_STATE_HOME", folder.path());
    command
}

fn has_ipv6() -> bool {
    TcpListener::bind("[::1]:0").is_ok()
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc")]
fn a_standalone_node_accepts_local_writes_and_has_no_peer_port() {
    let folder = Folder::new("standalone");
    let mut command = node_in(&folder, &["--redis=0", "--http=off"]);
    // Templates set variables that have no value.
    let names = ["JOIN", "SECRET", "SECRET_FILE", "LISTEN", "CONFIG", "DATA_DIR", "MAX_MEMORY", "REDIS_TLS"];
    let node = Logged::start(&folder, command.envs(names.map(|name| (format!("RUMORMILL_{name}"), ""))));

    let address = node.redis()[0];
    assert_eq!(address.ip().to_string(), "127.0.0.1");
    connect(address).expect(&[("HSET a f v", ":1"), ("PING", "+PONG")]);
    node.after("without a peer port");

    // None of the process's sockets is in the system's tables of UDP sockets, whose tenth column is the inode.
    let process = format!("/proc/{}", node.process.id());
    let udp = ["udp", "udp6"].map(|table| fs::read_to_string(format!("{process}/net/{table}")).unwrap_or_default());
    for file in fs::read_dir(format!("{process}/fd")).unwrap() {
        let target = fs::read_link(file.unwrap().path()).unwrap_or_default().display().to_string();
        let inode = target.strip_prefix("socket:[").map(|inode| inode.trim_end_matches(']'));
        assert!(inode.is_none() || udp.concat().lines().all(|line| line.split_whitespace().nth(9) != inode));
    }
}

#[test]
fn a_member_of_a_cluster_does_not_start_without_its_secret() {
    let folder = Folder::new("standalone-member");
    let one = Node::start("n1", &[]);
    let two = Node::with_redis("n2", &[&one.join("n1"), "--data-dir", &folder.at("data")]);
    assert!(two.stop().success());

    let mut alone = Logged::start(&folder, &mut binary(&["--name=n2", "--http=off", "--data-dir", &folder.at("data")]));
    alone.after("belongs to a cluster, so this node needs a secret");
    assert!(!alone.process.wait().unwrap().success());
}

#[test]
fn redis_clients_are_served_on_every_address_and_on_a_unix_socket() {
    let folder = Folder::new("redis-listeners");
    let socket = folder.at("redis.sock");
    let second = if has_ipv6() { "[::1]:0" } else { "127.0.0.1:0" };
    let mut node =
        Logged::start(&folder, &mut node_in(&folder, &["--http=off", "--redis", &format!("0, {second},{socket}")]));

    let counts: Vec<_> = node.redis().into_iter().map(|address| connect(address).ask("INCR n")).collect();
    assert_eq!(counts, [":1", ":2"]);
    assert_eq!(Resp(BufReader::new(UnixStream::connect(&socket).unwrap())).ask("INCR n"), ":3");

    kill(&node.process, Signal::TERM);
    assert!(node.process.wait().unwrap().success() && !exists(&socket));
}

#[test]
fn the_soft_limit_of_open_files_is_raised_and_a_low_hard_limit_is_logged() {
    let folder = Folder::new("open-files");
    let command = node_in(&folder, &["--redis=0", "--http=off"]);
    let node = Logged::start(&folder, &mut limited("setrlimit(RLIMIT_NOFILE, (256, 1024))", &command));

    // HTTP gets half of the 1,024 files, and 64 are reserved.
    assert_eq!(connect(node.redis()[0]).ask("CONFIG GET maxclients"), "[maxclients 448]");
    node.after("allows only 448 Redis clients");
}

#[test]
fn the_log_states_why_a_node_cannot_join() {
    let folder = Folder::new("not-ready");
    let mut command = node_in(&folder, &["--name=n1", "--http=off", "--listen=127.0.0.1:0", "--join=[::1]:9"]);
    let node = Logged::start(&folder, command.env("RUMORMILL_SECRET", secret()));
    node.after("not ready: this node has not joined");
    node.after("does not listen on IPv6");
}

#[test]
fn ping_fails_while_a_node_drains_and_reads_fail_once_it_has_left() {
    let one = Node::with_redis("n1", &["--redis-primary=off", "--drain-seconds=1h"]);
    let two = Node::with_redis("n2", &["--redis-primary=off", &one.join("n1")]);
    let mut draining = one.resp();
    let mut left = two.resp();
    until("the write succeeds", || left.ask("SET session ada") == "+OK");

    ctl(&two, &["leave", "--wait=60"]);
    left.expect(&[("PING", "-MASTERDOWN ..."), ("GET session", "-MASTERDOWN ..."), ("SET a 1", "-READONLY ...")]);

    assert_eq!(draining.ask("PING"), "+PONG");
    one.signal(Signal::TERM);
    until("the node drains", || one.status("GET", "/ready", "") == 503);
    draining.expect(&[("PING", "-READONLY ..."), ("GET session", "ada"), ("SET a 1", "+OK")]);
}

#[test]
fn a_node_that_has_left_closes_the_idle_connection_of_an_http_client() {
    let one = Node::start("n1", &[]);
    let two = Node::start("n2", &[&one.join("n1")]);
    until("the node is ready", || two.is_ready());
    let mut pooled = two.connect();
    pooled.write_all(b"GET /live HTTP/1.1\r\nhost: localhost\r\n\r\n").unwrap();
    pooled.peek(&mut [0]).unwrap();

    ctl(&two, &["leave", "--wait=60"]);

    // A ready node would keep the connection for longer than the read waits.
    let mut response = String::new();
    pooled.read_to_string(&mut response).unwrap();
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
}

#[test]
fn ping_and_writes_report_a_full_disk_as_redis_does() {
    let folder = Folder::new("full-disk");
    let command = node_in(&folder, &["--redis=0", "--redis-primary=off", "--http=off"]);
    let node = Logged::start(&folder, &mut limited("setrlimit(RLIMIT_FSIZE, (2 << 20, 2 << 20))", &command));
    let mut client = connect(node.redis()[0]);
    let value = "v".repeat(50_000);

    let mut replies = (0..200).map(|key| client.ask(&format!("SET {key} {value}")));
    assert!(replies.any(|reply| reply.starts_with("-MISCONF")));

    until("PING fails", || client.ask("PING").starts_with("-MISCONF"));
    assert_eq!(client.ask("STRLEN 0"), ":50000");
}

#[test]
fn a_client_cannot_add_rows_to_a_list() {
    let node = Node::with_redis("n1", &[]);
    node.resp().expect(&[(r#"SET "a\tb\nc" "1\r\n2""#, "+OK"), (r#"HSET h "f\n" "v\n""#, ":1")]);
    assert_eq!(ctl(&node, &["keys", "a"]), "a\\tb\\nc\t1\\r\\n2\n");
    assert_eq!(ctl(&node, &["get", "h"]), "f\\n\tv\\n\n");
}

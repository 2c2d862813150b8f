//! `ctl` behind proxies and load balancers, and clients that use HTTP in unusual ways.

use std::collections::HashSet;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::process::{Output, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::thread;

use rumormill_cluster::runner::http::export::{MEDIA_TYPE, Record};

use crate::support::ctl::{ctl, ctl_with};
use crate::support::{Node, binary, until};

/// Reads the head of a request or a response.
fn read_head(stream: &mut impl io::BufRead) -> String {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") && stream.read_line(&mut head).unwrap() > 0 {}
    head
}

/// Starts a proxy that takes one request per connection. `answer` gets its number, and the request.
fn proxy(answer: impl Fn(usize, &[u8]) -> Vec<u8> + Send + 'static) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        for (number, client) in listener.incoming().enumerate() {
            let mut client = BufReader::new(client.unwrap());
            let head = read_head(&mut client);
            let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());

            let mut request = head.replacen("\r\n", "\r\nconnection: close\r\n", 1).into_bytes();
            client.by_ref().take(length.unwrap_or(0)).read_to_end(&mut request).unwrap();
            // `ctl` may have given up.
            let _ = client.get_mut().write_all(&answer(number, &request));
        }
    });
    address
}

fn forward(node: SocketAddr, request: &[u8]) -> Vec<u8> {
    let mut stream = TcpStream::connect(node).unwrap();
    stream.write_all(request).unwrap();
    let mut response = Vec::new();
    stream.read_to_end(&mut response).unwrap();
    response
}

fn response(status: &str, media_type: &str, body: &str) -> Vec<u8> {
    format!("HTTP/1.1 {status}\r\nconnection: close\r\ncontent-type: {media_type}\r\n\r\n{body}").into()
}

/// What proxies and gateways answer by themselves.
fn foreign_responses() -> [Vec<u8>; 6] {
    let problem = r#"{"type":"about:blank","title":"Not Found","status":404,"detail":"No route","instance":"/"}"#;
    [
        response("404 Not Found", "text/plain", "404 page not found"),
        response("404 Not Found", "application/json", r#"{"message":"no Route matched"}"#),
        response("404 Not Found", "application/problem+json", problem),
        response("503 Service Unavailable", "text/plain", "upstream connect error"),
        response("503 Service Unavailable", "application/json", r#"{"message":"no healthy upstream"}"#),
        response("200 OK", "text/html", "<html>Sign in</html>"),
    ]
}

fn ctl_at(address: SocketAddr, args: &[&str], input: &str) -> Output {
    let mut command = binary(&["ctl", "--node", &address.to_string()]);
    command.args(args).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut process = command.spawn().unwrap();
    process.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
    process.wait_with_output().unwrap()
}

#[test]
fn a_response_of_a_proxy_is_never_taken_for_that_of_the_node() {
    let node = Node::start("n1", &[]);
    let there = node.http;
    for foreign in foreign_responses() {
        // The node executes each request, but its response is lost.
        let shown = String::from_utf8(foreign.clone()).unwrap();
        let address = proxy(move |_, request| {
            forward(there, request);
            foreign.clone()
        });

        for (command, code) in [("incr n", 4), ("counters add n 1", 4), ("get n", 3), ("put a b", 3), ("ready", 3)] {
            let done = ctl_at(address, &command.split(' ').collect::<Vec<_>>(), "");
            assert_eq!(done.status.code(), Some(code), "{command}: {shown}: {done:?}");
            assert!(done.stdout.is_empty(), "{command}: {shown}: {done:?}");
        }
    }
    assert_eq!(node.body("GET", "/keys/n", ""), foreign_responses().len().to_string());
}

#[test]
fn an_export_fails_if_a_proxy_replaces_or_shortens_any_response() {
    let node = Node::start("n1", &[]);
    let there = node.http;
    assert_eq!(node.status("PUT", "/keys/a", "1"), 200);
    let requests = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&requests);
    let faithful = proxy(move |_, request| {
        counted.fetch_add(1, SeqCst);
        forward(there, request)
    });
    assert_eq!(String::from_utf8(ctl_at(faithful, &["export"], "").stdout).unwrap(), ctl(&node, &["export"]));

    let mut proxies = Vec::new();
    for replaced in 0..requests.load(SeqCst) {
        for foreign in foreign_responses() {
            let answer = move |number, request: &[u8]| {
                if number == replaced { foreign.clone() } else { forward(there, request) }
            };
            proxies.push(proxy(answer));
        }
    }
    // An HTTP/1.0 response has no length, so only the records show that its last byte is missing.
    proxies.push(proxy(move |_, request| {
        let mut response = forward(there, String::from_utf8_lossy(request).replace("HTTP/1.1", "HTTP/1.0").as_bytes());
        if request.starts_with(b"GET /export") {
            response.pop();
        }
        response
    }));

    for address in proxies {
        let done = ctl_at(address, &["export"], "");
        assert!(done.status.code() == Some(3) && done.stdout.is_empty(), "{done:?}");
    }
}

#[test]
fn an_export_that_is_aborted_or_interrupted_starts_again_and_fails_in_the_end() {
    let node = Node::start("n1", &[]);
    let there = node.http;
    assert_eq!(node.status("PUT", "/keys/a", "1"), 200);
    let aborted = Some(Record::Aborted("of the test"));

    for (ending, times, code, message) in [
        (aborted, 2, 0, "starting again, because of the test"),
        (aborted, 3, 3, "no consistent export is possible"),
        (None, 2, 0, "starting again, because the response ended"),
        (None, 3, 3, "the response ended before the export was complete"),
        (Some(Record::End { was_caught_up: false }), 1, 3, "had not caught up"),
    ] {
        let exports = AtomicUsize::new(0);
        let address = proxy(move |_, request| {
            if !request.starts_with(b"GET /export") || exports.fetch_add(1, SeqCst) >= times {
                return forward(there, request);
            }
            let mut response = response("200 OK", MEDIA_TYPE, "");
            Record::Line(br#"{"key":"outdated","value":1}"#).append_to(b"id", &mut response);
            if let Some(ending) = ending {
                ending.append_to(&[], &mut response);
            }
            response
        });

        let done = ctl_at(address, &["export"], "");

        assert!(
            done.status.code() == Some(code) && String::from_utf8_lossy(&done.stderr).contains(message),
            "{done:?}"
        );
        let expected = if code == 0 { ctl(&node, &["export"]) } else { String::new() };
        assert_eq!(String::from_utf8(done.stdout).unwrap(), expected);
    }
}

#[test]
fn an_interrupted_export_is_not_repeated_on_a_node_that_has_restarted() {
    let [before, after] = ["n1"; 2].map(|name| Node::start(name, &[]));
    assert_eq!(before.status("PUT", "/keys/a", "1"), 200);
    let processes = [before.http, after.http];
    let restarts = AtomicUsize::new(0);
    let address = proxy(move |_, request| {
        if request.starts_with(b"GET /export") && restarts.swap(1, SeqCst) == 0 {
            return response("200 OK", MEDIA_TYPE, "");
        }
        forward(processes[restarts.load(SeqCst)], request)
    });

    let done = ctl_at(address, &["export"], "");

    assert!(done.status.code() == Some(3) && done.stdout.is_empty(), "{done:?}");
}

/// Starts a balancer that passes each connection to the next node.
fn balance_connections(nodes: [SocketAddr; 2]) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        for (client, node) in listener.incoming().zip(nodes.into_iter().cycle()) {
            let client = client.unwrap();
            let node = TcpStream::connect(node).unwrap();
            for (mut from, mut to) in [(client.try_clone().unwrap(), node.try_clone().unwrap()), (node, client)] {
                thread::spawn(move || io::copy(&mut from, &mut to).and_then(|_| to.shutdown(Shutdown::Write)));
            }
        }
    });
    address
}

#[test]
fn through_a_load_balancer_lists_exports_and_imports_are_whole_or_fail() {
    // Each node gets its own values first, so the nodes order the set differently.
    const VALUES: usize = 3_000;
    let one = Node::start("n1", &[]);
    let two = Node::start("n2", &[]);
    for (node, values) in [(&one, 0..VALUES / 2), (&two, VALUES / 2..VALUES)] {
        let lines: String = values.map(|value| format!("{{\"set\":null,\"value\":{value}}}\n")).collect();
        assert!(ctl_with(node, &["import"], &lines).starts_with("ok"));
    }
    assert!(ctl(&two, &["join", &format!("n1@{}", one.gossip)]).starts_with("ok"));
    until("the nodes converge", || {
        [&one, &two].iter().all(|node| node.is_ready() && node.json("/set")["count"] == VALUES)
    });

    let nodes = [one.http, two.http];
    let by_connection = balance_connections(nodes);
    let by_request = proxy(move |number, request| forward(nodes[number % 2], request));
    let count_distinct = |done: &Output| done.stdout.lines().map(Result::unwrap).collect::<HashSet<_>>().len();

    assert_eq!(count_distinct(&ctl_at(by_connection, &["set"], "")), VALUES);
    let mixed = ctl_at(by_request, &["set"], "");
    assert!(String::from_utf8_lossy(&mixed.stderr).contains("several nodes"), "{mixed:?}");

    for address in [by_connection, by_request] {
        // One line is the unnamed counter.
        assert_eq!(count_distinct(&ctl_at(address, &["export"], "")), 1 + VALUES);
    }

    for (address, set) in [(by_connection, "a"), (by_request, "b")] {
        let lines: String = (0..VALUES).map(|value| format!("{{\"set\":\"{set}\",\"value\":\"{value}\"}}\n")).collect();
        let done = ctl_at(address, &["import"], &lines);
        assert!(done.status.success(), "{done:?}");
        until("the set is replicated", || one.json(&format!("/sets/{set}"))["count"] == VALUES);
    }
}

#[test]
fn a_client_that_closes_its_sending_side_gets_its_response() {
    let node = Node::start("n1", &[]);
    // Whether the server sees the end of the input before it responds is a race.
    for number in 0..50 {
        let mut stream = node.connect();
        stream.write_all(format!("PUT /keys/{number} HTTP/1.0\r\ncontent-length: 1\r\n\r\nv").as_bytes()).unwrap();
        stream.shutdown(Shutdown::Write).unwrap();

        let head = read_head(&mut BufReader::new(stream));

        assert!(head.starts_with("HTTP/1.0 200"), "request {number}: {head:?}");
    }
}

#[test]
fn a_stream_of_events_ends_when_its_client_hangs_up() {
    let node = Node::start("n1", &[]);
    for path in ["/keys?watch", "/changes"] {
        let mut stream = BufReader::new(node.connect());
        write!(stream.get_mut(), "GET {path} HTTP/1.0\r\n\r\n").unwrap();
        assert!(read_head(&mut stream).starts_with("HTTP/1.0 200"), "{path}");

        // To the node, this looks like a client that has gone.
        stream.get_ref().shutdown(Shutdown::Write).unwrap();

        // A heartbeat is a comment. It would come before the end if only a failed write ended the stream.
        let heartbeat = stream.lines().map(Result::unwrap).find(|line| line.starts_with(':'));
        assert_eq!(heartbeat, None, "{path}");
    }
}

#[test]
fn a_body_that_declares_too_much_is_refused_before_it_is_sent() {
    const LIMIT: usize = 4 << 20;
    let node = Node::start("n1", &[]);
    let head = |path: &str, length: usize, more: &str| {
        format!("POST {path} HTTP/1.1\r\nhost: localhost\r\ncontent-length: {length}\r\n{more}\r\n")
    };

    for request in [
        head("/keys/a", LIMIT + 1, ""),
        head("/lines", LIMIT + 1, "expect: 100-continue\r\n"),
        head("/import", 1 << 40, ""),
        // This client reads only after it has sent everything.
        head("/keys/a", 4 * LIMIT, "") + &"1".repeat(4 * LIMIT),
    ] {
        let mut stream = node.connect();
        stream.write_all(request.as_bytes()).unwrap();

        let response = read_head(&mut BufReader::new(stream));

        assert!(response.starts_with("HTTP/1.1 413"), "{request:.100}: {response}");
    }
}

#[test]
fn a_write_without_a_body_states_its_length() {
    for words in [&["leave"][..], &["sets", "add", "s", "e"], &["put", "k", ""], &["expire", "k", "5"]] {
        let proxy = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = proxy.local_addr().unwrap().to_string();
        let mut ctl = binary(&[&["ctl", "--node", &address], words].concat()).spawn().unwrap();

        let (client, _) = proxy.accept().unwrap();
        let lines = BufReader::new(&client).lines().map(Result::unwrap);
        let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
        ctl.kill().unwrap();
        ctl.wait().unwrap();

        assert!(head.iter().any(|line| line.starts_with("content-length: ")), "{head:?}");
    }
}

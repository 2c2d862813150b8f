//! A single process driven by the test, which also plays the peers named in `init`.

use std::ffi::OsStr;
use std::io::Write;
use std::process::{Child, ChildStdin, ExitStatus, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use super::{Check, Line, Log, TIMEOUT, command, lines_of, wait_for_exit};

/// A running node `n1`.
pub(crate) struct Node {
    child: Child,
    stdin: Option<ChildStdin>,
    stdout: Receiver<Vec<u8>>,
    pub(crate) log: Log,
    check: Check,
    next_request: u64,
    printed: Vec<u8>,
    /// Lines to peers that arrived while the test was waiting for something else, in order.
    pub(crate) peer_lines: Vec<Line>,
}

/// The results of a process that has exited.
#[derive(Debug)]
pub(crate) struct Finished {
    pub(crate) status: ExitStatus,
    /// Lines that were not read before the end of input.
    pub(crate) rest: Vec<Line>,
    /// All of stdout since the start.
    pub(crate) stdout: Vec<u8>,
    pub(crate) stderr: String,
}

impl Node {
    pub(crate) fn spawn(args: &[&str]) -> Self {
        Self::spawn_with_env(args, &[] as &[(&str, &str)])
    }

    pub(crate) fn spawn_with_env<S: AsRef<OsStr>>(args: &[&str], env: &[(S, S)]) -> Self {
        let mut child = command()
            .args(args)
            .envs(env.iter().map(|(name, value)| (name, value)))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("the program should start");
        Self {
            stdin: child.stdin.take(),
            stdout: lines_of(child.stdout.take().expect("stdout is a pipe")),
            log: Log::of(&mut child),
            child,
            check: Check::new("n1"),
            next_request: 1,
            printed: Vec::new(),
            peer_lines: Vec::new(),
        }
    }

    /// Starts node `n1` and initializes it in the cluster `n1` … `n<nodes>`.
    #[track_caller]
    pub(crate) fn start(nodes: usize, args: &[&str]) -> Self {
        let mut node = Self::spawn(args);
        node.init(nodes);
        node
    }

    #[track_caller]
    pub(crate) fn init(&mut self, nodes: usize) {
        let ids = super::node_ids(nodes);
        self.expect(&format!(r#""type":"init","node_id":"n1","node_ids":{ids:?}"#), r#""type": "init_ok""#);
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Expects `id` as the only name of the process, so that the default name can be that of a peer.
    pub(crate) fn expect_source(&mut self, id: &str) {
        self.check.sources = [id.to_owned()].into();
    }

    /// Allows the process to use the name `id`, as it must before `init` when replying to a request for `id`.
    pub(crate) fn allow_source(&mut self, id: &str) {
        self.check.sources.insert(id.to_owned());
    }

    /// Allows lines to a node that the process knows from its data directory.
    pub(crate) fn allow_destination(&mut self, id: &str) {
        self.check.known.insert(id.to_owned());
    }

    /// Sends one line; the newline is added.
    #[track_caller]
    pub(crate) fn send(&mut self, line: &str) {
        self.check.sending(line);
        self.send_bytes(line.as_bytes());
        self.send_bytes(b"\n");
    }

    /// Sends raw bytes.
    #[track_caller]
    pub(crate) fn send_bytes(&mut self, bytes: &[u8]) {
        let stdin = self.stdin.as_mut().expect("stdin is open");
        if let Err(why) = stdin.write_all(bytes) {
            self.stdin = None;
            let ended = wait_for_exit(&mut self.child, Duration::from_secs(2));
            panic!("the node has stopped reading ({why}, {ended:?}): {}", self.log.read_to_end());
        }
    }

    /// Returns the next line of any kind, or `None` on timeout or at end of output.
    #[track_caller]
    pub(crate) fn next_line(&mut self, limit: Duration) -> Option<Line> {
        match self.stdout.recv_timeout(limit) {
            Ok(raw) => {
                self.printed.extend_from_slice(&raw);
                Some(self.check.line(&raw).unwrap_or_else(|why| panic!("{why}")))
            }
            Err(RecvTimeoutError::Timeout | RecvTimeoutError::Disconnected) => None,
        }
    }

    /// Returns the next reply. Earlier lines to peers are kept in `peer_lines`.
    #[track_caller]
    pub(crate) fn reply(&mut self) -> Line {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let Some(line) = self.next_line(deadline.saturating_duration_since(Instant::now())) else {
                let ended = self.child.try_wait();
                if matches!(ended, Ok(Some(_))) {
                    panic!("no reply, the node has stopped: {ended:?}, {}", self.log.read_to_end());
                }
                panic!("no reply");
            };
            if line.in_reply_to().is_some() {
                return line;
            }
            self.peer_lines.push(line);
        }
    }

    /// Waits until there are `count` lines to peers since the start.
    #[track_caller]
    pub(crate) fn wait_for_peer_lines(&mut self, count: usize) {
        let deadline = Instant::now() + TIMEOUT;
        while self.peer_lines.len() < count {
            let line = self.next_line(deadline.saturating_duration_since(Instant::now()));
            let line = line.unwrap_or_else(|| panic!("{} of {count} lines to peers arrived", self.peer_lines.len()));
            assert!(line.in_reply_to().is_none(), "an unexpected reply: {}", line.text);
            self.peer_lines.push(line);
        }
    }

    /// Returns a request line from client `c1`, and its `msg_id`.
    pub(crate) fn request(&mut self, fields: &str) -> (String, u64) {
        let msg_id = self.next_request;
        self.next_request += 1;
        (format!(r#"{{"src":"c1","dest":"n1","body":{{{fields},"msg_id":{msg_id}}}}}"#), msg_id)
    }

    /// Sends a request and returns its reply, which must be the next one.
    #[track_caller]
    pub(crate) fn ask(&mut self, fields: &str) -> Line {
        let (line, msg_id) = self.request(fields);
        self.send(&line);

        let reply = self.reply();
        assert_eq!(
            (reply.in_reply_to(), &*reply.dest),
            (Some(msg_id), "c1"),
            "reply to another request: {}",
            reply.text
        );
        reply
    }

    /// Sends a request and compares the whole reply byte for byte; `payload` is the text before `in_reply_to`.
    #[track_caller]
    pub(crate) fn expect(&mut self, fields: &str, payload: &str) -> Line {
        let reply = self.ask(fields);
        let [in_reply_to, msg_id] = ["in_reply_to", "msg_id"].map(|key| reply.field(key));
        let expected = format!(
            r#"{{"src": "n1", "dest": "c1", "body": {{{payload}, "in_reply_to": {in_reply_to}, "msg_id": {msg_id}}}}}"#
        );
        assert_eq!(reply.text, expected, "in reply to {}", shorten(fields));
        reply
    }

    /// Sends a request that must be rejected. The error text must contain each of `needles`; `a|b` accepts either.
    #[track_caller]
    pub(crate) fn expect_error(&mut self, fields: &str, code: i64, needles: &[&str]) -> Line {
        let reply = self.ask(fields);
        assert_error(&reply, code, needles, fields);
        reply
    }

    /// Asserts that the node still answers, and has written nothing else for earlier lines.
    #[track_caller]
    pub(crate) fn still_answers(&mut self) {
        self.expect(r#""type":"echo","echo":"still here""#, r#""type": "echo_ok", "echo": "still here""#);
    }

    pub(crate) fn close_stdin(&mut self) {
        self.stdin = None;
    }

    /// Closes the input and waits for the process to exit.
    #[track_caller]
    pub(crate) fn finish(mut self) -> Finished {
        self.close_stdin();
        let deadline = Instant::now() + TIMEOUT;
        let mut rest = Vec::new();
        while let Some(line) = self.next_line(deadline.saturating_duration_since(Instant::now())) {
            rest.push(line);
        }

        let status = wait_for_exit(&mut self.child, deadline.saturating_duration_since(Instant::now()));
        let status = status.expect("the node should exit at end of input");
        Finished { status, rest, stdout: std::mem::take(&mut self.printed), stderr: self.log.read_to_end() }
    }

    /// Like [`finish`](Self::finish), and asserts a clean exit without leftover output.
    #[track_caller]
    pub(crate) fn finish_cleanly(self) {
        let finished = self.finish();
        assert!(finished.status.success(), "{:?}: {}", finished.status, finished.stderr);
        assert!(!finished.stderr.contains("panicked"), "{}", finished.stderr);
        if let Some(reply) = finished.rest.iter().find(|line| line.in_reply_to().is_some()) {
            panic!("an unexpected reply: {}", reply.text);
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Checks the form of an error, its code, and the words in its text.
#[track_caller]
pub(crate) fn assert_error(reply: &Line, code: i64, needles: &[&str], request: &str) {
    let request = shorten(request);
    assert_eq!(reply.keys(), ["type", "code", "text", "in_reply_to", "msg_id"], "to {request}: {}", reply.text);
    assert_eq!((reply.kind(), reply.integer("code")), ("error", code), "to {request}: {}", reply.text);

    let text = without_thousands_separators(reply.string("text"));
    for needle in needles {
        let named = needle.split('|').any(|either| text.contains(either));
        assert!(named, "`{needle}` is not in the error to {request}: {}", reply.text);
    }
}

/// Writes `60,000` and `60_000` as `60000`.
pub(crate) fn without_thousands_separators(text: &str) -> String {
    let chars: Vec<char> = text.chars().collect();
    let between_digits =
        |at: usize| at > 0 && chars[at - 1].is_ascii_digit() && chars.get(at + 1).is_some_and(char::is_ascii_digit);
    let kept = chars.iter().enumerate().filter(|&(at, c)| !(matches!(c, ',' | '_') && between_digits(at)));
    kept.map(|(_, c)| c).collect()
}

fn shorten(text: &str) -> String {
    match text.char_indices().nth(300) {
        Some((end, _)) => format!("{}… ({} bytes)", &text[..end], text.len()),
        None => text.to_owned(),
    }
}

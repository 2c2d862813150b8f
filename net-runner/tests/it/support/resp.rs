//! A minimal Redis client that sends inline commands, and shows replies as one line of text.

use std::io::{BufRead as _, BufReader, Read, Write};
use std::net::TcpStream;

use super::{Node, TIMEOUT, until};

pub(crate) const REDIS: &str = "--redis=127.0.0.1:0";

pub(crate) struct Resp<S = TcpStream>(pub(crate) BufReader<S>);

impl Node {
    /// Starts a node that serves Redis clients, and waits until it is ready.
    pub(crate) fn with_redis(name: &str, more: &[&str]) -> Self {
        let node = Self::start(name, &[&[REDIS], more].concat());
        // With TLS, this plain request gets 400 instead of 200.
        until("the node is ready", || node.status("GET", "/ready", "") != 503);
        node
    }

    pub(crate) fn resp(&self) -> Resp {
        let stream = TcpStream::connect(self.redis.unwrap()).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        Resp(BufReader::new(stream))
    }
}

impl<S: Read + Write> Resp<S> {
    pub(crate) fn send(&mut self, bytes: impl AsRef<[u8]>) {
        self.0.get_mut().write_all(bytes.as_ref()).unwrap();
    }

    /// The next reply. A string appears as its text, an array in brackets, and the end of the connection as `closed`.
    pub(crate) fn reply(&mut self) -> String {
        let mut line = String::new();
        if self.0.read_line(&mut line).unwrap() == 0 {
            return "closed".into();
        }

        match (&line[..1], line[1..].trim_end().parse::<usize>()) {
            ("$", Ok(len)) => {
                let mut bytes = vec![0; len + 2];
                self.0.read_exact(&mut bytes).unwrap();
                String::from_utf8_lossy(&bytes[..len]).into_owned()
            }
            ("*", Ok(len)) => format!("[{}]", (0..len).map(|_| self.reply()).collect::<Vec<_>>().join(" ")),
            _ => line.trim_end().into(),
        }
    }

    pub(crate) fn ask(&mut self, command: &str) -> String {
        self.send(format!("{command}\r\n"));
        self.reply()
    }

    /// Sends commands in one write, and returns their replies.
    pub(crate) fn pipeline(&mut self, commands: impl IntoIterator<Item = impl AsRef<str>>) -> Vec<String> {
        let lines: Vec<_> = commands.into_iter().map(|command| format!("{}\r\n", command.as_ref())).collect();
        self.send(lines.concat());
        lines.iter().map(|_| self.reply()).collect()
    }

    /// Sends commands in one write, and expects each reply. `...` stands for any rest.
    #[track_caller]
    pub(crate) fn expect(&mut self, cases: &[(&str, &str)]) {
        let replies = self.pipeline(cases.iter().map(|(command, _)| command));

        for ((command, expected), reply) in cases.iter().zip(replies) {
            let is_expected = match expected.strip_suffix("...") {
                Some(start) => reply.starts_with(start),
                None => reply == *expected,
            };
            assert!(is_expected, "{command}: {reply}, not {expected}");
        }
    }
}

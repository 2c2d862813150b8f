//! The text of every message of a run with real processes, including those of clients, in causal order, and the
//! lines that the nodes printed on stderr in between.

use std::ops::RangeInclusive;

use crate::settings::{Micros, Settings};

/// The log stops growing at either limit, and then only counts messages.
pub(crate) const MAX_LOGGED_MESSAGES: usize = 1_000_000;
pub(crate) const MAX_LOGGED_BYTES: usize = 256 << 20;
/// Stderr has its own limits, so that it cannot displace messages.
pub(crate) const MAX_STDERR_LINES: usize = 500_000;
pub(crate) const MAX_STDERR_BYTES: usize = 32 << 20;

/// The sender or receiver of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Party {
    /// A node or a service, numbered as for [`Settings::id`].
    Server(usize),
    Client(usize),
    /// The receiver of a line that cannot be delivered.
    Nobody,
}

impl Party {
    pub(crate) fn server(self) -> Option<usize> {
        if let Self::Server(server) = self { Some(server) } else { None }
    }

    pub(crate) fn name(self, settings: &Settings) -> String {
        match self {
            Self::Server(server) => settings.id(server),
            Self::Client(client) => format!("c{client}"),
            Self::Nobody => "?".to_owned(),
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Logged {
    pub sent_us: Micros,
    pub from: Party,
    pub to: Party,
    /// For a message between servers, its index in the trace.
    pub message: Option<usize>,
    /// For a client's request or the reply to it, the index of the operation.
    pub op: Option<usize>,
    /// The body, or the whole line if it cannot be delivered.
    pub body: Box<[u8]>,
}

/// Whether a message with this body expects a reply.
pub(crate) fn is_request(body: &serde_json::Value) -> bool {
    !body["msg_id"].is_null() && body["in_reply_to"].is_null()
}

impl Logged {
    /// The parsed body, or `null`.
    pub(crate) fn json(&self) -> serde_json::Value {
        str::from_utf8(&self.body).ok().and_then(|body| body.parse().ok()).unwrap_or_default()
    }

    /// The code of a well-formed error.
    pub(crate) fn error_code(&self) -> Option<i64> {
        let body = self.json();
        body["code"].as_i64().filter(|_| body["type"] == "error")
    }
}

/// The cause of a malformed line, if it has one JSON object directly after another.
pub(crate) fn joined_messages(line: &[u8]) -> Option<&'static str> {
    let objects = serde_json::Deserializer::from_slice(line).into_iter::<serde_json::Value>();
    let has_two = objects.take(2).flatten().filter(serde_json::Value::is_object).count() == 2;
    has_two.then_some(
        "two messages are on one line. If several threads send, print each message and its newline under one lock.",
    )
}

/// A line of a node's stderr.
#[derive(Clone, Debug)]
pub(crate) struct Printed {
    /// When the lab read the line.
    pub at_us: Micros,
    pub node: usize,
    /// The number of [`Log::events`] that precede the line.
    pub position: usize,
    pub text: String,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Log {
    /// In order of sending.
    pub entries: Vec<Logged>,
    /// Each time that an entry was sent or delivered, in order. Its first event is its sending.
    pub events: Vec<(usize, Micros)>,
    /// The number of messages beyond the limits.
    pub omitted: usize,
    bytes: usize,
    pub stderr: Vec<Printed>,
    stderr_bytes: usize,
}

impl Log {
    /// The entries that were sent in a period, with their indices.
    pub(crate) fn during(&self, period: RangeInclusive<Micros>) -> impl DoubleEndedIterator<Item = (usize, &Logged)> {
        let from = self.entries.partition_point(|entry| entry.sent_us < *period.start());
        let until = self.entries.partition_point(|entry| entry.sent_us <= *period.end());
        (from..until).map(|at| (at, &self.entries[at]))
    }

    pub(crate) fn is_stderr_full(&self) -> bool {
        self.stderr.len() >= MAX_STDERR_LINES || self.stderr_bytes >= MAX_STDERR_BYTES
    }

    pub(crate) fn push_stderr(&mut self, at_us: Micros, node: usize, text: String) {
        if !self.is_stderr_full() {
            self.stderr_bytes += text.len();
            self.stderr.push(Printed { at_us, node, position: self.events.len(), text });
        }
    }

    /// Returns the new entry's index, unless the log is full.
    pub(crate) fn push(&mut self, entry: Logged) -> Option<usize> {
        let index = self.entries.len();
        self.bytes = self.bytes.saturating_add(entry.body.len());
        if index == MAX_LOGGED_MESSAGES || self.bytes > MAX_LOGGED_BYTES {
            self.omitted += 1;
            return None;
        }

        self.events.push((index, entry.sent_us));
        self.entries.push(entry);
        Some(index)
    }
}

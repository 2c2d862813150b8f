//! The text of every message of a run with real processes, including those of clients, in causal order.

use crate::settings::{Micros, Settings};

/// The log stops growing at either limit, and then only counts messages.
pub(crate) const MAX_LOGGED_MESSAGES: usize = 1_000_000;
pub(crate) const MAX_LOGGED_BYTES: usize = 256 << 20;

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
    /// The body, or the whole line if it cannot be delivered.
    pub body: Box<[u8]>,
}

impl Logged {
    /// The parsed body, or `null`.
    pub(crate) fn json(&self) -> serde_json::Value {
        str::from_utf8(&self.body).ok().and_then(|body| body.parse().ok()).unwrap_or_default()
    }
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
}

impl Log {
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

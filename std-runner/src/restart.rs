//! Recognizes the requests that Maelstrom queued for a killed process and delivers to its successor.
//!
//! Their clients may be closed, and after one reply to a closed client Maelstrom stops reading the node. Maelstrom
//! numbers all messages in the envelope's `id`, so such a request precedes `init` or has a lower `id`.

use rumormill_core::wire::{Kind, Message, envelope_id};

/// Maelstrom delivers at most ten old messages, ahead of new ones. Only this many lines are parsed twice to find them.
const INSPECTED_LINES: u8 = 64;

#[derive(Default)]
pub(crate) struct OldRequests {
    inspected: u8,
    /// The `id` of the first `init`, or `i64::MIN` if it had none.
    init_id: Option<i64>,
}

impl OldRequests {
    /// Whether the next input line is a request that was sent before this process's `init`.
    #[inline(always)]
    pub(crate) fn is_old(&mut self, line: &[u8]) -> bool {
        if self.inspected >= INSPECTED_LINES {
            return false;
        }
        self.inspect(line)
    }

    #[cold]
    #[inline(never)]
    fn inspect(&mut self, line: &[u8]) -> bool {
        self.inspected += 1;

        let mut message = Message::new();
        let Ok(()) = message.decode(line) else { return false };

        match message.kind {
            Some(Kind::Gossip | Kind::Replicate) => false,
            Some(Kind::Init) => {
                self.init_id.get_or_insert(envelope_id(line).unwrap_or(i64::MIN));
                false
            }
            _ => {
                let Some(id) = envelope_id(line) else { return false };
                self.init_id.is_none_or(|init_id| id < init_id)
            }
        }
    }
}

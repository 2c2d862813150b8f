//! Finds classic mistakes in a run's messages. Checkers name them as causes, and reports show their messages.

use std::collections::{BTreeMap, HashMap};

use serde_json::Value;

use super::Trace;
use super::journeys::End;
use super::log::Party;
use crate::settings::{SECOND, Settings};

/// A value circles if it crosses one link this often, and another value does so too.
const LOOP_CROSSINGS: usize = 10;
/// Without a second value it takes this many crossings, because the integer could be a constant in a heartbeat.
const SINGLE_LOOP_CROSSINGS: usize = 5_000;

/// The log entries of a read from a store, its reply, and the write that followed.
pub(crate) type Update = [usize; 3];

/// A value that was still being forwarded when the run ended.
pub(crate) struct Loop {
    pub value: i64,
    pub from: usize,
    pub to: usize,
    pub crossings: usize,
}

impl Trace {
    /// The first two updates of a store's key that started from the same value.
    pub(crate) fn lost_update(&self, settings: &Settings) -> Option<[Update; 2]> {
        let is_service = |party| matches!(party, Party::Server(server) if server >= settings.seats());
        let (mut requests, mut latest) = (HashMap::new(), HashMap::new());
        let mut reads: HashMap<_, Vec<(usize, usize, Value)>> = HashMap::new();
        let entries = self.journeys.log.entries.iter().enumerate();
        for (at, entry) in entries.filter(|(_, entry)| is_service(entry.from) || is_service(entry.to)) {
            let body = entry.json();
            let key = (entry.to, body["key"].clone());
            if is_service(entry.from) {
                if let Some((request, key)) = requests.remove(&(entry.to, body["in_reply_to"].clone())) {
                    reads.entry((entry.to, key)).or_default().push((request, at, body["value"].clone()));
                }
            } else if body["type"] == "read" {
                requests.insert((entry.from, body["msg_id"].clone()), (at, key));
            } else if body["type"] == "write"
                && let Some((request, reply, read)) = reads.get_mut(&(entry.from, key.clone())).and_then(Vec::pop)
            {
                // Creating a key with 0, or adding 0, is not an update.
                let is_update = read != body["value"] && body["value"] != 0;
                match latest.insert(key, ([request, reply, at], read.clone(), is_update)) {
                    Some((first, first_read, true)) if is_update && first_read == read => {
                        return Some([first, [request, reply, at]]);
                    }
                    Some(_) | None => {}
                }
            }
        }
        None
    }

    /// Considers only messages with a single value, because periodic gossip of the whole set is not a loop.
    pub(crate) fn forwarding_loop(&self) -> Option<Loop> {
        let (mut crossings, mut until_us) = (BTreeMap::new(), self.final_us);
        for (at, message) in self.messages.iter().enumerate() {
            let Some(mut values) = self.journeys.values(at) else {
                until_us = until_us.min(message.sent_us);
                break;
            };
            if let (Some((value, last)), None, Some((End::Arrived, _))) =
                (values.next(), values.next(), self.journeys.end(at))
                && value == last
            {
                let (count, last_us) = crossings.entry((message.from, message.to, value)).or_insert((0, 0));
                (*count, *last_us) = (*count + 1, message.sent_us);
            }
        }
        crossings.retain(|_, (count, last_us)| *count >= LOOP_CROSSINGS && *last_us + SECOND >= until_us);
        let (&(from, to, value), &(count, _)) = crossings.iter().max_by_key(|(_, (count, _))| *count)?;
        let values = crossings.range((from, to, i64::MIN)..=(from, to, i64::MAX)).count();
        (values > 1 || count >= SINGLE_LOOP_CROSSINGS).then_some(Loop {
            value,
            from: from as usize,
            to: to as usize,
            crossings: count,
        })
    }
}

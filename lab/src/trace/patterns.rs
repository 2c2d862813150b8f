//! Finds classic mistakes in a run's messages. Checkers name them as causes, and reports show their messages.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::ops::RangeInclusive;

use serde_json::Value;

use super::journeys::End;
use super::log::{Logged, Party};
use super::{PeerMessage, Trace};
use crate::settings::{Micros, SECOND, Service, Settings};

/// A value circles if it crosses one link this often, and another value does so too.
const LOOP_CROSSINGS: usize = 10;
/// Without a second value it takes this many crossings, because the integer could be a constant in a heartbeat.
const SINGLE_LOOP_CROSSINGS: usize = 5_000;
/// A node retries a value if it delivers this many more copies to a peer than forwarding explains.
const MIN_RETRIES: usize = 5;
/// The number of a value's messages that are searched for retries.
const MAX_RETRY_SAMPLES: usize = 5_000;
/// A node is busy with a service if it sends it this many requests for each one that it receives from a client.
const BUSY_REQUESTS: usize = 10;
/// A node that pauses for longer between a reply and its next request may only be polling in the background.
const BUSY_PAUSE_US: Micros = SECOND / 20;
/// The number of messages that show a node's work with a service.
const SERVICE_MESSAGES: usize = 6;

/// The log entries of a read from a store, its reply, and the write that followed.
pub(crate) struct Update {
    pub read: usize,
    pub reply: usize,
    pub write: usize,
}

/// Two updates of a key that started from the same value, so that the second overwrote the first.
pub(crate) struct LostUpdate {
    pub first: Update,
    pub second: Update,
}

/// The log entries of a read from a store, its outdated reply, and the write that the reply missed.
pub(crate) struct StaleRead {
    pub read: usize,
    pub reply: usize,
    pub newest_write: usize,
}

/// An answered read from a store that no write has followed yet.
struct OpenRead {
    /// The entries of the log.
    request: usize,
    reply: usize,
    value: Value,
}

/// A write to a store, with the same node's preceding read of its key.
struct ReadThenWrite {
    read: OpenRead,
    /// The entry of the log.
    write: usize,
    is_update: bool,
}

impl ReadThenWrite {
    fn entries(&self) -> Update {
        Update { read: self.read.request, reply: self.read.reply, write: self.write }
    }
}

/// How often one value has crossed one link.
struct Crossings {
    count: usize,
    last_us: Micros,
}

/// A request to a service, and its reply.
pub(crate) struct ServiceCall {
    /// The entries of the log.
    pub request: usize,
    pub reply: usize,
    /// The body of the request.
    pub asked: Value,
    pub error: Option<i64>,
}

/// A value that was still being forwarded when the run ended.
pub(crate) struct Loop {
    pub value: i64,
    pub from: usize,
    pub to: usize,
    pub crossings: usize,
}

/// The copies of one value that a node has delivered to a peer of its own accord.
pub(crate) struct Retries {
    pub from: usize,
    pub to: usize,
    /// Indices into [`Trace::messages`].
    pub messages: Vec<usize>,
    /// The median time between two of them.
    pub pause_us: Micros,
}

/// The requests of a node to a service while a client was waiting.
#[derive(Debug)]
pub(crate) struct ServiceLoad {
    pub service: String,
    pub requests: usize,
    /// The code of the latest error, if many requests failed.
    pub error: Option<i64>,
    /// Whether the requests followed each other without pauses.
    pub is_continuous: bool,
    /// The last of the requests and replies in the log.
    pub entries: Vec<usize>,
}

impl ServiceLoad {
    pub(crate) fn cause(&self) -> Option<String> {
        let Self { service, requests, .. } = self;
        let busy = format!("the node is busy with {service}, and sent it {requests} requests while a client waited.");
        let advice = match self.error {
            Some(22) => "Its `cas` keeps failing with error 22: read the current value before each retry.".to_owned(),
            _ if !self.is_continuous => return None,
            Some(20) => "They keep failing with error 20: create the key, or treat a missing one as empty.".to_owned(),
            Some(code) => format!("They keep failing with error {code}."),
            None => "Use fewer requests for each operation, and check that every loop ends.".to_owned(),
        };
        Some(format!("{busy} {advice}"))
    }
}

impl Trace {
    /// The service that a node was busy with until the end of a period, if any.
    pub(crate) fn service_load(
        &self,
        settings: &Settings,
        node: usize,
        period: RangeInclusive<Micros>,
    ) -> Option<ServiceLoad> {
        let node = Party::Server(node);
        let (from_us, until_us) = period.clone().into_inner();
        let inputs: Vec<_> = self.journeys.log.during(period.clone()).filter(|(_, entry)| entry.to == node).collect();
        let replies = |service| inputs.iter().map(|(_, entry)| *entry).filter(move |entry| entry.from == service);
        let services = (0..Service::ALL.len()).map(|service| Party::Server(settings.seats() + service));
        let service = services.max_by_key(|service| replies(*service).count())?;

        let requests = replies(service).count();
        let asked = inputs.iter().filter(|(_, entry)| entry.message.is_none()).count();
        if requests < BUSY_REQUESTS * asked.max(1) || replies(service).next_back()?.sent_us + SECOND < until_us {
            return None;
        }

        let latest = replies(service).rev().take(BUSY_REQUESTS);
        let errors: Vec<i64> = latest.filter_map(|reply| reply.json()["code"].as_i64()).collect();
        let have_many_failed = 4 * errors.len() >= BUSY_REQUESTS;

        let is_between = |entry: &Logged| [(node, service), (service, node)].contains(&(entry.from, entry.to));
        let exchanged = self.journeys.log.during(period).rev().filter(|(_, entry)| is_between(entry));
        Some(ServiceLoad {
            service: service.name(settings),
            requests,
            error: if have_many_failed { errors.first().copied() } else { None },
            is_continuous: requests as u64 * (2 * settings.latency_us + BUSY_PAUSE_US) >= until_us - from_us,
            entries: exchanged.take(SERVICE_MESSAGES).map(|(at, _)| at).collect(),
        })
    }

    /// The requests that a node sent to services in a period and that were answered in it, in order.
    pub(crate) fn service_calls(
        &self,
        settings: &Settings,
        node: usize,
        period: RangeInclusive<Micros>,
    ) -> Vec<ServiceCall> {
        let is_service = |party| matches!(party, Party::Server(server) if server >= settings.seats());
        let node = Party::Server(node);

        let mut requests = HashMap::new();
        let mut calls = Vec::new();
        for (at, entry) in self.journeys.log.during(period) {
            if entry.from == node && is_service(entry.to) {
                let body = entry.json();
                requests.insert(body["msg_id"].clone(), (at, body));
            } else if entry.to == node && is_service(entry.from) {
                let body = entry.json();
                let Some((request, asked)) = requests.remove(&body["in_reply_to"]) else { continue };
                calls.push(ServiceCall { request, reply: at, asked, error: body["code"].as_i64() });
            }
        }
        calls
    }

    /// The logged messages of a period that the network has dropped.
    pub(crate) fn dropped(&self, period: RangeInclusive<Micros>) -> impl Iterator<Item = (usize, &Logged)> {
        let end = |entry: &Logged| self.journeys.end(entry.message?);
        let during = self.journeys.log.during(period);
        during.filter(move |(_, entry)| matches!(end(entry), Some((End::Cut | End::Lost | End::ToDead, _))))
    }

    /// Finds a key of `seq-kv` whose last read by a node returned an old value, although the load had ended.
    pub(crate) fn stale_read(&self, settings: &Settings, node: usize, until_us: Micros) -> Option<StaleRead> {
        let store =
            Party::Server(settings.seats() + Service::ALL.iter().position(|service| *service == Service::SeqKv)?);

        let mut requests = HashMap::new();
        let mut written = HashSet::new();
        let mut newest = HashMap::new();
        let mut stale = BTreeMap::new();
        for (at, entry) in
            self.journeys.log.during(0..=until_us).filter(|(_, entry)| [entry.from, entry.to].contains(&store))
        {
            let body = entry.json();
            if entry.to == store {
                requests.insert((entry.from, body["msg_id"].clone()), (at, body));
                continue;
            }

            let Some((request, asked)) = requests.remove(&(entry.to, body["in_reply_to"].clone())) else { continue };
            let key = asked["key"].to_string();
            if asked["type"] != "read" {
                if body["type"] == "error" {
                    continue;
                }

                // A write of an earlier value may have taken effect in an old state.
                let value = &asked[if asked["type"] == "cas" { "to" } else { "value" }];
                let is_new_value = written.insert((key.clone(), value.clone()));
                if is_new_value {
                    newest.insert(key, (request, value.clone()));
                }
            } else if entry.to == Party::Server(node) && entry.sent_us >= self.healed_us {
                // A later read that is fresh replaces a stale one.
                let newer = newest.get(&key).filter(|(_, value)| *value != body["value"]);
                stale.insert(key, newer.map(|(write, _)| StaleRead { read: request, reply: at, newest_write: *write }));
            }
        }
        stale.into_values().flatten().next()
    }

    /// The first two updates of a store's key that started from the same value, and whose writes are relevant.
    pub(crate) fn lost_update(
        &self,
        settings: &Settings,
        period: RangeInclusive<Micros>,
        is_relevant: impl Fn(&Logged, &Logged) -> bool,
    ) -> Option<LostUpdate> {
        let is_service = |party| matches!(party, Party::Server(server) if server >= settings.seats());
        let log = &self.journeys.log;

        // The unanswered reads by node and `msg_id`, the answered ones by node and key, and each key's latest write.
        let mut requests = HashMap::new();
        let mut reads: HashMap<_, Vec<OpenRead>> = HashMap::new();
        let mut latest: HashMap<_, ReadThenWrite> = HashMap::new();
        for (at, entry) in log.during(period).filter(|(_, entry)| is_service(entry.from) || is_service(entry.to)) {
            let body = entry.json();
            let key = (entry.to, body["key"].clone());
            if is_service(entry.from) {
                if let Some((request, key)) = requests.remove(&(entry.to, body["in_reply_to"].clone())) {
                    let read = OpenRead { request, reply: at, value: body["value"].clone() };
                    reads.entry((entry.to, key)).or_default().push(read);
                }
            } else if body["type"] == "read" {
                requests.insert((entry.from, body["msg_id"].clone()), (at, key));
            } else if body["type"] == "write" {
                let Some(open) = reads.get_mut(&(entry.from, key.clone())) else { continue };
                let Some(read) = open.pop() else { continue };

                // Creating a key with 0, or adding 0, is not an update.
                let is_update = read.value != body["value"] && body["value"] != 0;
                let second = ReadThenWrite { read, write: at, is_update };
                if let Some(first) = latest.get(&key)
                    && first.is_update
                    && second.is_update
                    && first.read.value == second.read.value
                    && is_relevant(&log.entries[first.write], entry)
                {
                    return Some(LostUpdate { first: first.entries(), second: second.entries() });
                }
                latest.insert(key, second);
            }
        }
        None
    }

    /// Finds a node that resends a value, as opposed to one that forwards each copy that it receives.
    ///
    /// A forwarding node sends a peer one copy for each that it has received, or two if it has two ways of choosing
    /// peers. Acknowledgements may quote the value, so only messages of the type that first carried it count.
    pub(crate) fn retries(&self, value: i64) -> Option<Retries> {
        let is_copy = |message: &usize| {
            let is_alone = self.journeys.values(*message).is_some_and(|values| values.eq([(value, value)]));
            is_alone && matches!(self.journeys.end(*message), Some((End::Arrived, _)))
        };
        let logged = self.journeys.log.entries.iter();
        let copies = logged.filter_map(|entry| Some((entry.message.filter(is_copy)?, entry.json()["type"].clone())));

        let mut first_type = None;
        let mut received: HashMap<u32, usize> = HashMap::new();
        let mut links: HashMap<_, Vec<usize>> = HashMap::new();
        for (message, kind) in copies.take(MAX_RETRY_SAMPLES) {
            if *first_type.get_or_insert_with(|| kind.clone()) != kind {
                continue;
            }

            let PeerMessage { from, to, .. } = self.messages[message];
            *received.entry(to).or_default() += 1;
            let sent = links.entry((from, to)).or_default();
            sent.push(message);

            let forwarded_at_most = 2 * received.get(&from).copied().unwrap_or(0);
            if sent.len() > forwarded_at_most + MIN_RETRIES {
                let pause_us = self.median_pause_us(sent);
                return Some(Retries { from: from as usize, to: to as usize, messages: sent.clone(), pause_us });
            }
        }
        None
    }

    /// The median time between consecutive ones of at least two messages.
    fn median_pause_us(&self, messages: &[usize]) -> Micros {
        let pause = |[earlier, later]: &[usize; 2]| self.messages[*later].sent_us - self.messages[*earlier].sent_us;
        let mut pauses: Vec<Micros> = messages.array_windows().map(pause).collect();
        pauses.sort_unstable();
        pauses[pauses.len() / 2]
    }

    /// Considers only messages with a single value, because periodic gossip of the whole set is not a loop.
    pub(crate) fn forwarding_loop(&self) -> Option<Loop> {
        let mut crossings = BTreeMap::new();
        let mut until_us = self.final_us;
        for (at, message) in self.messages.iter().enumerate() {
            let Some(mut values) = self.journeys.values(at) else {
                until_us = until_us.min(message.sent_us);
                break;
            };

            let Some((value, last)) = values.next() else { continue };
            let is_single = value == last && values.next().is_none();
            let has_arrived = matches!(self.journeys.end(at), Some((End::Arrived, _)));
            if is_single && has_arrived {
                let seen =
                    crossings.entry((message.from, message.to, value)).or_insert(Crossings { count: 0, last_us: 0 });
                seen.count += 1;
                seen.last_us = message.sent_us;
            }
        }

        // Of the values that still circle at the end, take the most frequent.
        crossings.retain(|_, seen| seen.count >= LOOP_CROSSINGS && seen.last_us + SECOND >= until_us);
        let (&(from, to, value), seen) = crossings.iter().max_by_key(|(_, seen)| seen.count)?;
        let values_on_link = crossings.range((from, to, i64::MIN)..=(from, to, i64::MAX)).count();
        let is_loop = values_on_link > 1 || seen.count >= SINGLE_LOOP_CROSSINGS;
        is_loop.then_some(Loop { value, from: from as usize, to: to as usize, crossings: seen.count })
    }
}

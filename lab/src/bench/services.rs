//! The services that Maelstrom offers to nodes: `seq-kv`, `lin-kv`, `lww-kv` and `lin-tso`.
//!
//! A node sends messages to a service as it does to a peer. This module is independent of the network: it maps a
//! request body to a reply body. Each service has the guarantees in Maelstrom's documentation and randomly exhibits the
//! weakest behaviour they allow, which exposes nodes that rely on more.

use std::collections::{HashMap, VecDeque};

use rand::{Rng as _, SeedableRng as _};
use rand_xorshift::XorShiftRng;
use serde_json::{Map, Value, json};

use crate::settings::Service;

/// A request to `seq-kv` that changes nothing may see any of this many most recent states.
const SEQUENTIAL_STATES: u64 = 32;
/// This many of a node's requests to `seq-kv` during the final reads see the oldest state allowed. That covers a write
/// and a read of each node's key in challenge 4. In Maelstrom it happens by chance, so a wrong node often passes there.
const STALE_FINAL_REQUESTS: u8 = 4;
/// The number of replicas of `lww-kv`.
const REPLICAS: usize = 5;
/// The maximum number of keys in a service. Writes of further keys get error 11.
const KEYS_MAX: usize = 1_000_000;

/// The error codes of Maelstrom that services use.
const NOT_SUPPORTED: u64 = 10;
const TEMPORARILY_UNAVAILABLE: u64 = 11;
const MALFORMED: u64 = 12;
const NO_SUCH_KEY: u64 = 20;
const PRECONDITION_FAILED: u64 = 22;

/// A body, or an error code with its text.
type Answer = Result<Value, (u64, String)>;

#[derive(Debug)]
pub(super) struct Services {
    sequential: Sequential,
    linear: HashMap<String, Value>,
    replicas: [HashMap<String, (u64, Value)>; REPLICAS],
    /// The timestamp of the last write to `lww-kv`. Timestamps follow the lab's clock, without ties.
    writes: u64,
    next_ts: u64,
    rng: XorShiftRng,
}

#[derive(Clone)]
enum KvRequest {
    Read,
    Write(Value),
    Cas { from: Value, to: Value, creates: bool },
}

impl Services {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            sequential: Sequential::default(),
            linear: HashMap::new(),
            replicas: Default::default(),
            writes: 0,
            next_ts: 0,
            // Decorrelate this generator from those of the network and the nodes.
            rng: XorShiftRng::seed_from_u64(seed ^ 0x7365_7276_6963_6573),
        }
    }

    pub(super) fn begin_final_reads(&mut self, nodes: usize) {
        self.sequential.stale_requests = vec![STALE_FINAL_REQUESTS; nodes];
    }

    /// Returns the body of the reply to a node's request, or `None` if `body` is itself a reply.
    pub(super) fn handle(&mut self, service: Service, node: usize, body: &str) -> Option<Value> {
        let Ok(Value::Object(body)) = serde_json::from_str(body) else {
            return Some(error((MALFORMED, "the body is not an object".to_owned()), None));
        };
        // `in_reply_to` does not mark a reply: a node with one structure for all bodies also writes it in requests.
        if body.get("type").and_then(Value::as_str).is_some_and(|kind| kind == "error" || kind.ends_with("_ok")) {
            return None;
        }

        let msg_id = body.get("msg_id").cloned();
        let answer = self.execute(service, node, &body);
        Some(match answer {
            Ok(mut reply) => {
                reply["in_reply_to"] = msg_id.unwrap_or_default();
                reply
            }
            Err(why) => error(why, msg_id),
        })
    }

    fn execute(&mut self, service: Service, node: usize, body: &Map<String, Value>) -> Answer {
        match service {
            Service::LinTso => self.serve_lin_tso(body),
            Service::SeqKv => self.serve_seq_kv(node, body),
            Service::LwwKv => self.serve_lww_kv(body),
            Service::LinKv => self.serve_lin_kv(body),
        }
    }

    fn serve_lin_tso(&mut self, body: &Map<String, Value>) -> Answer {
        if body.get("type").and_then(Value::as_str) != Some("ts") {
            return Err(not_supported(body));
        }
        self.next_ts += 1;
        Ok(json!({"type": "ts_ok", "ts": self.next_ts - 1}))
    }

    fn serve_seq_kv(&mut self, node: usize, body: &Map<String, Value>) -> Answer {
        let (key, request) = parse_kv_request(body)?;
        let store = &mut self.sequential;

        // A request takes effect in an old state, unless it would change that state.
        let old = store.read(node, &key, self.rng.next_u64());
        if matches!(request, KvRequest::Read) {
            return read(old.cloned());
        }
        let (value, reply) = apply_change(old, request.clone())?;
        if old == Some(&value) {
            return Ok(reply);
        }

        // The node has seen the newest state, even if its change fails there.
        store.seen.insert(node, store.state);
        let (value, reply) = apply_change(store.newest(&key), request)?;
        check_capacity(store.keys.len(), store.keys.contains_key(&key))?;
        store.write(node, &key, value);
        Ok(reply)
    }

    fn serve_lww_kv(&mut self, body: &Map<String, Value>) -> Answer {
        let (key, mut request) = parse_kv_request(body)?;

        // One replica answers without consulting the others, but may first sync with one of them.
        let answering = (self.rng.next_u64() % REPLICAS as u64) as usize;
        let other = (self.rng.next_u64() % REPLICAS as u64) as usize;
        let heard = self.replicas[other].get(&key).cloned();
        let replica = &mut self.replicas[answering];
        if let Some((stamp, value)) = heard
            && replica.get(&key).is_none_or(|(own, _)| *own < stamp)
        {
            replica.insert(key.clone(), (stamp, value));
        }

        let current = replica.get(&key).map(|(_, value)| value);
        match &mut request {
            KvRequest::Read => return read(current.cloned()),
            KvRequest::Cas { creates, .. } => *creates = false,
            KvRequest::Write(_) => {}
        }

        let (value, reply) = apply_change(current, request)?;
        check_capacity(replica.len(), replica.contains_key(&key))?;
        self.writes += 1;
        replica.insert(key, (self.writes, value));
        Ok(reply)
    }

    fn serve_lin_kv(&mut self, body: &Map<String, Value>) -> Answer {
        let (key, request) = parse_kv_request(body)?;
        let current = self.linear.get(&key);
        if matches!(request, KvRequest::Read) {
            return read(current.cloned());
        }

        let (value, reply) = apply_change(current, request)?;
        check_capacity(self.linear.len(), current.is_some())?;
        self.linear.insert(key, value);
        Ok(reply)
    }
}

/// A store that keeps its recent states. Each node advances through them at its own pace.
#[derive(Debug, Default)]
struct Sequential {
    /// Each key's values, with the state in which each was written. Of the values older than the oldest readable state,
    /// only the last is kept.
    keys: HashMap<String, VecDeque<(u64, Value)>>,
    /// The number of the newest state.
    state: u64,
    /// The newest state that each node has seen or made.
    seen: HashMap<usize, u64>,
    /// How many more of each node's requests see the oldest state allowed.
    stale_requests: Vec<u8>,
}

impl Sequential {
    fn newest(&self, key: &str) -> Option<&Value> {
        self.keys.get(key)?.back().map(|(_, value)| value)
    }

    fn write(&mut self, node: usize, key: &str, value: Value) {
        self.state += 1;
        self.seen.insert(node, self.state);

        let oldest = self.oldest();
        let values = self.keys.entry(key.to_owned()).or_default();
        values.push_back((self.state, value));
        while values.get(1).is_some_and(|(state, _)| *state <= oldest) {
            values.pop_front();
        }
    }

    /// Reads the value in a random state that the node may see next.
    fn read(&mut self, node: usize, key: &str, random: u64) -> Option<&Value> {
        let from = self.seen.get(&node).copied().unwrap_or(0).max(self.oldest());
        let state = match self.stale_requests.get_mut(node) {
            Some(left @ 1..) => {
                *left -= 1;
                from
            }
            Some(0) | None => from + random % (self.state - from + 1),
        };

        self.seen.insert(node, state);
        self.keys.get(key)?.iter().rev().find(|(since, _)| *since <= state).map(|(_, value)| value)
    }

    fn oldest(&self) -> u64 {
        (self.state + 1).saturating_sub(SEQUENTIAL_STATES)
    }
}

/// Parses a request and its key, which can be any JSON value.
fn parse_kv_request(body: &Map<String, Value>) -> Result<(String, KvRequest), (u64, String)> {
    // Maelstrom reads a missing field as `null`.
    let field = |name: &str| body.get(name).cloned().unwrap_or_default();
    let kv_request = match body.get("type").and_then(Value::as_str) {
        Some("read") => KvRequest::Read,
        Some("write") => KvRequest::Write(field("value")),
        Some("cas") => {
            let creates = body.get("create_if_not_exists").and_then(Value::as_bool).unwrap_or(false);
            KvRequest::Cas { from: field("from"), to: field("to"), creates }
        }
        Some(_) | None => return Err(not_supported(body)),
    };
    Ok((field("key").to_string(), kv_request))
}

fn read(value: Option<Value>) -> Answer {
    value.map(|value| json!({"type": "read_ok", "value": value})).ok_or_else(no_such_key)
}

/// Applies a change to the `current` value. Returns the new value and the reply. Nodes match the texts of
/// errors 20 and 22, so they are Maelstrom's.
fn apply_change(current: Option<&Value>, kv_request: KvRequest) -> Result<(Value, Value), (u64, String)> {
    match (kv_request, current) {
        (KvRequest::Write(value), _) => Ok((value, json!({"type": "write_ok"}))),
        (KvRequest::Cas { to, creates: true, .. }, None) => Ok((to, json!({"type": "cas_ok"}))),
        (KvRequest::Cas { from, to, .. }, Some(value)) if *value == from => Ok((to, json!({"type": "cas_ok"}))),
        (KvRequest::Cas { from, .. }, Some(value)) => {
            Err((PRECONDITION_FAILED, format!("current value {value} is not {from}")))
        }
        (KvRequest::Cas { .. } | KvRequest::Read, _) => Err(no_such_key()),
    }
}

fn check_capacity(keys: usize, is_known: bool) -> Result<(), (u64, String)> {
    if is_known || keys < KEYS_MAX {
        return Ok(());
    }
    Err((TEMPORARILY_UNAVAILABLE, format!("the service is full: it stores at most {KEYS_MAX} keys")))
}

fn no_such_key() -> (u64, String) {
    (NO_SUCH_KEY, "key does not exist".to_owned())
}

fn not_supported(body: &Map<String, Value>) -> (u64, String) {
    let kind = body.get("type").map_or_else(|| "no type".to_owned(), Value::to_string);
    (NOT_SUPPORTED, format!("this service does not support requests of type {kind}"))
}

fn error((code, text): (u64, String), msg_id: Option<Value>) -> Value {
    json!({"type": "error", "code": code, "text": text, "in_reply_to": msg_id.unwrap_or_default()})
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ask(services: &mut Services, service: Service, node: usize, body: &str) -> Value {
        services.handle(service, node, body).unwrap()
    }

    // Maelstrom's error codes.
    const NOT_SUPPORTED: u64 = 10;
    const MALFORMED_REQUEST: u64 = 12;
    const KEY_DOES_NOT_EXIST: u64 = 20;
    const PRECONDITION_FAILED: u64 = 22;

    const READ: &str = r#"{"type":"read","key":"k","msg_id":1,"in_reply_to":null}"#;

    fn write(value: u64) -> String {
        format!(r#"{{"type":"write","key":"k","value":{value},"msg_id":2}}"#)
    }

    #[test]
    fn lin_kv_always_returns_the_newest_value() {
        let mut services = Services::new(1);
        assert_eq!(ask(&mut services, Service::LinKv, 0, READ)["code"], KEY_DOES_NOT_EXIST);
        for value in 0..100 {
            assert_eq!(ask(&mut services, Service::LinKv, 0, &write(value))["type"], "write_ok");
            assert_eq!(
                ask(&mut services, Service::LinKv, 1, READ),
                json!({"type": "read_ok", "value": value, "in_reply_to": 1})
            );
        }
    }

    #[test]
    fn cas_needs_the_current_value_or_the_create_flag() {
        for service in [Service::SeqKv, Service::LinKv, Service::LwwKv] {
            let mut services = Services::new(1);
            let request = |from: u64, to: u64, creates: bool| {
                format!(r#"{{"type":"cas","key":[1],"from":{from},"to":{to},"create_if_not_exists":{creates}}}"#)
            };
            let cas = |from, to| request(from, to, false);
            let cas_or_create = |from, to| request(from, to, true);

            assert_eq!(ask(&mut services, service, 0, &cas(1, 2))["code"], KEY_DOES_NOT_EXIST, "{service:?}");

            let created = ask(&mut services, service, 0, &cas_or_create(1, 2));
            if service == Service::LwwKv {
                assert_eq!(created["code"], KEY_DOES_NOT_EXIST);
                continue;
            }
            assert_eq!(created["type"], "cas_ok");

            assert_eq!(
                ask(&mut services, service, 1, &cas_or_create(1, 3))["code"],
                PRECONDITION_FAILED,
                "{service:?}"
            );
            assert_eq!(ask(&mut services, service, 1, &cas(2, 3))["type"], "cas_ok", "{service:?}");
        }
    }

    #[test]
    fn seq_kv_reads_are_stale_but_monotonic() {
        let mut services = Services::new(7);
        let mut newest = 0;
        let mut behind = 0;

        for value in 1..=2_000 {
            ask(&mut services, Service::SeqKv, 0, &write(value));
            assert_eq!(ask(&mut services, Service::SeqKv, 0, READ)["value"], value, "a writer should see its write");

            let seen = ask(&mut services, Service::SeqKv, 1, READ)["value"].as_u64().unwrap_or(0);
            assert!(seen >= newest && seen + SEQUENTIAL_STATES > value, "{seen} after {newest}, at {value}");
            newest = seen;
            behind += u64::from(seen < value);
        }

        assert!(behind > 500, "the reader should often be stale, but was only {behind} times");
        assert!(services.sequential.keys.values().all(|values| values.len() <= SEQUENTIAL_STATES as usize + 1));
    }

    #[test]
    fn lww_kv_reads_may_regress_but_converge() {
        let mut services = Services::new(7);
        let mut back = 0;
        let mut last = 0;
        for value in 1..=1_000 {
            ask(&mut services, Service::LwwKv, 0, &write(value));
            let seen = ask(&mut services, Service::LwwKv, 0, READ)["value"].as_u64().unwrap_or(0);
            back += u64::from(seen < last);
            last = seen;
        }
        assert!(back > 50, "reads should often go backwards, but did only {back} times");

        // The replicas merge only while they handle requests.
        for _ in 0..200 {
            ask(&mut services, Service::LwwKv, 0, READ);
        }
        for _ in 0..50 {
            assert_eq!(ask(&mut services, Service::LwwKv, 1, READ)["value"], 1_000);
        }
    }

    #[test]
    fn lin_tso_increases_and_bad_requests_are_rejected() {
        let mut services = Services::new(1);
        for ts in 0..10 {
            let reply = ask(&mut services, Service::LinTso, 3, r#"{"type":"ts","msg_id":4}"#);
            assert_eq!(reply, json!({"type": "ts_ok", "ts": ts, "in_reply_to": 4}));
        }

        for (service, body, code) in [
            (Service::LinTso, READ, NOT_SUPPORTED),
            (Service::SeqKv, r#"{"type":"ts"}"#, NOT_SUPPORTED),
            (Service::SeqKv, r#"{"type":"cas","key":"absent"}"#, KEY_DOES_NOT_EXIST),
            (Service::LinKv, "[]", MALFORMED_REQUEST),
        ] {
            assert_eq!(ask(&mut services, service, 0, body)["code"], code, "{body}");
        }
        assert_eq!(services.handle(Service::LinKv, 0, r#"{"type":"error","in_reply_to":1}"#), None);
    }

    #[test]
    fn only_a_change_advances_a_node_to_the_newest_state_of_seq_kv() {
        for (request, is_change) in [
            (r#"{"type":"write","key":"x","value":0}"#, false),
            (r#"{"type":"cas","key":"x","from":0,"to":0,"create_if_not_exists":true}"#, false),
            (r#"{"type":"write","key":"x","value":NEW}"#, true),
        ] {
            let mut services = Services::new(7);

            let mut is_fresh = true;
            for value in 1..100 {
                ask(&mut services, Service::SeqKv, 0, &write(value));
                ask(&mut services, Service::SeqKv, 1, &request.replace("NEW", &value.to_string()));
                let reply = ask(&mut services, Service::SeqKv, 1, READ);
                is_fresh &= reply["value"] == value;
            }

            assert_eq!(is_fresh, is_change, "{request}");
        }
    }

    #[test]
    fn the_first_final_reads_of_seq_kv_are_stale() {
        let mut services = Services::new(7);
        for value in 0..20 {
            ask(&mut services, Service::SeqKv, 0, &write(value));
        }

        services.begin_final_reads(2);
        let replies: Vec<Value> = (0..99).map(|_| ask(&mut services, Service::SeqKv, 1, READ)).collect();

        let first_hit = replies.iter().position(|reply| reply["type"] == "read_ok");
        assert!(first_hit >= Some(STALE_FINAL_REQUESTS.into()), "{first_hit:?}");
    }

    #[test]
    fn cas_without_from_creates_its_key() {
        let mut services = Services::new(0);
        services.handle(Service::LinKv, 0, r#"{"type":"cas","key":1,"to":7,"create_if_not_exists":true}"#);
        assert_eq!(services.handle(Service::LinKv, 0, r#"{"type":"read","key":1}"#).unwrap()["value"], 7);
    }

    #[test]
    fn errors_have_the_texts_of_maelstrom_and_an_unused_in_reply_to_is_ignored() {
        for service in [Service::SeqKv, Service::LinKv] {
            let mut services = Services::new(0);
            let mut ask = |body: &str| ask(&mut services, service, 0, body);
            assert_eq!(ask(READ)["text"], "key does not exist");
            ask(&write(5));
            assert_eq!(ask(r#"{"type":"cas","key":"k","from":3,"to":4}"#)["text"], "current value 5 is not 3");
            assert_eq!(ask(&READ.replace("null", "0"))["value"], 5);
        }
    }
}

//! Checks the recipient and the fields of a reply.

use std::assert_matches;
use std::collections::HashSet;

use rumormill_core::Now;
use rumormill_core::data_type::Application;
use rumormill_core::id::json_len;
use rumormill_core::wire::{Key, Message, Str};
use rumormill_sim::Joined as _;
use serde_json::Value as Json;

use super::pair::Pair;

/// The parts of a request that determine its reply.
pub(super) struct PendingRequest {
    src: String,
    pub(super) msg_id: i64,
    echo: Option<Json>,
}

impl<S: Application> Pair<S> {
    /// Returns the request in a line, if the node must answer it.
    pub(super) fn request_in(&self, line: &[u8]) -> Option<PendingRequest> {
        let mut message = Message::new();
        message.decode(line).ok()?;
        let usable = |id: Option<Str<'_>>| {
            let id: String = id?.chars().collect();
            (!id.is_empty() && json_len(&id) <= self.node.limits().id_bytes).then_some(id)
        };
        let src = usable(message.src)?;
        let dest: String = message.dest?.chars().collect();

        let unanswered = message.is_reply || message.kind.is_some_and(|kind| kind.is_unanswered());
        let for_me = if self.is_initialised() { dest == self.me() } else { usable(message.dest).is_some() };
        if unanswered || !for_me {
            return None;
        }

        let echo = message.need(Key::Echo).ok().and_then(|_| {
            let line: Json = serde_json::from_slice(line).ok()?;
            line["body"].get("echo").cloned()
        });
        Some(PendingRequest { src, msg_id: message.msg_id?, echo })
    }

    /// Checks that a reply goes to the request's sender and has exactly the keys of its type.
    pub(super) fn check_answer(&mut self, now: Now, reply: &Json, request: &PendingRequest) {
        assert_eq!(reply["dest"], request.src, "{reply}");
        let body = &reply["body"];
        assert_eq!(body["in_reply_to"].as_i64(), Some(request.msg_id), "{reply}");

        let name = body["type"].as_str().unwrap_or_default();
        let keys: HashSet<&str> =
            body.as_object().into_iter().flat_map(|body| body.keys().map(String::as_str)).collect();
        let fields = ANSWERS.iter().filter(|(answer, _)| *answer == name);
        let expected =
            |fields: &[&'static str]| fields.iter().copied().chain(["type", "in_reply_to", "msg_id"]).collect();
        assert!(fields.into_iter().any(|(_, fields)| keys == expected(fields)), "{reply}");

        match name {
            "echo_ok" => assert_eq!(Some(&body["echo"]), request.echo.as_ref(), "{reply}"),
            "generate_ok" => {
                assert!(self.generated.insert(body["id"].as_str().expect("the id is a string").into()), "{reply}");
            }
            "write_ok" => {
                let micros = (body["ts"].as_f64().unwrap_or_default() * 1e6).round() as u64;
                let least = match now.wall_us {
                    Some(wall_us) if self.is_clock_corrected => wall_us,
                    _ => self.last_stamp_us + 1,
                };
                // Beyond 2^53 a double cannot distinguish microseconds.
                assert!(micros >= least.min(1 << 53), "{reply} is before {least}");
                self.last_stamp_us = micros;
            }
            "read_ok" | "digest_sync_ok" => {
                let list = body.get("messages").or(body.get("local_messages")).or(body.get("value"));
                if let Some(Json::Array(values)) = list {
                    let distinct: HashSet<String> = values.iter().map(Json::to_string).collect();
                    assert_eq!(distinct.len(), values.len(), "{reply}");
                    assert_eq!(values.len(), self.node.store().set.len(), "{reply}");
                }
            }
            "error" => {
                assert_matches!(body["code"].as_u64(), Some(10 | 11 | 12 | 20 | 22), "{reply}");
                assert!(body["text"].as_str().is_some_and(|text| !text.is_empty()), "{reply}");
            }
            _ => {}
        }
    }
}

/// Each reply type, with its fields other than `type`, `in_reply_to` and `msg_id`.
const ANSWERS: &[(&str, &[&str])] = &[
    ("init_ok", &[]),
    ("topology_ok", &[]),
    ("echo_ok", &["echo"]),
    ("generate_ok", &["id"]),
    ("broadcast_ok", &[]),
    ("read_ok", &["messages"]),
    ("read_ok", &["value"]),
    ("read_ok", &["key", "value", "ts"]),
    ("configure_ok", &[]),
    ("gossip_stats_ok", &["broadcasts_received", "gossip_messages_sent", "messages_per_op", "unique_messages"]),
    ("gossip_round_ok", &["peers_contacted", "messages_sent"]),
    ("gossip_sync_ok", &["new_count"]),
    ("digest_ok", &["digest", "count"]),
    ("digest_sync_ok", &["match", "transferred"]),
    ("digest_sync_ok", &["match", "transferred", "local_messages"]),
    ("add_ok", &[]),
    ("gossip_status_ok", &["local_value", "gossip_rounds", "peers_synced", "convergence_ms"]),
    ("write_ok", &["ts"]),
    ("kv_read_ok", &["key", "value", "ts"]),
    ("kv_write_ok", &["ts"]),
    ("kv_delete_ok", &["ts"]),
    ("counter_add_ok", &["value"]),
    ("counter_read_ok", &["value"]),
    ("counter_delete_ok", &[]),
    ("set_add_ok", &[]),
    ("set_remove_ok", &[]),
    ("set_read_ok", &["value"]),
    ("set_delete_ok", &[]),
    ("kv_merge_ok", &["updated"]),
    ("bench_write_ok", &["write_id"]),
    ("bench_report_ok", &["total_writes", "total_gossip_msgs", "msgs_per_write", "keys_stored"]),
    (
        "bench_stats_ok",
        &[
            "total_writes",
            "total_gossip_msgs",
            "msgs_per_write",
            "keys_stored",
            "reads",
            "stale_reads",
            "unjudged_reads",
            "confirmed_ms_median",
            "confirmed_ms_max",
            "arrival_ms_median",
            "arrival_ms_max",
        ],
    ),
    ("stats_ok", &["stats"]),
    ("members_ok", &["members"]),
    ("txn_ok", &["txn"]),
    ("error", &["code", "text"]),
];

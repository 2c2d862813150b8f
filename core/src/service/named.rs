//! Counters and sets by name, and keys that expire: `counter_add`, `counter_read`, `counter_delete`, `set_add`, `set_remove`, `set_read`,
//! `set_delete`, `kv_write`.

use super::requests::{Application, Replied, Request, RequestContext, RequestError, Strings, reply};
use super::{Problem, Refused};
use crate::id::Value;
use crate::replicated::{NAMES_BYTES_MAX, Named};
use crate::storage::{Text, append};

/// The types of these messages.
pub(super) const NAMES: &[&str] =
    &["counter_add", "counter_read", "counter_delete", "set_add", "set_remove", "set_read", "set_delete", "kv_write"];

const _: () = assert!(NAMES_BYTES_MAX == 160);
const BAD_NAME: RequestError = RequestError::new(
    12,
    "the name of a counter, or those of a set and its element together, have at most 160 bytes and no U+FDD0",
);

/// Handles one of them.
pub(super) fn handle<S: Application>(
    name: &'static str,
    request: &Request<'_>,
    [one, two, room]: &mut Strings<S>,
    cx: RequestContext<'_, S>,
) -> Result<Replied, RequestError> {
    match name {
        "counter_add" => {
            let counter = text(request, "counter", one)?;
            allowed(&Named::Counter(counter))?;
            let delta = request.int("delta", i64::MIN, i64::MAX)?;
            let added = cx.engine.add_to_counter(counter, delta, cx.now.at);
            let (_, ahead) = added.map_err(|refused| error(&cx, refused))?;
            let value = cx.engine.counter(counter).unwrap_or(0) + ahead;
            cx.reply("counter_add_ok", |fields| fields.wide("value", value))
        }
        "counter_read" => {
            let value = cx.engine.counter(text(request, "counter", one)?);
            let value = value.ok_or(RequestError(Problem::KeyNotFound))?;
            cx.reply("counter_read_ok", |fields| fields.wide("value", value))
        }
        "counter_delete" => {
            let deleted = cx.engine.delete_named(&Named::Counter(text(request, "counter", one)?), cx.now.at);
            deleted.map_err(|refused| error(&cx, refused))?;
            cx.reply("counter_delete_ok", |_| ())
        }
        "set_read" => {
            let set = text(request, "set", one)?;
            let RequestContext { engine, payload, .. } = cx;
            reply::<S>(payload, "set_read_ok", |fields| {
                fields.list("value", engine.elements(set).map(Value::Text));
            })
        }
        "set_delete" => {
            let deleted = cx.engine.delete_set(text(request, "set", one)?, room, cx.now.at);
            deleted.map_err(|refused| error(&cx, refused))?;
            cx.reply("set_delete_ok", |_| ())
        }
        "set_add" | "set_remove" => {
            let (set, element) = (text(request, "set", one)?, text(request, "element", two)?);
            let named = Named::Element { set, element };
            allowed(&named)?;
            let adds = name == "set_add";
            let changed = if adds {
                cx.engine.insert(set, element, cx.now.at)
            } else {
                cx.engine.delete_named(&named, cx.now.at)
            };
            changed.map_err(|refused| error(&cx, refused))?;
            cx.reply(if adds { "set_add_ok" } else { "set_remove_ok" }, |_| ())
        }
        "kv_write" => {
            let (key, value) = (request.value("key", one)?, request.value("value", two)?);
            let ttl_s = request.int("ttl", 1, u32::MAX.into())? as u32;
            let written = cx.engine.write_with_ttl(key, value, ttl_s, room, cx.now.at);
            let (_, stamp_us) = written.map_err(|refused| error(&cx, refused))?;
            cx.reply("kv_write_ok", |fields| fields.seconds("ts", stamp_us))
        }
        _ => Err(RequestError::UNKNOWN_TYPE),
    }
}

fn error<S: Application>(cx: &RequestContext<'_, S>, refused: Refused) -> RequestError {
    RequestError(cx.problem(refused))
}

fn allowed(named: &Named<'_>) -> Result<(), RequestError> {
    if named.is_allowed() { Ok(()) } else { Err(BAD_NAME) }
}

/// A name, or an element. An integer is its digits.
fn text<'s>(request: &Request<'s>, field: &'static str, room: &'s mut impl Text) -> Result<&'s str, RequestError> {
    if let Ok(int) = request.int(field, i64::MIN, i64::MAX) {
        room.clear();
        // There is room for the name of a row.
        let _ = append(room, format_args!("{int}"));
        return Ok(room.as_str());
    }
    match request.value(field, room)? {
        Value::Text(text) => Ok(text),
        Value::Int(_) => Ok(""),
    }
}

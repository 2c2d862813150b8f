//! Requests on named counters, named sets and expiring keys: `counter_add`, `counter_read`, `counter_delete`,
//! `set_add`, `set_remove`, `set_read`, `set_delete`, `kv_write`.

use super::Problem;
use super::operation::{Operation, execute};
use super::requests::{Application, Replied, Request, RequestContext, RequestError, Strings, reply};
use crate::id::Value;
use crate::storage::{Text, append};

/// The request types that this module handles.
pub(super) const NAMES: &[&str] =
    &["counter_add", "counter_read", "counter_delete", "set_add", "set_remove", "set_read", "set_delete", "kv_write"];

/// Handles a request whose type is in [`NAMES`].
pub(super) fn handle<S: Application>(
    name: &'static str,
    request: &Request<'_>,
    [one, two, scratch]: &mut Strings<S>,
    cx: RequestContext<'_, S>,
) -> Result<Replied, RequestError> {
    let (operation, reply_type) = match name {
        "counter_read" => {
            let value = cx.engine.counter(text(request, "counter", one)?);
            let value = value.ok_or(RequestError(Problem::KeyNotFound))?;
            return cx.reply("counter_read_ok", |fields| fields.wide("value", value));
        }
        "set_read" => {
            let set = text(request, "set", one)?;
            let RequestContext { engine, payload, .. } = cx;
            return reply::<S>(payload, "set_read_ok", |fields| {
                fields.list("value", engine.elements(set).map(Value::Text));
            });
        }
        "counter_add" => {
            let name = text(request, "counter", one)?;
            (Operation::CounterAdd { name, delta: request.int("delta", i64::MIN, i64::MAX)? }, "counter_add_ok")
        }
        "counter_delete" => (Operation::CounterDelete { name: text(request, "counter", one)? }, "counter_delete_ok"),
        "set_delete" => (Operation::SetDelete { set: text(request, "set", one)? }, "set_delete_ok"),
        "set_add" => (
            Operation::SetAdd { set: text(request, "set", one)?, element: text(request, "element", two)? },
            "set_add_ok",
        ),
        "set_remove" => {
            let (set, element) = (text(request, "set", one)?, text(request, "element", two)?);
            (Operation::SetRemove { set, element }, "set_remove_ok")
        }
        "kv_write" => {
            let (key, value) = (request.value("key", one)?, request.value("value", two)?);
            let ttl_ms = Some(request.int("ttl", 1, u32::MAX.into())?.cast_unsigned() * 1_000);
            (Operation::Put { key, value, ttl_ms }, "kv_write_ok")
        }
        _ => return Err(RequestError::UNKNOWN_TYPE),
    };
    let done = execute(cx.engine, operation, scratch, cx.now.at).map_err(|error| RequestError(error.problem))?;
    cx.reply(reply_type, |fields| match operation {
        Operation::CounterAdd { .. } => fields.wide("value", done.counter),
        Operation::Put { .. } => fields.seconds("ts", done.stamp_us),
        _ => {}
    })
}

/// Reads a name or an element. An integer is converted to its decimal string.
fn text<'s>(request: &Request<'s>, field: &'static str, scratch: &'s mut impl Text) -> Result<&'s str, RequestError> {
    if let Ok(int) = request.int(field, i64::MIN, i64::MAX) {
        scratch.clear();
        // The buffer is large enough for a row name, so any integer fits.
        let _ = append(scratch, format_args!("{int}"));
        return Ok(scratch.as_str());
    }
    match request.value(field, scratch)? {
        Value::Text(text) => Ok(text),
        Value::Int(_) => Ok(""),
    }
}

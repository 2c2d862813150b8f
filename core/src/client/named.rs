//! Requests on named counters, named sets and expiring keys: `counter_add`, `counter_read`, `counter_delete`,
//! `set_add`, `set_remove`, `set_read`, `set_delete`, `kv_write`.

use super::answer::{Source, write_body};
use super::operation::{Operation, execute};
use super::requests::{Application, Replied, Request, RequestContext, RequestError, Strings};
use super::{Problem, TakesTtl, check_write_options};
use crate::id::Value;
use crate::output::Sink;
use crate::storage::{Buf, Text, append};
use crate::wire::{Message, Out, Why};

/// The request types that this module handles.
pub(super) const NAMES: &[&str] =
    &["counter_add", "counter_read", "counter_delete", "set_add", "set_remove", "set_read", "set_delete", "kv_write"];
/// The request that [`read_set`] handles.
pub(super) const SET_READ: &str = "set_read";

/// The error for a removal that would miss what it should cancel.
const NOT_CAUGHT_UP: Problem = Problem::Own {
    code: Problem::TEMPORARILY_UNAVAILABLE,
    text: "this node has not received its peers' data since its start; nothing was removed, so retry",
};

/// `set_read_ok`, for the set whose name is the payload. The elements themselves may not fit there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Answer;

impl Answer {
    pub(super) fn write<S: Application, W: Sink>(self, out: &mut Out<'_, W>, source: &Source<'_, S>) {
        // Fixed storage has no such request.
        if S::ADJUSTABLE {
            let set = str::from_utf8(&source.protocol.payload).unwrap_or_default();
            write_body!(out, "set_read_ok", { "value" => out.list(source.engine.elements(set).map(Value::Text)) });
        }
    }
}

/// Rejects the options that a request whose type is in [`NAMES`] does not take.
pub(super) fn check_options(name: &str, message: &Message<'_>) -> Result<(), Problem> {
    match name {
        "counter_read" | SET_READ => Ok(()),
        "kv_write" => check_write_options(message, TakesTtl::Yes),
        _ => check_write_options(message, TakesTtl::No),
    }
}

/// Handles a request whose type is in [`NAMES`], except for [`SET_READ`].
pub(super) fn handle<S: Application>(
    name: &'static str,
    request: &Request<'_>,
    [for_name, for_value, scratch]: &mut Strings<S>,
    cx: RequestContext<'_, S>,
) -> Result<Replied, RequestError> {
    if name == "counter_read" {
        return read_counter(parse_name(request, "counter", for_name)?, cx);
    }

    let (operation, reply_type) = parse_write(name, request, for_name, for_value)?;
    let is_removal = matches!(
        operation,
        Operation::CounterDelete { .. } | Operation::SetDelete { .. } | Operation::SetRemove { .. }
    );
    if is_removal && !cx.engine.may_remove(cx.now.at) {
        return Err(RequestError(NOT_CAUGHT_UP));
    }

    let executed = execute(cx.engine, operation, scratch, cx.now.at).map_err(|error| RequestError(error.problem))?;

    cx.reply(reply_type, |fields| match operation {
        Operation::CounterAdd { .. } => fields.wide("value", executed.counter),
        Operation::Put { .. } => fields.seconds("ts", executed.stamp_us),
        _ => {}
    })
}

fn read_counter<S: Application>(name: &str, cx: RequestContext<'_, S>) -> Result<Replied, RequestError> {
    let value = cx.engine.counter(name).ok_or(RequestError(Problem::KeyNotFound))?;
    cx.reply("counter_read_ok", |fields| fields.wide("value", value))
}

pub(super) fn read_set(
    request: &Request<'_>,
    scratch: &mut impl Text,
    payload: &mut impl Buf<u8>,
) -> Result<Answer, Problem> {
    let set = parse_name(request, "set", scratch).map_err(|RequestError(problem)| problem)?;

    payload.clear();
    let fits = payload.extend_all(set.as_bytes());
    if fits {
        Ok(Answer)
    } else {
        Err(Problem::OwnField { name: "set", why: Why::TextTooLong { max: payload.limit() } })
    }
}

/// Returns the operation that a request asks for, and the type of its reply.
fn parse_write<'s>(
    request_type: &str,
    request: &Request<'s>,
    for_name: &'s mut impl Text,
    for_value: &'s mut impl Text,
) -> Result<(Operation<'s>, &'static str), RequestError> {
    match request_type {
        "counter_add" => {
            let name = parse_name(request, "counter", for_name)?;
            let delta = request.int("delta", i64::MIN, i64::MAX)?;
            Ok((Operation::CounterAdd { name, delta }, "counter_add_ok"))
        }
        "counter_delete" => {
            let name = parse_name(request, "counter", for_name)?;
            Ok((Operation::CounterDelete { name }, "counter_delete_ok"))
        }
        "set_delete" => {
            let set = parse_name(request, "set", for_name)?;
            Ok((Operation::SetDelete { set }, "set_delete_ok"))
        }
        "set_add" => {
            let set = parse_name(request, "set", for_name)?;
            let element = parse_name(request, "element", for_value)?;
            Ok((Operation::SetAdd { set, element }, "set_add_ok"))
        }
        "set_remove" => {
            let set = parse_name(request, "set", for_name)?;
            let element = parse_name(request, "element", for_value)?;
            Ok((Operation::SetRemove { set, element }, "set_remove_ok"))
        }
        "kv_write" => {
            let key = request.value("key", for_name)?;
            let value = request.value("value", for_value)?;
            let ttl_s = request.int("ttl", 1, u32::MAX.into())?.cast_unsigned();
            Ok((Operation::Put { key, value, ttl_ms: Some(ttl_s * 1_000) }, "kv_write_ok"))
        }
        _ => Err(RequestError::UNKNOWN_TYPE),
    }
}

/// Reads a name or an element. An integer is converted to its decimal string.
fn parse_name<'s>(
    request: &Request<'s>,
    field: &'static str,
    scratch: &'s mut impl Text,
) -> Result<&'s str, RequestError> {
    if let Ok(int) = request.int(field, i64::MIN, i64::MAX) {
        scratch.clear();
        // The buffer is large enough for a row name, so any integer fits.
        let _ = append(scratch, format_args!("{int}"));
        return Ok(scratch.as_str());
    }

    match request.value(field, scratch)? {
        Value::Text(text) => Ok(text),
        // Every integer was handled above.
        Value::Int(_) => Ok(""),
    }
}

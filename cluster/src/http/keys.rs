//! `/keys`: each key is a URL, and the request or response body is its value.

use axum::extract::{Query, State};
use axum::http::{HeaderMap, Method, StatusCode};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use rumormill_core::id::json_len;
use rumormill_core::storage::{Heap, TEXT_BYTES_MAX};
use rumormill_core::typed::{COUNTER_DATABASE, Key};
use rumormill_core::{Member, Now, OperationErrorKind as Kind, ServiceApi as _, Value};

use super::buffers::Output;
use super::entries::{self, EditQuery, Selector};
use super::list::ListQuery;
use super::problem::{MALFORMED, Problem, too_long};
use super::request::{
    Parameters, body_bytes, decoded, flag, number, parameters, parameters_besides, required_copies, ttl_ms,
};
use super::response::{json, method_not_allowed, reply_to_write, stored};
use super::scan::{Detail, read_entry};
use super::{App, Reply, Request, RequestBody, list, watch};
use crate::handle::Access;
use crate::keyspace::{Content, Filter, KeyInfo, List, Name, RESERVED, plain_name, type_name};
use crate::replica::{Op, OpError};

pub(super) const PREFIX: &str = "/keys/";

/// `GET /keys`
pub(super) async fn list(State(app): State<App>, Query(query): Parameters, headers: HeaderMap) -> Reply {
    let [prefix, from, limit, keys_only, watch, db] =
        parameters(&query, ["prefix", "from", "limit", "keys_only", "watch", "db"])?;
    let detail = if flag("keys_only", keys_only)? { Detail::Names } else { Detail::Full };
    list::respond(&app, List::Keys(database(db)?), ListQuery { prefix, from, limit, watch }, detail, &headers).await
}

fn database(db: Option<&str>) -> Result<u8, Problem> {
    Ok(number("db", db, 0, 0..=usize::from(COUNTER_DATABASE) - 1)? as u8)
}

/// The key that a path and the parameters `db` and `key_base64` name.
fn key_of(path: &str, db: Option<&str>, base64: Option<&str>) -> Result<Key<'static>, Problem> {
    let name = decoded(path.strip_prefix(PREFIX).unwrap_or_default())?;
    let database = database(db)?;
    if flag("key_base64", base64)? {
        let name =
            BASE64_STANDARD.decode(&*name).map_err(|_| Problem::bad("with key_base64, the key must be base64"))?;
        return Ok(Key::new(database, &name).into_owned());
    }

    if name.starts_with(RESERVED) {
        return Err(Problem::coded(
            MALFORMED,
            "a key that starts with U+FDD0 is reserved, unless it is given with key_base64",
        ));
    }
    Ok(Key::new(database, name.as_bytes()).into_owned())
}

/// `/keys/KEY`
pub(super) async fn key(app: &App, request: Request<impl RequestBody>) -> Reply {
    let path = request.uri().path();
    let selectors = entries::selectors(request.method());
    let (query, selector) = entries::query(request.uri())?;

    match *request.method() {
        Method::GET | Method::HEAD if let Some(selector) = selector => {
            let [db, base64] = parameters_besides(&query, ["db", "key_base64"], selectors)?;
            entries::get(app, key_of(path, db, base64)?, selector).await
        }
        Method::GET => {
            let [watch, info, entries, from, limit, db, base64] = parameters_besides(
                &query,
                ["watch", "info", "entries", "from", "limit", "db", "key_base64"],
                selectors,
            )?;
            let key = key_of(path, db, base64)?;
            let listed_name = || (List::Keys(key.database()), Name::of_bytes(&key.name().to_bytes()));
            let is_watch = flag("watch", watch)?;
            let is_info = flag("info", info)?;
            let is_entries = flag("entries", entries)?;
            let is_paged = from.is_some() || limit.is_some();
            let views = u8::from(is_watch) + u8::from(is_info) + u8::from(is_entries);
            if views > 1 || is_paged && !is_entries {
                return Err(Problem::bad(
                    "watch, info and entries exclude each other, and from and limit need entries",
                ));
            }

            if is_watch {
                Ok(watch::respond(app, Filter::One(listed_name()), request.headers()))
            } else if is_info {
                Ok(json(&read_info(app, listed_name()).await?))
            } else if is_entries {
                if read_info(app, listed_name()).await?["type"] == "string" {
                    return Err(Problem::wrong_type("the key is a string and has no entries"));
                }
                app.handle.touch(key.as_str());
                let page = ListQuery { prefix: None, from, limit, watch: None };
                list::respond(app, List::Fields(key), page, Detail::Full, request.headers()).await
            } else {
                get(app, key).await
            }
        }
        Method::HEAD => {
            let [db, base64] = parameters_besides(&query, ["db", "key_base64"], selectors)?;
            get(app, key_of(path, db, base64)?).await
        }
        Method::PUT | Method::POST if path == PREFIX => Err(Problem::bad("the key after /keys/ is missing")),
        Method::PUT => put(app, &query, selector, request).await,
        Method::POST => {
            let [ttl, members, db, base64] =
                parameters_besides(&query, ["ttl", "members", "db", "key_base64"], selectors)?;
            entries::edit(app, key_of(path, db, base64)?, selector, EditQuery { ttl, members }, request).await
        }
        Method::PATCH => {
            let [ttl, persist, members, db, base64] =
                parameters(&query, ["ttl", "persist", "members", "db", "key_base64"])?;
            if ttl.is_some() == flag("persist", persist)? {
                return Err(Problem::bad("PATCH needs either ttl, such as ?ttl=30m, or persist"));
            }
            let op = Op::Expire { key: key_of(path, db, base64)?, ttl_ms: ttl.map(ttl_ms).transpose()? };
            let copies = required_copies(app, members)?;
            if !body_bytes(app, request).await?.is_empty() {
                return Err(Problem::bad("PATCH changes only the TTL and takes no body; PUT writes a value"));
            }

            let receipt = app.handle.execute(op).await?;
            if receipt.stamp_us == 0 {
                Err(Problem::key_not_found())
            } else {
                reply_to_write(app, receipt, copies).await
            }
        }
        Method::DELETE => {
            let [members, db, base64] = parameters_besides(&query, ["members", "db", "key_base64"], selectors)?;
            let key = key_of(path, db, base64)?;
            if selector.is_some() {
                return entries::edit(app, key, selector, EditQuery { ttl: None, members }, request).await;
            }

            let copies = required_copies(app, members)?;
            reply_to_write(app, app.handle.execute(Op::Remove { key }).await?, copies).await
        }
        _ => Ok(method_not_allowed("GET,HEAD,PUT,POST,PATCH,DELETE")),
    }
}

async fn read_info(app: &App, (list, name): (List, Name)) -> Result<serde_json::Value, Problem> {
    app.handle.admit(Access::Read)?;
    app.handle
        .read(move |member, now| read_entry(&list, &name, Detail::Info, member, now))
        .await?
        .ok_or_else(Problem::key_not_found)
}

async fn get(app: &App, key: Key<'static>) -> Reply {
    app.handle.admit(Access::Read)?;
    app.handle.touch(key.as_str());
    let ((value, remaining_ms), _output) =
        Output::read(app, move |member, now, output| read(member, now, &key, output)).await?;
    Ok(stored(value, remaining_ms))
}

/// The value of a string or counter, and the time until it expires.
fn read(
    member: &mut Member<Heap>,
    now: Now,
    key: &Key<'_>,
    output: &mut Output,
) -> Result<(Vec<u8>, Option<u64>), Problem> {
    let info = KeyInfo::read(member, now, key, false);
    let is_plain = info.as_ref().is_none_or(|info| info.content.plain().is_some());
    let found = match info {
        Some(KeyInfo { content: Content::String(_), remaining_ms, .. }) => {
            Some(copy_string(member, now, key, output).map(|value| (value, remaining_ms)))
        }
        Some(KeyInfo { content: Content::Collection(found), .. }) => {
            let detail = format!("the key is a {}; ?entries lists its contents", type_name(found.kind()));
            Some(Err(Problem::wrong_type(detail)))
        }
        None => None,
    };

    // Reads of plain keys take part in the statistics and in stale-read tracking.
    let error = match plain_name(key) {
        Some(name) if is_plain => member.read_key(now, Value::Text(name)).err(),
        _ => None,
    };
    if let Some(found) = found {
        return found;
    }

    let Some(error) = error else { return Err(Problem::key_not_found()) };
    let mut problem = Problem::from(OpError::Rejected(error));
    let key = key.as_str();
    if let (Kind::NotFound, Ok(integer)) = (error.kind(), key.parse())
        && member.read_key(now, Value::Int(integer)).is_ok()
    {
        problem.detail =
            format!("the string key {key:?} does not exist, but an integer key does: /store/{integer}?integer");
    }
    Err(problem)
}

fn copy_string(member: &Member<Heap>, now: Now, key: &Key<'_>, output: &mut Output) -> Result<Vec<u8>, Problem> {
    let value = member.keys(now).get(key).and_then(|found| found.string_bytes()).ok_or_else(Problem::key_not_found)?;
    output.reserve(value.len())?;
    Ok(value.into_owned())
}

/// `PUT /keys/KEY`. The `ttl` parameter is in seconds, and `members` is the number of copies to wait for.
async fn put(
    app: &App,
    query: &[(String, String)],
    selector: Option<Selector>,
    request: Request<impl RequestBody>,
) -> Reply {
    let selectors = entries::selectors(request.method());
    let [members, integer, ttl, db, base64] =
        parameters_besides(query, ["members", "integer_value", "ttl", "db", "key_base64"], selectors)?;
    let key = key_of(request.uri().path(), db, base64)?;
    let is_integer = flag("integer_value", integer)?;
    if selector.is_some() {
        if is_integer {
            return Err(Problem::bad("integer_value applies only to a whole key"));
        }
        return entries::edit(app, key, selector, EditQuery { ttl, members }, request).await;
    }

    let ttl_ms = ttl.map(ttl_ms).transpose()?;
    let copies = required_copies(app, members)?;
    let value = body_bytes(app, request).await?;
    let text = str::from_utf8(&value).ok();

    // The operation takes the key and the value, but an error reports their sizes.
    let key_bytes = json_len(key.as_str());
    let value_bytes = text.map_or(value.len(), json_len);
    let op = if is_integer {
        let value = text.and_then(|text| text.trim().parse().ok());
        let value = value.ok_or_else(|| Problem::bad("with integer_value, the value must be a 64-bit integer"))?;
        Op::SetInteger { key, value, ttl_ms }
    } else {
        Op::Set { key, value, ttl_ms }
    };

    match app.handle.execute(op).await {
        Ok(receipt) => reply_to_write(app, receipt, copies).await,
        Err(error) if let Some(why) = too_long(&error) => {
            let mut detail = format!("{why}: the key has {key_bytes} bytes and the value {value_bytes}");
            if ttl_ms.is_some() {
                detail += ", plus up to 15 for the TTL";
            }
            // A higher limit only helps up to the largest one.
            if key_bytes.max(value_bytes) <= TEXT_BYTES_MAX && app.handle.status().text_bytes < TEXT_BYTES_MAX {
                detail += ". To allow more, raise --max-text-bytes on all nodes";
            } else if let Some((_, peer)) = &app.handle.status().peers().text_limit {
                detail += &format!(". Member {peer} does not accept longer strings");
            }
            Err(Problem { status: StatusCode::PAYLOAD_TOO_LARGE, detail, ..error.into() })
        }
        Err(error @ OpError::TooLong { .. }) => Err(Problem { status: StatusCode::PAYLOAD_TOO_LARGE, ..error.into() }),
        Err(error) => Err(error.into()),
    }
}

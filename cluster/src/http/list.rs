//! Paginated lists of keys, counters, sets, elements and fields.

use axum::http::HeaderMap;
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};

use super::buffers::Output;
use super::problem::Problem;
use super::request::{PAGE, PAGE_MAX, flag, number};
use super::response::{page, push_entry};
use super::scan::{CURSOR_BYTES_MAX, Detail, Scan, digest};
use super::{App, Reply, watch};
use crate::handle::Access;
use crate::keyspace::{Filter, List, Name, STEP_BYTES};

/// Starts the cursor of an integer key.
const INTEGER: char = '.';
/// Precedes the digest of a name that is too long for a URL.
const DIGEST: char = '~';

/// A cursor needs no percent-encoding. Clients store cursors, so the format must not change.
fn encode_cursor(name: &Name) -> String {
    let mut cursor = if name.is_int { INTEGER.to_string() } else { String::new() };
    BASE64_URL_SAFE_NO_PAD.encode_string(name.bytes.get(..CURSOR_BYTES_MAX).unwrap_or(&name.bytes), &mut cursor);
    if name.bytes.len() > CURSOR_BYTES_MAX {
        cursor.push(DIGEST);
        BASE64_URL_SAFE_NO_PAD.encode_string(digest(&name.bytes), &mut cursor);
    }
    cursor
}

fn decode_cursor(cursor: &str) -> Option<(Name, Option<[u8; 32]>)> {
    let mut parts =
        cursor.trim_start_matches(INTEGER).splitn(2, DIGEST).map(|part| BASE64_URL_SAFE_NO_PAD.decode(part).ok());
    let name = Name { bytes: parts.next()??.into(), is_int: cursor.starts_with(INTEGER) };
    let digest = match parts.next() {
        Some(digest) => Some(digest?.try_into().ok()?),
        None => None,
    };
    Some((name, digest))
}

/// The unparsed parameters of a list.
pub(super) struct ListQuery<'a> {
    pub(super) prefix: Option<&'a str>,
    pub(super) from: Option<&'a str>,
    pub(super) limit: Option<&'a str>,
    pub(super) watch: Option<&'a str>,
}

/// Responds with one page of a list, or with a watch of it.
pub(super) async fn respond(
    app: &App,
    list: List,
    ListQuery { prefix, from, limit, watch }: ListQuery<'_>,
    detail: Detail,
    headers: &HeaderMap,
) -> Reply {
    let prefix = prefix.unwrap_or_default();
    if flag("watch", watch)? {
        if from.or(limit).is_some() || detail == Detail::Names {
            return Err(Problem::bad("watch can only be combined with prefix"));
        }
        return Ok(watch::respond(app, Filter::Prefix(list, prefix.to_owned()), headers));
    }

    let limit = number("limit", limit, PAGE, 1..=PAGE_MAX)?;
    let from = decode_cursor(from.unwrap_or_default());
    let (from, digest) = from.ok_or_else(|| Problem::bad("from must be the `next` value of an earlier response"))?;
    app.handle.admit(Access::Read)?;

    let mut scan = Scan::new(list, prefix, from, detail);
    scan.digest = digest;
    let mut entries = String::new();
    let mut len = 0;
    let mut output = Output::new(app);
    while len < limit && entries.len() < app.page_bytes() {
        let has_memory = output.extend(app, entries.len(), STEP_BYTES).await?;
        if !has_memory {
            break;
        }

        let Some(batch) = scan.read(app, limit - len).await? else { break };
        len += batch.len();
        for entry in &batch {
            push_entry(&mut entries, entry);
        }
    }
    Ok(page(entries, scan.count.unwrap_or_default(), scan.next.map(|next| encode_cursor(&next).into())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_decodes_to_its_name() {
        for (text, is_int) in [("", false), ("5", false), ("5", true), ("-7", true), ("~é/?", false)] {
            let name = Name { is_int, ..text.into() };
            assert_eq!(decode_cursor(&encode_cursor(&name)), Some((name, None)));
        }
        assert_eq!(decode_cursor("!"), None);
    }
}

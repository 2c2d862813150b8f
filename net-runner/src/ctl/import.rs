//! `ctl import`.

use std::collections::{HashMap, HashSet};
use std::io::{self, IsTerminal as _, Read as _};

use hyper::Method;
use serde_json::{Map, Value, json};

use super::batch::{BATCH_BYTES, BATCH_SIZE, Outcome, Writer};
use super::call::Node;
use super::catch_up::Wait;
use super::export::now_ms;
use super::failure::Failure;
use super::formats::{self, Entry, total};
use super::import_lock::Lock;
use super::many::{has_list, items};
use super::progress::warn;
use super::show::plain;

/// The current counter totals. The unnamed counter is that of `/counter`.
type Totals = HashMap<Option<String>, i128>;

/// The totals, and the names of the counters that have a window.
async fn read_totals(node: &Node<'_>) -> Result<(Totals, HashSet<String>), Failure> {
    let value = |entry: &Value| total(&entry["value"]).unwrap_or_default();
    let mut totals = Totals::from([(None, value(&node.json("/counter").await?))]);
    let named =
        if has_list(node, "/counters").await? { items(node, "/counters", "entries").await? } else { Vec::new() };
    totals.extend(named.iter().map(|entry| (Some(plain(&entry["counter"])), value(entry))));
    let windows = named.iter().filter(|entry| entry["remaining_ms"].is_u64()).map(|entry| plain(&entry["counter"]));
    Ok((totals, windows.collect()))
}

/// The amount to add to a counter whose backup value is `saved`. Additions since the backup are kept, and a second
/// import adds nothing.
fn missing(saved: i128, current: i128) -> i128 {
    let missing = saved.saturating_sub(current);
    if missing.signum() == saved.signum() { missing } else { 0 }
}

/// Records and returns the amount that a counter needs to reach `saved`.
fn top_up(totals: &mut Totals, name: Option<&String>, saved: i128) -> Result<i64, Outcome> {
    let current = totals.entry(name.cloned()).or_default();
    let too_large = |_| Outcome::NotWritten("one node cannot add more than 64 bits to a counter".into());
    let delta = i64::try_from(missing(saved, *current)).map_err(too_large)?;
    *current += i128::from(delta);
    Ok(delta)
}

/// The time that an entry has left, if it expires.
fn remaining_ms(ttl_s: Option<u64>, expires_at_ms: Option<u64>, now_ms: u64) -> Result<Option<u64>, Outcome> {
    let remaining_ms = expires_at_ms.map(|at| at.saturating_sub(now_ms).min(u64::from(u32::MAX) * 1_000));
    // The TTL also bounds the damage if the exporting machine's clock was ahead.
    match remaining_ms.into_iter().chain(ttl_s.map(|ttl_s| ttl_s * 1_000)).min() {
        Some(0) => Err(Outcome::Expired),
        remaining_ms => Ok(remaining_ms),
    }
}

/// Whether `/import` takes an entry. The line protocol takes the others, and rejects reserved and oversized strings.
fn is_for_import(entry: &Entry) -> bool {
    let is_reserved = |value: &Value| value.as_str().is_some_and(|text| text.starts_with('\u{fdd0}'));
    match entry {
        Entry::Key { key, value, ttl_s, .. } => {
            let is_allowed = !is_reserved(key) && (ttl_s.is_some() || !is_reserved(value));
            key.is_string() && is_allowed && !formats::is_oversized(key) && !formats::is_oversized(value)
        }
        Entry::Typed { .. } | Entry::Window { .. } => true,
        Entry::Element { .. } | Entry::Counter { .. } => false,
    }
}

/// The lines of `/import` that restore a typed key. A large hash or set takes several.
fn typed_lines(fields: &Map<String, Value>, ttl_ms: Option<u64>) -> Vec<Value> {
    let head = fields.iter().filter(|(name, _)| *name != "entries").map(|(name, value)| (name.clone(), value.clone()));
    let mut head: Value = head.collect();
    head["ttl_ms"] = ttl_ms.into();
    let Some(mut entries) = fields.get("entries").and_then(Value::as_array).map(Vec::as_slice) else {
        return vec![head];
    };
    let mut lines = Vec::new();
    while !entries.is_empty() {
        let mut bytes = 0;
        let fits = |entry: &&Value| {
            let before = bytes;
            bytes += entry.to_string().len();
            before <= BATCH_BYTES
        };
        let (part, rest) = entries.split_at(entries.iter().take(BATCH_SIZE).take_while(fits).count());
        let mut line = head.clone();
        (line["entries"], line["append"], entries) = (part.into(), (!lines.is_empty()).into(), rest);
        lines.push(line);
    }
    lines
}

/// The lines of `/import` that restore an entry, or why there are none.
fn import_lines(
    entry: &Entry,
    totals: &mut Totals,
    windows: &mut HashSet<String>,
    now_ms: u64,
) -> Result<Vec<Value>, Outcome> {
    match entry {
        Entry::Key { key, value, ttl_s, expires_at_ms } => {
            let ttl_ms = remaining_ms(*ttl_s, *expires_at_ms, now_ms)?;
            Ok(vec![json!({"type": "string", "name": key, "value": value, "ttl_ms": ttl_ms})])
        }
        Entry::Typed { line, ttl_s, expires_at_ms } => {
            Ok(typed_lines(line, remaining_ms(*ttl_s, *expires_at_ms, now_ms)?))
        }
        Entry::Window { name, total, expiring, ttl_s, expires_at_ms } => {
            let line = |delta: i64, ttl_ms| json!({"type": "counter", "name": name, "value": delta, "ttl_ms": ttl_ms});
            let lasting = total.saturating_sub((*expiring).into());
            match remaining_ms(*ttl_s, *expires_at_ms, now_ms) {
                Err(expired) if lasting == 0 => Err(expired),
                Err(_) => Ok(vec![line(top_up(totals, Some(name), lasting)?, None)]),
                // While a window is open, every addition joins it.
                Ok(ttl_ms) if !windows.insert(name.clone()) => {
                    Ok(vec![line(top_up(totals, Some(name), *total)?, ttl_ms)])
                }
                Ok(ttl_ms) => {
                    let delta = top_up(totals, Some(name), lasting)?;
                    *totals.entry(Some(name.clone())).or_default() += i128::from(*expiring);
                    Ok((delta != 0).then(|| line(delta, None)).into_iter().chain([line(*expiring, ttl_ms)]).collect())
                }
            }
        }
        Entry::Element { .. } | Entry::Counter { .. } => {
            Err(Outcome::NotWritten("this needs the line protocol".into()))
        }
    }
}

/// The request of the line protocol that restores an entry, or why there is none.
fn request(entry: &Entry, totals: &mut Totals, now_ms: u64) -> Result<Value, Outcome> {
    Ok(match entry {
        Entry::Key { key, value, ttl_s, expires_at_ms } => match remaining_ms(*ttl_s, *expires_at_ms, now_ms)? {
            None => json!({"type": "write", "key": key, "value": value}),
            Some(ms) => json!({"type": "kv_write", "key": key, "value": value, "ttl": ms.div_ceil(1_000)}),
        },
        Entry::Typed { .. } | Entry::Window { .. } => {
            return Err(Outcome::NotWritten("this needs a node of version 0.1.2 or later".into()));
        }
        Entry::Element { set: None, element } => json!({"type": "broadcast", "message": element}),
        Entry::Element { set: Some(set), element } => json!({"type": "set_add", "set": set, "element": element}),
        Entry::Counter { name, total } => {
            let delta = top_up(totals, name.as_ref(), *total)?;
            match name {
                None => json!({"type": "add", "delta": delta}),
                Some(name) => json!({"type": "counter_add", "counter": name, "delta": delta}),
            }
        }
    })
}

/// Formats ascending numbers as `2, 5-9`.
fn ranges(numbers: &[usize]) -> String {
    let range = |run: &[usize]| match run {
        [first, .., last] => format!("{first}-{last}"),
        _ => run.iter().map(usize::to_string).collect(),
    };
    numbers.chunk_by(|one, next| one + 1 == *next).map(range).collect::<Vec<_>>().join(", ")
}

/// The output of a successful import, or else the fate of every entry.
fn report(writer: &Writer<'_>, unit: &str) -> Result<String, String> {
    let (written, expired, all) =
        (writer.count(&Outcome::Written), writer.count(&Outcome::Expired), writer.outcomes.len());
    if written + expired == all {
        let skipped = if expired > 0 { format!("; expired keys skipped: {expired}") } else { String::new() };
        return Ok(format!("ok: {written} {unit}s{skipped}\n"));
    }
    let mut text = format!("{written} of {all} {unit}s were written. Importing again is safe. The others:");
    for (outcome, numbers) in writer.exceptions() {
        let fate = match outcome {
            Outcome::NotWritten(why) => format!("not written: {why}"),
            Outcome::Unknown(why) => format!("may have been written: {why}"),
            Outcome::Partial(why) => format!("may have been written in part: {why}"),
            Outcome::Expired | Outcome::Written => "expired, skipped".into(),
        };
        text += &format!("\n  {unit}{} {}: {fate}", if numbers.len() > 1 { "s" } else { "" }, ranges(&numbers));
    }
    Err(text)
}

/// Imports a backup from stdin, and returns the text to print.
pub(super) async fn import(node: &Node<'_>, wait: Wait, verifies: bool) -> Result<String, Failure> {
    let unchanged = |why: String| format!("{why}. Nothing was changed");
    if io::stdin().is_terminal() {
        warn("reading the backup from the terminal; use `ctl import < FILE` for a file");
    }
    let mut bytes = Vec::new();
    io::stdin().read_to_end(&mut bytes).map_err(|error| unchanged(format!("standard input: {error}")))?;
    let backup = formats::parse(&bytes, verifies).map_err(unchanged)?;
    drop(bytes);
    backup.warnings.iter().for_each(|warning| warn(warning));
    wait.until_caught_up(node).await.map_err(unchanged)?;

    let mut writer = Writer::new(node, backup.entries.len()).await.map_err(unchanged)?;
    let has_import = node.supports(Method::POST, "/import").await.map_err(unchanged)?;
    let (mut totals, mut windows) = read_totals(node).await.map_err(|failure| unchanged(failure.why))?;
    let adds = |(_, entry): &(usize, Entry)| match entry {
        Entry::Counter { name, total } => missing(*total, totals.get(name).copied().unwrap_or_default()) != 0,
        Entry::Window { .. } => true,
        _ => false,
    };
    let lock = if backup.entries.iter().any(adds) { Lock::acquire(node).await.map_err(unchanged)? } else { None };
    if lock.is_some() {
        (totals, windows) = read_totals(node).await.map_err(|failure| unchanged(failure.why))?;
    }
    // Counters go first, so that the lock is held briefly.
    let (counters, others): (Vec<_>, Vec<_>) =
        backup.entries.iter().partition(|(_, entry)| matches!(entry, Entry::Counter { .. } | Entry::Window { .. }));
    let mut send = async |entries: Vec<&(usize, Entry)>| {
        let (typed, plain): (Vec<_>, Vec<_>) =
            entries.into_iter().partition(|(_, entry)| has_import && is_for_import(entry));
        writer.send(plain.into_iter().map(|(number, entry)| (*number, request(entry, &mut totals, now_ms())))).await;
        let lines =
            |(number, entry): &(usize, Entry)| (*number, import_lines(entry, &mut totals, &mut windows, now_ms()));
        writer.import(typed.into_iter().map(lines)).await;
    };
    send(counters).await;
    if let Some(lock) = lock {
        lock.release().await;
    }
    send(others).await;
    Ok(report(&writer, backup.unit)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_import_adds_to_a_counter_only_what_is_missing() {
        let min = i64::MIN.into();
        for (saved, current, delta) in
            [(5, 0, 5), (5, 3, 2), (5, 9, 0), (-5, -3, -2), (-5, 2, -7), (0, 4, 0), (min, 0, min)]
        {
            assert_eq!(missing(saved, current), delta, "{saved} {current}");
            assert_eq!(missing(saved, current + delta), 0, "once more");
        }
        let huge = Entry::Counter { name: None, total: i64::MAX.into() };
        assert!(matches!(request(&huge, &mut Totals::from([(None, -1)]), 0), Err(Outcome::NotWritten(_))));
    }

    #[test]
    fn a_key_gets_the_time_until_its_deadline() {
        for (expires_at_ms, ttl) in [
            (None, Ok(10)),
            (Some(51_001), Ok(2)),
            (Some(u64::MAX), Ok(10)),
            (Some(50_000), Err(Outcome::Expired)),
            (Some(0), Err(Outcome::Expired)),
        ] {
            let entry = Entry::Key { key: "a".into(), value: 1.into(), ttl_s: Some(10), expires_at_ms };
            let request = request(&entry, &mut Totals::new(), 50_000);
            assert_eq!(request.map(|request| request["ttl"].as_u64().unwrap()), ttl);
        }
    }
}

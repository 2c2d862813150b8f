//! `ctl import`.

use std::collections::HashMap;
use std::io::{self, IsTerminal as _, Read as _};

use serde_json::{Value, json};

use super::Failure;
use super::batch::{Outcome, Writer};
use super::call::Node;
use super::catch_up::Wait;
use super::export::now_ms;
use super::formats::{self, Entry, total};
use super::import_lock::Lock;
use super::many::{has_list, items};
use super::progress::warn;
use super::show::plain;

/// The current counter totals. The unnamed counter is that of `/counter`.
type Totals = HashMap<Option<String>, i128>;

async fn read_totals(node: &Node<'_>) -> Result<Totals, Failure> {
    let value = |entry: &Value| total(&entry["value"]).unwrap_or_default();
    let mut totals = Totals::from([(None, value(&node.json("/counter").await?))]);
    if has_list(node, "/counters").await? {
        let named = items(node, "/counters", "entries").await?;
        totals.extend(named.iter().map(|entry| (Some(plain(&entry["counter"])), value(entry))));
    }
    Ok(totals)
}

/// The amount to add to a counter whose backup value is `saved`. Additions since the backup are kept, and a second
/// import adds nothing.
fn missing(saved: i128, current: i128) -> i128 {
    let missing = saved.saturating_sub(current);
    if missing.signum() == saved.signum() { missing } else { 0 }
}

/// The request that restores an entry, or why there is none.
fn request(entry: &Entry, totals: &mut Totals, now_ms: u64) -> Result<Value, Outcome> {
    Ok(match entry {
        Entry::Key { key, value, ttl_s, expires_at_ms } => {
            let remaining_s = expires_at_ms.map(|at| at.saturating_sub(now_ms).div_ceil(1_000).min(u32::MAX.into()));
            // The TTL also bounds the damage if the exporting machine's clock was ahead.
            match remaining_s.into_iter().chain(*ttl_s).min() {
                None => json!({"type": "write", "key": key, "value": value}),
                Some(0) => return Err(Outcome::Expired),
                Some(ttl) => json!({"type": "kv_write", "key": key, "value": value, "ttl": ttl}),
            }
        }
        Entry::Element { set: None, element } => json!({"type": "broadcast", "message": element}),
        Entry::Element { set: Some(set), element } => json!({"type": "set_add", "set": set, "element": element}),
        Entry::Counter { name, total } => {
            let current = totals.entry(name.clone()).or_default();
            let too_large = |_| Outcome::NotWritten("one node cannot add more than 64 bits to a counter".into());
            let delta = i64::try_from(missing(*total, *current)).map_err(too_large)?;
            *current += i128::from(delta);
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
    let mut totals = read_totals(node).await.map_err(|failure| unchanged(failure.why))?;
    let adds = |(_, entry): &(usize, Entry)| match entry {
        Entry::Counter { name, total } => missing(*total, totals.get(name).copied().unwrap_or_default()) != 0,
        _ => false,
    };
    let lock = if backup.entries.iter().any(adds) { Lock::acquire(node).await.map_err(unchanged)? } else { None };
    if lock.is_some() {
        totals = read_totals(node).await.map_err(|failure| unchanged(failure.why))?;
    }
    // Counters go first, so that the lock is held briefly.
    let (counters, others): (Vec<_>, Vec<_>) =
        backup.entries.iter().partition(|(_, entry)| matches!(entry, Entry::Counter { .. }));
    let mut numbered = |(number, entry): &(usize, Entry)| (*number, request(entry, &mut totals, now_ms()));
    writer.send(counters.into_iter().map(&mut numbered)).await;
    if let Some(lock) = lock {
        lock.release().await;
    }
    writer.send(others.into_iter().map(numbered)).await;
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

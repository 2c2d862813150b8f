//! Parses and verifies the files that `ctl import` reads: its own exports, and those of Consul and etcd.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use rumormill_core::id::json_len;
use rumormill_core::storage::TEXT_BYTES_MAX;
use serde_json::{Map, Value};

/// The first line of an export has this field, and the last line has the number of lines.
pub(super) const FORMAT: &str = "export_format";
pub(super) const FORMAT_VERSION: u64 = 1;
pub(super) const LINE_COUNT: &str = "export_lines";
/// The deadline of a key in Unix milliseconds.
pub(super) const EXPIRES_AT: &str = "expires_at_ms";
/// The part of a counter's total that expires.
pub(super) const EXPIRING: &str = "expiring_value";

/// One thing to restore. The unnamed set and the unnamed counter have no name.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Entry {
    Key {
        key: Value,
        value: Value,
        ttl_s: Option<u64>,
        expires_at_ms: Option<u64>,
    },
    Element {
        set: Option<String>,
        element: Value,
    },
    Counter {
        name: Option<String>,
        total: i128,
    },
    /// A named counter of whose total `expiring` leaves at the deadline.
    Window {
        name: String,
        total: i128,
        expiring: i64,
        ttl_s: Option<u64>,
        expires_at_ms: Option<u64>,
    },
    /// A binary key or value, a hash, a set, or a key in another database. `line` has the fields that `/import` takes.
    Typed {
        line: Map<String, Value>,
        ttl_s: Option<u64>,
        expires_at_ms: Option<u64>,
    },
}

#[derive(Debug)]
pub(super) struct Backup {
    /// Each entry with its position in the file, from 1.
    pub(super) entries: Vec<(usize, Entry)>,
    /// What a position counts: `line` or `key`.
    pub(super) unit: &'static str,
    pub(super) warnings: Vec<String>,
}

/// Parses a whole file. With `verifies`, an incomplete one is an error.
pub(super) fn parse(bytes: &[u8], verifies: bool) -> Result<Backup, String> {
    let text = decode(bytes)?;
    let text = text.trim_start_matches('\u{feff}');
    if text.trim().is_empty() {
        return Err("the input is empty, which no export is".into());
    }
    match serde_json::from_str(text) {
        Ok(Value::Array(pairs)) => consul(&pairs),
        Ok(Value::Object(response)) if response.contains_key("header") || response.contains_key("kvs") => {
            etcd(&response.into(), verifies)
        }
        Err(error) if text.trim_start().starts_with('[') => {
            Err(format!("the input looks like the output of `consul kv export`, but is truncated or invalid: {error}"))
        }
        _ => own(text, verifies),
    }
}

/// Decodes UTF-8 or UTF-16, and names the binary formats that are mistaken for an export.
fn decode(bytes: &[u8]) -> Result<String, String> {
    let unit: fn([u8; 2]) -> u16 = match bytes {
        [b'R', b'E', b'D', b'I', b'S', ..] | [b'*', b'1'..=b'9', b'\r', b'\n', b'$', ..] => {
            return Err(r#"the input is a Redis dump (RDB or AOF), which cannot be imported. Load it into Redis, and write each key as a line {"key":"KEY","value":"VALUE"}"#.into());
        }
        [0x1f, 0x8b, ..] => {
            return Err("the input is compressed: pipe it through gunzip. For Consul, use `consul kv export` rather \
                        than a snapshot"
                .into());
        }
        [0xff, 0xfe, ..] | [b'{' | b'[', 0, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] | [0, b'{' | b'[', ..] => u16::from_be_bytes,
        _ => {
            let text = str::from_utf8(bytes).map_err(|error| format!("the input is not UTF-8 or UTF-16: {error}"))?;
            return Ok(text.to_owned());
        }
    };
    let (pairs, rest) = bytes.as_chunks();
    let text = char::decode_utf16(pairs.iter().copied().map(unit)).collect::<Result<String, _>>();
    text.ok().filter(|_| rest.is_empty()).ok_or_else(|| "the input is truncated or invalid UTF-16".into())
}

/// The markers of all exports in a file. They are summed, so that exports can be concatenated or sorted.
#[derive(Default)]
struct Markers {
    first_lines: usize,
    last_lines: usize,
    line_count: u64,
}

impl Markers {
    /// Removes the markers from a line.
    fn take(&mut self, line: &mut Map<String, Value>) -> Result<(), String> {
        if let Some(format) = line.shift_remove(FORMAT) {
            if format != FORMAT_VERSION {
                return Err(format!("{FORMAT} is {format}, and this version reads {FORMAT_VERSION}; use a newer ctl"));
            }
            self.first_lines += 1;
        }
        if let Some(count) = line.shift_remove(LINE_COUNT) {
            let count = count.as_u64().ok_or(format!("{LINE_COUNT} must be a number of lines"))?;
            self.line_count = self.line_count.saturating_add(count);
            self.last_lines += 1;
        }
        Ok(())
    }

    fn verify(&self, lines: usize) -> Result<(), String> {
        let problem = if self.first_lines > self.last_lines {
            "the export is truncated: its last line is missing".into()
        } else if self.first_lines < self.last_lines {
            "the export is incomplete: its first line is missing".into()
        } else if self.line_count != lines as u64 {
            format!("the export was written with {} lines, but has {lines}", self.line_count)
        } else {
            return Ok(());
        };
        Err(format!("{problem}. Pass --no-verify to import it anyway"))
    }
}

fn own(text: &str, verifies: bool) -> Result<Backup, String> {
    let (mut markers, mut entries, mut warnings) = (Markers::default(), Vec::new(), Vec::new());
    for (line, number) in text.lines().zip(1..) {
        // Concatenated files can each have a byte order mark.
        let line = line.trim_start_matches('\u{feff}').trim();
        if line.is_empty() {
            continue;
        }
        let mut parse = || {
            let mut fields = serde_json::from_str(line).map_err(|error: serde_json::Error| {
                if error.is_eof() { "the line is truncated" } else { "expected a JSON object" }
            })?;
            markers.take(&mut fields)?;
            entry(fields)
        };
        entries.push((number, parse().map_err(|why| format!("line {number}: {why}"))?));
    }
    if verifies && markers.first_lines + markers.last_lines == 0 {
        warnings.push("the input has no line count, so it cannot be checked for completeness".into());
    } else if verifies {
        markers.verify(entries.len())?;
    }
    Ok(Backup { entries, unit: "line", warnings })
}

/// Whether a key or value exceeds the highest limit for HTTP clients. Only a line with a `type` may have such a string.
pub(super) fn is_oversized(value: &Value) -> bool {
    value.as_str().is_some_and(|text| json_len(text) > TEXT_BYTES_MAX)
}

fn entry(mut fields: Map<String, Value>) -> Result<Entry, String> {
    let seconds = |ttl: Value| ttl.as_u64().filter(|ttl| (1..=u32::MAX.into()).contains(ttl));
    let ttl_s = fields.shift_remove("ttl").map(|ttl| seconds(ttl).ok_or("ttl must be from 1 to 4294967295 seconds"));
    let expires_at_ms =
        fields.shift_remove(EXPIRES_AT).map(|at| at.as_u64().ok_or(format!("{EXPIRES_AT} must be Unix milliseconds")));
    let (ttl_s, expires_at_ms) = (ttl_s.transpose()?, expires_at_ms.transpose()?);
    if fields.contains_key("type") {
        return check_typed(&fields).map(|()| Entry::Typed { line: fields, ttl_s, expires_at_ms });
    }
    let is_value = |value: &Value| value.is_i64() || value.is_string();
    let value = fields.shift_remove("value").filter(is_value).ok_or("value must be a 64-bit integer or a string")?;
    let expiring = fields.get("counter").and(fields.get(EXPIRING)).and_then(Value::as_i64);
    if expiring.is_some() {
        fields.shift_remove(EXPIRING);
    }
    let expires = ttl_s.or(expires_at_ms).is_some();
    let mut rest = fields.into_iter();
    match (rest.next(), rest.next()) {
        (Some((kind, key)), None) if kind == "key" && is_value(&key) => {
            Ok(Entry::Key { key, value, ttl_s, expires_at_ms })
        }
        (Some((kind, name @ (Value::Null | Value::String(_)))), None) if kind == "set" && !expires => {
            Ok(Entry::Element { set: name.as_str().map(str::to_owned), element: value })
        }
        (Some((_, Value::String(name))), None) if expires && let Some(expiring) = expiring => {
            let total = total(&value).ok_or("the value of a counter must be an integer")?;
            Ok(Entry::Window { name, total, expiring, ttl_s, expires_at_ms })
        }
        (Some((kind, name @ (Value::Null | Value::String(_)))), None) if kind == "counter" && !expires => {
            let total = total(&value).ok_or("the value of a counter must be an integer")?;
            Ok(Entry::Counter { name: name.as_str().map(str::to_owned), total })
        }
        _ => {
            Err(r#"beside value, a line must have exactly one of "key", "set" and "counter". Only a key, or a counter with expiring_value, can expire"#
                .into())
        }
    }
}

/// Checks the shape of a line with a `type`. The node checks the details.
fn check_typed(fields: &Map<String, Value>) -> Result<(), String> {
    let has = |name: &str| fields.contains_key(name) != fields.contains_key(&format!("{name}_base64"));
    let has_contents = match fields["type"].as_str() {
        Some("string") => has("value"),
        Some("hash" | "set") => fields.get("entries").and_then(Value::as_array).is_some_and(|all| !all.is_empty()),
        _ => return Err("type must be string, hash or set".into()),
    };
    if has("name") && has_contents && fields.len() == 3 + usize::from(fields.contains_key("db")) {
        return Ok(());
    }
    Err("beside type and db, a line must have a name, and a value for a string or else entries".into())
}

/// A counter total, which is a string if it exceeds 64 bits.
pub(super) fn total(value: &Value) -> Option<i128> {
    value.as_i64().map(i128::from).or_else(|| value.as_str()?.parse().ok())
}

/// Decodes a base64 field. Consul and etcd omit an empty value, or write it as null.
fn base64_bytes(field: &Value) -> Result<Vec<u8>, &'static str> {
    let encoded = if field.is_null() { Some("") } else { field.as_str() };
    encoded.and_then(|encoded| BASE64_STANDARD.decode(encoded).ok()).ok_or("is not base64")
}

/// Converts the pairs of another product. `dropped` is a field that has no equivalent here, and the warning about it.
fn foreign(
    product: &str,
    pairs: &[Value],
    key_of: impl Fn(&Value) -> Result<Vec<u8>, &'static str>,
    (dropped, warning): (&str, &str),
) -> Result<Backup, String> {
    if pairs.is_empty() {
        return Err(format!("the {product} export has no keys"));
    }
    let convert = |(pair, number): (&Value, usize)| {
        let key = pair.get("key").ok_or("has no field \"key\"").and_then(&key_of);
        let key = key.map_err(|why| format!("key {number} of the {product} export {why}"))?;
        let value = base64_bytes(&pair["value"]);
        let value =
            value.map_err(|why| format!("the value of \"{}\" in the {product} export {why}", key.escape_ascii()))?;
        if let (Ok(key), Ok(value)) = (str::from_utf8(&key), str::from_utf8(&value)) {
            return Ok((number, Entry::Key { key: key.into(), value: value.into(), ttl_s: None, expires_at_ms: None }));
        }
        let [key, value] = [key, value].map(|bytes| BASE64_STANDARD.encode(bytes));
        let line = [("type", "string"), ("name_base64", &key), ("value_base64", &value)];
        let line = line.into_iter().map(|(name, text)| (name.to_owned(), text.into())).collect();
        Ok((number, Entry::Typed { line, ttl_s: None, expires_at_ms: None }))
    };
    let entries = pairs.iter().zip(1..).map(convert).collect::<Result<_, String>>()?;
    let affected = pairs.iter().filter(|pair| !pair[dropped].is_null() && pair[dropped] != 0).count();
    let warnings = (affected > 0).then(|| format!("{warning}: {affected}")).into_iter().collect();
    Ok(Backup { entries, unit: "key", warnings })
}

fn consul(pairs: &[Value]) -> Result<Backup, String> {
    // Any other array of keys and values would be decoded as base64 by mistake.
    if pairs.iter().any(|pair| pair.get("flags").is_none()) {
        return Err("the input is a JSON array, but not from `consul kv export`; `jq -c '.[]'` splits it".into());
    }
    let key_of = |key: &Value| key.as_str().map(Vec::from).ok_or("is not a string");
    foreign("Consul", pairs, key_of, ("flags", "keys whose Consul flags are dropped"))
}

fn etcd(response: &Value, verifies: bool) -> Result<Backup, String> {
    if verifies && response["more"] == true {
        return Err("the etcd export is incomplete: repeat it without --limit, or pass --no-verify".into());
    }
    let pairs = response["kvs"].as_array().map_or(&[][..], Vec::as_slice);
    foreign("etcd", pairs, base64_bytes, ("lease", "keys that had an etcd lease and will not expire"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const EXPORT: &str = concat!(
        "{\"counter\":null,\"value\":0,\"export_format\":1}\n",
        "{\"key\":\"é\",\"value\":\"1\"}\n",
        "{\"key\":\"b\",\"value\":2,\"export_lines\":3}"
    );

    #[test]
    fn an_export_that_is_truncated_at_any_byte_or_misses_any_line_is_rejected() {
        assert!(parse(EXPORT.as_bytes(), true).unwrap().warnings.is_empty());
        for end in 0..EXPORT.len() {
            assert!(parse(&EXPORT.as_bytes()[..end], true).is_err(), "{end}");
        }
        for line in EXPORT.lines() {
            let edited = EXPORT.replace(line, "");
            assert!(parse(edited.as_bytes(), true).unwrap_err().contains("--no-verify"), "{line}");
            assert_eq!(parse(edited.as_bytes(), false).unwrap().entries.len(), 2);
        }
        assert_eq!(parse(format!("{EXPORT}\n{EXPORT}").as_bytes(), true).unwrap().entries.len(), 6);
        assert!(parse(br#"{"key":"a","value":1}"#, true).unwrap().warnings[0].contains("cannot be checked"));
    }

    #[test]
    fn utf_16_is_read_in_both_byte_orders_with_or_without_a_mark() {
        let expected = parse(EXPORT.as_bytes(), true).unwrap().entries;
        for text in [EXPORT.to_owned(), format!("\u{feff}{}\r\n", EXPORT.replace('\n', "\r\n"))] {
            for order in [u16::to_le_bytes, u16::to_be_bytes] {
                let bytes: Vec<_> = text.encode_utf16().flat_map(order).collect();
                assert_eq!(parse(&bytes, true).unwrap().entries, expected);
                assert!(parse(&bytes[..bytes.len() - 1], true).unwrap_err().contains("UTF-16"));
            }
        }
    }

    #[test]
    fn consul_and_etcd_exports_are_decoded() {
        let key = |key: &str, value: &str| Entry::Key {
            key: key.into(),
            value: value.into(),
            ttl_s: None,
            expires_at_ms: None,
        };
        for (file, warning) in [
            (
                r#"[{"key":"app","flags":0,"value":"ODA4MA=="}, {"key":"b","flags":7,"value":""}]"#,
                "flags are dropped: 1",
            ),
            (r#"{"header":{},"kvs":[{"key":"YXBw","value":"ODA4MA=="},{"key":"Yg==","lease":7}]}"#, "not expire: 1"),
        ] {
            let backup = parse(file.as_bytes(), true).unwrap();
            assert_eq!(backup.entries, [(1, key("app", "8080")), (2, key("b", ""))]);
            assert!(backup.warnings[0].ends_with(warning), "{file}");
        }
    }

    #[test]
    fn an_unusable_file_is_named_for_what_it_is() {
        for (file, why) in [
            (&b" \n"[..], "is empty"),
            (b"REDIS0011\xfe\x00", "Redis"),
            (b"*2\r\n$6\r\nSELECT", "Redis"),
            (b"\x1f\x8b\x08", "gunzip"),
            (b"{\"key\":\"\xe9\"}", "not UTF-8"),
            (b"[]", "has no keys"),
            (br#"[{"key":"a","flags":0,"#, "truncated"),
            (br#"[{"key":"a","value":"true"}]"#, "not from `consul kv export`"),
            (br#"[{"key":"a","flags":0,"value":"!"}]"#, "\"a\" in the Consul export is not base64"),
            (br#"{"type":"list","name":"a","entries":[1]}"#, "type must be"),
            (br#"{"type":"hash","name":"a","entries":[]}"#, "or else entries"),
            (br#"{"type":"hash","name":"a","entries":[1],"append":true}"#, "or else entries"),
            (br#"{"counter":"a","value":1,"ttl":5}"#, "expiring_value"),
            (br#"{"header":{}}"#, "has no keys"),
            (br#"{"header":{},"kvs":[{"key":"Yg=="}],"more":true}"#, "--limit"),
            (br#"{"counter":null,"value":0,"export_format":2}"#, "newer ctl"),
        ] {
            let error = parse(file, true).unwrap_err();
            assert!(error.contains(why), "{error}");
        }
    }
}

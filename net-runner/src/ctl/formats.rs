//! Parses and verifies the files that `ctl import` reads: its own exports, and those of Consul and etcd.

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::iter;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use encoding_rs::{DecoderResult, Encoding};
use rumormill_cluster::runner::text::NOT_TEXT;
use rumormill_core::id::json_len;
use rumormill_core::storage::TEXT_BYTES_MAX;
use serde_json::{Map, Value};

use super::scanner::{self, List, Object, Scanner};
use super::spool::Spool;

/// The first line of an export has this field, and the last line has the number of lines.
pub(super) const FORMAT: &str = "export_format";
pub(super) const FORMAT_VERSION: u64 = 1;
pub(super) const LINE_COUNT: &str = "export_lines";
/// The deadline of a key in Unix milliseconds.
pub(super) const EXPIRES_AT: &str = "expires_at_ms";
/// The part of a counter's total that expires.
pub(super) const EXPIRING: &str = "expiring_value";

/// The bytes that are decoded at a time.
const CHUNK_BYTES: usize = 16 << 10;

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
    /// A binary key or value, a hash, a set, or a key in another database. `line` has the fields that `/import` takes,
    /// except for the `entries` of a hash or set.
    Typed {
        line: Map<String, Value>,
        entries: Option<List>,
        ttl_s: Option<u64>,
        expires_at_ms: Option<u64>,
    },
}

impl Entry {
    pub(super) fn is_counter(&self) -> bool {
        matches!(self, Self::Counter { .. } | Self::Window { .. })
    }
}

/// An entry with its position in the file, from 1.
type Numbered = Result<(usize, Entry), String>;

/// Another product whose exports can be imported.
#[derive(Clone, Copy)]
enum Product {
    Consul,
    Etcd,
}

/// A verified file, whose entries are parsed again on each pass.
pub(super) struct Backup {
    input: Spool,
    /// The pairs of another product, or `None` for lines of our own.
    pairs: Option<(Product, List)>,
    /// The number of entries, and how many of them are counters.
    pub(super) len: usize,
    pub(super) counters: usize,
    pub(super) warning: Option<String>,
}

impl Backup {
    /// Checks a whole file. With `verifies`, an incomplete one is an error.
    pub(super) fn open(input: Spool, verifies: bool) -> Result<Self, String> {
        let input = decode(input)?;
        let pairs = find_pairs(&input, verifies)?;

        let mut len = 0;
        let mut counters = 0;
        let warning = if let Some((product, pairs)) = pairs {
            len = pairs.len;
            product.check(pairs, &input)?
        } else {
            let mut markers = Markers::default();
            for entry in lines(&input, |fields| markers.take(fields)) {
                let (_, entry) = entry?;
                len += 1;
                counters += usize::from(entry.is_counter());
            }
            if verifies { markers.verify(len)? } else { None }
        };
        Ok(Self { input, pairs, len, counters, warning })
    }

    /// What the number of an entry counts.
    pub(super) fn unit(&self) -> &'static str {
        if self.pairs.is_some() { "key" } else { "line" }
    }

    /// Reads the entries. An error means that the file has changed or become unreadable.
    pub(super) fn entries(&self) -> Box<dyn Iterator<Item = Numbered> + Send + '_> {
        match self.pairs {
            None => Box::new(lines(&self.input, |fields| Markers::default().take(fields))),
            Some((product, pairs)) => {
                Box::new(self.items(pairs).zip(1..).map(move |(pair, number)| product.entry(&pair?, number)))
            }
        }
    }

    /// Reads the fields of a hash or the members of a set.
    pub(super) fn items(&self, list: List) -> impl Iterator<Item = Result<Value, String>> {
        list.items(&self.input).map(|item| item.map_err(|error| error.to_string()))
    }
}

/// Recognizes the export of another product, and locates its pairs.
fn find_pairs(input: &Spool, verifies: bool) -> Result<Option<(Product, List)>, String> {
    let mut scanner = Scanner::new(input, 0);
    match scanner.peek() {
        Ok(None) => Err("the input is empty, so it is not an export".into()),
        Ok(Some(b'[')) => match scanner.list().and_then(|pairs| scanner.next_line().map(|_| pairs)) {
            Ok(pairs) => Ok(Some((Product::Consul, pairs))),
            Err(scanner::Error::Truncated | scanner::Error::Invalid) => {
                Err("the input looks like the output of `consul kv export`, but is truncated or invalid".into())
            }
            Err(error) => Err(error.to_string()),
        },
        // Any error is reported when the input is read as lines.
        _ => match scanner.object().and_then(|object| scanner.next_line().map(|_| object)) {
            Ok(Object { fields, lists }) if fields.contains_key("header") || lists.contains_key("kvs") => {
                if verifies && fields.get("more") == Some(&Value::Bool(true)) {
                    return Err("the etcd export is incomplete: repeat it without --limit, or pass --no-verify".into());
                }
                Ok(Some((Product::Etcd, lists.get("kvs").copied().unwrap_or_default())))
            }
            _ => Ok(None),
        },
    }
}

/// Returns the input as UTF-8 without a byte order mark, and names the binary formats that are mistaken for an export.
fn decode(input: Spool) -> Result<Spool, String> {
    let failed = |error| format!("standard input: {error}");
    let mut start = Vec::new();
    input.reader(0).take(8).read_to_end(&mut start).map_err(failed)?;
    match start[..] {
        [b'R', b'E', b'D', b'I', b'S', ..]
        | [b'V', b'A', b'L', b'K', b'E', b'Y', ..]
        | [b'*', b'1'..=b'9', b'\r', b'\n', b'$', ..] => {
            return Err(
                "the input is a Redis dump (RDB or AOF), which cannot be imported. Load it into Redis, and copy \
                        that with `ctl import --from redis://HOST:PORT`"
                    .into(),
            );
        }
        [0x1f, 0x8b, ..] => {
            return Err("the input is compressed: pipe it through gunzip. For Consul, use `consul kv export` rather \
                        than a snapshot"
                .into());
        }
        _ => {}
    }

    // The scanner checks that unmarked input is UTF-8, so the usual file needs no copy.
    let Some((encoding, _)) = Encoding::for_bom(&start) else {
        return if start.contains(&0) { Err(NOT_TEXT.into()) } else { Ok(input) };
    };
    let mut decoder = encoding.new_decoder_with_bom_removal();
    let mut reader = input.reader(0);
    let mut output = Spool::default();
    let mut chunk = [0; CHUNK_BYTES];
    loop {
        let len = reader.read(&mut chunk).map_err(failed)?;
        let is_last = len == 0;

        let mut text = String::with_capacity(decoder.max_utf8_buffer_length_without_replacement(len).unwrap_or(0));
        let (result, _) = decoder.decode_to_string_without_replacement(&chunk[..len], &mut text, is_last);
        if result != DecoderResult::InputEmpty {
            return Err(format!("the input is truncated or invalid {}", encoding.name()));
        }

        output.write_all(text.as_bytes()).map_err(failed)?;
        if is_last {
            return Ok(output);
        }
    }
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

    /// Compares the markers with the number of lines. Returns a warning if there are no markers.
    fn verify(&self, lines: usize) -> Result<Option<String>, String> {
        let problem = if self.first_lines + self.last_lines == 0 {
            return Ok(Some("the input has no line count, so it cannot be checked for completeness".into()));
        } else if self.first_lines > self.last_lines {
            "the export is truncated: its last line is missing".into()
        } else if self.first_lines < self.last_lines {
            "the export is incomplete: its first line is missing".into()
        } else if self.line_count != lines as u64 {
            format!("the export was written with {} lines, but has {lines}", self.line_count)
        } else {
            return Ok(None);
        };
        Err(format!("{problem}. Pass --no-verify to import it anyway"))
    }
}

/// Reads lines of our own format. `take_markers` must remove the markers of each.
fn lines(
    input: &Spool,
    mut take_markers: impl FnMut(&mut Map<String, Value>) -> Result<(), String>,
) -> impl Iterator<Item = Numbered> {
    let mut scanner = Scanner::by_line(input);
    let mut number = 0;
    let mut has_more = true;
    iter::from_fn(move || {
        while has_more {
            // An error of the scanner ends the input.
            has_more = false;
            number += 1;
            let mut read = || -> Result<_, scanner::Error> {
                let is_blank = scanner.peek()?.is_none();
                let object = if is_blank { None } else { Some(scanner.object()?) };
                has_more = scanner.next_line()?;
                Ok(object)
            };

            let entry = match read() {
                Ok(None) => continue,
                Ok(Some(mut object)) => take_markers(&mut object.fields).and_then(|()| entry(object)),
                Err(error) => Err(error.to_string()),
            };
            return Some(entry.map(|entry| (number, entry)).map_err(|why| format!("line {number}: {why}")));
        }
        None
    })
}

/// Whether a key or value exceeds the highest limit for HTTP clients. Only a line with a `type` may have such a string.
pub(super) fn is_oversized(value: &Value) -> bool {
    value.as_str().is_some_and(|text| json_len(text) > TEXT_BYTES_MAX)
}

fn entry(Object { mut fields, mut lists }: Object) -> Result<Entry, String> {
    let seconds = |ttl: Value| ttl.as_u64().filter(|ttl| (1..=u32::MAX.into()).contains(ttl));
    let ttl_s = fields.shift_remove("ttl").map(|ttl| seconds(ttl).ok_or("ttl must be from 1 to 4294967295 seconds"));
    let expires_at_ms =
        fields.shift_remove(EXPIRES_AT).map(|at| at.as_u64().ok_or(format!("{EXPIRES_AT} must be Unix milliseconds")));
    let ttl_s = ttl_s.transpose()?;
    let expires_at_ms = expires_at_ms.transpose()?;
    if fields.contains_key("type") {
        check_typed(&fields, &lists)?;
        return Ok(Entry::Typed { line: fields, entries: lists.remove("entries"), ttl_s, expires_at_ms });
    }

    let is_value = |value: &Value| value.is_i64() || value.is_string();
    let value = fields.shift_remove("value").filter(is_value).ok_or("value must be a 64-bit integer or a string")?;
    let expiring = fields.get("counter").and(fields.get(EXPIRING)).and_then(Value::as_i64);
    if expiring.is_some() {
        fields.shift_remove(EXPIRING);
    }
    let expires = ttl_s.or(expires_at_ms).is_some();

    // Exactly one field must be left, and it names the key, set or counter.
    let mut rest = fields.into_iter().chain(lists.into_keys().map(|name| (name, Value::Array(Vec::new()))));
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
fn check_typed(fields: &Map<String, Value>, lists: &BTreeMap<String, List>) -> Result<(), String> {
    let has = |name: &str| fields.contains_key(name) != fields.contains_key(&format!("{name}_base64"));
    let has_contents = match fields["type"].as_str() {
        Some("string") => has("value"),
        Some("hash" | "set" | "zset") => lists.get("entries").is_some_and(|entries| entries.len > 0),
        _ => return Err("type must be string, hash, set or zset".into()),
    };

    // The type, the name and the contents, and optionally the database.
    let expected_fields = 3 + usize::from(fields.contains_key("db"));
    if has("name") && has_contents && fields.len() + lists.len() == expected_fields {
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

impl Product {
    fn name(self) -> &'static str {
        match self {
            Self::Consul => "Consul",
            Self::Etcd => "etcd",
        }
    }

    /// Checks all pairs. Returns a warning if some have a field that has no equivalent here.
    fn check(self, pairs: List, input: &Spool) -> Result<Option<String>, String> {
        if pairs.len == 0 {
            return Err(format!("the {} export has no keys", self.name()));
        }
        let (dropped, warning) = match self {
            Self::Consul => ("flags", "keys whose Consul flags are dropped"),
            Self::Etcd => ("lease", "keys that had an etcd lease and will not expire"),
        };

        let mut affected = 0;
        for (pair, number) in pairs.items(input).zip(1..) {
            let pair = pair.map_err(|error| error.to_string())?;
            self.entry(&pair, number)?;
            affected += usize::from(!pair[dropped].is_null() && pair[dropped] != 0);
        }
        Ok((affected > 0).then(|| format!("{warning}: {affected}")))
    }

    fn entry(self, pair: &Value, number: usize) -> Numbered {
        let product = self.name();
        let key = pair.get("key").ok_or("has no field \"key\"");
        let key = match self {
            // Any other array of keys and values would be decoded as base64 by mistake.
            Self::Consul if pair.get("flags").is_none() => {
                return Err(
                    "the input is a JSON array, but not from `consul kv export`; `jq -c '.[]'` splits it".into()
                );
            }
            Self::Consul => key.and_then(|key| key.as_str().map(Vec::from).ok_or("is not a string")),
            Self::Etcd => key.and_then(base64_bytes),
        };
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
        Ok((number, Entry::Typed { line, entries: None, ttl_s: None, expires_at_ms: None }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug)]
    struct Parsed {
        entries: Vec<(usize, Entry)>,
        warnings: Vec<String>,
    }

    fn parse(bytes: &[u8]) -> Result<Parsed, String> {
        parse_with(bytes, Verification::On)
    }

    #[derive(Clone, Copy, PartialEq)]
    enum Verification {
        On,
        Off,
    }

    fn parse_with(bytes: &[u8], verification: Verification) -> Result<Parsed, String> {
        let mut input = Spool::default();
        input.write_all(bytes).unwrap();
        let backup = Backup::open(input, verification == Verification::On)?;
        let entries: Vec<_> = backup.entries().map(Result::unwrap).collect();
        assert_eq!(entries.len(), backup.len);
        Ok(Parsed { entries, warnings: backup.warning.into_iter().collect() })
    }

    const EXPORT: &str = concat!(
        "{\"counter\":null,\"value\":0,\"export_format\":1}\n",
        "{\"key\":\"é\",\"value\":\"1\"}\n",
        "{\"key\":\"b\",\"value\":2,\"export_lines\":3}"
    );

    #[test]
    fn a_truncated_or_incomplete_export_is_rejected() {
        assert!(parse(EXPORT.as_bytes()).unwrap().warnings.is_empty());
        for end in 0..EXPORT.len() {
            assert!(parse(&EXPORT.as_bytes()[..end]).is_err(), "{end}");
        }

        for line in EXPORT.lines() {
            let edited = EXPORT.replace(line, "");
            assert!(parse(edited.as_bytes()).unwrap_err().contains("--no-verify"), "{line}");
            assert_eq!(parse_with(edited.as_bytes(), Verification::Off).unwrap().entries.len(), 2);
        }

        // Exports may be concatenated, and a file without markers is accepted with a warning.
        assert_eq!(parse(format!("{EXPORT}\n{EXPORT}").as_bytes()).unwrap().entries.len(), 6);
        assert!(parse(br#"{"key":"a","value":1}"#).unwrap().warnings[0].contains("cannot be checked"));
    }

    #[test]
    fn a_byte_order_mark_selects_the_encoding() {
        let expected = parse(EXPORT.as_bytes()).unwrap().entries;
        // The blank lines make the input longer than a chunk.
        let text = format!("\u{feff}{}{}\r\n", "\n".repeat(CHUNK_BYTES), EXPORT.replace('\n', "\r\n"));
        let expected: Vec<_> = expected.into_iter().map(|(number, entry)| (CHUNK_BYTES + number, entry)).collect();
        assert_eq!(parse(text.as_bytes()).unwrap().entries, expected);

        for order in [u16::to_le_bytes, u16::to_be_bytes] {
            let bytes: Vec<_> = text.encode_utf16().flat_map(order).collect();
            assert_eq!(parse(&bytes).unwrap().entries, expected);

            let truncated = &bytes[..bytes.len() - 1];
            assert!(parse(truncated).unwrap_err().contains("invalid UTF-16"));
            let unmarked = &bytes[2..];
            assert_eq!(parse(unmarked).unwrap_err(), NOT_TEXT);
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
            let backup = parse(file.as_bytes()).unwrap();
            assert_eq!(backup.entries, [(1, key("app", "8080")), (2, key("b", ""))]);
            assert!(backup.warnings[0].ends_with(warning), "{file}");
        }
    }

    #[test]
    fn an_unusable_file_is_identified_in_the_error() {
        for (file, why) in [
            (&b" \n"[..], "is empty"),
            (b"REDIS0011\xfe\x00", "--from redis://"),
            (b"VALKEY080\xfe\x00", "--from redis://"),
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
            (br#"{"key":"a","value":1,"entries":[1]}"#, "exactly one of"),
            (b"{\"key\":\"a\",\n\"value\":1}", "line 1: the line is truncated"),
            (b"\n{\"key\":\"a\",\"value\":1}{}", "line 2: expected a JSON object"),
            (br#"{"header":{}}"#, "has no keys"),
            (br#"{"header":{},"kvs":[{"key":"Yg=="}],"more":true}"#, "--limit"),
            (br#"{"counter":null,"value":0,"export_format":2}"#, "newer ctl"),
        ] {
            let error = parse(file).unwrap_err();
            assert!(error.contains(why), "{error}");
        }
    }
}

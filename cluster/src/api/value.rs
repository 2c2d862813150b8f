//! The stored form of map values: integers and strings as they are, and everything else as JSON.
//!
//! A string that is itself valid JSON is quoted, so that decoding can try JSON first. Stored values outlive releases, so
//! this format must not change.

use serde::Serialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::Value as Json;

use super::finite::CheckFinite;
use crate::keyspace::{RESERVED, Stored};

pub(super) fn encode<Q: Serialize + ?Sized>(value: &Q) -> Result<Stored, serde_json::Error> {
    let json = serde_json::to_string(value)?;
    if let Ok(int) = json.parse() {
        return Ok(Stored::Int(int));
    }

    // `serde_json` writes a non-finite float as `null`.
    if json.contains("null") {
        value.serialize(CheckFinite)?;
    }

    if json.starts_with('"') {
        let text: String = serde_json::from_str(&json)?;
        let needs_quotes = text.starts_with(RESERVED) || serde_json::from_str::<IgnoredAny>(&text).is_ok();
        if !needs_quotes {
            return Ok(Stored::Text(text.into()));
        }
    }
    Ok(Stored::Text(json.into()))
}

pub(super) fn decode<V: DeserializeOwned>(value: &Stored) -> Result<V, serde_json::Error> {
    let from_text = |text: &str| {
        serde_json::from_str(text).or_else(|why| serde_json::from_value(Json::from(text)).map_err(|_| why))
    };
    match value {
        Stored::Int(int) => from_text(&int.to_string()),
        Stored::Text(text) => from_text(text),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::fmt::Debug;

    use serde::Deserialize;

    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Kind {
        Plain,
        With(u8),
        Named { text: String },
    }

    #[track_caller]
    #[expect(clippy::needless_pass_by_value, reason = "keeps the cases below free of `&`")]
    fn both<V: Serialize + DeserializeOwned + PartialEq + Debug>(value: V, kept: &str) {
        let stored = encode(&value).unwrap();
        let shown = match &stored {
            Stored::Int(int) => format!("int {int}"),
            Stored::Text(text) => text.to_string(),
        };
        assert_eq!(shown, kept);
        assert_eq!(decode::<V>(&stored).unwrap(), value);
    }

    #[test]
    fn every_value_is_read_as_it_was_written() {
        both(42, "int 42");
        both(u64::MAX, "18446744073709551615");
        both(0.5, "0.5");
        both(true, "true");
        both((), "null");
        both(None::<i64>, "null");
        both(Some("a".to_owned()), "a");
        both(String::new(), "");
        for text in ["42", "true", "null", "\"a\"", "[1]", " 7 "] {
            both(text.to_owned(), &Json::from(text).to_string());
        }
        both("\u{fdd0}x30s".to_owned(), "\"\u{fdd0}x30s\"");
        both("hello {".to_owned(), "hello {");
        both('a', "a");
        both(vec![1, 2], "[1,2]");
        both(BTreeMap::from([("a".to_owned(), 1)]), r#"{"a":1}"#);
        both(Kind::Plain, "Plain");
        both(Kind::With(1), r#"{"With":1}"#);
        both(Kind::Named { text: "a".into() }, r#"{"Named":{"text":"a"}}"#);
        both(Json::from("a"), "a");
    }

    #[test]
    fn non_finite_floats_are_rejected_at_any_depth() {
        assert!(encode(&f64::NAN).is_err() && encode(&Some(f32::INFINITY)).is_err());
        assert!(encode(&BTreeMap::from([("a", vec![(1, Ok::<_, ()>(f64::NEG_INFINITY))])])).is_err());
        both(vec![None, Some(0.5)], "[null,0.5]");
    }

    #[test]
    fn values_written_by_other_clients_are_decoded_if_they_fit() {
        assert_eq!(decode::<String>(&Stored::Int(42)).unwrap(), "42");
        assert_eq!(decode::<i64>(&Stored::Text("42".into())).unwrap(), 42);
        assert_eq!(decode::<Vec<u8>>(&Stored::Text("[1, 2]".into())).unwrap(), [1, 2]);
        assert!(decode::<Vec<u8>>(&Stored::Text("hello".into())).is_err());
        assert!(decode::<u8>(&Stored::Int(-1)).is_err());
    }
}

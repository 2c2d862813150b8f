//! How the numbered values of a workload are written as JSON, and read back.

use clap::ValueEnum;
use serde::Serialize;

/// The wire encoding of set and store values. Internally, the lab always treats values as numbers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum ValueKind {
    /// Integers.
    #[default]
    Int,
    /// Strings with characters that need escapes.
    Text,
    /// Even numbers as integers, odd numbers as strings.
    Mixed,
}

/// The suffix of each string value: a quote, a two-byte character, a four-byte character and a backslash.
const TEXT_END: &str = " \"\u{e9}\u{1f600}\\";

/// The number that a string value sent by the lab represents.
#[must_use]
pub(crate) fn value_of(text: &str) -> Option<i64> {
    text.strip_prefix('v')?.strip_suffix(TEXT_END)?.parse().ok()
}

impl ValueKind {
    /// Whether a value is encoded as a string.
    #[must_use]
    pub(crate) fn is_text(self, value: i64) -> bool {
        match self {
            Self::Int => false,
            Self::Text => true,
            Self::Mixed => value & 1 == 1,
        }
    }

    /// The string encoding of a value, if it has one.
    #[must_use]
    pub(crate) fn text(self, value: i64) -> Option<String> {
        self.is_text(value).then(|| format!("v{value}{TEXT_END}"))
    }

    /// A value as JSON.
    #[must_use]
    pub(crate) fn json(self, value: i64) -> String {
        self.text(value).map_or_else(|| value.to_string(), |text| serde_json::Value::from(text).to_string())
    }

    /// The number that a value in a reply represents. `None` if it has the wrong type, because 1 and "1" are different
    /// values.
    #[must_use]
    pub(crate) fn read(self, value: &serde_json::Value) -> Option<i64> {
        let (number, is_text) = match value {
            serde_json::Value::Number(number) => (number.as_i64()?, false),
            serde_json::Value::String(text) => (value_of(text)?, true),
            serde_json::Value::Null
            | serde_json::Value::Bool(_)
            | serde_json::Value::Array(_)
            | serde_json::Value::Object(_) => return None,
        };
        (self.is_text(number) == is_text).then_some(number)
    }

    /// Describes a list of such values, for error messages.
    #[must_use]
    pub(crate) const fn list(self) -> &'static str {
        match self {
            Self::Int => "a list of integers",
            Self::Text | Self::Mixed => "a list of values that the lab adds",
        }
    }
}

//! Edits that alter a message. Offsets and token indices wrap around, so every edit has an effect.
//!
//! | line | edit |
//! |---|---|
//! | `*PLACE,COUNT,TEXT` | replaces COUNT bytes at offset PLACE with TEXT |
//! | `#K,TEXT` | replaces the K-th number outside strings with TEXT |
//! | `"K,TEXT` | replaces the contents of the K-th string with TEXT |
//! | `&K` | replaces the message with the K-th message that the node sent earlier |
//! | `-` | drops the message |

use std::ops::Range;

/// The longest text that an edit inserts, in bytes.
const TEXT_MAX: usize = 512;

pub(crate) enum Edit {
    Bytes { place: usize, count: usize, text: Vec<u8> },
    Number { index: usize, text: Vec<u8> },
    Text { index: usize, text: Vec<u8> },
    Replay(usize),
    Lost,
}

impl Edit {
    /// Parses a script line as an edit.
    pub(crate) fn of(line: &[u8]) -> Option<Self> {
        let (letter, rest) = line.split_first()?;
        let (index, text) = field(rest);
        match letter {
            b'*' => {
                let (count, text) = field(text);
                Some(Self::Bytes { place: index, count, text: truncated(text) })
            }
            b'#' => Some(Self::Number { index, text: truncated(text) }),
            b'"' => Some(Self::Text { index, text: truncated(text) }),
            b'&' => Some(Self::Replay(index)),
            b'-' => Some(Self::Lost),
            _ => None,
        }
    }

    /// Returns the edited message, or `None` if it is dropped. `history` has the earlier messages.
    pub(crate) fn apply(&self, mut line: Vec<u8>, history: &[Vec<u8>]) -> Option<Vec<u8>> {
        let (range, text) = match self {
            Self::Bytes { place, count, text } => {
                let place = place % (line.len() + 1);
                (place..(place + count).min(line.len()), text)
            }
            Self::Number { index, text } => (pick(&tokens(&line).numbers, *index)?, text),
            Self::Text { index, text } => (pick(&tokens(&line).strings, *index)?, text),
            Self::Replay(index) => return Some(pick(history, *index).unwrap_or(line)),
            Self::Lost => return None,
        };

        line.splice(range, text.iter().copied());
        Some(line)
    }
}

/// Parses a number, and returns it with the text after the next comma.
fn field(bytes: &[u8]) -> (usize, &[u8]) {
    let comma = bytes.iter().position(|byte| *byte == b',').map_or(bytes.len(), |at| at + 1);
    (number(bytes) as usize, &bytes[comma..])
}

fn truncated(text: &[u8]) -> Vec<u8> {
    text[..text.len().min(TEXT_MAX)].to_vec()
}

fn pick<T: Clone>(items: &[T], index: usize) -> Option<T> {
    items.get(index % items.len().max(1)).cloned()
}

/// The ranges of a line's numbers, and of its strings without their quotes.
struct Tokens {
    numbers: Vec<Range<usize>>,
    strings: Vec<Range<usize>>,
}

fn tokens(line: &[u8]) -> Tokens {
    let mut numbers = Vec::new();
    let mut strings = Vec::new();
    let mut at = 0;
    while at < line.len() {
        let from = at;
        match line[at] {
            b'"' => {
                at += 1;
                while at < line.len() && line[at] != b'"' {
                    at += 1 + usize::from(line[at] == b'\\');
                }
                strings.push(from + 1..at.min(line.len()));
            }
            b'0'..=b'9' => {
                while line.get(at + 1).is_some_and(u8::is_ascii_digit) {
                    at += 1;
                }
                numbers.push(from..at + 1);
            }
            _ => {}
        }
        at += 1;
    }

    Tokens { numbers, strings }
}

/// Parses up to six leading digits.
pub(crate) fn number(digits: &[u8]) -> u64 {
    let digits = digits.iter().take(6).take_while(|byte| byte.is_ascii_digit());
    digits.fold(0, |number, digit| number * 10 + u64::from(digit - b'0'))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn altered(edit: &[u8], line: &[u8]) -> String {
        let line = Edit::of(edit).unwrap().apply(line.to_vec(), &[b"before".to_vec()]);
        line.map_or_else(|| "lost".to_owned(), |line| String::from_utf8(line).unwrap())
    }

    #[test]
    fn each_edit_matches_the_table() {
        let line = br#"{"n1@7": [17, "a\"b", 5]}"#;
        for (edit, expected) in [
            (&b"*1,3,xy"[..], r#"{xy@7": [17, "a\"b", 5]}"#),
            (b"*26,0,!", r#"!{"n1@7": [17, "a\"b", 5]}"#),
            (b"#0,99", r#"{"n1@7": [99, "a\"b", 5]}"#),
            (b"#3,99", r#"{"n1@7": [17, "a\"b", 99]}"#),
            (b"\"0,n2", r#"{"n2": [17, "a\"b", 5]}"#),
            (b"\"1,", r#"{"n1@7": [17, "", 5]}"#),
            (b"&7", "before"),
            (b"-", "lost"),
        ] {
            assert_eq!(altered(edit, line), expected, "{}", edit.escape_ascii());
        }
        assert_eq!(altered(b"#0,1", b"no number"), "lost");
    }
}

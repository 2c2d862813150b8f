//! Replaces the ranks in the built-in node's lines by the names of their rows, for the checks and the trace.
//!
//! Before a node uses the ranks of a view, it writes a *legend*: a line that lists all members of that view with their
//! incarnations, in the order of their ranks. Only a legend lists its own sender.

use std::collections::HashMap;
use std::fmt::Write as _;

use rumormill_core::wire::gossip::{Inbound, Lists as _, Received};
use rumormill_core::wire::{Key, Kind, Message, Token};
use serde_json::value::RawValue;

const RANKED: &str = r#""inc": true"#;
const LIVES: &str = r#""lives": "#;

#[derive(Debug)]
struct Member {
    /// As it stands in a line, with its escapes.
    id: String,
    incarnation: u64,
}

/// A line has ranks that no legend defines.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct UndefinedRank;

/// The members of each view, by its hash.
#[derive(Debug, Default)]
pub(super) struct Legends(HashMap<u64, Vec<Member>>);

impl Legends {
    /// Reads a line that a node has sent. Returns it with names if it has ranks.
    pub(super) fn resolve(&mut self, line: &[u8]) -> Result<Option<String>, UndefinedRank> {
        let Ok(text) = str::from_utf8(line) else { return Ok(None) };
        let mut message = Message::new();
        if !(text.contains(RANKED) || text.contains(LIVES)) || message.decode(line).is_err() {
            return Ok(None);
        }
        let Inbound::Ours(Received { header, lists, .. }) = Inbound::decode(Kind::Gossip, &message) else {
            return Ok(None);
        };
        let (Some(view), Some(src)) = (header.view, message.src) else { return Ok(None) };

        if header.ranked {
            let members = self.0.get(&view).ok_or(UndefinedRank)?;
            return with_names(text, &message, members).map(Some).ok_or(UndefinedRank);
        }

        // Another node's legend may have been truncated, and that node then uses no ranks.
        let is_longer = lists.incarnations().count() > self.0.get(&view).map_or(0, Vec::len);
        if is_longer && lists.incarnations().any(|(id, _)| id.raw() == src.raw()) {
            let members = lists
                .incarnations()
                .map(|(id, incarnation)| Member { id: String::from_utf8_lossy(id.raw()).into_owned(), incarnation });
            self.0.insert(view, members.collect());
        }
        Ok(None)
    }
}

/// Rewrites `inc`, `digest` and `data`. A string cannot contain their keys, because its quotes are escaped.
fn with_names(line: &str, message: &Message<'_>, members: &[Member]) -> Option<String> {
    let src = message.src?;
    let sender = members.iter().find(|member| member.id.as_bytes() == src.raw())?;
    let mut line = line.replacen(RANKED, &format!(r#""inc": {}"#, sender.incarnation), 1);

    if let Some(Token::Object(digest)) = message.get(Key::Digest) {
        let mut pieces = digest.split(r#""@"#);
        let mut named = pieces.next()?.to_owned();
        for piece in pieces {
            let (rank, rest) = piece.split_once('"')?;
            push_row(&mut named, rank, members)?;
            named.push_str(rest);
        }
        line = line.replacen(&format!(r#""digest": {digest}"#), &format!(r#""digest": {named}"#), 1);
    }

    if let Some(Token::Array(data)) = message.get(Key::Data) {
        let mut named = String::new();
        for chunk in serde_json::from_str::<Vec<&RawValue>>(data).ok()? {
            named.push_str(if named.is_empty() { "[" } else { ", [" });
            let items = chunk.get().strip_prefix('[')?;
            let (rank, rest) = items.split_at(items.find(|letter: char| !letter.is_ascii_digit())?);
            if !rank.is_empty() {
                push_row(&mut named, rank, members)?;
            }
            named.push_str(rest);
        }
        line = line.replacen(&format!(r#""data": {data}"#), &format!(r#""data": [{named}]"#), 1);
    }
    Some(line)
}

/// Appends the quoted name of the current row of the member with this rank.
fn push_row(text: &mut String, rank: &str, members: &[Member]) -> Option<()> {
    match members.get(rank.parse::<usize>().ok()?)? {
        Member { id, incarnation: 0 } => write!(text, r#""{id}""#).ok(),
        Member { id, incarnation } => write!(text, r#""{id}@{incarnation}""#).ok(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VIEW: &str = "00000000000000aa";

    fn line(view: &str, inc: &str, rest: &str) -> String {
        let body = format!(r#"{{"type": "gossip", "inc": {inc}, "agree": "{view}", {rest}}}"#);
        format!(r#"{{"src": "n2", "dest": "n10", "body": {body}}}"#)
    }

    fn legends() -> Legends {
        let mut legends = Legends::default();
        let legend = line(VIEW, "7", r#""lives": {"n10": 5, "n2": 7, "n3": 0}, "digest": {}"#);
        assert_eq!(legends.resolve(legend.as_bytes()), Ok(None));
        legends
    }

    #[test]
    fn ranks_become_names_and_values_stay_as_they_are() {
        let values = r#"0, 1, "@0", "\"inc\": true", [2]"#;
        let ranked = format!(r#""digest": {{"@0": 1, "n2@7": 2, "@2": 9}}, "data": [[2, {values}], ["n2@7", 1, 0]]"#);
        let named =
            format!(r#""digest": {{"n10@5": 1, "n2@7": 2, "n3": 9}}, "data": [["n3", {values}], ["n2@7", 1, 0]]"#);

        let resolved = legends().resolve(line(VIEW, "true", &ranked).as_bytes());

        assert_eq!(resolved, Ok(Some(line(VIEW, "7", &named))));
    }

    #[test]
    fn a_truncated_legend_does_not_replace_a_whole_one() {
        let mut legends = legends();
        let truncated = line(VIEW, "7", r#""lives": {"n10": 5, "n2": 7}"#);
        assert_eq!(legends.resolve(truncated.as_bytes()), Ok(None));

        let resolved = legends.resolve(line(VIEW, "true", r#""digest": {"@2": 1}"#).as_bytes());

        assert_eq!(resolved, Ok(Some(line(VIEW, "7", r#""digest": {"n3": 1}"#))));
    }

    #[test]
    fn a_rank_is_undefined_beyond_its_legend_and_without_one() {
        let other_view = "00000000000000bb";
        let mut legends = legends();
        let not_a_legend = line(other_view, "7", r#""lives": {"n3": 1, "n4": 1}"#);
        assert_eq!(legends.resolve(not_a_legend.as_bytes()), Ok(None));

        for (view, digest) in [(VIEW, r#""digest": {"@3": 1}"#), (other_view, r#""digest": {"@0": 1}"#)] {
            assert_eq!(legends.resolve(line(view, "true", digest).as_bytes()), Err(UndefinedRank), "{view}");
        }
    }
}

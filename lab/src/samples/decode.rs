//! Turns a saved page into the text that a browser or an editor shows.

use encoding_rs::WINDOWS_1252;
use html5gum::{DefaultEmitter, Token, Tokenizer};

use crate::saved;

/// The elements that do not break a line.
const INLINE: [&str; 24] = [
    "a", "abbr", "b", "bdi", "big", "cite", "code", "del", "em", "font", "i", "ins", "kbd", "mark", "s", "samp",
    "small", "span", "strong", "sub", "sup", "tt", "u", "wbr",
];
/// The elements whose content is not shown.
const INVISIBLE: [&str; 5] = ["noscript", "script", "style", "template", "title"];

/// Decodes the characters, unifies the line ends, and reduces HTML to its text.
pub(super) fn decode(page: &[u8]) -> Result<String, String> {
    let text = match saved::decode(page) {
        Ok(text) => text,
        // Without a byte order mark, the page is Latin-1, as browsers read it. Each byte is a different character there.
        Err(why) => match WINDOWS_1252.decode(page) {
            (text, _, false) => text,
            _ => return Err(why.into()),
        },
    };

    let text = saved::unify_line_ends(&text);
    Ok(if is_html(&text) { visible_text(&text) } else { text })
}

fn tokens(text: &str) -> impl Iterator<Item = Token> {
    // Without this, a `<` in a script would start a tag.
    let mut emitter = DefaultEmitter::default();
    emitter.naively_switch_states(true);
    Tokenizer::new_with_emitter(text, emitter).flatten()
}

/// Whether a page starts with a tag, or a document starts on one of its lines. Messages may contain tags too, but
/// never at the start of a line. Markdown may start with a tag too, and is recognized by its code fences.
fn is_html(text: &str) -> bool {
    let starts_document = |line: &str| {
        let start = line.trim_start().as_bytes();
        let starts_with =
            |tag: &str| start.get(..tag.len()).is_some_and(|start| start.eq_ignore_ascii_case(tag.as_bytes()));
        starts_with("<!doctype html") || starts_with("<html")
    };
    let is_content = |token: &Token| match token {
        Token::String(text) => !text.trim_ascii().is_empty(),
        other => matches!(other, Token::StartTag(_)),
    };

    let is_markdown = text.lines().any(|line| line.trim_start().starts_with("```"));
    let may_start_with_tag = text.trim_start().starts_with('<') && !is_markdown;
    text.lines().any(starts_document)
        || (may_start_with_tag && matches!(tokens(text).find(is_content), Some(Token::StartTag(_))))
}

/// Keeps all white space, because a style sheet may preserve it.
fn visible_text(html: &str) -> String {
    let mut text = String::new();
    let mut invisible_depth = 0_usize;
    for token in tokens(html) {
        let (name, is_start) = match &token {
            Token::StartTag(tag) => (&tag.name, !tag.self_closing),
            Token::EndTag(tag) => (&tag.name, false),
            Token::String(content) if invisible_depth == 0 => {
                text += &String::from_utf8_lossy(content);
                continue;
            }
            _ => continue,
        };

        let name = &*String::from_utf8_lossy(name);
        if INVISIBLE.contains(&name) {
            invisible_depth = if is_start { invisible_depth + 1 } else { invisible_depth.saturating_sub(1) };
        } else if invisible_depth == 0 && !INLINE.contains(&name) {
            text.push('\n');
        }
    }
    text.replace('\u{a0}', " ")
}

//! Finds the cases in an exercise page that was pasted, or saved as text, Markdown or HTML.

use std::time::Duration;

use serde_json::{Deserializer, Value};

use super::Case;

const MAX_TIMEOUT_S: f64 = 3_600.0;

#[derive(Clone, Copy, PartialEq)]
enum Section {
    Prose,
    Input,
    Expected,
}

/// Fails on a damaged case, because skipping it could pass a wrong node.
pub(crate) fn cases(page: &[u8]) -> Result<Vec<Case>, String> {
    let page = decode(page);
    let (mut cases, mut case, mut section) = (Vec::new(), Case::default(), Section::Prose);
    let mut rest = page.as_str();
    loop {
        rest = rest.trim_start_matches(|c: char| c.is_whitespace() || "\u{feff}\u{200b}`>".contains(c));
        let error = |why: &str| format!("line {}: {why}", page[..page.len() - rest.len()].split('\n').count());
        if section != Section::Prose && rest.starts_with('{') {
            let mut values = Deserializer::from_str(rest).into_iter::<Value>();
            let Some(Ok(value)) = values.next() else {
                return Err(error(
                    "this message is not valid JSON; check that it is complete, with plain quotes and spaces",
                ));
            };
            let (text, after) = rest.split_at(values.byte_offset());
            match section == Section::Input {
                true => case.input.push(text.replace('\n', " ")),
                false => case.expected.push(value),
            }
            rest = after.trim_start_matches(',');
            continue;
        }
        // Copying from a browser can join a heading and its first message.
        let (line, _) = rest.split_once('\n').unwrap_or((rest, ""));
        let line = line.split_once('{').map(|(text, _)| text).filter(|text| heading(text).is_some()).unwrap_or(line);
        let next = heading(line);
        let is_text = line.contains(char::is_alphabetic);
        if (is_text || rest.is_empty()) && !case.expected.is_empty() {
            cases.push(std::mem::take(&mut case));
            section = Section::Prose;
        }
        match next {
            _ if (rest.is_empty() || next == Some(Section::Input)) && !case.input.is_empty() => {
                return Err(error("the case before this line has no message under the heading \"Expected Output\""));
            }
            _ if rest.is_empty() => return Ok(cases),
            Some(Section::Expected) if case.input.is_empty() => section = Section::Prose,
            Some(next) => section = next,
            None if !is_text || matches!(&*letters(line), "json" | "jsonl" | "text" | "copy") => {}
            None if !case.input.is_empty() && line.contains("\"body\"") => {
                return Err(error("a message must start its line"));
            }
            None if !case.input.is_empty() => {}
            None => {
                let (title, timeout) = timeout(line).map_or((line, case.timeout), |(title, time)| (title, Some(time)));
                let title = title.trim_matches(|c: char| c.is_whitespace() || "#*(-".contains(c));
                if !title.is_empty() {
                    title.clone_into(&mut case.title);
                }
                (case.timeout, section) = (timeout, Section::Prose);
            }
        }
        rest = &rest[line.len()..];
    }
}

fn letters(line: &str) -> String {
    line.chars().filter(|c| c.is_alphabetic()).flat_map(char::to_lowercase).collect()
}

fn heading(line: &str) -> Option<Section> {
    match letters(line).trim_start_matches("sample").trim_end_matches("copy") {
        "input" => Some(Section::Input),
        "expectedoutput" | "expected" | "output" => Some(Section::Expected),
        _ => None,
    }
}

/// Splits a line that ends with `Timeout: 2000ms` or `timeout 2 s`.
fn timeout(line: &str) -> Option<(&str, Duration)> {
    let (title, time) = line.split_at(line.to_ascii_lowercase().rfind("timeout")?);
    let per_second = match letters(time).strip_prefix("timeout")? {
        "ms" | "milliseconds" => 1e3,
        "s" | "sec" | "second" | "seconds" => 1.0,
        _ => return None,
    };
    let number: f64 = time.trim_matches(|c: char| !c.is_ascii_digit()).replace(',', "").parse().ok()?;
    Some((title, Duration::try_from_secs_f64((number / per_second).min(MAX_TIMEOUT_S)).ok()?))
}

/// Converts UTF-16, which Windows writes with a byte order mark, other line ends, and HTML.
fn decode(page: &[u8]) -> String {
    let utf16 = |unit: fn([u8; 2]) -> u16| {
        String::from_utf16_lossy(&page.as_chunks().0.iter().copied().map(unit).collect::<Vec<_>>())
    };
    let text = match page {
        [0xff, 0xfe, ..] => utf16(u16::from_le_bytes),
        [0xfe, 0xff, ..] => utf16(u16::from_be_bytes),
        _ => String::from_utf8_lossy(page).into_owned(),
    };
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    if !text.trim_end().to_ascii_lowercase().ends_with("</html>") {
        return text;
    }
    let parts = text.split('<').filter_map(|part| part.split_once('>')).flat_map(|(tag, text)| {
        let is_inline = ["span", "/span", "!--"].iter().any(|name| tag.starts_with(name));
        [if is_inline { "" } else { "\n" }, text]
    });
    let entities = [
        ("&quot;", "\""),
        ("&#34;", "\""),
        ("&#39;", "'"),
        ("&#x27;", "'"),
        ("&nbsp;", " "),
        ("&lt;", "<"),
        ("&gt;", ">"),
        ("&amp;", "&"),
    ];
    entities.iter().fold(parts.collect(), |text: String, (entity, plain)| text.replace(entity, plain))
}

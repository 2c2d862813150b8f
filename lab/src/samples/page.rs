//! Finds the cases in an exercise page that was pasted, or saved as text, Markdown or HTML.

use std::time::Duration;

use serde_json::{Deserializer, Value};

use super::decode::decode;
use super::loose::{self, Loose};
use super::outline::{Mark, Outline};
use super::{Case, Page};

const MAX_TIMEOUT_S: f64 = 3_600.0;

#[derive(Clone, Copy, Default, PartialEq)]
enum Section {
    #[default]
    Prose,
    Input,
    Expected,
}

/// Fails on a damaged case, because skipping it could pass a wrong node.
pub(crate) fn parse(page: &[u8]) -> Result<Page, String> {
    let mut parser = Parser { line: 1, ..Parser::default() };
    match parser.read_page(&decode(page)?) {
        Ok(()) => Ok(parser.finish()),
        Err(why) => Err(format!("line {}: {why}", parser.line)),
    }
}

#[derive(Default)]
struct Parser {
    page: Page,
    case: Case,
    section: Section,
    line: usize,
    has_started: bool,
    loose: Vec<Loose>,
    /// The number of loose messages in the latest block. Those before a heading "Expected Output" are its input.
    block: usize,
    /// Whether text has followed the last loose message.
    is_after_text: bool,
    outline: Outline,
    /// For each case under headings, the line of its first expected message.
    outputs: Vec<usize>,
}

impl Parser {
    fn read_page(&mut self, mut rest: &str) -> Result<(), &'static str> {
        let is_filler = |c: char| c.is_whitespace() || "\u{feff}\u{200b}`>,".contains(c);
        let mut length = 0;
        loop {
            // Pass over the previous item and the filler after it.
            let next = rest[length..].trim_start_matches(is_filler);
            self.line += rest[..rest.len() - next.len()].matches('\n').count();
            rest = next;

            if rest.is_empty() {
                return self.end_case();
            }
            length = self.read(rest)?;
        }
    }

    /// Reads a message or a line of text, and returns its length.
    fn read(&mut self, rest: &str) -> Result<usize, &'static str> {
        let is_first = !self.has_started;
        self.has_started = true;
        if is_first && let Some(line) = rest.lines().next().filter(|line| is_end_of_message(line)) {
            self.page.skipped.push(self.line);
            return Ok(line.len());
        }

        if self.section != Section::Prose && rest.starts_with('{') {
            return self.read_case_message(rest);
        }

        // Copying from a browser can join a heading or a title with the next message.
        let (before, after) = rest.split_at(rest.find(['{', '\n']).unwrap_or(rest.len()));
        if let Some(next) = heading(before) {
            self.enter(next)?;
            return Ok(before.len());
        }

        let envelope = json(after).filter(|(_, message)| message["body"].is_object() && message["src"].is_string());
        let line = if envelope.is_some() { before } else { rest.lines().next().unwrap_or(rest) };
        let awaits_output = !self.case.input.is_empty() && self.case.expected.is_empty();
        if awaits_output {
            let has_message = envelope.is_some() || line.contains("\"body\"");
            return if has_message { Err("a message must start its line") } else { Ok(line.len()) };
        }

        let is_label = envelope.is_some() && line.trim_end().ends_with(':');
        let follows_message = self.section == Section::Expected || self.follows_loose_message();
        let is_clipped = follows_message && is_end_of_message(line) && line.contains('"');
        let sender = sender(line);
        if envelope.is_none() && (sender.is_some() || is_clipped) {
            self.page.skipped.push(self.line);
            self.outline.push(self.line, Mark::Damaged(sender));
        } else if !is_label && !is_markup(line) {
            self.outline.push(self.line, Mark::Text);
        }
        if !is_label {
            self.read_text(line)?;
        }

        let Some((text, message)) = envelope else { return Ok(line.len()) };
        self.add_loose_message(text, message);
        Ok(line.len() + text.len())
    }

    /// Reads a message under the heading "Input" or "Expected Output", and returns its length.
    fn read_case_message(&mut self, rest: &str) -> Result<usize, &'static str> {
        let (text, message) = json(rest)
            .ok_or("this message is not valid JSON; check that it is complete, with plain quotes and spaces")?;
        if self.section == Section::Input {
            self.case.input.push(text.replace('\n', " "));
        } else {
            if self.case.expected.is_empty() {
                self.outputs.push(self.line);
            }
            self.case.expected.push(message);
        }
        Ok(text.len())
    }

    fn add_loose_message(&mut self, text: &str, message: Value) {
        self.outline.push(self.line, Mark::Message(message.clone()));
        if self.section != Section::Prose {
            return self.page.skipped.push(self.line);
        }

        // Text starts a new block.
        let after_text = self.is_after_text.then(|| self.case.clone());
        self.block = if self.is_after_text { 1 } else { self.block + 1 };
        self.is_after_text = false;
        self.loose.push(Loose { line: self.line, text: text.replace('\n', " "), message, after_text });
    }

    fn follows_loose_message(&self) -> bool {
        self.block > 0 && !self.is_after_text
    }

    fn enter(&mut self, next: Section) -> Result<(), &'static str> {
        if next == Section::Input || !self.case.expected.is_empty() {
            self.end_case()?;
        }
        if next == Section::Input {
            self.outline.push(self.line, Mark::NextCase);
        }

        let block = std::mem::take(&mut self.block);
        if next == Section::Expected && self.case.input.is_empty() && !self.is_after_text {
            self.case.input.extend(self.loose.drain(self.loose.len() - block..).map(|message| message.text));
        }
        self.section = if next == Section::Expected && self.case.input.is_empty() { Section::Prose } else { next };
        Ok(())
    }

    /// Text ends a case, and may be the title or the timeout of the next.
    fn read_text(&mut self, line: &str) -> Result<(), &'static str> {
        if is_markup(line) {
            return Ok(());
        }

        self.end_case()?;
        if self.follows_loose_message() {
            self.case = Case::default();
        }

        let (title, timeout) = timeout(line).map_or((line, self.case.timeout), |(title, time)| (title, Some(time)));
        let title = title.trim_matches(|c: char| c.is_whitespace() || "#*(-".contains(c));
        // A heading in another language is not a title.
        if !title.is_empty() && (self.case.title.is_empty() || !title.ends_with([':', '：'])) {
            title.clone_into(&mut self.case.title);
        }

        self.case.timeout = timeout;
        self.section = Section::Prose;
        self.is_after_text = true;
        Ok(())
    }

    fn end_case(&mut self) -> Result<(), &'static str> {
        if !self.case.expected.is_empty() {
            self.page.cases.push(std::mem::take(&mut self.case));
        }
        if !self.case.input.is_empty() {
            return Err("the case before this line has no message under the heading \"Expected Output\"");
        }
        Ok(())
    }

    /// On a page with headings, the other messages are the examples of its text.
    fn finish(mut self) -> Page {
        for (case, line) in self.page.cases.iter_mut().zip(&self.outputs) {
            case.skipped = self.outline.skipped_output(case, *line);
        }

        if self.page.cases.is_empty() {
            loose::add(&mut self.page, &self.loose, &self.outline);
        } else {
            self.page.skipped.extend(self.loose.iter().map(|message| message.line));
        }
        self.page.skipped.sort_unstable();
        self.page
    }
}

/// The JSON object at the start of a text, with its source.
fn json(text: &str) -> Option<(&str, Value)> {
    if !text.starts_with('{') {
        return None;
    }

    let mut values = Deserializer::from_str(text).into_iter::<Value>();
    let value = values.next()?.ok()?;
    Some((&text[..values.byte_offset()], value))
}

/// The sender that a line names, even if it is not valid JSON. In source code, the sender is a variable instead.
fn sender(line: &str) -> Option<String> {
    let plain = line.replace(['“', '”'], "\"").replace([' ', '\u{a0}', '\\'], "");
    let (_, from_sender) = plain.split_once("\"src\":\"")?;
    from_sender.split('"').next().map(str::to_owned)
}

/// Whether a line is only the fence or the button of a code block.
fn is_markup(line: &str) -> bool {
    matches!(&*letters(line), "" | "json" | "jsonl" | "text" | "copy")
}

/// Whether a line closes an object that it has not opened, as the first one does if a selection starts in a message.
fn is_end_of_message(line: &str) -> bool {
    line.trim_end().ends_with('}') && line.matches('}').count() > line.matches('{').count()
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

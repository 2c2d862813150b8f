//! The file format of a recorded run.
//!
//! ```text
//! rumormill-lab events, version 1
//! options --workload broadcast --node-count 5 --rate 10 …
//! program {"bin":"/usr/local/bin/node","args":["--verbose"]}
//! 0.000000 c0 n0 add 0
//! 0.103421 c1 n1 read
//! 2.500000 isolate n3
//! 5.000000 heal
//! ```
//!
//! The first line has the format version, and `options` has the settings of the run. `program` is omitted for the
//! built-in node without options. Each remaining line is one event. Faults use the schedule syntax, and a request is
//! preceded by its client and node. Lines may be in any order, blank lines are allowed, and `#` starts a comment.

use std::fmt::Write as _;

use super::{Event, Program, Recording, Request, calls, sorted};
use crate::fault::parse_event;

const FIRST: &str = "rumormill-lab events, version ";
const VERSION: &str = "1";

impl Recording {
    /// Formats the recording as a file.
    #[must_use]
    pub(crate) fn text(&self) -> String {
        let mut text = format!("{FIRST}{VERSION}\noptions {}\n", self.options);
        // Neither writing to a string nor serializing plain fields can fail.
        if self.program != Program::default() {
            let _ = writeln!(text, "program {}", serde_json::to_string(&self.program).unwrap_or_default());
        }

        text.push_str("# seconds since the first operation, then a client, a node and a request, or a fault\n");
        for event in &self.events {
            let _ = writeln!(text, "{event}");
        }
        text
    }

    /// Parses a recording. [`super::check`] validates the events, because that needs the settings.
    ///
    /// # Errors
    /// A line is malformed. The message has the line number and says what is allowed.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let mut lines = (1..).zip(text.lines());
        let first = lines.next().map(|(_, line)| line.trim_end());
        match first.and_then(|line| line.strip_prefix(FIRST)) {
            Some(VERSION) => {}
            Some(other) => return Err(format!("unsupported version {other}; this program reads version {VERSION}")),
            None => return Err(format!("this is not a recorded run: its first line is not '{FIRST}{VERSION}'")),
        }

        let mut recording = Self::default();
        for (number, line) in lines {
            recording.read_line(line.trim()).map_err(|why| format!("line {number}: {why}"))?;
        }
        recording.events = sorted(recording.events);
        Ok(recording)
    }

    fn read_line(&mut self, line: &str) -> Result<(), String> {
        if let Some(options) = line.strip_prefix("options") {
            self.options = options.trim().to_owned();
        } else if let Some(program) = line.strip_prefix("program") {
            self.program = serde_json::from_str(program).map_err(|error| format!("program: {error}"))?;
        } else {
            self.events.extend(read_event(line)?);
        }
        Ok(())
    }
}

fn read_event(line: &str) -> Result<Option<Event>, String> {
    // Only a request has a client as its second word.
    if let Some((_, rest)) = line.split_once(char::is_whitespace)
        && let Some((second, request)) = rest.trim_start().split_once(char::is_whitespace)
        && let Some(client) = number(second, 'c')
    {
        let request = request.trim_start();
        let (node, call) = request.split_once(char::is_whitespace).unwrap_or((request, ""));
        let node = number(node, 'n').ok_or_else(|| format!("'{node}' is not a node; expected one such as n1"))?;
        let call = calls::read(call)?;
        // Reuse the time parser of faults.
        let at = parse_event(&format!("{} heal", line.split_whitespace().next().unwrap_or_default()))?;
        return Ok(at.map(|at| Event::Request(Request { at_us: at.at_us, client, node, call })));
    }

    Ok(parse_event(line.split('#').next().unwrap_or_default())?.map(Event::Fault))
}

/// The number in `c12` or `n12`.
fn number(word: &str, letter: char) -> Option<usize> {
    let digits = word.strip_prefix(letter)?;
    // Reject a sign. Node and client numbers have at most six digits.
    let is_valid = digits.len() <= 6 && digits.bytes().all(|byte| byte.is_ascii_digit());
    if is_valid { digits.parse().ok() } else { None }
}

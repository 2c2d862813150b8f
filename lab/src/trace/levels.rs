//! Reads the log levels on a node's stderr, to find the error that preceded an exit.

use super::log::Party;
use super::{Complaint, Trace, Violation};
use crate::settings::{Micros, SECOND};

const ERROR_LEVELS: [&str; 6] = ["error", "err", "fatal", "critical", "severe", "panic"];
const ROUTINE_LEVELS: [&str; 6] = ["warning", "warn", "notice", "info", "debug", "trace"];
/// The level is among the first words of a line.
const MAX_HEADER_WORDS: usize = 8;
/// An older error does not explain an exit.
const SHUTDOWN_US: Micros = SECOND;
/// The lab may read a message this much later than a line that the node logged after sending it.
const REORDERING_US: Micros = SECOND / 50;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Level {
    Routine,
    Error,
}

/// A level is in capitals, is the first word, or follows the word `level`. Elsewhere, `error` may be part of a message.
fn level(line: &str) -> Option<Level> {
    // A colour code ends with `m`, and timestamps contain single letters.
    let parts = line.split('\u{1b}').map(|part| part.strip_prefix('[').map_or(part, without_colour_code));
    let words = parts.flat_map(|part| part.split(|letter: char| !letter.is_alphabetic())).filter(|word| word.len() > 1);

    let mut previous = "level";
    for word in words.take(MAX_HEADER_WORDS) {
        let may_be_level = previous == "level" || word.chars().all(char::is_uppercase);
        let is_among = |levels: &[&str]| may_be_level && levels.iter().any(|level| level.eq_ignore_ascii_case(word));
        if is_among(&ERROR_LEVELS) {
            return Some(Level::Error);
        }
        if is_among(&ROUTINE_LEVELS) {
            return Some(Level::Routine);
        }
        previous = word;
    }
    None
}

fn without_colour_code(text: &str) -> &str {
    text.trim_start_matches(|letter: char| letter.is_ascii_digit() || letter == ';').strip_prefix('m').unwrap_or(text)
}

/// Whether a line has the level of an error.
pub(crate) fn is_error(line: &str) -> bool {
    level(line) == Some(Level::Error)
}

impl Trace {
    /// For an exit, the line of stderr with an error after which the node did nothing but log routine lines.
    pub(crate) fn error_before_exit(&self, complaint: &Complaint) -> Option<usize> {
        let &Complaint { what: Violation::Exit, node, at_us: exit_us, .. } = complaint else { return None };
        let log = &self.journeys.log;

        let mut lines = log.stderr.iter().enumerate().filter(|(_, line)| line.node == node && line.at_us <= exit_us);
        let (at, line) = lines.rfind(|(_, line)| level(&line.text) != Some(Level::Routine))?;
        let is_recent = exit_us <= line.at_us + SHUTDOWN_US;
        let has_continued =
            log.during(line.at_us + REORDERING_US..=exit_us).any(|(_, entry)| entry.from == Party::Server(node));
        (is_error(&line.text) && is_recent && !has_continued && !log.is_stderr_full()).then_some(at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::testing::Run;
    use crate::settings::Workload;
    use crate::trace::End;

    #[test]
    fn the_levels_of_common_loggers_are_read() {
        for (line, expected) in [
            ("2030/01/01 10:00:00 ERROR no handler", Some(Level::Error)),
            ("[2030-01-01T10:00:00Z ERROR node] no handler", Some(Level::Error)),
            ("\u{1b}[31mERROR\u{1b}[0m node: no handler", Some(Level::Error)),
            ("CRITICAL:root:no handler", Some(Level::Error)),
            ("10:00:00.000 [error] no handler", Some(Level::Error)),
            (r#"{"time":"2030-01-01T10:00:00Z","level":"fatal","msg":"no handler"}"#, Some(Level::Error)),
            ("time=10:00 level=info msg=ERROR", Some(Level::Routine)),
            (r#"Received {"type":"error","code":20}"#, None),
        ] {
            assert_eq!(level(line), expected, "{line}");
        }
    }

    #[test]
    fn an_error_explains_an_exit_only_if_it_was_the_last_thing_that_the_node_did() {
        for (error_ms, last_line, message_ms, is_cause) in [
            (1_900, "INFO bye", 0, true),
            (500, "INFO bye", 0, false),
            (1_900, "KeyError: 1", 0, false),
            (1_900, "INFO bye", 1_950, false),
        ] {
            let mut run = Run::new(Workload::Broadcast, 2);
            run.send(message_ms, (0, 1), "{}", End::Arrived);
            run.trace.journeys.log.push_stderr(error_ms * 1_000, 0, "ERROR no handler".to_owned());
            run.trace.journeys.log.push_stderr(2_000_000, 0, last_line.to_owned());
            run.complain(2_000, 0, Violation::Exit, "status 1");

            assert_eq!(run.diagnostic("protocol").cause.is_some(), is_cause, "{error_ms} {last_line} {message_ms}");
        }
    }
}

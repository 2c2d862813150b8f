//! `rumormill-lab check`.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, IsTerminal as _, Read as _};
use std::path::PathBuf;
use std::sync::atomic::Ordering;

use clap::Args;
use serde_json::Value;

use super::output::print;
use super::{End, candidate, interrupt, node_options};
use crate::process::conversation::{Close, OtherLine, Played, play};
use crate::report::BUILT_IN;
use crate::report::text::{cut, plural, printable};
use crate::samples::{self, Case, Page, differences, is_same_reply};
use crate::trace::levels::is_error;
use crate::trace::log::joined_messages;

const MAX_PAGE_BYTES: u64 = 16 << 20;
/// The limits of each list in the output.
const MAX_LINES: usize = 20;
const MAX_LINE_CHARS: usize = 400;
const NON_MESSAGE_ADVICE: &str =
    "every challenge requires one JSON message per line on stdout, and nothing else; logs belong on stderr";
const EXAMPLE: &str = r#"A node answers init
Timeout: 2000ms
Input
{"src":"c0","dest":"n1","body":{"type":"init","msg_id":1,"node_id":"n1","node_ids":["n1"]}}
Expected Output
{"src":"n1","dest":"c0","body":{"type":"init_ok","in_reply_to":1,"msg_id":0}}"#;

#[derive(Clone, Debug, Args)]
pub(super) struct Options {
    /// An exercise page with sample input and expected output [default: stdin]
    file: Option<PathBuf>,

    /// The program under test, which receives the arguments after `--` [default: the built-in node]
    #[arg(long, value_name = "PATH")]
    bin: Option<PathBuf>,

    /// Arguments of the program under test
    #[arg(last = true, value_name = "ARG")]
    args: Vec<OsString>,
}

pub(super) fn run(Options { file, bin, args }: &Options) -> Result<End, String> {
    let program = match bin {
        Some(bin) => candidate::program(bin, args.clone())?,
        None => {
            node_options(args)?;
            candidate::this_program([&["node".into()], &args[..]].concat())?
        }
    };

    let file = file.as_ref().filter(|file| file.as_os_str() != "-");
    let name = file.map_or("stdin".to_owned(), |file| file.display().to_string());
    let page = read(file).map_err(|error| format!("{name}: {error}"))?;
    let Page { cases, skipped } = samples::parse(&page).map_err(|error| format!("{name}, {error}"))?;
    if !skipped.is_empty() {
        let lines: Vec<String> = skipped.iter().map(|line| format!("line {line}")).collect();
        print(&format!(
            "Skipped, because the message is damaged or in no case: {}\n",
            cut(&lines.join(", "), MAX_LINE_CHARS)
        ))?;
    }
    if cases.is_empty() {
        return Err(format!(
            "{name} has no cases. A case looks like this; only its messages are required:\n\n{EXAMPLE}"
        ));
    }

    let stop = interrupt::listen()?;
    let is_interrupted = || stop.load(Ordering::Relaxed) > 0;
    let play = |case, close| {
        let played = play(case, &program, close, is_interrupted);
        if is_interrupted() {
            return Err("interrupted before every case had a verdict".to_owned());
        }
        played.map_err(|error| format!("{} could not be run: {error}", program.path.display()))
    };

    let mut passed = Vec::new();
    let mut unanswered = 0;
    let mut unjudged = 0;
    let mut non_messages = 0;
    for (number, case) in (1..).zip(&cases) {
        let played = play(case, Close::IfNeeded)?;
        let has_passed = played.matched == case.expected.len() && played.failure.is_none();
        // A pass proves nothing if part of the expected output was skipped.
        let gap = if has_passed { case.skipped.first() } else { None };

        let word = match gap {
            Some(_) => "not judged",
            None if has_passed => "passed",
            None => "FAILED",
        };
        let head = format!("Case {number} {word}  {}", case.title);
        let why =
            gap.map(|line| format!("  line {line} looks like expected output, but was skipped; correct or delete it"));
        for line in std::iter::once(head).chain(why).chain(details(case, &played, has_passed)) {
            print(&(printable(&cut(line.trim_end(), MAX_LINE_CHARS)) + "\n"))?;
        }

        non_messages += played.non_messages;
        if gap.is_some() {
            unjudged += 1;
        } else if has_passed {
            unanswered += played.unanswered.len();
            passed.push((number, case, played.unanswered.len()));
        }
    }

    // These runs come last, so that the files they may leave cannot affect a verdict.
    let mut loses_replies = false;
    for (number, case, unanswered) in &passed {
        let piped = play(case, Close::Immediately)?;
        if piped.has_exited && piped.unanswered.len() > *unanswered {
            print(&format!(
                "\nWarning: the node loses replies in case {number} if stdin closes directly after the input, as in a \
                 pipe.\nWait for running handlers before exiting.\n"
            ))?;
            loses_replies = true;
            break;
        }
    }

    let built_in = if bin.is_none() { format!("{BUILT_IN}\n") } else { String::new() };
    let mut verdict = format!("\n{built_in}{} of {} passed", passed.len(), plural(cases.len(), "case"));
    if unjudged > 0 {
        verdict += &format!("; {unjudged} not judged");
    }
    if unanswered > 0 {
        verdict += &format!("; {} got no reply", plural(unanswered, "request"));
    }
    if !skipped.is_empty() {
        verdict += &format!("; {} skipped", plural(skipped.len(), "message"));
    }
    if non_messages > 0 {
        verdict += &format!("; stdout has {} without a message", plural(non_messages, "line"));
    }
    if loses_replies {
        verdict += "; the node loses replies in a pipe";
    }
    print(&(verdict + "\n"))?;

    if passed.len() + unjudged < cases.len() {
        return Ok(End::Invalid);
    }
    Ok(if unjudged > 0 { End::Unknown } else { End::Valid })
}

/// The lines below the verdict on a case.
fn details(case: &Case, played: &Played, has_passed: bool) -> Vec<String> {
    let mut lines = case.expected.get(played.matched).map_or_default(|expected| explain(expected, played));
    lines.extend(played.failure.iter().map(|failure| format!("  {failure}")));
    let joined = played.others.iter().find_map(|line| joined_messages(line.text.as_bytes()));
    lines.extend(joined.map(|cause| format!("  {cause}")));

    let more = |count: usize| (count > MAX_LINES).then(|| format!("  and {} more", count - MAX_LINES));
    let mut others: Vec<_> = played.others.iter().collect();
    // Gossip must displace neither the replies nor the lines that are not messages.
    others.sort_by_key(|line| (!line.is_unlisted_reply, line.is_message));
    for line in others.into_iter().take(MAX_LINES) {
        let label = match line {
            OtherLine { is_unlisted_reply: true, .. } => "not compared",
            OtherLine { is_message: true, .. } => "other line",
            OtherLine { .. } => "not a message",
        };
        lines.push(format!("  {label}: {}", line.text));
    }
    lines.extend(more(played.other_count));
    if played.non_messages > 0 && joined.is_none() {
        lines.push(format!("  {NON_MESSAGE_ADVICE}"));
    }

    if played.matched == case.expected.len() {
        lines.extend(played.unanswered.values().take(MAX_LINES).map(|request| format!("  no reply to: {request}")));
        lines.extend(more(played.unanswered.len()));
    }

    if !has_passed {
        let mut earlier = played.stderr.lines().rev();
        let mut stderr: Vec<&str> = earlier.by_ref().take(MAX_LINES).collect();
        // The routine lines of a shutdown must not displace the error that caused it.
        if !stderr.iter().any(|line| is_error(line)) {
            stderr.extend(earlier.find(|line| is_error(line)));
        }
        lines.extend(stderr.iter().rev().map(|line| format!("  stderr: {line}")));
    }
    lines
}

fn read(file: Option<&PathBuf>) -> io::Result<Vec<u8>> {
    if file.is_none() && io::stdin().is_terminal() {
        eprintln!("Paste the page, then press Ctrl-D on an empty line.");
    }

    let mut page = Vec::new();
    let length = match file {
        Some(file) => File::open(file)?.take(MAX_PAGE_BYTES + 1).read_to_end(&mut page)?,
        None => io::stdin().take(MAX_PAGE_BYTES + 1).read_to_end(&mut page)?,
    };
    if length as u64 > MAX_PAGE_BYTES {
        return Err(io::Error::other("the page exceeds 16 MiB; keep only its cases"));
    }
    Ok(page)
}

/// Compares a missing line with the most similar one that the node printed.
fn explain(expected: &Value, played: &Played) -> Vec<String> {
    let lines = played.others.iter().filter_map(|line| line.text.parse::<Value>().ok().filter(Value::is_object));
    let similar =
        lines.filter(|line| is_same_reply(expected, line) || line["body"]["type"] == expected["body"]["type"]);
    let compared = similar.map(|line| (!is_same_reply(expected, &line), differences("", Some(expected), Some(&line))));
    let reasons = match compared.min_by_key(|(is_other, fields)| (*is_other, fields.len())) {
        Some((_, fields)) if fields.is_empty() => vec!["it arrived before a line that must precede it".to_owned()],
        Some((_, fields)) => fields,
        None => vec![format!("it did not arrive {}", played.ended)],
    };

    let head = format!("  expected line {}: {expected}", played.matched + 1);
    std::iter::once(head).chain(reasons.iter().take(MAX_LINES).map(|reason| format!("    {reason}"))).collect()
}

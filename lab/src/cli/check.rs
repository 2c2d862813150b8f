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
use crate::process::conversation::{Played, play};
use crate::report::text::{cut, plural, printable};
use crate::samples::{self, differences, is_same_reply};

const MAX_PAGE_BYTES: u64 = 16 << 20;
/// The limits of each list in the output.
const MAX_LINES: usize = 20;
const MAX_LINE_CHARS: usize = 400;
const EXAMPLE: &str = r#"A node answers init
Timeout: 2000ms
Input
{"src":"c0","dest":"n1","body":{"type":"init","msg_id":1,"node_id":"n1","node_ids":["n1"]}}
Expected Output
{"src":"n1","dest":"c0","body":{"type":"init_ok","in_reply_to":1,"msg_id":0}}"#;

#[derive(Clone, Debug, Args)]
pub(super) struct Options {
    /// An exercise page whose cases have the headings "Input" and "Expected Output" [default: stdin]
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
        None => node_options(args).and_then(|_| candidate::this_program([&["node".into()], &args[..]].concat()))?,
    };
    let file = file.as_ref().filter(|file| file.as_os_str() != "-");
    let name = file.map_or("stdin".to_owned(), |file| file.display().to_string());
    let page = read(file).map_err(|error| format!("{name}: {error}"))?;
    let cases = samples::cases(&page).map_err(|error| format!("{name}, {error}"))?;
    if cases.is_empty() {
        return Err(format!(
            "{name} has no cases. A case looks like this; its first two lines are optional:\n\n{EXAMPLE}"
        ));
    }
    let (stop, mut passed) = (interrupt::listen()?, 0);
    let is_interrupted = || stop.load(Ordering::Relaxed) > 0;
    for (number, case) in (1..).zip(&cases) {
        let played = play(case, &program, is_interrupted)
            .map_err(|error| format!("{} could not be run: {error}", program.path.display()))?;
        if is_interrupted() {
            return Err("interrupted before every case had a verdict".to_owned());
        }
        let missing = case.expected.get(played.matched);
        passed += usize::from(missing.is_none());
        let mut lines = vec![format!("Case {number} {}  {}", missing.map_or("passed", |_| "FAILED"), case.title)];
        lines.extend(missing.iter().flat_map(|expected| explain(expected, &played)));
        lines.extend(played.others.iter().take(MAX_LINES).map(|line| format!("  other line: {line}")));
        lines
            .extend((played.other_count > MAX_LINES).then(|| format!("  and {} more", played.other_count - MAX_LINES)));
        let stderr: Vec<&str> = played.stderr.lines().rev().take(missing.map_or(0, |_| MAX_LINES)).collect();
        lines.extend(stderr.iter().rev().map(|line| format!("  stderr: {line}")));
        lines.iter().try_for_each(|line| print(&(printable(&cut(line.trim_end(), MAX_LINE_CHARS)) + "\n")))?;
    }
    print(&format!("\n{passed} of {} passed\n", plural(cases.len(), "case")))?;
    Ok(if passed == cases.len() { End::Valid } else { End::Invalid })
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
    (length as u64 <= MAX_PAGE_BYTES)
        .then_some(page)
        .ok_or_else(|| io::Error::other("the page exceeds 16 MiB; keep only its cases"))
}

/// Compares a missing line with the most similar one that the node printed.
fn explain(expected: &Value, played: &Played) -> Vec<String> {
    let lines = played.others.iter().filter_map(|line| line.parse::<Value>().ok().filter(Value::is_object));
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

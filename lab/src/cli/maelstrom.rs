//! Translates a Maelstrom command line into the lab's, or explains what to do instead.

use std::ffi::OsString;

/// Web pages and word processors replace hyphens with these.
const DASHES: [char; 3] = ['\u{2013}', '\u{2014}', '\u{2212}'];
/// The options that Maelstrom inherits from Jepsen and has no use for.
const REMOTE: [&str; 7] = [
    "--username",
    "--password",
    "--ssh-private-key",
    "--strict-host-key-checking",
    "--no-ssh",
    "--leave-db-running",
    "--logging-json",
];

/// Returns the translated command line, and a note on each change that the user should know of.
pub(super) fn translate(words: Vec<OsString>) -> Result<(Vec<OsString>, Vec<String>), String> {
    match words.get(1).and_then(|word| word.to_str()) {
        Some("test" | "sim") => {}
        Some("serve") => return Err("instead of Maelstrom's `serve`, open results/latest/report.html".to_owned()),
        Some("demo") => return Err("instead of Maelstrom's `demo`, run `test` without --bin".to_owned()),
        Some("doc") => return Err("instead of Maelstrom's `doc`, read doc/workloads.md in Maelstrom".to_owned()),
        Some(_) | None => return Ok((words, Vec::new())),
    }

    let mut translated = Vec::<OsString>::new();
    let mut notes = Vec::new();
    let mut words = words.into_iter().peekable();
    while let Some(mut word) = words.next_if(|word| word != "--") {
        if let Some(rest) = word.to_str().and_then(|word| word.strip_prefix(DASHES)) {
            let name = rest.trim_start_matches(DASHES).trim_start_matches('-');
            let option = format!("{}{name}", if name.len() == 1 { "-" } else { "--" });
            notes.push(format!(
                "{} starts with a dash; reading it as {option}, which Maelstrom does not do",
                word.display()
            ));
            word = option.into();
        }

        let text = word.to_string_lossy();
        let next = words.peek().cloned().unwrap_or_default();
        let (name, value) = text.split_once('=').unwrap_or((&text, next.to_str().unwrap_or_default()));
        match (name, value) {
            // These are the values that the lab uses.
            ("--max-txn-length", "4") | ("--max-writes-per-key", "16") => {}
            ("--nodes", _) if !value.is_empty() && !value.starts_with('-') => {
                let option = format!("--node-count={}", value.split(',').count());
                notes.push(format!("reading --nodes as {option}; the lab names its nodes n0, n1, …"));
                // A later --node-count overrides this one, as in Maelstrom.
                translated.insert(translated.len().min(2), option.into());
            }
            _ => {
                if let Some(refusal) = refusal(name, value) {
                    return Err(refusal);
                }
                translated.push(word);
                continue;
            }
        }

        // The option was dropped or replaced, so its value must go too.
        if !text.contains('=') {
            words.next();
        }
    }

    translated.extend(words);
    Ok((translated, notes))
}

fn refusal(name: &str, value: &str) -> Option<String> {
    Some(match name {
        "-w" | "--workload" if matches!(value, "lin-kv" | "txn-list-append") => {
            format!("the lab has no checker for {value}; use Maelstrom: https://github.com/jepsen-io/maelstrom")
        }
        "--consistency-models" if !matches!(value, "" | "read-uncommitted" | "read-committed") => {
            format!("{name} must be either read-uncommitted or read-committed; use Maelstrom to check {value}")
        }
        "--max-txn-length" | "--max-writes-per-key" => format!(
            "the lab always uses up to 4 operations per transaction and 16 writes per key; remove {name}, or use \
             Maelstrom"
        ),
        "--rate" if value.parse() == Ok(0.0) => {
            "--rate must be above 0; to watch idle nodes as in Maelstrom, use --rate 0.001 --log-stderr".to_owned()
        }
        "-n" | "--node" | "--nodes" | "--nodes-file" => {
            format!("the lab names its nodes n0, n1, …; instead of Maelstrom's {name}, use --node-count")
        }
        _ if REMOTE.contains(&name) => {
            format!("Maelstrom inherits {name} from Jepsen, and the lab has no use for it; remove it")
        }
        _ => return None,
    })
}

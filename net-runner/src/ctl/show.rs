//! Formats responses for humans.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use comfy_table::{CellAlignment, Table, presets};
use rumormill_cluster::runner::size::format_size;
use serde_json::Value;

use super::options::Command;

/// Formats a response with `render`, unless JSON was requested or the response is not JSON.
pub(super) fn render_unless_json(answer: String, is_json: bool, render: impl FnOnce(&Value) -> String) -> String {
    if is_json {
        return answer;
    }
    serde_json::from_str(&answer).map_or(answer, |parsed| render(&parsed))
}

/// Formats a response.
pub(super) fn text(command: &Command, answer: &Value) -> String {
    match command {
        Command::Health | Command::Ready { .. } => {
            format!("{}: {}\n", plain(&answer["name"]), plain(&answer["detail"]))
        }
        Command::Failover => format!("ok: the Redis primary is {}\n", plain(&answer["redis_primary"])),
        Command::Members => members(answer),
        Command::Links => links(answer),
        Command::Set(_) => list(answer, "values", |value| cell(&plain(value))),
        Command::Keys { count: true, .. } => format!("{}\n", plain(&answer["count"])),
        Command::Keys { keys_only: true, .. } => {
            list(answer, "entries", |entry| cell(&field(entry, "key").unwrap_or_default()))
        }
        Command::Keys { .. } => list(answer, "entries", |entry| {
            let summary = || format!("({} of {})", plain(&entry["type"]), plain(&entry["count"]));
            row(&field(entry, "key").unwrap_or_default(), &field(entry, "value").unwrap_or_else(summary))
        }),
        Command::Get { raw: true, .. } => plain(&answer["value"]),
        Command::Counter { delta: None } | Command::Get { .. } => format!("{}\n", plain(&answer["value"])),
        Command::Usage { .. } => usage(answer),
        Command::Stats => stats(answer),
        Command::Options => options(answer),
        Command::Join { .. } if answer["its_members"].as_u64() > Some(1) => {
            let here = plain(&answer["members"]);
            let there = plain(&answer["its_members"]);
            format!("ok: merging this cluster of {here} members with one of {there}\n")
        }
        Command::Remove { name } if answer["was_member"] == false => {
            format!("ok, but {name} was not a member; `members` lists them\n")
        }
        Command::Join { .. }
        | Command::Remove { .. }
        | Command::Leave { .. }
        | Command::Add { .. }
        | Command::Counter { .. }
        | Command::Counters { .. }
        | Command::Sets { .. }
        | Command::Put { .. }
        | Command::Incr { .. }
        | Command::Expire { .. }
        | Command::Persist { .. }
        | Command::Ttl { .. }
        | Command::Delete { .. }
        | Command::Export { .. }
        | Command::Watch { .. }
        | Command::Import { .. }
        | Command::Changes
        | Command::Lines => "ok\n".into(),
    }
}

/// A value without quotation marks.
pub(super) fn plain(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

/// A field of an entry. If the entry has it in base64, it is shown with escapes such as `\xff`.
pub(super) fn field(entry: &Value, name: &str) -> Option<String> {
    let binary = || BASE64_STANDARD.decode(entry[format!("{name}_base64")].as_str()?).ok();
    entry.get(name).map(plain).or_else(|| Some(binary()?.escape_ascii().to_string()))
}

/// Text for a list, with escapes for the characters that separate rows and columns.
pub(super) fn cell(text: &str) -> String {
    text.replace('\n', "\\n").replace('\r', "\\r").replace('\t', "\\t")
}

/// A row of a list with two columns.
pub(super) fn row(name: &str, value: &str) -> String {
    format!("{}\t{}", cell(name), cell(value))
}

fn table(head: &[&str]) -> Table {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_header(head);
    table
}

/// The columns after the first `text_columns` are numeric, and aligned to the right.
fn render_table(mut table: Table, text_columns: usize) -> String {
    for column in table.column_iter_mut().skip(text_columns) {
        column.set_cell_alignment(CellAlignment::Right);
    }
    table.trim_fmt() + "\n"
}

fn seconds(ms: &Value) -> String {
    ms.as_u64().map_or_else(|| "never".into(), |ms| format!("{:.1} s ago", ms as f64 / 1e3))
}

fn members(answer: &Value) -> String {
    let mut table = table(&["member", "reachable", "holds the same", "heard", "unanswered", "version", "secret"]);
    let yes = |is_so: &Value| if *is_so == true { "yes" } else { "no" }.to_owned();
    // The version and the secret of an unreachable member are unknown.
    let known = |value: &Value| if value.is_null() { "?".into() } else { plain(value) };
    for (name, member) in answer["members"].as_object().into_iter().flatten() {
        table.add_row([
            name.clone(),
            yes(&member["reachable"]),
            yes(&member["agrees"]),
            seconds(&member["heard_ms"]),
            plain(&member["unanswered"]),
            known(&member["version"]),
            known(&member["secret"]),
        ]);
    }

    let mut text = render_table(table, 3);
    if let Some(primary) = answer.get("redis_primary") {
        text += &format!("Redis primary: {}\n", primary.as_str().unwrap_or("none that this node reaches"));
    }
    match answer["redis_voters"].as_array().map(Vec::as_slice) {
        None => {}
        Some([]) => text += "Redis voters: none\n",
        Some(names) => text += &format!("Redis voters: {}\n", names.iter().map(plain).collect::<Vec<_>>().join(", ")),
    }
    text
}

fn links(answer: &Value) -> String {
    let mut table = table(&["node", "address", "round trip", "since"]);
    for link in answer["links"].as_array().into_iter().flatten() {
        let round_trip = link["round_trip_ms"].as_f64().map_or_default(|ms| format!("{ms:.1} ms"));
        table.add_row([
            plain(&link["name"]),
            plain(&link["address"]),
            round_trip,
            format!("{} s", plain(&link["seconds"])),
        ]);
    }
    render_table(table, 2)
}

fn options(answer: &Value) -> String {
    let mut table = table(&["option", "value", "from"]);
    for option in answer["options"].as_array().into_iter().flatten() {
        let value = option["value"].as_str().unwrap_or_default();
        table.add_row([plain(&option["name"]), value.into(), plain(&option["from"])]);
    }
    render_table(table, 3)
}

fn usage(answer: &Value) -> String {
    let items = |name: &str| answer[name].as_array().into_iter().flatten();
    let size = |bytes: &Value| format_size(bytes.as_u64().unwrap_or_default() as usize);
    let mut text = String::new();
    if let Some(memory) = items("tables").find(|table| table["table"] == "store_memory_bytes") {
        let [used, capacity, budget] = [&memory["used"], &memory["capacity"], &answer["max_memory"]].map(size);
        text = format!("The store uses {used} of {capacity}; --max-memory is {budget}\n");
    }

    let mut kinds = table(&["kind", "entries", "memory"]);
    for kind in items("kinds") {
        kinds.add_row([plain(&kind["kind"]), plain(&kind["entries"]), size(&kind["bytes"])]);
    }
    if !kinds.is_empty() {
        text += &format!("\n{}", render_table(kinds, 1));
    }

    let mut prefixes = table(&["prefix", "kind", "entries", "memory"]);
    for group in items("prefixes") {
        let prefix = plain(&group["prefix"]).escape_debug().to_string();
        prefixes.add_row([prefix, plain(&group["kind"]), plain(&group["entries"]), size(&group["bytes"])]);
    }
    let others = &answer["other_prefixes"];
    if others["entries"] != 0 {
        prefixes.add_row(["(others)".into(), String::new(), plain(&others["entries"]), size(&others["bytes"])]);
    }
    if !prefixes.is_empty() {
        text += &format!("\n{}", render_table(prefixes, 2));
    }

    if answer["approximate"] == true {
        text += "There are too many prefixes to count exactly; these figures are lower bounds\n";
    }
    text
}

fn stats(answer: &Value) -> String {
    let mut table = table(&["count", "value"]);
    for (name, count) in answer.as_object().into_iter().flatten() {
        table.add_row([name.clone(), plain(count)]);
    }
    render_table(table, 1)
}

/// One line per item, and a final line if there is another page.
fn list(answer: &Value, name: &str, line: impl Fn(&Value) -> String) -> String {
    let mut text: String = answer[name].as_array().into_iter().flatten().map(|item| line(item) + "\n").collect();
    if !answer["next"].is_null() {
        let next = plain(&answer["next"]);
        let all = answer["count"].as_u64().map_or_default(|count| format!("{count} in total: "));
        text += &format!("({all}--from {next} shows more)\n");
    }
    text
}

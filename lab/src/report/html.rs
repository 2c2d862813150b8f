//! The HTML report of a run, as one self-contained file. All external text passes through `escape`.

use std::io;

use super::facts::at;
use super::limits::{Limit, Verdict, by_difference, limits, maelstrom_failure};
use super::nodes::{FinalState, Node, nodes};
use super::parts::{add, link, linked_table, list, safe, table, tile};
use super::plot::{Sheet, theme};
use super::spacetime::{Diagram, NAME};
use super::text::{NONE, bytes, count, cut, escape, ms, percent, plural, ratio, seconds};
use super::timeline::{Interval, intervals, kind_name};
use super::uptime::{Chart, uptime_chart};
use super::{About, Lead, Report, Run, facts, header, sequence};
use crate::judgement::{OpCount, Quantiles, Slow, Validity};
use crate::trace::{Complaint, Death};

const STYLE: &str = include_str!("report.css");

/// Shows tooltips immediately. Without it the browser shows them after a delay.
const SCRIPT: &str = include_str!("report.js");

/// The neighbouring files that the page links to, if they exist.
#[derive(Clone, Debug, Default)]
pub(super) struct Files {
    /// The size of each node's log.
    pub(super) logs: Vec<Option<u64>>,
    /// `messages.log`
    pub(super) has_messages: bool,
    /// `messages.tsv`
    pub(super) has_bodies: bool,
}

/// What the page shows in addition to the run.
#[derive(Clone, Copy, Debug)]
pub(super) struct Extras<'a> {
    pub(super) about: &'a About,
    pub(super) sheets: &'a [Sheet],
    pub(super) diagram: Option<&'a Diagram>,
    pub(super) files: &'a Files,
}

/// Renders the report of a run.
pub(super) fn page(run: &Report<'_>, lead: &Lead<'_>, extras: &Extras<'_>) -> io::Result<String> {
    let mut out = String::new();
    let title = format!("{}: {}", lead.verdict, facts::settings(run));
    out.push_str("<!DOCTYPE html>\n<html lang=\"en\">\n<head>\n<meta charset=\"utf-8\"/>\n");
    out.push_str("<meta name=\"viewport\" content=\"width=device-width, initial-scale=1\"/>\n");
    out.push_str("<link rel=\"icon\" href=\"data:,\"/>\n");
    let rules = theme::dark_rules();
    add(&mut out, format_args!("<title>{}</title>\n", escape(&title)));
    add(&mut out, format_args!("<style>\n{STYLE}@media (prefers-color-scheme: dark) {{ {rules} }}\n</style>\n"));
    out.push_str("</head>\n<body>\n<main>\n");

    header::write_verdict(&mut out, run, lead);

    let messages = sequence::section(run, lead.subject.as_ref(), None);
    let has_failed =
        lead.validity != Validity::Valid || lead.subject.as_ref().is_some_and(|diagnostic| !diagnostic.is_warning);
    // A failure is followed by one diagram. A simulation has no log for the sequence diagram.
    let leads_with_spacetime = has_failed && messages.is_empty();
    if leads_with_spacetime {
        write_spacetime(&mut out, extras);
    } else if has_failed {
        out.push_str(&messages);
    }
    header::write_findings(&mut out, run, lead, extras.diagram);

    // After a failure, everything else is folded.
    if has_failed {
        out.push_str("<details class=\"fold\"><summary>Figures, plots, nodes and files</summary>\n");
    }
    write_tiles(&mut out, run);
    write_limits_table(&mut out, run);
    if !has_failed {
        out.push_str(&messages);
    }
    if !leads_with_spacetime {
        write_spacetime(&mut out, extras);
    }
    write_plots(&mut out, extras.sheets)?;
    let faults = intervals(run.trace);
    write_nodes_table(&mut out, run, extras, &faults);
    write_operations(&mut out, run);
    write_values(&mut out, run);
    write_slowest(&mut out, run, extras);
    write_faults_table(&mut out, run, &faults);
    write_violations(&mut out, run, extras);
    write_settings_and_files(&mut out, run, extras);
    if has_failed {
        out.push_str("</details>\n");
    }

    add(&mut out, format_args!("</main>\n<script>\n{SCRIPT}</script>\n</body>\n</html>\n"));
    Ok(out)
}

fn write_tiles(out: &mut String, run: &Run<'_>) {
    let judgement = run.judgement;
    if judgement.invocations == 0 {
        return;
    }

    out.push_str("<dl class=\"tiles\">\n");
    let unknown: usize = judgement.operations.iter().map(|op| op.info).sum();
    let failed: usize = judgement.operations.iter().map(|op| op.fail).sum();
    let ended = format!("{} failed, {} with unknown outcome", count(failed), count(unknown));
    tile(out, "Operations", &count(judgement.invocations), &ended);
    if judgement.messages_per_op > 0.0 {
        let sent =
            format!("{} between nodes per client operation", plural(run.trace.net.peer_sent as usize, "message"));
        tile(out, "Messages per operation", &ratio(judgement.messages_per_op), &sent);
        tile(out, "Bytes per operation", &bytes(judgement.bytes_per_op), "between nodes");
    }

    if let Some(set) = &judgement.set {
        latency_tile(
            out,
            "Stable latency",
            &set.stable_latency_ms,
            "until no read misses a value, as Maelstrom measures it",
        );
        latency_tile(out, "True latency", &set.true_latency_ms, "until the last node has a value");
        let died = set.died_unsent.len() + set.died_undelivered.len();
        let apart = if died > 0 {
            format!("{} more lost with a killed node", count(died))
        } else {
            "acknowledged, then missing".to_owned()
        };
        tile(out, "Lost values", &count(set.lost.len()), &apart);
    } else {
        for op in &judgement.operations {
            latency_tile(out, &format!("Latency of {}", op.kind), &op.latency, "until the client receives the reply");
        }
    }

    if let Some(stale) = facts::stale_reads(run) {
        let share = percent(super::text::share(judgement.stale_reads, judgement.reads));
        let of = stale.split_once('(').map_or("", |(_, of)| of);
        tile(out, "Stale reads", &share, &of.replacen(')', "", 1));
    }

    if facts::silence(run).is_some() {
        let figure = judgement.last_message_ms.map_or_else(|| "immediately".to_owned(), ms);
        if facts::fell_silent(run) {
            tile(out, "Silent after", &figure, "last message between nodes after the load and all faults ended");
        }
        let second = format!("of all messages; peak of {} per second", count(judgement.worst_second as usize));
        tile(out, "Busiest node", &percent(judgement.busiest_node_share), &second);
    }

    if let Some(converged) = judgement.converged_ms {
        tile(out, "All equal after", &ms(converged), "same state everywhere, counted from the last operation or heal");
    }
    if let Some(worst) = judgement.catch_up_ms.iter().copied().reduce(f64::max).filter(|worst| worst.is_finite()) {
        let heals = plural(judgement.catch_up_ms.len(), "heal");
        tile(
            out,
            "Slowest catch-up",
            &ms(worst),
            &format!("until all earlier values had reached every node, over {heals}"),
        );
    }
    out.push_str("</dl>\n");
}

/// A tile with the median of a latency.
fn latency_tile(out: &mut String, name: &str, q: &Quantiles, meaning: &str) {
    if facts::is_measured(q) {
        tile(out, name, &ms(q.median), &format!("median, at most {}: {meaning}", ms(q.max)));
    }
}

fn write_limits_table(out: &mut String, run: &Run<'_>) {
    let limits = limits(run);
    if limits.is_empty() || maelstrom_failure(run).is_some() {
        return;
    }

    out.push_str("<h2>Limits</h2>\n<div class=\"card\">\n");
    let row = |limit: &Limit| {
        let sign = if limit.verdict == Verdict::Passed { '✓' } else { '✗' };
        vec![limit.name.to_owned(), format!("{sign} {}", limit.word()), limit.details().join(" · ")]
    };
    let rows: Vec<_> = limits.iter().filter(|limit| !limit.is_not_comparable()).map(row).collect();
    table(out, &["limit", "verdict", "why"], &rows);

    for (why, names) in by_difference(&limits) {
        let names = names.join(", ");
        add(
            out,
            format_args!(
                "<p class=\"small\">Not comparable: {}, because settings differ: {}.</p>\n",
                escape(&names),
                escape(&why)
            ),
        );
    }
    out.push_str("</div>\n");
}

fn write_spacetime(out: &mut String, extras: &Extras<'_>) {
    let Some(diagram) = extras.diagram else { return };
    let title = escape(&diagram.title);
    let caption = escape(&diagram.caption);
    add(out, format_args!("<h2 id=\"{NAME}\">Spacetime diagram</h2>\n<figure class=\"card\">\n<h3>{title}</h3>\n"));
    add(out, format_args!("<figcaption>{caption}"));
    add(out, format_args!("</figcaption>\n<div class=\"scroll\">\n{}</div>\n</figure>\n", diagram.inline()));
}

fn write_plots(out: &mut String, sheets: &[Sheet]) -> io::Result<()> {
    if sheets.is_empty() {
        return Ok(());
    }

    out.push_str("<h2>Plots</h2>\n");
    for sheet in sheets {
        let [wide, narrow] = sheet.inline()?;
        let title = escape(&sheet.title);
        let caption = escape(&sheet.caption);
        add(out, format_args!("<figure class=\"card\">\n<h3>{title}</h3>\n<figcaption>{caption}</figcaption>\n"));
        add(out, format_args!("{wide}\n{narrow}\n</figure>\n"));
    }
    Ok(())
}

fn write_nodes_table(out: &mut String, run: &Run<'_>, extras: &Extras<'_>, faults: &[Interval]) {
    if run.judgement.invocations == 0 {
        return;
    }

    let nodes = nodes(run, faults);
    out.push_str("<h2 id=\"nodes\">Nodes</h2>\n");
    if let Some(Chart { wide, narrow, caption }) = uptime_chart(run, faults) {
        let members = facts::members(run).map_or_default(|members| format!(" There were {members}."));
        let caption = escape(&(caption + &members));
        add(out, format_args!("<figure class=\"card\">\n<h3>Node uptime</h3>\n<figcaption>{caption}</figcaption>\n"));
        add(out, format_args!("{wide}{narrow}</figure>\n"));
    }

    out.push_str("<div class=\"card\">\n");
    let log = |node: usize| extras.files.logs.get(node).copied().flatten();
    let has_logs = !extras.files.logs.is_empty();
    let row = |(at, node): (usize, &Node)| {
        let figure = |list: &[u64]| list.get(at).copied().unwrap_or_default();
        let mut row = vec![
            format!("n{at}"),
            count(node.answered),
            count(node.sent),
            bytes(figure(&run.trace.sent_bytes) as f64),
            count(figure(&run.trace.delivered) as usize),
            bytes(figure(&run.trace.delivered_bytes) as f64),
            count(node.killed),
            count(node.paused),
        ];
        if run.settings.workload.is_replicated() {
            row.push(describe_final_state(&node.end));
        }
        if has_logs {
            row.push(log(at).map_or_else(|| NONE.to_owned(), |length| bytes(length as f64)));
        }
        row
    };
    let rows: Vec<_> = nodes.iter().enumerate().map(row).collect();

    let mut columns = vec![
        "node",
        "#answered",
        "#messages sent",
        "#bytes sent",
        "#received",
        "#bytes received",
        "#killed",
        "#paused",
    ];
    if run.settings.workload.is_replicated() {
        columns.push("final state");
    }
    if has_logs {
        columns.push("#log");
    }

    linked_table(out, &columns, &rows, |node, column| {
        let is_log = has_logs && column + 1 == columns.len() && log(node).is_some_and(|length| length > 0);
        is_log.then(|| format!("nodes/n{node}.log"))
    });
    out.push_str("</div>\n");
}

fn describe_final_state(state: &FinalState) -> String {
    match state {
        FinalState::Unknown => NONE.to_owned(),
        FinalState::Left => "has left".to_owned(),
        FinalState::Removed => "was removed".to_owned(),
        FinalState::Silent => "did not reply".to_owned(),
        FinalState::All => "has everything".to_owned(),
        FinalState::Missing(values) => format!("is missing {}: {}", plural(values.len(), "value"), values.join(", ")),
        FinalState::Total(total) => format!("has a different total: {total}"),
        FinalState::Others(keys) => format!("differs in {}: {}", plural(keys.len(), "key"), keys.join(", ")),
    }
}

fn write_operations(out: &mut String, run: &Run<'_>) {
    if run.judgement.operations.is_empty() {
        return;
    }

    out.push_str("<h2>Operations</h2>\n<div class=\"card\">\n");
    let row = |op: &OpCount| {
        let mut row = vec![op.kind.clone(), count(op.ok), count(op.fail), count(op.info)];
        row.extend(quantiles(&op.latency));
        row
    };
    let rows: Vec<_> = run.judgement.operations.iter().map(row).collect();
    table(out, &["operation", "#ok", "#failed", "#unknown", "#min", "#median", "#95 %", "#99 %", "#max"], &rows);
    out.push_str("</div>\n");
}

fn quantiles(q: &Quantiles) -> Vec<String> {
    let text = |value| if q.count > 0 { ms(value) } else { NONE.to_owned() };
    [q.min, q.median, q.p95, q.p99, q.max].map(text).to_vec()
}

fn write_values(out: &mut String, run: &Run<'_>) {
    let Some(set) = run.judgement.set.as_ref().filter(|set| set.attempted > 0) else { return };
    out.push_str("<h2 id=\"values\">Values</h2>\n<div class=\"card\">\n");
    let row = |name: &str, q: &Quantiles| {
        let mut row = vec![name.to_owned(), count(q.count)];
        row.extend(quantiles(q));
        facts::is_measured(q).then_some(row)
    };
    let rows = [
        row("stable, as Maelstrom computes it", &set.stable_latency_ms),
        row("true, until the last node has it", &set.true_latency_ms),
    ];
    let rows: Vec<_> = rows.into_iter().flatten().collect();
    table(out, &["latency", "#values", "#min", "#median", "#95 %", "#99 %", "#max"], &rows);

    let mut parts = vec![format!("{} acknowledged of {}", count(set.acknowledged), count(set.attempted))];
    parts.extend(facts::values(set).into_iter().map(|(what, n)| format!("{} {what}", count(n))));
    add(out, format_args!("<p class=\"small\">{}.</p>\n", escape(&parts.join(", "))));

    let lists = [
        ("Lost", &set.lost),
        ("Never read", &set.never_read),
        ("Lost with a killed node, unsent", &set.died_unsent),
        ("Lost with a killed node, undelivered", &set.died_undelivered),
    ];
    for (name, values) in lists.into_iter().filter(|(_, values)| !values.is_empty()) {
        list(out, name, &values.iter().map(ToString::to_string).collect::<Vec<_>>());
    }
    out.push_str("</div>\n");
}

fn write_slowest(out: &mut String, run: &Run<'_>, extras: &Extras<'_>) {
    if run.judgement.slowest.is_empty() {
        return;
    }

    out.push_str("<h2>Slowest values</h2>\n<div class=\"card\">\n");
    let row = |slow: &Slow| {
        vec![
            slow.value.to_string(),
            format!("n{}", slow.node),
            at(run, slow.acknowledged_us),
            slow.latency_ms.map_or_else(|| "never seen there".to_owned(), ms),
            format!("n{}", slow.last_node),
        ]
    };
    let rows: Vec<_> = run.judgement.slowest.iter().map(row).collect();
    let columns = ["#value", "acknowledged by", "#at", "#last node after", "last node"];
    linked_table(out, &columns, &rows, |row, column| {
        let slow = run.judgement.slowest.get(row)?;
        if columns[column] == "#at" { extras.diagram?.link(slow.node, slow.acknowledged_us) } else { None }
    });
    out.push_str("</div>\n");
}

fn write_faults_table(out: &mut String, run: &Run<'_>, all: &[Interval]) {
    if all.is_empty() && run.trace.deaths.is_empty() && facts::dropped(run).is_none() {
        return;
    }

    out.push_str("<h2 id=\"faults\">Faults</h2>\n<div class=\"card\">\n");
    add(out, format_args!("<p>{}</p>\n", escape(&facts::faults(run).join(" · "))));
    if let Some(dropped) = facts::dropped(run) {
        add(out, format_args!("<p class=\"small\">{}</p>\n", escape(&dropped)));
    }

    if !all.is_empty() {
        let row = |fault: &Interval| {
            vec![
                at(run, fault.from_us),
                at(run, fault.until_us),
                seconds(fault.until_us - fault.from_us),
                kind_name(fault.kind).to_owned(),
                fault.label.clone(),
            ]
        };
        let rows: Vec<_> = all.iter().map(row).collect();
        table(out, &["#from", "#until", "#lasted", "fault", "what"], &rows);
    }

    if !run.trace.deaths.is_empty() {
        out.push_str("<h3>Data lost with killed nodes</h3>\n");
        let row = |death: &Death| {
            let unsent = count(death.unsent.len());
            let undelivered = count(death.undelivered.len());
            vec![at(run, death.at_us), format!("n{}", death.node), unsent, undelivered]
        };
        let rows: Vec<_> = run.trace.deaths.iter().map(row).collect();
        table(out, &["#at", "node", "#acknowledged, unsent", "#sent, not delivered"], &rows);
    }
    out.push_str("</div>\n");
}

fn write_violations(out: &mut String, run: &Run<'_>, extras: &Extras<'_>) {
    if run.trace.complaints_total == 0 {
        return;
    }

    out.push_str("<h2 id=\"misdeeds\">Protocol violations</h2>\n<div class=\"card\">\n");
    let total = run.trace.complaints_total as usize;
    let kept = run.trace.complaints.len();
    let first = if total > kept { format!("; the first {} are shown", count(kept)) } else { String::new() };
    add(out, format_args!("<p class=\"small\">{}{first}.</p>\n", plural(total, "time")));

    let row = |complaint: &Complaint| {
        let what = serde_json::to_value(complaint.what).ok();
        let what = what.as_ref().and_then(serde_json::Value::as_str).unwrap_or_default().replace('-', " ");
        vec![at(run, complaint.at_us), format!("n{}", complaint.node), what, cut(&complaint.detail, 400)]
    };
    let rows: Vec<_> = run.trace.complaints.iter().map(row).collect();
    let columns = ["#at", "node", "what", "detail"];
    linked_table(out, &columns, &rows, |row, column| {
        let complaint = run.trace.complaints.get(row)?;
        if columns[column] == "#at" { extras.diagram?.link(complaint.node, complaint.at_us) } else { None }
    });
    out.push_str("</div>\n");
}

fn write_settings_and_files(out: &mut String, run: &Run<'_>, extras: &Extras<'_>) {
    out.push_str("<h2>Settings and files</h2>\n<div class=\"card\">\n");
    let date = if extras.about.date.is_empty() { String::new() } else { format!("{}, ", escape(&extras.about.date)) };
    let version = env!("CARGO_PKG_VERSION");
    let command = safe(run.command);
    add(
        out,
        format_args!("<p class=\"small\">{date}rumormill-lab {version}, produced by <code>{command}</code></p>\n"),
    );

    let settings = serde_json::to_string_pretty(run.settings).unwrap_or_default();
    let lines: Vec<String> = settings.lines().map(escape).collect();
    out.push_str("<details><summary>all settings</summary>\n<pre><code>");
    out.push_str(&lines.join("\n"));
    out.push_str("</code></pre>\n</details>\n");

    let mut files = vec![("results.json", "all figures"), ("history.jsonl", "every client operation")];
    if extras.files.has_bodies {
        files.push(("messages.tsv", "every message, with its outcome"));
    }
    if extras.files.has_messages {
        files.push(("messages.log", "every line in and out"));
    }
    if !extras.files.logs.is_empty() {
        files.push(("nodes/", "what nodes printed on stderr"));
    }
    let files: Vec<String> = files.iter().map(|(file, what)| format!("{} ({what})", link(file, Some(file)))).collect();
    add(out, format_args!("<p class=\"small\">In the same folder: {}.</p>\n</div>\n", files.join(", ")));
}

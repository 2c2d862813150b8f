//! Deterministic terminal, CSV, JSON and HTML output of a coverage study.

use std::fmt::Write as _;
use std::io;
use std::path::Path;

use comfy_table::{Cell, CellAlignment, ContentArrangement, Table, presets};
use serde::Serialize;

use super::{Group, Spreading, plots, theory};
use crate::report::page::{Page, table as html_table};
use crate::report::text::{NONE, count, escape, plural, ratio, wrap};
use crate::studies::sweep::Spread;

/// The fractions of the final coverage for which rounds are reported.
const PARTS: [f64; 3] = [0.5, 0.9, 0.99];

const COLUMNS: [&str; 8] = [
    "nodes",
    "K",
    "push alone\n%",
    "theory\n%",
    "rounds to\n50/90/99 %",
    "log2 n",
    "msgs/node: push/\nall/silent",
    "s: all/\nworst/silent",
];

const LEGEND: &str = "push alone: fraction of nodes reached by pushes to \
     independently drawn peers, as mean and range of the runs (> if pushes were still in \
     flight when anti-entropy would start). theory: the solution of p = 1 − e^(−Kp), ± one standard deviation of a \
     run. rounds: until pushes had reached that part of their final coverage; a round is one network delay. \
     msgs/node: messages for push alone; with anti-entropy until the last node had the value; until all were \
     silent. all: time until the last node had the value with anti-entropy (mean; worst run), and until the last \
     message (worst run). At K = 1 the pushes form a chain that ends when it revisits a node; its mean coverage is \
     in brackets. –: not measured, or strategy relay, which does not push.";

/// Formats a row of the table.
fn row(group: &Group) -> Vec<String> {
    let nodes = group.nodes as f64;
    let is_cut = |run: &Spreading| run.push.as_ref().is_some_and(|push| push.cut_short);
    let cut = if group.runs.iter().any(is_cut) { "> " } else { "" };
    let share = group.spread(|run| Some(100.0 * run.share()?));
    let share = share
        .map_or_else(|| NONE.to_owned(), |Spread { mean, min, max }| format!("{cut}{mean:.1} ({min:.1}–{max:.1})"));

    let rounds = PARTS.map(|part| match group.of_push(|push| push.rounds_until(part) as f64) {
        Some(rounds) if rounds.mean < 100.0 => format!("{:.1}", rounds.mean),
        Some(rounds) => format!("{:.0}", rounds.mean),
        None => NONE.to_owned(),
    });

    let messages = [
        group.of_push(|push| push.messages as f64),
        group.of_whole(|whole| Some(whole.messages_until_all as f64)),
        group.of_whole(|whole| Some(whole.messages_until_silent as f64)),
    ];
    let messages = messages.map(|sent| sent.map_or_else(|| NONE.to_owned(), |sent| ratio(sent.mean / nodes)));

    let seconds = |us: Option<u64>| us.map(|us| us as f64 / 1e6);
    let all = group.spread(|run| seconds(run.all_us()));
    let silent = group.of_whole(|whole| seconds(whole.silent_us));
    let silent = silent.map_or_else(|| NONE.to_owned(), |spread| format!("{:.0}", spread.max));

    vec![
        count(group.nodes),
        if group.pushes() { group.fanout.to_string() } else { NONE.to_owned() },
        share,
        expected(group),
        rounds.join("/"),
        format!("{:.1}", nodes.log2()),
        messages.join("/"),
        match all {
            Some(all) => format!("{:.1}/{:.1}/{silent}", all.mean, all.max),
            None if group.runs.iter().any(Spreading::is_incomplete) => "never".to_owned(),
            None => NONE.to_owned(),
        },
    ]
}

/// The theoretical coverage or, for K = 1, that of a chain that ends early.
fn expected(group: &Group) -> String {
    let fanout = f64::from(group.fanout);
    if !group.pushes() {
        NONE.to_owned()
    } else if group.fanout > 1 {
        let deviation = theory::deviation(fanout, group.nodes);
        format!("{:.1} ± {:.1}", 100.0 * theory::final_share(fanout), 100.0 * deviation)
    } else {
        format!("0 ({:.1})", 100.0 * theory::chain(group.nodes) / group.nodes as f64)
    }
}

/// Renders the table and its explanation at this width.
#[must_use]
pub(crate) fn screen(groups: &[Group], width: u16) -> String {
    let mut table = Table::new();
    table.load_style(presets::UTF8_BORDERS_ONLY).set_content_arrangement(ContentArrangement::Disabled);
    table.set_header(COLUMNS);
    for group in groups {
        table.add_row(row(group).into_iter().map(|text| Cell::new(text).set_alignment(CellAlignment::Right)));
    }
    format!(
        "{table}\n{}\n\n{}\n",
        wrap(LEGEND, usize::from(width)).join("\n"),
        wrap(&verdict(groups), usize::from(width)).join("\n")
    )
}

/// Whether measurement and theory agree, and anti-entropy brought every value to every node.
#[must_use]
pub(crate) fn is_as_expected(groups: &[Group]) -> bool {
    let is_near = |group: &Group| {
        let fanout = f64::from(group.fanout);
        let share = group.spread(Spreading::share);
        let off = share.map_or(0.0, |share| (share.mean - theory::final_share(fanout)).abs());
        group.fanout <= 1 || off <= theory::tolerance(fanout, group.nodes, group.runs.len())
    };
    groups.iter().all(|group| is_near(group) && !group.runs.iter().any(Spreading::is_incomplete))
}

/// States in one sentence whether measurement and theory agree.
fn verdict(groups: &[Group]) -> String {
    if groups.iter().flat_map(|group| &group.runs).any(Spreading::is_incomplete) {
        return "Some values never reached all nodes, even with anti-entropy: see the table.".to_owned();
    }

    let mut outside = Vec::new();
    let mut compared = 0;
    let mut largest = 0.0f64;
    for group in groups.iter().filter(|group| group.fanout > 1) {
        let fanout = f64::from(group.fanout);
        let Some(share) = group.spread(Spreading::share) else { continue };
        let off = (share.mean - theory::final_share(fanout)).abs();
        let tolerance = theory::tolerance(fanout, group.nodes, group.runs.len());
        largest = largest.max(off);
        compared += 1;
        if off > tolerance {
            outside.push(format!("n = {}, K = {} by {:.2} %", group.nodes, group.fanout, 100.0 * off));
        }
    }

    if compared == 0 {
        return "No pushes with a fanout above 1, so there is no theoretical value to compare with.".to_owned();
    }
    if outside.is_empty() {
        return format!(
            "Measured coverage agrees with p = 1 − e^(−Kp): the largest difference of a mean is {:.2} percentage \
             points, which chance and the size of the clusters explain.",
            100.0 * largest
        );
    }
    format!(
        "Measured coverage deviates from p = 1 − e^(−Kp) by more than chance and cluster size explain: {}.",
        outside.join(", ")
    )
}

/// One line for each size and fanout.
#[must_use]
pub(crate) fn csv(groups: &[Group]) -> String {
    let mut out = "nodes,fanout,runs,share_mean,share_min,share_max,share_theory,rounds_50,rounds_90,rounds_99,log2_nodes,\
                   push_messages_per_node,messages_per_node_until_all,messages_per_node_until_silent,all_s_mean,all_s_max,\
                   silent_s_max,theory\n"
        .to_owned();
    for group in groups {
        let nodes = group.nodes as f64;
        let mean = |spread: Option<Spread>| spread.map_or_else(String::new, |spread| spread.mean.to_string());
        let share = group.spread(Spreading::share);

        // Writing to a string cannot fail. Statistics that were not measured are empty.
        let _ = write!(out, "{},{},{}", group.nodes, group.fanout, group.runs.len());
        let _ = match share {
            Some(Spread { mean, min, max }) => {
                write!(out, ",{mean},{min},{max},{}", theory::final_share(f64::from(group.fanout)))
            }
            None => write!(out, ",,,,"),
        };
        for part in PARTS {
            let _ = write!(out, ",{}", mean(group.of_push(|push| push.rounds_until(part) as f64)));
        }

        let all = group.spread(|run| run.all_us().map(|us| us as f64 / 1e6));
        let silent = group.of_whole(|whole| whole.silent_us.map(|us| us as f64 / 1e6));
        let worst = |spread: Option<Spread>| spread.map_or_else(String::new, |spread| spread.max.to_string());
        let _ = writeln!(
            out,
            ",{},{},{},{},{},{},{},{}",
            nodes.log2(),
            mean(group.of_push(|push| push.messages as f64 / nodes)),
            mean(group.of_whole(|whole| Some(whole.messages_until_all as f64 / nodes))),
            mean(group.of_whole(|whole| Some(whole.messages_until_silent as f64 / nodes))),
            mean(all),
            worst(all),
            worst(silent),
            expected(group),
        );
    }
    out
}

#[derive(Serialize)]
struct Document<'a> {
    command: &'a str,
    groups: &'a [Group],
}

/// Returns all results as one JSON document.
///
/// # Errors
/// No input causes an error.
pub(crate) fn json(groups: &[Group], command: &str) -> io::Result<String> {
    Ok(serde_json::to_string(&Document { command, groups })? + "\n")
}

/// Writes `coverage.csv`, `coverage.json`, the plots and `coverage.html` into an existing folder.
///
/// # Errors
/// A file cannot be written. Files already written remain.
pub(crate) fn write_folder(folder: &Path, groups: &[Group], command: &str) -> io::Result<()> {
    std::fs::write(folder.join("coverage.csv"), csv(groups))?;
    std::fs::write(folder.join("coverage.json"), json(groups, command)?)?;
    let sheets = plots::sheets(groups);
    for sheet in &sheets {
        std::fs::write(folder.join(format!("{}.svg", sheet.name)), sheet.standalone()?)?;
    }

    let runs: usize = groups.iter().map(|group| group.runs.len()).sum();
    let mut page = Page::new("How a value spreads through a large cluster");
    page.html(&format!(
        "<header class=\"verdict {}\">\n<h1>How a value spreads through a large cluster</h1>\n<p>{}</p>\n<p class=\"small\">{}, \
         simulated.</p>\n</header>\n<h2>Plots</h2>\n",
        if is_as_expected(groups) { "good" } else { "bad" },
        escape(&verdict(groups)),
        plural(runs, "value"),
    ));
    page.figures(&sheets)?;

    let rows: Vec<Vec<String>> = groups.iter().map(row).collect();
    let columns = COLUMNS.map(|name| format!("#{name}"));
    page.html("<h2>Figures</h2>\n<div class=\"card\">\n");
    page.html(&html_table(&columns.iter().map(String::as_str).collect::<Vec<_>>(), &rows));
    page.html(&format!("<p class=\"small\">{LEGEND}</p>\n</div>\n<h2>Repeat it</h2>\n<div class=\"card\">\n"));
    page.html(&format!("<pre><code>{}</code></pre>\n</div>\n", escape(command)));
    std::fs::write(folder.join("coverage.html"), page.end())
}

//! Deterministic CSV and JSON output of a coverage study, which has all of its figures.

use std::fmt::Write as _;
use std::io;
use std::path::Path;

use serde::Serialize;

use super::{Group, Spreading, theory};
use crate::report::text::NONE;
use crate::studies::sweep::Spread;

/// The fractions of the final coverage for which rounds are reported.
const PARTS: [f64; 3] = [0.5, 0.9, 0.99];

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

/// One line for each size and fanout.
#[must_use]
pub(crate) fn csv(groups: &[Group]) -> String {
    let mut out = "nodes,fanout,runs,share_mean,share_min,share_max,share_theory,rounds_50,rounds_90,rounds_99,log2_nodes,\
                   push_messages_per_node,messages_per_node_until_all,messages_per_node_until_silent,all_s_mean,all_s_max,\
                   silent_s_max,theory\n"
        .to_owned();
    for group in groups {
        let nodes = group.nodes as f64;
        let mean = |spread: Option<Spread>| spread.map_or_default(|spread| spread.mean.to_string());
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
        let worst = |spread: Option<Spread>| spread.map_or_default(|spread| spread.max.to_string());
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

/// Writes `coverage.csv` and `coverage.json` into an existing folder.
///
/// # Errors
/// A file cannot be written. Files already written remain.
pub(crate) fn write_files(folder: &Path, groups: &[Group], command: &str) -> io::Result<()> {
    std::fs::write(folder.join("coverage.csv"), csv(groups))?;
    std::fs::write(folder.join("coverage.json"), json(groups, command)?)
}

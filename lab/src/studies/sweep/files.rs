//! Writes the deterministic result files of a sweep.

use std::fmt::Write as _;
use std::io;
use std::path::Path;

use serde::Serialize;

use super::table::limits_kept;
use super::{Point, Spot, Spread, Sweep, page, plots, spots};
use crate::settings::Settings;

/// A statistic in the CSV, which gets columns for the mean, minimum and maximum of the runs.
type Column = (&'static str, fn(&Point) -> Option<Spread>);
const COLUMNS: [Column; 11] = [
    ("messages_per_op", |point| Some(point.messages_per_op)),
    ("bytes_per_op", |point| Some(point.bytes_per_op)),
    ("true_median_ms", |point| point.true_median_ms),
    ("true_max_ms", |point| point.true_max_ms),
    ("stable_median_ms", |point| point.stable_median_ms),
    ("stable_max_ms", |point| point.stable_max_ms),
    ("stale_share", |point| point.stale_share),
    ("lacking", |point| point.lacking),
    ("catch_up_ms", |point| point.catch_up_ms),
    ("converged_ms", |point| point.converged_ms),
    ("last_message_ms", |point| point.last_message_ms),
];

/// One line for each point. A figure that does not exist is an empty cell.
#[must_use]
pub(crate) fn csv(sweep: &Sweep) -> String {
    let mut out = "strategy,fanout,interval_ms,condition,runs,valid".to_owned();
    for (name, _) in COLUMNS {
        let _ = write!(out, ",{name}_mean,{name}_min,{name}_max");
    }
    out.push_str(",front_median,front_max\n");

    for point in &sweep.points {
        let cell = &point.cell;
        let strategy = &cell.strategy;
        let condition = cell.condition.name();
        // Writing to a string cannot fail.
        let _ =
            write!(out, "{strategy},{},{},{condition},{},{}", cell.fanout, cell.interval_ms, point.runs, point.valid);
        for (_, get) in COLUMNS {
            match get(point) {
                Some(Spread { mean, min, max }) => _ = write!(out, ",{mean},{min},{max}"),
                None => out.push_str(",,,"),
            }
        }
        let _ = writeln!(out, ",{},{}", point.front_median, point.front_max);
    }
    out
}

#[derive(Serialize)]
struct Document<'a> {
    command: &'a str,
    seeds: u64,
    settings: &'a Settings,
    spots: Vec<Spot>,
    points: Vec<Measured<'a>>,
}

#[derive(Serialize)]
struct Measured<'a> {
    #[serde(flatten)]
    point: &'a Point,
    limits_kept: Vec<&'static str>,
}

/// Returns all results as one JSON document.
///
/// # Errors
/// No input causes an error, because non-finite numbers are written as `null`.
pub(crate) fn json(sweep: &Sweep) -> io::Result<String> {
    let measured = |point| Measured { point, limits_kept: limits_kept(sweep, point).collect() };
    let document = Document {
        command: &sweep.command,
        seeds: sweep.seeds,
        settings: &sweep.settings,
        spots: spots(sweep),
        points: sweep.points.iter().map(measured).collect(),
    };
    Ok(serde_json::to_string_pretty(&document)? + "\n")
}

/// Writes `sweep.csv`, `sweep.json`, the plots and `sweep.html` into an existing folder.
///
/// # Errors
/// A file cannot be written. Files already written remain.
pub(crate) fn write_folder(folder: &Path, sweep: &Sweep) -> io::Result<()> {
    std::fs::write(folder.join("sweep.csv"), csv(sweep))?;
    std::fs::write(folder.join("sweep.json"), json(sweep)?)?;
    let sheets = plots::sheets(sweep);
    for sheet in &sheets {
        std::fs::write(folder.join(format!("{}.svg", sheet.name)), sheet.standalone()?)?;
    }
    std::fs::write(folder.join("sweep.html"), page::page(sweep, &sheets)?)
}

//! Compares the runs of several programs side by side, in the terminal and as an HTML page.

use std::io;

use comfy_table::{Attribute, Cell, CellAlignment, Color, LineStyle, presets};

use super::page::{Page, table};
use super::screen::plain_table;
use super::text::{NONE, bytes, count, escape, ms, percent, plural, printable, ratio, share, wrap};
use super::{Run, Side, facts, plot};
use crate::judgement::Validity;

/// A statistic over the runs of one program.
#[derive(Clone, Copy)]
struct Spread {
    min: f64,
    median: f64,
    max: f64,
}

impl Spread {
    fn of(mut values: Vec<f64>) -> Option<Self> {
        values.sort_by(f64::total_cmp);
        let last = values.len().checked_sub(1)?;
        let median = f64::midpoint(values[last / 2], values[values.len() / 2]);
        Some(Self { min: values[0], median, max: values[last] })
    }
}

/// A row of the comparison, with one statistic per program. Lower is better.
struct Line {
    name: &'static str,
    figures: Vec<Option<Spread>>,
    text: fn(f64) -> String,
}

impl Line {
    fn medians(&self) -> Vec<Option<f64>> {
        self.figures.iter().map(|spread| spread.map(|spread| spread.median)).collect()
    }

    /// Each program's median, with the range if its runs differ.
    fn cells_with_ranges(&self) -> Vec<String> {
        let text = self.text;
        let cell = |spread: &Option<Spread>| match *spread {
            None => NONE.to_owned(),
            Some(Spread { min, median, max }) if min < max => {
                format!("{} ({} – {})", text(median), text(min), text(max))
            }
            Some(Spread { median, .. }) => text(median),
        };
        self.figures.iter().map(cell).collect()
    }
}

/// Two or more programs side by side, one column each, at most `width` characters wide. With several runs of each, the
/// figures are medians. With `colour` the best figure of each line is green.
#[must_use]
pub fn compare(sides: &[Side<'_>], width: u16, colour: bool) -> String {
    let runs: Vec<&Run<'_>> = sides.iter().filter_map(|side| side.first()).collect();
    if runs.is_empty() || runs.len() < sides.len() {
        return String::new();
    }

    let width = width.max(40);
    let mut table = plain_table(width, colour);
    table.load_style(presets::NOTHING.header_separator(LineStyle::new('─', '─', '─', '─')));
    let column_width = (usize::from(width).saturating_sub(24) / runs.len()).max(8);
    let mut header = vec![Cell::new("")];
    for run in &runs {
        header.push(
            Cell::new(two_lines(&printable(run.program), column_width - 2))
                .add_attribute(Attribute::Bold)
                .set_alignment(CellAlignment::Right),
        );
    }
    table.set_header(header);

    let SplitSettings { common, own } = split_settings(sides);
    if own.iter().any(|parts| !parts.is_empty()) {
        let cell = |parts: &Vec<String>| Cell::new(parts.join(", ")).set_alignment(CellAlignment::Right);
        table.add_row([Cell::new("settings")].into_iter().chain(own.iter().map(cell)));
    }
    table.add_row(verdict_row(sides));

    for line in lines(sides) {
        let medians = line.medians();
        let best = medians.iter().flatten().copied().reduce(f64::min);
        let do_differ = medians.iter().flatten().any(|figure| Some(*figure) != best);
        let mut row = vec![Cell::new(line.name)];
        for figure in &medians {
            let text = figure.map_or_else(|| NONE.to_owned(), line.text);
            let cell = Cell::new(text).set_alignment(CellAlignment::Right);
            let is_best = do_differ && *figure == best;
            row.push(if is_best { cell.fg(Color::Green) } else { cell });
        }
        table.add_row(row);
    }

    let mut text: String = table.lines().map(|line| line.trim_end().to_owned() + "\n").collect();
    for line in wrap(&common.join(" · "), usize::from(width)) {
        text.push_str(&line);
        text.push('\n');
    }
    text
}

/// Renders the comparison as an HTML page, with the range of each statistic, a plot, and a link to each run's report.
///
/// # Errors
/// A plot cannot be drawn.
pub fn compare_page(sides: &[Side<'_>], reports: &[Vec<String>], date: &str) -> io::Result<String> {
    let mut page = Page::new("Comparison");
    let SplitSettings { common, own } = split_settings(sides);
    let command = sides.iter().flatten().next().map_or("", |run| run.command);
    page.html(&format!(
        "<h1>Comparison</h1>\n<p>{}</p>\n<p>{}, produced by</p>\n<p><code>{}</code></p>\n",
        escape(&common.join(" · ")),
        escape(date),
        escape(command)
    ));

    let names = sides.iter().map(|side| side.first().map_or("", |run| run.program));
    let columns: Vec<String> = std::iter::once(String::new()).chain(names.map(|name| format!("#{name}"))).collect();
    let row = |name: &str, cells: Vec<String>| std::iter::once(name.to_owned()).chain(cells).collect::<Vec<_>>();
    let mut rows = vec![row("verdict", sides.iter().map(|side| verdict(side)).collect())];
    if own.iter().any(|parts| !parts.is_empty()) {
        rows.push(row("settings", own.iter().map(|parts| parts.join(", ")).collect()));
    }
    rows.extend(lines(sides).iter().map(|line| row(line.name, line.cells_with_ranges())));
    page.html(&table(&columns.iter().map(String::as_str).collect::<Vec<_>>(), &rows));
    if sides.iter().any(|side| side.len() > 1) {
        page.html("<p>Each figure is the median of the runs. Their range is in brackets.</p>\n");
    }
    page.figures(plot::comparison(sides).as_slice())?;

    page.html("<h2>Reports</h2>\n<ul>\n");
    for (run, report) in sides.iter().zip(reports).flat_map(|(side, reports)| side.iter().zip(reports)) {
        let what = format!("{}, seed {}: {}", run.program, run.settings.seed, facts::word(run.judgement.validity));
        page.html(&format!("<li><a href=\"{}\">{}</a></li>\n", escape(report), escape(&what)));
    }
    page.html("</ul>\n");
    Ok(page.end())
}

fn worst_validity(side: &[Run<'_>]) -> Validity {
    side.iter().map(|run| run.judgement.validity).max().unwrap_or(Validity::Unknown)
}

/// The worst verdict of these runs, and how many runs have it.
fn verdict(side: &[Run<'_>]) -> String {
    let worst = worst_validity(side);
    let runs = side.iter().filter(|run| run.judgement.validity == worst).count();
    let word = facts::word(worst);
    if runs == side.len() { word.to_owned() } else { format!("{word} {runs} of {}", side.len()) }
}

fn verdict_row(sides: &[Side<'_>]) -> Vec<Cell> {
    let mut row = vec![Cell::new("verdict")];
    for side in sides {
        let colour = match worst_validity(side) {
            Validity::Valid => Color::Green,
            Validity::Unknown => Color::Yellow,
            Validity::Invalid => Color::Red,
        };
        let cell = Cell::new(verdict(side)).fg(colour).add_attribute(Attribute::Bold);
        row.push(cell.set_alignment(CellAlignment::Right));
    }
    row
}

struct SplitSettings {
    /// The settings that all runs share.
    common: Vec<String>,
    /// Each program's remaining settings.
    own: Vec<Vec<String>>,
}

fn split_settings(sides: &[Side<'_>]) -> SplitSettings {
    let parts = |run: &Run<'_>| -> Vec<String> { facts::settings(run).split(" · ").map(str::to_owned).collect() };
    let mut each: Vec<Vec<String>> = sides.iter().filter_map(|side| side.first()).map(parts).collect();
    let mut common = each.first().cloned().unwrap_or_default();
    common.retain(|part| each.iter().all(|parts| parts.contains(part)));
    for parts in &mut each {
        parts.retain(|part| !common.contains(part));
    }

    let runs = sides.first().map_or(0, Vec::len);
    if runs > 1 {
        common.push(format!("median of {}, with consecutive seeds", plural(runs, "run")));
    }
    SplitSettings { common, own: each }
}

fn lines(sides: &[Side<'_>]) -> Vec<Line> {
    let line = |name, value: &dyn Fn(&Run<'_>) -> Option<f64>, text| {
        let figures = sides.iter().map(|side| Spread::of(side.iter().filter_map(value).collect()));
        Line { name, figures: figures.collect(), text }
    };
    let has_messages = |run: &Run<'_>| run.judgement.messages_per_op > 0.0;
    let stable = |run: &Run<'_>| run.judgement.set.as_ref().map(|set| set.stable_latency_ms).filter(|q| q.count > 0);
    let real = |run: &Run<'_>| run.judgement.set.as_ref().map(|set| set.true_latency_ms).filter(|q| q.count > 0);
    let stale =
        |run: &Run<'_>| (run.judgement.reads > 0).then(|| share(run.judgement.stale_reads, run.judgement.reads));
    let whole = |value: f64| count(value as usize);

    let mut lines = vec![
        line("findings", &|run| Some(run.judgement.findings.len() as f64), whole),
        line("lost values", &|run| run.judgement.set.as_ref().map(|set| set.lost.len() as f64), whole),
        line("messages/op", &|run| Some(run.judgement.messages_per_op), ratio),
        line("bytes/op", &|run| Some(run.judgement.bytes_per_op), bytes),
        line("stable, median", &|run| stable(run).map(|q| q.median), ms),
        line("stable, max", &|run| stable(run).map(|q| q.max), ms),
        line("true, median", &|run| real(run).map(|q| q.median), ms),
        line("true, max", &|run| real(run).map(|q| q.max), ms),
        line("stale reads", &stale, percent),
        line("busiest node sent", &|run| has_messages(run).then_some(run.judgement.busiest_node_share), percent),
        line("slowest catch-up", &|run| run.judgement.catch_up_ms.iter().copied().reduce(f64::max), ms),
        line("all equal after", &|run| run.judgement.converged_ms, ms),
        line("silent after", &|run| has_messages(run).then_some(run.judgement.last_message_ms.unwrap_or(0.0)), ms),
    ];
    lines.retain(|line| line.figures.iter().any(Option::is_some));
    lines
}

/// Fits a path on at most two lines: its folder and its name. Each is truncated at the front, because the end of a path
/// is more informative.
fn two_lines(path: &str, width: usize) -> String {
    if path.chars().count() <= width {
        return path.to_owned();
    }
    match path.rsplit_once('/') {
        Some((folder, name)) => format!("{}/\n{}", end(folder, width - 1), end(name, width)),
        None => end(path, width),
    }
}

/// Keeps the last `max` characters of a string.
fn end(text: &str, max: usize) -> String {
    let length = text.chars().count();
    if length <= max {
        return text.to_owned();
    }
    std::iter::once('…').chain(text.chars().skip(length + 1 - max)).collect()
}

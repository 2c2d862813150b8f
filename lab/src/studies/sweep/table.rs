//! The terminal summary of a sweep: a table for each condition, and the sweet spots.

use comfy_table::{Cell, CellAlignment, ContentArrangement, Table, presets};

use super::floors::{Floors, GLOMERS, is_standard};
use super::{Condition, Point, Spread, Sweep, spots};
use crate::report::MESSAGES_PER_OP_LIMIT;
use crate::report::text::{NONE, grouped, percent, plural, ratio, wrap};

/// Renders the terminal summary of a sweep at this width.
#[must_use]
pub(crate) fn screen(sweep: &Sweep, width: u16) -> String {
    let mut out = String::new();
    for condition in [Condition::Calm, Condition::Partition] {
        let points: Vec<&Point> = sweep.of(condition).map(|(_, point)| point).collect();
        if points.is_empty() {
            continue;
        }
        out.push_str(&format!("{}\n{}\n", title(sweep, condition), table(sweep, &points, condition, width)));
    }

    let per_cell = plural(usize::try_from(sweep.seeds).unwrap_or(usize::MAX), "run");
    let legend = format!("Each line: {per_cell}. {LEGEND}");
    out.push_str(&(wrap(&legend, usize::from(width)).join("\n") + "\n\n"));
    out.push_str(&format_sweet_spots(sweep, width));
    out.push_str(&format_invalid_runs(sweep));
    out
}

/// The heading of a condition.
pub(super) fn title(sweep: &Sweep, condition: Condition) -> String {
    let faults = &sweep.settings.faults;
    let standing: Vec<&str> = faults
        .kinds
        .iter()
        .map(|kind| crate::report::timeline::kind_name(*kind))
        .filter(|name| *name != "partition")
        .collect();
    let with = if standing.is_empty() { String::new() } else { format!(" with {}", standing.join(", ")) };
    let every = format!("partitions start and heal every {} s on average", faults.interval_us as f64 / 1e6);
    match condition {
        Condition::Calm if with.is_empty() => "CALM".to_owned(),
        Condition::Calm => format!("NO PARTITION{with}"),
        Condition::Partition => format!("PARTITION{with}: {every}"),
    }
}

/// A column's name, and the function that formats its cells.
type Column = (&'static str, fn(&Point) -> String);

pub(super) fn columns(sweep: &Sweep, condition: Condition) -> Vec<Column> {
    let has_several_strategies = sweep.points.iter().any(|point| point.cell.strategy != sweep.points[0].cell.strategy);
    let has_sets = sweep.points.iter().any(|point| point.stable_max_ms.is_some());

    let mut columns: Vec<Column> = Vec::new();
    if has_several_strategies {
        columns.push(("strategy", |point| point.cell.strategy.clone()));
    }
    columns.push(("fan-\nout", |point| point.cell.fanout.to_string()));
    columns.push(("every\nms", |point| grouped(f64::from(point.cell.interval_ms))));
    columns.push(("msgs\n/op", |point| ratio(point.messages_per_op.mean)));

    if has_sets {
        columns.push(("true ms\nmedian", |point| mean(point.true_median_ms)));
        columns.push(("\nmax", |point| worst(point.true_max_ms)));
    }
    match condition {
        Condition::Calm if has_sets => {
            columns.push(("stable ms\nmedian", |point| mean(point.stable_median_ms)));
            columns.push(("\nmax", |point| worst(point.stable_max_ms)));
        }
        Condition::Partition if has_sets => columns.push(("caught\nup ms", |point| worst(point.catch_up_ms))),
        Condition::Calm | Condition::Partition => columns.push(("all equal\nms", |point| worst(point.converged_ms))),
    }

    columns.push(("stale\nreads", |point| {
        point.stale_share.map_or_else(|| NONE.to_owned(), |spread| percent(spread.mean))
    }));
    if has_sets {
        columns.push(("lack", |point| point.lacking.map_or_else(|| NONE.to_owned(), |spread| ratio(spread.mean))));
    }
    columns.push(("silent\ns", |point| {
        point.last_message_ms.map_or_else(|| "0".to_owned(), |spread| format!("{:.1}", spread.max / 1e3))
    }));
    columns
}

/// What the columns mean.
pub(super) const LEGEND: &str = "Messages and medians are means of the runs, other times the worst of all runs. true: from the acknowledgement \
     until the last node has a value; stable: as Maelstrom computes it; caught up: until all values from before a \
     heal have reached every node. stale reads: fraction of reads that miss a previously acknowledged change; lack: \
     mean number of values missed. silent: after the load and all faults. \u{25cf} no other setting has fewer \
     messages and a smaller maximum (under partition: catch-up), \u{25cb} the same for the median; 3d, 3e: meets \
     the Gossip Glomers' limits in every run; \u{2265}30: some run sent that many messages per operation, so the \
     setting is not a sweet spot.";

fn mean(spread: Option<Spread>) -> String {
    spread.map_or_else(|| NONE.to_owned(), |spread| grouped(spread.mean))
}

fn worst(spread: Option<Spread>) -> String {
    spread.map_or_else(|| NONE.to_owned(), |spread| grouped(spread.max))
}

/// The Gossip Glomers limits that every run of a point meets, if they apply to its settings.
pub(super) fn limits_kept<'p>(sweep: &Sweep, point: &'p Point) -> impl Iterator<Item = &'static str> + use<'p> {
    let applies = is_standard(&sweep.settings) && point.cell.condition == Condition::Calm;
    GLOMERS.iter().filter(move |limits| applies && spots::meets(point, limits)).map(|limits| limits.name)
}

/// A point's marks: on the front, limits met, and runs that are not valid.
pub(super) fn marks(sweep: &Sweep, point: &Point) -> String {
    let mut marks = Vec::new();
    let dots = [(point.front_max, "●"), (point.front_median, "○")];
    let dots: String = dots.iter().filter(|(on, _)| *on).map(|(_, dot)| *dot).collect();
    if !dots.is_empty() {
        marks.push(dots);
    }
    marks.extend(limits_kept(sweep, point).map(str::to_owned));
    if point.exceeds_limit() {
        marks.push(format!("≥{MESSAGES_PER_OP_LIMIT}"));
    }
    if point.valid < point.runs {
        marks.push(format!("{} of {} not valid", point.runs - point.valid, point.runs));
    }
    marks.join(" ")
}

fn table(sweep: &Sweep, points: &[&Point], condition: Condition, width: u16) -> Table {
    let mut table = Table::new();
    table.load_style(presets::UTF8_BORDERS_ONLY).set_content_arrangement(ContentArrangement::Dynamic).set_width(width);
    let columns = columns(sweep, condition);
    table.set_header(columns.iter().map(|(name, _)| *name).chain(["best"]));
    for point in points {
        let number = |(_, show): &Column| Cell::new(show(point)).set_alignment(CellAlignment::Right);
        table.add_row(columns.iter().map(number).chain([Cell::new(marks(sweep, point))]));
    }
    table
}

fn format_sweet_spots(sweep: &Sweep, width: u16) -> String {
    let mut out = "SWEET SPOTS (fanout/interval in ms)\n".to_owned();
    for spot in spots(sweep) {
        let name = spot.point.map(|at| name(sweep, &sweep.points[at]));
        let text = match name {
            Some(name) => format!("{}: {name}, {}", spot.question, spot.answer),
            None => format!("{}: {}", spot.question, spot.answer),
        };
        let mut lines = wrap(&text, usize::from(width).saturating_sub(4)).into_iter();
        out.push_str(&format!("  {}\n", lines.next().unwrap_or_default()));
        for line in lines {
            out.push_str(&format!("    {line}\n"));
        }
    }

    if let Some(floors) = Floors::new(&sweep.settings) {
        for (share, what, get) in
            [(1.0, "maximum", Point::max_ms as fn(&Point) -> Option<f64>), (0.5, "median", Point::median_ms)]
        {
            let ratio_to_floor = |point: &Point| {
                let floor = floors.any_design(get(point)? / 1e3, share)?;
                Some(point.messages_per_op.mean / floor)
            };
            let kept = sweep.of(Condition::Calm).filter(|(_, point)| sweep.keeps_limit(point));
            let of_front = kept.filter_map(|(_, point)| Some((point, ratio_to_floor(point)?)));
            if let Some((point, times)) = of_front.min_by(|(_, a), (_, b)| a.total_cmp(b)) {
                let name = name(sweep, point);
                out.push_str(&format!(
                    "  nearest to the floor of any design for its {what}: {name}, {times:.1} times the floor\n"
                ));
            }
        }
    }
    out.push('\n');
    out
}

/// A point's name in sentences.
pub(super) fn name(sweep: &Sweep, point: &Point) -> String {
    let several = sweep.points.iter().any(|other| other.cell.strategy != point.cell.strategy);
    if several { format!("{} {}", point.cell.strategy, point.cell.label()) } else { point.cell.label() }
}

/// Lists the first invalid run of each point that has one, with the options that reproduce it.
fn format_invalid_runs(sweep: &Sweep) -> String {
    let mut out = String::new();
    for point in &sweep.points {
        let Some((seed, why)) = &point.first_invalid else { continue };
        let cell = &point.cell;
        let strategy = &cell.strategy;
        let condition = cell.condition.name();
        out.push_str(&format!("NOT VALID: {strategy} {}, {condition}, seed {seed}: {why}\n", cell.label()));
    }
    out
}

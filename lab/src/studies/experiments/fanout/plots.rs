//! The plots of the experiment `fanout`.

use super::measured::{Measured, Quality, Setting};
use crate::report::MESSAGES_PER_OP_LIMIT;
use crate::report::plot::{Axis, Colour, Layer, Panel, Sheet};
use crate::studies::sweep::Condition;

/// All plots that have something to show.
pub(super) fn sheets(settings: &[Setting]) -> Vec<Sheet> {
    let latencies = [Condition::Calm, Condition::Partition].map(|condition| latency_sheet(settings, condition));
    delivery_sheet(settings).into_iter().chain(latencies.into_iter().flatten()).collect()
}

/// The settings differ by factors, so linear axes would crowd most of them into one corner.
fn logarithmic(label: &str, values: &[f64]) -> Axis {
    let bound = |pick: fn(f64, f64) -> f64| values.iter().copied().reduce(pick).unwrap_or(1.0).max(0.1);
    Axis::log(label, bound(f64::min) / 1.4, bound(f64::max) * 1.4)
}

/// Adds a labelled mark for each setting that has a position, in one colour for each fanout.
fn with_marks(mut panel: Panel, settings: &[Setting], position: impl Fn(&Setting) -> Option<(f64, f64)>) -> Panel {
    for (series, colour) in settings.chunk_by(|a, b| a.choice.fanout() == b.choice.fanout()).zip(Colour::SERIES) {
        let mut marks = Vec::new();
        for (setting, (x, y)) in series.iter().filter_map(|setting| Some((setting, position(setting)?))) {
            marks.push((x, y));
            panel = panel.note(x, y, &setting.choice.label());
        }

        let choice = series[0].choice;
        let name = choice.fanout().map_or_else(|| choice.label(), |fanout| format!("fanout {fanout}"));
        panel = panel.layer(Layer::marks(marks, colour).large().named(&name));
    }
    panel
}

fn latency_sheet(settings: &[Setting], condition: Condition) -> Option<Sheet> {
    let (name, title, label) = match condition {
        Condition::Calm => ("fanout", "Messages against latency", "median latency, ms"),
        Condition::Partition => ("fanout-partitioned", "Messages against catch-up", "catch-up after a heal, ms"),
    };
    // A run that loses values would look fast and cheap.
    let position = |setting: &Setting| {
        let Measured { latency_ms, per_op, quality, .. } = *setting.under(condition);
        Some((latency_ms.filter(|ms| ms.is_finite() && quality != Quality::Lossy)?, per_op))
    };
    let (latencies, mut costs): (Vec<f64>, Vec<f64>) = settings.iter().filter_map(position).unzip();
    if latencies.is_empty() {
        return None;
    }

    costs.push(MESSAGES_PER_OP_LIMIT);
    let panel =
        Panel::new(logarithmic("messages per operation", &costs)).height(340).threshold(MESSAGES_PER_OP_LIMIT, "limit");
    let sheet = Sheet::new(name, title, logarithmic(label, &latencies))
        .caption("One mark per setting, labelled fanout/interval in ms. Lower and further left is better.");
    Some(sheet.panel(with_marks(panel, settings, position)))
}

/// `None` if no setting loses values.
fn delivery_sheet(settings: &[Setting]) -> Option<Sheet> {
    if settings.iter().all(|setting| setting.calm.quality != Quality::Lossy) {
        return None;
    }

    let highest_cost = settings.iter().map(|setting| setting.calm.per_op).fold(1.0, f64::max);
    let panel = Panel::new(Axis::linear("nodes that a value reached, %", 0.0, 105.0)).height(340);
    let position = |setting: &Setting| Some((setting.calm.per_op, 100.0 * setting.calm.delivered));
    let sheet = Sheet::new(
        "fanout-delivered",
        "Delivery against messages",
        Axis::up_to("messages per operation", highest_cost),
    )
    .caption(
        "One mark per setting without a partition, labelled fanout/interval in ms. Higher and further left is better.",
    );
    Some(sheet.panel(with_marks(panel, settings, position)))
}

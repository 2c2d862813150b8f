//! Coverage over rounds, and over time.

use super::{Group, theory};
use crate::report::plot::{Axis, Colour, Layer, Panel, Sheet};
use crate::report::text::count;

/// The number of points in a line.
const LINE_POINTS: usize = 300;

/// All plots that have something to show.
#[must_use]
pub(crate) fn sheets(groups: &[Group]) -> Vec<Sheet> {
    [rounds_sheet(groups), time_sheet(groups)].into_iter().flatten().collect()
}

fn sizes(groups: &[Group], is_shown: impl Fn(&Group) -> bool) -> Vec<usize> {
    let mut sizes: Vec<usize> = groups.iter().filter(|group| is_shown(group)).map(|group| group.nodes).collect();
    sizes.dedup();
    sizes
}

/// A fanout's colour, which is the same in all panels.
fn colour(groups: &[Group], fanout: u8) -> Colour {
    let mut fanouts: Vec<u8> = groups.iter().map(|group| group.fanout).collect();
    fanouts.sort_unstable();
    fanouts.dedup();
    let at = fanouts.iter().position(|other| *other == fanout).unwrap_or(0);
    Colour::SERIES[at % Colour::SERIES.len()]
}

/// Plots the coverage by pushes alone after each round, with the theoretical limit as a dashed line.
fn rounds_sheet(groups: &[Group]) -> Option<Sheet> {
    let longest = |least: u8| {
        let all = groups.iter().filter(move |group| group.fanout >= least).flat_map(|group| &group.runs);
        all.filter_map(|run| run.push.as_ref()).map(|push| push.reached.len()).max()
    };
    // A chain of single pushes is long and reaches few nodes, so the other fanouts determine the range.
    let last = longest(2).or_else(|| longest(1))?;
    let x = Axis::linear("rounds of one delay since the broadcast", 0.0, last as f64);
    let mut sheet = Sheet::new("coverage-rounds", "Push alone: nodes reached, round by round", x).caption(
        "Every node that receives the value pushes it once to K random peers. Lines: mean of all runs; bands: range \
         of the runs. Dashed: the theoretical limit of pushes, p = 1 − e^(−Kp). Anti-entropy reaches the remaining \
         nodes.",
    );

    for nodes in sizes(groups, Group::pushes) {
        let y = Axis::linear(&format!("{} nodes: fraction that stores the value, %", count(nodes)), 0.0, 102.0);
        let mut panel = Panel::new(y).height(260);
        for group in groups.iter().filter(|group| group.nodes == nodes && group.pushes()) {
            let colour = colour(groups, group.fanout);
            let mut line = Vec::new();
            let mut band = Vec::new();
            for round in 0..=last {
                let at = |reached: &[usize]| reached.get(round).or(reached.last()).copied().unwrap_or(0);
                let share = group.of_push(|push| 100.0 * at(&push.reached) as f64 / nodes as f64)?;
                line.push((round as f64, share.mean));
                band.push((round as f64, share.min, share.max));
            }

            let share = 100.0 * theory::final_share(f64::from(group.fanout));
            let name = match group.fanout {
                1 => "K = 1".to_owned(),
                fanout => format!("K = {fanout}, theory {share:.1} %"),
            };
            panel = panel.layer(Layer::band(&band, colour)).layer(Layer::line(line, colour).named(&name));
            if group.fanout > 1 {
                let theory = vec![(0.0, share), (last as f64, share)];
                panel = panel.layer(Layer::line(theory, colour).small().dashed());
            }
        }
        sheet = sheet.panel(panel);
    }
    Some(sheet)
}

/// Plots the coverage over time with anti-entropy.
fn time_sheet(groups: &[Group]) -> Option<Sheet> {
    let wholes = groups.iter().flat_map(|group| &group.runs).filter_map(|run| run.whole.as_ref());
    let last_us = wholes.filter_map(|whole| whole.arrivals_us.last()).max()?;
    let last_s = *last_us as f64 / 1e6;
    let x = Axis::up_to("seconds since the broadcast", last_s);
    let mut sheet = Sheet::new("coverage-time", "Push and anti-entropy together, over time", x).caption(
        "The same values with anti-entropy: the mean of all runs. The mark is where the last node of the slowest run has \
         the value.",
    );

    let is_shown = |group: &Group| group.runs.iter().any(|run| run.whole.is_some());
    for nodes in sizes(groups, is_shown) {
        let y = Axis::linear(&format!("{} nodes: fraction that stores the value, %", count(nodes)), 0.0, 102.0);
        let mut panel = Panel::new(y).height(260);
        for group in groups.iter().filter(|group| group.nodes == nodes && is_shown(group)) {
            let colour = colour(groups, group.fanout);
            let name = if group.pushes() { format!("K = {}", group.fanout) } else { "relay".to_owned() };
            let line = (0..=LINE_POINTS).filter_map(|step| {
                let at_s = last_s * 1.06 * step as f64 / LINE_POINTS as f64;
                let held = |arrivals: &[u64]| arrivals.partition_point(|at| *at as f64 <= at_s * 1e6);
                let share = group.of_whole(|whole| Some(100.0 * held(&whole.arrivals_us) as f64 / nodes as f64));
                Some((at_s, share?.mean))
            });

            let slowest = group.spread(|run| run.all_us().map(|us| us as f64 / 1e6));
            let end = slowest.map(|slowest| (slowest.max, 100.0)).into_iter().collect();
            panel =
                panel.layer(Layer::line(line.collect(), colour).named(&name)).layer(Layer::marks(end, colour).large());
        }
        sheet = sheet.panel(panel);
    }
    Some(sheet)
}

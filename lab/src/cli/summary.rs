//! Summarizes the runs of `rumormill-lab sim --seeds`.

mod limits;

use std::fmt::Write as _;
use std::path::Path;

use rumormill_core::rare::Rare;

use super::this_command;
use crate::judgement::{Judgement, Validity};
use crate::settings::Settings;
use crate::sim::Simulated;
use crate::trace::FaultChange;

/// The summary of one of many runs.
pub(super) struct RunSummary {
    pub(super) seed: u64,
    pub(super) validity: Validity,
    /// The checker and the message of the worst finding.
    reason: Option<(String, String)>,
    /// The checkers that found a violation.
    wrong: Vec<&'static str>,
    /// The value of each of [`FIGURES`]; NaN if the run has none.
    figures: [f64; FIGURES.len()],
    ops: usize,
    /// The number of processes that were killed or exited after a disk failure.
    kills: usize,
    steps: u64,
    /// Whether all violations are documented limits.
    is_limit: bool,
    /// Whether nodes missed the estimated deadline for silence, so that the run was repeated with a longer recovery.
    is_extended: bool,
}

/// A row of the table.
struct Figure {
    name: &'static str,
    decimals: usize,
    of: fn(&Judgement) -> Option<f64>,
}

impl Figure {
    const fn whole(name: &'static str, of: fn(&Judgement) -> Option<f64>) -> Self {
        Self { name, decimals: 0, of }
    }

    const fn ratio(name: &'static str, of: fn(&Judgement) -> Option<f64>) -> Self {
        Self { name, decimals: 3, of }
    }
}

const FIGURES: [Figure; 13] = [
    Figure::ratio("messages per operation", |run| Some(run.messages_per_op)),
    Figure::whole("stable latency, median, ms", |run| Some(run.set.as_ref()?.stable_latency_ms.median)),
    Figure::whole("stable latency, max, ms", |run| Some(run.set.as_ref()?.stable_latency_ms.max)),
    Figure::whole("true latency, median, ms", |run| Some(run.set.as_ref()?.true_latency_ms.median)),
    Figure::whole("true latency, max, ms", |run| Some(run.set.as_ref()?.true_latency_ms.max)),
    Figure::whole("converged after load and faults, ms", |run| run.converged_ms),
    Figure::whole("last message after load and faults, ms", |run| run.last_message_ms),
    Figure::whole("slowest catch-up after a heal, ms", |run| run.catch_up_ms.iter().copied().reduce(f64::max)),
    Figure::whole("peak messages per second of a node", |run| Some(run.worst_second as f64)),
    Figure::whole("peak messages per second to one peer", |run| Some(run.worst_link_second as f64)),
    Figure::whole("most kB delivered to one node", |run| Some(run.delivered_bytes_max as f64 / 1e3)),
    Figure::ratio("the same, per byte of state", |run| {
        (run.state_bytes > 0).then(|| run.delivered_bytes_max as f64 / run.state_bytes as f64)
    }),
    Figure::ratio("share of the busiest node", |run| Some(run.busiest_node_share)),
];

impl RunSummary {
    /// Whether the final states differed.
    fn differs(&self) -> bool {
        self.wrong.iter().any(|name| ["final-state", "convergence"].contains(name))
    }

    /// Whether nodes kept sending for too long.
    fn kept_sending(&self) -> bool {
        self.wrong.contains(&"silence")
    }

    /// Whether a node flooded another.
    fn storms(&self) -> bool {
        self.wrong.contains(&"storm")
    }

    /// `requested` are the settings before any extension of the recovery time.
    pub(super) fn of(requested: &Settings, done: &Simulated, judgement: &Judgement) -> Self {
        let worst = judgement.findings.iter().find(|finding| finding.validity == judgement.validity);

        Self {
            seed: done.settings.seed,
            validity: judgement.validity,
            is_limit: limits::explain_all(done, &judgement.findings),
            is_extended: done.settings.recovery_us > requested.recovery_us,
            reason: worst.map(|finding| (finding.checker.to_owned(), finding.message())),
            wrong: judgement
                .findings
                .iter()
                .filter(|finding| {
                    finding.validity == Validity::Invalid
                        && !done.settings.ignore.iter().any(|name| name == finding.checker)
                })
                .map(|finding| finding.checker)
                .collect(),
            figures: FIGURES.map(|figure| (figure.of)(judgement).unwrap_or(f64::NAN)),
            ops: judgement.invocations,
            kills: done.trace.faults.iter().filter(|event| matches!(event.what, FaultChange::Kill { .. })).count(),
            steps: done.steps,
        }
    }
}

/// Whether a run is counted.
type Counted = fn(&RunSummary) -> bool;

/// Writes the counts for campaigns: each kind of failure, and the extended runs, with the first seed of each.
pub(super) fn write_counts(path: &Path, summaries: &[RunSummary], took: f64) -> Result<(), String> {
    let rows: [(&str, Counted); 8] = [
        ("invalid", |run| run.validity == Validity::Invalid),
        ("unknown", |run| run.validity == Validity::Unknown),
        ("apart", |run| run.validity == Validity::Invalid && run.is_limit),
        ("differ", RunSummary::differs),
        ("talk", RunSummary::kept_sending),
        ("storm", RunSummary::storms),
        ("other", |run| !run.wrong.is_empty() && !run.differs() && !run.kept_sending() && !run.storms()),
        ("extended", |run| run.is_extended),
    ];

    let kills: usize = summaries.iter().map(|run| run.kills).sum();
    let mut text = format!("runs {}\nkills {kills}\nseconds {took:.2}\n", summaries.len());
    for (name, predicate) in rows {
        // Writing to a string cannot fail.
        let _ = writeln!(text, "{name} {}", summaries.iter().filter(|run| predicate(run)).count());
        if let Some(first) = summaries.iter().find(|run| predicate(run)) {
            let _ = writeln!(text, "seed-{name} {}", first.seed);
        }
    }
    for place in Rare::ALL {
        let _ = writeln!(text, "rare-{} {}", name_of(place), place.count());
    }
    std::fs::write(path, text).map_err(|error| format!("--summary {}: {error}", path.display()))
}

/// The maximum number of failing seeds listed.
const MAX_SEEDS_LISTED: usize = 10;

/// A campaign of at least this many runs should reach every rare code path of the node.
const MIN_RUNS_FOR_COVERAGE: usize = 100;

/// Lists the rare code paths that no run reached. Empty if there were few runs.
fn never_reached(runs: usize) -> String {
    let never: Vec<String> = Rare::ALL.iter().filter(|place| place.count() == 0).map(|place| name_of(*place)).collect();
    if runs < MIN_RUNS_FOR_COVERAGE || never.is_empty() {
        return String::new();
    }
    format!("Not covered, because no node reached these code paths: {}\n", never.join(", "))
}

/// `WindowFull` as `window-full`.
fn name_of(place: Rare) -> String {
    let mut name = String::new();
    for letter in format!("{place:?}").chars() {
        if letter.is_uppercase() && !name.is_empty() {
            name.push('-');
        }
        name.extend(letter.to_lowercase());
    }
    name
}

pub(super) fn summary(summaries: &[RunSummary], took: f64) -> String {
    let invalid: Vec<&RunSummary> = summaries.iter().filter(|run| run.validity == Validity::Invalid).collect();
    let unknown: Vec<&RunSummary> = summaries.iter().filter(|run| run.validity == Validity::Unknown).collect();
    let ops: usize = summaries.iter().map(|run| run.ops).sum();
    let kills: usize = summaries.iter().map(|run| run.kills).sum();
    let steps: u64 = summaries.iter().map(|run| run.steps).sum();

    let mut text = format!(
        "{} runs: {} valid, {} invalid, {} could not be judged\n{ops} operations, {kills} kills, {steps} steps in {took:.1} s: {:.0} runs/s, {:.0} steps/s\n",
        summaries.len(),
        summaries.len() - invalid.len() - unknown.len(),
        invalid.len(),
        unknown.len(),
        summaries.len() as f64 / took,
        steps as f64 / took,
    );
    let limits = invalid.iter().filter(|run| run.is_limit).count();
    if limits > 0 {
        // Writing to a string cannot fail.
        let _ = writeln!(
            text,
            "{limits} of the invalid runs met a documented limit of membership changes, wrong clocks or full stores"
        );
    }

    let mut extended = summaries.iter().filter(|run| run.is_extended).peekable();
    if let Some(seed) = extended.peek().map(|first| first.seed) {
        let _ = writeln!(
            text,
            "In {} of the runs, nodes sent for longer than estimated, so the recovery time was extended; first with seed {seed}",
            extended.count()
        );
    }

    let _ = writeln!(text, "{}", figures_table(summaries));
    text.push_str(&never_reached(summaries.len()));

    for failing in invalid.iter().chain(&unknown).take(MAX_SEEDS_LISTED) {
        let (checker, message) = failing.reason.clone().unwrap_or_default();
        let _ = writeln!(text, "seed {}: {checker}: {message}\n  {}", failing.seed, command_of(failing.seed));
    }
    let more = (invalid.len() + unknown.len()).saturating_sub(MAX_SEEDS_LISTED);
    if more > 0 {
        let _ = writeln!(text, "… and {more} more");
    }
    text
}

/// The distribution of each figure over the runs that have it.
fn figures_table(summaries: &[RunSummary]) -> comfy_table::Table {
    let mut table = comfy_table::Table::new();
    table.load_style(comfy_table::presets::UTF8_HORIZONTAL_ONLY);
    table.set_header(["", "median", "mean", "95 %", "worst", "seed of the worst"]);

    for (at, Figure { name, decimals, .. }) in FIGURES.into_iter().enumerate() {
        let mut runs: Vec<&RunSummary> = summaries.iter().filter(|run| !run.figures[at].is_nan()).collect();
        runs.sort_by(|a, b| a.figures[at].total_cmp(&b.figures[at]));
        let Some(worst) = runs.last() else { continue };

        let show = |value: f64| format!("{value:.decimals$}");
        let quantile = |share: f64| runs[((runs.len() as f64 * share) as usize).min(runs.len() - 1)].figures[at];
        let mean = runs.iter().map(|run| run.figures[at]).sum::<f64>() / runs.len() as f64;
        table.add_row([
            name.to_owned(),
            show(quantile(0.5)),
            show(mean),
            show(quantile(0.95)),
            show(worst.figures[at]),
            worst.seed.to_string(),
        ]);
    }
    table
}

/// The command that repeats this one for a single seed.
fn command_of(seed: u64) -> String {
    let mut words: Vec<String> = Vec::new();
    let command = this_command();
    let mut given = command.split(' ');
    while let Some(word) = given.next() {
        match word {
            "--seeds" | "--seed" | "--jobs" | "--summary" => drop(given.next()),
            "--shrink" => {}
            _ if ["--seeds=", "--seed=", "--jobs=", "--summary=", "--shrink="]
                .iter()
                .any(|prefix| word.starts_with(prefix)) => {}
            "--" => {
                words.extend([format!("--seed {seed}"), word.to_owned()]);
                words.extend(given.map(str::to_owned));
                return words.join(" ");
            }
            _ => words.push(word.to_owned()),
        }
    }
    words.push(format!("--seed {seed}"));
    words.join(" ")
}

//! Runs the settings of the experiment `fanout` on real processes.
//!
//! A run that is missing values waits for the whole recovery time, because a silent node may still gossip later. The
//! runs therefore overlap, and those that the overlap may have disturbed are repeated alone.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};

use super::super::kv::partitioned;
use super::super::observation::{Driver, Observation};
use super::measured::{Choice, Measured, Quality, Setting};
use crate::bench::Bench;
use crate::diagnostic::{Diagnostic, Maelstrom};
use crate::settings::{Planned, Scheduled, Settings, Tuning};
use crate::studies::sweep::Condition;
use crate::trace::log::MAX_LOGGED_BYTES;

/// Makes the run with this index on the driver.
pub(crate) type Job<'a> = &'a (dyn Fn(usize, Driver<'_>) -> Result<(), String> + Sync);

/// Calls a job once for each name, in parallel if it can. A name suits a folder, and replaces an earlier run of that
/// name.
pub(crate) type Pool<'a> = &'a dyn Fn(&[String], Job<'_>) -> Result<Order, String>;

/// How a pool has made its runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Order {
    Overlapping,
    InTurns,
}

/// What the runs leave for the report.
#[derive(Default)]
pub(super) struct Runs {
    pub settings: Vec<Setting>,
    pub kept: Vec<(String, Observation)>,
    pub warnings: Vec<String>,
}

/// One run to make.
#[derive(Clone, Copy)]
struct Plan {
    choice: Choice,
    condition: Condition,
}

struct Outcome {
    measured: Measured,
    warnings: Vec<String>,
    mistake: Option<String>,
    /// Whether the lab ran so late that it may have distorted the figures.
    was_late: bool,
    /// Whether any warning blames the machine.
    was_busy: bool,
    /// `None` if the report is full.
    run: Option<Observation>,
}

impl Outcome {
    fn is_invalid(&self) -> bool {
        self.measured.quality == Quality::Invalid
    }
}

/// Measures each choice once calm and once with a partition.
pub(super) fn measure(calm: &Settings, choices: &[Choice], pool: Pool<'_>) -> Result<Runs, String> {
    let both = |&choice| [Condition::Calm, Condition::Partition].map(|condition| Plan { choice, condition });
    let plans: Vec<Plan> = choices.iter().flat_map(both).collect();
    let logged_bytes = AtomicUsize::new(0);
    let run_together = |order: &[usize]| {
        let names: Vec<String> = order.iter().map(|at| plans[*at].folder()).collect();
        let outcomes = Mutex::new(BTreeMap::new());
        let made = pool(&names, &|index, driver| {
            let outcome = plans[order[index]].run(calm, driver, &logged_bytes)?;
            outcomes.lock().unwrap_or_else(PoisonError::into_inner).insert(order[index], outcome);
            Ok(())
        })?;
        let outcomes = outcomes.into_inner().unwrap_or_else(PoisonError::into_inner);
        Ok::<(Vec<Outcome>, Order), String>((outcomes.into_values().collect(), made))
    };
    let run_alone = |at| Ok(run_together(&[at])?.0.pop().expect("a pool calls the job for each name"));

    // Two runs gain little from an overlap, and cannot show whether it has caused a failure.
    if choices.len() == 1 {
        let outcomes = (0..plans.len()).map(run_alone).collect::<Result<_, String>>()?;
        return Ok(collect(&plans, outcomes));
    }

    // The fanouts alternate, so that the runs with the most messages do not overlap each other.
    let mut order: Vec<usize> = (0..plans.len()).collect();
    order.sort_by_key(|at| {
        plans[..*at].iter().filter(|plan| plan.choice.fanout() == plans[*at].choice.fanout()).count()
    });
    let (mut outcomes, made) = run_together(&order)?;

    if made == Order::Overlapping {
        repeat_disturbed_runs(&mut outcomes, run_alone)?;
    }
    Ok(collect(&plans, outcomes))
}

/// Replaces the outcomes that the overlap may have spoiled by those of runs that have the machine to themselves.
///
/// A single invalid run stands, because repeating it until it passes would hide a rare bug of the node.
fn repeat_disturbed_runs(
    outcomes: &mut [Outcome],
    run_alone: impl Fn(usize) -> Result<Outcome, String>,
) -> Result<(), String> {
    let invalid: Vec<usize> = (0..outcomes.len()).filter(|at| outcomes[*at].is_invalid()).collect();
    if let [first, _, ..] = invalid[..] {
        let mistake = outcomes[first].mistake.take().unwrap_or_default();
        outcomes[first] = run_alone(first)?;

        // Whatever the nodes share can also have distorted the valid runs.
        if !outcomes[first].is_invalid() {
            for at in (0..outcomes.len()).filter(|at| *at != first) {
                outcomes[at] = run_alone(at)?;
            }
            outcomes[first].warnings.push(format!(
                "All runs were repeated in turns, because {} failed while they overlapped, and this one then passed \
                 alone. The nodes of different runs may share a file. {mistake}",
                invalid.len()
            ));
            return Ok(());
        }
    }

    for (at, outcome) in outcomes.iter_mut().enumerate().filter(|(_, run)| run.was_late && !run.is_invalid()) {
        *outcome = run_alone(at)?;
        // The overlap is not the cause.
        if outcome.was_busy {
            break;
        }
    }
    Ok(())
}

fn collect(plans: &[Plan], outcomes: Vec<Outcome>) -> Runs {
    let mut runs = Runs::default();
    // The mistake of the first lossy run, and that of the first invalid one.
    let mut failures = BTreeMap::new();
    let mut pending_calm = None;
    for (plan, Outcome { measured, warnings, mistake, run, .. }) in plans.iter().zip(outcomes) {
        let name = format!("{}, {}", plan.choice.label(), plan.condition.name());
        runs.warnings.extend(warnings.into_iter().map(|warning| format!("{name}: {warning}")));
        if let Some(mistake) = mistake {
            failures.entry(measured.quality).or_insert_with(|| format!("{name}: {mistake}"));
        }

        match run {
            Some(run) => runs.kept.push((name, run)),
            None => runs.warnings.push(format!(
                "The messages of {name} are only in {}/messages.tsv, because the report is full.",
                plan.folder()
            )),
        }
        match pending_calm.take() {
            Some(calm) => runs.settings.push(Setting { choice: plan.choice, calm, split: measured }),
            None => pending_calm = Some(measured),
        }
    }

    runs.warnings.extend(failures.into_values());
    runs
}

impl Plan {
    fn folder(&self) -> String {
        format!("{}-{}", self.choice.label().replace(['/', ' '], "-"), self.condition.name())
    }

    /// `logged_bytes` counts the messages of all runs.
    fn run(&self, calm: &Settings, driver: Driver<'_>, logged_bytes: &AtomicUsize) -> Result<Outcome, String> {
        let mut settings = if self.condition == Condition::Calm { calm.clone() } else { partitioned(calm) };
        if let Choice::Random { fanout, interval_ms } = self.choice {
            let tuning = Tuning { fanout: Some(fanout.into()), interval_ms: Some(interval_ms), strategy: None };
            settings.faults.schedule.insert(0, Scheduled { at_us: 0, what: Planned::Configure(None, tuning) });
        }
        let mut bench = Bench::new(settings);
        bench.end_when_converged();
        let run = Observation::new(bench, std::iter::empty(), driver)?;

        let measured = Measured::of_run(&run, self.condition);
        let was_late = run.judgement.findings.iter().any(|finding| finding.checker == Diagnostic::MACHINE);
        let was_busy = run.judgement.findings.iter().any(|finding| finding.maelstrom == Maelstrom::Unrelated);

        let bytes = run.trace.net.peer_bytes as usize;
        let earlier_bytes = logged_bytes.fetch_add(bytes, Ordering::Relaxed);
        let fits = earlier_bytes.saturating_add(bytes) <= MAX_LOGGED_BYTES;
        Ok(Outcome {
            measured,
            warnings: run.warnings(),
            mistake: run.mistake(),
            was_late,
            was_busy,
            run: fits.then_some(run),
        })
    }
}

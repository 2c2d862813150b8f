//! Which fanout and interval are best?

mod measured;
mod plots;
mod runs;

use serde_json::json;

use super::answer::{Answer, row};
use super::observation::{Driver, supports};
use crate::report::MESSAGES_PER_OP_LIMIT;
use crate::report::text::{bytes, ms, percent, ratio};
use crate::settings::Settings;
use crate::studies::sweep::{Condition, Details, Sweep, has_fanout};
use measured::{Choice, Measured, Quality, Setting};
use runs::Runs;

pub(crate) use measured::PROFILE;
pub(crate) use runs::{Job, Order, Pool};

pub(crate) const FANOUTS: [u8; 4] = [1, 2, 3, 6];
pub(crate) const INTERVALS_MS: [u32; 3] = [50, 100, 200];
/// The fanout of the exercise, with the default interval.
const EXERCISE: Choice = Choice::Random { fanout: 2, interval_ms: 200 };
/// Chance explains this difference between the messages of two runs, as a share of the larger count.
const COST_NOISE: f64 = 0.25;

/// Measures each setting with and without a partition, on nodes that receive it through `configure`. Nodes without
/// that request are measured as they are.
pub(crate) fn run(settings: &Settings, driver: Driver<'_>, pool: Pool<'_>) -> Result<Answer, String> {
    let choices: Vec<Choice> =
        if supports(settings, driver, "configure", json!({"fanout": 1, "gossip_interval_ms": 200}))? {
            let with_each_interval = |fanout| INTERVALS_MS.map(|interval_ms| Choice::Random { fanout, interval_ms });
            FANOUTS.into_iter().flat_map(with_each_interval).collect()
        } else {
            vec![Choice::Fixed]
        };

    let Runs { settings: measured, kept, warnings } = runs::measure(settings, &choices, pool)?;
    let mut audits = Vec::new();
    if ignores_interval(&measured) {
        audits.push(
            "The interval had no effect on messages or latency, so the rows of each fanout repeat one result. The node \
             ignores `gossip_interval_ms`, or has nothing to batch at this rate."
                .to_owned(),
        );
    }
    if measured.iter().any(|setting| setting.calm.is_latency_from_reads || setting.split.is_latency_from_reads) {
        audits.push(
            "A time with ≤ is an upper bound: the lab did not find every value in the nodes' messages, so it includes \
             the wait for a client's read."
                .to_owned(),
        );
    }
    Ok(Answer { runs: kept, audits, ..summarize(settings, &measured, warnings) })
}

/// Whether the shortest and the longest interval have the same figures with every fanout.
fn ignores_interval(settings: &[Setting]) -> bool {
    let [shortest_ms, .., longest_ms] = INTERVALS_MS;
    let is_same_cost = |a: &Measured, b: &Measured| (a.per_op - b.per_op).abs() < COST_NOISE * a.per_op.max(b.per_op);
    let has_one_result = |intervals: &[Setting]| {
        let [shortest, .., longest] = intervals else { return false };
        // A node that waits for the interval at each hop is slower by at least the difference.
        let is_same_latency = latency_ms(longest) - latency_ms(shortest) < f64::from(longest_ms - shortest_ms);
        is_same_latency && is_same_cost(&shortest.calm, &longest.calm) && is_same_cost(&shortest.split, &longest.split)
    };
    let has_figures = settings.iter().all(|setting| setting.quality() != Quality::Invalid);
    has_figures && settings.chunks(INTERVALS_MS.len()).all(has_one_result)
}

/// Summarizes a sweep with and without partitions, whose runs are all valid. Its only cells without a fanout are those
/// of [`PROFILE`].
pub(crate) fn answer(sweep: &Sweep, details: Details) -> Answer {
    let Details { warnings, messages_per_broadcast } = details;
    let mut settings = Vec::new();
    for ((calm_at, calm), (split_at, split)) in sweep.of(Condition::Calm).zip(sweep.of(Condition::Partition)) {
        let random = Choice::Random { fanout: calm.cell.fanout, interval_ms: calm.cell.interval_ms };
        settings.push(Setting {
            choice: if has_fanout(&calm.cell.strategy) { random } else { Choice::Profile },
            calm: Measured::of_valid(calm, messages_per_broadcast[calm_at]),
            split: Measured::of_valid(split, messages_per_broadcast[split_at]),
        });
    }
    summarize(&sweep.settings, &settings, warnings)
}

fn summarize(common: &Settings, settings: &[Setting], warnings: Vec<String>) -> Answer {
    let passed = settings.iter().any(Setting::keeps_limit_per_op);
    let is_lossy = settings.iter().any(|setting| setting.quality() == Quality::Lossy);
    let mut verdict = match settings {
        _ if passed => recommend(settings),
        _ if is_lossy => describe_losses(settings),
        _ => format!(
            "None of these settings delivers every value and stays under {MESSAGES_PER_OP_LIMIT} messages per \
             operation. Batch the values of an interval into one message, and resend those that a peer has missed."
        ),
    };
    if let Some(exercise) = settings.iter().find(|setting| setting.choice == EXERCISE) {
        verdict += &describe_exercise(exercise);
    }
    if settings.iter().any(|setting| setting.choice == Choice::Fixed) {
        verdict += " To compare twelve settings, answer `configure`, which has the integers `fanout` and \
                    `gossip_interval_ms`, with `configure_ok`.";
    }

    let reason = if is_lossy {
        "\"Delivered\" is the share of the nodes that a value reached, and the latency lasts until the last of those had \
         it. Random pushes reach some nodes twice and others never. Each further peer costs more messages and gains \
         fewer nodes, and no push crosses a partition."
            .to_owned()
    } else {
        format!(
            "A node that batches sends fanout messages per interval, so its cost grows with fanout / interval, until \
             each value travels alone. More peers mean fewer hops, and a shorter interval means less waiting at each. \
             Every hop still takes {} on the network, so each doubling of the cost saves less time.",
            ms(common.latency_us as f64 / 1e3)
        )
    };

    let sheets = plots::sheets(settings);
    Answer { table: table(settings), verdict, reason, audits: Vec::new(), warnings, passed, sheets, runs: Vec::new() }
}

/// A column's heading, and the function that formats its cells.
type Column<'a> = (&'a str, fn(&Setting) -> String);

/// The share delivered has columns only if it is not always 100 %.
fn table(settings: &[Setting]) -> Vec<Vec<String>> {
    let limit = format!("under\n{MESSAGES_PER_OP_LIMIT}");
    let mut columns: Vec<Column<'_>> = vec![
        ("fanout/ms", |setting| setting.choice.label()),
        ("msgs/op", |setting| ratio(setting.calm.per_op)),
        ("delivered", |setting| percent(setting.calm.delivered)),
        ("msgs per\nbroadcast", |setting| ratio(setting.calm.per_broadcast)),
        ("bytes/op", |setting| bytes(setting.calm.bytes_per_op)),
        ("latency", |setting| setting.calm.latency()),
        ("split:\nmsgs/op", |setting| ratio(setting.split.per_op)),
        ("split:\ndelivered", |setting| percent(setting.split.delivered)),
        ("split:\ncatch-up", |setting| setting.split.latency()),
        (&limit, |setting| grade(setting).to_owned()),
    ];
    if settings.iter().all(|setting| setting.calm.delivered.min(setting.split.delivered) == 1.0) {
        columns.retain(|(heading, _)| !heading.ends_with("delivered"));
    }

    let headings: Vec<&str> = columns.iter().map(|(heading, _)| *heading).collect();
    let rows = settings.iter().map(|setting| columns.iter().map(|(_, cell)| cell(setting)).collect());
    std::iter::once(row(&headings)).chain(rows).collect()
}

fn grade(setting: &Setting) -> &'static str {
    match setting.quality() {
        Quality::Valid if setting.keeps_limit_per_broadcast() => "yes",
        Quality::Valid if setting.keeps_limit_per_op() => "per op",
        Quality::Valid => "no",
        Quality::Lossy => "lossy",
        Quality::Invalid => "invalid",
    }
}

fn name(choice: Choice) -> String {
    match choice {
        Choice::Random { fanout, interval_ms } => format!("fanout {fanout} every {interval_ms} ms"),
        Choice::Profile => format!("`{}`", PROFILE.join(" ")),
        Choice::Fixed => choice.label(),
    }
}

fn describe(Setting { choice, calm, .. }: &Setting) -> String {
    let latency = calm.latency();
    format!(
        "{} ({latency}, {} msgs/op, {} per broadcast)",
        name(*choice),
        ratio(calm.per_op),
        ratio(calm.per_broadcast)
    )
}

/// One sentence, with a leading space. Empty if the setting has no valid figures.
fn describe_exercise(setting: &Setting) -> String {
    if setting.quality() == Quality::Invalid {
        return String::new();
    }

    let Setting { choice, calm, .. } = setting;
    format!(
        " The exercise's K = 2, as {}, reaches {} of the nodes in {}, for {} messages per operation.",
        name(*choice),
        percent(calm.delivered),
        calm.latency(),
        ratio(calm.per_op)
    )
}

fn latency_ms(setting: &Setting) -> f64 {
    setting.calm.latency_ms.unwrap_or(f64::INFINITY)
}

fn fastest<'a>(settings: impl Iterator<Item = &'a Setting>) -> Option<&'a Setting> {
    settings.min_by(|a, b| latency_ms(a).total_cmp(&latency_ms(b)))
}

/// Names the fastest setting with random peers by both ways of counting, the cheapest, and how the profile compares.
fn recommend(settings: &[Setting]) -> String {
    let kept = || settings.iter().filter(|setting| setting.keeps_limit_per_op());
    let random = || kept().filter(|setting| setting.choice.fanout().is_some());
    let cheapest = random().min_by(|a, b| a.calm.per_op.total_cmp(&b.calm.per_op));
    let Some((winner, cheapest)) = fastest(random()).zip(cheapest) else {
        let only = kept().map(describe).collect::<String>();
        return format!(
            "Every value is delivered with under {MESSAGES_PER_OP_LIMIT} messages per operation by {only}."
        );
    };

    let per_broadcast = match fastest(random().filter(|setting| setting.keeps_limit_per_broadcast())) {
        Some(_) if winner.keeps_limit_per_broadcast() => "the fastest is the same".to_owned(),
        Some(setting) => format!("the fastest is {}", describe(setting)),
        None => "no setting is cheap enough".to_owned(),
    };
    let of_random = format!(
        "With random peers and under {MESSAGES_PER_OP_LIMIT} messages per operation, the fastest is {}, and the \
         cheapest is {}. Under {MESSAGES_PER_OP_LIMIT} per broadcast, as gossip_stats counts, {per_broadcast}.",
        describe(winner),
        describe(cheapest)
    );

    let Some(profile) = kept().find(|setting| setting.choice == Choice::Profile) else { return of_random };
    let is_best = latency_ms(profile).round() <= latency_ms(winner).round() && profile.calm.per_op < winner.calm.per_op;
    if is_best {
        format!("The best is {}, which sends everything through one relay. {of_random}", describe(profile))
    } else {
        format!("{of_random} One relay can replace the random peers: {}.", describe(profile))
    }
}

/// States what the messages buy, from the setting that delivers the least to the one that delivers the most.
fn describe_losses(settings: &[Setting]) -> String {
    let mut ranked: Vec<&Setting> = settings.iter().filter(|setting| setting.quality() != Quality::Invalid).collect();
    ranked.sort_by(|a, b| a.calm.delivered.total_cmp(&b.calm.delivered));
    // Only the two extremes are named.
    ranked.drain(1..ranked.len().saturating_sub(1).max(1));

    let figures = ranked.iter().map(|Setting { choice, calm, split }| {
        format!(
            "With {}, a value reaches {} of the nodes for {} messages per operation, and {} with a partition.",
            name(*choice),
            percent(calm.delivered),
            ratio(calm.per_op),
            percent(split.delivered)
        )
    });
    format!(
        "No setting delivers every value with under {MESSAGES_PER_OP_LIMIT} messages per operation. {} To reach the \
         rest, let nodes compare their sets periodically.",
        figures.collect::<Vec<_>>().join(" ")
    )
}

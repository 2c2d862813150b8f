//! Sentences about a run that the terminal summary and the HTML report share.

use super::Run;
use super::limits::latency;
use super::text::{count, grouped, ms, percent, plural, seconds, share};
use super::timeline::{Total, intervals, kind_name, totals};
use crate::judgement::{Quantiles, SetFigures, Slow, Validity};
use crate::settings::{FaultKind, Micros, NetworkMode, SECOND};

/// The verdict in capitals.
pub(super) const fn word(validity: Validity) -> &'static str {
    match validity {
        Validity::Valid => "VALID",
        Validity::Unknown => "NOT JUDGED",
        Validity::Invalid => "INVALID",
    }
}

/// Whether the settings ignore a checker.
pub(super) fn ignored(run: &Run<'_>, checker: &str) -> bool {
    run.settings.ignore.iter().any(|name| name == checker)
}

/// Formats a time as findings do: seconds since the clients started.
pub(super) fn at(run: &Run<'_>, at_us: Micros) -> String {
    match at_us.checked_sub(run.trace.main_from_us) {
        Some(since_us) => seconds(since_us),
        None => format!("-{}", seconds(run.trace.main_from_us - at_us)),
    }
}

/// Whether a latency has samples, and all of them are finite.
pub(super) fn is_measured(latency: &Quantiles) -> bool {
    latency.count > 0 && latency.max.is_finite()
}

/// The settings of a run in one line: `broadcast · 25 nodes · …`.
pub(super) fn settings(run: &Run<'_>) -> String {
    let settings = run.settings;
    let mut parts = vec![settings.workload.name().to_owned(), plural(settings.nodes, "node")];
    let rate = if settings.rate.fract() == 0.0 { grouped(settings.rate) } else { format!("{:.1}", settings.rate) };
    parts.push(format!("{rate} op/s for {}", seconds(settings.time_limit_us)));
    parts.push(if settings.latency_us == 0 { "no latency".to_owned() } else { format!("latency {}", latency(run)) });
    if settings.network == NetworkMode::Precise {
        parts.push("precise network".to_owned());
    }
    parts.push(format!("seed {}", settings.seed));
    parts.join(" · ")
}

/// The faults with their counts and durations, or "none".
pub(super) fn faults(run: &Run<'_>) -> Vec<String> {
    let totals = totals(&intervals(run.trace));
    if totals.is_empty() {
        return vec!["none".to_owned()];
    }

    let part = |total: &Total| {
        let name = kind_name(total.kind);
        let times = match total.kind {
            FaultKind::Loss | FaultKind::Duplicate => format!("{name} {}", plural(total.times, "time")),
            FaultKind::Clock => plural(total.times, "wrong clock"),
            FaultKind::Membership => plural(total.times, "membership change"),
            _ => plural(total.times, name),
        };
        format!("{times} ({})", seconds(total.lasted_us))
    };
    totals.iter().map(part).collect()
}

/// Summarizes the membership changes, if there were any.
pub(super) fn members(run: &Run<'_>) -> Option<String> {
    let members = run.judgement.members.as_ref()?;
    let counts: Vec<usize> = members.over_time.iter().map(|(_, count)| *count).collect();
    let first = counts.first()?;
    let last = counts.last()?;
    let min = counts.iter().min()?;
    let max = counts.iter().max()?;

    let parts = [
        (members.joined, "joined"),
        (members.left, "left"),
        (members.removed, "removed"),
        (members.replaced, "replaced"),
    ];
    let parts: Vec<String> = parts.iter().filter(|(n, _)| *n > 0).map(|(n, what)| format!("{n} {what}")).collect();
    let parts = if parts.is_empty() { "no change".to_owned() } else { parts.join(", ") };
    Some(format!("{first} members at the start, {parts}, {last} at the end; from {min} to {max} at a time"))
}

/// Summarizes dropped and duplicated messages, if there were any.
pub(super) fn dropped(run: &Run<'_>) -> Option<String> {
    let net = &run.trace.net;
    let parts = [
        (net.cut, "dropped by partitions"),
        (net.lost, "lost"),
        (net.duplicated, "duplicated"),
        (net.to_dead, "sent to a dead node"),
    ];
    let named: Vec<String> =
        parts.iter().filter(|(n, _)| *n > 0).map(|(n, what)| format!("{} {what}", count(*n as usize))).collect();
    (!named.is_empty()).then(|| format!("messages: {}", named.join(", ")))
}

/// The number of values with each anomaly.
pub(super) fn values(set: &SetFigures) -> Vec<(&'static str, usize)> {
    vec![
        ("lost", set.lost.len()),
        ("never read", set.never_read.len()),
        ("stale for a while", set.stale),
        ("not seen at every node", set.incomplete),
        ("lost with a killed node, unsent", set.died_unsent.len()),
        ("lost with a killed node, undelivered", set.died_undelivered.len()),
    ]
}

/// The fraction of stale reads, with an explanation.
pub(super) fn stale_reads(run: &Run<'_>) -> Option<String> {
    let judgement = run.judgement;
    if !run.settings.workload.is_replicated() || judgement.reads == 0 {
        return None;
    }

    let is_normal = judgement.stale_reads > 0 && run.settings.seats() > 1 && judgement.validity == Validity::Valid;
    let remark = if is_normal { ", which is normal while changes are in flight" } else { "" };
    let part = percent(share(judgement.stale_reads, judgement.reads));
    let counts = format!("{} of {}", count(judgement.stale_reads), count(judgement.reads));
    Some(format!("{part} ({counts}) missed a change that was already acknowledged{remark}"))
}

/// The catch-up time after heals.
pub(super) fn catch_up(run: &Run<'_>) -> Option<String> {
    let mut sorted = run.judgement.catch_up_ms.clone();
    sorted.sort_by(f64::total_cmp);
    let middle = sorted.get(sorted.len() / 2)?;
    let last = sorted.last().filter(|last| last.is_finite())?;

    let n = sorted.len();
    let all = run.judgement.heals.max(sorted.len());
    let heals = if n == all { plural(n, "heal") } else { format!("{n} of {}", plural(all, "heal")) };
    Some(match n {
        1 if all == 1 => format!("{} after the heal", ms(*last)),
        1 => format!("{} after {heals}", ms(*last)),
        _ => format!("median {}, worst {} after {heals}", ms(*middle), ms(*last)),
    })
}

/// Whether the run lasted long enough after its last message to call the nodes silent.
pub(super) fn fell_silent(run: &Run<'_>) -> bool {
    let last = run.trace.messages.iter().rev().find(|message| message.sent_us <= run.trace.final_us);
    last.is_none_or(|last| last.sent_us + SECOND <= run.trace.final_us)
}

/// The time until the nodes went quiet, if they sent any messages.
pub(super) fn silence(run: &Run<'_>) -> Option<String> {
    let has_messages = run.trace.net.peer_sent > 0 || run.judgement.messages_per_op > 0.0;
    has_messages.then(|| match run.judgement.last_message_ms {
        _ if !fell_silent(run) => "messages until the last second of the run".to_owned(),
        Some(last) => format!("last message {} after the load", ms(last)),
        None => "no message after the load".to_owned(),
    })
}

/// Describes a slow value: its origin, the last node to receive it, and the latency.
pub(super) fn slow(run: &Run<'_>, slow: &Slow) -> String {
    let at = seconds(slow.acknowledged_us.saturating_sub(run.trace.main_from_us));
    let from = format!("{} from n{} at {at}", slow.value, slow.node);
    match slow.latency_ms {
        Some(latency) => format!("{from}: {} until n{}", ms(latency), slow.last_node),
        None => format!("{from}: not seen at n{}", slow.last_node),
    }
}

//! The figures at the top of the status page. Each has the value that `INFO` and `/metrics` report.

use std::cmp::Reverse;
use std::fmt::{self, Display, Formatter};

use super::history::{STEP, Sample};
use crate::counts::{Count, Counts};

/// Maximum number of parts that a total lists.
const PARTS_MAX: usize = 3;

/// Displays a number with thousands separators.
pub(super) struct Number(pub(super) u64);

impl Display for Number {
    fn fmt(&self, to: &mut Formatter<'_>) -> fmt::Result {
        let digits = self.0.to_string();
        digits.char_indices().try_for_each(|(at, digit)| {
            let comma = if at > 0 && (digits.len() - at).is_multiple_of(3) { "," } else { "" };
            write!(to, "{comma}{digit}")
        })
    }
}

/// A labelled value with an optional detail. Nothing is escaped, so neither may come from a client.
pub(super) struct Figure {
    term: &'static str,
    value: String,
    detail: String,
}

impl Figure {
    pub(super) fn new(term: &'static str, value: impl Display, detail: impl Display) -> Self {
        Self { term, value: value.to_string(), detail: detail.to_string() }
    }

    /// The sum of `parts`, followed by the largest ones.
    fn total(term: &'static str, parts: impl Iterator<Item = (String, u64)>) -> Self {
        let mut parts: Vec<_> = parts.filter(|(_, count)| *count > 0).collect();
        parts.sort_by_key(|(_, count)| Reverse(*count));

        let mut shown: Vec<_> =
            parts.iter().take(PARTS_MAX).map(|(name, count)| format!("{name}:&nbsp;{}", Number(*count))).collect();
        if parts.len() > PARTS_MAX {
            shown.push("…".into());
        }
        Self::new(term, Number(parts.iter().map(|(_, count)| count).sum()), shown.join(" · "))
    }
}

impl Display for Figure {
    fn fmt(&self, to: &mut Formatter<'_>) -> fmt::Result {
        write!(to, "<div><dt>{}</dt><dd>{}", self.term, self.value)?;
        if !self.detail.is_empty() {
            write!(to, " <small>{}</small>", self.detail)?;
        }
        to.write_str("</dd></div>")
    }
}

/// The rate of what was counted during one step. Only a small rate has a decimal.
pub(super) fn per_second(count: u64) -> String {
    let rate = count as f64 / STEP.as_secs_f64();
    if rate < 10.0 { ((rate * 10.0).round() / 10.0).to_string() } else { Number(rate.round() as u64).to_string() }
}

/// The number of keys, and its parts if any database but the first is in use.
pub(super) fn keys(databases: &[usize]) -> Figure {
    let parts = databases.iter().enumerate().map(|(database, keys)| (format!("db{database}"), *keys as u64));
    let mut figure = Figure::total("Keys", parts);
    if databases.iter().skip(1).all(|keys| *keys == 0) {
        figure.detail.clear();
    }
    figure
}

/// What this node has done since it started. `latest` is `None` if it cannot have Redis clients.
pub(super) fn activity(counts: &Counts, latest: Option<Sample>) -> Vec<Figure> {
    let mut figures = vec![Figure::new("Evictions", Number(counts.evicted_keys()), "")];
    if let Some(latest) = latest {
        figures.extend([
            Figure::new("Redis clients", Number(counts.redis_clients()), ""),
            Figure::new("Commands per second", per_second(latest.commands), ""),
            hit_rate(counts.get(Count::RedisHit), counts.get(Count::RedisMiss)),
        ]);
    }

    // The names are constants of the program.
    let commands = counts.refusals().into_iter().map(|(command, count)| (command.to_uppercase(), count));
    let writes = ("no capacity".to_owned(), counts.get(Count::StoreFull) + counts.get(Count::SetFull));
    figures.push(Figure::total("Refusals", commands.chain([writes])));
    figures
}

fn hit_rate(hits: u64, misses: u64) -> Figure {
    match hits + misses {
        0 => Figure::new("Hit rate", "–", "no reads yet"),
        reads => Figure::new(
            "Hit rate",
            format!("{:.1} %", 100.0 * hits as f64 / reads as f64),
            format!("of {} reads", Number(reads)),
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_listed_by_database_unless_all_are_in_the_first() {
        assert!(keys(&[3_600, 0]).to_string().contains("<dd>3,600</dd>"));
        assert!(keys(&[0, 7]).to_string().contains("<dd>7 <small>db1:&nbsp;7<"));
        let many = keys(&[1, 0, 5, 3, 2]).to_string().replace("&nbsp;", " ");
        assert!(many.contains("<dd>11 <small>db2: 5 · db3: 3 · db4: 2 · …<"), "{many}");
    }

    #[test]
    fn only_small_rates_have_a_decimal() {
        assert_eq!([0, 1, 10, 52, 61_003].map(per_second), ["0", "0.2", "2", "10", "12,201"]);
    }
}

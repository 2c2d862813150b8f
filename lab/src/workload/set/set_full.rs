//! Maelstrom's set-full checker, computed as in Maelstrom so that the results are comparable with published ones.
//!
//! A read is judged when it completes, and is evidence about every element whose add had been *invoked* by then. Reads
//! are ordered by *invocation*. A read that overlaps the add of an element also counts: if it misses the element, the
//! element may not be stable yet. The element is not lost, however, because only a read invoked after the element
//! became known can establish a loss. The lab's own inspection does not count, because Maelstrom has none.
//!
//! Reports state the two deviations from Maelstrom: latencies keep fractions of a millisecond, which Maelstrom
//! truncates, and values lost with the only process that stored them are counted separately.

use super::missing;
use super::sets::{SetRead, Sets, sets};
use crate::check::bits::{for_each_bit, prefix};
use crate::check::figures::quantiles;
use crate::check::view::{Fate, View};
use crate::check::words::{examples, millis, were};
use crate::check::{Figures, Found};
use crate::history::Phase;
use crate::judgement::SetFigures;
use crate::settings::Micros;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ElementStatus {
    /// The last relevant read returns the element. The number is the stable latency in microseconds.
    Stable(Micros),
    /// The element was known, but is missing from this read.
    Lost(usize),
    /// The element is neither stable nor lost.
    NeverRead,
}

/// Checks that no known element goes missing later.
pub(crate) fn check(view: &View<'_>) -> Found {
    let mut found = Found::default();
    let sets = sets(view);
    let mut figures = SetFigures { attempted: sets.elements.len(), ..SetFigures::default() };
    let mut latencies = Vec::new();
    let (mut lost, mut unread) = (Vec::new(), 0);
    for (number, status) in statuses(sets).into_iter().enumerate() {
        let element = &sets.elements[number];
        figures.acknowledged += usize::from(element.acknowledged_us.is_some());
        match (status, sets.excused(view, number)) {
            (ElementStatus::Stable(latency), _) => {
                // Maelstrom counts whole milliseconds, so less than one is not stale.
                figures.stale += usize::from(latency >= 1000);
                latencies.push(millis(latency));
            }
            (ElementStatus::Lost(_) | ElementStatus::NeverRead, Some(Fate::Unsent)) => {
                figures.died_unsent.push(element.value);
            }
            (ElementStatus::Lost(_) | ElementStatus::NeverRead, Some(Fate::Undelivered)) => {
                figures.died_undelivered.push(element.value);
            }
            (ElementStatus::Lost(read), None) => {
                lost.push((number, read));
                figures.lost.push(element.value);
            }
            (ElementStatus::NeverRead, None) => {
                unread += usize::from(element.acknowledged_us.is_some());
                figures.never_read.push(element.value);
            }
        }
    }
    figures.stable = latencies.len();
    figures.stable_latency_ms = quantiles(latencies);
    for list in [&mut figures.lost, &mut figures.never_read, &mut figures.died_unsent, &mut figures.died_undelivered] {
        list.sort_unstable();
    }
    report(view, &figures, &lost, unread, &mut found);
    found.figures = Figures::Set(figures);
    found
}

fn report(view: &View<'_>, figures: &SetFigures, lost: &[(usize, usize)], unread: usize, found: &mut Found) {
    if let Some(&(_, read)) = lost.first() {
        let sets = sets(view);
        let value = |(number, _): &(usize, usize)| sets.elements[*number].value;
        let values: Vec<i64> = lost.iter().filter(|(_, other)| *other == read).map(value).collect();
        let example = missing::explain(view, sets.reads[read].node, &values, Some(sets.reads[read].op));
        let (mut lost, explained) = (lost.to_vec(), example.evidence.value);
        lost.sort_by_key(|lost| Some(value(lost)) != explained);
        let first = lost[0].0;
        let list = examples(lost.iter().map(|&(number, read)| {
            let more = if number == first { format!("; {}", who_has(view, number)) } else { String::new() };
            describe(view, number, read, &more)
        }));
        let hint = view.recovery_hint();
        found
            .note(missing::RULE, view.final_validity(), format!("{} lost{hint}: {list}.", were(lost.len(), "value")))
            .show(example);
    } else if figures.acknowledged == 0 {
        found.unknown(
            "no-acknowledgement",
            format!("{} submitted and none was acknowledged: does the node answer?", were(figures.attempted, "value")),
        );
    } else if figures.stable == 0 {
        found.unknown(
            "nothing-stable",
            "No value was observed to be stable. More reads are needed after the writes.".to_owned(),
        );
    }
    if unread > 0 {
        let what = were(unread, "acknowledged value");
        found.remark(
            "never-read",
            format!("{what} never read after the acknowledgement, so nothing is known about them."),
        );
    }
    for (list, how) in [
        (&figures.died_unsent, "before any message carried them"),
        (&figures.died_undelivered, "before any message with them had arrived"),
    ] {
        if !list.is_empty() {
            found.remark(
                "lost-in-crash",
                format!(
                    "{} lost with a process that was killed {how}: {}. Without a disk nothing could have kept them, so \
                 they are not counted as lost.",
                    were(list.len(), "acknowledged value"),
                    examples(list.iter().map(i64::to_string)),
                ),
            );
        }
    }
}

/// Describes which nodes finally have an element, which shows whether it was never stored or only not replicated.
fn who_has(view: &View<'_>, number: usize) -> String {
    let sets = sets(view);
    let last = sets.last_reads(view.settings.seats(), |_| true);
    let holders: Vec<usize> = last.into_iter().flatten().filter(|&read| sets.shows(read, number)).collect();
    let names = examples(holders.iter().map(|&read| view.node(sets.reads[read].node).to_string()));
    match holders.len() {
        0 if (0..sets.reads.len()).any(|read| sets.shows(read, number)) => "no node shows it any more".to_owned(),
        0 => "no node ever showed it".to_owned(),
        1 => format!("only {names} has it"),
        _ => format!("{names} have it"),
    }
}

/// `17 (acknowledged by n3 at 4.21 s, missing from a read of n5 at 9.10 s; only n3 has it)`
fn describe(view: &View<'_>, number: usize, read: usize, more: &str) -> String {
    let sets = sets(view);
    let (element, read) = (&sets.elements[number], &sets.reads[read]);
    let known = match element.acknowledged_us {
        Some(at) => format!("acknowledged by {} at {}", view.node(element.node), view.time(at)),
        None => format!(
            "submitted to {} at {}, never acknowledged but shown",
            view.node(element.node),
            view.time(element.invoked_us)
        ),
    };
    let (reader, at) = (view.node(read.node), view.time(read.invoked_us));
    format!("{} ({known}, missing from a read of {reader} at {at}{more})", element.value)
}

/// Classifies each element, in time linear in the total size of the reads' bitmaps.
pub(super) fn statuses(sets: &Sets) -> Vec<ElementStatus> {
    let counted = |read: &&SetRead| read.phase != Phase::Inspection;
    let numbers: Vec<usize> = (0..sets.reads.len()).filter(|&read| counted(&&sets.reads[read])).collect();
    let mut last_present = Firsts::new(sets);
    let mut last_absent = Firsts::new(sets);
    for &read in numbers.iter().rev() {
        let asked = sets.asked_before_end_of(&sets.reads[read]);
        for (place, &word) in sets.row(read).iter().enumerate() {
            let exists = prefix(place, asked);
            last_present.see(place, word & exists, read);
            last_absent.see(place, !word & exists, read);
        }
    }
    let mut by_completion = numbers;
    by_completion.sort_by_key(|&read| sets.reads[read].completed_us);
    let mut first_present = Firsts::new(sets);
    for &read in &by_completion {
        let asked = sets.asked_before_end_of(&sets.reads[read]);
        for (place, &word) in sets.row(read).iter().enumerate() {
            first_present.see(place, word & prefix(place, asked), read);
        }
    }
    (0..sets.elements.len())
        .map(|number| {
            let shown = first_present.reads[number].map(|read| sets.reads[read].completed_us);
            let known = sets.elements[number].acknowledged_us.into_iter().chain(shown).min();
            status(sets, known, last_present.reads[number], last_absent.reads[number])
        })
        .collect()
}

fn status(sets: &Sets, known: Option<Micros>, present: Option<usize>, absent: Option<usize>) -> ElementStatus {
    // `None` is smaller than any read, and reads are numbered in order of invocation.
    let Some(known) = known else { return ElementStatus::NeverRead };
    let absent_us = absent.map(|read| sets.reads[read].invoked_us);
    if present.is_some() && absent < present {
        return ElementStatus::Stable(absent_us.map_or(0, |at| at.saturating_sub(known)));
    }
    match absent {
        Some(read) if present < absent && absent_us > Some(known) => ElementStatus::Lost(read),
        Some(_) | None => ElementStatus::NeverRead,
    }
}

/// For each element, the first read that concerns it, in the order in which reads are passed to `see`.
struct Firsts {
    seen: Vec<u64>,
    reads: Vec<Option<usize>>,
}

impl Firsts {
    fn new(sets: &Sets) -> Self {
        Self { seen: vec![0; sets.words()], reads: vec![None; sets.elements.len()] }
    }

    fn see(&mut self, place: usize, word: u64, read: usize) {
        let new = word & !self.seen[place];
        self.seen[place] |= new;
        for_each_bit(place, new, |element| self.reads[element] = Some(read));
    }
}

//! Checks that no element is lost: once an element is *known*, because its add was acknowledged or a read has returned
//! it, the last read must return it.
//!
//! This is Maelstrom's set-full checker, computed as there so that the results are comparable with published ones.
//!
//! A read is judged when it completes, and is evidence about every element whose add had been *invoked* by then. Reads
//! are ordered by *invocation*. A read that overlaps the add of an element also counts: if it misses the element, the
//! element may not be stable yet. The element is not lost, however, because only a read invoked after the element
//! became known can establish a loss. The lab's own inspection does not count, because Maelstrom has none.
//!
//! Reports state the two deviations from Maelstrom: latencies keep fractions of a millisecond, which Maelstrom
//! truncates, and values lost with the only process that stored them are counted separately.

use super::missing;
use super::sets::{Sets, sets};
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

/// A known element, and the read that is missing it.
struct Loss {
    element: usize,
    read: usize,
}

/// Checks that no known element goes missing later.
pub(crate) fn check(view: &View<'_>) -> Found {
    let mut found = Found::default();
    let sets = sets(view);
    let mut figures = SetFigures { attempted: sets.elements.len(), ..SetFigures::default() };
    let mut latencies = Vec::new();
    let mut losses = Vec::new();
    let mut unread = 0;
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
                losses.push(Loss { element: number, read });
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

    report(view, &figures, losses, unread, &mut found);
    found.figures = Figures::Set(figures);
    found
}

/// `unread` is the number of acknowledged elements that are neither stable nor lost.
fn report(view: &View<'_>, figures: &SetFigures, losses: Vec<Loss>, unread: usize, found: &mut Found) {
    if !losses.is_empty() {
        report_losses(view, losses, found);
    } else if figures.acknowledged == 0 {
        let hint = view.hint_if_unanswered(" Does the node answer?");
        found.unknown(
            "no-acknowledgement",
            format!("{} submitted and none was acknowledged.{hint}", were(figures.attempted, "value")),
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

/// Fails the run, unless the nodes had too little time to converge. `losses` is not empty.
fn report_losses(view: &View<'_>, mut losses: Vec<Loss>, found: &mut Found) {
    let sets = sets(view);
    let value = |loss: &Loss| sets.elements[loss.element].value;
    let read = losses[0].read;
    let values: Vec<i64> = losses.iter().filter(|loss| loss.read == read).map(value).collect();
    let example = missing::explain(view, sets.reads[read].node, &values, Some(sets.reads[read].op));

    // The value that the evidence follows is listed first.
    losses.sort_by_key(|loss| Some(value(loss)) != example.evidence.value);
    let list = examples(losses.iter().enumerate().map(|(place, loss)| {
        let more = if place == 0 { format!("; {}", who_has(view, loss.element)) } else { String::new() };
        describe(view, loss, &more)
    }));

    let details = format!("{} lost{}: {list}.", were(losses.len(), "value"), view.recovery_hint());
    found.note(missing::RULE, view.final_validity(), details).show(example);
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
fn describe(view: &View<'_>, loss: &Loss, more: &str) -> String {
    let element = &sets(view).elements[loss.element];
    let known = match element.acknowledged_us {
        Some(at) => format!("acknowledged by {} at {}", view.node(element.node), view.time(at)),
        None => format!(
            "submitted to {} at {}, never acknowledged but shown",
            view.node(element.node),
            view.time(element.invoked_us)
        ),
    };

    let read = &sets(view).reads[loss.read];
    let reader = view.node(read.node);
    let at = view.time(read.invoked_us);
    format!("{} ({known}, missing from a read of {reader} at {at}{more})", element.value)
}

/// Classifies each element, in time linear in the total size of the reads' bitmaps.
pub(super) fn statuses(sets: &Sets) -> Vec<ElementStatus> {
    let numbers: Vec<usize> =
        (0..sets.reads.len()).filter(|&read| sets.reads[read].phase != Phase::Inspection).collect();

    // For each element, the last invoked read that returns it, and the last one that does not.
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

    // The first completed read that returns an element makes it known, even without an acknowledgement.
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

fn status(
    sets: &Sets,
    known_us: Option<Micros>,
    last_present: Option<usize>,
    last_absent: Option<usize>,
) -> ElementStatus {
    let Some(known_us) = known_us else { return ElementStatus::NeverRead };
    let absent_us = last_absent.map(|read| sets.reads[read].invoked_us);

    // `None` is smaller than any read, and reads are numbered in order of invocation.
    if last_present > last_absent {
        return ElementStatus::Stable(absent_us.map_or(0, |at| at.saturating_sub(known_us)));
    }
    match last_absent {
        Some(read) if absent_us > Some(known_us) => ElementStatus::Lost(read),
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

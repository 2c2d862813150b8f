//! Represents set reads as bitmaps, so that the checkers compare whole words instead of single values.
//!
//! Elements are numbered in the order in which their adds were first invoked, so the elements invoked by a given time
//! form a prefix of every bitmap.

use std::collections::HashMap;

use crate::check::bits::{has, unite};
use crate::check::view::{Fate, View};
use crate::history::{Answer, Call, Elements, History, Outcome, Phase};
use crate::settings::Micros;
use crate::trace::NEVER;

/// A value that some client asked to add.
#[derive(Clone, Debug)]
pub(crate) struct Element {
    pub(crate) value: i64,
    /// The index of the add that was acknowledged first, or of the first add if none was.
    pub(crate) op: usize,
    /// The node that this add was sent to.
    pub(crate) node: usize,
    /// First invocation.
    pub(crate) invoked_us: Micros,
    /// Index of the first invocation.
    pub(crate) first: usize,
    /// Completion of the first acknowledged add.
    pub(crate) acknowledged_us: Option<Micros>,
    /// Whether it may have been added. False if all its adds failed.
    pub(crate) possible: bool,
}

/// An acknowledged read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SetRead {
    pub(crate) op: usize,
    pub(crate) node: usize,
    pub(crate) phase: Phase,
    pub(crate) invoked_us: Micros,
    pub(crate) completed_us: Micros,
}

/// The sets of a run, computed once and shared by all set checkers.
pub(crate) fn sets<'v>(view: &'v View<'_>) -> &'v Sets {
    view.shared(|| Sets::new(view.history))
}

/// All elements and all acknowledged reads of a run.
#[derive(Default)]
pub(crate) struct Sets {
    pub(crate) elements: Vec<Element>,
    /// All reads in order of invocation, including the inspection.
    pub(crate) reads: Vec<SetRead>,
    /// Pairs of a read and a value that no client ever tried to add.
    pub(crate) unknown_values: Vec<(usize, i64)>,
    /// Pairs of a read and a value that the reply listed more than once.
    pub(crate) repeated: Vec<(usize, i64)>,
    words: usize,
    /// One bitmap, or row, of `words` words for each read.
    bits: Vec<u64>,
    /// Elements in any read after the main phase.
    end: Vec<u64>,
}

impl Sets {
    pub(crate) fn new(history: &History) -> Self {
        let elements = elements(history);
        let lookup = Lookup::new(&elements);
        let words = elements.len().div_ceil(64);
        let mut sets = Self { words, end: vec![0; words], elements, ..Self::default() };

        // The previous read of each node, with its list.
        let mut previous: HashMap<usize, (usize, Elements)> = HashMap::new();
        for op in &history.ops {
            let (Call::Read, Some(Answer::Elements(values))) = (&op.call, op.answer()) else { continue };
            let read = sets.reads.len();
            let start = sets.bits.len();
            sets.bits.resize(start + words, 0);

            // A list that extends the same node's previous list starts with the same bits, unless that list had unknown
            // or repeated values.
            let mut copied = 0;
            if let Some((row, list)) = previous.get(&op.node)
                && list.shares_with(values)
                && list.len() <= values.len()
            {
                sets.bits.copy_within(row * words..(row + 1) * words, start);
                copied = list.len();
            }

            let anomalies_before = sets.unknown_values.len() + sets.repeated.len();
            values.with(|values| sets.fill_row(read, &values[copied..], &lookup));
            if sets.unknown_values.len() + sets.repeated.len() == anomalies_before {
                previous.insert(op.node, (read, values.clone()));
            } else {
                previous.remove(&op.node);
            }

            if op.phase != Phase::Main {
                unite(&mut sets.end, &sets.bits[start..]);
            }
            sets.reads.push(SetRead {
                op: op.index,
                node: op.node,
                phase: op.phase,
                invoked_us: op.invoked_us,
                completed_us: op.completed_us,
            });
        }
        sets
    }

    /// The elements of a read; bits beyond the last element are 0.
    pub(crate) fn row(&self, read: usize) -> &[u64] {
        &self.bits[read * self.words..(read + 1) * self.words]
    }

    /// The number of words in a row.
    pub(crate) fn words(&self) -> usize {
        self.words
    }

    /// Each node's last read among those that satisfy `counts`.
    pub(crate) fn last_reads(&self, nodes: usize, counts: impl Fn(&SetRead) -> bool) -> Vec<Option<usize>> {
        let mut last = vec![None; nodes];
        for (number, read) in self.reads.iter().enumerate().filter(|(_, read)| counts(read)) {
            if let Some(place) = last.get_mut(read.node) {
                *place = Some(number);
            }
        }
        last
    }

    /// Whether a read returned an element.
    pub(crate) fn shows(&self, read: usize, element: usize) -> bool {
        has(self.row(read), element)
    }

    /// Whether any read after the main phase returned an element.
    pub(crate) fn shown_at_end(&self, element: usize) -> bool {
        has(&self.end, element)
    }

    /// Whether the loss of an acknowledged element is excused: only a killed process had it, no final read returns it,
    /// and every process that received it later was killed too.
    pub(crate) fn excused(&self, view: &View<'_>, element: usize) -> Option<Fate> {
        let Element { node: author, value, .. } = self.elements[element];
        let fate = view.fate_of_value(value)?;
        if self.shown_at_end(element) {
            return None;
        }

        // The author is already dead, although its acknowledgement may have been read after its death.
        let arrivals = view.trace.arrivals.get(&value).into_iter().flatten().enumerate();
        let mut others = arrivals.filter(|&(node, &at)| node != author && at != NEVER);
        let survived = others.any(|(node, &at)| !view.uptime.killed_since(node, at));
        (!survived).then_some(fate)
    }

    /// The number of elements whose adds had been invoked when a read completed. They form a prefix.
    pub(crate) fn asked_before_end_of(&self, read: &SetRead) -> usize {
        self.elements.partition_point(|element| {
            element.invoked_us < read.completed_us
                || (element.invoked_us == read.completed_us && element.first < read.op)
        })
    }

    /// Sets the bits of a read's values, and records those that are unknown or repeated.
    fn fill_row(&mut self, read: usize, values: &[i64], lookup: &Lookup) {
        let row = &mut self.bits[read * self.words..];
        let mut unknown_values = Vec::new();
        for &value in values {
            let Some(number) = lookup.number(value) else {
                unknown_values.push(value);
                continue;
            };
            let bit = 1 << (number % 64);
            if row[number / 64] & bit != 0 {
                self.repeated.push((read, value));
            }
            row[number / 64] |= bit;
        }

        unknown_values.sort_unstable();
        let repeated = unknown_values.array_windows().filter(|[earlier, later]| earlier == later);
        self.repeated.extend(repeated.map(|pair| (read, pair[0])));
        unknown_values.dedup();
        self.unknown_values.extend(unknown_values.into_iter().map(|value| (read, value)));
    }
}

/// All elements, in the order of their first invocation.
fn elements(history: &History) -> Vec<Element> {
    let adds =
        history.ops.iter().filter_map(|op| if let Call::Add(value) = op.call { Some((value, op)) } else { None });
    let mut adds: Vec<_> = adds.collect();
    adds.sort_by_key(|&(value, op)| (value, op.index));

    let mut elements: Vec<Element> = Vec::with_capacity(adds.len());
    for (value, op) in adds {
        if elements.last().is_none_or(|last| last.value != value) {
            elements.push(Element {
                value,
                op: op.index,
                node: op.node,
                invoked_us: op.invoked_us,
                first: op.index,
                acknowledged_us: None,
                possible: false,
            });
        }
        let Some(element) = elements.last_mut() else { continue };
        match op.outcome {
            Outcome::Ok { .. } => {
                element.possible = true;
                if element.acknowledged_us.is_none_or(|at| op.completed_us < at) {
                    element.acknowledged_us = Some(op.completed_us);
                    element.op = op.index;
                    element.node = op.node;
                }
            }
            Outcome::Info { .. } | Outcome::Fail { .. } => element.possible |= op.may_have_happened(),
        }
    }

    elements.sort_by_key(|element| element.first);
    elements
}

/// Maps a value to its element's number.
enum Lookup {
    /// A table that starts at the smallest value. Used for the small dense integers that the lab writes.
    Table { min: i64, table: Vec<u32> },
    /// Values and numbers, sorted by value. Used otherwise.
    Sorted(Vec<(i64, usize)>),
}

impl Lookup {
    const NONE: u32 = u32::MAX;

    fn new(elements: &[Element]) -> Self {
        let mut sorted: Vec<_> = elements.iter().enumerate().map(|(number, element)| (element.value, number)).collect();
        sorted.sort_unstable();
        let (Some(&(min, _)), Some(&(max, _))) = (sorted.first(), sorted.last()) else {
            return Self::Sorted(sorted);
        };

        // A table with at most eight slots per element costs less than the rows that it helps to fill.
        let width = i128::from(max) - i128::from(min) + 1;
        let Some(width) = usize::try_from(width).ok().filter(|&width| width <= 8 * elements.len() + 1024) else {
            return Self::Sorted(sorted);
        };

        let mut table = vec![Self::NONE; width];
        for (value, number) in sorted {
            if let (Ok(place), Ok(number)) = (usize::try_from(value - min), u32::try_from(number)) {
                table[place] = number;
            }
        }
        Self::Table { min, table }
    }

    fn number(&self, value: i64) -> Option<usize> {
        match self {
            Self::Table { min, table } => {
                let place = usize::try_from(value.checked_sub(*min)?).ok()?;
                table.get(place).filter(|&&number| number != Self::NONE).map(|&number| number as usize)
            }
            Self::Sorted(sorted) => {
                let place = sorted.binary_search_by_key(&value, |&(value, _)| value).ok()?;
                Some(sorted[place].1)
            }
        }
    }
}

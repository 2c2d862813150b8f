//! Records the outcome of each message between nodes and the values it carried. Messages are identified by their index
//! in the trace.
//!
//! A run may have millions of messages, so memory is limited to 24 MB for messages and 16 MB for values. Messages
//! beyond these limits are not recorded.

use crate::settings::Micros;

/// The most messages whose end is kept.
const MOST_MESSAGES: usize = 2_000_000;

/// The most stretches of values that are kept, of all messages together.
const MOST_STRETCHES: usize = 1_000_000;

/// The most copies that are kept.
const MOST_COPIES: usize = 100_000;

/// The outcome of a message between nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// The message was dropped by a partition.
    Cut,
    /// The message was dropped by `loss`.
    Lost,
    /// The receiver was down.
    ToDead,
    /// The message was delivered.
    Arrived,
    /// The message was in flight when the run ended.
    UnderWay,
}

#[derive(Clone, Copy, Debug)]
struct Journey {
    end: End,
    /// The microseconds until it arrived. A longer time than an hour counts as an hour and 11 minutes.
    took_us: u32,
    /// The end of its values in the list of all stretches.
    stretches: u32,
}

/// The outcomes and contents of all messages.
#[derive(Clone, Debug, Default)]
pub struct Journeys {
    journeys: Vec<Journey>,
    /// Values without a gap: the first one, and how many follow it.
    stretches: Vec<(i64, u32)>,
    /// The number of messages whose values are kept.
    with_values: usize,
    /// Further arrivals of messages that were duplicated, each with the message and its time, in order of arrival.
    copies: Vec<(u32, u32)>,
}

impl Journeys {
    /// The next message leaves, with these values. Until something else is noted, its link was cut: the network does not
    /// say which messages it drops.
    pub(crate) fn leaves(&mut self, mut values: Vec<i64>) {
        if self.journeys.len() >= MOST_MESSAGES {
            return;
        }
        values.sort_unstable();
        values.dedup();
        let before = self.stretches.len();
        for value in values {
            match self.stretches[before..].last_mut() {
                Some((first, more)) if first.checked_add(i64::from(*more) + 1) == Some(value) => *more += 1,
                _ => self.stretches.push((value, 0)),
            }
        }
        if self.with_values == self.journeys.len() && self.stretches.len() <= MOST_STRETCHES {
            self.with_values += 1;
        } else {
            self.stretches.truncate(before);
        }
        self.journeys.push(Journey { end: End::Cut, took_us: 0, stretches: self.stretches.len() as u32 });
    }

    /// A message has come to an end after so many microseconds.
    pub(crate) fn ends(&mut self, message: usize, end: End, took_us: Micros) {
        let Some(journey) = self.journeys.get_mut(message) else { return };
        let took_us = u32::try_from(took_us).unwrap_or(u32::MAX);
        if journey.end != End::Arrived {
            (journey.end, journey.took_us) = (end, took_us);
        } else if end == End::Arrived && self.copies.len() < MOST_COPIES {
            self.copies.push((message as u32, took_us));
        }
    }

    /// The outcome of a message and, if it arrived, its delay in microseconds. `None` if it was not recorded.
    #[must_use]
    pub fn end(&self, message: usize) -> Option<(End, Micros)> {
        self.journeys.get(message).map(|journey| (journey.end, Micros::from(journey.took_us)))
    }

    /// The ranges of tracked values that a message carried, as ordered (first, last) pairs. `None` if they were not
    /// recorded.
    #[must_use]
    pub fn values(&self, message: usize) -> Option<impl ExactSizeIterator<Item = (i64, i64)> + '_> {
        if message >= self.with_values {
            return None;
        }
        let from = message.checked_sub(1).map_or(0, |before| self.journeys[before].stretches as usize);
        let until = self.journeys[message].stretches as usize;
        Some(self.stretches[from..until].iter().map(|(first, more)| (*first, first + i64::from(*more))))
    }

    /// Whether a message is known to have carried a value.
    #[must_use]
    pub fn carried(&self, message: usize, value: i64) -> bool {
        self.values(message).is_some_and(|mut values| values.any(|(first, last)| (first..=last).contains(&value)))
    }

    /// The arrivals of duplicates, as (message, microseconds since it was sent).
    pub fn copies(&self) -> impl Iterator<Item = (usize, Micros)> + '_ {
        self.copies.iter().map(|(message, took_us)| (*message as usize, Micros::from(*took_us)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn values(journeys: &Journeys, message: usize) -> Option<Vec<(i64, i64)>> {
        journeys.values(message).map(Iterator::collect)
    }

    #[test]
    fn the_values_of_each_message_are_kept_as_stretches() {
        let mut journeys = Journeys::default();
        journeys.leaves(vec![7, 5, 6, 9]);
        journeys.leaves(vec![]);
        journeys.leaves(vec![10, 10, i64::MAX]);
        assert_eq!(values(&journeys, 0), Some(vec![(5, 7), (9, 9)]));
        assert_eq!(values(&journeys, 1), Some(vec![]));
        assert_eq!(values(&journeys, 2), Some(vec![(10, 10), (i64::MAX, i64::MAX)]));
        assert_eq!(values(&journeys, 3), None);
        assert!(journeys.carried(0, 6) && !journeys.carried(0, 8) && !journeys.carried(3, 6));
    }

    #[test]
    fn a_message_that_nobody_reports_was_cut_and_a_second_arrival_is_a_copy() {
        let mut journeys = Journeys::default();
        (0..3).for_each(|_| journeys.leaves(vec![]));
        journeys.ends(1, End::ToDead, 90);
        journeys.ends(1, End::Arrived, 100);
        journeys.ends(1, End::Arrived, 250);
        journeys.ends(2, End::Lost, 0);
        let ends: Vec<_> = (0..4).map(|message| journeys.end(message)).collect();
        assert_eq!(ends, [Some((End::Cut, 0)), Some((End::Arrived, 100)), Some((End::Lost, 0)), None]);
        assert_eq!(journeys.copies().collect::<Vec<_>>(), [(1, 250)]);
    }

    #[test]
    fn the_memory_has_bounds() {
        let mut journeys = Journeys::default();
        let scattered: Vec<i64> = (0..600_000).map(|value| 2 * value).collect();
        journeys.leaves(scattered.clone());
        journeys.leaves(scattered);
        journeys.leaves(vec![1]);
        assert_eq!(journeys.stretches.len(), 600_000);
        assert_eq!([0, 1, 2].map(|message| values(&journeys, message).is_some()), [true, false, false]);
        (0..MOST_MESSAGES).for_each(|_| journeys.leaves(vec![]));
        journeys.ends(MOST_MESSAGES, End::Arrived, 1);
        assert_eq!((journeys.journeys.len(), journeys.end(MOST_MESSAGES)), (MOST_MESSAGES, None));
    }
}

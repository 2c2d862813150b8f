//! Sorts more values than fit in memory by their ids, and keeps the last value of each id.
//!
//! Values are collected until they fill a *run*, which is sorted and spooled. Reading merges the runs.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::io::{self, BufRead as _, BufReader, Read as _, Take, Write as _};
use std::ops::Range;

use rumormill_cluster::runner::http::export::{HEADER_BYTES, Lengths};

use super::spool::{Reader, Spool};

/// Each run takes [`READ_BYTES`] during the merge, so the memory is about a thousandth of the data.
const RUN_BYTES: usize = 4 << 20;
const READ_BYTES: usize = 4 << 10;
/// The memory of a value besides its bytes and those of its id.
const ITEM_BYTES: usize = 96;

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Item {
    pub(super) id: Vec<u8>,
    pub(super) value: Vec<u8>,
}

/// See the [module](self).
#[derive(Default)]
pub(super) struct Sorter {
    unsorted: Vec<Item>,
    unsorted_bytes: usize,
    spool: Spool,
    /// The positions of the runs in the spool, oldest first.
    runs: Vec<Range<u64>>,
}

impl Sorter {
    pub(super) fn push(&mut self, id: &[u8], value: &[u8]) -> io::Result<()> {
        self.unsorted.push(Item { id: id.into(), value: value.into() });
        self.unsorted_bytes += id.len() + value.len() + ITEM_BYTES;
        if self.unsorted_bytes >= RUN_BYTES { self.end_run() } else { Ok(()) }
    }

    fn end_run(&mut self) -> io::Result<()> {
        // The sort is stable, so after the reversal the last value of an id comes first.
        self.unsorted.reverse();
        self.unsorted.sort_by(|one, other| one.id.cmp(&other.id));
        self.unsorted.dedup_by(|earlier, last| earlier.id == last.id);

        let start = self.spool.len();
        for Item { id, value } in self.unsorted.drain(..) {
            for part in [&Lengths { id: id.len(), value: value.len() }.encode()[..], &id, &value] {
                self.spool.write_all(part)?;
            }
        }
        self.runs.push(start..self.spool.len());
        self.unsorted_bytes = 0;
        Ok(())
    }

    /// Reads the last value of each id, in the order of the ids.
    pub(super) fn sorted(&mut self) -> io::Result<Sorted<'_>> {
        self.end_run()?;
        let open = |run: &Range<u64>| {
            BufReader::with_capacity(READ_BYTES, self.spool.reader(run.start).take(run.end - run.start))
        };

        let mut sorted = Sorted { runs: self.runs.iter().rev().map(open).collect(), heads: BinaryHeap::new() };
        for run in 0..sorted.runs.len() {
            sorted.advance(run)?;
        }
        Ok(sorted)
    }
}

/// The next item of a run. Its value is still unread, because each run could have a large one next.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Head {
    id: Vec<u8>,
    run: usize,
    value_bytes: usize,
}

/// The merged runs.
pub(super) struct Sorted<'a> {
    /// Newest first, so that the first head with an id has its last value.
    runs: Vec<BufReader<Take<Reader<'a>>>>,
    heads: BinaryHeap<Reverse<Head>>,
}

impl Sorted<'_> {
    fn read(&mut self, run: usize, len: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; len];
        self.runs[run].read_exact(&mut bytes)?;
        Ok(bytes)
    }

    /// Reads the next head of a run, if it has one.
    fn advance(&mut self, run: usize) -> io::Result<()> {
        if self.runs[run].fill_buf()?.is_empty() {
            return Ok(());
        }

        let mut header = [0; HEADER_BYTES];
        self.runs[run].read_exact(&mut header)?;
        let lengths = Lengths::decode(header);
        let id = self.read(run, lengths.id)?;
        self.heads.push(Reverse(Head { id, run, value_bytes: lengths.value }));
        Ok(())
    }

    fn pop(&mut self) -> io::Result<Option<Item>> {
        let Some(Reverse(Head { id, run, value_bytes })) = self.heads.pop() else { return Ok(None) };
        let value = self.read(run, value_bytes)?;
        self.advance(run)?;
        Ok(Some(Item { id, value }))
    }

    pub(super) fn next(&mut self) -> io::Result<Option<Item>> {
        let Some(item) = self.pop()? else { return Ok(None) };
        while self.heads.peek().is_some_and(|Reverse(head)| head.id == item.id) {
            self.pop()?;
        }
        Ok(Some(item))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn the_last_value_of_each_id_is_read_in_order_from_any_run() {
        let mut sorter = Sorter::default();
        let mut expected = BTreeMap::new();
        // The squares repeat both within a run and across runs.
        for number in 0..3_000_usize {
            let id = (number * number % 1_009).to_string().into_bytes();
            let value = number.to_string().repeat(1_500).into_bytes();
            sorter.push(&id, &value).unwrap();
            expected.insert(id, value);
        }
        assert!(sorter.runs.len() > 2);

        let mut sorted = sorter.sorted().unwrap();

        for (id, value) in expected {
            assert!(sorted.next().unwrap() == Some(Item { id, value }));
        }
        assert_eq!(sorted.next().unwrap(), None);
    }
}

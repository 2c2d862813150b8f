//! Caches the integers of an array while the line is validated, so that most entries of a gossip message are parsed
//! only once.
//!
//! An item that is not cached, because it is not a short integer or the cache is full, is parsed from the line again.
//! The result is the same either way.

use super::super::json::{Malformed, Recorder, Scanner, Token};

/// Maximum number of cached integers, enough for a typical message.
const MAX_INTEGERS: usize = 128;
/// Maximum number of cached runs.
const MAX_RUNS: usize = 8;

/// Consecutive integers separated only by commas.
#[derive(Clone, Copy, Debug, Default)]
struct Run {
    /// The run's byte range within the array, from the comma before its first integer to the end of its last.
    start: usize,
    end: usize,
    /// The range of the run's integers on the tape.
    from: u16,
    to: u16,
}

/// The cached integers of the most recently read array, if any.
///
/// The compiler stores `None` in the niche of the flag in [`List`], so a line without an array writes only one byte
/// here. If the discriminant were zero, the compiler would merge that write with neighbouring zero writes and clear the
/// whole buffer for every line.
#[derive(Clone, Debug, Default)]
pub(crate) struct Tape(Option<List>);

/// The cached integers of one array.
#[derive(Clone, Debug, Default)]
struct List {
    integers: heapless::Vec<u32, MAX_INTEGERS>,
    runs: heapless::Vec<Run, MAX_RUNS>,
    /// Set once an integer did not fit. No later integer is cached.
    is_full: bool,
}

/// Records an array's integers while it is scanned.
struct Recording<'t> {
    list: &'t mut List,
    run: Run,
    /// The offset of the array in the line.
    base: usize,
}

impl Tape {
    /// Creates an empty tape.
    #[inline(always)]
    pub(crate) const fn new() -> Self {
        Self(None)
    }

    /// Reads a value like [`Scanner::value`]. If it is an array, its integers replace the cached ones.
    #[inline(never)]
    pub(crate) fn value<'a>(&mut self, scanner: &mut Scanner<'a>, depth: u32) -> Result<Token<'a>, Malformed> {
        let list = self.0.insert(List::default());
        let base = scanner.position();
        scanner.recorded_value(depth, &mut Recording { list, run: Run::default(), base })
    }

    /// Returns the cached integers of the most recently read array.
    pub(crate) fn kept(&self) -> Kept<'_> {
        match &self.0 {
            Some(list) => Kept { integers: &list.integers, runs: &list.runs, run: [].iter() },
            None => Kept::default(),
        }
    }
}

impl Recorder for Recording<'_> {
    #[inline]
    fn begin(&mut self, at: usize) {
        let at = at - self.base;
        let from = self.list.integers.len() as u16;
        self.run = Run { start: at, end: at, from, to: from };
    }

    #[inline]
    fn push(&mut self, int: i64, end: usize) {
        let is_recorded = if self.list.is_full { false } else { self.list.integers.push(int as u32).is_ok() };
        if is_recorded {
            self.run.end = end - self.base;
        } else {
            self.list.is_full = true;
        }
    }

    fn end(&mut self) {
        let list = &mut *self.list;
        self.run.to = list.integers.len() as u16;
        if self.run.to <= self.run.from {
            return;
        }

        let pushed = list.runs.push(self.run);
        if pushed.is_err() {
            list.integers.truncate(self.run.from.into());
            list.is_full = true;
        }
    }
}

/// A cursor over the cached integers, used while the array is read a second time.
#[derive(Clone, Debug, Default)]
pub(crate) struct Kept<'a> {
    integers: &'a [u32],
    runs: &'a [Run],
    /// The remaining integers of the current run.
    run: core::slice::Iter<'a, u32>,
}

impl Kept<'_> {
    /// The number of cached integers.
    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.runs.iter().map(|run| usize::from(run.to - run.from)).sum()
    }

    /// Returns the next integer of the current run.
    #[inline]
    pub(crate) fn next(&mut self) -> Option<i64> {
        self.run.next().map(|int| i64::from(*int))
    }

    /// Enters the run that starts at offset `at` of the array, if there is one. Returns the run's end offset.
    pub(crate) fn begin(&mut self, at: usize) -> Option<usize> {
        // Bounded by the number of runs: each iteration consumes one.
        while let Some((run, rest)) = self.runs.split_first() {
            if run.start > at {
                return None;
            }
            self.runs = rest;
            if run.start == at {
                self.run = self.integers.get(run.from.into()..run.to.into())?.iter();
                return Some(run.end);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::super::super::chunks::Chunks;
    use super::super::super::json::Token;
    use super::super::super::message::Message;
    use super::super::super::names::Key;
    use proptest::prelude::*;
    use std::format;
    use std::string::String;
    use std::vec::Vec;

    /// All chunks and items, as text.
    fn all(mut chunks: Chunks<'_>) -> Vec<String> {
        let mut all = Vec::new();
        while let Some(chunk) = chunks.chunk() {
            all.push(format!("{chunk:?}"));
            while let Some(item) = chunks.item() {
                all.push(format!("{item:?}"));
            }
        }
        all
    }

    /// Reads `data` with and without the cache. Returns the items and the number of cached integers.
    fn read(data: &str) -> (Vec<String>, usize) {
        let line = format!("{{\"body\":{{\"x\":[1,2,3],\"data\":{data},\"data\":[[\"b\",0,1,2]],\"y\":[4,5]}}}}");
        let mut message = Message::new();
        message.decode(line.as_bytes()).unwrap();
        let Some(Token::Array(array)) = message.get(Key::Data) else { panic!("{data} should be an array") };
        let read = all(message.chunks().unwrap());
        assert_eq!(read, all(Chunks::new(array)), "{data}");
        (read, message.tape.kept().len())
    }

    #[test]
    fn cached_integers_match_the_line() {
        let long = |ints: usize| (0..ints).map(|int| format!(",{int}")).collect::<String>();
        for (data, kept) in [
            ("[]".into(), 0),
            (r#"[["a",0]]"#.into(), 0),
            (r#"[["a",0,7]]"#.into(), 1),
            (r#"[["a", 0, 7, 8], ["b", 5, 9]]"#.into(), 3),
            (r#"[["a" , 0 , 7 , 8 ] , ["b",5,9]]"#.into(), 1),
            (r#"[["a",0,7,[2],8,9,"x",1,2,-3,4,5]]"#.into(), 5),
            (r#"[["a",0,["w",1,2,3],5]]"#.into(), 2),
            (r#"[7,8,["a",0,1]]"#.into(), 2),
            (format!(r#"[["a",0{}]]"#, long(127)), 127),
            (format!(r#"[["a",0{}],["b",0{}]]"#, long(100), long(100)), 128),
            (format!(r#"[["a",0{}]]"#, r#",1,2,"x""#.repeat(20)), 9),
        ] {
            let (_, found) = read(&data);
            assert_eq!(found, kept, "{data}");
        }
    }

    fn item() -> impl Strategy<Value = String> {
        prop_oneof![
            4 => (0_u32..20_000_000).prop_map(|int| format!("{int}")),
            4 => (0_u32..2_000).prop_map(|int| format!("{int}")),
            1 => any::<i64>().prop_map(|int| format!("{int}")),
            1 => prop::sample::select(&[r#""x""#, "[3]", r#"["w",1,2,3]"#, r#"["p",5]"#, "[[1,2],3]", "{}", r#"{"a":[1,2]}"#, "1.5", "[]", "true"][..])
                .prop_map(Into::into),
        ]
    }

    fn chunk() -> impl Strategy<Value = String> {
        let separator = prop::sample::select(&[",", ", ", " , "][..]);
        let head = prop::sample::select(&[r#""a",0"#, r#""b@7",12345678"#, r#""c",-1"#, "5", r#""d""#][..]);
        (head, separator, prop::collection::vec(item(), 0..60)).prop_map(|(head, separator, items)| {
            let items: String = items.into_iter().map(|item| format!("{separator}{item}")).collect();
            format!("[{head}{items}]")
        })
    }

    proptest! {
        #[test]
        fn caching_does_not_change_entries(chunks in prop::collection::vec(chunk(), 0..6)) {
            read(&format!("[{}]", chunks.join(", ")));
        }
    }
}

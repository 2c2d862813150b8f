//! Keeps the copy in a temporary file until it is verified, so that a source that fails or changes leaves no keys.
//!
//! A key is a [`Header`] on one line, followed by its name and its contents.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::line::{Key, Line};
use crate::ctl::spool::{self, Spool};

#[derive(Deserialize, Serialize)]
struct Header {
    database: u32,
    name_bytes: usize,
    /// The time from [`Staged::origin`] until the key expires.
    deadline: Option<Duration>,
    form: Form,
}

#[derive(Deserialize, Serialize)]
enum Form {
    Line { bytes: usize, weight: usize },
    Parts { bytes: u64 },
}

/// The contents of a staged key.
pub(super) enum Contents<'a> {
    Line(Line),
    /// A collection that takes several lines. `lines` has the [`Line::json`] of one part per line.
    Parts {
        lines: io::Take<spool::Reader<'a>>,
        deadline: Option<Instant>,
    },
}

/// The keys that have been read, in order.
pub(super) struct Staged {
    origin: Instant,
    spool: Spool,
}

impl Staged {
    pub(super) fn new() -> Self {
        Self { origin: Instant::now(), spool: Spool::default() }
    }

    pub(super) fn push_line(&mut self, key: &Key, line: &Line) -> io::Result<()> {
        self.push_key(key, line.deadline, Form::Line { bytes: line.json.len(), weight: line.weight })?;
        self.spool.write_all(&line.json)
    }

    pub(super) fn push_parts(&mut self, key: &Key, lines: &Spool, deadline: Option<Instant>) -> io::Result<()> {
        self.push_key(key, deadline, Form::Parts { bytes: lines.len() })?;
        io::copy(&mut lines.reader(0), &mut self.spool).map(drop)
    }

    fn push_key(&mut self, key: &Key, deadline: Option<Instant>, form: Form) -> io::Result<()> {
        let deadline = deadline.map(|deadline| deadline.saturating_duration_since(self.origin));
        let header = Header { database: key.database, name_bytes: key.name.len(), deadline, form };
        serde_json::to_writer(&mut self.spool, &header)?;
        self.spool.write_all(b"\n")?;
        self.spool.write_all(&key.name)
    }

    pub(super) fn reader(&self) -> Reader<'_> {
        Reader { staged: self, input: BufReader::new(self.spool.reader(0)), position: 0 }
    }
}

pub(super) struct Reader<'a> {
    staged: &'a Staged,
    input: BufReader<spool::Reader<'a>>,
    /// The position of the next byte of `input`.
    position: u64,
}

impl<'a> Reader<'a> {
    pub(super) fn next(&mut self) -> io::Result<Option<(Key, Contents<'a>)>> {
        let mut header = Vec::new();
        self.input.read_until(b'\n', &mut header)?;
        if header.is_empty() {
            return Ok(None);
        }
        self.position += header.len() as u64;

        let Header { database, name_bytes, deadline, form } = serde_json::from_slice(&header)?;
        let key = Key { database, name: self.read_bytes(name_bytes)? };
        let deadline = deadline.map(|deadline| self.staged.origin + deadline);
        let contents = match form {
            Form::Line { bytes, weight } => Contents::Line(Line { json: self.read_bytes(bytes)?, weight, deadline }),
            Form::Parts { bytes } => Contents::Parts { lines: self.split_off(bytes), deadline },
        };
        Ok(Some((key, contents)))
    }

    fn read_bytes(&mut self, count: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; count];
        self.input.read_exact(&mut bytes)?;
        self.position += count as u64;
        Ok(bytes)
    }

    /// Skips the next bytes, and returns a reader of their own for them. Its user may stop early.
    fn split_off(&mut self, count: u64) -> io::Take<spool::Reader<'a>> {
        let skipped = self.staged.spool.reader(self.position).take(count);
        self.position += count;
        self.input = BufReader::new(self.staged.spool.reader(self.position));
        skipped
    }
}

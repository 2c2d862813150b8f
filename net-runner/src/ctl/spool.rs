//! Bytes that are read more than once and may not fit in memory.

use std::env;
use std::fs::File;
use std::io::{self, Read, Seek as _};
use std::os::fd::AsFd as _;
use std::os::unix::fs::FileExt as _;
use std::sync::Once;

use rumormill_store::path::is_off;

use super::progress::warn;

/// More bytes than this are moved to a file.
const MEMORY_BYTES: usize = 1 << 20;

/// A sequence of bytes, of which only the tail is in memory.
#[derive(Default)]
pub(super) struct Spool {
    file: Option<File>,
    /// The position of the first byte in the file.
    start: u64,
    file_bytes: u64,
    tail: Vec<u8>,
    /// Whether no temporary file is available, so that all bytes stay in memory.
    is_in_memory: bool,
}

/// Creates a file that has no name, and that only this user can read.
fn temporary_file() -> io::Result<File> {
    // In the node's container, only the data directory is writable.
    let data_dir = env::var_os("RUMORMILL_DATA_DIR").filter(|path| !path.is_empty() && !is_off(path.as_ref()));
    tempfile::tempfile().or_else(|error| data_dir.map_or(Err(error), tempfile::tempfile_in))
}

impl Spool {
    /// Takes the rest of standard input. A regular file is not copied.
    pub(super) fn of_stdin() -> io::Result<Self> {
        let mut file = File::from(io::stdin().as_fd().try_clone_to_owned()?);
        let metadata = file.metadata()?;
        if metadata.is_file() && metadata.len() > 0 {
            let start = file.stream_position()?;
            let file_bytes = metadata.len().saturating_sub(start);
            return Ok(Self { file: Some(file), start, file_bytes, ..Self::default() });
        }

        let mut spool = Self::default();
        io::copy(&mut file, &mut spool)?;
        Ok(spool)
    }

    pub(super) fn len(&self) -> u64 {
        self.file_bytes + self.tail.len() as u64
    }

    /// Reads from a position to the end.
    pub(super) fn reader(&self, position: u64) -> Reader<'_> {
        Reader { spool: self, position }
    }

    fn move_to_file(&mut self) -> io::Result<()> {
        let file = match &self.file {
            Some(file) => file,
            None => self.file.insert(temporary_file()?),
        };
        file.write_all_at(&self.tail, self.file_bytes)?;
        self.file_bytes += self.tail.len() as u64;
        self.tail.clear();
        Ok(())
    }
}

impl io::Write for Spool {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        static WARNING: Once = Once::new();
        self.tail.extend_from_slice(bytes);
        if self.tail.len() <= MEMORY_BYTES || self.is_in_memory {
            return Ok(bytes.len());
        }

        if let Err(error) = self.move_to_file() {
            WARNING.call_once(|| warn(&format!("cannot write a temporary file: {error}. Using memory; set TMPDIR")));
            // Dropping the file frees a full disk, which the node may share.
            let mut tail = Vec::new();
            self.reader(0).read_to_end(&mut tail)?;
            *self = Self { tail, is_in_memory: true, ..Self::default() };
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[derive(Clone)]
pub(super) struct Reader<'a> {
    spool: &'a Spool,
    position: u64,
}

impl Read for Reader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Spool { file, start, file_bytes, tail, .. } = self.spool;
        let count = match file {
            Some(file) if self.position < *file_bytes => {
                let len = (buffer.len() as u64).min(file_bytes - self.position) as usize;
                file.read_at(&mut buffer[..len], start + self.position)?
            }
            _ => tail.get((self.position - file_bytes) as usize..).unwrap_or_default().read(buffer)?,
        };
        self.position += count as u64;
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[test]
    fn bytes_are_read_back_from_any_position_even_if_the_file_fails() {
        let bytes: Vec<u8> = (0..=250).cycle().take(3 * MEMORY_BYTES + 5).collect();
        for fails in [false, true] {
            let mut spool = Spool::default();
            if fails {
                // A file that is open only for reading rejects writes.
                spool.file = Some(File::open(env::current_exe().unwrap()).unwrap());
            }

            for chunk in bytes.chunks(100_000) {
                spool.write_all(chunk).unwrap();
            }

            assert_eq!(spool.tail.len() > MEMORY_BYTES, fails);
            for position in [0, 7, spool.file_bytes as usize, bytes.len() - 1, bytes.len()] {
                let mut read = Vec::new();
                spool.reader(position as u64).read_to_end(&mut read).unwrap();
                assert!(read == bytes[position..], "{position}");
            }
        }
    }
}

//! The file operations that the store needs. Tests substitute a disk that loses power or fills up.

use std::fmt::Debug;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;

use rustix::fs::FallocateFlags;

/// A file. A write survives a power cut only after a later `sync`.
pub(crate) trait Disk: Debug + Send + Sync {
    fn len(&self) -> io::Result<u64>;
    /// Fills `bytes` from offset `at`. Fails if the file is too short.
    fn read(&self, at: u64, bytes: &mut [u8]) -> io::Result<()>;
    fn write(&self, at: u64, bytes: &[u8]) -> io::Result<()>;
    /// Truncates the file, or extends it with zeros.
    fn set_len(&self, len: u64) -> io::Result<()>;
    /// Makes all writes and the file's length durable.
    fn sync(&self) -> io::Result<()>;
}

/// Whether a write failed for lack of space.
pub(crate) fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded | ErrorKind::FileTooLarge)
}

impl Disk for File {
    fn len(&self) -> io::Result<u64> {
        Ok(self.metadata()?.len())
    }

    fn read(&self, at: u64, bytes: &mut [u8]) -> io::Result<()> {
        self.read_exact_at(bytes, at)
    }

    fn write(&self, at: u64, bytes: &[u8]) -> io::Result<()> {
        self.write_all_at(bytes, at)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let old = self.metadata()?.len();
        // Preallocated space stays writable when other programs fill the disk. On macOS, each call would reserve the
        // whole new length again, because `F_PREALLOCATE` counts from the end of the allocated space.
        let preallocates = len > old && !cfg!(target_vendor = "apple");
        if preallocates && rustix::fs::fallocate(self, FallocateFlags::empty(), old, len - old).is_ok() {
            return Ok(());
        }
        // Preallocation failed or is unsupported. Release any partial reservation and fall back to a sparse file.
        File::set_len(self, old.min(len))?;
        File::set_len(self, len)
    }

    fn sync(&self) -> io::Result<()> {
        crate::sync::file(self)
    }
}

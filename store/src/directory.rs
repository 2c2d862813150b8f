//! A node's directory: its name, its lock, and the creation of the log file.
//!
//! `lock` is an empty file, locked by the process that uses the directory. `records` is the log. It is created under a
//! temporary name and renamed once it is complete and durable. An empty or truncated `records` is therefore corrupt,
//! and a directory without one has never stored a record.

use std::fmt::{self, Display, Formatter, Write};
use std::fs::{self, DirBuilder, File, OpenOptions, TryLockError};
use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::disk::Disk;
use crate::log::{Log, Refusal};
use crate::{front, sync};

/// Why a data directory cannot be opened. The directory is left unchanged.
#[derive(Debug)]
#[non_exhaustive]
pub enum OpenError {
    /// Another process uses the directory.
    InUse(PathBuf),
    /// The directory belongs to the node with this id.
    Foreign(PathBuf, String),
    /// The directory has this unsupported format version.
    Version(PathBuf, u32),
    /// A file in the directory is corrupt, as described by the string.
    Damaged(PathBuf, String),
    /// An I/O error, such as missing permissions.
    Io(PathBuf, io::Error),
}

impl Display for OpenError {
    fn fmt(&self, to: &mut Formatter<'_>) -> fmt::Result {
        match self {
            OpenError::InUse(path) => write!(to, "another process uses the data directory {}", path.display()),
            OpenError::Foreign(path, node) => {
                write!(to, "the data directory {} belongs to node {node:?}", path.display())
            }
            OpenError::Version(path, version) => write!(
                to,
                "the data directory {} has format {version}, and this version reads format {}",
                path.display(),
                front::VERSION
            ),
            OpenError::Damaged(path, what) => write!(to, "the data directory {} is damaged: {what}", path.display()),
            OpenError::Io(path, error) => write!(to, "the data directory {} cannot be used: {error}", path.display()),
        }
    }
}

impl std::error::Error for OpenError {}

/// Why [`Directory::read`] stopped before the last record.
#[derive(Debug)]
#[non_exhaustive]
pub enum ReadError<E> {
    /// The directory cannot be read.
    Directory(OpenError),
    /// The callback returned this error.
    Refused(E),
}

impl<E: Display> Display for ReadError<E> {
    fn fmt(&self, to: &mut Formatter<'_>) -> fmt::Result {
        match self {
            ReadError::Directory(error) => error.fmt(to),
            ReadError::Refused(error) => error.fmt(to),
        }
    }
}

impl<E: fmt::Debug + Display> std::error::Error for ReadError<E> {}

/// Why a record was not appended.
#[derive(Debug)]
pub enum AppendError {
    /// The disk is full and the record was not written. Retry later with the same number.
    NoRoom,
    /// The disk's content is unknown. All further appends fail, and the process must exit.
    Failed(io::Error),
}

impl Display for AppendError {
    fn fmt(&self, to: &mut Formatter<'_>) -> fmt::Result {
        match self {
            AppendError::NoRoom => write!(to, "the disk of the data directory is full"),
            AppendError::Failed(error) => write!(to, "the data directory has failed: {error}"),
        }
    }
}

impl std::error::Error for AppendError {}

/// The data directory of one node, locked for this process.
#[derive(Debug)]
pub struct Directory {
    path: PathBuf,
    log: Log,
    _lock: Lock,
}

/// A directory lock. It is released explicitly rather than by closing the file, because a freshly forked child briefly
/// keeps the file open.
#[derive(Debug)]
struct Lock(File);

impl Drop for Lock {
    fn drop(&mut self) {
        // If unlocking fails, closing the file releases the lock.
        let _ = self.0.unlock();
    }
}

impl Directory {
    /// Opens and verifies the directory of `node` in `parent`, creating it if necessary.
    pub fn open(parent: &Path, node: &str) -> Result<Directory, OpenError> {
        let path = parent.join(folder_name(node));
        let io_error = |error| OpenError::Io(path.clone(), error);

        // Only the owner may read the data.
        DirBuilder::new().recursive(true).mode(0o700).create(&path).map_err(io_error)?;

        let lock = OpenOptions::new().create(true).append(true).open(path.join("lock")).map_err(io_error)?;
        let lock = match lock.try_lock() {
            Ok(()) => Lock(lock),
            Err(TryLockError::WouldBlock) => return Err(OpenError::InUse(path)),
            Err(TryLockError::Error(error)) => return Err(io_error(error)),
        };

        match open_log(&path, node) {
            Ok(log) => Ok(Directory { path, log, _lock: lock }),
            Err(refusal) => Err(open_error(&path, refusal)),
        }
    }

    /// Returns the path of the node's directory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Passes every live record to `each`, in order, after verifying its checksum.
    pub fn read<E>(&self, mut each: impl FnMut(u64, &[u8]) -> Result<(), E>) -> Result<(), ReadError<E>> {
        self.log.read(
            |number, bytes| each(number, bytes).map_err(ReadError::Refused),
            |refusal| ReadError::Directory(open_error(&self.path, refusal)),
        )
    }

    /// Returns the number that the next record must have, starting at 1.
    pub fn next_number(&self) -> u64 {
        self.log.next_number()
    }

    /// Atomically appends a record and drops the records before `forget_before`. Both are durable when this returns
    /// `Ok`. The new record itself is never dropped.
    pub fn append(&mut self, number: u64, bytes: &[u8], forget_before: u64) -> Result<(), AppendError> {
        self.log.append(number, bytes, forget_before)
    }
}

fn open_error(path: &Path, refusal: Refusal) -> OpenError {
    let path = path.to_owned();
    match refusal {
        Refusal::Foreign(node) => OpenError::Foreign(path, node),
        Refusal::Version(version) => OpenError::Version(path, version),
        Refusal::Damaged(what) => OpenError::Damaged(path, what),
        Refusal::Io(error) => OpenError::Io(path, error),
    }
}

/// Converts a node id to a directory name by percent-encoding all bytes except letters, digits, `-` and `_`.
fn folder_name(node: &str) -> String {
    let mut name = String::with_capacity(node.len());
    for byte in node.bytes() {
        if byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_') {
            name.push(byte.into());
        } else {
            // Writing to a `String` cannot fail.
            let _ = write!(name, "%{byte:02x}");
        }
    }
    if name.is_empty() { "%".to_owned() } else { name }
}

/// Opens the log in a directory, creating it if necessary.
fn open_log(folder: &Path, node: &str) -> Result<Log, Refusal> {
    let path = folder.join("records");
    let mut options = OpenOptions::new();
    options.read(true).write(true);

    if !path.try_exists()? {
        let unfinished = folder.join("records.new");
        let disk: Arc<dyn Disk> = Arc::new(options.clone().create(true).truncate(true).open(&unfinished)?);
        Log::create(&disk, node, random_key())?;
        folder.ancestors().skip(1).try_for_each(sync::folder)?;
        fs::rename(unfinished, &path)?;
    }

    // Sync even if the log existed: an earlier process may have been killed between the rename and this sync.
    sync::folder(folder)?;

    let file = options.open(&path)?;
    drop_cache(&file)?;
    Log::open(Arc::new(file), node)
}

/// Makes later reads come from the disk. After a failed sync, Linux keeps the lost writes in its page cache and
/// considers them clean.
fn drop_cache(file: &File) -> io::Result<()> {
    sync::file(file)?;
    // Only clean pages are dropped. macOS and file systems without `fadvise` keep reading from the cache.
    #[cfg(not(target_vendor = "apple"))]
    let _ = rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed);
    Ok(())
}

/// Returns an unpredictable key, using the standard library's OS-seeded hasher.
fn random_key() -> u32 {
    RandomState::new().hash_one(0) as u32
}

//! Gives the nodes of a run their own working directory and `TMPDIR`, so that overlapping runs share no file. A run
//! that is alone needs neither.
//!
//! The working directory starts with a link to each entry of the user's. Relative paths therefore still work, in
//! arguments such as `node.py`, in wrapper scripts and in Java's class path.

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::os::unix::fs::symlink;
use std::path::{Component, Path, PathBuf};
use std::process::Command;
use std::{fs, io};

use tempfile::TempDir;

/// The most entries that the user's directory may have.
const MAX_LINKS: usize = 50_000;

/// The folders of one run. Dropping this removes everything but what the nodes have left in the working directory.
#[derive(Debug)]
pub(super) struct Folders {
    origin: PathBuf,
    work: PathBuf,
    /// Not in the results, because runtimes create sockets here, whose paths are limited to about 100 bytes.
    temporary: TempDir,
    /// The names of the links in `work`.
    linked: BTreeSet<OsString>,
}

impl Folders {
    /// Creates the working directory in `results`. `origin` is the user's. Both paths are absolute.
    pub(super) fn create(origin: &Path, results: &Path) -> io::Result<Self> {
        // A directory that cannot be listed gets no links.
        let entries = fs::read_dir(origin).into_iter().flatten().flatten();
        let names: Vec<OsString> = entries.map(|entry| entry.file_name()).take(MAX_LINKS + 1).collect();
        if names.len() > MAX_LINKS {
            let origin = origin.display();
            let why = format!("{origin} has more than {MAX_LINKS} entries; start the lab in a smaller directory");
            return Err(io::Error::other(why));
        }

        let work = results.join("work");
        fs::create_dir(&work)?;
        let temporary = TempDir::with_prefix("lab")?;

        let mut linked = BTreeSet::new();
        for name in names.into_iter().filter(|name| !is_named_after_a_node(name)) {
            // On a file system without links, only paths in arguments work.
            let link = symlink(origin.join(&name), work.join(&name));
            if link.is_ok() {
                linked.insert(name);
            }
        }
        Ok(Self { origin: origin.to_owned(), work, temporary, linked })
    }

    pub(super) fn configure(&self, command: &mut Command) {
        command.current_dir(&self.work).env("PWD", &self.work).env("TMPDIR", self.temporary.path());
    }

    /// Makes an argument absolute if it names a file of the user that no link leads to, such as `../node.py`.
    pub(super) fn resolve(&self, argument: OsString) -> OsString {
        let first = Path::new(&argument).components().find(|part| *part != Component::CurDir);
        let is_reachable = first.is_none_or(|first| self.linked.contains(first.as_os_str()));

        let original = self.origin.join(&argument);
        if is_reachable || !original.exists() { argument } else { original.into() }
    }
}

/// Whether a name such as `n0.count` marks the state of a node from an earlier run. A link would share it again.
fn is_named_after_a_node(name: &OsStr) -> bool {
    let is_node = |word: &str| word.strip_prefix('n').is_some_and(|number| number.parse::<usize>().is_ok());
    name.to_string_lossy().split(|letter: char| !letter.is_alphanumeric()).any(is_node)
}

impl Drop for Folders {
    fn drop(&mut self) {
        // Whatever cannot be removed is harmless. A node may have replaced a link with a file of its own.
        for link in self.linked.iter().map(|name| self.work.join(name)).filter(|path| path.is_symlink()) {
            let _ = fs::remove_file(link);
        }
        let _ = fs::remove_dir(&self.work);
    }
}

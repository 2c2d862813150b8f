//! Finds the files that nodes keep under their own names. Runs that overlap have nodes of the same names, so they
//! overwrite each other's files.

use std::collections::VecDeque;
use std::fs::{self, DirEntry};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use super::host::shared_folders;
use super::units::node_number;

/// Reaches `data/n0/state`, but not `results/RUN/nodes/n0.log` of another lab.
const MAX_DEPTH: usize = 3;
/// The number of entries that are examined under each shared folder.
const MAX_ENTRIES: usize = 10_000;
/// A path with one of these words is taken for a log, which no node reads.
const LOG_WORDS: [&str; 4] = ["log", "logs", "debug", "stderr"];

/// Describes the files that the nodes of some runs may have written.
pub(super) struct Search<'a> {
    pub(super) nodes: usize,
    pub(super) since: SystemTime,
    /// The results of these runs, where the lab itself writes a log for each node.
    pub(super) results: Vec<&'a Path>,
}

impl Search<'_> {
    /// A file that has changed during the runs, and whose path has the name of a node. Another node must have such a
    /// file too, because a single one may belong to any program.
    pub(super) fn find(&self) -> Option<PathBuf> {
        shared_folders().iter().find_map(|folder| self.find_under(folder))
    }

    /// Searches breadth first, so that a large subfolder does not use up the limit.
    fn find_under(&self, root: &Path) -> Option<PathBuf> {
        let mut folders = VecDeque::from([PathBuf::new()]);
        let mut remaining = MAX_ENTRIES;
        let mut first_owner = None;
        while let Some(folder) = folders.pop_front() {
            let entries = fs::read_dir(root.join(&folder)).into_iter().flatten().flatten();
            for entry in entries {
                remaining = remaining.checked_sub(1)?;

                let path = folder.join(entry.file_name());
                let is_folder = entry.file_type().is_ok_and(|kind| kind.is_dir());
                if !is_folder
                    && let Some(owner) = self.owner(&path)
                    && self.has_changed(&entry)
                {
                    if first_owner.is_some_and(|first| first != owner) {
                        return Some(root.join(path));
                    }
                    first_owner = Some(owner);
                }
                if is_folder && path.components().count() < MAX_DEPTH && !self.is_result(&entry) {
                    folders.push_back(path);
                }
            }
        }
        None
    }

    /// The node that a path names. `None` for a log.
    fn owner(&self, path: &Path) -> Option<usize> {
        let path = path.to_string_lossy();
        let mut words = path.split(|letter: char| !letter.is_alphanumeric());
        if words.clone().any(|word| LOG_WORDS.contains(&word)) {
            return None;
        }
        words.find_map(|word| node_number(word, self.nodes))
    }

    fn has_changed(&self, entry: &DirEntry) -> bool {
        entry.metadata().and_then(|data| data.modified()).is_ok_and(|modified| modified >= self.since)
    }

    fn is_result(&self, entry: &DirEntry) -> bool {
        self.results.iter().any(|folder| folder.file_name() == Some(&entry.file_name()))
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::path;
    use super::*;

    fn is_found_after_writing(files: &[&str]) -> bool {
        for file in files.iter().map(|file| path(file)) {
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, "").unwrap();
        }
        Search { nodes: 3, since: SystemTime::UNIX_EPOCH, results: Vec::new() }.find().is_some()
    }

    #[test]
    fn logs_are_not_shared_files() {
        assert!(!is_found_after_writing(&["n0.log", "n1.log", "logs/n0.txt", "logs/n1.txt"]));
    }

    #[test]
    fn two_nodes_must_have_a_file() {
        assert!(!is_found_after_writing(&["other/run-n1.txt", "data/n1/state"]));
        assert!(is_found_after_writing(&["data/n0/state"]));
    }
}

//! Decides whether the runs of a user's program may overlap.
//!
//! Overlapping runs have nodes of the same names, so each run needs its own folders. That does not suit a program that
//! works only in the user's directory, or that keeps its state elsewhere. A short trial recognizes both.
//!
//! The decision precedes the runs that are judged, so a stray file can cost time, but never changes a verdict.

use std::collections::VecDeque;
use std::fs::{self, DirEntry};
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicUsize;
use std::time::SystemTime;

use super::candidate::Candidate;
use super::host;
use super::test::{self, Options, Tested};
use super::units::node_number;
use crate::settings::Settings;

/// Reaches `data/n0/state`, but not the files of another lab's nodes, which are one level deeper.
const MAX_DEPTH: usize = 3;
/// The number of entries that are examined under each folder.
const MAX_ENTRIES: usize = 10_000;
/// A path with one of these words is taken for a log, which no node reads.
const LOG_WORDS: [&str; 4] = ["log", "logs", "debug", "stderr"];

/// What a trial has shown.
pub(super) enum Plan {
    /// The runs may overlap, each in its own folders.
    Overlap,
    /// The runs must take turns in the user's directory, for this reason.
    TakeTurns(String),
    /// The program fails even without faults.
    Failed(Box<Tested>),
}

/// Tries a program in folders of its own, and in the user's directory if it fails there. Any failure counts, because
/// a program that misses its files can exit, reply with errors or stay silent.
pub(super) fn plan(
    options: &Options,
    settings: &Settings,
    candidate: &Candidate,
    stop: &AtomicUsize,
) -> Result<Plan, String> {
    let trial =
        |has_own_folders| test::trial(options, settings, &Candidate { has_own_folders, ..candidate.clone() }, stop);

    let started = SystemTime::now();
    let Some(failed) = trial(true)? else {
        let shared = find_node_file(&candidate.origin, settings.nodes, started);
        return Ok(shared.map_or(Plan::Overlap, |file| Plan::TakeTurns(format!("they would share {}", file.display()))));
    };
    if let Some(in_place) = trial(false)? {
        failed.discard();
        return Ok(Plan::Failed(in_place.into()));
    }

    // A node that fails only sometimes must not be taken for one that needs the user's directory.
    let Some(again) = trial(true)? else { return Ok(Plan::Failed(failed.into())) };
    again.discard();
    failed.discard();
    Ok(Plan::TakeTurns("the nodes work only in this directory".to_owned()))
}

/// A file in the user's directory or the temporary one that has changed recently, and whose path names a node.
fn find_node_file(origin: &Path, nodes: usize, since: SystemTime) -> Option<PathBuf> {
    let mut roots = std::iter::once(origin.to_owned()).chain(host::temporary_folders());
    roots.find_map(|root| find_under(&root, nodes, since))
}

/// Searches breadth first, so that a large subfolder does not use up the limit.
fn find_under(root: &Path, nodes: usize, since: SystemTime) -> Option<PathBuf> {
    let has_changed = |entry: &DirEntry| entry.metadata().and_then(|data| data.modified()).is_ok_and(|at| at >= since);

    let mut folders = VecDeque::from([PathBuf::new()]);
    let mut remaining = MAX_ENTRIES;
    while let Some(folder) = folders.pop_front() {
        for entry in fs::read_dir(root.join(&folder)).into_iter().flatten().flatten() {
            remaining = remaining.checked_sub(1)?;

            let path = folder.join(entry.file_name());
            let is_folder = entry.file_type().is_ok_and(|kind| kind.is_dir());
            if !is_folder && names_state_of_node(&path, nodes) && has_changed(&entry) {
                return Some(root.join(path));
            }
            if is_folder && path.components().count() < MAX_DEPTH {
                folders.push_back(path);
            }
        }
    }
    None
}

fn names_state_of_node(path: &Path, nodes: usize) -> bool {
    let path = path.to_string_lossy();
    let words = || path.split(|letter: char| !letter.is_alphanumeric());
    words().any(|word| node_number(word, nodes).is_some()) && !words().any(|word| LOG_WORDS.contains(&word))
}

//! The JSON files that the peer manager keeps in the data directory. The node works without them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rumormill_store::sync;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::address_book::AddressBook;
use crate::protocol::AddressEntry;
use crate::quorum::{Origin, origin_of};
use crate::task;

const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// What a node has learned about its cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct ClusterState {
    pub(super) ids: BTreeSet<u64>,
    /// The string limit of each peer.
    pub(super) text_bytes: BTreeMap<Arc<str>, usize>,
    /// The directory in which the node was last connected to its cluster.
    pub(super) origin: Option<Origin>,
    /// The node has started without data, and its disk has at most a part of the cluster's.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_incomplete: bool,
}

/// A file with at most one write in flight.
#[derive(Debug)]
struct StateFile {
    path: PathBuf,
    writing: Option<JoinHandle<()>>,
}

impl StateFile {
    fn is_idle(&self) -> bool {
        self.writing.as_ref().is_none_or(JoinHandle::is_finished)
    }

    /// The file must be idle.
    fn start_write(&mut self, contents: impl Serialize + Send + 'static) {
        let path = self.path.clone();
        self.writing = Some(task::spawn_blocking(move || write(&path, &contents)));
    }

    async fn flush(&mut self) {
        let Some(writing) = &mut self.writing else { return };
        let has_ended = timeout(FLUSH_TIMEOUT, writing).await.is_ok();
        if has_ended {
            self.writing = None;
        }
    }
}

/// The files of one data directory.
#[derive(Debug)]
pub(super) struct StateFiles {
    addresses: StateFile,
    cluster: StateFile,
    /// The state that was last read or passed to a write.
    pub(super) saved_cluster: ClusterState,
    pub(super) origin: Option<Origin>,
    /// The files were saved in another directory.
    pub(super) is_copy: bool,
}

impl StateFiles {
    /// Also returns the saved addresses. A node that restarts without seeds finds its peers only there.
    pub(super) fn open(folder: &Path) -> (Self, Vec<AddressEntry>) {
        let addresses = StateFile { path: folder.join("addresses.json"), writing: None };
        let cluster = StateFile { path: folder.join("cluster.json"), writing: None };
        let entries = read(&addresses.path);
        let saved_cluster: ClusterState = read(&cluster.path);
        let origin = origin_of(folder).unwrap_or(None);
        let is_copy = saved_cluster.origin.is_some_and(|saved| Some(saved) != origin);
        (Self { addresses, cluster, saved_cluster, origin, is_copy }, entries)
    }

    /// Starts writes for what has changed. A change during a write is saved by a later call.
    pub(super) fn save(&mut self, address_book: &mut AddressBook, cluster: Option<ClusterState>) {
        if self.addresses.is_idle()
            && let Some(entries) = address_book.take_unsaved()
        {
            self.addresses.start_write(entries);
        }

        if self.cluster.is_idle()
            && let Some(state) = cluster
            && state != self.saved_cluster
        {
            self.saved_cluster.clone_from(&state);
            self.cluster.start_write(state);
        }
    }

    /// Saves everything, and waits for the writes.
    pub(super) async fn close(mut self, address_book: &mut AddressBook, cluster: Option<ClusterState>) {
        // A file with a write in flight would skip its latest changes.
        tokio::join!(self.addresses.flush(), self.cluster.flush());
        self.save(address_book, cluster);
        tokio::join!(self.addresses.flush(), self.cluster.flush());
    }
}

/// Returns the default if the file is missing or damaged.
fn read<T: DeserializeOwned + Default>(path: &Path) -> T {
    let contents = fs::read(path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
    if let Err(error) = &contents
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!("{}: {error}: ignoring the file", path.display());
    }
    contents.unwrap_or_default()
}

/// Replaces the file atomically. Blocks. A failure is logged, and the next change tries again.
fn write(path: &Path, contents: &impl Serialize) {
    let replace = || {
        let new = path.with_extension("json.new");
        let mut file = File::create(&new)?;
        file.write_all(&serde_json::to_vec_pretty(contents)?)?;
        sync::file(&file)?;

        fs::rename(new, path)?;
        // Otherwise a power cut could restore the previous file.
        path.parent().map_or(Ok(()), sync::folder)
    };
    if let Err(error) = replace() {
        tracing::warn!("{}: {error}: the file was not saved", path.display());
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use super::*;

    fn open(folder: &Path) -> (StateFiles, AddressBook) {
        let (files, entries) = StateFiles::open(folder);
        (files, AddressBook::new("n1".into(), 1, Vec::new(), entries))
    }

    #[tokio::test]
    async fn late_changes_survive_a_shutdown_and_a_damaged_file_is_ignored() {
        let folder = std::env::temp_dir().join(format!("rumormill-state-files-{}", std::process::id()));
        fs::create_dir_all(&folder).unwrap();
        let [announced, observed] = [2, 5].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
        let state = ClusterState { ids: [7].into(), ..ClusterState::default() };
        let (mut files, mut book) = open(&folder);

        // On this runtime's single thread, these tasks cannot finish before the first `await`.
        files.addresses.writing = Some(tokio::spawn(async {}));
        files.cluster.writing = Some(tokio::spawn(async {}));
        book.merge(AddressEntry { name: "n2".into(), born: 1, revision: 0, addresses: vec![announced] });
        book.observe(&"n2".into(), observed);
        files.save(&mut book, Some(state.clone()));
        files.close(&mut book, Some(state.clone())).await;
        assert!(book.take_unsaved().is_none());

        let (files, book) = open(&folder);
        assert_eq!(files.saved_cluster, state);
        assert_eq!(book.addresses("n2"), [observed, announced]);

        fs::write(folder.join("addresses.json"), "[{").unwrap();
        assert_eq!(open(&folder).1.addresses("n2"), []);
        fs::remove_dir_all(folder).unwrap();
    }
}

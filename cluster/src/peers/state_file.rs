//! The JSON files that the peer manager keeps in the data directory. The node works without them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::task::JoinHandle;
use tokio::time::timeout;

const CLUSTER_FILE: &str = "cluster.json";
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// What a node has learned about its cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct ClusterState {
    pub(super) ids: BTreeSet<u64>,
    /// The string limit of each peer.
    pub(super) text_bytes: BTreeMap<Arc<str>, usize>,
}

/// Keeps a [`ClusterState`] on disk.
#[derive(Debug)]
pub(super) struct ClusterFile {
    path: PathBuf,
    /// The state that was last read or passed to a write.
    pub(super) saved: ClusterState,
    saving: Option<JoinHandle<()>>,
}

impl ClusterFile {
    pub(super) fn open(folder: &Path) -> Self {
        let path = folder.join(CLUSTER_FILE);
        Self { saved: read(&path), path, saving: None }
    }

    /// Starts a write if the state has changed. While a write is in flight, a later call has to repeat the state.
    pub(super) fn save(&mut self, state: ClusterState) {
        if state != self.saved && self.saving.as_ref().is_none_or(JoinHandle::is_finished) {
            self.saved = state.clone();
            let path = self.path.clone();
            self.saving = Some(tokio::task::spawn_blocking(move || write(&path, &state)));
        }
    }

    /// Waits for the write in flight.
    pub(super) async fn flush(&mut self) {
        if let Some(saving) = self.saving.take() {
            let _ = timeout(FLUSH_TIMEOUT, saving).await;
        }
    }
}

/// Returns the default if the file is missing or damaged.
pub(super) fn read<T: DeserializeOwned + Default>(path: &Path) -> T {
    fs::read(path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)).unwrap_or_else(|error| {
        if error.kind() != io::ErrorKind::NotFound {
            tracing::warn!("{}: {error}: ignoring the file", path.display());
        }
        T::default()
    })
}

/// Replaces the file atomically. Blocks. A failure is logged, and the next change tries again.
pub(super) fn write(path: &Path, contents: &impl Serialize) {
    let replace = || {
        let new = path.with_extension("json.new");
        let mut file = File::create(&new)?;
        file.write_all(&serde_json::to_vec_pretty(contents)?)?;
        file.sync_all()?;
        fs::rename(new, path)?;
        // Otherwise a power cut could restore the previous file.
        path.parent().map_or(Ok(()), |folder| File::open(folder)?.sync_all())
    };
    if let Err(error) = replace() {
        tracing::warn!("{}: {error}: the file was not saved", path.display());
    }
}

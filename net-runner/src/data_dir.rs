//! Chooses the data directory, and the name under which the node finds its data there.

use std::path::{Path, PathBuf};

use rumormill_cluster::runner::data_dir::{describe_other_names, other_names};
use rumormill_cluster::runner::identity::host_name;

/// Follows every failure to open the default directory, which the user may not know of.
pub(crate) const CHOICES: &str = "--data-dir DIR chooses another directory, and --data-dir off keeps the data in memory \
    only. Nodes that share a directory each need their own --name";

/// The directory of a node without `--data-dir`.
///
/// # Errors
/// The environment names no place for it.
pub(crate) fn default() -> Result<PathBuf, String> {
    // The XDG specification ignores a relative path, with which the data would depend on the working directory.
    let absolute = |variable| std::env::var_os(variable).map(PathBuf::from).filter(|path| path.is_absolute());
    let state = absolute("XDG_STATE_HOME").or_else(|| Some(absolute("HOME")?.join(".local/state")));

    let missing = "there is no place for the data, because neither XDG_STATE_HOME nor HOME is an absolute path. \
                   --data-dir DIR chooses a directory, and --data-dir off keeps the data in memory only";
    state.map(|state| state.join("rumormill")).ok_or_else(|| missing.into())
}

/// The name of a node without `--name`. After a change of the host name, a standalone node keeps its previous one.
///
/// # Errors
/// The directory has data that may be this node's. A member does not take its name, because the directory may be
/// shared with that member or copied from it.
pub(crate) fn name(data_dir: &Path, host_name: &str, is_standalone: bool) -> Result<String, String> {
    match &other_names(data_dir, host_name)[..] {
        [] => Ok(host_name.to_owned()),
        [previous] if is_standalone => Ok(previous.clone()),
        others => Err(describe_other_names(data_dir, host_name, others)),
    }
}

/// Warns if the node `name` is about to start empty beside the data that it would have without `--name`.
pub(crate) fn warn_of_unnamed_data(data_dir: &Path, name: &str) {
    let others = other_names(data_dir, name);
    if let Some(host_name) = host_name().filter(|host_name| others.contains(host_name)) {
        tracing::warn!(
            "{name} starts empty, although {} has the data of {host_name}, which is the name of a node without \
             --name. To keep that data, pass --name {host_name}",
            data_dir.display()
        );
    }
}

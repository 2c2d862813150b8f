//! What the service and the library check before they open a data directory.

use std::path::Path;

/// The number of names that an error lists.
const NAMES_SHOWN_MAX: usize = 10;

/// The nodes that have data in a directory in which the node `name` has none, sorted.
///
/// If `name` is the host name, one of them may be this node: a recreated container has a new host name.
pub fn other_names(data_dir: &Path, name: &str) -> Vec<String> {
    // The store reports a directory that cannot be read.
    let folders = data_dir.read_dir().into_iter().flatten().flatten();
    // A dot is the only character of a name that the store escapes.
    let mut names: Vec<_> = folders
        .filter(|folder| folder.path().join("records").is_file())
        .map(|folder| folder.file_name().to_string_lossy().replace("%2e", "."))
        .collect();
    if names.iter().any(|stored| stored == name) {
        return Vec::new();
    }

    names.sort_unstable();
    names
}

/// Why a node that is named after its host does not start beside the data of `others`.
pub fn describe_other_names(data_dir: &Path, host_name: &str, others: &[String]) -> String {
    format!(
        "{} has the data of {}, but none of {host_name}, which is this node's host name. If the host name has \
         changed, set RUMORMILL_NAME to the previous one. To start a new, empty node, set it to {host_name}",
        data_dir.display(),
        others[..others.len().min(NAMES_SHOWN_MAX)].join(", ")
    )
}

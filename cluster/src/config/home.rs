//! Expands `~` in paths that no shell has seen, such as those in a configuration file or a unit's environment.

use std::path::{Path, PathBuf};

/// Replaces a leading `~` by the home directory, unless the path exists as it is written.
///
/// # Errors
/// `HOME` is not set, or the path starts with `~USER/`.
pub fn expand_home(path: &Path) -> Result<PathBuf, String> {
    let shown = path.display();
    let rest = path.strip_prefix("~");
    if rest.is_err() && !(shown.to_string().starts_with('~') && path.components().count() > 1) {
        return Ok(path.to_owned());
    }
    if is_literal_tilde(path) {
        return Ok(path.to_owned());
    }
    let rest = rest.map_err(|_| format!("{shown}: ~USER is not supported; use an absolute path"))?;
    let home = std::env::var_os("HOME").filter(|home| !home.is_empty());
    Ok(Path::new(&home.ok_or_else(|| format!("{shown}: HOME is not set; use an absolute path"))?).join(rest))
}

/// Whether a path that starts with `~` exists as it is written, and warns if so. Version 0.1.1 took `~` for a directory
/// name.
fn is_literal_tilde(path: &Path) -> bool {
    if !path.exists() {
        return false;
    }
    let literal = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let (shown, literal) = (path.display(), literal.display());
    tracing::warn!(
        target: "rumormill_cluster::compat",
        "{shown}: `~` is a literal name here, not a home directory, because {literal} already exists"
    );
    true
}

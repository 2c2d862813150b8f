//! Interprets the paths in options, so that the node, the service and the library read a shared variable alike.

use std::path::{Path, PathBuf};

/// Whether the value of an option that takes a path is the word `off`. `./off` is a path.
#[must_use]
pub fn is_off(path: &Path) -> bool {
    path.as_os_str().as_encoded_bytes().trim_ascii().eq_ignore_ascii_case(b"off")
}

/// Replaces a leading `~` by the home directory, unless the path exists as it is written. No shell has done that for a
/// path in a configuration file or a unit's environment.
///
/// # Errors
/// `HOME` is not set, or the path starts with `~USER/`.
pub fn expand_home(path: &Path) -> Result<PathBuf, String> {
    let shown = path.display();
    let rest = path.strip_prefix("~");
    let starts_with_home = rest.is_ok() || shown.to_string().starts_with('~') && path.components().count() > 1;
    if !starts_with_home {
        return Ok(path.to_owned());
    }

    // Version 0.1.1 took `~` for a directory name. A node whose data is there would otherwise start empty.
    if path.exists() {
        warn_of_literal_tilde(path);
        return Ok(path.to_owned());
    }

    // This path is not quoted, because it may be a passphrase that was passed in place of its file.
    let rest = rest.map_err(|_| "~USER is not supported at the start of a path; use an absolute path")?;
    let home = std::env::var_os("HOME").filter(|home| !home.is_empty());
    let home = home.ok_or_else(|| format!("{shown}: HOME is not set; use an absolute path"))?;
    Ok(Path::new(&home).join(rest))
}

fn warn_of_literal_tilde(path: &Path) {
    let literal = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let literal = literal.display();
    let shown = path.display();
    tracing::warn!(
        target: "rumormill_cluster::compat",
        "{shown}: `~` is a literal name here, not a home directory, because {literal} already exists"
    );
}

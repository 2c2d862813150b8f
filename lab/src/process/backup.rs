//! Copies, restores and removes the data directory of a node that is not running.

use std::path::{Path, PathBuf};
use std::{fs, io};

/// Copies a data directory to a sibling directory, replacing any earlier backup.
pub(super) fn save(data: &Path) -> io::Result<()> {
    replace(data, &backup_of(data))
}

/// Replaces a data directory with its backup.
pub(super) fn restore(data: &Path) -> io::Result<()> {
    replace(&backup_of(data), data)
}

/// Removes a directory if it exists.
pub(super) fn remove(directory: &Path) -> io::Result<()> {
    match fs::remove_dir_all(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

fn backup_of(data: &Path) -> PathBuf {
    data.with_extension("backup")
}

/// Makes `to` a copy of `from`. Only regular files and directories are copied.
fn replace(from: &Path, to: &Path) -> io::Result<()> {
    remove(to)?;
    fs::create_dir_all(to)?;

    // The directory is missing after `lose-disk`.
    if !from.exists() {
        return Ok(());
    }

    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let kind = entry.file_type()?;
        let copy = to.join(entry.file_name());
        if kind.is_dir() {
            replace(&entry.path(), &copy)?;
        } else if kind.is_file() {
            fs::copy(entry.path(), copy)?;
        }
    }
    Ok(())
}

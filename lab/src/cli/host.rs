//! The command line, the terminal, the shared folders and the driver of processes. Unit tests replace this module,
//! to run whole commands in virtual time.

pub(super) use std::env::{args_os, current_dir};
pub(super) use std::io::stdout;
use std::path::PathBuf;

pub(super) use crate::process::run as run_processes;

pub(super) fn is_terminal() -> bool {
    std::io::IsTerminal::is_terminal(&stdout())
}

/// The folders in which programs keep temporary files. Some ignore `TMPDIR`, as Java does.
pub(super) fn temporary_folders() -> Vec<PathBuf> {
    let mut folders = vec![std::env::temp_dir(), PathBuf::from("/tmp")];
    folders.dedup();
    folders
}

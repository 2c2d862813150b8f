//! The command line, the terminal, the shared folders and the driver of processes. Unit tests replace this module, to
//! run whole commands in virtual time.

pub(super) use std::env::args_os;
pub(super) use std::io::stdout;
use std::path::PathBuf;

pub(super) use crate::process::run as run_processes;

pub(super) fn is_terminal() -> bool {
    std::io::IsTerminal::is_terminal(&stdout())
}

/// The folders in which nodes usually keep files: the working directory, and the one for temporary files.
pub(super) fn shared_folders() -> Vec<PathBuf> {
    vec![PathBuf::from("."), std::env::temp_dir()]
}

//! The command line, the terminal, the working directory and the driver of processes. Unit tests replace this
//! module, to run whole commands in virtual time.

pub(super) use std::env::{args_os, current_dir};
pub(super) use std::io::stdout;

pub(super) use crate::process::run as run_processes;

pub(super) fn is_terminal() -> bool {
    std::io::IsTerminal::is_terminal(&stdout())
}

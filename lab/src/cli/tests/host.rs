//! Gives each test its own command line and output, and runs its nodes in virtual time.

use std::cell::RefCell;
use std::ffi::OsString;
use std::io::{self, Write};
use std::path::PathBuf;

pub(super) use crate::process::testing::run as run_processes;

thread_local! {
    pub(super) static ARGS: RefCell<Vec<OsString>> = RefCell::default();
    pub(super) static OUTPUT: RefCell<Vec<u8>> = RefCell::default();
}

pub(super) fn args_os() -> impl Iterator<Item = OsString> {
    ARGS.with_borrow(Vec::clone).into_iter()
}

pub(super) fn is_terminal() -> bool {
    false
}

/// The test's own folder stands in for the working directory, which all tests share.
pub(super) fn current_dir() -> io::Result<PathBuf> {
    Ok(super::tests::path(""))
}

/// None, because the files of other tests would make runs take turns.
pub(super) fn temporary_folders() -> Vec<PathBuf> {
    Vec::new()
}

pub(super) fn stdout() -> impl Write {
    Captured
}

struct Captured;

impl Write for Captured {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        OUTPUT.with_borrow_mut(|output| output.write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

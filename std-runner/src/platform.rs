//! Process set-up that differs between operating systems.

use std::fs::File;
use std::io::{self, IsTerminal as _, PipeReader, Read};
use std::thread;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Enough for the service's limits of HTTP and Redis clients.
const SUFFICIENT_FILES: u64 = 16_384;
/// The limit that setrlimit(2) recommends on macOS, which may refuse higher ones.
const OPEN_MAX: u64 = 10_240;

/// Raises the soft limit of open files as far as the system allows. It usually starts at 1,024 on Linux and at 256 on
/// macOS, and a Pod has no setting for it.
pub fn raise_open_files_limit() {
    let limit = getrlimit(Resource::Nofile);
    for files in higher_limits(limit) {
        let result = setrlimit(Resource::Nofile, Rlimit { current: Some(files), ..limit });
        if result.is_ok() {
            return;
        }
    }
}

/// The soft limits to try. macOS reports an infinite hard limit, but refuses an infinite soft one.
fn higher_limits(limit: Rlimit) -> impl Iterator<Item = u64> {
    let highest = limit.maximum.unwrap_or(SUFFICIENT_FILES);
    let is_higher = move |files: &u64| limit.current.is_some_and(|current| *files > current);
    [highest, OPEN_MAX].into_iter().filter(move |files| *files <= highest).filter(is_higher)
}

/// On macOS, replaces a terminal on stdin with a pipe. `poll` returns immediately for `/dev/tty` there, and the read
/// that follows would block all timers.
pub(crate) fn make_stdin_pollable() -> io::Result<()> {
    if cfg!(target_vendor = "apple") && io::stdin().is_terminal() {
        let terminal = File::from(rustix::stdio::stdin().try_clone_to_owned()?);
        rustix::stdio::dup2_stdin(pipe_from(terminal)?)?;
    }
    Ok(())
}

fn pipe_from(mut source: impl Read + Send + 'static) -> io::Result<PipeReader> {
    let (reader, mut writer) = io::pipe()?;
    thread::Builder::new().name("stdin".into()).spawn(move || {
        if let Err(error) = io::copy(&mut source, &mut writer) {
            tracing::warn!(%error, "cannot read from the terminal");
        }
    })?;
    Ok(reader)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_requested_limit_is_finite_and_never_lower() {
        let tried = |current, maximum| higher_limits(Rlimit { current, maximum }).collect::<Vec<_>>();
        assert_eq!(tried(Some(256), None), [16_384, 10_240]);
        assert_eq!(tried(Some(256), Some(1_024)), [1_024]);
        assert_eq!(tried(Some(20_000), Some(524_288)), [524_288]);
        assert!(tried(Some(20_000), None).is_empty() && tried(None, None).is_empty());
    }

    #[test]
    fn the_pipe_delivers_all_input_and_its_end() {
        let pipe = pipe_from(io::repeat(b'\n').take(200_000)).unwrap();
        assert_eq!(io::read_to_string(pipe).unwrap().len(), 200_000);
    }
}

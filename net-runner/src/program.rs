//! Chooses between a node and the subcommands, and turns the result into an exit status.

use std::ffi::OsString;
use std::process::ExitCode;

use rumormill_cluster::runner::identity;
use tokio::signal::unix::{SignalKind, signal};

use crate::failure::Failure;
use crate::options::{self, ServiceOptions};
use crate::service::run_service;
use crate::{ctl, demo};

/// Runs `rumormill-net` with the arguments of the process.
pub fn main() -> ExitCode {
    let args: Vec<OsString> = std::env::args_os().collect();
    if args.get(1).is_some_and(|first| first == "ctl") {
        return ctl::exit_code(&args[1..]);
    }
    let done = match args.get(1).and_then(|first| first.to_str()) {
        Some("new-secret") => ctl::print(&format!("{}\n", identity::new_secret())),
        Some("public-key") => public_key(args.get(2)),
        Some("completion") => completion(args.get(2)),
        Some("demo") => demo::main(&args),
        Some(demo::NODE) => {
            demo::end_with_stdin();
            return run_node(&args[1..]);
        }
        _ => return run_node(&args),
    };
    exit_code(done.map_err(Failure::Runtime))
}

/// Prints a failure. Invalid options exit with 2, which keeps systemd from restarting the node.
fn exit_code(done: Result<(), Failure>) -> ExitCode {
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(why) => {
            eprintln!("error: {why}");
            if matches!(why, Failure::Options(_)) { ExitCode::from(2) } else { ExitCode::FAILURE }
        }
    }
}

/// Runs a node.
fn run_node(args: &[OsString]) -> ExitCode {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    crate::allocator::configure();
    // The tables reserve address space and touch little of it, but a huge page is resident as a whole. If the kernel
    // refuses, the node merely uses more memory.
    #[cfg(target_os = "linux")]
    let _ = rustix::thread::disable_transparent_huge_pages(true);
    // The Redis server warns if the limit remains too low.
    rumormill::platform::raise_open_files_limit();

    exit_code(run_until_stopped(&ServiceOptions::read(args)))
}

fn run_until_stopped(options: &ServiceOptions) -> Result<(), Failure> {
    let runtime = options.runtime().map_err(|error| Failure::Runtime(error.to_string()))?;
    // A failed `exec` leaves SIGPIPE fatal.
    let _ = runtime.block_on(async { signal(SignalKind::pipe()) });

    let result = runtime.block_on(run_service(options));
    // Dropping the runtime would wait for DNS lookups, which cannot be cancelled.
    runtime.shutdown_timeout(std::time::Duration::from_millis(500));
    result
}

/// Prints a shell's completion script.
fn completion(shell: Option<&OsString>) -> Result<(), String> {
    let shell = shell.and_then(|shell| shell.to_str()).unwrap_or_default();
    ctl::print(&options::completion(shell)?)
}

/// Prints the public key of the private key in a file.
fn public_key(path: Option<&OsString>) -> Result<(), String> {
    let path = path.ok_or("rumormill-net public-key needs the file of --key-file")?;
    let secret = identity::read_key(path.as_ref()).map_err(|why| why.to_string())?;
    ctl::print(&format!("{}\n", identity::public_key(&secret).map_err(|why| why.to_string())?))
}

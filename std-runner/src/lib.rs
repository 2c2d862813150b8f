//! The node as a process: messages on stdin and stdout, logs on stderr.
//!
//! There is no async runtime. One thread waits for input or the next timer; a second one, started on demand, writes the
//! log. With a data directory, two threads alternate between input and disk. All protocol logic is in `rumormill-core`;
//! this crate only does the I/O. The main loop is `Threads::main_loop` in `threads.rs`, and its body is
//! `Process::handle_input` in `process.rs`.

mod backlog;
mod backpressure;
mod explanation;
mod input;
#[doc(hidden)]
pub mod log;
pub mod options;
mod output;
#[doc(hidden)]
pub mod platform;
mod process;
mod report;
mod restart;
mod standstill;
mod stdio;
#[doc(hidden)]
pub mod threads;
mod warnings;

use std::io::{self, IsTerminal as _, Write as _};
use std::process::ExitCode;

use rumormill_core::Node;
use rumormill_core::data_type::Application;
use rumormill_core::storage::Heap;

/// Runs a node with these options until stdin ends or stdout is closed.
#[inline] // Only a crate that calls this function compiles a node for it.
pub fn main(options: &options::Options) -> ExitCode {
    run::<Heap>(options)
}

/// Like [`main`], with another storage. For example, `With<Heap, MyType>` adds a custom data type and its requests. The
/// storage must accept capacities chosen at runtime, as [`Heap`] does.
pub fn run<S: Application>(options: &options::Options) -> ExitCode
where
    Node<S>: Send,
{
    let node = match options.node::<S>() {
        Ok(node) => node,
        Err(error) => {
            print_to_stderr(&format!("error: {error}\n"));
            return ExitCode::from(2);
        }
    };

    if io::stdin().is_terminal() {
        let hint = format!("Reading one message per line; Ctrl-D exits. Start with: {}\n", explanation::EXAMPLE);
        print_to_stderr(&hint);
    }

    let log = options.shared.start_log();
    let code = match threads::run(node, options.shared.max_line_bytes(), options.shared.disk()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!("{error}");
            ExitCode::FAILURE
        }
    };

    log.finish();
    code
}

/// Ignores a failed write, because there is nowhere else to report it.
fn print_to_stderr(text: &str) {
    let _ = io::stderr().write_all(text.as_bytes());
}

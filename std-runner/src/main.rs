//! `rumormill`: a gossip node that speaks the Maelstrom protocol.

use std::{panic, process};

use clap::Parser as _;
use rumormill::options::Options;

fn main() -> process::ExitCode {
    // Abort on a panic in any thread, because peers would keep waiting for a half-dead node.
    let report = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        report(info);
        process::abort();
    }));

    rumormill::main(&Options::parse())
}

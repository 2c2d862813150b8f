//! The crate `rumormill`: a process of one's own, made of its parts.

use std::io;
use std::path::Path;
use std::process::ExitCode;

use clap::Parser as _;
use rumormill::disk::{Disk, Write, Written};
use rumormill::input::{BLOCK, Lines, Next};
use rumormill::log::Log;
use rumormill::options::Options;
use rumormill::output::Output;
use rumormill::report::RateLimit;
use rumormill::standstill::{BEAT, Doing, Standstill};
use rumormill_core::storage::Heap;
use rumormill_core::{Node, Transmit};

use super::{Any, at};

/// Whole programs, which would wait for their input here.
const MAIN: fn(&Options) -> ExitCode = rumormill::main;
const RUN: fn(&Options) -> ExitCode = rumormill::run::<Heap>;
const THREADS: fn(Node<Heap>, usize, Disk) -> io::Result<()> = rumormill::threads::run::<Heap>;

const INPUT: &str = r#"{"src":"c0","dest":"n1","body":{"type":"init","msg_id":1,"node_id":"n1","node_ids":["n1"]}}
this line is too long for the bound, and skipped: ....................................................................
{"src":"c1","dest":"n1","body":{"type":"add","msg_id":2,"delta":5}}
no message
{"src":"c1","dest":"n1","body":{"type":"read","msg_id":3}}"#;

fn doing(doing: Doing) -> &'static str {
    match doing {
        Doing::Waiting => "waiting",
        Doing::Handling => "handling",
        Doing::Blocked => "blocked",
    }
}

pub(super) fn run(dir: &Path) -> Result<(), Any> {
    println!("-- a process of one's own");
    println!("{}", [MAIN, RUN].len() + [THREADS].len());
    let dir = dir.join("runner");
    std::fs::create_dir_all(&dir)?;
    let options = ["rumormill", "--data-dir", dir.to_str().ok_or("a path")?, "--strategy", "relay", "--max-keys", "9"];
    let options = Options::try_parse_from(options)?;
    let log: Log = options.start_log();
    println!("{} {} {}", options.config().strategy.name(), options.limits().keys, options.log_level());
    println!("{} {}", options.max_line_bytes(), options.config().durable);
    let (mut node, mut disk) = (options.node::<Heap>()?, options.disk());
    let (mut lines, mut output, mut report) = (Lines::new(100), Output::default(), RateLimit::default());
    let mut watch = Standstill::watch();
    println!("{} {} {}", BLOCK, BEAT.as_millis(), watch.look(Doing::Waiting));
    println!("{:?}", [Doing::Waiting, Doing::Handling, Doing::Blocked].map(doing));
    let room = lines.room();
    room[..INPUT.len()].copy_from_slice(INPUT.as_bytes());
    lines.filled(INPUT.len());
    let mut has_ended = false;
    loop {
        match if has_ended { lines.rest() } else { lines.next_line() } {
            Next::Line(line) => {
                if let Err(why) = node.handle_line(at(0), line) {
                    report.rejected(&why, line);
                    println!("{why}");
                }
            }
            Next::TooLong => println!("too long"),
            Next::Stale => println!("stale"),
            Next::More if has_ended => break,
            Next::More => has_ended = true,
        }
        disk.recover(&mut node, || at(0))?;
        while let Some(write) = disk.next_write(&mut node, at(0)) {
            let write: Write = write;
            println!("is busy {} {:?}", disk.is_busy(), disk.folder());
            let written: Written = write.run();
            disk.handle_written(&mut node, at(0), written)?;
        }
        while let Some(Transmit::Reply) = node.poll_transmit(at(0), &mut output)? {}
    }
    print!("{}", std::str::from_utf8(output.bytes())?);
    println!("{} {}", output.is_empty(), output.len());
    output.clear();
    println!("{} {} {}", output.is_empty(), disk.is_on(), disk.is_full());
    println!("{} {}", disk.folder().is_some_and(|folder| folder.ends_with("n1")), lines.discard());
    log.finish();
    Ok(())
}

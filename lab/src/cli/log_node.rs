//! `rumormill-lab log-node`: the node that `test -w kafka` runs without `--bin`.

use std::io::{self, BufRead as _, Write as _};
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::thread;
use std::time::{Duration, Instant};

use clap::Args;

use super::End;
use crate::sim::log_node::{Defect, LogNode};

/// How often the node checks what its peers are missing.
const TICK: Duration = Duration::from_millis(100);

#[derive(Clone, Debug, Args)]
pub(super) struct Options {
    /// The defect to inject
    #[arg(long, value_enum, default_value = "none")]
    defect: Defect,
}

pub(super) fn run(options: &Options) -> Result<End, String> {
    let (to_node, lines) = sync_channel::<Vec<u8>>(1_024);
    thread::spawn(move || {
        for line in io::stdin().lock().split(b'\n').map_while(Result::ok) {
            if to_node.send(line).is_err() {
                return;
            }
        }
    });

    let mut node = LogNode::new(options.defect);
    let mut tick = Instant::now() + TICK;
    loop {
        let mut out = Vec::new();
        match lines.recv_timeout(tick.saturating_duration_since(Instant::now())) {
            Ok(line) => node.handle_line(&line, &mut out),
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return Ok(End::Valid),
        }
        if tick <= Instant::now() {
            tick = Instant::now() + TICK;
            node.handle_timeout(&mut out);
        }

        let mut all = out.join(&b'\n');
        if !all.is_empty() {
            all.push(b'\n');
            // The node exits when stdout is closed.
            if io::stdout().write_all(&all).and_then(|()| io::stdout().flush()).is_err() {
                return Ok(End::Valid);
            }
        }
    }
}

//! Runs random scripts of the fuzz target `overheard`, in which every second node has a released core.
//! `overhearing.py` builds this program. Its argument is the number of seeds.

use std::process::ExitCode;

use rumormill_core::id::mix;

#[allow(dead_code, reason = "only the fuzz target calls `check`")]
#[path = "../../../fuzz/src/overheard.rs"]
mod overheard;

mod released {
    use released_core as version;

    include!("../../../fuzz/src/overheard/sensor.rs");

    /// The released core cannot overhear.
    fn overhear(_: &mut Member<Field>, _: Now, _: &str, _: &[u8]) {}
}

/// One byte for the size of the cluster, and three for each of the 200 steps that a script can have.
const SCRIPT_BYTES_MAX: u64 = 601;

fn boot(at: usize, ids: &[&str], incarnation: u64, ms: u64) -> Box<dyn overheard::Sensor> {
    let boot = if at.is_multiple_of(2) { released::boot } else { overheard::current::boot };
    boot(at, ids, incarnation, ms)
}

fn passes(seed: u64) -> bool {
    let len = 1 + mix(seed) % SCRIPT_BYTES_MAX;
    let script: Vec<u8> = (0..len).map(|at| mix(seed << 16 | at) as u8).collect();
    std::panic::catch_unwind(|| overheard::check_with(&script, boot)).is_ok()
}

fn main() -> ExitCode {
    let seeds = std::env::args().nth(1).and_then(|seeds| seeds.parse().ok()).expect("the argument is a number");

    let failed: Vec<u64> = (0..seeds).filter(|seed| !passes(*seed)).collect();
    println!("{} of {seeds} seeds have failed: {failed:?}", failed.len());
    if failed.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

//! Runs the benchmarks in a build that selects only this package.
//!
//! Cargo unifies features across the selected packages. In the repository's root, the lab and the simulator would add
//! `ablation` and `rare` to the core, and the benchmarks would not measure the core as it ships.

use std::process::{Command, ExitCode};

fn main() -> std::io::Result<ExitCode> {
    // With this feature, the running Cargo command already includes the benchmarks.
    if cfg!(feature = "measure") {
        return Ok(ExitCode::SUCCESS);
    }

    let profile = if cfg!(debug_assertions) { "dev" } else { "bench" };
    let status = Command::new(env!("CARGO"))
        .args(["bench", "--package", env!("CARGO_PKG_NAME"), "--features", "measure", "--profile", profile, "--"])
        // Cargo appends `--bench` again, and criterion rejects a repeated flag.
        .args(std::env::args_os().skip(1).filter(|argument| argument != "--bench"))
        .status()?;
    Ok(if status.success() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

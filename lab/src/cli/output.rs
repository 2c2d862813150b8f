//! Output that the subcommands share: stdout and the results folder.

use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use super::host;
use crate::settings::{SECOND, Settings};

/// Points `latest` at this run's results. The link is only a convenience, so errors are ignored.
pub(super) fn link_latest(results: &Path, folder: &Path) {
    let latest = results.join("latest");
    let _ = fs::remove_file(&latest);
    if let Some(name) = folder.file_name() {
        let _ = std::os::unix::fs::symlink(name, &latest);
    }
}

/// Prints to stdout, ignoring a closed pipe.
pub(super) fn print(text: &str) -> Result<(), String> {
    match host::stdout().write_all(text.as_bytes()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(format!("stdout: {error}")),
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Warns of scheduled events that the run will not reach.
pub(super) fn warn_of_late_events(settings: &Settings) -> Result<(), String> {
    let times = settings.faults.schedule.iter().map(|event| event.at_us);
    let Some(first_us) = times.filter(|at_us| *at_us > settings.time_limit_us).min() else { return Ok(()) };

    let [first, limit] = [first_us, settings.time_limit_us].map(|us| us as f64 / SECOND as f64);
    print(&format!(
        "Warning: The events scheduled from {first} s on are skipped, because the load and all faults end at {limit} s. \
         Raise --time-limit.\n"
    ))
}

pub(super) fn is_coloured() -> bool {
    host::is_terminal() && std::env::var_os("NO_COLOR").is_none()
}

pub(super) fn width() -> u16 {
    let columns = if host::is_terminal() { comfy_table::Table::new().width() } else { None };
    columns.unwrap_or(100).clamp(60, 120)
}

/// The number of rows that a text takes in a terminal, which wraps long lines.
pub(super) fn rows(text: &str, width: usize) -> usize {
    text.lines().map(|line| line.chars().count().div_ceil(width).max(1)).sum()
}

/// Creates a folder for a run, such as `broadcast-20251121-031500`, with a numeric suffix if that name is taken.
pub(super) fn new_folder(results: &Path, settings: &Settings) -> Result<PathBuf, String> {
    let failed = |error: io::Error| format!("results cannot be written to {}: {error}", results.display());
    fs::create_dir_all(results).map_err(failed)?;

    let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let name = format!("{}-{}", settings.workload.name(), date(since_1970));
    // Bounded by the number of runs that can start in one second.
    for number in 1..10_000 {
        let folder = if number == 1 { results.join(&name) } else { results.join(format!("{name}-{number}")) };
        match fs::create_dir(&folder) {
            Ok(()) => return Ok(folder),
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            Err(error) => return Err(failed(error)),
        }
    }
    Err(format!("{} has too many runs from this second", results.display()))
}

/// Seconds since 1970 as `20251121-031500`, UTC.
pub(super) fn date(seconds: u64) -> String {
    // The formatter fails beyond the year 9999.
    const LAST_SECOND: u64 = 253_402_300_799;
    let time = std::time::UNIX_EPOCH + std::time::Duration::from_secs(seconds.min(LAST_SECOND));
    humantime::format_rfc3339_seconds(time).to_string().replace(['-', ':', 'Z'], "").replace('T', "-")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_line_takes_several_rows() {
        assert_eq!(["", "n0 → n1\n", "n0 → n10\n\nok"].map(|text| rows(text, 7)), [0, 1, 4]);
    }

    #[test]
    fn dates_match_the_calendar() {
        assert_eq!(date(0), "19700101-000000");
        assert_eq!(date(951_782_400), "20000229-000000");
        assert_eq!(date(1_700_000_000), "20231114-221320");
        assert_eq!(date(4_102_444_799), "20991231-235959");
    }
}

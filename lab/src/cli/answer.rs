//! Prints the question of an experiment, and its answer.

use std::path::Path;

use super::output::{link_latest, print, width};
use super::{End, this_command};
use crate::report::text::wrap;
use crate::studies::experiments::Answer;

pub(super) fn announce(question: &str, setup: &str) -> Result<(), String> {
    print(&format!("{question}\n{}\n", wrap(setup, usize::from(width())).join("\n")))
}

/// Writes the report into `folder`, which is in `results`, and prints the answer.
pub(super) fn present(
    answer: &Answer,
    question: &str,
    setup: &str,
    results: &Path,
    folder: &Path,
) -> Result<End, String> {
    answer.write(folder, question, setup, &this_command()).map_err(|error| format!("{}: {error}", folder.display()))?;
    link_latest(results, folder);
    print(&format!("Report: {}\n\n{}", folder.join("report.html").display(), answer.screen(width())))?;

    Ok(if answer.passed {
        End::Valid
    } else if answer.is_unknown() {
        End::Unknown
    } else {
        End::Invalid
    })
}

//! Writes the result files of a run, except the node logs, which `process` writes.

use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::path::Path;

use serde::Serialize;

use super::html::{Extras, Files};
use super::{About, Report, Run, html, plot, spacetime};
use crate::judgement::Judgement;
use crate::settings::{Micros, Settings};
use crate::trace::{Complaint, Death, FaultEvent, NetCounts};

const MAX_LINK_TARGETS: usize = 600;

/// `results.json`.
#[derive(Serialize)]
struct Results<'a> {
    date: &'a str,
    lab_version: &'static str,
    program: &'a str,
    command: &'a str,
    settings: &'a Settings,
    judgement: &'a Judgement,
    net: &'a NetCounts,
    sent_bytes: &'a [u64],
    delivered_bytes: &'a [u64],
    times: Times,
    faults: &'a [FaultEvent],
    deaths: &'a [Death],
    complaints_total: u64,
    complaints: &'a [Complaint],
    diverged: &'a [String],
}

/// The times of a run's phases.
#[derive(Serialize)]
struct Times {
    main_from_us: Micros,
    main_until_us: Micros,
    healed_us: Micros,
    final_us: Micros,
    end_us: Micros,
    converged_us: Option<Micros>,
}

impl Report<'_> {
    /// Writes `results.json`, `history.jsonl`, the plots, the spacetime diagram and `report.html` into an existing
    /// folder. Plots without data are omitted. The output is deterministic.
    ///
    /// # Errors
    /// A file cannot be written. Files already written remain.
    pub(crate) fn write_folder(&self, folder: &Path, about: &About) -> io::Result<()> {
        write_results(&folder.join("results.json"), self, about)?;
        write_history(&folder.join("history.jsonl"), self)?;

        let sheets = plot::sheets(self);
        for sheet in &sheets {
            fs::write(folder.join(format!("{}.svg", sheet.name)), sheet.standalone()?)?;
        }

        let lead = self.lead();
        let diagram = spacetime::diagram(self, lead.subject.as_ref(), about.window.as_ref(), &places(self));
        if let Some(diagram) = &diagram {
            fs::write(folder.join(format!("{}.svg", spacetime::NAME)), diagram.standalone())?;
        }

        let files = files(folder, self.settings.seats());
        let extras = Extras { about, sheets: &sheets, diagram: diagram.as_ref(), files: &files };
        fs::write(folder.join("report.html"), html::page(self, &lead, &extras)?)
    }
}

/// The nodes and times that the page links to, so that the spacetime diagram can mark them.
fn places(run: &Report<'_>) -> Vec<(usize, Micros)> {
    let evidence =
        run.judgement.findings.iter().flat_map(|diagnostic| diagnostic.evidence.places(run.history, run.trace));
    let slowest = run.judgement.slowest.iter().map(|slow| (slow.node, slow.acknowledged_us));
    let complaints = run.trace.complaints.iter().map(|complaint| (complaint.node, complaint.at_us));
    evidence.chain(slowest).chain(complaints).take(MAX_LINK_TARGETS).collect()
}

/// The files that were written during the run.
fn files(folder: &Path, nodes: usize) -> Files {
    let length = |node| fs::metadata(folder.join(format!("nodes/n{node}.log"))).ok().map(|log| log.len());
    let logs = if folder.join("nodes").is_dir() { (0..nodes).map(length).collect() } else { Vec::new() };
    Files {
        logs,
        has_messages: folder.join("messages.log").is_file(),
        has_bodies: folder.join("messages.tsv").is_file(),
    }
}

fn write_results(path: &Path, run: &Run<'_>, about: &About) -> io::Result<()> {
    let trace = run.trace;
    let results = Results {
        date: &about.date,
        lab_version: env!("CARGO_PKG_VERSION"),
        program: run.program,
        command: run.command,
        settings: run.settings,
        judgement: run.judgement,
        net: &trace.net,
        sent_bytes: &trace.sent_bytes,
        delivered_bytes: &trace.delivered_bytes,
        times: Times {
            main_from_us: trace.main_from_us,
            main_until_us: trace.main_until_us,
            healed_us: trace.healed_us,
            final_us: trace.final_us,
            end_us: trace.end_us,
            converged_us: trace.converged_us,
        },
        faults: &trace.faults,
        deaths: &trace.deaths,
        complaints_total: trace.complaints_total,
        complaints: &trace.complaints,
        diverged: &trace.diverged,
    };

    let mut file = BufWriter::new(File::create(path)?);
    serde_json::to_writer_pretty(&mut file, &results)?;
    writeln!(file)?;
    file.flush()
}

fn write_history(path: &Path, run: &Run<'_>) -> io::Result<()> {
    let mut file = BufWriter::new(File::create(path)?);
    for op in &run.history.ops {
        serde_json::to_writer(&mut file, op)?;
        writeln!(file)?;
    }
    file.flush()
}

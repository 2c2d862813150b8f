//! The result of an experiment, for the terminal and as an HTML page.

use std::path::Path;
use std::{fs, io};

use comfy_table::{CellAlignment, Table, presets};

use super::observation::Observation;
use crate::judgement::Validity;
use crate::report::page::{Page, table};
use crate::report::plot::Sheet;
use crate::report::sequence;
use crate::report::text::{escape, printable, wrap};

pub(crate) struct Answer {
    /// The table's header, followed by its rows. All columns but the first are numeric.
    pub table: Vec<Vec<String>>,
    /// The answer in a few sentences.
    pub verdict: String,
    /// Why the answer holds, in two or three sentences.
    pub reason: String,
    /// For each request for the nodes' own figures, whether they are right.
    pub audits: Vec<String>,
    pub warnings: Vec<String>,
    /// Whether the node meets the experiment's limit.
    pub passed: bool,
    pub sheets: Vec<Sheet>,
    /// The runs whose messages the report shows, each with its name.
    pub(super) runs: Vec<(String, Observation)>,
}

pub(super) fn row(cells: &[&str]) -> Vec<String> {
    cells.iter().map(|cell| (*cell).to_owned()).collect()
}

impl Answer {
    /// The first run in which the nodes made a mistake.
    fn failed(&self) -> Option<&(String, Observation)> {
        self.runs.iter().find(|(_, run)| run.mistake().is_some())
    }

    /// Whether the only run could not be judged, for example because the nodes had too little time to converge.
    pub(crate) fn is_unknown(&self) -> bool {
        matches!(&self.runs[..], [(_, run)] if run.judgement.validity == Validity::Unknown)
    }

    /// Turns the answer into a "No" if the nodes made a mistake, whatever their figures.
    pub(super) fn checked(self) -> Self {
        let Some(mistake) = self.failed().and_then(|(_, run)| run.mistake()) else { return self };
        let word = if self.is_unknown() { "Not judged." } else { "No: the run is not valid." };
        Self { verdict: format!("{word} {mistake}"), reason: String::new(), passed: false, ..self }
    }

    /// The table, the notes and, last, the verdict.
    pub(crate) fn screen(&self, width: u16) -> String {
        let mut table = Table::new();
        table.load_style(presets::NOTHING).add_rows(&self.table);
        for column in table.column_iter_mut().skip(1) {
            column.set_cell_alignment(CellAlignment::Right);
        }
        let mut screen = table.trim_fmt() + "\n";

        if let Some((_, run)) = self.failed() {
            for line in sequence::behind_failure(&run.run(), run.failure(), width.into()) {
                screen += &(line + "\n");
            }
        }

        let mut paragraphs = vec![self.audits.join(" "), self.reason.clone()];
        paragraphs.extend(self.warnings.iter().map(|warning| format!("Warning: {warning}")));
        paragraphs.push(self.verdict.clone());
        for text in paragraphs.iter().filter(|text| !text.is_empty()) {
            screen += &format!("\n{}\n", wrap(&printable(text), usize::from(width)).join("\n"));
        }
        screen
    }

    /// Adds the messages of the failed run, or of the last one. Each other run gets a page of its own.
    fn add_messages(&self, folder: &Path, page: &mut Page) -> io::Result<()> {
        let Some((shown, run)) = self.failed().or(self.runs.last()) else { return Ok(()) };
        page.html(&run.diagram());
        page.html(&format!("<p class=\"small\">These are the messages of the run: {}.</p>\n", escape(shown)));

        for (number, (name, run)) in (1..).zip(&self.runs).filter(|(_, (name, _))| name != shown) {
            let mut other = Page::new(name);
            let name = escape(name);
            other.html(&format!("<h1>Run: {name}</h1>\n{}", run.diagram()));
            fs::write(folder.join(format!("run-{number}.html")), other.end())?;
            page.html(&format!("<p class=\"small\">Another run: <a href=\"run-{number}.html\">{name}</a></p>\n"));
        }
        Ok(())
    }

    /// Writes `report.html` and each plot into an existing folder.
    pub(crate) fn write(&self, folder: &Path, question: &str, setup: &str, command: &str) -> io::Result<()> {
        let mut page = Page::new(question);
        let mark = if self.passed { "good" } else { "bad" };
        let [question, verdict, setup, command] = [question, &self.verdict, setup, command].map(escape);

        let header = self.table[0].iter().enumerate();
        let header: Vec<_> = header.map(|(at, name)| if at == 0 { name.clone() } else { format!("#{name}") }).collect();
        let figures = table(&header.iter().map(String::as_str).collect::<Vec<_>>(), &self.table[1..]);

        let reason = escape(&self.reason);
        let audits = escape(&self.audits.join(" "));
        let warning = |text: &String| format!("<p><b class=\"unsure\">Warning:</b> {}</p>\n", escape(text));
        let warnings: String = self.warnings.iter().map(warning).collect();

        page.html(&format!(
            "<header class=\"verdict {mark}\">\n<h1>{question}</h1>\n<p><b>{verdict}</b></p>\n<p>{reason}</p>\n\
             {warnings}<p class=\"small\">{setup}</p>\n</header>\n<h2>Figures</h2>\n<div class=\"card\">\n\
             {figures}<p class=\"small\">{audits}</p>\n</div>\n<h2>Plots</h2>\n"
        ));
        page.figures(&self.sheets)?;
        self.add_messages(folder, &mut page)?;
        page.html(&format!("<h2>Reproduce</h2>\n<div class=\"card\">\n<pre><code>{command}</code></pre>\n</div>\n"));

        for sheet in &self.sheets {
            fs::write(folder.join(format!("{}.svg", sheet.name)), sheet.standalone()?)?;
        }
        fs::write(folder.join("report.html"), page.end())
    }
}

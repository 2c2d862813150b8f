//! The terminal summary at the end of a run, about 40 lines long.

use std::collections::BTreeSet;

use comfy_table::{Cell, CellAlignment, Color, ContentArrangement, Table, presets};

use super::limits::{Limit, Verdict, limits, maelstrom_failure};
use super::text::{bytes, count, cut_at_sentence, ms, pack, percent, plural, printable, ratio, wrap_at_most};
use super::{Lead, Report, Run, facts, sequence};
use crate::diagnostic::Diagnostic;
use crate::judgement::{OpCount, Quantiles, Validity};
use crate::trace::Violation;

/// The maximum number of findings below the verdict.
const MAX_FINDINGS: usize = 5;

const MAX_SLOW_VALUES: usize = 4;

const MAX_HEADLINE_CHARS: usize = 160;

/// The width of the label column.
const LABEL_WIDTH: usize = 11;

impl Report<'_> {
    /// Renders the terminal summary of a run, at most `width` characters wide, in colour if `colour` is set.
    ///
    /// The layout is designed for 60 columns or more. The minimum width is 40.
    pub(crate) fn screen(&self, width: u16, colour: bool) -> String {
        let mut page = Page { width: usize::from(width.max(40)), colour, lines: Vec::new() };
        let lead = self.lead();
        add_verdict(&mut page, self, &lead);
        add_other_findings(&mut page, self, &lead);
        page.lines.extend(sequence::behind_failure(self, lead.subject.as_ref(), page.width));

        add_operations(&mut page, self);
        add_values(&mut page, self);
        add_network(&mut page, self);
        add_limits(&mut page, self);
        add_faults(&mut page, self);
        if lead.validity == Validity::Valid {
            let slowest = self.judgement.slowest.iter().take(MAX_SLOW_VALUES);
            page.list("slowest", &slowest.map(|slow| facts::slow(self, slow)).collect::<Vec<_>>());
        }
        page.lines.join("\n") + "\n"
    }
}

/// Returns the verdict in one line, with the first failure and any exception that a node logged.
#[must_use]
pub(crate) fn headline(run: &Run<'_>) -> String {
    let judgement = run.judgement;
    let word = facts::word(judgement.validity);
    let decides =
        |finding: &&Diagnostic| finding.validity == judgement.validity && !facts::ignored(run, finding.checker);
    let worst = if judgement.validity == Validity::Valid { None } else { judgement.findings.iter().find(decides) };
    let exception = judgement.findings.iter().find(|finding| finding.checker == Diagnostic::EXCEPTION);

    let sliver = run.sliver().filter(|_| judgement.validity == Validity::Valid);

    let quote = |finding: &Diagnostic| printable(&cut_at_sentence(&finding.message(), MAX_HEADLINE_CHARS));
    let mut messages = Vec::from_iter(sliver.map(|sliver| format!("But {sliver}.")));
    messages.extend(worst.into_iter().chain(exception).map(quote));
    if messages.is_empty() { word.to_owned() } else { format!("{word}. {}", messages.join(" ")) }
}

/// Styles that every terminal supports.
#[derive(Clone, Copy)]
pub(super) enum Paint {
    Plain,
    Bold,
    Dim,
    Good,
    Bad,
    Unsure,
}

impl Paint {
    pub(super) fn of(validity: Validity) -> Self {
        match validity {
            Validity::Valid => Self::Good,
            Validity::Unknown => Self::Unsure,
            Validity::Invalid => Self::Bad,
        }
    }

    fn code(self) -> &'static str {
        match self {
            Self::Plain => "0",
            Self::Bold => "1",
            Self::Dim => "2",
            Self::Good => "1;32",
            Self::Bad => "1;31",
            Self::Unsure => "1;33",
        }
    }
}

/// The output under construction.
struct Page {
    width: usize,
    colour: bool,
    lines: Vec<String>,
}

impl Page {
    fn paint(&self, text: &str, paint: Paint) -> String {
        match paint {
            Paint::Plain => text.to_owned(),
            _ if self.colour && !text.is_empty() => format!("\x1b[{}m{text}\x1b[0m", paint.code()),
            _ => text.to_owned(),
        }
    }

    /// Adds a paragraph with a label on its left. Beyond `max` lines it is truncated with an ellipsis.
    fn entry(&mut self, name: &str, paint: Paint, text: &str, max: usize) {
        let indent = LABEL_WIDTH.max(name.chars().count() + 1);
        let lines = wrap_at_most(text, self.width - indent, max);
        for (i, line) in lines.iter().enumerate() {
            let left = if i == 0 { name } else { "" };
            let gap = " ".repeat(indent - left.chars().count());
            self.lines.push(format!("{}{gap}{line}", self.paint(left, paint)));
        }
    }

    /// Ends the last paragraph with whether Maelstrom checks its finding.
    fn scope(&mut self, finding: &Diagnostic, indent: usize) {
        let Some(text) = finding.scope() else { return };
        let label = self.paint(text, Paint::Dim);
        let has_space = |line: &str| line.starts_with(' ') && line.chars().count() + text.len() < self.width;
        match self.lines.last_mut() {
            Some(last) if has_space(last) => *last += &format!(" {label}"),
            _ => self.lines.push(" ".repeat(indent.min(self.width - text.len())) + &label),
        }
    }

    /// Adds a labelled list in as few lines as possible.
    fn list(&mut self, name: &str, parts: &[String]) {
        let lines = pack(parts, self.width - LABEL_WIDTH);
        for (i, line) in lines.iter().enumerate() {
            self.entry(if i == 0 { name } else { "" }, Paint::Bold, line, 1);
        }
    }

    fn gap(&mut self) {
        self.lines.push(String::new());
    }

    /// Adds a table without borders.
    fn table(&mut self, header: &[&str], rows: Vec<Vec<Cell>>) {
        if rows.is_empty() {
            return;
        }

        let mut table = plain_table(self.width as u16, self.colour);
        let title = |(i, text): (usize, &&str)| {
            let cell = Cell::new(text).add_attribute(comfy_table::Attribute::Bold);
            if i == 0 { cell } else { cell.set_alignment(CellAlignment::Right) }
        };
        table.set_header(header.iter().enumerate().map(title).collect::<Vec<_>>());
        for row in rows {
            table.add_row(row);
        }

        if let Some(first) = table.column_mut(0) {
            first.set_padding((0, 1));
        }
        self.lines.extend(table.lines().map(|line| line.trim_end().to_owned()));
    }
}

/// Creates a table that fits its content, up to `width`.
pub(super) fn plain_table(width: u16, colour: bool) -> Table {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_content_arrangement(ContentArrangement::Dynamic).set_width(width);
    table.force_no_tty();
    if colour {
        table.enforce_styling();
    }
    table
}

fn right(text: impl ToString) -> Cell {
    Cell::new(text).set_alignment(CellAlignment::Right)
}

/// A cell for a count that should be 0, highlighted if it is not.
fn wrong(n: usize) -> Cell {
    let cell = right(count(n));
    if n > 0 { cell.fg(Color::Yellow) } else { cell }
}

fn add_verdict(page: &mut Page, run: &Report<'_>, lead: &Lead<'_>) {
    page.entry(&lead.verdict, Paint::of(lead.validity), &printable(&lead.reason), 6);
    if let Some(subject) = &lead.subject {
        // The limits of a challenge belong to no checker.
        if lead.caveat.is_none() && !subject.checker.is_empty() {
            page.scope(subject, LABEL_WIDTH);
        }
        for text in subject.likely_cause().iter().chain(&lead.caveat) {
            page.entry("", Paint::Plain, &printable(text), 4);
        }
    }
    for diagnostic in &lead.context {
        page.entry(&format!("! {}", diagnostic.checker), Paint::Unsure, &printable(&diagnostic.symptom), 4);
    }

    page.entry("", Paint::Plain, &printable(&facts::settings(run)), 2);
    let built_in = if run.is_built_in { "the built-in node: " } else { "" };
    page.entry("", Paint::Plain, &printable(&format!("{built_in}{}", run.program)), 1);
}

fn add_other_findings(page: &mut Page, run: &Report<'_>, lead: &Lead<'_>) {
    let (consequences, mut others): (Vec<&Diagnostic>, Vec<_>) =
        lead.others.iter().partition(|finding| finding.follows);
    // Several checkers may have noticed the same mistake.
    others.retain(|diagnostic| {
        lead.subject
            .as_ref()
            .is_none_or(|subject| subject.rule != diagnostic.rule || subject.checker == diagnostic.checker)
    });

    let labels: Vec<Label> = others.iter().take(MAX_FINDINGS).map(|finding| label(run, finding)).collect();
    let widest = labels.iter().map(|label| label.text.chars().count()).max().unwrap_or(0).max(LABEL_WIDTH - 1);
    // These findings get no cause, because the screen does not show their messages.
    for (finding, Label { text, paint }) in others.iter().zip(labels) {
        let max_lines = if finding.is_warning { 4 } else { 2 };
        page.entry(&format!("{text:<widest$}"), paint, &printable(&finding.symptom), max_lines);
        page.scope(finding, widest + 1);
    }
    if others.len() > MAX_FINDINGS {
        page.entry("", Paint::Plain, &format!("… and {} more, see report", others.len() - MAX_FINDINGS), 1);
    }

    if !consequences.is_empty() {
        let names: BTreeSet<&str> = consequences.iter().map(|finding| finding.checker).collect();
        let names = names.into_iter().collect::<Vec<_>>().join(", ");
        page.entry("later", Paint::Bold, &format!("once that is fixed, these can be judged: {names}"), 2);
    } else if run.trace.complaints.iter().any(|complaint| complaint.what != Violation::TooEarly) {
        let text = format!("nodes violated it {}", plural(run.trace.complaints_total as usize, "time"));
        page.entry("protocol", Paint::Bold, &text, 1);
    }
}

struct Label {
    text: String,
    paint: Paint,
}

/// The name of a finding's checker, with the symbol and style for its severity.
fn label(run: &Run<'_>, finding: &Diagnostic) -> Label {
    let (symbol, paint) = match finding.validity {
        _ if facts::ignored(run, finding.checker) => ("(ignored)", Paint::Dim),
        Validity::Valid if finding.is_warning => ("!", Paint::Unsure),
        Validity::Valid => ("·", Paint::Dim),
        Validity::Unknown => ("?", Paint::Unsure),
        Validity::Invalid => ("✗", Paint::Bad),
    };
    Label { text: format!("{symbol} {}", finding.checker), paint }
}

fn add_operations(page: &mut Page, run: &Run<'_>) {
    let judgement = run.judgement;
    if judgement.operations.is_empty() {
        return;
    }

    page.gap();
    let row = |op: &OpCount| {
        let latency = |value| if op.latency.count > 0 { right(ms(value)) } else { right("–") };
        vec![
            Cell::new(printable(&op.kind)),
            right(count(op.ok)),
            wrong(op.fail),
            wrong(op.info),
            latency(op.latency.median),
            latency(op.latency.p99),
            latency(op.latency.max),
        ]
    };
    let header = ["operation", "ok", "fail", "unknown", "median", "p99", "max"];
    page.table(&header, judgement.operations.iter().map(row).collect());
}

fn add_values(page: &mut Page, run: &Run<'_>) {
    let Some(set) = run.judgement.set.as_ref().filter(|set| set.attempted > 0) else { return };
    page.gap();
    let row = |name: &str, q: &Quantiles| {
        let cell = |value| right(ms(value));
        facts::is_measured(q).then(|| vec![Cell::new(name), cell(q.median), cell(q.p95), cell(q.p99), cell(q.max)])
    };
    let rows = [row("stable (Maelstrom)", &set.stable_latency_ms), row("true (last node)", &set.true_latency_ms)];
    page.table(&["latency of values", "0.5", "0.95", "0.99", "1"], rows.into_iter().flatten().collect());

    let mut parts = vec![format!("{} acknowledged of {}", count(set.acknowledged), count(set.attempted))];
    let named = facts::values(set).into_iter().filter(|(what, n)| *n > 0 || matches!(*what, "lost" | "never read"));
    parts.extend(named.map(|(what, n)| format!("{} {what}", count(n))));
    page.list("values", &parts);
}

fn add_network(page: &mut Page, run: &Run<'_>) {
    let judgement = run.judgement;
    if judgement.invocations == 0 {
        return;
    }

    page.gap();
    let mut parts = vec![
        format!("{} messages/op", ratio(judgement.messages_per_op)),
        format!("{}/op", bytes(judgement.bytes_per_op)),
    ];
    if judgement.messages_per_op > 0.0 {
        parts.push(format!("busiest node sent {}", percent(judgement.busiest_node_share)));
        parts.push(format!("peak per second of a node {}", count(judgement.worst_second as usize)));
        parts.push(format!("to one peer {}", count(judgement.worst_link_second as usize)));
    }
    page.list("network", &parts);

    if let Some(stale) = facts::stale_reads(run) {
        page.entry("reads", Paint::Bold, &stale, 2);
    }

    let mut after: Vec<String> = facts::silence(run).into_iter().collect();
    after.extend(judgement.converged_ms.map(|latency| format!("all equal after {}", ms(latency))));
    after.extend(facts::catch_up(run).map(|text| format!("caught up: {text}")));
    page.list("afterwards", &after);
}

fn add_limits(page: &mut Page, run: &Run<'_>) {
    // The HTML report lists the limits that apply to other settings.
    let limits = limits(run);
    let comparable: Vec<&Limit> = limits.iter().filter(|limit| !limit.is_not_comparable()).collect();
    if comparable.is_empty() || maelstrom_failure(run).is_some() {
        return;
    }

    page.gap();
    let name_width = comparable.iter().map(|limit| limit.name.chars().count()).max().unwrap_or(0) + 1;
    for limit in comparable {
        let paint = if limit.verdict == Verdict::Passed { Paint::Good } else { Paint::Bad };
        let word = format!("{:<11}", limit.word());
        let available = page.width.saturating_sub(name_width + 11);
        for (i, line) in pack(&limit.details(), available).iter().enumerate() {
            let (name, word) = if i == 0 { (limit.name, word.as_str()) } else { ("", "           ") };
            page.lines.push(format!("{name:<name_width$}{}{line}", page.paint(word, paint)));
        }
    }
}

fn add_faults(page: &mut Page, run: &Run<'_>) {
    if run.judgement.invocations == 0 && run.trace.faults.is_empty() {
        return;
    }

    page.gap();
    let mut parts = facts::faults(run);
    parts.extend(facts::dropped(run));
    page.list("faults", &parts);
    if let Some(members) = facts::members(run) {
        page.list("members", &[members]);
    }
}

//! The top of a run's HTML report, and its list of further findings.

use super::parts::{add, link, safe, table};
use super::spacetime::Diagram;
use super::text::{escape, plural};
use super::{BUILT_IN, Lead, Report, challenges, facts};
use crate::diagnostic::Diagnostic;
use crate::judgement::Validity;

fn class(validity: Validity) -> &'static str {
    match validity {
        Validity::Valid => "good",
        Validity::Unknown => "unsure",
        Validity::Invalid => "bad",
    }
}

pub(super) fn write_verdict(out: &mut String, report: &Report<'_>, lead: &Lead<'_>) {
    let misses_limit = lead.subject.as_ref().is_some_and(|diagnostic| !diagnostic.is_warning);
    let is_qualified = lead.validity == Validity::Valid && (misses_limit || report.has_qualified_pass());
    let class = if is_qualified { "unsure" } else { class(lead.validity) };
    add(out, format_args!("<header class=\"verdict {class}\">\n<h1>{}</h1>\n", safe(&lead.verdict)));
    add(out, format_args!("<p>{}</p>\n", safe(&lead.reason)));
    if let Some(cause) = lead.subject.as_ref().and_then(|subject| subject.cause.as_ref()) {
        add(out, format_args!("<p><b>Likely cause:</b> {}</p>\n", safe(cause)));
    }

    let matching =
        if report.challenge.is_none() { challenges::results(report, lead.subject.as_ref()) } else { String::new() };
    let context: Vec<String> =
        lead.context.iter().map(|diagnostic| format!("Warning: {}", diagnostic.message())).collect();
    let notes = lead.caveat.iter().chain(&context).map(String::as_str);
    for note in notes.chain(report.is_built_in.then_some(BUILT_IN)).chain(matching.lines()) {
        add(out, format_args!("<p>{}</p>\n", safe(note)));
    }

    let settings = escape(&facts::settings(report));
    let program = safe(report.program);
    add(out, format_args!("<p class=\"small\">{settings} · <code>{program}</code></p>\n</header>\n"));
}

/// Lists the findings that the header does not show, folded.
pub(super) fn write_findings(out: &mut String, report: &Report<'_>, lead: &Lead<'_>, diagram: Option<&Diagram>) {
    if lead.others.is_empty() && report.trace.diverged.is_empty() {
        return;
    }

    let title = match (lead.others.len(), &lead.subject) {
        (0, _) => "Final states".to_owned(),
        (count, Some(_)) => plural(count, "more finding"),
        (count, None) => plural(count, "finding"),
    };
    add(
        out,
        format_args!(
            "<details class=\"fold\"><summary>{title}</summary>\n<div class=\"card\">\n<ul class=\"findings\">\n"
        ),
    );

    for diagnostic in &lead.others {
        let (word, class) = match diagnostic.validity {
            _ if facts::ignored(report, diagnostic.checker) => ("ignored", ""),
            _ if diagnostic.follows => ("may be a consequence", ""),
            Validity::Valid if diagnostic.is_warning => ("warning", "unsure"),
            Validity::Valid => ("remark", ""),
            Validity::Unknown => ("not judged", "unsure"),
            Validity::Invalid => ("wrong", "bad"),
        };
        let name = escape(diagnostic.checker);
        let text = safe(&diagnostic.message());
        let scope = diagnostic.scope().unwrap_or_default();
        let links = links(report, diagnostic, diagram);
        add(
            out,
            format_args!("<li><b class=\"{class}\">{name}, {word}:</b> {text} <small>{scope} {links}</small></li>\n"),
        );
    }
    out.push_str("</ul>\n");

    let differ: Vec<Vec<String>> = report.trace.diverged.iter().map(|line| vec![line.clone()]).collect();
    table(out, &["node states that differ at the end"], &differ);
    out.push_str("</div>\n</details>\n");
}

/// Links to the evidence in the spacetime diagram, and to the section that lists all occurrences.
fn links(report: &Report<'_>, diagnostic: &Diagnostic, diagram: Option<&Diagram>) -> String {
    let places = diagnostic.evidence.places(report.history, report.trace);
    let place = places.into_iter().find_map(|(node, at_us)| diagram?.link(node, at_us));
    let list = match diagnostic.checker {
        "protocol" => Some("#misdeeds"),
        _ if diagnostic.evidence.events.is_empty() => None,
        "set-full" => Some("#values"),
        "final-state" | "convergence" => Some("#nodes"),
        _ => None,
    };

    let targets = [("diagram", place.as_deref()), ("full list", list)].into_iter().filter(|(_, to)| to.is_some());
    targets.map(|(text, to)| link(text, to)).collect::<Vec<_>>().join(" · ")
}

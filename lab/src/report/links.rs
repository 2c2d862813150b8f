//! Adds links to findings: from a node and time to the spacetime diagram, and from "and 17 more" to the full list.

use std::ops::Range;

use super::Run;
use super::mentions::mentions;
use super::spacetime::Diagram;
use super::text::{cut, escape};
use crate::settings::Micros;

const MAX_TEXT_CHARS: usize = 2_000;

/// The maximum number of link targets from each source.
const MAX_LINK_TARGETS: usize = 200;

/// The nodes and times that the page mentions, so that the diagram can mark them.
pub(super) fn places(run: &Run<'_>) -> Vec<(usize, Micros)> {
    let findings =
        run.judgement.findings.iter().flat_map(|finding| mentions(run, &cut(&finding.message, MAX_TEXT_CHARS)));
    let findings = findings.map(|mention| (mention.node, mention.at_us));
    let complaints = run.trace.complaints.iter().map(|complaint| (complaint.node, complaint.at_us));
    let slowest = run.judgement.slowest.iter().map(|slow| (slow.node, slow.acknowledged_us));
    findings
        .take(MAX_LINK_TARGETS)
        .chain(slowest.take(MAX_LINK_TARGETS))
        .chain(complaints.take(MAX_LINK_TARGETS))
        .collect()
}

/// Renders a finding as HTML with links.
pub(super) fn linked(run: &Run<'_>, diagram: Option<&Diagram>, checker: Option<&str>, text: &str) -> String {
    let text = cut(text, MAX_TEXT_CHARS);
    let moments = mentions(run, &text).into_iter().filter_map(|mention| {
        let to = diagram?.link(mention.node, mention.at_us)?;
        Some((mention.words, to))
    });
    let mut links: Vec<(Range<usize>, String)> = moments.collect();
    links.extend(more(&text).zip(checker.and_then(whole_list)).map(|(words, to)| (words, to.to_owned())));
    links.sort_by_key(|(words, _)| words.start);
    let (mut html, mut done) = (String::new(), 0);
    for (words, to) in links {
        if words.start >= done {
            html.push_str(&escape(&text[done..words.start]));
            html.push_str(&format!("<a href=\"{to}\">{}</a>", escape(&text[words.clone()])));
            done = words.end;
        }
    }
    html + &escape(&text[done..])
}

/// Finds the last "and 17 more" or "17 more" in a string.
fn more(text: &str) -> Option<Range<usize>> {
    let end = text.rfind(" more")? + " more".len();
    let before = text[..end - " more".len()].trim_end_matches(|c: char| c.is_ascii_digit() || c == ',');
    let start = before.strip_suffix("and ").map_or(before.len(), str::len);
    let is_number = text[before.len()..].starts_with(|c: char| c.is_ascii_digit());
    is_number.then_some(start..end)
}

/// The anchor of the section with the full list that a checker's findings abbreviate.
fn whole_list(checker: &str) -> Option<&'static str> {
    match checker {
        "protocol" => Some("#misdeeds"),
        "set-full" => Some("#values"),
        "final-state" | "convergence" => Some("#nodes"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::testing;

    #[test]
    fn truncated_list_links_to_the_full_list() {
        let sample = testing::empty_run();
        let linked = |checker, text| linked(&sample.run(), None, Some(checker), text);
        let text = "3 <b> were lost: 17, 23 and 1,114 more.";
        assert_eq!(linked("set-full", text), "3 &lt;b&gt; were lost: 17, 23 <a href=\"#values\">and 1,114 more</a>.");
        assert_eq!(linked("txn", "T1 and 4 more"), "T1 and 4 more");
        assert_eq!(linked("protocol", "é more, no more"), "é more, no more");
        let kind = "n1 sent no JSON. 46 more of this kind";
        assert_eq!(linked("protocol", kind), "n1 sent no JSON. <a href=\"#misdeeds\">46 more</a> of this kind");
    }
}

//! Adds links to findings: from a node and time to the spacetime diagram, and from "and 17 more" to the full list.

use std::ops::Range;

use super::Run;
use super::mentions::mentions;
use super::spacetime::Diagram;
use super::text::{cut, escape};
use crate::settings::Micros;

/// The most characters of one text.
const MOST_TEXT: usize = 2_000;

/// The most places that links can lead to.
const MOST_PLACES: usize = 200;

/// The nodes and moments that the page names, so that the diagram can mark them.
pub(super) fn places(run: &Run<'_>) -> Vec<(usize, Micros)> {
    let findings = run.judgement.findings.iter().flat_map(|finding| mentions(run, &cut(&finding.message, MOST_TEXT)));
    let findings = findings.map(|mention| (mention.node, mention.at_us));
    let complaints = run.trace.complaints.iter().map(|complaint| (complaint.node, complaint.at_us));
    let slowest = run.judgement.slowest.iter().map(|slow| (slow.node, slow.acknowledged_us));
    findings.take(MOST_PLACES).chain(slowest.take(MOST_PLACES)).chain(complaints.take(MOST_PLACES)).collect()
}

/// The text of a finding as HTML, with its links.
pub(super) fn linked(run: &Run<'_>, diagram: Option<&Diagram>, checker: Option<&str>, text: &str) -> String {
    let text = cut(text, MOST_TEXT);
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

/// The last words "and 17 more" or "17 more" of a text.
fn more(text: &str) -> Option<Range<usize>> {
    let end = text.rfind(" more")? + " more".len();
    let before = text[..end - " more".len()].trim_end_matches(|c: char| c.is_ascii_digit() || c == ',');
    let start = before.strip_suffix("and ").map_or(before.len(), str::len);
    let is_number = text[before.len()..].starts_with(|c: char| c.is_ascii_digit());
    is_number.then_some(start..end)
}

/// The part of the page that lists everything of which a finding shows the first.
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
    fn what_a_finding_leaves_out_is_one_click_away() {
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

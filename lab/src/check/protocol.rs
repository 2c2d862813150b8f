//! Checks that every line, reply and process follows the protocol. The bench records each violation as a complaint.
//!
//! Maelstrom fails a run for those of [`Violation::fails_maelstrom`], mostly without naming them, and for malformed or
//! missing replies if no request of their kind succeeds. Only the lab checks the others.

use std::collections::{BTreeMap, BTreeSet};

use super::Found;
use super::unanswered::unanswered;
use super::view::View;
use super::words::examples;
use crate::diagnostic::Maelstrom;
use crate::trace::{Circumstance, Complaint, Violation};

pub(crate) const REUSED_NUMBER: &str = "reused a number, or sent a timestamp that went backwards";

pub(crate) fn check(view: &View<'_>) -> Found {
    let mut found = Found::default();
    let mut kinds: BTreeMap<Violation, Vec<&Complaint>> = BTreeMap::new();
    for complaint in &view.trace.complaints {
        kinds.entry(complaint.what).or_default().push(complaint);
    }

    let mut kinds: Vec<_> = kinds.into_iter().collect();
    // A process exit comes first, because it states its cause. A node that only stopped answering may be a consequence
    // of something else.
    kinds.sort_by_key(|(what, _)| (*what != Violation::Exit, *what));

    // Maelstrom tolerates a malformed or missing reply only if other requests of its kind succeed.
    let never_succeeds =
        || view.history.ops.is_empty() || unanswered(view.settings, view.history, view.trace, None).is_some();
    for (what, complaints) in kinds {
        let message = describe(view, what, &complaints);
        let rule = violation(what);
        let spoils_a_reply = what.is_malformed() || what == Violation::Silent;
        let diagnostic = if what == Violation::NoInit && no_node_started(view, &complaints) {
            found.unknown(rule, format!("No node came up. {message}"))
        } else if what == Violation::TooEarly {
            // The protocol allows it, and most solutions with a timer do it.
            found.warn(rule, message)
        } else if what.fails_maelstrom() || (spoils_a_reply && never_succeeds()) {
            found.invalid(rule, message)
        } else {
            found.lab_only(rule, message).wrong_traffic(format!(
                "{} {}",
                view.node(complaints[0].node),
                deed(complaints[0])
            ))
        };
        if let Some(first) = view.trace.complaints.iter().position(|complaint| complaint.what == what) {
            diagnostic.explain(view.explain_violation(first));
        }

        let is_lab_only = complaints.iter().all(|complaint| complaint.circumstance == Circumstance::LabOnly);
        if diagnostic.maelstrom == Maelstrom::Checks && is_lab_only {
            diagnostic.maelstrom = Maelstrom::AcceptsReply;
        }

        // With the quoted line, a terminal would cut these symptoms. The evidence or the report has that line.
        let is_explained =
            matches!(what, Violation::NoTopology | Violation::MalformedLine) && diagnostic.cause.is_some();
        if what == Violation::TooEarly || is_explained {
            diagnostic.symptom = summarize(view, what, complaints[0]);
            diagnostic.details.clone_from(&diagnostic.symptom);
        }
    }

    let kept = view.trace.complaints.len() as u64;
    if view.trace.complaints_total > kept {
        found.remark(
            "more-violations",
            format!("Only the first {kept} of {} such violations were kept.", view.trace.complaints_total),
        );
    }
    found
}

fn no_node_started(view: &View<'_>, complaints: &[&Complaint]) -> bool {
    let down: BTreeSet<usize> = complaints.iter().map(|complaint| complaint.node).collect();
    down.len() >= view.settings.nodes
}

/// Describes complaints of one kind: the first in full, the number and the nodes of the others, and what Maelstrom
/// would do.
fn describe(view: &View<'_>, what: Violation, complaints: &[&Complaint]) -> String {
    let Some((first, more)) = complaints.split_first() else { return String::new() };
    let rest = if more.is_empty() {
        String::new()
    } else {
        let nodes: BTreeSet<usize> = more.iter().map(|complaint| complaint.node).collect();
        let nodes = examples(nodes.into_iter().map(|node| view.node(node)));
        format!(" {} more of this kind, by {nodes}.", more.len())
    };

    let node = view.node(first.node);
    let at = view.time(first.at_us);
    let detail = first.detail.trim_end_matches('.');
    let stop = if detail.ends_with(['?', '!']) { "" } else { "." };
    let text = match first.circumstance {
        Circumstance::Ordinary => {
            format!("{node} {} at {at}: {detail}{stop}{rest} {}", violation(what), consequence(what))
        }
        Circumstance::Rejection => {
            // The error is neither late nor malformed, as the words for its kind of violation would claim.
            let consequence = if what.fails_maelstrom() { consequence(what) } else { "" };
            format!("{node} {detail}{stop}{rest} {consequence}")
        }
        Circumstance::LabOnly => {
            format!("{node} {} at {at}. Maelstrom's client accepts it; {detail}{stop}{rest}", deed(first))
        }
    };
    text.trim_end().to_owned()
}

/// Describes a complaint without its time and the line that it quotes.
fn summarize(view: &View<'_>, what: Violation, complaint: &Complaint) -> String {
    let reason = complaint.detail.split('{').next().unwrap_or_default().trim_end_matches([':', ' ']);
    let colon = if reason.is_empty() { "" } else { ": " };
    format!("{} {}{colon}{reason}. {}", view.node(complaint.node), violation(what), consequence(what))
}

/// What the node did, for a complaint whose kind may not describe it.
fn deed(complaint: &Complaint) -> &'static str {
    match complaint.circumstance {
        Circumstance::Ordinary => violation(complaint.what),
        Circumstance::Rejection => "rejected a request of the lab",
        Circumstance::LabOnly => "sent a reply that the lab cannot judge",
    }
}

/// What the node did.
fn violation(what: Violation) -> &'static str {
    match what {
        Violation::MalformedLine => "printed a line that is not a message",
        Violation::EnvelopeKey => "sent a message with an unknown key in its envelope",
        Violation::WrongSource => "sent a message with a `src` other than its own id",
        Violation::UnknownDestination => "sent a message to an unknown destination",
        Violation::TooEarly => "started to gossip directly after `init`",
        Violation::ExtraKey => "sent a reply with an unexpected key",
        Violation::BadReply => "sent a reply with a missing key or a value of the wrong type",
        Violation::NoTopology => "did not answer `topology` with `topology_ok`",
        Violation::LateReply => "replied to a client that had timed out",
        Violation::UnknownRequest => "replied to a request that was never made",
        Violation::SecondReply => "replied to a request a second time",
        Violation::NumberTwice => REUSED_NUMBER,
        Violation::Exit => "exited unexpectedly",
        Violation::NoInit => "did not answer `init` in time",
        Violation::Silent => "stopped answering",
        Violation::Unsafe => "violated an invariant of its state",
    }
}

/// How Maelstrom, or a peer, would react.
fn consequence(what: Violation) -> &'static str {
    match what {
        Violation::MalformedLine | Violation::EnvelopeKey | Violation::UnknownDestination => {
            "Maelstrom would stop reading the node permanently, and every later request to it would time out."
        }
        Violation::WrongSource => "Maelstrom would deliver it without a warning.",
        Violation::TooEarly => {
            "That is valid, but in rare runs Maelstrom has not started the peer yet, and then stops reading the \
             sender. To be safe, send nothing to peers until the node has received another message."
        }
        Violation::ExtraKey | Violation::BadReply => {
            "Maelstrom's client would reject the reply and treat the outcome as unknown."
        }
        Violation::NoTopology => "Maelstrom would report a crash.",
        Violation::LateReply => {
            "In most workloads Maelstrom closes such a client, and the reply makes it stop reading the node."
        }
        Violation::UnknownRequest => "Maelstrom's client would silently ignore it.",
        Violation::SecondReply => {
            "Maelstrom's client would ignore it, and once that client is gone Maelstrom would stop reading the node."
        }
        Violation::NumberTwice => "Peers that store the first change with this number would never accept the second.",
        Violation::Exit => "Maelstrom would report a crash, even with exit status 0.",
        Violation::NoInit | Violation::Silent => "",
        Violation::Unsafe => "Only a simulation can detect this.",
    }
}

#[cfg(test)]
mod tests {
    use super::{consequence, violation};
    use crate::check::testing::Run;
    use crate::judgement::Validity;
    use crate::settings::Workload;
    use crate::trace::{Circumstance, Violation};

    const ALL: [Violation; 15] = [
        Violation::NoTopology,
        Violation::MalformedLine,
        Violation::EnvelopeKey,
        Violation::WrongSource,
        Violation::UnknownDestination,
        Violation::ExtraKey,
        Violation::BadReply,
        Violation::LateReply,
        Violation::UnknownRequest,
        Violation::SecondReply,
        Violation::NumberTwice,
        Violation::Exit,
        Violation::NoInit,
        Violation::Silent,
        Violation::Unsafe,
    ];

    #[test]
    fn every_violation_is_invalid_and_explained() {
        for what in ALL {
            let mut run = Run::new(Workload::Broadcast, 3);
            run.complain(2310, 1, what, "the detail");

            let parts = ["n1", "2.31 s", "the detail", violation(what), consequence(what)];
            run.finds("protocol", Validity::Invalid, &parts);
        }
    }

    #[test]
    fn early_gossip_is_a_warning_that_hides_no_other_finding() {
        let mut run = Run::new(Workload::Broadcast, 3);
        run.complain(0, 1, Violation::TooEarly, "the line");

        run.finds("protocol", Validity::Valid, &["n1", "the line", "That is valid"]);
        assert_eq!(run.judge().validity, Validity::Unknown, "a run without acknowledgements should be Unknown");
    }

    #[test]
    fn complaints_of_one_kind_form_one_finding() {
        let mut run = Run::new(Workload::Broadcast, 3);
        run.complain(100, 1, Violation::MalformedLine, "\"hello\": no JSON");
        run.complain(200, 2, Violation::MalformedLine, "x");
        run.complain(300, 0, Violation::MalformedLine, "x");

        run.finds("protocol", Validity::Invalid, &["n1", "\"hello\": no JSON", "2 more of this kind, by n0, n2"]);
    }

    #[test]
    fn a_rejected_request_of_the_lab_is_not_called_a_malformed_reply() {
        let mut run = Run::new(Workload::Broadcast, 1);
        run.complain(100, 0, Violation::BadReply, "rejected `configure` with error 10: unknown");
        run.trace.complaints[0].circumstance = Circumstance::Rejection;

        assert_eq!(run.diagnostic("protocol").symptom, "n0 rejected `configure` with error 10: unknown.");
    }

    #[test]
    fn run_where_no_node_started_is_unknown() {
        let mut run = Run::new(Workload::Broadcast, 2);
        run.complain(10_000, 0, Violation::NoInit, "nothing came: flush");
        run.complain(10_000, 1, Violation::NoInit, "nothing came");

        run.finds("protocol", Validity::Unknown, &["No node came up", "flush"]);
        assert_eq!(run.judge().validity, Validity::Unknown);
    }

    #[test]
    fn dropped_complaints_are_counted() {
        let mut run = Run::new(Workload::Broadcast, 2);
        run.complain(100, 0, Violation::LateReply, "x");
        run.trace.complaints_total = 500;

        assert!(run.findings("protocol").iter().any(|finding| finding.message().contains("first 1 of 500")));
    }
}

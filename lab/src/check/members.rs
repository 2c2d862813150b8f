//! Checks membership changes: all changes complete, every member finally lists exactly the intended members, and no
//! departed member reappears.
//!
//! Maelstrom has no membership changes.

use std::collections::BTreeSet;

use super::view::View;
use super::words::{count, examples, were};
use super::{Figures, Found};
use crate::judgement::MemberFigures;
use crate::settings::Planned;
use crate::trace::{End, FaultChange, Step};

/// The rule of a split that docs/operating/membership.md describes as a limit.
pub(crate) const SPLIT_BY_TURNOVER: &str = "split-by-turnover";
/// The rule of a deletion that did not win, for a reason that the same page describes.
pub(crate) const DELETED_DURING_TURNOVER: &str = "deleted-during-turnover";

pub(crate) fn check(view: &View<'_>) -> Found {
    let mut found = Found::default();
    let views = &view.trace.views;
    if !views.returned.is_empty() {
        let list = examples(views.returned.iter().map(|(at_us, node, member)| {
            format!("{} listed {} at {}", view.node(*node), view.node(*member), view.time(*at_us))
        }));
        found.invalid(
            "returned-members",
            format!("Nodes listed members again after learning of their departure: {list}."),
        );
    }
    if !views.is_judged {
        return found;
    }

    found.figures = Figures::Members(figures(view));
    if views.parts.len() > 1 {
        report_split(view, &mut found);
    }
    if !views.unfinished.is_empty() {
        let list = names(view, &views.unfinished);
        found.note(
            "unfinished-changes",
            view.final_validity(),
            format!(
                "Two minutes after the load, these nodes had not finished joining, leaving or being removed: {list}."
            ),
        );
    }

    let wrong: Vec<String> = views
        .listed
        .iter()
        .filter_map(|(node, listed)| Some(format!("{} lists {}", view.node(*node), describe_mistakes(view, listed)?)))
        .collect();
    if !wrong.is_empty() {
        let n = count(wrong.len(), "node");
        let message = format!("In the end {n} listed the wrong members{}: {}.", view.recovery_hint(), examples(wrong));
        found.note("wrong-members", view.final_validity(), message);
    }

    if views.repeated > 0 {
        found.remark(
            "retried-changes",
            format!(
                "{} retried at the end, because the process that accepted the change died before replicating it, \
                 or did not know the removed process.",
                were(views.repeated, "request")
            ),
        );
    }
    found
}

fn names<'a>(view: &View<'_>, nodes: impl IntoIterator<Item = &'a usize>) -> String {
    examples(nodes.into_iter().map(|node| view.node(*node)))
}

fn report_split(view: &View<'_>, found: &mut Found) {
    let groups = &view.trace.views.parts;
    let list = examples(groups.iter().map(|group| format!("({})", names(view, group))));
    let symptom =
        format!("In the end the nodes were split into {} groups that no longer know each other: {list}.", groups.len());

    if have_never_met(view) {
        let cause = "a documented limit: the nodes that knew both groups were gone before the groups had met. Replace \
                     one member at a time, and join a node of one group to the other.";
        let failure = found.note(SPLIT_BY_TURNOVER, view.final_validity(), symptom);
        failure.cause = Some(cause.to_owned());
    } else {
        found.note("split", view.final_validity(), symptom);
    }
}

/// How a node's list differs from the intended members. `None` if it is right.
fn describe_mistakes(view: &View<'_>, listed: &BTreeSet<usize>) -> Option<String> {
    let wanted = &view.trace.views.wanted;
    let extra = names(view, listed.difference(wanted));
    let omitted = names(view, wanted.difference(listed));
    match (extra.as_str(), omitted.as_str()) {
        ("", "") => None,
        (_, "") => Some(format!("{extra} (not a member)")),
        ("", _) => Some(format!("all but {omitted}")),
        _ => Some(format!("{extra} (not a member), and omitted {omitted}")),
    }
}

/// Whether a process was killed, and no remaining process has accepted a message from one in another group. Otherwise a
/// node has forgotten a member, or the members that left have not passed on what they knew. A stranded node does not
/// count, because it waits for members that are gone.
fn have_never_met(view: &View<'_>) -> bool {
    let trace = view.trace;
    let group = |node: u32, at_us| {
        if view.uptime.killed_since(node as usize, at_us) || trace.views.stranded.contains(&(node as usize)) {
            return None;
        }
        trace.views.parts.iter().position(|part| part.contains(&(node as usize)))
    };
    let have_met = trace.messages.iter().enumerate().any(|(at, sent)| {
        let Some((End::Arrived, took_us)) = trace.journeys.end(at) else { return false };
        if trace.journeys.rejected.contains(&(sent.from as usize, sent.to as usize, sent.sent_us)) {
            return false;
        }
        group(sent.from, sent.sent_us).zip(group(sent.to, sent.sent_us + took_us)).is_some_and(|(from, to)| from != to)
    });

    let is_kill = |what| matches!(what, FaultChange::Kill { .. } | FaultChange::Member { step: Step::Dies, .. });
    !have_met && trace.faults.iter().any(|event| is_kill(event.what))
}

/// Counts the membership changes, and the members over time.
fn figures(view: &View<'_>) -> MemberFigures {
    let trace = view.trace;
    let mut members: BTreeSet<usize> = (0..view.settings.nodes).collect();
    let mut figures =
        MemberFigures { repeated: trace.views.repeated, parts: trace.views.parts.len(), ..MemberFigures::default() };
    figures.replaced = trace.schedule.iter().filter(|event| matches!(event.what, Planned::Replace(_))).count();
    figures.over_time.push((0.0, members.len()));

    for event in &trace.faults {
        let FaultChange::Member { node, step } = event.what else { continue };
        let counted = match step {
            Step::Starts | Step::Leaves | Step::Dies => continue,
            Step::Joined => &mut figures.joined,
            Step::Left => &mut figures.left,
            Step::Removed => &mut figures.removed,
        };
        let has_changed = if matches!(step, Step::Joined) { members.insert(node) } else { members.remove(&node) };
        if has_changed {
            *counted += 1;
            figures.over_time.push((trace.seconds(event.at_us), members.len()));
        }
    }
    figures
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use crate::check::testing::Run;
    use crate::judgement::Validity;
    use crate::settings::{FaultKind, Workload};
    use crate::trace::{End, FaultChange, Step, Views};

    /// A run of three nodes in which n0 left and n3 joined. n1 lists the right members, and n2 lists `listed`.
    fn run(listed: &[usize]) -> Run {
        let mut run = Run::new(Workload::Broadcast, 3);
        run.settings.faults.kinds = vec![FaultKind::Membership];
        run.settings.faults.newcomers = 2;
        for (at, node, step) in
            [(1000, 3, Step::Starts), (1500, 3, Step::Joined), (2000, 0, Step::Leaves), (3000, 0, Step::Left)]
        {
            run.fault(at, FaultChange::Member { node, step });
        }

        let listed: BTreeSet<usize> = listed.iter().copied().collect();
        run.trace.views = Views {
            is_judged: true,
            wanted: [1, 2, 3].into(),
            listed: [(1, [1, 2, 3].into()), (2, listed)].into(),
            ..Views::default()
        };
        run
    }

    /// Delays the final reads until the nodes have had enough time to agree.
    fn with_long_recovery(mut run: Run) -> Run {
        run.trace.final_us = 40_000_000;
        run
    }

    /// A run in which n0 acknowledges 7 and then leaves. The final reads return `shown`.
    fn leaves_behind(shown: &[i64]) -> Run {
        let mut run = run(&[1, 2, 3]);
        run.add(0, 100, 110, 7);
        run.read(0, 120, 121, &[7]);
        for node in 1..4 {
            run.read(node, 20_000, 20_001, shown);
        }
        with_long_recovery(run)
    }

    #[test]
    fn members_are_counted_over_time() {
        let members = run(&[1, 2, 3]).judge().members.unwrap();
        assert_eq!((members.joined, members.left, members.removed, members.replaced), (1, 1, 0, 0));
        assert_eq!(members.over_time, [(0.0, 3), (1.5, 4), (3.0, 3)]);
    }

    #[test]
    fn all_members_must_list_the_same_members() {
        run(&[1, 2, 3]).is_silent("members");

        with_long_recovery(run(&[1, 2])).finds("members", Validity::Invalid, &["n2 lists all but n3"]);
        with_long_recovery(run(&[0, 1, 2, 3])).finds("members", Validity::Invalid, &["n2 lists n0 (not a member)"]);
    }

    #[test]
    fn split_cluster_is_reported_by_group() {
        let mut run = with_long_recovery(run(&[1, 2, 3]));
        run.trace.views.parts = vec![[1].into(), [2, 3].into()];

        run.finds("members", Validity::Invalid, &["into 2 groups that no longer know each other: (n1), (n2, n3)"]);
        assert_eq!(run.judge().members.unwrap().parts, 2);
    }

    #[test]
    fn a_split_is_a_documented_limit_only_if_a_kill_kept_the_groups_from_meeting() {
        let is_limit = |run: &Run| super::have_never_met(&super::View::new(&run.settings, &run.history, &run.trace));
        let mut run = run(&[1, 2, 3]);
        run.trace.views.parts = vec![[1].into(), [2, 3].into()];
        assert!(!is_limit(&run), "nothing was lost");

        run.fault(4000, FaultChange::Kill { node: 1 });
        run.fault(5000, FaultChange::Restart { node: 1 });
        // n1 sends to n2 once before the kill, and once after the restart.
        for (at, sent_ms) in [3500, 6000].into_iter().enumerate() {
            assert!(is_limit(&run), "the last process of n1 has not met n2");
            run.message(sent_ms, 1);
            run.trace.journeys.record_send(Vec::new());
            run.trace.journeys.record_end(at, End::Arrived, 1000);
        }
        assert!(!is_limit(&run), "n1 has forgotten n2");

        run.trace.views.stranded.push(1);
        assert!(is_limit(&run), "n1 is leaving, and all members that it knows are gone");
        run.trace.views.stranded.clear();

        run.trace.journeys.rejected.insert((1, 2, 6_000_000));
        assert!(is_limit(&run), "n2 has never known the last process of n1");
    }

    #[test]
    fn departures_must_finish_and_be_permanent() {
        let mut returned = run(&[1, 2, 3]);
        returned.trace.views.returned.push((5_000_000, 1, 0));
        returned.finds("members", Validity::Invalid, &["n1 listed n0 at 5.00 s"]);

        let mut stays = with_long_recovery(run(&[1, 2, 3]));
        stays.trace.views.unfinished.push(2);
        stays.finds("members", Validity::Invalid, &["had not finished joining, leaving or being removed: n2"]);
    }

    #[test]
    fn writes_of_a_departed_node_reach_every_member() {
        leaves_behind(&[7]).is_silent("convergence");
        leaves_behind(&[7]).is_silent("set-full");

        leaves_behind(&[]).finds("convergence", Validity::Invalid, &["acknowledged value (7)"]);
        leaves_behind(&[]).finds("set-full", Validity::Invalid, &["1 value was lost: 7"]);
    }
}

//! Tests of the guarantees of the spacetime diagram.

use super::super::testing::{self, Sample, assert_well_formed};
use super::draw::Picture;
use super::scene::{Part, Reply, scene};
use super::*;
use crate::diagnostic::{Event, Evidence};
use crate::history::{Answer, Call, Op, Outcome, Phase};
use crate::judgement::{Slow, Validity};
use crate::trace::{Circumstance, Complaint, End, FaultChange, FaultEvent, NEVER, PeerMessage, Violation};

const MS: Micros = 1_000;

/// The clients start after 50 ms. n0 accepts the value 7 at 100 ms and sends it to n1 and n2. The link to n2 is
/// blocked, so n1 forwards the value later. n3 and n4 receive nothing.
fn sample() -> Sample {
    let mut sample = testing::empty_run();
    sample.settings.latency_us = 100 * MS;
    let trace = &mut sample.trace;
    trace.main_from_us = 50 * MS;
    trace.end_us = 9 * SECOND;

    let messages = [
        // The sender, the receiver, the time of sending, the outcome and the value.
        (0, 1, 110, End::Arrived, 7),
        (0, 2, 110, End::Cut, 7),
        (1, 2, 300, End::Arrived, 7),
        (3, 4, 120, End::Lost, 9),
    ];
    for (i, (from, to, at_ms, end, value)) in messages.into_iter().enumerate() {
        trace.messages.push(PeerMessage { sent_us: at_ms * MS, from, to, bytes: 80 });
        trace.journeys.record_send(vec![value]);
        trace.journeys.record_end(i, end, if end == End::Arrived { 100 * MS } else { 0 });
    }
    trace.arrivals.insert(7, vec![101 * MS, 210 * MS, 400 * MS, NEVER, NEVER]);
    trace.faults.push(FaultEvent {
        at_us: 60 * MS,
        what: FaultChange::Partition { cuts: 2 },
        label: "one: n2 cut off".to_owned(),
    });

    let op = |index, node, call, at_ms: u64, answer| Op {
        index,
        client: node,
        node,
        phase: Phase::Main,
        call,
        invoked_us: at_ms * MS,
        completed_us: (at_ms + 1) * MS,
        outcome: Outcome::Ok { answer },
    };
    let values = |values: &[i64]| Answer::Elements(values.to_vec().into());
    sample.history.ops = vec![
        op(0, 0, Call::Add(7), 100, Answer::Done),
        op(1, 1, Call::Read, 150, values(&[])),
        op(2, 1, Call::Read, 250, values(&[7])),
    ];

    sample.judgement.slowest =
        vec![Slow { value: 7, node: 0, acknowledged_us: 101 * MS, latency_ms: None, last_node: 4 }];
    sample
}

/// Its text names another node, time and value than any evidence.
fn failure(evidence: Evidence) -> Diagnostic {
    Diagnostic { evidence, ..Diagnostic::new("rule", Validity::Invalid, "n1 at 0.10 s lost 23 in T2.".to_owned()) }
}

fn scene_of(sample: &Sample) -> scene::Scene {
    let run = sample.run();
    scene(&run, &window::best(&run, None))
}

#[test]
fn slowest_value_is_tracked() {
    let scene = scene_of(&sample());

    let arrows: Vec<_> = scene.arrows.iter().map(|a| (a.from, a.to, a.end, a.part, a.label.as_str())).collect();
    assert_eq!(arrows.len(), 4);
    for arrow in [
        (0, 1, End::Arrived, Part::Delivers, "7"),
        (1, 2, End::Arrived, Part::Delivers, "7"),
        (0, 2, End::Cut, Part::Carries, ""),
        (3, 4, End::Lost, Part::Other, ""),
    ] {
        assert!(arrows.contains(&arrow), "{arrow:?} in {arrows:?}");
    }

    let replies: Vec<_> = scene.requests.iter().map(|request| request.reply).collect();
    assert_eq!(replies, [Reply::Written, Reply::Missing, Reply::Read]);
}

#[test]
fn tooltip_gives_send_time_and_contents() {
    let titles: Vec<String> = scene_of(&sample()).arrows.into_iter().map(|arrow| arrow.title).collect();
    let expected = "n0 to n2, sent at 0.06 s, dropped by a partition, 80 B, with 1 value: 7";
    assert!(titles.iter().any(|title| title == expected), "{titles:?}");
}

#[test]
fn invalid_run_focuses_on_its_first_finding() {
    let mut sample = sample();
    let at_us = 5 * SECOND;
    sample.trace.complaints.push(Complaint {
        circumstance: Circumstance::Ordinary,
        at_us,
        node: 3,
        what: Violation::MalformedLine,
        detail: "<x>".to_owned(),
    });
    sample.judgement.validity = Validity::Invalid;
    let failure = failure(Evidence::default().with([Event::Violation(0)]));
    let run = sample.run();

    let focus = window::best(&run, Some(&failure));
    assert!(focus.from_us < at_us && at_us < focus.until_us && focus.nodes == [3], "{focus:?}");

    // Only a time inside the diagram gets an anchor.
    let outside_us = 60 * SECOND;
    let diagram = diagram(&run, Some(&failure), None, &[(3, at_us), (3, outside_us)]).unwrap();
    assert_eq!(diagram.link(3, at_us), Some("#n3-500".to_owned()));
    assert_eq!(diagram.link(3, outside_us), None);
    assert!(diagram.inline().contains("id=\"n3-500\""));
}

#[test]
fn lost_value_is_tracked() {
    let sample = testing::invalid_run();
    let failure = failure(Evidence::of_value(17));

    assert_eq!(window::best(&sample.run(), Some(&failure)).value, Some(17));
    assert_ne!(window::best(&sample.run(), None).value, Some(17));
}

#[test]
fn requested_range_shows_only_its_nodes() {
    let sample = sample();
    let window = Window { from_us: 0, until_us: 100 * MS, nodes: vec![2, 0] };
    let run = sample.run();

    let scene = scene(&run, &window::requested(&run, None, &window));
    assert_eq!(scene.nodes, [0, 2]);
    assert_eq!(scene.arrows.len(), 1);

    let diagram = diagram(&run, None, Some(&window), &[]).unwrap();
    assert_eq!(diagram.title, "Messages from 0 s to 0.10 s");
    assert!(diagram.caption.contains("3 of 5 nodes are not shown"), "{}", diagram.caption);
}

#[test]
fn large_run_is_limited_and_labels_do_not_overlap() {
    for sample in [testing::wide_run(), testing::faulty_run(), testing::counter_run()] {
        let run = sample.run();
        let whole = Window { from_us: 0, until_us: 30 * SECOND, nodes: Vec::new() };
        for focus in [window::best(&run, None), window::requested(&run, None, &whole)] {
            let scene = scene(&run, &focus);
            assert!(scene.nodes.len() <= 9 && scene.arrows.len() <= 160 && scene.requests.len() <= 200);

            let picture = Picture::new(&run, &focus, &scene);
            let texts = picture.texts();
            for (i, a) in texts.iter().enumerate() {
                for b in &texts[..i] {
                    let is_beside = a.left >= b.right || b.left >= a.right;
                    let is_above_or_below = a.top >= b.bottom || b.top >= a.bottom;
                    assert!(is_beside || is_above_or_below, "{a:?} covers {b:?}");
                }
            }
        }

        let diagram = diagram(&run, None, Some(&whole), &[]).unwrap();
        assert!(diagram.caption.contains("are omitted"), "{}", diagram.caption);
        assert_well_formed(&diagram.standalone());
        assert_well_formed(&diagram.inline());
    }
}

#[test]
fn no_messages_means_no_diagram() {
    assert!(diagram(&testing::echo_run().run(), None, None, &[]).is_none());
}

//! Tests of the guarantees of all report output.

use std::assert_matches;
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use super::plot::{Axis, Colour, Layer, Mark, Moment, Panel, Sheet};
use super::testing::{self, Sample, assert_well_formed};
use super::{About, plot};
use crate::judgement::Validity;
use crate::settings::Settings;
use crate::trace::{FaultChange, FaultEvent};

fn samples() -> Vec<(&'static str, Sample)> {
    vec![
        ("quiet", testing::quiet_run()),
        ("faulty", testing::faulty_run()),
        ("invalid", testing::invalid_run()),
        ("counter", testing::counter_run()),
        ("echo", testing::echo_run()),
        ("empty", testing::empty_run()),
    ]
}

fn files(folder: &Path) -> BTreeMap<String, Vec<u8>> {
    let entries = fs::read_dir(folder).unwrap().map(Result::unwrap);
    entries.map(|e| (e.file_name().into_string().unwrap(), fs::read(e.path()).unwrap())).collect()
}

/// The files of a run's results folder, by name. `name` starts the name of that folder.
fn written(name: &str, sample: &Sample) -> BTreeMap<String, Vec<u8>> {
    let folder = tempfile::TempDir::with_prefix(name).unwrap();
    sample.report().write_folder(folder.path(), &About::default()).unwrap();
    files(folder.path())
}

fn page(name: &str, sample: &Sample) -> String {
    String::from_utf8(written(name, sample).remove("report.html").unwrap()).unwrap()
}

#[test]
fn first_line_is_the_verdict_and_reason() {
    let first = |sample: &Sample| sample.report().screen(200, false).lines().next().unwrap().to_owned();
    assert!(first(&testing::quiet_run()).starts_with("VALID      all checks passed (protocol, set-full,"));
    assert!(first(&testing::invalid_run()).starts_with("INVALID    3 values were lost: 17 (acknowledged by n3"));
    assert!(first(&testing::empty_run()).starts_with("NOT JUDGED No operation was invoked"));
}

#[test]
fn screen_counts_omitted_findings() {
    assert!(testing::invalid_run().report().screen(100, false).contains("… and 24 more, see report"));
}

#[test]
fn ignored_finding_is_not_the_reason() {
    let mut sample = testing::invalid_run();
    sample.settings.ignore = vec!["set-full".to_owned()];
    let text = sample.report().screen(300, false);
    assert!(text.starts_with("INVALID    n2 printed a line"), "{text}");

    sample.judgement.validity = Validity::Valid;
    let text = sample.report().screen(300, false);
    assert!(text.starts_with("VALID      all checks passed, except for 4 ignored findings"), "{text}");
}

#[test]
fn screen_shows_the_statistics() {
    let text = testing::faulty_run().report().screen(100, false);
    for part in ["3.00 messages/op", "busiest node sent 52.0 %", "3 partitions (11.50 s)", "1 kill (1.80 s)", "0 lost"]
    {
        assert!(text.contains(part), "{part} is missing in\n{text}");
    }
    assert!(text.contains("caught up: median 771 ms, worst 1,340 ms after 3 heals"), "{text}");
}

#[test]
fn screen_respects_its_width_and_height() {
    for (name, sample) in samples() {
        for width in [60, 80, 100, 140] {
            let text = sample.report().screen(width, false);

            for line in text.lines() {
                assert!(line.chars().count() <= usize::from(width), "{name} at {width}: {line}");
            }
            assert!(width < 100 || text.lines().count() <= 42, "{name}: {} lines", text.lines().count());
        }
    }
}

#[test]
fn colour_is_opt_in_and_node_escapes_are_removed() {
    let sample = testing::invalid_run();
    assert!(!sample.report().screen(100, false).contains('\x1b'));

    let colourful = sample.report().screen(100, true);
    assert!(colourful.starts_with("\x1b[1;31mINVALID\x1b[0m"));
    assert!(!colourful.contains("\x1b[31m\"nowhere"));
}

#[test]
fn folder_omits_empty_plots() {
    let names = |sample: &Sample, name: &str| written(name, sample).into_keys().collect::<Vec<_>>();
    let all = [
        "convergence.svg",
        "coverage.svg",
        "history.jsonl",
        "latency.svg",
        "messages.svg",
        "report.html",
        "results.json",
        "spacetime.svg",
    ];
    assert_eq!(names(&testing::faulty_run(), "names-set"), all);

    let counter = [
        "convergence.svg",
        "history.jsonl",
        "latency.svg",
        "messages.svg",
        "report.html",
        "results.json",
        "spacetime.svg",
    ];
    assert_eq!(names(&testing::counter_run(), "names-counter"), counter);

    assert_eq!(
        names(&testing::echo_run(), "names-echo"),
        ["history.jsonl", "latency.svg", "report.html", "results.json"]
    );
    assert_eq!(names(&testing::empty_run(), "names-empty"), ["history.jsonl", "report.html", "results.json"]);
}

#[test]
fn documents_are_well_formed_and_self_contained() {
    for (name, sample) in samples() {
        for (file, bytes) in written(&format!("form-{name}"), &sample) {
            let text = String::from_utf8(bytes).unwrap();
            if file.ends_with(".svg") || file.ends_with(".html") {
                assert_well_formed(&text);
            }

            if file.ends_with(".html") {
                for outside in ["http:", "https:", "src=", "url(", "@import"] {
                    assert!(!text.contains(outside), "{name}/{file} has {outside}");
                }
                let scripts: Vec<&str> = text.split("<script").skip(1).collect();
                assert_matches!(scripts[..], [ours] if ours.starts_with(">\n(() => {"), "{name}/{file}: bad script");
            }
        }
    }
}

#[test]
fn node_output_is_escaped() {
    let page = page("escape", &testing::invalid_run());
    assert!(page.contains("&lt;script&gt;alert(&#39;1&#39;)&lt;/script&gt; &amp; more"));
    assert!(page.contains("&lt;script&gt;alert(0)&lt;/script&gt; &amp; ·[2J"));
    assert!(page.contains("n3 lacks 17 &amp; &lt;23&gt;"));
}

#[test]
fn fault_labels_are_escaped_in_plots() {
    let mut sample = testing::faulty_run();
    sample.trace.faults[6].label = "<b> & \u{1b}: n1".to_owned();

    let files = written("labels", &sample);
    let svg = String::from_utf8(files["latency.svg"].clone()).unwrap();
    assert_well_formed(&svg);
    assert!(svg.contains("&lt;b&gt; &amp; ·"));
}

#[test]
fn output_is_deterministic() {
    let sample = testing::invalid_run();
    assert!(written("same-a", &sample) == written("same-b", &sample));
}

#[test]
fn results_and_history_can_be_read_back() {
    let sample = testing::faulty_run();
    let files = written("json", &sample);

    let results: serde_json::Value = serde_json::from_slice(&files["results.json"]).unwrap();
    assert_eq!(results["judgement"]["validity"], "valid");
    assert_eq!(results["settings"]["nodes"], 25);
    assert_eq!(results["net"]["peer_sent"], 6000);
    assert_eq!(results["faults"].as_array().unwrap().len(), sample.trace.faults.len());

    let history = String::from_utf8(files["history.jsonl"].clone()).unwrap();
    let ops: Vec<serde_json::Value> = history.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(ops.len(), sample.history.ops.len());
    assert_eq!(ops[0]["f"], "add");
    assert_eq!(ops[0]["value"], 0);
    assert_eq!(ops[0]["type"], "ok");
}

#[test]
#[ignore = "slow; the gate runs it"]
fn long_run_is_sampled_and_says_so() {
    let page = page("long", &testing::long_run(100_000));
    assert!(page.len() < 3_000_000, "{} bytes", page.len());
    assert!(page.contains(" of 100,000 are shown"));
    assert_well_formed(&page);
}

#[test]
#[ignore = "slow; the gate runs it"]
fn thousands_of_faults_keep_the_page_small() {
    let mut sample = testing::faulty_run();
    sample.trace.faults = (0..9000)
        .map(|i: usize| FaultEvent {
            at_us: i as u64 * 2200,
            what: if i.is_multiple_of(2) {
                FaultChange::Kill { node: i % 25 }
            } else {
                FaultChange::Restart { node: (i - 1) % 25 }
            },
            label: "a kill & a <restart>".to_owned(),
        })
        .collect();

    let page = page("faults", &sample);
    assert!(page.len() < 3_000_000, "{} bytes", page.len());
    assert_well_formed(&page);
}

#[test]
fn a_thousand_nodes_keep_the_page_small() {
    let page = page("wide", &testing::wide_run());
    assert!(page.len() < 3_000_000, "{} bytes", page.len());
}

#[test]
fn extreme_statistics_do_not_panic() {
    let mut sample = testing::faulty_run();
    sample.settings = Settings { rate: f64::NAN, nodes: 0, ..sample.settings };
    sample.judgement.messages_per_op = f64::INFINITY;
    sample.judgement.catch_up_ms = vec![f64::NAN];
    sample.trace.healed_us = 0;
    sample.trace.end_us = 0;

    assert_well_formed(&page("hostile", &sample));
    assert!(!sample.report().screen(0, true).is_empty());
    assert!(!plot::sheets(&sample.run()).is_empty());
}

/// A plot built from the building blocks alone, without a run.
fn floors() -> Sheet {
    let floor = |d: f64| 25.0 / (100.0 * (d / 1000.0 - 0.1 + 1.0 / 48.0));
    let curve: Vec<_> = (6..50).map(|i| f64::from(i) * 50.0).map(|d| (d, floor(d))).collect();
    let wide: Vec<_> = curve.iter().map(|(x, y)| (*x, *y, y * 2.0)).collect();
    let points = |at: &[(f64, f64)], i: usize| {
        let marks = Layer::marks(at.to_vec(), Colour::SERIES[i]).shaped(Mark::SERIES[i % Mark::SERIES.len()]);
        marks.large().named(["relay", "rumor", "another program", "a third one"][i])
    };

    Sheet::new("floors", "Messages per operation against latency", Axis::linear("max latency, ms", 0.0, 2500.0))
        .caption("Nearer to the line is better.")
        .moments(vec![Moment { at: 600.0, label: "3d".to_owned() }, Moment { at: 2000.0, label: "3e".to_owned() }])
        .panel(
            Panel::new(Axis::log("messages per operation", 0.1, 40.0))
                .layer(Layer::band(&wide, Colour::Green).named("within twice the floor"))
                .layer(Layer::line(curve, Colour::Ink).dashed().named("floor of any design"))
                .layer(points(&[(597.0, 0.94), (1816.0, 0.35)], 0))
                .layer(points(&[(1500.0, 7.0)], 1))
                .layer(points(&[(678.0, 1.99), (1087.0, 1.92)], 2))
                .layer(points(&[(207.0, 22.0)], 3))
                .threshold(30.0, "limit of 3d")
                .note(597.0, 0.94, "460 ms")
                .note(1816.0, 0.35, "1,750 ms"),
        )
}

#[test]
fn custom_plots_can_be_built() {
    let sheet = floors();
    let alone = sheet.standalone().unwrap();
    assert_well_formed(&alone);
    for text in ["limit of 3d", "460 ms", "floor of any design", "max latency, ms", "prefers-color-scheme"] {
        assert!(alone.contains(text), "{text}");
    }

    for inline in sheet.inline().unwrap() {
        assert_well_formed(&inline);
        assert!(!inline.contains("xmlns"), "inline SVG should have no xmlns");
    }
}

#[test]
fn empty_sheet_does_not_panic() {
    let sheet = Sheet::new("empty", "Empty", Axis::linear("x", 0.0, 0.0));
    assert_well_formed(&sheet.standalone().unwrap());

    let layer = Layer::line(vec![(f64::NAN, f64::INFINITY)], Colour::Blue);
    let sheet = sheet.panel(Panel::new(Axis::up_to("y", f64::NAN)).layer(layer));
    assert_well_formed(&sheet.standalone().unwrap());
}

#[test]
fn page_links_only_to_existing_files() {
    let folder = tempfile::tempdir().unwrap();
    fs::create_dir(folder.path().join("nodes")).unwrap();
    fs::write(folder.path().join("nodes/n3.log"), "a panic").unwrap();
    fs::write(folder.path().join("nodes/n4.log"), "").unwrap();
    fs::write(folder.path().join("messages.log"), "").unwrap();

    testing::faulty_run().report().write_folder(folder.path(), &About::default()).unwrap();
    let page = fs::read_to_string(folder.path().join("report.html")).unwrap();

    for there in ["nodes/n3.log", "messages.log", "history.jsonl", "results.json"] {
        assert!(page.contains(&format!("<a href=\"{there}\">")), "{there}");
    }
    assert!(
        !page.contains("nodes/n4.log") && !page.contains("nodes/n5.log"),
        "empty and missing logs should not be linked"
    );

    let alone = self::page("no-links", &testing::faulty_run());
    assert!(!alone.contains("messages.log") && !alone.contains("nodes/"));
}

#[test]
fn page_shows_date_version_and_command() {
    let folder = tempfile::tempdir().unwrap();
    let about = About { date: "2025-11-21 03:15 UTC".to_owned(), ..About::default() };
    let sample = testing::quiet_run();

    sample.report().write_folder(folder.path(), &about).unwrap();
    let page = fs::read_to_string(folder.path().join("report.html")).unwrap();

    assert!(page.contains(&format!("2025-11-21 03:15 UTC, rumormill-lab {}", env!("CARGO_PKG_VERSION"))));
    assert!(page.contains(&format!("<code>{}</code>", sample.run().command)));
}

#[test]
fn every_mark_has_a_tooltip() {
    let sample = testing::quiet_run();
    let files = written("tips", &sample);
    let titles = |name: &str| String::from_utf8(files[name].clone()).unwrap().matches("h0\"><title>").count();
    assert_eq!(titles("latency.svg"), sample.history.ops.len());
    assert_eq!(titles("convergence.svg"), sample.trace.arrivals.len());
}

#[test]
fn fault_labels_are_never_truncated() {
    for (name, sample) in [("faulty", testing::faulty_run()), ("counter", testing::counter_run())] {
        for sheet in plot::sheets(&sample.run()) {
            for svg in sheet.inline().unwrap() {
                assert!(!svg.contains('…'), "{name}: {}", sheet.name);
            }
        }
    }
}

#[test]
fn merged_moment_labels_do_not_overlap() {
    let moment = |at, label: &str| Moment { at, label: label.to_owned() };
    let moments = vec![moment(50.0, "load ends"), moment(60.0, "healed"), moment(61.0, "all equal")];
    let sheet = Sheet::new("moments", "Moments", Axis::linear("s", 0.0, 100.0)).moments(moments);

    let [_, narrow] = sheet.panel(Panel::new(Axis::up_to("n", 1.0))).inline().unwrap();
    assert!(narrow.contains("load ends · healed · all equal"), "{narrow}");
}

#[test]
fn a_latency_without_a_value_is_omitted() {
    let mut sample = testing::invalid_run();
    let set = sample.judgement.set.as_mut().unwrap();
    set.true_latency_ms.max = f64::INFINITY;
    set.stable_latency_ms.count = 0;
    sample.judgement.catch_up_ms.push(f64::INFINITY);

    let text = page("never", &sample) + &sample.report().screen(100, false);

    for part in ["at most never", ">never<", "worst never", "latency of values", "<tbody>\n</tbody>"] {
        assert!(!text.contains(part), "{part}");
    }
}

#[test]
fn a_missed_limit_has_no_green_header() {
    let mut sample = testing::quiet_run();
    sample.judgement.messages_per_op = 31.0;
    assert!(page("missed-test", &sample).contains("verdict unsure"));

    // As a run of the challenge, it has failed.
    let folder = tempfile::tempdir().unwrap();
    let mut report = sample.report();
    report.challenge = Some(testing::challenge("3d"));
    report.write_folder(folder.path(), &About::default()).unwrap();
    let page = fs::read_to_string(folder.path().join("report.html")).unwrap();
    assert!(page.contains("verdict bad\">\n<h1>Gossip Glomers 3d: not passed</h1>") && !page.contains("VALID"));
}

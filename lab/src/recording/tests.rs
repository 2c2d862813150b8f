#![allow(clippy::unwrap_used)]

use clap::ValueEnum as _;

use super::*;
use crate::settings::{FaultKind, FaultPlan, LatencyDist, SECOND, Workload};

/// One request of each kind, with its text.
fn requests_of_each_kind() -> Vec<(Call, &'static str)> {
    vec![
        (Call::Echo("a \"b\" # c\n😀".to_owned()), r##"echo "a \"b\" # c\n😀""##),
        (Call::Generate, "generate"),
        (Call::Add(-7), "add -7"),
        (Call::Increment(4), "increment 4"),
        (Call::Read, "read"),
        (Call::Write { key: 3, value: 5 }, "write k3 5"),
        (Call::KvRead(3), "kv-read k3"),
        (Call::Delete(3), "delete k3"),
        (Call::Txn(vec![Micro::Read(8, None), Micro::Write(9, 1)]), "txn r8 w9=1"),
    ]
}

#[test]
fn recording_round_trips() {
    let request = |(at, (call, _)): (usize, (Call, &str))| {
        Event::Request(Request { at_us: at as Micros * 333_333, client: at, node: 1, call })
    };
    let mut events: Vec<Event> = requests_of_each_kind().into_iter().enumerate().map(request).collect();
    events.push(Event::Fault(Scheduled { at_us: 3 * SECOND, what: crate::settings::Planned::Isolate(vec![1, 2]) }));
    let program = Program {
        bin: Some("/bin/a b".to_owned()),
        args: vec!["-c".to_owned(), "x \"y\"\n".to_owned()],
        ..Program::default()
    };
    let recording = Recording { options: "--node-count 3 --seed 1".to_owned(), program, events };

    let text = recording.text();
    for (_, written) in requests_of_each_kind() {
        assert!(text.contains(&format!(" n1 {written}\n")), "{written}: {text}");
    }

    assert_eq!(Recording::parse(&text), Ok(recording));
}

#[test]
fn handwritten_recording_is_accepted() {
    let text = "rumormill-lab events, version 1\r\n\noptions --node-count 3\n# x\n  2 heal # all\n0.5  c0   n1  read # first\n\
                0.5 isolate n1\n0.25 c1 n0 echo \"#\" # a comment\n";
    let recording = Recording::parse(text).unwrap();
    let lines: Vec<String> = recording.events.iter().map(ToString::to_string).collect();
    // Sorted by time, with faults first.
    assert_eq!(lines, ["0.250000 c1 n0 echo \"#\"", "0.500000 isolate n1", "0.500000 c0 n1 read", "2.000000 heal"]);
}

#[test]
fn errors_name_the_line_and_the_allowed_values() {
    let rows = [
        ("", "this is not a recorded run"),
        ("0 heal", "this is not a recorded run"),
        ("rumormill-lab events, version 2\n", "unsupported version 2; this program reads version 1"),
        ("rumormill-lab events, version 1\n0 c0 n1 jump", "line 2: unknown request 'jump'; the requests are echo"),
        ("rumormill-lab events, version 1\n0 c0 1 read", "line 2: '1' is not a node"),
        ("rumormill-lab events, version 1\n0 c0 n1 write 3 5", "line 2: unknown request 'write 3 5'"),
        ("rumormill-lab events, version 1\n0 c0 n1 read 5", "line 2: unknown request 'read 5'"),
        ("rumormill-lab events, version 1\n0 c0 n1 echo x", "line 2: echo needs a quoted string"),
        ("rumormill-lab events, version 1\n-1 c0 n1 read", "line 2: '-1' is not a time"),
        ("rumormill-lab events, version 1\n1 explode", "line 2: unknown event 'explode'"),
        ("rumormill-lab events, version 1\nprogram {\"x\":1}", "line 2: program: unknown field `x`"),
    ];

    for (text, why) in rows {
        let error = Recording::parse(text).unwrap_err();
        assert!(error.starts_with(why), "{text:?}: {error}");
    }
}

#[test]
fn events_that_conflict_with_the_settings_are_rejected() {
    let settings = Settings { nodes: 3, concurrency: 3, preload: 2, ..Settings::default() };
    let kv = Settings { workload: Workload::Kv, ..settings.clone() };
    let rows = [
        (&settings, "0 c0 n3 read", "'0.000000 c0 n3 read': n3 does not exist; the last node is n2"),
        (&settings, "0 c3 n0 read", "'0.000000 c3 n0 read': c3 does not exist; the last client is c2"),
        (&settings, "0 c0 n0 generate", "'0.000000 c0 n0 generate': --workload broadcast has no such request"),
        (&kv, "0 c0 n0 write k1 5\n1 c0 n0 write k1 5", "'1.000000 c0 n0 write k1 5': 5 was written before"),
        (&settings, "0 c0 n0 add 1", "'0.000000 c0 n0 add 1': 1 is a preloaded value"),
        (&settings, "1 restart n1", "'1.000000 restart n1': n1 was not killed"),
        (
            &kv,
            "0 c0 n0 delete k18446744073709551615",
            "'0.000000 c0 n0 delete k18446744073709551615': keys must be below 10000",
        ),
    ];

    for (settings, lines, why) in rows {
        let recording = Recording::parse(&format!("rumormill-lab events, version 1\n{lines}")).unwrap();
        let error = check(&recording.events, settings).unwrap_err();
        assert!(error.starts_with(why), "{lines}: {error}");
    }
}

/// Replays through the file format, with every kind of fault. A difference of a single microsecond would change the
/// run.
#[test]
#[ignore = "slow; the gate runs it"]
fn replay_reproduces_every_reply() {
    use FaultKind::{DiskFail, DiskFull, DiskSlow, DiskStall, Duplicate, Kill, KillDisk, Loss, Partition, Pause};

    // Four seeds cover each value of each setting below, and twelve their combinations.
    let seeds = if rumormill_sim::seeds::is_full() { 12 } else { 4 };
    for workload in Workload::value_variants() {
        for seed in 0..seeds {
            let has_disks = seed % 3 == 0;
            let kinds = match has_disks {
                true => vec![Partition, KillDisk, DiskFail, DiskFull, DiskSlow, DiskStall, Kill],
                false => vec![Partition, Kill, Pause, Loss, Duplicate],
            };
            let settings = Settings {
                workload: *workload,
                nodes: 3 + (seed % 4) as usize,
                rate: 60.0,
                time_limit_us: 4 * SECOND,
                latency_us: 30_000,
                latency_dist: if seed % 2 == 0 { LatencyDist::Constant } else { LatencyDist::Exponential },
                recovery_us: SECOND,
                has_disks,
                delete_share: 0.2,
                seed,
                faults: FaultPlan {
                    kinds,
                    interval_us: SECOND / 2,
                    one_way: seed % 4 < 2,
                    at_once: 2,
                    ..FaultPlan::default()
                },
                ..Settings::default()
            };

            let config = rumormill_core::Config { workload: Some(workload.of_node()), ..Default::default() };
            let program = crate::sim::Program { config, ..Default::default() };
            let first = crate::sim::run(settings, &program).unwrap();

            let recorded = Recording { events: events(&first.history, &first.trace), ..Recording::default() };
            let read = Recording::parse(&recorded.text()).unwrap().events;
            assert_eq!(check(&read, &first.settings), Ok(()), "{workload:?}, seed {seed}");

            let mut settings = first.settings.clone();
            settings.faults = FaultPlan { schedule: faults(&read), ..FaultPlan::default() };
            let second =
                crate::sim::simulate(crate::bench::Bench::repeating(settings, requests(&read)), &program).unwrap();

            // The inspection is excluded, because it also reads keys that no transaction named.
            let ops = |history: &History| history.counted().map(|op| format!("{op:?}")).collect::<Vec<_>>();
            let one = ops(&first.history);
            let other = ops(&second.history);
            let differs = one.iter().zip(&other).position(|(one, other)| one != other);
            let at = differs.map(|at| (&one[at], &other[at]));
            assert!(one.len() > 100 && at.is_none() && one.len() == other.len(), "{workload:?}, seed {seed}: {at:#?}");
            assert_eq!(first.trace.messages.len(), second.trace.messages.len(), "{workload:?}, seed {seed}");
        }
    }
}

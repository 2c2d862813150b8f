//! Correct and defective logs as real processes: each anomaly is reported by name.

use crate::cli::lab;

/// Each value of the log node's `--defect`, with the anomaly that it causes.
const DEFECTS: [(&str, Option<&str>); 11] = [
    ("none", None),
    ("stores-twice", Some("duplicate")),
    ("reuses-an-offset", Some("inconsistent-offsets")),
    ("leaves-out-a-message", Some("int-poll-skip")),
    ("lists-backwards", Some("int-nonmonotonic-poll")),
    ("skips-the-next", Some("poll-skip")),
    ("repeats-the-last", Some("nonmonotonic-poll")),
    ("gives-lower-offsets", Some("nonmonotonic-send")),
    ("forgets-a-message", Some("lost-write")),
    ("refuses-and-stores", Some("G1a")),
    ("invents-a-message", Some("unknown message")),
];

#[test]
#[ignore = "slow; the gate runs it"]
fn real_processes_get_the_same_verdicts() {
    let run = |defect: &str, anomaly: Option<&str>| {
        let command = format!(
            "test -w kafka --node-count 2 --rate 100 --time-limit 4 --recovery 5 --seed 0 --results kafka/{defect} \
             -- --defect {defect}"
        );
        let (status, out, err) = lab(&command.split(' ').collect::<Vec<_>>());

        let flat = out.split_whitespace().collect::<Vec<_>>().join(" ");
        match anomaly {
            None => assert_eq!(status, Some(0), "{out}{err}"),
            Some(name) => assert!(status == Some(1) && flat.contains(&format!("{name}, ")), "{defect}: {out}{err}"),
        }
    };

    std::thread::scope(|scope| {
        for (defect, anomaly) in DEFECTS {
            scope.spawn(move || run(defect, anomaly));
        }
    });
}

//! No fault of a schedule is skipped silently.

use super::*;

const SIM: &str = "sim --node-count 2 --time-limit 1 --results @faults";

#[test]
fn line_ends_change_neither_a_schedule_nor_a_recording() {
    let events_after = |option: &str, text: &str| {
        fs::write(path("input"), text).unwrap();
        let (status, output) = lab(&format!("{SIM} {option} @input"));
        assert_eq!(status, ExitCode::SUCCESS, "{output}");
        result_file("faults", "events.txt")
    };
    let schedule = "# A comment must not swallow the events.\n0.2 kill n1 # for a moment\n0.5 restart n1\n";
    let recording = events_after("--schedule", schedule);
    assert_contains(&recording, &["kill n1", "restart n1"]);

    for end in ["\r", "\r\n"] {
        assert_eq!(events_after("--schedule", &schedule.replace('\n', end)), recording, "{end:?}");
        assert_eq!(events_after("--replay", &recording.replace('\n', end)), recording, "{end:?}");
    }
}

#[test]
fn a_fault_after_the_time_limit_is_reported_once() {
    let warning = "The events scheduled from 1.5 s on are skipped, because the load and all faults end at 1 s";
    fs::write(path("late"), "3 heal\n1.5 partition one n1\n1 loss 0").unwrap();
    fs::write(path("timely"), "1 loss 0").unwrap();

    for (schedule, warnings) in [("late", 1), ("timely", 0)] {
        for seeds in [1, 2] {
            let options = format!("--schedule @{schedule} --seeds {seeds}");
            let simulated = lab(&format!("{SIM} {options}")).1;
            let tested = run("faults", &format!("test --node-count 2 --time-limit 1 {options}"), FLOOD);

            for output in [simulated, tested] {
                assert_eq!(output.matches("are skipped").count(), warnings, "{output}");
                assert_eq!(output.contains(warning), warnings > 0, "{output}");
            }
        }
    }
}

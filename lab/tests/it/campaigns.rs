//! The campaigns judge the present programs, and fail when they should.

use std::fs;
use std::path::Path;
use std::process::Command;

#[test]
fn a_campaign_does_not_reuse_the_verdicts_in_its_folder() {
    let scripts = Path::new(env!("CARGO_MANIFEST_DIR")).join("../testing/campaigns/processes");
    for (name, args, summary) in [("durable", None, "30 of 30 runs"), ("processes", Some("1"), "2 of 2 runs")] {
        let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("campaign-{name}"));
        let mut campaign = Command::new(scripts.join(name));
        campaign.args(args).arg(&folder).envs([("LAB", "/usr/bin/false"), ("NODE", "/usr/bin/false"), ("JOBS", "3")]);

        campaign.output().unwrap();
        for file in fs::read_dir(&folder).unwrap().map(|entry| entry.unwrap().path()) {
            if file.extension().is_some_and(|extension| extension == "txt") {
                fs::write(file, "VALID\n").unwrap();
            }
        }

        let output = campaign.output().unwrap();
        let table = String::from_utf8_lossy(&output.stdout);
        assert!(!output.status.success() && table.contains(summary), "{name}: {table}");
    }
}

#[test]
fn the_short_campaign_fails_if_many_valid_runs_were_extended() {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../testing/campaigns/simulation/short");
    // This lab accepts every command, and reports one extended run in the summary, which is its third argument.
    let lab = Path::new(env!("CARGO_TARGET_TMPDIR")).join("extending-lab");
    fs::write(&lab, "echo 'extended 1' >\"$3\"\n").unwrap();

    let output = Command::new(script).arg("sim").env("LAB", format!("sh {}", lab.display())).output().unwrap();

    let error = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && error.contains("runs needed an extended recovery time"), "{error}");
}

//! The campaigns of real processes judge the present programs.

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

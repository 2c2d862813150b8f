//! The experiments give a learner's node figures, and never ignore an option.

use super::*;

#[test]
fn an_option_of_the_node_that_would_have_no_effect_is_refused() {
    for (command, refusal) in [
        ("experiment fanout -- --profile low-latency", "cannot take --profile"),
        ("experiment fanout -- -s relay", "cannot take --strategy"),
        ("experiment fanout -- --seed=1", "--seed after `--` would have no effect"),
        ("coverage -- -f 3", "--fanout after `--` would have no effect"),
        ("coverage -- --feature-level 2", "only with the plain map"),
        ("coverage --interval-ms 50 -- --profile lan", "conflicts with"),
        ("sim -- --log debug", "--log after `--` would have no effect"),
    ] {
        let (status, output) = lab(command);

        assert_eq!(status, ExitCode::from(2), "{command}: {output}");
        assert!(output.contains(refusal) && !output.contains("--strategies"), "{command}: {output}");
    }
}

#[test]
fn coverage_honours_the_interval_of_the_node() {
    let table = |options: &str| {
        let (_, output) = lab(&format!("coverage --node-counts 20 --fanouts 1 --seeds 1 --results @interval{options}"));
        output.lines().find(|line| line.contains(" 20 ")).unwrap().to_owned()
    };

    assert_eq!(table(" -- --gossip-interval-ms 2000"), table(" --interval-ms 2000"));
    assert_ne!(table(" -- --gossip-interval-ms 2000"), table(""));
}

//! `--shrink` minimizes the failure that the verdict names.

use super::*;

#[test]
fn a_lost_update_is_shrunk_as_a_wrong_total_although_the_nodes_also_disagree() {
    let command = "test -w g-counter --node-count 2 --rate 20 --time-limit 1 --shrink=86400";

    let output = run("lost", command, &source_of("lost_update.py"));

    let (whole, shrunk) = output.split_once("Shrunk from").unwrap();
    assert_contains(whole, &["but the acknowledged increments sum to"]);
    assert_contains(shrunk, &["5 failed in the same way counter: "]);
}

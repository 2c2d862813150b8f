//! What a user of the library reads in errors and in the log.

use rumormill_cluster::test_util::Network;
use rumormill_cluster::{Error, Node};
use tempfile::TempDir;
use tokio::time::sleep;

use crate::{MINUTE, SECRET, log_to};

/// The log of a scenario, and its result.
async fn logged<T>(scenario: impl Future<Output = T>) -> (String, T) {
    let folder = TempDir::new().unwrap();
    let log = std::fs::File::create(folder.path().join("log")).unwrap();
    let _logs = log_to(tracing_subscriber::fmt().with_ansi(false).with_writer(log).finish());
    let result = scenario.await;
    (std::fs::read_to_string(folder.path().join("log")).unwrap(), result)
}

#[tokio::test(start_paused = true)]
async fn every_log_line_has_the_name_of_its_node() {
    let folder = TempDir::new().unwrap();
    let (log, ()) = logged(async {
        let network = Network::new();
        let one = network.builder("one").data_dir(folder.path()).start().await.unwrap();
        let [two] = network.start(["two"]).await;
        two.map::<f64>("map").insert("key", &f64::NAN).detach();
        two.leave().await.unwrap();
        one.stop().await.unwrap();
    })
    .await;

    assert!(log.lines().all(|line| line.matches(" node{name=").count() == 1), "{log}");
    for (name, text) in [("one", "admitting two"), ("two", "was not awaited"), ("two", "has stopped")] {
        assert!(log.lines().any(|line| line.contains(&format!("{{name={name}}}")) && line.contains(text)), "{log}");
    }
}

#[tokio::test(start_paused = true)]
async fn errors_and_log_lines_name_builder_options_and_no_flags() {
    let (log, errors) = logged(async {
        let network = Network::new();
        let _one = network.builder("one").cluster_name("a").max_nodes(2).start().await.unwrap();
        let two = network.builder("two").cluster_name("a").max_nodes(2).expect_members(3).start_empty().await.unwrap();
        let mut errors = vec![two.joined(MINUTE).await.unwrap_err()];

        for (name, cluster) in [("three", "a"), ("four", "b")] {
            errors.push(network.builder(name).cluster_name(cluster).start().await.unwrap_err());
        }

        network.set_latency(MINUTE);
        two.counter("counter").add(1).copies(1).await.unwrap();
        two.stop().await.unwrap_err();
        sleep(MINUTE / 60).await;
        errors.iter().map(Error::to_string).collect::<Vec<_>>().join("\n")
    })
    .await;

    assert!(!log.contains("--") && !errors.contains("--"), "{log}{errors}");
    for option in ["expect_members", "Builder::max_nodes", "Builder::cluster_name"] {
        assert!(errors.contains(option), "{option} is not in {errors}");
    }
    assert!(log.contains("Builder::expect_members") && log.contains("the hand-over timed out"), "{log}");
}

#[tokio::test(start_paused = true)]
async fn a_report_of_the_error_chain_has_the_cause_once() {
    let [node] = Network::new().start(["one"]).await;
    node.map::<String>("map").insert("key", "text").await.unwrap();

    let report = format!("{:#}", anyhow::Error::from(node.map::<Vec<u8>>("map").get("key").unwrap_err()));
    let Err(Error::Serde { source, .. }) = node.map::<Vec<u8>>("map").get("key") else { panic!("{report}") };
    assert_eq!(report.matches(&source.to_string()).count(), 1, "{report}");
}

#[test]
fn debug_of_a_builder_does_not_print_the_secret() {
    let shown = format!("{:?}", Node::builder("one").secret(SECRET));
    assert!(shown.contains("one") && !shown.contains(SECRET), "{shown}");
}

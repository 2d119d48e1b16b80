//! The log shows what the protocol does.

use serde_json::json;
use spillgate_harness::daemon::{Daemon, Setup, start_cluster_with, until};

#[tokio::test]
async fn recounts_pieces_and_the_cause_of_a_members_end_are_logged() {
    let setup = Setup {
        variables: vec![("SPILLGATE_LOG".to_owned(), "info,spillgate::driver=trace".to_owned())],
        cluster: "forget_after = '5s'".to_owned(),
        ..Setup::single("[[limit]]\nname = 'api'\nrate = '100/d'\naccuracy = 'strict'")
    };
    let mut daemons = start_cluster_with(2, &setup).await;
    for step in ["prepared", "counts sent", "closed", "divided", "settled"] {
        until(step, async || daemons[0].logged(&format!(r#""step":"{step}""#)) > 0).await;
    }

    until("a has b's tokens", async || daemons[0].check("secret-key", 80).await["allowed"] == true).await;
    until("a logs the piece", async || daemons[0].logged("borrowed a piece") > 0).await;
    until("b logs the piece", async || daemons[1].logged("lent a piece") > 0).await;
    assert_eq!(daemons[0].logged("secret-key"), 0);

    daemons[1].kill().await;
    until("a logs the cause", async || daemons[0].logged("forget_after has passed") == 1).await;
}

const UNSET: &str = "on_partition is not set";

/// The lines about an unset `on_partition` in the whole log of a node that has reloaded its configuration.
async fn lines_about_on_partition(mut daemon: Daemon) -> Vec<String> {
    daemon.post("/v1/reload", json!({})).await.unwrap();
    daemon.stop().await;
    until("the log is complete", async || daemon.logged(r#""stopped""#) == 1).await;
    daemon.log().lines().filter(|line| line.contains(UNSET)).map(str::to_owned).collect()
}

#[tokio::test]
async fn a_node_of_a_cluster_says_once_what_an_unset_on_partition_means() {
    let setup = Setup { cluster: "forget_after = '20s'".to_owned(), ..Setup::single("") };
    let daemon = start_cluster_with(1, &setup).await.remove(0);

    let lines = lines_about_on_partition(daemon).await;
    let [line] = &lines[..] else { panic!("{lines:?}") };
    assert!(line.contains("INFO") && line.contains("unused for 20s"), "{line}");
}

#[tokio::test]
async fn a_single_node_and_a_node_that_sets_on_partition_do_not_explain_it() {
    let in_file = Setup { cluster: "on_partition = 'share'".to_owned(), ..Setup::single("") };
    let variables = vec![("SPILLGATE_ON_PARTITION".to_owned(), "share".to_owned())];
    let in_variable = Setup { variables, ..Setup::single("") };

    let mut daemons = start_cluster_with(1, &in_file).await;
    daemons.extend(start_cluster_with(1, &in_variable).await);
    daemons.push(Daemon::start(&daemons[0].directory, Setup { name: "single".to_owned(), ..Setup::single("") }).await);

    for daemon in daemons {
        assert_eq!(lines_about_on_partition(daemon).await, [""; 0]);
    }
}

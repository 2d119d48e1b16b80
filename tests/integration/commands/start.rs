//! What a daemon reports when it can't start.

use std::sync::Arc;

use serde_json::json;
use spillgate_harness::daemon::{Daemon, Setup, start_cluster, until};
use tempfile::TempDir;

const LIMIT: &str = "[[limit]]\nname = \"api\"\nrate = \"1/h\"\nburst = 100\n";

#[tokio::test]
async fn a_single_node_is_ready_and_grants_without_peers() {
    let directory = Arc::new(TempDir::new().unwrap());
    let mut daemon = Daemon::start(&directory, Setup::single(LIMIT)).await;
    until("it is ready", async || daemon.ready().await).await;
    let response = daemon.check("k", 30).await;
    assert_eq!((&response["allowed"], &response["remaining"]), (&true.into(), &70.into()), "{response}");
    daemon.stop().await;
}

#[tokio::test]
async fn a_closed_log_does_not_stop_the_daemon() {
    let directory = Arc::new(TempDir::new().unwrap());
    let mut daemon = Daemon::start(&directory, Setup::single(LIMIT)).await;
    until("it is ready", async || daemon.ready().await).await;
    daemon.close_log().await;
    // the daemon tries to log the reload and the drain
    daemon.post("/v1/reload", json!({})).await.unwrap();
    daemon.post("/v1/drain", json!({})).await.unwrap();
    daemon.stop().await;
}

#[tokio::test]
async fn an_invalid_log_filter_is_reported_and_the_default_is_used() {
    for filter in ["warning", "", "spillgate=loud"] {
        let directory = Arc::new(TempDir::new().unwrap());
        let variables = vec![("SPILLGATE_LOG".to_owned(), filter.to_owned())];
        let daemon = Daemon::start(&directory, Setup { variables, ..Setup::single(LIMIT) }).await;
        assert_eq!(daemon.logged("SPILLGATE_LOG"), usize::from(!filter.is_empty()), "{}", daemon.log());
    }
}

#[tokio::test]
async fn three_nodes_share_one_count() {
    let daemons = start_cluster(3, LIMIT).await;
    for (daemon, cost) in daemons.iter().zip([20, 10, 5]) {
        let response = daemon.check("k", cost).await;
        assert_eq!(response["allowed"], true, "{response}");
    }
    for daemon in &daemons {
        until("all know of 35", async || daemon.level("k").await.round() == 65.0).await;
    }
}

//! A node dies or pauses in a cluster that has a node of the last release.

use serde_json::json;
use spillgate_harness::daemon::{Daemon, Setup, meet, until};

use super::lower_rate::old_and_new;

/// 60 tokens, none of which comes back during a test.
const LIMIT: &str = "[[limit]]\nname = 'api'\nrate = '60/h'\nalgorithm = 'expiring-counter'\n";

#[tokio::test]
async fn an_old_node_borrows_what_a_new_one_has_taken_over() {
    let nodes = old_and_new(LIMIT).await;
    let [old, new] = <[Daemon; 2]>::try_from(nodes).ok().unwrap();
    let third = Daemon::start(&new.directory, Setup { name: "c".to_owned(), ..new.setup.clone() }).await;
    let mut nodes = [old, new, third];
    meet(&nodes).await;
    nodes[2].kill().await;

    let mut keys = (0..).map(|n| format!("new-{n}"));
    for node in [&nodes[1], &nodes[0]] {
        until("the node gets all tokens", async || node.check(&keys.next().unwrap(), 60).await["allowed"] == true)
            .await;
    }
}

#[tokio::test]
async fn a_new_node_that_has_paused_does_not_grant_what_an_old_one_has_granted_meanwhile() {
    let nodes = old_and_new("[[limit]]\nname = 'api'\nrate = '600/h'\non_partition = 'continue'\n").await;
    let [old, new] = &nodes[..] else { unreachable!() };

    new.signal("STOP");
    until("the old node grants all tokens", async || old.check("k", 600).await["allowed"] == true).await;
    new.signal("CONT");

    meet(&nodes).await;
    until("the new node knows of the grant", async || new.level("k").await < 100.0).await;
    let check = json!({"limit": "api", "key": "k", "cost": 20});
    assert_eq!(new.post("/v1/check", check).await.unwrap()["allowed"], false);
}

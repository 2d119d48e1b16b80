//! Changes of a limit in a cluster that has a node of the last release.

use serde_json::json;
use spillgate_harness::daemon::{Daemon, Setup, meet, program, start_cluster_with, until};
use spillgate_harness::facts::change;

use super::upgrade::last_release;

/// A node of the last release, and a new one.
pub(super) async fn old_and_new(limits: &str) -> Vec<Daemon> {
    let mut nodes = start_cluster_with(1, &Setup { program: last_release(), ..Setup::single(limits) }).await;
    let seeds = vec![nodes[0].cluster.unwrap().to_string()];
    let setup = Setup { name: "b".to_owned(), seeds, program: program().into(), ..nodes[0].setup.clone() };
    nodes.push(Daemon::start(&nodes[0].directory, setup).await);
    meet(&nodes).await;
    nodes
}

#[tokio::test]
async fn the_debt_at_an_old_node_takes_no_tokens_from_a_new_one() {
    let nodes = old_and_new("[[limit]]\nname = \"api\"\nrate = \"60000/m\"\naccuracy = \"strict\"\n").await;
    let [old, new] = &nodes[..] else { unreachable!() };

    assert_eq!(old.check("k", 10_000).await["allowed"], true);
    until("the new node knows of the grant", async || new.level("k").await < 60_000.0).await;

    change(new, "PUT", "/v1/limits/api", json!({"rate": "60/h", "accuracy": "strict"})).await;
    until("both nodes have the debt", async || old.level("k").await < 0.0 && new.level("k").await < 0.0).await;
    until("the debt lapses at both", async || old.level("k").await > 59.0 && new.level("k").await > 59.0).await;

    for _ in 0..20 {
        for node in [old, new] {
            let response = node.check("k", 1).await;
            assert_eq!(response["allowed"], true, "{response} {}", node.get("/v1/keys/api/k").await);
        }
    }
}

#[tokio::test]
async fn a_new_node_lends_a_raised_limit_to_an_old_one() {
    let nodes = old_and_new("").await;
    let [old, new] = &nodes[..] else { unreachable!() };
    let is_granted = async |node: &Daemon, rate: &str, cost: u64| {
        let limit = json!({"name": "shop", "rate": rate, "accuracy": "strict"});
        let check = json!({"limit": limit, "key": "k", "cost": cost, "wait_ms": 2000});
        node.post("/v1/check", check).await.unwrap()["allowed"] == true
    };

    assert!(is_granted(old, "6/d", 3).await && is_granted(new, "6/d", 3).await);
    assert!(is_granted(old, "90/d", 84).await);
    assert!(!is_granted(new, "90/d", 1).await);
}

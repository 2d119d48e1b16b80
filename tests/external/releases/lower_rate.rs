//! A node of the last release keeps a key's debt after its rate was lowered.

use serde_json::json;
use spillgate_harness::daemon::{Daemon, Setup, meet, program, start_cluster_with, until};
use spillgate_harness::facts::change;

use super::upgrade::last_release;

#[tokio::test]
async fn the_debt_at_an_old_node_takes_no_tokens_from_a_new_one() {
    let limits = "[[limit]]\nname = \"api\"\nrate = \"60000/m\"\naccuracy = \"strict\"\n";
    let mut nodes = start_cluster_with(1, &Setup { program: last_release(), ..Setup::single(limits) }).await;
    let seeds = vec![nodes[0].cluster.unwrap().to_string()];
    let setup = Setup { name: "b".to_owned(), seeds, program: program().into(), ..nodes[0].setup.clone() };
    nodes.push(Daemon::start(&nodes[0].directory, setup).await);
    meet(&nodes).await;
    let [old, new] = &nodes[..] else { unreachable!() };

    assert_eq!(old.check("k", 10_000).await["allowed"], true);
    // A grant that the old node reports only after the change looks like a charge under the new rate, which never lapses.
    until("the new node knows of the grant", async || new.level("k").await < 60_000.0).await;

    change(new, "PUT", "/v1/limits/api", json!({"rate": "60/h", "accuracy": "strict"})).await;
    until("both nodes have the debt", async || old.level("k").await < 0.0 && new.level("k").await < 0.0).await;
    until("the debt lapses at the new node", async || new.level("k").await > 59.0).await;

    for _ in 0..20 {
        assert_eq!(old.check("k", 1).await["allowed"], false);
        let response = new.check("k", 1).await;
        assert_eq!(response["allowed"], true, "{response} {}", new.get("/v1/keys/api/k").await);
    }
}

//! Bans that grow, in a cluster that has a node of the last release.

use serde_json::{Value, json};
use spillgate_harness::daemon::{Daemon, Setup, meet, program, until};
use spillgate_harness::data_dir::keeping;
use spillgate_harness::facts::change;

use super::lower_rate::old_and_new;
use super::upgrade::{last_release, remove_new_files};

async fn ban_of(node: &Daemon) -> Value {
    node.get("/v1/bans").await["bans"][0].clone()
}

async fn provoke_ban(node: &Daemon) -> Value {
    until("the key is banned", async || node.check("k", 1).await["reason"] == "banned").await;
    ban_of(node).await
}

/// Stops the node, and starts that `program` on its data directory. Returns when it is ready.
async fn replace(mut node: Daemon, program: std::path::PathBuf) -> Daemon {
    node.stop().await;
    let node = Daemon::start(&node.directory, Setup { program, ..node.setup.clone() }).await;
    until("the node is ready", async || node.ready().await).await;
    node
}

#[tokio::test]
async fn both_versions_obey_each_ban_and_continue_the_steps_through_a_rollback() {
    let mut nodes = old_and_new("").await;
    nodes[1].stop().await;
    let setup = Setup { node: keeping(&nodes[1].directory, "b").node, ..nodes[1].setup.clone() };
    nodes[1] = Daemon::start(&nodes[0].directory, setup).await;
    meet(&nodes).await;
    let Ok([mut old, new]) = <[Daemon; 2]>::try_from(nodes) else { unreachable!() };

    let ban = json!({"after": 1, "for": ["2s", "3s", "4s", "5s", "1h"], "forget": "1d"});
    change(&new, "PUT", "/v1/limits/api", json!({"rate": "2/s", "ban": ban})).await;
    let shown = json!({"after": 1, "for": "2s", "then": ["3s", "4s", "5s", "1h"], "forget": "1d"});
    until("the old node has the limit", async || old.get("/v1/limits").await["limits"][0]["ban"] == shown).await;

    for (step, banning, other) in [(1, &new, &old), (2, &old, &new), (3, &new, &old)] {
        let ban = provoke_ban(banning).await;
        assert_eq!(ban["step"], step);

        let is_same = |theirs: Value| theirs["until"] == ban["until"] && theirs["step"] == step;
        until("the other node has the ban", async || is_same(ban_of(other).await)).await;
        assert_eq!(other.check("k", 0).await["reason"], "banned");
        until("the ban has ended", async || ban_of(&new).await.is_null() && ban_of(&old).await.is_null()).await;
    }

    // the node copies the steps from its peer, and then has them on its own disk
    let mut rolled_back = replace(new, last_release()).await;
    remove_new_files(&rolled_back).await;
    old.stop().await;
    rolled_back.setup.seeds.clear();
    let rolled_back = replace(rolled_back, last_release()).await;
    change(&rolled_back, "PUT", "/v1/bans/api/other", json!({"for": "1s"})).await;
    assert_eq!(rolled_back.get("/v1/cluster").await["health"]["files_set_aside"], json!([]));
    until("that ban has ended", async || ban_of(&rolled_back).await.is_null()).await;

    assert_eq!(provoke_ban(&rolled_back).await["step"], 4);
    until("the fourth ban has ended", async || ban_of(&rolled_back).await.is_null()).await;

    assert_eq!(provoke_ban(&replace(rolled_back, program().into()).await).await["step"], 5);
}

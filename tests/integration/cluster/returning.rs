//! Nodes that come back. Tokens that they or other nodes have granted stay granted.

use spillgate_harness::daemon::{DEADLINE, Daemon, meet, start_cluster, until};
use spillgate_harness::nodes::{all_see, at_rest, exhaust, meet_behind, spend};
use spillgate_harness::relay::{Path, Relay};
use tokio::time::Instant;

use crate::cluster::forming::{HUNDRED, seeds_of};

/// Like [`HUNDRED`], but `bounded`.
const BOUNDED: &str = "[[limit]]\nname = \"api\"\nrate = \"1/h\"\nburst = 100\n";
/// The `max_overshoot` of [`BOUNDED`], in tokens.
const OVER: u64 = 5;

/// What a restarted node shows as the level of `k` when it is ready, and the tokens left after its first grant.
async fn back(daemon: &Daemon) -> (f64, u64) {
    let deadline = Instant::now() + DEADLINE;
    let ready = async {
        until("it is ready", async || daemon.ready().await).await;
        daemon.level("k").await
    };
    let first = async {
        loop {
            // requests tokens from the start, whether the node is ready or not
            let response = daemon.try_check(serde_json::json!({"limit": "api", "key": "k"})).await;
            if response["allowed"] == true {
                return response["remaining"].as_u64().unwrap();
            }
            assert!(Instant::now() < deadline, "{} grants nothing: {response} {}", daemon.name, daemon.log());
        }
    };
    tokio::join!(ready, first)
}

/// The tokens that the killed node held are still there.
#[tokio::test]
async fn a_node_that_was_killed_comes_back_with_the_level_of_its_peers() {
    let mut daemons = start_cluster(3, BOUNDED).await;
    spend(&daemons[0], "k", 40).await;
    all_see(&daemons, "k", 60.0).await;
    at_rest(&daemons, "k").await;
    let mut a = daemons.remove(0);
    a.setup.seeds = seeds_of(&daemons);
    let a = a.restart().await;
    let (level, left) = back(&a).await;
    assert!((59.0..60.5).contains(&level) && left == 59, "{level}, {left}");
    daemons.push(a);
    meet(&daemons).await;
    let rest = exhaust(&daemons, "k").await;
    assert!((59..=left + OVER).contains(&rest), "{rest} of {left}");
}

/// This also applies if the node is back before any other node has missed it.
#[tokio::test]
async fn a_kill_and_immediate_restart_loses_no_tokens_of_a_strict_limit() {
    let mut daemons = start_cluster(2, HUNDRED).await;
    spend(&daemons[0], "k", 15).await;
    spend(&daemons[1], "k", 15).await;
    all_see(&daemons, "k", 70.0).await;
    at_rest(&daemons, "k").await;
    let mut a = daemons.remove(0);
    a.setup.seeds = seeds_of(&daemons);
    daemons.push(a.restart().await);
    meet(&daemons).await;
    let rest = exhaust(&daemons, "k").await;
    assert_eq!(rest, 70);
}

#[tokio::test]
async fn one_surviving_node_restores_the_counts_of_the_cluster() {
    let mut daemons = start_cluster(3, BOUNDED).await;
    spend(&daemons[0], "k", 30).await;
    spend(&daemons[1], "k", 30).await;
    all_see(&daemons, "k", 40.0).await;
    at_rest(&daemons, "k").await;
    let stays = daemons.pop().unwrap();
    for daemon in &mut daemons {
        daemon.kill().await;
        daemon.setup.seeds = seeds_of(std::slice::from_ref(&stays));
    }
    let (b, a) = (daemons.pop().unwrap(), daemons.pop().unwrap());
    let (a, b) = tokio::join!(a.restart(), b.restart());
    let (at_a, at_b) = tokio::join!(back(&a), back(&b));
    // the 40 tokens, less what the two nodes have taken
    let left = at_a.1.min(at_b.1);
    assert!((38..40).contains(&left), "{at_a:?} {at_b:?}");
    let daemons = [a, b, stays];
    meet(&daemons).await;
    let rest = exhaust(&daemons, "k").await;
    assert!((38..=left + OVER).contains(&rest), "{rest} of {left}");
}

#[tokio::test]
async fn a_new_run_of_a_node_takes_the_place_of_the_old_one() {
    let mut daemons = start_cluster(2, HUNDRED).await;
    let run = async |daemon: &Daemon| {
        let cluster = daemon.get("/v1/cluster").await;
        let members = cluster["members"].as_array().unwrap();
        members.iter().filter(|m| m["node"] == "b").map(|m| m["incarnation"].clone()).collect::<Vec<_>>()
    };
    let before = run(&daemons[0]).await;
    let b = daemons.pop().unwrap().restart().await;
    daemons.push(b);
    let now = run(&daemons[1]).await;
    assert_ne!(before, now);
    until("a knows the new run alone", async || run(&daemons[0]).await == now).await;
    meet(&daemons).await;
    assert_eq!(run(&daemons[0]).await, now);
}

/// This also applies to keys without recent requests, and if there are so many keys that their transfer takes a while.
#[tokio::test]
async fn a_restarted_node_has_the_counts_of_all_keys_before_its_first_grant() {
    let mut relay = Relay::new(1);
    let mut daemons = meet_behind(&mut relay, &["a", "b"], BOUNDED).await;
    let key = |i: u32| format!("user-{i}");
    for batch in 0..15 {
        let check = |i: u32| serde_json::json!({"limit": "api", "key": key(1000 * batch + i), "cost": 20});
        let checks: Vec<_> = (0..1000).map(check).collect();
        let response = daemons[1].post("/v1/checks", serde_json::json!({"checks": checks})).await.unwrap();
        assert_eq!(response["allowed"], true);
    }
    relay.set_all(Path::delayed(30));
    let a = daemons.remove(0).restart().await;
    // keys from all parts of the table
    let deadline = Instant::now() + DEADLINE;
    let mut granted = 0;
    for i in 0.. {
        assert!(granted > 0 || Instant::now() < deadline, "a grants nothing: {}", a.log());
        let key = key(i * 7919 % 15_000);
        let body = serde_json::json!({"limit": "api", "key": key, "wait_ms": 1000});
        let response = a.try_check(body).await;
        if response["allowed"] == true {
            assert_eq!(response["remaining"], 79, "{key}, after {granted} others: {}", a.log());
            granted += 1;
        }
        if granted == 100 {
            break;
        }
    }
}

#[tokio::test]
async fn two_restarted_nodes_wait_for_the_counts_of_a_distant_survivor() {
    let mut relay = Relay::new(1);
    let mut daemons = meet_behind(&mut relay, &["a", "b", "c"], BOUNDED).await;
    spend(&daemons[0], "k", 60).await;
    all_see(&daemons, "k", 40.0).await;
    at_rest(&daemons, "k").await;
    for near in ["a", "b"] {
        relay.set(near, "c", Path::delayed(250));
        relay.set("c", near, Path::delayed(250));
    }
    let stays = daemons.pop().unwrap();
    for daemon in &mut daemons {
        daemon.kill().await;
    }
    let (b, a) = (daemons.pop().unwrap(), daemons.pop().unwrap());
    let (a, b) = tokio::join!(a.restart(), b.restart());
    let ((_, at_a), (_, at_b)) = tokio::join!(back(&a), back(&b));
    let left = at_a.min(at_b);
    assert!((38..40).contains(&left), "{at_a} {at_b}\n{}\n{}", a.log(), b.log());
    let daemons = [a, b, stays];
    meet(&daemons).await;
    relay.set_all(Path::default());
    let rest = exhaust(&daemons, "k").await;
    assert!((38..=left + OVER).contains(&rest), "{rest} of {left}");
}

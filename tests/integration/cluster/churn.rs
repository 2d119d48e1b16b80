//! Nodes that join, leave, move, pause, have a wrong clock or the name of another node. No node grants tokens again
//! that were granted before, and a node that can't take part says why.

use std::sync::Arc;

use serde_json::Value;
use spillgate_harness::daemon::{Daemon, Setup, meet, start_cluster, until};
use spillgate_harness::nodes::{all_see, at_rest, exhaust, member, spend};
use spillgate_harness::world::{SEED, World};
use tempfile::TempDir;

/// A hundred tokens that hardly refill during a test.
const HUNDRED: &str = "[[limit]]\nname = \"api\"\nrate = \"1/h\"\nburst = 100\naccuracy = \"strict\"\n";
/// Like [`HUNDRED`], but `bounded`.
const BOUNDED: &str = "[[limit]]\nname = \"api\"\nrate = \"1/h\"\nburst = 100\n";
const DAILY: &str =
    "[[limit]]\nname = \"api\"\nalgorithm = \"fixed-window\"\nrate = \"100/d\"\naccuracy = \"strict\"\n";
const DAY: i64 = 86_400;
/// The `max_overshoot` of [`BOUNDED`], in tokens.
const OVER: u64 = 5;
/// The most tokens that stay unused, because a `strict` node can't use a share of less than a token.
const LEFT_OVER: u64 = 4;

fn seeds_of(daemons: &[Daemon]) -> Vec<String> {
    daemons.iter().map(|d| d.cluster.unwrap().to_string()).collect()
}

/// Starts daemons one after another, each with the earlier ones as seeds. They soon forget a silent peer.
async fn start_forgetful(names: &[&str], limits: &str) -> Vec<Daemon> {
    let directory = Arc::new(TempDir::new().unwrap());
    let mut daemons = Vec::new();
    for name in names {
        let new = join(&directory, &daemons, name, limits).await;
        daemons.push(new);
    }
    meet(&daemons).await;
    daemons
}

async fn join(directory: &Arc<TempDir>, daemons: &[Daemon], name: &str, limits: &str) -> Daemon {
    let cluster = "forget_after = \"2s\"".to_owned();
    Daemon::start(directory, Setup { seeds: seeds_of(daemons), cluster, ..member(directory, name, limits) }).await
}

#[tokio::test]
async fn a_second_process_with_a_node_id_in_use_ends_and_says_where_the_first_is() {
    let mut daemons = start_cluster(2, HUNDRED).await;
    spend(&daemons[0], "k", 30).await;
    all_see(&daemons, "k", 70.0).await;
    let first = daemons[1].cluster.unwrap();
    // the new node knows only "a", which has another node "b" at a different address
    let other = TempDir::new().unwrap();
    std::fs::copy(daemons[0].directory.path().join("secret"), other.path().join("secret")).unwrap();
    let other = Arc::new(other);
    let setup = Setup { seeds: seeds_of(&daemons[..1]), ..member(&other, "b", HUNDRED) };
    let mut second = Daemon::start(&other, setup).await;
    assert!(!second.ready().await);
    assert_eq!(second.ended().await, Some(2), "{}", second.log());
    let told = format!("node id \"b\" is in use by another process at {first}");
    until("it says where the first is", async || second.logged(&told) == 1).await;
    assert!(daemons[0].command("doctor").await.out.contains("another one has its node id b"));

    // the other nodes are not affected
    assert!(daemons.iter_mut().all(Daemon::runs));
    meet(&daemons).await;
    all_see(&daemons, "k", 70.0).await;
    let rest = exhaust(&daemons, "k").await;
    assert!((70 - LEFT_OVER..=70).contains(&rest), "{rest}");
}

/// Waits until `daemon` sees that a peer's clock is ahead by this many seconds.
async fn offset(daemon: &Daemon, peer: &str, expected: i64) {
    until("the others see its clock", async || {
        let cluster = daemon.get("/v1/cluster").await;
        let peer = cluster["members"].as_array().unwrap().iter().find(|m| m["node"] == peer).cloned().unwrap();
        peer["clock_offset_ms"].as_f64().is_some_and(|ms| (ms / 1000.0 - expected as f64).abs() < 5.0)
    })
    .await;
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs LD_PRELOAD")]
async fn a_clock_jump_of_a_day_neither_refills_a_bucket_nor_stops_a_node() {
    let world = World::new();
    let mut daemons = start_cluster(2, HUNDRED).await;
    let directory = daemons[0].directory.clone();
    let setup = world.of(Setup { seeds: seeds_of(&daemons), ..member(&directory, "c", HUNDRED) });
    daemons.push(Daemon::start(&directory, setup).await);
    meet(&daemons).await;
    for (i, jump) in [DAY, -DAY, 0].into_iter().enumerate() {
        world.set_clock(jump);
        offset(&daemons[0], "c", jump).await;
        for daemon in &daemons {
            spend(daemon, "k", 5).await;
        }
        all_see(&daemons, "k", 85.0 - 15.0 * i as f64).await;
    }
    assert!(daemons.iter_mut().all(Daemon::runs));
    let rest = exhaust(&daemons, "k").await;
    assert!((55 - LEFT_OVER..=55).contains(&rest), "{rest}");
}

/// A node whose clock is a day ahead has its own window, and its peers don't follow it. When the clock is right again,
/// the node has forgotten its own grants in the present window, but no others.
#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs LD_PRELOAD")]
async fn a_node_that_is_a_day_ahead_stays_in_the_window_of_the_cluster() {
    let world = World::new();
    let mut daemons = start_cluster(2, DAILY).await;
    let directory = daemons[0].directory.clone();
    let setup = world.of(Setup { seeds: seeds_of(&daemons), ..member(&directory, "c", DAILY) });
    daemons.push(Daemon::start(&directory, setup).await);
    meet(&daemons).await;
    for daemon in &daemons {
        spend(daemon, "k", 15).await;
    }
    all_see(&daemons, "k", 55.0).await;
    world.set_clock(DAY);
    offset(&daemons[0], "c", DAY).await;
    spend(&daemons[2], "k", 5).await;
    all_see(&daemons, "k", 50.0).await;
    world.set_clock(0);
    offset(&daemons[0], "c", 0).await;
    let rest = exhaust(&daemons, "k").await;
    assert!((50 - LEFT_OVER..=50 + OVER).contains(&rest), "{rest}");
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs LD_PRELOAD")]
async fn a_node_rejoins_after_a_restart_with_its_clock_set_back() {
    let world = World::new();
    let mut daemons = start_cluster(2, BOUNDED).await;
    let directory = daemons[0].directory.clone();
    let setup = world.of(Setup { seeds: seeds_of(&daemons), ..member(&directory, "c", BOUNDED) });
    daemons.push(Daemon::start(&directory, setup).await);
    meet(&daemons).await;
    spend(&daemons[2], "k", 30).await;
    all_see(&daemons, "k", 70.0).await;
    at_rest(&daemons, "k").await;
    world.set_clock(-DAY);
    let c = daemons.pop().unwrap().restart().await;
    daemons.push(c);
    meet(&daemons).await;
    spend(&daemons[2], "k", 10).await;
    at_rest(&daemons, "k").await;
    let rest = exhaust(&daemons, "k").await;
    assert!((60 - LEFT_OVER..=60 + OVER).contains(&rest), "{rest}");
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs LD_PRELOAD")]
async fn a_seed_name_is_resolved_again_until_it_reaches_a_node() {
    let world = World::new();
    let directory = Arc::new(TempDir::new().unwrap());
    let a = Daemon::start(&directory, member(&directory, "a", HUNDRED)).await;
    let port = a.cluster.unwrap().port();
    let setup = Setup { seeds: vec![format!("{SEED}:{port}")], ..member(&directory, "b", HUNDRED) };
    let b = Daemon::start(&directory, world.of(setup)).await;
    until("it says that the name has no address", async || b.logged("seed cannot be resolved") == 1).await;
    // nothing listens there
    world.set_seed("127.0.0.9");
    until("it has the new address", async || b.logged("127.0.0.9") >= 1).await;
    assert!(!b.ready().await || b.peers("alive").await.is_empty());
    world.set_seed("127.0.0.1");
    meet(&[a, b]).await;
}

#[tokio::test]
async fn a_rolling_restart_of_five_gives_nobody_a_fresh_quota() {
    let limit = HUNDRED.replace("burst = 100", "burst = 200");
    let mut daemons = start_cluster(5, &limit).await;
    let mut spent = 0;
    for i in 0..5 {
        spend(&daemons[(i + 1) % 5], "k", 10).await;
        spent += 10;
        all_see(&daemons, "k", 200.0 - f64::from(spent)).await;
        let seeds = seeds_of(&daemons);
        let mut daemon = daemons.remove(i);
        daemon.stop().await;
        // the others continue meanwhile
        spend(&daemons[i % 4], "k", 10).await;
        spent += 10;
        daemon.setup.seeds = seeds;
        daemons.insert(i, daemon.restart().await);
        meet(&daemons).await;
        all_see(&daemons, "k", 200.0 - f64::from(spent)).await;
    }
    let rest = exhaust(&daemons, "k").await;
    assert!((100 - 2 * LEFT_OVER..=100).contains(&rest), "{rest}");
}

#[tokio::test]
async fn a_cluster_that_grows_from_three_to_six_and_shrinks_to_two_keeps_one_limit() {
    let limit = BOUNDED.replace("burst = 100", "burst = 200");
    let mut daemons = start_forgetful(&["a", "b", "c"], &limit).await;
    let directory = daemons[0].directory.clone();
    spend(&daemons[0], "k", 20).await;

    for name in ["d", "e", "f"] {
        let new = join(&directory, &daemons, name, &limit).await;
        daemons.push(new);
    }
    meet(&daemons).await;
    for daemon in &daemons {
        spend(daemon, "k", 10).await;
    }
    all_see(&daemons, "k", 120.0).await;

    // the first nodes leave, one of them by a kill
    let mut left = 120.0;
    for i in 0..4 {
        if i == 1 {
            at_rest(&daemons, "k").await;
        }
        let mut gone = daemons.remove(0);
        if i == 1 {
            gone.kill().await;
            // until it is forgotten, it counts as a node that may grant tokens
            let forgotten =
                async || daemons[0].peers("silent").await.is_empty() && daemons[0].peers("alive").await.len() == 3;
            until("it is forgotten", forgotten).await;
        } else {
            gone.stop().await;
        }
        spend(&daemons[0], "k", 5).await;
        left -= 5.0;
        all_see(&daemons, "k", left).await;
    }

    let peers = async |daemon: &Daemon| daemon.peers("alive").await;
    until("two are left", async || peers(&daemons[0]).await == ["f"] && peers(&daemons[1]).await == ["e"]).await;
    all_see(&daemons, "k", 100.0).await;
    let rest = exhaust(&daemons, "k").await;
    assert!((100 - LEFT_OVER..=100 + 2 * OVER).contains(&rest), "{rest}");
}

/// The pause is longer than `forget_after`: the others have taken the node's share, and it does not know that.
#[tokio::test]
async fn a_node_paused_beyond_forget_after_does_not_grant_its_old_share() {
    let daemons = start_forgetful(&["a", "b", "c"], HUNDRED).await;
    for daemon in &daemons {
        spend(daemon, "k", 10).await;
    }
    all_see(&daemons, "k", 70.0).await;
    at_rest(&daemons, "k").await;
    daemons[2].signal("STOP");
    for (daemon, other) in [(&daemons[0], "b"), (&daemons[1], "a")] {
        let forgotten = async || daemon.peers("silent").await.is_empty() && daemon.peers("alive").await == [other];
        until("it is forgotten", forgotten).await;
    }
    let spent = exhaust(&daemons[..2], "k").await;
    assert!((70 - LEFT_OVER..=70).contains(&spent), "{spent}");
    daemons[2].signal("CONT");
    // from the moment it continues
    let more = exhaust(&daemons[2..], "k").await;
    assert!(more + spent <= 70, "{more} more than the {spent} of 70");
    meet(&daemons).await;
    // includes the tokens that were lost with the share of its last run
    let left = 70.5 - (spent + more) as f64;
    until("it knows what its peers have spent", async || daemons[2].level("k").await <= left).await;
    let rest = exhaust(&daemons, "k").await;
    assert!(rest + more + spent <= 70, "{rest} and {more} more than the {spent} of 70");
}

#[tokio::test]
async fn two_clusters_with_one_secret_stay_apart_though_one_has_the_other_as_a_seed() {
    let directory = Arc::new(TempDir::new().unwrap());
    let a = Daemon::start(&directory, member(&directory, "a", HUNDRED)).await;
    let apart = |name: &str, seeds| Setup {
        cluster_name: "other".to_owned(),
        seeds,
        cluster: "join_timeout = \"1s\"".to_owned(),
        ..member(&directory, name, HUNDRED)
    };
    // a node without data begins no cluster beside a seed that rejects it, but it joins one
    let b = Daemon::start(&directory, apart("b", Vec::new())).await;
    let c = Daemon::start(&directory, apart("c", vec![a.cluster.unwrap().to_string(), b.cluster.unwrap().to_string()]))
        .await;
    let others = [b, c];
    meet(&others).await;
    let spent = exhaust(&others, "k").await;
    assert!((100 - LEFT_OVER..=100).contains(&spent), "{spent}");
    until("a is ready, alone", async || a.ready().await).await;
    let own = a.check("k", 100).await;
    assert_eq!(own["allowed"], true, "a has its own: {own} {}", a.log());
    let cluster: Value = a.get("/v1/cluster").await;
    assert_eq!(cluster["members"].as_array().unwrap().len(), 1, "{cluster}");
}

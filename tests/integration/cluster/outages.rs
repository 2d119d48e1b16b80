//! Real daemons with a dead machine, a broken link and a wrong clock.

use std::sync::Arc;

use serde_json::json;
use spillgate_harness::command::run;
use spillgate_harness::daemon::{Daemon, Setup, meet, until};
use spillgate_harness::nodes::{all_see, at_rest, behind, exhaust, spend, start_behind};
use spillgate_harness::relay::Relay;
use spillgate_harness::world::World;
use tempfile::TempDir;

const QUOTA: &str =
    "[[limit]]\nname = \"api\"\nrate = \"90/365d\"\nalgorithm = \"fixed-window\"\naccuracy = \"strict\"\n";
const YEAR: i64 = 365 * 86_400;

/// The nodes a, b and c behind the relay, each with a data directory and with its setup changed.
async fn cluster(relay: &mut Relay, change: impl Fn(Setup) -> Setup) -> Vec<Daemon> {
    let directory = Arc::new(TempDir::new().unwrap());
    let with_disk = |setup: Setup| Setup { node: format!("data_dir = \"data-{}\"", setup.name), ..setup };
    let setups = behind(relay, &directory, &["a", "b", "c"], QUOTA).await;
    let daemons = start_behind(relay, &directory, setups.into_iter().map(with_disk).map(change).collect()).await;
    meet(&daemons).await;
    daemons
}

/// Stops the first node in order, starts it again, and waits until it is ready. It is the last node then.
async fn restart_first(daemons: &mut Vec<Daemon>, meanwhile: impl FnOnce()) {
    let mut daemon = daemons.remove(0);
    daemon.stop().await;
    meanwhile();
    let daemon = daemon.restart().await;
    until("it is ready", async || daemon.ready().await).await;
    daemons.push(daemon);
}

#[tokio::test]
async fn a_rolling_restart_with_a_dead_node_does_not_wait_for_forget_after() {
    let mut relay = Relay::new(1);
    let mut daemons = cluster(&mut relay, |setup| Setup { cluster: "forget_after = \"1h\"".into(), ..setup }).await;
    spend(&daemons[2], "k", 30).await;
    all_see(&daemons, "k", 60.0).await;
    daemons.remove(2).kill().await;
    for _ in 0..2 {
        restart_first(&mut daemons, || {}).await;
    }
    meet(&daemons).await;
    assert_eq!(exhaust(&daemons, "k").await, 60);
}

#[tokio::test]
async fn one_end_of_a_broken_link_is_not_ready_and_doctor_names_the_link() {
    let mut relay = Relay::new(1);
    let daemons = cluster(&mut relay, |setup| Setup { cluster: "forget_after = \"4s\"".into(), ..setup }).await;
    relay.cut("a", "c");
    until("one end stays out", async || !daemons[0].ready().await || !daemons[2].ready().await).await;
    let (out, other) = if daemons[0].ready().await { (2, 0) } else { (0, 2) };
    let link = format!("the link between {} and {} is broken", daemons[out].name, daemons[other].name);
    for daemon in [&daemons[out], &daemons[1]] {
        until(&link, async || run(&["doctor", "--addr", &daemon.http.to_string()]).await.out.contains(&link)).await;
    }
    let all = json!({"limit": "api", "key": "k", "cost": 90, "wait_ms": 1000});
    until("the others have the whole limit", async || {
        daemons[other].post("/v1/check", all.clone()).await.unwrap()["allowed"] == true
    })
    .await;
    relay.heal();
    until("it is back", async || daemons[out].ready().await).await;
    all_see(&daemons, "k", 0.0).await;
}

#[tokio::test]
async fn a_node_that_restarts_while_it_is_cut_off_brings_its_grants() {
    let mut relay = Relay::new(1);
    let mut daemons = cluster(&mut relay, |setup| setup).await;
    spend(&daemons[1], "k", 10).await;
    all_see(&daemons, "k", 80.0).await;
    at_rest(&daemons, "k").await;
    relay.split(&["a"], &["b", "c"]);
    spend(&daemons[0], "k", 20).await;
    restart_first(&mut daemons, || relay.heal()).await;
    all_see(&daemons, "k", 60.0).await;
    assert_eq!(exhaust(&daemons, "k").await, 60);
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs LD_PRELOAD")]
async fn a_node_that_starts_in_another_year_takes_the_time_of_its_cluster() {
    let (mut relay, world) = (Relay::new(1), World::new());
    let mut daemons = cluster(&mut relay, |setup| if setup.name == "a" { world.of(setup) } else { setup }).await;
    spend(&daemons[0], "k", 60).await;
    restart_first(&mut daemons, || world.set_clock(YEAR)).await;
    for _ in 0..2 {
        restart_first(&mut daemons, || {}).await;
    }
    meet(&daemons).await;
    assert_eq!(exhaust(&daemons, "k").await, 30);
    let doctor = run(&["doctor", "--addr", &daemons[1].http.to_string()]).await;
    assert!(doctor.out.contains("the clock of a is"), "{doctor:?}");
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs LD_PRELOAD")]
async fn a_single_node_has_its_count_again_when_its_clock_returns() {
    let world = World::new();
    let daemons = [Daemon::start(&Arc::new(TempDir::new().unwrap()), world.of(Setup::single(QUOTA))).await];
    spend(&daemons[0], "k", 60).await;
    world.set_clock(YEAR);
    until("the next year has begun", async || daemons[0].check("k", 0).await["remaining"] == 90).await;
    spend(&daemons[0], "k", 5).await;
    world.set_clock(0);
    until("both count", async || daemons[0].check("k", 0).await["remaining"] == 25).await;
}

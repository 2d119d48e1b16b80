//! One of two servers fails under load.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use spillgate_harness::command::run;
use spillgate_harness::daemon::Daemon;
use spillgate_harness::redis_node::{all_decide, metric};
use spillgate_harness::signals;

use super::{API, Memcached, nodes, race};

const TIMEOUT: Duration = Duration::from_secs(1);

struct Scene {
    /// The first one fails.
    servers: [Memcached; 2],
    daemons: Vec<Daemon>,
    /// Two unused keys of each server.
    keys: [Vec<String>; 2],
}

impl Scene {
    async fn new(arguments: &[&str]) -> Self {
        let servers = [Memcached::start(arguments).await, Memcached::start(&[]).await];
        let daemons = nodes(&servers, "1s", API).await;
        let mut keys: [Vec<String>; 2] = Default::default();
        while keys.iter().any(|keys| keys.len() < 2) {
            let key = format!("k{}", keys[0].len() + keys[1].len());
            daemons[0].check(&key, 0).await;
            let all = daemons[0].get("/v1/cluster").await["memcached"].take();
            let second = all.as_array().unwrap().iter().find(|one| one["address"] == servers[1].address()).unwrap();
            let is_second = second["answered"] != keys[1].len();
            keys[usize::from(is_second)].push(key);
        }
        Self { servers, daemons, keys }
    }

    /// Uses 60 tokens of a key at each server. Then floods both keys, while `fault` happens to the first server.
    /// Returns all that the first server's key was granted. The other must get exactly its limit.
    async fn flood(&mut self, fault: impl AsyncFnOnce(&mut Memcached)) -> usize {
        let Self { servers, daemons, keys } = self;
        let [failing, sound] = [&keys[0][0], &keys[1][0]];
        for key in [failing, sound] {
            assert_eq!(race(daemons, key, 20).await, 60);
            join_all(daemons.iter().map(|daemon| daemon.check(key, 0))).await;
        }
        let flood = async |key| {
            let mut allowed = 0;
            for _ in 0..20 {
                let begun = Instant::now();
                allowed += race(daemons, key, 5).await;
                assert!(begun.elapsed() < 2 * TIMEOUT, "{:?}", begun.elapsed());
            }
            allowed
        };
        let (of_failing, of_sound, ()) = tokio::join!(flood(failing), flood(sound), fault(&mut servers[0]));
        assert_eq!(of_sound + race(daemons, sound, 100).await, 40);
        assert_eq!(servers[1].stat("curr_items").await, 1 + 3, "no key has moved; each node has a probe");
        60 + of_failing + race(daemons, failing, 100).await
    }

    async fn assert_exact_again(&self) {
        all_decide(&self.daemons, "memcached").await;
        assert_eq!(race(&self.daemons, &self.keys[0][1], 100).await, 100);
    }
}

/// At worst, each of three nodes grants the 40 tokens that it knows to be left.
const WITHOUT_SERVER: std::ops::RangeInclusive<usize> = 100..=180;

#[tokio::test]
async fn the_nodes_decide_while_a_server_is_dead_and_refill_it_after_a_restart() {
    let mut scene = Scene::new(&[]).await;
    let granted = scene.flood(async |server| server.child.kill().await.unwrap()).await;
    assert!(WITHOUT_SERVER.contains(&granted), "{granted}");
    all_decide(&scene.daemons, "degraded").await;
    let (node, server) = (format!("http://{}", scene.daemons[0].http), scene.servers[0].address());
    assert!(run(&["status", "--addr", &node]).await.out.contains(&format!("memcached {server} is down")));
    assert!(run(&["doctor", "--addr", &node]).await.out.contains(&format!("Memcached at {server} does not respond")));
    assert_eq!(metric(&scene.daemons[0], &format!("spillgate_memcached_up{{server=\"{server}\"}}")).await, 0);
    scene.servers[0] = Memcached::start_on(scene.servers[0].port, &[]).await;
    scene.assert_exact_again().await;
    assert_eq!(race(&scene.daemons, &scene.keys[0][0], 20).await, 0);
    assert!(!run(&["doctor", "--addr", &node]).await.out.contains("Memcached at"));
}

#[tokio::test]
async fn a_restart_under_load_grants_at_most_one_more_capacity() {
    let mut scene = Scene::new(&[]).await;
    let restart = async |server: &mut Memcached| {
        server.child.kill().await.unwrap();
        *server = Memcached::start_on(server.port, &[]).await;
    };
    let granted = scene.flood(restart).await;
    assert!((100..=200).contains(&granted), "{granted}");
    scene.assert_exact_again().await;
}

#[tokio::test]
async fn a_paused_server_delays_checks_by_one_timeout() {
    let mut scene = Scene::new(&[]).await;
    let pid = scene.servers[0].child.id().unwrap();
    let granted = scene.flood(async |_| signals::send(pid, "STOP")).await;
    assert!(WITHOUT_SERVER.contains(&granted), "{granted}");
    signals::send(pid, "CONT");
    scene.assert_exact_again().await;
}

#[tokio::test]
async fn a_full_server_does_not_switch_the_limit_off() {
    // one size of chunks for all small values, so that the filler competes with the counts
    for (flags, sign) in [("-m 2 -n 400", "evictions"), ("-m 2 -n 400 -M", "store_no_memory")] {
        let mut scene = Scene::new(&flags.split(' ').collect::<Vec<_>>()).await;
        let filler: String = (0..20_000).map(|n| format!("set filler{n} 0 0 1 noreply\r\nx\r\n")).collect();
        let granted = scene.flood(async |server| drop(server.ask(&filler).await)).await;
        assert!(WITHOUT_SERVER.contains(&granted) && scene.servers[0].stat(sign).await > 0, "{granted}");
        let of_new_key = race(&scene.daemons[..1], &scene.keys[0][1], 200).await;
        assert_eq!(of_new_key, 100, "{flags}");
    }
}

#[tokio::test]
async fn a_value_written_by_another_program_is_reported_and_not_overwritten() {
    let servers = [Memcached::start(&[]).await];
    let daemons = nodes(&servers, "10s", API).await;
    // all versions must compute this name for the key `k`, or they would not share its count
    let name = "spillgate:1957db514d86865794b3571a3b2c3875";
    servers[0].ask(&format!("set {name} 0 0 2\r\n17")).await;
    assert_eq!((race(&daemons[..1], "k", 150).await, race(&daemons, "other", 50).await), (100, 100));
    let error = format!("the key {name} of limit api has a value that spillgate has not written");
    assert_eq!(daemons[0].get("/v1/cluster").await["memcached"][0]["last_error"], error);
    assert!(servers[0].ask(&format!("get {name}")).await.contains("\r\n17\r\n"));
}

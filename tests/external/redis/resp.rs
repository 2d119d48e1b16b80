//! A central Redis also decides the requests that daemons get over the Redis protocol. A limit is the same over HTTP
//! and that protocol, and every request gets a reply whatever happens to Redis.

use std::net::SocketAddr;
use std::time::Duration;

use spillgate_harness::daemon::{Daemon, meet, until};
use spillgate_harness::nodes::{all_see, meet_behind};
use spillgate_harness::redis_node::{ALWAYS, check, mode, outcome, start_with};
use spillgate_harness::redis_server::Redis;
use spillgate_harness::relay::Relay;
use tokio::task::JoinSet;
use tokio::time::Instant;

const HUNDRED: &str = "[resp]\nlisten = \"127.0.0.1:0\"\n[[limit]]\nname = \"api\"\nrate = \"1/h\"\nburst = 100\n";

/// Far above the `timeout` for Redis, because the machine may be busy, but below the time after which the Redis
/// client gives up by itself.
const REPLY_TIME_MAX: Duration = Duration::from_millis(900);

/// Connects a client to a daemon.
async fn client(address: SocketAddr) -> redis::aio::MultiplexedConnection {
    let client = redis::Client::open(format!("redis://{address}")).unwrap();
    // longer than any reply takes, even on a busy machine
    let patient = Some(Duration::from_secs(20));
    let config = redis::AsyncConnectionConfig::new().set_response_timeout(patient).set_connection_timeout(patient);
    client.get_multiplexed_async_connection_with_config(&config).await.unwrap()
}

/// Requests single tokens, `pipeline` at once, until one is denied. Returns the number of grants.
async fn throttle_until_denied(address: SocketAddr, pipeline: usize) -> usize {
    let mut client = client(address).await;
    let mut commands = redis::pipe();
    for _ in 0..pipeline {
        commands.cmd("CL.THROTTLE").arg(&["k", "59", "1", "86400"]);
    }
    let mut granted = 0;
    loop {
        let replies: Vec<Vec<i64>> = commands.query_async(&mut client).await.unwrap();
        assert_eq!(replies.len(), pipeline);
        let allowed = replies.iter().filter(|a| a[0] == 0).count();
        granted += allowed;
        if allowed < pipeline {
            return granted;
        }
        assert!(granted <= 1000, "nobody counts: of 60 tokens {granted} were granted to one client");
    }
}

#[tokio::test]
async fn resp_commands_share_one_limit_across_nodes_that_share_only_redis() {
    let redis = Redis::start().await;
    let limits = format!("{HUNDRED}{}", redis.section(ALWAYS));
    let daemons = [start_with("a", &limits).await, start_with("b", &limits).await];
    let mut asking = JoinSet::new();
    for (daemon, pipeline) in daemons.iter().chain(&daemons).zip([1, 7, 16, 3]) {
        asking.spawn(throttle_until_denied(daemon.resp.unwrap(), pipeline));
    }
    let granted: usize = asking.join_all().await.into_iter().sum();
    assert_eq!(granted, 60, "the commands were not counted as one by Redis");
    // tokens that one node gets back are available at the other
    let quantity = async |daemon: &Daemon, quantity: &str| -> Vec<i64> {
        let command = redis::cmd("CL.THROTTLE").arg(&["k", "59", "1", "86400", quantity]).clone();
        command.query_async(&mut client(daemon.resp.unwrap()).await).await.unwrap()
    };
    assert_eq!(quantity(&daemons[0], "-7").await[0], 0);
    until("the other sees it", async || quantity(&daemons[1], "0").await[2] == 7).await;
    // a configured limit is the same over HTTP
    assert_eq!(check(&daemons[0], "api", "k", 30).await["remaining"], 70);
    let command = redis::cmd("SPILLGATE.CHECK").arg(&["api", "k", "50"]).clone();
    let reply: Vec<redis::Value> = command.query_async(&mut client(daemons[1].resp.unwrap()).await).await.unwrap();
    let remaining = reply.chunks(2).find(|m| m[0] == redis::Value::BulkString(b"remaining".to_vec()));
    assert_eq!(remaining.unwrap()[1], redis::Value::Int(20));
    assert_eq!(check(&daemons[0], "api", "k", 0).await["remaining"], 20);
    for daemon in &daemons {
        assert_eq!((outcome(daemon, "error").await, outcome(daemon, "timeout").await), (0, 0));
    }
}

#[tokio::test]
async fn resp_commands_get_replies_when_redis_is_gone() {
    let mut redis = Redis::start().await;
    let limits = format!("{HUNDRED}{}", redis.section("mode = \"always\"\ntimeout = \"50ms\""));
    let daemon = start_with("a", &limits).await;
    let mut client = client(daemon.resp.unwrap()).await;
    let ask = redis::cmd("CL.THROTTLE").arg(&["k", "9", "1", "86400"]).clone();
    let mut reply = async || {
        let asked = Instant::now();
        let reply: Vec<i64> = ask.query_async(&mut client).await.unwrap();
        assert!(asked.elapsed() < REPLY_TIME_MAX, "a response took {:?}, of which Redis has 50 ms", asked.elapsed());
        reply
    };
    for round in 0..3 {
        assert_eq!(reply().await[0], 0, "{round}");
        if round == 0 {
            redis.signal("STOP");
        } else if round == 1 {
            redis.signal("CONT");
            redis.kill().await;
        }
    }
    until("it is known to be down", async || mode(&daemon).await == "degraded").await;
    for granted in 3..10 {
        assert_eq!(reply().await[0], 0, "{granted} of 10");
    }
    let last = reply().await;
    assert_eq!((last[0], last[2]), (1, 0), "the node has counted what Redis granted: {last:?}");
}

#[tokio::test]
async fn resp_commands_fall_back_to_redis_only_during_a_partition() {
    let redis = Redis::start().await;
    let mut relay = Relay::new(7);
    let limits = format!("{HUNDRED}{}", redis.section("timeout = \"5s\""));
    let daemons = meet_behind(&mut relay, &["a", "b"], &limits).await;

    let take = async |daemon: &Daemon, key: &str, cost: &str| {
        let command = redis::cmd("SPILLGATE.CHECK").arg(&["api", key, cost, "WAIT", "10000"]).clone();
        let reply: Vec<redis::Value> = command.query_async(&mut client(daemon.resp.unwrap()).await).await.unwrap();
        assert_eq!(reply[1], redis::Value::Int(1), "{reply:?}");
    };
    let by_redis = async || outcome(&daemons[0], "allowed").await + outcome(&daemons[1], "allowed").await;
    // on a busy machine, a peer may be silent for a moment at any time, and Redis then decides
    let decides_without_redis = async |daemon: &Daemon| {
        let before = by_redis().await;
        take(daemon, &format!("other{before}"), "1").await;
        by_redis().await == before
    };

    until("the node decides", async || decides_without_redis(&daemons[0]).await).await;
    take(&daemons[0], "k", "10").await;
    all_see(&daemons, "k", 90.0).await;

    let before_split = by_redis().await;
    relay.split(&["a"], &["b"]);
    for daemon in &daemons {
        until("Redis decides", async || mode(daemon).await == "redis").await;
        until("and for all", async || daemon.get("/v1/cluster").await["redis"]["shares"] == false).await;
    }
    take(&daemons[0], "k", "40").await;
    take(&daemons[1], "k", "45").await;
    assert_eq!(by_redis().await, before_split + 2, "neither had so much by itself");

    relay.heal();
    meet(&daemons).await;
    for daemon in &daemons {
        until("the nodes decide", async || mode(daemon).await == "local").await;
    }
    all_see(&daemons, "k", 5.0).await;
    take(&daemons[1], "k", "1").await;
    all_see(&daemons, "k", 4.0).await;
    until("the node decides again", async || decides_without_redis(&daemons[1]).await).await;
}

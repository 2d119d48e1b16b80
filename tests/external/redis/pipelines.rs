//! The requests of one connection go to Redis together, and those for one key keep their order.

use futures_util::future::join_all;
use serde_json::json;
use spillgate_harness::daemon::{Daemon, until};
use spillgate_harness::http1::check_bytes;
use spillgate_harness::pipeline::{Commands, bodies, post};
use spillgate_harness::redis_node::{outcome, start};
use spillgate_harness::redis_server::Redis;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{RwLockWriteGuard, mpsc, watch};

use crate::seeds;

/// A daemon whose requests reach Redis at once, while the replies can be held back.
struct Distant {
    daemon: Daemon,
    redis: Redis,
    replies_pass: watch::Sender<bool>,
    _without_random_tests: RwLockWriteGuard<'static, ()>,
}

impl Distant {
    /// Returns with the replies held back.
    async fn start() -> Self {
        let without_random_tests = seeds::exclude().await;
        let (redis, listener) = (Redis::start().await, TcpListener::bind("127.0.0.1:0").await.unwrap());
        let (port, address, (replies_pass, passes)) =
            (redis.port, listener.local_addr().unwrap(), watch::channel(true));
        tokio::spawn(async move {
            while let Ok((daemon, _)) = listener.accept().await {
                tokio::spawn(relay(daemon, port, passes.clone()));
            }
        });
        // the longest timeout, because a busy machine holds the replies back for seconds
        let redis_section = format!("url = \"redis://{address}\"\nmode = \"always\"\ntimeout = \"10s\"");
        let section = format!("[resp]\nlisten = \"127.0.0.1:0\"\n[redis]\n{redis_section}\n");
        let daemon = start("a", &section).await;
        replies_pass.send_replace(false);
        Self { daemon, redis, replies_pass, _without_random_tests: without_random_tests }
    }

    /// Lets the replies pass as soon as Redis has counted these tokens of `key`.
    async fn reply_once_used(&self, key: &str, tokens: f64) {
        until("Redis has the last request", async || (self.redis.used(key, "api").await - tokens).abs() < 0.5).await;
        self.replies_pass.send_replace(true);
    }

    async fn assert_redis_has_decided_all(&self) {
        for failure in ["timeout", "error", "skipped"] {
            assert_eq!(outcome(&self.daemon, failure).await, 0, "{failure}");
        }
    }
}

/// Holds replies back in memory, so that a full socket can't delay the requests.
async fn relay(mut daemon: TcpStream, port: u16, mut passes: watch::Receiver<bool>) {
    let mut redis = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
    daemon.set_nodelay(true).and(redis.set_nodelay(true)).unwrap();
    let ((mut requests, mut to_daemon), (mut replies, mut to_redis)) = (daemon.split(), redis.split());
    let (hold, mut held) = mpsc::unbounded_channel();
    let read = async {
        let mut bytes = vec![0; 16 << 10];
        while let Ok(n @ 1..) = replies.read(&mut bytes).await
            && hold.send(bytes[..n].to_vec()).is_ok()
        {}
    };
    let write = async {
        while let Some(bytes) = held.recv().await
            && passes.wait_for(|passes| *passes).await.is_ok()
            && to_daemon.write_all(&bytes).await.is_ok()
        {}
    };
    tokio::select! {
        _ = tokio::io::copy(&mut requests, &mut to_redis) => {}
        () = read => {}
        () = write => {}
    }
}

#[tokio::test]
async fn requests_for_different_keys_wait_together_and_those_for_one_key_keep_their_order() {
    let distant = Distant::start().await;
    let mut connection = distant.daemon.connect().await;
    let steps = [("check", 10, 90), ("charge", 20, 70), ("refund", 5, 75), ("count", 7, 68), ("check", 0, 68)];
    for i in 0..30 {
        let key = format!("k{i}");
        let step = |(path, cost, _)| post(&format!("/v1/{path}"), &json!({"limit": "api", "key": key, "cost": cost}));
        let reset = post("/v1/reset", &json!({"limit": "api", "key": key}));
        connection.send([steps.map(step).concat(), reset, check_bytes(&key)].concat()).await;
    }
    distant.reply_once_used("k29", 10.0).await;
    for i in 0..30 {
        let responses = bodies(&mut connection, 7).await;
        assert!(responses.iter().all(|response| response["key"] == format!("k{i}")), "{responses:?}");
        let left: Vec<_> = responses.iter().map(|response| response["remaining"].as_i64().unwrap()).collect();
        assert_eq!(left, [&steps.map(|step| step.2)[..], &[100, 99]].concat());
    }
    distant.assert_redis_has_decided_all().await;
}

#[tokio::test]
async fn checks_and_batches_for_one_key_wait_together_and_in_order() {
    let distant = Distant::start().await;
    let mut connection = distant.daemon.connect().await;
    for i in 0..100 {
        let checks = json!([{"limit": "api", "key": "k"}, {"limit": "fixed-window", "key": format!("user{i}")}]);
        connection
            .send([check_bytes("k"), post("/v1/checks", &json!({"checks": checks, "mode": "all"}))].concat())
            .await;
    }
    distant.reply_once_used("k", 100.0).await;
    for (i, response) in (0..).zip(bodies(&mut connection, 200).await) {
        let decision = response.pointer("/results/0").unwrap_or(&response);
        assert_eq!((&response["allowed"], &decision["remaining"]), (&json!(i < 100), &json!(0.max(99 - i))), "{i}");
    }
    distant.assert_redis_has_decided_all().await;
}

#[tokio::test]
async fn checks_wait_together_although_other_connections_fill_the_queue_to_redis() {
    let distant = Distant::start().await;
    let mut others = join_all((0..3).map(|_| distant.daemon.connect())).await;
    for (n, connection) in others.iter_mut().enumerate() {
        let checks = Vec::from_iter((0..1000).map(|i| json!({"limit": "api", "key": format!("bot{n}-{i}")})));
        connection.send(post("/v1/checks", &json!({"checks": checks}))).await;
        until("Redis has the batch", async || distant.redis.used(&format!("bot{n}-999"), "api").await > 0.5).await;
    }

    let mut connection = distant.daemon.connect().await;
    connection.send(Vec::from_iter((0..32).flat_map(|i| check_bytes(&format!("k{i}"))))).await;
    distant.reply_once_used("k31", 1.0).await;
    bodies(&mut connection, 32).await;
    distant.assert_redis_has_decided_all().await;
}

#[tokio::test]
async fn checks_for_one_key_time_out_together_if_redis_hangs() {
    let redis = Redis::start().await;
    let daemon = start("a", &redis.section("mode = 'always'\ntimeout = '1s'")).await;
    let mut connection = daemon.connect().await;

    redis.signal("STOP");
    connection.send(check_bytes("k").repeat(50)).await;
    bodies(&mut connection, 50).await;
    redis.signal("CONT");

    // a check that waits any longer ends with an error of the connection to Redis
    assert_eq!([outcome(&daemon, "timeout").await, outcome(&daemon, "error").await], [50, 0]);
}

#[tokio::test]
async fn commands_for_different_keys_wait_together_and_those_for_one_key_keep_their_order() {
    let distant = Distant::start().await;
    let mut commands = Commands::connect(&distant.daemon).await;
    for i in 0..100 {
        let three = format!("SPILLGATE.CHECK api k{i} 10\nSPILLGATE.CHARGE api k{i} 20\nSPILLGATE.CHECK api k{i}\n");
        commands.send(&if i < 50 { three } else { format!("MULTI\n{three}EXEC\n") }).await;
    }
    commands.send(&"SPILLGATE.CHECK api hot\n".repeat(300)).await;
    until("Redis has the last transaction", async || distant.redis.used("k99", "api").await > 9.5).await;
    distant.reply_once_used("hot", 100.0).await;
    let mut decisions = Vec::new();
    for _ in 0..600 {
        decisions.push(commands.decision().await);
    }
    // after a timeout, the counts would differ for a moment
    distant.assert_redis_has_decided_all().await;
    let of_many = [90, 70, 69].repeat(100).into_iter().map(|left| (true, left));
    assert_eq!(decisions, Vec::from_iter(of_many.chain((0..300).map(|i| (i < 100, 0.max(99 - i))))));
}

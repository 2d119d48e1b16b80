//! Redis decides only while a node is cut off. Tests when each node switches over and back, and that no grant is lost
//! or counted twice on the way.

mod counts;
mod outages;
mod shares;
mod switching;

use serde_json::Value;
use spillgate_harness::daemon::{Daemon, until};
use spillgate_harness::redis_node::mode;
use spillgate_harness::redis_server::Redis;

/// The timeout is so long that Redis decides even on a busy machine.
const FALLBACK: &str = "mode = \"fallback\"\ntimeout = \"5s\"";
const HUNDRED: &str = "[[limit]]\nname = \"api\"\nrate = \"1/h\"\nburst = 100\n";
/// How many tokens `bounded` may grant beyond the limit.
const SLACK: u64 = 5;

fn limits(redis: &Redis) -> String {
    format!("{HUNDRED}{}", redis.section(FALLBACK))
}

async fn redis_of(daemon: &Daemon) -> Value {
    daemon.get("/v1/cluster").await["redis"].clone()
}

/// Waits until all daemons decide in this way.
async fn all_decide(daemons: &[Daemon], by: &str) {
    for daemon in daemons {
        until(&format!("{} decides by {by}", daemon.name), async || mode(daemon).await == by).await;
    }
}

/// Waits until only Redis decides at all daemons: each has seen in Redis that the others use it, too.
async fn all_ask(daemons: &[Daemon]) {
    all_decide(daemons, "redis").await;
    for daemon in daemons {
        until("nobody decides without Redis", async || redis_of(daemon).await["shares"] == false).await;
    }
}

/// Waits until the daemon uses Redis and has seen there that other nodes decide by themselves.
async fn asks_beside_others(daemon: &Daemon) {
    until("it asks Redis, and hears of the others there", async || {
        mode(daemon).await == "redis" && redis_of(daemon).await["shares"] == true
    })
    .await;
}

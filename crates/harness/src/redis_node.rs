//! Starts daemons that use a Redis, and asks them who decides.

use std::sync::Arc;

use serde_json::{Value, json};
use tempfile::TempDir;

use super::daemon::{Daemon, Setup, until};

/// The timeout is far longer than a reply takes, so that Redis always decides, even on a busy machine.
pub const ALWAYS: &str = "mode = \"always\"\ntimeout = \"5s\"";

pub const LIMITS: &str = "
[[limit]]
name = \"api\"
rate = \"1/h\"
burst = 100
[[limit]]
name = \"token-bucket\"
rate = \"60/d\"
burst = 60
[[limit]]
name = \"leaky-bucket\"
algorithm = \"leaky-bucket\"
rate = \"60/d\"
burst = 60
[[limit]]
name = \"fixed-window\"
algorithm = \"fixed-window\"
rate = \"60/300d\"
[[limit]]
name = \"sliding-window\"
algorithm = \"sliding-window\"
rate = \"60/300d\"
[[limit]]
name = \"expiring-counter\"
algorithm = \"expiring-counter\"
rate = \"60/300d\"
[[limit]]
name = \"calendar-window\"
rate = \"60/100 years\"
[[limit]]
name = \"dry\"
rate = \"1/h\"
burst = 1
enforce = false
[[limit]]
name = \"kept\"
rate = \"1/h\"
burst = 10
reserve = { low = 0.5 }
";

/// Starts a single node that uses this Redis.
pub async fn start(name: &str, section: &str) -> Daemon {
    start_with(name, &format!("{LIMITS}{section}")).await
}

/// Like [`start`], with other limits. Returns when Redis decides.
pub async fn start_with(name: &str, limits: &str) -> Daemon {
    let directory = Arc::new(TempDir::new().unwrap());
    let setup = Setup { name: name.to_owned(), ..Setup::single(limits) };
    let daemon = Daemon::start(&directory, setup).await;
    until("Redis decides", async || mode(&daemon).await == "redis").await;
    daemon
}

/// How the daemon decides at the moment.
pub async fn mode(daemon: &Daemon) -> String {
    daemon.get("/v1/cluster").await["mode"].as_str().unwrap().to_owned()
}

/// Waits until all daemons decide in this way.
pub async fn all_decide(daemons: &[Daemon], by: &str) {
    for daemon in daemons {
        until(&format!("{} decides by {by}", daemon.name), async || mode(daemon).await == by).await;
    }
}

/// The value of a metric.
pub async fn metric(daemon: &Daemon, sample: &str) -> u64 {
    let text = daemon.text("/metrics").await;
    let value = text.lines().find_map(|line| line.strip_prefix(sample)?.trim().parse::<f64>().ok());
    value.unwrap_or_else(|| panic!("{sample} is not in\n{text}")) as u64
}

pub async fn outcome(daemon: &Daemon, outcome: &str) -> u64 {
    metric(daemon, &format!("spillgate_redis_requests_total{{outcome=\"{outcome}\"}}")).await
}

pub async fn check(daemon: &Daemon, limit: &str, key: &str, cost: u64) -> Value {
    let body = json!({"limit": limit, "key": key, "cost": cost});
    daemon.post("/v1/check", body).await.unwrap_or_else(|e| panic!("check at {}: {e}", daemon.name))
}

//! Calendar windows: the end of a month on a cluster, in a snapshot and for Envoy.

use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use spillgate_core::limit::parse_instant;
use spillgate_harness::daemon::{Daemon, Setup, meet};
use spillgate_harness::data_dir::keeping;
use spillgate_harness::nodes::{all_see, member};
use spillgate_harness::world::{World, seconds_now};
use tempfile::TempDir;
use tokio::task::JoinSet;

const MONTHLY: &str = r#"
[[limit]]
name = "api"
rate = "300/month"
timezone = "Asia/Tokyo"
starts = 2026-01-31T00:00:00
accuracy = "strict"
confirm_wait = "5s"
"#;
/// Midnight of February 28 in Tokyo, and the boundary after it.
const BOUNDARY: &str = "2027-02-27T15:00:00Z";
const NEXT: &str = "2027-03-30T15:00:00Z";

/// Sets the clock to that many seconds before the boundary.
fn set_before(world: &World, seconds: i64) {
    world.set_clock((parse_instant(BOUNDARY).unwrap() / 1000).cast_signed() - seconds - seconds_now());
}

/// Requests tokens until the node denies one in the month after the boundary. Returns its grants in both months.
async fn load(daemon: spillgate::cli::client::Client) -> [u64; 2] {
    let mut granted = [0, 0];
    loop {
        let response = daemon.post("/v1/check", &json!({"limit": "api", "key": "k"}), Duration::from_secs(10)).await;
        let response = response.unwrap();
        let is_next = response["reset_after_ms"].as_u64().unwrap() > 30 * 86_400_000;
        granted[usize::from(is_next)] += u64::from(response["allowed"] == true);
        if is_next && response["reason"] == "over_limit" && response["remaining"] == 0 {
            return granted;
        }
    }
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs LD_PRELOAD")]
async fn a_month_ends_under_load_and_one_quota_is_granted_on_each_side() {
    let (directory, world) = (Arc::new(TempDir::new().unwrap()), World::new());
    set_before(&world, 3600);
    let mut daemons: Vec<Daemon> = Vec::new();
    for name in ["a", "b", "c"] {
        let seeds = daemons.iter().map(|daemon| daemon.cluster.unwrap().to_string()).collect();
        daemons.push(Daemon::start(&directory, world.of(Setup { seeds, ..member(&directory, name, MONTHLY) })).await);
    }
    meet(&daemons).await;
    let loads: JoinSet<_> = daemons.iter().chain(&daemons).map(|daemon| load(daemon.client())).collect();
    all_see(&daemons, "k", 0.0).await;
    let key = daemons[1].get("/v1/keys/api/k").await;
    assert_eq!((&key["used"], &key["resets_at"]), (&json!(300), &json!(BOUNDARY)));
    set_before(&world, 2);
    let granted = loads.join_all().await;
    assert_eq!([0, 1].map(|month| granted.iter().map(|of| of[month]).sum::<u64>()), [300, 300], "{granted:?}");
    all_see(&daemons, "k", 0.0).await;
    assert_eq!(daemons[2].get("/v1/keys/api/k").await["resets_at"], NEXT);
    let denied = daemons[0].post_raw("/v1/check", r#"{"limit":"api","key":"k"}"#).await;
    assert_eq!(denied.header("ratelimit-policy"), Some(&*format!("\"api\";q=300;w={}", 31 * 86_400)));
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs LD_PRELOAD")]
async fn a_snapshot_keeps_the_usage_of_a_month_until_it_ends() {
    let (directory, world) = (Arc::new(TempDir::new().unwrap()), World::new());
    set_before(&world, 20 * 86_400);
    let setup = world.of(Setup { limits: MONTHLY.to_owned(), ..keeping(&directory, "a") });
    let mut daemon = Daemon::start(&directory, setup).await;
    daemon.check("k", 100).await;
    for (before, left) in [(3600, 200.0), (-1, 300.0)] {
        daemon.stop().await;
        set_before(&world, before);
        daemon = daemon.restart().await;
        assert_eq!(daemon.level("k").await, left);
    }
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs LD_PRELOAD")]
async fn the_months_of_envoy_follow_the_calendar_on_request() {
    let (directory, world) = (Arc::new(TempDir::new().unwrap()), World::new());
    set_before(&world, 0);
    let rules = "domain: edge\ndescriptors:\n  - key: k\n    rate_limit: { unit: month, requests_per_unit: 5 }\n";
    std::fs::write(directory.path().join("edge.yaml"), rules).unwrap();
    let setup = world.of(Setup::single("[envoy]\nrules = ['edge.yaml']\ncalendar = 'Asia/Tokyo'"));
    let daemon = Daemon::start(&directory, setup).await;
    let body = json!({"domain": "edge", "descriptors": [{"entries": [{"key": "k", "value": "v"}]}]});
    let status = daemon.post_raw("/json", body.to_string()).await.json()["statuses"][0].take();
    assert_eq!(status["currentLimit"], json!({"requestsPerUnit": 5, "unit": "MONTH"}));
    let left: u64 = status["durationUntilReset"].as_str().unwrap().trim_end_matches('s').parse().unwrap();
    assert!((86_000..=86_400).contains(&left), "{status}");
}

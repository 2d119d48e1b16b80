//! Calendar windows: their boundaries, and the end of a month on a cluster, in a snapshot and in Redis.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde_json::json;
use spillgate_core::limit::{Algorithm, Anchor, Origin, Rule, RuleSpec, parse_instant};
use spillgate_core::time::Nanos;
use tempfile::TempDir;
use tokio::task::JoinSet;

use crate::harness::daemon::{Daemon, Setup, meet, until};
use crate::harness::data_dir::keeping;
use crate::harness::nodes::{all_see, member};
use crate::harness::redis_node::{ALWAYS, start_with};
use crate::harness::redis_server::Redis;
use crate::harness::world::World;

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

fn seconds_now() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs().cast_signed()
}

/// Sets the clock to that many seconds before the boundary.
fn set_before(world: &World, seconds: i64) {
    world.set_clock((parse_instant(BOUNDARY).unwrap() / 1000).cast_signed() - seconds - seconds_now());
}

#[test]
fn boundaries_agree_with_zoneinfo_in_every_zone_over_ten_years() {
    let root = env!("CARGO_MANIFEST_DIR");
    let mut python = std::process::Command::new("python3");
    // the zones of the package tzdata, not those of the system, which may be older than ours
    python.env("PYTHONPATH", format!("{root}/target/tzdata")).env("PYTHONTZPATH", "");
    let output = python.arg(format!("{root}/tests/integration/limits/zones.py")).output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(text.lines().count() > 590 * 21, "run tests/packages: {}", String::from_utf8_lossy(&output.stderr));
    for line in text.lines() {
        let [zone, rate, starts, first, count, checksum] = line.split(' ').collect::<Vec<_>>().try_into().unwrap();
        let anchor = Anchor { zone: zone.parse().unwrap(), starts: starts.parse().unwrap() };
        let spec = RuleSpec { anchor, ..RuleSpec::new(Algorithm::CalendarWindow, rate.parse().unwrap()) };
        let rule = Rule::new("api", Origin::Configured, spec).unwrap();
        let before = rule.part_at(Nanos::from_secs(first.parse().unwrap()).0 - 1);
        let weighted = |place: u64| place * (rule.part_start(before + place) / Nanos::SECOND.0);
        assert_eq!((1..=count.parse().unwrap()).map(weighted).sum::<u64>().to_string(), checksum, "{line}");
    }
}

/// Requests tokens until the node refuses one in the month after the boundary. Returns its grants in both months.
async fn load(daemon: spillgate::cli::client::Client) -> [u64; 2] {
    let mut granted = [0, 0];
    loop {
        let answer = daemon.post("/v1/check", &json!({"limit": "api", "key": "k"}), Duration::from_secs(10)).await;
        let answer = answer.unwrap();
        let is_next = answer["reset_after_ms"].as_u64().unwrap() > 30 * 86_400_000;
        granted[usize::from(is_next)] += u64::from(answer["allowed"] == true);
        if is_next && answer["reason"] == "over_limit" && answer["remaining"] == 0 {
            return granted;
        }
    }
}

#[tokio::test]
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
    let refused = daemons[0].post_raw("/v1/check", r#"{"limit":"api","key":"k"}"#).await;
    assert_eq!(refused.header("ratelimit-policy"), Some(&*format!("\"api\";q=300;w={}", 31 * 86_400)));
}

#[tokio::test]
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
async fn redis_counts_until_the_boundary_and_keeps_the_usage_when_the_calendar_changes() {
    let redis = Redis::start().await;
    let [a, b] = [start_with("a", &redis.section(ALWAYS)).await, start_with("b", &redis.section(ALWAYS)).await];
    let take = async |daemon: &Daemon, ends: i64, cost: u64| {
        let starts = spillgate_core::limit::format_instant(ends.unsigned_abs() * 1000).replace('Z', "");
        let limit = json!({"name": "plan", "rate": "10/month", "starts": starts});
        daemon.post("/v1/check", json!({"limit": limit, "key": "k", "cost": cost})).await.unwrap()
    };
    let later = seconds_now() + 3600;
    assert_eq!(take(&a, later, 6).await["remaining"], 4);
    let refused = take(&b, later, 5).await;
    assert!((3_000_000..=3_600_000).contains(&refused["retry_after_ms"].as_u64().unwrap()), "{refused}");
    let soon = seconds_now() + 4;
    let moved = take(&b, soon, 1).await;
    assert!(moved["remaining"] == 3 || seconds_now() >= soon, "{moved}");
    until("the month ends", async || take(&b, soon, 0).await["remaining"].as_u64() >= Some(9)).await;
    assert!(seconds_now() >= soon);
}

#[tokio::test]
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

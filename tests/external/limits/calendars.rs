//! Calendar windows: their boundaries compared with Python's, and the end of a month in Redis.

use serde_json::json;
use spillgate_core::limit::{Algorithm, Anchor, Origin, Rule, RuleSpec};
use spillgate_core::time::Nanos;
use spillgate_harness::daemon::{Daemon, until};
use spillgate_harness::redis_node::{ALWAYS, start_with};
use spillgate_harness::redis_server::Redis;
use spillgate_harness::world::seconds_now;

#[test]
fn boundaries_agree_with_zoneinfo_in_every_zone_over_ten_years() {
    let root = env!("CARGO_MANIFEST_DIR");
    let mut python = std::process::Command::new("python3");
    // the zones of the package tzdata, not those of the system, which may be older than ours
    python.env("PYTHONPATH", format!("{root}/target/tzdata")).env("PYTHONTZPATH", "");
    let output = python.arg(format!("{root}/tests/external/limits/zones.py")).output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(text.lines().count() > 590 * 21, "run tests/setup/packages: {}", String::from_utf8_lossy(&output.stderr));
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
    let denied = take(&b, later, 5).await;
    assert!((3_000_000..=3_600_000).contains(&denied["retry_after_ms"].as_u64().unwrap()), "{denied}");
    let soon = seconds_now() + 4;
    let moved = take(&b, soon, 1).await;
    assert!(moved["remaining"] == 3 || seconds_now() >= soon, "{moved}");
    until("the month ends", async || take(&b, soon, 0).await["remaining"].as_u64() >= Some(9)).await;
    assert!(seconds_now() >= soon);
}

//! Checks the values, types and labels of metrics, and that no label grows with the number of keys.

use serde_json::json;
use spillgate_harness::daemon::{start_cluster, until};
use spillgate_harness::metrics::Scraped;

use crate::api::http::start;

const LIMIT: &str =
    "[[limit]]\nname = \"api\"\nrate = \"1/h\"\nburst = 100\n[[limit]]\nname = \"other\"\nrate = \"1/h\"\n";

#[tokio::test]
async fn checks_are_counted_by_limit_and_outcome() {
    let daemon = start().await;
    daemon.check("k", 100).await;
    daemon.check("k", 1).await;
    daemon.check("l", 1).await;
    for _ in 0..3 {
        daemon.post("/v1/check", json!({"limit": "dry", "key": "k"})).await.unwrap();
    }
    daemon.post("/v1/check", json!({"limit": {"name": "own", "rate": "1/s"}, "key": "k"})).await.unwrap();
    assert!(daemon.post("/v1/check", json!({"limit": "api", "key": "k", "cost": 101})).await.is_err());
    let scraped = Scraped::of(&daemon).await;
    let checks =
        |limit, outcome| scraped.value(&format!("spillgate_checks_total{{limit=\"{limit}\",outcome=\"{outcome}\"}}"));
    let outcomes = ["allowed", "would_deny", "over_limit", "unconfirmed", "partition", "too_large"];
    assert_eq!(outcomes.map(|o| checks("api", o)), [2.0, 0.0, 1.0, 0.0, 0.0, 1.0]);
    assert_eq!(outcomes.map(|o| checks("dry", o)), [1.0, 2.0, 0.0, 0.0, 0.0, 0.0]);
    // limits that callers define are counted together, because callers may use any number of names
    assert_eq!(outcomes.map(|o| checks("(other)", o)), [1.0, 0.0, 0.0, 0.0, 0.0, 0.0]);
    assert_eq!(scraped.value("spillgate_keys{limit=\"api\"}"), 2.0);
    assert_eq!(scraped.value("spillgate_unconfirmed_denials_total{limit=\"api\"}"), 0.0);
    assert_eq!(scraped.value("spillgate_overshoot_tokens{limit=\"api\"}"), 0.0);
    assert_eq!(scraped.value("spillgate_evictions_total"), 0.0);
    assert_eq!(scraped.assert_histogram("spillgate_check_duration_seconds"), 8.0);
    assert_eq!(scraped.value(&format!("spillgate_build_info{{version=\"{}\"}}", env!("CARGO_PKG_VERSION"))), 1.0);
    // reading the metrics does not change them
    let again = Scraped::of(&daemon).await;
    let changed = |name: &&String| name.starts_with("spillgate_") && scraped.value(name) != again.value(name);
    assert_eq!(scraped.samples.keys().filter(changed).collect::<Vec<_>>(), Vec::<&String>::new());
}

#[tokio::test]
async fn requests_that_wait_are_counted_until_they_have_their_tokens() {
    let daemon = &start_cluster(1, "[[limit]]\nname = 'jobs'\nconcurrency = 1\n").await[0];
    let take = async |key: &str| {
        let lease = daemon.post_raw("/v1/leases", json!({"limit": "jobs", "key": key, "wait_ms": 60_000}).to_string());
        format!("/v1/leases/{}", lease.await.json()["lease"].as_str().unwrap())
    };
    let release = async |lease: String| _ = daemon.client().delete(&lease).await.unwrap();
    let gauges = async || {
        let scraped = Scraped::of(daemon).await;
        ["waiting_requests", "longest_wait_seconds"]
            .map(|name| scraped.value(&format!("spillgate_{name}{{limit=\"jobs\"}}")))
    };
    let held = [take("few").await, take("many").await];
    assert_eq!(gauges().await, [0.0, 0.0]);
    let watch = async {
        until("three have waited", async || matches!(gauges().await, [3.0, (0.1..)])).await;
        let keys = daemon.get("/v1/top?by=waiting").await["keys"].take();
        let waiting = [0, 1, 2].map(|i| json!([keys[i]["key"], keys[i]["waiting"]]));
        assert_eq!(waiting, [json!(["many", 2]), json!(["few", 1]), json!([null, null])]);
        assert!([0, 1].iter().any(|i| keys[i]["longest_wait_ms"].as_u64() >= Some(100)), "{keys}");
        for lease in held {
            release(lease).await;
        }
    };
    let work = async |key| release(take(key).await).await;
    tokio::join!(work("few"), work("many"), work("many"), watch);
    assert_eq!(gauges().await, [0.0, 0.0]);
}

/// The name, the type and the labels of the main metrics of a cluster.
const MAIN_METRICS: [(&str, &str, &[&str]); 24] = [
    ("checks_total", "counter", &["limit", "outcome"]),
    ("check_duration_seconds", "histogram", &["le"]),
    ("unavailable_total", "counter", &["limit"]),
    ("unconfirmed_denials_total", "counter", &["limit"]),
    ("overshoot_tokens", "gauge", &["limit"]),
    ("overshoot_bound_tokens", "gauge", &["limit"]),
    ("keys", "gauge", &["limit"]),
    ("leases", "gauge", &["limit"]),
    ("leases_expired_total", "counter", &["limit"]),
    ("waiting_requests", "gauge", &["limit"]),
    ("longest_wait_seconds", "gauge", &["limit"]),
    ("evictions_total", "counter", &[]),
    ("limits_differing", "gauge", &[]),
    ("gossip_frames_total", "counter", &["direction", "peer"]),
    ("gossip_bytes_total", "counter", &["direction"]),
    ("gossip_news_age_seconds", "gauge", &["peer"]),
    ("gossip_round_trip_seconds", "gauge", &["peer"]),
    ("gossip_convergence_seconds", "histogram", &["le"]),
    ("gossip_lost_frames_total", "counter", &["peer"]),
    ("gossip_refused_frames_total", "counter", &[]),
    ("members", "gauge", &["state"]),
    ("mode", "gauge", &["mode"]),
    ("clock_offset_seconds", "gauge", &["peer"]),
    ("build_info", "gauge", &["version"]),
];

#[tokio::test]
async fn the_main_metrics_have_their_types_and_labels_and_no_metric_grows_with_keys() {
    let daemons = start_cluster(3, LIMIT).await;
    let secret_keys: Vec<String> = (0..50).map(|i| format!("customer-{i}@example.org")).collect();
    for (daemon, key) in daemons.iter().cycle().zip(&secret_keys) {
        daemon.check(key, 1).await;
        assert!(daemon.post("/v1/check", json!({"limit": "nowhere", "key": key})).await.is_err());
    }
    until("the charges have converged and clocks were compared", async || {
        let scraped = Scraped::of(&daemons[0]).await;
        let converged = scraped.samples.get("spillgate_gossip_convergence_seconds_count").is_some_and(|n| *n > 0.0);
        converged && scraped.samples.keys().filter(|s| s.starts_with("spillgate_clock_offset_seconds")).count() == 2
    })
    .await;

    let scraped = Scraped::of(&daemons[0]).await;
    for (name, kind, labels) in MAIN_METRICS {
        let name = format!("spillgate_{name}");
        assert_eq!(scraped.types.get(&name).map(String::as_str), Some(kind), "{name}");
        assert_eq!(scraped.labels(&name), labels.iter().copied().collect(), "{name}");
    }

    for key in &secret_keys {
        assert!(!scraped.text.contains(key.as_str()), "{key}");
    }
    assert!(!scraped.text.contains("nowhere"));
    assert_eq!(scraped.value("spillgate_members{state=\"alive\"}"), 2.0);
    if cfg!(target_os = "linux") {
        assert_process_metrics(&scraped);
    }

    // three nodes may exceed the limit by 5 % of the capacity; the bound shows that in advance
    let bound = scraped.value("spillgate_overshoot_bound_tokens{limit=\"api\"}");
    assert!((bound - 5.0).abs() < 0.01, "{bound}");
    assert!(scraped.assert_histogram("spillgate_gossip_convergence_seconds") > 0.0);
    for peer in ["b", "c"] {
        let sent = scraped.value(&format!("spillgate_gossip_frames_total{{peer=\"{peer}\",direction=\"sent\"}}"));
        let received =
            scraped.value(&format!("spillgate_gossip_frames_total{{peer=\"{peer}\",direction=\"received\"}}"));
        assert!(sent > 0.0 && received > 0.0, "{peer}: {sent} sent, {received} received");
        assert!(scraped.value(&format!("spillgate_clock_offset_seconds{{peer=\"{peer}\"}}")).abs() < 1.0);
        assert!(scraped.value(&format!("spillgate_gossip_news_age_seconds{{peer=\"{peer}\"}}")) < 30.0);
    }

    // a thousand more keys don't add a line
    let lines = scraped.samples.len();
    for chunk in 0..4 {
        let checks: Vec<_> = (0..250).map(|i| json!({"limit": "api", "key": format!("more-{chunk}-{i}")})).collect();
        daemons[0].post("/v1/checks", json!({"checks": checks})).await.unwrap();
    }
    assert_eq!(Scraped::of(&daemons[0]).await.samples.len(), lines);
}

fn assert_process_metrics(scraped: &Scraped) {
    for (name, kind) in [("process_cpu_seconds_total", "counter"), ("process_resident_memory_bytes", "gauge")] {
        assert_eq!(scraped.types[name], kind);
        assert!(scraped.labels(name).is_empty(), "{name}");
    }
    assert!(scraped.value("process_resident_memory_bytes") > 1e6);
}

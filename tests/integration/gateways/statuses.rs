//! Entries of rules that count by the status of the response.

use std::sync::Arc;

use futures_util::future::join_all;
use serde_json::{Value, json};
use spillgate_harness::command::run_in;
use spillgate_harness::daemon::{Daemon, Setup, start_cluster, until};
use spillgate_harness::nodes::{joining_with, meet_behind};
use spillgate_harness::relay::Relay;
use tempfile::TempDir;

const CONFIG: &str = r#"
[[limit]]
name = "api"
rate = "5/d"
algorithm = "token-bucket"

[[limit]]
name = "all"
rate = "100/d"
algorithm = "token-bucket"

[[limit]]
name = "trial"
rate = "1/h"
enforce = false

[[rule]]
name = "web"
exempt = ["10.0.0.0/8"]
limits = [
  { limit = "api", path = "/login", status = [401, 403] },
  { limit = "api", path = "/search", status = "5xx", cost = 2 },
  { limit = "all" },
  { limit = "trial", path = "/login", status = 404 },
]
"#;
const LEAKY: &str = "60/h\"\nalgorithm = 'leaky-bucket'\nmax_delay = '4m'";
const VISITOR: &str = "192.0.2.7";

async fn start(config: &str) -> Daemon {
    Daemon::start(&Arc::new(TempDir::new().unwrap()), Setup::single(config)).await
}

const fn headers<'a>(address: &'a str, path: &'a str) -> [(&'static str, &'a str); 3] {
    [("x-forwarded-for", address), ("x-forwarded-uri", path), ("spillgate-reports", "1")]
}

async fn report(daemon: &Daemon, rest: &str, headers: &[(&str, &str)]) -> u16 {
    daemon.connect().await.ask("GET", &format!("/v1/report/{rest}"), headers, b"").await.status
}

/// Plays a gateway whose application responds with `status`. Returns the status that the visitor gets.
async fn visit(daemon: &Daemon, path: &str, status: u16) -> u16 {
    let headers = headers(VISITOR, path);
    let decision = daemon.allow("GET", "web", &headers).await;
    if decision.status != 200 {
        assert_eq!(decision.header("spillgate-report"), None);
        return decision.status;
    }

    if decision.header("spillgate-report").is_some_and(|all| all.contains(&status.to_string())) {
        assert_eq!(report(daemon, &format!("web/{status}"), &headers).await, 200);
    }
    status
}

async fn peek(daemon: &Daemon, limit: &str) -> Value {
    daemon.try_check(json!({"limit": limit, "key": VISITOR, "cost": 0})).await
}

/// The tokens that the visitor has used, with any debt.
async fn used(daemon: &Daemon, limit: &str) -> i64 {
    let key = daemon.get(&format!("/v1/keys/{limit}/{VISITOR}")).await;
    key["capacity"].as_i64().unwrap() - key["level"].as_f64().unwrap().round() as i64
}

#[tokio::test]
async fn only_the_named_statuses_take_tokens_and_any_node_takes_the_report() {
    let nodes = start_cluster(3, CONFIG).await;
    for node in nodes.iter().cycle().take(30) {
        assert_eq!(visit(node, "/login", 200).await, 200);
    }

    for (node, left) in nodes.iter().cycle().zip((0..5).rev()) {
        assert_eq!(visit(node, "/login", 401).await, 401);
        until("all nodes know it", async || {
            join_all(nodes.iter().map(|node| peek(node, "api"))).await.iter().all(|peek| peek["remaining"] == left)
        })
        .await;
    }

    for node in &nodes {
        assert_eq!([visit(node, "/login", 200).await, visit(node, "/other", 401).await], [429, 401]);
    }
    until("a denied request has taken nothing", async || peek(&nodes[0], "all").await["remaining"] == 62).await;
    assert!(nodes[0].command("denials").await.good().contains(VISITOR));
}

#[tokio::test]
async fn the_response_lists_the_statuses_of_the_entries_that_match() {
    let daemon = start(CONFIG).await;
    let asked = async |address, path| {
        let decision = daemon.allow("GET", "web", &headers(address, path)).await;
        decision.header("spillgate-report").map(str::to_owned)
    };

    assert_eq!(asked(VISITOR, "/login").await.unwrap(), "401,403,404");
    assert_eq!(asked(VISITOR, "/search").await.unwrap().split(',').count(), 100);
    assert_eq!([asked(VISITOR, "/other").await, asked("10.0.0.1", "/login").await], [None, None]);
}

#[tokio::test]
async fn a_report_takes_what_is_left_of_its_cost_and_a_key_that_lacks_the_cost_is_denied() {
    let daemon = start(CONFIG).await;
    for status in [200, 500, 503] {
        assert_eq!(visit(&daemon, "/search", status).await, status);
    }

    assert_eq!([visit(&daemon, "/search", 200).await, visit(&daemon, "/login", 200).await], [429, 200]);

    assert_eq!(report(&daemon, "web/500", &headers(VISITOR, "/search")).await, 200);

    assert_eq!(used(&daemon, "api").await, 5);
}

#[tokio::test]
async fn reports_that_arrive_together_at_three_nodes_make_no_debt() {
    for (path, rest) in [("/login", "web/401"), ("/search", "web/500")] {
        let nodes = start_cluster(3, &CONFIG.replace("5/d\"", "5/d\"\naccuracy = 'strict'")).await;
        let headers = headers(VISITOR, path);

        let statuses = join_all(nodes.iter().cycle().take(90).map(|node| report(node, rest, &headers))).await;

        assert_eq!(statuses, [200; 90]);
        for node in &nodes {
            until("the node knows the reports", async || used(node, "api").await >= 5).await;
            assert_eq!(used(node, "api").await, 5, "{path}");
        }
    }
}

#[tokio::test]
async fn reports_use_a_key_up_although_silent_peers_have_most_of_its_tokens() {
    let use_up = async |on_partition: &str| {
        let mut relay = Relay::new(1);
        let config = CONFIG.replace("5/d\"", &format!("5/d\"\non_partition = '{on_partition}'"));
        let nodes = meet_behind(&mut relay, &["a", "b", "c"], &config.replace("100/d", "1000/s")).await;
        relay.split(&["a"], &["b", "c"]);

        let mut passed = 0;
        while visit(&nodes[0], "/login", 401).await == 401 {
            passed += 1;
            assert!(passed <= 5, "{on_partition}");
        }
        assert_eq!([passed, used(&nodes[0], "api").await], [5, 5], "{on_partition}");
    };
    join_all(["share", "continue", "deny"].map(use_up)).await;
}

#[tokio::test]
async fn a_dry_run_counts_reports_and_denies_nothing() {
    let daemon = start(CONFIG).await;
    for _ in 0..3 {
        assert_eq!(visit(&daemon, "/login", 404).await, 404);
    }

    assert_eq!(used(&daemon, "trial").await, 1);
    assert_eq!(daemon.get("/v1/denials").await["denials"][0]["dry_run"], true);
}

#[tokio::test]
async fn a_report_needs_its_header_a_status_and_a_rule_and_no_check_becomes_one() {
    let daemon = start(CONFIG).await;
    let headers = headers(VISITOR, "/login");

    assert_eq!(report(&daemon, "web/401", &headers[..2]).await, 403);
    assert_eq!(report(&daemon, "wbe/401", &headers).await, 404);
    for rest in ["web", "web/", "web/4xx", "web/600", "web/401/login"] {
        assert_eq!(report(&daemon, rest, &headers).await, 400, "{rest}");
    }
    for asked in ["web/401", "web/../../report/web/401"] {
        assert_eq!(daemon.allowed(asked, &headers).await, 200);
    }
    assert_eq!(report(&daemon, "web/401", &self::headers("10.0.0.1", "/login")).await, 200);

    assert_eq!(used(&daemon, "api").await, 0);
    assert_eq!(daemon.get("/v1/rules").await["rules"]["web"]["limits"][0]["counted"], 0);
}

#[tokio::test]
async fn rules_metrics_and_explain_show_an_entry_with_status() {
    let daemon = start(CONFIG).await;
    for status in [200, 200, 401] {
        visit(&daemon, "/login", status).await;
    }

    let entry = daemon.get("/v1/rules").await["rules"]["web"]["limits"][0].take();
    assert_eq!([&entry["status"], &entry["checked"], &entry["counted"]], [&json!([401, 403]), &json!(3), &json!(1)]);
    for line in [
        "counted_total{rule=\"web\",entry=\"1\",limit=\"api\"} 1",
        "checked_total{rule=\"web\",entry=\"1\",limit=\"api\"} 3",
    ] {
        until(line, async || daemon.text("/metrics").await.contains(line)).await;
    }

    std::fs::write(daemon.directory.path().join("rules.toml"), CONFIG).unwrap();
    let explained = run_in(daemon.directory.path(), &["config", "explain", "rules.toml", "/login"]).await.good();
    assert!(explained.contains("from the key 192.0.2.1 if the response has the status 401 or 403"), "{explained}");
}

#[tokio::test]
async fn doctor_names_an_entry_whose_gateway_does_not_report() {
    let daemon = start(CONFIG).await;
    let finding = "the rule web counts by status under the limit api, but a gateway does not report";
    visit(&daemon, "/login", 200).await;
    daemon.allowed("web", &headers(VISITOR, "/other")[..2]).await;
    assert!(!daemon.command("doctor --json").await.out.contains(finding));

    daemon.allowed("web", &headers(VISITOR, "/login")[..2]).await;

    assert!(daemon.command("doctor --json").await.out.contains(finding));
}

#[tokio::test]
async fn a_limit_that_an_entry_counts_by_status_cannot_become_metered() {
    let response = start(CONFIG).await.send("PUT", "/v1/limits/api", json!({"rate": "5/month"})).await;

    assert_eq!(response.status, 422);
    assert!(response.json()["detail"].as_str().unwrap().contains("is metered"));
}

#[tokio::test]
async fn a_joining_node_does_not_reject_a_report_and_a_drained_one_counts_it() {
    let (joining, _relay) = joining_with(CONFIG).await;
    let draining = start(CONFIG).await;
    draining.post("/v1/drain", json!({})).await.unwrap();

    assert_eq!(report(&joining, "web/401", &headers(VISITOR, "/login")).await, 200);
    assert_eq!(report(&draining, "web/401", &headers(VISITOR, "/login")).await, 200);
    assert_eq!(used(&draining, "api").await, 1);
}

#[tokio::test]
async fn a_leaky_bucket_allows_as_many_failures_as_its_queue_holds() {
    let daemon = start(&CONFIG.replacen("5/d\"\nalgorithm = \"token-bucket\"", LEAKY, 1)).await;

    let mut failures = 0;
    while visit(&daemon, "/login", 401).await == 401 {
        failures += 1;
        assert!(failures <= 5);
    }

    assert_eq!([failures, used(&daemon, "api").await], [5, 5]);
}

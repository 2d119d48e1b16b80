//! Tests every route of one node: the exact content of the responses, and the headers. The limits refill so slowly that
//! token counts are exact, and times are exact to the second.

use std::sync::Arc;

use serde_json::{Value, json};
use spillgate_harness::daemon::{Daemon, Setup, start_cluster, until};
use spillgate_harness::http1::{Response, request};
use tempfile::TempDir;
use tokio::io::AsyncReadExt as _;

const LIMITS: &str = r#"
[[limit]]
name = "api"
rate = "1/h"
burst = 100
reserve = { low = 0.2 }
  [[limit.override]]
  key = "vip-*"
  burst = 500

[[limit]]
name = "daily"
algorithm = "fixed-window"
rate = "10/d"
accuracy = "strict"

[[limit]]
name = "dry"
rate = "1/h"
burst = 1
enforce = false

[[limit]]
name = "mail"
algorithm = "leaky-bucket"
rate = "1/h"
burst = 3
max_delay = "1h"

[[limit]]
name = "quick"
rate = "20/s"
burst = 1
"#;

pub async fn start() -> Daemon {
    let daemon = Daemon::start(&Arc::new(TempDir::new().unwrap()), Setup::single(LIMITS)).await;
    until("it is ready", async || daemon.ready().await).await;
    daemon
}

/// Checks that the request succeeded, and returns the response's JSON.
fn good(response: &Response) -> Value {
    assert_eq!(response.status, 200, "{}", response.text());
    assert_eq!(response.header("content-type"), Some("application/json"));
    response.json()
}

/// The headers `RateLimit-Policy`, `RateLimit` and `Retry-After`.
fn headers(response: &Response) -> [Option<&str>; 3] {
    ["ratelimit-policy", "ratelimit", "retry-after"].map(|name| response.header(name))
}

#[tokio::test]
async fn a_check_responds_in_the_documented_shape() {
    let daemon = start().await;
    let response = daemon.post_raw("/v1/check", r#"{"limit":"api","key":"user:42","cost":30}"#).await;
    // 30 tokens come back in 30 hours, all 100 in 100
    let expected = r#"{"allowed":true,"limit":"api","key":"user:42","cost":30,"capacity":100,"remaining":70,"retry_after_ms":0,"reset_after_ms":108000000,"delay_ms":0,"reason":null}"#;
    assert_eq!(response.text(), expected);
    good(&response);
    // the next token comes in an hour
    let left = r#""api";a=70;w=3600;r=70;t=3600"#;
    assert_eq!(headers(&response), [Some(r#""api";q=100;w=360000"#), Some(left), None]);
    // the defaults: one token, without waiting, with priority normal
    let response = daemon.post_raw("/v1/check", r#"{"limit":"api","key":"ü/\"\\"}"#).await;
    assert_eq!((&good(&response)["key"], &response.json()["remaining"]), (&json!("ü/\"\\"), &json!(99)));
    // the capacity of an override
    let response = daemon.post_raw("/v1/check", r#"{"limit":"api","key":"vip-1","cost":200}"#).await;
    assert_eq!((&good(&response)["capacity"], &response.json()["remaining"]), (&json!(500), &json!(300)));
    // until the end of the day, by the wall clock
    let response = daemon.post_raw("/v1/check", r#"{"limit":"daily","key":"k","cost":10}"#).await;
    assert_eq!((&good(&response)["remaining"], headers(&response)[0]), (&json!(0), Some(r#""daily";q=10;w=86400"#)));
    let reset = response.json()["reset_after_ms"].as_u64().unwrap();
    assert!((1..=86_400_000).contains(&reset), "{reset}");
    let reset = reset.div_ceil(1000);
    assert_eq!(headers(&response)[1], Some(format!(r#""daily";a=0;w={reset};r=0;t={reset}"#).as_str()));
}

#[tokio::test]
async fn a_denial_has_a_reason_and_a_retry_time() {
    let daemon = start().await;
    daemon.check("k", 100).await;
    let response = daemon.post_raw("/v1/check", r#"{"limit":"api","key":"k","cost":2}"#).await;
    let denied = good(&response);
    for (member, value) in [
        ("allowed", json!(false)),
        ("reason", json!("over_limit")),
        ("remaining", json!(0)),
        ("cost", json!(2)),
        ("delay_ms", json!(0)),
    ] {
        assert_eq!(denied[member], value, "{denied}");
    }

    // two hours, less the time since all tokens were taken
    let wait = denied["retry_after_ms"].as_u64().unwrap();
    assert!((7_140_000..=7_200_000).contains(&wait), "{denied}");
    // all headers give the same time for a retry
    let wait = wait.div_ceil(1000);
    assert_eq!(headers(&response)[1], Some(format!(r#""api";a=0;w={wait};r=0;t={wait}"#).as_str()));
    assert_eq!(headers(&response)[2], Some(wait.to_string().as_str()));

    // a low priority must leave a fifth of the tokens
    daemon.check("low", 79).await;
    let low = |cost: u64| json!({"limit": "api", "key": "low", "cost": cost, "priority": "low"});
    let denied = daemon.post("/v1/check", low(2)).await.unwrap();
    assert_eq!((&denied["reason"], &denied["remaining"]), (&json!("over_limit"), &json!(21)), "{denied}");
    assert_eq!(daemon.post("/v1/check", low(1)).await.unwrap()["allowed"], true);

    // a dry run never denies, but gives the reason
    for reason in [Value::Null, json!("over_limit")] {
        let response = daemon.post("/v1/check", json!({"limit": "dry", "key": "k"})).await.unwrap();
        assert_eq!((&response["allowed"], &response["reason"]), (&json!(true), &reason), "{response}");
        assert_eq!(response["retry_after_ms"], 0, "{response}");
    }

    // in a leaky bucket, the second request waits for its turn, and no request waits longer than `max_delay`
    for (allowed, delay) in [(true, 0..=0), (true, 3_540_000..=3_600_000), (false, 0..=0)] {
        let response = daemon.post("/v1/check", json!({"limit": "mail", "key": "k"})).await.unwrap();
        assert_eq!(response["allowed"], allowed, "{response}");
        assert!(delay.contains(&response["delay_ms"].as_u64().unwrap()), "{response}");
    }
}

#[tokio::test]
async fn a_peek_takes_no_tokens_and_a_check_waits_up_to_wait_ms() {
    let daemon = start().await;
    for (spent, left) in [(0, 100), (40, 60)] {
        if spent > 0 {
            daemon.check("k", spent).await;
        }
        for _ in 0..3 {
            let peek = daemon.check("k", 0).await;
            assert_eq!((&peek["allowed"], &peek["cost"], &peek["remaining"]), (&json!(true), &json!(0), &json!(left)));
        }
    }

    // a request with cost 0 that finds no token says when the next one comes, not when the bucket is full
    daemon.check("k", 60).await;
    let peek = daemon.post_raw("/v1/check", r#"{"limit":"api","key":"k","cost":0}"#).await;
    assert_eq!((&good(&peek)["allowed"], &peek.json()["remaining"]), (&json!(true), &json!(0)));
    let next = peek.json()["retry_after_ms"].as_u64().unwrap();
    assert!((3_540_000..=3_600_000).contains(&next), "{}", peek.text());
    let next = next.div_ceil(1000);
    assert_eq!(headers(&peek)[1], Some(format!(r#""api";a=0;w={next};r=0;t={next}"#).as_str()));
    assert_eq!(headers(&peek)[2], Some(next.to_string().as_str()));

    let wait = |ms: u64| json!({"limit": "quick", "key": "k", "wait_ms": ms});
    let mut allowed = 0;
    for ms in [0, 0, 0, 60_000, 60_000, 60_000] {
        allowed += u32::from(daemon.post("/v1/check", wait(ms)).await.unwrap()["allowed"] == true);
    }
    // the three requests that may wait are granted when their tokens come; of the others, at least the first is granted
    assert!(allowed >= 4, "{allowed}");

    // if the wait is too short, the request is denied
    daemon.check("all", 100).await;
    let denied = daemon.post("/v1/check", json!({"limit": "api", "key": "all", "wait_ms": 30})).await.unwrap();
    assert_eq!((&denied["allowed"], &denied["reason"]), (&json!(false), &json!("over_limit")), "{denied}");
}

#[tokio::test]
async fn a_batch_is_decided_per_check_or_atomically_by_its_mode() {
    let daemon = start().await;
    let checks =
        r#"[{"limit":"api","key":"a","cost":60},{"limit":"api","key":"b","cost":100},{"limit":"api","key":"b"}]"#;

    // mode "all": 101 of 100 tokens can never be granted together, and no token stays charged
    let response = daemon.post_raw("/v1/checks", format!(r#"{{"checks":{checks},"mode":"all"}}"#)).await;
    let expected = concat!(
        r#"{"allowed":false,"results":["#,
        r#"{"allowed":false,"limit":"api","key":"a","cost":60,"capacity":100,"remaining":100,"retry_after_ms":null,"reset_after_ms":0,"delay_ms":0,"reason":null},"#,
        r#"{"allowed":false,"limit":"api","key":"b","cost":100,"capacity":100,"remaining":100,"retry_after_ms":null,"reset_after_ms":0,"delay_ms":0,"reason":null},"#,
        r#"{"allowed":false,"limit":"api","key":"b","cost":1,"capacity":100,"remaining":100,"retry_after_ms":null,"reset_after_ms":0,"delay_ms":0,"reason":"too_large"}]}"#,
    );
    assert_eq!(response.text(), expected);
    let left = r#""api";a=100;w=3600;r=100;t=3600"#;
    assert_eq!(headers(&response), [Some(r#""api";q=100;w=360000"#), Some(left), None]);
    assert_eq!((daemon.level("a").await, daemon.level("b").await), (100.0, 100.0));

    // mode "each", which is the default
    let response = daemon.post_raw("/v1/checks", format!(r#"{{"checks":{checks}}}"#)).await;
    let results = good(&response)["results"].clone();
    let allowed: Vec<bool> = results.as_array().unwrap().iter().map(|r| r["allowed"].as_bool().unwrap()).collect();
    assert_eq!((response.json()["allowed"].clone(), allowed), (json!(false), vec![true, true, false]));
    assert_eq!(daemon.check("a", 0).await["remaining"], 40);

    // mode "all", with enough tokens
    let fits =
        json!({"checks": [{"limit": "api", "key": "c"}, {"limit": "daily", "key": "c", "cost": 5}], "mode": "all"});
    let response = daemon.post("/v1/checks", fits.clone()).await.unwrap();
    assert_eq!((&response["allowed"], &response["results"][1]["remaining"]), (&json!(true), &json!(5)));
    let response = daemon.post_raw("/v1/checks", fits.to_string()).await;
    assert_eq!(response.header("ratelimit-policy"), Some(r#""api";q=100;w=360000, "daily";q=10;w=86400"#));

    // a thousand checks are the maximum; if one costs more than the burst, only that one is denied
    let mut many: Vec<Value> = (0..999).map(|i| json!({"limit": "api", "key": format!("many{i}")})).collect();
    many.push(json!({"limit": "api", "key": "k", "cost": 101}));
    let response = daemon.post("/v1/checks", json!({"checks": many})).await.unwrap();
    let results = response["results"].as_array().unwrap();
    assert_eq!(results.iter().filter(|r| r["allowed"] == true).count(), 999);
    assert_eq!(results[999]["reason"], "too_large", "{}", results[999]);
}

/// A check that can never be granted has no time for a retry, and neither has a batch with such a check.
#[tokio::test]
async fn a_check_that_can_never_be_granted_has_a_null_retry_time() {
    let daemon = start().await;
    let checks = r#"[{"limit":"daily","key":"k"},{"limit":"api","key":"k","cost":101}]"#;
    let each = daemon.post_raw("/v1/checks", format!(r#"{{"checks":{checks}}}"#)).await;
    let [first, never] = [0, 1].map(|i| good(&each)["results"][i].clone());
    assert_eq!((&first["allowed"], &first["retry_after_ms"]), (&json!(true), &json!(0)));
    assert_eq!((&never["reason"], &never["retry_after_ms"]), (&json!("too_large"), &Value::Null));
    assert_eq!(headers(&each)[2], None);
    let all = daemon.post_raw("/v1/checks", format!(r#"{{"checks":{checks},"mode":"all"}}"#)).await;
    let results = good(&all)["results"].clone();
    assert_eq!((&results[0]["retry_after_ms"], &results[1]["retry_after_ms"]), (&Value::Null, &Value::Null));
    // the headers name only the limit at fault
    assert_eq!(headers(&all), [Some(r#""api";q=100;w=360000"#), Some(r#""api";a=100;w=3600;r=100;t=3600"#), None]);
}

#[tokio::test]
async fn an_inline_limit_counts_apart_from_the_configured_limit_of_its_name() {
    let daemon = start().await;
    let own = json!({"name": "api", "rate": "1/h", "burst": 20, "algorithm": "token-bucket", "accuracy": "strict"});
    let body = json!({"limit": own, "key": "k", "cost": 5});
    let response = daemon.post_raw("/v1/check", body.to_string()).await;
    assert_eq!((&good(&response)["limit"], &response.json()["remaining"]), (&json!("api"), &json!(15)));
    assert_eq!(headers(&response)[0], Some(r#""api";q=20;w=72000"#));
    // it does not change the configured limit with the same name
    assert_eq!(daemon.check("k", 0).await["remaining"], 100);
    let refunded = daemon.post("/v1/refund", json!({"limit": body["limit"], "key": "k", "cost": 2})).await.unwrap();
    assert_eq!(refunded["remaining"], 17, "{refunded}");
    let reset = daemon.post("/v1/reset", json!({"limit": body["limit"], "key": "k"})).await.unwrap();
    assert_eq!((&reset["refunded"], &reset["remaining"]), (&json!(3), &json!(20)), "{reset}");
}

#[tokio::test]
async fn refunds_and_resets_return_no_more_than_was_used() {
    let daemon = start().await;
    daemon.check("k", 50).await;
    let response = daemon.post_raw("/v1/refund", r#"{"limit":"api","key":"k","cost":20}"#).await;
    assert_eq!(response.text(), r#"{"limit":"api","key":"k","refunded":20,"capacity":100,"remaining":70}"#);
    good(&response);
    let response = daemon.post_raw("/v1/refund", r#"{"limit":"api","key":"k","cost":1000}"#).await;
    assert_eq!((&good(&response)["refunded"], &response.json()["remaining"]), (&json!(30), &json!(100)));
    daemon.check("k", 100).await;
    let response = daemon.post_raw("/v1/reset", r#"{"limit":"api","key":"k"}"#).await;
    assert_eq!(response.text(), r#"{"limit":"api","key":"k","refunded":100,"capacity":100,"remaining":100}"#);
    let response = daemon.post_raw("/v1/reset", r#"{"limit":"api","key":"never seen"}"#).await;
    assert_eq!((&good(&response)["refunded"], &response.json()["remaining"]), (&json!(0), &json!(100)));
}

#[tokio::test]
async fn the_limits_and_keys_routes_return_settings_and_state() {
    let daemon = start().await;
    let limits = good(&daemon.get_raw("/v1/limits").await);
    let names: Vec<_> = limits["limits"].as_array().unwrap().iter().map(|l| l["name"].as_str().unwrap()).collect();
    assert_eq!(names, ["api", "daily", "dry", "mail", "quick"]);
    let expected = json!({
        "name": "api", "algorithm": "token-bucket", "rate": "1/h", "burst": 100, "capacity": 100, "window_ms": 360_000_000,
        "accuracy": "bounded", "max_overshoot": 0.05, "confirm_wait_ms": 20.0, "on_partition": "share", "enforce": true,
        "inherited_on_partition": "share",
        "confirm_wait_adapts": true,
        "max_delay_ms": null, "lease_ttl_ms": 60_000, "concurrency": null, "reserve": {"low": 0.2},
        "overrides": [{"key": "vip-*", "rate": "1/h", "burst": 500, "capacity": 500, "window_ms": 1_800_000_000, "concurrency": null}],
        "timezone": null, "starts": null, "ban": null, "plans": [],
        "source": "file", "changed_at": null, "changed_by": null,
    });
    assert_eq!(limits["limits"][0], expected);

    // a key without requests is full, by its own rule
    let unknown = daemon.get_raw("/v1/keys/api/vip-x").await;
    let expected = r#"{"limit":"api","key":"vip-x","algorithm":"token-bucket","accuracy":"bounded","rate":"1/h","capacity":500,"level":500.0,"unacked":0.0,"allowance":null,"weight":null,"demand":0.0,"bound":null,"window":null,"last_denied":null,"last_denied_age_ms":null,"replicas":[],"plan":null,"used":0,"resets_at":null,"banned_until":null,"waiting":0,"recent":null}"#;
    assert_eq!(unknown.text(), expected);

    daemon.check("ü/x", 25).await;
    let known = good(&daemon.get_raw("/v1/keys/api/%C3%BC/x").await);
    assert_eq!(known["key"], "ü/x");
    assert_eq!(known["last_denied"], Value::Null);
    assert_eq!(daemon.check("ü/x", 80).await["allowed"], false);
    assert_eq!(daemon.get("/v1/keys/api/%C3%BC/x").await["last_denied"], "over_limit");
    let level = known["level"].as_f64().unwrap();
    assert!((75.0..75.01).contains(&level), "{known}");
    let replicas = known["replicas"].as_array().unwrap();
    assert_eq!(replicas.len(), 1, "{known}");
    assert_eq!((&replicas[0]["node"], &replicas[0]["age_ms"]), (&json!("a"), &json!(0.0)), "{known}");
    assert!(replicas[0]["granted"].as_u64().unwrap() >= 25 && replicas[0]["incarnation"].as_u64().unwrap() > 0);

    daemon.get_raw("/v1/keys/nope/k").await.assert_problem(404, "unknown-limit", &["\"nope\"", "api, daily"]);
    daemon.check("windowed", 0).await;
    daemon.post("/v1/check", json!({"limit": "daily", "key": "k"})).await.unwrap();
    assert!(daemon.get("/v1/keys/daily/k").await["window"].as_u64().unwrap() > 19_000);
}

#[tokio::test]
async fn the_busiest_keys_are_listed() {
    let daemon = start().await;
    for (key, cost) in [("little", 1), ("much", 50), ("some", 20)] {
        daemon.check(key, cost).await;
    }
    for _ in 0..3 {
        assert_eq!(daemon.check("much", 99).await["allowed"], false);
    }
    let top = daemon.get_raw("/v1/top").await;
    let key = |key: &str, granted: u64, denied: u64| {
        format!(r#"{{"limit":"api","key":"{key}","granted":{granted},"denied":{denied}}}"#)
    };
    let (much, some, little) = (key("much", 50, 3), key("some", 20, 0), key("little", 1, 0));
    assert!(
        top.text().starts_with(&format!(r#"{{"by":"granted","keys":[{much},{some},{little}],"span_ms":"#)),
        "{}",
        top.text()
    );
    let top = daemon.get_raw("/v1/top?by=denied&n=1").await;
    assert!(top.text().starts_with(&format!(r#"{{"by":"denied","keys":[{much}],"span_ms":"#)), "{}", top.text());
    until("the one that is asked for now comes first", async || {
        daemon.check("little", 1).await;
        let first = daemon.get("/v1/top?by=demand&n=1").await["keys"][0].clone();
        first["key"] == "little" && first["demand"].as_f64().unwrap() > 0.0
    })
    .await;
    for (query, part) in [("n=0", "n=\"0\""), ("n=1001", "1001"), ("by=cost", "\"cost\"")] {
        daemon.get_raw(&format!("/v1/top?{query}")).await.assert_problem(422, "invalid-value", &[part]);
    }
}

#[tokio::test]
async fn the_cluster_route_describes_the_node_and_its_peers() {
    let alone = start().await;
    let cluster = good(&alone.get_raw("/v1/cluster").await);
    assert_eq!(
        (&cluster["cluster"], &cluster["node"], &cluster["state"]),
        (&Value::Null, &json!("a"), &json!("ready"))
    );
    assert_eq!(cluster["version"], env!("CARGO_PKG_VERSION"));
    assert_eq!(cluster["members"].as_array().unwrap().len(), 1, "{cluster}");
    let two = start_cluster(2, LIMITS).await;
    let cluster = two[0].get("/v1/cluster").await;
    let members: Vec<&str> = cluster.as_object().unwrap().keys().map(String::as_str).collect();
    assert_eq!(
        members.join(" "),
        "cluster node incarnation version uptime_ms state began_alone mode redis health members"
    );
    let [this, other] = [&cluster["members"][0], &cluster["members"][1]];
    assert_eq!((&cluster["cluster"], &this["self"], &other["self"]), (&json!("test"), &json!(true), &json!(false)));
    assert_eq!((&other["node"], &other["state"]), (&json!("b"), &json!("alive")), "{cluster}");
    assert_eq!(other["address"], two[1].cluster.unwrap().to_string());
    for number in ["round_trip_ms", "news_age_ms", "frames_sent", "frames_received", "frames_lost"] {
        assert!(other[number].as_f64().is_some_and(|n| n >= 0.0), "{number} of {cluster}");
    }
    until("the clocks were compared", async || {
        let cluster = two[0].get("/v1/cluster").await;
        // all nodes are on one machine, with one clock
        cluster["members"][1]["clock_offset_ms"].as_f64().is_some_and(|ms| ms.abs() < 1000.0)
    })
    .await;
}

#[tokio::test]
async fn the_openapi_document_describes_the_package_that_users_install() {
    let daemon = start().await;
    let info = daemon.get("/openapi.json").await["info"].take();

    assert_eq!(info["title"], env!("CARGO_PKG_NAME"));
    assert_eq!(info["description"], env!("CARGO_PKG_DESCRIPTION"));
    assert_eq!(info["version"], env!("CARGO_PKG_VERSION"));
    assert_eq!(info["license"]["name"], env!("CARGO_PKG_LICENSE"));
}

#[tokio::test]
async fn healthz_and_readyz_succeed_on_a_single_node() {
    let daemon = start().await;
    assert_eq!(daemon.get_raw("/healthz").await.text(), r#"{"status":"ok"}"#);
    assert_eq!(daemon.get_raw("/readyz").await.text(), r#"{"status":"ready"}"#);
    let mut connection = daemon.connect().await;
    connection.send(request("HEAD", "/healthz", &[("connection", "close")], b"")).await;
    let mut head = String::new();
    connection.stream.read_to_string(&mut head).await.unwrap();
    assert!(head.starts_with("HTTP/1.1 200 OK\r\n") && head.ends_with("\r\n\r\n"), "{head}");
}

#[tokio::test]
async fn a_drained_node_is_not_ready_but_serves_all_requests() {
    let mut daemon = start().await;
    daemon.check("k", 30).await;
    let mut kept = daemon.connect().await;
    assert_eq!(kept.ask("POST", "/v1/drain", &[], b"").await.text(), r#"{"status":"draining"}"#);
    for (path, body) in [
        ("/v1/check", r#"{"limit":"api","key":"k"}"#),
        ("/v1/checks", r#"{"checks":[{"limit":"api","key":"k"}]}"#),
        ("/v1/checks", r#"{"checks":[{"limit":"api","key":"k"}],"mode":"all"}"#),
    ] {
        let decided = daemon.post_raw(path, body).await;
        assert_eq!(good(&decided)["allowed"], true);
        assert_eq!(decided.header("connection"), Some("close"));
    }
    daemon.get_raw("/readyz").await.assert_problem(503, "draining", &[]);
    assert_eq!(daemon.get_raw("/healthz").await.status, 200);
    let cluster = daemon.get("/v1/cluster").await;
    assert_eq!(cluster["state"], "draining");
    let refunded = kept.post("/v1/refund", r#"{"limit":"api","key":"k","cost":10}"#).await;
    assert_eq!(good(&refunded)["remaining"], 77);
    assert_eq!(daemon.level("k").await.round(), 77.0);
    assert_eq!(daemon.send("PUT", "/v1/bans/api/k", json!({"for": "1h"})).await.status, 200);
    assert_eq!(daemon.check("k", 1).await["reason"], "banned");
    daemon.stop().await;
}

#[tokio::test]
async fn a_waiting_check_is_denied_when_the_node_stops() {
    let mut daemon = start().await;
    daemon.check("k", 100).await;
    let mut waiting = daemon.connect().await;
    let held = tokio::spawn(async move {
        waiting.post("/v1/check", r#"{"limit":"api","key":"k","cost":100,"wait_ms":60000}"#).await
    });
    until("it waits", async || daemon.get("/v1/keys/api/k").await["waiting"] == 1).await;
    daemon.stop().await;
    assert_eq!(good(&held.await.unwrap())["allowed"], false);
}

#[tokio::test]
async fn an_unknown_route_or_method_gets_a_problem_response() {
    let daemon = start().await;
    daemon.get_raw("/v2/check").await.assert_problem(404, "not-found", &["GET /v2/check"]);
    let wrong = daemon.get_raw("/v1/check").await;
    wrong.assert_problem(405, "method-not-allowed", &["/v1/check does not take GET"]);
    assert_eq!(wrong.header("allow"), Some("POST"));
    daemon.connect().await.ask("DELETE", "/v1/limits", &[], b"").await.assert_problem(405, "method-not-allowed", &[]);
    // a reload without a configuration file succeeds and changes nothing
    let reloaded = good(&daemon.connect().await.ask("POST", "/v1/reload", &[], b"").await);
    assert_eq!(reloaded, json!({"reloaded": true, "changes": "no limit changed"}));
}

//! Changes that may cost customers something say so: in the response, in the log and in `spillgate doctor`.

use std::sync::Arc;

use serde_json::json;
use spillgate_harness::command::{run, run_in};
use spillgate_harness::daemon::{Daemon, Setup, start_cluster, until};
use tempfile::TempDir;

use crate::commands::key::Subject;

const WITHOUT_PLANS: &str = "[[limit]]\nname = 'api'\nrate = '100/month'\n";

async fn logs(daemon: &Daemon, text: &str) {
    until(text, async || daemon.logged(text) > 0).await;
}

/// Checks that the log and the doctor name `text`.
async fn is_reported(daemon: &Daemon, text: &str) {
    logs(daemon, text).await;
    let found = run(&["doctor", "--addr", &daemon.http.to_string()]).await;
    assert!(found.code == 1 && found.out.contains(&format!("plans: {text}")), "{found:?}");
}

#[tokio::test]
async fn a_deleted_limit_is_reported_at_every_node() {
    let daemons = start_cluster(2, "").await;
    let client = daemons[0].client();
    let limit = json!({"rate": "9/s", "plans": [{"name": "unused"}]});
    assert_eq!(client.put("/v1/limits/api", &limit).await.unwrap().get("warnings"), None);
    let keys = json!([{"key": "b", "burst": 20}, {"key": "c", "rate": "5/s"}]);
    daemons[0].post("/v1/limits/api/keys", json!({ "keys": keys })).await.unwrap();
    until("the peer has the settings", async || daemons[1].client().get("/v1/limits/api/keys/c").await.is_ok()).await;

    let text = "the limit api does not exist, but 2 keys have settings under it";
    run(&["limit", "delete", "api", "--addr", &daemons[0].http.to_string()]).await.assert_fails(0, &[text]);
    for daemon in &daemons {
        is_reported(daemon, text).await;
    }
    client.put("/v1/limits/api", &limit).await.unwrap();
    assert_eq!(daemons[0].get("/v1/cluster").await["health"]["orphans"], json!([]));
}

#[tokio::test]
async fn a_node_that_starts_without_plans_and_limits_in_use_serves_and_reports_their_keys() {
    let subject = Subject::start().await;
    for line in ["key set api a --plan gold", "key set bucket a --plan gold", "check api a", "check api b"] {
        subject.line(line).await.good();
    }

    let mut daemon = subject.0;
    daemon.stop().await;
    daemon.setup.limits = WITHOUT_PLANS.to_owned();
    let mut daemon = daemon.restart().await;
    is_reported(&daemon, "the limit api has no plan gold, but 1 key has it").await;
    is_reported(&daemon, "the limit bucket does not exist, but 1 key has settings").await;
    assert_eq!(daemon.check("a", 1).await["capacity"], 100);

    daemon.stop().await;
    daemon.setup.limits = WITHOUT_PLANS.replace("api", "renamed");
    let daemon = daemon.restart().await;
    is_reported(&daemon, "the limit api does not exist, but 1 key has settings and 2 keys have metered usage under it")
        .await;
}

#[tokio::test]
async fn key_commands_warn_about_settings_that_expire_or_have_expired() {
    let subject = Subject::start().await;
    subject.line("key set api k --plan gold --expires-at 2100-01-01T00:00:00Z").await.good();
    subject.line("key set api k --timezone UTC").await.good();

    let text = "expires_at 2020-01-01T00:00:00Z has passed, so the key has no settings now";
    subject.line("key set api k --expires-at 2020-01-01T00:00:00Z").await.assert_fails(0, &[text]);
    logs(&subject.0, text).await;
    assert_eq!(subject.line("key get api k").await.out, "k has no settings: they expired at 2020-01-01T00:00:00Z\n");
    let file = "key,plan,expires_at\na,gold,2100-01-01\nb,gold,2020-01-01\nc,gold,2021-01-01\n";
    subject.import("api", file, &[]).await.assert_fails(0, &[&format!("k.csv:3: {text} (and 1 more row)\n")]);
}

#[tokio::test]
async fn a_capital_m_is_a_month_under_a_calendar_and_else_a_minute() {
    let subject = Subject::start().await;
    for (limit, read, rate) in [("api", "month", "50000/month"), ("bucket", "min", "50000/m")] {
        let warning = format!("rate \"50000/M\" is read as \"50000/{read}\"");
        subject.line(&format!("key set {limit} a --rate 50000/M")).await.assert_fails(0, &[&warning]);
        subject.import(limit, "key,rate\nb,50000/M\n", &[]).await.assert_fails(0, &[&format!("k.csv:2: {warning}")]);
        assert_eq!(subject.keys(limit).await, json!([{"key": "a", "rate": rate}, {"key": "b", "rate": rate}]));
        subject.line(&format!("limit set {limit} 50000/M")).await.assert_fails(0, &[&warning]);
        assert_eq!(subject.0.get(&format!("/v1/keys/{limit}/other")).await["rate"], rate);
    }
    let limit = json!({"rate": "9/month", "plans": [{"name": "gold", "rate": "99/M"}]});
    let response = subject.0.client().put("/v1/limits/new", &limit).await.unwrap();
    assert_eq!(
        (&response["plans"][0]["rate"], &response["warnings"][0]["type"]),
        (&json!("99/month"), &json!("ambiguous-rate"))
    );

    let own = json!({"limit": {"name": "own", "rate": "9/M", "algorithm": "calendar-window"}, "key": "k"});
    subject.0.post("/v1/check", own).await.unwrap();
    logs(&subject.0, r#"in a request: rate \"9/M\" is read as \"9/month\""#).await;
}

#[tokio::test]
async fn a_configuration_with_a_capital_m_starts_with_a_warning() {
    let limits =
        format!("{WITHOUT_PLANS}override = [{{ key = 'vip', rate = '500/M' }}]\n[[limit]]\nname = 'b'\nrate = '5/M'\n");
    let variables = vec![("SPILLGATE_LIMIT".to_owned(), "c=7/M,algorithm=calendar-window".to_owned())];
    let daemon = Daemon::start(&Arc::new(TempDir::new().unwrap()), Setup { variables, ..Setup::single(&limits) }).await;
    for (limit, rate) in [("api", "500/month"), ("b", "5/m"), ("c", "7/month")] {
        assert_eq!(daemon.get(&format!("/v1/keys/{limit}/vip")).await["rate"], rate);
    }
    assert_eq!((daemon.logged("is read as"), daemon.logged("--limit: rate")), (3, 1), "{}", daemon.log());
    let checked = run_in(daemon.directory.path(), &["config", "check", "a.toml"]).await.good();
    assert!(checked.contains("warning  a.toml:10: rate \"500/M\" is read as \"500/month\""), "{checked}");
}

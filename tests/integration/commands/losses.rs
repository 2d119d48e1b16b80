//! No change of a limit or of a key's settings costs a customer a plan, or an invoice its rows.

use serde_json::{Value, json};
use spillgate_harness::command::run_in;
use spillgate_harness::daemon::{Daemon, start_cluster, until};
use tempfile::TempDir;

use crate::commands::key::Subject;

const MONTHLY: &str = "[[limit]]\nname = 'm'\nrate = '100/month'\nhistory = 3\n";
const PLANS: &str = "plan = [{ name = 'Gold', rate = '900/month' }, { name = 'flex', rate = '5000/month' }]\n";
const KEY: &str = "/v1/limits/m/keys/k";
const LATER: &str = "2100-01-01T00:00:00Z";
const SHORTER: &str = "after a period ends, instead of 3 months";

async fn with_plans() -> Subject {
    Subject::with(&format!("{MONTHLY}{PLANS}")).await
}

/// Writes these limits into the node's file, and reloads it. Returns the error, if there is one.
async fn reload(daemon: &Daemon, limits: &str) -> Option<String> {
    let mut setup = daemon.setup.clone();
    limits.clone_into(&mut setup.limits);
    std::fs::write(daemon.directory.path().join("a.toml"), setup.config()).unwrap();

    daemon.post("/v1/reload", json!({})).await.err().map(|error| error.to_string())
}

async fn limit(daemon: &Daemon) -> Value {
    daemon.get("/v1/limits").await["limits"][0].take()
}

#[tokio::test]
async fn a_rate_whose_rows_would_expire_before_the_invoice_is_rejected_everywhere() {
    let subject = with_plans().await;
    let part = "would expire before it is billed";

    subject.line("key set m k --rate 50k/m").await.assert_fails(2, &[part]);
    subject.import("m", "key,rate\na,5/d\nb,5/h\n", &[]).await.assert_fails(2, &["k.csv:3: ", part]);
    for (path, body) in [
        (KEY, json!({"rate": "5/h"})),
        ("/v1/limits/new", json!({"rate": "5/month", "plans": [{"name": "p", "rate": "5/h"}]})),
        ("/v1/limits/new", json!({"rate": "5/year", "overrides": [{"key": "k", "rate": "5/d"}]})),
    ] {
        subject.0.send("PUT", path, body).await.assert_problem(422, "invalid-value", &[part]);
    }
    assert_eq!(subject.keys("m").await, json!([]));

    let directory = TempDir::new().unwrap();
    let file = format!("{MONTHLY}[[limit.plan]]\nname = 'p'\nrate = '5/h'\n");
    std::fs::write(directory.path().join("a.toml"), file).unwrap();
    let checked = run_in(directory.path(), &["config", "check", "a.toml"]).await;
    assert!(checked.code != 0 && checked.err.contains("a.toml:7: ") && checked.err.contains(part), "{checked:?}");

    for rate in ["5/d", "0/s", "unlimited", "5/year"] {
        subject.line(&format!("key set m k --rate {rate}")).await.good();
    }
}

#[tokio::test]
async fn a_period_that_outlasts_the_rows_of_a_key_needs_consent_and_keeps_its_rate() {
    let subject = Subject::with(MONTHLY).await;
    subject.import("m", "key,rate\nk,5/d\nother,5/month\n", &[]).await.good();

    let part = "because 1 key has a rate with too short a period";
    subject.line("limit set m 5/year").await.assert_fails(2, &[part, "--history"]);
    assert!(reload(&subject.0, &MONTHLY.replace("/month", "/year")).await.unwrap().contains(part));

    for line in ["limit set m 5/year --history 3", "limit set m 6/year", "key set m k --timezone Asia/Tokyo"] {
        subject.line(line).await.good();
    }

    subject.import("m", subject.line("key export m").await.good(), &[]).await.good();
    assert_eq!(subject.json("peek m k").await["capacity"], 5);
}

#[tokio::test]
async fn only_a_change_that_names_the_history_shortens_it() {
    let subject = Subject::with(MONTHLY).await;
    let daemon = &subject.0;
    let mut sent_back = limit(daemon).await;
    sent_back["rate"] = json!("5/d");

    subject.line("limit set m 5000/m").await.assert_fails(2, &[SHORTER, "--history"]);
    for body in [sent_back, json!({"rate": "5/month"}), json!({"rate": "5/month", "history": null})] {
        daemon.send("PUT", "/v1/limits/m", body).await.assert_problem(422, "invalid-value", &[SHORTER]);
    }
    let bucket = daemon.send("PUT", "/v1/limits/m", json!({"rate": "5/s"})).await;
    bucket.assert_problem(422, "invalid-value", &["is no longer kept"]);
    assert_eq!(limit(daemon).await["source"], "file");

    for line in ["0/month", "unlimited", "5/month", "5/d --history 3", "5/month --history 6"] {
        subject.line(&format!("limit set m {line}")).await.good();
    }
    subject.line("limit delete m").await.assert_fails(2, &["only 3 months", "instead of 6 months"]);
    assert_eq!(daemon.send("PUT", "/v1/limits/m", json!({"rate": "5/s", "history": 0})).await.status, 200);
    subject.line("limit delete m").await.good();
}

#[tokio::test]
async fn a_reload_shortens_the_history_only_with_a_new_value_for_it() {
    let subject = Subject::with(MONTHLY).await;
    let daily = MONTHLY.replace("/month'", "/d'\nalgorithm = 'calendar-window'");

    for limits in [&daily, &MONTHLY.replace("history = 3", "")] {
        let error = reload(&subject.0, limits).await.unwrap();
        assert!(error.contains(SHORTER) && error.contains("a new value for history"), "{error}");
        assert_eq!(limit(&subject.0).await["rate"], "100/month");
    }
    assert_eq!(reload(&subject.0, &daily.replace("= 3", "= 7")).await, None);
    assert_eq!(limit(&subject.0).await["rate"], "100/d");

    // the file's limit is not in force
    subject.line("limit set m 5/month").await.good();
    assert_eq!(reload(&subject.0, "[[limit]]\nname = 'm'\nrate = '5/s'\n").await, None);
}

#[tokio::test]
async fn a_reload_drops_no_plan_in_use() {
    let subject = with_plans().await;
    subject.import("m", "key,plan\na,gold\nb,gold\n", &[]).await.good();
    let file = format!("{MONTHLY}{PLANS}");

    for limits in [file.replace("Gold", "pro"), file.replace("'m'", "'renamed'")] {
        let error = reload(&subject.0, &limits).await.unwrap();
        assert!(error.contains("would lose its plan \"Gold\", which 2 keys have"), "{error}");
        assert_eq!(subject.json("peek m a").await["capacity"], 900);
    }
    assert_eq!(reload(&subject.0, &file.replace("Gold", "GOLD").replace("flex", "pro")).await, None);

    subject.import("m", "key,plan\na,pro\nb,\n", &[]).await.good();
    assert_eq!(reload(&subject.0, &format!("{MONTHLY}plan = [{{ name = 'pro' }}]")).await, None);
}

#[tokio::test]
async fn settings_move_an_idle_key_off_the_plan_that_its_last_request_has_named() {
    let subject = with_plans().await;
    subject.0.post("/v1/check", json!({"limit": "m", "key": "k", "plan": "flex"})).await.unwrap();
    let without_flex = format!("{MONTHLY}{PLANS}").replace("flex", "pro");

    assert!(reload(&subject.0, &without_flex).await.unwrap().contains("`spillgate key set`"));
    subject.line("key set m k --plan gold").await.good();
    assert_eq!(reload(&subject.0, &without_flex).await, None);
}

#[tokio::test]
async fn no_node_sets_or_deletes_a_limit_without_a_plan_in_use() {
    let daemons = start_cluster(3, "[[limit]]\nname = 'm'\nrate = '9/100 years'\n").await;
    let with = |plans: &[&str]| json!({"rate": "9/100 years", "plans": Vec::from_iter(plans.iter().map(|name| json!({"name": name})))});
    let check = async |plan: &str| {
        daemons[0].post("/v1/check", json!({"limit": "m", "key": "asking", "plan": plan})).await.unwrap();
        for daemon in &daemons {
            until("the node has the plan", async || daemon.get("/v1/keys/m/asking").await["plan"] == plan).await;
        }
    };

    daemons[0].client().put("/v1/limits/m", &with(&["stored", "asked", "unused"])).await.unwrap();
    daemons[0].client().put(KEY, &json!({"plan": "stored"})).await.unwrap();
    for daemon in &daemons {
        until("the node has the key", async || daemon.client().get(KEY).await.is_ok()).await;
    }
    check("asked").await;

    for daemon in &daemons {
        for (method, body, part) in [
            ("PUT", with(&["asked"]), "\"stored\", which 1 key has; keep the plan, or first give"),
            ("PUT", with(&["stored"]), "\"asked\", which 1 key has; keep the plan, or first let their requests"),
            ("DELETE", Value::Null, "which 1 key has"),
        ] {
            daemon.send(method, "/v1/limits/m", body).await.assert_problem(422, "invalid-value", &[part]);
        }
    }

    check("stored").await;
    daemons[1].client().put("/v1/limits/m", &with(&["stored"])).await.unwrap();
}

#[tokio::test]
async fn no_temporary_change_ends_a_lasting_plan() {
    let subject = with_plans().await;
    let part = "the key's plan Gold lasts beyond";
    subject.line("key set m k --plan gold").await.good();

    for flags in ["--plan flex", "--rate unlimited"] {
        subject.line(&format!("key set m k {flags} --expires-at {LATER}")).await.good();
        assert_eq!(subject.0.get(KEY).await["scheduled"], json!({"from": LATER, "plan": "Gold"}));
        subject.line("key set m k --plan gold").await.good();
    }

    subject.line("key set m k --plan gold --for 2h").await.assert_fails(2, &[part]);
    let trial = json!({"plan": "flex", "expires_at": LATER});
    subject.0.send("PUT", KEY, trial).await.assert_problem(422, "invalid-value", &[part]);
    subject
        .import("m", format!("key,plan,expires_at\nk,flex,{LATER}"), &[])
        .await
        .assert_fails(2, &["k.csv:2: ", part]);
    assert_eq!(subject.0.get(KEY).await, json!({"key": "k", "plan": "Gold"}));

    // each of these cancels the plan
    let cancelled = json!({"key": "k", "plan": "Gold", "expires_at": LATER});
    for (method, body) in
        [("PATCH", json!({"expires_at": LATER})), ("PUT", json!({"plan": "gold", "expires_at": LATER}))]
    {
        subject.line("key set m k --unset expires_at").await.good();
        subject.0.send(method, KEY, body).await;
        assert_eq!(subject.0.get(KEY).await, cancelled);
    }
}

#[tokio::test]
async fn a_plan_that_is_bought_during_a_trial_lasts_at_all_nodes() {
    let daemons = start_cluster(3, &format!("{MONTHLY}{PLANS}")).await;
    let all_have = async |settings: Value| {
        for daemon in &daemons {
            until("the node has the settings", async || daemon.get_raw(KEY).await.json() == settings).await;
        }
    };

    for (bought, plan) in [("flex", "flex"), ("gold", "Gold")] {
        let trial = json!({"key": "k", "plan": "flex", "starts": "2026-03-17T00:00", "expires_at": LATER});
        daemons[0].client().put(KEY, &trial).await.unwrap();
        all_have(trial).await;

        daemons[1].send("PATCH", KEY, json!({"plan": bought})).await;
        all_have(json!({"key": "k", "plan": plan, "starts": "2026-03-17T00:00"})).await;
    }
}

#[tokio::test]
async fn an_import_changes_only_its_columns() {
    let subject = with_plans().await;
    let own = json!({"key": "k", "plan": "flex", "timezone": "Asia/Tokyo", "starts": "2026-03-17T00:00", "expires_at": LATER});
    let mut expected = subject.0.client().put(KEY, &own).await.map(|_| own).unwrap();

    for (file, changes) in [
        ("key,plan\nk,FLEX", json!({})),
        ("key,rate,concurrency\nk,,", json!({})),
        ("key,starts\nk,2026-03-19T15:00:00Z", json!({"starts": "2026-03-20T00:00"})),
        ("key,expires_at\nk,2090-01-02", json!({"expires_at": "2090-01-01T15:00:00Z"})),
        ("key,plan\nk,gold", json!({"plan": "Gold", "expires_at": null})),
        ("key,rate\nk,7/month", json!({"plan": null, "rate": "7/month"})),
        ("key,plan,concurrency\nk,,", json!({})),
        ("key,rate,timezone\nk,,", json!({"rate": null, "timezone": null})),
    ] {
        assert_eq!(subject.import("m", file, &[]).await.code, 0, "{file}");

        let fields = expected.as_object_mut().unwrap();
        fields.extend(changes.as_object().unwrap().clone());
        fields.retain(|_, value| !value.is_null());
        assert_eq!(subject.0.get(KEY).await, expected, "{file}");
    }

    let misspelled = json!({"keys": [], "keep": ["start"]});
    let response = subject.0.send("POST", "/v1/limits/m/keys", misspelled).await;
    response.assert_problem(422, "invalid-value", &["keep has \"start\""]);
}

#[tokio::test]
async fn an_import_of_rates_keeps_the_bursts_and_counts_the_keys_that_lose_a_setting() {
    let subject = Subject::start().await;
    subject.import("bucket", "key,rate,burst\na,2/h,50\nb,2/h,50\nc,,50\n", &[]).await.good();

    let printed = subject.import("bucket", "key,rate\na,3/h\nb,\nc,\n", &[]).await.good();
    assert!(printed.ends_with("2 keys without settings in the file: removed the settings of 1\n"), "{printed}");
    let expected =
        json!([{"key": "a", "rate": "3/h", "burst": 50}, {"key": "b", "burst": 50}, {"key": "c", "burst": 50}]);
    assert_eq!(subject.keys("bucket").await, expected);
}

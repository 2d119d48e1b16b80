//! What causes an event, and what it says.

use std::sync::Arc;

use serde_json::{Value, json};
use spillgate_harness::daemon::{Daemon, Setup, until};
use spillgate_harness::webhook::{Behaviour, Receiver};
use tempfile::TempDir;

use super::{NOTIFY, QUOTA, charge, config, settled, start, start_cluster};

const LOGIN: &str = "[[limit]]\nname = 'login'\nrate = '0/s'\nban = { after = 1, for = '1h' }\n";

#[tokio::test]
async fn a_cluster_sends_each_threshold_and_ban_once() {
    let receiver = Receiver::start().await;
    let daemons = start_cluster(&format!("{LOGIN}{}", config(&receiver))).await;
    for (key, costs) in [("acme", [40, 40, 20]), ("globex", [85, 0, 0]), ("initech", [26, 26, 27])] {
        for (daemon, cost) in daemons.iter().zip(costs).filter(|(_, cost)| *cost > 0) {
            charge(daemon, key, cost).await;
        }
    }
    let guess = |daemon| Daemon::try_check(daemon, json!({"limit": "login", "key": "mallory"}));
    futures_util::future::join_all(daemons.iter().map(guess)).await;
    daemons[1].command("ban set api 203.0.113.0/24 --for 1h").await.assert_fails(0, &[]);

    until("the bans arrive", async || receiver.accepted().len() >= 5).await;
    let expected = ["203.0.113.0/24 key.banned", "acme 100", "acme 80", "globex 80", "mallory key.banned"];
    assert_eq!(settled(&daemons, &receiver).await, expected);

    let data = |key: &str| {
        let of_key = receiver.accepted().into_iter().find(|delivery| delivery.body["data"]["key"] == key);
        let mut data = of_key.unwrap().body["data"].clone();
        data.as_object_mut().unwrap().retain(|_, value| !value.as_str().is_some_and(|text| text.ends_with('Z')));
        data
    };
    let row = json!({"limit": "api", "key": "globex", "percent": 80, "plan": null, "used": 85, "capacity": 100, "extra": 0,
"included": 100, "overage": 0});
    assert_eq!(data("globex"), row);
    assert_eq!(data("mallory"), json!({"limit": "login", "key": "mallory", "inline": false, "automatic": true}));
    assert_eq!(data("203.0.113.0/24")["network"], true);
}

#[tokio::test]
async fn a_threshold_counts_only_settled_usage() {
    let receiver = Receiver::start().await;
    let daemons = start_cluster(&config(&receiver)).await;
    charge(&daemons[0], "acme", 15).await;
    let mut leases = Vec::new();
    for daemon in &daemons[..2] {
        let lease = json!({"limit": "api", "key": "acme", "cost": 33, "wait_ms": 10_000, "ttl_ms": 60_000});
        leases.push(daemon.post("/v1/leases", lease).await.unwrap()["lease"].as_str().unwrap().to_owned());
    }
    assert_eq!(settled(&daemons, &receiver).await, [""; 0]);

    for (lease, cost) in leases.iter().zip([1, 70]) {
        daemons[2].post(&format!("/v1/leases/{lease}/settle"), json!({"cost": cost})).await.unwrap();
    }
    until("it arrives", async || receiver.summary().contains(&"acme 80".to_owned())).await;
    assert_eq!(settled(&daemons, &receiver).await, ["acme 80"]);
}

#[tokio::test]
async fn a_key_that_is_denied_with_a_few_tokens_left_has_reached_its_cap() {
    let receiver = Receiver::start().await;
    let daemons = [start(&config(&receiver)).await];
    for (key, used, cost) in [("acme", 98, 7), ("globex", 89, 60)] {
        charge(&daemons[0], key, used).await;
        assert_eq!(daemons[0].check(key, cost).await["reason"], "over_limit");
    }
    assert_eq!(settled(&daemons, &receiver).await, ["acme 100", "acme 80", "globex 80"]);
}

#[tokio::test]
async fn a_lifted_ban_is_an_event_for_the_webhooks_that_take_its_type() {
    let [all, bans] = [Receiver::start().await, Receiver::start().await];
    let daemons = start_cluster(&format!("{}{}types = ['key.banned']", config(&all), bans.section())).await;
    for key in ["ann", "bob", "203.0.113.0/24"] {
        daemons[0].command(&format!("ban set api {key} --for 30d")).await.assert_fails(0, &[]);
    }
    until("the bans arrive", async || all.ids().len() == 3 && bans.ids().len() == 3).await;

    for lift in ["ban delete api ann", "reset api bob", "reset api never-banned", "ban delete api 203.0.113.0/24"] {
        daemons[1].command(lift).await.assert_fails(0, &[]);
    }
    until("their ends arrive", async || all.ids().len() == 6).await;
    assert_eq!((settled(&daemons, &all).await.len(), bans.ids().len()), (6, 3));

    let mut of_network =
        all.accepted().into_iter().map(|delivery| delivery.body).filter(|body| body["data"]["network"] == true);
    let [ban, end] = [0; 2].map(|_| of_network.next().unwrap());
    let until = &ban["data"]["until"];
    let data = json!({"limit": "api", "inline": false, "network": true, "key": "203.0.113.0/24", "until": until});
    assert_eq!((&end["type"], &end["data"]), (&json!("key.unbanned"), &data));
}

#[tokio::test]
async fn a_threshold_comes_again_only_for_another_capacity() {
    let receiver = Receiver::start().await;
    let daemons = [start(&config(&receiver)).await];
    charge(&daemons[0], "acme", 80).await;
    assert_eq!(settled(&daemons, &receiver).await, ["acme 80"]);

    daemons[0].command("reset api acme").await.good();
    charge(&daemons[0], "acme", 90).await;
    daemons[0].command("usage extra api acme 100").await.good();
    assert_eq!(settled(&daemons, &receiver).await, ["acme 80"]);

    charge(&daemons[0], "acme", 70).await;
    assert_eq!(settled(&daemons, &receiver).await, ["acme 80", "acme 80"]);
    assert_eq!(receiver.ids().len(), receiver.accepted().len());
}

#[tokio::test]
async fn each_period_has_its_own_event_even_without_a_disk() {
    let receiver = Receiver::start().await;
    let window = "[[limit]]\nname = 'api'\nalgorithm = 'fixed-window'\nrate = '1/s'\nhistory = 36\nnotify_at = [100]\n";
    let setup = Setup::single(&format!("{window}{}", receiver.section()));
    let daemon = Daemon::start(&Arc::new(TempDir::new().unwrap()), setup).await;
    for _ in 0..3 {
        until("a period begins", async || daemon.check("acme", 1).await["allowed"] == true).await;
    }

    until("all arrive", async || receiver.ids().len() == 3).await;
    assert_eq!(receiver.summary(), ["acme 100"; 3]);
}

#[tokio::test]
async fn an_import_causes_no_event_even_if_its_node_stops_at_once() {
    let receiver = Receiver::start().await;
    let mut daemons = start_cluster(&config(&receiver)).await;
    let usage = Value::from_iter((0..300).map(|n| json!({"key": format!("k{n}"), "used": 90})));
    daemons[1].post("/v1/usage/api", json!({"usage": usage})).await.unwrap();
    daemons.remove(1).stop().await;
    charge(&daemons[1], "k7", 10).await;

    until("the charge has an effect", async || !receiver.accepted().is_empty()).await;
    assert_eq!(settled(&daemons, &receiver).await, ["k7 100"]);
}

#[tokio::test]
async fn an_import_that_adds_causes_only_the_events_that_it_does_not_reach_alone() {
    let receiver = Receiver::start().await;
    let daemons = start_cluster(&config(&receiver)).await;
    charge(&daemons[1], "both", 10).await;
    let usage = json!([{"key": "imported", "used": 90}, {"key": "both", "used": 90}]);
    daemons[1].post("/v1/usage/api", json!({"usage": usage, "add": "old counts"})).await.unwrap();

    until("the sum has an effect", async || !receiver.accepted().is_empty()).await;
    assert_eq!(settled(&daemons, &receiver).await, ["both 100"]);
}

#[tokio::test]
async fn a_new_threshold_only_has_later_events_and_outlives_limit_set() {
    let receiver = Receiver::start().await;
    let daemons = [start(&format!("{QUOTA}{}", receiver.section())).await];
    let [daemon] = &daemons;
    charge(daemon, "earlier", 85).await;

    let setup = Setup { limits: config(&receiver), ..daemon.setup.clone() };
    std::fs::write(daemon.directory.path().join("a.toml"), setup.config()).unwrap();
    daemon.post("/v1/reload", json!({})).await.unwrap();
    charge(daemon, "later", 85).await;
    charge(daemon, "earlier", 1).await;
    assert_eq!(settled(&daemons, &receiver).await, ["later 80"]);

    let limit = daemon.send("PUT", "/v1/limits/api", json!({"rate": "100/100 years"})).await.json();
    assert_eq!(limit["notify_at"], json!([80, 100]));
    charge(daemon, "earlier", 14).await;
    assert_eq!(settled(&daemons, &receiver).await, ["earlier 100", "later 80"]);
}

#[tokio::test]
async fn limit_set_can_make_a_limit_with_thresholds_unmetered() {
    let daemon = start(&format!("{QUOTA}{NOTIFY}")).await;
    let changed = daemon.command("limit set api 100/h --algorithm fixed-window --history 0").await;
    assert_eq!(changed.code, 0, "{changed:?}");
    assert_eq!(daemon.get("/v1/limits").await["limits"][0]["notify_at"], json!(null));
}

#[tokio::test]
async fn a_secret_key_is_masked_in_the_event_the_log_and_the_file() {
    let receiver = Receiver::start().await;
    receiver.set(Behaviour::Status(500));
    let mut daemon = start(&format!("{QUOTA}{NOTIFY}secret = true{}", receiver.section())).await;
    charge(&daemon, "licence_0123456789", 80).await;
    until("it is tried", async || receiver.requests() > 0).await;
    daemon.stop().await;

    let file = std::fs::read(daemon.directory.path().join("data-a/spillgate.events")).unwrap();
    for text in [&*String::from_utf8_lossy(&file), &daemon.log()] {
        assert!(text.contains("…6789") && !text.contains("licence_") && !text.contains("private"), "{text}");
    }

    receiver.set(Behaviour::Accept);
    let daemon = daemon.restart().await;
    until("it arrives", async || receiver.summary() == ["…6789 80"]).await;
    let handle = receiver.accepted()[0].body["data"]["handle"].as_str().unwrap().to_owned();
    daemon.command(&format!("ban set api --handle {handle} --for 1h")).await.good();
    until("the ban arrives", async || receiver.summary() == ["…6789 80", "…6789 key.banned"]).await;
}

#[tokio::test]
async fn a_credential_is_whole_only_in_the_event_for_a_threshold() {
    let receiver = Receiver::start().await;
    let daemon = start(&config(&receiver)).await;
    charge(&daemon, "sk_live_0123456789", 80).await;
    daemon.command("ban set api sk_live_0123456789 --for 1h").await.good();
    until("both arrive", async || receiver.accepted().len() == 2).await;
    daemon.command("ban delete api sk_live_0123456789").await.assert_fails(0, &[]);

    until("all arrive", async || receiver.accepted().len() == 3).await;
    assert_eq!(receiver.summary(), ["sk_live_0123456789 80", "…6789 key.banned", "…6789 key.unbanned"]);
    until("all are logged", async || daemon.logged("an event has occurred") == 3).await;
    assert!(!daemon.log().contains("sk_live"));
}

#[tokio::test]
async fn a_webhook_gets_only_its_types_and_the_log_needs_none() {
    let [bans, all] = [Receiver::start().await, Receiver::start().await];
    let daemon = start(&format!("{}types = ['key.banned']{}", config(&bans), all.section())).await;
    charge(&daemon, "acme", 80).await;
    daemon.command("ban set api acme --for 1h").await.good();
    until("both have the ban", async || all.accepted().len() == 2 && !bans.accepted().is_empty()).await;
    assert_eq!(bans.summary(), ["acme key.banned"]);

    let alone = start(&format!("{QUOTA}{NOTIFY}")).await;
    charge(&alone, "acme", 80).await;
    until("it is logged", async || alone.logged("usage.threshold") == 1).await;
    assert!(alone.text("/metrics").await.contains("spillgate_usage_thresholds_total{limit=\"api\",percent=\"80\"} 1"));
}

#[tokio::test]
async fn a_wrong_setting_is_explained_without_the_url() {
    let directory = Arc::new(TempDir::new().unwrap());
    std::fs::write(directory.path().join("short"), "whsec_c2hvcnQ=").unwrap();
    let hook = |url: &str, more: &str| format!("[[webhook]]\nurl = '{url}'\nsecret_file = 'short'\n{more}");

    for (text, expected) in [
        (hook("billing.example/private", ""), "url must be like"),
        (hook("", "").replace("''", "https://a/private"), "not TOML"),
        (hook("", "").replace("''", "['https://a/private']"), "must be text"),
        (hook("https://a/", "").replace("short", &format!("whsec_private{}", "A".repeat(25))), "the secret itself"),
        (hook("https://a/private", "types = 'key.banned'"), "webhook #1: types"),
        (hook("https://u:private@a/", ""), "must not have a user"),
        (hook("https://a:99999/private", ""), "url must"),
        (hook("https://a/private", "types = ['ban']"), "key.banned"),
        (hook("https://a/private", "").repeat(2), "same url"),
        (hook("https://a/private", ""), "line 1 is no secret"),
        (format!("{QUOTA}notify_at = [0.8]"), "whole percentage"),
        (format!("{QUOTA}notify_at = 80"), "like [80, 100]"),
        ("[[limit]]\nname = 'api'\nrate = '5/s'\nnotify_at = [80]".to_owned(), "needs a metered limit"),
        (format!("{QUOTA}{NOTIFY}[redis]\nurl = 'redis://127.0.0.1:1'"), "add [cluster]"),
    ] {
        let log = Daemon::try_start(&directory, Setup::single(&text)).await.err().unwrap();
        assert!(log.contains(expected) && !log.contains("private"), "{text}: {log}");
    }
}

//! Keys with the known form of a credential, under limits that nothing marks as secret.

use std::fs;
use std::sync::Arc;

use serde_json::{Value, json};
use spillgate_harness::daemon::{Daemon, Setup, start_cluster, until};
use spillgate_harness::data_dir::{data_dir, keeping};
use spillgate_harness::tune::Tune;
use tempfile::TempDir;

use super::{API, allowed_of_five, start};

const KEY: &str = "user:42:sk_live_4fQ9zT1bXw7LmN0pRa2KcV8y";
const SHOWN: &str = "user:42:…cV8y";
const NAME: &str = "acme-corporation-international";

fn inline() -> Value {
    json!({"name": "shop", "rate": "3/d", "accuracy": "strict"})
}

#[track_caller]
fn assert_masked(text: &str) {
    assert!(text.contains("…cV8y") && !text.contains("4fQ9zT1b"), "{text}");
}

#[tokio::test]
async fn no_list_log_or_journal_has_the_credential() {
    let directory = Arc::new(TempDir::new().unwrap());
    let setup = keeping(&directory, "a");
    let node = format!("{}\nlog_denials = true", setup.node);
    let limits = format!("{API}ban = {{ after = 1, for = '1h' }}\n[[limit]]\nname = 'jobs'\nconcurrency = 1");
    let mut daemon = Daemon::start(&directory, Setup { node, limits, ..setup }).await;

    for limit in [json!("api"), inline()] {
        for key in [KEY, NAME] {
            assert_eq!(allowed_of_five(&daemon, &json!({"limit": limit, "key": key})).await, 3);
            daemon.post("/v1/leases", json!({"limit": "jobs", "key": key})).await.unwrap();
        }
    }
    daemon.command(&format!("ban set shop {KEY} --for 1h")).await.good();
    daemon.command(&format!("ban set shop {NAME} --for 1h")).await.good();
    daemon.send("PUT", "/v1/limits/new", json!({"rate": "1/s", "override": [{"key": KEY, "rate": "2/s"}]})).await;

    for list in ["denials", "top?by=denied", "bans", "leases", "changes"] {
        let text = daemon.text(&format!("/v1/{list}")).await;
        assert_masked(&text);
        assert!(text.contains(SHOWN) && text.contains(NAME), "{text}");
    }

    // a key in place of a limit's name
    let bare = KEY.trim_start_matches("user:42:");
    daemon.post("/v1/check", json!({"limit": bare, "key": "api"})).await.unwrap_err();
    daemon.send("PUT", &format!("/v1/bans/{bare}/api"), json!({"for": "1h"})).await;
    assert_masked(&daemon.command("doctor").await.out);

    daemon.stop().await;
    assert!(["were denied", "banned automatically", "change was requested"].iter().all(|line| daemon.logged(line) > 0));
    assert_masked(&daemon.log());
    assert_masked(&String::from_utf8_lossy(&fs::read(data_dir(&directory, "a").join("spillgate.journal")).unwrap()));
}

#[tokio::test]
async fn any_node_finds_the_masked_key_and_bans_it_by_its_handle() {
    let daemons = start_cluster(3, API).await;

    for (name, limit) in [("api", json!("api")), ("shop", inline())] {
        let check = json!({"limit": limit, "key": KEY});
        let tune = if name == "api" { Some(Tune::start(&daemons[1], name).await) } else { None };
        allowed_of_five(&daemons[0], &check).await;
        if let Some(tune) = tune {
            assert_masked(&fs::read_to_string(tune.interrupt().await.path("saved.csv")).unwrap());
        }

        let found = daemons[1].get(&format!("/v1/denials?limit={name}&key={KEY}")).await;
        assert_eq!([&found["denials"][0]["key"], &found["most_denied"][0]["secret"]], [&json!(SHOWN), &json!(true)]);
        let handle = found["denials"][0]["handle"].as_str().unwrap();

        assert_masked(&daemons[1].command(&format!("ban set {name} --handle {handle} --for 1h")).await.good());
        let is_banned = async || daemons[2].try_check(check.clone()).await["reason"] == "banned";
        until("the ban has arrived", async || is_banned().await).await;
        assert!(daemons[2].command("ban list").await.good().contains(&format!("{SHOWN} --handle {handle}")));

        for mistaken in [SHOWN, handle] {
            let outcome = daemons[2].command(&format!("ban delete {name} {mistaken}")).await;
            outcome.assert_fails(0, &[&format!("--handle {handle}")]);
        }
        daemons[2].command(&format!("ban delete {name} --handle {handle}")).await.good();
        assert!(!is_banned().await);
    }
}

#[tokio::test]
async fn usage_settings_and_overrides_keep_the_whole_key() {
    let daemon = start("", &format!("{API}override = [{{ key = '{KEY}', rate = '5/100 years' }}]")).await;
    daemon.check(KEY, 1).await;
    daemon.command(&format!("key set api {KEY} --rate 9/100y")).await.assert_fails(0, &[]);

    for line in ["usage export api", "usage list api", "key export api", "key list api", "limit list --json"] {
        assert!(daemon.command(line).await.good().contains(KEY), "{line}");
    }
}

#[tokio::test]
async fn the_rest_of_the_key_is_hidden_when_the_limit_becomes_secret() {
    let daemon = start("", API).await;
    let key = "sk_live_4fQ9zT1bXw7LmN0pRa2KcV8y:ann@example.com";
    allowed_of_five(&daemon, &json!({"limit": "api", "key": key})).await;
    daemon.command(&format!("reset api {key}")).await.good();
    assert!(daemon.text("/v1/changes").await.contains("…cV8y:ann@example.com"));

    daemon.reconfigure(&format!("{API}secret = true")).await;
    for list in ["/v1/denials", "/v1/changes"] {
        let text = daemon.text(list).await;
        assert!(text.contains("\"….com\"") && !text.contains("ann@"), "{text}");
    }
}

#[tokio::test]
async fn the_busiest_user_agents_have_no_credential() {
    let limits = format!("{API}\n[[rule]]\nname = 'web'\nlimits = [{{ limit = 'api' }}]");
    let daemon = Daemon::start(&Arc::new(TempDir::new().unwrap()), Setup::single(&limits)).await;
    daemon.allowed("web", &[("x-forwarded-for", "192.0.2.7"), ("user-agent", &format!("curl {KEY}"))]).await;

    assert_masked(&daemon.get("/v1/top?by=denied").await["user_agents"].to_string());
}

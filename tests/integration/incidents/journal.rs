//! The journals of denials and changes.

use serde_json::{Value, json};
use spillgate_harness::daemon::{Daemon, start_cluster, until};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::{API, WEB, allowed_of_five, start, visit};

/// These fields of each row that a search finds.
async fn rows(daemon: &Daemon, query: &str, fields: &[&str]) -> Value {
    let found = daemon.get(&format!("/v1/denials?{query}")).await;
    let rows = found["denials"].as_array().unwrap().iter();
    rows.map(|row| fields.iter().map(|field| row[field].clone()).collect::<Value>()).collect()
}

#[tokio::test]
async fn any_node_lists_the_denials_of_all_and_names_the_missing() {
    let mut daemons = start_cluster(3, API).await;
    for daemon in &daemons[..2] {
        allowed_of_five(daemon, &json!({"limit": "api", "key": "acme"})).await;
    }
    let all = daemons[2].get("/v1/denials").await;
    assert_eq!((&all["most_denied"][0]["denied"], &all["missing"]), (&json!(7), &json!([])));

    daemons[1].kill().await;
    assert_eq!(rows(&daemons[2], "key=acme", &["node", "count", "reason"]).await, json!([["a", 2, "over_limit"]]));
    assert!(daemons[2].command("denials acme").await.good().contains("did not respond: b."));
    daemons[2].command("denials --since yesterday").await.assert_fails(2, &["like 20m"]);
}

#[tokio::test]
async fn each_protocol_adds_its_denials_and_peeks_add_none() {
    let daemon = start("", "[resp]\nlisten = '127.0.0.1:0'\n[[limit]]\nname = 'api'\nrate = '0/s'\n").await;
    let check = json!({"limit": "api", "key": "k", "cost": 1});
    for path in ["/v1/check", "/v1/count", "/v1/leases"] {
        daemon.post(path, check.clone()).await.unwrap();
    }
    daemon.post("/v1/checks", json!({"checks": [check]})).await.unwrap();
    let descriptor = json!({"entries": [{"key": "user", "value": "k"}]});
    daemon.send("POST", "/json", json!({"domain": "api", "descriptors": [descriptor]})).await;

    let mut redis = TcpStream::connect(daemon.resp.unwrap()).await.unwrap();
    redis.write_all(b"SPILLGATE.CHECK api k\r\nSPILLGATE.CHECK api k 0\r\nQUIT\r\n").await.unwrap();
    redis.read_to_end(&mut Vec::new()).await.unwrap();
    daemon.command("peek api k").await.good();

    assert_eq!(rows(&daemon, "key=k", &["count"]).await, json!([[5]]));
    assert_eq!(rows(&daemon, "key=user%3Dk", &["count"]).await, json!([[1]]));
    assert!(daemon.text("/metrics").await.contains("spillgate_checks_total{limit=\"api\",outcome=\"over_limit\"} 6"));
}

#[tokio::test]
async fn a_secret_key_is_found_but_never_shown() {
    const KEY: &str = "licence_0123456789";
    let rule = WEB.replace("}]", &format!(", unless = {{ 'header:x-pass' = '{KEY}' }} }}]"));
    let daemon =
        start("log_denials = true", &format!("{API}secret = true\nban = {{ after = 1, for = '1h' }}\n{rule}")).await;
    let uri = format!("/keys/{KEY}?key={KEY}");
    for _ in 0..4 {
        daemon.allowed("web", &[("x-api-key", KEY), ("x-forwarded-for", "192.0.2.7"), ("x-forwarded-uri", &uri)]).await;
    }

    for wanted in [KEY, "192.0.2.7"] {
        let found = rows(&daemon, &format!("key={wanted}"), &["key", "address", "method", "path"]).await;
        assert_eq!(found, json!([["…6789", "192.0.2.7", "GET", "/keys/"]]));
    }
    daemon.command(&format!("reset api {KEY}")).await.good();
    until("both are logged", async || daemon.logged("were denied") + daemon.logged("banned automatically") == 2).await;

    for text in [daemon.text("/v1/changes").await, daemon.text("/v1/rules").await, daemon.log()] {
        assert!(text.contains("…6789") && !text.contains("licence"), "{text}");
    }
}

#[tokio::test]
async fn a_key_with_control_characters_stays_text() {
    let daemon = start("log_denials = true", API).await;
    let key = "a\nb\u{1b}[2J<i>";
    allowed_of_five(&daemon, &json!({"limit": "api", "key": key})).await;
    daemon.command(&format!("ban set api {key} --for 1h")).await.good();

    for command in ["denials", "changes"] {
        assert!(daemon.command(command).await.good().contains(r"a\nb\u{1b}[2J<i>"), "{command}");
    }
    until("it is logged", async || daemon.logged("were denied") > 0).await;
    assert!(!daemon.log().contains('\u{1b}'));
}

#[tokio::test]
async fn a_rules_deny_is_in_the_journal_and_the_charts_but_not_in_the_log() {
    let daemon = start("", &format!("{API}{WEB}deny = ['192.0.2.0/24']")).await;
    assert_eq!(visit(&daemon, "192.0.2.7").await, 429);

    assert_eq!(rows(&daemon, "key=192.0.2.7", &["limit", "reason"]).await, json!([["(rule:web)", "deny_list"]]));
    until("the history has it", async || daemon.get("/v1/history").await["limits"][0]["name"] == "(rule:web)").await;
    assert_eq!(daemon.logged("192.0.2.7"), 0);
}

#[tokio::test]
async fn changes_have_their_values_and_survive_the_resets_of_applications() {
    let web = WEB.replace("x-api-key", "x-customer");
    let daemons = start_cluster(2, &format!("{API}{web}")).await;
    daemons[0]
        .reconfigure(&format!("{}{web}deny = ['192.0.2.0/24']", API.replace("3/100 years'", "4/h'\nhistory = 0")))
        .await;
    daemons[0].check("acme", 1).await;
    for command in ["reset api acme", "limit set api 17/h --by alice", "key set api acme --rate 9/h", "limit off api"] {
        daemons[0].command(command).await.assert_fails(0, &[]);
    }
    for n in 0..300 {
        daemons[0]
            .post("/v1/reset", json!({"limit": {"name": "shop", "rate": "1/h"}, "key": n.to_string()}))
            .await
            .unwrap();
    }

    let printed = daemons[1].command("changes").await.good();
    for part in [
        "a.toml",
        "reload (rule:web): none -> deny \"192.0.2.0/24\"",
        "reset api acme: 1 used -> 0 used",
        "alice, no token, 127.0.0.1",
        "limit set api: token-bucket 4/h, burst 4 -> token-bucket 17/h, burst 17",
        "key set api acme: none -> rate 9/h",
        "limit off api: on -> off",
    ] {
        assert!(printed.contains(part), "{part}:\n{printed}");
    }
}

#[tokio::test]
async fn a_reload_at_all_nodes_has_one_row_with_the_settings_that_differ() {
    let daemons = start_cluster(2, &format!("{API}{WEB}")).await;
    let changed = WEB.replace("'header:x-api-key', 'address']", "'address', 'header:x-api-key'], cost = 2");
    for rule in [&changed, WEB, &changed] {
        for daemon in &daemons {
            daemon.reconfigure(&format!("{API}{rule}")).await;
        }
    }

    let printed = daemons[0].command("changes").await.good();
    let change = "reload (rule:web): api.cost 1, api.key \"header:x-api-key\" or \"address\" -> \
                  api.cost 2, api.key \"address\" or \"header:x-api-key\"";
    assert_eq!([printed.matches(change).count(), printed.matches(" a,b ").count()], [2, 3], "{printed}");
}

#[tokio::test]
async fn no_denials_of_a_key_come_with_a_hint_at_its_address() {
    let daemon = start("", &format!("{API}{WEB}")).await;
    for (command, has_hint) in [("denials acme", true), ("denials 192.0.2.1", false), ("denials", false)] {
        assert_eq!(daemon.command(command).await.good().contains("such as its address"), has_hint, "{command}");
    }
}

#[tokio::test]
async fn a_reload_shows_the_override_that_it_has_changed() {
    let config =
        |rate: &str| format!("{API}secret = true\noverride = [{{ key = 'licence_0123456789', rate = '{rate}' }}]");
    let daemon = start("", &config("9/600months")).await;
    daemon.reconfigure(&config("90/600months")).await;

    let printed = daemon.command("changes").await.good();
    assert!(
        printed.contains("override …6789 9/600months") && printed.contains("override …6789 90/600months"),
        "{printed}"
    );
}

#[tokio::test]
async fn no_address_is_blamed_for_the_denials_of_another() {
    let daemon = start("", &format!("{API}{WEB}")).await;
    for n in [0; 12].into_iter().chain(0..40).chain([99; 50]) {
        daemon.allowed("web", &[("x-forwarded-for", &format!("192.0.2.{n}")), ("x-api-key", "acme")]).await;
    }

    let found = daemon.get("/v1/denials?key=acme").await;
    assert_eq!(found["most_denied"][0]["denied"], 99);
    let rows = found["denials"].as_array().unwrap();
    assert_eq!(rows.iter().map(|row| row["count"].as_u64().unwrap()).sum::<u64>(), 99);
    for row in rows {
        let expected = match row["address"].as_str() {
            Some("192.0.2.0") => 10,
            Some("192.0.2.99") => 42,
            Some(_) => 1,
            None => 32,
        };
        assert_eq!(row["count"], expected, "{row}");
    }
}

#[tokio::test]
async fn a_path_ends_before_a_secret_key_with_a_slash_and_under_the_deny_list() {
    let daemon = start("", &format!("{API}{WEB}secret = true\ndeny = ['192.0.2.1']")).await;
    for (address, key, in_path) in [
        ("192.0.2.1", "Zq81kd", "Zq81kd"),
        ("192.0.2.2", "ab/cdEF+/x==", "ab/cdEF+/x=="),
        ("192.0.2.3", "Q+7/Z", "Q%2B7%2FZ"),
    ] {
        let path = format!("/hooks/{in_path}/new");
        for _ in 0..4 {
            daemon
                .allowed("web", &[("x-forwarded-for", address), ("x-api-key", key), ("x-forwarded-uri", &path)])
                .await;
        }
        assert_eq!(daemon.get(&format!("/v1/denials?key={address}")).await["denials"][0]["path"], "/hooks/");
    }
}

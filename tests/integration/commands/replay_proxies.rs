//! How `spillgate replay` finds the clients behind proxies.

use serde_json::json;

use super::replay::Folder;

#[tokio::test]
async fn clients_behind_a_balancer_are_found_or_the_balancer_is_named() {
    let rows: String = (1..=3).map(|n| format!("{n},10.0.0.5,192.0.2.{n},192.0.2.{n}:4711,/login\n")).collect();
    let rule = "[[limit]]\nname = 'api'\nrate = '1/h'\n[[rule]]\nname = 'web'\nexempt = ['192.0.2.3']\n\
                limits = [{ limit = 'api', path = '/login' }]\n";
    let folder = Folder::with(&[
        ("log", &format!("time,ip,x_forwarded_for,visitor,page\n{rows}")),
        ("plain.toml", rule),
        ("chain.toml", &format!("{rule}trusted_proxies = ['10.0.0.5']")),
        ("header.toml", &format!("{rule}trusted_proxies = ['10.0.0.5']\nclient_header = 'visitor'")),
    ]);

    for (flags, keys, client) in [
        ("--limit api=1/h", 1, "ip"),
        ("--limit api=1/h --address x_forwarded_for", 3, "x_forwarded_for"),
        ("--config plain.toml", 1, "ip"),
        ("--config plain.toml --address visitor", 2, "visitor"),
        ("--config chain.toml", 2, "ip"),
        ("--config header.toml", 2, "ip"),
    ] {
        let results = folder.replay(&format!("log --path page {flags}")).await;
        assert_eq!(results["limits"][0]["keys"], keys, "{flags}");
        assert_eq!(results["fields"], json!({"client": client, "time": "time", "duration": null, "cost": null}));
        assert_eq!(results["notes"].to_string().contains("10.0.0.5 looks like a proxy"), keys == 1, "{flags}");
    }
}

#[tokio::test]
async fn forwarded_is_read_from_a_log_as_from_a_request() {
    let rule = "[[limit]]\nname = 'api'\nrate = '1/h'\n[[rule]]\nname = 'web'\nlimits = [{ limit = 'api' }]\n\
        trusted_proxies = ['10.0.0.5']\nclient_header = 'forwarded'";
    let values = [
        json!("for=192.0.2.7"),
        json!("for=192.0.2.7, ,"),
        json!(r#"for="192.0.2\.7""#),
        json!(["", "for=192.0.2.7", ""]),
        json!(["for=203.0.113.66", "for=192.0.2.7"]),
    ];
    let lines =
        values.map(|value| format!("{}\n", json!({"time": 1, "ip": "10.0.0.5", "headers": {"Forwarded": value}})));
    let folder = Folder::with(&[("log", &lines.concat()), ("rule.toml", rule)]);

    assert_eq!(folder.replay("log --config rule.toml").await["limits"][0]["keys"], 1);
}

#[tokio::test]
async fn all_lines_of_x_forwarded_for_are_read_from_a_json_log() {
    let rule = "[[limit]]\nname = 'api'\nrate = '1/h'\n[[rule]]\nname = 'web'\nlimits = [{ limit = 'api' }]\n\
        trusted_proxies = ['10.0.0.5']";
    let values = [json!("192.0.2.7"), json!(["203.0.113.66", "192.0.2.7"]), json!(["", "192.0.2.7", ""])];
    let lines = values
        .map(|value| format!("{}\n", json!({"time": 1, "ip": "10.0.0.5", "headers": {"X-Forwarded-For": value}})));
    let folder = Folder::with(&[("log", &lines.concat()), ("rule.toml", rule)]);

    for arguments in ["log --config rule.toml", "log --limit api=1/h --address x_forwarded_for"] {
        assert_eq!(folder.replay(arguments).await["limits"][0]["keys"], 1, "{arguments}");
    }
}

#[tokio::test]
async fn a_proxy_at_the_end_of_a_chain_of_addresses_is_named_in_each_format() {
    let rule = "[[limit]]\nname = 'api'\nrate = '1/h'\n[[rule]]\nname = 'web'\nlimits = [{ limit = 'api' }]\n";
    let mut advice_followed = 0;
    for (head, line) in [
        ("", r#"{"StartUTC":"2026-03-03T09:00:01Z","ClientHost":"CHAIN","ClientAddr":"10.0.0.5:1"}"#),
        ("", r#"CHAIN - - [03/Mar/2026:09:00:01 +0000] "GET / HTTP/1.1" 200 5 "-" "-" 1 "web@file" "-" 0ms"#),
        ("time,ip\n", r#"1,"CHAIN""#),
    ] {
        let lines = (0..20).map(|n| line.replace("CHAIN", &format!("192.0.2.{n}, 198.51.100.9")) + "\n");
        let folder = Folder::with(&[
            ("log", &(head.to_owned() + &lines.collect::<String>())),
            ("plain.toml", rule),
            ("chain.toml", &format!("{rule}trusted_proxies = ['198.51.100.9']")),
        ]);

        for (flags, keys) in [("--limit api=1/h", 1), ("--config plain.toml", 1), ("--config chain.toml", 20)] {
            let results = folder.replay(&format!("log {flags}")).await;
            let notes = results["notes"].to_string();
            assert_eq!(results["limits"][0]["keys"], keys, "{line} {flags}");
            assert_eq!(notes.contains("198.51.100.9 looks like a proxy"), keys == 1, "{line} {flags}");
            assert!(!notes.contains("lacks"), "{line} {flags}: {notes}");

            if notes.contains("--address x_forwarded_for") {
                let advised = folder.replay(&format!("log {flags} --address x_forwarded_for")).await;
                assert_eq!(advised["limits"][0]["keys"], 20, "{line} {flags}");
                advice_followed += 1;
            }
        }
    }
    assert_eq!(advice_followed, 2);
}

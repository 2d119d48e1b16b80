//! An operator's slips: each command succeeds, and warns.

use std::sync::Arc;

use serde_json::{Value, json};
use spillgate_harness::command::{command, finish, run_in};
use spillgate_harness::daemon::{Daemon, Setup, until};
use tempfile::TempDir;

use crate::commands::key::Subject;

const MONTHLY: &str = "[[limit]]\nname = 'm'\nrate = '100/month'\nplan = [{ name = 'daily', rate = '9/d' }]\n";

fn types(response: &Value) -> Vec<&str> {
    response["warnings"].as_array().into_iter().flatten().map(|warning| warning["type"].as_str().unwrap()).collect()
}

async fn logs(daemon: &Daemon, text: &str) {
    until(text, async || daemon.logged(text) > 0).await;
}

#[tokio::test]
async fn a_limit_flag_is_named_as_the_source_and_warns_of_what_it_drops() {
    let variables = vec![("SPILLGATE_LIMIT".to_owned(), "m=2000/month,on_partition=deny".to_owned())];
    let setup = Setup { variables, ..Setup::single(&format!("{MONTHLY}[[limit]]\nname = 'n'\nrate = '1/s'\n")) };
    let daemon = Daemon::start(&Arc::new(TempDir::new().unwrap()), setup).await;
    logs(&daemon, "replaces the file's whole limit, and so drops its plans;").await;

    until("the node is ready", async || daemon.ready().await).await;
    let status = daemon.command("status").await.good();
    let rows = Vec::from_iter(status.lines().map(|line| Vec::from_iter(line.split_whitespace()).join(" ")));
    for row in [
        "LIMIT ALGORITHM RATE CAPACITY ACCURACY ON PARTITION OVERRIDES SOURCE",
        "m calendar-window 2000/month 2000 bounded 5% deny 0 --limit",
        "n token-bucket 1/s 1 bounded 5% continue 0 file",
    ] {
        assert!(rows.iter().any(|shown| shown == row), "{row} in\n{status}");
    }

    let origin = async || {
        let limit = &daemon.get("/v1/limits").await["limits"][0];
        json!([limit["source"], limit["from_flag"]])
    };
    assert_eq!(origin().await, json!(["file", true]));
    daemon.command("limit set m 5/month").await.good();
    assert_eq!(origin().await, json!(["api", null]));
    daemon.command("limit delete m").await.good();
    assert_eq!(origin().await, json!(["file", true]));
}

#[tokio::test]
async fn a_node_and_a_command_warn_once_of_an_unknown_variable_without_its_value() {
    for args in [&["serve", "--limit", "api=5/s", "--check"][..], &["secret"]] {
        let mut command = command(args);
        command.env("SPILLGATE_DATADIR", "a-secret");
        command.envs([("SPILLGATE_URLS", "http://192.0.2.1:8470"), ("SPILLGATE_PORT", "tcp://192.0.2.1:8470")]);

        let done = finish(command).await;
        done.assert_fails(0, &["SPILLGATE_DATADIR is unknown, and has no effect; did you mean SPILLGATE_DATA_DIR?"]);
        assert!(done.err.matches("is unknown").count() == 1 && !done.err.contains("a-secret"), "{done:?}");
    }
}

#[tokio::test]
async fn a_capital_m_in_a_duration_warns_in_commands_and_responses() {
    let subject = Subject::start().await;
    for line in [
        "ban set api k --for 1M",
        "key set api k --plan gold --for 1M",
        "check api other --wait 0.5M",
        "denials --since 1M",
        "limit off bucket --for 1M",
    ] {
        let done = subject.line(line).await;
        done.assert_fails(0, &["spillgate: warning: \""]);
        assert_eq!(done.err.matches("M is not a month").count(), 1, "{done:?}");
    }

    let client = subject.0.client();
    let ban = json!({"after": 1, "for": ["1s", "2s"], "forget": "1M"});
    for (path, body) in [
        ("/v1/bans/api/k", json!({"for": "1M"})),
        ("/v1/limits/bucket/off", json!({"for": "1M"})),
        ("/v1/limits/new", json!({"rate": "5/s", "ban": ban})),
    ] {
        assert_eq!(types(&client.put(path, &body).await.unwrap()), ["ambiguous-duration"], "{path}");
    }

    let limit = json!({"name": "own", "rate": "5/s", "ban": {"after": 1, "for": "2M"}});
    let banned = subject.0.post("/v1/ban", json!({"limit": limit, "key": "k", "for": "1M"})).await.unwrap();
    assert_eq!(types(&banned), ["ambiguous-duration"]);
    logs(&subject.0, r#"in a request: ban.for \"2M\" is read as 2 minutes"#).await;
}

#[tokio::test]
async fn a_capital_m_in_a_duration_fails_only_a_strict_check() {
    let directory = TempDir::new().unwrap();
    let file = "[[limit]]\nname = 'login'\nrate = '5/m'\nban = { after = 1, for = ['10s', '30s'], forget = '1M' }\n";
    std::fs::write(directory.path().join("a.toml"), file).unwrap();

    let summary = run_in(directory.path(), &["config", "check", "a.toml"]).await.good();
    assert!(summary.contains("warning  a.toml:4: limit \"login\": ban.forget \"1M\" is read as 1 minute"), "{summary}");
    run_in(directory.path(), &["config", "check", "--strict", "a.toml"]).await.assert_fails(1, &["--strict"]);
}

#[tokio::test]
async fn simulate_names_an_expectation_that_it_skips() {
    let directory = TempDir::new().unwrap();
    let file = "duration = '1s'\n[[limit]]\nrate = '9/s'\n[[workload]]\nload = 1\n\
        [[expect]]\nstrategy = 'gossip'\nmeasure = 'overshoot'\nmax = 0\nwhy = 'a wish'\n";
    std::fs::write(directory.path().join("s.toml"), file).unwrap();

    let done = run_in(directory.path(), &["simulate", "s.toml", "--strategy", "strict"]).await;
    done.assert_fails(0, &["warning: s: the expectation on line 6 is skipped for gossip, which did not run"]);
    assert!(done.out.ends_with("1 run of 1 scenario: nothing failed, but 1 of 1 expectation skipped\n"), "{done:?}");
}

//! Tests the Redis protocol with common programs and libraries.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;

use serde_json::json;
use spillgate_harness::daemon::{DEADLINE, Daemon, Setup, meet, until};
use spillgate_harness::nodes::member;
use tempfile::TempDir;
use tokio::process::Command;
use tokio::time::timeout;

const LIMITS: &str = "[resp]\nlisten = \"127.0.0.1:0\"\n[[limit]]\nname = \"api\"\nrate = \"1/h\"\nburst = 1000\n";

async fn start(http: &str) -> Daemon {
    let directory = Arc::new(TempDir::new().unwrap());
    std::fs::write(directory.path().join("token"), "s3cret-s3cret").unwrap();
    Daemon::start(&directory, Setup { http: http.to_owned(), ..Setup::single(LIMITS) }).await
}

/// Runs a program that tests/run installs. Returns its output, and fails on any error.
async fn program(name: &str, args: &[&str], library: Option<(&str, PathBuf)>) -> String {
    let mut command = Command::new(name);
    command.args(args).stdin(Stdio::null()).kill_on_drop(true).envs(library);
    let ended = timeout(DEADLINE * 2, command.output()).await.unwrap_or_else(|_| panic!("{name} does not end"));
    let output = ended.unwrap_or_else(|e| panic!("cannot run {name}: {e}; tests/run installs it"));
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let (out, err) = (text(&output.stdout), text(&output.stderr));
    assert!(output.status.success(), "{name} {args:?} ended with {}: {out}{err}", output.status);
    out
}

/// The output of redis-cli for a command.
async fn cli(daemon: &Daemon, args: &[&str]) -> String {
    let port = daemon.resp.unwrap().port().to_string();
    program("redis-cli", &[&["-p", &port][..], args].concat(), None).await
}

/// The directory where tests/run installs the clients of other languages.
fn clients(language: &str) -> PathBuf {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("target/clients").join(language);
    assert!(directory.is_dir(), "{} is missing; tests/run installs it", directory.display());
    directory
}

fn script(name: &str) -> String {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/external/api").join(name).to_string_lossy().into_owned()
}

#[tokio::test]
async fn redis_cli_works_with_resp2_and_resp3() {
    let daemon = start("").await;
    assert_eq!(cli(&daemon, &["PING"]).await, "PONG\n");
    assert_eq!(cli(&daemon, &["CL.THROTTLE", "user:42", "15", "30", "60"]).await, "0\n16\n15\n-1\n2\n");
    assert_eq!(
        cli(&daemon, &["-3", "CL.THROTTLE", "user:42", "15", "30", "60", "17"]).await.lines().nth(3),
        Some("-1")
    );
    assert_eq!(cli(&daemon, &["THROTTLE", "user:42", "15", "30", "60"]).await, "1\n15\n14\n2\n0\n");

    let reply = cli(&daemon, &["-3", "--json", "SPILLGATE.CHECK", "api", "user 42", "5"]).await;
    let reply: serde_json::Value = serde_json::from_str(&reply).unwrap();
    assert_eq!(reply["allowed"], true, "{reply}");
    let by_http = daemon.check("user 42", 0).await;
    assert_eq!((&reply["remaining"], &reply["capacity"]), (&by_http["remaining"], &by_http["capacity"]));
    assert_eq!(by_http["remaining"], 995, "one count, whichever way it is asked");
    let members = |value: &serde_json::Value| value.as_object().unwrap().keys().cloned().collect::<Vec<_>>();
    assert_eq!(members(&reply).len(), members(&by_http).len());
    assert!(members(&by_http).iter().all(|name| reply.get(name).is_some()), "{reply} has not all of {by_http}");

    let reply = cli(&daemon, &["-3", "--json", "SPILLGATE.CHARGE", "api", "spent", "1500"]).await;
    let reply: serde_json::Value = serde_json::from_str(&reply).unwrap();
    assert_eq!((&reply["allowed"], &reply["remaining"]), (&json!(true), &json!(-500)), "{reply}");
    assert_eq!(daemon.check("spent", 0).await["allowed"], false);
    assert!(
        cli(&daemon, &["SPILLGATE.CHARGE", "api", "k", "-1"])
            .await
            .starts_with("ERR cost \"-1\" must be a whole number")
    );

    // redis-cli requests this for its help on a terminal
    let docs = cli(&daemon, &["-3", "--json", "COMMAND", "DOCS"]).await;
    let docs: serde_json::Value = serde_json::from_str(&docs).unwrap();
    assert!(docs["cl.throttle"]["summary"].as_str().unwrap().contains("redis-cell"), "{docs}");
    assert!(
        cli(&daemon, &["SPILLGATE.CHECK", "nowhere", "k"])
            .await
            .starts_with("ERR unknown limit \"nowhere\"; known are api")
    );
}

#[tokio::test]
async fn redis_benchmark_runs_and_every_check_counts_once() {
    let daemon = start("").await;
    let port = daemon.resp.unwrap().port().to_string();
    for (pipeline, key) in [("1", "one"), ("16", "sixteen"), ("300", "many")] {
        let args = ["-p", &port, "-q", "-n", "6000", "-c", "20", "-P", pipeline];
        let out =
            program("redis-benchmark", &[&args[..], &["CL.THROTTLE", key, "99999", "1", "86400"]].concat(), None).await;
        assert!(out.contains("requests per second"), "{out}");
        let left = cli(&daemon, &["CL.THROTTLE", key, "99999", "1", "86400", "0"]).await;
        // redis-benchmark sends some more requests if the last pipeline is not full
        let left: u64 = left.lines().nth(2).unwrap().parse().unwrap();
        let asked = 100_000 - left;
        let most = 6000_u64.next_multiple_of(20 * pipeline.parse::<u64>().unwrap());
        assert!((6000..=most).contains(&asked), "{asked} were counted at pipeline {pipeline}");
    }
    let out =
        program("redis-benchmark", &["-p", &port, "-q", "-n", "2000", "-t", "ping_inline,ping_mbulk"], None).await;
    assert_eq!(out.matches("requests per second").count(), 2, "{out}");
}

#[tokio::test]
async fn the_clients_of_python_work_as_they_are() {
    let library = || Some(("PYTHONPATH", clients("python")));
    for (http, token) in [("", ""), ("token_file = \"token\"", "s3cret-s3cret")] {
        let daemon = start(http).await;
        let (script, port) = (script("resp_client.py"), daemon.resp.unwrap().port().to_string());
        let args: Vec<&str> = [script.as_str(), &port, token].into_iter().filter(|a| !a.is_empty()).collect();
        assert_eq!(program("python3", &args, library()).await, "ok\n");
    }
}

#[tokio::test]
async fn the_clients_of_node_work_as_they_are() {
    let library = || Some(("NODE_PATH", clients("node").join("node_modules")));
    for (http, token) in [("", ""), ("token_file = \"token\"", "s3cret-s3cret")] {
        let daemon = start(http).await;
        let (script, port) = (script("resp_client.js"), daemon.resp.unwrap().port().to_string());
        let args: Vec<&str> = [script.as_str(), &port, token].into_iter().filter(|a| !a.is_empty()).collect();
        assert_eq!(program("node", &args, library()).await, "ok\n");
    }
}

#[tokio::test]
async fn a_cl_throttle_limit_is_shared_by_all_nodes() {
    let directory = Arc::new(TempDir::new().unwrap());
    let mut daemons: Vec<Daemon> = Vec::new();
    for name in ["a", "b"] {
        let seeds = daemons.iter().filter_map(|d| d.cluster).map(|c| c.to_string()).collect();
        daemons.push(Daemon::start(&directory, Setup { seeds, ..member(&directory, name, LIMITS) }).await);
    }
    meet(&daemons).await;
    let throttle = |cost: &'static str| ["CL.THROTTLE", "k", "99", "1", "86400", cost];
    let mut granted = 0;
    until("one node has spent all", async || {
        let reply = cli(&daemons[0], &throttle("5")).await;
        granted += u64::from(reply.starts_with("0\n")) * 5;
        reply.lines().nth(2) == Some("0")
    })
    .await;
    assert_eq!(granted, 100);
    until("the other sees it", async || cli(&daemons[1], &throttle("0")).await.lines().nth(2) == Some("0")).await;
    // `bounded` may grant up to 5 % more if the first node does not respond in time
    let mut beyond = 0;
    while cli(&daemons[1], &throttle("1")).await.starts_with("0\n") {
        beyond += 1;
        assert!(beyond <= 5);
    }
}

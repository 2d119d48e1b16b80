//! Runs the scripts and commands that spillgate prints in real shells.

use rustix::process::Signal;
use serde_json::json;
use spillgate_harness::command::run;
use spillgate_harness::daemon::{DEADLINE, until};
use spillgate_harness::demo::Running;
use spillgate_harness::processes::runs;
use tempfile::TempDir;
use tokio::time::timeout;

#[tokio::test]
async fn completions_are_valid_scripts() {
    for (shell, check) in [("bash", "-n"), ("zsh", "-n"), ("fish", "--no-execute")] {
        let directory = TempDir::new().unwrap();
        let file = directory.path().join("script");
        std::fs::write(&file, run(&["completions", shell]).await.good()).unwrap();

        let checked =
            std::process::Command::new(shell).arg(check).arg(&file).output().expect("see tests/setup/packages");
        assert!(checked.status.success(), "{shell}: {}", String::from_utf8_lossy(&checked.stderr));
    }
}

#[tokio::test]
async fn the_commands_that_the_demo_suggests_work() {
    let mut running = Running::start(&["--for", "1s", "--nodes", "2", "--stay", "--limit", "10/h", "--burst", "50"]);
    let shown = running.read_to("spillgate status").await;
    let children = running.children();
    let lines: Vec<&str> = shown.iter().map(|l| l.trim()).filter(|l| l.starts_with("curl ")).collect();
    assert_eq!(lines.len(), 4, "{shown:?}");
    let expected =
        [("allowed", json!(true)), ("allowed", json!(true)), ("key", json!("me")), ("cluster", json!("demo"))];
    for (line, (field, value)) in lines.iter().zip(expected) {
        let asked = tokio::process::Command::new("sh").args(["-c", line]).kill_on_drop(true).output();
        let asked = timeout(DEADLINE, asked).await.expect("no answer").unwrap();
        let response: serde_json::Value = serde_json::from_slice(&asked.stdout)
            .unwrap_or_else(|e| panic!("{line}: {e} {}", String::from_utf8_lossy(&asked.stderr)));
        assert_eq!(response[field], value, "{line}: {response}");
    }
    let status: Vec<&str> = shown.last().unwrap().split_whitespace().skip(1).collect();
    assert!(run(&status).await.good().starts_with("node a, cluster demo, ready"));
    assert_eq!(running.end(Signal::INT).await, Some(0));
    until("its daemons have ended", async || !children.iter().any(|pid| runs(*pid))).await;
}

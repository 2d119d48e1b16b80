//! `spillgate doctor` names a limit that is off, or that locks everybody out.

use std::sync::Arc;

use serde_json::json;
use spillgate_harness::daemon::{Daemon, Setup, start_cluster, until};
use tempfile::TempDir;

use super::{API, WEB, allowed_of_five, start, visit};

async fn doctor_says(daemon: &Daemon, text: &str) {
    until(text, async || daemon.command("doctor").await.out.contains(text)).await;
}

#[tokio::test]
async fn a_gateways_wrong_token_is_reported_and_an_operators_is_not() {
    let directory = Arc::new(TempDir::new().unwrap());
    let token = directory.path().join("token");
    std::fs::write(&token, "s3cret").unwrap();
    let http = "token_file = 'token'\nread_token_file = 'token'".to_owned();
    let daemon = Daemon::start(&directory, Setup { http, ..Setup::single(&format!("{API}{WEB}")) }).await;
    let with_token =
        async |command: &str| daemon.command(&format!("{command} --token-file {}", token.display())).await.out;

    for command in ["status", "peek nowhere k", "denials", "reset nowhere k"] {
        daemon.command(command).await.assert_fails(2, &["token is missing"]);
        with_token(command).await;
    }
    let said = with_token("doctor").await;
    assert!(!said.contains("token") && !said.contains("nowhere"), "{said}");

    assert_eq!(daemon.allowed("web", &[("authorization", "Bearer outdated")]).await, 401);
    assert!(with_token("doctor").await.contains("their access token is wrong"));
}

#[tokio::test]
async fn each_node_reports_a_rule_that_differs_or_is_missing() {
    let daemons = start_cluster(2, &format!("{API}{WEB}deny = ['192.0.2.1', '192.0.2.2']")).await;
    daemons[1].reconfigure(&format!("{API}{WEB}{}", WEB.replace("web", "login"))).await;
    doctor_says(&daemons[0], "rules: the rule web differs").await;
    doctor_says(&daemons[0], "at b: the rule login differs").await;

    daemons[1].reconfigure(&format!("{API}{WEB}deny = ['192.0.2.2/32', '192.0.2.1']")).await;
    until("they are equal", async || daemons[0].text("/metrics").await.contains("spillgate_rules_differing 0")).await;
}

#[tokio::test]
async fn a_rule_that_denies_or_exempts_everybody_is_reported() {
    for (config, finding) in [
        (format!("{API}{WEB}deny = ['192.0.0.0/8']"), "web denies all clients"),
        (format!("{}{WEB}", API.replace("3/100 years", "0/s")), "web denies all clients"),
        (
            format!("{}plan = [{{ name = 'gold', rate = '1/s' }}]\n{WEB}", API.replace("3/100 years", "0/s")),
            "its rate is 0",
        ),
        (format!("{API}{WEB}exempt = ['0.0.0.0/0']"), "counts none of them"),
    ] {
        let daemon = start("", &config).await;
        for n in 0..20 {
            visit(&daemon, &format!("192.0.{n}.1")).await;
        }
        doctor_says(&daemon, finding).await;
    }
}

#[tokio::test]
async fn a_limit_that_was_lifted_or_closed_is_reported() {
    let daemon = start("", "[[limit]]\nname = 'api'\nrate = '1/s'").await;
    daemon.command("limit set api unlimited").await.good();
    doctor_says(&daemon, "api was made unlimited").await;

    daemon.command("limit set api 0/s").await.good();
    for key in ["a", "b", "c"] {
        allowed_of_five(&daemon, &json!({"limit": "api", "key": key})).await;
    }
    doctor_says(&daemon, "api denies all checks, because its rate is 0").await;
}

#[tokio::test]
async fn doctor_does_not_report_a_banned_network_as_a_rule_that_denies_all() {
    let daemon = start("", &format!("{API}{WEB}")).await;
    daemon.command("ban set api 192.0.0.0/16 --for 1h").await.good();
    for n in 0..20 {
        assert_eq!(visit(&daemon, &format!("192.0.{n}.1")).await, 429);
    }
    assert!(!daemon.command("doctor").await.out.contains("denies all"));
}

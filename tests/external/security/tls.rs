//! Reaches a node that has `[http.tls]` with curl, redis-cli and the commands.

use std::process::Stdio;
use std::sync::Arc;

use serde_json::{Value, json};
use spillgate_harness::command::run_in;
use spillgate_harness::daemon::{DEADLINE, Daemon, Setup, until};
use spillgate_harness::mount::{Mount, TLS, TOKENS, certificates};
use tempfile::TempDir;
use tokio::process::Command;
use tokio::time::timeout;

const LIMITS: &str = "[resp]\nlisten = '127.0.0.1:0'\n[[limit]]\nname = 'api'\nrate = '100/d'\n";
const CA: &str = "--cacert mount/ca.pem";
const CERTIFICATE: &str = "--cert mount/client.pem --key mount/client.key";
const CHECK: &str = r#"-H content-type:application/json -d {"limit":"api","key":"k"}"#;

fn setup() -> Setup {
    Setup { http: format!("unix = 'api.sock'\n{TOKENS}{TLS}"), ..Setup::single(LIMITS) }
}

async fn start() -> (Daemon, Mount) {
    let directory = Arc::new(TempDir::new().unwrap());
    let mount = Mount::new(directory.path());
    (Daemon::start(&directory, setup()).await, mount)
}

/// Runs a program in the node's directory. Returns all that it prints.
async fn output(daemon: &Daemon, line: &str) -> String {
    let words: Vec<&str> = line.split_whitespace().collect();
    let mut command = Command::new(words[0]);
    command.args(&words[1..]).current_dir(daemon.directory.path()).stdin(Stdio::null()).kill_on_drop(true);
    let ended = timeout(DEADLINE, command.output()).await.expect("it ends").unwrap();
    String::from_utf8([ended.stdout, ended.stderr].concat()).unwrap()
}

/// The body, then the HTTP version and the status.
async fn curl(daemon: &Daemon, options: &str, path: &str) -> String {
    let line = format!(
        "curl -q -sS --noproxy * -w |%{{http_version}}|%{{http_code}}| {options} https://{}{path}",
        daemon.http
    );
    output(daemon, &line).await
}

async fn redis_cli(daemon: &Daemon, line: &str) -> String {
    output(daemon, &format!("redis-cli -h 127.0.0.1 -p {} --no-auth-warning {line}", daemon.resp.unwrap().port())).await
}

#[tokio::test]
async fn curl_authenticates_with_a_token_or_a_certificate() {
    let (daemon, _) = start().await;
    let other = daemon.directory.path().join("other");
    Mount::new(&other);
    for (options, end) in [
        ("--http1.1 --oauth2-bearer app", "|1.1|200|"),
        ("--http2 --oauth2-bearer app", "|2|200|"),
        (CERTIFICATE, "|2|200|"),
        ("--http1.1 --oauth2-bearer read", "|1.1|403|"),
        ("", "|2|401|"),
        ("--cert other/mount/client.pem --key other/mount/client.key", "|000|"),
    ] {
        let said = curl(&daemon, &format!("{CA} {CHECK} {options}"), "/v1/check").await;
        assert!(said.contains(end), "{options}: {said}");
    }
    assert!(curl(&daemon, CA, "/readyz").await.ends_with("|200|"), "a probe needs neither");
    assert!(curl(&daemon, "", "/readyz").await.contains("certificate"), "the authority is private");
    let plain = output(&daemon, &format!("curl -q -sS --noproxy * http://{}/readyz", daemon.http)).await;
    assert_eq!(serde_json::from_str::<Value>(&plain).unwrap()["detail"], "this port needs TLS; use https://");
    let local = output(&daemon, "curl -q -sS --noproxy * --unix-socket api.sock http://localhost/readyz").await;
    assert_eq!(local, r#"{"status":"ready"}"#);
}

/// TLS keeps what the socket does not take at once, and must be told to send it.
#[tokio::test]
async fn a_large_response_arrives_whole() {
    let (daemon, _) = start().await;
    for part in 0..2 {
        let checks: Vec<_> = (0..500).map(|i| json!({"limit": "api", "key": format!("{part}{i:0>999}")})).collect();
        std::fs::write(daemon.directory.path().join("batch"), json!({"checks": checks}).to_string()).unwrap();
        let options = format!("{CA} {CERTIFICATE} --http1.1 -H content-type:application/json -d @batch");
        assert!(curl(&daemon, &options, "/v1/checks").await.ends_with("]}|1.1|200|"));
    }
    for version in ["--http1.1", "--http2"] {
        let said = curl(&daemon, &format!("{CA} {version} --oauth2-bearer read"), "/v1/top?n=1000").await;
        assert!(said.len() > 1_000_000 && said.ends_with("|200|"), "{version}: {}", said.len());
    }
}

#[tokio::test]
async fn redis_cli_authenticates_with_a_token_or_a_certificate() {
    let (daemon, _) = start().await;
    for (options, start) in
        [("-a app", "allowed\n1\n"), (CERTIFICATE, "allowed\n1\n"), ("-a read", "NOPERM"), ("", "NOAUTH")]
    {
        let said = redis_cli(&daemon, &format!("--tls {CA} {options} SPILLGATE.CHECK api k")).await;
        assert!(said.starts_with(start), "{options}: {said}");
    }
    assert!(redis_cli(&daemon, "PING").await.starts_with("ERR this port needs TLS"));
}

#[tokio::test]
async fn the_commands_reach_the_node_or_say_what_is_missing() {
    let (daemon, _) = start().await;
    let spillgate = async |scheme: &str, line: &str| {
        let line = format!("{line} --addr {scheme}://{}", daemon.http);
        run_in(daemon.directory.path(), &line.split(' ').collect::<Vec<_>>()).await
    };
    let ca = "--ca-file mount/ca.pem";
    spillgate("https", &format!("check api k {ca} --cert-file mount/client.pem --key-file mount/client.key"))
        .await
        .good();
    spillgate("https", &format!("limit set api 5/s {ca} --token-file mount/admin.token")).await.good();
    assert!(spillgate("https", &format!("status {ca} --token-file mount/read.token")).await.good().contains("5/s"));
    let doctor = spillgate("https", &format!("doctor -v --config a.toml {ca}")).await;
    assert!(doctor.out.contains("ok: API certificate: valid for") && doctor.out.contains("ok: TLS"), "{doctor:?}");
    spillgate("https", "status").await.assert_fails(2, &["certificate", "--ca-file"]);
    spillgate("http", "status").await.assert_fails(2, &["use https://"]);
    spillgate("https", "status --ca-file absent").await.assert_fails(2, &["cannot read \"absent\""]);
    spillgate("https", "status --ca-file mount/api.key").await.assert_fails(2, &["no PEM certificate", "--ca-file"]);
    let plain = Daemon::start(&Arc::new(TempDir::new().unwrap()), Setup::single("")).await;
    let wrong = run_in(plain.directory.path(), &["status", "--addr", &format!("https://{}", plain.http)]).await;
    wrong.assert_fails(2, &["http://"]);
}

#[tokio::test]
async fn a_renewed_certificate_is_used_and_a_bad_one_is_not() {
    let (daemon, mut mount) = start().await;
    std::fs::write(daemon.directory.path().join("old.pem"), mount.read("ca.pem")).unwrap();
    mount.change(certificates());
    let check = format!("{CA} {CERTIFICATE} {CHECK}");
    until("the new one is used", async || curl(&daemon, &check, "/v1/check").await.ends_with("|200|")).await;
    assert!(curl(&daemon, "--cacert old.pem", "/readyz").await.contains("|000|"));
    assert_eq!(redis_cli(&daemon, &format!("--tls {CA} {CERTIFICATE} PING")).await, "PONG\n");

    mount.change(certificates().into_iter().filter(|(name, _)| name == "api.key"));
    let metrics = async || curl(&daemon, &format!("{CA} --oauth2-bearer read"), "/metrics").await;
    until("the error shows", async || metrics().await.contains("\nspillgate_configuration_refused 1\n")).await;
    assert!(metrics().await.contains("\nspillgate_api_certificate_renewal_due_timestamp_seconds "));
    let log = Daemon::try_start(&daemon.directory, Setup { name: "b".to_owned(), ..setup() }).await.err().unwrap();
    assert!(log.contains("api.key") && log.contains("it is no key for the certificate"), "{log}");
}

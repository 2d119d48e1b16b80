//! A node without a share decides for callers that would allow everything, and bills that when it has joined.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde_json::{Value, json};
use spillgate_harness::daemon::{Daemon, Setup, meet, until};
use spillgate_harness::data_dir::data_dir;
use spillgate_harness::facts::{Fact, all_report, change};
use spillgate_harness::metrics::sample;
use spillgate_harness::nodes::{behind, joining_with, start_behind};
use spillgate_harness::relay::Relay;
use tempfile::TempDir;

const LIMITS: &str = "
[[limit]]
name = 'api'
rate = '5/d'
ban = { after = 1, for = '1h' }
[[limit]]
name = 'quota'
rate = '20/100 years'
plan = [{ name = 'gold', rate = '30/100 years' }]
[[limit]]
name = 'trial'
rate = '2/100 years'
enforce = false
[[rule]]
name = 'web'
limits = [{ limit = 'api', key = ['header:x-user'] }]
[[rule]]
name = 'paid'
limits = [{ limit = 'quota', key = ['header:x-user'] }]
[[rule]]
name = 'login'
limits = [{ limit = 'api', key = ['header:x-user'], status = [401] }]
";

fn check(limit: &str, key: &str) -> Value {
    json!({"limit": limit, "key": key})
}

/// How many of so many requests of `user` pass `rule`.
async fn passed(daemon: &Daemon, rule: &str, user: &str, requests: usize) -> usize {
    let mut passed = 0;
    for _ in 0..requests {
        passed += usize::from(daemon.allowed(rule, &[("x-user", user)]).await == 200);
    }
    passed
}

/// The responses to seven equal requests.
async fn seven(daemon: &Daemon, path: &str, body: Value) -> Vec<Value> {
    let mut responses = Vec::new();
    for _ in 0..7 {
        responses.push(daemon.post_raw(path, body.to_string()).await.json());
    }
    responses
}

fn count(responses: &[Value], field: &str, value: impl Into<Value>) -> usize {
    let value = value.into();
    responses.iter().filter(|response| response[field] == value).count()
}

#[tokio::test]
async fn a_node_without_a_share_keeps_the_limit_at_each_door_that_would_allow() {
    let (daemon, _relay) = joining_with(LIMITS).await;
    assert_eq!(passed(&daemon, "web", "gateway", 7).await, 5);

    let waiting = json!({"limit": "api", "key": "waiting", "wait_ms": 60_000});
    let batch = |mode: &str| json!({"mode": mode, "checks": [check("api", mode), check("quota", mode)]});
    for (path, body) in [
        ("/v1/check?gateway", check("api", "plugin")),
        ("/v1/check?gateway", waiting),
        ("/v1/checks?gateway", batch("all")),
        ("/v1/checks?gateway", batch("each")),
    ] {
        assert_eq!(count(&seven(&daemon, path, body).await, "allowed", true), 5, "{path}");
    }

    let counted = seven(&daemon, "/v1/count?gateway", check("api", "store")).await;
    assert_eq!(count(&counted, "allowed", true), 5);
    assert_eq!(counted[6]["used"], 7);

    for (hits, allowed) in [(1, 5), (2, 2)] {
        let entries = json!([{"key": "user", "value": hits.to_string()}]);
        let body = json!({"domain": "api", "descriptors": [{"entries": entries}], "hitsAddend": hits});
        assert_eq!(count(&seven(&daemon, "/json", body).await, "overallCode", "OK"), allowed);
    }
    assert!(!daemon.ready().await);
}

#[tokio::test]
async fn a_node_without_a_share_counts_the_failed_logins_that_a_gateway_reports() {
    let (daemon, _relay) = joining_with(LIMITS).await;
    let headers = [("x-user", "eve"), ("spillgate-reports", "1")];
    for _ in 0..5 {
        assert_eq!(daemon.allowed("login", &headers).await, 200);
        let report = daemon.connect().await.ask("GET", "/v1/report/login/401", &headers, b"").await;
        assert_eq!(report.status, 200);
    }
    assert_eq!(daemon.allowed("login", &headers).await, 429);
}

#[tokio::test]
async fn provisional_decisions_are_counted_and_make_no_ban_no_lease_and_no_404() {
    let (daemon, _relay) = joining_with(LIMITS).await;
    let responses = seven(&daemon, "/v1/check?gateway", check("api", "k")).await;
    assert_eq!(count(&responses, "reason", "over_limit"), 2);
    for (outcome, checks) in [("allowed", 5.0), ("denied", 2.0)] {
        assert_eq!(
            sample(&daemon, &format!("spillgate_provisional_checks_total{{outcome=\"{outcome}\"}}")).await,
            checks
        );
    }

    for (path, body) in [
        ("/v1/check", check("api", "new")),
        ("/v1/check?gateway", check("of-the-cluster", "new")),
        ("/v1/check?gateway", json!({"limit": "quota", "key": "new", "plan": "of-the-cluster"})),
        ("/v1/leases?gateway", check("api", "new")),
    ] {
        assert_eq!(daemon.post_raw(path, body.to_string()).await.status, 503, "{path} {body}");
    }
    // this node has no disk that could tell which key has which plan
    assert_eq!(passed(&daemon, "paid", "k", 40).await, 30);
}

/// Three nodes with disks, of which `a` runs alone after a stop of all.
struct Outage {
    held: Daemon,
    stopped: Vec<Daemon>,
    relay: Relay,
}

impl Outage {
    /// `spent` has used its quota, `banned` is banned, and `acme` has used 4 tokens.
    async fn begin() -> Self {
        let mut relay = Relay::new(1);
        let directory = Arc::new(TempDir::new().unwrap());
        let with_disk = |setup: Setup| Setup {
            node: format!("data_dir = {:?}", data_dir(&directory, &setup.name)),
            cluster: "join_timeout = '10m'".to_owned(),
            ..setup
        };
        let setups = behind(&mut relay, &directory, &["a", "b", "c"], LIMITS).await.into_iter().map(with_disk);
        let mut daemons = start_behind(&relay, &directory, setups.collect()).await;
        meet(&daemons).await;

        for (key, cost) in [("spent", 20), ("acme", 4)] {
            change(&daemons[0], "POST", "/v1/charge", json!({"limit": "quota", "key": key, "cost": cost})).await;
        }
        daemons[0].command("ban set quota banned --for 1h").await.good();
        for daemon in &mut daemons {
            daemon.stop().await;
        }

        let held = daemons.remove(0).restart().await;
        Self { held, stopped: daemons, relay }
    }

    fn file(&self) -> PathBuf {
        data_dir(&self.held.directory, "a").join("spillgate.provisional")
    }

    async fn until_saved(&self, tokens: u64) {
        let saved = format!("\"tokens\":{tokens}}}");
        let has_it = || String::from_utf8_lossy(&fs::read(self.file()).unwrap_or_default()).contains(&saved);
        until("the grants are on the disk", async || has_it()).await;
    }

    /// Starts the other nodes, and waits until the held one has billed its grants.
    async fn end(self) -> (Vec<Daemon>, Relay) {
        let file = self.file();
        let mut daemons = vec![self.held];
        for daemon in self.stopped {
            daemons.push(daemon.restart().await);
        }
        meet(&daemons).await;
        until("the file is gone", async || !file.exists()).await;
        (daemons, self.relay)
    }
}

fn billed(limit: &str, used: u64) -> Fact {
    Fact::get(&format!("/v1/usage/{limit}/acme"), json!({"usage": [{"used": used}]}))
}

fn copy_files(from: &Path, to: &Path) {
    let _ = fs::remove_dir_all(to);
    fs::create_dir(to).unwrap();
    for file in fs::read_dir(from).unwrap().map(Result::unwrap) {
        fs::copy(file.path(), to.join(file.file_name())).unwrap();
    }
}

#[tokio::test]
async fn grants_outlive_a_stop_and_are_billed_once_although_a_backup_brings_them_again() {
    let mut outage = Outage::begin().await;
    for (user, requests) in [("spent", 0), ("banned", 0), ("acme", 7)] {
        assert_eq!(passed(&outage.held, "paid", user, 7).await, requests, "{user}");
    }
    assert_eq!(count(&seven(&outage.held, "/v1/check", check("trial", "acme")).await, "allowed", true), 7);

    outage.held.stop().await;
    let own = data_dir(&outage.held.directory, "a");
    let backup = data_dir(&outage.held.directory, "backup");
    copy_files(&own, &backup);
    outage.held = outage.held.restart().await;
    assert_eq!(passed(&outage.held, "paid", "acme", 20).await, 9);

    let (mut daemons, _relay) = outage.end().await;
    let facts = [billed("quota", 20), billed("trial", 7)];
    all_report(&daemons, &facts, "after the join").await;

    let mut restored = daemons.remove(0);
    restored.stop().await;
    copy_files(&backup, &own);
    daemons.push(restored.restart().await);
    meet(&daemons).await;
    until("the file is gone", async || !own.join("spillgate.provisional").exists()).await;
    all_report(&daemons, &facts, "after the backup").await;
    daemons[0].command("usage export quota --period current").await.good();
}

#[tokio::test]
async fn grants_outlive_a_crash() {
    let mut outage = Outage::begin().await;
    assert_eq!(passed(&outage.held, "paid", "acme", 1).await, 1);
    outage.until_saved(1).await;
    outage.held = outage.held.restart().await;

    let (daemons, _relay) = outage.end().await;
    all_report(&daemons, &[billed("quota", 5)], "after the join").await;
}

#[tokio::test]
async fn a_damaged_file_of_grants_is_kept_and_fails_the_export_at_each_node() {
    let mut outage = Outage::begin().await;
    assert_eq!(passed(&outage.held, "paid", "acme", 3).await, 3);
    outage.held.stop().await;
    let mut bytes = fs::read(outage.file()).unwrap();
    // the damage must not be in an appended entry at the end, which looks like one that a crash has cut short
    let first_grant = bytes.windows(6).position(|text| text == b"tokens").unwrap();
    bytes[first_grant] ^= 1;
    fs::write(outage.file(), bytes).unwrap();
    outage.held = outage.held.restart().await;

    let aside = outage.file().with_extension("provisional.unusable");
    let (daemons, _relay) = outage.end().await;
    until("the damaged file is kept", async || aside.exists()).await;
    all_report(&daemons, &[Fact::get("/v1/usage/quota", json!({"forgotten_tokens": 1}))], "after the join").await;
    daemons[2].command("usage export quota --period current").await.assert_fails(2, &["provisional grants"]);
}

//! What goes wrong shows as a metric, as a finding of the doctor, and on the dashboard. A rollout does not.

use std::fmt::Write as _;
use std::net::UdpSocket;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use serde_json::json;
use spillgate_harness::browser::Browser;
use spillgate_harness::command::run;
use spillgate_harness::daemon::{Daemon, Setup, meet, until, write_secret};
use spillgate_harness::data_dir::{data_dir, keeping};
use spillgate_harness::http1::request;
use spillgate_harness::metrics::sample;
use spillgate_harness::nodes::{meet_behind, member};
use spillgate_harness::relay::{Path, Relay};
use tempfile::TempDir;
use tokio::time::timeout;

const LIMIT: &str = "[[limit]]\nname = 'api'\nrate = '100/h'\n";

/// A node, and its dashboard in a browser.
struct Watched<'d>(&'d Daemon, Browser);

impl<'d> Watched<'d> {
    async fn new(daemon: &'d Daemon) -> Self {
        let mut browser = Browser::start().await;
        browser.visit(&format!("http://{}/", daemon.http)).await;
        Self(daemon, browser)
    }

    async fn page_has(&mut self, selector: &str, part: &str) {
        let has = format!("document.querySelector({selector:?})?.textContent.includes({part:?})");
        until(&has, async || self.1.evaluate(&has).await == true).await;
    }

    async fn click(&mut self, selector: &str) {
        self.1.evaluate(&format!("document.querySelector({selector:?}).click()")).await;
    }

    async fn shows(&mut self, metric: &str, check: &str, line: &str) {
        until(metric, async || sample(self.0, metric).await == 1.0).await;
        self.page_has("#findings", line).await;
        self.page_has("#verdict", check).await;
        let doctor = run(&["doctor", "--addr", &self.0.http.to_string()]).await;
        assert!(doctor.code == 1 && doctor.out.contains(&format!("{check}: ")), "{doctor:?}");
    }

    async fn has_ended(&self, metric: &str) {
        until(metric, async || sample(self.0, metric).await == 0.0).await;
    }
}

#[tokio::test]
async fn a_drain_and_a_rejected_configuration_are_reported() {
    let directory = Arc::new(TempDir::new().unwrap());
    let daemon = Daemon::start(&directory, Setup::single(LIMIT)).await;
    daemon.check("k", 1).await;
    let mut watched = Watched::new(&daemon).await;
    watched.page_has("#verdict", "All is well").await;
    let above_tiles = "document.querySelector('main').innerText.split('Nodes')[0].trim()";
    assert_eq!(watched.1.evaluate(above_tiles).await, "All is well.");
    daemon.post("/v1/drain", json!({})).await.unwrap();
    let file = directory.path().join("a.toml");
    std::fs::write(&file, daemon.setup.config().replace("100/h", "100/sek")).unwrap();
    watched.shows("spillgate_draining", "node", "it was drained").await;
    watched.shows("spillgate_configuration_refused", "configuration", "100/sek").await;
    watched.page_has("#findings", "DELETE /v1/drain").await;
    daemon.client().delete("/v1/drain").await.unwrap();
    std::fs::write(&file, daemon.setup.config()).unwrap();
    watched.has_ended("spillgate_configuration_refused").await;
    watched.page_has("#verdict", "All is well").await;
    watched.1.close().await;
}

#[tokio::test]
async fn a_node_that_starts_alone_because_its_seed_rejects_it_is_reported() {
    let directory = Arc::new(TempDir::new().unwrap());
    let a = Daemon::start(&directory, member(&directory, "a", LIMIT)).await;
    let setup = Setup {
        secret: Some(write_secret(directory.path(), "another")),
        node: keeping(&directory, "b").node,
        cluster: "join_timeout = '200ms'".to_owned(),
        ..member(&directory, "b", LIMIT)
    };

    // only a node with data begins beside such a seed
    let mut b = Daemon::start(&directory, setup.clone()).await;
    until("it is ready", async || b.ready().await).await;
    b.command("limit set stored 5/s").await.good();
    b.stop().await;

    let b = Daemon::start(&directory, Setup { seeds: vec![a.cluster.unwrap().to_string()], ..setup }).await;
    let mut watched = Watched::new(&b).await;
    watched.shows("spillgate_seeds_refusing", "seeds", "refuse each other").await;
    watched.shows("spillgate_began_alone", "seeds", "this node began alone").await;
    watched.page_has("#findings", "Start the other nodes").await;
    watched.1.close().await;
}

#[tokio::test]
async fn a_crashed_node_is_reported_until_it_returns_and_a_stopped_one_is_not() {
    let directory = Arc::new(TempDir::new().unwrap());
    let setup = |name: &str, seeds| Setup {
        seeds,
        cluster: "forget_after = '8s'".to_owned(),
        ..member(&directory, name, LIMIT)
    };
    let mut daemons = vec![Daemon::start(&directory, setup("a", vec![])).await];
    for name in ["b", "c"] {
        daemons.push(Daemon::start(&directory, setup(name, vec![daemons[0].cluster.unwrap().to_string()])).await);
    }
    meet(&daemons).await;
    let (mut c, mut b, a) = (daemons.pop().unwrap(), daemons.pop().unwrap(), daemons.pop().unwrap());
    let has_looked = async || a.get("/v1/cluster").await["health"]["members_changed_ms"].as_u64() > Some(1500);
    until("a has noted both", has_looked).await;
    b.stop().await;
    c.kill().await;
    let mut watched = Watched::new(&a).await;
    watched.shows("spillgate_members_away", "peers", "c vanished without leaving").await;
    watched.page_has("#tile-nodes b", "1 of 2 alive").await;
    watched.page_has("#tile-nodes small", "1 vanished").await;
    watched.click("nav [href='#nodes']").await;
    watched.page_has("#node-list .vanished", "cvanished").await;

    let _c = c.restart().await;
    watched.has_ended("spillgate_members_away").await;
    watched.1.close().await;
}

#[tokio::test]
async fn a_failing_disk_is_reported_until_it_recovers() {
    let directory = Arc::new(TempDir::new().unwrap());
    let daemon = Daemon::start(&directory, keeping(&directory, "a")).await;
    let mut watched = Watched::new(&daemon).await;
    let data = data_dir(&directory, "a");
    // the node makes a missing directory again, and may be faster
    until("a file is in the directory's place", async || {
        std::fs::remove_dir_all(&data).is_ok() && std::fs::write(&data, "").is_ok()
    })
    .await;
    daemon.check("k", 1).await;
    watched.shows("spillgate_disk_failing", "snapshots", "Make room on the disk").await;
    watched.page_has("#tile-nodes", "this node's disk fails").await;
    watched.click("#findings [href='#nodes']").await;
    watched.page_has("#node-list", "its disk fails: ").await;
    watched.page_has("#node-list", "is a file, not a directory").await;
    std::fs::remove_file(&data).unwrap();
    watched.has_ended("spillgate_disk_failing").await;
    watched.page_has("#verdict", "All is well").await;
    watched.1.close().await;
}

#[tokio::test]
async fn the_dashboard_shows_the_unavailable_responses_of_a_joining_node() {
    let directory = Arc::new(TempDir::new().unwrap());
    let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
    let setup = Setup {
        seeds: vec![silent.local_addr().unwrap().to_string()],
        cluster: "join_timeout = '10m'".to_owned(),
        ..member(&directory, "a", LIMIT)
    };
    let daemon = Daemon::start(&directory, setup).await;
    let mut watched = Watched::new(&daemon).await;
    for (view, selector, pattern) in [
        ("overview", "#findings", "the response \"unavailable\" at a "),
        ("overview", "#requests-unavailable", "^[\\d.]*[1-9]"),
        ("limits", "#limit-list .why", "[1-9]\\d* unavailable"),
        ("nodes", "#node-list td:nth-child(6)", "[1-9]"),
    ] {
        watched.click(&format!("nav [href='#{view}']")).await;
        let has = format!("new RegExp({pattern:?}).test(document.querySelector({selector:?})?.textContent)");
        until(&has, async || daemon.is_unavailable().await && watched.1.evaluate(&has).await == true).await;
    }
    watched.1.close().await;
}

#[tokio::test]
async fn the_overview_fits_one_screen_with_many_limits_and_findings() {
    let directory = Arc::new(TempDir::new().unwrap());
    let names: Vec<String> =
        (0..200).map(|i| format!("a-limit-with-a-name-that-is-too-long-for-a-table-{i}")).collect();
    let mut limits = LIMIT.replace("api", "customers").replace("100/h", "1/h");
    for name in &names {
        write!(limits, "[[limit]]\nname = '{name}'\nrate = '1/h'\n").unwrap();
    }
    let daemon = Daemon::start(&directory, Setup::single(&limits)).await;

    for limit in names.iter().chain(&names) {
        daemon.post("/v1/check", json!({"limit": limit, "key": "k".repeat(200)})).await.unwrap();
    }
    // each misspelling of a limit's name is a finding of its own
    for i in 0..5 {
        daemon.post("/v1/check", json!({"limit": format!("customer{i}"), "key": "k"})).await.unwrap_err();
    }
    let mistakes = daemon.setup.config().replace("1/h", "1/sek");
    std::fs::write(directory.path().join("a.toml"), mistakes).unwrap();
    daemon.post("/v1/drain", json!({})).await.unwrap();

    let mut watched = Watched::new(&daemon).await;
    watched.1.resize(1366, false).await;
    watched.page_has("#verdict", "7 things to do: node, configuration, names").await;
    watched.page_has("#top-limits tr:nth-child(5)", "a-limit").await;
    watched.page_has("#top-keys tr:nth-child(5)", "kkk").await;

    // each check has its place, and each finding its remedy
    let shown =
        "[...document.querySelectorAll('#findings li')].map((li) => /^(\\w+): .+\\s+[A-Z]/.exec(li.innerText)?.[1])";
    assert_eq!(watched.1.evaluate(shown).await, json!(["node", "configuration", "names"]));
    let size = watched.1.evaluate("[document.documentElement.scrollWidth, document.body.offsetHeight]").await;
    assert!(size[0] == 1366 && size[1].as_u64().is_some_and(|height| height <= 768), "{size}");

    watched.click("#findings-more").await;
    assert_eq!(watched.1.evaluate("document.querySelectorAll('#findings li').length").await, 7);
    watched.1.close().await;
}

/// All requests go to the other node.
#[tokio::test]
async fn a_short_confirm_wait_its_denials_and_client_timeouts_are_reported_at_other_nodes() {
    let mut relay = Relay::new(1);
    relay.set_all(Path::delayed(110));
    let limits = format!("{LIMIT}[[limit]]\nname = 'hasty'\nrate = '100/h'\nconfirm_wait = '20ms'\n");
    let daemons = meet_behind(&mut relay, &["a", "b"], &limits).await;
    let mut watched = Watched::new(&daemons[0]).await;
    watched.page_has("#findings", "the confirm_wait of hasty is 20").await;
    let ask = async |limit: &str, key: u32| {
        let body = json!({"limit": limit, "key": key.to_string(), "cost": 90}).to_string();
        let mut http = daemons[1].connect().await;
        http.send(request("POST", "/v1/check", &[("content-type", "application/json")], body.as_bytes())).await;
        timeout(Duration::from_millis(100), http.response()).await
    };
    let mut keys = 0..;
    until("the doctor has both findings", async || {
        join_all(keys.by_ref().take(5).flat_map(|key| [ask("api", key), ask("hasty", key)])).await;
        let doctor = run(&["doctor", "--addr", &daemons[0].http.to_string()]).await;
        doctor.out.contains("of hasty were denied although") && doctor.out.contains("of api left before the response")
    })
    .await;
    watched.page_has("#findings", "although their keys had tokens").await;
    watched.page_has("#verdict", "timeouts").await;
}

//! What goes wrong shows as a metric, as a finding of the doctor, and on the dashboard. A rollout does not.

use std::sync::Arc;

use serde_json::json;
use tempfile::TempDir;

use crate::harness::browser::Browser;
use crate::harness::command::run;
use crate::harness::daemon::{Daemon, Setup, meet, until, write_secret};
use crate::harness::metrics::sample;
use crate::harness::nodes::member;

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
        let has = format!("document.querySelector({selector:?}).textContent.includes({part:?})");
        until(&has, async || self.1.evaluate(&has).await == true).await;
    }

    async fn shows(&mut self, metric: &str, check: &str, line: &str) {
        until(metric, async || sample(self.0, metric).await == 1.0).await;
        self.page_has("#alerts", line).await;
        self.page_has("#verdict summary", check).await;
        let doctor = run(&["doctor", "--addr", &self.0.http.to_string()]).await;
        assert!(doctor.code == 1 && doctor.out.contains(&format!("{check}: ")), "{doctor:?}");
    }

    async fn has_ended(&self, metric: &str) {
        until(metric, async || sample(self.0, metric).await == 0.0).await;
    }
}

#[tokio::test]
async fn a_drain_and_a_refused_configuration_show() {
    let directory = Arc::new(TempDir::new().unwrap());
    let daemon = Daemon::start(&directory, Setup::single(LIMIT)).await;
    daemon.check("k", 1).await;
    let mut watched = Watched::new(&daemon).await;
    watched.page_has("#verdict summary", "All is well").await;
    daemon.post("/v1/drain", json!({})).await.unwrap();
    let file = directory.path().join("a.toml");
    std::fs::write(&file, daemon.setup.config().replace("100/h", "100/sek")).unwrap();
    watched.shows("spillgate_draining", "node", "draining").await;
    watched.shows("spillgate_configuration_refused", "configuration", "100/sek").await;
    watched.page_has("#findings", "DELETE /v1/drain").await;
    daemon.client().delete("/v1/drain").await.unwrap();
    std::fs::write(&file, daemon.setup.config()).unwrap();
    watched.has_ended("spillgate_configuration_refused").await;
    watched.page_has("#verdict summary", "All is well").await;
    watched.1.close().await;
}

#[tokio::test]
async fn a_node_that_began_alone_beside_another_cluster_shows() {
    let directory = Arc::new(TempDir::new().unwrap());
    let a = Daemon::start(&directory, member(&directory, "a", LIMIT)).await;
    let setup = Setup {
        secret: Some(write_secret(directory.path(), "another")),
        seeds: vec![a.cluster.unwrap().to_string()],
        cluster: "join_timeout = '200ms'".to_owned(),
        ..member(&directory, "b", LIMIT)
    };
    let b = Daemon::start(&directory, setup).await;
    let mut watched = Watched::new(&b).await;
    watched.shows("spillgate_seeds_refusing", "seeds", "The cluster is split").await;
    watched.shows("spillgate_began_alone", "seeds", "This node began alone").await;
    watched.page_has("#findings", "began alone").await;
    watched.1.close().await;
}

#[tokio::test]
async fn a_node_that_vanished_shows_until_it_is_back_and_one_that_left_does_not() {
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
    watched.shows("spillgate_members_away", "peers", "not back: c.").await;
    let _c = c.restart().await;
    watched.has_ended("spillgate_members_away").await;
    watched.1.close().await;
}

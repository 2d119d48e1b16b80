//! Three nodes of the last release are upgraded and rolled back. No count is lost, and none is counted twice.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde_json::json;
use spillgate_harness::daemon::{Daemon, program, until};
use spillgate_harness::data_dir::data_dir;
use spillgate_harness::facts::{all_report, grants_exactly};
use spillgate_harness::fleet::Fleet;
use tempfile::TempDir;

use super::ledger::{LIMITS, Ledger, time};
use super::load::{Caller, PAUSE, Use};

/// The usual requests at every node. They use the same keys everywhere.
const USES: [Use; 6] = [
    Use { limit: "daily", key: "acme", tokens: 7 },
    Use { limit: "live", key: "acme", tokens: 3 },
    Use { limit: "daily", key: "bolt", tokens: 5 },
    Use { limit: "daily", key: "acme", tokens: -2 },
    Use { limit: "live", key: "acme", tokens: -1 },
    Use { limit: "daily", key: "core", tokens: 1 },
];

/// The cluster may forget what a killed node has granted in its last 0.1 s. A [`Caller`] gets at most this many grants
/// in that time.
const FORGOTTEN_MAX: usize = (100 / PAUSE.as_millis()) as usize + 1;

/// The binary of the last release. The first call in a clone builds it.
pub(super) fn last_release() -> PathBuf {
    let mut script = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/setup/last-release"));
    let output = script.stdin(Stdio::null()).output().unwrap();
    assert!(output.status.success(), "tests/setup/last-release: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap().trim_end().into()
}

/// Waits until a node that was rolled back has set the files of the new format aside, and removes them as the manual says.
pub(super) async fn remove_new_files(daemon: &Daemon) {
    let names = ["spillgate.keys.unusable", "spillgate.snapshot.newer", "spillgate.usage.unusable"];
    let are_aside = async || daemon.get("/v1/cluster").await["health"]["files_set_aside"] == json!(names);
    until("the new files are set aside", are_aside).await;

    for name in names {
        fs::remove_file(data_dir(&daemon.directory, &daemon.name).join(name)).unwrap();
    }
}

/// A cluster, and what it must report.
struct Site {
    fleet: Fleet,
    ledger: Ledger,
}

impl Site {
    /// Starts three nodes, and gives them a day that has ended.
    async fn start(program: &Path) -> Self {
        let fleet = Fleet::start(TempDir::new().unwrap(), &["a", "b", "c"], LIMITS, program, &time(0, 12)).await;
        let ledger = Ledger::open(&fleet.daemons[0]).await;
        let mut site = Self { fleet, ledger };
        site.check("at the start").await;
        site.work("on the first day").await;
        site.end_day().await;
        site
    }

    async fn check(&self, when: &str) {
        all_report(&self.fleet.daemons, &self.ledger.facts(), when).await;
    }

    async fn end_day(&mut self) {
        self.ledger.end_day(&self.fleet.world, &self.fleet.daemons).await;
        self.check("after the end of a day").await;
    }

    fn callers(&self) -> Vec<Caller> {
        self.fleet.daemons.iter().map(|daemon| Caller::start(daemon, USES.into())).collect()
    }

    /// Lets each caller make all usual requests, and notes what the nodes have counted.
    async fn finish(&mut self, callers: Vec<Caller>) {
        for caller in &callers {
            caller.until_counted(2 * USES.len()).await;
        }
        for caller in callers {
            self.ledger.note(caller.finish().await);
        }
    }

    /// Uses all nodes in every way, and checks them.
    async fn work(&mut self, when: &str) {
        let daemon = &self.fleet.daemons[1];
        let lease = self.ledger.reserve(daemon).await;
        self.ledger.settle(daemon, &lease).await;
        self.ledger.change_records(daemon).await;
        self.finish(self.callers()).await;
        self.check(when).await;
    }

    async fn start_again(&mut self, node: usize, program: &Path) {
        let is_rollback = program == last_release() && self.fleet.daemons[node].setup.program != program;
        self.fleet.start_again([node], program).await;
        if is_rollback {
            remove_new_files(&self.fleet.daemons[node]).await;
        }
    }

    /// Stops a node and starts `program` in its place, while all nodes get requests. A lease spans the two runs.
    async fn replace(&mut self, node: usize, program: &Path, step: &str) {
        let lease = self.ledger.reserve(&self.fleet.daemons[node]).await;
        let mut callers = self.callers();
        let caller = callers.remove(node);
        caller.until_counted(2 * USES.len()).await;
        self.ledger.note(caller.outlast(self.fleet.daemons[node].stop()).await);
        self.start_again(node, program).await;

        let daemon = &self.fleet.daemons[node];
        callers.push(Caller::start(daemon, USES.into()));
        self.ledger.settle(daemon, &lease).await;
        self.ledger.renew(daemon).await;
        self.ledger.change_records(daemon).await;
        self.finish(callers).await;
        self.check(&format!("after the {step} of node {}", self.fleet.daemons[node].name)).await;
    }

    /// Like [`Self::replace`], but kills the node. It uses only `key` before that, so all other counts stay exact.
    async fn replace_killed(&mut self, node: usize, program: &Path, key: &'static str) {
        let one = Use { limit: "daily", key, tokens: 1 };
        let others = self.fleet.daemons.iter().enumerate().filter(|(other, _)| *other != node);
        let mut callers: Vec<Caller> = others.map(|(_, daemon)| Caller::start(daemon, USES.into())).collect();
        let caller = Caller::start(&self.fleet.daemons[node], vec![one]);
        caller.until_counted(4 * FORGOTTEN_MAX).await;
        let granted = caller.outlast(self.fleet.daemons[node].kill()).await.len();
        self.start_again(node, program).await;
        callers.push(Caller::start(&self.fleet.daemons[node], USES.into()));
        self.finish(callers).await;

        // The node may have counted one more request, whose response was not sent.
        let (used, possible) = (self.agreed_usage(key).await, granted - FORGOTTEN_MAX..=granted + 1);
        assert!(possible.contains(&used), "{key} was granted {granted} tokens, but has used {used}");
        self.ledger.note(vec![one; used]);
        self.check(&format!("after node {} was killed", self.fleet.daemons[node].name)).await;
    }

    /// Waits until all nodes report the same usage of a key under `daily`, and returns it.
    async fn agreed_usage(&self, key: &str) -> usize {
        let mut reports = Vec::new();
        until("the nodes agree on the usage", async || {
            reports.clear();
            for daemon in &self.fleet.daemons {
                reports.push(daemon.get(&format!("/v1/keys/daily/{key}")).await["used"].as_u64().unwrap());
            }
            reports.iter().all(|used| *used == reports[0])
        })
        .await;
        reports[0].try_into().unwrap()
    }

    /// Checks that the nodes have kept everything on disk too, and that a key's remaining tokens can be used.
    async fn end(mut self, program: &Path) {
        self.fleet.restart_all(program).await;
        self.check("after a restart of all nodes").await;
        grants_exactly(&self.fleet.daemons[0], "monthly", "sleeper", 600).await;
    }
}

#[tokio::test]
async fn nodes_are_upgraded_and_rolled_back_one_at_a_time_under_load() {
    let (old, new) = (&last_release(), Path::new(program()));
    let mut site = Site::start(old).await;
    for (program, step) in [(new, "upgrade"), (old, "rollback")] {
        site.replace(0, program, step).await;
        // Both versions have a part in the rows of this day.
        site.end_day().await;
        site.replace(1, program, step).await;
        site.replace(2, program, step).await;
    }
    site.end(old).await;
}

/// No running peer can make up for a file that a version misreads. The rollback is a rolling one, because the last release
/// can't read the new files. The second upgrade must not use outdated files of the first one.
#[tokio::test]
async fn all_nodes_are_upgraded_at_once_and_rolled_back_and_upgraded_again() {
    let (old, new) = (&last_release(), Path::new(program()));
    let mut site = Site::start(old).await;
    site.fleet.restart_all(new).await;
    site.check("after the upgrade").await;
    site.work("after requests that followed the upgrade").await;

    for node in 0..3 {
        site.replace(node, old, "rollback").await;
    }
    site.end(new).await;
}

#[tokio::test]
async fn a_node_that_is_killed_for_an_upgrade_or_a_rollback_loses_only_its_last_grants() {
    let (old, new) = (&last_release(), Path::new(program()));
    let mut site = Site::start(old).await;
    site.replace(0, new, "upgrade").await;
    site.replace_killed(1, new, "killed-old").await;
    site.replace_killed(0, old, "killed-new").await;
    site.end_day().await;
    site.end(new).await;
}

#[tokio::test]
async fn a_node_of_the_last_release_obeys_switches_and_keeps_them_through_a_rollback() {
    let limits = "[[limit]]\nname = 'api'\nrate = '0/s'\n";
    let mut fleet = Fleet::start(TempDir::new().unwrap(), &["a", "b"], limits, &last_release(), &time(0, 12)).await;
    let restart_as = async |mut daemon: Daemon, program: PathBuf| {
        daemon.stop().await;
        daemon.setup.program = program;
        let daemon = daemon.restart().await;
        until("it is ready", async || daemon.ready().await).await;
        daemon
    };

    let new = restart_as(fleet.daemons.remove(1), program().into()).await;
    for command in ["limit off api", "ban set api 192.0.2.0/24 --for 1h"] {
        let outcome = new.command(command).await;
        assert!(outcome.code == 0 && !outcome.err.contains("too old"), "{command}: {outcome:?}");
    }
    until("the other node obeys", async || fleet.daemons[0].check("k", 1).await["allowed"] == true).await;
    until("it reports its denials", async || new.get("/v1/denials").await["missing"][0].is_null()).await;
    fleet.daemons[0].command("denials").await.good();

    let old = restart_as(new, last_release()).await;
    assert_eq!(old.check("k", 1).await["allowed"], true);
    assert_eq!(old.get("/v1/bans").await["bans"][0]["key"], "192.0.2.0/24");
    remove_new_files(&old).await;
    assert_eq!(restart_as(old, program().into()).await.check("k", 1).await["allowed"], true);
}

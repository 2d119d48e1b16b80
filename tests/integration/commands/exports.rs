//! An export has all that must be billed, or it fails and leaves the earlier file alone.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::Path;
use std::sync::Arc;

use serde_json::json;
use spillgate_harness::command::finish;
use spillgate_harness::daemon::{Daemon, Setup, program, until};
use spillgate_harness::fleet::Fleet;
use spillgate_harness::nodes::meet_behind;
use spillgate_harness::relay::Relay;
use spillgate_harness::world::World;
use tempfile::TempDir;
use tokio::process::Command;

use crate::commands::key::Subject;

const BRIEF: &str =
    "[[limit]]\nname = 'api'\nrate = '1000/2s'\nalgorithm = 'calendar-window'\nhistory = 36\nlease_ttl = '1h'\n";
const MONTHLY: &str = "[[limit]]\nname = 'api'\nrate = '100/month'\nplan = [{ name = 'gold', rate = '900/month' }]\n";

async fn charge(daemon: &Daemon, key: &str) {
    daemon.post("/v1/charge", json!({"limit": "api", "key": key, "cost": 7})).await.unwrap();
}

async fn until_ended(daemon: &Daemon) {
    until("the period has ended", async || daemon.get("/v1/usage/api").await["usage"] == json!([])).await;
}

#[tokio::test]
async fn an_export_fails_while_a_node_that_may_have_whole_rows_is_cut_off() {
    let mut relay = Relay::new(0);
    let daemons = meet_behind(&mut relay, &["a", "b", "c"], BRIEF).await;
    let file = daemons[0].directory.path().join("invoices.csv");
    let export = format!("usage export api {} --period all", file.display());
    relay.split(&["a", "b"], &["c"]);
    charge(&daemons[2], "acme").await;
    until_ended(&daemons[2]).await;

    daemons[0].command(&export).await.assert_fails(2, &["is not final", "nothing was written", "--allow-incomplete"]);
    assert!(!file.exists());
    daemons[0].command("usage export api").await.good();
    daemons[0].command(&format!("{export} --allow-incomplete")).await.assert_fails(0, &["is not final"]);
    assert_eq!(fs::read_to_string(&file).unwrap().lines().count(), 1);

    relay.heal();
    until("the export succeeds", async || daemons[0].command(&export).await.code == 0).await;
    assert!(fs::read_to_string(&file).unwrap().ends_with("Z,7,1000,0,true,1000,0\n"));
}

#[tokio::test]
async fn an_export_waits_for_a_lease_of_an_ended_period() {
    let subject = Subject::with(BRIEF).await;
    let lease = subject.0.post("/v1/leases", json!({"limit": "api", "key": "acme", "cost": 5})).await.unwrap();
    until_ended(&subject.0).await;
    // the settlement may raise the row above this percentage
    let failed = subject.line("usage export api --period all --min-percent 50").await;
    failed.assert_fails(2, &["a lease is still held"]);
    assert_eq!(failed.out, "");

    let settle = async {
        let listed = subject.line("usage export api --period all --allow-incomplete").await;
        assert!(listed.out.ends_with("Z,5,1000,0,false,1000,0\n"), "{listed:?}");
        let path = format!("/v1/leases/{}/settle", lease["lease"].as_str().unwrap());
        subject.0.post(&path, json!({"cost": 3})).await.unwrap();
    };
    let (export, ()) = tokio::join!(subject.line("usage export api --period all"), settle);
    assert!(export.good().ends_with("Z,3,1000,0,true,1000,0\n"));
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs LD_PRELOAD")]
async fn lost_usage_fails_the_exports_of_its_period_and_of_no_other() {
    let world = World::new();
    world.set_time("2027-01-20T00:00:00Z");
    let limits = format!("{MONTHLY}history = 2\n");
    let setup = world.of(Setup { node: "max_keys = 1000\ndata_dir = 'data'".to_owned(), ..Setup::single(&limits) });
    let mut daemon = Daemon::start(&Arc::new(TempDir::new().unwrap()), setup).await;
    daemon.command("charge api acme --cost 1 --plan gold").await.good();
    for batch in 0..2 {
        let checks =
            Vec::from_iter((0..1000).map(|n| json!({"limit": "api", "key": format!("{batch}-{n}"), "cost": 9})));
        daemon.post("/v1/checks", json!({"checks": checks})).await.unwrap();
    }
    let incomplete = daemon.command("usage export api --allow-incomplete").await;
    incomplete.assert_fails(0, &["a full table has forgotten them"]);
    assert!(incomplete.out.contains("\nacme,gold,"));

    let selections = [
        "--period=current",
        "--period=previous",
        "--period=all",
        "--ended-before=2027-02-01",
        "--ended-after=2027-02-01",
    ];
    // in April, the range fails because its rows have expired
    for (month, codes) in [(1, [2, 0, 2, 0, 0]), (2, [0, 2, 2, 2, 0]), (3, [0, 0, 2, 2, 0]), (4, [0, 0, 0, 2, 0])] {
        daemon.stop().await;
        world.set_time(&format!("2027-0{month}-21T00:00:00Z"));
        daemon = Daemon::start(&daemon.directory, daemon.setup.clone()).await;
        for (selection, code) in selections.into_iter().zip(codes) {
            let export = daemon.command(&format!("usage export api {selection}")).await;
            assert_eq!(
                (export.code, export.out.is_empty()),
                (code, code != 0),
                "{selection} in month {month}: {}",
                export.err
            );
        }
    }
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs LD_PRELOAD")]
async fn final_rows_are_exported_although_a_node_is_missing_after_all_have_stopped() {
    let program = Path::new(program());
    let mut fleet =
        Fleet::start(TempDir::new().unwrap(), &["a", "b", "c"], BRIEF, program, "2027-01-20T00:00:00Z").await;
    charge(&fleet.daemons[2], "acme").await;
    let mut export = String::new();
    for daemon in &fleet.daemons {
        let row = async || daemon.get("/v1/usage/api/acme").await["usage"][0].clone();
        until("the row is final", async || row().await["final"] == true).await;
        export = format!("usage export api --ended-before {}", row().await["ends_at"].as_str().unwrap());
    }

    for daemon in fleet.daemons.iter_mut().rev() {
        daemon.stop().await;
    }
    fleet.daemons.pop();
    fleet.start_again(0..2, program).await;
    for daemon in &fleet.daemons {
        assert!(daemon.command(&export).await.good().ends_with("Z,7,1000,0,true,1000,0\n"));
    }
}

#[tokio::test]
async fn a_file_is_replaced_only_by_a_whole_one() {
    let subject = Subject::with(MONTHLY).await;
    let key = "k".repeat(1020);
    subject.line(&format!("key set api {key} --plan gold")).await.good();
    charge(&subject.0, &key).await;

    for what in ["usage", "key"] {
        let directory = TempDir::new().unwrap();
        let [file, link] = ["file.csv", "link.csv"].map(|name| directory.path().join(name));
        let mode = || fs::metadata(&file).unwrap().permissions().mode() & 0o777;
        let export = format!("{what} export api {}", link.display());
        symlink("file.csv", &link).unwrap();
        subject.line(&export).await.good();
        assert_eq!(mode(), 0o600);

        fs::write(&file, "earlier").unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o640)).unwrap();
        let mut without_room = Command::new("sh");
        let line = format!("trap '' XFSZ; ulimit -f 1; exec \"$0\" {export} --addr {}", subject.0.http);
        without_room.args(["-c", &line, program()]);
        finish(without_room).await.assert_fails(2, &["cannot write", "link.csv"]);
        assert_eq!(fs::read_to_string(&file).unwrap(), "earlier");
        assert_eq!(fs::read_dir(&directory).unwrap().count(), 2);

        subject.line(&export).await.good();
        let whole = subject.line(&format!("{what} export api /dev/stdout")).await.good();
        assert!(whole.contains(&key) && link.is_symlink());
        assert_eq!((fs::read_to_string(&file).unwrap(), mode()), (whole, 0o640));
    }
}

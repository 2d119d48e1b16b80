//! Where a node keeps its data if nobody names a directory.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use serde_json::json;
use spillgate_harness::command::run_in;
use spillgate_harness::daemon::{Daemon, Setup, until};
use spillgate_harness::ports::free_port;
use tempfile::TempDir;

const MONTHLY: &str = "[[limit]]\nname = 'api'\nrate = '1000/100 years'\n";
const FAST: &str = "[[limit]]\nname = 'api'\nrate = '1000/s'\n";

/// A node on a fixed `address`, whose user has the home `home`.
fn at_home(home: &Path, address: &str, limits: &str) -> Setup {
    let variables = [("HOME", home.to_str().unwrap()), ("XDG_STATE_HOME", ""), ("STATE_DIRECTORY", "")];
    let variables = variables.into_iter().chain([("SPILLGATE_HTTP", address)]);
    Setup { variables: variables.map(|(name, value)| (name.into(), value.into())).collect(), ..Setup::single(limits) }
}

fn with_variable(mut setup: Setup, name: &str, value: &str) -> Setup {
    setup.variables.push((name.to_owned(), value.to_owned()));
    setup
}

fn free_address() -> String {
    format!("127.0.0.1:{}", free_port())
}

#[tokio::test]
async fn usage_and_settings_survive_a_restart_under_another_node_id() {
    let home = Arc::new(TempDir::new().unwrap());
    let path = |name: &str| home.path().join(name).to_str().unwrap().to_owned();
    for (variable, value, parent) in [
        ("HOME", path(""), ".local/state/spillgate"),
        ("XDG_STATE_HOME", path("xdg"), "xdg/spillgate"),
        ("STATE_DIRECTORY", format!("{}:{}", path("first"), path("second")), "first"),
    ] {
        let setup = with_variable(at_home(home.path(), &free_address(), MONTHLY), variable, &value);
        let mut daemon = Daemon::start(&home, setup).await;
        daemon.check("acme", 300).await;
        daemon.send("PUT", "/v1/bans/api/thief", json!({"for": "1h"})).await;
        daemon.stop().await;

        let folder = path(&format!("{parent}/{}", daemon.http.port()));
        assert!(daemon.logged(&folder) > 0 && Path::new(&folder).is_dir(), "{folder}: {}", daemon.log());

        daemon.setup.name = "renamed".to_owned();
        let daemon = daemon.restart().await;
        assert_eq!(daemon.get("/v1/usage/api/acme").await["usage"][0]["used"], 300);
        assert_eq!(daemon.check("thief", 1).await["reason"], "banned");
    }
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs the address 127.0.0.2")]
async fn a_second_node_with_the_same_port_exits() {
    let home = Arc::new(TempDir::new().unwrap());
    let first = Daemon::start(&home, at_home(home.path(), &free_address(), FAST)).await;

    let second = at_home(home.path(), &format!("127.0.0.2:{}", first.http.port()), FAST);
    let log = Daemon::try_start(&home, second).await.err().expect("the directory is taken");

    assert!(log.contains("is in use by another process") && log.contains("--data-dir"), "{log}");
}

#[tokio::test]
async fn memory_only_and_port_0_leave_nothing_in_the_home() {
    let (home, directory) = (TempDir::new().unwrap(), Arc::new(TempDir::new().unwrap()));
    let fixed = || at_home(home.path(), &free_address(), MONTHLY);
    for setup in [
        at_home(home.path(), "127.0.0.1:0", MONTHLY),
        Setup { node: "memory_only = true".to_owned(), ..fixed() },
        with_variable(Setup { node: "data_dir = 'data'".to_owned(), ..fixed() }, "SPILLGATE_MEMORY_ONLY", "true"),
    ] {
        let mut daemon = Daemon::start(&directory, setup).await;
        daemon.check("acme", 300).await;
        daemon.stop().await;

        assert_eq!(daemon.logged("in memory only"), 1, "{}", daemon.log());
        assert_eq!(fs::read_dir(home.path()).unwrap().count(), 0);
        assert!(!directory.path().join("data").exists());
    }
}

#[tokio::test]
async fn memory_only_beside_a_data_directory_is_rejected() {
    let directory = TempDir::new().unwrap();
    fs::write(directory.path().join("a.toml"), "[node]\ndata_dir = 'data'\nmemory_only = true").unwrap();

    for flags in [&["--config", "a.toml"][..], &["--data-dir", "data", "--memory-only"]] {
        let outcome = run_in(directory.path(), &[&["serve", "--check"], flags].concat()).await;
        outcome.assert_fails(2, &["memory_only contradicts"]);
    }
}

#[tokio::test]
async fn an_unusable_default_stops_only_a_node_with_a_metered_limit() {
    let directory = Arc::new(TempDir::new().unwrap());
    let secret = spillgate_harness::daemon::write_secret(directory.path(), "secret");
    for (home, secret) in [("/dev/null", None), ("relative", None), ("/dev/null", Some(secret))] {
        let setup = |limits| Setup { secret: secret.clone(), ..at_home(Path::new(home), &free_address(), limits) };

        let log = Daemon::try_start(&directory, setup(MONTHLY)).await.err().expect("it does not start");
        assert!(log.contains("--data-dir") && log.contains("--memory-only"), "{log}");

        let daemon = Daemon::start(&directory, setup(FAST)).await;
        assert_eq!(daemon.logged("keeps everything in memory"), 1, "{}", daemon.log());

        until("it is ready", async || daemon.ready().await).await;
        daemon.command("limit set bill 9/month").await.assert_fails(2, &["--data-dir", "--memory-only"]);
        daemon.command("limit set fast 9/s").await.good();
    }
}

#[tokio::test]
async fn a_node_with_another_port_does_not_serve_without_the_usage_of_the_earlier_one() {
    let home = Arc::new(TempDir::new().unwrap());
    let mut first = Daemon::start(&home, at_home(home.path(), &free_address(), MONTHLY)).await;
    first.check("acme", 300).await;
    // a folder that is in use belongs to another node
    Daemon::start(&home, at_home(home.path(), &free_address(), MONTHLY)).await.stop().await;
    first.stop().await;

    let address = free_address();
    let folder = format!("--data-dir {}/.local/state/spillgate/{}", home.path().display(), first.http.port());
    for _ in 0..2 {
        let log = Daemon::try_start(&home, at_home(home.path(), &address, MONTHLY)).await.err().expect("it exits");
        assert!(log.contains(&folder), "{log}");
    }
    Daemon::start(&home, at_home(home.path(), &address, &MONTHLY.replace("api", "other"))).await;
}

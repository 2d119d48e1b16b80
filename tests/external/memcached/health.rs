//! Servers that respond, but don't share the counts.

use std::process::Stdio;

use spillgate_harness::command::run;
use spillgate_harness::daemon::{Daemon, start_cluster, until};
use spillgate_harness::ports::free_port;
use spillgate_harness::redis_node::metric;
use tempfile::NamedTempFile;
use tokio::net::TcpStream;
use tokio::process::{Child, Command};

use super::{API, Memcached, race, section, start_with};

/// Waits until `doctor` names the `cause`, and the metric of the alert is set. Returns the output of `doctor`.
async fn until_reported(daemon: &Daemon, cause: &str) -> String {
    let doctor = async || run(&["doctor", "--addr", &format!("http://{}", daemon.http)]).await.out;
    until(cause, async || doctor().await.split_whitespace().collect::<Vec<_>>().join(" ").contains(cause)).await;
    assert_eq!(metric(daemon, "spillgate_mode{mode=\"degraded\"}").await, 1);
    doctor().await
}

/// Starts a proxy that listens on `port`. Its last argument is a file with `config`.
async fn start_proxy(command: &[&str], config: &str, port: u16) -> Child {
    let file = NamedTempFile::new().unwrap();
    std::fs::write(&file, config).unwrap();

    let mut proxy = Command::new(command[0]);
    proxy.env("PATH", std::env::var("PATH").unwrap() + ":/usr/sbin").args(&command[1..]).arg(file.path());
    let child = proxy.stderr(Stdio::null()).kill_on_drop(true).spawn().expect("tests/setup/packages installs it");
    until("the proxy listens", async || TcpStream::connect(("127.0.0.1", port)).await.is_ok()).await;
    child
}

fn config(port: u16) -> String {
    API.to_owned() + &section([format!("127.0.0.1:{port}")], "10s")
}

#[tokio::test]
async fn a_server_without_compare_and_swap_is_never_up() {
    let server = Memcached::start(&["-C"]).await;
    let daemons = [start_with("a", &config(server.port)).await];

    assert_eq!(race(&daemons, "k", 150).await, 100);
    until_reported(&daemons[0], "start Memcached without -C").await;
    assert_eq!(daemons[0].logged("Memcached answers"), 0);
}

#[tokio::test]
async fn a_full_server_that_evicts_nothing_is_reported() {
    let server = Memcached::start(&["-m", "2", "-n", "400", "-M"]).await;
    let filler: String = (0..20_000).map(|n| format!("set filler{n} 0 0 1 noreply\r\nx\r\n")).collect();
    server.ask(&filler).await;

    until_reported(&start_with("a", &config(server.port)).await, "out of memory").await;
}

#[tokio::test]
async fn too_many_connections_get_no_hint_about_tls() {
    let server = Memcached::start(&["-c", "40"]).await;
    let mut others = Vec::new();
    for _ in 0..60 {
        others.push(TcpStream::connect(server.address()).await.unwrap());
    }
    // the connection that has waited for the server's start may have freed a place only now
    let daemons = [start_with("a", &config(server.port)).await, start_with("b", &config(server.port)).await];

    let said = until_reported(&daemons[1], "raise its option -c").await;
    assert!(!said.contains("tls = true"), "{said}");
}

#[tokio::test]
async fn an_address_that_balances_over_two_servers_is_reported() {
    let servers = [Memcached::start(&[]).await, Memcached::start(&[]).await];
    let port = free_port();
    let balancer = format!(
        "listen cache\n bind 127.0.0.1:{port}\n server a {}\n server b {}\n",
        servers[0].address(),
        servers[1].address()
    );
    let _proxy = start_proxy(&["haproxy", "-db", "-f"], &balancer, port).await;

    for daemon in &start_cluster(3, &config(port)).await {
        until_reported(daemon, "the address leads to several servers").await;
    }
}

#[tokio::test]
async fn a_cluster_that_shares_a_server_reports_nothing() {
    let server = Memcached::start(&[]).await;
    let daemons = start_cluster(3, &config(server.port)).await;

    let probes = server.stat("cmd_set").await;
    until("each node has probed again", async || server.stat("cmd_set").await >= probes + 12).await;
    assert!(daemons.iter().all(|daemon| daemon.logged("Memcached does not share") == 0));
}

#[tokio::test]
async fn a_dead_server_behind_twemproxy_fails_only_its_own_keys() {
    let server = Memcached::start(&[]).await;
    let [port, dead, statistics] = [free_port(), free_port(), free_port()];
    let pool = format!(
        "pool:\n  listen: 127.0.0.1:{port}\n  servers:\n   - {}:1 a\n   - 127.0.0.1:{dead}:1 b\n",
        server.address()
    );
    let _proxy =
        start_proxy(&["nutcracker", "-a", "127.0.0.1", "-s", &statistics.to_string(), "-c"], &pool, port).await;
    let daemons = [start_with("a", &config(port)).await, start_with("b", &config(port)).await];

    let keys: Vec<_> = (0..20).map(|n| format!("k{n}")).collect();
    let granted = futures_util::future::join_all(keys.iter().map(|key| race(&daemons, key, 100))).await;
    assert_eq!(std::collections::BTreeSet::from_iter(granted), [100, 200].into());
    until_reported(&daemons[0], "can't be read").await;
    assert_eq!(daemons[0].logged("Memcached fails: "), 0);
}

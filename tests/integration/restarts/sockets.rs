//! The listening sockets between two processes.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use spillgate_harness::daemon::{DEADLINE, Daemon, Setup, start_cluster, until};
use spillgate_harness::http1::{Http1, check_bytes};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UnixStream};
use tokio::time::{Instant, timeout};

use super::LIMITS;
use super::systemd::{Service, free_address};

/// A single node that has stored its sockets and exited.
async fn stopped() -> Service {
    let mut service = Service::new();
    service.start().await;
    service.stop().await;
    service
}

async fn until_refused(address: SocketAddr) {
    until("the port refuses connections", async || TcpStream::connect(address).await.is_err()).await;
}

async fn until_all_refuse(service: &Service) {
    until_refused(service.http).await;
    until_refused(service.resp).await;
    until("the Unix socket refuses connections", async || UnixStream::connect(&service.unix).await.is_err()).await;
}

async fn assert_decides(address: SocketAddr) {
    let mut connection = Http1::tcp(address).await;
    connection.send(check_bytes("k")).await;
    assert_eq!(connection.response().await.json()["allowed"], true);
}

#[tokio::test]
async fn requests_on_all_three_sockets_wait_for_the_next_process() {
    let mut service = Service::new();
    service.start().await;
    assert_decides(service.http).await;

    for round in 0..2 {
        service.stop().await;
        let mut tcp = Http1::tcp(service.http).await;
        let mut unix = Http1::unix(&service.unix).await;
        let mut resp = TcpStream::connect(service.resp).await.unwrap();
        tcp.send(check_bytes("k")).await;
        unix.send(check_bytes("other")).await;
        resp.write_all(b"SPILLGATE.CHECK api third\r\nQUIT\r\n").await.unwrap();

        service.start().await;
        assert_eq!(tcp.response().await.json()["remaining"], 999_998 - round);
        assert_eq!(unix.response().await.json()["remaining"], 999_999 - round);
        let mut reply = String::new();
        timeout(DEADLINE, resp.read_to_string(&mut reply)).await.unwrap().unwrap();
        assert!(reply.starts_with("*20\r\n$7\r\nallowed\r\n:1\r\n"), "{reply}");
    }
}

#[tokio::test]
async fn a_request_waits_half_a_second_for_a_node_that_cannot_join() {
    let mut seed = start_cluster(1, LIMITS).await.remove(0);
    let mut service = Service::beside(&seed);
    seed.kill().await;
    let spawned = Instant::now();
    service.spawn(&[]);

    until("it listens", async || TcpStream::connect(service.http).await.is_ok()).await;
    Http1::tcp(service.http).await.ask("GET", "/readyz", &[], b"").await.assert_problem(503, "joining", &[]);
    assert!(spawned.elapsed() >= Duration::from_millis(500), "{:?}", spawned.elapsed());
}

#[tokio::test]
async fn a_killed_node_refuses_connections() {
    let mut service = stopped().await;
    service.start().await;
    service.end_by("KILL").await;
    until_all_refuse(&service).await;

    service.start().await;
    assert_decides(service.http).await;
}

#[tokio::test]
async fn a_failing_start_refuses_connections() {
    for arguments in [["--limit", "no rate"], ["--token-file", "/no/such/file"]] {
        let mut service = stopped().await;
        service.spawn(&arguments);
        assert_eq!(service.ended().await, Some(2));
        until_all_refuse(&service).await;
    }
}

#[tokio::test]
async fn a_node_starts_after_its_stored_sockets_were_closed() {
    let mut service = stopped().await;
    service.release();
    until_all_refuse(&service).await;

    service.start().await;
    assert_eq!(Http1::unix(&service.unix).await.ask("GET", "/readyz", &[], b"").await.status, 200);
}

#[tokio::test]
async fn a_changed_address_closes_only_its_stored_socket() {
    let mut service = stopped().await;
    let former = std::mem::replace(&mut service.resp, free_address());
    let mut waiting = Http1::tcp(service.http).await;
    waiting.send(check_bytes("k")).await;

    service.start().await;
    assert_eq!(waiting.response().await.json()["allowed"], true);
    TcpStream::connect(service.resp).await.unwrap();
    until_refused(former).await;
}

#[tokio::test]
async fn a_node_takes_the_port_of_a_stored_socket_for_a_wider_address() {
    let mut service = stopped().await;
    let tokens = TempDir::new().unwrap();
    let token_file = tokens.path().join("token");
    std::fs::write(&token_file, "0123456789abcdef0123456789abcdef").unwrap();
    let port = service.http.port();
    service.spawn(&["--http", &format!("0.0.0.0:{port}"), "--token-file", token_file.to_str().unwrap()]);

    // the port is in use until the stand-in reads the node's message, and closes the stored copy
    until("the node waits for its port", async || service.log().contains("waiting for systemd")).await;
    service.read_messages();
    let other = SocketAddr::from(([127, 0, 0, 2], port));
    until("it listens on all addresses", async || TcpStream::connect(other).await.is_ok()).await;
}

#[tokio::test]
async fn a_stored_unix_socket_without_its_file_is_replaced() {
    let mut service = stopped().await;
    std::fs::remove_file(&service.unix).unwrap();

    service.start().await;
    assert_eq!(Http1::unix(&service.unix).await.ask("GET", "/readyz", &[], b"").await.status, 200);
}

#[tokio::test]
async fn without_systemd_a_node_removes_its_unix_socket() {
    let directory = Arc::new(TempDir::new().unwrap());
    let path = directory.path().join("api.sock");
    let mut daemon =
        Daemon::start(&directory, Setup { http: format!("unix = {path:?}"), ..Setup::single(LIMITS) }).await;
    assert!(path.exists());

    daemon.stop().await;
    assert!(!path.exists());
}

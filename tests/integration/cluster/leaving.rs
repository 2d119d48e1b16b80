//! What `serve` offers to rollouts: a check of the configuration before, and a delay of the stop.

use std::sync::Arc;

use axum::body::Body;
use axum::http::Request;
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use spillgate_harness::command::{run, run_in};
use spillgate_harness::daemon::{DEADLINE, Daemon, Setup, until, write_secret};
use spillgate_harness::http1::{check_bytes, request};
use tempfile::TempDir;
use tokio::net::TcpStream;
use tokio::time::timeout;

const LIMIT: &str = "[[limit]]\nname = \"api\"\nrate = \"1/h\"\nburst = 100\n\
                     [[rule]]\nname = \"web\"\nlimits = [{ limit = \"api\" }]\n";

#[tokio::test]
async fn during_the_stop_delay_a_node_responds_and_closes_client_connections() {
    let directory = Arc::new(TempDir::new().unwrap());
    let variables = vec![("SPILLGATE_STOP_DELAY".to_owned(), "10m".to_owned())];
    let mut daemon = Daemon::start(&directory, Setup { variables, ..Setup::single(LIMIT) }).await;
    until("it is ready", async || daemon.ready().await).await;
    let mut kept = Vec::new();
    for bytes in [check_bytes("k"), request("GET", "/v1/allow/web", &[], b""), request("GET", "/v1/limits", &[], b"")] {
        let mut connection = daemon.connect().await;
        connection.send(&bytes).await;
        assert_eq!(connection.response().await.header("connection"), None);
        kept.push((connection, bytes));
    }
    let stream = TokioIo::new(TcpStream::connect(daemon.http).await.unwrap());
    let (mut send, connection) = http2::handshake(TokioExecutor::new(), stream).await.unwrap();
    let connection = tokio::spawn(connection);

    daemon.signal("TERM");
    until("it is not ready", async || !daemon.ready().await).await;
    for (mut connection, bytes) in kept {
        connection.send(&bytes).await;
        let answer = connection.response().await;
        assert!(answer.status < 300, "{}", answer.text());
        assert_eq!(answer.header("connection"), Some("close"));
        connection.assert_end().await;
    }
    let check = Request::post("http://localhost/v1/check").header("content-type", "application/json");
    let response = send.send_request(check.body(Body::from(r#"{"limit":"api","key":"k"}"#)).unwrap()).await;
    assert_eq!(response.unwrap().status(), 200);
    timeout(DEADLINE, connection).await.expect("it is told to go away").unwrap().unwrap();
    assert_eq!(daemon.check("k", 1).await["remaining"], 96);
    // a second signal ends the delay
    daemon.stop().await;
}

#[tokio::test]
async fn a_drained_node_closes_each_connection_after_its_pipelined_requests() {
    let daemon = Daemon::start(&Arc::new(TempDir::new().unwrap()), Setup::single(LIMIT)).await;
    let mut client = daemon.connect().await;
    let mut gateway = daemon.connect().await;
    let stream = TokioIo::new(TcpStream::connect(daemon.http).await.unwrap());
    let (mut send, connection) = http2::handshake(TokioExecutor::new(), stream).await.unwrap();
    let connection = tokio::spawn(connection);
    assert_eq!(daemon.post_raw("/v1/drain", "").await.status, 200);

    client.send(check_bytes("k").repeat(3)).await;
    for header in [None, None, Some("close")] {
        let response = client.response().await;
        assert_eq!((response.status, response.header("connection")), (200, header));
        assert_eq!(response.json()["allowed"], true);
    }
    client.assert_end().await;

    assert_eq!(gateway.ask("GET", "/v1/allow/web", &[], b"").await.header("connection"), Some("close"));
    gateway.assert_end().await;

    let check = Request::post("http://localhost/v1/check").body(Body::from(r#"{"limit":"api","key":"k"}"#));
    assert_eq!(send.send_request(check.unwrap()).await.unwrap().status(), 200);
    timeout(DEADLINE, connection).await.expect("it is told to go away").unwrap().unwrap();

    daemon.client().delete("/v1/drain").await.unwrap();
    assert_eq!(daemon.post_raw("/v1/check", r#"{"limit":"api","key":"k"}"#).await.header("connection"), None);
}

#[tokio::test]
async fn a_node_exits_when_its_stop_delay_ends() {
    let directory = Arc::new(TempDir::new().unwrap());
    let variables = vec![("SPILLGATE_STOP_DELAY".to_owned(), "100ms".to_owned())];
    let mut daemon = Daemon::start(&directory, Setup { variables, ..Setup::single(LIMIT) }).await;
    until("it is ready", async || daemon.ready().await).await;
    daemon.stop().await;
    until("it has logged the delay", async || daemon.logged("clients move to other nodes") == 1).await;
    run(&["serve", "--stop-delay", "soon"]).await.assert_fails(2, &["--stop-delay", "a duration"]);
}

#[tokio::test]
async fn serve_check_validates_file_and_flags_without_starting() {
    let directory = TempDir::new().unwrap();
    write_secret(directory.path(), "secret");
    let check = async |rate: &str| {
        let text = format!("[cluster]\nforget_after = \"20s\"\n[[limit]]\nname = \"api\"\nrate = \"{rate}\"\n");
        std::fs::write(directory.path().join("a.toml"), text).unwrap();
        let flags = ["--secret-file", "secret", "--cluster-listen", "[127.0.0.1]:0"];
        run_in(directory.path(), &[&["serve", "--check", "--config", "a.toml"], &flags[..]].concat()).await
    };
    let good = check("100/s").await;
    assert!(good.code == 0 && good.err.contains("is valid") && !good.err.contains("listening"), "{good:?}");
    check("100/sek").await.assert_fails(2, &["a.toml:5", "100/sek"]);
}

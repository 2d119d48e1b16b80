//! Hostile and broken clients: each gets an error or is disconnected, and the other clients still get prompt responses.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use serde_json::json;
use spillgate_harness::daemon::{DEADLINE, Daemon, Setup, until};
use spillgate_harness::http1::{Http1, check_bytes, request};
use tempfile::TempDir;
use tokio::io::AsyncWriteExt as _;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, sleep, timeout};

use crate::api::listeners::server_end;

/// In debug builds on a busy machine, a check takes a few milliseconds. A client that has to wait for a hostile one
/// waits for seconds.
const PROMPT: Duration = Duration::from_secs(2);
/// How long the daemon waits for the head of a request, or for its body.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

async fn start() -> Daemon {
    let limit = "[[limit]]\nname = \"api\"\nrate = \"1/h\"\nburst = 1000000\n";
    Daemon::start(&Arc::new(TempDir::new().unwrap()), Setup::single(limit)).await
}

/// A well-behaved client. It sends requests all the time, each on a new connection, and records the longest time until
/// a response.
struct Polite {
    task: JoinHandle<()>,
    asked: Arc<AtomicU64>,
    longest_ms: Arc<AtomicU64>,
}

impl Polite {
    fn start(daemon: &Daemon) -> Self {
        let address = daemon.http;
        let (asked, longest_ms) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicU64::new(0)));
        let (count, longest) = (asked.clone(), longest_ms.clone());
        let task = tokio::spawn(async move {
            loop {
                let start = Instant::now();
                let mut connection = Http1::tcp(address).await;
                connection.send(check_bytes("polite")).await;
                assert_eq!(connection.response().await.json()["allowed"], true);
                longest.fetch_max(u64::try_from(start.elapsed().as_millis()).unwrap(), Relaxed);
                count.fetch_add(1, Relaxed);
                sleep(Duration::from_millis(5)).await;
            }
        });
        Self { task, asked, longest_ms }
    }

    /// Ends the client. Checks that all its responses were prompt and that each was counted once.
    async fn finish(self, daemon: &Daemon, at_least: u64) {
        until("the polite client was served", async || self.asked.load(Relaxed) >= at_least || self.task.is_finished())
            .await;
        self.task.abort();
        let ended = self.task.await.unwrap_err();
        assert!(ended.is_cancelled(), "a polite client was not served: {ended}");
        let longest = Duration::from_millis(self.longest_ms.load(Relaxed));
        assert!(longest < PROMPT, "a response took {longest:?}");
        let asked = self.asked.load(Relaxed);
        let used = 1_000_000 - daemon.check("polite", 0).await["remaining"].as_u64().unwrap();
        // the last request may have been sent without a response yet
        assert!(used == asked || used == asked + 1, "{used} used, {asked} asked");
    }
}

#[tokio::test]
async fn slow_clients_are_disconnected_after_a_timeout_that_a_new_connection_outlives() {
    let mut daemon = start().await;
    let polite = Polite::start(&daemon);
    let start = Instant::now();
    let mut clients = JoinSet::new();
    let body = br#"{"limit":"api","key":"slow"}"#;
    let head = String::from_utf8(request("POST", "/v1/check", &[("content-length", "28")], b"")).unwrap();
    let mut silent = daemon.connect().await;

    for kind in ["slow head", "slow second head", "no body", "slow body"] {
        let (mut connection, head) = (daemon.connect().await, head.clone());
        clients.spawn(async move {
            match kind {
                "slow head" => connection.send("GET /healthz HTTP/1.1\r\nhost: x\r\n").await,
                "slow second head" => {
                    assert_eq!(connection.ask("GET", "/healthz", &[], b"").await.status, 200);
                    connection.send("GET /healthz HTTP/1.1\r\nhost: x\r\n").await;
                }
                "no body" => connection.send(&head).await,
                _ => connection.send([head.as_bytes(), &body[..10]].concat()).await,
            }

            let trickles = kind.starts_with("slow");
            for i in 0.. {
                let bytes: &[u8] = match kind {
                    "slow body" => &body[10..11],
                    _ if i == 0 => b"x-slow: y",
                    _ => b"y",
                };
                if trickles && (kind != "slow body" || i < 17) {
                    let _ = connection.stream.write_all(bytes).await;
                }
                if let Ok(end) = timeout(Duration::from_secs(1), connection.response_or_end()).await {
                    return (kind, end, start.elapsed());
                }
            }
            unreachable!()
        });
    }

    while let Some(client) = timeout(3 * READ_TIMEOUT, clients.join_next()).await.expect("one is still connected") {
        let (kind, response, after) = client.unwrap();
        assert!(after < 2 * READ_TIMEOUT && after > READ_TIMEOUT / 2, "{kind}: let go after {after:?}");
        match response {
            Some(response) => response.assert_problem(408, "body-timeout", &["within 10 s"]),
            None => assert!(!kind.ends_with("body"), "{kind}: closed without a word"),
        }
    }

    // a busy client can need longer than a head may take, until it sends its first request
    assert_eq!(silent.ask("GET", "/healthz", &[], b"").await.status, 200);

    polite.finish(&daemon, 50).await;
    assert_eq!(daemon.check("slow", 0).await["remaining"], 1_000_000);
    daemon.stop().await;
}

/// A client that closes its sending side may be gone, or may just have no more requests. It gets its response at once:
/// a waiting request ends and takes no tokens.
#[tokio::test]
async fn a_client_that_half_closes_has_its_whole_response_at_once() {
    let daemon = start().await;
    let start = Instant::now();
    let all = r#"{"limit":"api","key":"full","cost":1000000}"#;
    assert_eq!(daemon.post_raw("/v1/check", all).await.json()["allowed"], true);

    let (json, close) = (("content-type", "application/json"), ("connection", "close"));
    let half = br#"{"limit":"api","key":"half"}"#;
    let waiting = br#"{"limit":"api","key":"full","wait_ms":60000}"#;
    let batch = br#"{"checks":[{"limit":"api","key":"full","wait_ms":60000}]}"#;
    let all_or_none = br#"{"checks":[{"limit":"api","key":"full","wait_ms":60000}],"mode":"all"}"#;
    let rounds = 10;

    for _ in 0..rounds {
        for (bytes, allowed) in [
            (request("GET", "/metrics", &[close], b""), None),
            (request("GET", "/v1/top", &[], b""), None),
            (request("POST", "/v1/check", &[json], half), Some(true)),
            (request("POST", "/v1/check", &[json, close], half), Some(true)),
            (request("POST", "/v1/check", &[json], waiting), Some(false)),
            (request("POST", "/v1/check", &[json, close], waiting), Some(false)),
            (request("POST", "/v1/checks", &[json], batch), Some(false)),
            (request("POST", "/v1/checks", &[json, close], all_or_none), Some(false)),
        ] {
            let mut connection = daemon.connect().await;
            connection.send(&bytes).await;
            connection.stream.shutdown().await.unwrap();
            let response = connection.response().await;
            assert_eq!(response.status, 200, "{}", response.text());
            assert_eq!(allowed, allowed.and_then(|_| response.json()["allowed"].as_bool()), "{}", response.text());
            connection.assert_end().await;
        }
    }

    // half a request gets no response, or an error
    for bytes in
        [&b""[..], b"GET /he", &check_bytes("half")[..50], &check_bytes("half")[..check_bytes("half").len() - 5]]
    {
        let mut connection = daemon.connect().await;
        connection.send(bytes).await;
        connection.stream.shutdown().await.unwrap();
        if let Some(response) = connection.response_or_end().await {
            assert_eq!(response.status, 400, "{}", response.text());
            connection.assert_end().await;
        }
    }

    assert!(start.elapsed() < 3 * READ_TIMEOUT, "{:?}", start.elapsed());
    assert_eq!(daemon.check("half", 0).await["remaining"], 1_000_000 - 2 * rounds);
    // the next client gets tokens that come back
    let reset = r#"{"limit":"api","key":"full"}"#;
    assert_eq!(daemon.post_raw("/v1/reset", reset).await.json()["remaining"], 1_000_000);
    assert_eq!(daemon.check("full", 1_000_000).await["allowed"], true);
}

/// A client that disconnects while it waits can't use tokens, so it must not take any.
#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc")]
async fn a_client_that_disconnects_while_waiting_takes_no_tokens() {
    let daemon = start().await;
    assert_eq!(daemon.check("full", 1_000_000).await["allowed"], true);
    let waiting = br#"{"limit":"api","key":"full","wait_ms":60000}"#;
    let mut clients = Vec::new();
    for headers in [&[("content-type", "application/json")][..], &[("connection", "close")]] {
        let mut connection = daemon.connect().await;
        connection.send(request("POST", "/v1/check", headers, waiting)).await;
        clients.push(connection);
    }
    until("both wait", async || daemon.get("/v1/keys/api/full").await["waiting"] == 2).await;
    for client in &mut clients {
        client.stream.shutdown().await.unwrap();
    }
    let open = async || clients.iter().any(|client| server_end(daemon.http, &client.stream).is_some());
    until("both are let go", async || !open().await).await;
    assert_eq!(daemon.post_raw("/v1/reset", r#"{"limit":"api","key":"full"}"#).await.json()["remaining"], 1_000_000);
    assert_eq!(daemon.check("full", 1_000_000).await["allowed"], true);
}

#[tokio::test]
async fn tcp_resets_during_requests_affect_no_other_client() {
    let mut daemon = start().await;
    let polite = Polite::start(&daemon);
    let whole = check_bytes("reset");
    let mut most = 0;
    for round in 0..300 {
        let mut connection = daemon.connect().await;
        // ends within the request or right after it, before the response
        let cut = (round * 7) % (whole.len() + 1);
        connection.send(&whole[..cut]).await;
        most += u64::from(cut == whole.len());
        // closes the connection with a reset
        connection.stream.set_zero_linger().unwrap();
    }
    polite.finish(&daemon, 20).await;
    let used = 1_000_000 - daemon.check("reset", 0).await["remaining"].as_u64().unwrap();
    assert!(used <= most, "{used} used, {most} requests were whole");
    daemon.stop().await;
}

#[tokio::test]
async fn invalid_http_is_rejected_and_disconnected() {
    let mut daemon = start().await;
    let polite = Polite::start(&daemon);
    let noise: Vec<u8> = (0..100_000u32).map(|i| (i.wrapping_mul(2_654_435_761) >> 24) as u8).collect();
    let many_headers: String = (0..5000).map(|i| format!("x-{i}: y\r\n")).collect();
    let cases: [(&str, Vec<u8>); 13] = [
        ("noise", noise),
        ("zeros", vec![0; 4096]),
        ("a TLS greeting", b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03".repeat(50)),
        ("another protocol", b"*1\r\n$4\r\nPING\r\n".to_vec()),
        ("a mail greeting", b"EHLO there\r\n\r\n".to_vec()),
        ("half of an HTTP/2 greeting", b"PRI * HTTP/2.0\r\n\r\nXX\r\n\r\n".to_vec()),
        ("HTTP/2 garbage", [&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], &[0xff; 1000]].concat()),
        ("a later version", b"GET /healthz HTTP/7.3\r\nhost: x\r\n\r\n".to_vec()),
        ("a huge path", [b"GET /", &[b'a'; 200_000][..], b" HTTP/1.1\r\n\r\n"].concat()),
        ("a huge header", [b"GET /healthz HTTP/1.1\r\nx: ", &[b'a'; 200_000][..], b"\r\n\r\n"].concat()),
        ("many headers", format!("GET /healthz HTTP/1.1\r\n{many_headers}\r\n").into_bytes()),
        ("a header without a name", b"GET /healthz HTTP/1.1\r\n: y\r\n\r\n".to_vec()),
        ("a header that is folded", b"GET /healthz HTTP/1.1\r\nx: y\r\n z\r\n\r\n".to_vec()),
    ];

    for (what, bytes) in cases {
        let mut connection = daemon.connect().await;
        connection.send_or_fail(&bytes).await;
        // HTTP/2 gets a response in its own frames; all others get an error or no response
        let mut response = Vec::new();
        let read = tokio::io::AsyncReadExt::read_to_end(&mut connection.stream, &mut response);
        let _ = timeout(DEADLINE, read).await.unwrap_or_else(|_| panic!("{what}: still connected"));
        let response = String::from_utf8_lossy(&response);
        assert!(!response.contains(" 200 ") && response.len() < 1000, "{what}: {response}");
    }

    polite.finish(&daemon, 20).await;
    daemon.stop().await;
}

/// Requests that two servers in a row may split differently. Each must be rejected, or be read as the standard says
/// before the connection is closed (RFC 9112, 6.1 and 6.3).
#[tokio::test]
async fn no_second_request_is_smuggled_in() {
    let daemon = start().await;
    let hidden = String::from_utf8(check_bytes("smuggled")).unwrap();
    let outer = r#"{"limit":"api","key":"outer"}"#;
    let chunked = format!("{:x}\r\n{outer}\r\n0\r\n\r\n", outer.len());
    let both = |first: &str, second: &str| {
        format!("POST /v1/check HTTP/1.1\r\nhost: x\r\n{first}\r\n{second}\r\n\r\n{chunked}{hidden}")
    };
    let length = format!("content-length: {}", chunked.len() + hidden.len());
    let encoding = "transfer-encoding: chunked";

    let shapes = [
        both(&length, encoding),
        both(encoding, &length),
        both("content-length: 5", encoding),
        both(encoding, "transfer-encoding: identity"),
        both("transfer-encoding: chunked, identity", &length),
        both("transfer-encoding: xchunked", &length),
        both("transfer-encoding : chunked", &length),
        both("content-length: 29", "content-length: 30"),
        both("content-length: 29, 30", "x: y"),
        both("content-length: +29", "x: y"),
        both("content-length: 0x1d", "x: y"),
        both("content-length: -1", "x: y"),
        both("content-length: 99999999999999999999", "x: y"),
        format!("POST /v1/check HTTP/1.1\r\nhost: x\r\n{encoding}\r\n\r\nzz\r\n{outer}\r\n0\r\n\r\n{hidden}"),
        format!(
            "POST /v1/check HTTP/1.1\r\nhost: x\r\n{encoding}\r\n\r\nfffffffffffffffff\r\n{outer}\r\n0\r\n\r\n{hidden}"
        ),
        format!("POST /v1/check HTTP/1.0\r\n{encoding}\r\n\r\n{chunked}{hidden}"),
    ];

    for shape in &shapes {
        let mut connection = daemon.connect().await;
        connection.send_or_fail(shape).await;
        connection.stream.shutdown().await.ok();
        let mut responses = Vec::new();
        while let Some(response) = connection.response_or_end().await {
            responses.push(response.status);
        }
        assert!(responses.len() <= 1, "{responses:?} to\n{shape}");
        let used = 1_000_000 - daemon.check("smuggled", 0).await["remaining"].as_u64().unwrap();
        assert_eq!(used, 0, "{responses:?} to\n{shape}");
    }

    // in a body with a length, the marks of chunks are just a part of the body
    let body = request("POST", "/v1/check", &[("content-type", "application/json")], chunked.as_bytes());
    let mut connection = daemon.connect().await;
    connection.send(body).await;
    connection.response().await.assert_problem(400, "malformed", &[]);
    connection.send(check_bytes("after")).await;
    assert_eq!(connection.response().await.status, 200);
}

/// Sends thirty thousand keys to a table for a thousand. Memory stays bounded, and a key in use keeps its count.
#[tokio::test]
async fn a_flood_of_keys_evicts_no_busy_key() {
    let limit = "[[limit]]\nname = \"api\"\nrate = \"1/h\"\nburst = 1000\n";
    let setup = Setup { node: "max_keys = 1000".to_owned(), ..Setup::single(limit) };
    let daemon = Daemon::start(&Arc::new(TempDir::new().unwrap()), setup).await;
    let mut connection = daemon.connect().await;
    for round in 1..=30 {
        assert_eq!(daemon.check("used", 10).await["remaining"], 1000 - 10 * round);
        let checks: Vec<_> = (0..1000).map(|i| json!({"limit": "api", "key": format!("{round}-{i}")})).collect();
        let response = connection.post("/v1/checks", json!({"checks": checks}).to_string()).await;
        assert_eq!(response.json()["allowed"], true);
    }
    let metrics = daemon.get_raw("/metrics").await;
    let value = |name: &str| {
        let line = metrics.text().lines().find_map(|l| l.strip_prefix(name)).expect(name);
        line.trim().parse::<u64>().unwrap()
    };
    let keys = value("spillgate_keys{limit=\"api\"}");
    assert!((900..=1000).contains(&keys), "{keys} keys");
    assert_eq!(value("spillgate_evictions_total"), 30_001 - keys);
    assert_eq!(daemon.check("used", 0).await["remaining"], 700);
}

/// Both ends of each connection are on this machine. Each process has its own limit of open files.
#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc")]
async fn ten_thousand_idle_connections_delay_no_client() {
    // reserves files for the listeners, pipes and files of the other tests in this process
    const KEPT: u64 = 1000;
    let allowed = spillgate_daemon::api::raise_file_limit().unwrap();
    let wanted = 10_000.min(usize::try_from(allowed.saturating_sub(KEPT)).unwrap());
    let mut daemon = start().await;
    let before = daemon.resident_bytes();

    let mut idle = Vec::with_capacity(wanted);
    while idle.len() < wanted {
        // in groups, because the system's queue for new connections is limited
        let mut group = JoinSet::new();
        for _ in 0..200.min(wanted - idle.len()) {
            let address = daemon.http;
            group.spawn(async move {
                let mut connection = Http1::tcp(address).await;
                // each connection has had a response, so it is idle and not just silent
                assert_eq!(connection.ask("GET", "/healthz", &[], b"").await.status, 200);
                connection
            });
        }
        idle.extend(group.join_all().await);
    }

    let polite = Polite::start(&daemon);
    polite.finish(&daemon, 100).await;
    // each connection can still send a request and gets a response at once
    let start = Instant::now();
    for connection in idle.iter_mut().step_by(wanted / 100) {
        connection.send(check_bytes("idle")).await;
        assert_eq!(connection.response().await.json()["allowed"], true);
    }
    assert!(start.elapsed() < 10 * PROMPT, "100 checks took {:?}", start.elapsed());

    let grown = daemon.resident_bytes().saturating_sub(before);
    println!("{wanted} idle connections ({allowed} files allowed): {} bytes each", grown / wanted as u64);
    // hyper reads into a buffer of 8 KiB per connection, and keeps another one for what it writes
    assert!(grown < wanted as u64 * 32_768 + (64 << 20), "{grown} bytes for {wanted} connections");

    drop(idle);
    until("it has let go of them", async || open_files(&daemon) < 200).await;
    assert_eq!(daemon.check("idle", 0).await["remaining"], 1_000_000 - wanted.div_ceil(wanted / 100));
    daemon.stop().await;
}

fn open_files(daemon: &Daemon) -> usize {
    std::fs::read_dir(format!("/proc/{}/fd", daemon.pid())).unwrap().count()
}

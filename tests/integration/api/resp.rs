//! Tests the Redis protocol with hand-written bytes, and with hostile clients.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use spillgate_harness::command::run;
use spillgate_harness::daemon::{DEADLINE, Daemon, Setup, meet, until};
use spillgate_harness::nodes::member;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

const LIMITS: &str = "[resp]\nlisten = \"127.0.0.1:0\"\n[[limit]]\nname = \"api\"\nrate = \"1/h\"\nburst = 1000\n";

async fn start(http: &str) -> Daemon {
    let directory = Arc::new(TempDir::new().unwrap());
    std::fs::write(directory.path().join("token"), "s3cret-s3cret").unwrap();
    Daemon::start(&directory, Setup { http: http.to_owned(), ..Setup::single(LIMITS) }).await
}

/// A connection for hand-written bytes.
struct Raw(TcpStream);

impl Raw {
    async fn connect(address: SocketAddr) -> Self {
        Self(TcpStream::connect(address).await.unwrap())
    }

    /// Sends lines, and waits for exactly this reply.
    async fn ask(&mut self, lines: &str, reply: &str) {
        self.0.write_all(lines.as_bytes()).await.unwrap();
        let mut seen = vec![0; reply.len()];
        timeout(DEADLINE, self.0.read_exact(&mut seen)).await.expect("no answer").unwrap();
        assert_eq!(String::from_utf8_lossy(&seen), reply);
    }

    /// Waits for the end of the connection, and returns what came before it.
    async fn rest(&mut self) -> String {
        let mut rest = Vec::new();
        // a reset also ends the connection
        let _ = timeout(DEADLINE, self.0.read_to_end(&mut rest)).await.expect("still open");
        String::from_utf8_lossy(&rest).into_owned()
    }
}

#[tokio::test]
async fn pipelined_checks_that_wait_for_peers_are_granted_in_order() {
    let directory = Arc::new(TempDir::new().unwrap());
    let limits = LIMITS.replace("burst = 1000", "burst = 1000\nconfirm_wait = \"0s\"\naccuracy = \"strict\"");
    let mut daemons: Vec<Daemon> = Vec::new();
    for name in ["a", "b"] {
        let seeds = daemons.iter().filter_map(|d| d.cluster).map(|c| c.to_string()).collect();
        daemons.push(Daemon::start(&directory, Setup { seeds, ..member(&directory, name, &limits) }).await);
    }
    meet(&daemons).await;
    // each request takes most of what a node may grant by itself, so all but the first wait; the replies keep their
    // order
    let mut raw = Raw::connect(daemons[0].resp.unwrap()).await;
    let asked: String = (0..8).map(|i| format!("SPILLGATE.CHECK api k 100 WAIT 20000\r\nECHO {i}\r\n")).collect();
    raw.0.write_all(asked.as_bytes()).await.unwrap();
    for i in 0..8 {
        raw.ask(
            "",
            "*20\r\n$7\r\nallowed\r\n:1\r\n$5\r\nlimit\r\n$3\r\napi\r\n$3\r\nkey\r\n$1\r\nk\r\n$4\r\ncost\r\n:100\r\n",
        )
        .await;
        let end = format!("$6\r\nreason\r\n$-1\r\n$1\r\n{i}\r\n");
        let mut seen = Vec::new();
        while !seen.ends_with(end.as_bytes()) {
            seen.push(timeout(DEADLINE, raw.0.read_u8()).await.expect("no answer").unwrap());
        }
    }
    assert_eq!(daemons[0].check("k", 0).await["remaining"], 200);
}

// with its own threads, because the test would measure its own delays otherwise
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hostile_clients_use_bounded_memory_and_delay_no_other_client() {
    let daemon = start("").await;
    let address = daemon.resp.unwrap();
    let mut polite = Raw::connect(address).await;
    polite.ask("PING\r\n", "+PONG\r\n").await;
    let before = daemon.resident_bytes();

    let mut clients = JoinSet::new();
    for i in 0..200 {
        clients.spawn(async move {
            let mut raw = Raw::connect(address).await;
            let bytes = match i % 5 {
                // nested arrays, a huge announced length, half a request, replies that are never read, and random bytes
                0 => b"*1\r\n".repeat(100_000),
                1 => b"*2\r\n$4\r\nECHO\r\n$2147483647\r\n".to_vec(),
                2 => b"*2\r\n$4\r\nECHO\r\n$10000\r\n".to_vec(),
                3 => b"COMMAND DOCS\r\n".repeat(100_000),
                _ => (0..200_000_u32).map(|n| (n.wrapping_mul(2_654_435_761) >> (i % 24)) as u8).collect(),
            };
            // as many bytes as the daemon accepts
            let _ = timeout(Duration::from_secs(2), raw.0.write_all(&bytes)).await;
            if i % 5 < 2 {
                assert!(raw.rest().await.starts_with("-ERR Protocol error: "));
            }
            raw
        });
    }

    let start = Instant::now();
    let mut open = Vec::new();
    while !clients.is_empty() {
        tokio::select! {
            client = clients.join_next() => open.extend(client.map(Result::unwrap)),
            () = sleep(Duration::from_millis(20)) => {
                let asked = Instant::now();
                polite.ask("CL.THROTTLE polite 100000 1 86400\r\n", "*5\r\n:0\r\n").await;
                let mut rest = [0; 64];
                assert!(timeout(DEADLINE, polite.0.read(&mut rest)).await.unwrap().unwrap() > 0);
                assert!(asked.elapsed() < Duration::from_secs(2), "a response took {:?}", asked.elapsed());
            }
        }
        assert!(start.elapsed() < DEADLINE * 2, "the hostile ones do not end");
    }

    // forty clients never read, and each of them keeps a reply of the largest allowed size; the others keep less
    let grown = daemon.resident_bytes().saturating_sub(before);
    assert!(grown < 64 << 20, "{grown} bytes more");
    assert_eq!(daemon.logged("panicked"), 0);

    drop(open);
    until("all but one are gone", async || daemon.text("/metrics").await.contains("\nspillgate_resp_connections 1\n"))
        .await;
}

#[tokio::test]
async fn commands_need_auth_and_a_shutdown_closes_idle_connections() {
    let mut daemon = start("token_file = \"token\"").await;
    let mut raw = Raw::connect(daemon.resp.unwrap()).await;
    raw.ask("CL.THROTTLE k 1 1 60\r\n", "-NOAUTH Authentication required").await;
    let mut raw = Raw::connect(daemon.resp.unwrap()).await;
    raw.ask("AUTH s3cret-s3cret\r\nCL.THROTTLE k 1 1 60\r\n", "+OK\r\n*5\r\n:0\r\n:2\r\n:1\r\n:-1\r\n:60\r\n").await;
    daemon.stop().await;
    assert_eq!(raw.rest().await, "");
}

#[tokio::test]
async fn commands_are_counted_in_metrics_and_a_draining_node_replies_with_an_error() {
    let daemon = start("").await;
    let mut raw = Raw::connect(daemon.resp.unwrap()).await;
    raw.ask("CL.THROTTLE k 1 1 60\r\nTHROTTLE k 1 1\r\n", "*5\r\n:0\r\n:2\r\n:1\r\n:-1\r\n:60\r\n-ERR wrong number")
        .await;
    let metrics = daemon.text("/metrics").await;
    for line in [
        "spillgate_resp_connections 1",
        "spillgate_resp_commands_total{command=\"cl.throttle\"} 1",
        "spillgate_resp_commands_total{command=\"throttle\"} 1",
        "spillgate_resp_errors_total 1",
        "spillgate_checks_total{limit=\"(other)\",outcome=\"allowed\"} 1",
    ] {
        assert!(metrics.contains(&format!("\n{line}\n")), "no {line} in {metrics}");
    }
    daemon.post("/v1/drain", json!({})).await.unwrap();
    let mut raw = Raw::connect(daemon.resp.unwrap()).await;
    raw.ask("PING\r\n", "+PONG\r\n").await;
    raw.ask("CL.THROTTLE k 1 1 60\r\nPING\r\n", "*5\r\n:0\r\n:2\r\n:0\r\n").await;
    assert!(raw.rest().await.ends_with("+PONG\r\n"), "the connection ends after all replies");
}

#[tokio::test]
async fn a_taken_port_is_named() {
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap().to_string();
    let outcome = run(&["serve", "--http", "127.0.0.1:0", "--resp", &address, "--limit", "api=1/s"]).await;
    outcome.assert_fails(3, &["could not start", &address, "in use", "--resp or [resp] listen"]);
}

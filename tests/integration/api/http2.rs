//! Over HTTP/2, requests that wait or are cancelled cost the other requests of their connection nothing.

use std::sync::Arc;

use serde_json::{Value, json};
use spillgate_harness::daemon::{DEADLINE, Daemon, Setup, until};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

const LIMIT: &str = "[[limit]]\nname = \"api\"\nrate = \"1/50s\"\nburst = 10\n";

/// The types of frames, their flags, and the code of a cancellation.
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const GOAWAY: u8 = 7;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
const CANCEL: u32 = 8;

/// HTTP/2 by hand, because a library does not send a request that is cancelled at once.
struct Http2 {
    stream: TcpStream,
    unsent: Vec<u8>,
    requests: u32,
}

impl Http2 {
    /// Returns when the daemon has responded to a first request.
    async fn connect(daemon: &Daemon) -> Self {
        let stream = TcpStream::connect(daemon.http).await.unwrap();
        let mut connection = Self { stream, unsent: b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(), requests: 0 };
        connection.frame(SETTINGS, 0, 0, &[]);
        let first = connection.check(&json!({"limit": "api", "key": "empty", "cost": 10}));
        connection.send().await;
        assert_eq!(connection.response(first).await["allowed"], true);
        connection
    }

    fn frame(&mut self, kind: u8, flags: u8, id: u32, payload: &[u8]) {
        let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
        self.unsent.extend([&length[1..], &[kind, flags], &id.to_be_bytes(), payload].concat());
    }

    /// Adds a check, and returns the id of its stream. As in some clients, an empty frame ends the body.
    fn check(&mut self, body: &Value) -> u32 {
        let id = 2 * self.requests + 1;
        self.requests += 1;
        // the method POST, the scheme http, the path and the authority
        self.frame(HEADERS, END_HEADERS, id, b"\x83\x86\x04\x09/v1/check\x01\x09spillgate");
        self.frame(DATA, 0, id, body.to_string().as_bytes());
        self.frame(DATA, END_STREAM, id, &[]);
        id
    }

    async fn send(&mut self) {
        timeout(DEADLINE, self.stream.write_all(&std::mem::take(&mut self.unsent))).await.unwrap().unwrap();
    }

    /// Reads up to the body of the response on that stream.
    async fn response(&mut self, id: u32) -> Value {
        loop {
            let mut head = [0; 9];
            timeout(DEADLINE, self.stream.read_exact(&mut head)).await.expect("no response in time").unwrap();
            let mut payload = vec![0; usize::from(u16::from_be_bytes([head[1], head[2]]))];
            self.stream.read_exact(&mut payload).await.unwrap();
            match (head[3], head[5..] == id.to_be_bytes()) {
                (DATA, true) => return serde_json::from_slice(&payload).unwrap(),
                (RST_STREAM, true) | (GOAWAY, _) => panic!("refused: {}", payload.escape_ascii()),
                _ => {}
            }
        }
    }
}

async fn start() -> Daemon {
    Daemon::start(&Arc::new(TempDir::new().unwrap()), Setup::single(LIMIT)).await
}

#[tokio::test]
async fn requests_that_are_cancelled_during_a_stall_do_not_end_the_connection() {
    let daemon = start().await;
    let mut connection = Http2::connect(&daemon).await;
    for _ in 0..500 {
        let id = connection.check(&json!({"limit": "api", "key": "empty"}));
        connection.frame(RST_STREAM, 0, id, &CANCEL.to_be_bytes());
    }
    let later = connection.check(&json!({"limit": "api", "key": "other"}));
    daemon.signal("STOP");
    connection.send().await;
    daemon.signal("CONT");
    assert_eq!(connection.response(later).await["allowed"], true);
}

#[tokio::test]
async fn thousands_of_waiting_requests_block_no_other_and_can_be_cancelled() {
    let daemon = start().await;
    let mut connection = Http2::connect(&daemon).await;
    let waiting = json!({"limit": "api", "key": "empty", "wait_ms": 60_000});
    let ids: Vec<_> = (0..4000).map(|_| connection.check(&waiting)).collect();
    for waiting in [ids.len(), 0] {
        let other = connection.check(&json!({"limit": "api", "key": "other"}));
        connection.send().await;
        assert_eq!(connection.response(other).await["allowed"], true);
        until(&format!("{waiting} wait"), async || daemon.get("/v1/keys/api/empty").await["waiting"] == waiting).await;
        for id in &ids {
            connection.frame(RST_STREAM, 0, *id, &CANCEL.to_be_bytes());
        }
    }
}

#[tokio::test]
async fn a_rule_reads_the_query_after_the_clients_path() {
    let rule = "[[rule]]\nname = 'web'\nlimits = [{ limit = 'api', key = ['query:k'], cost = 5 }]";
    let daemon = Daemon::start(&Arc::new(TempDir::new().unwrap()), Setup::single(&format!("{LIMIT}{rule}"))).await;
    let mut connection = Http2::connect(&daemon).await;
    connection.frame(HEADERS, END_HEADERS | END_STREAM, 3, b"\x82\x86\x04\x12/v1/allow/web/?k=a\x01\x09spillgate");
    connection.send().await;
    until("the parameter is the key", async || daemon.level("a").await < 9.0).await;
}

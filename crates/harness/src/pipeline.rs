//! Sends several requests with one write, over HTTP/1.1 or the Redis protocol, and reads the responses later.

use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::daemon::{DEADLINE, Daemon};
use super::http1::{Http1, request};

/// The bytes of a `POST` request with JSON.
pub fn post(path: &str, body: &Value) -> Vec<u8> {
    request("POST", path, &[("content-type", "application/json")], body.to_string().as_bytes())
}

/// The bodies of the next `n` responses, which must all have status 200.
pub async fn bodies(connection: &mut Http1<TcpStream>, n: usize) -> Vec<Value> {
    let mut bodies = Vec::new();
    for _ in 0..n {
        let response = connection.response().await;
        assert_eq!(response.status, 200, "{}", response.text());
        bodies.push(response.json());
    }
    bodies
}

/// A connection of the Redis protocol.
pub struct Commands(BufReader<TcpStream>);

impl Commands {
    pub async fn connect(daemon: &Daemon) -> Self {
        Self(BufReader::new(TcpStream::connect(daemon.resp.unwrap()).await.unwrap()))
    }

    /// Sends commands, each on its own line.
    pub async fn send(&mut self, lines: &str) {
        self.0.write_all(lines.as_bytes()).await.unwrap();
    }

    /// The next line of the replies.
    pub async fn line(&mut self) -> String {
        let mut line = String::new();
        let n = timeout(DEADLINE, self.0.read_line(&mut line)).await.expect("no reply in time").unwrap();
        assert!(n > 0, "closed without a reply");
        line.trim_end().to_owned()
    }

    /// Reads up to the next decision. Returns whether it is allowed, and the tokens that are left.
    pub async fn decision(&mut self) -> (bool, i64) {
        while self.line().await != "allowed" {}
        let is_allowed = matches!(self.line().await.as_str(), ":1" | "#t");
        while self.line().await != "remaining" {}
        (is_allowed, self.line().await[1..].parse().unwrap())
    }
}

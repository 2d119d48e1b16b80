//! HTTP/1.1 by hand: one connection on which a test can send what no client library would.

use std::fmt::Write as _;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use serde_json::Value;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream, UnixStream};
use tokio::time::timeout;

use crate::daemon::{DEADLINE, Daemon};

/// A response.
#[derive(Clone, Debug)]
pub struct Response {
    pub status: u16,
    /// In their original order, with names in lower case.
    pub headers: Vec<(String, String)>,
    pub body: Vec<u8>,
}

impl Response {
    /// The value of the header with this name. Panics if there are two.
    pub fn header(&self, name: &str) -> Option<&str> {
        let mut values = self.headers.iter().filter(|(n, _)| n == name).map(|(_, v)| v.as_str());
        let value = values.next();
        assert_eq!(values.next(), None, "{name} is there twice: {:?}", self.headers);
        value
    }

    pub fn text(&self) -> &str {
        std::str::from_utf8(&self.body).unwrap()
    }

    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|e| panic!("{e}: {}", String::from_utf8_lossy(&self.body)))
    }

    /// Checks that the response is a well-formed problem with this status and type, whose detail contains each of
    /// `parts`.
    pub fn assert_problem(&self, status: u16, kind: &str, parts: &[&str]) {
        let shown = String::from_utf8_lossy(&self.body);
        assert_eq!(self.status, status, "{shown}");
        assert_eq!(self.header("content-type"), Some("application/problem+json"), "{shown}");
        let problem = self.json();
        assert_eq!(problem["type"], format!("urn:spillgate:problem:{kind}"), "{shown}");
        assert_eq!(problem["status"], status, "{shown}");
        assert!(problem["title"].as_str().is_some_and(|t| !t.is_empty()), "{shown}");
        let detail = problem["detail"].as_str().unwrap();
        for part in parts {
            assert!(detail.contains(part), "{detail:?} does not hold {part:?}");
        }
        assert!(detail.len() < 1000, "a detail of {} bytes", detail.len());
    }
}

/// A connection.
pub struct Http1<S> {
    pub stream: S,
    /// Bytes that were read but don't belong to a returned response yet.
    seen: Vec<u8>,
}

impl Http1<TcpStream> {
    pub async fn tcp(address: SocketAddr) -> Self {
        let stream = TcpStream::connect(address).await.unwrap();
        stream.set_nodelay(true).unwrap();
        Self { stream, seen: Vec::new() }
    }

    /// Like [`Self::tcp`], from one of this machine's addresses.
    pub async fn from(source: IpAddr, address: SocketAddr) -> Self {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind((source, 0).into()).unwrap();
        Self { stream: socket.connect(address).await.unwrap(), seen: Vec::new() }
    }

    /// Like [`Self::tcp`], but returns `None` if nothing listens there.
    pub async fn try_tcp(address: SocketAddr) -> Option<Self> {
        let stream = TcpStream::connect(address).await.ok()?;
        stream.set_nodelay(true).ok()?;
        Some(Self { stream, seen: Vec::new() })
    }
}

impl Http1<UnixStream> {
    pub async fn unix(path: &Path) -> Self {
        Self { stream: UnixStream::connect(path).await.unwrap(), seen: Vec::new() }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Http1<S> {
    /// Sends bytes unchanged.
    pub async fn send(&mut self, bytes: impl AsRef<[u8]>) {
        self.stream.write_all(bytes.as_ref()).await.unwrap();
    }

    /// Sends bytes to a daemon that may close the connection meanwhile.
    pub async fn send_or_fail(&mut self, bytes: impl AsRef<[u8]>) {
        let _ = timeout(DEADLINE, self.stream.write_all(bytes.as_ref())).await.expect("nobody reads");
    }

    async fn read(&mut self) -> usize {
        let mut buffer = [0; 16 << 10];
        let read = timeout(DEADLINE, self.stream.read(&mut buffer)).await.expect("no response in time");
        // a reset also ends the connection
        let n = read.unwrap_or(0);
        self.seen.extend_from_slice(&buffer[..n]);
        n
    }

    /// The next response, or `None` if the connection ends before it starts.
    pub async fn response_or_end(&mut self) -> Option<Response> {
        let head_end = loop {
            match self.seen.windows(4).position(|w| w == b"\r\n\r\n") {
                Some(at) => break at + 4,
                None if self.read().await == 0 => {
                    let cut = String::from_utf8_lossy(&self.seen);
                    assert!(self.seen.is_empty(), "closed in the middle of {cut:?}");
                    return None;
                }
                None => {}
            }
        };

        let head = String::from_utf8(self.seen.drain(..head_end).collect()).unwrap();
        let mut lines = head.trim_end().split("\r\n");
        let status = lines.next().unwrap().strip_prefix("HTTP/1.").expect("HTTP/1").split(' ').nth(1).unwrap();
        let headers: Vec<(String, String)> = lines
            .map(|line| line.split_once(": ").unwrap_or_else(|| panic!("{line:?} is no header")))
            .map(|(name, value)| (name.to_lowercase(), value.to_owned()))
            .collect();
        let mut response = Response { status: status.parse().unwrap(), headers, body: Vec::new() };
        assert_eq!(response.header("transfer-encoding"), None, "answers are known before they are sent");

        let length = response.header("content-length").map_or(0, |n| n.parse().unwrap());
        while self.seen.len() < length {
            assert!(self.read().await > 0, "closed in the middle of a body");
        }
        response.body = self.seen.drain(..length).collect();
        Some(response)
    }

    /// The next response.
    pub async fn response(&mut self) -> Response {
        self.response_or_end().await.expect("closed without an answer")
    }

    /// Waits until the daemon closes the connection. Panics if it sends more before.
    pub async fn assert_end(&mut self) {
        let more = self.response_or_end().await;
        assert!(more.is_none(), "there is more: {more:?}");
    }

    /// Sends a request and reads the response.
    pub async fn ask(&mut self, method: &str, path: &str, headers: &[(&str, &str)], body: &[u8]) -> Response {
        self.send(request(method, path, headers, body)).await;
        self.response().await
    }

    /// Sends a `POST` request with JSON.
    pub async fn post(&mut self, path: &str, body: impl AsRef<[u8]>) -> Response {
        self.ask("POST", path, &[("content-type", "application/json")], body.as_ref()).await
    }
}

/// The bytes of a request.
pub fn request(method: &str, path: &str, headers: &[(&str, &str)], body: &[u8]) -> Vec<u8> {
    let mut head = format!("{method} {path} HTTP/1.1\r\nhost: spillgate\r\n");
    for (name, value) in headers {
        write!(head, "{name}: {value}\r\n").unwrap();
    }
    if !body.is_empty() {
        write!(head, "content-length: {}\r\n", body.len()).unwrap();
    }
    [head.as_bytes(), b"\r\n", body].concat()
}

/// The bytes of a request that checks one token under the limit `api`.
pub fn check_bytes(key: &str) -> Vec<u8> {
    let body = format!(r#"{{"limit":"api","key":"{key}"}}"#);
    request("POST", "/v1/check", &[("content-type", "application/json")], body.as_bytes())
}

impl Daemon {
    /// Sends a request with a JSON body, or without a body for `null`.
    pub async fn send(&self, method: &str, path: &str, body: Value) -> Response {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        self.connect().await.ask(method, path, &[], body.as_bytes()).await
    }

    pub async fn allow(&self, method: &str, asked: &str, headers: &[(&str, &str)]) -> Response {
        self.connect().await.ask(method, &format!("/v1/allow/{asked}"), headers, b"").await
    }

    /// Like [`Self::allow`], by `GET`; returns the status.
    pub async fn allowed(&self, asked: &str, headers: &[(&str, &str)]) -> u16 {
        self.allow("GET", asked, headers).await.status
    }

    /// Opens a connection to the daemon's TCP port.
    pub async fn connect(&self) -> Http1<TcpStream> {
        Http1::tcp(self.http).await
    }

    /// Sends a `POST` request with JSON on a new connection.
    pub async fn post_raw(&self, path: &str, body: impl AsRef<[u8]>) -> Response {
        self.connect().await.post(path, body).await
    }

    /// Sends a `GET` request on a new connection.
    pub async fn get_raw(&self, path: &str) -> Response {
        self.connect().await.ask("GET", path, &[], b"").await
    }
}

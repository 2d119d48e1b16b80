//! The unfinished requests of all connections have a common bound, in each protocol. Small checks go on meanwhile, and
//! large requests pass afterwards.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Frame;
use hyper::client::conn::http2::{SendRequest, handshake};
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use spillgate_harness::daemon::{DEADLINE, Daemon, Setup, until};
use spillgate_harness::http1::request;
use spillgate_harness::processes::peak_bytes;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;

const CONFIG: &str = "[resp]\nlisten = '127.0.0.1:0'\n[[limit]]\nname = 'api'\nrate = '1000/s'\n\
    [[limit]]\nname = 'slow'\nrate = '1/50s'\nburst = 1\n[[rule]]\nname = 'web'\nlimits = [{ limit = 'api', key = ['path'] }]";
const NO_ROOM: &str = "are in use; try again";
const SMALL_BATCH: &str = r#"{"checks":[{"limit":"api","key":"k"}]}"#;

/// A node, and its memory after the start.
struct Subject {
    daemon: Daemon,
    before: u64,
}

impl Subject {
    async fn start() -> Self {
        spillgate_daemon::api::raise_file_limit().unwrap();
        let daemon = Daemon::start(&Arc::new(TempDir::new().unwrap()), Setup::single(CONFIG)).await;
        Self { before: daemon.resident_bytes(), daemon }
    }

    fn assert_grown_less_than(&self, mebibytes: u64) {
        let grown = (peak_bytes(self.daemon.pid()).unwrap() - self.before) >> 20;
        println!("the node has grown by {grown} MiB");
        assert!(grown < mebibytes, "the node has grown by {grown} MiB");
    }

    /// Checks by the fast path, hyper, HTTP/2, the parser for gateways and the Redis protocol.
    async fn assert_small_checks_pass(&self) {
        let daemon = &self.daemon;
        assert_eq!(daemon.post_raw("/v1/checks", SMALL_BATCH).await.status, 200);
        assert_eq!(daemon.allowed("web/", &[]).await, 200);

        let mut chunked = daemon.connect().await;
        chunked.send(request("POST", "/v1/checks", &[("transfer-encoding", "chunked")], b"")).await;
        chunked.send(format!("{:x}\r\n{SMALL_BATCH}\r\n0\r\n\r\n", SMALL_BATCH.len())).await;
        assert_eq!(chunked.response().await.status, 200);

        let sent = send(http2(daemon).await, "/v1/checks", "application/json", SMALL_BATCH.into(), Ends::Yes);
        assert_eq!(sent.await.status(), 200);

        let transaction = b"MULTI\r\nSPILLGATE.CHECK api k\r\nEXEC\r\n";
        let (_, replies) = exchange(daemon.resp.unwrap(), transaction, |seen| seen.contains("allowed")).await;
        assert!(replies.contains("allowed"), "{replies}");
    }

    /// Sends `bytes` on many connections. Returns them once each has its last response, or is closed.
    async fn flood(&self, address: SocketAddr, connections: usize, bytes: Bytes, is_last: IsLast) -> Vec<TcpStream> {
        let mut clients = JoinSet::new();
        for _ in 0..connections {
            let bytes = bytes.clone();
            clients.spawn(async move { exchange(address, &bytes, is_last).await });
        }

        let mut open = Vec::new();
        let mut has_been_full = false;
        while let Some((stream, seen)) = clients.join_next().await.map(Result::unwrap) {
            if seen.contains(NO_ROOM) && !std::mem::replace(&mut has_been_full, true) {
                self.assert_small_checks_pass().await;
            }
            open.push(stream);
        }

        assert!(has_been_full, "no request was rejected");
        open
    }

    /// Waits until many of the largest requests pass at once.
    async fn assert_large_batches_pass(&self) {
        let body = padded(SMALL_BATCH, 1 << 20);
        let all_pass = async || {
            let sent = (0..32).map(|_| self.daemon.post_raw("/v1/checks", &body));
            futures_util::future::join_all(sent).await.iter().all(|response| response.status == 200)
        };
        until("large batches pass", all_pass).await;
    }
}

/// Whether a connection has had all that it waits for.
type IsLast = fn(&str) -> bool;

fn has_problem(seen: &str) -> bool {
    seen.contains(NO_ROOM) || seen.contains("did not arrive")
}

/// Sends bytes on a new connection, and reads until the last response or the end.
async fn exchange(address: SocketAddr, bytes: &[u8], is_last: IsLast) -> (TcpStream, String) {
    let mut stream = TcpStream::connect(address).await.unwrap();
    let mut seen = Vec::new();
    let exchanged = async {
        // the node may close the connection meanwhile
        let _ = stream.write_all(bytes).await;
        while !is_last(&String::from_utf8_lossy(&seen)) && stream.read_buf(&mut seen).await.is_ok_and(|n| n > 0) {}
    };

    timeout(2 * DEADLINE, exchanged).await.expect("the node neither responds nor closes the connection");
    (stream, String::from_utf8_lossy(&seen).into_owned())
}

fn padded(json: &str, length: usize) -> Bytes {
    (json.to_owned() + &" ".repeat(length - json.len())).into()
}

type Sender = SendRequest<StreamBody<stream::BoxStream<'static, Result<Frame<Bytes>, Infallible>>>>;

async fn http2(daemon: &Daemon) -> Sender {
    let stream = TokioIo::new(TcpStream::connect(daemon.http).await.unwrap());
    let (sender, connection) = handshake(TokioExecutor::new(), stream).await.unwrap();
    tokio::spawn(connection);
    sender
}

/// Whether a body ends after its bytes.
#[derive(Clone, Copy, PartialEq)]
enum Ends {
    Yes,
    Never,
}

async fn send(mut sender: Sender, path: &str, content_type: &str, bytes: Bytes, ends: Ends) -> Response<Bytes> {
    let rest = stream::pending().take(usize::from(ends == Ends::Never));
    let body = StreamBody::new(stream::StreamExt::boxed(stream::iter([Ok(Frame::data(bytes))]).chain(rest)));
    let request = Request::post(format!("http://spillgate{path}")).header("content-type", content_type).body(body);

    let response = timeout(2 * DEADLINE, sender.send_request(request.unwrap())).await.unwrap().unwrap();
    let (parts, body) = response.into_parts();
    Response::from_parts(parts, body.collect().await.unwrap().to_bytes())
}

async fn flood_http_1(header: (&str, &str), body: &[u8]) {
    let subject = Subject::start().await;
    let bytes = [&request("POST", "/v1/checks", &[header], b""), body].concat();

    let _open = subject.flood(subject.daemon.http, 400, bytes.into(), has_problem).await;

    subject.assert_grown_less_than(260);
    subject.assert_large_batches_pass().await;
}

#[tokio::test]
async fn bodies_with_a_length_have_a_common_bound() {
    flood_http_1(("content-length", "1000000"), &padded("", 990_000)).await;
}

#[tokio::test]
async fn chunked_bodies_have_a_common_bound() {
    flood_http_1(("transfer-encoding", "chunked"), format!("4000\r\n{:16384}\r\n", "").repeat(60).as_bytes()).await;
}

#[tokio::test]
async fn a_declared_length_takes_no_room() {
    let subject = Subject::start().await;
    let head = request("POST", "/v1/checks", &[("content-length", "1000000"), ("expect", "100-continue")], b"");
    let mut open = Vec::new();
    for _ in 0..300 {
        open.push(exchange(subject.daemon.http, &head, |seen| seen.contains("100 Continue")).await);
    }

    assert_eq!(subject.daemon.post_raw("/v1/checks", padded(SMALL_BATCH, 1 << 20)).await.status, 200);
    subject.assert_grown_less_than(50);
}

#[tokio::test]
async fn a_body_counts_while_its_request_waits_and_the_next_one_can_be_retried() {
    let subject = Subject::start().await;
    let daemon = &subject.daemon;
    let waiting = padded(r#"{"limit":"slow","key":"k","wait_ms":60000}"#, 1 << 20);
    assert_eq!(daemon.post_raw("/v1/check", &waiting).await.json()["allowed"], true);

    let mut open = Vec::new();
    for _ in 0..128 {
        let mut connection = daemon.connect().await;
        connection.send(request("POST", "/v1/check", &[], &waiting)).await;
        open.push(connection);
    }
    until("all wait", async || daemon.get("/v1/keys/slow/k").await["waiting"] == open.len()).await;

    let mut connection = daemon.connect().await;
    let rejected = connection.post("/v1/checks", padded(SMALL_BATCH, 1 << 20)).await;
    rejected.assert_problem(503, "unavailable", &["128 MiB for large request bodies", NO_ROOM]);
    assert_eq!((rejected.header("retry-after"), &rejected.json()["taken"]), (Some("1"), &false.into()));
    assert_eq!(connection.post("/v1/checks", SMALL_BATCH).await.status, 200);

    drop(open);
    subject.assert_large_batches_pass().await;
}

#[tokio::test]
async fn heads_of_gateways_have_a_common_bound() {
    let subject = Subject::start().await;
    let cookie = "c".repeat(100_000);
    let unfinished = format!("GET /v1/allow/web/ HTTP/1.1\r\ncookie: {cookie}");

    let _open = subject.flood(subject.daemon.http, 1500, unfinished.into(), has_problem).await;

    until("a large head passes", async || subject.daemon.allowed("web/", &[("cookie", &cookie)]).await == 200).await;
    subject.assert_grown_less_than(140);
}

/// Sends unfinished bodies on many streams of many connections. Returns the responses.
async fn flood_http_2(path: &'static str, content_type: &'static str) -> Vec<Response<Bytes>> {
    let subject = Subject::start().await;
    let body = padded("", 990_000);
    let mut streams = JoinSet::new();
    for _ in 0..40 {
        let sender = http2(&subject.daemon).await;
        for _ in 0..10 {
            streams.spawn(send(sender.clone(), path, content_type, body.clone(), Ends::Never));
        }
    }

    let first = streams.join_next().await.unwrap().unwrap();
    subject.assert_small_checks_pass().await;
    let mut responses = streams.join_all().await;
    responses.push(first);

    let large = padded(SMALL_BATCH, 1 << 20);
    let sent = send(http2(&subject.daemon).await, "/v1/checks", "application/json", large, Ends::Yes);
    assert_eq!(sent.await.status(), 200);
    subject.assert_grown_less_than(260);
    responses
}

#[tokio::test]
async fn bodies_of_http_2_have_a_common_bound() {
    let responses = flood_http_2("/v1/checks", "application/json").await;

    assert!(responses.iter().all(|response| has_problem(&String::from_utf8_lossy(response.body()))));
    assert!(responses.iter().any(|response| response.status() == 503));
}

#[tokio::test]
async fn messages_of_grpc_have_a_common_bound() {
    let responses =
        flood_http_2("/envoy.service.ratelimit.v3.RateLimitService/ShouldRateLimit", "application/grpc").await;

    assert!(responses.iter().all(|response| response.headers()["grpc-status"] == "14"));
    assert!(responses.iter().any(|response| response.headers()["grpc-message"].to_str().unwrap().contains(NO_ROOM)));
}

#[tokio::test]
async fn heads_of_http_2_have_a_common_bound() {
    let subject = Subject::start().await;
    // the preface and empty settings
    let mut bytes = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0".to_vec();
    // POST, http, the path of a route of the router, the authority, and a header `x` of 127 + 124 * 128 bytes
    let head = [&b"\x83\x86\x04\x09/v1/count\x01\x09spillgate\0\x01x\x7f\x80\x7c"[..], &[b'y'; 15_999]].concat();
    for id in (1_u32..1200).step_by(2) {
        // HEADERS with the flag END_HEADERS
        bytes.extend([&head.len().to_be_bytes()[5..], &[1, 4], &id.to_be_bytes(), &head].concat());
    }

    let open = subject.flood(subject.daemon.http, 30, bytes.into(), has_problem).await;

    subject.assert_grown_less_than(200);
    drop(open);
    subject.assert_large_batches_pass().await;
}

fn large_transaction() -> String {
    "MULTI\r\n".to_owned() + &format!("*2\r\n$4\r\nECHO\r\n$16000\r\n{:16000}\r\n", "").repeat(15)
}

#[tokio::test]
async fn transactions_have_a_common_bound() {
    let subject = Subject::start().await;
    let address = subject.daemon.resp.unwrap();

    let open = subject.flood(address, 600, large_transaction().into(), |seen| seen.lines().count() == 16).await;
    subject.assert_grown_less_than(110);

    drop(open);
    let whole = large_transaction() + "EXEC\r\nQUIT\r\n";
    let passes = async || exchange(address, whole.as_bytes(), |_| false).await.1.contains("*15\r\n");
    until("a large transaction passes", passes).await;
}

#[tokio::test]
async fn a_connection_keeps_nothing_of_its_transactions() {
    let subject = Subject::start().await;
    let stream = TcpStream::connect(subject.daemon.resp.unwrap()).await.unwrap();
    let (mut from_node, mut to_node) = stream.into_split();
    // each transaction ends amid the node's buffer, which is never empty
    let commands = (large_transaction() + "EXEC\r\n").repeat(400) + "QUIT\r\n";

    let mut sink = tokio::io::sink();
    let (sent, replied) =
        tokio::join!(to_node.write_all(commands.as_bytes()), tokio::io::copy(&mut from_node, &mut sink));

    sent.unwrap();
    assert!(replied.unwrap() > 400 * 15 * 16_000);
    subject.assert_grown_less_than(20);
}

#[tokio::test]
async fn pipelines_behind_waiting_requests_have_a_common_bound() {
    let subject = Subject::start().await;
    let daemon = &subject.daemon;
    let waiting = padded(r#"{"limit":"slow","key":"k","wait_ms":60000}"#, 8000);
    assert_eq!(daemon.post_raw("/v1/check", &waiting).await.json()["allowed"], true);
    let pipeline = Bytes::from(request("POST", "/v1/check", &[], &waiting).repeat(32));

    let mut clients = JoinSet::new();
    for _ in 0..600 {
        let address = daemon.http;
        let pipeline = pipeline.clone();
        clients.spawn(async move { exchange(address, &pipeline, |_| false).await });
    }
    let waiting = async || daemon.get("/v1/keys/slow/k").await["waiting"].as_u64().unwrap();
    until("the bound is reached", async || waiting().await >= 4000).await;

    subject.assert_small_checks_pass().await;
    subject.assert_grown_less_than(120);
    subject.assert_large_batches_pass().await;

    // the bound has room for 3900 of the 19,200 requests, and each connection has two more
    assert!(waiting().await < 6000, "{}", waiting().await);
}

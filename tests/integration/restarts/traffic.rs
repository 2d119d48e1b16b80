//! Callers with one address, while their node restarts.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use spillgate_harness::daemon::{DEADLINE, Daemon, start_cluster, until};
use spillgate_harness::http1::{Http1, Response, check_bytes, request};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::LIMITS;
use super::systemd::Service;

const RESTARTS: usize = 5;
/// How many requests each caller sends between two restarts, at least.
const REQUESTS_BETWEEN: u64 = 20;

/// A caller, who sends requests until it is told to end.
#[derive(Default)]
struct Caller {
    allowed: AtomicU64,
    is_done: AtomicBool,
}

impl Caller {
    /// Sends `pipelined` copies of `bytes` at a time. Whatever has no response when the connection ends is sent again.
    async fn over_http(self: Arc<Self>, address: SocketAddr, bytes: Vec<u8>, pipelined: usize) {
        while !self.is_done.load(Relaxed) {
            let mut connection = Http1::tcp(address).await;
            'kept: while !self.is_done.load(Relaxed) {
                connection.send_or_fail(bytes.repeat(pipelined)).await;
                for _ in 0..pipelined {
                    let Some(response) = connection.response_or_end().await else { break 'kept };
                    // a busy machine may join too late, and the caller then sends the request again
                    if !is_unavailable(&response) {
                        assert!(is_allowed(&response), "{response:?}");
                        self.allowed.fetch_add(1, Relaxed);
                    }
                }
            }
        }
    }

    async fn over_redis_protocol(self: Arc<Self>, address: SocketAddr, key: &str) {
        let command = format!("SPILLGATE.CHECK api {key}\r\nPING\r\n");
        while !self.is_done.load(Relaxed) {
            let mut stream = BufReader::new(TcpStream::connect(address).await.unwrap());
            while !self.is_done.load(Relaxed) && stream.write_all(command.as_bytes()).await.is_ok() {
                let mut replies = String::new();
                while !replies.ends_with("+PONG\r\n")
                    && timeout(DEADLINE, stream.read_line(&mut replies)).await.unwrap().is_ok_and(|n| n > 0)
                {
                }

                if replies.is_empty() {
                    break;
                }
                if !replies.starts_with("-UNAVAILABLE") {
                    assert!(replies.starts_with("*20\r\n$7\r\nallowed\r\n:1\r\n"), "{replies}");
                    self.allowed.fetch_add(1, Relaxed);
                }
            }
        }
    }
}

/// The key has tokens, so a gateway's denial comes from the rule's `unavailable`.
fn is_unavailable(response: &Response) -> bool {
    response.status == 503 && response.json()["taken"] == false
        || response.status == 429 && response.header("ratelimit").is_none()
}

fn is_allowed(response: &Response) -> bool {
    response.status == 200 && (response.body.is_empty() || response.json()["allowed"] == true)
}

async fn billed(daemon: &Daemon, key: &str) -> u64 {
    daemon.get(&format!("/v1/usage/api/{key}")).await["usage"][0]["used"].as_u64().unwrap_or(0)
}

#[tokio::test]
async fn each_allowed_request_is_billed_once_through_restarts() {
    let peers = start_cluster(2, LIMITS).await;
    let mut service = Service::beside(&peers[0]);
    service.start().await;

    let keys = ["single", "pipelined", "hyper", "gateway", "redis"];
    let callers = keys.map(|_| Arc::new(Caller::default()));
    let for_hyper = request("POST", "/v1/check?a", &[], br#"{"limit":"api","key":"hyper"}"#);
    let for_gateway = request("GET", "/v1/allow/web", &[("x-customer", "gateway")], b"");
    let mut tasks = JoinSet::new();
    tasks.spawn(callers[0].clone().over_http(service.http, check_bytes("single"), 1));
    tasks.spawn(callers[1].clone().over_http(service.http, check_bytes("pipelined"), 16));
    tasks.spawn(callers[2].clone().over_http(service.http, for_hyper, 2));
    tasks.spawn(callers[3].clone().over_http(service.http, for_gateway, 1));
    tasks.spawn(callers[4].clone().over_redis_protocol(service.resp, "redis"));

    for _ in 0..RESTARTS {
        for caller in &callers {
            let goal = caller.allowed.load(Relaxed) + REQUESTS_BETWEEN;
            until("the caller is served", async || caller.allowed.load(Relaxed) >= goal).await;
        }
        service.stop().await;
        service.start().await;
    }
    callers.iter().for_each(|caller| caller.is_done.store(true, Relaxed));
    tasks.join_all().await;
    service.stop().await;

    for (key, caller) in keys.into_iter().zip(callers) {
        assert_eq!(billed(&peers[1], key).await, caller.allowed.load(Relaxed), "{key}");
    }
}

#[tokio::test]
async fn stuck_connections_do_not_keep_a_node_from_handing_over_its_counts() {
    let mut daemons = start_cluster(2, &format!("[resp]\nlisten = '127.0.0.1:0'\n{LIMITS}")).await;
    let mut stuck = Vec::new();
    let whole = check_bytes("never");
    for part in [&whole[..0], &whole[..20], &whole[..whole.len() - 1], b"GET /v1/allow/web HTTP/1.1\r\nx:"] {
        let mut stream = TcpStream::connect(daemons[0].http).await.unwrap();
        stream.write_all(part).await.unwrap();
        stuck.push(stream);
    }

    // this client reads none of its replies, so the node can't write them all
    let mut deaf = TcpStream::connect(daemons[0].resp.unwrap()).await.unwrap();
    deaf.write_all(&b"COMMAND\r\n".repeat(10_000)).await.unwrap();
    deaf.readable().await.unwrap();
    daemons[0].check("k", 7).await;

    let signalled = Instant::now();
    daemons[0].stop().await;
    // each connection's own timeout is at least 10 s
    assert!(signalled.elapsed() < Duration::from_secs(8), "{:?}", signalled.elapsed());
    assert_eq!(billed(&daemons[1], "k").await, 7);
}

#[tokio::test]
async fn a_stopping_node_decides_the_requests_that_it_has_not_accepted_yet() {
    let mut daemons = start_cluster(2, LIMITS).await;
    daemons[0].signal("STOP");
    let mut queued = Vec::new();
    for _ in 0..100 {
        let mut connection = daemons[0].connect().await;
        connection.send(check_bytes("k")).await;
        queued.push(connection);
    }
    daemons[0].signal("TERM");
    daemons[0].signal("CONT");

    for mut connection in queued {
        assert_eq!(connection.response().await.json()["allowed"], true);
    }
    assert_eq!(daemons[0].ended().await, Some(0));
    assert_eq!(billed(&daemons[1], "k").await, 100);
}

#[tokio::test]
async fn a_stopping_node_ends_the_delay_of_a_gateway_with_its_response() {
    let limits = "[[limit]]\nname = 'api'\nrate = '1/m'\nburst = 5\nalgorithm = 'leaky-bucket'\n\
                  [[rule]]\nname = 'web'\ndelay = true\nlimits = [{ limit = 'api', key = ['header:x-customer'] }]";
    let mut daemon = start_cluster(1, limits).await.remove(0);
    assert_eq!(daemon.allowed("web", &[("x-customer", "k")]).await, 200);
    let mut delayed = daemon.connect().await;
    delayed.send(request("GET", "/v1/allow/web", &[("x-customer", "k")], b"")).await;
    until("the request is delayed", async || daemon.get("/v1/keys/api/k").await["used"] == 2).await;

    daemon.stop().await;
    assert_eq!(delayed.response().await.status, 200);
}

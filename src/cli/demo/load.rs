//! Sends evenly spaced requests to each node over keep-alive connections. The rate doesn't depend on the responses.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::Request;
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use serde::Deserialize;
use spillgate_daemon::api::raise_file_limit;
use tokio::net::TcpStream;
use tokio::sync::{Mutex, mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout_at};

use super::Plan;
use super::measure::{Measure, Sample};

/// The most connections to all nodes together. Each node has its share of them.
///
/// When a node dies, the others hold the requests for its tokens, up to 900 ms. Each of those occupies a connection.
const CONNECTIONS_MAX: u64 = 2048;
/// The connections take at most one in this many of the files that a process may open. The nodes have the same limit,
/// and keep up to half of it for themselves.
const FILES_PER_CONNECTION: u64 = 4;
/// How many requests may wait for a free connection. Further requests are dropped and counted.
const WAITING_MAX: usize = 256;
/// How often the requests that have become due are sent.
const STEP: Duration = Duration::from_millis(1);
/// How long to wait for the last responses.
const LAST_RESPONSES_TIMEOUT: Duration = Duration::from_secs(5);

/// The part of the load that each node gets. The first node gets the most, and the i-th node 1/i of that.
#[must_use]
pub fn shares(nodes: usize) -> Vec<f64> {
    let weights: Vec<f64> = (1..=nodes).map(|i| 1.0 / i as f64).collect();
    let sum: f64 = weights.iter().sum();
    weights.into_iter().map(|w| w / sum).collect()
}

enum Report {
    Answered(Sample),
    Unsent,
    Failed(anyhow::Error),
}

/// The node that gets a part of the load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Target {
    pub node: usize,
    pub address: SocketAddr,
}

/// The running load.
pub struct Load {
    reports: mpsc::UnboundedReceiver<Report>,
    /// Where the requests for each node go.
    targets: Vec<watch::Sender<Target>>,
    // dropping the set stops the senders
    _tasks: JoinSet<()>,
}

impl Load {
    /// Starts the load, which lasts for the plan's time. Each request takes one token from the key `everybody` under
    /// the limit `demo`.
    #[must_use]
    pub fn start(plan: &Plan, nodes: &[SocketAddr]) -> Self {
        let (report, reports) = mpsc::unbounded_channel();
        // without a known limit, take the smallest that is usual
        let files = raise_file_limit().unwrap_or(256);
        let connections_max = CONNECTIONS_MAX.min(files / FILES_PER_CONNECTION);

        let start = Instant::now();
        let mut tasks = JoinSet::new();
        let mut targets = Vec::new();
        for (node, (address, share)) in nodes.iter().zip(shares(nodes.len())).enumerate() {
            let (due, queue) = mpsc::unbounded_channel();
            let target = watch::Sender::new(Target { node, address: *address });
            let lane = Lane {
                rate: plan.offered_per_second() * share,
                connections_max: (connections_max as f64 * share).ceil() as usize,
                start,
                target: target.subscribe(),
                queue: Mutex::new(queue),
                unanswered: AtomicUsize::new(0),
                report: report.clone(),
            };
            tasks.spawn(schedule(Arc::new(lane), due, plan.run_for));
            targets.push(target);
        }
        Self { reports, targets, _tasks: tasks }
    }

    /// Sends the requests for `node` to `target`. Those that fail at the previous target are retried there.
    pub(super) fn redirect(&self, node: usize, target: Target) {
        self.targets[node].send_replace(target);
    }

    /// Passes every response that arrives before `until` to `measure`.
    ///
    /// # Errors
    /// A node can't be reached, or its response is invalid.
    pub async fn collect(&mut self, until: Instant, measure: &mut Measure) -> anyhow::Result<()> {
        while let Ok(Some(report)) = timeout_at(until, self.reports.recv()).await {
            match report {
                Report::Answered(sample) => measure.take(sample),
                Report::Unsent => measure.miss(),
                Report::Failed(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Collects the last responses.
    ///
    /// # Errors
    /// The same as for [`Load::collect`].
    pub async fn finish(&mut self, measure: &mut Measure) -> anyhow::Result<()> {
        self.collect(Instant::now() + LAST_RESPONSES_TIMEOUT, measure).await
    }
}

/// The load for one node, which all its senders share.
struct Lane {
    /// Requests per second.
    rate: f64,
    connections_max: usize,
    start: Instant,
    target: watch::Receiver<Target>,
    /// The due requests that no sender has taken yet.
    queue: Mutex<mpsc::UnboundedReceiver<()>>,
    /// The due requests that have no response yet.
    unanswered: AtomicUsize,
    report: mpsc::UnboundedSender<Report>,
}

/// Queues each request when it is `due`, and adds a sender if all are busy.
async fn schedule(lane: Arc<Lane>, due: mpsc::UnboundedSender<()>, run_for: Duration) {
    let mut steps = interval(STEP);
    steps.set_missed_tick_behavior(MissedTickBehavior::Skip);

    let mut senders = JoinSet::new();
    let mut sent = 0u64;
    let mut passed = Duration::ZERO;
    while passed < run_for {
        steps.tick().await;
        passed = lane.start.elapsed().min(run_for);

        let wanted = (passed.as_secs_f64() * lane.rate) as u64;
        for _ in sent..wanted {
            if lane.unanswered.load(Relaxed) < lane.connections_max + WAITING_MAX {
                lane.unanswered.fetch_add(1, Relaxed);
                // the lane keeps the queue open
                let _ = due.send(());
            } else if lane.report.send(Report::Unsent).is_err() {
                return;
            }
        }
        sent = wanted;

        while senders.len() < lane.unanswered.load(Relaxed).min(lane.connections_max) {
            senders.spawn(send(Arc::clone(&lane)));
        }
    }

    drop(due);
    senders.join_all().await;
}

#[derive(Deserialize)]
struct Allowed {
    allowed: bool,
}

/// Sends requests, one at a time, until the queue ends.
async fn send(lane: Arc<Lane>) {
    let mut connection = None;
    while let Some(()) = { lane.queue.lock().await.recv().await } {
        let sent = lane.start.elapsed();
        let report = match check(&mut connection, &lane.target).await {
            Ok((node, allowed)) => Report::Answered(Sample { node, sent, answered: lane.start.elapsed(), allowed }),
            Err(error) => Report::Failed(error),
        };

        lane.unanswered.fetch_sub(1, Relaxed);
        if lane.report.send(report).is_err() {
            return;
        }
    }
}

/// Sends a check to the `current` target, over the `kept` connection if that leads there. Returns the node that has
/// responded, and whether the check is allowed.
async fn check(kept: &mut Option<Connection>, current: &watch::Receiver<Target>) -> anyhow::Result<(usize, bool)> {
    loop {
        let target = *current.borrow();
        let attempt = async {
            let connection = match kept.take().filter(|connection| connection.target == target) {
                Some(connection) => connection,
                None => Connection::open(target).await?,
            };
            ask(&mut kept.insert(connection).sender, target.address).await
        };

        let result = attempt.await;
        if result.is_ok() || target == *current.borrow() {
            return result.map(|allowed| (target.node, allowed));
        }
    }
}

struct Connection {
    target: Target,
    sender: SendRequest<Full<Bytes>>,
}

impl Connection {
    async fn open(target: Target) -> anyhow::Result<Self> {
        let address = target.address;
        let stream = TcpStream::connect(address).await.with_context(|| format!("cannot connect to {address}"))?;
        stream.set_nodelay(true)?;

        let (sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
        // ends when the sender is dropped
        tokio::spawn(connection);
        Ok(Self { target, sender })
    }
}

async fn ask(sender: &mut SendRequest<Full<Bytes>>, address: SocketAddr) -> anyhow::Result<bool> {
    const BODY: Bytes = Bytes::from_static(br#"{"limit":"demo","key":"everybody","cost":1}"#);
    let request = Request::post("/v1/check")
        .header("host", address.to_string())
        .header("content-type", "application/json")
        .body(Full::new(BODY))?;
    sender.ready().await?;
    let response = sender.send_request(request).await?;
    let status = response.status();
    let body = response.into_body().collect().await?.to_bytes();
    let decision: Allowed = serde_json::from_slice(&body)
        .with_context(|| format!("{address} answered {status}: {}", String::from_utf8_lossy(&body)))?;
    Ok(decision.allowed)
}

#[cfg(test)]
mod tests {
    use hyper::Response;
    use hyper::server::conn::http1::Builder;
    use hyper::service::service_fn;
    use spillgate_harness::daemon::DEADLINE;
    use tokio::net::TcpListener;
    use tokio::sync::Barrier;

    use super::*;

    /// A node that holds all its responses until it has that many `requests`.
    async fn hold(listener: TcpListener, requests: usize) {
        let all = Arc::new(Barrier::new(requests));
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            let all = Arc::clone(&all);
            let respond = move |_| {
                let all = Arc::clone(&all);
                async move {
                    all.wait().await;
                    anyhow::Ok(Response::new(Full::new(Bytes::from_static(br#"{"allowed":true}"#))))
                }
            };
            tokio::spawn(Builder::new().serve_connection(TokioIo::new(stream), service_fn(respond)));
        }
    }

    #[tokio::test]
    async fn requests_that_a_node_holds_do_not_keep_later_ones_from_being_sent() {
        const REQUESTS: usize = 2 * WAITING_MAX;
        let listener = spillgate_daemon::api::bind_tcp("127.0.0.1:0".parse().unwrap()).await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(hold(listener, REQUESTS));

        let plan = Plan {
            nodes: 1,
            rate: format!("{REQUESTS}/s").parse().unwrap(),
            burst: 1,
            accuracy: "bounded",
            on_partition: None,
            load: 1.0,
            run_for: Duration::from_secs(1),
            crash: false,
            stay: false,
        };
        let mut measure = Measure::new(plan.rate, plan.burst, plan.nodes);
        Load::start(&plan, &[address]).collect(Instant::now() + DEADLINE, &mut measure).await.unwrap();

        assert_eq!((measure.samples().len(), measure.unsent()), (REQUESTS, 0));
    }
}

//! Sends evenly spaced requests to each node over keep-alive connections. The rate doesn't depend on the responses.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::Request;
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use serde::Deserialize;
use tokio::net::TcpStream;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout_at};

use super::Plan;
use super::measure::{Measure, Sample};

/// Connections to each node, and therefore the most requests that it handles at once.
const CONNECTIONS: usize = 16;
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
        let start = Instant::now();
        let mut tasks = JoinSet::new();
        let mut targets = Vec::new();
        for (node, (address, share)) in nodes.iter().zip(shares(nodes.len())).enumerate() {
            let rate = plan.offered_per_second() * share;
            let (due, queue) = async_queue();
            let target = watch::Sender::new(Target { node, address: *address });
            for _ in 0..CONNECTIONS {
                tasks.spawn(send(target.subscribe(), start, queue.clone(), report.clone()));
            }
            tasks.spawn(schedule(rate, start, plan.run_for, due, report.clone()));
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

/// The due requests of a node, which all its senders share.
type Queue = std::sync::Arc<tokio::sync::Mutex<mpsc::Receiver<()>>>;

fn async_queue() -> (mpsc::Sender<()>, Queue) {
    let (due, queue) = mpsc::channel(WAITING_MAX);
    (due, std::sync::Arc::new(tokio::sync::Mutex::new(queue)))
}

/// Queues each request when it is due.
async fn schedule(
    rate: f64,
    start: Instant,
    run_for: Duration,
    due: mpsc::Sender<()>,
    report: mpsc::UnboundedSender<Report>,
) {
    let mut steps = interval(STEP);
    steps.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let mut sent = 0u64;
    loop {
        steps.tick().await;
        let passed = start.elapsed().min(run_for);
        let wanted = (passed.as_secs_f64() * rate) as u64;
        for _ in sent..wanted {
            if due.try_send(()).is_err() && report.send(Report::Unsent).is_err() {
                return;
            }
        }
        sent = wanted;
        if passed == run_for {
            return;
        }
    }
}

#[derive(Deserialize)]
struct Allowed {
    allowed: bool,
}

/// Sends requests, one at a time, until the queue ends.
async fn send(target: watch::Receiver<Target>, start: Instant, queue: Queue, report: mpsc::UnboundedSender<Report>) {
    let run = async {
        let mut connection = Connection::open(&target).await?;
        while let Some(()) = { queue.lock().await.recv().await } {
            let sent = start.elapsed();
            let allowed = connection.check(&target).await?;
            let sample = Sample { node: connection.target.node, sent, answered: start.elapsed(), allowed };
            if report.send(Report::Answered(sample)).is_err() {
                break;
            }
        }
        anyhow::Ok(())
    };
    if let Err(error) = run.await {
        // fails only after the demonstration has ended
        let _ = report.send(Report::Failed(error));
    }
}

struct Connection {
    target: Target,
    sender: SendRequest<Full<Bytes>>,
}

impl Connection {
    async fn open(current: &watch::Receiver<Target>) -> anyhow::Result<Self> {
        let target = *current.borrow();
        let address = target.address;
        let stream = TcpStream::connect(address).await.with_context(|| format!("cannot connect to {address}"))?;
        stream.set_nodelay(true)?;

        let (sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
        // ends when the sender is dropped
        tokio::spawn(connection);
        Ok(Self { target, sender })
    }

    /// Sends a check to the `current` target, and returns whether it is allowed.
    async fn check(&mut self, current: &watch::Receiver<Target>) -> anyhow::Result<bool> {
        loop {
            if self.target != *current.borrow() {
                *self = Self::open(current).await?;
            }

            let result = ask(&mut self.sender, self.target.address).await;
            if result.is_ok() || self.target == *current.borrow() {
                return result;
            }
        }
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

//! Sends requests to the daemons during the faults, and records what was granted and how long the responses took.

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde_json::Value;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::limits::{LIMITS, Limit};
use crate::daemon::{DEADLINE, Daemon, until};
use crate::http1::{Http1, Response, request};

/// The number of callers for each node. They overload the limits even if the machine is busy.
const CALLERS: usize = 4;
/// The pause of a caller between two rounds of requests. The first node gets most requests, so that shares are uneven.
const PAUSES_MS: [u64; 5] = [5, 20, 20, 30, 30];
/// How often to measure how late the machine runs a task.
const WITNESS_EVERY: Duration = Duration::from_millis(5);
/// A response that takes longer is late. From then on, the time is measured for which the machine did not run the node.
const LATE: Duration = Duration::from_millis(100);

/// A token that a caller was granted.
#[derive(Clone, Copy, Debug)]
pub struct Grant {
    pub limit: Limit,
    pub node: usize,
    /// The times of the request and of its response, since the start of the run.
    pub sent: Duration,
    pub answered: Duration,
    /// The same two times by the wall clock, since the epoch.
    pub wall: [Duration; 2],
}

/// What callers have seen since [`Load::take`] was last called.
#[derive(Debug, Default)]
pub struct Seen {
    pub grants: Vec<Grant>,
    pub responses: u64,
    /// The limits of requests without a response because the node's process ended. The node may have granted them.
    pub unanswered: Vec<Limit>,
    /// The longest wait for a response, without the time for which the test paused the node or the machine did not run
    /// it.
    pub slowest: Duration,
    /// The node that gave that response, and the response.
    pub slowest_response: String,
}

#[derive(Debug)]
struct Shared {
    begun: Instant,
    /// The address and the process of each node.
    nodes: Mutex<Vec<(SocketAddr, i32)>>,
    /// When each node was paused, and when it continued.
    halts: Mutex<Vec<(usize, Duration, Option<Duration>)>>,
    seen: Mutex<Seen>,
    /// The longest delay before the machine ran a task of this process. The daemons don't cause it.
    machine_late_us: AtomicU64,
    resting: AtomicBool,
    asking: AtomicU64,
}

/// The callers. They end when this is dropped.
pub struct Load {
    shared: Arc<Shared>,
    callers: JoinSet<()>,
}

impl Load {
    /// Starts some callers for each daemon.
    pub fn start(daemons: &[Daemon]) -> Self {
        let shared = Arc::new(Shared {
            begun: Instant::now(),
            nodes: Mutex::new(daemons.iter().map(|d| (d.http, d.pid())).collect()),
            halts: Mutex::default(),
            seen: Mutex::default(),
            machine_late_us: AtomicU64::new(0),
            resting: AtomicBool::new(false),
            asking: AtomicU64::new(0),
        });
        let mut callers = JoinSet::new();
        for caller in 0..CALLERS * daemons.len() {
            callers.spawn(shared.clone().call(caller % daemons.len()));
        }
        callers.spawn(shared.clone().witness());
        Self { shared, callers }
    }

    /// The time since the start.
    pub fn now(&self) -> Duration {
        self.shared.begun.elapsed()
    }

    /// Tells the callers that a node has restarted at another address.
    pub fn moved(&self, node: usize, to: &Daemon) {
        self.shared.nodes.lock().unwrap()[node] = (to.http, to.pid());
    }

    /// Records that a node is paused, or that it continues.
    pub fn halt(&self, node: usize, stands: bool) {
        let now = self.now();
        let mut halts = self.shared.halts.lock().unwrap();
        if stands {
            halts.push((node, now, None));
        } else if let Some(halt) = halts.iter_mut().rev().find(|h| h.0 == node) {
            halt.2 = Some(now);
        }
    }

    /// Stops the callers and waits until no request is open.
    pub async fn rest(&self) {
        self.shared.resting.store(true, Relaxed);
        until("nobody asks", async || self.shared.asking.load(Relaxed) == 0).await;
    }

    pub fn go_on(&self) {
        self.shared.resting.store(false, Relaxed);
    }

    /// Counts such grants since [`Self::take`] was last called.
    pub fn count(&self, such: impl Fn(&&Grant) -> bool) -> usize {
        self.shared.seen.lock().unwrap().grants.iter().filter(such).count()
    }

    /// Returns what was seen since the last call, and the machine's longest delay.
    pub fn take(&self) -> (Seen, Duration) {
        let late = Duration::from_micros(self.shared.machine_late_us.swap(0, Relaxed));
        (std::mem::take(&mut self.shared.seen.lock().unwrap()), late)
    }

    /// Ends the callers. Panics if one of them has panicked.
    pub async fn finish(mut self) {
        self.rest().await;
        if let Some(Err(ended)) = self.callers.try_join_next() {
            panic!("{ended}");
        }
        self.callers.shutdown().await;
    }
}

impl Shared {
    async fn witness(self: Arc<Self>) {
        loop {
            let due = Instant::now() + WITNESS_EVERY;
            sleep(WITNESS_EVERY).await;
            self.machine_late_us.fetch_max(u64::try_from(due.elapsed().as_micros()).unwrap(), Relaxed);
        }
    }

    async fn call(self: Arc<Self>, node: usize) {
        let mut connection = None;
        loop {
            self.asking.fetch_add(1, Relaxed);
            // checks `resting` after it has added itself to `asking`, so that `rest` also waits for this caller
            if !self.resting.load(Relaxed) {
                for limit in LIMITS {
                    self.ask(node, limit, &mut connection).await;
                }
            }
            self.asking.fetch_sub(1, Relaxed);
            sleep(Duration::from_millis(PAUSES_MS[node % PAUSES_MS.len()])).await;
        }
    }

    async fn ask(&self, node: usize, limit: Limit, connection: &mut Option<Http1<TcpStream>>) {
        let (address, pid) = self.nodes.lock().unwrap()[node];
        if connection.is_none() {
            // fails while the node is down; the socket of a paused process still accepts connections
            *connection = Http1::try_tcp(address).await;
        }
        let Some(http) = connection else { return };

        let body = format!(r#"{{"limit":"{}","key":"k"}}"#, limit.name());
        let bytes = request("POST", "/v1/check", &[("content-type", "application/json")], body.as_bytes());
        let sent = self.begun.elapsed();
        let wall_sent = wall();
        http.send_or_fail(bytes).await;
        let waiting = timeout(DEADLINE, response_of(pid, http)).await;
        let (response, kept) = waiting.unwrap_or_else(|_| panic!("node {node} is dumb"));
        let answered = self.begun.elapsed();
        let wall_answered = wall();

        let mut seen = self.seen.lock().unwrap();
        let Some(response) = response else {
            seen.unanswered.push(limit);
            *connection = None;
            return;
        };
        seen.responses += 1;
        let took = (answered - sent).saturating_sub(self.halted(node, sent, answered) + kept);
        if took > seen.slowest {
            (seen.slowest, seen.slowest_response) = (took, format!("node {node}: {}", response.text()));
        }

        match response.status {
            200 if response.json()["allowed"] == Value::Bool(true) => {
                seen.grants.push(Grant { limit, node, sent, answered, wall: [wall_sent, wall_answered] });
            }
            200 => {}
            // the node is shutting down
            503 => *connection = None,
            other => panic!("node {node} answers {other}: {}", response.text()),
        }
    }

    /// How much of that time the node was paused.
    fn halted(&self, node: usize, from: Duration, to: Duration) -> Duration {
        let halts = self.halts.lock().unwrap();
        let overlap = |(_, begin, end): &(usize, Duration, Option<Duration>)| {
            end.unwrap_or(to).min(to).saturating_sub((*begin).max(from))
        };
        halts.iter().filter(|h| h.0 == node).map(overlap).sum()
    }
}

/// Returns the response, or `None` if the process ended without one. Also returns for how long the machine did not run
/// the process after the response was late.
async fn response_of(pid: i32, http: &mut Http1<TcpStream>) -> (Option<Response>, Duration) {
    let mut response = pin!(http.response_or_end());
    if let Ok(response) = timeout(LATE, &mut response).await {
        return (response, Duration::ZERO);
    }
    let before = kept_from_running(pid);
    let response = response.await;
    (response, kept_from_running(pid).saturating_sub(before))
}

/// How long the threads of a process were ready to run while others ran. This is the sum over all threads, because one
/// may wait for another. With three of these tests at a time on two cores, a thread that held the lock of a shard did
/// not run for 1.2 s.
fn kept_from_running(pid: i32) -> Duration {
    // the process may have ended
    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let waited = |thread: std::fs::DirEntry| {
        let times = std::fs::read_to_string(thread.path().join("schedstat")).ok()?;
        times.split_whitespace().nth(1)?.parse().ok()
    };
    threads.filter_map(waited).map(Duration::from_nanos).sum()
}

fn wall() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap()
}

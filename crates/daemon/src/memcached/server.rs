//! One server: its state, and the task that keeps its connection and serves its jobs.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use indexmap::IndexMap;
use parking_lot::Mutex;
use spillgate_config::MemcachedSection;
use spillgate_core::internals::requests::SharedRequest;
use spillgate_responses::MemcachedServer;
use tokio::sync::{mpsc, oneshot};
use tokio::time::sleep;

use super::connection::{Connection, Name, Written};
use super::health::Health;
use super::job::{Job, Reply};
use super::probe::{Flaw, Probe, warning_of_name};
use super::round::{Decided, Step, Waiting};
use crate::driver::Driver;
use crate::timeout::within;

/// The most counts in a round, so that a busy server still responds in time.
const ROUND_COUNTS_MAX: usize = 128;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const RECONNECT_AFTER: Duration = Duration::from_millis(100);
const PROBE_EVERY: Duration = Duration::from_secs(1);
/// When a server is back, the peers get this time to connect and to write their probes.
const PEERS_AWAITED: Duration = Duration::from_secs(3);
/// A node that has lost all races for so long decides by itself. Claims prevent that, unless clocks differ.
const RACING_MAX: Duration = Duration::from_millis(500);

/// What callers share with a server's [`Worker`].
pub(super) struct Server {
    address: String,
    pub hash: u128,
    queue: mpsc::UnboundedSender<Job>,
    health: Mutex<Health>,
    probe: Probe,
    answered: AtomicU64,
    failed: AtomicU64,
    lost_races: AtomicU64,
}

impl Server {
    pub fn send(
        &self,
        name: u128,
        requests: Vec<SharedRequest>,
        is_trial: bool,
    ) -> impl Future<Output = Option<Reply>> + use<> {
        let (caller, reply) = oneshot::channel();
        // a job that is not sent is dropped, which ends the wait
        let _ = self.queue.send(Job { name, requests, is_trial, caller: Some(caller) });
        async { reply.await.ok() }
    }

    pub fn view(&self) -> MemcachedServer {
        MemcachedServer {
            answered: self.answered.load(Relaxed),
            failed: self.failed.load(Relaxed),
            lost_races: self.lost_races.load(Relaxed),
            ..self.health.lock().view()
        }
    }

    async fn connect(&self, section: &MemcachedSection) -> Option<Connection> {
        self.open(section).await.inspect_err(|error| self.health.lock().note_down(error.to_string())).ok()
    }

    /// Opens a connection on which the server responds to a probe in time.
    async fn open(&self, section: &MemcachedSection) -> io::Result<Connection> {
        let timeout = CONNECT_TIMEOUT + self.probe.timeout;
        let mut connection = within(timeout, Connection::open(&self.address, section.tls.as_ref())).await?;
        within(timeout, connection.read(&[0])).await.map_err(|error| with_tls_hint(error, section))?;
        self.run_probe(&mut connection, false).await?;

        // a node with peers reads their probes instead
        let name_warning = if self.probe.driver.node().limiter().is_clustered() {
            None
        } else {
            within(timeout, warning_of_name(&self.address)).await.unwrap_or_default()
        };
        self.health.lock().note_up(name_warning);
        Ok(connection)
    }

    async fn run_probe(&self, connection: &mut Connection, expects_peers: bool) -> io::Result<()> {
        let flaw = self.probe.run(connection).await?.filter(|flaw| expects_peers || !matches!(flaw, Flaw::Lacks(_)));
        self.health.lock().note_probe(flaw.as_ref().map(Flaw::explain));
        Ok(())
    }
}

/// Adds a hint to the error of a connection's first command, unless the server has responded with text.
fn with_tls_hint(error: io::Error, section: &MemcachedSection) -> io::Error {
    if matches!(error.kind(), io::ErrorKind::Other | io::ErrorKind::TimedOut) {
        return error;
    }

    let hint =
        if section.tls.is_some() { "does it want a client certificate?" } else { "if it wants TLS, set tls = true" };
    io::Error::other(format!("{error}; {hint}"))
}

/// Serves the jobs of one server.
pub(super) struct Worker {
    server: Arc<Server>,
    section: MemcachedSection,
    driver: Driver,
    first_connection: Option<Connection>,
    queue: mpsc::UnboundedReceiver<Job>,
    /// The counts of the next round.
    waiting: IndexMap<u128, Waiting>,
}

impl Worker {
    /// Makes the first attempt to connect.
    pub async fn connect(address: &str, cluster: &str, section: &MemcachedSection, driver: &Driver) -> Self {
        let (sender, queue) = mpsc::unbounded_channel();
        let server = Arc::new(Server {
            address: address.to_owned(),
            hash: super::hash(address),
            queue: sender,
            health: Mutex::new(Health::new(address)),
            probe: Probe { cluster: cluster.to_owned(), driver: driver.clone(), timeout: section.timeout.into() },
            answered: AtomicU64::new(0),
            failed: AtomicU64::new(0),
            lost_races: AtomicU64::new(0),
        });
        let first_connection = server.connect(section).await;
        Self {
            server,
            section: section.clone(),
            driver: driver.clone(),
            first_connection,
            queue,
            waiting: IndexMap::new(),
        }
    }

    pub fn server(&self) -> Arc<Server> {
        Arc::clone(&self.server)
    }

    pub async fn run(mut self) {
        let mut pause = RECONNECT_AFTER;
        loop {
            let (mut connection, peers_awaited) = match self.first_connection.take() {
                Some(connection) => (connection, Duration::ZERO),
                None => (self.reconnect(pause).await, PEERS_AWAITED),
            };
            let opened = Instant::now();
            let Err(error) = self.serve(&mut connection, opened + peers_awaited).await;
            pause = RECONNECT_AFTER.saturating_sub(opened.elapsed());

            self.server.health.lock().note_down(error.to_string());
            let jobs: usize = self.waiting.drain(..).map(|(_, waiting)| waiting.jobs.len()).sum();
            self.server.failed.fetch_add(jobs as u64, Relaxed);
        }
    }

    /// Tries to connect after `pause`, until it succeeds. Meanwhile, each job goes back to the node at once.
    async fn reconnect(&mut self, pause: Duration) -> Connection {
        let mut connecting = std::pin::pin!(async {
            if !pause.is_zero() {
                sleep(pause).await;
            }
            loop {
                match self.server.connect(&self.section).await {
                    Some(connection) => return connection,
                    None => sleep(RECONNECT_AFTER).await,
                }
            }
        });
        loop {
            tokio::select! {
                biased;
                connection = &mut connecting => return connection,
                _ = self.queue.recv() => {
                    self.server.failed.fetch_add(1, Relaxed);
                }
            }
        }
    }

    /// Serves jobs and probes the server until the connection fails. The peers' probes must be there from `peers_due` on.
    async fn serve(&mut self, connection: &mut Connection, peers_due: Instant) -> io::Result<std::convert::Infallible> {
        let timeout = Duration::from(self.section.timeout);
        let mut probed = Instant::now();
        let mut members = self.driver.node().summary().members;
        loop {
            let members_before = std::mem::replace(&mut members, self.driver.node().summary().members);
            if probed.elapsed() >= PROBE_EVERY || members != members_before {
                self.server.run_probe(connection, Instant::now() >= peers_due).await?;
                probed = Instant::now();
            }

            if self.waiting.is_empty() {
                tokio::select! {
                    biased;
                    error = connection.closed() => return Err(error),
                    Some(job) = self.queue.recv() => self.add(job),
                    () = sleep(PROBE_EVERY.saturating_sub(probed.elapsed())) => continue,
                }
            }
            while self.waiting.len() < ROUND_COUNTS_MAX
                && let Ok(job) = self.queue.try_recv()
            {
                self.add(job);
            }
            self.round(connection, timeout).await?;
        }
    }

    fn add(&mut self, job: Job) {
        self.waiting.entry(job.name).or_insert_with(Waiting::new).jobs.push(job);
    }

    /// Reads all waiting counts, and writes those that change. A count that another node has changed meanwhile stays.
    async fn round(&mut self, connection: &mut Connection, timeout: Duration) -> io::Result<()> {
        let names: Vec<u128> = self.waiting.keys().copied().collect();
        let asked = Instant::now();
        let mut values = within(timeout, connection.read(&names)).await?;
        let trip = asked.elapsed();
        let now = self.driver.now();

        let mut writes = Vec::new();
        let mut decisions = Vec::new();
        for name in names {
            let stored = match values.remove(&name).transpose() {
                Ok(stored) => stored,
                Err(why) => {
                    self.give_up(name, &format!("can't be read: {why}"));
                    continue;
                }
            };

            let waiting = &mut self.waiting[&name];
            if waiting.since.elapsed() > RACING_MAX + 4 * timeout {
                self.give_up(
                    name,
                    "is always changed by other nodes first; the server is slow, or their clocks differ",
                );
                continue;
            }

            let (decided, write) = match waiting.step(stored.as_ref(), trip, self.driver.node().limiter(), now) {
                Ok(Step::Write(decided, write)) => (Some(decided), write),
                Ok(Step::Wait(Some(claim))) => (None, claim),
                Ok(Step::Wait(None)) => continue,
                Ok(Step::Reply(decided)) => {
                    self.reply(name, decided);
                    continue;
                }
                Err(error) => {
                    self.give_up(name, &format!("has {error}"));
                    continue;
                }
            };
            writes.push((name, write));
            decisions.push((name, decided));
        }

        let results = within(timeout, connection.write(&writes)).await?;
        for ((name, decided), written) in decisions.into_iter().zip(results) {
            match (written, decided) {
                (Written::Rejected(why), _) => self.give_up(name, &format!("can't be written: {why}")),
                (Written::Stored, Some(decided)) => self.reply(name, decided),
                (Written::Outdated, Some(_)) => {
                    self.waiting[&name].losses += 1;
                    self.server.lost_races.fetch_add(1, Relaxed);
                }
                (_, None) => {}
            }
        }
        Ok(())
    }

    fn reply(&mut self, name: u128, decided: Decided) {
        let Some(waiting) = self.waiting.swap_remove(&name) else { return };
        self.server.answered.fetch_add(waiting.jobs.len() as u64, Relaxed);
        waiting.reply(decided, self.driver.node().limiter(), &self.server.queue, self.driver.now());
    }

    /// Lets the node decide the jobs of one count. `why` follows the name of its key.
    fn give_up(&mut self, name: u128, why: &str) {
        let Some(waiting) = self.waiting.swap_remove(&name) else { return };
        self.server.failed.fetch_add(waiting.jobs.len() as u64, Relaxed);

        let error = format!("the key {} of limit {} {why}", Name(name), waiting.jobs[0].requests[0].rule.limit());
        self.server.health.lock().note_key_error(error);
    }
}

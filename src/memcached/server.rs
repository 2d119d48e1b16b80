//! One server: its state, and the task that keeps its connection and serves its jobs.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use indexmap::IndexMap;
use parking_lot::Mutex;
use spillgate_core::requests::SharedRequest;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, timeout};

use super::connection::{Connection, Name, Written};
use super::job::{Job, Reply};
use super::round::{Decided, Step, Waiting};
use crate::config::MemcachedSection;
use crate::driver::Driver;
use crate::responses::MemcachedServer;

/// The most counts in a round, so that a busy server still responds in time.
const ROUND_COUNTS_MAX: usize = 128;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const RECONNECT_AFTER: Duration = Duration::from_millis(100);
/// How often an idle connection is tested.
const PING_EVERY: Duration = Duration::from_secs(1);
/// A node that has lost all races for so long decides by itself. Claims prevent that, unless clocks differ.
const RACING_MAX: Duration = Duration::from_millis(500);
/// An error about a single key is shown for so long. No other one is logged meanwhile.
const ERROR_SHOWN: Duration = Duration::from_secs(60);

/// What callers share with a server's [`Worker`].
pub(super) struct Server {
    address: String,
    pub hash: u128,
    queue: mpsc::UnboundedSender<Job>,
    is_up: AtomicBool,
    error: Mutex<Option<(String, Instant)>>,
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
            address: self.address.clone(),
            state: if self.is_up.load(Relaxed) { "up" } else { "down" }.to_owned(),
            last_error: self.recent_error(),
            answered: self.answered.load(Relaxed),
            failed: self.failed.load(Relaxed),
            lost_races: self.lost_races.load(Relaxed),
        }
    }

    fn recent_error(&self) -> Option<String> {
        self.error.lock().as_ref().filter(|(_, at)| at.elapsed() < ERROR_SHOWN).map(|(text, _)| text.clone())
    }

    fn note_down(&self, error: &io::Error) {
        let text = error.to_string();
        if self.is_up.swap(false, Relaxed) || self.recent_error().as_ref() != Some(&text) {
            tracing::warn!(server = self.address, error = text, "Memcached fails: the node decides for its keys");
        }
        *self.error.lock() = Some((text, Instant::now()));
    }

    fn note_up(&self) {
        tracing::info!(server = self.address, "Memcached answers");
        *self.error.lock() = None;
        self.is_up.store(true, Relaxed);
    }

    /// Opens a connection on which the server responds in time.
    async fn connect(&self, section: &MemcachedSection) -> Option<Connection> {
        let patience = Duration::from(section.timeout);
        let opening = async {
            let mut connection =
                within(CONNECT_TIMEOUT + patience, Connection::open(&self.address, section.tls.as_ref())).await?;
            within(patience, connection.ping()).await.map(|()| connection)
        };
        opening.await.inspect(|_| self.note_up()).inspect_err(|error| self.note_down(error)).ok()
    }
}

/// Waits for `time` in two halves, so that a pause of this process uses up only one of them.
async fn within<T>(time: Duration, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let mut work = std::pin::pin!(work);
    for _ in 0..2 {
        if let Ok(result) = timeout(time / 2, &mut work).await {
            return result;
        }
    }
    Err(io::Error::other(format!("no response within {time:?}")))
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
    pub async fn connect(address: &str, section: &MemcachedSection, driver: &Driver) -> Self {
        let (sender, queue) = mpsc::unbounded_channel();
        let server = Arc::new(Server {
            address: address.to_owned(),
            hash: super::hash(address),
            queue: sender,
            is_up: AtomicBool::new(false),
            error: Mutex::new(None),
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
        loop {
            let mut connection = match self.first_connection.take() {
                Some(connection) => connection,
                None => self.reconnect().await,
            };
            let Err(error) = self.serve(&mut connection).await;
            self.server.note_down(&error);
            let jobs: usize = self.waiting.drain(..).map(|(_, waiting)| waiting.jobs.len()).sum();
            self.server.failed.fetch_add(jobs as u64, Relaxed);
        }
    }

    /// Tries to connect until it succeeds. Meanwhile, each job goes back to the node at once.
    async fn reconnect(&mut self) -> Connection {
        let mut connecting = std::pin::pin!(async {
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

    async fn serve(&mut self, connection: &mut Connection) -> io::Result<std::convert::Infallible> {
        let patience = Duration::from(self.section.timeout);
        loop {
            while self.waiting.is_empty() {
                tokio::select! {
                    biased;
                    error = connection.closed() => return Err(error),
                    Some(job) = self.queue.recv() => self.add(job),
                    () = sleep(PING_EVERY) => within(patience, connection.ping()).await?,
                }
            }
            while self.waiting.len() < ROUND_COUNTS_MAX
                && let Ok(job) = self.queue.try_recv()
            {
                self.add(job);
            }
            self.round(connection, patience).await?;
        }
    }

    fn add(&mut self, job: Job) {
        self.waiting.entry(job.name).or_insert_with(Waiting::new).jobs.push(job);
    }

    /// Reads all waiting counts, and writes those that change. A count that another node has changed meanwhile stays.
    async fn round(&mut self, connection: &mut Connection, patience: Duration) -> io::Result<()> {
        let names: Vec<u128> = self.waiting.keys().copied().collect();
        let asked = Instant::now();
        let stored = within(patience, connection.read(&names)).await?;
        let trip = asked.elapsed();
        let now = self.driver.now();
        let mut writes = Vec::new();
        let mut decisions = Vec::new();
        for name in names {
            let waiting = &mut self.waiting[&name];
            if waiting.since.elapsed() > RACING_MAX + 4 * patience {
                self.give_up(
                    name,
                    "is always changed by other nodes first; the server is slow, or their clocks differ",
                );
                continue;
            }
            let (decided, write) = match waiting.step(stored.get(&name), trip, self.driver.node().limiter(), now) {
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
        let results = within(patience, connection.write(&writes)).await?;
        for ((name, decided), written) in decisions.into_iter().zip(results) {
            match (written, decided) {
                (Written::Refused(why), _) => self.give_up(name, &format!("can't be written: {why}")),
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
        if self.server.recent_error().is_none() {
            let error = format!("the key {} of limit {} {why}", Name(name), waiting.jobs[0].requests[0].rule.limit());
            tracing::warn!(server = self.server.address, error, "Memcached fails for a key: the node decides");
            *self.server.error.lock() = Some((error, Instant::now()));
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_pause_of_this_process_is_no_timeout_of_the_server() {
        let patience = Duration::from_millis(20);
        let mut waiting = std::pin::pin!(within(patience, std::future::pending::<io::Result<()>>()));
        for time in [100 * patience, patience] {
            assert!(waiting.as_mut().now_or_never().is_none());
            advance(time).await;
        }
        assert!(waiting.now_or_never().is_some_and(|result| result.is_err()));
    }
}

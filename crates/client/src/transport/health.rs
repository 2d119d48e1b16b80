//! Tells a daemon that hangs from a slow request and from a blocked runtime.

use std::convert::Infallible;
use std::mem;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use http::Method;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use super::endpoint::Endpoint;
use crate::error::NoResponse;

/// How long a request may take while the daemon responds to others, unless its timeout is longer. The daemon holds a
/// request for up to this time while it asks its peers.
const SLOW_REQUEST_MAX: Duration = Duration::from_secs(1);
/// The least and the most time that a probe waits before it is repeated on a new connection.
const PROBE_TIMES: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(10));
/// For how long silence shows no hang, after the daemon has closed a connection. While systemd restarts it, new
/// connections wait in its listening socket.
const RESTART_TIME: Duration = Duration::from_secs(1);

/// The least silence that ends a request in the daemon's queue. A short pause must not start all queued work at once.
const QUEUE_SILENCE: Duration = Duration::from_secs(2);
/// A probe with DNS and TLS needs several turns of a busy runtime, so its timeout has that many steps of [`sleep_awake`].
const PROBE_STEPS: u32 = 4;

/// What the connections of one runtime know about the daemon.
#[derive(Debug, Default)]
pub(super) struct Health {
    state: Mutex<State>,
    /// Asks [`Health::monitor`] for a probe.
    probe_wanted: Notify,
    /// Lets one of the requests that wait send a probe for all.
    watching: tokio::sync::Mutex<()>,
}

#[derive(Debug, Default)]
struct State {
    responses: u64,
    /// The longest timeout that has passed since the last response.
    silent_for: Option<Duration>,
    /// When the daemon has last closed a connection.
    closed_at: Option<Instant>,
    /// Whether [`Health::take_close`] has yet to return that.
    is_close_new: bool,
}

impl State {
    fn may_be_restarting(&self) -> bool {
        self.closed_at.is_some_and(|at| at.elapsed() < RESTART_TIME)
    }
}

impl Health {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records a response.
    pub fn heard(&self) {
        let mut state = self.state();
        state.responses += 1;
        state.silent_for = None;
    }

    /// Records that the daemon has closed a connection.
    pub fn note_close(&self) {
        let mut state = self.state();
        state.closed_at = Some(Instant::now());
        state.is_close_new = true;
    }

    /// Whether the daemon has just closed a connection. Returns true once for each close.
    pub fn take_close(&self) -> bool {
        let mut state = self.state();
        mem::take(&mut state.is_close_new) && state.may_be_restarting()
    }

    /// Whether the daemon has already been silent for `timeout`.
    pub fn hangs(&self, timeout: Duration) -> bool {
        self.state().silent_for >= Some(timeout)
    }

    /// Completes when a request that begins now is overdue. The daemon hangs if it has responded to nothing, not even to
    /// a probe, in the second half of the timeout. The caller must poll its socket before it polls this.
    pub async fn overdue(&self, timeout: Duration) {
        let start = Instant::now();
        loop {
            sleep_awake(timeout / 2).await;
            let responses = self.state().responses;
            self.probe_wanted.notify_one();
            sleep_awake(timeout / 2).await;
            if self.note_silence(responses, timeout) || start.elapsed() >= SLOW_REQUEST_MAX {
                return;
            }
        }
    }

    /// Completes if the daemon hangs while a request that begins now may wait. Returns for how long it was silent.
    pub async fn watch(&self, endpoint: &Endpoint, timeout: Duration) -> Duration {
        let mut silence = timeout;
        while !self.stays_silent(endpoint, silence).await {
            silence = timeout.max(QUEUE_SILENCE);
        }
        silence
    }

    /// Whether the daemon responds to nothing for `time`, and not to a probe in its second half. A connection that fails
    /// shows no hang.
    async fn stays_silent(&self, endpoint: &Endpoint, time: Duration) -> bool {
        let responses = self.state().responses;
        sleep_awake(time / 2).await;

        let _turn = self.watching.lock().await;
        if self.state().responses == responses && !self.hangs(time) {
            let second_half = async {
                for _ in 0..PROBE_STEPS {
                    sleep_awake(time / 2 / PROBE_STEPS).await;
                }
            };
            tokio::select! {
                biased;
                probed = Box::pin(probe(endpoint)) => match probed {
                    Ok(()) => self.heard(),
                    Err(_) => return false,
                },
                () = second_half => {}
            }
        }
        self.note_silence(responses, time)
    }

    /// Records a hang of that `time`, unless the number of `responses` has grown or the daemon may be restarting. Returns
    /// whether it has recorded one.
    fn note_silence(&self, responses: u64, time: Duration) -> bool {
        let mut state = self.state();
        let is_silent = state.responses == responses && !state.may_be_restarting();
        if is_silent {
            state.silent_for = state.silent_for.max(Some(time));
            self.probe_wanted.notify_one();
        }
        is_silent
    }

    /// Probes the daemon whenever a probe is wanted, until it responds or the connection fails.
    pub async fn monitor(&self, endpoint: &Endpoint) -> Infallible {
        loop {
            self.probe_wanted.notified().await;
            let timeout = self.state().silent_for.unwrap_or_default().clamp(PROBE_TIMES.0, PROBE_TIMES.1);
            tokio::select! {
                biased;
                probed = probe(endpoint) => match probed {
                    Ok(()) => self.heard(),
                    // requests fail as quickly by themselves, and they name the cause
                    Err(_) => self.state().silent_for = None,
                },
                () = async { sleep_awake(timeout / 2).await; sleep_awake(timeout / 2).await } => {
                    if self.state().silent_for.is_some() {
                        self.probe_wanted.notify_one();
                    }
                }
            }
        }
    }
}

/// Sends a request that charges nothing. Any response shows that the daemon runs.
async fn probe(endpoint: &Endpoint) -> Result<(), NoResponse> {
    let mut connection = endpoint.connect().await?;
    connection.writer.unsent = endpoint.request(&Method::GET, "/healthz", &http::HeaderMap::new(), &[]).into();
    connection.writer.send().await;
    connection.reader.receive(false).await.map(drop)
}

/// Sleeps in two steps. However long the runtime is blocked or the process is paused, that uses up only one step, and
/// the runtime polls its sockets before the next one ends.
async fn sleep_awake(time: Duration) {
    sleep(time / 2).await;
    sleep(time / 2).await;
}

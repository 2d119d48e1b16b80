//! Writes a batch of requests to one connection, and hands out their responses.

use std::collections::VecDeque;
use std::future::pending;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::connection::Connection;
use super::endpoint::Endpoint;
use super::health::Health;
use super::job::{Failure, Job, Timing};
use super::response::Received;
use crate::error::NoResponse;

/// How long late responses are awaited. A lease that is granted later still is counted until it expires.
const LINGER_MAX: Duration = Duration::from_secs(60);

/// What remains of an exchange.
pub(super) enum Outcome {
    /// All requests are answered, and the connection may carry more.
    Idle(Connection),
    /// The connection is gone. Each request without a response has got a failure.
    Ended,
}

/// Sends `jobs` with one write, on `idle` or on a new connection. The timeout of each begins when the one before it is
/// answered.
pub(super) async fn exchange(
    endpoint: &Endpoint,
    health: &Health,
    idle: Option<Connection>,
    mut jobs: VecDeque<Job>,
    timeout: Duration,
) -> Outcome {
    let connected = match idle {
        Some(connection) => Ok(connection),
        // boxed, because a handshake is much larger than the rest of this future
        None => tokio::select! {
            biased;
            connected = Box::pin(endpoint.connect()) => connected,
            () = health.overdue(timeout) => Err(NoResponse::Timeout(timeout)),
        },
    };
    let mut connection = match connected {
        Ok(connection) => connection,
        Err(cause) => return fail(&mut jobs, &Failure::Unsent(cause)),
    };

    jobs.retain(|job| !job.is_cancelled());
    connection.writer.unsent = jobs.iter().map(|job| &job.request[..]).collect::<Vec<_>>().concat().into();

    while let Some(mut job) = jobs.pop_front() {
        match receive(&mut connection, &mut job, endpoint, health).await {
            Ok(Received { response, is_last }) => {
                health.heard();
                job.respond(response);
                if is_last {
                    health.note_close();
                    return fail(&mut jobs, &Failure::Closed);
                }
            }
            Err(error) => {
                jobs.push_front(job);
                let outcome = fail(&mut jobs, &Failure::Lost(error.clone()));
                if matches!(error, NoResponse::Timeout(_)) {
                    tokio::spawn(linger(connection, jobs));
                } else {
                    health.note_close();
                }
                return outcome;
            }
        }
    }
    Outcome::Idle(connection)
}

pub(super) fn fail(jobs: &mut VecDeque<Job>, failure: &Failure) -> Outcome {
    jobs.iter_mut().for_each(|job| job.fail(failure.clone()));
    Outcome::Ended
}

/// Waits for the response to `job`, which is the next one.
async fn receive(
    connection: &mut Connection,
    job: &mut Job,
    endpoint: &Endpoint,
    health: &Health,
) -> Result<Received, NoResponse> {
    let Connection { reader, writer } = connection;
    let Timing { timeout, wait, is_watched, .. } = job.timing;
    let is_head = job.is_head();

    let overdue = async {
        let mut is_cancelled = false;
        if !wait.is_zero() {
            tokio::select! {
                biased;
                () = writer.keep_sending() => {}
                () = job.cancelled() => is_cancelled = true,
                () = sleep(wait) => {}
                silence = health.watch(endpoint, timeout), if is_watched => return silence,
            }
        }

        let writing = async {
            writer.send().await;
            if is_cancelled {
                writer.close().await;
            }
            pending().await
        };
        tokio::select! {
            biased;
            () = writing => {}
            () = health.overdue(timeout) => {}
        }
        timeout.saturating_add(wait)
    };

    tokio::select! {
        biased;
        received = reader.receive(is_head) => received,
        silence = overdue => Err(NoResponse::Timeout(silence)),
    }
}

/// Reads the responses that come after a timeout, for as long as a caller wants one. So late leases can be released.
async fn linger(Connection { mut reader, mut writer }: Connection, mut jobs: VecDeque<Job>) {
    let late = async {
        writer.close().await;
        while let Some(is_head) = jobs.front().map(Job::is_head) {
            let forgotten = async {
                for job in &mut jobs {
                    job.forgotten().await;
                }
            };
            let received = tokio::select! {
                received = reader.receive(is_head) => received,
                () = forgotten => return,
            };
            let (Ok(received), Some(job)) = (received, jobs.pop_front()) else { return };
            job.respond(received.response);
        }
    };
    drop(timeout(LINGER_MAX, late).await);
}

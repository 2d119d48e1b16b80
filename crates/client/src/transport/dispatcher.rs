//! The task that queues the requests of one runtime, and assigns them to connections.

use std::pin::pin;
use std::sync::Arc;

use futures_util::future::poll_immediate;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep_until};

use super::endpoint::Endpoint;
use super::exchange::{Outcome, exchange, fail};
use super::health::Health;
use super::idle::Idle;
use super::job::{Failure, Job};
use super::queues::{Batch, Queues};

/// Handles the jobs from `incoming` until it closes.
pub(super) async fn run(endpoint: Arc<Endpoint>, mut incoming: UnboundedReceiver<Job>) {
    let endpoint = &*endpoint;
    let health = &Health::default();
    let mut monitor = pin!(health.monitor(endpoint));
    let mut queues = Queues::default();
    let mut idle = Idle::default();
    let mut exchanges = FuturesUnordered::new();

    loop {
        let alarm = queues.next_start().into_iter().chain(idle.next_sweep).min();
        tokio::select! {
            biased;
            never = &mut monitor => match never {},
            Some((batch, outcome)) = exchanges.next() => {
                let Batch { lane, .. } = batch;
                match outcome {
                    Outcome::Idle(connection) => idle.put(lane, connection, health),
                    // the others may be as dead, and a request can't find that out without risk
                    Outcome::Ended => idle = Idle::default(),
                }
                queues.finish(batch);
            }
            job = incoming.recv() => {
                let Some(job) = job else { return };
                queues.of(&job).push_back(job);
                // other tasks can add their requests meanwhile, and the runtime notices connections that were closed
                yield_now().await;
                while let Ok(job) = incoming.try_recv() {
                    queues.of(&job).push_back(job);
                }
                // the daemon may have answered a probe while the runtime was not running
                let _ = poll_immediate(&mut monitor).await;
            }
            () = async { sleep_until(alarm.unwrap_or_else(Instant::now)).await }, if alarm.is_some() => {}
        }

        idle.sweep(health);
        while let Some((batch, mut jobs)) = queues.start(health) {
            let connection = idle.take(batch.lane, health);
            if connection.is_none() && health.take_close() {
                fail(&mut jobs, &Failure::Closed);
                queues.finish(batch);
                continue;
            }
            exchanges.push(async move { (batch, exchange(endpoint, health, connection, jobs, batch.timeout).await) });
        }
    }
}

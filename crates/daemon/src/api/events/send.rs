//! Sends the queued events to one webhook.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use spillgate_core::time::Nanos;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::api::Api;
use crate::events::{Event, EventQuery, EventReply, EventStatus, Receiver, complete_run};
use crate::shutdown::wait_for_shutdown;

/// The most requests of a node to a webhook at a time.
const REQUESTS_MAX: usize = 8;
/// The pause after all requests have failed. It doubles while the receiver is unavailable.
const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// Connections are closed if no event is due for this long.
const IDLE_MAX: Duration = Duration::from_secs(4);

/// What a request has shown of the receiver. Of several, the greatest counts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Outcome {
    Unavailable,
    Rejected,
    Accepted,
}

/// Sends to the webhook with that index, until it is `stopped`.
pub async fn send(api: Arc<Api>, webhook: usize, mut stopped: watch::Receiver<bool>) {
    let receiver = Receiver::new(api.events.webhooks()[webhook].clone());
    let mut changes = api.events.changes();
    let mut pause = Duration::ZERO;

    while !*stopped.borrow() {
        // one request is enough to learn whether a receiver is back
        let most = if pause > PAUSE_MIN { 1 } else { REQUESTS_MAX };
        let Some(events) = api.claim(webhook, most).await else {
            tokio::select! {
                () = api.wait_for_due(webhook, &receiver, &mut changes) => continue,
                () = wait_for_shutdown(&mut stopped) => return,
            }
        };
        if events.is_empty() {
            tokio::task::yield_now().await;
            continue;
        }

        pause = match api.deliver(webhook, &receiver, &events).await {
            Outcome::Accepted => Duration::ZERO,
            Outcome::Rejected => PAUSE_MIN,
            Outcome::Unavailable => (2 * pause).clamp(PAUSE_MIN, PAUSE_MAX),
        };
        if !pause.is_zero() {
            let _ = tokio::time::timeout(pause, wait_for_shutdown(&mut stopped)).await;
        }
    }
}

impl Api {
    /// Returns when an event may be due.
    async fn wait_for_due(&self, webhook: usize, receiver: &Receiver, changes: &mut watch::Receiver<()>) {
        let due = self.events.ledger().next_due(webhook);
        let time = due.map_or(Duration::MAX, |due| due.since(self.driver.now().at).into());
        let wait = async {
            if time > IDLE_MAX {
                sleep(IDLE_MAX).await;
                receiver.close_connections();
                sleep(time - IDLE_MAX).await;
            } else {
                sleep(time).await;
            }
        };

        tokio::select! {
            () = wait => {}
            _ = changes.changed() => {}
        }
    }

    /// Claims events that are due, and returns those that no peer has sent or is sending. `None` if none is due.
    async fn claim(&self, webhook: usize, most: usize) -> Option<Vec<Arc<Event>>> {
        let id = self.events.ledger().id_of(webhook);
        let events = self.events.ledger().claim(webhook, most, self.driver.now().at);
        if events.is_empty() {
            return None;
        }

        // a node that joins may not have reached the peers that have sent them
        let is_joining = complete_run(&self.driver).is_none();

        let query = EventQuery::Claimed(id, events.iter().map(|event| event.id).collect());
        let replies = self.ask_about_events(query).await;

        let now = self.driver.now();
        let mut ledger = self.events.ledger();
        let mut own = Vec::new();
        for (index, event) in events.into_iter().enumerate() {
            match EventReply::status_in(&replies, index) {
                EventStatus::Delivered => ledger.note_delivered(id, event.id, event.found_until, now),
                status if status == EventStatus::Claimed || is_joining => {
                    // at random, because the peer may step back too
                    let pause = Nanos::from_millis(rand::random_range(500..2000));
                    ledger.postpone(webhook, &event, now.at.plus(pause));
                }
                _ if ledger.is_marked(event.id.at(id)) => {}
                _ => own.push(event),
            }
        }
        Some(own)
    }

    /// Sends claimed events, and tells the peers which were accepted.
    async fn deliver(&self, webhook: usize, receiver: &Receiver, events: &[Arc<Event>]) -> Outcome {
        let requests = Vec::from_iter(events.iter().map(|event| self.send_one(webhook, receiver, event)));
        let outcomes = join_all(requests).await;

        let accepted = events.iter().zip(&outcomes).filter(|(_, outcome)| **outcome == Outcome::Accepted);
        let delivered = Vec::from_iter(accepted.map(|(event, _)| (event.id, event.found_until)));
        if !delivered.is_empty() {
            let id = self.events.ledger().id_of(webhook);
            self.ask_about_events(EventQuery::Delivered(id, delivered)).await;
        }
        outcomes.into_iter().max().unwrap_or(Outcome::Accepted)
    }

    async fn send_one(&self, webhook: usize, receiver: &Receiver, event: &Event) -> Outcome {
        let result = receiver.send(event).await;
        let outcome = match &result {
            Ok(()) => Outcome::Accepted,
            Err(failure) if failure.is_rejection => Outcome::Rejected,
            Err(_) => Outcome::Unavailable,
        };

        let result = result.map_err(|failure| failure.cause);
        self.events.ledger().note_result(webhook, event, result, self.driver.now());
        outcome
    }
}

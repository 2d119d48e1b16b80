//! The events that wait for one webhook.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use spillgate_config::WebhookSection;
use spillgate_core::time::{Instant, Nanos};
use spillgate_responses::WebhookHealth;

use super::event::{Event, Id};

/// The memory for the events of one webhook.
const BYTES_MAX: usize = 96 << 20;
/// What an event takes beside its body.
const OVERHEAD_BYTES: usize = 256;
/// An event that no node could deliver for this long is dropped.
const AGE_MS_MAX: u64 = 3 * 86_400_000;
/// The pause after an event's first failure. It doubles with each further one.
const RETRY_AFTER: Nanos = Nanos::SECOND;
const RETRY_AFTER_MAX: Nanos = Nanos::from_secs(300);

pub(super) struct Queue {
    pub webhook: Id,
    pub types: Vec<&'static str>,
    waiting: BTreeMap<Id, Delivery>,
    /// The events that are not being sent, by the time at which they are due. Those that have failed are in the second set.
    schedules: [BTreeSet<(Instant, Id)>; 2],
    bytes: usize,
    /// Its `queued` and `oldest_ms` are not kept up to date.
    health: WebhookHealth,
}

struct Delivery {
    event: Arc<Event>,
    /// `None` while this node is sending it.
    due: Option<Instant>,
    failures: u8,
}

impl Delivery {
    fn schedule(&self) -> usize {
        usize::from(self.failures > 0)
    }
}

const fn bytes_of(event: &Event) -> usize {
    event.body.len() + OVERHEAD_BYTES
}

impl Queue {
    pub fn new(webhook: &WebhookSection) -> Self {
        Self {
            webhook: Id::of(&webhook.url.to_string(), &[]),
            types: webhook.types.clone(),
            waiting: BTreeMap::new(),
            schedules: Default::default(),
            bytes: 0,
            health: WebhookHealth { webhook: webhook.name.clone(), ..WebhookHealth::default() },
        }
    }

    pub fn events(&self) -> impl Iterator<Item = &Arc<Event>> {
        self.waiting.values().map(|delivery| &delivery.event)
    }

    pub fn has(&self, id: Id) -> bool {
        self.waiting.contains_key(&id)
    }

    pub fn is_sending(&self, id: Id) -> bool {
        self.waiting.get(&id).is_some_and(|delivery| delivery.due.is_none())
    }

    /// Adds an event, and returns whether it is new. It is lost if the queue is full.
    pub fn add(&mut self, event: &Arc<Event>, due: Instant) -> bool {
        if self.has(event.id) {
            return false;
        }
        if self.bytes + bytes_of(event) > BYTES_MAX {
            self.note_loss("its queue is full");
            return false;
        }

        self.bytes += bytes_of(event);
        self.waiting.insert(event.id, Delivery { event: Arc::clone(event), due: Some(due), failures: 0 });
        self.schedules[0].insert((due, event.id));
        true
    }

    /// Counts an event that this node won't send. The log only mentions the first, the second, the fourth and so on.
    pub fn note_loss(&mut self, cause: &str) {
        self.health.lost += 1;
        if self.health.lost.is_power_of_two() {
            let WebhookHealth { webhook, lost, .. } = &self.health;
            tracing::error!(webhook, lost, "an event for a webhook is dropped, because {cause}");
        }
    }

    pub fn next_due(&self) -> Option<Instant> {
        self.schedules.iter().filter_map(BTreeSet::first).map(|(due, _)| *due).min()
    }

    /// Returns up to `most` events that are due. They count as being sent until they are removed or postponed.
    ///
    /// Those that have never failed come first, so that events which the receiver always rejects hold up no others.
    pub fn claim(&mut self, most: usize, now: Instant) -> Vec<Arc<Event>> {
        let mut claimed = Vec::new();
        for schedule in &mut self.schedules {
            while claimed.len() < most
                && schedule.first().is_some_and(|(due, _)| *due <= now)
                && let Some(delivery) = schedule.pop_first().and_then(|(_, id)| self.waiting.get_mut(&id))
            {
                delivery.due = None;
                claimed.push(Arc::clone(&delivery.event));
            }
        }
        claimed
    }

    /// Makes a claimed event due again.
    pub fn postpone(&mut self, id: Id, until: Instant) {
        if let Some(delivery) = self.waiting.get_mut(&id).filter(|delivery| delivery.due.is_none()) {
            delivery.due = Some(until);
            self.schedules[delivery.schedule()].insert((until, id));
        }
    }

    pub fn remove(&mut self, id: Id) {
        let Some(delivery) = self.waiting.remove(&id) else { return };
        self.bytes -= bytes_of(&delivery.event);
        if let Some(due) = delivery.due {
            self.schedules[delivery.schedule()].remove(&(due, id));
        }
    }

    /// Notes that the receiver has accepted a request of this node.
    pub fn note_success(&mut self) {
        self.health.delivered += 1;
        if self.health.error.take().is_some() {
            tracing::info!(webhook = self.health.webhook, "a webhook accepts events again");
        }
    }

    /// Notes that the request for a claimed event has failed.
    pub fn note_failure(&mut self, id: Id, error: String, now: Instant) {
        self.health.failed += 1;
        if self.health.error.is_none() {
            tracing::warn!(webhook = self.health.webhook, error, "a webhook has failed; the node tries again");
        }
        self.health.error = Some(error);

        let Some(delivery) = self.waiting.get_mut(&id) else { return };
        let pause = RETRY_AFTER.times(1 << delivery.failures.min(16)).min(RETRY_AFTER_MAX);
        delivery.failures = delivery.failures.saturating_add(1);
        self.postpone(id, now.plus(pause));
    }

    /// Drops the events that are too old at the time `millis`.
    pub fn expire(&mut self, millis: u64) {
        let old = self.events().filter(|event| millis.saturating_sub(event.at) > AGE_MS_MAX);
        for id in Vec::from_iter(old.map(|event| event.id)) {
            self.remove(id);
            self.note_loss("it has waited for three days");
        }
    }

    pub fn health(&self, millis: u64) -> WebhookHealth {
        let oldest_ms = self.events().map(|event| millis.saturating_sub(event.at)).max().unwrap_or(0);
        WebhookHealth { queued: self.waiting.len() as u64, oldest_ms, ..self.health.clone() }
    }
}

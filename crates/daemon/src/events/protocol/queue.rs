//! The events that wait for one webhook.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use spillgate_config::{KEY_BANNED, KEY_UNBANNED, USAGE_THRESHOLD, WebhookSection};
use spillgate_core::time::{Instant, Now};
use spillgate_responses::WebhookHealth;

use super::event::{BannedKey, Event, Id};

/// The memory for the events of one type.
const BYTES_MAX: usize = 96 << 20;
/// What an event takes beside its body.
const OVERHEAD_BYTES: usize = 256;
/// An event that no node could deliver for this long is dropped.
const AGE_MS_MAX: u64 = 3 * 86_400_000;

pub(super) struct Queue {
    pub webhook: Id,
    types: Vec<&'static str>,
    waiting: BTreeMap<Id, Delivery>,
    /// One for each type, in the order in which they are sent.
    lanes: [Lane; 3],
    /// The waiting event about each key's ban.
    of_bans: BTreeMap<BannedKey, Id>,
    /// How many of the waiting events have failed.
    failed: usize,
    /// Its `queued` and `oldest_ms` are not kept up to date.
    health: WebhookHealth,
}

/// The events of one type.
#[derive(Default)]
struct Lane {
    /// For each [`Attempt`], the events that are not claimed, by the time at which they are due.
    schedules: [BTreeSet<(Instant, Id)>; 2],
    bytes: usize,
    /// Whether an event has found no room, and the node has yet to look for it again.
    has_overflowed: bool,
}

struct Delivery {
    event: Arc<Event>,
    /// `None` while it is claimed.
    due: Option<Instant>,
    failures: u8,
}

/// Whether a request of this node for an event has failed before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Attempt {
    First,
    Retry,
}

impl Attempt {
    pub const ALL: [Self; 2] = [Self::First, Self::Retry];

    const fn after(failures: u8) -> Self {
        if failures == 0 { Self::First } else { Self::Retry }
    }
}

/// An event that this node is about to send, or is sending.
pub struct Claim {
    pub event: Arc<Event>,
    /// How many of this node's requests for it have failed.
    pub failures: u8,
}

impl Claim {
    pub const fn attempt(&self) -> Attempt {
        Attempt::after(self.failures)
    }
}

impl Delivery {
    /// Whether it is about a ban that has ended before the first attempt.
    fn is_pointless(&self, millis: u64) -> bool {
        self.failures == 0 && self.event.ends.is_some_and(|ends| ends <= millis)
    }
}

const fn bytes_of(event: &Event) -> usize {
    event.body.len() + OVERHEAD_BYTES
}

/// Thresholds go first, and bans last, because only they come in floods.
fn lane_of(event: &Event) -> usize {
    match &*event.r#type {
        USAGE_THRESHOLD => 0,
        KEY_UNBANNED => 1,
        _ => 2,
    }
}

impl Queue {
    pub fn new(webhook: &WebhookSection) -> Self {
        Self {
            webhook: Id::of(&webhook.url.to_string(), &[]),
            types: webhook.types.clone(),
            waiting: BTreeMap::new(),
            lanes: Default::default(),
            of_bans: BTreeMap::new(),
            failed: 0,
            health: WebhookHealth { webhook: webhook.name.clone(), ..WebhookHealth::default() },
        }
    }

    pub fn events(&self) -> impl Iterator<Item = &Arc<Event>> {
        self.waiting.values().map(|delivery| &delivery.event)
    }

    pub fn wants(&self, event: &Event) -> bool {
        self.types.contains(&&*event.r#type)
    }

    pub fn has(&self, id: Id) -> bool {
        self.waiting.contains_key(&id)
    }

    /// Whether the event waits here, and [only a denial](Event::is_denial) has caused it.
    pub fn has_denial(&self, id: Id) -> bool {
        self.waiting.get(&id).is_some_and(|delivery| delivery.event.is_denial)
    }

    pub const fn has_failed_events(&self) -> bool {
        self.failed > 0
    }

    pub fn is_sending(&self, id: Id) -> bool {
        self.waiting.get(&id).is_some_and(|delivery| delivery.due.is_none())
    }

    /// The waiting event that `later` makes untrue, such as a ban that it lifts.
    pub fn replaced_by(&self, later: &Event) -> Option<Arc<Event>> {
        // a webhook that hears of no new ban still needs the end of the last one
        if *later.r#type == *KEY_BANNED && !self.wants(later) {
            return None;
        }

        let id = self.of_bans.get(&later.banned_key?).filter(|id| **id != later.id)?;
        self.waiting.get(id).map(|delivery| Arc::clone(&delivery.event))
    }

    /// Adds a new event, and returns whether there was room for it.
    pub fn add(&mut self, event: &Arc<Event>, due: Instant) -> bool {
        let lane = &mut self.lanes[lane_of(event)];
        if lane.bytes + bytes_of(event) > BYTES_MAX {
            self.note_overflow(event);
            return false;
        }

        lane.bytes += bytes_of(event);
        lane.schedules[Attempt::First as usize].insert((due, event.id));
        self.waiting.insert(event.id, Delivery { event: Arc::clone(event), due: Some(due), failures: 0 });
        self.of_bans.extend(event.banned_key.map(|key| (key, event.id)));
        true
    }

    /// A threshold stays in its row until there is room. A ban may be over, or too old, by then.
    fn note_overflow(&mut self, event: &Event) {
        let has_overflowed_before = std::mem::replace(&mut self.lanes[lane_of(event)].has_overflowed, true);
        if !event.is_threshold() {
            self.note_loss("its queue is full");
        } else if !has_overflowed_before {
            tracing::warn!(
                webhook = self.health.webhook,
                "a webhook's queue is full, so further thresholds come later"
            );
        }
    }

    /// Returns whether events have found no room, and half of it has become free since the last call.
    pub fn take_regained_room(&mut self) -> bool {
        let mut has_regained = false;
        for lane in self.lanes.iter_mut().filter(|lane| lane.bytes <= BYTES_MAX / 2) {
            has_regained |= std::mem::take(&mut lane.has_overflowed);
        }
        has_regained
    }

    /// Counts an event that this node won't send. The log only mentions the first, the second, the fourth and so on.
    pub fn note_loss(&mut self, cause: &str) {
        self.health.lost += 1;
        if self.health.lost.is_power_of_two() {
            let WebhookHealth { webhook, lost, .. } = &self.health;
            tracing::error!(webhook, lost, "an event for a webhook is dropped, because {cause}");
        }
    }

    pub fn next_due(&self, attempt: Attempt) -> Instant {
        let first = self.lanes.iter().filter_map(|lane| lane.schedules[attempt as usize].first());
        first.map(|(due, _)| *due).min().unwrap_or(Instant::NEVER)
    }

    /// Returns the most urgent event that is due, and whose attempt `is_allowed`. It counts as being sent until it is
    /// removed or postponed.
    pub fn claim(&mut self, is_allowed: impl Fn(Attempt) -> bool, now: Now) -> Option<Claim> {
        loop {
            let schedules = self.lanes.iter_mut().flat_map(|lane| Attempt::ALL.into_iter().zip(&mut lane.schedules));
            let mut allowed = schedules.filter(|(attempt, _)| is_allowed(*attempt)).map(|(_, schedule)| schedule);
            let (_, id) =
                allowed.find(|schedule| schedule.first().is_some_and(|(due, _)| *due <= now.at))?.pop_first()?;

            let delivery = self.waiting.get_mut(&id)?;
            delivery.due = None;
            if !delivery.is_pointless(now.wall_millis()) {
                return Some(Claim { event: Arc::clone(&delivery.event), failures: delivery.failures });
            }
            self.remove(id);
        }
    }

    /// Makes a claimed event due again.
    pub fn postpone(&mut self, id: Id, until: Instant) {
        if let Some(delivery) = self.waiting.get_mut(&id).filter(|delivery| delivery.due.is_none()) {
            delivery.due = Some(until);
            let attempt = Attempt::after(delivery.failures);
            self.lanes[lane_of(&delivery.event)].schedules[attempt as usize].insert((until, id));
        }
    }

    pub fn remove(&mut self, id: Id) -> Option<Arc<Event>> {
        let Delivery { event, due, failures } = self.waiting.remove(&id)?;
        let lane = &mut self.lanes[lane_of(&event)];
        lane.bytes -= bytes_of(&event);
        if let Some(due) = due {
            lane.schedules[Attempt::after(failures) as usize].remove(&(due, id));
        }
        if let Some(key) = event.banned_key {
            self.of_bans.remove(&key);
        }

        // an outage may end without a further request of this node, because its peers send the events
        self.failed -= usize::from(failures > 0);
        if self.failed == 0 {
            self.health.error = None;
        }
        Some(event)
    }

    /// Notes that the receiver has accepted a request of this node. `is_back` says whether it takes further ones.
    pub fn note_success(&mut self, is_back: bool) {
        self.health.delivered += 1;
        if is_back && self.health.error.take().is_some() {
            tracing::info!(webhook = self.health.webhook, "a webhook accepts events again");
        }
    }

    /// Notes that the request for a claimed event has failed.
    pub fn note_failure(&mut self, id: Id, error: String, retry_at: Instant) {
        self.health.failed += 1;
        let Some(delivery) = self.waiting.get_mut(&id).filter(|delivery| delivery.due.is_none()) else { return };
        self.failed += usize::from(delivery.failures == 0);
        delivery.failures = delivery.failures.saturating_add(1);
        self.postpone(id, retry_at);

        if self.health.error.is_none() {
            tracing::warn!(webhook = self.health.webhook, error, "a webhook has failed; the node tries again");
        }
        self.health.error = Some(error);
    }

    /// Drops the events that are too old at the time `millis`.
    pub fn expire(&mut self, millis: u64) {
        let pointless =
            self.waiting.values().filter(|delivery| delivery.due.is_some() && delivery.is_pointless(millis));
        for id in Vec::from_iter(pointless.map(|delivery| delivery.event.id)) {
            self.remove(id);
        }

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

//! Which events a node has dealt with, and which it has yet to send.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use spillgate_config::WebhookSection;
use spillgate_core::time::{Instant, Now};
use spillgate_responses::WebhookHealth;

use super::event::{Event, Id, Occurrence, Topic};
use super::queue::Queue;
use crate::journal::CLOCK_TRUSTED_AFTER;

/// A mark lasts this much longer than its event can be found, because clocks differ and step.
const MARGIN_MS: u64 = 600_000;
/// The most entries that wait for the disk. After more, all is saved anew.
const UNSAVED_MAX: usize = 200_000;

/// Why an id needs nothing more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MarkKind {
    /// The node has queued the event, or knows that it is older than its topic.
    Seen,
    /// An import has reached the threshold.
    Imported,
    /// The id is that of a delivery, which the receiver has accepted from some node.
    Delivered,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Mark {
    pub kind: MarkKind,
    /// When it is forgotten, in milliseconds since the Unix epoch.
    pub until: u64,
}

/// A change of the ledger, as the disk has it.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Entry {
    Mark(Id, Mark),
    /// A webhook, and an event that waits for it until a mark says that it was delivered.
    Queued(Id, Arc<Event>),
}

pub struct Ledger {
    /// For each topic, how many events this node has found.
    pub(super) found: BTreeMap<Topic, u64>,
    pub(super) topics: BTreeSet<Topic>,
    /// Whether [`Self::set_topics`] has been called. Until then, the topics are those of the last run.
    pub(super) is_started: bool,
    /// See [`Self::is_catching_up`].
    is_catching_up: bool,
    pub(super) marks: BTreeMap<Id, Mark>,
    marks_max: usize,
    /// One for each webhook, in their order.
    pub(super) queues: Vec<Queue>,
    /// What the disk lacks. `None` if it needs everything, or if there is none.
    pub(super) unsaved: Option<Vec<Entry>>,
}

impl Ledger {
    pub(super) fn new(webhooks: &[WebhookSection], marks_max: usize) -> Self {
        Self {
            found: BTreeMap::new(),
            topics: BTreeSet::new(),
            is_started: false,
            is_catching_up: false,
            marks: BTreeMap::new(),
            marks_max,
            queues: webhooks.iter().map(Queue::new).collect(),
            unsaved: None,
        }
    }

    pub const fn topics(&self) -> &BTreeSet<Topic> {
        &self.topics
    }

    /// Whether the node watches nothing, and has nothing to send.
    pub fn is_idle(&self) -> bool {
        self.topics.is_empty() && self.queues.iter().all(|queue| queue.events().next().is_none())
    }

    /// `lacks_table` says that a topic is new, and that the node has yet to get the table with what has happened before.
    pub(super) fn set_topics(&mut self, topics: BTreeSet<Topic>, lacks_table: bool) {
        if self.topics != topics {
            self.unsaved = None;
        }
        self.found = topics.iter().map(|topic| (topic.clone(), self.found.get(topic).copied().unwrap_or(0))).collect();
        self.topics = topics;
        self.is_started = true;
        self.is_catching_up |= lacks_table;
    }

    /// Whether the table may have events from before the node began to watch their topic. Only its peers know which.
    pub const fn is_catching_up(&self) -> bool {
        self.is_catching_up
    }

    pub fn note_caught_up(&mut self) {
        if std::mem::take(&mut self.is_catching_up) {
            self.unsaved = None;
        }
    }

    pub fn is_marked(&self, id: Id) -> bool {
        self.marks.contains_key(&id)
    }

    /// Marks an occurrence, and returns whether it is new. If there is no room, its webhooks count it as lost.
    pub fn mark(&mut self, occurrence: &Occurrence, kind: MarkKind) -> bool {
        if self.is_marked(occurrence.id) {
            return false;
        }
        if self.marks.len() >= self.marks_max {
            let queues = self.queues.iter_mut().filter(|queue| queue.types.contains(&occurrence.event_type()));
            queues.for_each(|queue| queue.note_loss("the node has no room for its id: raise max_keys"));
            return false;
        }

        self.add_mark(occurrence.id, Mark { kind, until: occurrence.found_until.saturating_add(MARGIN_MS) });
        true
    }

    /// Notes that an import has reached a threshold, unless the node has found that before.
    pub fn note_imported(&mut self, id: Id, found_until: u64) {
        if !self.is_marked(id) {
            self.add_mark(id, Mark { kind: MarkKind::Imported, until: found_until.saturating_add(MARGIN_MS) });
        }
    }

    fn add_mark(&mut self, id: Id, mark: Mark) {
        if self.marks.len() < self.marks_max {
            self.marks.insert(id, mark);
        }
        self.save(Entry::Mark(id, mark));
    }

    fn save(&mut self, entry: Entry) {
        self.unsaved.take_if(|unsaved| unsaved.len() >= UNSAVED_MAX);
        if let Some(unsaved) = &mut self.unsaved {
            unsaved.push(entry);
        }
    }

    /// Adds a new event of `topic` for the webhooks that want it.
    pub fn add(&mut self, topic: &Topic, event: Event, due: Instant) {
        if let Some(found) = self.found.get_mut(topic) {
            *found += 1;
        }

        let event = Arc::new(event);
        (0..self.queues.len()).for_each(|webhook| self.enqueue(webhook, &event, due));
    }

    pub(super) fn enqueue(&mut self, webhook: usize, event: &Arc<Event>, due: Instant) {
        let id = self.queues[webhook].webhook;
        let is_wanted = self.queues[webhook].types.contains(&&*event.r#type) && !self.is_marked(event.id.at(id));
        if is_wanted && self.queues[webhook].add(event, due) {
            self.save(Entry::Queued(id, Arc::clone(event)));
        }
    }

    /// The id of a webhook, by its place in the configuration.
    pub fn id_of(&self, webhook: usize) -> Id {
        self.queues[webhook].webhook
    }

    pub fn next_due(&self, webhook: usize) -> Option<Instant> {
        self.queues[webhook].next_due()
    }

    /// See [`Queue::claim`].
    pub fn claim(&mut self, webhook: usize, most: usize, now: Instant) -> Vec<Arc<Event>> {
        self.queues[webhook].claim(most, now)
    }

    pub fn postpone(&mut self, webhook: usize, event: &Event, until: Instant) {
        self.queues[webhook].postpone(event.id, until);
    }

    /// Takes in the result of this node's request for a claimed event.
    pub fn note_result(&mut self, webhook: usize, event: &Event, result: Result<(), String>, now: Now) {
        match result {
            Ok(()) => {
                self.queues[webhook].note_success();
                self.note_delivered(self.id_of(webhook), event.id, event.found_until, now);
            }
            Err(error) => self.queues[webhook].note_failure(event.id, error, now.at),
        }
    }

    /// Notes that some node has delivered an event. This one may not have found it yet.
    pub fn note_delivered(&mut self, webhook: Id, event: Id, found_until: u64, now: Now) {
        let Some(queue) = self.queues.iter_mut().find(|queue| queue.webhook == webhook) else { return };
        queue.remove(event);

        let until = found_until.max(now.wall_millis()).saturating_add(MARGIN_MS);
        self.add_mark(event.at(webhook), Mark { kind: MarkKind::Delivered, until });
    }

    /// Forgets old marks, and drops the events that have waited for too long. This reads all of both.
    pub fn expire(&mut self, now: Now) {
        if now.at.since_start() < CLOCK_TRUSTED_AFTER {
            return;
        }

        let millis = now.wall_millis();
        self.marks.retain(|_, mark| mark.until > millis);
        self.queues.iter_mut().for_each(|queue| queue.expire(millis));
    }

    pub fn health(&self, now: Now) -> Vec<WebhookHealth> {
        self.queues.iter().map(|queue| queue.health(now.wall_millis())).collect()
    }

    /// For each threshold of each limit, how many keys this node has seen reach it.
    pub fn thresholds_reached(&self) -> Vec<(String, u8, u64)> {
        let of_threshold = |(topic, found): (&Topic, &u64)| match topic {
            Topic::Threshold(limit, percent) => Some((limit.clone(), *percent, *found)),
            Topic::Bans => None,
        };
        self.found.iter().filter_map(of_threshold).collect()
    }
}

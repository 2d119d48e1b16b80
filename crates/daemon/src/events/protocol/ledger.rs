//! Which events a node has dealt with, and which it has yet to send.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use spillgate_config::WebhookSection;
use spillgate_core::time::{Instant, Now};
use spillgate_responses::WebhookHealth;

use super::event::{BannedKey, Event, Id, KnownBan, Occurrence, Topic};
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
    /// The id is that of a delivery. The receiver has accepted it from some node, or a later event has made it untrue.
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
    Ban(KnownBan),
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
    pub(super) is_catching_up: bool,
    pub(super) marks: BTreeMap<Id, Mark>,
    /// Only thresholds get more marks than this, so that a flood of bans leaves room for them.
    marks_max: usize,
    /// The last ban of each key, until it would end.
    pub(super) bans: BTreeMap<BannedKey, KnownBan>,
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
            bans: BTreeMap::new(),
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
    pub fn set_topics(&mut self, topics: BTreeSet<Topic>, lacks_table: bool) {
        if self.topics != topics {
            self.unsaved = None;
        }
        self.found = topics.iter().map(|topic| (topic.clone(), self.found.get(topic).copied().unwrap_or(0))).collect();
        if !topics.contains(&Topic::Bans) {
            self.bans.clear();
        }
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

    /// Marks an occurrence that causes no event, and returns whether it is new.
    pub fn mark(&mut self, occurrence: &Occurrence, kind: MarkKind) -> bool {
        let is_new = !self.is_marked(occurrence.id) && self.has_room(occurrence.percent().is_some());
        if is_new {
            self.add_mark(occurrence.id, kind, occurrence.found_until);
        }
        is_new
    }

    /// Notes that an import has reached a threshold, unless the node has found that before.
    pub(super) fn note_imported(&mut self, id: Id, found_until: u64) {
        if !self.is_marked(id) && self.has_room(true) {
            self.add_mark(id, MarkKind::Imported, found_until);
        }
    }

    fn has_room(&self, is_threshold: bool) -> bool {
        self.marks.len() < if is_threshold { self.marks_max.saturating_mul(2) } else { self.marks_max }
    }

    fn add_mark(&mut self, id: Id, kind: MarkKind, found_until: u64) {
        let mark = Mark { kind, until: found_until.saturating_add(MARGIN_MS) };
        self.marks.insert(id, mark);
        self.save(Entry::Mark(id, mark));
    }

    fn save(&mut self, entry: Entry) {
        self.unsaved.take_if(|unsaved| unsaved.len() >= UNSAVED_MAX);
        if let Some(unsaved) = &mut self.unsaved {
            unsaved.push(entry);
        }
    }

    pub(super) fn note_ban(&mut self, ban: KnownBan) {
        if self.bans.insert(ban.key, ban) != Some(ban) {
            self.save(Entry::Ban(ban));
        }
    }

    /// Queues a new event of `topic` for the webhooks that want it, and returns whether they all have it now. Otherwise
    /// it gets no mark, so that the node can find it again.
    pub(super) fn add(&mut self, topic: &Topic, event: Event, due: Instant) -> bool {
        if !self.has_room(event.is_threshold()) {
            let queues = self.queues.iter_mut().filter(|queue| queue.wants(&event));
            queues.for_each(|queue| queue.note_loss("the node has no room for its id: raise max_keys"));
            return false;
        }

        let event = Arc::new(event);
        let mut is_queued = true;
        for webhook in 0..self.queues.len() {
            is_queued &= self.enqueue(webhook, &event, due);
        }

        // the mark comes last, because a crash may leave only the first entries on the disk
        if is_queued {
            self.add_mark(event.id, MarkKind::Seen, event.found_until);
            self.found.entry(topic.clone()).and_modify(|found| *found += 1);
        }
        is_queued
    }

    /// Returns false if the webhook needs the event, and its queue has no room.
    pub(super) fn enqueue(&mut self, webhook: usize, event: &Arc<Event>, due: Instant) -> bool {
        let id = self.queues[webhook].webhook;
        if let Some(untrue) = self.queues[webhook].replaced_by(event) {
            self.end_delivery(webhook, untrue.id, untrue.found_until.max(event.at));
        }

        let queue = &self.queues[webhook];
        if !queue.wants(event) || queue.has(event.id) || self.is_marked(event.id.at(id)) {
            return true;
        }

        let has_room = self.queues[webhook].add(event, due);
        if has_room {
            self.save(Entry::Queued(id, Arc::clone(event)));
        }
        has_room
    }

    /// Notes that some node has delivered an event. This one may not have found it yet.
    pub(super) fn note_delivered(&mut self, webhook: Id, event: Id, found_until: u64, now: Now) {
        if let Some(index) = self.queues.iter().position(|queue| queue.webhook == webhook) {
            self.end_delivery(index, event, found_until.max(now.wall_millis()));
        }
    }

    /// Takes an event out of a queue, and keeps it out `until` then.
    fn end_delivery(&mut self, webhook: usize, event: Id, until: u64) {
        let queue = &mut self.queues[webhook];
        let id = event.at(queue.webhook);
        let is_threshold = queue.remove(event).is_some_and(|event| event.is_threshold());

        let mark = Mark { kind: MarkKind::Delivered, until: until.saturating_add(MARGIN_MS) };
        if self.has_room(is_threshold) {
            self.marks.insert(id, mark);
        }
        // the disk needs it in any case, or the event would wait again after a restart
        self.save(Entry::Mark(id, mark));
    }

    /// Forgets old marks and bans, and drops the events that have waited for too long. This reads all of them.
    pub(super) fn expire(&mut self, now: Now) {
        if now.at.since_start() < CLOCK_TRUSTED_AFTER {
            return;
        }

        let millis = now.wall_millis();
        self.marks.retain(|_, mark| mark.until > millis);
        self.bans.retain(|_, ban| ban.last_end.saturating_add(MARGIN_MS) > millis);
        self.queues.iter_mut().for_each(|queue| queue.expire(millis));
    }

    pub fn health(&self, now: Now) -> Vec<WebhookHealth> {
        self.queues.iter().map(|queue| queue.health(now.wall_millis())).collect()
    }

    /// For each threshold of each limit, how many keys this node has seen reach it.
    pub fn thresholds_reached(&self) -> Vec<(String, u16, u64)> {
        let of_threshold = |(topic, found): (&Topic, &u64)| match topic {
            Topic::Threshold(limit, percent) => Some((limit.clone(), *percent, *found)),
            Topic::Bans => None,
        };
        self.found.iter().filter_map(of_threshold).collect()
    }
}

//! What nodes ask and tell each other about events.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use spillgate_core::time::Now;

use super::event::{Id, Topic};
use super::ledger::{Ledger, MarkKind};

/// So many ids fit into a query, each with a time.
pub(super) const ASKED_AT_ONCE: usize = 256;

#[derive(Clone, Serialize, Deserialize)]
pub enum EventQuery {
    /// The sender has found these events, and asks whether they are new.
    Found(Vec<Id>),
    /// The sender has claimed these events for a webhook, and asks whether it may send them. If two nodes ask at once, at
    /// least one learns of the other's claim.
    Claimed(Id, Vec<Id>),
    /// The webhook has accepted these events. Each has its `found_until`.
    Delivered(Id, Vec<(Id, u64)>),
    /// An import has reached these thresholds. Each has its `found_until`.
    Imported(Vec<(Id, u64)>),
}

impl EventQuery {
    /// The queries that tell the peers of the thresholds that an import has reached, so that they need not ask this node.
    pub fn imported(thresholds: &[(Id, u64)]) -> impl Iterator<Item = Self> {
        thresholds.chunks(ASKED_AT_ONCE).map(|some| Self::Imported(some.to_vec()))
    }
}

/// What a peer knows of one event. Of several responses, the greatest counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum EventStatus {
    Unknown,
    /// The peer has a mark, and nothing left to send.
    Old,
    /// It waits for a webhook at the peer.
    Queued,
    Imported,
    /// The peer is sending it to the webhook.
    Claimed,
    /// The webhook has accepted it, or a later event has made it untrue.
    Delivered,
}

#[derive(Default, Serialize, Deserialize)]
pub struct EventReply {
    /// In the order of the query's events.
    pub statuses: Vec<EventStatus>,
    /// For [`EventQuery::Found`], what the peer watches.
    pub topics: BTreeSet<Topic>,
    /// For the same query, see [`Ledger::is_catching_up`].
    pub is_catching_up: bool,
    /// For the same query, the events that wait at the peer, and that only a denial has caused.
    #[serde(default)]
    pub denials: BTreeSet<Id>,
}

impl Ledger {
    pub fn respond(&mut self, query: EventQuery, now: Now) -> EventReply {
        match query {
            EventQuery::Found(events) => {
                let statuses = events.iter().map(|id| self.status(*id)).collect();
                let is_denial = |id: &Id| self.queues.iter().any(|queue| queue.has_denial(*id));
                let denials = events.into_iter().filter(is_denial).collect();
                EventReply { statuses, topics: self.topics.clone(), is_catching_up: self.is_catching_up(), denials }
            }
            EventQuery::Imported(events) => {
                events.into_iter().for_each(|(id, found_until)| self.note_imported(id, found_until));
                EventReply::default()
            }
            EventQuery::Claimed(webhook, events) => {
                let statuses = events.iter().map(|id| self.status_at(webhook, *id)).collect();
                EventReply { statuses, ..EventReply::default() }
            }
            EventQuery::Delivered(webhook, events) => {
                events.into_iter().for_each(|(id, found_until)| self.note_delivered(webhook, id, found_until, now));
                EventReply::default()
            }
        }
    }

    fn status(&self, event: Id) -> EventStatus {
        match self.marks.get(&event) {
            None if self.queues.iter().any(|queue| self.is_marked(event.at(queue.webhook))) => EventStatus::Old,
            None => EventStatus::Unknown,
            Some(mark) if mark.kind == MarkKind::Imported => EventStatus::Imported,
            Some(_) if self.queues.iter().any(|queue| queue.has(event)) => EventStatus::Queued,
            Some(_) => EventStatus::Old,
        }
    }

    fn status_at(&self, webhook: Id, event: Id) -> EventStatus {
        if self.is_marked(event.at(webhook)) {
            EventStatus::Delivered
        } else if self.queues.iter().any(|queue| queue.webhook == webhook && queue.is_sending(event)) {
            EventStatus::Claimed
        } else {
            EventStatus::Unknown
        }
    }
}

impl EventReply {
    /// Whether the cluster has had a table before any node that sends these `replies` has watched `topic` in it.
    pub fn show_new_topic(replies: &[Self], topic: &Topic) -> bool {
        let has_watched = replies.iter().any(|reply| reply.topics.contains(topic) && !reply.is_catching_up);
        !has_watched && replies.iter().any(|reply| !reply.topics.contains(topic))
    }

    /// The greatest status that any of the `replies` has for the event at `index`.
    pub fn status_in(replies: &[Self], index: usize) -> EventStatus {
        replies.iter().filter_map(|reply| reply.statuses.get(index)).copied().max().unwrap_or(EventStatus::Unknown)
    }
}

//! Events for webhooks: a key has reached a threshold of its quota, or is banned.
//!
//! Every node finds every event by itself, because it has all usage and all bans. An event's id follows from its row or
//! its ban, so it is the same everywhere. The [`Ledger`] *marks* the ids that the node has dealt with. Any threshold or
//! recent ban without a mark is a new event. So a node finds an event even if it was stopped, or has crashed, at the time.
//!
//! A *topic* is what a node watches: one threshold of one limit, or the bans. When a node begins to watch a topic, it marks
//! all that has happened before. A node that then copies a table asks its peers which of its events are old.
//!
//! [`crate::api::events`] has the tasks that find and send the events.

mod event;
mod ledger;
mod peers;
mod queue;
mod receiver;
mod saving;
mod sources;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use parking_lot::{Mutex, MutexGuard};
use spillgate_config::{KEY_BANNED, WebhookSection};
use spillgate_core::metering::Import;
use spillgate_core::time::Now;
use tokio::sync::watch;

pub use self::event::{Cause, Event, Id, Occurrence, Topic};
pub use self::ledger::{Ledger, MarkKind};
pub use self::peers::{EventQuery, EventReply, EventStatus};
pub use self::receiver::Receiver;
pub use self::saving::Head;
pub use self::sources::{bans_in_force, complete_run, of_ban, of_count};
use crate::driver::Driver;

/// So many marks are made under one lock.
const MARKED_PER_LOCK: usize = 1024;
/// The marks for which a node has room, for each key of its table.
const MARKS_PER_KEY: usize = 8;
const MARKS_MAX_LEAST: usize = 1_000_000;

/// The events of one node.
pub struct Events {
    webhooks: Vec<WebhookSection>,
    /// It may be locked for a moment, so no thread that serves checks may wait for it.
    ledger: Mutex<Ledger>,
    /// Changes with the topics, and when an event is queued.
    changed: watch::Sender<()>,
}

impl Default for Events {
    fn default() -> Self {
        Self::new(&[], 0)
    }
}

impl Events {
    pub(crate) fn new(webhooks: &[WebhookSection], max_keys: usize) -> Self {
        let marks_max = max_keys.saturating_mul(MARKS_PER_KEY).max(MARKS_MAX_LEAST);
        let ledger = Mutex::new(Ledger::new(webhooks, marks_max));
        Self { webhooks: webhooks.to_vec(), ledger, changed: watch::Sender::default() }
    }

    pub(crate) fn webhooks(&self) -> &[WebhookSection] {
        &self.webhooks
    }

    pub(crate) fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock()
    }

    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }

    pub(crate) fn note_change(&self) {
        self.changed.send_replace(());
    }

    /// Watches the topics of the limits in force. What a new topic has had so far causes no event. That reads the whole
    /// table.
    pub(crate) fn follow_limits(&self, driver: &Driver) {
        let topics = self.topics_of(driver);
        let new = &topics - self.ledger().topics();
        if topics.contains(&Topic::Bans) {
            driver.collect_bans();
        }

        let now = driver.now();
        let has_table = complete_run(driver).is_some();
        if new.contains(&Topic::Bans) {
            self.mark_as_old(
                bans_in_force(driver, now).into_iter().filter_map(|ban| of_ban(driver, ban, now)).collect(),
            );
        }
        if new.iter().any(|topic| *topic != Topic::Bans) {
            for ids in driver.node().metering().all_counts().chunks(MARKED_PER_LOCK) {
                self.mark_as_old(ids.iter().flat_map(|id| of_count(driver, *id, &new, now)).collect());
            }
        }

        self.ledger().set_topics(topics, !new.is_empty() && !has_table);
        self.note_change();
    }

    fn topics_of(&self, driver: &Driver) -> BTreeSet<Topic> {
        let mut topics = BTreeSet::new();
        for (name, limit) in driver.limits().iter() {
            let percents = limit.notify_at().unwrap_or_default();
            topics.extend(percents.iter().map(|percent| Topic::Threshold(name.to_owned(), *percent)));
        }

        // the log has all bans anyway
        if self.webhooks.iter().any(|webhook| webhook.types.contains(&KEY_BANNED)) {
            topics.insert(Topic::Bans);
        }
        topics
    }

    fn mark_as_old(&self, occurrences: Vec<Occurrence>) {
        let mut ledger = self.ledger();
        for occurrence in occurrences {
            ledger.mark(&occurrence, MarkKind::Seen);
        }
    }

    /// Runs an `import` of these `keys`. The thresholds that it reaches cause no event, and are added to `imported` for
    /// [`EventQuery::Imported`].
    pub(crate) fn without_events<T>(
        &self,
        driver: &Driver,
        limit: &str,
        keys: &[Import<'_>],
        imported: &mut Vec<(Id, u64)>,
        import: impl FnOnce(Now) -> T,
    ) -> T {
        // a peer that sees the usage asks for the marks, and has to wait for them
        let mut ledger = self.ledger();
        let now = driver.now();
        let result = import(now);

        let keys = if ledger.is_idle() { &[] } else { keys };
        for key in keys {
            for occurrence in sources::of_import(driver, limit, key, ledger.topics(), now) {
                if ledger.mark(&occurrence, MarkKind::Imported) {
                    imported.push((occurrence.id, occurrence.found_until));
                }
            }
        }
        result
    }
}

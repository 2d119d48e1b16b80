//! Finds new events, and queues them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use spillgate_core::internals::key::KeyId;
use spillgate_core::internals::records::Record;
use spillgate_core::time::{Instant, Nanos};
use spillgate_core::view::PeerState;

use super::ASKED_AT_ONCE;
use crate::api::Api;
use crate::events::{
    EventQuery, EventReply, EventStatus, Id, MarkKind, Occurrence, Topic, bans_in_force, complete_run, of_ban, of_count,
};

const LOOK_EVERY: Duration = Duration::from_millis(250);
/// How often the whole table is read while the disk does not take the changes.
const WALK_EVERY: Nanos = Nanos::from_secs(5);
const EXPIRE_EVERY: Nanos = Nanos::from_secs(60);
/// Several nodes may ban a key at once. After this time, they all have the ban that wins.
const BAN_SETTLES_AFTER: Nanos = Nanos::SECOND;
/// The time between the turns of two nodes. A node sends an event only if no peer has done so by its turn.
const TURN: Nanos = Nanos::from_secs(2);
const TURNS_MAX: usize = 10;

/// Who takes the changes of metered usage from the table. Only that reveals the keys that have changed.
pub enum UsageSaver {
    /// A writer of the data directory. The function says whether it fails.
    Disk(Box<dyn Fn() -> bool + Send + Sync>),
    Nobody,
}

struct Finder {
    api: Arc<Api>,
    saver: UsageSaver,
    is_tracking: bool,
    /// The table's run and the topics for which all keys were last examined, and when.
    walked: Option<(u64, BTreeSet<Topic>, Instant)>,
    /// The latest ban of each key that has yet to settle, with the time of the first.
    bans: BTreeMap<(u64, u8), (Occurrence, Instant)>,
}

/// Runs until it is dropped.
pub async fn find(api: Arc<Api>, saver: UsageSaver) {
    let mut changes = api.events.changes();
    let mut expired_at = Instant::START;
    let mut finder = Finder { api: Arc::clone(&api), saver, is_tracking: false, walked: None, bans: BTreeMap::new() };

    loop {
        finder.look().await;

        let now = api.driver.now();
        if now.at.since(expired_at) >= EXPIRE_EVERY {
            expired_at = now.at;
            api.events.ledger().expire(now);
        }

        if api.events.ledger().is_idle() && !finder.is_tracking {
            // the sender lives as long as `api`
            let _ = changes.changed().await;
        } else {
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }
}

impl Finder {
    async fn look(&mut self) {
        let api = Arc::clone(&self.api);
        let node = api.driver.node();
        let topics = api.events.ledger().topics().clone();
        let changed = self.changed_counts(&topics);
        let new_bans = api.driver.take_bans();

        let Some(run) = complete_run(&api.driver) else {
            self.walked = None;
            return;
        };

        let now = api.driver.now();
        let is_blind = matches!(&self.saver, UsageSaver::Disk(fails) if fails());
        let is_current = |(walked_run, walked_topics, at): &(u64, BTreeSet<Topic>, Instant)| {
            *walked_run == run && *walked_topics == topics && !(is_blind && now.at.since(*at) >= WALK_EVERY)
        };
        if self.walked.as_ref().is_some_and(is_current)
            && let Some(new_bans) = new_bans
        {
            self.examine_counts(&changed, &topics).await;
            self.examine_bans(new_bans).await;
            return;
        }

        if topics.iter().any(|topic| *topic != Topic::Bans) {
            self.examine_counts(&node.metering().all_counts(), &topics).await;
        }
        if topics.contains(&Topic::Bans) {
            // a ban from before the start may be older than its topic, which only shows while the node catches up
            let settling_for = BAN_SETTLES_AFTER.min(now.at.since_start());
            let settled_until = now.wall_millis().saturating_sub(settling_for.as_millis_ceil());
            let is_settled = |ban: &Record| ban.value().is_ok_and(|value| value.made_at() <= settled_until);
            let (old, new): (Vec<_>, _) = bans_in_force(&api.driver, now).into_iter().partition(is_settled);

            self.admit(old.into_iter().filter_map(|ban| of_ban(&api.driver, ban, now)).collect()).await;
            self.examine_bans(new).await;
        }
        api.events.ledger().note_caught_up();
        self.walked = Some((run, topics, now.at));
    }

    fn changed_counts(&mut self, topics: &BTreeSet<Topic>) -> Vec<KeyId> {
        let metering = self.api.driver.node().metering();
        let has_thresholds = topics.iter().any(|topic| *topic != Topic::Bans);
        if matches!(self.saver, UsageSaver::Nobody) && has_thresholds && !self.is_tracking {
            self.is_tracking = true;
            metering.track_changes();
        }

        if self.is_tracking {
            metering.take_changes(self.api.driver.now(), drop);
        }
        metering.take_near_thresholds()
    }

    async fn examine_counts(&self, ids: &[KeyId], topics: &BTreeSet<Topic>) {
        let driver = &self.api.driver;
        for some in ids.chunks(ASKED_AT_ONCE) {
            self.admit(some.iter().flat_map(|id| of_count(driver, *id, topics, driver.now())).collect()).await;
            // lets the webhooks send meanwhile
            tokio::task::yield_now().await;
        }
    }

    async fn examine_bans(&mut self, new: Vec<Record>) {
        let now = self.api.driver.now();
        for record in new {
            let Some(kind) = record.subject().map(|subject| subject.kind as u8) else { continue };
            let Some(ban) = of_ban(&self.api.driver, record, now) else { continue };
            let since = self.bans.get(&(ban.handle, kind)).map_or(now.at, |(_, since)| *since);
            self.bans.insert((ban.handle, kind), (ban, since));
        }

        let settled = self.bans.extract_if(.., |_, (_, since)| now.at.since(*since) >= BAN_SETTLES_AFTER);
        let settled = settled.map(|(_, (ban, _))| ban).collect();
        self.admit(settled).await;
    }

    /// Queues the occurrences that neither this node nor its peers have dealt with.
    async fn admit(&self, mut found: Vec<Occurrence>) {
        if !found.is_empty() {
            let ledger = self.api.events.ledger();
            found.retain(|occurrence| !ledger.is_marked(occurrence.id));
        }

        for some in found.chunks(ASKED_AT_ONCE) {
            let query = EventQuery::Found(some.iter().map(|occurrence| occurrence.id).collect());
            let replies = self.api.ask_about_events(query).await;
            self.queue(some, &replies);
            self.api.events.note_change();
        }
    }

    fn queue(&self, found: &[Occurrence], replies: &[EventReply]) {
        let Api { driver, events, .. } = &*self.api;
        let mut peers = driver.peers();
        peers.retain(|peer| peer.state != PeerState::Silent);
        let is_catching_up = events.ledger().is_catching_up();
        let now = driver.now();

        for (index, occurrence) in found.iter().enumerate() {
            let topic = occurrence.topic();
            let status = EventReply::status_in(replies, index);
            let is_first_to_watch = EventReply::show_new_topic(replies, &topic);
            let is_old = is_catching_up && (status == EventStatus::Old || is_first_to_watch);

            let kind = if status == EventStatus::Imported { MarkKind::Imported } else { MarkKind::Seen };
            if is_old || kind == MarkKind::Imported {
                events.ledger().mark(occurrence, kind);
                continue;
            }

            let place = |node: &str| Id::of(node, &[occurrence.handle]);
            let own = place(&driver.node().replica().node);
            let turn = peers.iter().filter(|peer| place(&peer.replica.node) < own).count().min(TURNS_MAX);

            // under one lock, or a peer could take the mark without the event for a sign that it is old
            let mut ledger = events.ledger();
            if ledger.mark(occurrence, kind) {
                ledger.add(&topic, self.api.event_of(occurrence, now), now.at.plus(TURN.times(turn as u64)));
            }
        }
    }
}

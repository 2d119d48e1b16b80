//! Changes limits, settings and bans, and keeps their records until the daemon saves them.

use parking_lot::Mutex;
use spillgate_core::decision::{Check, Decision, LimitRef, Reason};
use spillgate_core::internals::records::{Author, Kind, Merged, Record, RecordError, Source, Subject};
use spillgate_core::internals::wire::Revision;
use spillgate_core::view::ReplicaId;
use tokio::sync::Notify;

use super::Driver;

/// The most records that wait for the disk, beside those of the last change.
const UNSAVED_MAX: usize = 100_000;
/// The most automatic bans that wait for the journal.
const AUTOMATIC_BANS_MAX: usize = 10_000;
/// The most bans that wait to become events.
const BANS_MAX: usize = 100_000;

/// The changes that the daemon has not taken yet.
#[derive(Default)]
pub(super) struct Unsaved {
    changes: Mutex<Changes>,
    /// Notified of changes that no caller waits to be saved.
    added: Notify,
    /// The automatic bans that the journal has not taken yet.
    automatic_bans: Mutex<Vec<Record>>,
    /// The changes to the bans of keys, from all nodes. `None` unless they are collected.
    bans: Mutex<Option<Vec<Record>>>,
}

#[derive(Default)]
struct Changes {
    list: Vec<Vec<Record>>,
    /// How many records have been put into the list.
    records: usize,
    /// Whether the list was too long, and has been dropped.
    is_incomplete: bool,
}

impl Changes {
    fn add(&mut self, change: Vec<Record>) {
        if change.is_empty() {
            return;
        }
        if self.records > UNSAVED_MAX {
            self.list = Vec::new();
            self.is_incomplete = true;
        } else {
            self.records += change.len();
            self.list.push(change);
        }
    }

    fn take(&mut self) -> Option<Vec<Vec<Record>>> {
        let Self { list, is_incomplete, .. } = std::mem::take(self);
        (!is_incomplete).then_some(list)
    }
}

impl Unsaved {
    /// Keeps records that the node has made by itself.
    pub fn add_without_caller(&self, records: Vec<Record>) {
        self.changes.lock().add(records);
        self.added.notify_one();
    }
}

impl Driver {
    /// Whether a peer knows neither scheduled changes nor included tokens.
    #[must_use]
    pub fn has_peer_without_customers(&self) -> bool {
        self.peers().iter().any(|peer| peer.revision.is_some_and(|revision| revision < Revision::CUSTOMERS))
    }

    /// Applies records, and sends them to the peers if they are this node's own.
    ///
    /// # Errors
    /// The last record that was rejected. All others have been applied.
    pub fn merge(&self, records: Vec<Record>, source: Source) -> Result<(), RecordError> {
        let merged = self.keep(self.0.node.merge(records, source, self.now()));
        self.send_changes();
        merged
    }

    /// Sends changed records and urgent counts to the peers at once.
    pub fn send_changes(&self) {
        self.0.node.flush(self.now(), &mut &*self.0);
        self.wake_if_busy();
    }

    /// Handles a peer's message about records, see [`spillgate_core::node::Node::receive_records`].
    ///
    /// # Errors
    /// Why something in the message was rejected.
    pub fn receive_records(
        &self,
        from: &ReplicaId,
        bytes: &[u8],
        follow_limits: impl FnOnce(),
    ) -> Result<(), RecordError> {
        self.keep(self.0.node.receive_records(from, bytes, follow_limits, self.now(), &mut &*self.0))
    }

    fn keep(&self, Merged { updates, rejected }: Merged) -> Result<(), RecordError> {
        let may_have_tokens = |subject: &Subject<'_>| matches!(subject.kind, Kind::Settings | Kind::TopUp);
        for Subject { limit, key, .. } in updates.iter().filter_map(Record::subject).filter(may_have_tokens) {
            if self.0.node.next_due().is_some() {
                self.0.node.retry_key(LimitRef::Named(limit), key, self.now(), &mut &*self.0);
                self.wake_if_urgent();
            }
        }
        if !updates.is_empty() {
            self.wake_if_busy();
        }
        self.keep_changes(updates);
        rejected.map_or(Ok(()), Err)
    }

    /// Lifts the ban of a key, if it has one, and forgives its earlier bans. Only an administrator lifts an
    /// administrator's ban.
    pub fn lift_ban(&self, limit: LimitRef<'_>, key: &str, by: Author) {
        let lifting = match by {
            Author::Administrator => self.0.node.lift_ban(limit, key, self.now()),
            Author::Program => self.0.node.lift_automatic_ban(limit, key, self.now()),
        };
        let forgiving = self.0.node.forgive_bans(limit, key, self.now());

        let records = Vec::from_iter(lifting.into_iter().chain(forgiving));
        if !records.is_empty() {
            self.keep_ban(records);
            self.send_changes();
        }
    }

    /// Must follow the final decision on a check. Counts a denial toward a ban, and bills what a dry run has allowed
    /// although the node was unavailable.
    #[inline]
    pub fn conclude(&self, check: &Check<'_>, mut decision: Decision) -> Decision {
        if decision.allowed {
            if decision.reason == Some(Reason::Unavailable) {
                self.0.node.provisional().note_dry_run(check, self.now());
            }
        } else if let Some(records) = self.0.node.note_denial_with_steps(check, &mut decision, self.now()) {
            self.keep_automatic_ban(records);
        }
        decision
    }

    fn keep_automatic_ban(&self, records: Vec<Record>) {
        let is_ban = |record: &&Record| record.subject().is_some_and(|subject| subject.kind != Kind::BanStep);
        let ban = records.iter().find(is_ban).cloned();
        self.keep_ban(records);

        let mut bans = self.0.unsaved.automatic_bans.lock();
        if bans.len() < AUTOMATIC_BANS_MAX {
            bans.extend(ban);
        }
    }

    /// The automatic bans that this node has made since the last call.
    #[must_use]
    pub fn take_automatic_bans(&self) -> Vec<Record> {
        std::mem::take(&mut self.0.unsaved.automatic_bans.lock())
    }

    fn keep_changes(&self, records: Vec<Record>) {
        if let Some(bans) = &mut *self.0.unsaved.bans.lock() {
            let is_ban =
                |record: &&Record| record.subject().is_some_and(|own| matches!(own.kind, Kind::Ban | Kind::InlineBan));
            bans.extend(records.iter().filter(is_ban).take(BANS_MAX - bans.len()).cloned());
        }
        self.0.unsaved.changes.lock().add(records);
    }

    /// Begins to collect bans for [`Self::take_bans`].
    pub fn collect_bans(&self) {
        self.0.unsaved.bans.lock().get_or_insert_default();
    }

    /// The records that have set or lifted the ban of a key since the last call, at any node. `None` if they were too many.
    #[must_use]
    pub fn take_bans(&self) -> Option<Vec<Record>> {
        let bans = self.0.unsaved.bans.lock().as_mut().map(std::mem::take).unwrap_or_default();
        (bans.len() < BANS_MAX).then_some(bans)
    }

    fn keep_ban(&self, records: Vec<Record>) {
        self.keep_changes(records);
        self.0.unsaved.added.notify_one();
        self.0.idle.end();
    }

    /// Waits until [`Self::take_unsaved`] may have a record that no caller waits to be saved, such as a ban.
    pub async fn record_added(&self) {
        self.0.unsaved.added.notified().await;
    }

    /// The changes since the last call, each with all its records. `None` if they were too many to keep, so that all records
    /// must be saved.
    #[must_use]
    pub fn take_unsaved(&self) -> Option<Vec<Vec<Record>>> {
        self.0.unsaved.changes.lock().take()
    }
}

#[cfg(test)]
mod tests {
    use spillgate_core::internals::records::LimitChange;

    use super::*;

    #[test]
    fn unsaved_changes_beyond_the_bound_are_dropped_and_the_loss_is_reported() {
        let (mut changes, change) = (Changes::default(), vec![LimitChange::default().record(); 1000]);
        for _ in 0..2 * UNSAVED_MAX / change.len() {
            changes.add(change.clone());
        }
        assert!(changes.list.is_empty() && changes.take().is_none());
        changes.add(change);
        assert_eq!(changes.take().map(|list| list.len()), Some(1));
    }
}

//! What a node has done without its central store (Redis), and has yet to sync to it.
//!
//! A key's *account* has what the node owes the store: grants, refunds, resets and imports. A `Handover` is what a
//! process still owes when it writes a snapshot, and the next process inherits it. See [`crate::store`].

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use arcstr::ArcStr;

use crate::cluster::stored::KEYS_MAX;
use crate::model::decision::{CheckError, LimitRef};
use crate::model::limit::Rule;
use crate::model::time::{Instant, Now};
use crate::requests::Limiter;
use crate::store::{Episode, Handover, limit_of};
use crate::table::{AtStore, Cursor, Entry};

/// A scan for keys to sync locks a shard for this many entries at a time.
const SEARCHED_PER_LOCK: usize = 4096;

impl Limiter {
    /// Sets whether a central store is to decide requests.
    ///
    /// While it is, the settlements of leases wait for the store, see [`crate::node::Node::take_settlements`]. When it
    /// no longer is, entries are no longer kept just because the store has yet to hear of them.
    pub fn set_store_decides(&self, decides: bool) {
        let has_decided = self.store_decides.swap(decides, Relaxed);
        if has_decided && !decides {
            self.forget_urgency();
        }
    }

    /// Returns whether two counts of some key have been merged since the last call, and the store has to hear of that.
    #[must_use]
    pub(crate) fn take_merged(&self) -> bool {
        let mut has_merged = false;
        for mut shard in self.table.each_shard() {
            has_merged |= shard.take_merged();
        }
        if has_merged && !self.store_decides() {
            self.forget_urgency();
        }
        has_merged && self.store_decides()
    }

    /// Drops the store's level from all entries, so that decisions use the replicated counts again. The peers have by
    /// now synced the grants that only the store knew of.
    pub(crate) fn forget_stored_levels(&self) {
        self.visit_all(Entry::forget_stored);
    }

    /// Lowers the slice of each fast bucket to its share of the key's level. Must be called before the nodes take the
    /// decisions back from a central store.
    ///
    /// The store has granted without regard to the slices. So a node that has had less than its share of the grants
    /// still holds tokens that other nodes have spent.
    pub(crate) fn drop_spent_tokens(&self, now: Now) {
        for mut shard in self.table.each_shard() {
            for index in shard.indices() {
                AtStore(shard.at(index, now)).drop_spent_tokens(now);
            }
        }
    }

    fn forget_urgency(&self) {
        self.visit_all(|entry| _ = entry.edit_account(|account, _| account.forget_urgency()));
    }

    fn visit_all(&self, visit: impl Fn(&mut Entry)) {
        for mut shard in self.table.each_shard() {
            for index in shard.indices() {
                visit(shard.at_touched(index));
            }
        }
    }

    /// Whether a central store is to decide.
    #[must_use]
    pub fn store_decides(&self) -> bool {
        self.store_decides.load(Relaxed)
    }

    /// When the member that has been silent the longest sent its last message.
    #[must_use]
    pub(crate) fn heard_all(&self) -> Instant {
        self.summary.heard_all()
    }

    /// Reports that this node has sent since this instant may not have reached all members.
    pub(crate) fn silent_since(&self) -> Instant {
        if self.summary.get().silent > 0 { self.summary.heard_all() } else { Instant::NEVER }
    }

    /// Notes that this node has refunded `tokens` without the store.
    ///
    /// # Errors
    /// [`CheckError`].
    pub(crate) fn owe_refund(
        &self,
        limit: LimitRef<'_>,
        key: &str,
        tokens: u64,
        episode: &Episode,
        now: Now,
    ) -> Result<(), CheckError> {
        self.with_account(limit, key, episode, now, |entry| {
            entry.edit_account(|account, granted| account.note_given_back(tokens, granted));
        })
    }

    /// Notes that this node has settled a lease without the store.
    ///
    /// The lease has left `unused` tokens. `refunded` is how many of them this node's own count could take back.
    ///
    /// # Errors
    /// [`CheckError`].
    pub(crate) fn owe_settlement(
        &self,
        limit: LimitRef<'_>,
        key: &str,
        unused: u64,
        refunded: u64,
        episode: &Episode,
        now: Now,
    ) -> Result<(), CheckError> {
        // A node without peers owes all unused tokens. Other nodes may share the store, so the store may have more
        // usage to refund than this node knows of.
        let owed = if self.clustered { refunded } else { unused };
        self.with_account(limit, key, episode, now, |entry| {
            entry.edit_account(|account, granted| {
                account.note_given_back(owed, granted);
                if owed > refunded {
                    account.note_over_refund(owed - refunded, granted);
                }
            });
        })
    }

    /// Notes that this node has reset a key without the store.
    ///
    /// # Errors
    /// [`CheckError`].
    pub(crate) fn owe_reset(
        &self,
        limit: LimitRef<'_>,
        key: &str,
        episode: &Episode,
        now: Now,
    ) -> Result<(), CheckError> {
        self.with_account(limit, key, episode, now, |entry| {
            if !self.clustered {
                // The key may have had no entry when it was reset, and so no mark of that reset. The store needs one.
                entry.make_reset(None, now);
            }
            let mark = entry.reset().mark();
            entry.edit_account(|account, granted| {
                account.note_reset(mark, granted);
                account.note_given_back(0, granted);
            });
        })
    }

    /// Notes that an import has raised a key's usage to `used` at this node. `is_store_down` says whether the store
    /// will hear of it only after an outage.
    ///
    /// # Errors
    /// [`CheckError`].
    pub fn owe_import(
        &self,
        limit: LimitRef<'_>,
        key: &str,
        used: u64,
        is_store_down: bool,
        episode: &Episode,
        now: Now,
    ) -> Result<(), CheckError> {
        let summary = self.summary.get();
        let knows_total = summary.members > 1 && summary.silent == 0;
        self.with_account(limit, key, episode, now, |entry| {
            entry.edit_account(|account, granted| {
                account.note_import(used, granted);
                if is_store_down && knows_total {
                    account.owe_imported_tokens();
                }
            });
        })
    }

    /// The plan of the key's last check, which applies to other requests if `limit` names no plan.
    ///
    /// `changes` says whether the request changes a count. If so, a peek also qualifies as the last check.
    #[must_use]
    pub fn last_plan(&self, limit: LimitRef<'_>, key: &str, changes: bool, now: Now) -> Option<Arc<str>> {
        self.table.last_plan(limit, key, changes, now)
    }

    fn with_account(
        &self,
        limit: LimitRef<'_>,
        key: &str,
        episode: &Episode,
        now: Now,
        change: impl FnOnce(&mut Entry),
    ) -> Result<(), CheckError> {
        let id = self.table.key_id(limit, key);
        let mut shard = self.table.lock(id);
        let rule = shard.rule(id, limit, key, now)?;
        if rule.has_counts() && !rule.is_concurrency() {
            let index = shard.locate(id, limit, key, now)?;
            let entry = shard.at(index, now);
            AtStore(entry).open_account(episode, self.silent_since(), now);
            change(entry);
        }
        Ok(())
    }

    /// Scans the next keys after `cursor`, and returns a `Handover` with the key's rule for each key of a slow limit that
    /// owes the store a refund or a reset. Returns `None` at the end of the table. `owner` names this process.
    pub(crate) fn search_handovers(
        &self,
        cursor: &mut Cursor,
        owner: &str,
        episode: &Episode,
        now: Now,
    ) -> Option<Vec<(Arc<Rule>, Handover)>> {
        let mut shard = self.table.lock_shard(cursor.shard())?;
        let mut handovers = Vec::new();
        for index in cursor.advance(shard.len(), KEYS_MAX) {
            let entry = shard.at(index, now);
            if let Some(handover) = AtStore(entry).handover(owner, episode, now) {
                handovers.push((Arc::clone(entry.rule()), handover));
            }
        }
        Some(handovers)
    }

    /// Takes over what an earlier process of this node still owed the store. Nothing is owed for a limit that has been
    /// removed meanwhile.
    pub(crate) fn inherit_handover(&self, rule: &Arc<Rule>, handover: &Handover, episode: &Episode, now: Now) {
        let _ = self.with_account(limit_of(rule), &handover.key, episode, now, |entry| {
            AtStore(entry).inherit(handover.clone(), episode, now)
        });
    }

    /// Scans the next keys after `cursor`, and returns those that the store has to hear of, each with its rule. Returns
    /// `None` at the end of the table.
    ///
    /// The store may have lost what it did since the instant `lost`. So the keys of slow limits for which it has
    /// responded since then are included.
    #[must_use]
    pub(crate) fn search_backlog(
        &self,
        cursor: &mut Cursor,
        lost: Option<Instant>,
        episode: &Episode,
        now: Now,
    ) -> Option<Vec<(Arc<Rule>, ArcStr)>> {
        let mut shard = self.table.lock_shard(cursor.shard())?;
        let heard = self.silent_since();
        let mut keys = Vec::new();
        for index in cursor.advance(shard.len(), SEARCHED_PER_LOCK) {
            let entry = shard.at(index, now);
            let must_sync = !entry.rule().is_concurrency() && AtStore(entry).must_sync(episode, heard, lost, now);
            if must_sync && let Some(text) = entry.shared_text() {
                keys.push((Arc::clone(entry.rule()), text));
            }
        }
        Some(keys)
    }
}

//! What a node has done without its central store, and has yet to report to it.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use arcstr::ArcStr;

use super::Limiter;
use crate::decision::{CheckError, LimitRef};
use crate::limit::Rule;
use crate::store::{Debt, Episode, limit_of};
use crate::table::{AtStore, Cursor, Entry};
use crate::time::{Instant, Now};
use crate::wire::saved::KEYS_MAX;

/// A search for keys to report locks a shard for this many entries at a time.
const SEARCHED_PER_LOCK: usize = 4096;

impl Limiter {
    /// Sets whether a central store is to decide. While it is, settlements wait for it, see
    /// [`crate::node::Node::take_settlements`]. When it no longer is, the node stops keeping entries for it.
    pub fn set_store_decides(&self, decides: bool) {
        if self.store_decides.swap(decides, Relaxed) && !decides {
            self.forget_urgency();
        }
    }

    /// Returns whether counts have been merged since the last call, and the store has to hear of that.
    #[must_use]
    pub(crate) fn take_merged(&self) -> bool {
        let has_merged = self.table.each_shard().fold(false, |any, mut shard| shard.take_merged() | any);
        if has_merged && !self.store_decides() {
            self.forget_urgency();
        }
        has_merged && self.store_decides()
    }

    /// Lets decisions rest on the counts again, because the peers have reported what only the store knew.
    pub(crate) fn forget_stored_levels(&self) {
        self.visit_all(Entry::forget_stored);
    }

    /// Must precede the return from a central store to the nodes. The store has granted without regard to the slices, so a
    /// node that has got less than its share holds tokens that the others have spent.
    pub(crate) fn drop_spent_tokens(&self, now: Now) {
        for mut shard in self.table.each_shard() {
            shard.indices().for_each(|index| AtStore(shard.at(index, now)).drop_spent_tokens(now));
        }
    }

    fn forget_urgency(&self) {
        self.visit_all(|entry| _ = entry.edit_account(|account, _| account.forget_urgency()));
    }

    fn visit_all(&self, visit: impl Fn(&mut Entry)) {
        for mut shard in self.table.each_shard() {
            shard.indices().for_each(|index| visit(shard.at_touched(index)));
        }
    }

    /// Whether a central store is to decide.
    #[must_use]
    pub fn store_decides(&self) -> bool {
        self.store_decides.load(Relaxed)
    }

    /// Whether a central store is up and decides for all nodes, and this node hears none of them. Its count is then the true one.
    pub(crate) fn store_decides_alone(&self) -> bool {
        self.store_decides() && self.is_alone_with_store.load(Relaxed)
    }

    pub(crate) fn set_alone_with_store(&self, is_alone: bool) {
        self.is_alone_with_store.store(is_alone, Relaxed);
    }

    /// When the member that has been silent the longest sent its last message.
    #[must_use]
    pub(crate) fn heard_all(&self) -> Instant {
        self.summary.heard_all()
    }

    /// Reports that this node has sent since this instant may not have reached all members.
    pub(super) fn silent_since(&self) -> Instant {
        if self.summary.get().silent > 0 { self.summary.heard_all() } else { Instant::NEVER }
    }

    /// Notes that this node has refunded `tokens` without the store.
    ///
    /// # Errors
    /// [`CheckError`].
    pub(crate) fn owe_refund(
        &self,
        (limit, key): (LimitRef<'_>, &str),
        tokens: u64,
        episode: &Episode,
        now: Now,
    ) -> Result<(), CheckError> {
        self.with_account((limit, key), episode, now, |entry| {
            entry.edit_account(|account, granted| account.note_given_back(tokens, granted));
        })
    }

    /// Notes that this node has settled a lease without the store. The lease had `unused` tokens, of which the node's count
    /// has taken `refunded` back.
    ///
    /// # Errors
    /// [`CheckError`].
    pub(crate) fn owe_settlement(
        &self,
        of: (LimitRef<'_>, &str),
        unused: u64,
        refunded: u64,
        episode: &Episode,
        now: Now,
    ) -> Result<(), CheckError> {
        // without peers, the node's count lacks what other nodes have told the store
        let owed = if self.clustered { refunded } else { unused };
        self.with_account(of, episode, now, |entry| {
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
    pub(crate) fn owe_reset(&self, of: (LimitRef<'_>, &str), episode: &Episode, now: Now) -> Result<(), CheckError> {
        self.with_account(of, episode, now, |entry| {
            if !self.clustered {
                // the key may have had no entry
                entry.make_reset(None, now);
            }
            let mark = entry.reset().mark();
            entry.edit_account(|account, granted| {
                account.note_reset(mark, granted);
                account.note_given_back(0, granted);
            });
        })
    }

    /// Notes that an import has raised a key's usage to `used` at this node. `is_store_down` says whether the store will
    /// hear of it only after an outage.
    ///
    /// # Errors
    /// [`CheckError`].
    pub fn owe_import(
        &self,
        of: (LimitRef<'_>, &str),
        used: u64,
        is_store_down: bool,
        episode: &Episode,
        now: Now,
    ) -> Result<(), CheckError> {
        let summary = self.summary.get();
        let knows_total = summary.members > 1 && summary.silent == 0;
        self.with_account(of, episode, now, |entry| {
            entry.edit_account(|account, granted| {
                account.note_import(used, granted);
                if is_store_down && knows_total {
                    account.owe_imported_tokens();
                }
            });
        })
    }

    /// The plan that applies to a request other than a check, if `limit` names none. A request that `changes` a count
    /// also follows the plan of a peek.
    #[must_use]
    pub fn last_plan(&self, limit: LimitRef<'_>, key: &str, changes: bool, now: Now) -> Option<Arc<str>> {
        self.table.last_plan(limit, key, changes, now)
    }

    fn with_account(
        &self,
        (limit, key): (LimitRef<'_>, &str),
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

    /// The debts of the next keys, each with its rule. `None` at the end of the table. `owner` names this process.
    pub(crate) fn search_debts(
        &self,
        cursor: &mut Cursor,
        owner: &str,
        episode: &Episode,
        now: Now,
    ) -> Option<Vec<(Arc<Rule>, Debt)>> {
        let (mut shard, mut debts) = (self.table.lock_shard(cursor.shard())?, Vec::new());
        for index in cursor.advance(shard.len(), KEYS_MAX) {
            let entry = shard.at(index, now);
            debts.extend(AtStore(entry).debt(owner, episode, now).map(|debt| (Arc::clone(&entry.rule), debt)));
        }
        Some(debts)
    }

    /// Takes over the debt of an earlier process. Nothing is owed for a limit that has been removed meanwhile.
    pub(crate) fn inherit_debt(&self, rule: &Arc<Rule>, debt: &Debt, episode: &Episode, now: Now) {
        let _ = self.with_account((limit_of(rule), &debt.key), episode, now, |entry| {
            AtStore(entry).inherit(debt.clone(), episode, now)
        });
    }

    /// The next keys that the store has to hear of, each with its rule. `None` at the end of the table. They include the keys
    /// about which the store has responded since `lost`, because the store may have lost their counts.
    #[must_use]
    pub(crate) fn search_backlog(
        &self,
        cursor: &mut Cursor,
        lost: Option<Instant>,
        episode: &Episode,
        now: Now,
    ) -> Option<Vec<(Arc<Rule>, ArcStr)>> {
        let mut shard = self.table.lock_shard(cursor.shard())?;
        let (heard, mut keys) = (self.silent_since(), Vec::new());
        for index in cursor.advance(shard.len(), SEARCHED_PER_LOCK) {
            let entry = shard.at(index, now);
            if !entry.rule.is_concurrency() && AtStore(entry).must_report(episode, heard, lost, now) {
                keys.extend(entry.text.clone().map(|text| (Arc::clone(&entry.rule), text)));
            }
        }
        Some(keys)
    }
}

//! The metered keys of a shard: their names, top-ups and rows.
//!
//! A key's *name* (`Name`) is the message that tells peers its text, and when its plan was chosen. Other messages have
//! only the key's hash. [`crate::metering`] defines *top-up* and *row*.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use super::MeteredKeys;
use crate::cluster::wire::Name;
use crate::metering::Row;
use crate::model::amount::Amount;
use crate::model::decision::LimitRef;
use crate::model::key::{KeyHash, KeyId};
use crate::model::limit::{Origin, Period, Rule};
use crate::model::records::{Kind, Subject, TopUp};
use crate::model::time::{Nanos, Now};
use crate::table::eviction::billed_tokens;
use crate::table::{Cursor, Entry, EntryIndex, Flag, Shard, Table};

/// How long an entry is kept after a peer has sent the key's text, if no usage follows.
const COUNT_AWAITED: Nanos = Nanos::from_secs(60);
/// A walk through the table locks a shard for this many entries at a time.
const WALKED_PER_LOCK: usize = 2048;

impl Shard {
    /// Whether the text in `name` really hashes to the id `key`, under the limit and the count tag of the rule `of`.
    fn is_named(&self, key: KeyId, of: &Rule, name: &Name) -> bool {
        let hash = self.hasher.hash(of.limit(), Origin::Configured, &name.text);
        of.origin() == Origin::Configured && hash.count(of.count_tag()) == key
    }

    /// The entry with the id `id`, after its rule and its rows have been brought up to date. `None` if there is no
    /// entry, or if the new rule has merged it into another count of the key.
    pub(super) fn current(&mut self, id: KeyId, now: Now) -> Option<&Entry> {
        let index = self.renew_if_stale(self.index_of(id)?, now);
        self.metered().gather_rows(index, now);
        let entry = &self.entries[index];
        (entry.key() == id).then_some(entry)
    }
}

impl MeteredKeys<'_> {
    /// Takes in a metered key's text from a peer, which has the key under the rule `of`. Also switches the key to the
    /// peer's plan if that was chosen later than this node's.
    ///
    /// Creates the key's entry if there is none. Does nothing if the text does not hash to `key`.
    pub fn handle_name(&mut self, key: KeyId, of: &Arc<Rule>, name: &Name, now: Now) {
        if !self.shard.is_named(key, of, name) {
            return;
        }

        let mut index = self.shard.index_for(key, of, now);
        let entry = &self.shard.entries[index];
        // The plan that was chosen later wins. In a tie, as when two nodes get a key's first requests, the plan whose
        // name sorts last wins. This node's plan only takes part in a tie if the key has used tokens.
        let own_plan = entry.rule().asked_plan();
        let plan_in_tie = if entry.missing(now) > Amount::ZERO { own_plan } else { None };
        let theirs = (name.named_at, of.asked_plan());
        let is_later = theirs >= (entry.named_at(), plan_in_tie) && theirs != (entry.named_at(), own_plan);

        if self.shard.learn_text(index, &name.text) {
            self.shard.entries[index].set(Flag::Stale, true);
        }
        if is_later && let Some(rule) = self.shard.rule_for_peer(of, Some(&name.text), now) {
            self.shard.entries[index].metered().set_named_at(name.named_at);
            index = self.shard.apply(index, rule, name.named_at, now);
        } else if name.named_at < self.shard.entries[index].named_at() && self.shard.entries[index].rule().is_metered()
        {
            // The peer has missed the later choice, for example because its limit was not metered then.
            self.shard.announce_name(index);
        }

        let index = self.shard.renew_if_stale(index, now);
        if self.shard.entries[index].is_full(now) && !self.shard.entries[index].has_history() {
            // The key's usage may follow in a later message, and the sweep must not drop the entry with its text before
            // that.
            self.shard.entries.set_due(index, now.at.plus(COUNT_AWAITED));
        }
    }

    /// Takes in a key's text from the table that this node had before it joined. If the cluster's table lacks the text,
    /// the peers are told too.
    ///
    /// A key without an entry gets one only if `may_add` is true, which means that this node may bring usage for it.
    pub fn bring_name(&mut self, key: KeyId, of: &Arc<Rule>, name: &Name, may_add: bool, now: Now) {
        if self.shard.entry(key).map_or(may_add, |entry| entry.text().is_none()) {
            self.handle_name(key, of, name, now);
            if let Some(index) = self.shard.index_of(key) {
                self.shard.announce_name(index);
            }
        }
    }

    /// Takes in a metered key's text from a member's copy of the table, or from this node's disk. Does
    /// nothing if the key has no entry.
    pub fn install_name(&mut self, key: KeyId, of: &Rule, name: &Name) {
        if self.shard.is_named(key, of, name)
            && let Some(index) = self.shard.index_of(key)
        {
            self.shard.learn_text(index, &name.text);
            self.shard.entries[index].metered().set_named_at(name.named_at);
        }
    }

    /// Gives each row of the entry at `index` the latest top-up that its key has for that row.
    pub(crate) fn apply_top_ups(&mut self, index: EntryIndex, now: Now) {
        let entry = &mut self.shard.entries[index];
        if !entry.is_billed() {
            return;
        }
        let Some(key) = entry.text() else { return };
        let subject = Subject { kind: Kind::TopUp, limit: entry.rule().limit(), key };
        let Some(record) = self.shard.catalog.records.get(subject, now) else { return };

        let mut rows = Vec::new();
        let mut has_changed = false;
        for (made, TopUp { tokens, starts, ends, count_tag, .. }) in TopUp::all_in(&record) {
            let made = Nanos::from_millis(made.saturating_add(1)).0;
            let row = entry.periods().row_at(entry.running(), Period { starts, ends }, made);
            if !rows.contains(&row) && count_tag == entry.rule().count_tag() {
                has_changed |= entry.metered().top_up(tokens, row, now);
            }
            rows.push(row);
        }

        if has_changed {
            // a peer that gets the record only after the period learns of the row from this report
            entry.metered().announce_name();
            self.shard.note_urgent(self.shard.entries[index].key());
        }
    }

    /// Makes an entry for a key that has got a top-up, so that the top-up is listed even if the key uses nothing.
    pub fn add_for_top_up(&mut self, hash: KeyHash, limit: &str, key: &str, top_up: &TopUp, now: Now) {
        let limit = LimitRef::Named(limit).or_plan(top_up.plan.as_deref());
        let Ok(rule) = self.shard.catalog.rule(limit, key, now).map(Cow::into_owned) else { return };
        let id = hash.count(rule.count_tag());
        let is_listed = rule.is_metered() && rule.has_counts() && top_up.tokens > 0;
        if is_listed && self.shard.index_of(id).is_none() {
            let index = self.shard.insert(id, rule, now);
            self.begin_count(index, now);
        }
    }
}

impl Table {
    /// The number of keys with metered usage, for each limit. A limit that has been removed is included for as long as its
    /// usage is kept. This call reads the whole table.
    #[must_use]
    pub fn metered_keys(&self) -> BTreeMap<String, usize> {
        let mut all = BTreeMap::new();
        let mut cursor = Cursor::START;
        while let Some(shard) = self.lock_shard(cursor.shard()) {
            for entry in cursor.advance(shard.len(), WALKED_PER_LOCK).map(|index| &shard.entries[index]) {
                if billed_tokens(entry).ceil() == 0 {
                    continue;
                }
                match all.get_mut(entry.rule().limit()) {
                    Some(keys) => *keys += 1,
                    None => _ = all.insert(entry.rule().limit().to_owned(), 1),
                }
            }
        }
        all
    }

    /// Passes the metered counts of `limit` to `visit` in the order of their ids, beginning after the id `after`, until
    /// `visit` returns false. That order is the same at all nodes.
    pub(crate) fn visit_metered(
        &self,
        limit: &str,
        after: Option<KeyId>,
        now: Now,
        mut visit: impl FnMut(&Entry) -> bool,
    ) {
        let mut cursor = Cursor::at(self.shard_of(after.unwrap_or(KeyId(0))));
        while self.lock_shard(cursor.shard()).is_some() {
            let shard = cursor.shard();
            let mut ids = Vec::new();
            let mut stale = Vec::new();
            while cursor.shard() == shard
                && let Some(locked) = self.lock_shard(shard)
            {
                let entries = cursor.advance(locked.len(), WALKED_PER_LOCK).map(|index| &locked.entries[index]);
                let wanted = entries
                    .filter(|entry| Some(entry.key()) > after && entry.is_billed() && entry.rule().limit() == limit);
                for entry in wanted {
                    ids.push(entry.key());
                    // the end of a period can make an entry stale
                    let may_be_stale = entry.has(Flag::Stale) || !entry.level().is_current(entry.rule(), now);
                    if may_be_stale {
                        stale.push(entry.key());
                    }
                }
            }

            // Renewing a rule may merge a count into one that is not among the ids, or that would be visited before it.
            // So all rules are renewed first, and the shard is read again if any count was merged.
            let mut has_merged = false;
            for id in stale {
                has_merged |= self.lock(id).current(id, now).is_none();
            }
            if has_merged {
                cursor = Cursor::at(shard);
                continue;
            }

            ids.sort_unstable();
            ids.dedup();
            for some in ids.chunks(WALKED_PER_LOCK / 8) {
                let mut locked = self.lock(some[0]);
                if !some.iter().all(|id| locked.current(*id, now).is_none_or(&mut visit)) {
                    return;
                }
            }
        }
    }

    /// What a key has used in each of these `periods`. `None` if it has no such row.
    pub(crate) fn used_in<const N: usize>(
        &self,
        limit: &str,
        key: &str,
        periods: [Period; N],
        now: Now,
    ) -> [Option<u64>; N] {
        let hash = self.hash(limit, Origin::Configured, key);
        let mut shard = self.lock(hash.main_count());

        let mut rows = Vec::new();
        for count in shard.counts_of(hash, limit) {
            rows.extend(shard.current(count, now).into_iter().flat_map(|entry| entry.rows(now)));
        }
        periods.map(|period| rows.iter().find(|row| row.period == period).map(|row| row.used))
    }

    /// The periods whose tokens may be in a key's row of `period`.
    pub(crate) fn sources_of_row(&self, limit: &str, key: &str, period: Period) -> Vec<Period> {
        let hash = self.hash(limit, Origin::Configured, key);
        let shard = self.lock(hash.main_count());
        let any = shard.counts_of(hash, limit).find_map(|count| shard.entry(count));
        any.map_or_else(|| vec![period], |entry| entry.periods().sources(period))
    }

    /// The rows of all counts of a key.
    pub(crate) fn rows_of(&self, limit: &str, key: &str, now: Now) -> Vec<Row> {
        let hash = self.hash(limit, Origin::Configured, key);
        let mut shard = self.lock(hash.main_count());
        shard.renew_key(hash, limit, key, now.wall, now, |_| {});
        let catalog = Arc::clone(&shard.catalog);
        let mut rows = Vec::new();
        for count in shard.counts_of(hash, limit) {
            if let Some(entry) = shard.current(count, now) {
                rows.extend(catalog.rows(entry, now));
            }
        }
        rows
    }
}

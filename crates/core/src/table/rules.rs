//! Finds the entry for a request or for a peer's message, and gives the entry its rule.
//!
//! The rule of a configured key follows from this node's limits, the key's settings, its text and the plan that a
//! request has named. A peer's message has only the key's hash and the peer's rule. From that rule, this node takes the
//! plan. If it lacks the key's text, it also takes the override or the settings that the peer has applied.
//!
//! A key has one entry for each of its *counts*. It has several if requests name plans with different periods, and a
//! *count tag* tells them apart. See [`crate::model::key`]. An *inline* rule is one that the request itself defines.

use std::borrow::Cow;
use std::sync::Arc;

use arcstr::ArcStr;

use super::{Entry, EntryIndex, Flag, Shard, Urgency};
use crate::model::decision::{CheckError, LimitRef};
use crate::model::key::{KeyHash, KeyId};
use crate::model::limit::{Catalog, Limit, Origin, Rule};
use crate::model::time::{Now, WallNanos};

impl Shard {
    /// Whether the entry at `index` is known to have the rule that `limit` asks for, so that a check need not look the
    /// rule up. If so, the rule counts tokens, and the key is not banned.
    #[inline(always)]
    pub fn has_rule(&self, index: EntryIndex, limit: LimitRef<'_>) -> bool {
        let entry = &self.entries[index];
        entry.text().is_some()
            && !entry.has(Flag::Stale)
            && !entry.has(Flag::Superseded)
            && entry.rule().banned_until().is_none()
            && match limit {
                // Requests with the same inline rule can share one `Arc`, so comparing addresses is enough for the fast
                // path.
                LimitRef::Inline(rule) => Arc::ptr_eq(entry.rule(), rule),
                _ if self.are_rules_outdated => false,
                LimitRef::Named(_) => entry.rule().asked_plan().is_none(),
                LimitRef::Plan(_, plan) => entry.rule().asked_plan().is_some_and(|own| own.eq_ignore_ascii_case(plan)),
            }
    }

    /// Sets whether all checks under configured limits must look up their rules.
    pub(crate) const fn set_rules_outdated(&mut self, are_outdated: bool) {
        self.are_rules_outdated = are_outdated;
    }

    /// The rule that applies to a key now, including the top-up that its entry has for the running period.
    ///
    /// # Errors
    /// The limit or the plan is unknown.
    pub fn rule<'a>(
        &'a self,
        id: KeyId,
        limit: LimitRef<'a>,
        key: &str,
        now: Now,
    ) -> Result<Cow<'a, Arc<Rule>>, CheckError> {
        let Some(index) = self.index_of(id) else { return self.catalog.rule(limit, key, now) };
        let entry = &self.entries[index];
        let has_top_up = entry.rule().extra() > 0 && entry.running().period().includes(now.wall);
        let has_top_up_ended = entry.rule().extra() > 0 && entry.running().period().ends <= now.wall;
        if self.has_rule(index, limit) && !has_top_up_ended {
            return Ok(Cow::Borrowed(entry.rule()));
        }
        let rule = self.catalog.rule(limit, key, now)?;
        Ok(if has_top_up { Cow::Owned(rule.with_extra(entry.rule().extra())) } else { rule })
    }

    /// Returns a copy of the key's entry as it would be under `rule`, so that a request can be decided without
    /// switching the entry to that rule.
    ///
    /// Returns `None` if the entry has that rule already. It also does if there is no entry, unless another count of
    /// the key has tokens that a new entry would take over.
    pub fn preview(&mut self, id: KeyId, rule: &Arc<Rule>, key: &str, now: Now) -> Option<Entry> {
        let id = self.name_counts(id, rule, key, now);
        let Some(index) = self.index_of(id) else { return self.preview_resumed(id, rule, now) };
        let entry = self.at(index, now);
        if entry.rule().plain() == rule.plain() && !entry.has(Flag::Superseded) {
            return None;
        }

        let mut copy = entry.clone();
        copy.change_rule(&self.steps, now, |copy| copy.set_rule(Arc::clone(rule), now.wall, now));
        Some(copy)
    }

    /// Calls `read` with the key's entry as it would be under `rule`, and changes no usage. `None` if the key has no
    /// entry.
    pub fn read<T>(
        &mut self,
        id: KeyId,
        rule: &Arc<Rule>,
        key: &str,
        now: Now,
        read: impl FnOnce(&Entry) -> T,
    ) -> Option<T> {
        match self.preview(id, rule, key, now) {
            Some(copy) => Some(read(&copy)),
            None => self.index_of(id).map(|index| read(self.at(index, now))),
        }
    }

    /// Returns the index of the entry for a request at this node that may take or return tokens. Creates the entry if
    /// there is none.
    ///
    /// The entry is switched to the rule that the request asks for. That rule must count tokens, which a blocked or
    /// unlimited rule usually does not.
    ///
    /// # Errors
    /// The limit or the plan is unknown.
    pub fn locate(&mut self, id: KeyId, limit: LimitRef<'_>, key: &str, now: Now) -> Result<EntryIndex, CheckError> {
        self.locate_and(id, limit, key, now, |_| {})
    }

    /// Like [`Self::locate`], but passes the entry to `visit` if the entry's rule may have changed.
    pub fn locate_and(
        &mut self,
        id: KeyId,
        limit: LimitRef<'_>,
        key: &str,
        now: Now,
        visit: impl FnOnce(&mut Entry),
    ) -> Result<EntryIndex, CheckError> {
        if let Some(index) = self.index_of(id).filter(|index| self.has_rule(*index, limit)) {
            return Ok(index);
        }
        let rule = self.catalog.rule(limit, key, now)?.into_owned();
        debug_assert!(rule.has_counts());
        let id = self.name_counts(id, &rule, key, now);
        let index = self.find_or_begin(id, &rule, now);
        self.learn_text(index, key);
        let is_new_plan = self.at(index, now).rule().asked_plan() != rule.asked_plan();
        let index = self.apply(index, rule, now.wall, now);
        let must_tell_peers = is_new_plan && self.entries[index].rule().is_metered() && self.clustered;
        if must_tell_peers {
            let entry = &mut self.entries[index];
            let named_at = now.wall.max(entry.named_at().saturating_add(1));
            entry.metered().set_named_at(named_at);
            self.announce_name(index);
        }
        self.note_changed(index);
        self.note_latest(index);
        visit(&mut self.entries[index]);
        Ok(index)
    }

    /// Like [`Self::locate`], but also works for a key whose own rule counts nothing, such as a metered key with a rate
    /// of 0. If such a key has no entry, it gets one under `rule`.
    pub fn locate_under(&mut self, id: KeyId, rule: &Arc<Rule>, key: &str, now: Now) -> Result<EntryIndex, CheckError> {
        let limit = LimitRef::Named(rule.limit()).or_plan(rule.asked_plan().map(|plan| &**plan));
        if self.catalog.rule(limit, key, now)?.has_counts() {
            return self.locate(id, limit, key, now);
        }
        let index = self.find_or_begin(id, rule, now);
        self.learn_text(index, key);
        self.at(index, now).set(Flag::Stale, true);
        self.note_changed(index);
        Ok(index)
    }

    /// The index of the entry with the id `id`. If there is none, it is created under `rule`.
    fn find_or_begin(&mut self, id: KeyId, rule: &Arc<Rule>, now: Now) -> EntryIndex {
        self.index_of(id).unwrap_or_else(|| {
            let index = self.insert(id, Arc::clone(rule), now);
            self.metered().begin_count(index, now);
            index
        })
    }

    /// Queues a metered key for the next report, which then tells the peers its text, plan and moves.
    pub(super) fn announce_name(&mut self, index: EntryIndex) {
        self.entries[index].metered().announce_name();
        self.dirty.add(self.entries[index].key(), Urgency::Urgent);
    }

    /// Stores the key's text in the entries of all its counts, and brings their rules up to date. An entry that was
    /// made for a peer's message may have lacked the text.
    ///
    /// Returns the id of the count for `rule`. That is `id`, unless the limits or the settings have changed since the
    /// caller computed it.
    fn name_counts(&mut self, id: KeyId, rule: &Rule, key: &str, now: Now) -> KeyId {
        if rule.origin() == Origin::Inline || rule.is_concurrency() {
            return id;
        }
        let hash = if self.catalog.has_own_counts() {
            self.hasher.hash(rule.limit(), Origin::Configured, key)
        } else {
            id.key_hash(0)
        };
        for count in self.counts_of(hash, rule.limit()) {
            let Some(index) = self.index_of(count) else { continue };
            if self.learn_text(index, key) {
                let entry = self.at(index, now);
                entry.set(Flag::Stale, true);
                if entry.is_billed() && self.clustered {
                    self.announce_name(index);
                }
                self.note_changed(index);
            }
            self.renew_if_stale(index, now);
        }
        hash.count(rule.count_tag())
    }

    /// The ids of all counts that the key with that `hash` can have under `limit`.
    pub(super) fn counts_of(&self, hash: KeyHash, limit: &str) -> impl Iterator<Item = KeyId> + use<> {
        let limit = if self.catalog.has_own_counts() { self.catalog.limits.find(limit) } else { None };
        let tags = limit.map(Limit::count_tags).unwrap_or_default().to_vec();
        std::iter::once(0).chain(tags).map(move |tag| hash.count(tag))
    }

    /// The text of the key with that `hash`, if any of its counts has it. `of` is one of the key's rules.
    fn text_of(&self, hash: KeyHash, of: &Rule) -> Option<&str> {
        let mut counts = self.counts_of(hash, of.limit()).chain([hash.count(of.count_tag())]);
        counts.find_map(|count| self.entry(count)?.text())
    }

    /// Finds out which of this node's counts of a key corresponds to the one that a peer has under the rule `of`.
    ///
    /// The two nodes may have different count tags for a plan while a change of the limits or settings has reached only
    /// one of them. Returns this node's id of the count, and `of` with this node's tag.
    pub fn localize(&self, hash: KeyHash, of: Arc<Rule>, now: Now) -> (KeyId, Arc<Rule>) {
        let own = self.catalog.renewed(&of, self.text_of(hash, &of), now).filter(|own| own.has_counts());
        let tag = own.map_or(of.count_tag(), |own| own.count_tag());
        (hash.count(tag), if tag == of.count_tag() { of } else { Arc::new(of.with_count_tag(tag)) })
    }

    /// Returns the entry for a message of a peer, and makes it if there is none. `of` is the key's rule at the peer.
    pub fn entry_for(&mut self, key: KeyId, of: &Arc<Rule>, now: Now) -> &mut Entry {
        let index = self.index_for(key, of, now);
        &mut self.entries[index]
    }

    /// Like [`Self::entry_for`], for a message about the peer's requests. If those define `of`, the entry follows them.
    pub fn entry_for_request(&mut self, key: KeyId, of: &Arc<Rule>, now: Now) -> &mut Entry {
        let index = self.index_for(key, of, now);
        self.follow_definition(index, of, now)
    }

    /// Calls [`Entry::follow_definition`] on the entry at `index`, which must be up to date, and returns the entry.
    #[inline]
    pub fn follow_definition(&mut self, index: EntryIndex, rule: &Arc<Rule>, now: Now) -> &mut Entry {
        let entry = &mut self.entries[index];
        if rule.origin() == Origin::Inline {
            self.needs_recount |= entry.change_rule(&self.steps, now, |entry| entry.follow_definition(rule, now));
        }
        entry
    }

    /// Whether a piece that was cut under `rule` belongs to the same division as the key's slice.
    pub fn is_same_division(&self, key: KeyId, rule: &Rule) -> bool {
        self.entry(key).is_none_or(|entry| entry.is_in_division(self.steps.division_for(rule).1, &self.steps))
    }

    /// Like [`Self::entry_for`], but returns the entry's index.
    pub fn index_for(&mut self, key: KeyId, of: &Arc<Rule>, now: Now) -> EntryIndex {
        let index = self.index_of(key).unwrap_or_else(|| {
            let text = self.text_of(key.key_hash(of.count_tag()), of);
            let own = self.rule_for_peer(of, text, now);
            // The peer may send usage of this count without the key's text. So a metered entry takes the text from
            // another count of the key, if one has it.
            let text = if of.is_metered() { text.map(ArcStr::from) } else { None };
            let index = self.insert(key, Arc::clone(own.as_ref().unwrap_or(of.plain())), now);
            let needs_lookup = own.is_none() || text.is_some();
            self.entries[index].set(Flag::Stale, needs_lookup && of.origin() == Origin::Configured);
            if let Some(text) = text {
                self.learn_text(index, text);
            }
            self.metered().begin_count(index, now);
            index
        });

        self.note_changed(index);
        let entry = self.at(index, now);
        if of.origin() == Origin::Configured && !entry.rule().is_metered() {
            // A metered key does not follow the peer's rule here. Its plan comes in a separate message with a timestamp
            // (see `handle_name`), so that all nodes agree on it.
            self.follow_peer(index, of, now);
        }
        index
    }

    /// The rule that this node's limits give a key that has the rule `of` at a peer. `None` if this node can't tell, or
    /// if that rule would count nothing or would belong to another entry.
    pub(super) fn rule_for_peer(&self, of: &Rule, text: Option<&str>, now: Now) -> Option<Arc<Rule>> {
        if of.origin() != Origin::Configured {
            return None;
        }
        let own = self.catalog.renewed(of, text, now)?;
        let is_same_entry = own.count_tag() == of.count_tag() && own.is_concurrency() == of.is_concurrency();
        (own.has_counts() && is_same_entry).then_some(own)
    }

    /// Gives an entry the plan that a request at a peer has named. `of` is the key's rule at the peer.
    fn follow_peer(&mut self, index: EntryIndex, of: &Arc<Rule>, now: Now) {
        let entry = &self.entries[index];
        let is_update = if entry.text().is_some() {
            entry.rule().asked_plan() != of.asked_plan()
        } else {
            let may_be_outdated = entry.has(Flag::Stale) && !Arc::ptr_eq(entry.rule(), of);
            entry.rule().source() != of.source() || may_be_outdated
        };
        if !is_update {
            return;
        }
        match self.rule_for_peer(of, entry.text(), now) {
            Some(own) if own.count_tag() == entry.rule().count_tag() => _ = self.apply(index, own, now.wall, now),
            None if entry.text().is_none() => self.force_rule(index, of, now),
            _ => {}
        }
    }

    /// Returns the entry into which a member's copy or a snapshot is loaded, and makes it if there is none.
    ///
    /// The entry gets `rule`, under which the usage was counted, until the next request or sweep applies this node's
    /// own rule.
    pub fn entry_under(&mut self, key: KeyId, rule: &Arc<Rule>, now: Now) -> &mut Entry {
        let index = self.index_of(key).unwrap_or_else(|| self.insert(key, Arc::clone(rule), now));
        self.at(index, now);
        self.force_rule(index, rule, now);
        self.note_changed(index);
        // A copy or snapshot does not say which of the key's counts has had the last check. So if there can be several,
        // none is marked as the latest.
        let has_other_counts = rule.origin() == Origin::Configured
            && self.counts_of(key.key_hash(rule.count_tag()), rule.limit()).nth(1).is_some();
        let entry = &mut self.entries[index];
        entry.set(Flag::Superseded, has_other_counts);
        entry
    }

    fn force_rule(&mut self, index: EntryIndex, rule: &Arc<Rule>, now: Now) {
        let entry = &mut self.entries[index];
        if rule.can_replace(entry.rule()) && entry.rule().count_tag() == rule.count_tag() {
            self.eviction.note_changed(entry.rule(), rule);
            entry.convert(Arc::clone(rule), now);
            entry.set(Flag::UnsavedLevel, true);
        }
        entry.set(Flag::Stale, rule.origin() == Origin::Configured);
    }

    /// Replaces the limits, and passes each entry of a configured limit to `visit`. Used tokens stay used.
    pub fn set_catalog(&mut self, catalog: Arc<Catalog>, now: Now, mut visit: impl FnMut(&mut Entry)) {
        self.tallies.resize(catalog.tally_names().len());
        self.entries.wake_all();
        self.note_all_unsaved();
        let before = std::mem::replace(&mut self.catalog, Arc::clone(&catalog));
        // Iterate backwards. An entry that is merged into another is removed, and the shard's last entry takes its
        // index.
        for index in self.indices().rev() {
            let rule = self.entries[index].rule();
            if rule.origin() == Origin::Configured {
                let changed_at = |catalog: &Catalog| catalog.limits.find(rule.limit()).and_then(Limit::changed_at);
                let since = changed_at(&catalog).filter(|since| Some(*since) != changed_at(&before));
                let index = self.renew(index, since.unwrap_or(now.wall), now);
                visit(&mut self.entries[index]);
            } else if catalog.is_off(rule.limit(), Origin::Inline) != before.is_off(rule.limit(), Origin::Inline) {
                let rule = rule.with_enforce(true);
                self.entries[index].replace_inline_rule(rule);
            }
        }
    }

    /// Applies a key's current settings, ban and top-up to its entries. They have changed at the wall-clock time
    /// `since`. Used tokens stay used.
    pub fn renew_key(
        &mut self,
        hash: KeyHash,
        limit: &str,
        key: &str,
        since: WallNanos,
        now: Now,
        mut visit: impl FnMut(&mut Entry),
    ) {
        for count in self.counts_of(hash, limit) {
            let Some(mut index) = self.index_of(count) else { continue };
            let entry = self.at(index, now);
            if entry.rule().origin() == Origin::Inline {
                entry.replace_inline_rule(entry.rule().with_ban(None));
                continue;
            }
            if self.learn_text(index, key) {
                if self.entries[index].is_billed() && self.clustered {
                    self.announce_name(index);
                }
                self.note_changed(index);
            }
            index = self.renew(index, since, now);
            visit(&mut self.entries[index]);
        }
    }

    /// Like [`Self::renew`], if the entry's rule may be out of date.
    pub(super) fn renew_if_stale(&mut self, index: EntryIndex, now: Now) -> EntryIndex {
        if self.at(index, now).has(Flag::Stale) { self.renew(index, now.wall, now) } else { index }
    }

    /// Looks up the rule that this node's limits and settings now give a configured entry, and switches to it with
    /// [`Self::apply`].
    ///
    /// The entries of a removed limit keep their rule, but new requests for them are rejected.
    pub(super) fn renew(&mut self, index: EntryIndex, since: WallNanos, now: Now) -> EntryIndex {
        self.at(index, now).set(Flag::Stale, true);
        let entry = &self.entries[index];
        let Some(rule) = self.catalog.renewed(entry.rule(), entry.text(), now) else { return index };

        // the peers switch at other times, see `entry/unsliced.rs`
        self.needs_recount |= rule.is_sliced() && !entry.rule().is_sliced() && rule.can_replace(entry.rule());
        self.apply(index, rule, since, now)
    }

    /// Switches an entry to this node's `rule`, which has been the key's since the wall-clock time `since`.
    ///
    /// If the rule has another count tag, the entry is merged into the key's entry for that tag. Returns the index of
    /// the entry that has the usage afterwards.
    pub(super) fn apply(&mut self, mut index: EntryIndex, rule: Arc<Rule>, since: WallNanos, now: Now) -> EntryIndex {
        let since = since.min(now.wall);
        let tally = self.catalog.tally(&rule);
        let entry = &mut self.entries[index];
        entry.set_tally(tally);
        if !rule.can_replace(entry.rule()) {
            return index;
        }

        entry.set(Flag::Stale, false);
        let before = Arc::clone(entry.rule());
        let has_changed = entry.rule().plain() != &rule;
        if !Arc::ptr_eq(before.plain(), &rule) {
            self.eviction.note_changed(&before, &rule);
            if since < now.wall && rule.is_metered() {
                self.metered().correct_ended_rows(index, &rule, since, now);
            }
            let change = |entry: &mut Entry| entry.set_rule(rule, since, now);
            self.needs_recount |= self.entries[index].change_rule(&self.steps, now, change);
            if !before.is_sliced() && self.entries[index].rule().is_sliced() {
                let usual = self.usual_share(self.entries[index].key(), self.entries[index].rule());
                self.entries[index].note_first_share(usual);
            }
        }
        if has_changed {
            self.note_changed(index);
            self.has_changed |= !before.is_metered();
        }

        if before.count_tag() != self.entries[index].rule().count_tag() {
            index = self.merge_into_count(index, before.count_tag(), since, now);
        }
        self.metered().gather_rows(index, now);
        self.metered().leave_ended_row(index, now);
        self.metered().apply_top_ups(index, now);
        if self.entries[index].has(Flag::NameDue) {
            self.dirty.add(self.entries[index].key(), Urgency::Urgent);
        }
        index
    }

    /// Merges the entry at `index`, which had the count tag `before`, into the count of its new rule.
    fn merge_into_count(&mut self, index: EntryIndex, before: u64, since: WallNanos, now: Now) -> EntryIndex {
        let other = self.entries[index].clone();
        let id = other.key().key_hash(before).count(other.rule().count_tag());
        let rule = other.rule().plain();
        // If the old entry had lent or borrowed a share, removing it leaves the shares out of balance. Only a recount
        // repairs that.
        self.needs_recount |= other.slice().share() != self.usual_share(other.key(), rule);
        self.remove_for_good(index);
        let index = self.index_of(id).unwrap_or_else(|| self.insert(id, Arc::clone(rule), now));
        if let Some(text) = other.shared_text() {
            self.learn_text(index, text);
        }
        self.at(index, now);
        let entry = &mut self.entries[index];
        self.eviction.note_changed(entry.rule(), rule);
        if !entry.rule().has_same_parts(rule) || entry.rule().is_metered() != rule.is_metered() {
            entry.set_rule(Arc::clone(rule), since, now);
        }
        let granted = other.granted();
        self.has_merged |= entry.merge_count(other, before, now);
        // the old entry's counts were collected when it was removed
        self.entries.mark_collected(index, granted);
        self.note_urgent(id);
        index
    }
}

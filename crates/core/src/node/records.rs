//! Connects the [`records`](crate::model::records) with the peers and with the table.

use super::plan_changes::Witness;
use super::{Node, Outbox};
use crate::cluster::view::{KeyUsage, ReplicaId};
use crate::model::decision::{Check, CheckError, Decision, LimitRef, Reason, validate};
use crate::model::limit::{BanGrowth, Limits, Origin};
use crate::model::records::{Author, Kind, Merged, Record, Records, Source, Subject, TopUp};
use crate::model::time::{Nanos, Now};
use crate::requests::bans::{self, DenialCounter, denials_of};

impl Node {
    /// The limits that callers have set, and the settings and bans of all keys.
    #[must_use]
    #[doc(hidden)]
    pub fn records(&self) -> &Records {
        &self.records
    }

    /// Applies records. Their keys keep their usage.
    ///
    /// Records of [`Source::Own`] go to the peers with the next [`tick`](Self::tick) or [`flush`](Self::flush). A
    /// changed limit does not take effect by itself: the caller parses it, and calls [`Self::set_limits`].
    #[doc(hidden)]
    pub fn merge(&self, records: Vec<Record>, source: Source, now: Now) -> Merged {
        let witness = if source == Source::Own { Witness::First } else { Witness::Later };
        let (mut merged, notes) = self.merge_and_note(records, witness, now);

        // a peer that has the note of a change makes none of its own
        self.send_to_peers(&notes);
        if source == Source::Own {
            self.send_to_peers(&merged.updates);
        }
        merged.updates.extend(notes);
        merged
    }

    /// Applies records, and notes the usage of the keys whose plans they change. Also returns the records of those notes.
    pub(super) fn merge_and_note(&self, records: Vec<Record>, witness: Witness, now: Now) -> (Merged, Vec<Record>) {
        let (merged, replaced) = self.records.merge_and_compare(records, now);
        self.renew_keys(&merged.updates, true, now);

        let notes = self.note_plan_changes(&merged.updates, &replaced, witness, now);
        (merged, notes)
    }

    /// Keeps this node's own `records` for the next [`tick`](Self::tick) or [`flush`](Self::flush).
    pub(super) fn send_to_peers(&self, records: &[Record]) {
        if self.limiter.is_clustered() && !records.is_empty() {
            self.exchange.queue(records);
        }
    }

    /// Lets the driver save the records that the node has made by itself.
    pub(super) fn hand_over_unsaved(&self, outbox: &mut impl Outbox) {
        let records = self.records.take_unsaved();
        if !records.is_empty() {
            outbox.save_records(records);
        }
    }

    /// Processes a message that a peer has passed to [`Outbox::send_records`]. This may take some milliseconds.
    ///
    /// `follow_limits` is called if a limit or its switch has changed. It must parse the limits and call [`Self::set_limits`], because a
    /// starting node may begin to decide right afterwards.
    #[doc(hidden)]
    pub fn receive_records(
        &self,
        from: &ReplicaId,
        bytes: &[u8],
        follow_limits: impl FnOnce(),
        now: Now,
        outbox: &mut impl Outbox,
    ) -> Merged {
        let merge = |records| self.merge(records, Source::Copy, now);
        let send = |to: Option<&_>, bytes| outbox.send_records(to, bytes);
        let (merged, pulled) = self.exchange.receive(&self.records, from, bytes, now.at, merge, send);
        if merged.updates.iter().any(|record| record.is_limit() || record.is_switch()) {
            follow_limits();
        }
        if let Some(pulled) = pulled {
            // this takes effect with the next call, because `now` may be long past
            self.lock().startup.note_pulled(&from.node, pulled);
        }
        merged
    }

    /// Ends the settings and bans that have expired, makes the changes that are due, and continues the exchange of records
    /// with the peers.
    pub(super) fn tick_records(&self, now: Now, outbox: &mut impl Outbox) {
        self.renew_keys(&self.records.expire(now), true, now);
        self.make_due_changes(now);
        self.hand_over_unsaved(outbox);
        self.exchange.tick(&self.records, now.at, |to: Option<&_>, bytes| outbox.send_records(to, bytes));
    }

    /// Updates the rules of the keys that `records` are about.
    ///
    /// A caller needs this only for records that it has merged before a [`restore`](Self::restore) or a join.
    #[doc(hidden)]
    pub fn renew_rules(&self, records: &[Record], now: Now) {
        self.renew_keys(records, false, now);
    }

    /// Like [`Self::renew_rules`]. If `are_updates`, the records have just changed: settings then take effect as
    /// of the time of their change, and top-ups are added.
    fn renew_keys(&self, records: &[Record], are_updates: bool, now: Now) {
        for record in records {
            let Some(Subject { kind, limit, key }) = record.subject() else { continue };
            let Ok(value) = record.value() else { continue };
            if kind.is_note() || matches!(kind, Kind::Off | Kind::NetworkBan | Kind::Scheduled) {
                continue;
            }

            let origin = if kind == Kind::InlineBan { Origin::Inline } else { Origin::Configured };
            let has_new_settings = are_updates && kind == Kind::Settings;
            let since =
                if has_new_settings { Nanos::from_millis(value.changed_at(now.wall_millis())).0 } else { now.wall };
            let hash = self.table().hash(limit, origin, key);
            let mut shard = self.table().lock(hash.main_count());
            if are_updates && kind == Kind::TopUp {
                for (_, top_up) in TopUp::all_in(&value).iter().filter(|(_, top_up)| top_up.ends > now.wall) {
                    shard.metered().add_for_top_up(hash, limit, key, top_up, now);
                }
            }
            shard.renew_key(hash, limit, key, since, now, |entry| self.limiter.cover_debt(entry, now));
        }
    }

    /// Lifts the ban of a key, and forgets its denials. That includes a ban that a peer has just made. Returns the
    /// record that the caller has to save, if there is one.
    pub fn lift_ban(&self, limit: LimitRef<'_>, key: &str, now: Now) -> Option<Record> {
        self.forget_denials(limit, key, now);

        let lifting = bans::deletion(&self.records, limit.ban_of(key), self.limiter.is_clustered(), now)?;
        self.merge(vec![lifting], Source::Own, now).updates.pop()
    }

    /// Like [`Self::lift_ban`], but an administrator's ban stays. So does any ban that this node has not heard of, because
    /// it may be one.
    #[doc(hidden)]
    pub fn lift_automatic_ban(&self, limit: LimitRef<'_>, key: &str, now: Now) -> Option<Record> {
        self.forget_denials(limit, key, now);

        let subject = limit.ban_of(key);
        let ban = self.records.get(subject, now).filter(|ban| ban.ban_author() == Some(Author::Program))?;
        self.merge(vec![Records::delete_only(subject, &ban)], Source::Own, now).updates.pop()
    }

    fn forget_denials(&self, limit: LimitRef<'_>, key: &str, now: Now) {
        let id = denials_of(self.table().hash(limit.name(), limit.origin(), key));
        let stage = self.reset_stage();
        bans::forget_denials(&mut self.table().lock(id), id, stage, now);
    }

    /// Makes the key's next automatic ban its first. Returns the record that the caller has to save, if there is one.
    #[doc(hidden)]
    pub fn forgive_bans(&self, limit: LimitRef<'_>, key: &str, now: Now) -> Option<Record> {
        if limit.origin() == Origin::Inline {
            return None;
        }

        let may_be_in_transit = self.limiter.is_clustered() && growth_of(&self.limits(), limit).is_some();
        let forgiving = bans::deletion(&self.records, Subject::ban_step(limit.name(), key), may_be_in_transit, now)?;
        self.merge(vec![forgiving], Source::Own, now).updates.pop()
    }

    /// Counts the final decision on a check toward a ban, if it is a denial for `over_limit` that the key's counts
    /// justify. Such a denial may also [reach a threshold](super::Metering::take_denials). A peek does not count. A denial
    /// that the counts don't justify is added to the limit's statistics.
    ///
    /// If that bans the key, extends the decision's `retry_after`, and returns the record that the caller has to save.
    pub fn note_denial(&self, check: &Check<'_>, decision: &mut Decision, now: Now) -> Option<Record> {
        self.note_denial_with_steps(check, decision, now)?.into_iter().next()
    }

    /// Like [`Self::note_denial`], but the ban's record is followed by those that remember it, if the limit's bans grow.
    #[doc(hidden)]
    pub fn note_denial_with_steps(&self, check: &Check<'_>, decision: &mut Decision, now: Now) -> Option<Vec<Record>> {
        let lacks_tokens = matches!(decision.reason, Some(Reason::OverLimit | Reason::Unconfirmed | Reason::Partition));
        if decision.allowed || decision.cost == 0 || !lacks_tokens {
            return None;
        }
        let count = self.key_id(check.limit, check.key);
        let mut shard = self.table().lock(count);
        let is_justified = self.limiter.classify_denial(&mut shard, count, check, decision, now);
        if !is_justified || decision.reason != Some(Reason::OverLimit) {
            return None;
        }
        let rule = shard.rule(count, check.limit, check.key, now).ok()?.into_owned();
        // a key that lacks a single token has used them all, which its row shows
        if check.cost > 1 && rule.is_metered() {
            shard.metered().note_denial(count, check.cost);
        }

        let hash = count.key_hash(rule.count_tag());
        let counter = DenialCounter::new(hash, &rule)?;
        let divided_at = self.limiter.is_clustered().then(|| shard.divided_at());
        let counted_at = bans::last_counted_at(&rule, shard.entry(count), divided_at, now);
        drop(shard);

        let is_ban_due = counter.count(&mut self.table().lock(denials_of(hash)), now);
        if !is_ban_due {
            return None;
        }
        let limits = self.limits();
        let growth = growth_of(&limits, check.limit);
        let records = counter.ban(&self.records, check, growth, counted_at, decision, now);
        if records.is_empty() {
            return None;
        }

        if growth.is_some()
            && !self.limiter.is_clustered()
            && let Some(entry) = self.table().lock(count).find(count, now)
        {
            entry.note_ban();
        }

        let id = denials_of(hash);
        let stage = self.reset_stage();
        bans::forget_denials(&mut self.table().lock(id), id, stage, now);
        Some(self.merge(records, Source::Own, now).updates)
    }

    /// Returns what a key has used, and under which rule. If `limit` names no plan, the plan of the key's last check
    /// applies.
    ///
    /// # Errors
    /// [`CheckError`].
    pub fn usage(&self, limit: LimitRef<'_>, key: &str, now: Now) -> Result<KeyUsage, CheckError> {
        validate(key, 0)?;
        self.table().usage(limit, key, now)
    }
}

fn growth_of<'l>(limits: &'l Limits, limit: LimitRef<'_>) -> Option<&'l BanGrowth> {
    if limit.origin() == Origin::Inline { None } else { limits.find(limit.name())?.ban_growth() }
}

//! How a node's share of a key follows the list of members.

use super::{Entry, LazySearch};
use crate::limit::Rule;
use crate::share::{Share, WHOLE, part_of};
use crate::time::{Nanos, Now};

/// How much of `amount` still counts, if these tokens have been without a share since the members `changed`. Their
/// share may have been refilled at other nodes since then, so they expire as fast as the whole limit refills.
pub fn still_missing(rule: &Rule, amount: i64, changed: Nanos, now: Now) -> i64 {
    if !rule.algorithm().windowed() {
        return (amount - rule.fill().refilled(rule.whole(), now.at.since(changed))).max(0);
    }
    if rule.is_same_part(changed, now) { amount } else { 0 }
}

impl Entry {
    /// Applies a new list of members. If this node's share is larger than `due_share`, it shrinks at once. If it is
    /// smaller, it grows later, see [`Self::grow`]. Tokens that no longer fit are set aside. `usual` is their number
    /// for a key without an entry.
    pub fn shrink(&mut self, due_share: Share, usual: i64, now: Now) {
        let share = self.share.min(due_share);
        let level = self.levels(now).own;
        // a node that leaves also passes on its debt
        let spare = if due_share == 0 { level } else { (level - part_of(self.rule.whole(), share)).max(0) };
        self.set_share(share, -spare, now);
        self.shared.get_or_insert_default().growth = due_share - share;
        self.set_aside(spare - usual);
    }

    /// Keeps tokens that have no share, until they are handed over or this node's share grows.
    pub fn set_aside(&mut self, amount: i64) {
        let shared = self.shared.get_or_insert_default();
        shared.gift = shared.gift.saturating_add(amount);
    }

    /// Takes the tokens that were set aside and don't fit `due_share`. `usual` has what is set aside of a key without
    /// an entry, before and after this step.
    pub fn take_spare(&mut self, due_share: Share, usual: (i64, i64), now: Now) -> i64 {
        let room = part_of(self.rule.whole(), due_share) - self.levels(now).own;
        let shared = self.shared.get_or_insert_default();
        let held = shared.gift.saturating_add(usual.0);
        let kept = if due_share == 0 { 0 } else { held.min(room.max(0)) };
        shared.gift = kept.saturating_sub(usual.1);
        held - kept
    }

    /// Grows the share after all members have confirmed the list. `gift` has the tokens that a key without an entry has
    /// received for that. `is_new` says that no node had a share before, so the new part is as full as a snapshot says.
    /// `changed` is when the members began to change. Returns the tokens that don't fit.
    pub fn grow(&mut self, gift: i64, is_new: bool, changed: Nanos, now: Now) -> i64 {
        let Some(shared) = &mut self.shared else { return 0 };
        let (growth, restored) = (std::mem::take(&mut shared.growth), std::mem::take(&mut shared.restored));
        let gift = gift.saturating_add(std::mem::take(&mut shared.gift));
        let whole = self.rule.whole();
        let share = self.share.saturating_add(growth).min(WHOLE);
        let beyond = gift.saturating_sub(part_of(whole, growth)).max(0);
        let gift = gift - beyond + still_missing(&self.rule, beyond, changed, now);
        let saved = if restored { shared.reported.take() } else { None };
        self.is_reported &= !restored;
        let own = self.own.level(&self.rule, self.capacity(), now);
        let room = part_of(whole, share) - own;
        if is_new {
            let held = saved.as_ref().map_or(whole, |saved| saved.level(&self.rule, whole, now).max(0));
            self.set_share(share, (part_of(held, share) - own).clamp(0, room), now);
            if let Some(saved) = saved {
                // other nodes may have started earlier and reported grants
                let heard = whole - self.total.level(&self.rule, whole, now);
                self.total = *saved;
                self.spend_total(now, heard);
            }
            return 0;
        }
        // other nodes have gone on since the snapshot, so it does not count; a negative gift is the debt of a node that
        // left
        let amount = gift.min(room);
        self.set_share(share, amount, now);
        gift - amount
    }

    /// Drops this node's share, because the other members have taken it over.
    pub fn forfeit(&mut self, now: Now) {
        let level = self.levels(now).own;
        self.set_share(0, -level.max(0), now);
        if let Some(shared) = &mut self.shared {
            (shared.gift, shared.search) = (0, LazySearch::default());
        }
    }
}

//! Reads an entry's fields, and makes the changes that need no other state.
//!
//! The slice and the denials must always be used with the entry's own rule. So no caller gets them for changing.

use std::sync::Arc;

use arcstr::ArcStr;

use super::{Entry, Flag};
use crate::escrow::Slice;
use crate::escrow::share::Share;
use crate::model::amount::Amount;
use crate::model::decision::{Decision, Reason};
use crate::model::key::KeyId;
use crate::model::limit::{Origin, Rule, TallyId};
use crate::model::time::{Instant, Now};
use crate::table::Denials;

impl Entry {
    #[inline(always)]
    pub const fn key(&self) -> KeyId {
        self.key
    }

    /// Gives an entry that is in no table the id that its key has in another table.
    #[must_use]
    pub fn with_key(self, key: KeyId) -> Self {
        Self { key, ..self }
    }

    #[inline(always)]
    pub const fn rule(&self) -> &Arc<Rule> {
        &self.rule
    }

    /// Replaces a rule that requests define by one that counts in the same way. The new rule has another address, so the
    /// next request takes the slow path, which looks for a ban and a switch.
    pub fn replace_inline_rule(&mut self, rule: Rule) {
        debug_assert!(rule.origin() == Origin::Inline && rule.whole() == self.rule.whole());
        self.rule = Arc::new(rule);
    }

    /// The key's text. `None` until a request, the key's settings or, for a metered key, a peer names the key.
    #[inline(always)]
    pub fn text(&self) -> Option<&str> {
        self.text.as_deref()
    }

    /// Like [`Self::text`], for a caller that keeps it.
    pub fn shared_text(&self) -> Option<ArcStr> {
        self.text.clone()
    }

    /// Only for `Entries::learn_text`, which counts the text's size.
    pub(in crate::table) fn learn_text(&mut self, text: impl Into<ArcStr>) -> bool {
        let is_new = self.text.is_none();
        self.text.get_or_insert_with(|| text.into());
        is_new
    }

    #[inline(always)]
    pub const fn has(&self, flag: Flag) -> bool {
        self.flags.has(flag)
    }

    /// Sets or clears a flag, and returns whether it was set before.
    #[inline(always)]
    pub const fn set(&mut self, flag: Flag, is_set: bool) -> bool {
        debug_assert!(!matches!(flag, Flag::MoreGauges | Flag::Clustered), "these follow from the entry's state");
        self.flags.set(flag, is_set)
    }

    /// The index of the statistics to which the key's requests are added.
    #[inline(always)]
    pub const fn tally(&self) -> TallyId {
        self.tally
    }

    pub const fn set_tally(&mut self, tally: TallyId) {
        self.tally = tally;
    }

    /// Tokens granted here since the entry was made.
    #[inline(always)]
    pub const fn granted(&self) -> u64 {
        self.granted
    }

    pub const fn denials(&self) -> Denials {
        self.denials
    }

    /// See [`Denials::note`].
    #[inline(always)]
    pub fn note_decision(&mut self, decision: &Decision, before: Option<Reason>, now: Instant) {
        self.denials.note(&self.rule, decision, before, now);
    }

    /// See [`Denials::set_last`].
    pub fn set_last_denial(&mut self, reason: Option<Reason>, now: Instant) {
        self.denials.set_last(reason, now);
    }

    /// What this node may grant without asking peers. Under the accuracy `gossip`, the node grants from the level instead.
    #[inline(always)]
    pub const fn slice(&self) -> &Slice {
        &self.slice
    }

    /// Notes that a request wants `cost` tokens.
    #[inline(always)]
    pub fn add_demand(&mut self, now: Instant, cost: u64) {
        self.slice.demand.add(now, cost);
    }

    /// See [`Slice::give_back`].
    pub fn give_back_to_slice(&mut self, now: Now, amount: Amount) -> Amount {
        self.slice.give_back(&self.rule, now, amount)
    }

    /// See [`Slice::cut`].
    pub fn cut_from_slice(&mut self, now: Now, share: Share, amount: Amount) -> u64 {
        self.slice.cut(&self.rule, now, share, amount)
    }

    /// See [`Slice::add`].
    pub fn add_to_slice(&mut self, now: Now, share: Share, amount: Amount, stamp: u64) {
        self.slice.add(&self.rule, now, share, amount, stamp);
    }
}

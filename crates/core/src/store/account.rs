//! What a node owes a central store for one key, and what the store has told it. [`super`] defines the terms.
//!
//! A grant does not update the account. Instead, the key's entry has a running total of the tokens that this node has
//! granted, which the methods here take as `granted`. The account stores how much of that total the store has counted.
//! The difference is what the node owes. Both numbers may wrap around.

use super::{Agreement, Compare, Debt, Episode, Receipt, StoreOp, StoreQuery, StoreReply, StoreUsage};
use crate::algorithm::{CLOCK_TOLERANCE, Meter};
use crate::amount::Amount;
use crate::limit::{Algorithm, Rule};
use crate::reset::Reset;
use crate::time::{Instant, Nanos, Now};

/// A node begins a new receipt this long before the store's copy of the old one expires. The store keeps a receipt for
/// a minute longer than its count.
const RECEIPT_MARGIN: Nanos = Nanos::from_secs(30);

/// What a central store has counted of this node's requests for a key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Account {
    /// Differs from the ids of the key's earlier accounts.
    id: u64,
    /// The [`Episode::number`] that the account belongs to.
    episode: u32,
    /// The last [`Episode::round`] in which the store has compared its count with this node's.
    round: Option<u32>,
    /// The part of `granted` that the store has counted. The node owes the store `granted - counted`.
    counted: i64,
    /// The tokens that were reported to the store in queries that have no response yet.
    under_way: i64,
    /// The number of queries without a response. The key's entry must stay until all are answered, because a response
    /// may grant tokens.
    questions: u32,
    /// See [`Self::take_ended_query`].
    has_ended_query: bool,
    /// See [`StoreQuery::reset`].
    reset: u64,
    /// The usage that an import has set, if the store has yet to hear of it. It is the value of [`StoreQuery::least`]
    /// at the time when `granted` was [`Self::least_granted`].
    least: Option<u64>,
    /// The value of `granted` at the last import or refund.
    least_granted: i64,
    /// The tokens that the imports in [`Self::least`] have added to this node's count.
    raised: i64,
    /// Whether the store is to add the [`Self::raised`] tokens, instead of raising its count to the imported usage.
    adds_raised: bool,
    /// The tokens that this node owes the store as a refund, beyond those that it could refund to its own count.
    over_refunded: i64,
    /// See [`StoreQuery::merged`].
    merged: Vec<u64>,
    /// Whether this node has refunded tokens or reset the key.
    has_lowered: bool,
    /// Whether this node has made a refund, a reset or an import without the store. The key's entry must be kept until
    /// the store has heard of it.
    is_urgent: bool,
    /// Whether the store has made a grant that this node may have denied. The key's entry must be kept until those
    /// tokens are returned to the store.
    may_withdraw: bool,
    /// When the newest response arrived, and the store's wall clock in it.
    answered: Option<(Instant, u64)>,
    /// The [`StoreReply::mark`] in the newest response.
    mark: u64,
    /// Whether the newest response showed any used tokens.
    was_used: bool,
    /// Whether the node has adopted the usage in the newest response as the key's level.
    is_adopted: bool,
    /// What is left of the whole limit according to the store, if that is more recent than the peers' counts.
    level: Option<Meter>,
    /// The [`Episode::server`] of the newest response.
    answered_by: u32,
    /// The [`Receipt::id`] and the [`Receipt::sum`].
    receipt: (u64, i64),
    /// The period that the receipt belongs to. 0 for a rule without periods.
    receipt_part: u64,
    /// When the store's copy of the receipt is about to expire.
    receipt_ends: Instant,
    /// The [`Episode::server`] of the newest query.
    server: u32,
    /// What an earlier process has left for this one to report.
    inherited: Option<Box<Debt>>,
}

/// What a node has done with a key before an episode began, and what neither its peers nor the store may know.
#[derive(Clone, Copy, Debug)]
pub struct Unreported {
    /// The granted tokens that have not been refilled since.
    pub tokens: u64,
    /// The mark of the key's last reset.
    pub mark: u64,
}

/// What the node itself has counted under a key.
#[derive(Clone, Copy, Debug)]
pub struct KeyCounts {
    /// The usage that the node knows of.
    pub known: StoreUsage,
    /// The tokens of [`Self::known`].
    pub used: u64,
    /// Whether [`Self::known`] comes from the store, and not from the counts.
    pub is_stored: bool,
    /// The tokens that are missing from the whole limit, according to the counts.
    pub missing: u64,
    /// See [`crate::counts::CellUpdate::missing`].
    pub missing_before_refunds: u64,
    /// Whether a peer may have refunded tokens that this node still owes the store.
    pub has_refunds: bool,
    /// The number of the window's current part.
    pub part: u64,
    pub reset: Reset,
}

impl Account {
    fn new(episode: u32, server: u32, now: Now) -> Self {
        let id = now.at.since_start().0;
        Self { id, episode, receipt: (id, 0), answered_by: server, server, ..Self::default() }
    }

    /// Begins a key's account in this episode. `last` is its account in an earlier one.
    pub fn begin(last: Option<&Self>, episode: &Episode, unreported: Unreported, granted: i64, now: Now) -> Self {
        // Tokens that the store has already counted in an earlier episode are not owed again.
        let newer = last.map_or(i64::MAX, |account| account.uncounted(granted).max(0));
        let owed = i64::try_from(unreported.tokens).unwrap_or(i64::MAX).min(newer);
        let reset = if episode.may_lack_reset(unreported.mark, now) { unreported.mark } else { 0 };
        let level = last.and_then(|account| account.level.clone());
        Self { counted: granted.wrapping_sub(owed), reset, level, ..Self::new(episode.number, episode.server, now) }
    }

    /// Begins an account that owes nothing, in the same episode as this one. It is meant for another count of the same
    /// key.
    pub fn for_other_count(&self, granted: i64, now: Now) -> Self {
        Self { counted: granted, ..Self::new(self.episode, self.server, now) }
    }

    pub const fn is_of(&self, episode: &Episode) -> bool {
        self.episode == episode.number
    }

    /// The granted tokens that the store has not counted. Negative if more were refunded.
    pub const fn uncounted(&self, granted: i64) -> i64 {
        granted.wrapping_sub(self.counted)
    }

    /// The tokens that imports have added, and that the store has not counted.
    pub const fn imported(&self) -> i64 {
        self.raised
    }

    /// The uncounted tokens that no query reports yet.
    pub const fn owed(&self, granted: i64) -> i64 {
        self.uncounted(granted).wrapping_sub(self.under_way)
    }

    /// Whether the store has yet to hear of a refund, a reset or an import.
    pub const fn is_urgent(&self) -> bool {
        self.is_urgent
    }

    /// Whether no query waits for a response, and the store has heard of all refunds, resets, imports and withdrawn
    /// grants.
    pub const fn is_settled(&self, granted: i64) -> bool {
        self.questions == 0 && !self.is_urgent && !(self.may_withdraw && self.uncounted(granted) < 0)
    }

    /// Whether the store may lack the key, if it has lost its writes since the instant `lost`.
    ///
    /// `lost` is [`Instant::START`] if the store has lost all its data. The result is then true even for a key that was
    /// first used while the store was down.
    pub fn may_be_lost(&self, lost: Instant) -> bool {
        self.answered.map_or(Instant::START, |(at, _)| at) >= lost
    }

    /// Whether the key's receipt includes a refund or a reset, and has not expired. Only this node can repeat those
    /// changes if the store loses them.
    pub fn holds_receipt(&self, now: Instant) -> bool {
        self.has_lowered && self.receipt.1 != 0 && now < self.receipt_ends
    }

    /// Whether this node knows of a reset that the store had not made yet when it gave `reply`.
    pub const fn is_reset_after(&self, reply: &StoreReply) -> bool {
        self.reset > reply.mark
    }

    /// Adds to `query` what this node knows and owes under `rule`. The owed tokens count as reported from now on.
    pub fn complete_query(&mut self, query: &mut StoreQuery, rule: &Rule, own: &KeyCounts, granted: i64, now: Now) {
        let (episode, mark) = (query.episode, own.reset.mark());
        let most_owed = own.used.cast_signed().max(self.under_way);
        if rule.algorithm().windowed() && !own.has_refunds && self.uncounted(granted) > most_owed {
            // The node can't owe more than the window has used. The rest was granted in a window that has ended, and is
            // no longer owed.
            self.counted = granted.wrapping_sub(most_owed);
        }
        let (has_receipt, part) = (episode.server > 0 && rule.is_slow(), receipt_part(rule, own.part));
        let is_past = |(_, wall): (Instant, u64)| receipt_part(rule, rule.part_at(wall)) < part;
        if self.owed(granted) < 0 && !self.is_urgent && self.answered.is_some_and(is_past) {
            // The node owes the return of a grant that the store made and the node denied. That grant's window has
            // ended, so the tokens must not be returned to the current one.
            self.counted = granted.wrapping_sub(self.under_way);
        }
        query.receipt = has_receipt.then(|| self.next_receipt(&episode, part, now.at));
        self.inherited.take_if(|debt| debt.part != part);
        if let Some(debt) = &self.inherited {
            query.receipt = Some(Receipt { id: debt.id, server: debt.server, sum: debt.sum });
            query.inherited = Some(Debt::clone(debt));
        }
        query.owed = self.owed(granted);
        self.under_way = self.uncounted(granted);
        self.has_lowered |= query.op.lowers();
        (self.questions, self.server) = (self.questions + 1, episode.server);
        if own.is_stored || self.is_urgent {
            query.agreement = query.agreement.min(Agreement::Later);
        }
        // Imported tokens are left out of `known`, because an import must reach the store as a separate change. As a
        // part of the total, it would be in no receipt, and another node's newer total could replace it.
        let raised = if own.is_stored || query.agreement == Agreement::Now { 0 } else { self.raised };
        let unreported = self.uncounted(granted).wrapping_add(raised).wrapping_add(self.over_refunded);
        (query.account, query.known) = (Some(self.id), own.known.less(unreported));
        // `least` is capped at the current usage, because the period of an import may have ended meanwhile.
        (query.least, query.merged) = (self.least_at(granted).min(own.missing), self.merged.clone());
        if self.adds_raised && self.merged.is_empty() {
            // The store adds at most the imported tokens, and stops at the node's total before refunds. Peers may have
            // yet to report their refunds, so only a count above that total is sure to include the import.
            (query.least, query.most_added) = (own.missing_before_refunds, Some(self.raised.unsigned_abs()));
        }
        query.compare = self.compare(&episode, has_receipt);
        query.answered = self.answered.filter(|_| self.is_adopted).map_or(0, |(_, wall)| wall);
        query.imported = self.least;
        // The key's reset is sent only if the store needs it: to separate the owed tokens from earlier ones, or because
        // this node's usage replaces the store's count.
        if self.is_urgent || query.owed != 0 || query.compare == Compare::Replace {
            query.reset = self.reset;
        }
        // A peer that made a reset may have stopped before it could tell the store, so this node repeats the reset. No
        // usage is lost, because the store then raises its count to the cluster's total since the reset.
        if episode.reset_stage.is_some() && own.reset.last().matters(rule, now) && query.compare == Compare::Raise {
            query.reset = query.reset.max(mark);
        }
        query.mark = if query.op == StoreOp::Reset { query.mark.max(mark.saturating_add(1)) } else { self.mark };
    }

    /// What a snapshot has to keep if this node owes the store a refund or a reset. `owner` names this
    /// process, and `part` is the running period.
    pub fn debt(
        &self,
        (owner, key): (&str, &str),
        part: u64,
        episode: &Episode,
        granted: i64,
        now: Now,
    ) -> Option<Debt> {
        if !self.is_urgent || !self.has_lowered {
            return None;
        }
        let debt = self.inherited.as_deref().cloned().unwrap_or_else(|| {
            let Receipt { id, sum, .. } = self.clone().next_receipt(episode, part, now.at);
            let (key, owner, server) = (key.to_owned(), owner.to_owned(), episode.server + 1);
            Debt { key, part, owner, id, server, sum, owed: 0, saved: now.wall, reset: 0 }
        });
        Some(Debt { owed: debt.owed.wrapping_add(self.uncounted(granted)), reset: self.reset, ..debt })
    }

    /// Takes over the debt of an earlier process. The next query reports it.
    pub fn inherit(&mut self, debt: Debt) {
        (self.reset, self.is_urgent, self.has_lowered) = (debt.reset, true, true);
        self.inherited = Some(Box::new(debt));
    }

    /// The receipt for the next query. `part` is the running period.
    fn next_receipt(&mut self, episode: &Episode, part: u64, now: Instant) -> Receipt {
        if now >= self.receipt_ends || part != self.receipt_part {
            // The store drops a receipt when its count expires. The node begins a new receipt, so that the missing one
            // does not look like a lost write.
            (self.receipt, self.receipt_part) = ((self.receipt.0 + 1, 0), part);
            self.receipt_ends = Instant::NEVER;
        }
        let (id, sum) = self.receipt;
        Receipt { id, server: episode.server, sum: (self.answered_by >= episode.first_server).then_some(sum) }
    }

    /// What the store has to do with the usage that this node knows.
    fn compare(&self, episode: &Episode, has_receipt: bool) -> Compare {
        match self.answered {
            // The store had the key before. If the key is missing now, the store has lost it, and takes this node's
            // usage.
            Some(_) if episode.is_catching_up && self.was_used && !has_receipt => Compare::IfMissing,
            _ if episode.is_catching_up => Compare::Never,
            _ if self.round == Some(episode.round) => Compare::IfMissing,
            Some(_) if episode.restores && self.is_adopted => Compare::Restore,
            None if episode.replaces => Compare::Replace,
            _ => Compare::Raise,
        }
    }

    /// Makes the tokens of `query` owed again, because the store may not have received the query.
    pub fn undo_query(&mut self, query: &StoreQuery) {
        if query.account == Some(self.id) {
            self.under_way = self.under_way.wrapping_sub(query.owed);
            (self.questions, self.has_ended_query) = (self.questions.saturating_sub(1), true);
        }
    }

    /// Returns whether a query has ended since the last call.
    ///
    /// The node may then be about to carry out that query's request by itself. If the account were dropped before
    /// that, the node would not owe the store the tokens that it grants.
    pub const fn take_ended_query(&mut self) -> bool {
        std::mem::replace(&mut self.has_ended_query, false)
    }

    /// Notes that the store has received `query` and has counted `taken` tokens, whether or not this node counts them
    /// too. Returns false if the node has had a newer response, or if this one is ignored because it belongs to an
    /// earlier account or server.
    pub fn note_counted(
        &mut self,
        query: &StoreQuery,
        reply: &StoreReply,
        taken: i64,
        granted: i64,
        now: Instant,
    ) -> bool {
        self.undo_query(query);
        let Episode { server, round, is_catching_up, .. } = query.episode;
        // A response is ignored if it belongs to an earlier account, or to a server from before a failover. In the
        // second case, the receipt decides which of the old server's changes count.
        if query.account.is_some_and(|id| id != self.id) || query.receipt.is_some() && server < self.server {
            return false;
        }
        self.counted = self.counted.wrapping_add(query.owed).wrapping_add(taken);
        if query.account.is_none() {
            return true;
        }
        if reply.mark >= self.reset || self.reset == query.reset {
            self.reset = 0;
        }
        self.inherited.take_if(|_| query.inherited.is_some());
        if query.imported == self.least {
            self.forget_imports();
        }
        self.merged.retain(|tag| !query.merged.contains(tag));
        let has_news = self.reset > 0 || self.least.is_some() || !self.merged.is_empty();
        self.is_urgent &= has_news || self.uncounted(granted) < 0;
        self.may_withdraw &= self.uncounted(granted) < 0;
        self.round = if is_catching_up { self.round } else { Some(round) };
        let is_later = |(_, wall): (Instant, u64)| (1..CLOCK_TOLERANCE.0).contains(&wall.saturating_sub(reply.wall));
        let is_newest = server > self.answered_by || !self.answered.is_some_and(is_later);
        if is_newest {
            (self.answered, self.is_adopted) = (Some((now, reply.wall)), false);
            (self.answered_by, self.mark) = (server, reply.mark);
            if query.inherited.is_none() && query.receipt.is_some_and(|receipt| receipt.id == self.receipt.0) {
                self.receipt.1 = reply.receipt;
                self.receipt_ends = now.plus(reply.receipt_life.since(RECEIPT_MARGIN));
            }
            self.was_used = reply.used != reply.used.less(1);
        }
        is_newest
    }

    /// Notes that the store has granted a request on which the node decides by itself. The tokens may have to be
    /// returned.
    pub const fn note_unapplied_grant(&mut self) {
        self.may_withdraw = true;
    }

    /// Notes whether the node decides by the usage in the newest response.
    pub const fn set_adopted(&mut self, is_adopted: bool) {
        self.is_adopted = is_adopted;
    }

    /// What is left of the whole limit according to the store, if that is more recent than the peers' counts.
    pub const fn level(&self) -> Option<&Meter> {
        self.level.as_ref()
    }

    pub const fn level_mut(&mut self) -> Option<&mut Meter> {
        self.level.as_mut()
    }

    pub fn set_level(&mut self, level: Meter) {
        self.level = Some(level);
    }

    pub fn drop_level(&mut self) {
        self.level = None;
    }

    /// Notes that the key has been reset with this mark. The grants before it are no longer owed.
    pub fn note_reset(&mut self, mark: u64, granted: i64) {
        (self.counted, self.reset) = (granted.wrapping_sub(self.under_way), mark);
        self.inherited = None;
        self.forget_imports();
    }

    /// Notes that this node has refunded `tokens` without the store, or has reset the key.
    pub fn note_given_back(&mut self, tokens: u64, granted: i64) {
        let least = self.least.map(|_| self.least_at(granted).saturating_sub(tokens));
        (self.least, self.least_granted) = (least, granted);
        self.counted = self.counted.wrapping_add_unsigned(tokens);
        (self.is_urgent, self.has_lowered) = (true, true);
    }

    /// Notes that the node owes the store a refund of `tokens` more than it could refund to its own count.
    ///
    /// The store may have those tokens from other nodes. But it must not subtract them from this node's later grants.
    pub fn note_over_refund(&mut self, tokens: u64, granted: i64) {
        self.note_raised(0, Amount::ZERO, granted);
        self.over_refunded = self.over_refunded.saturating_add_unsigned(tokens);
    }

    /// Notes that an import has raised the usage to `used`.
    pub fn note_import(&mut self, used: u64, granted: i64) {
        self.note_raised(used, Amount::ZERO, granted);
        self.is_urgent = true;
    }

    /// Makes the node report the tokens that its imports have added, instead of the usage that they have set.
    ///
    /// After an outage, the nodes report in any order. If the store were raised to a fixed usage, that would absorb the
    /// later grants of peers that have already reported. And the earlier refunds of the other peers would be subtracted
    /// from it a second time.
    pub const fn owe_imported_tokens(&mut self) {
        self.adds_raised = true;
    }

    /// Notes that the count was raised to `used` without a grant, for example by an import. `added` is the increase.
    pub fn note_raised(&mut self, used: u64, added: Amount, granted: i64) {
        (self.least, self.least_granted) = (Some(self.least_at(granted).max(used)), granted);
        self.raised = self.raised.saturating_add_unsigned(added.ceil());
    }

    /// Notes that `tokens` were moved into this count from another count of the key, and are now a part of `granted`.
    /// They are not owed, because the store gets the new total.
    pub const fn note_taken_over(&mut self, tokens: u64) {
        self.counted = self.counted.wrapping_add_unsigned(tokens);
    }

    /// Notes that another count of the key has been merged into this one, so that the store has to delete the other
    /// count.
    ///
    /// `other` and `tag` are the account and the tag of the other count. `own_tag` is the tag of this one.
    pub fn note_merged(&mut self, other: Option<&Self>, tag: u64, own_tag: u64) {
        self.merged.extend(other.into_iter().flat_map(|other| &other.merged).chain([&tag]));
        self.merged.retain(|merged| *merged != own_tag);
        self.merged.sort_unstable();
        self.merged.dedup();
        self.is_urgent = true;
    }

    /// Allows the key's entry to be dropped, although the store has not heard of its refunds, resets, imports and
    /// returned grants.
    pub const fn forget_urgency(&mut self) {
        (self.is_urgent, self.may_withdraw) = (false, false);
    }

    /// The [`StoreQuery::least`] at present.
    fn least_at(&self, granted: i64) -> u64 {
        self.least.map_or(0, |least| least.saturating_add_signed(granted.wrapping_sub(self.least_granted)))
    }

    /// Forgets the imports, because the store has them or a reset has cancelled them.
    const fn forget_imports(&mut self) {
        (self.least, self.raised, self.adds_raised, self.over_refunded) = (None, 0, false, 0);
    }
}

/// The period that a receipt belongs to while the window is in that `part`. 0 for a rule without periods.
pub fn receipt_part(rule: &Rule, part: u64) -> u64 {
    if matches!(rule.algorithm(), Algorithm::FixedWindow | Algorithm::CalendarWindow) { part } else { 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Now = Now::at(Nanos::SECOND);

    fn begun(last: Option<&Account>, number: u32, unreported: u64, granted: i64) -> Account {
        let episode = Episode { number, ..Episode::default() };
        Account::begin(last, &episode, Unreported { tokens: unreported, mark: 0 }, granted, NOW)
    }

    #[test]
    fn a_new_episode_owes_the_unreported_grants_but_none_that_the_store_has_counted() {
        let first = begun(None, 1, 30, 100);
        assert_eq!(first.owed(100), 30);
        assert_eq!(begun(Some(&first), 2, 80, 110).owed(110), 40);
        assert_eq!(begun(Some(&first), 2, 5, 110).owed(110), 5);
    }

    #[test]
    fn a_refund_is_owed_at_once_and_a_reset_cancels_all_that_was_owed() {
        let mut account = begun(None, 1, 30, 100);
        assert!(account.is_settled(100));
        account.note_given_back(50, 100);
        assert_eq!((account.owed(100), account.is_settled(100)), (-20, false));
        account.note_reset(7, 100);
        assert_eq!(account.owed(103), 3);
    }

    #[test]
    fn an_imported_usage_follows_later_grants_and_refunds() {
        let mut account = begun(None, 1, 0, 10);
        account.note_import(500, 10);
        account.note_given_back(40, 25);
        assert_eq!(account.least_at(27), 500 + 17 - 40);
    }
}

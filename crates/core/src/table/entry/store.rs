//! What a key's entry exchanges with a central store.

use super::{Entry, Flag};
use crate::algorithm::{CLOCK_TOLERANCE, Meter};
use crate::amount::Amount;
use crate::limit::Algorithm;
use crate::store::{Account, Compare, Episode, Receipt, StoreOp, StoreQuery, StoreReply, StoreUsage};
use crate::time::{Instant, Nanos, Now};

/// A node gives a receipt up this long before the store does. The store keeps it for a minute longer than its count.
const RECEIPT_MARGIN: Nanos = Nanos::from_secs(30);

impl Entry {
    fn account(&self) -> Option<&Account> {
        self.cold()?.account.as_deref()
    }

    fn account_mut(&mut self) -> Option<&mut Account> {
        self.shared.as_mut()?.cold.as_mut()?.account.as_deref_mut()
    }

    /// The key's account in this episode, as it is or as it would begin. `heard` is when the peer that has been silent
    /// the longest sent its last message.
    fn account_in(&self, episode: &Episode, heard: Instant, now: Now) -> Account {
        let (last, granted) = (self.account(), self.granted.cast_signed());
        if let Some(account) = last.filter(|account| account.episode == episode.number) {
            return account.clone();
        }
        // grants that the peers know of are in every node's total, so only unreported grants are owed
        let unheard = self.shared.as_ref().filter(|shared| shared.reported >= heard).map(|shared| shared.unheard);
        let unheard = self.unreported().granted.saturating_add(unheard.unwrap_or(0).into());
        // tokens that have been refilled since are not owed; a part of a token counts as a whole one, so that the store
        // never grants too much
        let missing = (self.capacity() - self.levels(now).own).ceil().cast_signed();
        // tokens that the store counted when it last decided are not owed either
        let newer = last.map_or(i64::MAX, |account| granted.wrapping_sub(account.counted).max(0));
        let owed = i64::try_from(unheard).unwrap_or(i64::MAX).min(missing).min(newer);
        let mark = self.last_reset().mark;
        let is_missed = is_after(mark, if episode.replaces { episode.heard } else { episode.heartbeat }, now);
        let (counted, reset) = (granted.wrapping_sub(owed), if is_missed { mark } else { 0 });
        Account { counted, reset, ..new_account(episode.number, episode.server, now) }
    }

    /// Begins the key's account in this episode, unless it has one.
    pub fn open_account(&mut self, episode: &Episode, heard: Instant, now: Now) -> &mut Account {
        let account = self.account_in(episode, heard, now);
        let own = self.cold_mut().account.get_or_insert_default();
        **own = account;
        own
    }

    /// Adds to `query` what this node knows and owes. The owed tokens count as reported to the store from now on.
    pub fn complete_query(&mut self, query: &mut StoreQuery, heard: Instant, now: Now) {
        let (episode, granted) = (query.episode, self.granted.cast_signed());
        let (known, is_stored) = (StoreUsage::of(self.known(), &self.rule, now), self.stored().is_some());
        let has_periods = matches!(self.rule.algorithm(), Algorithm::FixedWindow | Algorithm::CalendarWindow);
        let part = if has_periods { self.part() } else { 0 };
        let (has_receipt, mark) = (episode.server > 0 && self.rule.is_slow(), self.last_reset().mark);
        let is_shared_reset = episode.reset_stage.is_some() && self.last_reset().matters(&self.rule, now);
        let (missing, before_refunds) = (self.missing(now).ceil(), self.missing_before_refunds(now).ceil());
        let used = (self.rule.whole() - self.levels(now).total).ceil().cast_signed();
        let is_capped = self.rule.algorithm().windowed() && !self.has_refunds();
        query.resting = self.periods().resting(self.running(), now).collect();
        let account = self.open_account(&episode, heard, now);
        if is_capped && granted.wrapping_sub(account.counted) > used.max(account.under_way) {
            // the other tokens were granted in a window that has ended
            account.counted = granted.wrapping_sub(used.max(account.under_way));
        }
        let uncounted = granted.wrapping_sub(account.counted);
        account.has_lowered |= query.op.lowers();
        query.receipt = has_receipt.then(|| receipt(account, &episode, part, now.at));
        query.owed = uncounted.wrapping_sub(std::mem::replace(&mut account.under_way, uncounted));
        (account.questions, account.server) = (account.questions + 1, episode.server);
        // An import must reach the store as a change of its own. As a part of the total, it would be in no receipt, and
        // another node's newer total could replace it.
        let raised = if is_stored { 0 } else { account.raised };
        let unreported = uncounted.wrapping_add(raised).wrapping_add(account.over_refunded);
        (query.account, query.known) = (Some(account.id), known.less(unreported));
        // the period of an import may have ended meanwhile
        (query.least, query.merged) = (account.least_at(granted).min(missing), account.merged.clone());
        if account.adds_raised && account.merged.is_empty() {
            // Peers may have yet to report their refunds. A count above the total without these has the import already.
            (query.least, query.most_added) = (before_refunds, Some(account.raised.unsigned_abs()));
        }
        query.compare = compare(account, &episode, has_receipt);
        query.answered = account.answered.filter(|_| account.is_adopted).map_or(0, |(_, wall)| wall);
        query.imported = account.least;
        // a peer's reset matters here only if it separates the owed tokens from the earlier ones
        if account.is_urgent || query.owed != 0 || query.compare == Compare::Replace {
            query.reset = account.reset;
        }
        // The node that made a reset may have stopped before it could tell the store. The cluster's total, which is
        // compared next, has what was counted since.
        if is_shared_reset && query.compare == Compare::Raise {
            query.reset = query.reset.max(mark);
        }
        query.mark = if query.op == StoreOp::Reset { query.mark.max(mark.saturating_add(1)) } else { account.mark };
    }

    /// Whether the store has to hear of the key although no request may come for it. It has to if this node owes it
    /// something. It also has to if it may have lost a response that it has given since `lost`.
    pub fn must_report(&self, episode: &Episode, heard: Instant, lost: Option<Instant>, now: Now) -> bool {
        // a store that has lost all its data also lacks the keys that were first used while it was down
        let answered = self.account().map(|account| account.answered.map_or(Instant::START, |(at, _)| at));
        let may_be_lost = lost.zip(answered).is_some_and(|(lost, at)| at >= lost) && self.rule.is_slow();
        let account = self.account_in(episode, heard, now);
        let owed = self.granted.cast_signed().wrapping_sub(account.counted).wrapping_sub(account.under_way);
        account.is_urgent || may_be_lost || owed < 0 || owed > 0 && (!self.is_full(now) || self.has_refunds())
    }

    /// Whether a peer may have refunded tokens that this node still owes the store.
    fn has_refunds(&self) -> bool {
        self.slots().iter().any(|slot| slot.counted.refunded > 0)
    }

    /// Makes the tokens of `query` owed again, because the store may not have received the query.
    pub fn undo_query(&mut self, query: &StoreQuery) {
        if let Some(account) = self.account_mut().filter(|account| Some(account.id) == query.account) {
            account.under_way = account.under_way.wrapping_sub(query.owed);
            account.questions = account.questions.saturating_sub(1);
        }
    }

    /// Records that the store has received `query` and has counted `taken` tokens, whether or not this node counts them
    /// too. Returns false if the node has had a newer response.
    pub fn note_counted(&mut self, query: &StoreQuery, reply: &StoreReply, taken: i64, now: Instant) -> bool {
        self.undo_query(query);
        let granted = self.granted.cast_signed();
        let Some(account) = self.account_mut() else { return true };
        let Episode { server, round, is_catching_up, .. } = query.episode;
        // after a failover, the receipt decides which of the old server's changes count
        if query.account.is_some_and(|id| id != account.id) || query.receipt.is_some() && server < account.server {
            return false;
        }
        account.counted = account.counted.wrapping_add(query.owed).wrapping_add(taken);
        if query.account.is_none() {
            return true;
        }
        if reply.mark >= account.reset || account.reset == query.reset {
            account.reset = 0;
        }
        if query.imported == account.least {
            account.forget_imports();
        }
        account.merged.retain(|tag| !query.merged.contains(tag));
        let has_news = account.reset > 0 || account.least.is_some() || !account.merged.is_empty();
        account.is_urgent &= has_news || granted.wrapping_sub(account.counted) < 0;
        account.round = if is_catching_up { account.round } else { Some(round) };
        let is_later = |(_, wall): (Instant, u64)| (1..CLOCK_TOLERANCE.0).contains(&wall.saturating_sub(reply.wall));
        let is_newest = server > account.answered_by || !account.answered.is_some_and(is_later);
        if is_newest {
            (account.answered, account.is_adopted) = (Some((now, reply.wall)), false);
            (account.answered_by, account.mark) = (server, reply.mark);
            if query.receipt.is_some_and(|receipt| receipt.id == account.receipt.0) {
                account.receipt.1 = reply.receipt;
                account.receipt_ends = now.plus(reply.receipt_life.since(RECEIPT_MARGIN));
            }
            account.was_used = reply.used != reply.used.less(1);
        }
        is_newest
    }

    /// Whether this node knows of a reset that the store had not made yet when it gave `reply`.
    pub fn is_reset_after(&self, reply: &StoreReply) -> bool {
        self.account().is_some_and(|account| account.reset > reply.mark)
    }

    /// Records that the key has been reset with this mark. The grants before it are no longer owed.
    pub fn note_reset(&mut self, mark: u64) {
        let granted = self.granted.cast_signed();
        if let Some(account) = self.account_mut() {
            (account.counted, account.reset) = (granted.wrapping_sub(account.under_way), mark);
            account.forget_imports();
        }
    }

    /// Records that this node has refunded `tokens` without the store, or has reset the key.
    pub fn note_given_back(&mut self, tokens: u64) {
        let granted = self.granted.cast_signed();
        if let Some(account) = self.account_mut() {
            let least = account.least.map(|_| account.least_at(granted).saturating_sub(tokens));
            (account.least, account.least_granted) = (least, granted);
            (account.counted, account.is_urgent) = (account.counted.wrapping_add_unsigned(tokens), true);
            account.has_lowered = true;
        }
    }

    /// Records that an import has raised the usage to `used`.
    pub fn note_import(&mut self, used: u64) {
        self.note_raised(used, Amount::ZERO);
        self.account_mut().into_iter().for_each(|account| account.is_urgent = true);
    }

    /// Makes the node report what its imports have added, instead of the usage that they have set. After an outage, the
    /// nodes report in any order. A usage would swallow the later grants of the peers that report first, and the earlier
    /// refunds of the others would be taken from it again.
    pub fn owe_imported_tokens(&mut self) {
        if let Some(account) = self.account_mut() {
            account.adds_raised = true;
        }
    }

    /// Records that a refund tells the store of `tokens` more than it has found here. The store may have them, but must
    /// not take them from this node's later grants.
    pub fn note_over_refund(&mut self, tokens: u64) {
        self.note_raised(0, Amount::ZERO);
        if let Some(account) = self.account_mut() {
            account.over_refunded = account.over_refunded.saturating_add_unsigned(tokens);
        }
    }

    /// Records that `added` tokens, which no node has granted under this count, have raised it to `used`.
    pub(super) fn note_raised(&mut self, used: u64, added: Amount) {
        let granted = self.granted.cast_signed();
        if let Some(account) = self.account_mut() {
            (account.least, account.least_granted) = (Some(account.least_at(granted).max(used)), granted);
            account.raised = account.raised.saturating_add_unsigned(added.ceil());
        }
    }

    /// Records that the key's count with the tag `tag` has been added to this one. `account` is that count's account,
    /// `granted` is what this node has granted under it, and `added` is its usage. As after an import, the store gets the new
    /// total. Returns whether a store has to hear of it.
    pub(super) fn note_merged(
        &mut self,
        (tag, granted, added): (u64, u64, Amount),
        account: Option<Account>,
        now: Now,
    ) -> bool {
        let (used, own_tag, all) = (self.missing(now).ceil(), self.rule.count_tag(), self.granted.cast_signed());
        if let Some(own) = self.account_mut() {
            own.counted = own.counted.wrapping_add_unsigned(granted);
        } else if let Some(other) = &account {
            let own = Account { counted: all, ..new_account(other.episode, other.server, now) };
            self.cold_mut().account = Some(Box::new(own));
        }
        let Some(own) = self.account_mut() else { return false };
        own.merged.extend(account.into_iter().flat_map(|other| other.merged).chain([tag]));
        own.merged.retain(|merged| *merged != own_tag);
        own.merged.sort_unstable();
        own.merged.dedup();
        own.is_urgent = true;
        self.note_raised(used, added);
        true
    }

    /// Removes and returns the key's account.
    pub(super) fn take_account(&mut self) -> Option<Account> {
        self.cold_if_any()?.account.take().map(|account| *account)
    }

    /// Whether the store has a receipt with a refund or a reset. Only this node can repeat these if the store loses them.
    pub fn holds_receipt(&self, now: Now) -> bool {
        self.account()
            .is_some_and(|account| account.has_lowered && account.receipt.1 != 0 && now.at < account.receipt_ends)
    }

    /// Lets the entry go although the store has not heard of its refunds, resets and imports.
    pub fn forget_urgency(&mut self) {
        self.account_mut().into_iter().for_each(|account| account.is_urgent = false);
    }

    /// Whether no query waits for a response, and the store has heard of all refunds, resets and imports.
    pub(super) fn is_account_settled(&self) -> bool {
        self.account().is_none_or(|account| account.questions == 0 && !account.is_urgent)
    }

    /// Whether the store's last reset is one that the peers have not been able to report yet.
    pub fn lacks_reset(&self, mark: u64, episode: &Episode, now: Now) -> bool {
        mark > self.last_reset().mark && is_after(mark, episode.heard, now)
    }

    /// Makes the window of an expiring counter end when the store's window ends.
    pub fn follow_store(&mut self, now: Now, used: StoreUsage) {
        if let StoreUsage::Window { number, .. } = used {
            self.adopt_window(number, now);
        }
    }

    /// The usage in `reply` as a meter, with what this node still owes the store.
    pub fn meter_of(&self, used: StoreUsage, wall: u64, now: Now) -> Meter {
        let owed = self.account().map_or(0, |account| {
            // a node without peers replaces its count with this meter, which must not undo an import
            let raised = if self.has(Flag::Clustered) { 0 } else { account.raised };
            self.granted.cast_signed().wrapping_sub(account.counted).wrapping_add(raised)
        });
        // an expiring counter tells the time that is left, so it does not depend on the store's clock
        let wall = if self.level.span().is_some() { now.wall } else { wall };
        used.less(-owed).meter(&self.rule, Now { wall, ..now })
    }

    /// Adopts the store's meter of the whole limit. Only valid while the store is the only source of information about
    /// the other nodes.
    ///
    /// A node with peers keeps its level, because the peers will report the same grants. If the store has granted more
    /// than its slice held, the slice goes into debt. The debt is at most what the peers' slices can hold, because
    /// refilled tokens need no repayment. If the store has granted less, the slice of a fast bucket keeps only its share
    /// of the level. The peers have spent the other tokens, and this node would grant them again if the store failed.
    pub fn align(&mut self, mut meter: Meter, has_peers: bool, now: Now) {
        // At the end of a period, the store and this node are in different ones for a moment. The store's usage must then
        // neither replace the running row nor be added to an ended one.
        if self.rule.is_metered() && !has_peers && meter.uses().0 != self.part() {
            return;
        }
        self.account_mut().into_iter().for_each(|account| account.is_adopted = true);
        if !has_peers {
            return self.restore(meter, now);
        }
        let (rule, whole) = (&self.rule, self.rule.whole());
        let (level, rest) = (meter.level(rule, whole, now), whole - self.slice.capacity(rule));
        // after an outage, a fast bucket in the store looks refilled until the peers have reported their grants
        let least = if self.is_fast_bucket() { (level - rest).min(Amount::ZERO) } else { level - rest };
        let own = if rest == Amount::ZERO { level } else { self.slice.level(rule, now).max(least) };
        if own != self.slice.level(rule, now) {
            self.slice.set_level(rule, now, own);
        }
        meter.set_span(self.level.span().unwrap_or_default());
        self.cold_mut().stored = Some(meter);
        self.set(Flag::MoreMeters, true);
        self.drop_spent_tokens(now);
    }

    fn is_fast_bucket(&self) -> bool {
        let rule = &self.rule;
        rule.is_sliced() && !rule.is_slow() && !rule.algorithm().windowed() && !rule.is_concurrency()
    }

    /// Lowers the slice of a fast bucket to its share of the key's level. Other rules deny a request when the level is used
    /// up, whatever the slice holds, and would lose the tokens that a peer's debt needs.
    pub fn drop_spent_tokens(&mut self, now: Now) {
        if self.is_fast_bucket() {
            let levels = self.levels(now);
            let left = self.slice_part(levels.total.max(Amount::ZERO));
            self.slice.set_level(&self.rule, now, levels.own.min(left));
        }
    }

    /// Prepares a refund of tokens that silent peers may have granted. A bucket that has not counted them keeps a credit
    /// for the time when their counts arrive.
    pub(super) fn expect_refund(&mut self, tokens: u64, now: Now) {
        if self.stored().is_some() && !self.rule.algorithm().windowed() {
            self.after_credit(-Amount::tokens(tokens), now);
        }
    }

    /// What is left of the whole limit according to a central store. Other nodes may then have spent tokens that this
    /// node's slice still holds.
    pub fn stored(&self) -> Option<&Meter> {
        self.cold().filter(|_| self.has(Flag::MoreMeters))?.stored.as_ref()
    }

    /// Drops the store's level, so that decisions rest on the counts again.
    pub fn forget_stored(&mut self) {
        if self.has(Flag::MoreMeters) {
            self.cold_mut().stored = None;
            self.set(Flag::MoreMeters, self.cold().is_some_and(|cold| cold.next.is_some()));
            self.account_mut().into_iter().for_each(|account| account.is_adopted = false);
        }
    }
}

fn new_account(episode: u32, server: u32, now: Now) -> Account {
    let id = now.at.since_start().0;
    Account { id, episode, receipt: (id, 0), answered_by: server, server, ..Account::default() }
}

/// The receipt for the next query. `part` is the running period.
fn receipt(account: &mut Account, episode: &Episode, part: u64, now: Instant) -> Receipt {
    if now >= account.receipt_ends || part != account.receipt_part {
        // the store drops a receipt with its count, and that must not look like a loss
        (account.receipt, account.receipt_part) = ((account.receipt.0 + 1, 0), part);
        account.receipt_ends = Instant::NEVER;
    }
    let (id, sum) = account.receipt;
    Receipt { id, server: episode.server, sum: (account.answered_by >= episode.first_server).then_some(sum) }
}

/// Whether the reset with this mark was made after that instant.
fn is_after(mark: u64, instant: Option<Instant>, now: Now) -> bool {
    instant.is_some_and(|instant| Nanos::from_millis(mark) > Nanos(now.wall).since(now.at.since(instant)))
}

/// What the store has to do with the usage that this node knows.
fn compare(account: &Account, episode: &Episode, has_receipt: bool) -> Compare {
    match account.answered {
        // the store had the key, so it has lost it if it is missing now
        Some(_) if episode.is_catching_up && account.was_used && !has_receipt => Compare::IfMissing,
        _ if episode.is_catching_up => Compare::Never,
        _ if account.round == Some(episode.round) => Compare::IfMissing,
        Some(_) if episode.restores && account.is_adopted => Compare::Restore,
        None if episode.replaces => Compare::Replace,
        _ => Compare::Raise,
    }
}

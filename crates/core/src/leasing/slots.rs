//! Decides requests under concurrency limits, and hands free tokens to the requests that have waited the longest.

use std::sync::Arc;

use super::context::Context;
use super::queue::{Queue, Waiter, Wanted};
use super::{Leases, new_lease};
use crate::amount::Amount;
use crate::decision::{Check, Decision, Reason};
use crate::key::KeyId;
use crate::lease::{Acquired, LeaseRequest, Terms, Want};
use crate::limit::{CONFIRM_WAIT_DEFAULT, OnPartition, Rule};
use crate::requests::concurrency::decision;
use crate::requests::lend::cut;
use crate::requests::{Attempt, banned, count};
use crate::slice::policy::overdraft;
use crate::slice::share::{part_of, share_for};
use crate::summary::ClusterSummary;
use crate::table::{Entry, Levels, Shard};
use crate::time::{Nanos, Now};
use crate::waiting::{Owned, hold_time};
use crate::wire::KeyItem;

/// A node tells its peers of its oldest request this often. The peers forget the request after four times as long.
pub(super) const REPEAT_EVERY: Nanos = Nanos::from_millis(250);

/// A request's place in the queue of waiting requests.
#[derive(Clone, Copy, Debug, Default)]
struct Turn {
    /// The tokens that earlier requests want, at this node and at peers.
    here: u64,
    elsewhere: u64,
    waited: Nanos,
}

impl Leases {
    /// Decides a new request, or lets it wait.
    pub(super) fn take_slots(
        &mut self,
        cx: &mut Context<'_>,
        request: &LeaseRequest<'_>,
        rule: &Arc<Rule>,
        ticket: Option<u64>,
        now: Now,
    ) -> Acquired {
        let LeaseRequest { check, wait, terms } = request;
        let key = cx.table().key_id(check.limit, check.key).of_slots();
        if !rule.rate().is_fixed() {
            let shard = cx.table().lock(key);
            cx.small_limits.notice(rule, shard.portion(), shard.catalog(), cx.peers.membership_mut());
        }
        let turn = self.queues.get(&key).map_or_else(Turn::default, |queue| Turn {
            here: queue.waiters.iter().map(|waiter| waiter.refused.cost).sum(),
            elsewhere: Self::wanted_before(cx, queue, now.wall, now),
            waited: Nanos::ZERO,
        });
        let decision = self.judge(cx, key, check, rule, turn, now);
        let may_wait = hold_time(&decision, *wait) > Nanos::ZERO && !rule.rate().is_fixed();
        let Some(ticket) = ticket.filter(|_| may_wait) else {
            return Acquired::Decided(self.conclude(cx, key, (check, terms), rule, decision, now));
        };
        let (check, terms) = (Owned::new(check), terms.clone());
        let waiter = Waiter { ticket, check, terms, start: now, wait: *wait, refused: decision };
        self.queues.entry(key).or_default().waiters.push_back(waiter);
        self.changed.push(key);
        Acquired::Waiting(decision)
    }

    /// Hands out the free tokens of a key, and responds to the requests whose time is up. Then tells the peers of the
    /// oldest request that still waits.
    pub(super) fn serve(&mut self, cx: &mut Context<'_>, key: KeyId, now: Now) {
        let Some(mut queue) = self.queues.remove(&key) else { return };
        queue.wanted.retain(|wanted| now.at < wanted.until);
        let (mut position, mut here, mut first) = (0, 0, None);
        while let Some(waiter) = queue.waiters.get(position) {
            let (start, cost) = (waiter.start, waiter.refused.cost);
            if position == 0 {
                self.give(cx, key, &mut queue, start.wall, now);
            }
            let waiter = &queue.waiters[position];
            let waited = now.at.since(start.at);
            // only the first request can be granted, so a later one is decided only when its time is up
            if position == 0 || waited >= waiter.wait {
                let turn = Turn { here, elsewhere: Self::wanted_before(cx, &queue, start.wall, now), waited };
                match self.retry_waiter(cx, key, waiter, turn, now) {
                    Ok(decision) => {
                        self.outcomes.answers.push((waiter.ticket, decision));
                        queue.waiters.remove(position);
                        continue;
                    }
                    Err(rule) => first = first.or(Some(rule)),
                }
            }
            (position, here) = (position + 1, here + cost);
        }
        if first.is_none() {
            self.give(cx, key, &mut queue, u64::MAX, now);
        }
        self.tell_want(cx, key, &mut queue, first.map(|rule| (rule, here)), now);
        if !queue.is_idle() {
            self.queues.insert(key, queue);
        }
    }

    /// Returns the final decision on a request. If the request goes on waiting, returns its rule as the error.
    fn retry_waiter(
        &mut self,
        cx: &mut Context<'_>,
        key: KeyId,
        waiter: &Waiter,
        turn: Turn,
        now: Now,
    ) -> Result<Decision, Arc<Rule>> {
        let check = waiter.check.as_check();
        // the limit may have been replaced, and the node may hash keys in another way if it has joined a cluster since
        let is_same =
            |rule: &Arc<Rule>| rule.is_concurrency() && cx.table().key_id(check.limit, check.key).of_slots() == key;
        let Some(rule) = cx.rule_of(&check, now).ok().filter(is_same) else {
            return Ok(Decision { allowed: false, ..waiter.refused });
        };
        let decision = self.judge(cx, key, &check, &rule, turn, now);
        if turn.waited < hold_time(&decision, waiter.wait) && !rule.rate().is_fixed() {
            return Err(rule);
        }
        Ok(self.conclude(cx, key, (&check, &waiter.terms), &rule, decision, now))
    }

    /// Decides a request, and takes nothing.
    fn judge(
        &self,
        cx: &Context<'_>,
        key: KeyId,
        check: &Check<'_>,
        rule: &Arc<Rule>,
        turn: Turn,
        now: Now,
    ) -> Decision {
        if let Some(until) = rule.banned_until() {
            return banned(rule, check.cost, until, now);
        }
        let (cost, rate, held) = (check.cost, rule.rate(), self.registry.held(key));
        let reason = if rate.is_fixed() {
            rate.is_blocked().then_some(Reason::OverLimit)
        } else if rule.can_never_grant(cost, 0) {
            Some(Reason::TooLarge)
        } else if cost == 0 {
            None
        } else {
            let mut shard = cx.table().lock(key);
            let levels = self.slots_of(cx, &mut shard, key, rule, now).levels(now);
            verdict(rule, levels, cost, turn, cx.limiter.summary().at(now.at)).err()
        };
        let taken = if reason.is_none() && !rate.is_fixed() { Amount::tokens(cost) } else { Amount::ZERO };
        let decision = decision(rule, cost, held + taken, reason);
        Decision { retry_after: cx.limiter.at_most_until_forgotten(decision.retry_after, reason, now), ..decision }
    }

    /// Counts a final decision in the tallies, and grants the lease if the decision allows the request.
    fn conclude(
        &mut self,
        cx: &mut Context<'_>,
        key: KeyId,
        (check, terms): (&Check<'_>, &Terms),
        rule: &Arc<Rule>,
        decision: Decision,
        now: Now,
    ) -> Decision {
        let decision = Decision { confirm_wait: Nanos::ZERO, ..decision };
        let mut shard = cx.table().lock(key);
        let tally = shard.catalog().tally(rule);
        count(&mut shard, tally, &decision, Attempt::First, rule.spec().enforce);
        if let Some(entry) = shard.find(key, now).filter(|_| !rule.rate().is_fixed() && rule.banned_until().is_none()) {
            entry.note_lease(check.key, &decision, now);
        }
        drop(shard);
        if decision.allowed {
            let lease = new_lease(cx, check, terms, key, rule, &decision, now);
            self.add_own(cx, lease, now);
        }
        decision
    }

    /// The tokens that peers want for requests that are older than a request that arrived here at `since`.
    fn wanted_before(cx: &Context<'_>, queue: &Queue, since: u64, now: Now) -> u64 {
        let earlier = queue.wanted.iter().take_while(|wanted| wanted.precedes(since, cx.peers.me()));
        earlier.filter(|wanted| cx.partner(&wanted.run, now.at).is_some()).map(|wanted| wanted.want.cost).sum()
    }

    /// Gives this node's free tokens to peers whose requests are older than a request that arrived here at `since`.
    fn give(&self, cx: &mut Context<'_>, key: KeyId, queue: &mut Queue, since: u64, now: Now) {
        let earlier = queue.wanted.iter().take_while(|wanted| wanted.precedes(since, cx.peers.me())).count();
        for Wanted { run, want, rule, .. } in
            queue.wanted.iter_mut().take(earlier).filter(|wanted| wanted.want.need > Amount::ZERO)
        {
            let Some(peer) = cx.partner(run, now.at) else { continue };
            let mut shard = cx.table().lock(key);
            let entry = self.slots_of(cx, &mut shard, key, rule, now);
            let paid = entry.capacity() - entry.levels(now).own;
            let whole = entry.rule.whole();
            let share = entry.slice.share().saturating_sub(share_for(whole, paid)).min(share_for(whole, want.need));
            let amount = part_of(whole, share);
            if amount == Amount::ZERO {
                return;
            }
            want.need -= amount;
            cx.peers[peer].queue_for_key(key, rule, KeyItem::Piece(cut(entry, share, amount, now)));
        }
    }

    /// Tells the peers of this node's oldest request, if that has changed or is due to be repeated. `waiting` has the
    /// rule of that request, and the total cost of all requests that wait here.
    fn tell_want(
        &self,
        cx: &mut Context<'_>,
        key: KeyId,
        queue: &mut Queue,
        waiting: Option<(Arc<Rule>, u64)>,
        now: Now,
    ) {
        let (want, rule) = match (waiting.zip(queue.waiters.front()), &queue.told) {
            (Some(((rule, all), first)), _) => {
                let levels = self.slots_of(cx, &mut cx.table().lock(key), key, &rule, now).levels(now);
                let cost = first.refused.cost;
                let need = Amount::tokens(all.min(levels.remaining()).max(cost)) - levels.own;
                let need = if need > rounding(cx.limiter.summary().get()) { need } else { Amount::ZERO };
                (Want { since: first.start.wall, cost, need }, rule)
            }
            (None, Some((_, rule, _))) => (Want::default(), Arc::clone(rule)),
            (None, None) => return,
        };
        if queue.told.as_ref().is_some_and(|(told, _, again)| *told == want && now.at < *again) {
            return;
        }
        let live: Vec<_> =
            cx.peers.live_members(now.at).map(|(peer, _)| peer).filter(|peer| cx.peers.has_room(*peer)).collect();
        live.into_iter().for_each(|peer| cx.peers[peer].queue_for_key(key, &rule, KeyItem::Want(want)));
        queue.told = (want.cost > 0).then(|| (want, rule, now.at.plus(REPEAT_EVERY)));
    }

    /// The entry of a key under `rule`, with the levels that its leases leave.
    fn slots_of<'a>(
        &self,
        cx: &Context<'_>,
        shard: &'a mut Shard,
        key: KeyId,
        rule: &Arc<Rule>,
        now: Now,
    ) -> &'a mut Entry {
        let entry = shard.entry_for(key, rule, now);
        if !Arc::ptr_eq(&entry.rule, rule) {
            entry.set_rule(Arc::clone(rule), now);
        }
        self.follow_leases(cx, shard, key, rule, now)
    }

    /// Sets the levels of a key to what its leases leave. A new entry gets `rule`.
    pub(super) fn follow_leases<'a>(
        &self,
        cx: &Context<'_>,
        shard: &'a mut Shard,
        key: KeyId,
        rule: &Arc<Rule>,
        now: Now,
    ) -> &'a mut Entry {
        let (leases, membership) = (&self.registry, cx.peers.membership());
        let paid = leases.paid(key, membership.division(), shard.usual_share(key, rule));
        let entry = shard.entry_for(key, rule, now);
        // a closed slice keeps the part that the recount has left it
        entry.set_held(leases.held(key), (!membership.is_closed()).then_some(paid), now);
        entry
    }
}

/// How much a slice may lack and still grant, because shares are rounded. All members together lack less than a token.
fn rounding(summary: ClusterSummary) -> Amount {
    Amount::TOKEN.scaled(1, 2 * u32::from(summary.members.max(1)))
}

/// Whether a request for `cost` tokens is granted.
fn verdict(rule: &Rule, levels: Levels, cost: u64, turn: Turn, summary: ClusterSummary) -> Result<(), Reason> {
    let (need, on_partition) = (Amount::tokens(cost), rule.spec().on_partition);
    if !summary.may_grant() || summary.silent > 0 && on_partition == OnPartition::Deny {
        return Err(if summary.silent > 0 { Reason::Partition } else { Reason::Unconfirmed });
    }
    let left = levels.own + rounding(summary) - need;
    if turn.here == 0 && levels.total.covers(need) && left >= Amount::ZERO {
        return Ok(());
    }
    if !levels.total.covers(need + Amount::tokens(turn.here + turn.elsewhere)) {
        return Err(Reason::OverLimit);
    }
    // after this time, the responding peers have given what they can, so the missing tokens are at silent peers
    let patience = CONFIRM_WAIT_DEFAULT.plus(Nanos::from_millis(2 * u64::from(summary.trip_ms)));
    if summary.silent == 0 || turn.here > 0 || turn.waited < patience.min(rule.spec().confirm_wait) {
        return Err(Reason::Unconfirmed);
    }
    let may_overdraw = summary.has_share && left >= -overdraft(rule, summary.members);
    let continues = summary.has_dead && on_partition == OnPartition::Continue;
    if may_overdraw || continues { Ok(()) } else { Err(Reason::Partition) }
}

//! Decides requests under concurrency limits, and hands free tokens to the requests that have waited the longest.

use std::sync::Arc;

use super::new_lease;
use crate::amount::Amount;
use crate::decision::{Check, Decision, Reason};
use crate::key::KeyId;
use crate::lease::{Acquired, LeaseRequest, Queue, Terms, Waiter, Want, Wanted};
use crate::limit::{CONFIRM_WAIT_DEFAULT, OnPartition, Rule};
use crate::link::wire::KeyItem;
use crate::node::check::{count, note_denial};
use crate::node::cluster::Cluster;
use crate::node::held::decision;
use crate::node::response::banned;
use crate::node::search::cut;
use crate::node::{Attempt, Node, Standing};
use crate::slice::policy::overdraft;
use crate::slice::share::{part_of, share_for};
use crate::table::{Entry, Levels, Shard};
use crate::time::{Nanos, Now};
use crate::waiting::{Owned, hold_time};

/// A node repeats what it waits for this often, and its peers forget it after four times as long.
pub(super) const REPEAT_EVERY: Nanos = Nanos::from_millis(250);

/// The position of a request among those that wait.
#[derive(Clone, Copy, Debug, Default)]
struct Turn {
    /// The tokens that earlier requests want, at this node and at peers.
    here: u64,
    elsewhere: u64,
    waited: Nanos,
}

impl Node {
    /// Decides a new request, or lets it wait.
    pub(super) fn take_slots(
        &self,
        cluster: &mut Cluster,
        request: &LeaseRequest<'_>,
        rule: &Arc<Rule>,
        ticket: Option<u64>,
        now: Now,
    ) -> Acquired {
        let LeaseRequest { check, wait, terms } = request;
        let key = self.key_id(check.limit, check.key).of_slots();
        if !rule.rate().is_fixed() {
            let shard = self.shard(key).lock();
            cluster.notice_capacity(rule, shard.portion(), &shard.catalog);
        }
        let turn = cluster.leasing.queues.get(&key).map_or_else(Turn::default, |queue| Turn {
            here: queue.waiters.iter().map(|waiter| waiter.refused.cost).sum(),
            elsewhere: self.wanted_before(cluster, queue, now.wall, now),
            waited: Nanos::ZERO,
        });
        let decision = self.judge(cluster, key, check, rule, turn, now);
        let may_wait = hold_time(&decision, *wait) > Nanos::ZERO && !rule.rate().is_fixed();
        let Some(ticket) = ticket.filter(|_| may_wait) else {
            return Acquired::Decided(self.conclude(cluster, key, (check, terms), rule, decision, now));
        };
        let (check, terms) = (Owned::new(check), terms.clone());
        let waiter = Waiter { ticket, check, terms, start: now, wait: *wait, refused: decision };
        cluster.leasing.queues.entry(key).or_default().waiters.push_back(waiter);
        cluster.leasing.changed.push(key);
        Acquired::Waiting(decision)
    }

    /// Hands out the free tokens of a key, responds to the requests whose time is up, and tells the peers of the rest.
    pub(super) fn serve(&self, cluster: &mut Cluster, key: KeyId, now: Now) {
        let Some(mut queue) = cluster.leasing.queues.remove(&key) else { return };
        queue.wanted.retain(|wanted| now.at < wanted.until);
        let (mut place, mut here, mut first) = (0, 0, None);
        while let Some(waiter) = queue.waiters.get(place) {
            let (start, cost) = (waiter.start, waiter.refused.cost);
            if place == 0 {
                self.give(cluster, key, &mut queue, start.wall, now);
            }
            let waiter = &queue.waiters[place];
            let waited = now.at.since(start.at);
            // a request behind the first can't be granted
            if place == 0 || waited >= waiter.wait {
                let turn = Turn { here, elsewhere: self.wanted_before(cluster, &queue, start.wall, now), waited };
                match self.retry_waiter(cluster, key, waiter, turn, now) {
                    Ok(decision) => {
                        cluster.leasing.answers.push((waiter.ticket, decision));
                        queue.waiters.remove(place);
                        continue;
                    }
                    Err(rule) => first = first.or(Some(rule)),
                }
            }
            (place, here) = (place + 1, here + cost);
        }
        if first.is_none() {
            self.give(cluster, key, &mut queue, u64::MAX, now);
        }
        self.tell_want(cluster, key, &mut queue, first.map(|rule| (rule, here)), now);
        if !queue.is_idle() {
            cluster.leasing.queues.insert(key, queue);
        }
    }

    /// Returns the final decision on a request, or its rule if it goes on waiting.
    fn retry_waiter(
        &self,
        cluster: &mut Cluster,
        key: KeyId,
        waiter: &Waiter,
        turn: Turn,
        now: Now,
    ) -> Result<Decision, Arc<Rule>> {
        let check = waiter.check.as_check();
        // the limit may have been replaced, and a node that joins may hash keys in another way since
        let is_same = |rule: &Arc<Rule>| rule.is_concurrency() && self.key_id(check.limit, check.key).of_slots() == key;
        let Some(rule) = self.rule_of(check.limit, check.key, now).ok().filter(is_same) else {
            return Ok(Decision { allowed: false, ..waiter.refused });
        };
        let decision = self.judge(cluster, key, &check, &rule, turn, now);
        if turn.waited < hold_time(&decision, waiter.wait) && !rule.rate().is_fixed() {
            return Err(rule);
        }
        Ok(self.conclude(cluster, key, (&check, &waiter.terms), &rule, decision, now))
    }

    /// Decides a request, and takes nothing.
    fn judge(
        &self,
        cluster: &Cluster,
        key: KeyId,
        check: &Check<'_>,
        rule: &Arc<Rule>,
        turn: Turn,
        now: Now,
    ) -> Decision {
        if let Some(until) = rule.banned_until() {
            return banned(rule, check.cost, until, now);
        }
        let (cost, rate, held) = (check.cost, rule.rate(), cluster.leasing.leases.held(key));
        let reason = if rate.is_fixed() {
            rate.is_blocked().then_some(Reason::OverLimit)
        } else if rule.can_never_grant(cost, 0) {
            Some(Reason::TooLarge)
        } else if cost == 0 {
            None
        } else {
            let mut shard = self.shard(key).lock();
            let levels = slots_of(cluster, &mut shard, key, rule, now).levels(now);
            verdict(rule, levels, cost, turn, self.standing_at(now)).err()
        };
        let taken = if reason.is_none() && !rate.is_fixed() { Amount::tokens(cost) } else { Amount::ZERO };
        let decision = decision(rule, cost, held + taken, reason);
        Decision { retry_after: self.at_most_until_forgotten(decision.retry_after, reason, now), ..decision }
    }

    /// Counts a final decision, and grants the lease if it allows.
    fn conclude(
        &self,
        cluster: &mut Cluster,
        key: KeyId,
        (check, terms): (&Check<'_>, &Terms),
        rule: &Arc<Rule>,
        decision: Decision,
        now: Now,
    ) -> Decision {
        let decision = Decision { confirm_wait: Nanos::ZERO, ..decision };
        let mut shard = self.shard(key).lock();
        let tally = shard.catalog.tally(rule);
        count(&mut shard, tally, &decision, Attempt::First, rule.spec().enforce);
        if let Some(entry) = shard.find(key, now).filter(|_| !rule.rate().is_fixed() && rule.banned_until().is_none()) {
            entry.text.get_or_insert_with(|| check.key.into());
            entry.slice.demand.add(now.at, check.cost);
            note_denial(entry, &decision, Attempt::First, now);
            if decision.reason.is_none() {
                entry.granted = entry.granted.saturating_add(check.cost);
                // a closed slice is not made anew from the leases
                let own = entry.levels(now).own;
                entry.slice.spend(&entry.rule, now, own, Amount::tokens(check.cost));
            }
        }
        drop(shard);
        if decision.allowed {
            self.add_own(cluster, new_lease(cluster, check, terms, key, rule, &decision, now), now);
        }
        decision
    }

    /// The tokens that peers want for requests which precede one that arrived here at `since`.
    fn wanted_before(&self, cluster: &Cluster, queue: &Queue, since: u64, now: Now) -> u64 {
        let earlier = queue.wanted.iter().take_while(|wanted| wanted.precedes(since, &self.config.replica.node));
        earlier.filter(|wanted| cluster.partner(&wanted.run, now.at).is_some()).map(|wanted| wanted.want.cost).sum()
    }

    /// Gives this node's free tokens to peers whose requests precede one that arrived here at `since`.
    fn give(&self, cluster: &mut Cluster, key: KeyId, queue: &mut Queue, since: u64, now: Now) {
        let earlier = queue.wanted.iter_mut().take_while(|wanted| wanted.precedes(since, &self.config.replica.node));
        for Wanted { run, want, rule, .. } in earlier.filter(|wanted| wanted.want.need > Amount::ZERO) {
            let Some(place) = cluster.partner(run, now.at) else { continue };
            let mut shard = self.shard(key).lock();
            let entry = slots_of(cluster, &mut shard, key, rule, now);
            let paid = entry.capacity() - entry.levels(now).own;
            let whole = entry.rule.whole();
            let share = entry.slice.share().saturating_sub(share_for(whole, paid)).min(share_for(whole, want.need));
            let amount = part_of(whole, share);
            if amount == Amount::ZERO {
                return;
            }
            want.need -= amount;
            cluster.queue(place, key, rule, KeyItem::Piece(cut(entry, share, amount, now)));
        }
    }

    /// Tells the peers what has changed. `waiting` has the rule of the first request, and the cost of all.
    fn tell_want(
        &self,
        cluster: &mut Cluster,
        key: KeyId,
        queue: &mut Queue,
        waiting: Option<(Arc<Rule>, u64)>,
        now: Now,
    ) {
        let (want, rule) = match (waiting.zip(queue.waiters.front()), &queue.told) {
            (Some(((rule, all), first)), _) => {
                let levels = slots_of(cluster, &mut self.shard(key).lock(), key, &rule, now).levels(now);
                let cost = first.refused.cost;
                let need = Amount::tokens(all.min(levels.remaining()).max(cost)) - levels.own;
                let need = if need > rounding(self.standing()) { need } else { Amount::ZERO };
                (Want { since: first.start.wall, cost, need }, rule)
            }
            (None, Some((_, rule, _))) => (Want::default(), Arc::clone(rule)),
            (None, None) => return,
        };
        if queue.told.as_ref().is_some_and(|(told, _, again)| *told == want && now.at < *again) {
            return;
        }
        let has_room = |place: &usize| cluster.links[*place].channel.backlog() < 2 * cluster.backlog_max();
        let places: Vec<usize> = cluster.live_members(now.at).map(|(place, _)| place).filter(has_room).collect();
        places.into_iter().for_each(|place| cluster.queue(place, key, &rule, KeyItem::Want(want)));
        queue.told = (want.cost > 0).then(|| (want, rule, now.at.plus(REPEAT_EVERY)));
    }
}

/// The entry of a key under `rule`, with the levels that its leases leave.
fn slots_of<'a>(cluster: &Cluster, shard: &'a mut Shard, key: KeyId, rule: &Arc<Rule>, now: Now) -> &'a mut Entry {
    let entry = shard.entry_for(key, rule, now);
    if !Arc::ptr_eq(&entry.rule, rule) {
        entry.set_rule(Arc::clone(rule), now);
    }
    follow_leases(cluster, shard, key, rule, now)
}

/// Sets the levels of a key to what its leases leave. A new entry gets `rule`.
pub(super) fn follow_leases<'a>(
    cluster: &Cluster,
    shard: &'a mut Shard,
    key: KeyId,
    rule: &Arc<Rule>,
    now: Now,
) -> &'a mut Entry {
    let (leases, membership) = (&cluster.leasing.leases, &cluster.membership);
    let paid = leases.paid(key, membership.division(), shard.usual_share(key, rule));
    let entry = shard.entry_for(key, rule, now);
    // a closed slice keeps the part that the recount has left it
    entry.set_held(leases.held(key), (!membership.is_closed()).then_some(paid), now);
    entry
}

/// What a slice may lack and still grant, because shares are rounded. All members together lack less than a token.
fn rounding(standing: Standing) -> Amount {
    Amount::TOKEN.scaled(1, 2 * u32::from(standing.members.max(1)))
}

/// Whether a request for `cost` tokens is granted.
fn verdict(rule: &Rule, levels: Levels, cost: u64, turn: Turn, standing: Standing) -> Result<(), Reason> {
    let (need, on_partition) = (Amount::tokens(cost), rule.spec().on_partition);
    if !standing.may_grant() || standing.silent > 0 && on_partition == OnPartition::Deny {
        return Err(if standing.silent > 0 { Reason::Partition } else { Reason::Unconfirmed });
    }
    let left = levels.own + rounding(standing) - need;
    if turn.here == 0 && levels.total.covers(need) && left >= Amount::ZERO {
        return Ok(());
    }
    if !levels.total.covers(need + Amount::tokens(turn.here + turn.elsewhere)) {
        return Err(Reason::OverLimit);
    }
    // the peers that respond have had the time to give, so the tokens are at those that don't
    let patience = CONFIRM_WAIT_DEFAULT.plus(Nanos::from_millis(2 * u64::from(standing.trip_ms)));
    if standing.silent == 0 || turn.here > 0 || turn.waited < patience.min(rule.spec().confirm_wait) {
        return Err(Reason::Unconfirmed);
    }
    let may_overdraw = standing.has_share && left >= -overdraft(rule, standing.members);
    let continues = standing.has_dead && on_partition == OnPartition::Continue;
    if may_overdraw || continues { Ok(()) } else { Err(Reason::Partition) }
}

//! Bills provisional grants and added usage: in the period in which they were made, and once in the whole cluster.
//!
//! A sum of grants is billed like a charge with an idempotency key. If two nodes have started from copies of one disk,
//! both may bill it. The merged lease then has the larger of the two sums, and its keeper undoes the rest.

use std::sync::Arc;

use super::booking::booker;
use super::idempotency::{hash, new_record};
use super::{Context, Leases};
use crate::cluster::wire::Name;
use crate::crdt::lease_state::LeaseId;
use crate::crdt::{Counted, Pending};
use crate::metering::Numbered;
use crate::model::amount::Amount;
use crate::model::decision::{CheckError, LimitRef};
use crate::model::key::KeyId;
use crate::model::limit::{Rule, RuledKey};
use crate::model::records::encode;
use crate::model::time::{Nanos, Now, WallNanos};
use crate::requests::provisional::ProvisionalGrants;
use crate::table::{EntryIndex, Shard};

/// Grants can't be billed: their limit has been removed, or no metered rule is known for them.
#[derive(Debug)]
pub struct Unbillable;

impl LeaseId {
    /// The id of the lease that stands for the sum which `name` identifies.
    pub(crate) fn of_sum(name: &impl bincode::Encode) -> Self {
        Self::random(hash(&encode(name)))
    }
}

impl Leases {
    /// Bills what no node has billed yet of the `grants` to `key`, which were made under the rule `granted_under`. The lease
    /// `id` stands for them. Returns the tokens that it has billed.
    pub fn bill(
        &mut self,
        cx: &mut Context<'_>,
        id: LeaseId,
        grants: &ProvisionalGrants,
        key: &str,
        granted_under: Option<&Arc<Rule>>,
        now: Now,
    ) -> Result<u64, Unbillable> {
        let mut record = new_record(cx, id, key, now);
        record.bookings = self.registry.read(id).map(|known| known.record.bookings.clone()).unwrap_or_default();
        let tokens = grants.tokens.saturating_sub(record.requested());
        if tokens == 0 {
            return Ok(0);
        }

        let catalog = Arc::clone(&cx.table().catalog());
        let has_plan =
            |plan: &&str| catalog.limits.find(&grants.limit).is_some_and(|all| all.find_plan(plan).is_some());
        let limit = LimitRef::Named(&grants.limit).or_plan(grants.plan.as_deref().filter(has_plan));
        let rule = catalog.rule(limit, key, now).or(Err(Unbillable))?.into_owned();
        let rule = rule.for_counting().unwrap_or(rule);

        let count = cx.table().key_id(limit, key);
        let mut shard = cx.table().lock(count);
        let (index, former) = if rule.is_metered() {
            let located = locate(&mut shard, RuledKey { key: count, rule: &rule }, key, grants.first, now);
            (located.or(Err(Unbillable))?, None)
        } else {
            let former = granted_under.ok_or(Unbillable)?.plain().with_tag_of(&rule);
            (locate_resting(&mut shard, RuledKey { key: count, rule: &former }, key, now), Some(former))
        };

        let count = shard.at(index, now).key();
        let reset = Nanos::from_millis(shard.at(index, now).reset().mark()).0;
        let is_running = former.is_none() && shard.at(index, now).running().period().starts <= grants.first;
        let (of, part) = if is_running {
            count_in_running_stay(cx, &mut shard, index, tokens, now)
        } else {
            count_in_other_stay(&mut shard, index, former, tokens, grants.first, now)
        };

        record.is_counted = true;
        record.part = part;
        record.window_end = of.period(part).ends;
        record.granted = now.wall.max(reset);
        record.book_request(booker(&record.run), Counted::grant(tokens));
        self.add_request(cx, shard, record, RuledKey { key: count, rule: &of }, now);
        Ok(tokens)
    }
}

/// Finds or makes the entry of a key. A request of an earlier period does not switch the key to its plan.
fn locate(
    shard: &mut Shard,
    RuledKey { key: count, rule }: RuledKey<'_>,
    key: &str,
    granted: WallNanos,
    now: Now,
) -> Result<EntryIndex, CheckError> {
    let is_of_earlier_period = rule.part_at(granted) < rule.part_at(now.wall);
    let is_named = |count: KeyId| shard.entry(count).is_some_and(|own| own.text().is_some() && own.rule().is_metered());
    match shard.index_of(count) {
        Some(index) if is_of_earlier_period && is_named(count) => Ok(index),
        _ => shard.locate_under(count, rule, key, now),
    }
}

/// Finds or makes the entry of a key whose limit is no longer metered. `rule` is its former one.
fn locate_resting(shard: &mut Shard, RuledKey { key: count, rule }: RuledKey<'_>, key: &str, now: Now) -> EntryIndex {
    let name = Name { text: key.to_owned(), named_at: 0, moves: Vec::new() };
    shard.metered().bring_name(count, rule, &name, true, now);
    shard.index_for(count, rule, now)
}

/// Counts `tokens` like a charge. Returns the rule of the entry at `index`, and the number of its period.
fn count_in_running_stay(
    cx: &Context<'_>,
    shard: &mut Shard,
    index: EntryIndex,
    tokens: u64,
    now: Now,
) -> (Arc<Rule>, u64) {
    let levels = shard.at(index, now).levels(now);
    shard.grant(index, tokens, Amount::tokens(tokens), levels, cx.limiter.summary().get(), now);

    let entry = shard.at(index, now);
    cx.limiter.cover_debt(entry, now);
    (Arc::clone(entry.rule()), entry.part())
}

/// Counts `tokens` in the stay that the entry at `index` had at the wall-clock time `granted`. If it had none, that is a
/// stay under the `former` rule, or else under its own. Returns the stay's rule and the number of its period.
fn count_in_other_stay(
    shard: &mut Shard,
    index: EntryIndex,
    former: Option<Arc<Rule>>,
    tokens: u64,
    granted: WallNanos,
    now: Now,
) -> (Arc<Rule>, u64) {
    let entry = shard.at(index, now);
    let rule = former.unwrap_or_else(|| Arc::clone(entry.rule()));
    let ended = entry.periods().ended().iter().rfind(|ended| ended.period().includes(granted));
    let stay = ended.map_or(Numbered { rule: rule.plain(), part: rule.part_at(granted) }, |ended| ended.numbered());
    let of = entry.periods().skip_cancelled(stay);
    let own = Pending { part: stay.part, counted: Counted::grant(tokens), is_restored: false };

    let key = entry.key();
    shard.metered().count_unreported(RuledKey { key, rule: &rule }, &of, own, &mut 0, now);
    (of, own.part)
}

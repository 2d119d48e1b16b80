//! Charges for costs that are known only after the request. The level may become negative.

use super::check::{count, validate};
use super::response::{decided, fixed};
use super::{Attempt, Node};
use crate::algorithm::TOKEN;
use crate::decision::{CheckError, Decision, LimitRef};
use crate::time::Now;

impl Node {
    /// Takes `cost` tokens even if there are fewer, and returns what is left. A negative result means that the key is
    /// in debt. Then all its checks are refused, even those of cost 0, until peers' tokens or refill have paid the
    /// debt.
    ///
    /// # Errors
    /// [`CheckError`]; nothing was changed then.
    pub fn charge(&self, limit: LimitRef<'_>, key: &str, cost: u64, now: Now) -> Result<(Decision, i64), CheckError> {
        validate(key, cost)?;
        let (id, standing) = (self.key_id(limit, key), self.standing_at(now));
        let mut shard = self.shard(id).lock();
        let rule = shard.catalog.rule(limit, key)?;
        if rule.rate().is_fixed() {
            let decision = Decision { allowed: true, reason: None, ..fixed(rule, cost) };
            return Ok((decision, decision.remaining.cast_signed()));
        }
        let known = shard.place(id);
        let place = shard.locate(known, id, limit, key, now)?;
        let entry = shard.at(place);
        let (mut levels, amount) = (entry.levels(now), cost.cast_signed() * TOKEN);
        entry.demand.add(now.at, cost);
        entry.spend(now, levels.own, amount);
        (levels.own, levels.total) = (levels.own - amount, levels.total - amount);
        self.cover_debt(entry, now);
        let decision = decided(entry, levels, cost, 0, None, now, standing);
        let (tally, enforced) = (entry.tally, entry.rule.spec().enforce);
        shard.note_grant(place, cost);
        count(&mut shard, tally, &decision, Attempt::First, enforced);
        Ok((decision, levels.total.div_euclid(TOKEN)))
    }
}

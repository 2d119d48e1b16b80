//! Makes the [`records`](crate::records) of bans, by hand and after repeated refusals.
//!
//! A key's refusals are counted like grants, under a second key with an expiring counter. So they add up over all nodes.

use std::sync::Arc;

use crate::amount::Amount;
use crate::decision::{Check, CheckError, Decision, LimitRef, Reason, validate};
use crate::key::{KeyHash, KeyId};
use crate::limit::{Accuracy, Algorithm, Ban, Limits, Origin, Rule, RuleSpec};
use crate::pool::has_room;
use crate::rate::Rate;
use crate::records::{BANS_MAX, Record, Records};
use crate::table::Shard;
use crate::time::{Nanos, Now};

/// Why a key was not banned.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BanError {
    /// The limit or the key is invalid.
    #[error(transparent)]
    Check(#[from] CheckError),
    /// There is no room for another ban.
    #[error("{0} keys are banned already; lift some bans, or deny whole networks in a rule")]
    Full(usize),
}

/// Automatic bans and those of applications end at this number, so that a flood leaves room for bans by hand.
const AUTOMATIC_MAX: usize = BANS_MAX / 2;

/// The record that bans a key for that long, in place of any earlier ban. Changes nothing.
///
/// # Errors
/// [`BanError`].
pub fn prepare(
    limits: &Limits,
    all: &Records,
    limit: LimitRef<'_>,
    key: &str,
    time: Nanos,
    now: Now,
) -> Result<Record, BanError> {
    validate(key, 0)?;
    let is_full = match limit.origin() {
        Origin::Inline => !has_automatic_room(all, limit),
        Origin::Configured => {
            limits.find(limit.name()).ok_or_else(|| CheckError::unknown_limit(limit.name()))?;
            all.counts().bans >= BANS_MAX
        }
    };
    if is_full && all.get(limit.ban_of(key), now).is_none() {
        return Err(BanError::Full(all.counts().bans));
    }
    Ok(ban_for(all, limit, key, time, now))
}

/// Whether there is room for an automatic ban, or for an application's. A flood under one limit leaves room for the
/// others. The limits that requests define count as one, because a caller can make up their names.
fn has_automatic_room(all: &Records, limit: LimitRef<'_>) -> bool {
    let (bans, name) = (all.counts().bans, (limit.origin() == Origin::Configured).then(|| limit.name()));
    // counting the bans of a limit takes a lock for each bucket
    has_room(bans, bans, AUTOMATIC_MAX) || bans < AUTOMATIC_MAX && has_room(all.bans_under(name), bans, AUTOMATIC_MAX)
}

fn ban_for(all: &Records, limit: LimitRef<'_>, key: &str, time: Nanos, now: Now) -> Record {
    all.make(limit.ban_of(key), Vec::new(), Some(now.wall_millis() + time.as_millis_ceil()), now)
}

/// The record that lifts the ban of a key, if it has one.
pub(crate) fn lifting(all: &Records, limit: LimitRef<'_>, key: &str, now: Now) -> Option<Record> {
    all.get(limit.ban_of(key), now).map(|_| all.make(limit.ban_of(key), Vec::new(), Some(0), now))
}

/// The id under which the refusals of `key` are counted.
pub(crate) const fn refusals_of(key: KeyHash) -> KeyId {
    KeyId(!key.main_count().0)
}

/// Whether a final decision counts toward a ban.
pub(crate) fn is_refusal(decision: &Decision) -> bool {
    !decision.allowed && decision.reason == Some(Reason::OverLimit) && decision.cost > 0
}

/// Counts the refusals of one key.
pub(crate) struct RefusalCounter {
    id: KeyId,
    ban: Ban,
    /// The counter's rule is inline, so that a flood of refusals evicts none of the limit's keys.
    rule: Arc<Rule>,
}

impl RefusalCounter {
    /// The counter of `key`, whose rule is `rule`. `None` if the rule bans no keys, or if the key is banned.
    pub fn new(key: KeyHash, rule: &Rule) -> Option<Self> {
        let ban = rule.spec().ban.filter(|_| rule.banned_until().is_none())?;
        let period = if rule.is_concurrency() { rule.spec().lease_ttl } else { rule.rate().period() };
        let rate = Rate::new(ban.after, period).ok()?;
        let spec = RuleSpec { accuracy: Accuracy::Gossip, ..RuleSpec::new(Algorithm::ExpiringCounter, rate) };
        Some(Self { id: refusals_of(key), ban, rule: Arc::new(Rule::new(rule.limit(), Origin::Inline, spec).ok()?) })
    }

    /// Counts a refusal in `shard`, which is that of [`refusals_of`] the key. Returns whether that is enough for a ban.
    pub fn count(&self, shard: &mut Shard, now: Now) -> bool {
        let levels = shard.entry_for(self.id, &self.rule, now).levels(now);
        if let Some(index) = shard.index_of(self.id) {
            shard.grant(index, 1, Amount::TOKEN, levels, 1, now);
        }
        shard.note_urgent(self.id);
        levels.remaining() <= 1
    }

    /// The record that bans the key of `check`, if there is room for it. Extends the times in `decision` to the ban's end.
    pub fn ban(&self, all: &Records, check: &Check<'_>, decision: &mut Decision, now: Now) -> Option<Record> {
        has_automatic_room(all, check.limit).then(|| {
            decision.retry_after = decision.retry_after.max(self.ban.time);
            decision.reset_after = decision.reset_after.max(self.ban.time);
            ban_for(all, check.limit, check.key, self.ban.time, now)
        })
    }
}

/// Resets the counter `id` of a key's refusals. A node with peers announces that, with its `reset_stage`.
pub(crate) fn forget_refusals(shard: &mut Shard, id: KeyId, reset_stage: Option<Nanos>, now: Now) {
    let Some(entry) = shard.find(id, now) else { return };
    match reset_stage {
        Some(_) => entry.make_reset(reset_stage, now),
        None => entry.fill(now),
    }
    shard.note_urgent(id);
}

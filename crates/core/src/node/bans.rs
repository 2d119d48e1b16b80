//! Bans, by hand and after repeated refusals.
//!
//! A key's refusals are counted like grants, under a second key with an expiring counter. So they add up over all nodes.

use std::sync::Arc;

use super::Node;
use super::check::validate;
use crate::amount::Amount;
use crate::decision::{Check, CheckError, Decision, LimitRef, Reason};
use crate::key::KeyId;
use crate::limit::{Accuracy, Algorithm, Ban, Origin, Rule, RuleSpec};
use crate::rate::Rate;
use crate::records::{BANS_MAX, Record};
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

/// The key under which the refusals of `key` are counted.
const fn refusals_of(key: KeyId) -> KeyId {
    KeyId(!key.0)
}

/// The rule that counts refusals under `rule`. It is inline, so that a flood of refusals evicts none of the limit's keys.
fn counter_for(rule: &Rule, ban: Ban) -> Option<Arc<Rule>> {
    let period = if rule.is_concurrency() { rule.spec().lease_ttl } else { rule.rate().period() };
    let rate = Rate::new(ban.after, period).ok()?;
    let spec = RuleSpec { accuracy: Accuracy::Gossip, ..RuleSpec::new(Algorithm::ExpiringCounter, rate) };
    Rule::new(rule.limit(), Origin::Inline, spec).ok().map(Arc::new)
}

impl Node {
    /// Bans a key for that long, in place of any earlier ban. Returns the record for the peers.
    ///
    /// # Errors
    /// [`BanError`].
    pub fn ban(&self, limit: LimitRef<'_>, key: &str, time: Nanos, now: Now) -> Result<Record, BanError> {
        validate(key, 0)?;
        let is_banned = self.catalog.read().rule(limit, key, now)?.banned_until().is_some();
        let most = if matches!(limit, LimitRef::Inline(_)) { AUTOMATIC_MAX } else { BANS_MAX };
        if !is_banned && self.records.counts().bans >= most {
            return Err(BanError::Full(most));
        }
        Ok(self.set_ban(limit, key, now.wall_millis() + time.as_millis_ceil(), now))
    }

    /// Lifts the ban of a key, and forgets its refusals. Returns the record for the peers if the key was banned.
    pub fn lift_ban(&self, limit: LimitRef<'_>, key: &str, now: Now) -> Option<Record> {
        self.forget_refusals(self.key_id(limit, key), now);
        self.records.get(limit.ban_of(key), now).map(|_| self.set_ban(limit, key, 0, now))
    }

    fn set_ban(&self, limit: LimitRef<'_>, key: &str, ends: u64, now: Now) -> Record {
        let record = self.records.make(limit.ban_of(key), Vec::new(), Some(ends), now);
        // it is valid, and the limits on settings and bans leave room for it
        let _ = self.merge(&mut vec![record.clone()], now);
        record
    }

    /// Counts the final decision on a check toward a ban, if it is a refusal for `over_limit`. If that bans the key,
    /// extends the decision's `retry_after`, and returns the record for the peers.
    pub fn note_refusal(&self, check: &Check<'_>, decision: &mut Decision, now: Now) -> Option<Record> {
        if decision.allowed || decision.reason != Some(Reason::OverLimit) || decision.cost == 0 {
            return None;
        }
        let id = self.key_id(check.limit, check.key);
        let (ban, counter) = {
            let shard = self.shard(id).lock();
            let rule = shard.rule(id, check.limit, check.key, now).ok()?;
            let ban = rule.spec().ban.filter(|_| rule.banned_until().is_none())?;
            (ban, counter_for(&rule, ban)?)
        };
        if !self.count_refusal(refusals_of(id), &counter, now) || self.records.counts().bans >= AUTOMATIC_MAX {
            return None;
        }
        self.forget_refusals(id, now);
        decision.retry_after = decision.retry_after.max(ban.time);
        decision.reset_after = decision.reset_after.max(ban.time);
        Some(self.set_ban(check.limit, check.key, now.wall_millis() + ban.time.as_millis_ceil(), now))
    }

    /// Returns whether the counter has reached its capacity.
    fn count_refusal(&self, id: KeyId, counter: &Arc<Rule>, now: Now) -> bool {
        let mut shard = self.shard(id).lock();
        let levels = shard.entry_for(id, counter, now).levels(now);
        if let Some(place) = shard.place(id) {
            shard.grant(place, 1, Amount::TOKEN, levels, now);
        }
        shard.note_urgent(id);
        levels.remaining() <= 1
    }

    fn forget_refusals(&self, key: KeyId, now: Now) {
        let (id, stage) = (refusals_of(key), self.config.clustered.then(|| self.cluster.lock().reset_stage()));
        let mut shard = self.shard(id).lock();
        let Some(entry) = shard.find(id, now) else { return };
        match stage {
            Some(stage) => entry.announce_reset(stage, now),
            None => entry.fill(now),
        }
        shard.note_urgent(id);
    }
}

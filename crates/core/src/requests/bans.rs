//! Makes the [`records`](crate::model::records) that ban keys, either on request or automatically after repeated denials.
//!
//! For automatic bans, each denial of a key is counted as a grant of one token under a second, hidden key. That key
//! has an expiring counter. It is replicated like any other key, so the denials at all nodes add up.

use std::sync::Arc;

use crate::cluster::summary::ClusterSummary;
use crate::model::amount::Amount;
use crate::model::decision::{Check, CheckError, Decision, LimitRef, validate};
use crate::model::key::{KeyHash, KeyId};
pub use crate::model::limit::BanGrowth;
use crate::model::limit::rate::Rate;
use crate::model::limit::{Accuracy, Algorithm, Ban, Limits, Origin, Rule, RuleSpec};
pub use crate::model::records::Author;
use crate::model::records::{BANS_MAX, BanStep, Record, Records, Scale, Subject};
use crate::model::time::{Nanos, Now};
use crate::requests::pool::has_room;
use crate::table::{Entry, Shard};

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

/// Automatic bans, and those of applications, are only added while there are fewer bans than this. So a flood of them
/// leaves room for an administrator's bans.
const AUTOMATIC_MAX: usize = BANS_MAX / 2;
/// By how many milliseconds two nodes may differ on when a key is full again. They hear of its grants at different times.
const FULL_AT_TOLERANCE: u64 = 1000;

/// Builds the record that bans `key` for `time`, in place of any earlier ban. The record is not stored yet.
///
/// # Errors
/// [`BanError`].
pub fn prepare(
    limits: &Limits,
    all: &Records,
    limit: LimitRef<'_>,
    key: &str,
    time: Nanos,
    author: Author,
    now: Now,
) -> Result<Record, BanError> {
    validate(key, 0)?;
    if limit.origin() == Origin::Configured {
        limits.find(limit.name()).ok_or_else(|| CheckError::unknown_limit(limit.name()))?;
    }

    let is_full = match author {
        Author::Administrator => all.counts().bans >= BANS_MAX,
        Author::Program => !has_automatic_room(all, limit),
    };
    if is_full && all.get(limit.ban_of(key), now).is_none() {
        return Err(BanError::Full(all.counts().bans));
    }
    Ok(ban_for(all, limit, key, time, author, now))
}

/// Whether there is room for another ban under `limit`, within `AUTOMATIC_MAX`.
///
/// The limits share that room as a pool, so a flood of bans under one limit leaves room for the others. All limits that
/// requests define are one user of the pool, because a caller can make up any number of names.
fn has_automatic_room(all: &Records, limit: LimitRef<'_>) -> bool {
    let bans = all.counts().bans;
    let name = (limit.origin() == Origin::Configured).then(|| limit.name());
    // `bans_under` is slow, because it locks each bucket of the records. The first test avoids that call if there would
    // be room even with all bans under this limit.
    if has_room(bans, bans, AUTOMATIC_MAX) {
        return true;
    }
    bans < AUTOMATIC_MAX && has_room(all.bans_under(name), bans, AUTOMATIC_MAX)
}

fn ban_for(all: &Records, limit: LimitRef<'_>, key: &str, time: Nanos, author: Author, now: Now) -> Record {
    all.make(limit.ban_of(key), vec![author as u8], Some(now.wall_millis() + time.as_millis_ceil()), now)
}

/// The record that deletes a ban, or the memory of one. `None` if there is none, and none `may_be_in_transit`.
pub(crate) fn deletion(all: &Records, subject: Subject<'_>, may_be_in_transit: bool, now: Now) -> Option<Record> {
    if all.get(subject, now).is_some() {
        return Some(all.make(subject, Vec::new(), Some(0), now));
    }
    if may_be_in_transit { all.delete_in_transit(subject, now) } else { None }
}

/// The id under which the denials of `key` are counted.
pub(crate) const fn denials_of(key: KeyHash) -> KeyId {
    KeyId(!key.main_count().0)
}

/// Counts the denials of one key.
pub(crate) struct DenialCounter {
    id: KeyId,
    ban: Ban,
    scale: Scale,
    /// The rule of the hidden key. Its origin is `Inline`, so eviction treats the counters as a separate limit. A flood
    /// of denials then evicts counters, and not the keys of the real limit.
    rule: Arc<Rule>,
}

impl DenialCounter {
    /// The counter of `key`, whose rule is `rule`. `None` if the rule bans no keys, or if the key is banned.
    pub fn new(key: KeyHash, rule: &Rule) -> Option<Self> {
        let ban = rule.spec().ban?;
        if rule.banned_until().is_some() {
            return None;
        }
        let period = if rule.is_concurrency() { rule.spec().lease_ttl } else { rule.rate().period() };
        let rate = Rate::new(ban.after, period).ok()?;
        let spec = RuleSpec { accuracy: Accuracy::Gossip, ..RuleSpec::new(Algorithm::ExpiringCounter, rate) };
        let hidden = Rule::new(rule.limit(), Origin::Inline, spec).ok()?;
        Some(Self { id: denials_of(key), ban, scale: Scale::of(rule), rule: Arc::new(hidden) })
    }

    /// Counts a denial, and returns whether the key has now been denied often enough for a ban.
    ///
    /// `shard` must be the shard of the id that [`denials_of`] returns for the key.
    pub fn count(&self, shard: &mut Shard, now: Now) -> bool {
        let levels = shard.entry_for_request(self.id, &self.rule, now).levels(now);
        if let Some(index) = shard.index_of(self.id) {
            shard.grant(index, 1, Amount::TOKEN, levels, ClusterSummary::default(), now);
        }
        shard.note_urgent(self.id);
        levels.remaining() <= 1
    }

    /// Builds the record that bans the key of `check`, followed by those that remember the ban if there is a `growth`. Also
    /// extends `retry_after` and `reset_after` in `decision` to the end of the ban.
    ///
    /// The result is empty if there is no room for another ban, or if [`next_step`] has none.
    pub fn ban(
        &self,
        all: &Records,
        check: &Check<'_>,
        growth: Option<&BanGrowth>,
        last_grant: LastGrant,
        decision: &mut Decision,
        now: Now,
    ) -> Vec<Record> {
        if !has_automatic_room(all, check.limit) {
            return Vec::new();
        }

        let mut time = self.ban.time;
        let mut remembered = Vec::new();
        if let Some(growth) = growth {
            let full_at = now.wall_millis().saturating_add(decision.reset_after.as_millis_ceil());
            let last = all.ban_step(check.limit.name(), check.key, now);
            let is_comparable = all.ban_scale(check.limit.name(), check.key, now) == Some(self.scale);
            let has_taken = |last: BanStep| {
                let has_later_grant = last_grant.is_after(last.ends);
                if is_comparable {
                    has_later_grant != Some(false) && has_other_usage(last, decision.used, full_at)
                } else {
                    has_later_grant == Some(true)
                }
            };
            let Some(step) = next_step(last, has_taken, now) else { return Vec::new() };

            let later_steps = growth.later.len().min(step as usize - 1);
            time = growth.later[..later_steps].last().copied().unwrap_or(time);

            let ends = now.wall_millis() + time.as_millis_ceil();
            let step = BanStep { step: later_steps as u32 + 1, ends, used: decision.used, full_at };
            let subject = Subject::ban_step(check.limit.name(), check.key);
            remembered = all.remember_ban(subject, (step, self.scale), ends + growth.forget.as_millis_ceil(), now);
        }

        decision.retry_after = decision.retry_after.max(time);
        decision.reset_after = decision.reset_after.max(time);
        [ban_for(all, check.limit, check.key, time, Author::Program, now)].into_iter().chain(remembered).collect()
    }
}

/// The step of a key's next ban, after its `last` one.
///
/// Returns `None` unless the key `has_taken` a token since its last ban. It is then still denied for what it was banned for.
fn next_step(last: Option<BanStep>, has_taken: impl FnOnce(BanStep) -> bool, now: Now) -> Option<u32> {
    let Some(last) = last else { return Some(1) };
    if now.wall_millis() < last.ends {
        // another node has just banned the key, and the ban's own record is still on its way
        return Some(last.step.max(1));
    }

    has_taken(last).then_some(last.step.saturating_add(1))
}

/// Whether a key has `used` more tokens than at its `last` ban, or has them all again at another time than then.
///
/// A refill changes neither, but a grant does. So does another [`Scale`].
const fn has_other_usage(last: BanStep, used: u64, full_at: u64) -> bool {
    used > last.used || full_at.abs_diff(last.full_at) > FULL_AT_TOLERANCE
}

/// What a key's entry shows of the time of its last grant, in milliseconds since the Unix epoch.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LastGrant {
    earliest: u64,
    latest: u64,
}

impl LastGrant {
    const UNKNOWN: Self = Self { earliest: 0, latest: u64::MAX };
    const AFTER_BAN: Self = Self { earliest: u64::MAX, latest: u64::MAX };
    const BEFORE_BAN: Self = Self { earliest: 0, latest: 0 };

    /// The last grant under a key. A node with peers passes the end of the last recount as `divided_at`.
    pub fn of(entry: Option<&Entry>, divided_at: Option<Now>, now: Now) -> Self {
        match (entry, divided_at) {
            (Some(entry), Some(divided_at)) => Self::in_cluster(entry, divided_at, now),
            (Some(entry), None) if entry.has_granted_since_ban() == Some(true) => Self::AFTER_BAN,
            // with a central store, other nodes grant too
            (Some(entry), None) if entry.has_granted_since_ban() == Some(false) && entry.account().is_none() => {
                Self::BEFORE_BAN
            }
            _ => Self::UNKNOWN,
        }
    }

    /// Before a recount, a joining node copies cells, and those of a node that has left are dropped. So the cells show only
    /// the times after it.
    fn in_cluster(entry: &Entry, divided_at: Now, now: Now) -> Self {
        if entry.pending().next().is_some() {
            return Self::AFTER_BAN;
        }
        if entry.counter().is_empty() {
            return Self::UNKNOWN;
        }

        let wall_millis = |ago: Nanos| Nanos(now.wall).since(ago).as_millis_ceil();
        let changed_ago = entry.counter().changed_ago(now.at);
        let divided_ago = now.at.since(divided_at.at);
        Self {
            earliest: if changed_ago < divided_ago { wall_millis(changed_ago) } else { 0 },
            // a cell's time is rounded down to a tenth of a second
            latest: wall_millis(changed_ago.since(Nanos::from_millis(100)).min(divided_ago)),
        }
    }

    /// Whether the grant has come after a ban that `ends` then. `None` if the entry does not show that.
    ///
    /// The grants of peers that arrive during a ban were made before it.
    fn is_after(self, ends: u64) -> Option<bool> {
        let is_after = self.latest >= ends;
        (is_after == (self.earliest >= ends)).then_some(is_after)
    }
}

/// Resets a key's counter of denials, which has the id `id`.
///
/// A node with peers passes `reset_stage` (see `crdt/reset.rs`), and reports the reset to them. A node without peers passes
/// `None`.
pub(crate) fn forget_denials(shard: &mut Shard, id: KeyId, reset_stage: Option<Nanos>, now: Now) {
    let Some(entry) = shard.find(id, now) else { return };
    match reset_stage {
        Some(_) => entry.make_reset(reset_stage, now),
        None => entry.fill(now),
    }
    shard.note_urgent(id);
}

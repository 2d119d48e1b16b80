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
use crate::model::records::{BANS_MAX, BanStep, Record, Records, Subject};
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
        Some(Self { id: denials_of(key), ban, rule: Arc::new(Rule::new(rule.limit(), Origin::Inline, spec).ok()?) })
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
        counted_at: Option<u64>,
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
            let Some(step) = next_step(last, decision.used, full_at, counted_at, now) else { return Vec::new() };

            let later_steps = growth.later.len().min(step as usize - 1);
            time = growth.later[..later_steps].last().copied().unwrap_or(time);

            let ends = now.wall_millis() + time.as_millis_ceil();
            let step = BanStep { step: later_steps as u32 + 1, ends, used: decision.used, full_at };
            let subject = Subject::ban_step(check.limit.name(), check.key);
            remembered = all.remember_ban(subject, step, ends + growth.forget.as_millis_ceil(), now);
        }

        decision.retry_after = decision.retry_after.max(time);
        decision.reset_after = decision.reset_after.max(time);
        [ban_for(all, check.limit, check.key, time, Author::Program, now)].into_iter().chain(remembered).collect()
    }
}

/// The step of a key's next ban, after its `last` one. The key has `used` some tokens, and has them all again at `full_at`.
/// For `counted_at`, see [`last_counted_at`].
///
/// Returns `None` if the key has taken no token since its last ban. It is then still denied for what it was banned for.
fn next_step(last: Option<BanStep>, used: u64, full_at: u64, counted_at: Option<u64>, now: Now) -> Option<u32> {
    let Some(last) = last else { return Some(1) };
    if now.wall_millis() < last.ends {
        // another node has just banned the key, and the ban's own record is still on its way
        return Some(last.step.max(1));
    }

    // a refill changes neither, but a grant or another rate does
    let has_other_usage = used > last.used || full_at.abs_diff(last.full_at) > FULL_AT_TOLERANCE;
    // the grants of peers that arrive during the ban were made before it
    let has_later_grant = counted_at.is_some_and(|counted_at| counted_at >= last.ends);
    (has_other_usage && has_later_grant).then_some(last.step.saturating_add(1))
}

/// When a key last took tokens, in milliseconds since the Unix epoch. A node with peers passes the end of the last
/// recount as `divided_at`. A node without peers knows only whether the key has taken any since its ban.
///
/// `None` if the entry does not show that, as after a restart. The key's next ban then waits for its next token.
pub(crate) fn last_counted_at(rule: &Rule, entry: Option<&Entry>, divided_at: Option<Now>, now: Now) -> Option<u64> {
    // leases leave no cells, so under a concurrency limit only the usage tells of a grant
    if rule.is_concurrency() {
        return Some(now.wall_millis());
    }

    let Some(divided_at) = divided_at else {
        // a denied key has no entry if other nodes have taken all its tokens at a central store
        return entry.is_none_or(Entry::has_granted_since_ban).then(|| now.wall_millis());
    };

    let entry = entry?;
    if entry.pending().next().is_some() {
        return Some(now.wall_millis());
    }

    // a joining node gives the cells that it copies the present time, so only those after its recount count
    let ago = entry.counter().changed_ago(now.at);
    let is_known = !entry.counter().is_empty() && ago < now.at.since(divided_at.at);
    // a cell's time is rounded down to a tenth of a second
    is_known.then(|| Nanos(now.wall).since(ago.since(Nanos::from_millis(100))).as_millis_ceil())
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

//! Makes the stores for frameworks obey a ban, a reset and a switch.
//!
//! These stores call `/v1/count`, and some decide by themselves from `used`. Some also keep a key's state in further
//! counters as its companions. Their names are fixed in `clients/node` and `clients/python`.

use std::sync::Arc;

use spillgate_core::decision::{Check, CheckError, Decision, LimitRef, Reason};
use spillgate_core::internals::bans::Author;
use spillgate_core::internals::records::{Kind, Subject};
use spillgate_core::limit::{Accuracy, Algorithm, CAPACITY_MAX, Origin, Rule, RuleSpec};
use spillgate_core::rate::Rate;
use spillgate_core::time::Nanos;
use spillgate_recording::Action;
use spillgate_responses::Warning;

use crate::api::Api;
use crate::journal::Denial;

/// NestJS blocks a key while this counter is above 0.
const BLOCK: &str = "nestjs-block:";
/// The points that rate-limiter-flexible has given a key beyond its limit. A ban of this counter is the key's block.
const REWARDS: &str = ":rewards";
/// The points that a blocked key goes on consuming there.
const EXCESS: &str = ":excess";

fn plain_counter(name: &str, period: Nanos) -> Option<Arc<Rule>> {
    let spec = RuleSpec::new(Algorithm::ExpiringCounter, Rate::new(1, period).ok()?);
    Rule::new(name, Origin::Inline, RuleSpec { accuracy: Accuracy::Gossip, ..spec }).ok().map(Arc::new)
}

/// The count that makes a store deny a banned key.
fn used_if_banned(rule: &Rule) -> u64 {
    match rule.limit().split(':').next() {
        // these follow `allowed`, and would answer a high count with a block that outlasts the ban
        Some("nestjs" | "flexible") => 0,
        _ if rule.is_plain_counter() => CAPACITY_MAX + 1,
        _ => rule.capacity() + 1,
    }
}

/// The limit to which a companion belongs. `None` for any other rule.
fn owner_of(rule: &Rule) -> Option<&str> {
    match rule.limit() {
        _ if !rule.is_plain_counter() => None,
        name if name.starts_with("flexible") => name.strip_suffix(REWARDS).or_else(|| name.strip_suffix(EXCESS)),
        name => name.strip_prefix(BLOCK),
    }
}

/// The name and the key of each companion that a key can have at that Unix time.
fn companions(limit: &str, key: &str, seconds: u64) -> Vec<(String, String)> {
    match limit.split(':').next() {
        Some("nestjs") => vec![(format!("{BLOCK}{limit}"), key.to_owned())],
        Some("flexible") => [REWARDS, EXCESS].map(|end| (format!("{limit}{end}"), key.to_owned())).into(),
        Some("limits") => {
            // its sliding window counter has a key for each period
            let current = period_in(key).and_then(|period| seconds.checked_div(period));
            let periods = current.into_iter().flat_map(|current| current.saturating_sub(1)..=current);
            periods.map(|period| (limit.to_owned(), format!("{key}/{period}"))).collect()
        }
        _ => Vec::new(),
    }
}

/// The seconds in a key of the package `limits`, like `LIMITER/192.0.2.7/index/10/1/minute`.
fn period_in(key: &str) -> Option<u64> {
    const DAY: u64 = 86_400;
    const UNITS: [(&str, u64); 6] =
        [("second", 1), ("minute", 60), ("hour", 3600), ("day", DAY), ("month", 30 * DAY), ("year", 360 * DAY)];

    let mut words = key.rsplit('/');
    let unit = words.next()?;
    let (_, seconds) = UNITS.into_iter().find(|(name, _)| *name == unit)?;
    seconds.checked_mul(words.next()?.parse().ok()?)
}

impl Api {
    /// Like [`Decision::countable`], but a request also counts if its store may serve it in spite of the denial.
    pub(in crate::api) fn countable(&self, check: &Check<'_>, decision: Decision) -> Option<Decision> {
        decision.countable().or_else(|| {
            let LimitRef::Inline(rule) = check.limit else { return None };
            let may_be_served = rule.is_plain_counter() || self.is_rewarded(rule, check.key, rule.capacity() + 1);
            may_be_served.then_some(decision)
        })
    }

    /// Records the `decision` on a count, and returns the one from which a store draws the right conclusion.
    pub(in crate::api) fn conclude_count(&self, check: &Check<'_>, mut decision: Decision) -> Decision {
        let LimitRef::Inline(rule) = check.limit else {
            self.keeper.record_as(Action::Count, check, &decision);
            return decision;
        };

        let is_over = check.cost > 0 && matches!(decision.reason, Some(Reason::OverLimit | Reason::TooLarge));
        let may_be_served = is_over && (rule.is_plain_counter() || self.is_rewarded(rule, check.key, decision.used));
        if may_be_served {
            self.driver.node().table().retract_denial(check, &decision, self.driver.now());
        }
        if let Some(owner) = owner_of(rule) {
            return self.conclude_companion(owner, check, decision);
        }
        self.keeper.record_as(
            Action::Count,
            check,
            &if may_be_served { Decision { allowed: true, reason: None, ..decision } } else { decision },
        );

        if !decision.allowed && decision.reason == Some(Reason::Banned) {
            decision.used = used_if_banned(rule);
        } else if self.is_off(check.limit) {
            decision.used = check.cost;
        }
        decision
    }

    /// Whether the key's rewards cover what it has `used` beyond the limit.
    fn is_rewarded(&self, rule: &Rule, key: &str, used: u64) -> bool {
        if !rule.limit().starts_with("flexible") {
            return false;
        }

        let node = self.driver.node();
        let Some(rewards) = node.table().inline_rule_of(&format!("{}{REWARDS}", rule.limit()), key) else {
            return false;
        };
        let rewarded = node.usage(LimitRef::Inline(&rewards), key, self.driver.now());
        rewarded.is_ok_and(|rewarded| used <= rule.capacity().saturating_add(rewarded.used))
    }

    /// The rest of an administrator's ban of `key`, under a `limit` that requests define.
    pub(in crate::api) fn administrators_inline_ban(&self, limit: &str, key: &str) -> Option<Nanos> {
        let now = self.driver.now();
        let ban = self.driver.node().records().get(Subject { kind: Kind::InlineBan, limit, key }, now)?;
        let left = Nanos::from_millis(ban.ends?).since(Nanos(now.wall));
        (ban.ban_author() == Some(Author::Administrator)).then_some(left)
    }

    fn conclude_companion(&self, owner: &str, check: &Check<'_>, decision: Decision) -> Decision {
        let name = check.limit.name();
        let ban = self.administrators_inline_ban(owner, check.key);
        if let Some(left) = ban
            && name.ends_with(REWARDS)
        {
            // the store takes this for a block, which neither a reward nor a read of the count escapes
            return Decision {
                allowed: false,
                reason: Some(Reason::Banned),
                used: 0,
                retry_after: left,
                reset_after: left,
                ..decision
            };
        }

        if ban.is_none() && self.driver.node().table().is_off(owner, Origin::Inline) {
            return Decision {
                allowed: true,
                reason: None,
                used: 0,
                retry_after: Nanos::ZERO,
                reset_after: Nanos::ZERO,
                ..decision
            };
        }

        let is_blocked =
            if check.cost == 0 { name.starts_with(BLOCK) && decision.used > 0 } else { name.ends_with(EXCESS) };
        if is_blocked {
            let reason = if ban.is_some() { Reason::Banned } else { Reason::OverLimit };
            self.driver.node().table().count_denial(check, reason, true);
            self.journal.inline_limits.add(owner, None, false, true);
            self.keeper.record_denial(&Denial {
                limit: owner,
                origin: Origin::Inline,
                key: check.key,
                reason: reason.as_str(),
                is_dry_run: false,
                request: None,
                check: None,
            });
        }
        decision
    }

    /// Whether this node has a count of `key`, or of one of its companions, under a `limit` that requests define.
    pub(super) fn is_counted(&self, limit: &str, key: &str) -> bool {
        let table = self.driver.node().table();
        let companions = companions(limit, key, self.driver.now().wall_millis() / 1000);
        table.inline_rule_of(limit, key).is_some()
            || companions.iter().any(|(name, key)| table.inline_rule_of(name, key).is_some())
    }

    /// Warns if a store may deny `key` although its own count has tokens left.
    pub(in crate::api) fn companion_warning(&self, limit: LimitRef<'_>, key: &str) -> Option<Warning> {
        let LimitRef::Inline(rule) = limit else { return None };
        let node = self.driver.node();
        let now = self.driver.now();

        let mut used = 0;
        for (name, key) in companions(rule.limit(), key, now.wall_millis() / 1000) {
            let counted = node.table().inline_rule_of(&name, &key);
            let usage = counted.and_then(|rule| node.usage(LimitRef::Inline(&rule), &key, now).ok());
            let count = usage.map_or(0, |usage| usage.used);
            let is_banned =
                node.records().get(Subject { kind: Kind::InlineBan, limit: &name, key: &key }, now).is_some();
            if is_banned || name.starts_with(BLOCK) && count > 0 {
                return Some(Warning::other_key(
                    "the store has blocked this key: `spillgate reset` ends that".to_owned(),
                ));
            }
            if name == rule.limit() {
                used += count;
            }
        }

        let detail = format!("the store counts this key by period, and {used} are used in the last two periods");
        (used > 0).then(|| Warning::other_key(detail))
    }

    /// Resets the companions of a key, and lifts their bans.
    pub(in crate::api) async fn reset_companions(&self, rule: &Rule, key: &str, by: Author) -> Result<(), CheckError> {
        for (name, key) in companions(rule.limit(), key, self.driver.now().wall_millis() / 1000) {
            let counted = self.driver.node().table().inline_rule_of(&name, &key);
            if let Some(companion) = counted.or_else(|| plain_counter(&name, rule.rate().period())) {
                self.driver.reset(LimitRef::Inline(&companion), &key, by).await?;
            }
        }
        Ok(())
    }
}

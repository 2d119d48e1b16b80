//! Remembers which periods lack usage because a full table has evicted it.
//!
//! An evicted key may have had tokens that no peer has heard of. So a node's losses count for the whole cluster.

use std::ops::RangeInclusive;
use std::sync::Arc;

use super::MeteredKeys;
use crate::cluster::view::Forgotten;
use crate::cluster::wire::Loss;
use crate::model::limit::Rule;
use crate::model::time::{Nanos, Now, WallNanos};
use crate::table::{EntryIndex, Table};

/// The most losses of one limit that are kept apart. Keys with their own billing days can have many more periods.
const LOSSES_MAX: usize = 64;
/// The length of a period that is assumed for a limit that is no longer metered.
const UNKNOWN_PERIOD: Nanos = Nanos::from_secs(31 * 86_400);

/// Losses, sorted by their limits and ends. Those of one limit don't overlap.
#[derive(Clone, Debug, Default)]
pub(super) struct Losses(Vec<Loss>);

impl Losses {
    /// Adds tokens that no other loss includes.
    fn add(&mut self, loss: Loss) {
        self.insert(loss, u64::saturating_add);
    }

    /// Takes in a loss whose tokens may be known already.
    fn merge(&mut self, loss: Loss) {
        self.insert(loss, u64::max);
    }

    fn insert(&mut self, loss: Loss, total: fn(u64, u64) -> u64) {
        let overlaps = |known: &mut Loss| {
            known.limit == loss.limit && known.ends.start() <= loss.ends.end() && loss.ends.start() <= known.ends.end()
        };
        let loss = match self.0.extract_if(.., overlaps).reduce(joined) {
            Some(known) => Loss { tokens: total(known.tokens, loss.tokens), ..joined(known, loss) },
            None => loss,
        };

        let first = self.0.partition_point(|known| known.limit < loss.limit);
        let count = self.0[first..].partition_point(|known| known.limit == loss.limit);
        let earlier = self.0[first..first + count].partition_point(|known| known.ends.start() < loss.ends.start());
        self.0.insert(first + earlier, loss);

        let gap = |at: &usize| self.0[at + 1].ends.start().saturating_sub(*self.0[*at].ends.end());
        if count >= LOSSES_MAX
            && let Some(nearest) = (first..first + count).min_by_key(gap)
        {
            let next = self.0.remove(nearest + 1);
            self.0[nearest] = joined(next, self.0[nearest].clone());
        }
    }
}

/// One loss in place of two. It also covers the periods that end between them.
fn joined(one: Loss, other: Loss) -> Loss {
    let (first, last) = other.ends.into_inner();
    Loss {
        tokens: one.tokens.saturating_add(other.tokens),
        ends: first.min(*one.ends.start())..=last.max(*one.ends.end()),
        previous_until: one.previous_until.max(other.previous_until),
        kept_until: one.kept_until.max(other.kept_until),
        limit: one.limit,
    }
}

/// The losses that a table knows of. Peers evict the same keys, so their tokens are not added to this node's.
#[derive(Debug, Default)]
pub(in crate::table) struct KnownLosses {
    own: Losses,
    of_peers: Losses,
}

/// The time at which so many further `periods` of `rule` have passed after a row that `ends` then.
fn after_periods(rule: &Rule, ends: WallNanos, periods: u8) -> WallNanos {
    rule.part_start(rule.part_at(ends.saturating_sub(1)).saturating_add(1 + u64::from(periods)))
}

impl MeteredKeys<'_> {
    /// Notes the rows of the entry at `index` as lost, because the entry is about to be evicted.
    pub(crate) fn note_lost(&mut self, index: EntryIndex, now: Now) {
        let entry = &self.shard.entries[index];
        let rule = entry.rule();
        for row in entry.rows(now) {
            let ends = row.period.ends;
            let kept_until = entry.periods().all_kept_until(entry.running());
            let previous_until = if rule.has_periods() { after_periods(rule, ends, 1) } else { kept_until };
            let limit = rule.limit().to_owned();
            let loss = Loss { limit, tokens: row.used.max(1), ends: ends..=ends, previous_until, kept_until };
            self.shard.metering.losses.add(loss);
        }
    }
}

impl Table {
    /// The metered usage that this table or a peer's has evicted, and that would still be kept otherwise.
    #[must_use]
    pub fn losses(&self, now: Now) -> Vec<Loss> {
        let catalog = Arc::clone(&self.catalog());
        let is_kept = |loss: &mut Loss| {
            // a higher `history` keeps the period's other rows for longer
            let rule = catalog.limits.find(&loss.limit).map(|limit| limit.rule()).filter(|rule| rule.is_metered());
            let has_one_period = loss.ends.start() == loss.ends.end();
            if let Some(rule) = rule.filter(|rule| rule.has_periods() && has_one_period && *loss.ends.end() <= now.wall)
            {
                loss.kept_until = loss.kept_until.max(after_periods(rule, *loss.ends.end(), rule.history()));
            }
            loss.kept_until > now.wall
        };

        let known = &mut *self.known_losses.lock();
        for mut shard in self.each_shard() {
            shard.metering.losses.0.drain(..).for_each(|loss| known.own.add(loss));
        }
        known.own.0.retain_mut(is_kept);
        known.of_peers.0.retain_mut(is_kept);

        let mut all = known.own.clone();
        known.of_peers.0.iter().for_each(|loss| all.merge(loss.clone()));
        all.0
    }

    /// The total of the [losses](Self::losses) under each limit.
    #[must_use]
    pub fn forgotten(&self, now: Now) -> Vec<Forgotten> {
        let total = |losses: &[Loss]| {
            let Loss { limit, tokens, kept_until, .. } = losses.iter().cloned().reduce(joined)?;
            Some(Forgotten { limit, tokens, until: kept_until })
        };
        self.losses(now).chunk_by(|one, next| one.limit == next.limit).filter_map(total).collect()
    }

    /// Notes that `tokens` are missing from the rows of `limit` that end after the start of `times`, and by its end. They
    /// were granted provisionally, and can't be billed.
    pub(crate) fn note_unbilled(&self, limit: &str, times: RangeInclusive<WallNanos>, tokens: u64) {
        let (first, last_end) = times.into_inner();
        let catalog = Arc::clone(&self.catalog());
        let rule = catalog.limits.find(limit).map(|limit| limit.rule()).filter(|rule| rule.is_metered());
        let rule = rule.map(|rule| rule.for_counting().unwrap_or_else(|| Arc::clone(rule)));
        let after = |periods: fn(&Rule) -> u8| {
            let unknown = last_end.saturating_add(UNKNOWN_PERIOD.0);
            rule.as_ref().map_or(unknown, |rule| after_periods(rule, last_end, periods(rule)))
        };

        self.known_losses.lock().own.add(Loss {
            limit: limit.to_owned(),
            tokens,
            ends: first.saturating_add(1).min(last_end)..=last_end,
            previous_until: after(|_| 1),
            kept_until: after(Rule::history),
        });
    }

    /// Takes in a loss from this node's disk.
    pub(super) fn restore_loss(&self, loss: Loss) {
        self.known_losses.lock().own.merge(loss);
    }

    /// Takes in a loss that a peer knows of.
    pub(crate) fn handle_loss(&self, loss: Loss) {
        self.known_losses.lock().of_peers.merge(loss);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn loss(limit: &str, ends: u64, tokens: u64) -> Loss {
        Loss { limit: limit.to_owned(), tokens, ends: ends..=ends, previous_until: ends + 1, kept_until: ends + 2 }
    }

    #[test]
    fn a_loss_that_is_heard_again_counts_once() {
        let mut losses = Losses::default();
        for one in [loss("b", 20, 1), loss("a", 20, 2), loss("b", 10, 4), loss("b", 20, 8)] {
            losses.add(one);
        }
        losses.merge(loss("b", 20, 9));
        losses.merge(loss("a", 20, 3));
        assert_eq!(losses.0, [loss("a", 20, 3), loss("b", 10, 4), loss("b", 20, 9)]);
    }

    #[test]
    fn the_nearest_of_many_periods_are_joined_and_none_is_dropped() {
        let mut losses = Losses::default();
        let all = || (1..500).map(|n| n * 37 % 500).chain([1_000_000]);
        all().for_each(|ends| losses.add(loss("a", ends, 1)));

        assert_eq!(losses.0.len(), LOSSES_MAX);
        assert_eq!(losses.0.iter().map(|loss| loss.tokens).sum::<u64>(), 500);
        assert!(all().all(|ends| losses.0.iter().any(|loss| loss.ends.contains(&ends))));
        assert_eq!(losses.0.last(), Some(&loss("a", 1_000_000, 1)));
    }
}

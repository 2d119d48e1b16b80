//! The sweep: a periodic pass that visits the entries that are due, and drops those that hold no information.
//!
//! Each entry has a second at which it is due. A visit sets the next due time, usually to when the key will be *full*,
//! that is, have all its tokens again. A grant can only make the key full later, so checks leave the due time
//! unchanged. Any other change of a key makes its entry due at once.

use super::{Entry, Shard, ShardIndex, Table};
use crate::crdt::Runs;
use crate::escrow::policy::return_after;
use crate::escrow::share::Share;
use crate::model::algorithm::Gauge;
use crate::model::amount::Amount;
use crate::model::time::{Instant, Nanos, Now, WallNanos};

/// A node without peers keeps a full key for this long after its last request, so that operators can see it.
const VISIBLE_FOR: Nanos = Nanos::from_secs(60);
/// The longest time between two visits to an entry. The time is bounded because the wall clock may be set forward.
const VISIT_INTERVAL_MAX: Nanos = Nanos::from_secs(3600);

/// How often a sweep begins.
const SWEEP_EVERY: Nanos = Nanos::SECOND;
/// How many entries a sweep visits in one tick.
const SWEPT_PER_TICK: usize = 8192;
/// How many entries a sweep visits each time it locks a shard.
const SWEPT_PER_LOCK: usize = 256;
/// While scheduled changes are due, one visit counts as this many. Such a visit also looks up the key's rule and applies it.
/// The sweep holds the lock of the cluster, which checks may need.
const OUTDATED_WEIGHT: usize = 32;

/// What a sweep needs to know of the cluster.
#[derive(Clone, Copy, Debug)]
pub struct Sweep<'a> {
    pub runs: &'a Runs,
    pub members: usize,
    /// All members have reported their usage of the metered periods that ended by this wall-clock time.
    pub closed_until: WallNanos,
    /// A row of metered usage may only be dropped for its age if it ended by this wall-clock time. A silent member may
    /// have moved the tokens of a later row into a longer period, which is still kept.
    pub expire_until: WallNanos,
    pub now: Now,
}

/// The progress of the sweep through the table.
#[derive(Debug, Default)]
pub struct Sweeper {
    /// When the last sweep began.
    began: Instant,
    /// The shard that a sweep under way has reached, and how many of that shard's entries are left.
    position: Option<(usize, Option<usize>)>,
}

impl Sweeper {
    pub const fn is_under_way(&self) -> bool {
        self.position.is_some()
    }

    /// Begins a sweep if one is due, and returns whether it did.
    pub const fn begin(&mut self, now: Instant) -> bool {
        let is_due = self.position.is_none() && now.since(self.began).0 >= SWEEP_EVERY.0;
        if is_due {
            self.position = Some((0, None));
            self.began = now;
        }
        is_due
    }

    /// Continues the sweep under way, for about `SWEPT_PER_TICK` entries at most. Passes each entry that is due to
    /// `visit`, and then drops the entry if it holds no information.
    pub fn advance(&mut self, table: &Table, sweep: Sweep<'_>, mut visit: impl FnMut(&mut Entry)) {
        let mut visited = 0;
        while visited < SWEPT_PER_TICK
            && let Some((index, left)) = self.position.take()
        {
            let Some(mut shard) = table.lock_shard(ShardIndex(index)) else { return };
            let mut left = Some(left.unwrap_or_else(|| shard.begin_sweep(sweep)));
            let weight = if shard.are_rules_outdated { OUTDATED_WEIGHT } else { 1 };
            for _ in 0..SWEPT_PER_LOCK / weight {
                let Some(end) = left else { break };
                left = shard.sweep_next(end, sweep, &mut visit);
                visited += weight * usize::from(left.is_some());
            }
            self.position = Some(if left.is_some() { (index, left) } else { (index + 1, None) });
        }
    }
}

impl Shard {
    /// Begins a sweep. Returns the number of entries that the sweep has to look at, which is 0 if no entry is due.
    fn begin_sweep(&mut self, sweep: Sweep<'_>) -> usize {
        self.left_periods.expire(sweep.now.at);
        self.peeks.expire(sweep.now.at);
        self.evict_excess(sweep.now);
        self.must_fold = std::mem::replace(&mut self.folds, sweep.runs.folds()) != sweep.runs.folds();
        if self.must_fold {
            self.entries.wake_all();
        }
        if self.entries.begin_sweep(sweep.now.at) { self.len() } else { 0 }
    }

    /// Passes the next entry that is due below the index `end` to `visit`, and returns its index. Drops the entry if it
    /// holds no information. `None` at the end of the sweep.
    fn sweep_next(&mut self, end: usize, sweep: Sweep<'_>, visit: impl FnOnce(&mut Entry)) -> Option<usize> {
        let Some(entry_index) = self.entries.last_due(end, sweep.now.at) else {
            self.entries.shrink();
            return None;
        };

        let key = self.entries[entry_index].key();
        let renewed = self.renew_if_stale(entry_index, sweep.now);
        let entry = &mut self.entries[renewed];
        if entry.key() != key {
            // Renewing the rule has merged the entry into another count of the key. That entry is due at once, and gets
            // its own visit.
            return Some(entry_index.0);
        }

        visit(entry);
        if self.must_fold {
            entry.retain_cells(|cell| !sweep.runs.is_folded(cell.run));
        }
        if entry.has_history() {
            let expire_until = if self.left_periods.is_trusted(sweep.now.at) { sweep.expire_until } else { 0 };
            let expired = entry.metered().edit_periods(sweep.now, |periods, running| {
                periods.prune(running, sweep.runs, sweep.closed_until, expire_until, sweep.now)
            });
            let limit = entry.rule().limit();
            for period in expired {
                self.catalog.records.note_expired_row(
                    limit,
                    self.catalog.row_length(limit, period),
                    period.ends,
                    sweep.now,
                );
            }
        }
        self.move_future_rows(renewed, sweep.now);
        self.entries[renewed].shrink();

        let entry = &self.entries[entry_index];
        let now = sweep.now;
        let usual = self.usual_share(key, entry.rule());
        let is_idle = entry.slice().share() == usual && entry.is_full(now) && entry.is_answered();
        if is_idle && !self.must_keep(entry, sweep) {
            if self.entries[entry_index].edit_account(|account, _| account.take_ended_query()) == Some(true) {
                self.entries.set_due(entry_index, now.at);
            } else {
                self.tallies.note_key_left(self.entries[entry_index].tally(), now.at);
                self.remove_for_good(entry_index);
            }
            return Some(entry_index.0);
        }

        let rest = self.rest(entry, usual, sweep).min(rest_of_periods(entry, now));
        let has_borrowed = entry.slice().share() > usual;
        if has_borrowed {
            // a borrowed share that could not be returned earlier may be returnable now
            self.note_surplus(key, now);
        }
        self.entries.set_due(entry_index, now.at.plus(rest.min(VISIT_INTERVAL_MAX)));
        Some(entry_index.0)
    }

    /// Whether an entry is still needed although its key is full.
    fn must_keep(&self, entry: &Entry, Sweep { runs, now, .. }: Sweep<'_>) -> bool {
        if entry.has_history() || holds_receipt(entry, now) {
            return true;
        }
        if self.clustered {
            return !entry.is_counted(runs, now) || self.is_closed();
        }
        let is_visible = entry.granted() > 0 && entry.slice().demand.quiet_for(now.at) < VISIBLE_FOR;
        entry.reset().is_needed(entry.rule(), now) || is_visible
    }

    /// How long the sweep can wait before it visits a kept entry again.
    fn rest(&self, entry: &Entry, usual: Share, Sweep { members, now, .. }: Sweep<'_>) -> Nanos {
        let levels = entry.levels(now);
        let quiet = entry.slice().demand.quiet_for(now.at);
        let peers_can_pay = !levels.own.covers(Amount::ZERO) && levels.total - levels.own > Amount::SLACK;
        if !entry.is_answered() || peers_can_pay {
            return Nanos::ZERO;
        }

        let returned_after = return_after(entry.rule(), members);
        if entry.slice().share() > usual && quiet < returned_after {
            return returned_after.since(quiet);
        }

        let until_full = entry.lapse().map_or_else(|| full_in(entry, now), |lapse| lapse.at.since(now.at));
        if until_full != Nanos::ZERO {
            return until_full;
        }
        if entry.has_history() {
            return if entry.rule().has_periods() {
                Nanos(entry.running().period().ends).since(Nanos(now.wall))
            } else {
                VISIT_INTERVAL_MAX
            };
        }

        let keeps_reset_alone = !self.clustered && entry.reset().is_needed(entry.rule(), now);
        if keeps_reset_alone || holds_receipt(entry, now) {
            return VISIBLE_FOR;
        }
        if !self.clustered {
            return VISIBLE_FOR.since(quiet);
        }

        // The key is full, but is kept until the peers have its cells, or until a refund or a reset can be
        // forgotten. Back off: the longer its cells have been unchanged, the less often it is visited.
        let restricted = entry.level().span().map_or(Nanos::ZERO, |span| span.past_in(entry.rule(), now));
        Nanos(entry.counter().changed_ago(now.at).0 / 8).max(restricted)
    }
}

/// The time until [`Entry::is_full`], if nothing is taken.
fn full_in(entry: &Entry, now: Now) -> Nanos {
    let whole = entry.rule().whole();
    let level_in = |gauge: &Gauge| gauge.wait_for(entry.rule(), whole, now, whole - Amount::SLACK);
    let own_in = entry.wait_for(entry.capacity() - Amount::SLACK, now);
    let whole_in = level_in(entry.known()).max(level_in(entry.level()));
    own_in.max(whole_in).max(entry.level().span_left(now)).max(entry.parked_full_in(now))
}

fn holds_receipt(entry: &Entry, now: Now) -> bool {
    entry.account().is_some_and(|account| account.holds_receipt(now.at))
}

/// How long the sweep can wait before the entry's ended stays need another visit.
///
/// A visit is due when a period ends that the key has left early. A period that is over and still has cells is also
/// visited, to try to drop them. The longer it has been over, the less often that is tried.
fn rest_of_periods(entry: &Entry, now: Now) -> Nanos {
    let open = entry.periods().ended().iter().filter(|ended| ended.is_open()).map(|ended| ended.period().ends);
    let waiting = open.chain(entry.periods().ends().filter(|ends| *ends > now.wall));
    waiting.map(|ends| Nanos(now.wall.abs_diff(ends))).min().unwrap_or(Nanos::MAX)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::cluster::summary::ClusterSummary;
    use crate::cluster::wire::Name;
    use crate::model::decision::LimitRef;
    use crate::model::key::KeyId;
    use crate::model::limit::{Algorithm, Catalog, Limit, Limits, Origin, Rule, RuleSpec};

    /// Sweeps the shard at the given second, and returns the number of visits.
    fn visits(shard: &mut Shard, second: u64) -> usize {
        let sweep = Sweep {
            runs: &Runs::default(),
            members: 1,
            closed_until: 0,
            expire_until: u64::MAX,
            now: Now::at(Nanos::from_secs(second)),
        };
        let first = Some(shard.begin_sweep(sweep));
        std::iter::successors(first, |end| shard.sweep_next(*end, sweep, |_| {})).count() - 1
    }

    #[test]
    fn a_name_that_has_arrived_before_its_count_outlasts_a_sweep() {
        let spec = RuleSpec::new(Algorithm::CalendarWindow, "10/month".parse().expect("a rate"));
        let limit = Limit::new("api", spec, &[]).expect("a limit");
        let (rule, table) =
            (Arc::clone(limit.rule()), Table::new(Limits::new([limit]).expect("limits"), [1; 16], 99, 1, true));
        let id = table.hash("api", Origin::Configured, "k").main_count();
        let (mut shard, name) = (table.lock(id), Name { text: "k".into(), named_at: 0, moves: Vec::new() });
        shard.metered().handle_name(id, &rule, &name, Now::at(Nanos::ZERO));
        visits(&mut shard, 1);
        assert_eq!(shard.entry(id).and_then(Entry::name), Some(name));
        visits(&mut shard, 61);
        assert_eq!(shard.len(), 0);
    }

    #[test]
    fn a_key_is_visited_when_it_is_new_or_looked_up_and_when_it_is_full_again() {
        let spec = RuleSpec::new(Algorithm::TokenBucket, "10/1000s".parse().expect("a rate"));
        let rule = Arc::new(Rule::new("api", Origin::Inline, spec).expect("a rule"));
        let (mut shard, now) =
            (Shard::new(Arc::new(Catalog::new(Limits::default())), Arc::default(), 99, false), Now::at(Nanos::ZERO));
        // each token takes 100 s to come back
        for cost in 1..=5 {
            let entry_index = shard.locate(KeyId(cost.into()), LimitRef::Inline(&rule), "k", now).expect("an entry");
            let levels = shard.at(entry_index, now).levels(now);
            shard.grant(entry_index, cost, Amount::tokens(cost), levels, ClusterSummary::default(), now);
        }
        assert_eq!(visits(&mut shard, 1), 5);
        assert_eq!((2..50).map(|second| visits(&mut shard, second)).sum::<usize>(), 0);
        shard.find(KeyId(3), now);
        assert_eq!(visits(&mut shard, 50), 1);
        for left in (0..5).rev() {
            let full_at = 100 * (5 - left as u64);
            assert!((full_at - 49..=full_at).map(|second| visits(&mut shard, second)).sum::<usize>() <= 2);
            assert_eq!(shard.len(), left);
        }
    }
}

//! Finds the thresholds that rows have reached with their settled usage. That is without the estimates of open leases.
//!
//! A lease becomes known a moment after its grant, and may end between the reading of its row and of the leases. So a threshold counts only if two
//! measurements, some time apart, both show it. Its event has the lower of their figures.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use spillgate_config::USAGE_THRESHOLD;
use spillgate_core::internals::key::KeyId;
use spillgate_core::limit::{Origin, Period};
use spillgate_core::metering::{Denial, Import, LATE_USAGE_MAX, Row};
use spillgate_core::node::{CountRows, Node};
use spillgate_core::time::{Instant, Nanos, Now};

use super::event::{Cause, Id, Occurrence, Topic};
use super::ledger::Ledger;

/// So many counts are measured at once. Each such step reads all leases.
pub const MEASURED_AT_ONCE: usize = 4096;
/// The time between the two measurements.
const CONFIRMED_AFTER: Nanos = Nanos::from_millis(300);
/// The same while a member is silent, and for this long afterwards. The counts and the leases that a node has missed in a
/// fault arrive at different times.
const CONFIRMED_IN_FAULT_AFTER: Nanos = Nanos::from_secs(3);
/// How often the counts that wait for leases are measured.
const UNDECIDED_EVERY: Nanos = Nanos::SECOND;
/// A denial shows that the cap is reached only if the key has used this percentage. Otherwise the request was huge.
const NEARLY_USED_UP: u16 = 90;
/// No row is kept for more periods.
const PERIODS_KEPT_MAX: u64 = 36;

/// A count that may have reached a threshold.
#[derive(Clone, Copy)]
pub struct Candidate {
    pub count: KeyId,
    pub denial: Denied,
}

/// Whether a request of a key has just been denied.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Denied {
    No,
    Yes(Denial),
    /// Only the peers know, because this node catches up.
    Perhaps,
}

impl Denied {
    /// Whether the request lacks tokens in `row`, which has so many `left`.
    fn lacks(self, row: &Row, left: u64) -> bool {
        match self {
            Self::No => false,
            Self::Yes(denial) => denial.period == row.period && left < denial.cost,
            Self::Perhaps => true,
        }
    }
}

/// What a candidate has reached.
pub struct Measured {
    candidate: Candidate,
    pub reached: Vec<Occurrence>,
    /// Whether it would reach more with its open estimates.
    awaits_leases: bool,
}

/// The counts that have yet to be measured.
#[derive(Default)]
pub struct Candidates {
    /// Those that are due for the first measurement.
    new: BTreeMap<KeyId, Option<Denial>>,
    /// The same for a reading of the whole table. They come after the others.
    unread: Vec<KeyId>,
    /// Those that wait for the second one, in order. Each has its time.
    unconfirmed: VecDeque<(Instant, Candidate, Vec<Shown>)>,
    /// Those that begin anew at `undecided_due`, because a lease may end without a change of its count. Their denials are
    /// dropped: a key that is locked out by then is denied again.
    undecided: BTreeSet<KeyId>,
    undecided_due: Instant,
    /// Until when the node may have a lease without its counts, or counts without their lease.
    fault_until: Instant,
}

/// A threshold that the first measurement has shown, and the usage then.
type Shown = (Id, u64);

impl Candidates {
    pub fn add(&mut self, count: KeyId, denial: Option<Denial>) {
        let known = self.new.entry(count).or_default();
        if let Some(denial) = denial {
            known.get_or_insert(denial).merge(denial);
        }
    }

    /// Adds all `counts` of the table.
    pub fn add_all(&mut self, counts: Vec<KeyId>) {
        self.unread = counts;
    }

    pub fn add_undecided(&mut self, now: Instant) {
        if now >= self.undecided_due {
            self.undecided_due = now.plus(UNDECIDED_EVERY);
            std::mem::take(&mut self.undecided).into_iter().for_each(|count| self.add(count, None));
        }
    }

    pub const fn note_silent_member(&mut self, now: Instant) {
        self.fault_until = now.plus(CONFIRMED_IN_FAULT_AFTER);
    }

    /// When [`Self::measure_next`] has work.
    pub fn next_due(&self) -> Instant {
        let confirmation = self.unconfirmed.front().map_or(Instant::NEVER, |(due, ..)| *due);
        if self.new.is_empty() && self.unread.is_empty() { confirmation } else { Instant::START }
    }

    /// Measures some of the counts that are due, and returns the new occurrences that the peers are to be asked about.
    pub fn measure_next(&mut self, ledger: &Ledger, node: &Node, now: Now) -> Vec<Occurrence> {
        let mut found = self.confirm_due(ledger, node, now);

        let new = self.take_new(if ledger.is_catching_up() { Denied::Perhaps } else { Denied::No });
        let measured = measure(&new, ledger.topics(), |id| !ledger.is_marked(id), node, now);
        if ledger.is_catching_up() {
            // The peers that know what is old may stop soon, so they are asked at once. What is new is measured again.
            self.undecided.extend(measured.iter().map(|one| one.candidate.count));
            found.extend(measured.into_iter().flat_map(|one| one.reached));
        } else {
            self.await_confirmation(measured, now);
        }
        found
    }

    /// A count without a denial gets `otherwise`.
    fn take_new(&mut self, otherwise: Denied) -> Vec<Candidate> {
        let next = || self.new.pop_first().or_else(|| Some((self.unread.pop()?, None)));
        let candidate =
            |(count, denial): (_, Option<_>)| Candidate { count, denial: denial.map_or(otherwise, Denied::Yes) };
        let new = std::iter::from_fn(next).take(MEASURED_AT_ONCE).map(candidate).collect();

        if self.unread.is_empty() {
            self.unread.shrink_to_fit();
        }
        new
    }

    fn await_confirmation(&mut self, measured: Vec<Measured>, now: Now) {
        let time = if now.at < self.fault_until { CONFIRMED_IN_FAULT_AFTER } else { CONFIRMED_AFTER };
        let due = now.at.plus(time).max(self.unconfirmed.back().map_or(Instant::START, |(due, ..)| *due));

        for Measured { candidate, mut reached, .. } in measured {
            let shown = Vec::from_iter(reached.iter_mut().filter_map(|one| Some((one.id, *one.used_mut()?))));
            if shown.is_empty() {
                self.undecided.insert(candidate.count);
            } else {
                self.unconfirmed.push_back((due, candidate, shown));
            }
        }
    }

    fn confirm_due(&mut self, ledger: &Ledger, node: &Node, now: Now) -> Vec<Occurrence> {
        let due = self.unconfirmed.partition_point(|(due, ..)| *due <= now.at).min(MEASURED_AT_ONCE);
        let (again, shown): (Vec<_>, Vec<_>) =
            self.unconfirmed.drain(..due).map(|(_, one, shown)| (one, shown)).unzip();
        let shown = BTreeMap::from_iter(shown.into_iter().flatten());

        let mut confirmed = Vec::new();
        for measured in measure(&again, ledger.topics(), |id| !ledger.is_marked(id), node, now) {
            let Measured { candidate, reached, awaits_leases } = measured;
            if awaits_leases || reached.iter().any(|occurrence| !shown.contains_key(&occurrence.id)) {
                self.undecided.insert(candidate.count);
            }

            confirmed.extend(reached.into_iter().filter_map(|mut occurrence| {
                let earlier = *shown.get(&occurrence.id)?;
                let used = occurrence.used_mut()?;
                *used = earlier.min(*used);
                Some(occurrence)
            }));
        }
        confirmed
    }
}

/// Measures the `candidates` that reach a threshold whose id `is_new`, at least with their open estimates.
pub fn measure(
    candidates: &[Candidate],
    topics: &BTreeSet<Topic>,
    is_new: impl Fn(Id) -> bool,
    node: &Node,
    now: Now,
) -> Vec<Measured> {
    let metering = node.metering();
    let reached_by = |candidate: &Candidate, count: &CountRows| {
        let of_row = |row| of_row(node, &count.limit, &count.key, row, candidate.denial, topics, now);
        Vec::from_iter(count.rows.iter().flat_map(of_row).filter(|occurrence| is_new(occurrence.id)))
    };

    let mut near = Vec::new();
    for candidate in candidates {
        let count = match candidate.denial {
            Denied::Yes(_) | Denied::Perhaps => metering.rows_of_count(candidate.count, now),
            Denied::No => metering.rows_near_threshold(candidate.count, now),
        };
        let Some(count) = count else { continue };

        let with_estimates = reached_by(candidate, &count).len();
        if with_estimates > 0 {
            near.push((*candidate, count, with_estimates));
        }
    }
    if near.is_empty() {
        return Vec::new();
    }

    let keys = BTreeSet::from_iter(near.iter().map(|(_, count, _)| count.key.as_str()));
    let estimates = metering.open_estimates(|key| keys.contains(key), now);
    let mut open = BTreeMap::<(&str, &str, Period), u64>::new();
    for estimate in &estimates {
        *open.entry((estimate.rule.limit(), &estimate.key, estimate.period)).or_default() += estimate.tokens;
    }

    let settle = |(candidate, mut count, with_estimates): (Candidate, CountRows, usize)| {
        for row in &mut count.rows {
            row.used = row.used.saturating_sub(open.get(&(&count.limit, &count.key, row.period)).copied().unwrap_or(0));
        }
        let reached = reached_by(&candidate, &count);
        Measured { candidate, awaits_leases: reached.len() < with_estimates, reached }
    };
    near.into_iter().map(settle).collect()
}

/// The thresholds that a key has reached by an import.
pub fn of_import(node: &Node, limit: &str, import: &Import<'_>, topics: &BTreeSet<Topic>, now: Now) -> Vec<Occurrence> {
    let Ok(row) = node.metering().running(limit, import.key, import.plan, now) else { return Vec::new() };
    of_row(node, limit, import.key, &Row { used: row.used.min(import.used), ..row }, Denied::No, topics, now)
}

fn of_row(
    node: &Node,
    limit: &str,
    key: &str,
    row: &Row,
    denial: Denied,
    topics: &BTreeSet<Topic>,
    now: Now,
) -> Vec<Occurrence> {
    let length = row.period.ends.saturating_sub(row.period.starts);
    let found_until = row.period.ends.saturating_add(LATE_USAGE_MAX.0.min(length.saturating_mul(PERIODS_KEPT_MAX)));
    // What an earlier plan has covered may change with a refund, so it is no part of an event's id.
    let of_plan = row.included_by_plan.map_or(0, |tokens| tokens + row.extra);
    if of_plan == 0 || found_until <= now.wall {
        return Vec::new();
    }

    let included = row.included().unwrap_or(of_plan);
    let reached = u16::try_from(100 * u128::from(row.used) / u128::from(included)).unwrap_or(u16::MAX);
    let left = row.capacity.map(|capacity| (capacity + row.extra).saturating_sub(row.used));
    let is_locked_out = reached >= NEARLY_USED_UP && left.is_some_and(|left| denial.lacks(row, left));
    let handle = node.table().handle(limit, Origin::Configured, key);

    let occurrence = |topic: &Topic| {
        let (percent, cause) = match *topic {
            Topic::Threshold(_, percent) if percent <= reached => (percent, Cause::Threshold(row.clone(), percent)),
            Topic::Threshold(_, 100) if is_locked_out => (100, Cause::Denial(row.clone())),
            _ => return None,
        };
        Some(Occurrence {
            id: Id::of(USAGE_THRESHOLD, &[handle, row.period.starts, row.period.ends, of_plan, percent.into()]),
            limit: limit.to_owned(),
            key: key.to_owned(),
            handle,
            found_until: Nanos(found_until).as_millis_ceil(),
            cause,
        })
    };
    let [first, last] = [0, u16::MAX].map(|percent| Topic::Threshold(limit.to_owned(), percent));
    topics.range(first..=last).filter_map(occurrence).collect()
}

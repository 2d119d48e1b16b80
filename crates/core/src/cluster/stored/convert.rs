//! Converts the core's types to the stored messages and back.

use std::sync::Arc;

use super::{Handover, schema};
use crate::cluster::wire::{COUNT_MAX, Cancellation, LastReset, Loss};
use crate::crdt::lease_state::{Booking, Bookings, End, LeaseId, LeaseState, Notes};
use crate::crdt::{Ancestor, Cell, CellUpdate, Counted, Lineage, Progress, RunId, RunIndex};
use crate::model::algorithm::usage::Used;
use crate::model::amount::Amount;
use crate::model::key::{KeyHash, KeyId};
use crate::model::limit::{Catalog, Period, Rule, StayNumber, WireRule, WireSource};
use crate::model::time::Nanos;

impl From<u128> for schema::Id {
    fn from(number: u128) -> Self {
        Self { high: (number >> 64) as u64, low: number as u64 }
    }
}

impl From<schema::Id> for u128 {
    fn from(schema::Id { high, low }: schema::Id) -> Self {
        Self::from(high) << 64 | Self::from(low)
    }
}

impl schema::Id {
    /// The hash of the key whose count under `rule` has that `id`.
    pub(crate) fn hash_of(id: KeyId, rule: &Rule) -> Self {
        id.key_hash(rule.count_tag()).main_count().0.into()
    }

    /// The id of the count under `rule` of the key with this hash.
    pub(crate) fn count_under(self, rule: &Rule) -> KeyId {
        KeyHash::new(self.into()).count(rule.count_tag())
    }
}

impl schema::Key {
    pub(crate) fn hash(&self) -> KeyHash {
        KeyId(self.id.into()).key_hash(self.count_tag)
    }
}

impl From<Period> for schema::Interval {
    fn from(Period { starts, ends }: Period) -> Self {
        Self { start: starts, end: ends }
    }
}

impl From<schema::Interval> for Period {
    fn from(schema::Interval { start, end }: schema::Interval) -> Self {
        Self { starts: start, ends: end }
    }
}

impl From<&RunId> for schema::Run {
    fn from(RunId { node, number }: &RunId) -> Self {
        Self { node: node.to_string(), number: *number }
    }
}

impl From<&schema::Run> for RunId {
    fn from(schema::Run { node, number }: &schema::Run) -> Self {
        Self { node: node.as_str().into(), number: *number }
    }
}

impl From<&Lineage> for schema::Lineage {
    fn from(Lineage { cluster, ancestors }: &Lineage) -> Self {
        let stored = |&Ancestor { cluster, saved, has_cells }| schema::Ancestor { cluster, saved, has_cells };
        Self { cluster: *cluster, ancestors: ancestors.iter().map(stored).collect() }
    }
}

impl From<&schema::Lineage> for Lineage {
    fn from(schema::Lineage { cluster, ancestors }: &schema::Lineage) -> Self {
        let restored = |&schema::Ancestor { cluster, saved, has_cells }| Ancestor { cluster, saved, has_cells };
        Self { cluster: *cluster, ancestors: ancestors.iter().map(restored).collect() }
    }
}

impl From<&Progress> for schema::Progress {
    fn from(&Progress { ref run, complete, highest, forgotten_in, is_folded }: &Progress) -> Self {
        Self { run: run.into(), complete, highest, forgotten_in, is_folded }
    }
}

impl From<&schema::Progress> for Progress {
    fn from(&schema::Progress { ref run, complete, highest, forgotten_in, is_folded }: &schema::Progress) -> Self {
        Self { run: run.into(), complete, highest, forgotten_in, is_folded }
    }
}

impl From<Cell> for schema::Cell {
    fn from(Cell { run, serial, counted, report, is_restored, .. }: Cell) -> Self {
        Self { run: run.0, serial, granted: counted.granted, refunded: counted.refunded, report, is_restored }
    }
}

impl From<schema::Cell> for Cell {
    fn from(schema::Cell { run, serial, granted, refunded, report, is_restored }: schema::Cell) -> Self {
        let counted = Counted { granted, refunded };
        Self { run: RunIndex(run), serial, part: 0, counted, report, is_restored, changed: 0 }
    }
}

impl From<CellUpdate> for schema::UnsentCell {
    fn from(CellUpdate { cell, missing, .. }: CellUpdate) -> Self {
        Self { cell: cell.into(), part: cell.part, missing: missing.millionths() }
    }
}

impl From<schema::UnsentCell> for CellUpdate {
    fn from(schema::UnsentCell { cell, part, missing }: schema::UnsentCell) -> Self {
        let cell = Cell { part, ..cell.into() };
        Self { cell, increase: None, missing: Amount::from_millionths(missing), reset: 0 }
    }
}

impl schema::Reset {
    /// `None` if there has been no reset.
    pub(crate) fn of(LastReset { mark, carrier }: LastReset) -> Option<Self> {
        let (run, report) = carrier.unzip();
        let stored = Self { mark, carrier: run.map(|run| run.0), report: report.unwrap_or(0) };
        (stored != Self::default()).then_some(stored)
    }

    /// `run` translates the index of a run in the part.
    pub(crate) fn restored(stored: Option<Self>, run: impl Fn(u32) -> Option<RunIndex>) -> LastReset {
        let Self { mark, carrier, report } = stored.unwrap_or_default();
        LastReset { mark, carrier: carrier.and_then(run).map(|run| (run, report)) }
    }
}

impl schema::Level {
    /// The usage under the rule with that index.
    #[must_use]
    pub const fn new(rule: u32, used: Used, lapse: Option<schema::Lapse>) -> Self {
        match used {
            Used::Bucket(full_in) => Self { rule, full_in, window: None, lapse },
            Used::Window { number, current, previous } => {
                Self { rule, full_in: 0, window: Some(schema::Window { number, current, previous }), lapse }
            }
        }
    }

    pub(crate) const fn used(&self) -> Used {
        match self.window {
            Some(schema::Window { number, current, previous }) => Used::Window { number, current, previous },
            None => Used::Bucket(self.full_in),
        }
    }
}

impl schema::Lapse {
    pub(crate) fn new(tokens: Amount, after: Nanos) -> Self {
        Self { millionths: tokens.millionths().cast_unsigned().min(COUNT_MAX), after: after.0.min(COUNT_MAX) }
    }
}

impl schema::Stay {
    pub(crate) fn new(rule: u32, part: u64, used: Amount, cells: Vec<schema::Cell>) -> Self {
        Self { rule, part, used: used.millionths(), excess: used.excess(), cells }
    }

    pub(crate) fn used(&self) -> Amount {
        Amount::from_millionths(self.used) + Amount::tokens(self.excess)
    }
}

impl From<&Cancellation> for schema::Cancellation {
    fn from(&Cancellation { period, ref stays, mark, kept_until }: &Cancellation) -> Self {
        Self {
            period: period.into(),
            stays: schema::Interval { start: stays.start.0, end: stays.end.0 },
            mark,
            kept_until,
        }
    }
}

impl From<&schema::Cancellation> for Cancellation {
    fn from(&schema::Cancellation { period, stays, mark, kept_until }: &schema::Cancellation) -> Self {
        Self { period: period.into(), stays: StayNumber(stays.start)..StayNumber(stays.end), mark, kept_until }
    }
}

impl From<Loss> for schema::Loss {
    fn from(Loss { limit, tokens, ends, previous_until, kept_until }: Loss) -> Self {
        let ends = schema::Interval { start: *ends.start(), end: *ends.end() };
        Self { limit, tokens, ends, previous_until, kept_until }
    }
}

impl From<schema::Loss> for Loss {
    fn from(schema::Loss { limit, tokens, ends, previous_until, kept_until }: schema::Loss) -> Self {
        Self { limit, tokens, ends: ends.start..=ends.end, previous_until, kept_until }
    }
}

impl schema::Handover {
    pub(crate) fn new(rule: u32, Handover { key, part, owner, id, server, sum, owed, saved, reset }: Handover) -> Self {
        Self { rule, key, part, owner, id, server, sum, owed, saved, reset }
    }
}

impl From<schema::Handover> for Handover {
    fn from(stored: schema::Handover) -> Self {
        let schema::Handover { rule: _, key, part, owner, id, server, sum, owed, saved, reset } = stored;
        Self { key, part, owner, id, server, sum, owed, saved, reset }
    }
}

impl schema::Lease {
    /// The lease `record` of the key with that `hash`, under the rule with that index.
    #[must_use]
    pub fn new(hash: schema::Id, rule: u32, record: &LeaseState, kept: u64) -> Self {
        let Notes { cancelled_by, spared_by, requested, waived } = record.bookings.notes;
        let booking =
            |&Booking { run, counted }| schema::Booking { run, granted: counted.granted, refunded: counted.refunded };
        Self {
            hash,
            rule,
            kept,
            id: record.id.0.into(),
            key: record.key.to_string(),
            holder: record.holder.as_deref().map(str::to_owned),
            run: (&record.run).into(),
            division: record.division,
            cost: record.cost,
            is_counted: record.is_counted,
            refunds_on_expiry: record.refunds_on_expiry,
            ttl: record.ttl,
            granted: record.granted,
            part: record.part,
            window_end: record.window_end,
            renewed: record.renewed,
            end: record.end.map(|End { at, cost }| schema::LeaseEnd { at, cost }),
            bookings: record.bookings.of_runs.iter().map(booking).collect(),
            cancelled_by,
            spared_by,
            requested_charge: requested.granted,
            requested_refund: requested.refunded,
            waived,
        }
    }

    pub(crate) fn record(&self) -> LeaseState {
        let requested = Counted { granted: self.requested_charge, refunded: self.requested_refund };
        let notes =
            Notes { cancelled_by: self.cancelled_by, spared_by: self.spared_by, requested, waived: self.waived };
        let booking =
            |&schema::Booking { run, granted, refunded }| Booking { run, counted: Counted { granted, refunded } };
        LeaseState {
            id: LeaseId(self.id.into()),
            key: self.key.as_str().into(),
            holder: self.holder.as_deref().map(Into::into),
            run: (&self.run).into(),
            division: self.division,
            cost: self.cost,
            is_counted: self.is_counted,
            refunds_on_expiry: self.refunds_on_expiry,
            ttl: self.ttl,
            granted: self.granted,
            part: self.part,
            window_end: self.window_end,
            renewed: self.renewed,
            end: self.end.map(|schema::LeaseEnd { at, cost }| End { at, cost }),
            bookings: Bookings { of_runs: self.bookings.iter().map(booking).collect(), notes },
        }
    }
}

impl From<WireSource> for schema::RuleSource {
    fn from(source: WireSource) -> Self {
        let WireSource { asked_plan, pattern, settings, plan, count_tag, extra, history, is_unlimited } = source;
        Self {
            asked_plan: asked_plan.as_deref().map(str::to_owned),
            pattern,
            settings: settings.as_deref().map(<[u8]>::to_vec),
            plan: plan.as_deref().map(str::to_owned),
            count_tag,
            extra,
            history: history.into(),
            is_unlimited,
        }
    }
}

impl From<&schema::RuleSource> for WireSource {
    fn from(source: &schema::RuleSource) -> Self {
        Self {
            asked_plan: source.asked_plan.as_deref().map(Into::into),
            pattern: source.pattern,
            settings: source.settings.as_deref().map(Into::into),
            plan: source.plan.as_deref().map(Into::into),
            count_tag: source.count_tag,
            extra: source.extra,
            history: source.history.try_into().unwrap_or(u8::MAX),
            is_unlimited: source.is_unlimited,
        }
    }
}

impl schema::Rule {
    /// The rule of that description, in its first stay.
    #[must_use]
    pub fn new(wire: WireRule, source: Option<WireSource>) -> Self {
        let WireRule { limit, inline, algorithm, tokens, period, capacity, accuracy, overshoot_ppm, calendar } = wire;
        Self {
            limit,
            inline,
            algorithm: algorithm.into(),
            tokens,
            period,
            capacity,
            accuracy: accuracy.into(),
            overshoot_ppm,
            calendar: calendar.map(|(months, zone, starts)| schema::Calendar { months: months.into(), zone, starts }),
            source: source.map(Into::into),
            stay: StayNumber::FIRST.0,
            included: None,
        }
    }

    /// The rule in its stay. `None` if it is invalid.
    pub(crate) fn restored(&self, catalog: &Catalog) -> Option<Arc<Rule>> {
        let calendar = match self.calendar.clone() {
            Some(schema::Calendar { months, zone, starts }) => Some((months.try_into().ok()?, zone, starts)),
            None => None,
        };
        let wire = WireRule {
            limit: self.limit.clone(),
            inline: self.inline,
            algorithm: self.algorithm.try_into().ok()?,
            tokens: self.tokens,
            period: self.period,
            capacity: self.capacity,
            accuracy: self.accuracy.try_into().ok()?,
            overshoot_ppm: self.overshoot_ppm,
            calendar,
        };

        let rule = catalog.described(&wire, self.source.as_ref().map(WireSource::from).as_ref())?;
        let rule = rule.with_included(self.included);
        Some(if self.stay == StayNumber::FIRST.0 { rule } else { rule.with_stay(StayNumber(self.stay)) })
    }
}

//! Says which rows are listed, and for how long. Drops the others.

use std::sync::Arc;

use super::{Numbered, Periods};
use crate::amount::Amount;
use crate::counts::Runs;
use crate::limit::{HISTORY_MAX, Period};
use crate::metering::{Age, Ended, Row};
use crate::time::Now;

impl Periods {
    /// Keeps the running stay, which has just `ended` with its period.
    pub fn end(&mut self, ended: &Ended) {
        let (running, period) = (ended.numbered(), ended.period());
        self.stop_carrying_after(period);
        // `prune` drops nothing while the clock may be wrong. This period may then be one that only the wrong clock has
        // seen, so it replaces at most one old period.
        let is_own_row = |known: &&Ended| self.row_of(known.numbered()).period() == known.period();
        let alike = || self.ended.iter().filter(|known| known.has_length_of(ended)).filter(is_own_row);
        let oldest = alike().next().filter(|oldest| {
            // a silent member may have moved its tokens into a longer period
            let may_have_moved = oldest.is_open() && self.ended.len() < HISTORY_MAX.into();
            let is_old =
                alike().count() as u64 > history_of(running, oldest) && expiry(running, oldest) <= period.starts;
            is_old && !may_have_moved
        });
        if let Some(oldest) = oldest.map(Ended::period).filter(|_| ended.is_used() || ended.is_open()) {
            self.take(|row, _| row == oldest);
        }
        self.add(running, ended);
    }

    /// The rows of a count whose running stay is `own`, the newest first. None is marked as final.
    pub fn rows(&self, own: &Ended, now: Now) -> Vec<Row> {
        let (running, is_metered) = (own.numbered(), own.rule().is_metered());
        let all = Rows { periods: self, running, all: self.merged(running, is_metered.then_some(own)) };
        let is_own = |row: &Ended| is_metered && row.period() == running.period();
        let used = || all.all.iter().filter(|row| row.is_used());
        let others = used().filter(|row| !is_own(row) && row.period().ends > now.wall);
        let current = used().filter(|row| is_own(row)).chain(others).map(|row| (row, Age::Current));
        let age = |row: &Ended| if all.is_previous(row) { Age::Previous } else { Age::Earlier };
        let ended = all.kept(now).filter(|row| !is_own(row)).map(|row| (row, age(row)));
        current.chain(ended).map(|(row, age)| Row::new(row.rule(), row.period(), row.used().ceil(), age)).collect()
    }

    /// The wall-clock time at which the last of the present rows is dropped, if the key uses nothing more.
    pub fn all_kept_until(&self, running: Numbered<'_>) -> u64 {
        let rows = Rows { periods: self, running, all: self.merged(running, None) };
        let own = expiry(running, &Ended::new(Arc::clone(running.rule), running.part, Amount::ZERO));
        rows.all.iter().map(|row| rows.kept_until(row)).fold(own, u64::max)
    }

    /// Drops what no node needs any more. No count can arrive for a period that has ended by `closed_until`. Rows that are
    /// too old are dropped if they have ended by `expire_until`.
    pub fn prune(&mut self, running: Numbered<'_>, runs: &Runs, closed_until: u64, expire_until: u64, now: Now) {
        self.retain_slots(|ends, slot| ends > closed_until || !runs.is_stable(slot) || runs.may_return(slot.run));
        let rows = Rows { periods: self, running, all: self.merged(running, None) };
        let is_needed = |row: &&Ended| {
            row.period().ends > now.wall.min(expire_until) || (row.is_open() || row.is_used()) && !rows.is_old(row, now)
        };
        let needed: Vec<Period> = rows.all.iter().filter(is_needed).map(Ended::period).collect();
        if needed.len() < rows.all.len() {
            self.take(|row, _| !needed.contains(&row));
        }
        self.prune_moves(&needed, now);
    }
}

/// The rows of a count.
struct Rows<'a> {
    periods: &'a Periods,
    running: Numbered<'a>,
    /// See [`Periods::merged`].
    all: Vec<Ended>,
}

impl Rows<'_> {
    /// The rows of ended periods that the key's limit keeps and that have something to bill, the newest first.
    fn kept(&self, now: Now) -> impl Iterator<Item = &Ended> {
        self.all
            .iter()
            .rev()
            .filter(move |row| row.is_used() && row.period().ends <= now.wall && !self.is_old(row, now))
    }

    /// When `row` is dropped. The last period before the running one stays for as long as that runs.
    fn kept_until(&self, row: &Ended) -> u64 {
        let until = expiry(self.running, row);
        if self.is_last(row) { until.max(self.running.period().ends) } else { until }
    }

    fn is_old(&self, row: &Ended, now: Now) -> bool {
        expiry(self.running, row) <= now.wall && self.kept_until(row) <= now.wall
    }

    /// Whether `row` overlaps the period before the running one, or is the [last](Self::is_last) before it.
    fn is_previous(&self, row: &Ended) -> bool {
        let Numbered { rule, part } = self.running;
        let overlaps = |part| {
            let (before, own) = (rule.period(part), row.period());
            own.starts < before.ends && before.starts < own.ends
        };
        rule.has_periods() && part.checked_sub(1).is_some_and(overlaps) || self.is_last(row)
    }

    /// Whether no other period lies between `row` and the running one. A key whose counts were merged has one such period
    /// of each length.
    fn is_last(&self, row: &Ended) -> bool {
        let (current, ends) = (self.running.period(), row.period().ends);
        let is_between = |other: &Ended| {
            (ends.saturating_add(1)..current.ends).contains(&other.period().ends) && other.has_length_of(row)
        };
        self.running.rule.has_periods() && ends >= self.periods.began(current) && !self.all.iter().any(is_between)
    }
}

/// For how many periods of its own length `row` is kept. A limit that keeps fewer than before does not erase those that
/// have ended.
fn history_of(running: Numbered<'_>, row: &Ended) -> u64 {
    running.rule.history().max(row.rule().history()).into()
}

/// When that many periods have passed after `row`.
fn expiry(running: Numbered<'_>, row: &Ended) -> u64 {
    row.rule().part_start(row.part().saturating_add(1 + history_of(running, row)))
}

//! Says which rows are listed, and for how long. Drops the others.
//!
//! A *row* is the usage that is billed for one period, see [`crate::metering`]. A limit's `history` is the number of
//! ended periods that it keeps.

use std::sync::Arc;

use super::{Numbered, Periods};
use crate::crdt::Runs;
use crate::metering::{Age, Ended, Row};
use crate::model::amount::Amount;
use crate::model::limit::{HISTORY_MAX, Period, Rule};
use crate::model::time::{Now, WallNanos};

impl Periods {
    /// Adds the stay `ended`, which was the running one until its period ended. May drop the oldest row to make room.
    pub fn end(&mut self, ended: &Ended) {
        let running = ended.numbered();
        let period = ended.period();
        self.stop_carrying_after(period);
        // While the clock may be wrong, `prune` drops no row for its age, so rows are also dropped here. At most one is
        // dropped for each period that ends. A clock that has jumped far ahead makes all rows look old, and must not
        // erase them all.
        let is_own_row = |known: &&Ended| self.row_of(known.numbered()).period() == known.period();
        let alike = || self.ended.iter().filter(|known| known.has_length_of(ended)).filter(is_own_row);
        let oldest = alike().next().filter(|oldest| {
            // A silent member may have moved this row's tokens into a longer period, which is kept for longer. So a row
            // that still awaits updates is kept, unless there are too many.
            let may_have_moved = oldest.is_open() && self.ended.len() < HISTORY_MAX.into();
            let is_old =
                alike().count() as u64 > history_of(running, oldest) && expiry(running, oldest) <= period.starts;
            is_old && !may_have_moved
        });
        let needs_room = ended.is_used() || ended.is_open();
        if needs_room && let Some(oldest) = oldest.map(Ended::period) {
            self.take(|row, _| row == oldest);
        }
        self.add(running, ended);
    }

    /// The rows to list for this count, the newest first. `own` is the running stay. No row is marked as final.
    ///
    /// `complete` gets each row with its rule.
    pub fn rows(&self, own: &Ended, now: Now, mut complete: impl FnMut(&mut Row, &Rule)) -> Vec<Row> {
        let running = own.numbered();
        let own_period = running.metered_period();
        let all = Rows { periods: self, running, all: self.merged(running, own.rule().is_metered().then_some(own)) };
        let is_own = |row: &Ended| Some(row.period()) == own_period;
        let used = || all.all.iter().filter(|row| row.is_used());
        let others = used().filter(|row| !is_own(row) && row.period().ends > now.wall);
        let current = used().filter(|row| is_own(row)).chain(others).map(|row| (row, Age::Current));
        let age = |row: &Ended| if all.is_previous(row) { Age::Previous } else { Age::Earlier };
        let ended = all.kept(now).filter(|row| !is_own(row)).map(|row| (row, age(row)));
        let listed = current.chain(ended).map(|(sum, age)| {
            let mut row = Row::new(sum.rule(), sum.period(), sum.used().ceil(), age);
            complete(&mut row, sum.rule());
            row
        });
        listed.collect()
    }

    /// The periods of the rows with usage that are too old to be listed, but have not been dropped yet.
    pub fn expired(&self, running: Numbered<'_>, now: Now) -> Vec<Period> {
        if self.ended.iter().all(|stay| expiry(running, stay) > now.wall) {
            return Vec::new();
        }
        let rows = Rows { periods: self, running, all: self.merged(running, None) };
        rows.all.iter().filter(|row| row.is_used() && rows.is_old(row, now)).map(Ended::period).collect()
    }

    /// The wall-clock time at which the last of the present rows is dropped, if the key uses nothing more.
    pub fn all_kept_until(&self, running: Numbered<'_>) -> u64 {
        let rows = Rows { periods: self, running, all: self.merged(running, None) };
        let own = expiry(running, &Ended::new(Arc::clone(running.rule), running.part, Amount::ZERO));
        rows.all.iter().map(|row| rows.kept_until(row)).fold(own, u64::max)
    }

    /// Drops the cells, rows and moves that no node needs any more.
    ///
    /// Both bounds are wall-clock times. All members have reported their usage of the periods that ended by
    /// `closed_until`, so the cells of those periods can go. A row that is too old is only dropped if it ended by
    /// `expire_until`. Returns the periods of the dropped rows that had usage.
    pub fn prune(
        &mut self,
        running: Numbered<'_>,
        runs: &Runs,
        closed_until: WallNanos,
        expire_until: WallNanos,
        now: Now,
    ) -> Vec<Period> {
        self.retain_cells(|ends, cell| ends > closed_until || !runs.is_stable(cell) || runs.may_return(cell.run));
        let rows = Rows { periods: self, running, all: self.merged(running, None) };
        let is_needed = |row: &&Ended| {
            let may_expire = row.period().ends <= now.wall.min(expire_until);
            let has_content = row.is_open() || row.is_used();
            let is_kept = || has_content && !rows.is_old(row, now);
            !may_expire || is_kept()
        };
        let needed: Vec<Period> = rows.all.iter().filter(is_needed).map(Ended::period).collect();
        let dropped = rows.all.iter().filter(|row| row.is_used() && !needed.contains(&row.period()));
        let expired = dropped.map(Ended::period).collect();

        if needed.len() < rows.all.len() {
            self.take(|row, _| !needed.contains(&row));
        }
        self.prune_moves(&needed, now);
        self.prune_cancellations(expire_until, now);
        expired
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

    /// The wall-clock time at which `row` is dropped. The last row before the running period is kept at least until the
    /// running period ends.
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
            let before = rule.period(part);
            let own = row.period();
            own.starts < before.ends && before.starts < own.ends
        };
        let overlaps_previous = rule.has_periods() && part.checked_sub(1).is_some_and(overlaps);
        overlaps_previous || self.is_last(row)
    }

    /// Whether `row` is the last one before the running period, with no gap and no other row of its length in between.
    ///
    /// A key whose counts were merged, such as a daily and a monthly one, has one such row of each length.
    fn is_last(&self, row: &Ended) -> bool {
        let current = self.running.period();
        let ends = row.period().ends;
        let is_between = |other: &Ended| {
            (ends.saturating_add(1)..current.ends).contains(&other.period().ends) && other.has_length_of(row)
        };
        self.running.rule.has_periods() && ends >= self.periods.began(current) && !self.all.iter().any(is_between)
    }
}

/// For how many periods of its own length `row` is kept.
///
/// This is the larger of the current `history` and the one that the row ended under. So lowering a limit's `history`
/// does not erase rows that have already ended.
fn history_of(running: Numbered<'_>, row: &Ended) -> u64 {
    running.rule.history().max(row.rule().history()).into()
}

/// The wall-clock time at which `row` becomes too old: when as many further periods have passed as `history_of` says.
fn expiry(running: Numbered<'_>, row: &Ended) -> u64 {
    row.rule().part_start(row.part().saturating_add(1 + history_of(running, row)))
}

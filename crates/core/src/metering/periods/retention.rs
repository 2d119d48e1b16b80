//! Says which ended periods are listed, and for how long. Drops the others.

use super::{Numbered, Periods};
use crate::counts::Runs;
use crate::limit::Period;
use crate::metering::{Age, Ended, Row};
use crate::time::Now;

impl Periods {
    /// Keeps the running period, which has just `ended`. `is_moved_back` says whether a clock that was set back had taken
    /// the count into that period.
    pub fn end(&mut self, ended: Ended, is_moved_back: bool, now: Now) {
        let period = ended.period();
        if is_moved_back && self.has_ended(period) || !ended.is_used() && !ended.is_open() {
            return;
        }
        // only a wrong clock can have ended this period or a later one
        let is_impossible = |known: Period| known == period || known.starts >= period.ends && known.ends > now.wall;
        self.edit_ended(|all| {
            all.retain(|known| is_moved_back || !is_impossible(known.period()));
            // `prune` drops nothing while the clock may be wrong. This period may then be one that only the wrong clock has
            // seen, so it replaces at most one old period.
            let alike = || all.iter().enumerate().filter(|(_, known)| known.has_length_of(&ended));
            let oldest = alike().next().filter(|(_, oldest)| {
                alike().count() as u64 > history_of(ended.numbered(), oldest)
                    && expiry(ended.numbered(), oldest) <= period.starts
            });
            if let Some((position, _)) = oldest {
                all.remove(position);
            }
            all.push(ended);
        });
    }

    /// The rows of a count that has `used` so many tokens in its running period, the newest first. None is marked as final.
    pub fn rows(&self, running: Numbered<'_>, used: u64, now: Now) -> Vec<Row> {
        let is_listed = running.rule.is_metered() && (used > 0 || running.rule.extra() > 0);
        let current = is_listed.then(|| Row::new(running.rule, running.period(), used, Age::Current));
        let ended = self.kept(running, now).map(|ended| {
            let age = if self.is_previous(running, ended) { Age::Previous } else { Age::Earlier };
            Row::new(ended.rule(), ended.period(), ended.used().ceil(), age)
        });
        // a clock that was set back may have taken the count into a period that has ended
        let is_running = |ended: &Ended| running.rule.is_metered() && ended.period() == running.period();
        let resting = self.resting(now).filter(|ended| ended.is_used() && !is_running(ended));
        let resting = resting.map(|ended| Row::new(ended.rule(), ended.period(), ended.used().ceil(), Age::Current));
        current.into_iter().chain(resting).chain(ended).collect()
    }

    /// The wall-clock time at which the last of the present rows is dropped, if the key uses nothing more.
    pub fn all_kept_until(&self, running: Numbered<'_>) -> u64 {
        let own = running.rule.part_start(running.part.saturating_add(1 + u64::from(running.rule.history())));
        self.ended.iter().map(|ended| self.kept_until(running, ended)).fold(own, u64::max)
    }

    /// Drops what no node needs any more. No count can arrive for a period that has ended by `closed_until`. Periods that
    /// are too old are dropped if `may_expire` is true.
    pub fn prune(&mut self, running: Numbered<'_>, runs: &Runs, closed_until: u64, may_expire: bool, now: Now) {
        self.retain_slots(|ends, slot| ends > closed_until || !runs.is_stable(slot) || runs.may_return(slot.run));
        let kept: Vec<Period> = self.kept(running, now).map(Ended::period).collect();
        let is_needed =
            |ended: &&Ended| ended.is_open() && !self.is_old(running, ended, now) || kept.contains(&ended.period());
        let needed: Vec<Period> = self.ended.iter().filter(is_needed).map(Ended::period).collect();
        if may_expire && needed.len() < self.ended.len() {
            self.edit_ended(|all| {
                all.retain(|ended| ended.period().ends > now.wall || needed.contains(&ended.period()));
            });
        }
        self.prune_moves(now);
    }

    /// The ended periods that the key's limit keeps and that have something to bill, the newest first.
    fn kept(&self, running: Numbered<'_>, now: Now) -> impl Iterator<Item = &Ended> {
        self.ended.iter().rev().filter(move |ended| {
            ended.is_used() && ended.period().ends <= now.wall && !self.is_old(running, ended, now)
        })
    }

    /// When `ended` is dropped. The last period before the running one stays for as long as that runs.
    fn kept_until(&self, running: Numbered<'_>, ended: &Ended) -> u64 {
        let until = expiry(running, ended);
        if self.is_last(running, ended) { until.max(running.period().ends) } else { until }
    }

    fn is_old(&self, running: Numbered<'_>, ended: &Ended, now: Now) -> bool {
        self.kept_until(running, ended) <= now.wall
    }

    /// Whether `ended` overlaps the period before the running one, or is the [last](Self::is_last) before it.
    fn is_previous(&self, running: Numbered<'_>, ended: &Ended) -> bool {
        let overlaps = |part| {
            let (before, own) = (running.rule.period(part), ended.period());
            own.starts < before.ends && before.starts < own.ends
        };
        running.rule.has_periods() && running.part.checked_sub(1).is_some_and(overlaps) || self.is_last(running, ended)
    }

    /// Whether no other period lies between `ended` and the running one. A key whose counts were merged has one such period
    /// of each length.
    fn is_last(&self, running: Numbered<'_>, ended: &Ended) -> bool {
        let (current, ends) = (running.period(), ended.period().ends);
        let is_between = |other: &Ended| {
            (ends.saturating_add(1)..current.ends).contains(&other.period().ends) && other.has_length_of(ended)
        };
        running.rule.has_periods() && ends >= self.began(current) && !self.ended.iter().any(is_between)
    }
}

/// For how many periods of its own length `ended` is kept. A limit that keeps fewer than before does not erase those that
/// have ended.
fn history_of(running: Numbered<'_>, ended: &Ended) -> u64 {
    running.rule.history().max(ended.rule().history()).into()
}

/// When that many periods have passed after `ended`.
fn expiry(running: Numbered<'_>, ended: &Ended) -> u64 {
    ended.rule().part_start(ended.part().saturating_add(1 + history_of(running, ended)))
}

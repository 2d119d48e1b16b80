//! Converts the moves of a metered key from and to the format in which version 0.3.0 has saved them.
//!
//! That format has no times and no stays, only the period that each period's tokens have ended up in. Later versions save
//! it beside their own.

use super::{Ended, Move, Numbered, Periods};
use crate::cluster::wire::{MOVES_MAX, MovedPeriod};

/// The moves in the old format.
pub fn moved_periods(periods: &Periods, running: Numbered<'_>) -> Vec<MovedPeriod> {
    let mut all: Vec<MovedPeriod> = Vec::new();
    for from in periods.moves().iter().map(|one| one.from) {
        let into = periods.row_at(running, from, u64::MAX);
        if into != from && all.iter().all(|known| known.from != from) {
            all.push(MovedPeriod { from, into });
        }
    }
    all.split_off(all.len().saturating_sub(MOVES_MAX))
}

/// Adds moves that are in the old format, so that late updates and the settlements of leases find the right row. They get
/// the time 1.
pub fn add_moved_periods(periods: &mut Periods, running: Numbered<'_>, all: &[MovedPeriod]) {
    let known = periods.ended().iter().map(Ended::numbered).chain(running.rule.has_periods().then_some(running));
    let find = |period| known.clone().find(|known| known.period() == period);
    let convert = |one: &MovedPeriod| {
        let into = find(one.into)?;
        find(one.from).is_none().then(|| Move::new(1, one.from, into))
    };

    let moves: Vec<Move> = all.iter().filter_map(convert).collect();
    periods.add_moves(running, &moves);
}

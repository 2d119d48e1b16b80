//! The boundaries of calendar windows.
//!
//! Periods are numbered from 0, and period 0 begins before the Unix epoch. Every boundary is computed from the anchor
//! and the period's number, never from the boundary before. So January 31 is followed by February 28 and by March 31.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use jiff::SignedDuration;
use jiff::civil::{Date, DateTime, Time, date};

use super::anchor::{Anchor, Zone};
use super::rate::Rate;
use crate::model::time::Nanos;

const DAY_SECONDS: i64 = 86_400;
/// The mean length of a month.
const MONTH_SECONDS: i64 = 2_629_746;
const EPOCH: Date = date(1970, 1, 1);
/// The number of low bits in a cached boundary that hold its time, as seconds since the Unix epoch plus
/// [`SECOND_BIAS`]. The high bits hold the number of the period that begins at the boundary.
const SECOND_BITS: u32 = 40;
const SECOND_BIAS: i64 = 1 << 33;

/// How the start of a period is computed from the period's number.
///
/// A period is `count` months or days long. `first` is the month or the day in which period 0 begins, counted from
/// January 1, 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stride {
    Months {
        count: i64,
        first: i64,
        day: i8,
        time: Time,
    },
    Days {
        count: i64,
        first: i64,
        time: Time,
    },
    /// Periods that are not whole days have a fixed `length`. Period 0 begins `before` the epoch. Both are in
    /// nanoseconds.
    Fixed {
        length: u64,
        before: u64,
    },
}

/// The periods of a rate in a time zone.
#[derive(Debug)]
pub struct Calendar {
    step: Stride,
    zone: Zone,
    /// The most recently used boundaries. Each check needs two boundaries, and computing them takes longer than the
    /// rest of the check.
    cached: [AtomicU64; 4],
}

impl PartialEq for Calendar {
    fn eq(&self, other: &Self) -> bool {
        self.step == other.step && self.zone.name() == other.zone.name()
    }
}

impl Calendar {
    /// The periods of `rate`, one of which begins at `anchor`.
    #[must_use]
    pub fn new(rate: Rate, anchor: &Anchor) -> Self {
        let starts = anchor.starts.0;
        let length = rate.period().0;
        // Returns the start of period 0: the latest month or day up to -2 that is a whole number of periods from
        // `index`. With -2, period 0 begins before the epoch in every time zone.
        let first = |index: i64, count: i64| -2 - (-2 - index).rem_euclid(count);
        let day = Nanos::from_secs(DAY_SECONDS.unsigned_abs()).0;
        let step = if rate.months() > 0 {
            let count = rate.months().into();
            let month = i64::from(starts.year() - 1970) * 12 + i64::from(starts.month()) - 1;
            Stride::Months { count, first: first(month, count), day: starts.day(), time: starts.time() }
        } else if length.is_multiple_of(day) {
            let count = (length / day).cast_signed();
            let day = starts.date().duration_since(EPOCH).as_secs() / DAY_SECONDS;
            Stride::Days { count, first: first(day, count), time: starts.time() }
        } else {
            let begins = i128::from(anchor.zone.second_of(starts).unwrap_or(0)) * i128::from(Nanos::SECOND.0);
            Stride::Fixed { length, before: (-begins).rem_euclid(length.into()) as u64 }
        };
        Self { step, zone: anchor.zone.clone(), cached: Default::default() }
    }

    /// When the period `number` begins, in nanoseconds since the Unix epoch. Saturates at both ends.
    #[must_use]
    #[inline]
    pub fn start(&self, number: u64) -> u64 {
        match self.step {
            Stride::Fixed { length, before } => number.saturating_mul(length).saturating_sub(before),
            _ => Nanos::SECOND.times(self.second(number).max(0).unsigned_abs()).0,
        }
    }

    /// The number of the period that includes the time `wall`.
    #[must_use]
    pub fn number_at(&self, wall: u64) -> u64 {
        let second = (wall / Nanos::SECOND.0).cast_signed();
        let estimate = match self.step {
            Stride::Fixed { length, before } => return wall.saturating_add(before) / length,
            Stride::Months { count, first, .. } => (second / MONTH_SECONDS - first) / count,
            Stride::Days { count, first, .. } => (second / DAY_SECONDS - first) / count,
        };
        let mut number = estimate.unsigned_abs();
        while number > 0 && self.second(number) > second {
            number -= 1;
        }
        while self.second(number + 1) <= second {
            number += 1;
        }
        number
    }

    /// The second in which the period `number` begins. `i64::MAX` beyond the year 9999.
    #[inline]
    fn second(&self, number: u64) -> i64 {
        let cached = self.cached[number as usize % self.cached.len()].load(Relaxed);
        if cached != 0 && cached >> SECOND_BITS == number {
            return (cached % (1 << SECOND_BITS)).cast_signed() - SECOND_BIAS;
        }
        self.compute(number)
    }

    #[inline(never)]
    fn compute(&self, number: u64) -> i64 {
        let Some(second) = self.local_start(number).and_then(|time| self.zone.second_of(time)) else { return i64::MAX };
        let packed = number << SECOND_BITS | (second + SECOND_BIAS).unsigned_abs();
        self.cached[number as usize % self.cached.len()].store(packed, Relaxed);
        second
    }

    fn local_start(&self, number: u64) -> Option<DateTime> {
        let number = i64::from(i32::try_from(number).ok()?);
        match self.step {
            Stride::Months { count, first, day, time } => {
                let month = first + number * count;
                let year = i16::try_from(1970 + month.div_euclid(12)).ok()?;
                let begin = Date::new(year, month.rem_euclid(12) as i8 + 1, 1).ok()?;
                Some(Date::new(year, begin.month(), day.min(begin.days_in_month())).ok()?.to_datetime(time))
            }
            Stride::Days { count, first, time } => {
                let since = SignedDuration::from_secs((first + number * count) * DAY_SECONDS);
                Some(EPOCH.checked_add(since).ok()?.to_datetime(time))
            }
            Stride::Fixed { .. } => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::anchor::{format_instant, parse_instant};
    use super::*;

    fn calendar(rate: &str, zone: &str, starts: Option<&str>) -> Calendar {
        let starts = starts.map(|text| text.parse().expect("a time")).unwrap_or_default();
        Calendar::new(rate.parse().expect("a rate"), &Anchor { zone: zone.parse().expect("a zone"), starts })
    }

    /// The next three boundaries after `time`.
    fn after(calendar: &Calendar, time: &str) -> [String; 3] {
        let number = calendar.number_at(Nanos::from_millis(parse_instant(time).expect("a time")).0);
        [1, 2, 3].map(|ahead| format_instant(calendar.start(number + ahead) / 1_000_000).replace(":00Z", ""))
    }

    #[test]
    fn a_short_month_does_not_move_later_boundaries() {
        let found = after(&calendar("1/month", "UTC", Some("2026-01-31")), "2026-01-31T00:00Z");
        assert_eq!(found, ["2026-02-28T00:00", "2026-03-31T00:00", "2026-04-30T00:00"]);
    }

    #[test]
    fn periods_begin_on_the_first_or_on_monday_at_midnight() {
        let of = |rate| after(&calendar(rate, "Asia/Tokyo", None), "2026-12-26T00:00Z");
        assert_eq!(of("1/w"), ["2026-12-27T15:00", "2027-01-03T15:00", "2027-01-10T15:00"]);
        assert_eq!(of("1/quarter"), ["2026-12-31T15:00", "2027-03-31T15:00", "2027-06-30T15:00"]);
        assert_eq!(of("1/year"), ["2026-12-31T15:00", "2027-12-31T15:00", "2028-12-31T15:00"]);
        assert_eq!(of("1/12h"), ["2026-12-26T03:00", "2026-12-26T15:00", "2026-12-27T03:00"]);
    }

    #[test]
    fn a_skipped_time_moves_forward_and_of_a_doubled_one_the_first_counts() {
        let days = calendar("1/d", "Europe/Berlin", Some("2020-05-05T02:30"));
        assert_eq!(after(&days, "2026-03-28T00:00Z"), ["2026-03-28T01:30", "2026-03-29T01:30", "2026-03-30T00:30"]);
        assert_eq!(after(&days, "2026-10-24T00:00Z"), ["2026-10-24T00:30", "2026-10-25T00:30", "2026-10-26T01:30"]);
    }

    #[test]
    fn calendars_with_the_same_boundaries_are_equal() {
        let monthly = |starts| calendar("1/month", "UTC", Some(starts));
        assert_eq!(monthly("2021-03-15"), monthly("2030-11-15"));
        assert_ne!(monthly("2021-03-15"), monthly("2021-03-16"));
    }

    proptest! {
        #[test]
        fn every_time_is_in_its_period(wall: u64, far: u64, rate in 0..6usize, zone in 0..3usize) {
            let rate = ["1/7s", "1/d", "1/36500d", "1/month", "1/quarter", "1/100 years"][rate];
            let zone = ["Pacific/Apia", "Pacific/Kiritimati", "Etc/GMT+12"][zone];
            let calendar = calendar(rate, zone, Some("2499-12-31T23:59:59"));
            let (number, wall) = (calendar.number_at(wall / 2), wall / 2);
            prop_assert!(calendar.start(number) <= wall && wall < calendar.start(number + 1));
            prop_assert!(calendar.start(far | 1 << 40) > wall);
        }
    }
}

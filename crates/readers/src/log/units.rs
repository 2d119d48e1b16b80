//! The units of times that are numbers.

use std::ops::RangeInclusive;

use spillgate_core::time::Nanos;

use crate::sheet::{SERIALS, plain};

/// How the names of fields spell each unit. `msec` is missing, because NGINX writes seconds under that name.
const SPELLINGS: [(&str, Nanos); 4] = [
    ("s sec secs second seconds", Nanos::SECOND),
    ("ms msecs milli millis millisecond milliseconds", Nanos(1_000_000)),
    ("us µs μs usec usecs micro micros microsecond microseconds", Nanos(1_000)),
    ("ns nsec nsecs nano nanos nanosecond nanoseconds", Nanos(1)),
];
/// Words for a time, to which a unit may be joined without a separator.
const STEMS: [&str; 5] = ["timestamp", "time", "ts", "epoch", "offset"];
/// With a unit, these also name the time in the first column. Elsewhere, `ms` or `elapsed_ms` is rather a duration.
const FIRST_COLUMN_STEMS: [&str; 6] = ["", "t", "at", "start", "arrival", "elapsed"];

const DAY: Nanos = Nanos::from_secs(86_400);
/// No log of requests begins before 1990, or spans more than ten years.
pub(super) const LOG_START_MIN: Nanos = Nanos::from_secs(631_152_000);
const LOG_SPAN_MAX: Nanos = Nanos::from_secs(10 * 365 * 86_400);

/// The unit with which `name` ends, if `is_stem` accepts the plain text before it.
fn unit_after(name: &str, is_stem: impl Fn(&str) -> bool) -> Option<Nanos> {
    let name = plain(name);
    let fits = |spelling| name.strip_suffix(spelling).is_some_and(&is_stem);
    SPELLINGS.into_iter().find(|(all, _)| all.split(' ').any(fits)).map(|(_, unit)| unit)
}

/// The unit in a name like `offset_us`, `Time (ms)` or `startedAtMs`. Names like `ts` and `timestamps` have none.
pub(super) fn of_name(name: &str) -> Option<Nanos> {
    let name = name.trim_end_matches(|c: char| !c.is_alphanumeric());
    let last_word = name.rsplit(|c: char| !c.is_alphanumeric()).next()?;
    let before_hump = last_word.trim_end_matches(char::is_lowercase).trim_end_matches(char::is_uppercase);
    let last_hump = &last_word[before_hump.len()..];

    let is_word = |word: &str| unit_after(word, str::is_empty);
    let is_plural = plain(name).strip_suffix('s').is_some_and(|stem| STEMS.contains(&stem));
    let joined = || unit_after(name, |stem| !is_plural && STEMS.contains(&stem));
    is_word(last_word).or_else(|| is_word(last_hump)).or_else(joined)
}

/// Whether a table's first column with this name has the time. One like `id` must not pass for it.
pub(super) fn first_column_names_time(name: &str) -> bool {
    let is_stem = |stem: &str| STEMS.contains(&stem) || FIRST_COLUMN_STEMS.contains(&stem);
    name.to_lowercase().starts_with("time") || of_name(name).and(unit_after(name, is_stem)).is_some()
}

/// Whether a name of the time is also usual for a duration. `time_ms` is, and `timestamp_ms` is not.
pub(super) fn may_name_duration(name: &str) -> bool {
    of_name(name).is_some() && unit_after(name, |stem| ["timestamp", "ts", "epoch"].contains(&stem)).is_none()
}

/// The unit of a number that nothing names: seconds, unless it is too large for a Unix time in seconds.
pub(super) fn by_size(number: u64) -> Nanos {
    Nanos(match number {
        ..100_000_000_000 => 1_000_000_000,
        100_000_000_000..100_000_000_000_000 => 1_000_000,
        100_000_000_000_000..100_000_000_000_000_000 => 1_000,
        _ => 1,
    })
}

/// The times whose unit was taken [`by_size`].
#[derive(Default)]
pub(super) struct Guesses {
    of_file: Option<RangeInclusive<Nanos>>,
    file_has_fractions: bool,
    /// Those of the earlier files that have only whole numbers.
    whole: Option<RangeInclusive<Nanos>>,
    latest: Option<Nanos>,
    /// Those of all requests that are no Unix times. A title or a row of sums is no request.
    offsets: Option<RangeInclusive<Nanos>>,
}

fn widen(range: &mut Option<RangeInclusive<Nanos>>, time: Nanos) {
    *range = Some(range.as_ref().map_or(time..=time, |range| time.min(*range.start())..=time.max(*range.end())));
}

impl Guesses {
    pub fn add(&mut self, time: Nanos, is_whole: bool) {
        widen(&mut self.of_file, time);
        self.file_has_fractions |= !is_whole;
        self.latest = Some(time);
    }

    /// Notes that the latest line was a request with this `time`, which need not have been a guess.
    pub fn confirm(&mut self, time: Nanos) {
        if self.latest.take() == Some(time) && time < LOG_START_MIN {
            widen(&mut self.offsets, time);
        }
    }

    /// Fails if the times of all files may as well be a spreadsheet's days.
    pub fn reject_serials(&self) -> Result<(), String> {
        let Some(offsets) = &self.offsets else { return Ok(()) };
        let [first, last] = [offsets.start(), offsets.end()].map(|time| time.0 / Nanos::SECOND.0);
        if !SERIALS.contains(&first) || !SERIALS.contains(&last) || DAY.times(last - first) > LOG_SPAN_MAX {
            return Ok(());
        }

        Err(format!(
            "the times are numbers near {first}, which may be a spreadsheet's dates: format their column like \
             2026-01-31 09:30:07; if they are seconds, say so with --time-unit s"
        ))
    }

    /// Fails if the whole numbers of the files so far may as well have a smaller unit.
    pub fn finish_file(&mut self) -> Result<(), String> {
        let has_fractions = std::mem::take(&mut self.file_has_fractions);
        let Some(of_file) = self.of_file.take().filter(|_| !has_fractions) else { return Ok(()) };
        widen(&mut self.whole, *of_file.start());
        widen(&mut self.whole, *of_file.end());

        let (first, last) = self.whole.clone().unwrap_or(of_file).into_inner();
        let span = last.since(first);
        if span <= DAY || first >= LOG_START_MIN && span <= LOG_SPAN_MAX {
            return Ok(());
        }
        Err(format!(
            "the times are whole numbers without a unit, and as seconds they would span {:.1} days; name their unit \
             with --time-unit s, ms, us or ns",
            span.0 as f64 / DAY.0 as f64
        ))
    }

    /// Whether any file has whole numbers that are no Unix times.
    pub fn has_whole_offsets(&self) -> bool {
        self.whole.as_ref().is_some_and(|range| *range.start() < LOG_START_MIN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_word_of_a_name_is_a_unit() {
        for (names, nanos) in [
            ("time_s|Time (s)|seconds|epochSeconds|TIME_SEC", Some(1_000_000_000)),
            ("ms|MS|time_ms|Time [ms]|startedAtMs|timeMS|timems|TIMEMS|request.offset_millis", Some(1_000_000)),
            ("offset_us|time (µs)|timestampMicros", Some(1_000)),
            ("time_ns|timeunix_nano|tsns", Some(1)),
            ("time|ts|TS|times|timestamps|offsets|msec|status|STATUS|items|columns|2|", None),
        ] {
            names.split('|').for_each(|name| assert_eq!(of_name(name), nanos.map(Nanos), "{name}"));
        }
    }
}

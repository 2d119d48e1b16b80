//! Reads the times of requests.

use std::borrow::Cow;
use std::collections::HashMap;

use spillgate_core::limit::Zone;
use spillgate_core::time::Nanos;

use super::fields::Field;
use super::units::{self, Guesses, LOG_START_MIN};
use crate::sheet::{DateOrder, DateOrders, NO_DATE};

/// How many minutes are remembered.
const MINUTES_MAX: usize = 100_000;
const NO_TIME: &str = "must be a number, or have a year, a date and a time of day, with an offset in place of a zone's \
    name, like 2026-01-31T09:30:00+01:00";
pub(super) const NEEDS_UNIT: &str = "is after the year 2200; name its unit with --time-unit";
pub(super) const GROUPED: &str = "seems to have thousands separators; save the times as plain numbers";
/// The start of the year 2200.
const TIME_MAX: Nanos = Nanos::from_secs(7_258_118_400);
/// From here on, a number under a name like `time_ms` may be NGINX's `$msec`, which is in seconds.
const MSEC_MIN: u64 = 1_000_000_000;

/// Reads times. Those without an offset are in UTC.
pub(super) struct Times {
    orders: DateOrders,
    /// The unit of all numbers, if the user has named it.
    unit: Option<Nanos>,
    pub guesses: Guesses,
    /// The start of each minute by its text, because reading a date takes longer than the rest of a line.
    minutes: HashMap<String, Nanos>,
    /// The text of the latest minute, and its start if it is valid.
    latest: String,
    latest_start: Option<Nanos>,
}

/// A request's time, as its line has it.
pub(super) struct Logged<'t> {
    /// [`Field::Time`] or [`Field::Date`].
    pub field: Field,
    pub text: Cow<'t, str>,
    /// The unit in the field's name.
    pub unit: Option<Nanos>,
}

impl<'t> Logged<'t> {
    /// Joins the fields of a log that may have its date apart from its time.
    pub fn of(date: Option<&'t str>, time: Option<&'t str>, unit: Option<Nanos>) -> Option<Self> {
        let begins_with_hour = |time: &str| time.find(':').is_some_and(|colon| colon <= 2);
        let of_date = |date: &'t str| Self { field: Field::Date, text: date.into(), unit: None };
        let of_time = |text| Self { field: Field::Time, text, unit };

        match (date, time) {
            (Some(date), Some(time)) if date.contains(':') && !time.contains(':') => Some(of_date(date)),
            (Some(date), Some(time)) if begins_with_hour(time) => Some(of_time(format!("{date} {time}").into())),
            (_, Some(time)) => Some(of_time(time.into())),
            (date, None) => date.map(of_date),
        }
    }
}

/// Whether `text`, under a name with this `unit`, is a date or a Unix time. Otherwise it may be a duration.
pub(super) fn is_absolute(text: &str, unit: Nanos) -> bool {
    text.contains([':', 'T']) || Number::read(text.trim()).is_some_and(|number| number.times(unit) >= LOG_START_MIN)
}

/// Whether a field `date` has more than a day like `2026-01-31` or `20260131`.
pub(super) fn has_time_of_day(date: &str) -> bool {
    let date = date.trim();
    let is_day = |text: &str| text.len() == 8 && text.starts_with("20") && is_digits(text);
    date.contains(':')
        || date.split_once('T').is_some_and(|(day, _)| is_day(day))
        || Number::read(date).is_some() && !is_day(date)
}

impl Times {
    pub fn new(order: Option<DateOrder>, unit: Option<Nanos>) -> Self {
        let orders = DateOrders::new(order);
        Self {
            orders,
            unit,
            guesses: Guesses::default(),
            minutes: HashMap::new(),
            latest: String::new(),
            latest_start: None,
        }
    }

    /// Notes the order of day and month in `text`, if it has only one reading.
    pub fn learn(&mut self, text: &str) {
        self.orders.learn(text);
    }

    /// Returns the time since the Unix epoch, or what is wrong with `text`. `named` is the unit in the field's name.
    pub fn read(&mut self, text: &str, named: Option<Nanos>) -> Result<Nanos, &'static str> {
        let text = text.trim();
        let has_unit = self.unit.or(named).is_some_and(|unit| unit < Nanos::SECOND);
        let time = match split_seconds(text) {
            Some((before, seconds, after)) => self.minute(before, after)?.plus(seconds),
            None if memchr::memchr2(b':', b'T', text.as_bytes()).is_some() => self.date(text)?,
            None if !has_unit && is_compact_date(text) => self.date(&format!("{}T{}Z", &text[..8], &text[8..]))?,
            None => return self.number(Number::read(text).ok_or(NO_TIME)?, named),
        };
        if time < TIME_MAX { Ok(time) } else { Err("is after the year 2200") }
    }

    /// Whether `text` is a number in groups like `3,600,000`. With a unit below a second, so is `1,250`, unless its comma
    /// is the file's `decimal_mark`.
    pub fn is_grouped(&self, text: &str, named: Option<Nanos>, decimal_mark: char) -> bool {
        let first = text.bytes().take(4).take_while(u8::is_ascii_digit).count();
        let mark =
            text[first..].chars().next().filter(|mark| matches!(mark, ',' | '.' | '\'' | '’') || mark.is_whitespace());
        let Some(mark) = mark.filter(|_| (1..=3).contains(&first) && !text.starts_with('0')) else { return false };

        let mut groups = text.split(mark).skip(1);
        let has_small_unit = self.unit.or(named).is_some_and(|unit| unit < Nanos::SECOND);
        let may_be_decimal = mark == decimal_mark || !has_small_unit && ",.".contains(mark);
        groups.clone().count() > usize::from(may_be_decimal) && groups.all(|group| group.len() == 3 && is_digits(group))
    }

    fn number(&mut self, number: Number, named: Option<Nanos>) -> Result<Nanos, &'static str> {
        // a Unix time may have another unit than its name says
        let is_msec = named == Some(Nanos::from_millis(1)) && number.whole >= MSEC_MIN && number.has_point;
        let known = self.unit.or(named.filter(|unit| !is_msec && number.times(*unit) < TIME_MAX));

        let time = number.times(known.unwrap_or_else(|| units::by_size(number.whole)));
        if time >= TIME_MAX {
            return Err(NEEDS_UNIT);
        }
        if known.is_none() {
            self.guesses.add(time, number.billionths == 0);
        }
        Ok(time)
    }

    /// The start of a minute, from the text before and after the seconds.
    fn minute(&mut self, before: &str, after: &str) -> Result<Nanos, &'static str> {
        if self.latest.strip_prefix(before).and_then(|rest| rest.strip_prefix("00")) != Some(after) {
            self.latest.clear();
            self.latest.extend([before, "00", after]);
            self.latest_start = self.minutes.get(&self.latest).copied();
        }
        if let Some(start) = self.latest_start {
            return Ok(start);
        }

        self.orders.learn(&self.latest);
        let start = self.date(&self.latest)?;
        if self.minutes.len() == MINUTES_MAX {
            self.minutes.clear();
        }
        self.minutes.insert(self.latest.clone(), start);
        self.latest_start = Some(start);
        Ok(start)
    }

    fn date(&self, text: &str) -> Result<Nanos, &'static str> {
        let time = self.orders.read(&bare(text)).map_err(|why| if why == NO_DATE { NO_TIME } else { why })?;
        Ok(Nanos::from_millis(1).times(time.instant(&Zone::default())))
    }
}

fn is_digits(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Whether `text` is like `20260131093000`, with or without the seconds.
fn is_compact_date(text: &str) -> bool {
    matches!(text.len(), 12 | 14) && text.starts_with("20") && is_digits(text)
}

/// Splits a time around its seconds, which may have a fraction.
fn split_seconds(text: &str) -> Option<(&str, Nanos, &str)> {
    let bytes = text.as_bytes();
    let (before, rest) =
        text.split_at(memchr::memchr_iter(b':', bytes).find(|at| starts_with_minutes(&bytes[*at..]))? + 4);
    let length = rest.bytes().take_while(|byte| matches!(byte, b'0'..=b'9' | b'.' | b',')).count();
    let (seconds, after) = rest.split_at(length);
    Some((before, Number::read(seconds).filter(|seconds| seconds.whole <= 60)?.times(Nanos::SECOND), after))
}

/// Whether `bytes` begins with the `:MM:SS` of a time.
fn starts_with_minutes(bytes: &[u8]) -> bool {
    match bytes {
        // the common log format also has a colon between the year and the hour
        [b':', _, _, b':', _, _, b':', ..] => false,
        [b':', b'0'..=b'9', b'0'..=b'9', b':', b'0'..=b'9', b'0'..=b'9', ..] => true,
        _ => false,
    }
}

/// A number without a sign.
#[derive(Clone, Copy)]
struct Number {
    whole: u64,
    billionths: u64,
    has_point: bool,
}

impl Number {
    fn read(text: &str) -> Option<Self> {
        let (whole, rest) =
            text.split_at(text.bytes().take_while(|byte| byte.is_ascii_digit() || *byte == b'+').count());
        let fraction = if rest.is_empty() { Some(rest) } else { rest.strip_prefix(['.', ',']) };
        let Some(fraction) = fraction.filter(|fraction| is_digits(fraction)) else {
            let float = text.replace(',', ".").parse::<f64>().ok().filter(|_| text.contains(['e', 'E']))?;
            return Self::read(&float.to_string());
        };

        let digits = fraction.bytes().zip([100_000_000, 10_000_000, 1_000_000, 100_000, 10_000, 1_000, 100, 10, 1]);
        Some(Self {
            whole: if whole.is_empty() && !fraction.is_empty() { 0 } else { whole.parse().ok()? },
            billionths: digits.map(|(digit, value)| u64::from(digit - b'0') * value).sum(),
            has_point: !rest.is_empty(),
        })
    }

    fn times(self, unit: Nanos) -> Nanos {
        unit.times(self.whole).plus(Nanos(self.billionths * unit.0 / Nanos::SECOND.0))
    }
}

/// Removes what surrounds a time in a log, and moves a year that comes last to the date.
fn bare(text: &str) -> String {
    let text = text.strip_prefix('[').map_or(text, |inner| inner.trim_end_matches(']'));
    // Sat Jan 31 2026 10:30:00 GMT+0100 (Central European Time)
    let mut words: Vec<&str> = text.split('(').next().unwrap_or(text).split_whitespace().collect();
    let Some(clock) = words.iter().position(|word| word.contains(':')) else { return words.join(" ") };

    // Sat Jan 31 09:30:00 UTC 2026
    if words.last().is_some_and(|year| year.len() == 4 && is_digits(year)) {
        words[clock..].rotate_right(1);
    }
    // 2026-01-31 10:30:00 +0100 CET
    if let Some(offset) = words.iter().skip(clock).position(|word| word.starts_with(['+', '-'])) {
        words.truncate(clock + offset + 1);
    }
    words.join(" ")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_usual_spellings_mean_the_same_time() {
        let whole = "1769851807|1769851807000|1.769851807e9|20260131093007|20260131T093007Z|2026-01-31T09:30:07Z|\
            2026-01-31 09:30:07|2026/01/31 09:30:07|31/Jan/2026:10:30:07 +0100|[31/Jan/2026:02:30:07 -0700]|\
            Sat, 31 Jan 2026 09:30:07 GMT|Sat Jan 31 09:30:07 2026|Sat Jan 31 09:30:07 UTC 2026|1/31/2026 9:30:07 AM|\
            Sat Jan 31 2026 10:30:07 GMT+0100 (Central European Time)|2026-01-31 10:30:07 +0100 CET|31.01.2026 09:30:07|\
            Sat Jan 31 19:30:07 +1000 2026|Sat Jan 31 06:30:07 -03 2026|Sat Jan 31 05:30:07 PM +08 2026|\
            Sat 31 Jan 09:30:07 GMT 2026|Sat Jan 31 10:30:07 GMT+01:00 2026|2026/Jan/31 09:30:07";
        let with_fraction = "1769851807.25|1769851807,25|1769851807250|1769851807250000|1769851807250000000|\
            2026-01-31T15:00:07.25+05:30|2026-01-31 09:30:07,250|31/Jan/2026:09:30:07.250|Jan 31, 2026 @ 09:30:07.250";
        for (texts, millis) in [(whole, 1_769_851_807_000), (with_fraction, 1_769_851_807_250)] {
            for text in texts.split('|') {
                assert_eq!(Times::new(None, None).read(text, None), Ok(Nanos::from_millis(millis)), "{text}");
            }
        }
        for text in ["", "-1", "soon", "NaN", "1e999", "2026-01-31", "Jan 31 09:30:07", "2026-01-31T09:30:77Z"] {
            assert!(Times::new(None, None).read(text, None).is_err(), "{text}");
        }
    }

    #[test]
    fn a_unit_from_the_user_or_the_fields_name_applies_to_numbers() {
        let [s, ms, us, ns] = [1_000_000_000, 1_000_000, 1_000, 1].map(|nanos| Some(Nanos(nanos)));
        for (text, given, named, micros) in [
            ("1500", ms, None, 1_500_000),
            ("1500.25", None, ms, 1_500_250),
            ("1500", s, ms, 1_500_000_000),
            ("1769851807", None, us, 1_769_851_807),
            ("202601310000", None, ns, 202_601_310),
            ("1769851807250.5", None, ms, 1_769_851_807_250_500),
            ("1769851807.000", None, ms, 1_769_851_807_000_000),
            ("1769851807250", None, s, 1_769_851_807_250_000),
            ("2026-01-31T09:30:07Z", ms, us, 1_769_851_807_000_000),
        ] {
            assert_eq!(Times::new(None, given).read(text, named), Ok(Nanos(1_000 * micros)), "{text}");
        }
    }

    proptest! {
        #[test]
        fn no_text_causes_a_panic(text in "([0-9]{1,20}|[-/.:, +TZeü(\\[]|:00|Mar|2026|UTC){0,12}") {
            let _ = Times::new(None, None).read(&text, None);
        }
    }
}

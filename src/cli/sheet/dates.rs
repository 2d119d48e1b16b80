//! Reads dates and times as spreadsheets, databases and billing systems write them.

use clap::ValueEnum;
use spillgate_core::limit::{LocalTime, Zone, parse_instant};

const MONTHS: [&str; 12] = [
    "january",
    "february",
    "march",
    "april",
    "may",
    "june",
    "july",
    "august",
    "september",
    "october",
    "november",
    "december",
];
const WEEKDAYS: [&str; 7] = ["monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday"];
pub(in crate::cli) const NEEDS_DATE_ORDER: &str =
    "can be read with the day or with the month first: add --date-order dmy or mdy";
pub(in crate::cli) const NO_DATE: &str = "is not a date like 2026-01-31, 17 Mar 2026 or 2026-01-31T09:30:00Z";

/// The order of day and month in a date like `1/2/2026`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum DateOrder {
    /// The day comes first.
    #[value(alias = "day-first")]
    Dmy,
    /// The month comes first.
    #[value(alias = "month-first")]
    Mdy,
}

/// A time as it was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::cli) enum Time {
    /// Without an offset. A date alone is the start of that day.
    Local(LocalTime),
    /// With `Z` or an offset, in milliseconds since the Unix epoch.
    Instant(u64),
}

impl Time {
    /// Reads a time that stands alone, like the value of a flag.
    pub fn read(text: &str) -> Result<Self, &'static str> {
        DateOrders::new(None).read(text).map_err(|_| NO_DATE)
    }

    /// What the clocks of `zone` show at this time.
    pub fn local(self, zone: &Zone) -> LocalTime {
        match self {
            Self::Local(time) => time,
            Self::Instant(millis) => {
                zone.local_time_at(millis).expect("an instant that was read is before the year 2500")
            }
        }
    }

    /// The milliseconds since the Unix epoch, if the time is written for `zone`. Earlier times count as the epoch.
    pub fn instant(self, zone: &Zone) -> u64 {
        match self {
            Self::Local(time) => zone.instant_of(time).unwrap_or(0),
            Self::Instant(millis) => millis,
        }
    }
}

/// What is known about the order of day and month in one column.
pub(in crate::cli) struct DateOrders {
    named: Option<DateOrder>,
    /// The orders that dates have shown, each with whether the date had dots.
    shown: Vec<(DateOrder, bool)>,
}

impl DateOrders {
    pub const fn new(named: Option<DateOrder>) -> Self {
        Self { named, shown: Vec::new() }
    }

    /// Notes the order of a date, if it has only one reading.
    pub fn learn(&mut self, text: &str) {
        let begins_with_year =
            text.as_bytes().first_chunk::<4>().is_some_and(|year| year.iter().all(u8::is_ascii_digit));
        if !begins_with_year
            && let Ok(Date::YearLast(date)) = Date::read(split(text).0)
            && let Some(shown) = date.order().map(|order| (order, date.has_dots))
            && !self.shown.contains(&shown)
        {
            self.shown.push(shown);
        }
    }

    /// Reads a date with an optional time and offset.
    ///
    /// # Errors
    /// What is wrong, to follow the text in a message.
    pub fn read(&self, text: &str) -> Result<Time, &'static str> {
        if let Some(time) = of_iso(text) {
            return Ok(time);
        }
        let (date, clock) = split(text);
        let (year, month, day) = match Date::read(date)? {
            Date::Clear(year, month, day) => (year, month, day),
            Date::YearLast(date) => match self.order_of(&date)? {
                DateOrder::Dmy => (date.year, date.second, date.first),
                DateOrder::Mdy => (date.year, date.first, date.second),
            },
        };
        let clock = if clock.is_empty() { String::new() } else { format!("T{}", of_24_hours(clock)) };
        of_iso(&format!("{year:04}-{month:02}-{day:02}{clock}")).ok_or(NO_DATE)
    }

    fn order_of(&self, date: &YearLast) -> Result<DateOrder, &'static str> {
        let is_shown = |order| self.shown.contains(&(order, date.has_dots));
        match (date.order(), self.named) {
            (Some(own), Some(named)) if own != named => Err("does not have the order that --date-order names"),
            (Some(order), _) | (_, Some(order)) => Ok(order),
            _ => match (is_shown(DateOrder::Dmy), is_shown(DateOrder::Mdy)) {
                _ if date.first == date.second => Ok(DateOrder::Dmy),
                (true, false) => Ok(DateOrder::Dmy),
                (false, true) => Ok(DateOrder::Mdy),
                (false, false) if date.has_dots => Ok(DateOrder::Dmy),
                (false, false) => Err(NEEDS_DATE_ORDER),
                (true, true) => {
                    Err("can be read with the day or with the month first, and the column has both orders: \
                                     write its dates like 2026-01-31")
                }
            },
        }
    }
}

/// Reads ISO 8601. A local time loses its fraction of a second.
fn of_iso(text: &str) -> Option<Time> {
    let fraction =
        text.split_once('.').filter(|(whole, rest)| whole.contains(':') && rest.bytes().all(|b| b.is_ascii_digit()));
    let local = || fraction.map_or(text, |(whole, _)| whole).parse().ok().map(Time::Local);
    parse_instant(text).ok().map(Time::Instant).or_else(local)
}

/// Splits a text before the hour.
fn split(text: &str) -> (&str, &str) {
    let before = text.split_once(':').map_or(text, |(before, _)| before.trim_end_matches(|c: char| c.is_ascii_digit()));
    text.split_at(before.len())
}

enum Date {
    /// Year, month and day.
    Clear(u16, u16, u16),
    YearLast(YearLast),
}

/// A date of three numbers that ends with the year.
struct YearLast {
    first: u16,
    second: u16,
    year: u16,
    has_dots: bool,
}

impl YearLast {
    /// The order, if only one is possible.
    const fn order(&self) -> Option<DateOrder> {
        match (self.first, self.second) {
            (13.., ..=12) => Some(DateOrder::Dmy),
            (..=12, 13..) => Some(DateOrder::Mdy),
            _ => None,
        }
    }
}

impl Date {
    fn read(text: &str) -> Result<Self, &'static str> {
        let text = text.to_ascii_lowercase();
        let place =
            |names: &[&str], word: &str| names.iter().position(|name| word.len() >= 3 && name.starts_with(word));

        // each number has its count of digits
        let mut numbers = Vec::new();
        let mut month = None;
        for word in text.split(|c: char| !c.is_alphanumeric()).filter(|word| !word.is_empty()) {
            let digits = ["st", "nd", "rd", "th", "t"].iter().find_map(|end| word.strip_suffix(end)).unwrap_or(word);
            match (digits.parse::<u16>(), place(&MONTHS, word)) {
                (Ok(number), _) => numbers.push((number, digits.len())),
                (_, Some(index)) if month.is_none() => month = u16::try_from(index + 1).ok(),
                _ if word == "at" || place(&WEEKDAYS, word).is_some() => {}
                _ => return Err(NO_DATE),
            }
        }

        match (month, numbers.as_slice()) {
            (Some(month), &[(day, ..=2), (year, 4)] | &[(year, 4), (day, ..=2)]) => Ok(Self::Clear(year, month, day)),
            (None, &[(year, 4), (month, _), (day, _)]) => Ok(Self::Clear(year, month, day)),
            (None, &[(first, _), (second, _), (year, 4)]) => {
                Ok(Self::YearLast(YearLast { first, second, year, has_dots: text.contains('.') }))
            }
            (Some(_), [_, _]) | (None, [_, _, _]) => Err("has no year of four digits: write it like 2026-01-31"),
            _ => Err(NO_DATE),
        }
    }
}

/// Rewrites times like `9:30`, `9:30:00 PM` and `09:30 UTC+01:00`.
fn of_24_hours(clock: &str) -> String {
    let clock = clock.to_ascii_uppercase().replace(char::is_whitespace, "").replace("GMT", "UTC");
    let clock = clock.replace("UTC", if clock.contains(['+', '-']) { "" } else { "Z" });
    let Some((Ok(hour), rest)) = clock.split_once(':').map(|(hour, rest)| (hour.parse::<u8>(), rest)) else {
        return clock;
    };
    match (rest.split_once("AM"), rest.split_once("PM")) {
        (Some((time, zone)), _) if hour <= 12 => format!("{:02}:{time}{zone}", hour % 12),
        (_, Some((time, zone))) if hour <= 12 => format!("{:02}:{time}{zone}", hour % 12 + 12),
        _ => format!("{hour:02}:{rest}"),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// The last of `column`, as the clocks of Berlin show it.
    fn last_of(column: &[&str], named: Option<DateOrder>) -> Result<String, &'static str> {
        let mut orders = DateOrders::new(named);
        column.iter().for_each(|text| orders.learn(text));
        Ok(orders.read(column.last().unwrap())?.local(&"Europe/Berlin".parse().unwrap()).to_string())
    }

    #[test]
    fn dates_and_times_are_read_in_many_forms() {
        for text in ["17 Mar 2026", "17-MAR-2026", "Mar 17, 2026", "March 17th 2026", "Tue, 17. Mar. 2026", "2026/3/17"]
        {
            assert_eq!(last_of(&[text], None).as_deref(), Ok("2026-03-17T00:00"), "{text}");
        }
        for text in [
            "2026-08-01T12:20:00Z",
            "2026-08-01T12:20:00.987Z",
            "2026-08-01 12:20:00.123456+00",
            "2026-08-01 14:20:00.5",
            "2026-08-01 12:20:00 UTC",
            "2026-08-01 12:20:00 +0000 UTC",
            "2026-08-01T05:20:00-07:00",
            "Sat, 01 Aug 2026 12:20:00 GMT",
            "August 1st, 2026 at 1:20 PM GMT+01:00",
            "01.08.2026 14:20",
        ] {
            assert_eq!(last_of(&[text], None).as_deref(), Ok("2026-08-01T14:20"), "{text}");
        }
        for text in
            ["30 Feb 2026", "17 Mai 2026", "Mar 2026", "17 Mar 26", "13/13/2026", "2026-08-01 12:20 EST", "1746800400"]
        {
            assert!(last_of(&[text], None).is_err(), "{text}");
        }
    }

    #[test]
    fn the_column_or_the_flag_gives_the_order_of_day_and_month() {
        let [february, january] = ["2026-02-01T00:00", "2026-01-02T00:00"].map(Ok::<_, &str>);
        assert_eq!(last_of(&["17/3/2026 9:30", "1/2/2026"], None).as_deref(), february.as_deref());
        assert_eq!(last_of(&["3/17/2026", "1/2/2026"], None).as_deref(), january.as_deref());
        assert_eq!(last_of(&["3/17/2026", "1.2.2026"], None).as_deref(), february.as_deref());
        assert_eq!(last_of(&["3.17.2026", "1.2.2026"], None).as_deref(), january.as_deref());
        assert_eq!(last_of(&["1.2.2026"], Some(DateOrder::Mdy)).as_deref(), january.as_deref());
        assert_eq!(last_of(&["1/2/2026"], Some(DateOrder::Dmy)).as_deref(), february.as_deref());
        assert!(last_of(&["2026-03-17", "17 Mar 2026", "1/2/2026"], None).unwrap_err().contains("--date-order"));
        assert!(last_of(&["3/17/2026", "17/3/2026", "1/2/2026"], None).unwrap_err().contains("both orders"));
        assert!(last_of(&["3/17/2026"], Some(DateOrder::Dmy)).unwrap_err().contains("does not have the order"));
    }

    proptest! {
        #[test]
        fn no_text_causes_a_panic(text in "([0-9]{1,5}|[-/.:, +TZü]|Mar|PM|UTC){0,12}") {
            let _ = last_of(&[&text], None);
        }
    }
}

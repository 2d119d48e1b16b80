//! Reads dates and times as spreadsheets, databases and billing systems write them.

use std::ops::Range;

use clap::ValueEnum;
use jiff::fmt::strtime::BrokenDownTime;
use jiff::tz::Offset;
use spillgate_core::limit::{LocalTime, Zone, parse_instant};

// The forms are for texts as `normalized` returns them. A space stands for any number of spaces, also for none.
const WEEKDAYS: &[&str] = &["%A ", "%a. ", "%a "];
/// The dates that have one reading.
const DATES: &[&str] = &[
    "%Y-%m-%d",
    "%Y/%m/%d",
    "%Y. %m. %d",
    "%Y-%b-%d",
    "%Y/%b/%d",
    "%Y %b %d",
    "%Y %B %d",
    "%d/%b/%Y",
    "%d/%B/%Y",
    "%d-%b-%Y",
    "%d-%B-%Y",
    "%d %b %Y",
    "%d %B %Y",
    "%d. %b %Y",
    "%d. %B %Y",
    "%d %b. %Y",
    "%d. %b. %Y",
    "%b-%d-%Y",
    "%b/%d/%Y",
    "%b %d %Y",
    "%B %d %Y",
    "%b. %d %Y",
];
const DAY_FIRST: &[&str] = &["%d/%m/%Y", "%d-%m-%Y", "%d. %m. %Y"];
const MONTH_FIRST: &[&str] = &["%m/%d/%Y", "%m-%d-%Y", "%m. %d. %Y"];
const CLOCKS: &[&str] = &["%I:%M:%S%.f %p", "%I:%M %p", "%T%.f", "%H:%M"];
const OFFSETS: &[&str] = &["%z", "%:::z"];

pub const NEEDS_DATE_ORDER: &str = "can be read with the day or with the month first: add --date-order dmy or mdy";
pub const NO_DATE: &str = "is not a date like 2026-01-31, 17 Mar 2026 or 2026-01-31T09:30:00Z";
const SERIAL: &str = "seems to be a spreadsheet's number for a date: format its column as dates, like 2026-01-31 09:30";

/// The years 2009 to 2064, as a spreadsheet numbers its days.
pub const SERIALS: Range<u64> = 40_000..60_000;

/// The order of day and month in a date like `1/2/2026`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum DateOrder {
    /// The day comes first.
    Dmy,
    /// The month comes first.
    Mdy,
}

/// A time as it was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Time {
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
pub struct DateOrders {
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
        if begins_with_year {
            return;
        }

        let text = normalized(text);
        let shown = match (date(DAY_FIRST, &text), date(MONTH_FIRST, &text)) {
            (Some(_), None) => (DateOrder::Dmy, has_dots(&text)),
            (None, Some(_)) => (DateOrder::Mdy, has_dots(&text)),
            _ => return,
        };
        if !self.shown.contains(&shown) {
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
        if is_serial(text) {
            return Err(SERIAL);
        }

        let text = normalized(text);
        let (date, rest) = match date(DATES, &text) {
            Some(found) => found,
            None => self.year_last(&text)?,
        };
        time_on(&date, rest).ok_or(NO_DATE)
    }

    /// Reads a date like `1/2/2026` at the start of `text`.
    fn year_last<'t>(&self, text: &'t str) -> Result<Prefix<'t>, &'static str> {
        match (date(DAY_FIRST, text), date(MONTH_FIRST, text), self.named) {
            (None, None, _) if has_short_year(text) => Err("has no year of four digits: write it like 2026-01-31"),
            (None, None, _) => Err(NO_DATE),
            (Some(date), _, Some(DateOrder::Dmy)) | (_, Some(date), Some(DateOrder::Mdy)) => Ok(date),
            (_, _, Some(_)) => Err("does not have the order that --date-order names"),
            (Some(date), None, None) | (None, Some(date), None) => Ok(date),
            (Some(dmy), Some(mdy), None) if dmy.0.day() == mdy.0.day() => Ok(dmy),
            (Some(dmy), Some(mdy), None) => match self.shown_order(has_dots(text))? {
                DateOrder::Dmy => Ok(dmy),
                DateOrder::Mdy => Ok(mdy),
            },
        }
    }

    /// The order that the column's dates with dots, or those without, have shown.
    fn shown_order(&self, has_dots: bool) -> Result<DateOrder, &'static str> {
        let is_shown = |order| self.shown.contains(&(order, has_dots));
        match (is_shown(DateOrder::Dmy), is_shown(DateOrder::Mdy)) {
            (true, false) => Ok(DateOrder::Dmy),
            (false, true) => Ok(DateOrder::Mdy),
            (false, false) if has_dots => Ok(DateOrder::Dmy),
            (false, false) => Err(NEEDS_DATE_ORDER),
            (true, true) => Err("can be read with the day or with the month first, and the column has both orders: \
                                 write its dates like 2026-01-31"),
        }
    }
}

/// Whether a text is like `46031.5208`, which a spreadsheet saves for a date whose cell has the format of a number.
pub fn is_serial(text: &str) -> bool {
    let (days, fraction) = text.split_once(['.', ',']).unwrap_or((text, ""));
    days.parse().is_ok_and(|days| SERIALS.contains(&days)) && fraction.bytes().all(|byte| byte.is_ascii_digit())
}

/// Reads ISO 8601.
fn of_iso(text: &str) -> Option<Time> {
    parse_instant(text).map(Time::Instant).or_else(|_| text.parse().map(Time::Local)).ok()
}

/// Converts a text to lower case, and removes its weekday, its commas, and what else no form has.
fn normalized(text: &str) -> String {
    let text = text.to_ascii_lowercase().replace("september", "sep").replace("sept", "sep").replace("gmt", "utc");
    let words = text.split(|c: char| c.is_whitespace() || c == ',');
    let words = words.filter(|word| !["", "at", "@", "-"].contains(word)).map(without_ordinal);
    let text = Vec::from_iter(words).join(" ");

    prefixes(WEEKDAYS, &text).next().map_or(text.as_str(), |(_, rest)| rest).to_owned()
}

/// Turns a word like `17th` into its number.
fn without_ordinal(word: &str) -> &str {
    let number = ["st", "nd", "rd", "th"].iter().find_map(|end| word.strip_suffix(end));
    number.filter(|number| number.parse::<u8>().is_ok()).unwrap_or(word)
}

/// What a form has read at the start of a text, and the rest of that text.
type Prefix<'t> = (BrokenDownTime, &'t str);

/// The readings of the start of `text` by those of the `forms` that fit it.
fn prefixes<'t>(forms: &'static [&str], text: &'t str) -> impl Iterator<Item = Prefix<'t>> {
    let read = forms.iter().filter_map(move |form| BrokenDownTime::parse_prefix(form, text).ok());
    read.map(|(time, length)| (time, &text[length..]))
}

/// The date at the start of `text`, if its year has four digits.
fn date<'t>(forms: &'static [&str], text: &'t str) -> Option<Prefix<'t>> {
    prefixes(forms, text).find(|(date, _)| date.year() >= Some(1000))
}

fn has_short_year(text: &str) -> bool {
    let mut dates = [DATES, DAY_FIRST, MONTH_FIRST].into_iter().flat_map(|forms| prefixes(forms, text));
    let has_long_number = text.split(|c: char| !c.is_ascii_digit()).any(|number| number.len() >= 4);
    !has_long_number && dates.any(|(_, rest)| rest.is_empty() || rest.starts_with(' '))
}

/// Whether a date that begins with a number is written like `1.2.2026`.
fn has_dots(date: &str) -> bool {
    date.trim_start_matches(|c: char| c.is_ascii_digit()).starts_with('.')
}

/// Joins a `date` with the time and the offset in the `rest` of its text. A local time loses its fraction of a second.
fn time_on(date: &BrokenDownTime, rest: &str) -> Option<Time> {
    let day = date.to_date().ok()?;
    let (clock, offset) = match rest.trim_start_matches([' ', 't', ':', '_', '.']) {
        "" => (jiff::civil::Time::midnight(), None),
        rest => {
            let (clock, zone) = prefixes(CLOCKS, rest).next()?;
            let offset = if zone.is_empty() { None } else { Some(offset_in(zone)?) };
            (clock.to_time().ok()?, offset)
        }
    };

    of_iso(&match offset {
        Some(offset) => format!("{day}T{clock}{offset}"),
        None => format!("{day}T{clock:.0}"),
    })
}

/// Reads `z`, `utc`, or an offset like `+01:00`, `utc+0100` or `+0000 utc`.
fn offset_in(zone: &str) -> Option<Offset> {
    match zone.trim_start().trim_start_matches("utc").trim_start() {
        "" | "z" => Some(Offset::UTC),
        offset => prefixes(OFFSETS, offset).find(|(_, rest)| ["", " utc"].contains(rest))?.0.offset(),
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
        for text in [
            "17 Mar 2026",
            "17-MAR-2026",
            "Mar 17, 2026",
            "March 17th 2026",
            "Tue, 17. Mar. 2026",
            "2026/3/17",
            "Tuesday, March 17, 2026",
            "17. 3. 2026",
            "2026. 03. 17.",
            "17-03-2026",
            "2026 Mar 17",
            "2026 March 17",
            "17/March/2026",
            "Mar-17-2026",
        ] {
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
            "2026/08/01 - 14:20:00",
            "Aug 1, 2026, 2:20\u{202f}PM",
            "1 Aug 2026 17:50:00 +0530",
        ] {
            assert_eq!(last_of(&[text], None).as_deref(), Ok("2026-08-01T14:20"), "{text}");
        }
        for text in [
            "30 Feb 2026",
            "17 Mai 2026",
            "Mar 2026",
            "17 Mar 26",
            "13/13/2026",
            "2026-08-01 12:20 EST",
            "1746800400",
            "17/3/26",
            "26-03-17",
            "17/3/20261",
            "2026-08-01 +02:00",
            "2026-08-01 09:30 +01:00 soon",
            "8/21/2026 9:30 +01:00 PM",
        ] {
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

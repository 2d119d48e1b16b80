//! Time zones and local times: where the periods of a calendar begin.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use jiff::Timestamp;
use jiff::civil::{DateTime, date};
use jiff::tz::{TimeZone, TimeZoneDatabase};
use parking_lot::Mutex;

/// Why a time zone or a time could not be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TimeError {
    /// The time zone database has no such name.
    #[error("time zone {0:?} is not known: write its IANA name, like \"Europe/Berlin\", \"Asia/Tokyo\" or \"UTC\"")]
    Zone(String),
    /// Not a date with an optional time of day.
    #[error("{0:?} is not a local time like \"2026-01-31T00:00\" or \"2026-01-31\", without an offset")]
    Local(String),
    /// Not a time of RFC 3339.
    #[error("{0:?} is not a time with an offset like \"2026-01-31T00:00:00Z\", from 1971 to 2499")]
    Instant(String),
}

fn shown(text: &str) -> String {
    text.chars().take(64).collect()
}

/// A time zone of the IANA database that is built into the binary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Zone(TimeZone);

impl Default for Zone {
    fn default() -> Self {
        Self(TimeZone::UTC)
    }
}

impl Zone {
    /// The name in the database.
    #[must_use]
    pub fn name(&self) -> &str {
        self.0.iana_name().unwrap_or("UTC")
    }

    /// The second since the Unix epoch at which the zone's clocks show `time`. A time that the clocks skip moves
    /// forward by the length of the gap. If the clocks show a time twice, the first occurrence counts.
    pub(super) fn second_of(&self, time: DateTime) -> Option<i64> {
        self.0.to_ambiguous_timestamp(time).compatible().ok().map(Timestamp::as_second)
    }

    /// The milliseconds since the Unix epoch at which the zone's clocks show `time`. `None` before the epoch.
    #[must_use]
    pub fn instant_of(&self, time: LocalTime) -> Option<u64> {
        Some(u64::try_from(self.second_of(time.0)?).ok()? * 1000)
    }

    /// What the zone's clocks show at `millis` since the Unix epoch, rounded down to the second.
    #[must_use]
    pub fn local_time_at(&self, millis: u64) -> Option<LocalTime> {
        let time = Timestamp::from_second(i64::try_from(millis / 1000).ok()?).ok()?;
        Some(LocalTime(self.0.to_datetime(time)))
    }
}

impl FromStr for Zone {
    type Err = TimeError;

    /// Reads a name, whatever its case. A space may stand for `_`.
    fn from_str(text: &str) -> Result<Self, TimeError> {
        // the rules of a zone take kilobytes, so all calendars share them
        static READ: Mutex<BTreeMap<String, Zone>> = Mutex::new(BTreeMap::new());
        let name = text.trim().replace(' ', "_").to_ascii_lowercase();
        let mut read = READ.lock();
        if let Some(zone) = read.get(&name) {
            return Ok(zone.clone());
        }
        let zone = TimeZoneDatabase::bundled().get(&name).ok().filter(|zone| !zone.is_unknown());
        let zone = Self(zone.ok_or_else(|| TimeError::Zone(shown(text)))?);
        Ok(read.entry(name).or_insert(zone).clone())
    }
}

/// A date and a time of day, to the second, in no particular zone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LocalTime(pub(super) DateTime);

impl Default for LocalTime {
    /// Midnight on January 1, 2024, which begins both a year and a week (it is a Monday).
    fn default() -> Self {
        Self(date(2024, 1, 1).at(0, 0, 0, 0))
    }
}

impl FromStr for LocalTime {
    type Err = TimeError;

    /// Reads `2026-01-31T08:30:00`. The seconds or the whole time may be missing, and a space may replace the `T`.
    fn from_str(text: &str) -> Result<Self, TimeError> {
        // jiff's parser would silently ignore an offset or a time zone, so such a text is rejected here.
        let has_offset = text.contains(['+', '[']) || text.matches('-').count() != 2;
        let malformed = || TimeError::Local(shown(text));
        let time = text.trim().parse::<DateTime>().map_err(|_| malformed())?;
        let is_supported = time.subsec_nanosecond() == 0 && (1900..2500).contains(&time.year());
        if has_offset || !is_supported {
            return Err(malformed());
        }
        Ok(Self(time))
    }
}

impl fmt::Display for LocalTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = self.0.to_string();
        f.write_str(text.strip_suffix(":00").unwrap_or(&text))
    }
}

/// Where the periods of a calendar begin.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Anchor {
    /// The time zone.
    pub zone: Zone,
    /// The start of any one period.
    pub starts: LocalTime,
}

/// Reads a time of RFC 3339, and returns the milliseconds since the Unix epoch.
///
/// # Errors
/// [`TimeError::Instant`].
pub fn parse_instant(text: &str) -> Result<u64, TimeError> {
    const YEARS: std::ops::Range<i64> = 31_536_000_000..16_725_225_600_000;
    let millis = text.trim().parse::<Timestamp>().ok().map(Timestamp::as_millisecond);
    millis.filter(|millis| YEARS.contains(millis)).map(i64::unsigned_abs).ok_or_else(|| TimeError::Instant(shown(text)))
}

/// Writes milliseconds since the Unix epoch as a time of RFC 3339, in UTC.
#[must_use]
pub fn format_instant(millis: u64) -> String {
    let time = i64::try_from(millis).ok().and_then(|millis| Timestamp::from_millisecond(millis).ok());
    time.unwrap_or(Timestamp::MAX).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zones_are_read_as_people_type_them_and_unknown_ones_are_rejected() {
        for (text, name) in [("asia/tokyo", "Asia/Tokyo"), (" America/New York ", "America/New_York"), ("utc", "UTC")] {
            assert_eq!(text.parse::<Zone>().expect("a zone").name(), name);
        }
        for text in ["", "Berlin", "Europe/Berln", "PST", "+09:00", "Etc/Unknown", "../etc/passwd"] {
            assert_eq!(text.parse::<Zone>(), Err(TimeError::Zone(text.to_owned())));
        }
    }

    #[test]
    fn a_local_time_has_no_offset() {
        for (text, shown) in [
            ("2026-01-31", "2026-01-31T00:00"),
            ("2026-01-31 08:30", "2026-01-31T08:30"),
            ("2026-01-31t08:30:15", "2026-01-31T08:30:15"),
        ] {
            assert_eq!(text.parse::<LocalTime>().expect("a time").to_string(), shown);
        }
        for text in ["2026-02-30", "31.01.2026", "2026-01-31T00:00Z", "2026-01-31T00:00+01:00", "2026-01-31T00:00-05"] {
            assert_eq!(text.parse::<LocalTime>(), Err(TimeError::Local(text.to_owned())));
        }
    }

    #[test]
    fn an_instant_needs_an_offset() {
        let millis = parse_instant("2026-01-31T09:00:00+09:00").expect("a time");
        assert_eq!(format_instant(millis), "2026-01-31T00:00:00Z");
        assert!(parse_instant("2026-01-31T09:00:00").is_err() && parse_instant("1970-01-01T00:00:00Z").is_err());
    }
}

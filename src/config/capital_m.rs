//! Rates like `50000/M` and durations like `1M`, whose unit people write for minutes and for months.

use spillgate_core::rate::{Rate, parse_duration};
use spillgate_toml::shorten;

use crate::text::in_words;

/// How a rate that ends in `M` is read.
pub(crate) struct CapitalM {
    /// The rate with its unit spelled out.
    pub spelled: String,
    pub rate: Rate,
    /// Says how the rate was read, and what to write instead.
    pub warning: String,
}

impl CapitalM {
    /// Reads `M` as months under a calendar window, and else as minutes. Returns `None` for any other rate.
    pub fn read(text: &str, is_calendar: bool) -> Option<Self> {
        let before = text.trim().strip_suffix('M').filter(|before| !before.ends_with(char::is_alphabetic))?;
        let reading = |unit: &str| {
            let spelled = format!("{before}{unit}");
            Some((spelled.parse::<Rate>().ok()?, spelled))
        };
        let minutes = reading("min")?;
        let months = reading("month")?;
        let ((rate, spelled), (_, other)) = if is_calendar { (months, minutes) } else { (minutes, months) };
        let [given, read, other] = [text, &spelled, &other].map(shorten);
        let warning = format!("rate {given:?} is read as {read:?}, not as {other:?}: write the one that you mean");
        Some(Self { spelled, rate, warning })
    }
}

/// Says how a duration with the unit `M` is read. Returns `None` for any other text.
pub(crate) fn duration_warning(text: &str) -> Option<String> {
    if !text.split(|c: char| !c.is_alphabetic()).any(|unit| unit == "M") {
        return None;
    }

    let time = in_words(parse_duration(text).ok()?);
    Some(format!(
        "{:?} is read as {time}, because M is not a month: write m for minutes, or days like 30d",
        shorten(text)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_algorithm_decides_between_minutes_and_months() {
        for (text, minutes, months) in [
            ("50000/M", "50000/m", "50000/month"),
            (" 5M / M ", "5000000/m", "5000000/month"),
            ("9 per M", "9/m", "9/month"),
            ("9/3M", "9/3m", "9/quarter"),
            ("9/2 M", "9/2m", "9/2months"),
        ] {
            let read = |is_calendar| CapitalM::read(text, is_calendar).unwrap().rate.to_string();
            assert_eq!([read(false), read(true)], [minutes, months]);
        }
    }

    #[test]
    fn only_durations_with_the_unit_capital_m_have_a_warning() {
        for (text, time) in
            [("1M", "1 minute"), (" 6 M ", "6 minutes"), ("1h30M", "90 minutes"), ("0.5M", "30 seconds")]
        {
            assert!(duration_warning(text).unwrap().contains(&format!("is read as {time},")), "{text}");
        }
        for text in ["1m", "1MIN", "1Ms", "1H", "M", "2027-01-31T09:30:00Z", ""] {
            assert_eq!(duration_warning(text), None);
        }
    }

    #[test]
    fn rates_without_a_capital_m_are_not_reinterpreted() {
        for text in ["5/m", "5M/d", "5/MIN", "5/Month", "5 RPM", "5/1h 30M", "5M", "many/M", ""] {
            assert!(CapitalM::read(text, true).is_none(), "{text}");
        }
    }
}

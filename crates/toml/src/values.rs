//! Reads single values in the forms that people write. The functions return `None` or a [`Rejection`] for an invalid
//! value.

use std::ops::RangeInclusive;

use spillgate_core::rate::{Rate, parse_duration, parse_tokens};
use spillgate_core::time::Nanos;
use toml::de::DeValue;

use crate::wording::{nearest, one_of, shorten};

/// Why a value is rejected: a message that names the value, or `None` if it only has the wrong form for its key.
pub type Rejection = Option<String>;

/// What [`rate`] accepts, to follow "must be" in messages.
pub const RATE: &str = "a rate like \"100/s\", \"5000/m\", \"1M/d\" or \"10/10s\"";
/// What [`fraction`] accepts, to follow "must be" in messages.
pub const FRACTION: &str = "a part from 0% to 100% like \"20%\" or 0.2";

/// A duration like `"10ms"`.
#[must_use]
pub fn duration(value: &DeValue<'_>) -> Option<Nanos> {
    parse_duration(value.as_str()?).ok()
}

/// A rate like `"100/s"`.
///
/// # Errors
/// The message of `spillgate-core`, or `None` if the value is no text.
pub fn rate(value: &DeValue<'_>) -> Result<Rate, Rejection> {
    value.as_str().ok_or(None)?.parse::<Rate>().map_err(|error| Some(error.to_string()))
}

/// A whole number within `range`. It may be in quotes, because templates often quote the values that they fill in.
#[must_use]
pub fn count(value: &DeValue<'_>, range: RangeInclusive<u64>) -> Option<u64> {
    let count = match value {
        DeValue::Integer(n) => u64::from_str_radix(n.as_str(), n.radix()).ok(),
        DeValue::String(text) => parse_tokens(text),
        _ => None,
    };
    count.filter(|n| range.contains(n))
}

/// A whole number that may be negative.
#[must_use]
pub fn integer(value: &DeValue<'_>) -> Option<i64> {
    let DeValue::Integer(n) = value else { return None };
    i64::from_str_radix(n.as_str(), n.radix()).ok()
}

/// Any finite number.
#[must_use]
pub fn number(value: &DeValue<'_>) -> Option<f64> {
    match value {
        DeValue::Float(f) => f.as_str().parse().ok().filter(|f: &f64| f.is_finite()),
        _ => integer(value).map(|n| n as f64),
    }
}

/// A fraction from 0 to 1, like `"5%"`, `0.05` or `1`.
#[must_use]
pub fn fraction(value: &DeValue<'_>) -> Option<f64> {
    let part = match value {
        DeValue::String(text) => text.trim().strip_suffix('%')?.trim_end().parse::<f64>().ok()? / 100.0,
        _ => number(value)?,
    };
    (0.0..=1.0).contains(&part).then_some(part)
}

/// One of `words`, as its index.
///
/// # Errors
/// A message with the word that was probably meant, or `None` if no word is similar.
pub fn choice(key: &str, value: &DeValue<'_>, words: &[&str]) -> Result<usize, Rejection> {
    let text = value.as_str().ok_or(None)?;
    words.iter().position(|word| *word == text).ok_or_else(|| {
        let near = nearest(text, words.iter().copied())?;
        Some(format!("{key} \"{}\" must be {}; did you mean \"{near}\"?", shorten(text), one_of(words)))
    })
}

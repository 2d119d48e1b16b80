//! Rates: a number of tokens in each period.

mod text;

use std::fmt;
use std::str::FromStr;

use crate::model::time::Nanos;

/// The largest capacity of a limit, in tokens.
pub const CAPACITY_MAX: u64 = 1_000_000_000_000;

/// The longest period of a rate: about 100 years.
pub const PERIOD_MAX: Nanos = Nanos::from_secs(36_500 * 86_400);
/// The shortest period of a rate: one millisecond.
pub const PERIOD_MIN: Nanos = Nanos::from_millis(1);

/// The most tokens that may be held at once.
pub const CONCURRENCY_MAX: u64 = 1_000_000;
/// The period that stands for "at once" in a concurrency limit. It is longer than the period of any real rate.
const AT_ONCE: Nanos = PERIOD_MAX.times(5);

/// A number of tokens in each period, or a number of tokens that may be held at once.
///
/// `60/m` and `1/s` are different rates, because a window is one period long.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Rate {
    tokens: u64,
    period: Nanos,
    /// The length of the period in calendar months, or 0 if its length is fixed.
    months: u16,
}

/// Why a rate or a duration could not be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RateError {
    /// Not of the form of a rate.
    #[error("rate {0:?} is not like \"100/s\", \"5000/m\", \"1M/d\", \"10/10s\" or \"unlimited\"")]
    Rate(String),
    /// The number of tokens is out of range.
    #[error("rate {0:?} must give from 1 to {CAPACITY_MAX} tokens a period")]
    Tokens(String),
    /// The concurrency is out of range.
    #[error("concurrency {0} must be from 0 to {CONCURRENCY_MAX}")]
    Concurrency(u64),
    /// Not a whole number of tokens, or a number whose point or comma may separate thousands.
    #[error("rate {text:?} must give a whole number of tokens: write {fix}")]
    Fraction {
        /// The rate.
        text: String,
        /// What to write instead.
        fix: String,
    },
    /// The period is out of range.
    #[error("the period of rate {0:?} must be from {PERIOD_MIN} to {PERIOD_MAX}")]
    Period(String),
    /// Months and years have no fixed length.
    #[error("{0:?} has no fixed length: write 30d for a month, 365d for a year")]
    Calendar(String),
    /// The period of a rate has the unit `M`, which people write for minutes and for months.
    #[error("rate {0:?} has the unit M, which could mean a minute or a month: write min or month")]
    AmbiguousRate(String),
    /// A duration has the unit `M`.
    #[error("{0:?} has the unit M, which could mean minutes or months: write m for minutes, or days like 30d")]
    AmbiguousDuration(String),
    /// Not of the form of a duration.
    #[error("duration {0:?} is not like \"10ms\", \"1.5s\", \"1m\", \"2h\" or \"1d\"")]
    Duration(String),
    /// A duration of more than 2^64 nanoseconds.
    #[error("duration {0:?} is too long, at most 213503d can be told")]
    TooLong(String),
}

impl Rate {
    /// Grants everything.
    pub const UNLIMITED: Self = Self { tokens: u64::MAX, period: Nanos::SECOND, months: 0 };

    /// Whether the rate grants nothing at all.
    #[must_use]
    pub const fn is_blocked(self) -> bool {
        self.tokens == 0
    }

    /// Whether the rate grants everything.
    #[must_use]
    pub const fn is_unlimited(self) -> bool {
        self.tokens == u64::MAX
    }

    /// Whether the rate is blocked or unlimited, so that decisions don't depend on usage. A metered rule may still
    /// count the tokens.
    #[must_use]
    #[inline]
    pub const fn is_blocked_or_unlimited(self) -> bool {
        self.is_blocked() || self.is_unlimited()
    }

    /// `tokens` (1 to [`CAPACITY_MAX`]) every `period` ([`PERIOD_MIN`] to [`PERIOD_MAX`]).
    ///
    /// # Errors
    /// [`RateError`] if `tokens` or `period` is out of range.
    pub fn new(tokens: u64, period: Nanos) -> Result<Self, RateError> {
        let text = || format!("{tokens}/{period}");
        if tokens == 0 || tokens > CAPACITY_MAX {
            return Err(RateError::Tokens(text()));
        }
        if period < PERIOD_MIN || period > PERIOD_MAX {
            return Err(RateError::Period(text()));
        }
        Ok(Self { tokens, period, months: 0 })
    }

    /// `tokens` every `months` calendar months.
    ///
    /// # Errors
    /// [`RateError`] if `tokens` or `months` is out of range.
    pub fn monthly(tokens: u64, months: u64) -> Result<Self, RateError> {
        let days = (months / 12).saturating_mul(365).saturating_add(months % 12 * 30);
        Ok(Self { months: months as u16, ..Self::new(tokens, Nanos::from_secs(86_400).times(days))? })
    }

    /// The length of the period in calendar months, or 0 if its length is fixed.
    #[must_use]
    pub const fn months(self) -> u16 {
        self.months
    }

    /// The same period with another number of tokens.
    #[must_use]
    #[doc(hidden)]
    pub const fn with_tokens(self, tokens: u64) -> Self {
        Self { tokens, ..self }
    }

    /// A concurrency: leases may hold `tokens` tokens at once, and the tokens are not refilled over time.
    ///
    /// # Errors
    /// [`RateError::Concurrency`].
    pub const fn at_once(tokens: u64) -> Result<Self, RateError> {
        if tokens > CONCURRENCY_MAX {
            Err(RateError::Concurrency(tokens))
        } else {
            Ok(Self { tokens, period: AT_ONCE, months: 0 })
        }
    }

    /// The tokens that may be held at once, if this rate is a concurrency.
    #[must_use]
    pub const fn concurrency(self) -> Option<u64> {
        if self.period.0 == AT_ONCE.0 { Some(self.tokens) } else { None }
    }

    /// The number of tokens in each period.
    #[must_use]
    pub const fn tokens(self) -> u64 {
        self.tokens
    }

    /// The period. A month counts as 30 days, and a year as 365.
    #[must_use]
    pub const fn period(self) -> Nanos {
        self.period
    }

    /// Tokens per second, for estimates and reports.
    #[must_use]
    pub fn per_second(self) -> f64 {
        self.tokens as f64 / self.period.as_secs_f64()
    }

    /// The time in which the rate yields `tokens`, rounded up.
    #[must_use]
    pub fn time_for(self, tokens: u64) -> Nanos {
        let time = (u128::from(tokens) * u128::from(self.period.0)).div_ceil(u128::from(self.tokens.max(1)));
        Nanos(u64::try_from(time).unwrap_or(u64::MAX))
    }
}

impl fmt::Display for Rate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_unlimited() {
            return f.write_str("unlimited");
        }
        if let Some(tokens) = self.concurrency() {
            return write!(f, "{tokens} at once");
        }
        let period = match self.months {
            0 => self.period.to_string(),
            1 => "month".to_owned(),
            3 => "quarter".to_owned(),
            12 => "year".to_owned(),
            months => format!("{months}months"),
        };
        write!(
            f,
            "{}/{}",
            self.tokens,
            period.strip_prefix('1').filter(|u| !u.starts_with(char::is_numeric)).unwrap_or(&period)
        )
    }
}

impl FromStr for Rate {
    type Err = RateError;

    /// Reads `"100/s"`, `"5 per 15 minutes"`, `"10,000/day"`, `"100k/month"` and `"100 rps"`. `"0/s"` grants nothing,
    /// and `"unlimited"` grants everything. `"4 at once"` is a concurrency.
    fn from_str(text: &str) -> Result<Self, RateError> {
        let at_once = text.trim().strip_suffix("at once").and_then(parse_tokens);
        at_once.map_or_else(|| text::read_rate(text), Self::at_once)
    }
}

/// Reads `"10ms"`, `"1.5s"`, `"15 minutes"`, `"1h 30m"`; `"0"` needs no unit.
///
/// # Errors
/// [`RateError`] with the text.
pub fn parse_duration(text: &str) -> Result<Nanos, RateError> {
    text::read_duration(text)
}

/// Reads a whole number of tokens: `"1000"`, `"1_000"`, `"1,000"`.
#[must_use]
pub fn parse_tokens(text: &str) -> Option<u64> {
    text::whole_number(text.trim())?.parse().ok()
}

/// Returns the greatest common divisor. At least one of the numbers must not be zero.
pub(crate) const fn greatest_common_divisor(mut a: u64, mut b: u64) -> u64 {
    while b != 0 {
        let remainder = a % b;
        a = b;
        b = remainder;
    }
    a
}

#[cfg(test)]
mod tests;

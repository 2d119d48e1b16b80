//! Amounts of tokens, exact to a millionth.

use std::iter::Sum;
use std::ops::{Add, AddAssign, Neg, Sub, SubAssign};

use bincode::{Decode, Encode};

const MILLION: i64 = 1_000_000;

/// An amount of tokens. A debt is negative.
///
/// Arithmetic saturates, because callers can charge a key without bound.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Amount(i64);

impl Amount {
    /// No tokens.
    pub const ZERO: Self = Self(0);
    /// One token.
    pub const TOKEN: Self = Self(MILLION);
    /// More than any limit holds.
    pub const MAX: Self = Self(i64::MAX);
    /// A slice may lack this much and still grant, so that the rounding of pieces and refills never costs a whole token.
    /// It goes into debt by the difference.
    pub const SLACK: Self = Self(20);

    /// That many whole tokens.
    #[must_use]
    #[inline]
    pub const fn tokens(tokens: u64) -> Self {
        const MOST: u64 = (i64::MAX / MILLION).cast_unsigned();
        if tokens > MOST { Self::MAX } else { Self(tokens.cast_signed() * MILLION) }
    }

    /// That many millionths of a token.
    #[must_use]
    pub const fn from_millionths(millionths: i64) -> Self {
        Self(millionths)
    }

    /// That many tokens, rounded to a millionth.
    #[must_use]
    pub fn from_f64(tokens: f64) -> Self {
        Self((tokens * MILLION as f64).round() as i64)
    }

    /// The amount in millionths of a token.
    #[must_use]
    pub const fn millionths(self) -> i64 {
        self.0
    }

    /// The amount in tokens, for estimates and reports.
    #[must_use]
    pub fn as_f64(self) -> f64 {
        self.0 as f64 / MILLION as f64
    }

    /// Whole tokens, rounded down. An amount that lacks no more than [`Self::SLACK`] of the next token is rounded up.
    #[must_use]
    #[inline]
    pub const fn floor(self) -> i64 {
        self.0.saturating_add(Self::SLACK.0).div_euclid(MILLION)
    }

    /// Whole tokens, rounded up; 0 for a debt. An excess of no more than [`Self::SLACK`] is dropped.
    #[must_use]
    pub const fn ceil(self) -> u64 {
        if self.0 <= Self::SLACK.0 { 0 } else { (self.0 - Self::SLACK.0).cast_unsigned().div_ceil(MILLION as u64) }
    }

    /// Whether the amount suffices for `need`, apart from [`Self::SLACK`].
    #[must_use]
    #[inline]
    pub fn covers(self, need: Self) -> bool {
        self + Self::SLACK >= need
    }

    /// The amount times `numerator / denominator`, rounded toward zero. The denominator must not be 0.
    #[must_use]
    pub fn scaled(self, numerator: u32, denominator: u32) -> Self {
        let scaled = i128::from(self.0) * i128::from(numerator) / i128::from(denominator);
        Self(scaled.clamp(i64::MIN.into(), i64::MAX.into()) as i64)
    }
}

impl Add for Amount {
    type Output = Self;

    #[inline]
    fn add(self, other: Self) -> Self {
        Self(self.0.saturating_add(other.0))
    }
}

impl Sub for Amount {
    type Output = Self;

    #[inline]
    fn sub(self, other: Self) -> Self {
        Self(self.0.saturating_sub(other.0))
    }
}

impl Neg for Amount {
    type Output = Self;

    fn neg(self) -> Self {
        Self(self.0.saturating_neg())
    }
}

impl AddAssign for Amount {
    #[inline]
    fn add_assign(&mut self, other: Self) {
        *self = *self + other;
    }
}

impl SubAssign for Amount {
    #[inline]
    fn sub_assign(&mut self, other: Self) {
        *self = *self - other;
    }
}

impl Sum for Amount {
    #[inline]
    fn sum<I: Iterator<Item = Self>>(amounts: I) -> Self {
        amounts.fold(Self::ZERO, Add::add)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounding_ignores_the_slack() {
        let near = |millionths| Amount::tokens(3) + Amount::from_millionths(millionths);
        assert_eq!([-21, -20, 20, 21].map(|off| near(off).floor()), [2, 3, 3, 3]);
        assert_eq!([-21, -20, 20, 21].map(|off| near(off).ceil()), [3, 3, 3, 4]);
        assert_eq!(((-near(21)).floor(), (-near(0)).ceil()), (-4, 0));
    }

    #[test]
    fn large_amounts_saturate() {
        assert_eq!(Amount::tokens(u64::MAX), Amount::MAX);
        assert_eq!(Amount::MAX.scaled(3, 2) + Amount::TOKEN, Amount::MAX);
    }
}

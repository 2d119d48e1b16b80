//! Amounts of tokens, with their fractions.

use std::iter::Sum;
use std::ops::{Add, AddAssign, Neg, Sub, SubAssign};

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};

const MILLION: i64 = 1_000_000;
/// The largest amount that is exact to a millionth, in millionths.
const FINE_MAX: i64 = 5_000_000_000_000 * MILLION;

/// An amount of tokens. A debt is negative.
///
/// Up to five trillion tokens, which is more than any limit holds, the inner number is in millionths of a token. Beyond
/// that, each further unit stands for a whole token. So eight bytes hold even a very large usage exactly, such as
/// traffic that is billed by the byte. Arithmetic saturates, because callers can charge a key without bound.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Amount(i64);

impl Amount {
    /// No tokens.
    pub const ZERO: Self = Self(0);
    /// One token.
    pub const TOKEN: Self = Self(MILLION);
    /// More than any limit holds. This is the largest amount that can be encoded, see [`Self::excess`].
    pub const AMPLE: Self = Self::from_millionths(i64::MAX);
    /// The tolerance for rounding errors: 20 millionths of a token.
    ///
    /// A slice may lack this much and still grant a request. It then goes into debt by the difference. Without the
    /// tolerance, a slice that rounding has left at 0.999999 tokens would deny a request for one token.
    pub const SLACK: Self = Self(20);

    /// That many whole tokens.
    #[must_use]
    #[inline]
    pub const fn tokens(tokens: u64) -> Self {
        const FINE_TOKENS_MAX: u64 = (FINE_MAX / MILLION).cast_unsigned();
        if tokens > FINE_TOKENS_MAX {
            Self::narrow(tokens as i128 * MILLION as i128)
        } else {
            Self(tokens.cast_signed() * MILLION)
        }
    }

    /// That many millionths of a token.
    #[must_use]
    #[inline]
    pub const fn from_millionths(millionths: i64) -> Self {
        if Self(millionths).is_small() { Self(millionths) } else { Self::narrow(millionths as i128) }
    }

    /// That many tokens, rounded to a millionth.
    #[must_use]
    pub fn from_f64(tokens: f64) -> Self {
        Self::from_millionths((tokens * MILLION as f64).round() as i64)
    }

    /// Whether the fast arithmetic applies. The inner number is then in millionths of a token, and so is its sum with
    /// any other small amount.
    #[inline]
    const fn is_small(self) -> bool {
        self.0.wrapping_add(1 << 61).cast_unsigned() < 1 << 62
    }

    /// The amount in millionths of a token, however large it is.
    const fn wide(self) -> i128 {
        let fine = clamp(self.0 as i128, FINE_MAX);
        fine + (self.0 as i128 - fine) * MILLION as i128
    }

    /// The amount that is nearest to that many millionths of a token.
    #[cold]
    const fn narrow(millionths: i128) -> Self {
        let fine = clamp(millionths, FINE_MAX);
        let token = MILLION as i128;
        Self(clamp(fine + (millionths - fine + token / 2).div_euclid(token), i64::MAX) as i64)
    }

    /// The amount in millionths of a token, but no more than [`Self::AMPLE`].
    #[must_use]
    #[inline]
    pub const fn millionths(self) -> i64 {
        if self.is_small() { self.0 } else { clamp(self.wide(), i64::MAX) as i64 }
    }

    /// The whole tokens by which the amount exceeds [`Self::AMPLE`].
    ///
    /// The encoding of an amount saturates at that value, so messages and files carry the excess as a separate number.
    #[must_use]
    pub fn excess(self) -> u64 {
        (self - Self::AMPLE).ceil()
    }

    /// The amount in tokens, for estimates and reports.
    #[must_use]
    pub fn as_f64(self) -> f64 {
        if self.is_small() { self.0 as f64 / MILLION as f64 } else { self.floor() as f64 }
    }

    /// Whole tokens, rounded down. An amount that lacks no more than [`Self::SLACK`] of the next token is rounded up.
    #[must_use]
    #[inline]
    pub const fn floor(self) -> i64 {
        if self.is_small() {
            (self.0 + Self::SLACK.0).div_euclid(MILLION)
        } else {
            (self.wide() + Self::SLACK.0 as i128).div_euclid(MILLION as i128) as i64
        }
    }

    /// Whole tokens, rounded up; 0 for a debt. An excess of no more than [`Self::SLACK`] is dropped.
    #[must_use]
    pub const fn ceil(self) -> u64 {
        if self.0 <= Self::SLACK.0 { 0 } else { Self(-self.0).floor().unsigned_abs() }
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
        let scaled = self.wide() * i128::from(numerator) / i128::from(denominator);
        i64::try_from(scaled).map_or_else(|_| Self::narrow(scaled), Self::from_millionths)
    }

    /// The amount times `numerator / 2^31`, rounded down. The numerator must be at most 2^31.
    #[must_use]
    #[inline]
    pub const fn fraction(self, numerator: u32) -> Self {
        if self.is_small() {
            Self(((self.0 as i128 * numerator as i128) >> 31) as i64)
        } else {
            Self::narrow((self.wide() * numerator as i128) >> 31)
        }
    }

    #[cold]
    const fn add_large(self, other: Self) -> Self {
        Self::narrow(self.wide() + other.wide())
    }
}

/// Clamps `number` to the range `-most..=most`.
const fn clamp(number: i128, most: i64) -> i128 {
    if number.unsigned_abs() > most as u128 { number.signum() * most as i128 } else { number }
}

impl Encode for Amount {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        self.millionths().encode(encoder)
    }
}

impl<Context> Decode<Context> for Amount {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        i64::decode(decoder).map(Self::from_millionths)
    }
}

bincode::impl_borrow_decode!(Amount);

impl Add for Amount {
    type Output = Self;

    #[inline]
    fn add(self, other: Self) -> Self {
        if self.is_small() & other.is_small() { Self(self.0 + other.0) } else { self.add_large(other) }
    }
}

impl Sub for Amount {
    type Output = Self;

    #[inline]
    fn sub(self, other: Self) -> Self {
        if self.is_small() & other.is_small() { Self(self.0 - other.0) } else { self.add_large(-other) }
    }
}

impl Neg for Amount {
    type Output = Self;

    fn neg(self) -> Self {
        Self(-self.0)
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
    use proptest::prelude::*;

    use super::*;
    use crate::model::records::{decode, encode};

    #[test]
    fn rounding_ignores_the_slack() {
        let near = |millionths| Amount::tokens(3) + Amount::from_millionths(millionths);
        assert_eq!([-21, -20, 20, 21].map(|off| near(off).floor()), [2, 3, 3, 3]);
        assert_eq!([-21, -20, 20, 21].map(|off| near(off).ceil()), [3, 3, 3, 4]);
        assert_eq!(((-near(21)).floor(), (-near(0)).ceil()), (-4, 0));
    }

    #[test]
    fn amounts_saturate() {
        let most = Amount::tokens(u64::MAX);
        assert_eq!([most.scaled(3, 2), most + Amount::TOKEN, most - -most, -(-most - most)], [most; 4]);
    }

    #[test]
    fn the_encoding_is_in_millionths_and_leaves_out_the_excess() {
        let large = Amount::tokens(1 << 53);
        assert_eq!(encode(&Amount::tokens(6_000_000_000_000)), encode(&6_000_000_000_000_000_000_i64));
        assert_eq!([encode(&Amount::AMPLE), encode(&large)], [encode(&i64::MAX), encode(&i64::MAX)]);
        assert_eq!(decode(&encode(&large)).map(|read: Amount| read + Amount::tokens(large.excess())), Ok(large));
    }

    proptest! {
        #[test]
        fn whole_tokens_are_exact_at_any_size(a: u64, b: u64, shifts in (4..64u32, 4..64u32)) {
            let (a, b) = (a >> shifts.0, b >> shifts.1);
            let (one, other) = (Amount::tokens(a), Amount::tokens(b));
            prop_assert_eq!((one + other).ceil(), a + b);
            prop_assert_eq!((one - other).floor(), a.cast_signed() - b.cast_signed());
            prop_assert_eq!(one.cmp(&other), a.cmp(&b));
            prop_assert_eq!((one.scaled(4, 2).ceil(), (one + one).fraction(1 << 30)), (2 * a, one));
        }
    }
}

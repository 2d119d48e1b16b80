//! A share is a node's part of a limit. It is an integer, so that equal parts add up exactly.

use crate::model::amount::Amount;

/// A part of a limit; [`WHOLE`] is all of it. The shares of all nodes never add up to more.
pub type Share = u32;

/// All of a limit.
pub const WHOLE: Share = 1 << 31;

/// The part of `whole` that `share` stands for, rounded down.
#[must_use]
#[inline]
pub const fn part_of(whole: Amount, share: Share) -> Amount {
    whole.fraction(share)
}

/// The smallest share whose part of `whole` is at least `amount`.
#[must_use]
pub fn share_for(whole: Amount, amount: Amount) -> Share {
    let whole = whole.millionths();
    let amount = amount.millionths();
    let share = ((i128::from(amount.max(0)) << 31) + i128::from(whole) - 1) / i128::from(whole.max(1));
    Share::try_from(share).unwrap_or(WHOLE).min(WHOLE)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn share_for_is_the_smallest_share_that_fits(whole in 1..1_000_000_000_000_000_000i64, part in 0.0..=1.0f64) {
            let amount = ((whole as f64 * part) as i64).min(whole);
            let (whole, amount) = (Amount::from_millionths(whole), Amount::from_millionths(amount));
            let share = share_for(whole, amount);
            prop_assert!(part_of(whole, share) >= amount);
            prop_assert!(share == 0 || part_of(whole, share - 1) < amount);
        }
    }
}

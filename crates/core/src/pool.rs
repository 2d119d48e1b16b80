//! How keys share a bounded pool, such as the leases or the waiting requests of a node.

/// Whether a user of a pool for `most` items may add one. The user has `own` of the `all` items in the pool.
///
/// Nobody gets more items than are still free. So the first user gets half of the pool at most, the second a quarter,
/// and a new user finds room until the pool is full.
#[must_use]
pub const fn has_room(own: usize, all: usize, most: usize) -> bool {
    own < most.saturating_sub(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_greedy_user_leaves_half_of_the_rest() {
        let mut all = 0;
        for expected in [8, 4, 2, 1, 1, 0] {
            let own = (0..).take_while(|own| has_room(*own, all + own, 16)).count();
            assert_eq!(own, expected);
            all += own;
        }
    }
}

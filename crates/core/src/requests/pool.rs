//! How keys share a bounded pool, such as the leases or the waiting requests of a node.

/// Whether a user of a pool may add one more item. The pool has room for `most` items and holds `all`, of which `own`
/// belong to this user.
///
/// A user may add an item only while it has fewer items than are still free. So the first greedy user gets half of the
/// pool, the second a quarter, and a new user finds room until the pool is full.
#[must_use]
pub const fn has_room(own: usize, all: usize, most: usize) -> bool {
    own < most.saturating_sub(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_greedy_user_of_a_pool_leaves_half_of_the_rest() {
        let mut all = 0;
        for expected in [8, 4, 2, 1, 1, 0] {
            let own = (0..).take_while(|own| has_room(*own, all + own, 16)).count();
            assert_eq!(own, expected);
            all += own;
        }
    }
}

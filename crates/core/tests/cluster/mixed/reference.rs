//! A plain central limiter. Its quotas don't refill during a test, and its windows are fixed.

use std::collections::BTreeMap;

/// A limit's name and a key.
pub type Account = (&'static str, &'static str);

#[derive(Clone, Copy, Debug, Default)]
struct Usage {
    window: u64,
    used: i64,
    /// Tokens that the cluster may grant a second time until it has come to rest.
    doubtful: i64,
}

/// The usage of all keys.
#[derive(Debug, Default)]
pub struct Reference {
    /// The capacity of each limit, and the length of its window in nanoseconds.
    limits: BTreeMap<&'static str, (i64, u64)>,
    usage: BTreeMap<Account, Usage>,
}

impl Reference {
    /// Adds or changes a limit. Used tokens stay used.
    pub fn set_limit(&mut self, name: &'static str, capacity: u64, window: u64) {
        self.limits.insert(name, (capacity.cast_signed(), window));
    }

    pub fn capacity(&self, name: &str) -> i64 {
        self.limits[name].0
    }

    fn usage(&mut self, account: Account, wall: u64) -> &mut Usage {
        let (window, usage) = (wall / self.limits[account.0].1, self.usage.entry(account).or_default());
        if usage.window != window {
            *usage = Usage { window, ..Usage::default() };
        }
        usage
    }

    /// The tokens that are left. Negative in debt.
    pub fn left(&mut self, account: Account, wall: u64) -> i64 {
        self.capacity(account.0) - self.usage(account, wall).used
    }

    /// Takes tokens, or gives them back if `cost` is negative.
    pub fn take(&mut self, account: Account, wall: u64, cost: i64) {
        self.usage(account, wall).used += cost;
    }

    /// Takes the tokens of a grant, which must be within the limit.
    pub fn grant(&mut self, account: Account, wall: u64, cost: u64) {
        self.take(account, wall, cost.cast_signed());
        let (left, doubtful) = (self.left(account, wall), self.usage(account, wall).doubtful);
        assert!(left + doubtful >= 0, "{account:?} is {} tokens over, {doubtful} are explained", -left);
    }

    /// Allows that many tokens to be granted a second time, until [`Self::trust`].
    pub fn doubt(&mut self, account: Account, wall: u64, tokens: i64) {
        self.usage(account, wall).doubtful += tokens.max(0);
    }

    pub fn trust(&mut self) {
        self.usage.values_mut().for_each(|usage| usage.doubtful = 0);
    }

    pub fn reset(&mut self, account: Account) {
        self.usage.remove(&account);
    }
}

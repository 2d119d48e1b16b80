//! A plain central limiter. Its quotas don't refill during a test, and its windows are fixed, except for the
//! limit `expiring`.

use std::collections::BTreeMap;

/// A limit's name and a key.
pub type Account = (&'static str, &'static str);

const EXPIRING: &str = "expiring";

#[derive(Clone, Copy, Debug, Default)]
struct Usage {
    /// When the window of an expiring counter ends.
    ends: u64,
    used: i64,
    /// Tokens that the cluster may grant a second time until it has come to rest.
    doubtful: i64,
}

/// The usage of all keys.
#[derive(Debug, Default)]
pub struct Reference {
    /// The capacity of each limit, and the length of its window in nanoseconds.
    limits: BTreeMap<&'static str, (i64, u64)>,
    /// The usage in each fixed window, by the window's number. An expiring counter has only the number 0.
    usage: BTreeMap<(Account, u64), Usage>,
    /// Expiring counters whose first grant may have died with its node. Then the window begins with a later one.
    unsure: Vec<Account>,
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
        let window = if account.0 == EXPIRING { 0 } else { wall / self.limits[account.0].1 };
        let usage = self.usage.entry((account, window)).or_default();
        if account.0 == EXPIRING && usage.ends <= wall && usage.used > 0 {
            *usage = Usage { doubtful: usage.doubtful, ..Usage::default() };
        }
        usage
    }

    /// The tokens that are left. Negative in debt.
    pub fn left(&mut self, account: Account, wall: u64) -> i64 {
        self.capacity(account.0) - self.usage(account, wall).used
    }

    /// Takes tokens, or gives them back if `cost` is negative.
    pub fn take(&mut self, account: Account, wall: u64, cost: i64) {
        let (period, usage) = (self.limits[account.0].1, self.usage(account, wall));
        if account.0 == EXPIRING && usage.used == 0 {
            usage.ends = wall - wall % 1_000_000 + period;
        }
        usage.used += cost;
    }

    /// Takes the tokens of a grant, which must be within the limit.
    pub fn grant(&mut self, account: Account, wall: u64, cost: u64) {
        self.take(account, wall, cost.cast_signed());
        let (left, doubtful) = (self.left(account, wall), self.usage(account, wall).doubtful);
        assert!(
            left + doubtful >= 0 || self.unsure.contains(&account),
            "{account:?} is {} tokens over, {doubtful} are explained",
            -left
        );
    }

    /// Allows that many tokens to be granted a second time, until [`Self::trust`].
    pub fn doubt(&mut self, account: Account, wall: u64, tokens: i64) {
        self.usage(account, wall).doubtful += tokens.max(0);
    }

    /// Allows an expiring counter to have another window, until [`Self::trust`].
    pub fn doubt_window(&mut self, account: Account) {
        self.unsure.extend((account.0 == EXPIRING).then_some(account));
    }

    /// Whether the windows must end before the cluster can be compared.
    pub const fn is_unsure(&self) -> bool {
        !self.unsure.is_empty()
    }

    pub fn trust(&mut self) {
        self.unsure.clear();
        self.usage.values_mut().for_each(|usage| usage.doubtful = 0);
    }

    pub fn reset(&mut self, account: Account) {
        self.usage.retain(|(of, _), _| *of != account);
    }
}

//! Counts the denials of keys that keep their limit.
//!
//! A key keeps its limit if one central limiter would have denied none of its requests in the whole run.

use serde::{Deserialize, Serialize};

/// How the keys that keep their limit have fared.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WrongDenials {
    /// The requests of these keys that were denied.
    pub requests: u64,
    /// All requests of these keys.
    pub requests_within_limit: u64,
    /// How many of these keys had a request denied.
    pub keys: u64,
    /// How many keys keep their limit.
    pub keys_within_limit: u64,
    /// After the first crash: the denied requests of the key that has lost the largest part of its requests since.
    #[serde(default)]
    pub worst_key_refused: u64,
    /// All requests of that key in that time. 0 if no node has crashed, or none of these keys was denied since.
    #[serde(default)]
    pub worst_key_requests: u64,
}

/// What has become of one key's requests.
#[derive(Clone, Copy, Debug)]
pub(super) struct KeyRequests {
    pub all: u64,
    pub refused: u64,
    /// The requests that arrived after the first crash, and those of them that were denied.
    pub after_crash: u64,
    pub refused_after_crash: u64,
    pub keeps_limit: bool,
}

impl KeyRequests {
    pub const NONE: Self = Self { all: 0, refused: 0, after_crash: 0, refused_after_crash: 0, keeps_limit: true };
}

impl WrongDenials {
    pub(super) fn of(keys: impl Iterator<Item = KeyRequests>) -> Self {
        let mut sum = Self::default();
        for key in keys.filter(|key| key.all > 0 && key.keeps_limit) {
            sum.requests += key.refused;
            sum.requests_within_limit += key.all;
            sum.keys += u64::from(key.refused > 0);
            sum.keys_within_limit += 1;

            if percent(key.refused_after_crash, key.after_crash) > sum.worst_key_percent() {
                sum.worst_key_refused = key.refused_after_crash;
                sum.worst_key_requests = key.after_crash;
            }
        }
        sum
    }

    /// The largest part of its requests that one of these keys has lost after the first crash.
    #[must_use]
    pub fn worst_key_percent(self) -> f64 {
        percent(self.worst_key_refused, self.worst_key_requests)
    }

    /// The denied part of these keys' requests.
    #[must_use]
    pub fn requests_percent(self) -> f64 {
        percent(self.requests, self.requests_within_limit)
    }

    pub(super) fn keys_percent(self) -> f64 {
        percent(self.keys, self.keys_within_limit)
    }
}

fn percent(part: u64, whole: u64) -> f64 {
    100.0 * part as f64 / whole.max(1) as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_worst_key_keeps_its_limit_and_loses_the_largest_part_after_a_crash() {
        let keys = [(100, 20, true), (10, 5, true), (50, 49, false), (8, 1, true)];
        let keys = keys.map(|(after_crash, refused, keeps_limit)| KeyRequests {
            all: 1000,
            refused,
            after_crash,
            refused_after_crash: refused,
            keeps_limit,
        });

        let wrong = WrongDenials::of(keys.into_iter());
        assert_eq!((wrong.worst_key_refused, wrong.worst_key_requests), (5, 10));
    }
}

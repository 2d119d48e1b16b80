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
}

/// What has become of one key's requests.
#[derive(Clone, Copy, Debug)]
pub(super) struct KeyRequests {
    pub all: u64,
    pub refused: u64,
    pub keeps_limit: bool,
}

impl KeyRequests {
    pub const NONE: Self = Self { all: 0, refused: 0, keeps_limit: true };
}

impl WrongDenials {
    pub(super) fn of(keys: impl Iterator<Item = KeyRequests>) -> Self {
        let mut sum = Self::default();
        for key in keys.filter(|key| key.all > 0 && key.keeps_limit) {
            sum.requests += key.refused;
            sum.requests_within_limit += key.all;
            sum.keys += u64::from(key.refused > 0);
            sum.keys_within_limit += 1;
        }
        sum
    }

    pub(super) fn requests_percent(self) -> f64 {
        100.0 * self.requests as f64 / self.requests_within_limit.max(1) as f64
    }

    pub(super) fn keys_percent(self) -> f64 {
        100.0 * self.keys as f64 / self.keys_within_limit.max(1) as f64
    }
}

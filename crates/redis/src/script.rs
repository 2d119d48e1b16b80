//! The texts of the scripts.

use spillgate_core::internals::store::StoreQuery;
use spillgate_core::limit::Algorithm;

/// A script that runs in Redis. Requests under one algorithm have a script that begins with only that one, which is faster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Script {
    /// Carries out requests under a token bucket.
    TokenBucket,
    /// The same for a leaky bucket.
    LeakyBucket,
    /// The same for a fixed window.
    FixedWindow,
    /// The same for a sliding window.
    SlidingWindow,
    /// The same for an expiring counter.
    ExpiringCounter,
    /// The same for a calendar window.
    CalendarWindow,
    /// Carries out requests under any algorithms.
    Several,
    /// Carries out a heartbeat.
    Presence,
}

/// Joins the files with these names.
macro_rules! files {
    ($($name:literal),+) => {
        concat!($(include_str!(concat!("../scripts/", $name, ".lua"))),+)
    };
}

/// Redis makes a script's functions again for each call. A usual call returns before those of the recovery are made. The
/// recovery also has the `other` algorithms, because requests can define several for one key.
macro_rules! deciding {
    ($($algorithm:literal),+; $($other:literal),*) => {
        concat!(
            files!("shared", $($algorithm,)+ "usual" $(, $other)*),
            files!("recovery/notes", "recovery/refunds", "recovery/totals", "recovery/plans", "recovery/windows"),
            files!("recovery/losses", "recovery/decide")
        )
    };
}

impl Script {
    /// Every script. A script cast to `usize` is its index here.
    pub const ALL: [Self; 8] = [
        Self::TokenBucket,
        Self::LeakyBucket,
        Self::FixedWindow,
        Self::SlidingWindow,
        Self::ExpiringCounter,
        Self::CalendarWindow,
        Self::Several,
        Self::Presence,
    ];

    /// The script's source, in Lua 5.1.
    #[must_use]
    pub const fn text(self) -> &'static str {
        match self {
            Self::TokenBucket => {
                deciding!("token_bucket"; "fixed_window", "sliding_window", "expiring_counter", "calendar_window")
            }
            Self::LeakyBucket => {
                deciding!("token_bucket", "leaky_bucket"; "fixed_window", "sliding_window", "expiring_counter", "calendar_window")
            }
            Self::FixedWindow => {
                deciding!("fixed_window"; "token_bucket", "sliding_window", "expiring_counter", "calendar_window")
            }
            Self::SlidingWindow => {
                deciding!("sliding_window"; "token_bucket", "fixed_window", "expiring_counter", "calendar_window")
            }
            Self::ExpiringCounter => {
                deciding!("expiring_counter"; "token_bucket", "fixed_window", "sliding_window", "calendar_window")
            }
            Self::CalendarWindow => {
                deciding!("fixed_window", "calendar_window"; "token_bucket", "sliding_window", "expiring_counter")
            }
            Self::Several => {
                deciding!("token_bucket", "leaky_bucket", "fixed_window", "sliding_window", "expiring_counter", "calendar_window"; )
            }
            Self::Presence => include_str!("../scripts/presence.lua"),
        }
    }

    /// The script that carries out `queries`.
    pub(crate) fn of(queries: &[StoreQuery]) -> Self {
        let mut algorithms = queries.iter().map(|query| query.rule.algorithm());
        let common = algorithms.next().filter(|first| algorithms.all(|other| other == *first));
        let Some(algorithm) = common else { return Self::Several };

        match algorithm {
            Algorithm::TokenBucket => Self::TokenBucket,
            Algorithm::LeakyBucket => Self::LeakyBucket,
            Algorithm::FixedWindow => Self::FixedWindow,
            Algorithm::SlidingWindow => Self::SlidingWindow,
            Algorithm::ExpiringCounter => Self::ExpiringCounter,
            Algorithm::CalendarWindow => Self::CalendarWindow,
            // never asked: the nodes keep leases themselves
            Algorithm::Concurrency => Self::Several,
        }
    }
}

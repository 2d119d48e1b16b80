//! `[redis]`: a Redis that decides in place of the nodes, and the events that make it fail.

use spillgate_core::time::Nanos;
use spillgate_toml::{Table, values};

use super::{LASTS_MAX, lasting};

/// The kinds of events that happen to Redis.
pub(super) const KINDS: [&str; 3] = ["redis-restart", "redis-failover", "redis-disconnect"];
/// The values of `mode`.
pub(super) const MODES: [&str; 2] = ["fallback", "always"];

/// How the nodes use Redis. It runs at the endpoint of the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Redis {
    /// Whether Redis decides only for a node that is cut off.
    pub is_fallback: bool,
    /// How long a request waits for Redis.
    pub timeout: Nanos,
    /// A node is cut off while fewer peers than this are alive.
    pub min_peers: u64,
}

/// A fault of Redis. All connections break, so the responses on their way are lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RedisFault {
    /// For how long no server responds.
    pub lasts: Nanos,
    /// The writes of this time before the fault are lost. [`Nanos::MAX`] stands for all data.
    pub loses: Nanos,
    /// Whether another server takes over, which the nodes have to find.
    pub is_failover: bool,
}

pub(super) fn read_redis(root: &Table<'_>) -> Option<Redis> {
    let is_wanted = root.has("redis");
    let table = root.table("redis");
    let redis = Redis {
        is_fallback: table.choice("mode", &MODES).is_none_or(|mode| MODES[mode] == "fallback"),
        timeout: lasting(&table, "timeout").unwrap_or(Nanos::from_millis(20)),
        min_peers: table.count("min_peers", 1, 1000).unwrap_or(1),
    };
    if redis.timeout < Nanos::from_millis(1) {
        table.report("timeout", &format!("timeout {} must be at least 1ms", redis.timeout));
    }
    table.close();
    is_wanted.then_some(redis)
}

/// Reads an event of one of the [`KINDS`].
pub(super) fn read_fault(table: &Table<'_>, kind: &str) -> RedisFault {
    if kind == "redis-disconnect" {
        return RedisFault { lasts: Nanos::ZERO, loses: Nanos::ZERO, is_failover: false };
    }
    let loses = table.read("loses", "a time of at most a week like \"500ms\", or \"all\"", |value| {
        let is_all = value.as_str().is_some_and(|text| text.eq_ignore_ascii_case("all"));
        if is_all { Some(Nanos::MAX) } else { values::duration(value).filter(|loses| *loses <= LASTS_MAX) }
    });
    let lasts = lasting(table, "for").unwrap_or(Nanos::SECOND);
    RedisFault { lasts, loses: loses.unwrap_or_default(), is_failover: kind == "redis-failover" }
}

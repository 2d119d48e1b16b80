//! The prefix lengths of the banned networks, so that a request looks up only those.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use super::{Kind, Record, Records, Subject, Value};
use crate::model::time::Now;

/// For each prefix length, the latest end of a ban, in milliseconds since the Unix epoch.
#[derive(Debug)]
pub(super) struct BannedPrefixes([AtomicU64; 129]);

impl Default for BannedPrefixes {
    fn default() -> Self {
        Self([const { AtomicU64::new(0) }; 129])
    }
}

impl BannedPrefixes {
    pub fn note(&self, record: &Record, value: &Value) {
        if let Some(Subject { kind: Kind::NetworkBan, key, .. }) = record.subject()
            && let Some((_, length)) = key.split_once('/')
            && let Some(latest_end) = length.parse().ok().and_then(|length: usize| self.0.get(length))
        {
            latest_end.fetch_max(value.ends.unwrap_or(u64::MAX), Relaxed);
        }
    }
}

impl Records {
    /// The prefix lengths that banned networks may have. That of a lifted ban stays until the ban would have ended.
    pub fn banned_prefix_lengths(&self, now: Now) -> impl Iterator<Item = u8> {
        let lengths = (0..).zip(&self.banned_prefixes.0);
        lengths.filter(move |(_, ends)| ends.load(Relaxed) > now.wall_millis()).map(|(length, _)| length)
    }
}

//! What a shard does only for metered keys. [`crate::metering`] defines the terms.

mod cancel;
mod keys;
mod listing;
mod log;
mod losses;
mod rows;
mod thresholds;
mod unsaved;

use std::collections::BTreeMap;

pub(super) use self::losses::KnownLosses;
use self::losses::Losses;
use self::unsaved::Unsaved;
use super::Shard;
use crate::metering::Denial;
use crate::model::key::KeyId;
use crate::model::time::{Now, WallNanos};

/// What a shard keeps about its metered keys. Only this module reads it.
#[derive(Debug, Default)]
pub(super) struct MeteringState {
    unsaved: Unsaved,
    /// The keys that have changed, and may have reached a threshold.
    near_thresholds: Vec<KeyId>,
    /// The keys that may have reached their cap by a denial.
    denials: BTreeMap<KeyId, Denial>,
    /// The usage that evictions have dropped since [`super::Table::losses`] has last collected it.
    losses: Losses,
    /// When the node last began to copy a member's table, or 0.
    copied_at: WallNanos,
    /// Whether the shard has got a metered key from the disk.
    has_restored_rows: bool,
}

impl MeteringState {
    /// Notes that the copy of a member's table replaces all entries.
    pub fn begin_copy(&mut self, now: Now) {
        self.copied_at = now.wall;
        self.unsaved.clear();
    }
}

/// Makes all changes to a shard that concern only metering.
#[derive(Debug)]
pub struct MeteredKeys<'s> {
    shard: &'s mut Shard,
}

impl Shard {
    pub const fn metered(&mut self) -> MeteredKeys<'_> {
        MeteredKeys { shard: self }
    }
}

//! Bounds the rows that one shard of the journal opens in each minute, and counts the denials that get none.
//!
//! The limits share each minute's memory as a [pool](spillgate_core::internals::pool). So a flood neither erases earlier minutes
//! nor hides another limit. The second half of a limit's part is for keys that are denied repeatedly.

use std::collections::BTreeMap;

use spillgate_core::time::{Nanos, Now};

use super::row::Row;

/// The memory for the rows that open in one minute.
pub(super) const MINUTE_BYTES: usize = 48 << 10;
/// How many keys without a row are watched for further denials.
const CANDIDATES: usize = 2048;
/// The last row of a limit's part needs about 2 to the power of this number of denials.
const DOUBLINGS: usize = 16;

/// The budget of the running minute.
#[derive(Default)]
pub(super) struct Budget {
    /// Counted from the node's start.
    minute: u64,
    bytes: usize,
    by_limit: BTreeMap<Box<str>, Spent>,
    /// Indexed by the id of a row. It is empty until a denial of the running minute is omitted.
    candidates: Vec<Candidate>,
}

#[derive(Default)]
struct Spent {
    bytes: usize,
    omitted: u64,
    /// The times of the first and the last omitted denial, in milliseconds since the Unix epoch.
    times: [u64; 2],
}

#[derive(Clone, Copy, Default)]
struct Candidate {
    id: u64,
    denials: u32,
    /// Its denials, less those of other keys with the same slot. At 0, the next key takes the slot.
    lead: u32,
}

impl Budget {
    /// Decides whether a denial opens the row `id`. If so, returns the row's count, which includes earlier denials.
    pub fn admit(&mut self, limit: &str, id: u64, bytes: usize, now: u64) -> Option<u64> {
        let spent = match self.by_limit.get_mut(limit) {
            Some(spent) => spent,
            None => self.by_limit.entry(limit.into()).or_default(),
        };

        let part = MINUTE_BYTES.saturating_sub(self.bytes - spent.bytes) / 2;
        let needed = denials_needed(spent.bytes, part);
        let denials = if needed > 1 { count_candidate(&mut self.candidates, id) } else { 1 };
        if denials < needed {
            spent.times = [if spent.omitted == 0 { now } else { spent.times[0] }, now];
            spent.omitted += 1;
            return None;
        }

        spent.omitted = spent.omitted.saturating_sub(denials - 1);
        spent.bytes += bytes;
        self.bytes += bytes;
        Some(denials)
    }

    pub const fn has_ended(&self, now: Now) -> bool {
        self.minute < minute_of(now)
    }

    /// The budget of a minute that begins.
    pub fn starting(now: Now) -> Self {
        Self { minute: minute_of(now), ..Self::default() }
    }

    /// A row for each limit that has omitted denials.
    pub fn omitted(&self) -> impl Iterator<Item = Row> {
        let limits = self.by_limit.iter().filter(|(_, spent)| spent.omitted > 0);
        limits.map(|(limit, spent)| Row::of_omitted(limit, spent.omitted, spent.times))
    }

    /// Begins to count the omitted denials anew. No later row includes the earlier ones.
    pub fn forget_omitted(&mut self) {
        self.by_limit.values_mut().for_each(|spent| spent.omitted = 0);
        self.candidates = Vec::new();
    }
}

const fn minute_of(now: Now) -> u64 {
    now.at.since_start().0 / Nanos::from_secs(60).0
}

/// How often a key must have been denied to get a row, if its limit has `spent` that much of its `part`.
const fn denials_needed(spent: usize, part: usize) -> u64 {
    if spent >= part {
        u64::MAX
    } else if 2 * spent < part {
        1
    } else {
        2 << (DOUBLINGS * (2 * spent - part) / part)
    }
}

/// Counts a denial without a row. Returns how many of them are known for that row.
fn count_candidate(candidates: &mut Vec<Candidate>, id: u64) -> u64 {
    candidates.resize(CANDIDATES, Candidate::default());
    let slot = &mut candidates[(id >> 32) as usize % CANDIDATES];

    if slot.id == id {
        slot.denials += 1;
        slot.lead += 1;
        return slot.denials.into();
    }

    match slot.lead.checked_sub(1) {
        Some(lead) => slot.lead = lead,
        None => *slot = Candidate { id, denials: 1, lead: 0 },
    }
    1
}

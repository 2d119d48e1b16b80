//! Bounds the rows that one shard of the journal opens in each minute, and counts the denials that get none.
//!
//! The limits share each minute's memory as a [pool](spillgate_core::internals::pool). So a flood neither erases earlier minutes
//! nor hides another limit. The second half of a limit's part is for keys that are denied repeatedly.

use std::collections::{BTreeMap, VecDeque};

use spillgate_core::time::{Instant, Nanos};

/// The memory for the rows that open in one minute.
pub(super) const MINUTE_BYTES: usize = 40 << 10;
const MINUTES_KEPT: u64 = 60;
/// How many keys without a row are watched for further denials.
const CANDIDATES: usize = 2048;
/// The last row of a limit's part needs about 2 to the power of this number of denials.
const DOUBLINGS: usize = 16;

#[derive(Default)]
pub(super) struct Budget {
    minutes: VecDeque<Minute>,
    /// Indexed by the id of a row. It is empty until a denial of the running minute is omitted.
    candidates: Vec<Candidate>,
}

#[derive(Default)]
struct Minute {
    number: u64,
    bytes: usize,
    is_logged: bool,
    by_limit: BTreeMap<Box<str>, Spent>,
}

#[derive(Default)]
struct Spent {
    bytes: usize,
    omitted: u64,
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
    pub fn admit(&mut self, limit: &str, id: u64, bytes: usize, now: Instant) -> Option<u64> {
        self.advance(minute_of(now.since_start()));
        let minute = self.minutes.back_mut()?;
        let spent = match minute.by_limit.get_mut(limit) {
            Some(spent) => spent,
            None => minute.by_limit.entry(limit.into()).or_default(),
        };

        let part = MINUTE_BYTES.saturating_sub(minute.bytes - spent.bytes) / 2;
        let needed = denials_needed(spent.bytes, part);
        let denials = if needed > 1 { count_candidate(&mut self.candidates, id) } else { 1 };
        if denials < needed {
            spent.omitted += 1;
            return None;
        }

        spent.omitted = spent.omitted.saturating_sub(denials - 1);
        spent.bytes += bytes;
        minute.bytes += bytes;
        Some(denials)
    }

    fn advance(&mut self, number: u64) {
        if self.minutes.back().is_none_or(|last| last.number < number) {
            self.minutes.retain(|minute| minute.number + MINUTES_KEPT >= number);
            self.minutes.push_back(Minute { number, ..Minute::default() });
            self.candidates = Vec::new();
        }
    }

    /// The omitted denials in the minutes that have ended since the last call.
    pub fn take_unlogged(&mut self, is_stopping: bool, now: Instant) -> u64 {
        let is_due =
            |minute: &&mut Minute| !minute.is_logged && (is_stopping || minute.number < minute_of(now.since_start()));
        let mut omitted = 0;
        for minute in self.minutes.iter_mut().filter(is_due) {
            minute.is_logged = true;
            omitted += minute.by_limit.values().map(|spent| spent.omitted).sum::<u64>();
        }
        omitted
    }

    /// The omitted denials under `limit`, or under all limits, in the minutes that end after `since`.
    pub fn omitted(&self, limit: Option<&str>, since: Nanos) -> u64 {
        let minutes = self.minutes.iter().filter(|minute| minute.number >= minute_of(since));
        let limits = minutes.flat_map(|minute| &minute.by_limit);
        limits.filter(|(name, _)| limit.is_none_or(|limit| limit == &***name)).map(|(_, spent)| spent.omitted).sum()
    }
}

const fn minute_of(uptime: Nanos) -> u64 {
    uptime.0 / Nanos::from_secs(60).0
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

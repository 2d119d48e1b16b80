//! The last denial of a key.

use std::num::NonZeroU32;

use super::Entry;
use crate::decision::Reason;
use crate::time::{Instant, Nanos};

/// Why and when a request was denied. The low two bits are the reason. The others are the seconds since the node's
/// start plus one, which is enough for 34 years.
#[derive(Clone, Copy, Debug)]
pub struct Denial(NonZeroU32);

// requests for a banned key never reach its entry
const _: () = assert!(Reason::Banned as usize == 4 && Reason::ALL.len() == 5);

impl Denial {
    pub const fn reason(self) -> Reason {
        Reason::ALL[self.0.get() as usize % 4]
    }

    pub const fn at(self) -> Instant {
        Instant::after_start(Nanos::from_secs(self.0.get() as u64 / 4 - 1))
    }
}

impl Entry {
    pub fn note_denied(&mut self, reason: Option<Reason>, now: Instant) {
        let seconds = (now.since_start().0 / Nanos::SECOND.0 + 1).min(u64::from(u32::MAX / 4)) as u32;
        self.last_denial = reason.and_then(|reason| NonZeroU32::new(seconds * 4 + reason as u32)).map(Denial);
    }
}

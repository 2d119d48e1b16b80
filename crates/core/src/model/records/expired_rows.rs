//! The records that say up to when the rows of a limit have expired, so that no list hides their absence.
//!
//! The version of such a record is the end of the latest expired row. So the latest end wins, whichever node knows it.

use super::{Kind, Record, Records, Subject, Value, encode};
use crate::model::time::{Nanos, Now, WallNanos};

/// How the period of a row compares with that of its limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RowLength {
    /// A plan, an override or a key's own rate has a shorter period.
    Shorter,
    Usual,
}

const fn subject(limit: &str, length: RowLength) -> Subject<'_> {
    let key = match length {
        RowLength::Shorter => "shorter",
        RowLength::Usual => "usual",
    };
    Subject { kind: Kind::ExpiredRows, limit, key }
}

impl Records {
    /// Notes that a row with usage has been dropped for its age. It had ended at the wall-clock time `ends`.
    pub(crate) fn note_expired_row(&self, limit: &str, length: RowLength, ends: WallNanos, now: Now) {
        if self.rows_expired_until(limit, length) < ends {
            let version = Nanos(ends).as_millis_ceil();
            let value = encode(&Value { version, ends: None, kept_until: None, content: Vec::new() });
            self.merge_unsaved(Record { name: subject(limit, length).name(), value: value.into() }, now);
        }
    }

    /// The wall-clock time at which the latest expired row of that length has ended, or 0.
    pub(crate) fn rows_expired_until(&self, limit: &str, length: RowLength) -> WallNanos {
        self.current(subject(limit, length)).map_or(0, |value| Nanos::from_millis(value.version).0)
    }
}

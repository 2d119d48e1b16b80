//! The records that switch a limit off. Such a limit is a dry run, except for the bans of administrators.
//!
//! A switch is a record of its own, so the limit's definition can still change. It takes effect with the next
//! [`Node::set_limits`](crate::node::Node::set_limits).

use super::{Kind, Record, Records, Subject};
use crate::model::time::Now;

const CONFIGURED: &str = "configured";
const INLINE: &str = "inline";

/// A limit that is switched off. Times are milliseconds since the Unix epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SwitchedOff {
    /// The limit's name.
    pub limit: String,
    /// Whether the limit is one that requests define.
    pub is_inline: bool,
    /// When it was switched off.
    pub since: u64,
    /// When it is on again by itself.
    pub until: Option<u64>,
}

impl Records {
    /// Makes the record that switches a limit off `until` some time, or for good.
    #[must_use]
    pub fn switch_off(&self, limit: &str, is_inline: bool, until: Option<u64>, now: Now) -> Record {
        let key = if is_inline { INLINE } else { CONFIGURED };
        self.make(Subject { kind: Kind::Off, limit, key }, Vec::new(), until, now)
    }

    /// Makes the records that switch on the configured limit of this name, and the one that requests define.
    #[must_use]
    pub fn switch_on(&self, limit: &str, now: Now) -> Vec<Record> {
        [false, true].map(|is_inline| self.switch_off(limit, is_inline, Some(0), now)).into()
    }

    /// The limits that are switched off, in the order of their names.
    #[must_use]
    pub fn switched_off(&self, now: Now) -> Vec<SwitchedOff> {
        if self.counts().records == 0 {
            return Vec::new();
        }

        let first = Subject { kind: Kind::Off, limit: "", key: "" };
        self.list(first, |subject| subject.kind == Kind::Off, now).filter_map(|record| read(&record)).collect()
    }
}

fn read(record: &Record) -> Option<SwitchedOff> {
    let Subject { limit, key, .. } = record.subject()?;
    let value = record.value().ok()?;
    Some(SwitchedOff { limit: limit.to_owned(), is_inline: key == INLINE, since: value.version, until: value.ends })
}

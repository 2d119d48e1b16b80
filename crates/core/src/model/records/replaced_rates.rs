//! The records of the configured rates that a caller's limit has replaced.
//!
//! A node whose configured rate is not among them has got it later, so that rate is the newer change. Nodes may have had
//! different rates when the limit was set, so each rate has a record. Its content is the version of the caller's limit.

use super::{Kind, LimitChange, Record, Records, Subject, decode, encode};
use crate::model::time::Now;

const fn subject<'a>(limit: &'a str, rate: &'a str) -> Subject<'a> {
    Subject { kind: Kind::ReplacedRate, limit, key: rate }
}

impl Records {
    /// Makes the record that says that `change` has replaced the configured `rate`.
    #[must_use]
    pub fn new_replaced_rate(&self, change: &LimitChange, rate: &str, now: Now) -> Record {
        self.make(subject(&change.name, rate), encode(&change.version), None, now)
    }

    /// The configured rates that `change` has replaced.
    #[must_use]
    pub fn replaced_rates(&self, change: &LimitChange, now: Now) -> Vec<String> {
        let is_of_limit = |subject: Subject<'_>| subject.kind == Kind::ReplacedRate && subject.limit == change.name;
        let rate = |record: Record| {
            let version: u64 = decode(&record.value().ok()?.content).ok()?;
            (version >= change.version).then_some(record.subject()?.key.to_owned())
        };
        self.list(subject(&change.name, ""), is_of_limit, now).filter_map(rate).collect()
    }
}

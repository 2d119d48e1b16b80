//! The records that mark the keys of a limit as secret.
//!
//! Settings, bans and usage have whole keys. They reach every node, and outlive the rule that has made those keys
//! secret. So the mark does both too, and is never removed.

use super::{Kind, Record, Records, Subject};
use crate::model::time::Now;

const fn subject(limit: &str) -> Subject<'_> {
    Subject { kind: Kind::SecretMark, limit, key: "" }
}

impl Records {
    /// Makes the record that gives `limit` the mark, unless it has one.
    #[must_use]
    pub fn new_secret_mark(&self, limit: &str, now: Now) -> Option<Record> {
        (!self.has_secret_mark(limit)).then(|| self.make(subject(limit), Vec::new(), None, now))
    }

    /// Whether the keys of `limit` have ever been secret at some node.
    #[must_use]
    pub fn has_secret_mark(&self, limit: &str) -> bool {
        self.current(subject(limit)).is_some()
    }

    /// The names of the limits that have the mark.
    #[must_use]
    pub fn secret_marks(&self, now: Now) -> Vec<String> {
        let marks = self.list(subject(""), |subject| subject.kind == Kind::SecretMark, now);
        marks.filter_map(|record| Some(record.subject()?.limit.to_owned())).collect()
    }

    /// Whether there is any record besides the marks and the notes of expired rows, which a node makes by itself.
    #[must_use]
    pub fn has_data(&self) -> bool {
        let is_data = |subject: Subject<'_>| !matches!(subject.kind, Kind::SecretMark | Kind::ExpiredRows);
        self.chunks().flatten().any(|record| record.subject().is_none_or(is_data))
    }
}

//! The records that remember in which clusters usage was imported.
//!
//! Imported usage soon looks like any other total. But it may have the same tokens as a backup that joins later.

use super::{Kind, Record, Records, Subject};
use crate::model::time::{Nanos, Now, WallNanos};

/// For how many milliseconds an import is remembered: longer than a yearly period.
const IMPORT_REMEMBERED: u64 = 400 * 86_400_000;

/// The last import under one limit in one cluster.
#[derive(Clone, Debug)]
pub(crate) struct ImportNote {
    pub limit: String,
    /// See [`crate::crdt::Lineage::cluster`].
    pub cluster: u64,
    pub at: WallNanos,
}

impl Records {
    /// Makes the record that remembers an import into `cluster`.
    pub(crate) fn note_import(&self, limit: &str, cluster: u64, now: Now) -> Record {
        let subject = Subject { kind: Kind::Import, limit, key: &cluster.to_string() };
        self.make(subject, Vec::new(), Some(now.wall_millis() + IMPORT_REMEMBERED), now)
    }

    pub(crate) fn imports(&self, now: Now) -> Vec<ImportNote> {
        let first = Subject { kind: Kind::Import, limit: "", key: "" };
        self.list(first, |subject| subject.kind == Kind::Import, now).filter_map(|record| read(&record)).collect()
    }
}

fn read(record: &Record) -> Option<ImportNote> {
    let Subject { limit, key, .. } = record.subject()?;
    let at = Nanos::from_millis(record.value().ok()?.version).0;
    Some(ImportNote { limit: limit.to_owned(), cluster: key.parse().ok()?, at })
}

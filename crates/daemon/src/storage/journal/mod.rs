//! The file of the journal. Its entries are the rows of denials and the changes.

use std::io;
use std::path::Path;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use spillgate_core::time::Now;

use super::files::Kind;
use super::json_log::{Format, Found, JsonLog, REWRITE_EVERY};
use crate::journal::{Journal, Saved, Wanted};

static FORMAT: Format = Format { kind: Kind::Journal, loss: "earlier denials and changes are lost" };

#[derive(Serialize, Deserialize)]
struct Head {
    /// Since when the file has all rows, in milliseconds since the Unix epoch.
    since: u64,
    /// The same for the changes.
    changes_since: u64,
}

/// Keeps a journal in the data directory.
pub(crate) struct JournalFile {
    log: JsonLog,
    journal: Arc<Journal>,
}

impl JournalFile {
    pub fn new(directory: &Path, journal: Arc<Journal>) -> Self {
        Self { log: JsonLog::new(directory, &FORMAT), journal }
    }

    /// Gives the journal the rows of the file, unless that has been done for this directory.
    pub fn read(&mut self, is_new_directory: bool, now: Now) -> io::Result<()> {
        if is_new_directory {
            self.log.note_new_directory();
        }
        if !self.log.is_unread() || !self.journal.is_saved() {
            return Ok(());
        }

        let mut saved = Saved::default();
        let found = self.log.read::<Head, _>(|entry| saved.add(entry))?;
        if let Some(Found { head, is_whole: true }) = found {
            saved.since = Some(head.since);
            saved.changes_since = head.changes_since;
        }
        self.journal.restore(saved, now);
        Ok(())
    }

    /// Brings the file up to date. It must have been read.
    pub fn write(&mut self, wanted: Wanted, now: Now) -> io::Result<()> {
        if !self.journal.is_saved() {
            return self.log.remove();
        }

        let has_masked = self.journal.take_has_masked();
        if !has_masked && self.log.takes_more(REWRITE_EVERY.min(self.journal.kept_for()), now.at) {
            return self.log.append(&self.journal.take_entries(wanted, now));
        }

        let entries = self.journal.take_entries(Wanted::All, now);
        let [since, changes_since] = self.journal.kept_since(now);
        self.log.rewrite(&Head { since, changes_since }, &entries, now.at)
    }
}

#[cfg(test)]
mod tests;

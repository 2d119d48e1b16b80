//! Starts the threads that write to the data directory, and lets the rest of the daemon wait for them, but never for long.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use spillgate_config::Config;

use super::files::Files;
use super::limits::LiveLimits;
use super::usage::SAVE_EVERY;
use crate::events::Events;
use crate::journal::{Journal, Wanted};
use crate::storage::directory::{DataDir, DataPart, HANGS_AFTER, Pauses, Writer};
use crate::storage::events::EventsFile;
use crate::storage::journal::JournalFile;
use crate::telemetry::metrics::DiskSample;

/// How often a write that has failed is repeated, and how often the node checks whether its files are still there.
const RETRY_EVERY: Duration = Duration::from_secs(2);
/// The same for the snapshot, which costs more, unless `snapshot_interval` is shorter.
const RETRY_SNAPSHOT_EVERY: Duration = Duration::from_secs(10);
/// How often the directory is listed if no report asks for that. Each listing wakes the programs that watch the directory.
const LIST_EVERY: Duration = Duration::from_secs(60);
/// After the disk has not responded for this long, reports name the files that were found before.
const LIST_TIMEOUT: Duration = Duration::from_millis(500);
/// After the disk has not responded for this long, a node that stops gives up a file.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// What a node that stops has on its disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Saved {
    All,
    /// The metered usage, but not all else.
    Usage,
    NoUsage,
}

/// What a node keeps for its operator and its webhooks.
#[derive(Clone)]
pub(super) struct Reports {
    pub(super) journal: Arc<Journal>,
    pub(super) events: Arc<Events>,
}

impl Reports {
    pub(super) fn new(config: &Config) -> Self {
        Self {
            journal: Arc::new(Journal::new(config.node.journal_retention)),
            events: Arc::new(Events::new(&config.webhooks, config.node.max_keys)),
        }
    }
}

/// The writers of a node's data directory. Each file has its own, so that a large snapshot delays no other write.
pub(super) struct Disk {
    pub(super) directory: Arc<DataDir>,
    pub(super) files: Arc<Files>,
    listing: Writer,
    records: Writer,
    usage: Writer,
    table: Writer,
    events: Writer,
    journal: Writer,
}

impl Disk {
    /// Starts the writers. All that can be restored must have been restored.
    pub(super) fn start(
        files: Arc<Files>,
        limits: Arc<LiveLimits>,
        snapshot_interval: Duration,
        Reports { journal, events }: Reports,
    ) -> io::Result<Self> {
        let directory = Arc::clone(&files.directory);
        let regular = Pauses { usual: RETRY_EVERY, after_failure: RETRY_EVERY };
        let rare = Pauses { usual: LIST_EVERY, ..regular };
        let listing = Writer::start(&directory, DataPart::Directory, rare, list_files(Arc::clone(&directory)))?;
        listing.write_soon();

        let is_read = !files.records.lock().is_unread();
        let shared = Arc::clone(&files);
        let job = move |is_new| shared.write_records(&limits, is_new);
        let records = Writer::start(&directory, DataPart::Records, regular, job)?;
        if is_read {
            // completes a migration
            records.write(HANGS_AFTER);
        }

        let shared = Arc::clone(&files);
        let pauses = Pauses { usual: SAVE_EVERY, ..regular };
        let usage = Writer::start(&directory, DataPart::Usage, pauses, move |is_new| shared.write_usage(is_new))?;

        // a whole number of pauses makes up `snapshot_interval`
        let pause = snapshot_interval.div_f64(snapshot_interval.div_duration_f64(RETRY_SNAPSHOT_EVERY).ceil());
        let shared = Arc::clone(&files);
        let pauses = Pauses { usual: pause, after_failure: pause };
        let table = Writer::start(&directory, DataPart::Snapshot, pauses, move |is_new| shared.write_table(is_new))?;

        let journal = Writer::start(&directory, DataPart::Journal, regular, save_journal(journal, Arc::clone(&files)))?;
        // as often as the usage: after a crash, usage without saved topics would count as older than they are
        let pauses = Pauses { usual: SAVE_EVERY, ..regular };
        let events = Writer::start(&directory, DataPart::Events, pauses, save_events(events, Arc::clone(&files)))?;
        if is_read {
            // the first rounds read the files
            journal.write(HANGS_AFTER);
            events.write(HANGS_AFTER);
        }
        Ok(Self { directory, files, listing, records, usage, table, events, journal })
    }

    /// Waits until all changes to limits, settings and bans are on disk, unless the disk hangs. Returns whether they are.
    pub(super) fn save_records(&self) -> bool {
        self.records.write(HANGS_AFTER)
    }

    /// Waits until the metered usage so far is on disk, unless the disk hangs.
    pub(super) fn save_usage(&self) {
        self.usage.write(HANGS_AFTER);
    }

    /// Has the changes to limits, settings and bans written, and does not wait for that.
    pub(super) fn save_records_soon(&self) {
        self.records.write_soon();
    }

    /// Has the snapshot written if the cluster has gained or lost a member. Call this about every second.
    pub(super) fn follow_members(&self) {
        if self.files.has_other_members() {
            self.table.write_soon();
        }
    }

    /// Has the files of a backup written if they are missing, or have an earlier format. Call this when the node has a table.
    pub(super) fn complete_files(self: Arc<Self>) {
        drop(tokio::task::spawn_blocking(move || {
            // the snapshot depends on what the log of usage has, and each file notes that the others exist
            for writer in [&self.records, &self.usage, &self.table, &self.records, &self.usage] {
                writer.write(HANGS_AFTER);
            }
        }));
    }

    /// Writes everything now, because the node stops.
    pub(super) async fn save_all(self: Arc<Self>) -> Saved {
        self.files.is_stopping.store(true, Relaxed);
        // the snapshot depends on what the log of usage has, and the journal is worth least
        let save = move || {
            [&self.records, &self.usage, &self.table, &self.events, &self.journal]
                .map(|writer| writer.write(STOP_TIMEOUT))
        };
        match tokio::task::spawn_blocking(save).await.unwrap_or_default() {
            [true, true, true, true, _] => Saved::All,
            [_, true, ..] => Saved::Usage,
            [_, false, ..] => Saved::NoUsage,
        }
    }

    /// The names of the files that were set aside. May wait for a moment.
    pub(super) fn files_set_aside(&self) -> Vec<String> {
        self.listing.write(LIST_TIMEOUT);
        self.directory.files_set_aside()
    }

    /// Whether the snapshot or the metered usage can't be written.
    pub(super) fn are_counts_unsaved(&self) -> bool {
        self.directory.is_failing(DataPart::Snapshot) || self.directory.is_failing(DataPart::Usage)
    }

    /// The values for the metrics. May wait for a moment.
    pub(super) fn sample(&self) -> DiskSample {
        DiskSample {
            files_set_aside: self.files_set_aside().len(),
            snapshots: *self.files.snapshots_written.lock(),
            snapshots_failed: self.directory.failures(DataPart::Snapshot) + self.directory.failures(DataPart::Usage),
            is_failing: self.directory.trouble().is_some(),
        }
    }
}

/// The job for the directory itself. It also reports a directory that has never been writable, before any file is due.
fn list_files(directory: Arc<DataDir>) -> impl FnMut(bool) -> io::Result<()> {
    let mut was_writable = false;
    move |_| {
        directory.list_files();
        if !was_writable {
            directory.check_writable()?;
            was_writable = true;
        }
        Ok(())
    }
}

/// The job for the journal. Its first round only reads, so that a start does not wait for a large file to be written.
fn save_journal(journal: Arc<Journal>, files: Arc<Files>) -> impl FnMut(bool) -> io::Result<()> {
    let mut file = JournalFile::new(files.directory.path(), journal);
    let mut is_first = true;
    move |is_new_directory| {
        if files.access()?.is_none() {
            return Ok(());
        }
        file.read(is_new_directory, files.driver.now())?;

        let is_stopping = files.is_stopping.load(Relaxed);
        if std::mem::take(&mut is_first) && !is_stopping || files.driver.node().only_joins() {
            return Ok(());
        }
        file.write(if is_stopping { Wanted::Changed } else { Wanted::Due }, files.driver.now())
    }
}

/// The job for the events. Its first round only reads too.
fn save_events(events: Arc<Events>, files: Arc<Files>) -> impl FnMut(bool) -> io::Result<()> {
    let mut file = EventsFile::new(files.directory.path(), events);
    let mut is_first = true;
    move |is_new_directory| {
        if files.access()?.is_none() {
            return Ok(());
        }
        file.read(is_new_directory, files.driver.now())?;
        if std::mem::take(&mut is_first) || files.driver.node().only_joins() {
            return Ok(());
        }
        file.write(files.driver.now())
    }
}

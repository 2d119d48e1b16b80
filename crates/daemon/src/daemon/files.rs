//! The files with a node's records and counts, and the rounds in which the writers' threads bring them up to date.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU16, Ordering::Relaxed};

use parking_lot::Mutex;
use spillgate_config::Config;

use super::limits::LiveLimits;
use super::snapshots::{Content, SnapshotWriter};
use super::usage::UsageWriter;
use crate::driver::Driver;
use crate::storage::directory::{DataDir, DataPart};
use crate::storage::owner::set_all_aside;
use crate::storage::provisional::ProvisionalFile;
use crate::storage::records::RecordLog;
use crate::storage::snapshot::SnapshotFile;
use crate::storage::unusable::Trust;
use crate::storage::usage::UsageLog;
use crate::storage::{Identity, Keyring};
use crate::telemetry::metrics::Written;

/// The node's records and counts on disk.
pub(super) struct Files {
    pub(super) directory: Arc<DataDir>,
    pub(super) driver: Driver,
    /// This node, and the key of the hash that it started with.
    pub(super) identity: Identity,
    keyring: Keyring,
    /// While the directory is foreign, nothing in it is read or changed.
    pub(super) trust: Mutex<Trust>,
    pub(super) records: Mutex<RecordLog>,
    pub(super) usage: Mutex<UsageWriter>,
    pub(super) snapshot: Mutex<SnapshotWriter>,
    pub(super) provisional: Mutex<ProvisionalFile>,
    /// Apart from `snapshot`, whose lock is held while the disk hangs.
    pub(super) snapshots_written: Mutex<Written>,
    /// How many members the cluster had at the last round of the snapshot.
    saved_members: AtomicU16,
    /// Whether the node stops. Each round then writes all that has changed.
    pub(super) is_stopping: AtomicBool,
}

impl Files {
    /// Must be called before anything is restored.
    pub(super) fn new(
        directory: Arc<DataDir>,
        trust: Trust,
        config: &Config,
        hash_key: &[u8; 16],
        keyring: Keyring,
        driver: &Driver,
    ) -> Self {
        let node = driver.node();
        let path = directory.path();
        let cluster = config.cluster.as_ref().map(|cluster| cluster.name.as_str());
        Self {
            driver: driver.clone(),
            identity: Identity::new(&config.node.id, cluster, node.replica().incarnation, hash_key),
            keyring,
            trust: trust.into(),
            records: RecordLog::new(path, cluster).into(),
            usage: UsageWriter::new(UsageLog::new(path), driver).into(),
            snapshot: SnapshotWriter::new(SnapshotFile::new(path), config.node.snapshot_interval.into()).into(),
            provisional: ProvisionalFile::new(path, cluster, node).into(),
            snapshots_written: Mutex::default(),
            saved_members: AtomicU16::new(0),
            is_stopping: AtomicBool::new(false),
            directory,
        }
    }

    /// Returns whose files the node may read, or `None` if it must leave the directory alone. The files of a foreign
    /// directory are set aside as soon as the node has a table. Waits for the disk.
    pub(super) fn access(&self) -> io::Result<Option<Trust>> {
        let mut trust = self.trust.lock();
        if let Trust::Foreign(cause) = &*trust {
            if self.driver.node().origin().is_none() {
                return Ok(None);
            }

            let folder = set_all_aside(self.directory.path())?;
            tracing::warn!(
                "the data in {} {cause}, so this node has set it aside and runs without it; to merge it into a cluster, start \
                 a member once with --merge-data --data-dir {}",
                self.directory.path().display(),
                folder.display()
            );
            *trust = Trust::Own;
        }
        Ok(Some(trust.clone()))
    }

    /// Appends the unsaved records. A file that has not been read yet is read first.
    pub(super) fn write_records(&self, limits: &LiveLimits, is_new_directory: bool) -> io::Result<()> {
        if is_new_directory {
            self.records.lock().note_new_directory();
        }
        let Some(trust) = self.access()? else { return Ok(()) };
        // like the files of counts, this one stays as it is until the node has joined
        if self.driver.node().only_joins() {
            return Ok(());
        }

        let mut log = self.records.lock();
        if log.is_unread() {
            let read = log.read(self.driver.node(), &trust, self.driver.now());
            limits.follow_records();
            read?;
        }

        let changes = self.driver.take_unsaved();
        if changes.is_none() {
            log.abandon();
        }
        log.append(&changes.unwrap_or_default(), self.driver.node().records())?;
        if self.is_stopping.load(Relaxed) { log.settle() } else { Ok(()) }
    }

    /// Writes the changes of metered usage, and the provisional grants that have yet to be billed.
    pub(super) fn write_usage(&self, is_new_directory: bool) -> io::Result<()> {
        if is_new_directory {
            self.usage.lock().note_new_directory();
            self.provisional.lock().note_new_directory();
        }
        let Some(trust) = self.access()? else { return Ok(()) };

        // a provisional grant leaves its file only when the log has its tokens
        let node = self.driver.node();
        let mut provisional = self.provisional.lock();
        let billed = node.provisional().billed();
        let logged = self.write_log();
        if logged.is_ok() && self.usage.lock().is_complete() {
            provisional.forget_billed(node, billed);
        }

        let now = self.driver.now();
        logged.and(provisional.read(node, &trust, now).and_then(|()| provisional.write(node, now)))
    }

    /// Appends to the log of usage, or writes it anew if that is due.
    fn write_log(&self) -> io::Result<()> {
        loop {
            let mut usage = self.usage.lock();
            usage.write(&self.driver, &self.identity, &self.keyring)?;
            if !usage.is_rewriting() {
                return if self.is_stopping.load(Relaxed) { usage.settle() } else { Ok(()) };
            }
            self.directory.note_progress(DataPart::Usage);
        }
    }

    /// Whether the snapshot should name the members anew. After a crash of all nodes, rows become final only when as many
    /// nodes are back as it names.
    pub(super) fn has_other_members(&self) -> bool {
        let summary = self.driver.node().summary();
        let is_settled = self.identity.cluster.is_some() && summary.is_ready() && summary.silent == 0;
        is_settled && summary.members != self.saved_members.load(Relaxed)
    }

    /// Writes a snapshot if one is due and the table has changed. The table of a node that is joining is incomplete, so the
    /// last snapshot stays then.
    pub(super) fn write_table(&self, is_new_directory: bool) -> io::Result<()> {
        if is_new_directory {
            self.snapshot.lock().note_new_directory();
        }
        if self.access()?.is_none() {
            return Ok(());
        }
        let Some(origin) = self.driver.node().origin() else { return Ok(()) };

        let metered = self.usage.lock().version_if_incomplete(&origin);
        let head = self.identity.with_origin(&origin, self.driver.now().wall, &self.keyring);
        let wanted = Content { origin, metered, is_last: self.is_stopping.load(Relaxed) };
        let mut snapshot = self.snapshot.lock();
        if self.has_other_members() {
            snapshot.hurry();
            self.saved_members.store(self.driver.node().summary().members, Relaxed);
        }
        if snapshot.write(&self.driver, wanted, &head, || self.directory.note_progress(DataPart::Snapshot))? {
            let mut written = self.snapshots_written.lock();
            *written = Written { written: written.written + 1, bytes: snapshot.file.bytes() };
        }
        Ok(())
    }
}

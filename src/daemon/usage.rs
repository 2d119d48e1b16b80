//! Writes the changes of metered usage and of leases to disk, several times a second.

use std::io;
use std::time::{Duration, Instant};

use spillgate_core::node::{TableOrigin, UsageCursor};

use crate::driver::Driver;
use crate::storage::snapshot::{Identity, Keyring};
use crate::storage::unusable::UnusableFile;
use crate::storage::usage::UsageLog;

/// How often changes are written. A crash forgets this time, and the time that a write takes.
pub(super) const SAVE_EVERY: Duration = Duration::from_millis(250);
/// The node remembers only so many changes. If none were taken for this long, the log is written anew.
const CHANGES_KEPT_FOR: Duration = Duration::from_secs(60);

/// Keeps the log of usage up to date with the node's table.
pub(super) struct UsageWriter {
    log: UsageLog,
    /// The table that the log belongs to, and the names of its metered limits.
    table: Option<(TableOrigin, Vec<String>)>,
    /// How far the new file has come, while the log is written anew.
    cursor: UsageCursor,
    /// When the changes were last taken from the node.
    taken_at: Instant,
    /// Whether there has been a lease to write. A node then needs the log even without a metered limit.
    has_leases: bool,
    /// The number of writes that had changes.
    pub(super) version: u64,
}

fn table_of(driver: &Driver) -> Option<(TableOrigin, Vec<String>)> {
    let limits = driver.limits();
    let metered = limits.iter().filter(|(_, limit)| limit.rule().is_metered()).map(|(name, _)| name.to_owned());
    Some((driver.node().origin()?, metered.collect()))
}

impl UsageWriter {
    /// Must be called before anything is restored.
    pub(super) fn new(log: UsageLog, driver: &Driver) -> Self {
        driver.node().metering().track_changes();
        Self {
            log,
            table: None,
            cursor: UsageCursor::default(),
            taken_at: Instant::now(),
            has_leases: false,
            version: 0,
        }
    }

    /// Restores the usage that the node `own` can use, and returns the head of its file.
    pub(super) fn restore(
        &mut self,
        driver: &Driver,
        own: &Identity,
        unusable: &mut Vec<UnusableFile>,
    ) -> Option<Identity> {
        let metering = driver.node().metering();
        self.log.restore(own, unusable, |part| metering.restore(part, driver.now()).map_err(|error| error.to_string()))
    }

    /// Notes that everything has been restored. A single node goes on with its log. A node that joins writes a new one.
    pub(super) fn note_restored(&mut self, driver: &Driver) {
        self.log.note_keys(driver.node().table().len());
        self.table = table_of(driver);
        self.taken_at = Instant::now();
    }

    /// See [`UsageLog::note_new_directory`].
    pub(super) fn note_new_directory(&mut self) {
        self.log.note_new_directory();
    }

    /// Whether the log has all metered usage up to the last write.
    pub(super) const fn is_complete(&self) -> bool {
        self.log.is_complete()
    }

    /// Whether the log is being written anew. [`Self::write`] should then be called again at once.
    pub(super) const fn is_rewriting(&self) -> bool {
        self.log.is_rewriting()
    }

    /// Writes the changes since the last call, and continues to write the log anew if that is due. A joining node's table is
    /// incomplete, so its log stays as it is.
    pub(super) fn write(&mut self, driver: &Driver, own: &Identity, keyring: &Keyring) -> io::Result<()> {
        let table = table_of(driver);
        if self.table != table || self.taken_at.elapsed() > CHANGES_KEPT_FOR {
            self.log.abandon();
            self.table = table;
        }

        self.has_leases = self.has_leases || driver.node().metering().has_changed_leases();
        // a cluster that begins at a node without a log can't merge the cells in the logs of the others
        let is_needed = self.has_leases || self.log.exists() || driver.node().limiter().is_clustered();
        let table = self.table.clone().filter(|(_, metered)| is_needed || !metered.is_empty());
        let Some((origin, _)) = table else { return Ok(()) };
        let head = || own.with_origin(&origin, driver.now().wall, keyring);
        self.write_table(driver, origin.run, head).inspect_err(|_| self.log.abandon())
    }

    fn write_table(&mut self, driver: &Driver, run: u64, head: impl Fn() -> Identity) -> io::Result<()> {
        let metering = driver.node().metering();
        let mut parts = Vec::new();
        let is_same_table = || driver.node().origin().is_some_and(|origin| origin.run == run);
        let is_wanted = self.log.is_complete() || self.log.is_rewriting();
        metering.take_changes(driver.now(), |part| {
            if is_wanted {
                parts.push(part);
            }
        });
        self.taken_at = Instant::now();
        self.version += u64::from(!parts.is_empty() || !is_wanted);

        if !is_same_table() {
            return Ok(());
        }
        self.log.append(&parts)?;

        if self.log.needs_rewrite() {
            self.log.begin_rewrite(&head())?;
            self.cursor = UsageCursor::default();
        }

        let ends = Instant::now() + SAVE_EVERY;
        while self.log.is_rewriting() && Instant::now() < ends {
            match metering.save(&mut self.cursor, driver.now()) {
                Some(part) => self.log.add_to_rewrite(&part)?,
                None if is_same_table() => self.log.finish_rewrite()?,
                None => self.log.abandon(),
            }
        }
        Ok(())
    }
}

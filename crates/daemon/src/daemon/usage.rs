//! Writes the changes of metered usage and of leases to disk, several times a second.

use std::collections::HashMap;
use std::io;
use std::time::{Duration, Instant};

use spillgate_core::decision::LimitRef;
use spillgate_core::internals::crdt::Lineage;
use spillgate_core::internals::stored::UsagePart;
use spillgate_core::internals::wire::DecodeError;
use spillgate_core::node::{Node, TableOrigin, UsageCursor};
use spillgate_core::time::Nanos;

use crate::driver::Driver;
use crate::storage::unusable::{Trust, UnusableFile};
use crate::storage::usage::{Unsaved, UsageLog};
use crate::storage::{Identity, Keyring};

/// How often changes are written. A crash forgets this time, and the time that a write takes.
pub(super) const SAVE_EVERY: Duration = Duration::from_millis(250);
/// The node remembers only so many changes. If none were taken for this long, the log is written anew.
const CHANGES_KEPT_FOR: Duration = Duration::from_secs(60);
/// A node whose disk fails notices a change at most this much later than a peer writes it.
const NOTICED_WITHIN: Nanos = Nanos::from_secs(3);

/// Keeps the log of usage up to date with the node's table.
pub(super) struct UsageWriter {
    log: UsageLog,
    /// The table that the log belongs to, and the names of its metered limits.
    table: Option<(TableOrigin, Vec<String>)>,
    /// How far the new file has come, while the log is written anew.
    cursor: UsageCursor,
    /// When the changes were last taken from the node.
    taken_at: Instant,
    /// The wall-clock time at which the log last had all usage.
    complete_at: u64,
    /// If the log lacks usage, the wall-clock time at which the latest was taken from the node.
    unsaved_until: Option<u64>,
    /// The usage that the last run could not write.
    lost_by_last_run: Option<Unsaved>,
    /// The number of writes that had changes.
    version: u64,
}

fn table_of(driver: &Driver) -> Option<(TableOrigin, Vec<String>)> {
    let limits = driver.limits();
    let metered = limits.iter().filter(|(_, limit)| limit.rule().is_metered()).map(|(name, _)| name.to_owned());
    Some((driver.node().origin()?, metered.collect()))
}

/// Whether a cluster of that `lineage` has the usage that a node could not write: because it has counted that usage, or
/// because it began from a disk that could be written.
fn has_usage(lineage: &Lineage, Unsaved { since, until, cluster }: Unsaved) -> bool {
    let covers = |saved: u64| saved > since && saved.saturating_add(NOTICED_WITHIN.0) >= until;
    let has_later_disk = lineage.ancestors.iter().any(|ancestor| ancestor.cluster == cluster && covers(ancestor.saved));
    cluster != 0 && (lineage.cluster == cluster || has_later_disk)
}

/// Gives the keys of a part the hashes that `node` computes from their texts. Leases are dropped. `hashes` has the new hash
/// of each key so far, by the upper half of the old one, which all counts of a key share.
fn with_own_hashes(bytes: &[u8], node: &Node, hashes: &mut HashMap<u64, u128>) -> Result<Vec<u8>, DecodeError> {
    let mut part = UsagePart::from_bytes(bytes)?;
    part.leases.clear();
    for id in &mut part.removed {
        *id = (u128::from(*id) ^ hashes.get(&id.high).unwrap_or(&0)).into();
    }

    part.keys.retain_mut(|key| {
        let Some(rule) = part.rules.get(key.running.rule as usize).filter(|_| !key.text.is_empty()) else {
            return false;
        };
        let own = node.key_id(LimitRef::Named(&rule.limit), &key.text).0;
        hashes.insert(key.hash.high, own ^ u128::from(key.hash));
        key.hash = own.into();
        true
    });
    Ok(part.to_bytes())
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
            complete_at: driver.now().wall,
            unsaved_until: None,
            lost_by_last_run: None,
            version: 0,
        }
    }

    /// Restores the usage that the node `own` can use, and returns the head of its file.
    pub(super) fn restore(
        &mut self,
        driver: &Driver,
        own: &Identity,
        trust: &Trust,
        unusable: &mut Vec<UnusableFile>,
    ) -> Option<Identity> {
        let mut hashes = HashMap::new();
        let mut take = |part: &[u8], has_other_hashes: bool| {
            let rehashed = has_other_hashes.then(|| with_own_hashes(part, driver.node(), &mut hashes)).transpose()?;
            driver.node().metering().restore(rehashed.as_deref().unwrap_or(part), driver.now())
        };
        let take = |part: &[u8], has_other_hashes| take(part, has_other_hashes).map_err(|error| error.to_string());

        let head = self.log.restore(own, trust, unusable, take);
        if !matches!(trust, Trust::Foreign(_)) {
            let lineage = head.as_ref().filter(|head| head.cluster.is_some()).and_then(Identity::lineage);
            self.lost_by_last_run = self.log.unsaved(lineage.map_or(0, |(lineage, _)| lineage.cluster));
        }
        head
    }

    /// Notes that everything has been restored. A single node goes on with its log. A node that joins writes a new one.
    pub(super) fn note_restored(&mut self, driver: &Driver) {
        self.log.resume(driver.node().table().room_of_rows());
        self.table = table_of(driver);
        self.taken_at = Instant::now();
    }

    /// Once the node has a table, marks the periods as incomplete whose usage the last run could not write, unless the
    /// cluster has that usage.
    pub(super) fn note_lost_usage(&mut self, node: &Node) {
        if let Some(origin) = self.lost_by_last_run.as_ref().and_then(|_| node.origin())
            && let Some(unsaved) = self.lost_by_last_run.take()
            && !has_usage(&origin.lineage, unsaved)
        {
            tracing::error!("the last run could not save all metered usage, so exports of that time's periods fail");
            node.provisional().note_damage(unsaved.since, unsaved.until);
        }
    }

    /// See [`UsageLog::note_new_directory`].
    pub(super) fn note_new_directory(&mut self) {
        self.log.note_new_directory();
    }

    /// See [`UsageLog::settle`].
    pub(super) fn settle(&mut self) -> io::Result<()> {
        self.log.settle()
    }

    /// Whether the log has all metered usage up to the last write.
    pub(super) fn is_complete(&self) -> bool {
        self.log.is_complete()
    }

    /// Unless the log has all metered usage of the table of that `origin`, a number that grows when that usage changes.
    pub(super) fn version_if_incomplete(&self, origin: &TableOrigin) -> Option<u64> {
        let is_complete = self.is_complete() && self.table.as_ref().is_some_and(|(own, _)| own == origin);
        (!is_complete).then_some(self.version)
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
        let Some((origin, _)) = self.table.clone() else { return Ok(()) };
        self.note_lost_usage(driver.node());

        let mut parts = Vec::new();
        driver.node().metering().take_changes(driver.now(), |part| parts.push(part));
        let taken = driver.now().wall;
        self.taken_at = Instant::now();
        self.version += u64::from(!parts.is_empty());

        let written = self.write_parts(driver, &parts, origin.run, || own.with_origin(&origin, taken, keyring));
        let has_usage = |part: &Vec<u8>| UsagePart::from_bytes(part).is_ok_and(|part| !part.keys.is_empty());
        if self.is_complete() {
            self.complete_at = taken;
            self.unsaved_until = None;
        } else if parts.iter().any(has_usage) {
            self.unsaved_until = Some(taken);
        }

        if let (Err(_), Some(until)) = (&written, self.unsaved_until) {
            let cluster = if own.cluster.is_some() { origin.lineage.cluster } else { 0 };
            // the first error is the one to report
            let _ = self.log.mark_unsaved(Unsaved { since: self.complete_at, until, cluster });
        }
        written
    }

    fn write_parts(
        &mut self,
        driver: &Driver,
        parts: &[Vec<u8>],
        run: u64,
        head: impl Fn() -> Identity,
    ) -> io::Result<()> {
        let is_same_table = || driver.node().origin().is_some_and(|origin| origin.run == run);
        if !is_same_table() {
            self.log.abandon();
            return Ok(());
        }
        self.log.append(parts)?;

        if self.log.needs_rewrite() {
            self.log.begin_rewrite(&head())?;
            self.cursor = UsageCursor::default();
        }

        let ends = Instant::now() + SAVE_EVERY;
        while self.log.is_rewriting() && Instant::now() < ends {
            match driver.node().metering().save(&mut self.cursor, driver.now()) {
                Some(part) => self.log.add_to_rewrite(&part)?,
                None if is_same_table() => self.log.finish_rewrite()?,
                None => self.log.abandon(),
            }
        }
        Ok(())
    }
}

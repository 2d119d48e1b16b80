//! Opens the data directory of a starting node, and gives the node what is in it. No file is changed here.

use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use anyhow::{Context as _, anyhow};
use rustix::process::geteuid;
use spillgate_core::lease::{ENDED_MAX, LEASES_MAX};
use spillgate_core::node::Lack;

use super::disk::{Disk, Reports};
use super::from_config::{first_hash_key, live_limits, node_config};
use super::holds;
use super::limits::LiveLimits;
use super::snapshots::{LastSnapshot, Snapshots};
use super::usage::UsageWriter;
use crate::config::{Config, Storage};
use crate::driver::Driver;
use crate::responses::Hold;
use crate::storage::directory::{DataDir, InUse};
use crate::storage::provisional::ProvisionalFile;
use crate::storage::records::RecordLog;
use crate::storage::snapshot::{self, Identity, Keyring, SnapshotFile};
use crate::storage::unusable::{Cause, Needed, UnusableFile};
use crate::storage::usage::{self, UsageLog};

/// The data directory of a node that starts.
pub(super) struct Opened {
    directory: Arc<DataDir>,
    /// The cluster's name, or `None` for a single node.
    cluster: Option<String>,
    /// Whether the node has the directory's lock, and may read the files.
    is_readable: bool,
    records: RecordLog,
    /// What the node has found so far that it can't use.
    unusable: Vec<UnusableFile>,
    /// See [`last_run`].
    pub(super) last_run: Option<Identity>,
}

impl Opened {
    /// Opens the node's data directory. Returns `None` if the node runs without one. A member of a cluster goes on if
    /// the directory is unusable, because its peers have all data.
    pub(super) async fn new(config: &Config) -> anyhow::Result<Option<Self>> {
        let is_default = matches!(config.node.storage, Storage::Default(_));
        let Some(path) = config.node.storage.directory() else {
            return if is_default { without_default(config, "this user has no home directory") } else { Ok(None) };
        };

        let mut opened = Self::unread(config, &path);
        let cluster = opened.cluster.clone();
        let inspect = move |directory: &DataDir| {
            if cluster.is_none() || is_default && !directory.has_files()? {
                directory.check_writable()?;
            }
            Ok(last_run(directory.path(), cluster.as_deref()))
        };
        let error = match opened.directory.open(inspect).await {
            Ok(last_run) => return Ok(Some(Self { is_readable: true, last_run, ..opened })),
            Err(InUse::Unusable { source, .. }) if is_default || config.cluster.is_some() => source,
            Err(error) => return Err(error.into()),
        };

        let is_foreign_home = |error: io::Error| {
            is_default && error.kind() == ErrorKind::PermissionDenied && !is_in_own_directory(&path, geteuid().as_raw())
        };
        let may_have_files =
            opened.directory.unless_hanging(DataDir::has_files).await.unwrap_or_else(|e| !is_foreign_home(e));
        if is_default && !may_have_files {
            return without_default(config, &format!("{}: {error}", path.display()));
        }
        if config.cluster.is_none() {
            return Err(InUse::Unusable { path, source: error }.into());
        }

        let needed = if may_have_files { Needed::Yes } else { Needed::No };
        opened.unusable.push(UnusableFile { path, cause: Cause::Unreadable(error.to_string()), needed });
        Ok(Some(opened))
    }

    fn unread(config: &Config, path: &Path) -> Self {
        let cluster = config.cluster.as_ref().map(|cluster| cluster.name.clone());
        Self {
            directory: Arc::new(DataDir::new(path)),
            records: RecordLog::new(path, cluster.as_deref()),
            cluster,
            is_readable: false,
            unusable: Vec::new(),
            last_run: None,
        }
    }

    /// Gives `driver` the limits, settings and bans. They come before the counts, whose keys need their limits.
    pub(super) fn restore_records(&mut self, driver: &Driver) {
        if self.is_readable {
            self.unusable.extend(self.records.restore(driver.node(), driver.now()));
        }
    }

    /// Gives `driver` the counts, and starts the writers. Also returns the hold of a cluster's node that lacks rows or
    /// settings. For a single node, that is an error.
    pub(super) fn start(
        mut self,
        config: &Config,
        hash_key: &[u8; 16],
        keyring: Keyring,
        driver: &Driver,
        limits: Arc<LiveLimits>,
        reports: Reports,
    ) -> anyhow::Result<(Disk, Option<Hold>)> {
        let snapshots = self.restore_counts(config, hash_key, keyring, driver);

        let hold = holds::of_files(&self.unusable, &driver.limits());
        match &hold {
            Some(hold) if config.cluster.is_none() => return Err(anyhow!("{hold}")),
            Some(_) => driver.node().set_only_joining(Some(Lack::UsableFiles)),
            None => self.unusable.iter().for_each(|file| tracing::warn!("{file}; this node starts without that data")),
        }

        let has_stored_data = self.last_run.is_some() || driver.node().records().has_data();
        if has_stored_data && hold.is_none() {
            driver.node().provisional().note_stored_records();
        }
        if self.is_readable {
            // the writer of the usage tries again, and reports the error
            let _ = snapshots.provisional.lock().read(driver.node(), driver.now());
        }

        let disk = Disk::start(self.records, limits, snapshots, reports).context("cannot start a thread")?;
        Ok((disk, hold))
    }

    fn restore_counts(&mut self, config: &Config, hash_key: &[u8; 16], keyring: Keyring, driver: &Driver) -> Snapshots {
        let node = driver.node();
        let directory = self.directory.path();
        let identity = Identity::new(&config.node.id, self.cluster.as_deref(), node.replica().incarnation, hash_key);
        let every = config.node.snapshot_interval.into();
        let leases_max = LEASES_MAX + ENDED_MAX + config.node.max_idempotency_keys;

        let snapshots = Snapshots {
            directory: Arc::clone(&self.directory),
            file: SnapshotFile::new(directory, identity, config.node.max_keys + leases_max),
            usage: UsageWriter::new(UsageLog::new(directory), driver).into(),
            provisional: ProvisionalFile::new(directory, self.cluster.as_deref(), node).into(),
            driver: driver.clone(),
            keyring,
            every,
            last: LastSnapshot::due_in(every).into(),
            is_stopping: AtomicBool::new(false),
        };

        if self.is_readable {
            snapshots.restore(&mut self.unusable);
            node.records().chunks().for_each(|some| node.renew_rules(&some, driver.now()));
        }
        snapshots
    }
}

/// Whether `path` exists, or a directory on the way to it belongs to `user`. Otherwise it lies in the home of another
/// user, where this one has never written.
fn is_in_own_directory(path: &Path, user: u32) -> bool {
    path.exists() || path.ancestors().any(|directory| directory.metadata().is_ok_and(|found| found.uid() == user))
}

/// Lets a node start although its default directory can't be used for this `cause`, unless it has usage to keep.
fn without_default(config: &Config, cause: &str) -> anyhow::Result<Option<Opened>> {
    let problem = format!("the default data directory can't be used ({cause})");
    let remedy = "name a directory with --data-dir or [node] data_dir, or choose --memory-only";
    if holds::has_metered(&config.limits) {
        return Err(anyhow!("{problem}, so a restart would erase the usage of the metered limits: {remedy}"));
    }
    tracing::warn!("{problem}, so this node keeps everything in memory: {remedy}");
    Ok(None)
}

/// The head of the log of usage or of the last snapshot, see [`snapshot::peek`]. The two have different keys of the hash
/// only after a crash during a join. The usage is then worth more.
fn last_run(directory: &Path, cluster: Option<&str>) -> Option<Identity> {
    let of_snapshot = snapshot::peek(directory, cluster);
    let Some(mut head) = usage::peek(directory, cluster) else { return of_snapshot };
    head.incarnation = head.incarnation.max(of_snapshot.map_or(0, |head| head.incarnation));
    Some(head)
}

/// Reads the data directory as a starting single node does, and returns why that node would exit.
///
/// Files that can't be read are left out, because the node may run as another user than the caller.
#[must_use]
pub fn hold_of_single_node(config: &Config) -> Option<Hold> {
    let path = config.node.storage.directory().filter(|_| config.cluster.is_none())?;
    let hash_key = first_hash_key(last_run(&path, None).as_ref(), &Keyring::default()).ok()?;
    let driver = Driver::new(node_config(config, 1, hash_key), config.limits.clone());

    let mut opened = Opened { is_readable: true, ..Opened::unread(config, &path) };
    opened.restore_records(&driver);
    live_limits(config, &driver, None, true);
    opened.restore_counts(config, &hash_key, Keyring::default(), &driver);

    opened.unusable.retain(|file| !matches!(file.cause, Cause::Unreadable(_)));
    holds::of_files(&opened.unusable, &driver.limits())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hidden_default_directory_may_have_files_only_in_the_home_of_the_user() {
        let home = tempfile::TempDir::new().unwrap();
        let hidden = home.path().join(".local/state/spillgate/8470");
        let owner = home.path().metadata().unwrap().uid();

        assert!(is_in_own_directory(&hidden, owner));
        assert!(!is_in_own_directory(&hidden, owner + 1));
    }
}

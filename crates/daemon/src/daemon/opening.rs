//! Opens the data directory of a starting node, and finds out whose data it has. No file is changed here.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::anyhow;
use rustix::process::geteuid;
use spillgate_config::{Config, Storage};
use spillgate_core::limit::Limits;
use spillgate_responses::Hold;

use super::files::Files;
use super::from_config::{first_hash_key, live_limits, node_config};
use super::holds;
use super::restore::Restore;
use crate::driver::Driver;
use crate::storage::directory::{DataDir, InUse, is_locked};
use crate::storage::owner::Heads;
use crate::storage::unusable::{Cause, Needed, Trust, UnusableFile};
use crate::storage::usage::has_rows_of_single_node;
use crate::storage::{Identity, Keyring};

/// The data directory of a node that starts.
pub(super) struct Opened {
    directory: Arc<DataDir>,
    /// The heads of its files, or why the node can't read them.
    heads: Result<Heads, UnusableFile>,
    trust: Trust,
}

impl Opened {
    /// Opens the node's data directory. Returns `None` if the node runs without one. A member of a cluster goes on if
    /// the directory is unusable, because its peers have all data.
    pub(super) async fn new(config: &Config, keyring: &Keyring) -> anyhow::Result<Option<Self>> {
        let is_default = matches!(config.node.storage, Storage::Default(_));
        let Some(path) = config.node.storage.directory() else {
            return if is_default { without_default(config, "this user has no home directory") } else { Ok(None) };
        };

        let directory = Arc::new(DataDir::new(&path));
        let is_single = config.cluster.is_none();
        let inspect = move |directory: &DataDir| {
            if is_single || is_default && !directory.has_files()? {
                directory.check_writable()?;
            }
            Ok(Heads::read(directory.path()))
        };
        let error = match directory.open(inspect).await {
            Ok(heads) => return Ok(Some(Self::with_heads(config, keyring, directory, heads))),
            Err(InUse::Unusable { source, .. }) if is_default || !is_single => source,
            Err(error) => return Err(error.into()),
        };

        let is_foreign_home = |error: io::Error| {
            is_default && error.kind() == ErrorKind::PermissionDenied && !is_in_own_directory(&path, geteuid().as_raw())
        };
        let may_have_files = directory.unless_hanging(DataDir::has_files).await.unwrap_or_else(|e| !is_foreign_home(e));
        if is_default && !may_have_files {
            return without_default(config, &format!("{}: {error}", path.display()));
        }
        if is_single {
            return Err(InUse::Unusable { path, source: error }.into());
        }

        let needed = if may_have_files { Needed::Yes } else { Needed::No };
        let unusable = UnusableFile { path, cause: error.into(), needed };
        Ok(Some(Self { directory, heads: Err(unusable), trust: Trust::Own }))
    }

    fn with_heads(config: &Config, keyring: &Keyring, directory: Arc<DataDir>, heads: Heads) -> Self {
        let trust = match heads.foreign_cause(cluster_of(config), keyring) {
            Some(_) if config.node.merges_data && config.cluster.is_some() => Trust::Merged,
            Some(cause) => Trust::Foreign(cause),
            None => Trust::Own,
        };
        Self { directory, heads: Ok(heads), trust }
    }

    /// Whether a node without a cluster has written the directory, so that the cluster decides about its data.
    pub(super) fn is_of_single_node(&self) -> bool {
        self.trust == Trust::Foreign(Cause::SingleNode)
    }

    /// See [`Heads::last_run`].
    pub(super) fn last_run(&self, config: &Config) -> Option<Identity> {
        let trust = if self.is_of_single_node() { &Trust::Own } else { &self.trust };
        self.heads.as_ref().ok()?.last_run(cluster_of(config), trust)
    }

    /// Begins to restore the directory into `driver`.
    pub(super) fn restore(self, config: &Config, hash_key: &[u8; 16], keyring: Keyring, driver: &Driver) -> Restore {
        let trust = (self.heads.is_ok() && !self.is_of_single_node()).then(|| self.trust.clone());
        let files = Arc::new(Files::new(self.directory, self.trust, config, hash_key, keyring, driver));
        Restore { files, trust, unusable: Vec::from_iter(self.heads.err()) }
    }
}

fn cluster_of(config: &Config) -> Option<&str> {
    config.cluster.as_ref().map(|cluster| cluster.name.as_str())
}

/// The reason for which a single node with this `config` must not serve from its `restore`d directory.
pub(super) fn exit_of_single_node(config: &Config, restore: &Restore) -> Option<Hold> {
    let is_default = matches!(config.node.storage, Storage::Default(_));
    let directory = &restore.files.directory;
    let of_other_port = || {
        let own = directory.path().display();
        let other = folder_with_rows(directory.path(), &config.limits)?.display().to_string();
        Some(Hold {
            cause: format!("the data directory {own} is empty, but {other} has usage of this node's metered limits"),
            remedy: format!(
                "The default directory is named after the HTTP port. To go on with that usage, start the node with \
                 --data-dir {other}. To begin without it, use --data-dir {own}."
            ),
        })
    };

    let is_new = is_default && holds::has_metered(&config.limits) && directory.has_files().is_ok_and(|has| !has);
    restore.hold().or_else(|| is_new.then(of_other_port)?)
}

/// A folder beside `own` in which a single node that is not running has left usage of one of these `limits`.
fn folder_with_rows(own: &Path, limits: &Limits) -> Option<PathBuf> {
    let is_metered = |name: &str| limits.find(name).is_some_and(|limit| limit.rule().is_metered());
    let folders = fs::read_dir(own.parent()?).ok()?.filter_map(|entry| Some(entry.ok()?.path()));
    folders.filter(|folder| folder != own && !is_locked(folder) && has_rows_of_single_node(folder, is_metered)).min()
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

/// Reads the data directory as a starting single node does, and returns why that node would exit.
///
/// Files that can't be read are left out, because the node may run as another user than the caller.
#[must_use]
pub fn hold_of_single_node(config: &Config) -> Option<Hold> {
    let path = config.node.storage.directory().filter(|_| config.cluster.is_none())?;
    let keyring = Keyring::default();
    let opened = Opened::with_heads(config, &keyring, Arc::new(DataDir::new(&path)), Heads::read(&path));
    let hash_key = first_hash_key(opened.last_run(config).as_ref(), &keyring).ok()?;
    let driver = Driver::new(node_config(config, 1, hash_key), config.limits.clone());

    let mut restore = opened.restore(config, &hash_key, keyring, &driver);
    restore.records();
    live_limits(config, &driver, None, true);
    restore.counts();

    restore.unusable.retain(|file| !matches!(file.cause, Cause::Unreadable(_)));
    exit_of_single_node(config, &restore).or_else(|| restore.lack_of_room(config.node.max_keys))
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

//! Finds out whose data a directory has, and whether a file of it is missing.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use super::aside::{FOREIGN, numbered_path};
use super::files::Kind;
use super::legacy::{LIMITS_FILE, owner_of_limits};
use super::log::Reader;
use super::unusable::{Cause, Needed, Trust, UnusableFile};
use super::{Identity, Keyring};

/// What the heads of a directory's files say.
#[derive(Debug, Default)]
pub struct Heads {
    /// Those of the log of usage and of the snapshot, in that order.
    of_counts: Vec<Identity>,
    /// The cluster that the records name, if there are any.
    of_records: Option<Option<String>>,
}

impl Heads {
    /// Reads the heads that can be read.
    #[must_use]
    pub fn read(directory: &Path) -> Self {
        #[derive(serde::Deserialize)]
        struct Owner {
            cluster: Option<String>,
        }

        let open = |kind| Reader::open(directory, kind).ok().flatten();
        let of_counts = [Kind::Usage, Kind::Snapshot].into_iter().filter_map(|kind| open(kind)?.head().ok()).collect();
        let of_keys = open(Kind::Keys).and_then(|reader| reader.head().ok()).map(|Owner { cluster }| cluster);
        Self { of_counts, of_records: of_keys.or_else(|| owner_of_limits(directory)) }
    }

    /// Why the directory is foreign to a node of `cluster` with that `keyring`, if it is.
    ///
    /// A crash may leave a single node's files beside those that the node has written as a member. That directory is the
    /// cluster's.
    #[must_use]
    pub fn foreign_cause(&self, cluster: Option<&str>, keyring: &Keyring) -> Option<Cause> {
        let is_own = |head: &Identity| head.cluster.as_deref() == cluster && head.hash_key(keyring).is_some();
        if self.of_counts.iter().any(is_own) {
            return None;
        }

        let of_counts = self.of_counts.iter().find_map(|head| head.cluster.as_deref());
        match of_counts.or_else(|| self.of_records.as_ref()?.as_deref()) {
            Some(name) if Some(name) != cluster => Some(Cause::OtherCluster(name.to_owned())),
            Some(_) if of_counts.is_some() => Some(Cause::OtherSecret),
            Some(_) => None,
            None => (cluster.is_some() && (self.of_records.is_some() || !self.of_counts.is_empty()))
                .then_some(Cause::SingleNode),
        }
    }

    /// The last run whose counts a node of `cluster` may use. The node needs it before it starts: for its incarnation, and
    /// for the key of the hash. The two heads have different keys only after a crash during a join. The usage is then worth
    /// more.
    #[must_use]
    pub fn last_run(&self, cluster: Option<&str>, trust: &Trust) -> Option<Identity> {
        let usable = || self.of_counts.iter().filter(|head| trust.check(head.cluster.as_deref(), cluster).is_ok());
        let mut head = usable().next()?.clone();
        head.incarnation = usable().map(|head| head.incarnation).max()?;
        Some(head)
    }
}

/// The files of a backup that are missing or empty, although another one says that the directory has had them.
#[must_use]
pub fn missing_files(directory: &Path) -> Vec<UnusableFile> {
    let found = Kind::OF_BACKUP.map(|kind| (kind, Reader::open(directory, kind)));
    let mut statuses = found.iter().filter_map(|(_, file)| file.as_ref().ok()?.as_ref()?.status.as_ref());
    if !statuses.any(|status| status.has_siblings) {
        return Vec::new();
    }

    let missing = found.iter().filter(|(_, file)| matches!(file, Ok(None) | Err(Cause::Empty)));
    let needed = |kind| match kind {
        Kind::Keys => Needed::Yes,
        Kind::Usage => Needed::IfMetered,
        _ => Needed::No,
    };
    missing.map(|(kind, _)| UnusableFile::new(&kind.path(directory), Cause::Missing, needed(*kind))).collect()
}

/// Moves all files of a foreign directory into a folder in it, and returns that folder.
///
/// # Errors
/// The system's error. The directory is still foreign then.
pub fn set_all_aside(directory: &Path) -> io::Result<PathBuf> {
    let names = std::iter::once(LIMITS_FILE.to_owned()).chain(Kind::ALL.map(Kind::name));
    let names = Vec::from_iter(names.filter(|name| directory.join(name).symlink_metadata().is_ok()));

    // after a crash, the remaining files follow the others
    let is_free = |folder: &PathBuf| names.iter().all(|name| !folder.join(name).exists());
    let mut folders = (1..).map(|number| numbered_path(&directory.join("spillgate.data"), FOREIGN, number));
    let folder = folders.find(is_free).unwrap_or_default();

    fs::create_dir_all(&folder)?;
    names.iter().try_for_each(|name| fs::rename(directory.join(name), folder.join(name)))?;
    fs::File::open(&folder)?.sync_all()?;
    Ok(folder)
}

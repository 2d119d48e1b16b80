//! The file `spillgate.limits`, which has the limits that callers have set. They move into the records.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use serde::Deserialize;
use spillgate_config::limit_of_change;
use spillgate_core::internals::records::{LimitChange, Record};

use crate::storage::aside::{UNUSABLE, path_aside};
use crate::storage::unusable::{Cause, Needed, UnusableFile};

/// The file's name in the data directory.
pub(in crate::storage) const LIMITS_FILE: &str = "spillgate.limits";

#[derive(Deserialize)]
struct Content {
    cluster: Option<String>,
    changes: Vec<LegacyChange>,
}

/// A [`LimitChange`] as `spillgate.limits` has it.
#[derive(Deserialize)]
pub struct LegacyChange {
    name: String,
    version: u64,
    node: String,
    at: u64,
    by: String,
    limit: Option<String>,
}

impl LegacyChange {
    /// The record of this change.
    ///
    /// # Errors
    /// All errors in its limit.
    pub fn into_record(self) -> Result<Record, String> {
        let Self { name, version, node, at, by, limit } = self;
        let change = LimitChange { name, version, node, limit, at, by, ..LimitChange::default() };
        limit_of_change(&change)?;
        Ok(change.record())
    }
}

/// The cluster that the file names, if `directory` has one.
pub(in crate::storage) fn owner_of_limits(directory: &Path) -> Option<Option<String>> {
    let content: Content = serde_json::from_slice(&fs::read(directory.join(LIMITS_FILE)).ok()?).ok()?;
    Some(content.cluster)
}

/// A file that has been read. It must stay until its records are on disk.
#[derive(Debug)]
pub struct LegacyFile {
    path: PathBuf,
    is_usable: bool,
}

impl LegacyFile {
    /// Passes each change in the file to `take`, if `directory` has one. If a part of it can't be used, it is added to
    /// `unusable`. A file that can't be opened, or is of another cluster, stays as it is for a later start.
    pub fn read(
        directory: &Path,
        check_owner: impl Fn(Option<&str>) -> Result<(), Cause>,
        unusable: &mut Vec<UnusableFile>,
        mut take: impl FnMut(Record) -> Result<(), String>,
    ) -> Option<Self> {
        let path = directory.join(LIMITS_FILE);
        let mut give_up = |cause| unusable.push(UnusableFile::new(&path, cause, Needed::Yes));
        let bytes = match fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return None,
            bytes => bytes.map_err(|error| give_up(Cause::Unreadable(error.to_string()))).ok()?,
        };

        let content = serde_json::from_slice::<Content>(&bytes).map_err(|error| Cause::Damaged(error.to_string()));
        if let Ok(content) = &content {
            check_owner(content.cluster.as_deref()).map_err(&mut give_up).ok()?;
        }

        // takes the valid changes even if others are invalid
        let taken = content.and_then(|content| {
            let each = content.changes.into_iter().map(|change| take(change.into_record()?));
            each.fold(Ok(()), Result::and).map_err(Cause::PartlyDamaged)
        });
        let is_usable = taken.map_err(give_up).is_ok();
        Some(Self { path, is_usable })
    }

    /// Removes the file. If a part of it could not be used, it is kept under another name.
    pub fn retire(self) {
        let retired = if self.is_usable {
            fs::remove_file(&self.path)
        } else {
            fs::rename(&self.path, path_aside(&self.path, UNUSABLE))
        };
        if let Err(error) = retired {
            tracing::warn!(%error, path = %self.path.display(), "this file is no longer needed, but can't be removed");
        }
    }
}

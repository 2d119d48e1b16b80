//! Keeps the changes on disk, so that they survive a restart of the whole cluster.

use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::{Change, ChangedLimits};
use crate::storage::snapshot::replace_file;

/// The file's name in the data directory.
const NAME: &str = "spillgate.limits";

/// The file in which a node keeps the changes.
#[derive(Debug)]
pub struct File {
    directory: PathBuf,
    /// The cluster's name, or `None` for a single node.
    cluster: Option<String>,
}

#[derive(Serialize, Deserialize)]
struct Content {
    cluster: Option<String>,
    changes: Vec<Change>,
}

impl File {
    /// The file in `directory` for a node of `cluster`.
    #[must_use]
    pub fn new(directory: &Path, cluster: Option<&str>) -> Self {
        Self { directory: directory.to_owned(), cluster: cluster.map(str::to_owned) }
    }

    /// Returns the changes from an earlier run. If the file can't be used, a copy of it is kept, and the error is
    /// logged.
    #[must_use]
    pub fn read(&self) -> ChangedLimits {
        let mut changed = ChangedLimits::default();
        let path = self.directory.join(NAME);
        let changes = match fs::read(&path) {
            Ok(bytes) => self.changes_in(&bytes),
            Err(error) if error.kind() == io::ErrorKind::NotFound => return changed,
            Err(error) => Err(error.to_string()),
        };
        let merged = changes.and_then(|changes| {
            let merged = changes.into_iter().map(|change| changed.merge(change).map(|_| ()));
            // keeps the valid changes even if others are invalid
            merged.fold(Ok(()), Result::and)
        });
        if let Err(why) = merged {
            let aside = self.directory.join(format!("{NAME}.unusable"));
            let kept = fs::copy(&path, &aside).map_or_else(|e| e.to_string(), |_| aside.display().to_string());
            tracing::error!(why, path = %path.display(), kept_as = kept, "the limits set by callers can't be used");
        }
        changed
    }

    fn changes_in(&self, bytes: &[u8]) -> Result<Vec<Change>, String> {
        let content: Content = serde_json::from_slice(bytes).map_err(|error| error.to_string())?;
        if content.cluster != self.cluster {
            return Err(format!(
                "they belong to {}",
                content.cluster.map_or("no cluster".to_owned(), |c| format!("cluster {c:?}"))
            ));
        }
        Ok(content.changes)
    }

    /// Replaces the changes in the file.
    ///
    /// # Errors
    /// The system's error. The old file stays in place.
    pub fn write(&self, changes: Vec<Change>) -> io::Result<()> {
        let content = Content { cluster: self.cluster.clone(), changes };
        let bytes = serde_json::to_vec_pretty(&content)?;
        replace_file(&self.directory, NAME, |file| file.write_all(&bytes))
    }
}

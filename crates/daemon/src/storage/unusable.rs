//! Describes a file that a starting node can't use, and what its operator can do about it.

use std::path::{Path, PathBuf};
use std::{fmt, io};

use super::aside::{FOREIGN, UNREADABLE, UNUSABLE, path_aside};

const MERGE: &str = "With --merge-data, a member brings the data into its own cluster instead.";

/// Why a file can't be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Cause {
    /// The system does not hand out its content.
    #[error("can't be read ({0})")]
    Unreadable(String),
    /// It ends before its first change.
    #[error("is empty")]
    Empty,
    /// Another file says that the directory has had it.
    #[error("is missing or empty")]
    Missing,
    /// None of it can be used.
    #[error("is damaged ({0})")]
    Damaged(String),
    /// The rest of it can be used.
    #[error("is damaged in part ({0})")]
    PartlyDamaged(String),
    /// A later version has written it.
    #[error("has an unknown format")]
    UnknownFormat,
    /// It was written in the cluster of that name.
    #[error("belongs to the cluster {0:?}")]
    OtherCluster(String),
    /// Its keys are hashed with a key that the node's credentials don't open.
    #[error("was written under another secret or `ca` file")]
    OtherSecret,
    /// A node without a cluster has written it, and this node's cluster has data of its own.
    #[error("belongs to a node without a cluster")]
    SingleNode,
}

impl From<io::Error> for Cause {
    fn from(error: io::Error) -> Self {
        Self::Unreadable(error.to_string())
    }
}

impl Cause {
    /// The ending of the name under which a log is kept for this cause.
    pub(super) const fn suffix(&self) -> &'static str {
        match self {
            Self::Unreadable(_) => UNREADABLE,
            Self::OtherCluster(_) | Self::OtherSecret | Self::SingleNode => FOREIGN,
            Self::Empty | Self::Missing | Self::Damaged(_) | Self::PartlyDamaged(_) | Self::UnknownFormat => UNUSABLE,
        }
    }

    /// What makes the file usable, as a sentence.
    #[must_use]
    pub fn remedy(&self) -> String {
        match self {
            Self::Unreadable(_) => {
                "Give the directory and its files to the node's user (`chown -R`), or repair the disk.".to_owned()
            }
            Self::Empty | Self::Missing | Self::Damaged(_) | Self::PartlyDamaged(_) => "Restore a backup.".to_owned(),
            Self::UnknownFormat => "Run the version that has written it, or restore a backup.".to_owned(),
            Self::OtherCluster(name) => {
                format!("Start the node with that cluster's secret, and name = {name:?} in [cluster]. {MERGE}")
            }
            Self::OtherSecret => {
                format!(
                    "Add the earlier secret as a second line of `secret_file`, or put the earlier `ca` file back. {MERGE}"
                )
            }
            Self::SingleNode => "Start the node with --merge-data, if the cluster is to get this data.".to_owned(),
        }
    }
}

/// Which files a node takes for its own.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Trust {
    /// Those of its cluster, and those of a single node.
    Own,
    /// None, because the directory is foreign for this cause.
    Foreign(Cause),
    /// All, because the operator wants them merged into the node's cluster.
    Merged,
}

impl Trust {
    /// Checks a file that names the cluster `owner`, for a node of the cluster `own`. `None` stands for a single node.
    pub(super) fn check(&self, owner: Option<&str>, own: Option<&str>) -> Result<(), Cause> {
        match (self, owner) {
            (Self::Foreign(cause), _) => Err(cause.clone()),
            (Self::Own, Some(name)) if owner != own => Err(Cause::OtherCluster(name.to_owned())),
            _ => Ok(()),
        }
    }
}

/// Whether a file has what customers pay for: rows of usage, or settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Needed {
    /// It has neither.
    No,
    /// It can't be examined, and may have rows if the node has a metered limit.
    IfMetered,
    /// It has rows or settings, or may have settings.
    Yes,
}

/// A file that the node can't use, or not all of it. It stays as it is until the node has to replace it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnusableFile {
    /// The file, or the directory if that can't be opened.
    pub path: PathBuf,
    /// Why it can't be used.
    pub cause: Cause,
    /// What is lost without it.
    pub needed: Needed,
}

impl UnusableFile {
    /// A file is not needed if a copy of it is set aside. Either its operator has given it up, or the node has joined a
    /// cluster without it.
    pub(super) fn new(path: &Path, cause: Cause, needed: Needed) -> Self {
        let is_given_up = cause == Cause::Empty || path_aside(path, cause.suffix()).exists();
        Self { path: path.to_owned(), cause, needed: if is_given_up { Needed::No } else { needed } }
    }

    /// What lets the node start without the data that it can't use.
    #[must_use]
    pub fn way_around(&self) -> String {
        let path = self.path.display();
        match self.cause {
            Cause::PartlyDamaged(_) | Cause::Damaged(_) | Cause::UnknownFormat => {
                format!("copy {path} to {}", path_aside(&self.path, UNUSABLE).display())
            }
            // without one of its files, the directory would count as damaged
            _ => format!("move {} away", self.directory().display()),
        }
    }

    fn directory(&self) -> &Path {
        let is_file = self.path.file_stem().is_some_and(|stem| stem == "spillgate") && self.path.extension().is_some();
        self.path.parent().filter(|_| is_file).unwrap_or(&self.path)
    }
}

impl fmt::Display for UnusableFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.path.display(), self.cause)
    }
}

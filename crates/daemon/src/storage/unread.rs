//! Sets a file of counts aside before it is replaced, if the node has not used all of it.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fs, io};

use super::aside::{MERGED, STALE, UNUSABLE, copy_aside, numbered_path, path_aside};
use super::files::Kind;
use super::identity::Identity;
use super::log::Reader;

/// Keeps a file of counts from being replaced although the node has not used all of it. Counts can be restored only at the
/// start, so such a file is set aside.
#[derive(Debug, Default)]
pub(super) struct Unread {
    /// If such a file may be in the directory, the suffix under which it is kept.
    suffix: Option<&'static str>,
    /// The incarnations in the heads of the files that the node has read or written.
    known: BTreeSet<u64>,
}

impl Unread {
    /// Notes that the node could not use the file, or that it has another directory.
    pub(super) const fn expect_file(&mut self, suffix: &'static str) {
        self.suffix = Some(suffix);
    }

    /// Notes that the node has all data of the files with this incarnation.
    pub(super) fn note_known(&mut self, incarnation: u64) {
        self.known.insert(incarnation);
    }

    /// Must precede each replacement of the file.
    pub(super) fn set_aside(&mut self, directory: &Path, kind: Kind) -> io::Result<()> {
        let Some(suffix) = self.suffix else { return Ok(()) };
        let incarnation = || Some(Reader::open(directory, kind).ok()??.head::<Identity>().ok()?.incarnation);
        if !incarnation().is_some_and(|found| self.known.contains(&found)) {
            match keep(&kind.path(directory), suffix) {
                Ok(_) if matches!(suffix, STALE | MERGED) => {}
                Ok(aside) => {
                    tracing::warn!(kept_as = %aside.display(), "a file that was not used at the start was set aside")
                }
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
        self.suffix = None;
        Ok(())
    }
}

/// Keeps the content of `file` under a name with that `suffix`, and returns that name.
fn keep(file: &Path, suffix: &str) -> io::Result<PathBuf> {
    let aside = match suffix {
        // a part of the file may be in use, so it must stay until its replacement is on disk
        UNUSABLE => return copy_aside(file, suffix),
        STALE => numbered_path(file, suffix, 1),
        _ => path_aside(file, suffix),
    };
    fs::rename(file, &aside).map(|()| aside)
}

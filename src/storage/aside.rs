//! Keeps the files whose data the node has not used, under other names.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// The suffix of a log that is kept because a part of it can't be used.
pub(super) const UNUSABLE: &str = "unusable";
/// The suffix of a file that the node has not read.
pub(super) const UNREADABLE: &str = "unreadable";
/// The suffix of a file of another cluster, or of another secret.
pub(super) const FOREIGN: &str = "foreign";
/// The suffix of a snapshot whose keys had all expired. That is usual, unless the clock was wrong. Only the last is kept.
pub(super) const STALE: &str = "stale";
/// The suffixes of all files that are set aside with data in them.
const SET_ASIDE: [&str; 5] = [UNUSABLE, FOREIGN, "newer", "torn", UNREADABLE];

/// The names of the files in `directory` that a node has set aside because it could not use their data, in order.
pub(super) fn files_set_aside(directory: &Path) -> Vec<String> {
    let names =
        fs::read_dir(directory).into_iter().flatten().filter_map(|file| file.ok()?.file_name().into_string().ok());
    let is_aside = |name: &String| {
        name.starts_with("spillgate.") && name.split('.').nth(2).is_some_and(|suffix| SET_ASIDE.contains(&suffix))
    };
    let mut names: Vec<String> = names.filter(is_aside).collect();
    names.sort_unstable();
    names
}

/// The path under which a file that can't be used is kept: `NAME.REASON`, or `NAME.REASON.2` and so on if another file has
/// been kept under that name.
pub(super) fn path_aside(file: &Path, reason: &str) -> PathBuf {
    let content = if file.is_file() { fs::read(file).ok() } else { None };
    let is_free = |aside: &PathBuf| !aside.exists() || content.is_some() && fs::read(aside).ok() == content;
    (1..).map(|number| numbered_path(file, reason, number)).find(is_free).unwrap_or_default()
}

fn numbered_path(file: &Path, reason: &str, number: u32) -> PathBuf {
    let suffix = if number == 1 { String::new() } else { format!(".{number}") };
    let mut name = file.as_os_str().to_owned();
    name.push(format!(".{reason}{suffix}"));
    PathBuf::from(name)
}

/// Copies `file` to its [`path_aside`], and returns that path. A copy that fails leaves nothing behind.
pub(super) fn copy_aside(file: &Path, reason: &str) -> io::Result<PathBuf> {
    let aside = path_aside(file, reason);
    if !aside.exists()
        && let Err(error) = fs::copy(file, &aside)
    {
        let _ = fs::remove_file(&aside);
        return Err(error);
    }
    Ok(aside)
}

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

    /// Must precede each replacement of `file`. `incarnation` reads the file's head.
    pub(super) fn set_aside(&mut self, file: &Path, incarnation: impl FnOnce() -> Option<u64>) -> io::Result<()> {
        let Some(suffix) = self.suffix else { return Ok(()) };
        if !incarnation().is_some_and(|found| self.known.contains(&found)) {
            match keep(file, suffix) {
                Ok(_) if suffix == STALE => {}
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

//! Keeps the files whose data the node has not used, under other names.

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
/// The suffix of a log of another secret whose usage has been merged.
pub(super) const MERGED: &str = "merged";
/// The suffix of a snapshot of a later version.
pub(super) const NEWER: &str = "newer";
/// The suffix of a damaged snapshot.
pub(super) const TORN: &str = "torn";
/// The suffixes of all files that are set aside with data in them.
const SET_ASIDE: [&str; 5] = [UNUSABLE, FOREIGN, NEWER, TORN, UNREADABLE];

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

pub(super) fn numbered_path(file: &Path, reason: &str, number: u32) -> PathBuf {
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

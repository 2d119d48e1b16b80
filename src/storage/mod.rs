//! What a node keeps in its data directory.

mod frames;
mod legacy_limits;
pub mod records;
pub mod snapshot;
pub mod usage;

use std::fs;
use std::path::{Path, PathBuf};

/// The suffix of a log that is kept because a part of it can't be used.
const UNUSABLE: &str = "unusable";
/// The suffixes of all files that are set aside with data in them.
const SET_ASIDE: [&str; 5] = [UNUSABLE, "foreign", "newer", "torn", "unreadable"];

/// The names of the files in `directory` that a node has set aside because it could not use their data, in order.
#[must_use]
pub fn files_set_aside(directory: &Path) -> Vec<String> {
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
fn path_aside(file: &Path, reason: &str) -> PathBuf {
    let content = file.is_file().then(|| fs::read(file).ok()).flatten();
    let numbered = |number: u32| {
        let suffix = if number == 1 { String::new() } else { format!(".{number}") };
        let mut name = file.as_os_str().to_owned();
        name.push(format!(".{reason}{suffix}"));
        PathBuf::from(name)
    };
    let is_free = |aside: &PathBuf| !aside.exists() || content.is_some() && fs::read(aside).ok() == content;
    (1..).map(numbered).find(is_free).unwrap_or_default()
}

/// Checks that a file which names the cluster `owner` is of this node's cluster. `None` stands for a single node,
/// whose data any node may use.
fn check_owner(owner: Option<&str>, own: Option<&str>) -> Result<(), String> {
    owner.filter(|_| owner != own).map_or(Ok(()), |name| Err(format!("they belong to cluster {name:?}")))
}

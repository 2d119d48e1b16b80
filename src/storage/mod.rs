//! What a node keeps in its data directory.

mod legacy_limits;
pub mod records;
pub mod snapshot;

use std::fs;
use std::path::{Path, PathBuf};

/// The path under which a file that can't be used is kept: `NAME.unusable`, or `NAME.unusable.2` and so on if another
/// file has been kept under that name.
fn path_aside(file: &Path) -> PathBuf {
    let content = fs::read(file).ok();
    let numbered = |number: u32| {
        let suffix = if number == 1 { String::new() } else { format!(".{number}") };
        let mut name = file.as_os_str().to_owned();
        name.push(format!(".unusable{suffix}"));
        PathBuf::from(name)
    };
    let is_free = |aside: &PathBuf| !aside.exists() || content.is_some() && fs::read(aside).ok() == content;
    (1..).map(numbered).find(is_free).unwrap_or_default()
}

/// Checks that a file which names the cluster `owner` is of this node's cluster. `None` stands for a single node.
fn check_owner(owner: Option<&str>, own: Option<&str>) -> Result<(), String> {
    let named = || owner.map_or("no cluster".to_owned(), |name| format!("cluster {name:?}"));
    if owner == own { Ok(()) } else { Err(format!("they belong to {}", named())) }
}

//! What a node keeps in its data directory.

mod aside;
pub mod directory;
pub(crate) mod events;
mod frames;
pub(crate) mod journal;
mod json_log;
mod log_reader;
pub mod migrations;
pub(crate) mod provisional;
pub mod records;
pub mod snapshot;
pub mod unusable;
pub mod usage;

use std::fs::{self, File};
use std::io;
use std::path::Path;

use unusable::Cause;

/// The name of the log of usage in the data directory.
const USAGE_FILE: &str = "spillgate.usage";

/// Opens a regular file for reading. Opening a pipe could wait forever.
fn open_file(path: &Path) -> io::Result<File> {
    if fs::metadata(path)?.is_file() { File::open(path) } else { Err(io::Error::other("it is not a file")) }
}

/// Checks that a file which names the cluster `owner` is of this node's cluster. `None` stands for a single node,
/// whose data any node may use.
fn check_owner(owner: Option<&str>, own: Option<&str>) -> Result<(), Cause> {
    match owner {
        Some(name) if owner != own => Err(Cause::OtherCluster(name.to_owned())),
        _ => Ok(()),
    }
}

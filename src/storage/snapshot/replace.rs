//! Replaces files completely or not at all.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::Path;

/// Replaces the file `name` in `directory`. `write` writes to a separate file, which takes the place of the old one
/// after it has reached the disk. Only this user can read the file.
///
/// # Errors
/// An error of the system or of `write`. The old file stays in place.
pub fn replace_file<T>(directory: &Path, name: &str, write: impl FnOnce(&mut File) -> io::Result<T>) -> io::Result<T> {
    // the directory may have been removed since the start
    DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    let beside = directory.join(format!("{name}.tmp"));
    let replace = || {
        let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&beside)?;
        let written = write(&mut file)?;
        file.sync_all()?;
        fs::rename(&beside, directory.join(name))?;
        // the directory entry must reach the disk, too
        File::open(directory)?.sync_all()?;
        Ok(written)
    };
    let outcome = replace();
    if outcome.is_err() {
        // frees the disk space; the file may not exist
        let _ = fs::remove_file(&beside);
    }
    outcome
}

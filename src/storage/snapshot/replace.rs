//! Replaces files completely or not at all.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

/// A file that is written beside the one that it will replace. It is removed if it is dropped before that. Only this user
/// can read it.
#[derive(Debug)]
pub struct Replacement {
    /// The new file.
    pub file: File,
    directory: PathBuf,
    name: String,
}

impl Replacement {
    /// Begins the file that will replace `name` in `directory`.
    ///
    /// # Errors
    /// The system's error.
    pub fn begin(directory: &Path, name: &str) -> io::Result<Self> {
        // the directory may have been removed since the start
        DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
        let file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(temporary_path(directory, name))?;
        Ok(Self { file, directory: directory.to_owned(), name: name.to_owned() })
    }

    /// Puts the file in the place of the old one, after it has reached the disk.
    ///
    /// # Errors
    /// The system's error.
    pub fn finish(self) -> io::Result<()> {
        self.file.sync_all()?;
        fs::rename(temporary_path(&self.directory, &self.name), self.directory.join(&self.name))?;
        // the directory entry must reach the disk, too
        File::open(&self.directory)?.sync_all()
    }
}

impl Drop for Replacement {
    fn drop(&mut self) {
        // frees the disk space; a finished file is no longer there
        let _ = fs::remove_file(temporary_path(&self.directory, &self.name));
    }
}

fn temporary_path(directory: &Path, name: &str) -> PathBuf {
    directory.join(format!("{name}.tmp"))
}

/// Replaces the file `name` in `directory` with what `write` writes, as a [`Replacement`].
///
/// # Errors
/// An error of the system or of `write`. The old file stays in place.
pub fn replace_file<T>(directory: &Path, name: &str, write: impl FnOnce(&mut File) -> io::Result<T>) -> io::Result<T> {
    let mut replacement = Replacement::begin(directory, name)?;
    let written = write(&mut replacement.file)?;
    replacement.finish().map(|()| written)
}

//! The log, which every file in a data directory is.
//!
//! A log has a first line with its kind and format, and then frames: its [`LogStatus`], its head as JSON, and its changes.
//! Changes are appended and synced. When most of the file is outdated, a new one is written beside it, and takes its place
//! in one step. So a crash at any moment leaves all that was synced, and so does a copy of a running node's file.

mod frames;
mod reader;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, BufWriter, ErrorKind, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use serde::Serialize;
use tempfile::NamedTempFile;

pub use self::frames::Unsaved;
use self::frames::{LogStatus, write_frame};
pub(super) use self::reader::{End, Reader};
use super::files::Kind;

/// While room is short, a log is compacted if a fifth of it is outdated, and at least so many bytes.
const OUTDATED_BYTES_MIN: u64 = 16 << 10;
/// The status names a length only after this time. `tar` and `scp` take a file's length before they read it, and their copy
/// must not count as cut.
const SETTLED_AFTER: Duration = Duration::from_millis(500);

/// Writes one file.
#[derive(Debug)]
pub(super) struct Log {
    directory: PathBuf,
    kind: Kind,
    /// `None` if nothing may be appended, because the file is missing, outdated or of an earlier format.
    end: Option<End>,
    /// About how large the file would be if it were written anew.
    needed_bytes: u64,
    /// The lengths that are synced but not in the status yet, each with its time.
    syncs: VecDeque<(Instant, u64)>,
}

/// A file that is written beside the log that it will replace. It is removed if it is dropped before that. Only this user
/// can read it.
#[derive(Debug)]
pub(super) struct Replacement {
    temporary: NamedTempFile,
    writer: BufWriter<File>,
}

impl Replacement {
    pub fn add(&mut self, change: &[u8]) -> io::Result<()> {
        write_frame(&mut self.writer, change).map(drop)
    }
}

impl Log {
    /// Nothing can be appended before [`Self::resume`] or [`Self::finish`].
    pub fn new(directory: &Path, kind: Kind) -> Self {
        Self { directory: directory.to_owned(), kind, end: None, needed_bytes: 0, syncs: VecDeque::new() }
    }

    pub fn directory(&self) -> &Path {
        &self.directory
    }

    pub fn path(&self) -> PathBuf {
        self.kind.path(&self.directory)
    }

    /// Goes on with the file that has been read up to its `end`. About `needed_bytes` of it are not outdated.
    pub fn resume(&mut self, end: Option<End>, needed_bytes: u64) {
        self.end = end;
        self.needed_bytes = needed_bytes;
        self.syncs.clear();
    }

    /// Notes that at least so many bytes of the file are not outdated.
    pub fn note_needed(&mut self, bytes: u64) {
        self.needed_bytes = self.needed_bytes.max(bytes);
    }

    /// Stops appending, because the file lacks changes. It must be written anew.
    pub fn abandon(&mut self) {
        self.end = None;
    }

    /// The size of the file, if it can be appended to.
    pub fn bytes(&self) -> Option<u64> {
        self.end.map(|end| end.bytes)
    }

    /// Whether the file can be appended to. That ends if somebody removes or changes it.
    pub fn is_open(&mut self) -> bool {
        let path = self.path();
        self.end.take_if(|end| !fs::metadata(path).is_ok_and(|file| file.is_file() && file.len() == end.length));
        self.end.is_some()
    }

    /// Whether the file should be written anew, because much of it is outdated. That is done early if the disk is nearly
    /// full, since the new file needs room too.
    pub fn is_due_for_compaction(&self) -> bool {
        let Some(bytes) = self.bytes() else { return false };
        if bytes < self.needed_bytes + (self.needed_bytes / 4).max(OUTDATED_BYTES_MIN) {
            return false;
        }

        let free =
            rustix::fs::statvfs(&self.directory).map_or(u64::MAX, |disk| disk.f_bavail.saturating_mul(disk.f_frsize));
        let is_mostly_outdated = bytes > 2 * self.needed_bytes + self.kind.outdated_bytes_max();
        (is_mostly_outdated || free < 2 * bytes) && free > self.needed_bytes
    }

    /// Adds changes, and waits until they are on disk. The log must be [open](Self::is_open). A call without changes brings
    /// the status up to date.
    ///
    /// # Errors
    /// The system's error. If the disk is only full, the log stays open, and has none of the changes.
    pub fn append(&mut self, changes: &[Vec<u8>]) -> io::Result<()> {
        let Some(mut end) = self.end.take() else { return Err(io::Error::other("the log is not open")) };
        let mut status = end.status;

        if !changes.is_empty() {
            let file = self.open()?;
            if end.length > end.bytes {
                file.set_len(end.bytes)?;
            }
            end.bytes = write_and_sync(&file, end.bytes, changes).inspect_err(|error| {
                let is_full = matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded);
                self.end = (file.set_len(end.bytes).is_ok() && is_full).then_some(End { length: end.bytes, ..end });
            })?;
            end.length = end.bytes;
            self.syncs.push_back((Instant::now(), end.bytes));
            status.unsaved = None;
        }

        while let Some((_, length)) = self.syncs.pop_front_if(|(at, _)| at.elapsed() >= SETTLED_AFTER) {
            status.synced = length;
        }
        self.update_status(end, status)
    }

    /// Writes the whole length of an open log into its status, because the node stops.
    pub fn settle(&mut self) -> io::Result<()> {
        let Some(end) = self.end.take() else { return Ok(()) };
        let synced = self.syncs.drain(..).next_back().map_or(end.status.synced, |(_, length)| length);
        self.update_status(end, LogStatus { synced, ..end.status })
    }

    /// Opens the log at its `end` with that `status`. The status reaches the disk with the next sync.
    fn update_status(&mut self, end: End, mut status: LogStatus) -> io::Result<()> {
        status.has_siblings = status.has_siblings || self.has_siblings();
        let written = if status == end.status { Ok(()) } else { self.write_status(&self.open()?, &status) };
        self.end = Some(End { status: if written.is_ok() { status } else { end.status }, ..end });
        written
    }

    /// Notes in the file that it lacks usage. That needs no room on the disk. The note stays until changes are written
    /// again. Returns false if there is no file in today's format.
    pub fn mark_unsaved(&mut self, unsaved: Unsaved) -> io::Result<bool> {
        let Ok(Some(Reader { status: Some(status), .. })) = Reader::open(&self.directory, self.kind) else {
            return Ok(false);
        };

        let file = self.open()?;
        self.write_status(&file, &LogStatus { unsaved: Some(unsaved), ..status })?;
        if let Some(end) = &mut self.end {
            end.status.unsaved = Some(unsaved);
        }
        file.sync_data().map(|()| true)
    }

    fn open(&self) -> io::Result<File> {
        OpenOptions::new().write(true).open(self.path())
    }

    /// Begins the file that will replace this one.
    pub fn begin(&self, head: &impl Serialize) -> io::Result<Replacement> {
        // the directory may have been removed since the start
        DirBuilder::new().recursive(true).mode(0o700).create(&self.directory)?;
        // The name is fixed, so that crashes leave at most one such file.
        let name = format!("{}.tmp", self.kind.name());
        let _ = fs::remove_file(self.directory.join(&name));
        let temporary = tempfile::Builder::new().prefix(&name).rand_bytes(0).tempfile_in(&self.directory)?;

        let mut next = Replacement { writer: BufWriter::new(temporary.as_file().try_clone()?), temporary };
        next.writer.write_all(self.kind.first_line().as_bytes())?;
        next.writer.write_all(&LogStatus::default().to_frame())?;
        next.add(&serde_json::to_vec(head)?)?;
        Ok(next)
    }

    /// Puts the new file in the place of the old one, after it has reached the disk.
    pub fn finish(&mut self, Replacement { temporary, mut writer }: Replacement) -> io::Result<()> {
        let length = writer.stream_position()?;
        let status = LogStatus { synced: length, has_siblings: self.has_siblings(), unsaved: None };
        self.write_status(temporary.as_file(), &status)?;
        temporary.as_file().sync_all()?;

        temporary.persist(self.path())?;
        self.end = None;
        // the directory entry must reach the disk, too
        File::open(&self.directory)?.sync_all()?;
        self.resume(Some(End { status, bytes: length, length }), length);
        Ok(())
    }

    /// Writes the file anew.
    pub fn rewrite(&mut self, head: &impl Serialize, changes: impl IntoIterator<Item = Vec<u8>>) -> io::Result<()> {
        let mut next = self.begin(head)?;
        changes.into_iter().try_for_each(|change| next.add(&change))?;
        self.finish(next)
    }

    /// Whether this is a file of a backup, and the directory has the two others.
    fn has_siblings(&self) -> bool {
        let exists = |kind: &Kind| *kind == self.kind || kind.path(&self.directory).is_file();
        Kind::OF_BACKUP.contains(&self.kind) && Kind::OF_BACKUP.iter().all(exists)
    }

    fn write_status(&self, file: &File, status: &LogStatus) -> io::Result<()> {
        file.write_all_at(&status.to_frame(), self.kind.first_line().len() as u64)
    }
}

/// Writes frames from `offset` on, and returns their end.
fn write_and_sync(mut file: &File, mut offset: u64, changes: &[Vec<u8>]) -> io::Result<u64> {
    file.seek(SeekFrom::Start(offset))?;
    let mut writer = BufWriter::new(file);
    for change in changes {
        offset += write_frame(&mut writer, change)?;
    }

    writer.flush()?;
    file.sync_data()?;
    Ok(offset)
}

//! Keeps the usage of metered keys on disk, so that a crash forgets a second of it at most.
//!
//! The file is a log. After its first line come frames (`frames.rs`). The first frame has the [`Identity`] of the
//! table, as JSON. Each further one has the whole state of some keys, and replaces what earlier frames say about them.
//! When most of the file is outdated, a new one is written beside it. Changes go to both files meanwhile.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufReader, Read, Seek, SeekFrom, Write as _};
use std::path::{Path, PathBuf};

use super::aside::{UNUSABLE, Unread, copy_aside, path_aside};
use super::frames::{HEAD_BYTES, append_frames, has_whole_frame, read_frame, read_up_to, write_frame};
use super::open_file;
use super::snapshot::{Identity, Replacement};

/// The file's name in the data directory.
const NAME: &str = "spillgate.usage";
const FIRST_LINE: &[u8] = b"spillgate usage 1\n";
/// How many outdated bytes a file may have in any case.
const OUTDATED_BYTES_MAX: u64 = 4 << 20;
/// About how many bytes a key takes.
const KEY_BYTES: u64 = 100;
/// An incomplete end of up to this many bytes is that of a write which a crash has cut. A longer one is damage.
const CUT_BYTES_MAX: u64 = 64 << 10;

/// The file in which a node keeps its metered usage.
#[derive(Debug)]
pub struct UsageLog {
    directory: PathBuf,
    /// The size of the file. `None` if it is missing, incomplete or of another table, so that nothing can be appended.
    bytes: Option<u64>,
    /// About how large the file would be if it were written anew.
    needed_bytes: u64,
    /// The file that will replace the present one.
    next: Option<Replacement>,
    unread: Unread,
}

/// What reading the frames has found.
#[derive(Default)]
struct Found {
    /// The end of the last whole frame.
    bytes: u64,
    keys: usize,
    damage: Option<String>,
}

/// Returns the head of the file, if a node of `cluster` may use it. The node needs the key of the hash before it starts.
#[must_use]
pub fn peek(directory: &Path, cluster: Option<&str>) -> Option<Identity> {
    begin(&directory.join(NAME)).ok().map(|(_, head, _)| head).filter(|head| head.is_for(cluster))
}

/// Reads the first line and the head. Also returns their size.
fn begin(path: &Path) -> io::Result<(BufReader<File>, Identity, u64)> {
    let mut file = BufReader::new(open_file(path)?);
    if read_up_to(&mut file, FIRST_LINE.len())? != FIRST_LINE {
        return Err(io::Error::other("the file has an unknown format"));
    }
    let head = read_frame(&mut file)?.unwrap_or_default();
    Ok((file, serde_json::from_slice(&head)?, (FIRST_LINE.len() + HEAD_BYTES + head.len()) as u64))
}

impl UsageLog {
    /// The log in `directory`. Nothing can be appended before [`Self::restore`] or [`Self::finish_rewrite`].
    #[must_use]
    pub fn new(directory: &Path) -> Self {
        Self { directory: directory.to_owned(), bytes: None, needed_bytes: 0, next: None, unread: Unread::default() }
    }

    fn path(&self) -> PathBuf {
        self.directory.join(NAME)
    }

    /// Passes each part of the file to `take`, which returns the number of its keys. Returns the file's head if the node
    /// `own` can use the file. If any of it can't be used, the file is kept under another name, and the log says why.
    pub fn restore(&mut self, own: &Identity, take: impl FnMut(&[u8]) -> Result<usize, String>) -> Option<Identity> {
        let (file, head, bytes) = match begin(&self.path()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return None,
            begun => begun.map_err(|error| self.set_aside(UNUSABLE, &error.to_string())).ok()?,
        };
        head.check_usable_by(own).map_err(|whose| self.set_aside("foreign", &format!("it is of {whose}"))).ok()?;

        let size = file.get_ref().metadata().map_or(u64::MAX, |metadata| metadata.len());
        match read_parts(file, bytes, size, take) {
            // the file stays in place until it is replaced, because a part of it is used
            Found { damage: Some(why), .. } => {
                let copied = copy_aside(&self.path(), UNUSABLE);
                if copied.is_ok() {
                    self.unread.note_known(head.incarnation);
                }
                self.note_kept(&why, copied);
            }
            Found { bytes, keys, .. } => {
                tracing::info!(path = %self.path().display(), changes = keys, "restored the metered usage");
                self.unread.note_known(head.incarnation);
                let cut = || OpenOptions::new().write(true).open(self.path())?.set_len(bytes);
                self.bytes = (bytes == size || cut().is_ok()).then_some(bytes);
            }
        }
        Some(head)
    }

    /// Gives the file another name.
    fn set_aside(&mut self, reason: &str, why: &str) {
        let aside = path_aside(&self.path(), reason);
        self.note_kept(why, fs::rename(self.path(), &aside).map(|()| aside));
    }

    /// Logs where the file is kept. If that has failed, it is set aside before it is replaced.
    fn note_kept(&mut self, why: &str, kept: io::Result<PathBuf>) {
        if kept.is_err() {
            self.unread.expect_file();
        }
        let kept_as = kept.map_or_else(|error| error.to_string(), |aside| aside.display().to_string());
        tracing::error!(why, path = %self.path().display(), kept_as, "metered usage can't be read and was set aside");
    }

    /// Notes that the directory is not the one that was restored from, and may have a file that the node has not read.
    pub fn note_new_directory(&mut self) {
        self.abandon();
        self.unread.expect_file();
    }

    /// Notes how many keys the node has after a restore, which tells how much of the file is outdated.
    pub const fn note_keys(&mut self, keys: usize) {
        self.needed_bytes = KEY_BYTES * keys as u64;
    }

    /// Whether there is a file.
    #[must_use]
    pub fn exists(&self) -> bool {
        self.path().exists()
    }

    /// Whether the file has all that was passed to [`Self::append`], and all that came before.
    #[must_use]
    pub const fn is_complete(&self) -> bool {
        self.bytes.is_some()
    }

    /// Stops appending, because the node has another table or a write has failed. The file must be written anew.
    pub fn abandon(&mut self) {
        self.bytes = None;
        self.next = None;
    }

    /// Adds changes, and waits until they are on disk.
    ///
    /// # Errors
    /// The system's error. [`Self::abandon`] must follow.
    pub fn append(&mut self, parts: &[Vec<u8>]) -> io::Result<()> {
        if let Some(bytes) = self.bytes
            && !parts.is_empty()
        {
            append_frames(&OpenOptions::new().append(true).open(self.path())?, parts)?;
            self.bytes = Some(bytes + parts.iter().map(|part| (HEAD_BYTES + part.len()) as u64).sum::<u64>());
        }
        parts.iter().try_for_each(|part| self.add_to_rewrite(part))
    }

    /// Whether [`Self::begin_rewrite`] is due.
    #[must_use]
    pub fn needs_rewrite(&self) -> bool {
        self.next.is_none()
            && (self.bytes.is_none_or(|bytes| bytes > 2 * self.needed_bytes + OUTDATED_BYTES_MAX) || !self.exists())
    }

    /// Whether a new file has been begun and not finished.
    #[must_use]
    pub const fn is_rewriting(&self) -> bool {
        self.next.is_some()
    }

    /// Begins a new file for the table with that `head`.
    ///
    /// # Errors
    /// As for [`Self::append`].
    pub fn begin_rewrite(&mut self, head: &Identity) -> io::Result<()> {
        self.unread.note_known(head.incarnation);
        let next = self.next.insert(Replacement::begin(&self.directory, NAME)?);
        next.file.write_all(FIRST_LINE)?;
        write_frame(&mut next.file, &serde_json::to_vec(head)?)
    }

    /// Adds a part to the new file, if there is one.
    ///
    /// # Errors
    /// As for [`Self::append`].
    pub fn add_to_rewrite(&mut self, part: &[u8]) -> io::Result<()> {
        self.next.as_mut().map_or(Ok(()), |next| write_frame(&mut next.file, part))
    }

    /// Puts the new file in the place of the old one. It must have all keys.
    ///
    /// # Errors
    /// As for [`Self::append`].
    pub fn finish_rewrite(&mut self) -> io::Result<()> {
        let Some(next) = self.next.take() else { return Ok(()) };
        let bytes = next.file.metadata()?.len();
        let path = self.path();
        self.unread.set_aside(&path, || begin(&path).ok().map(|(_, head, _)| head.incarnation))?;
        next.finish()?;
        self.bytes = Some(bytes);
        self.needed_bytes = bytes;
        Ok(())
    }
}

/// Passes the parts from the offset `bytes` on to `take`. The file has `size` bytes. Goes on after a damaged part.
fn read_parts(
    mut file: impl Read + Seek,
    bytes: u64,
    size: u64,
    mut take: impl FnMut(&[u8]) -> Result<usize, String>,
) -> Found {
    let mut found = Found { bytes, ..Found::default() };
    loop {
        match read_frame(&mut file) {
            Ok(None) => return found,
            Ok(Some(part)) => {
                found.bytes += (HEAD_BYTES + part.len()) as u64;
                take(&part).map_or_else(|why| found.damage = Some(why), |keys| found.keys += keys);
            }
            Err(error) if error.kind() == io::ErrorKind::InvalidData => found.damage = Some(error.to_string()),
            Err(error) if error.raw_os_error().is_none() && is_cut(&mut file, found.bytes, size) => {
                tracing::warn!("the last write of metered usage is incomplete, as after a crash, and is ignored");
                return found;
            }
            Err(error) => return Found { damage: Some(error.to_string()), ..found },
        }
    }
}

/// Whether a file of `size` bytes has nothing but the start of one write from the offset `at` on.
fn is_cut(file: &mut (impl Read + Seek), at: u64, size: u64) -> bool {
    let mut rest = || file.seek(SeekFrom::Start(at)).and_then(|_| read_up_to(file, CUT_BYTES_MAX as usize));
    size.saturating_sub(at) <= CUT_BYTES_MAX && rest().is_ok_and(|rest| !has_whole_frame(&rest))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::aside::files_set_aside;

    fn head(cluster: &str) -> Identity {
        Identity::new("a", Some(cluster), 1, &[1; 16])
    }

    /// A log with the parts `one`, `two` and `three`.
    fn written(directory: &Path) -> UsageLog {
        let mut log = UsageLog::new(directory);
        log.begin_rewrite(&head("c")).unwrap();
        log.add_to_rewrite(b"one").unwrap();
        log.finish_rewrite().unwrap();
        log.append(&[b"two".to_vec(), b"three".to_vec()]).unwrap();
        log
    }

    fn restarted(directory: &Path, cluster: &str) -> (UsageLog, String) {
        let (mut log, mut parts) = (UsageLog::new(directory), Vec::new());
        log.restore(&head(cluster), |part| {
            parts.push(String::from_utf8_lossy(part).into_owned());
            Ok(1)
        });
        (log, parts.join(" "))
    }

    #[test]
    fn a_write_that_a_crash_has_cut_is_dropped_and_later_ones_are_read() {
        let directory = tempfile::tempdir().unwrap();
        let path = written(directory.path()).path();
        let whole = fs::read(&path).unwrap();
        for cut in 1..HEAD_BYTES + "three".len() {
            fs::write(&path, &whole[..whole.len() - cut]).unwrap();
            restarted(directory.path(), "c").0.append(&[b"four".to_vec()]).unwrap();
            assert_eq!(restarted(directory.path(), "c").1, "one two four");
        }
        assert_eq!(files_set_aside(directory.path()), [""; 0]);
    }

    #[test]
    fn a_damaged_or_foreign_file_is_kept_and_named() {
        let directory = tempfile::tempdir().unwrap();
        let path = written(directory.path()).path();
        let mut damaged = fs::read(&path).unwrap();
        let two = damaged.len() - HEAD_BYTES - "three".len() - 1;
        damaged[two] ^= 1;
        fs::write(&path, &damaged).unwrap();
        let (log, parts) = restarted(directory.path(), "c");
        assert_eq!((log.needs_rewrite(), parts.as_str()), (true, "one three"));
        assert_eq!(restarted(directory.path(), "other").1, "");
        assert_eq!(files_set_aside(directory.path()), ["spillgate.usage.foreign", "spillgate.usage.unusable"]);
        assert_eq!(fs::read(directory.path().join("spillgate.usage.foreign")).unwrap(), damaged);
    }

    #[test]
    fn a_flipped_bit_counts_as_damage_and_never_as_a_truncated_write() {
        let intact = tempfile::tempdir().unwrap();
        let whole = fs::read(written(intact.path()).path()).unwrap();
        for byte in 0..whole.len() {
            let (directory, mut damaged) = (tempfile::tempdir().unwrap(), whole.clone());
            damaged[byte] ^= 0x40;
            fs::write(directory.path().join(NAME), &damaged).unwrap();
            restarted(directory.path(), "c");
            assert_eq!(fs::read(directory.path().join("spillgate.usage.unusable")).unwrap(), damaged, "{byte}");
        }
    }

    #[test]
    fn changes_during_a_rewrite_survive_a_crash_before_and_after_its_end() {
        let directory = tempfile::tempdir().unwrap();
        let mut log = written(directory.path());
        assert!(!log.needs_rewrite());
        log.append(&[vec![b'x'; OUTDATED_BYTES_MAX as usize + 1000]]).unwrap();
        assert!(log.needs_rewrite());
        log.begin_rewrite(&head("c")).unwrap();
        log.append(&[b"four".to_vec()]).unwrap();
        assert!(restarted(directory.path(), "c").1.ends_with("x four"));
        log.add_to_rewrite(b"all").unwrap();
        log.finish_rewrite().unwrap();
        assert_eq!(restarted(directory.path(), "c").1, "four all");
    }
}

//! Keeps the usage of metered keys on disk, so that a crash forgets a second of it at most.
//!
//! The file is a log. After its first line come frames (`frames.rs`). The first frame has the [`Identity`] of the
//! table, as JSON. Each further one has the whole state of some keys, and replaces what earlier frames say about them.
//! When most of the file is outdated, a new one is written beside it. Changes go to both files meanwhile.

use std::fs::OpenOptions;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use spillgate_core::internals::wire::usage::decode_usage;

use super::USAGE_FILE as NAME;
use super::aside::{UNREADABLE, Unread};
use super::frames::{HEAD_BYTES, append_frames, write_frame};
use super::log_reader::LogReader;
use super::snapshot::{Identity, Replacement};
use super::unusable::{Cause, Needed, UnusableFile};

const FIRST_LINE: &[u8] = b"spillgate usage 1\n";
/// How many outdated bytes a file may have in any case.
const OUTDATED_BYTES_MAX: u64 = 4 << 20;
/// About how many bytes a key takes.
const KEY_BYTES: u64 = 100;

/// The file in which a node keeps its metered usage.
#[derive(Debug)]
pub struct UsageLog {
    directory: PathBuf,
    /// The size of the file. `None` if it is missing, incomplete or of another table, so that nothing can be appended.
    bytes: Option<u64>,
    /// Whether an interrupted write follows those bytes.
    is_torn: bool,
    /// About how large the file would be if it were written anew.
    needed_bytes: u64,
    /// The file that will replace the present one.
    next: Option<Replacement>,
    unread: Unread,
}

/// Returns the head of the file, if a node of `cluster` may use it. The node needs the key of the hash before it starts.
#[must_use]
pub fn peek(directory: &Path, cluster: Option<&str>) -> Option<Identity> {
    read_head(&directory.join(NAME)).filter(|head| head.is_for(cluster))
}

fn read_head(path: &Path) -> Option<Identity> {
    Some(begin(path).ok()??.1)
}

/// Reads the file up to its head. Returns `None` if there is no file.
fn begin(path: &Path) -> Result<Option<(LogReader, Identity)>, Cause> {
    let Some(reader) = LogReader::open(path, FIRST_LINE)? else { return Ok(None) };
    let head = serde_json::from_slice(&reader.head).map_err(|_| Cause::UnknownFormat)?;
    Ok(Some((reader, head)))
}

/// Whether a file that the node can't restore has rows.
fn has_rows(reader: LogReader) -> Needed {
    let mut has_keys = false;
    let end = reader.read_changes(|bytes| {
        let (part, _) = decode_usage(bytes).map_err(|error| error.to_string())?;
        has_keys |= !part.keys.is_empty();
        Ok(())
    });
    match end {
        _ if has_keys => Needed::Yes,
        Ok(_) => Needed::No,
        Err(_) => Needed::IfMetered,
    }
}

impl UsageLog {
    /// The log in `directory`. Nothing can be appended before [`Self::restore`] or [`Self::finish_rewrite`].
    #[must_use]
    pub fn new(directory: &Path) -> Self {
        let directory = directory.to_owned();
        Self { directory, bytes: None, is_torn: false, needed_bytes: 0, next: None, unread: Unread::default() }
    }

    fn path(&self) -> PathBuf {
        self.directory.join(NAME)
    }

    /// Passes each part of the file to `take`, which returns the number of its keys. Returns the file's head if the node
    /// `own` can use the file. If any of it can't be used, the file is added to `unusable`.
    pub fn restore(
        &mut self,
        own: &Identity,
        unusable: &mut Vec<UnusableFile>,
        mut take: impl FnMut(&[u8]) -> Result<usize, String>,
    ) -> Option<Identity> {
        let path = self.path();
        let mut give_up = |cause: Cause, needed| {
            self.unread.expect_file(cause.suffix());
            unusable.push(UnusableFile::new(&path, cause, needed));
        };

        let (reader, head) = begin(&path).map_err(|cause| give_up(cause, Needed::IfMetered)).ok()??;
        if let Err(cause) = head.check_usable_by(own) {
            give_up(cause, has_rows(reader));
            return None;
        }

        let mut changes = 0;
        match reader.read_changes(|part| take(part).map(|keys| changes += keys)) {
            Err(cause) => give_up(cause, if changes > 0 { Needed::Yes } else { Needed::IfMetered }),
            Ok(end) => {
                tracing::info!(path = %path.display(), changes, is_torn = end.is_torn, "restored the metered usage");
                self.unread.note_known(head.incarnation);
                self.bytes = Some(end.offset);
                self.is_torn = end.is_torn;
            }
        }
        Some(head)
    }

    /// Notes that the directory is not the one that was restored from, and may have a file that the node has not read.
    pub fn note_new_directory(&mut self) {
        self.abandon();
        self.unread.expect_file(UNREADABLE);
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
            let file = OpenOptions::new().append(true).open(self.path())?;
            if std::mem::take(&mut self.is_torn) {
                file.set_len(bytes)?;
            }
            append_frames(&file, parts)?;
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
        self.unread.set_aside(&path, || Some(read_head(&path)?.incarnation))?;
        next.finish()?;
        self.bytes = Some(bytes);
        self.is_torn = false;
        self.needed_bytes = bytes;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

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

    /// The log after a restart, the parts that it has restored, and why it could not use the file.
    fn restarted(directory: &Path, cluster: &str) -> (UsageLog, String, Option<UnusableFile>) {
        let (mut log, mut parts, mut unusable) = (UsageLog::new(directory), Vec::new(), Vec::new());
        log.restore(&head(cluster), &mut unusable, |part| {
            parts.push(String::from_utf8_lossy(part).into_owned());
            Ok(1)
        });
        (log, parts.join(" "), unusable.pop())
    }

    fn rewrite(log: &mut UsageLog) {
        assert!(log.needs_rewrite());
        log.begin_rewrite(&Identity::new("a", Some("c"), 2, &[1; 16])).unwrap();
        log.finish_rewrite().unwrap();
    }

    #[test]
    fn a_write_that_a_crash_has_cut_is_dropped_and_later_ones_are_read() {
        let directory = tempfile::tempdir().unwrap();
        let path = written(directory.path()).path();
        let whole = fs::read(&path).unwrap();
        for (cut, zeros) in (1..=HEAD_BYTES + "three".len()).flat_map(|cut| [(cut, 0), (cut, 40), (cut, 4096)]) {
            fs::write(&path, [&whole[..whole.len() - cut], &vec![0; zeros]].concat()).unwrap();
            let (mut log, _, unusable) = restarted(directory.path(), "c");
            assert_eq!(unusable, None, "{cut}, {zeros}");

            log.append(&[b"four".to_vec()]).unwrap();
            assert_eq!(restarted(directory.path(), "c").1, "one two four");
        }
        assert_eq!(files_set_aside(directory.path()), [""; 0]);
    }

    #[test]
    fn the_torn_end_of_a_large_write_is_no_damage() {
        let directory = tempfile::tempdir().unwrap();
        let mut log = written(directory.path());
        log.append(&[vec![b'x'; 300_000]]).unwrap();
        let whole = fs::read(log.path()).unwrap();
        fs::write(log.path(), &whole[..whole.len() - 100_000]).unwrap();

        let (_, parts, unusable) = restarted(directory.path(), "c");
        assert_eq!((parts.as_str(), unusable), ("one two three", None));
    }

    #[test]
    fn a_damaged_or_foreign_file_stays_until_it_is_replaced_and_is_then_kept() {
        for (cluster, expected, suffix) in [("c", "one three", "unusable"), ("other", "", "foreign")] {
            let directory = tempfile::tempdir().unwrap();
            let path = written(directory.path()).path();
            let mut damaged = fs::read(&path).unwrap();
            let two = damaged.len() - HEAD_BYTES - "three".len() - 1;
            damaged[two] ^= 1;
            fs::write(&path, &damaged).unwrap();

            let (mut log, parts, unusable) = restarted(directory.path(), cluster);
            assert_eq!(parts, expected);
            assert_ne!(unusable.unwrap().needed, Needed::No);
            assert_eq!((fs::read(&path).unwrap(), files_set_aside(directory.path()).len()), (damaged.clone(), 0));

            rewrite(&mut log);
            assert_eq!(fs::read(directory.path().join(format!("{NAME}.{suffix}"))).unwrap(), damaged);
        }
    }

    #[test]
    fn a_flipped_bit_counts_as_damage_and_never_as_a_truncated_write() {
        let intact = tempfile::tempdir().unwrap();
        let whole = fs::read(written(intact.path()).path()).unwrap();
        for byte in 0..whole.len() {
            let (directory, mut damaged) = (tempfile::tempdir().unwrap(), whole.clone());
            damaged[byte] ^= 0x40;
            fs::write(directory.path().join(NAME), &damaged).unwrap();

            let (mut log, _, unusable) = restarted(directory.path(), "c");
            assert_ne!(unusable.unwrap().needed, Needed::No, "{byte}");
            rewrite(&mut log);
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

//! Keeps the usage of metered keys on disk, so that a crash forgets a second of it at most.
//!
//! The file is a log. Its head is the [`Identity`] of the table. Each change has the state of some keys, and replaces what
//! earlier ones say about them. While a new file is written beside the old one, changes go to both.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, UNIX_EPOCH};

use spillgate_core::internals::stored::UsagePart;

use super::Identity;
use super::aside::{MERGED, UNREADABLE};
use super::files::Kind;
pub use super::log::Unsaved;
use super::log::{End, Log, Reader, Replacement};
use super::unread::Unread;
use super::unusable::{Cause, Needed, Trust, UnusableFile};

/// About how many bytes a key takes.
const KEY_BYTES: u64 = 100;
/// The most bytes of changes that wait for room on the disk. After more, the file must be written anew.
const WAITING_BYTES_MAX: usize = 16 << 20;
/// The time after which a compaction that has failed is tried again.
const RETRY_COMPACTION_AFTER: Duration = Duration::from_secs(30);

/// The file in which a node keeps its metered usage.
#[derive(Debug)]
pub struct UsageLog {
    log: Log,
    /// The end of the file that has been restored.
    restored: Option<End>,
    /// The changes for which the disk has had no room.
    waiting: Vec<Vec<u8>>,
    /// The file that will replace the present one.
    next: Option<Replacement>,
    compaction_failed_at: Option<Instant>,
    unread: Unread,
}

/// Whether any part of a file `is_wanted`.
fn has_part(reader: Reader, is_wanted: impl Fn(&UsagePart) -> bool) -> Needed {
    let mut is_found = false;
    let end = reader.read(|bytes| {
        is_found = is_found || is_wanted(&UsagePart::from_bytes(&bytes).map_err(|error| error.to_string())?);
        Ok(())
    });
    match end {
        _ if is_found => Needed::Yes,
        Ok(_) => Needed::No,
        Err(_) => Needed::IfMetered,
    }
}

/// Whether a single node has left usage in `directory`, under a limit whose name `is_wanted`.
#[must_use]
pub fn has_rows_of_single_node(directory: &Path, is_wanted: impl Fn(&str) -> bool) -> bool {
    let has_rows = |part: &UsagePart| {
        let mut used =
            part.keys.iter().flat_map(|key| key.ended.iter().chain([&key.running])).filter(|stay| stay.used > 0);
        used.any(|stay| part.rules.get(stay.rule as usize).is_some_and(|rule| is_wanted(&rule.limit)))
    };
    let Ok(Some(reader)) = Reader::open(directory, Kind::Usage) else { return false };
    reader.head().is_ok_and(|head: Identity| head.cluster.is_none()) && has_part(reader, has_rows) == Needed::Yes
}

impl UsageLog {
    /// The log in `directory`. Nothing can be appended before [`Self::resume`] or [`Self::finish_rewrite`].
    #[must_use]
    pub fn new(directory: &Path) -> Self {
        Self {
            log: Log::new(directory, Kind::Usage),
            restored: None,
            waiting: Vec::new(),
            next: None,
            compaction_failed_at: None,
            unread: Unread::default(),
        }
    }

    /// Passes each part of the file to `take`, which returns the number of its keys. Its second argument says whether the
    /// keys are hashed in another way than by the node `own`. If any of the file can't be used, it is added to `unusable`.
    pub fn restore(
        &mut self,
        own: &Identity,
        trust: &Trust,
        unusable: &mut Vec<UnusableFile>,
        mut take: impl FnMut(&[u8], bool) -> Result<usize, String>,
    ) -> Option<Identity> {
        let path = self.log.path();
        let mut give_up = |cause: Cause, needed| {
            self.unread.expect_file(cause.suffix());
            unusable.push(UnusableFile::new(&path, cause, needed));
        };

        let opened = Reader::open(self.log.directory(), Kind::Usage).transpose()?;
        let opened = opened.and_then(|reader| Ok((reader.head::<Identity>()?, reader)));
        let (head, reader) = opened.map_err(|cause| give_up(cause, Needed::IfMetered)).ok()?;
        let has_other_hashes = match head.check_usable_by(own, trust) {
            Ok(()) => false,
            Err(Cause::OtherSecret) if *trust == Trust::Merged => true,
            Err(cause) => {
                give_up(cause, has_part(reader, |part| !part.keys.is_empty()));
                return None;
            }
        };

        let mut changes = 0;
        match reader.read(|part| take(&part, has_other_hashes).map(|keys| changes += keys)) {
            Err(cause) => give_up(cause, if changes > 0 { Needed::Yes } else { Needed::IfMetered }),
            // the file is kept, because leases and keys without a text can't be merged
            Ok(_) if has_other_hashes => {
                tracing::info!(path = %path.display(), changes, "merged the metered usage, without its leases");
                self.unread.expect_file(MERGED);
            }
            Ok(end) => {
                tracing::info!(path = %path.display(), changes, "restored the metered usage");
                self.unread.note_known(head.incarnation);
                self.restored = end;
            }
        }
        Some(head)
    }

    /// Goes on with the restored file. The number of metered `keys` tells how much of it is outdated.
    pub fn resume(&mut self, keys: usize) {
        self.log.resume(self.restored.take(), KEY_BYTES * keys as u64);
    }

    /// Notes that the directory is not the one that was restored from, and may have a file that the node has not read.
    pub fn note_new_directory(&mut self) {
        self.abandon();
        self.unread.expect_file(UNREADABLE);
    }

    /// Whether the file has all that was passed to [`Self::append`], and all that came before.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.log.bytes().is_some() && self.waiting.is_empty()
    }

    /// Stops appending, because the node has another table. The file must be written anew.
    pub fn abandon(&mut self) {
        self.log.abandon();
        self.waiting = Vec::new();
        self.next = None;
    }

    /// Adds changes, and waits until they are on disk. They are dropped if the file must be written anew.
    ///
    /// # Errors
    /// The system's error. If the disk is only full, the next call tries these changes again.
    pub fn append(&mut self, parts: &[Vec<u8>]) -> io::Result<()> {
        if self.log.is_open() {
            self.waiting.extend_from_slice(parts);
            if let Err(error) = self.log.append(&self.waiting) {
                self.next = None;
                if self.waiting.iter().map(Vec::len).sum::<usize>() > WAITING_BYTES_MAX {
                    self.abandon();
                }
                return Err(error);
            }
        }

        self.waiting = Vec::new();
        parts.iter().try_for_each(|part| self.add_to_rewrite(part))
    }

    /// Lets the file say how long it is, because the node stops.
    ///
    /// # Errors
    /// The system's error.
    pub fn settle(&mut self) -> io::Result<()> {
        self.log.settle()
    }

    /// An empty file that stands for the note of unsaved usage, while the disk has had no room for a log in today's format.
    /// Its time is that of the latest usage.
    fn stand_in(&self) -> PathBuf {
        self.log.directory().join("spillgate.unsaved")
    }

    /// Notes on the disk that the log lacks usage.
    ///
    /// # Errors
    /// The system's error.
    pub fn mark_unsaved(&mut self, unsaved: Unsaved) -> io::Result<()> {
        if self.log.mark_unsaved(unsaved)? {
            return Ok(());
        }
        File::create(self.stand_in())?.set_modified(UNIX_EPOCH + Duration::from_nanos(unsaved.until))
    }

    /// The usage that an earlier run could not write. `cluster` is that of the restored file.
    #[must_use]
    pub fn unsaved(&self, cluster: u64) -> Option<Unsaved> {
        if let Ok(Some(Reader { status: Some(status), .. })) = Reader::open(self.log.directory(), Kind::Usage) {
            return status.unsaved;
        }

        let modified = |path: PathBuf| path.metadata().ok()?.modified().ok()?.duration_since(UNIX_EPOCH).ok();
        let until = modified(self.stand_in())?;
        let since = modified(self.log.path()).map_or(until, |since| since.min(until));
        Some(Unsaved { since: since.as_nanos() as u64, until: until.as_nanos() as u64, cluster })
    }

    /// Whether [`Self::begin_rewrite`] is due.
    #[must_use]
    pub fn needs_rewrite(&self) -> bool {
        let may_compact = self.compaction_failed_at.is_none_or(|at| at.elapsed() >= RETRY_COMPACTION_AFTER);
        self.next.is_none() && (self.log.bytes().is_none() || may_compact && self.log.is_due_for_compaction())
    }

    /// Whether a new file has been begun and not finished.
    #[must_use]
    pub const fn is_rewriting(&self) -> bool {
        self.next.is_some()
    }

    /// Begins a new file for the table with that `head`.
    ///
    /// # Errors
    /// The system's error, unless the present file is complete. The node then goes on with that.
    pub fn begin_rewrite(&mut self, head: &Identity) -> io::Result<()> {
        self.unread.note_known(head.incarnation);
        let begun = self.log.begin(head).map(|next| self.next = Some(next));
        self.end_if_failed(begun)
    }

    /// Adds a part to the new file, if there is one.
    ///
    /// # Errors
    /// As for [`Self::begin_rewrite`].
    pub fn add_to_rewrite(&mut self, part: &[u8]) -> io::Result<()> {
        let added = self.next.as_mut().map_or(Ok(()), |next| next.add(part));
        self.end_if_failed(added)
    }

    /// Puts the new file in the place of the old one. It must have all keys.
    ///
    /// # Errors
    /// As for [`Self::begin_rewrite`].
    pub fn finish_rewrite(&mut self) -> io::Result<()> {
        let Some(next) = self.next.take() else { return Ok(()) };
        let finished = self.unread.set_aside(self.log.directory(), Kind::Usage).and_then(|()| self.log.finish(next));
        if finished.is_ok() {
            // there usually is none, and beside the new log it means nothing
            let _ = fs::remove_file(self.stand_in());
        }
        self.end_if_failed(finished)
    }

    fn end_if_failed(&mut self, step: io::Result<()>) -> io::Result<()> {
        let Err(error) = step else { return Ok(()) };
        self.next = None;
        if !self.is_complete() {
            return Err(error);
        }

        self.compaction_failed_at = Some(Instant::now());
        tracing::warn!(%error, path = %self.log.path().display(), "this file can't be compacted, and keeps growing");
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
        log.settle().unwrap();
        log
    }

    /// The log after a restart, the parts that it has restored, and why it could not use the file.
    fn restarted(directory: &Path, cluster: &str) -> (UsageLog, String, Option<UnusableFile>) {
        let (mut log, mut parts, mut unusable) = (UsageLog::new(directory), Vec::new(), Vec::new());
        log.restore(&head(cluster), &Trust::Own, &mut unusable, |part, _| {
            parts.push(String::from_utf8_lossy(part).into_owned());
            Ok(1)
        });
        log.resume(0);
        (log, parts.join(" "), unusable.pop())
    }

    fn rewrite(log: &mut UsageLog) {
        assert!(log.needs_rewrite());
        log.begin_rewrite(&Identity::new("a", Some("c"), 2, &[1; 16])).unwrap();
        log.finish_rewrite().unwrap();
    }

    #[test]
    fn a_damaged_or_foreign_file_stays_until_it_is_replaced_and_is_then_kept() {
        for (cluster, expected, suffix) in [("c", "one three", "unusable"), ("other", "", "foreign")] {
            let directory = tempfile::tempdir().unwrap();
            let path = written(directory.path()).log.path();
            let mut damaged = fs::read(&path).unwrap();
            let two = damaged.windows(3).rposition(|bytes| bytes == b"two").unwrap();
            damaged[two] ^= 1;
            fs::write(&path, &damaged).unwrap();

            let (mut log, parts, unusable) = restarted(directory.path(), cluster);
            assert_eq!(parts, expected);
            assert_ne!(unusable.unwrap().needed, Needed::No);
            assert_eq!((fs::read(&path).unwrap(), files_set_aside(directory.path()).len()), (damaged.clone(), 0));

            rewrite(&mut log);
            assert_eq!(fs::read(directory.path().join(format!("spillgate.usage.{suffix}"))).unwrap(), damaged);
        }
    }

    #[test]
    fn a_flipped_bit_counts_as_damage_and_never_as_a_truncated_write() {
        let intact = tempfile::tempdir().unwrap();
        let whole = fs::read(written(intact.path()).log.path()).unwrap();
        for byte in 0..whole.len() {
            let (directory, mut damaged) = (tempfile::tempdir().unwrap(), whole.clone());
            damaged[byte] ^= 0x40;
            fs::write(directory.path().join("spillgate.usage"), &damaged).unwrap();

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
        log.append(&[vec![b'x'; 5 << 20]]).unwrap();
        assert!(log.needs_rewrite());
        log.begin_rewrite(&head("c")).unwrap();
        log.append(&[b"four".to_vec()]).unwrap();
        assert!(restarted(directory.path(), "c").1.ends_with("x four"));
        log.add_to_rewrite(b"all").unwrap();
        log.finish_rewrite().unwrap();
        assert_eq!(restarted(directory.path(), "c").1, "four all");
    }

    #[test]
    fn unsaved_usage_is_noted_although_there_is_no_log_yet() {
        let directory = tempfile::tempdir().unwrap();
        let mut log = UsageLog::new(directory.path());
        let unsaved = Unsaved { since: 7_000_000_000, until: 7_000_000_000, cluster: 3 };
        log.mark_unsaved(unsaved).unwrap();
        assert_eq!(log.unsaved(3), Some(unsaved));

        rewrite(&mut log);
        assert_eq!((log.unsaved(3), fs::read_dir(directory.path()).unwrap().count()), (None, 1));
    }

    #[test]
    fn a_log_that_can_not_be_compacted_takes_further_changes() {
        let directory = tempfile::tempdir().unwrap();
        let mut log = written(directory.path());
        log.append(&[vec![b'x'; 5 << 20]]).unwrap();
        fs::create_dir(directory.path().join("spillgate.usage.tmp")).unwrap();

        log.begin_rewrite(&head("c")).unwrap();
        assert!(!log.is_rewriting() && !log.needs_rewrite());
        log.append(&[b"four".to_vec()]).unwrap();
        assert!(restarted(directory.path(), "c").1.ends_with("x four"));
    }
}

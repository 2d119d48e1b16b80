//! A log whose frames are JSON: a head, and lists of entries.
//!
//! Its owner has all entries in memory, so the file is only read at the start. It is written anew when it has doubled,
//! and from time to time, so that it loses the entries that have expired.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use serde::Serialize;
use serde::de::DeserializeOwned;
use spillgate_core::time::{Instant, Nanos};

use super::files::Kind;
use super::log::{Log, Reader};
use super::unusable::Cause;

/// The most entries in a frame. Damage costs whole frames.
const FRAME_ENTRIES: usize = 100;
/// The longest time for which a file has an entry that has expired.
pub(super) const REWRITE_EVERY: Nanos = Nanos::from_secs(3600);

/// What tells one kind of log from the others.
pub(super) struct Format {
    pub kind: Kind,
    /// What damage costs, for the node's log.
    pub loss: &'static str,
}

/// The head of a file that has been read.
pub(super) struct Found<H> {
    pub head: H,
    /// Whether no entry was damaged.
    pub is_whole: bool,
}

pub(super) struct JsonLog {
    log: Log,
    format: &'static Format,
    state: State,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Unread,
    /// The file may lack entries, so nothing may be appended.
    Outdated,
    /// The file was written anew at that time.
    Written(Instant),
    Removed,
}

impl JsonLog {
    pub fn new(directory: &Path, format: &'static Format) -> Self {
        Self { log: Log::new(directory, format.kind), format, state: State::Unread }
    }

    pub fn path(&self) -> PathBuf {
        self.log.path()
    }

    /// Notes that the directory may have a file that was never read.
    pub const fn note_new_directory(&mut self) {
        self.state = State::Unread;
    }

    pub fn is_unread(&self) -> bool {
        self.state == State::Unread
    }

    /// Passes the entries to `take`. Damage is only logged. Returns `None` if there is no file, or no usable head.
    pub fn read<H: DeserializeOwned, E: DeserializeOwned>(
        &mut self,
        mut take: impl FnMut(E),
    ) -> io::Result<Option<Found<H>>> {
        let mut head = None;
        let outcome = Reader::open(self.log.directory(), self.format.kind).and_then(|reader| {
            let Some(reader) = reader else { return Ok(()) };
            head = Some(reader.head()?);
            let take_all =
                |frame: Vec<u8>| decode(&frame).map(|entries: Vec<E>| entries.into_iter().for_each(&mut take));
            reader.read(take_all).map(drop)
        });

        match &outcome {
            Ok(()) => {}
            Err(cause @ Cause::Unreadable(_)) => {
                return Err(io::Error::other(format!("{} {cause}", self.format.kind.name())));
            }
            Err(cause) => tracing::warn!("{} {cause}, so {}", self.path().display(), self.format.loss),
        }
        self.state = State::Outdated;
        Ok(head.map(|head| Found { head, is_whole: outcome.is_ok() }))
    }

    /// Whether entries may be appended. If not, the file must be written anew. That is due after the time `age_max`.
    pub fn takes_more(&mut self, age_max: Nanos, now: Instant) -> bool {
        let State::Written(at) = self.state else { return false };
        now.since(at) < age_max && self.log.is_open() && !self.log.is_due_for_compaction()
    }

    pub fn append(&mut self, entries: &[impl Serialize]) -> io::Result<()> {
        self.log.append(&Vec::from_iter(frames(entries))).inspect_err(|_| self.state = State::Outdated)
    }

    pub fn rewrite(&mut self, head: &impl Serialize, entries: &[impl Serialize], now: Instant) -> io::Result<()> {
        self.state = State::Outdated;
        self.log.rewrite(head, frames(entries))?;
        self.state = State::Written(now);
        Ok(())
    }

    /// Makes sure that there is no file.
    pub fn remove(&mut self) -> io::Result<()> {
        if self.state != State::Removed && self.path().try_exists()? {
            fs::remove_file(self.path())
                .or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })?;
        }
        self.state = State::Removed;
        Ok(())
    }
}

fn frames(entries: &[impl Serialize]) -> impl Iterator<Item = Vec<u8>> {
    entries.chunks(FRAME_ENTRIES).map(encode)
}

fn encode(value: &(impl Serialize + ?Sized)) -> Vec<u8> {
    serde_json::to_vec(value).expect("entries are made of texts, numbers and lists")
}

fn decode<T: DeserializeOwned>(frame: &[u8]) -> Result<T, String> {
    serde_json::from_slice(frame).map_err(|error| error.to_string())
}

//! The kinds of files in a data directory.

use std::io::{self, Read};
use std::path::{Path, PathBuf};

/// The file that is locked beside the directory itself.
pub(super) const LOCK: &str = "spillgate.lock";

/// A kind of log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Keys,
    Snapshot,
    Usage,
    Provisional,
    Journal,
    Events,
}

impl Kind {
    /// A directory that has had these three keeps them.
    pub const OF_BACKUP: [Self; 3] = [Self::Keys, Self::Snapshot, Self::Usage];
    /// The files whose heads say whose data it is come last.
    pub const ALL: [Self; 6] =
        [Self::Events, Self::Journal, Self::Provisional, Self::Keys, Self::Snapshot, Self::Usage];

    const fn word(self) -> &'static str {
        match self {
            Self::Keys => "keys",
            Self::Snapshot => "snapshot",
            Self::Usage => "usage",
            Self::Provisional => "provisional",
            Self::Journal => "journal",
            Self::Events => "events",
        }
    }

    pub fn name(self) -> String {
        format!("spillgate.{}", self.word())
    }

    pub fn path(self, directory: &Path) -> PathBuf {
        directory.join(self.name())
    }

    /// The first line of a new file.
    pub fn first_line(self) -> String {
        format!("spillgate {} 2\n", self.word())
    }

    /// The format that a first `line` names.
    pub fn format_in(self, line: &[u8]) -> Option<u32> {
        let rest = str::from_utf8(line).ok()?.strip_prefix("spillgate ")?.strip_prefix(self.word())?;
        rest.strip_prefix(' ')?.strip_suffix('\n')?.parse().ok()
    }

    /// How many outdated bytes a file may have in any case.
    pub const fn outdated_bytes_max(self) -> u64 {
        match self {
            Self::Keys => 64 << 10,
            Self::Provisional | Self::Journal | Self::Events => 1 << 20,
            Self::Snapshot | Self::Usage => 4 << 20,
        }
    }
}

/// Reads at most so many bytes. The buffer grows with the bytes in the file, and not with `most`.
pub(super) fn read_up_to(file: &mut impl Read, most: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    file.take(most as u64).read_to_end(&mut bytes)?;
    Ok(bytes)
}

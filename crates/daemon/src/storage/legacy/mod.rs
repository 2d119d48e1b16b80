//! Reads the files of format 1, and returns their content in today's format. Nothing writes format 1.

mod frames;
mod limits;
mod log;
mod snapshot;

use std::fs::File;
use std::io::BufReader;

use spillgate_core::internals::records::decode;
use spillgate_core::internals::stored::legacy::{snapshot_part, usage_part};

pub(super) use self::limits::{LIMITS_FILE, owner_of_limits};
pub use self::limits::{LegacyChange, LegacyFile};
use super::files::Kind;
use super::unusable::Cause;

/// A file of format 1 whose head has been read.
pub(super) struct LegacyLog {
    kind: Kind,
    file: BufReader<File>,
}

impl LegacyLog {
    /// Reads the head, which follows the first line, and returns it as JSON.
    pub fn open(kind: Kind, mut file: BufReader<File>) -> Result<(Vec<u8>, Self), Cause> {
        let head = match kind {
            Kind::Snapshot => snapshot::read_head(&mut file)?,
            Kind::Keys => {
                let cluster: Option<String> = decode(&log::read_head(&mut file)?).map_err(|_| Cause::UnknownFormat)?;
                serde_json::json!({ "cluster": cluster }).to_string().into_bytes()
            }
            _ => log::read_head(&mut file)?,
        };
        Ok((head, Self { kind, file }))
    }

    /// Passes each change to `take`, whose error counts as damage.
    pub fn read(self, take: &mut dyn FnMut(Vec<u8>) -> Result<(), String>) -> Result<(), Cause> {
        let take_upgraded = |change: Vec<u8>| {
            let upgraded = match self.kind {
                Kind::Snapshot => snapshot_part(&change).map(|part| part.to_bytes()),
                Kind::Usage => usage_part(&change).map(|part| part.to_bytes()),
                _ => Ok(change),
            };
            take(upgraded.map_err(|error| error.to_string())?)
        };

        match self.kind {
            Kind::Snapshot => snapshot::read_parts(self.file, take_upgraded),
            _ => log::read_changes(self.file, take_upgraded),
        }
    }
}

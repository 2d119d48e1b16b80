//! Keeps the settings and bans of keys on disk, so that they survive a restart of the whole cluster.
//!
//! The file is a log. After its first line come frames: a length of 4 bytes, a checksum of 8, and the content. The first
//! frame has the cluster's name, and each further one a list of records. A change appends one frame, so it is kept
//! completely or not at all. The file is written anew when most of its records are outdated.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::path::{Path, PathBuf};

use ring::digest::{SHA256, digest};
use spillgate_core::records::{Record, Records, decode, encode};

use super::snapshot::replace_file;

/// The file's name in the data directory.
const NAME: &str = "spillgate.keys";
const FIRST_LINE: &[u8] = b"spillgate keys 1\n";
/// The longest frame, in bytes. A request or a message of a peer is shorter.
const FRAME_BYTES_MAX: usize = 16 << 20;
/// The most records in a frame of a new file, and how many outdated ones a file may have in any case.
const FRAME_RECORDS: usize = 1000;

/// The file in which a node keeps its records.
#[derive(Debug)]
pub struct RecordLog {
    directory: PathBuf,
    /// The cluster's name, or `None` for a single node.
    cluster: Option<String>,
    /// The number of records in the file. `None` if it is missing or incomplete, so that nothing can be appended.
    written: Option<usize>,
}

impl RecordLog {
    /// The file in `directory` for a node of `cluster`.
    #[must_use]
    pub fn new(directory: &Path, cluster: Option<&str>) -> Self {
        Self { directory: directory.to_owned(), cluster: cluster.map(str::to_owned), written: None }
    }

    /// Passes the records of an earlier run to `take`. If a part of the file can't be used, a copy of the file is kept,
    /// and the error is logged.
    pub fn read(&mut self, take: impl FnMut(Vec<Record>)) {
        let path = self.directory.join(NAME);
        match File::open(&path).and_then(|file| self.read_frames(BufReader::new(file), take)) {
            Ok(records) => self.written = Some(records),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => {
                let aside = self.directory.join(format!("{NAME}.unusable"));
                let kept_as = fs::copy(&path, &aside).map_or_else(|e| e.to_string(), |_| aside.display().to_string());
                tracing::error!(%error, path = %path.display(), kept_as, "some settings or bans of keys can't be read");
            }
        }
    }

    /// Returns the number of records. Goes on after a damaged frame, and returns the error at the end.
    fn read_frames(&self, mut file: impl Read, mut take: impl FnMut(Vec<Record>)) -> io::Result<usize> {
        if read_up_to(&mut file, FIRST_LINE.len())? != FIRST_LINE {
            return Err(io::Error::other("the file has an unknown format"));
        }
        let cluster: Option<String> = decode(&read_frame(&mut file)?.unwrap_or_default()).map_err(io::Error::other)?;
        if cluster != self.cluster {
            let owner = cluster.map_or("no cluster".to_owned(), |name| format!("cluster {name:?}"));
            return Err(io::Error::other(format!("they belong to {owner}")));
        }
        let mut result = Ok(0);
        loop {
            match read_frame(&mut file) {
                Ok(None) => return result,
                Ok(Some(content)) => {
                    let records: Vec<Record> = decode(&content).map_err(io::Error::other)?;
                    result = result.map(|count| count + records.len());
                    take(records);
                }
                Err(error) if error.kind() == io::ErrorKind::InvalidData => result = Err(error),
                Err(error) => return Err(error),
            }
        }
    }

    /// Whether [`Self::append`] has work to do even without changes, because `all` are not on disk.
    #[must_use]
    pub fn is_behind(&self, all: &Records) -> bool {
        self.written.is_none() && all.counts().records > 0
    }

    /// Adds `changes`, which are among `all`, and waits until they are on disk.
    ///
    /// # Errors
    /// The system's error. The next call writes all records.
    pub fn append(&mut self, changes: &[Record], all: &Records) -> io::Result<()> {
        let written = self.written.take().map(|written| written + changes.len());
        let file = OpenOptions::new().append(true).open(self.directory.join(NAME));
        self.written = Some(match (written, file) {
            (Some(written), Ok(mut file)) if written <= 2 * all.counts().records + FRAME_RECORDS => {
                write_frame(&mut file, &encode(&changes))?;
                file.sync_data()?;
                written
            }
            _ => replace_file(&self.directory, NAME, |file| self.write_all(BufWriter::new(file), all))?,
        });
        Ok(())
    }

    fn write_all(&self, mut file: impl Write, all: &Records) -> io::Result<usize> {
        file.write_all(FIRST_LINE)?;
        write_frame(&mut file, &encode(&self.cluster))?;
        let mut written = 0;
        for records in all.chunks() {
            records.chunks(FRAME_RECORDS).try_for_each(|some| write_frame(&mut file, &encode(&some)))?;
            written += records.len();
        }
        file.flush()?;
        Ok(written)
    }
}

fn checksum(content: &[u8]) -> Vec<u8> {
    digest(&SHA256, content).as_ref()[..8].to_vec()
}

fn write_frame(file: &mut impl Write, content: &[u8]) -> io::Result<()> {
    let length = u32::try_from(content.len()).map_err(io::Error::other)?;
    file.write_all(&[&length.to_le_bytes()[..], &checksum(content), content].concat())
}

fn read_up_to(file: &mut impl Read, most: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    file.take(most as u64).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// The content of the next frame, or `None` at the end of the file.
fn read_frame(file: &mut impl Read) -> io::Result<Option<Vec<u8>>> {
    let cut = || io::Error::other("the file ends within a change, as after a crash while it was written");
    let head = read_up_to(file, 12)?;
    if head.is_empty() {
        return Ok(None);
    }
    let (length, sum) = head.split_first_chunk().ok_or_else(cut)?;
    let length = u32::from_le_bytes(*length) as usize;
    let content = read_up_to(file, length.min(FRAME_BYTES_MAX))?;
    match content.len() == length {
        true if checksum(&content) == sum => Ok(Some(content)),
        true => Err(io::Error::new(io::ErrorKind::InvalidData, "a change has a wrong checksum")),
        false => Err(cut()),
    }
}

#[cfg(test)]
mod tests {
    use spillgate_core::decision::LimitRef;
    use spillgate_core::gossip::Pace;
    use spillgate_core::limit::{Algorithm, Limit, Limits, RuleSpec};
    use spillgate_core::node::{Node, NodeConfig};
    use spillgate_core::time::{Nanos, Now};
    use spillgate_core::view::ReplicaId;

    use super::*;

    const NOW: Now = Now::at(Nanos::SECOND);

    fn node() -> Node {
        let limit = Limit::new("api", RuleSpec::new(Algorithm::TokenBucket, "1/s".parse().unwrap()), &[]).unwrap();
        let pace = Pace { interval: Nanos::SECOND, stale_after: Nanos::SECOND, forget_after: Nanos::SECOND };
        let replica = ReplicaId { node: "a".into(), incarnation: 1 };
        let config = NodeConfig { replica, hash_key: [0; 16], max_keys: 10, shards_max: 1, clustered: false, pace };
        Node::new(config, Limits::new([limit]).unwrap())
    }

    fn ban(node: &Node, log: &mut RecordLog, key: &str) {
        let record = node.ban(LimitRef::Named("api"), key, Nanos::SECOND, NOW).unwrap();
        log.append(&[record], node.records()).unwrap();
    }

    fn restarted(directory: &Path, cluster: &str) -> (Node, RecordLog) {
        let (node, mut log) = (node(), RecordLog::new(directory, Some(cluster)));
        log.read(|mut records| node.merge(&mut records, NOW).unwrap());
        (node, log)
    }

    #[test]
    fn a_file_that_is_cut_or_damaged_anywhere_loses_only_those_changes_and_is_kept() {
        let directory = tempfile::tempdir().unwrap();
        let (path, (node, mut log)) = (directory.path().join(NAME), restarted(directory.path(), "c"));
        let ends = ["a", "b", "c"].map(|key| {
            ban(&node, &mut log, key);
            fs::metadata(&path).unwrap().len() as usize
        });
        let whole = fs::read(&path).unwrap();
        for length in 0..=whole.len() {
            fs::write(&path, &whole[..length]).unwrap();
            let complete = ends.iter().filter(|end| **end <= length).count();
            assert_eq!(restarted(directory.path(), "c").0.records().counts().bans, complete, "{length}");
        }
        let mut damaged = whole;
        damaged[ends[1] - 1] ^= 1;
        fs::write(&path, &damaged).unwrap();
        let (node, mut log) = restarted(directory.path(), "c");
        assert_eq!(fs::read(path.with_extension("keys.unusable")).unwrap(), damaged);
        ban(&node, &mut log, "d");
        assert_eq!(restarted(directory.path(), "c").0.records().counts().bans, 3);
        assert_eq!(restarted(directory.path(), "other").0.records().counts().bans, 0);
    }

    #[test]
    fn the_file_does_not_grow_with_changes_to_the_same_key() {
        let directory = tempfile::tempdir().unwrap();
        let (node, mut log) = restarted(directory.path(), "c");
        for _ in 0..20 {
            let again = |_| node.ban(LimitRef::Named("api"), "k", Nanos::SECOND, NOW).unwrap();
            log.append(&(0..400).map(again).collect::<Vec<_>>(), node.records()).unwrap();
        }
        let (read, log) = restarted(directory.path(), "c");
        assert_eq!(read.records().digest(), node.records().digest());
        assert!(log.written <= Some(FRAME_RECORDS + 2), "{log:?}");
    }
}

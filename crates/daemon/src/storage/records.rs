//! Keeps the records of limits, settings and bans on disk, so that they survive a restart of the whole cluster.
//!
//! The file is a log. Its head has the cluster's name, and each change a list of records. A change is one frame, so it is
//! kept completely or not at all.

use std::collections::HashMap;
use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};
use spillgate_core::internals::records::{Record, Records, Source, batches, decode, encode};
use spillgate_core::node::Node;
use spillgate_core::time::Now;

use super::aside::copy_aside;
use super::files::Kind;
use super::legacy::LegacyFile;
use super::log::{End, Log, Reader};
use super::unusable::{Cause, Needed, Trust, UnusableFile};

#[derive(Serialize, Deserialize)]
struct Head {
    /// The cluster's name, or `None` for a single node.
    cluster: Option<String>,
    /// A random number. A node gives up a file that equals one that is set aside, so no two files may be equal.
    #[serde(default)]
    id: u64,
}

/// The file in which a node keeps its records.
#[derive(Debug)]
pub struct RecordLog {
    log: Log,
    /// The cluster's name, or `None` for a single node.
    cluster: Option<String>,
    /// The file to migrate, while its limits are not yet in this one.
    legacy: Option<LegacyFile>,
    /// Why the file must not be replaced yet. It is then the only place of some records.
    unkept: Option<Unkept>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Unkept {
    /// The file has not been read. A later attempt may succeed.
    Unread,
    /// A part of the file can't be used, and there is no copy of it yet. The copy gets this suffix.
    Uncopied(&'static str),
}

fn merge(node: &Node, records: Vec<Record>, now: Now) -> Result<(), String> {
    node.merge(records, Source::Copy, now).rejected.map_or(Ok(()), |error| Err(error.to_string()))
}

fn read_records(reader: Reader, mut take: impl FnMut(Vec<Record>)) -> Result<Option<End>, Cause> {
    reader.read(|change| decode(&change).map(&mut take).map_err(|error| error.to_string()))
}

/// Whether a file that the node can't restore has a limit, a setting or a ban that is in force.
fn has_settings(reader: Reader, now: Now) -> Needed {
    let mut in_force = HashMap::new();
    let end = read_records(reader, |records| {
        for record in records {
            if let Some(subject) = record.subject()
                && !subject.kind.is_note()
            {
                let applies = record.value().is_ok_and(|value| value.applies_at(now.wall_millis()));
                in_force.insert((subject.kind as u8, subject.limit.to_owned(), subject.key.to_owned()), applies);
            }
        }
    });
    if end.is_err() || in_force.into_values().any(|applies| applies) { Needed::Yes } else { Needed::No }
}

impl RecordLog {
    /// The file in `directory` for a node of `cluster`. Nothing is written before the file has been read.
    #[must_use]
    pub fn new(directory: &Path, cluster: Option<&str>) -> Self {
        let cluster = cluster.map(str::to_owned);
        Self { log: Log::new(directory, Kind::Keys), cluster, legacy: None, unkept: Some(Unkept::Unread) }
    }

    /// Gives `node` the records of earlier runs, and changes nothing on the disk. Returns the files that it can't use.
    pub fn restore(&mut self, node: &Node, trust: &Trust, now: Now) -> Vec<UnusableFile> {
        let mut unusable = Vec::from_iter(self.read_file(node, trust, now).err());
        if !self.is_unread() {
            let check_owner = |owner: Option<&str>| trust.check(owner, self.cluster.as_deref());
            let take = |record| merge(node, vec![record], now);
            self.legacy = LegacyFile::read(self.log.directory(), check_owner, &mut unusable, take);
        }
        unusable
    }

    /// Notes that the directory is not the one that was read.
    pub fn note_new_directory(&mut self) {
        self.log.abandon();
        self.legacy = None;
        self.unkept = Some(Unkept::Unread);
    }

    /// Whether [`Self::read`] is due.
    #[must_use]
    pub fn is_unread(&self) -> bool {
        self.unkept == Some(Unkept::Unread)
    }

    /// Gives a running `node` the records of a file that could not be read so far. Of two records about the same thing, the
    /// later one wins. The next [`Self::append`] writes all records.
    ///
    /// # Errors
    /// The file can't be read.
    pub fn read(&mut self, node: &Node, trust: &Trust, now: Now) -> io::Result<()> {
        // The node has met its peers by now, so nobody has decided that they are to get a single node's records.
        let is_of_single_node = self.cluster.is_some() && matches!(self.begin(), Ok(Some((_, None))));
        let trust = if is_of_single_node && *trust == Trust::Own { &Trust::Foreign(Cause::SingleNode) } else { trust };

        let unusable = self.restore(node, trust, now);
        self.log.abandon();
        for file in unusable {
            if self.is_unread() {
                return Err(io::Error::other(format!("{} {}", Kind::Keys.name(), file.cause)));
            }
            tracing::error!("{file}; this node goes on without that data");
        }
        Ok(())
    }

    /// Passes the records in the file to `take`, and changes nothing on the disk. A missing file has no records.
    ///
    /// # Errors
    /// The file, or a part of it, can't be used.
    pub fn inspect(&self, take: impl FnMut(Vec<Record>)) -> Result<(), Cause> {
        let Some((reader, owner)) = self.begin()? else { return Ok(()) };
        Trust::Own.check(owner.as_deref(), self.cluster.as_deref())?;
        read_records(reader, take).map(drop)
    }

    /// Reads the file up to the name of its cluster. Returns `None` if there is no file.
    fn begin(&self) -> Result<Option<(Reader, Option<String>)>, Cause> {
        let Some(reader) = Reader::open(self.log.directory(), Kind::Keys)? else { return Ok(None) };
        let Head { cluster, .. } = reader.head()?;
        Ok(Some((reader, cluster)))
    }

    /// Gives `node` the records in the file, as far as they can be used.
    fn read_file(&mut self, node: &Node, trust: &Trust, now: Now) -> Result<(), UnusableFile> {
        self.unkept = None;
        let Some((reader, owner)) = self.begin().map_err(|cause| self.give_up(cause, Needed::Yes))? else {
            return Ok(());
        };
        if let Err(cause) = trust.check(owner.as_deref(), self.cluster.as_deref()) {
            return Err(self.give_up(cause, has_settings(reader, now)));
        }

        let mut count = 0;
        let end = read_records(reader, |records| {
            count += records.len();
            if let Err(error) = merge(node, records, now) {
                tracing::error!(error, "a record in the data directory is ignored");
            }
        });
        let end = end.map_err(|cause| self.give_up(cause, Needed::Yes))?;

        // the file of a single node must get the cluster's name
        let end = end.filter(|_| owner == self.cluster);
        let bytes_of_record = end.map_or(0, |end| end.bytes) / count.max(1) as u64;
        self.log.resume(end, bytes_of_record * node.records().counts().records as u64);
        Ok(())
    }

    /// Keeps the file from being replaced before it has been read or copied.
    fn give_up(&mut self, cause: Cause, needed: Needed) -> UnusableFile {
        let is_unread = matches!(cause, Cause::Unreadable(_));
        self.unkept = Some(if is_unread { Unkept::Unread } else { Unkept::Uncopied(cause.suffix()) });
        UnusableFile::new(&self.log.path(), cause, needed)
    }

    /// Copies the file, so that it may be replaced.
    fn keep_copy(&mut self, suffix: &str) -> io::Result<()> {
        match copy_aside(&self.log.path(), suffix) {
            Ok(aside) => {
                tracing::warn!(kept_as = %aside.display(), "a file that was not used at the start was set aside")
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => {
                return Err(io::Error::new(error.kind(), format!("{} can't be set aside: {error}", Kind::Keys.name())));
            }
        }
        self.unkept = None;
        Ok(())
    }

    /// Makes the next [`Self::append`] write all records, because some changes are not known any more.
    pub fn abandon(&mut self) {
        self.log.abandon();
    }

    /// Lets the file say how long it is, because the node stops.
    ///
    /// # Errors
    /// The system's error.
    pub fn settle(&mut self) -> io::Result<()> {
        self.log.settle()
    }

    /// Adds `changes`, which are among `all`, and waits until all records are on disk.
    ///
    /// # Errors
    /// The system's error. The next call writes all records, even if it has no changes.
    pub fn append(&mut self, changes: &[Vec<Record>], all: &Records) -> io::Result<()> {
        match self.unkept {
            Some(Unkept::Unread) => {
                return Err(io::Error::other(format!("{} has not been read yet", Kind::Keys.name())));
            }
            Some(Unkept::Uncopied(suffix)) => self.keep_copy(suffix)?,
            None => {}
        }

        if self.legacy.is_none() && self.log.is_open() && !self.log.is_due_for_compaction() {
            return self.log.append(&Vec::from_iter(changes.iter().map(encode))).inspect_err(|_| self.abandon());
        }

        self.abandon();
        let head = Head { cluster: self.cluster.clone(), id: rand::random() };
        let in_batches = |records: Vec<Record>| Vec::from_iter(batches(&records).map(|some| encode(&some)));
        self.log.rewrite(&head, all.chunks().flat_map(in_batches))?;
        if let Some(legacy) = self.legacy.take() {
            legacy.retire();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use serde_json::json;
    use spillgate_core::decision::LimitRef;
    use spillgate_core::gossip::Pace;
    use spillgate_core::internals::bans;
    use spillgate_core::limit::{Algorithm, Limit, Limits, RuleSpec};
    use spillgate_core::node::NodeConfig;
    use spillgate_core::time::Nanos;
    use spillgate_core::view::ReplicaId;

    use super::*;

    const NAME: &str = "spillgate.keys";
    const NOW: Now = Now::at(Nanos::SECOND);

    fn node() -> Node {
        let limit = Limit::new("api", RuleSpec::new(Algorithm::TokenBucket, "1/s".parse().unwrap()), &[]).unwrap();
        let pace = Pace { interval: Nanos::SECOND, stale_after: Nanos::SECOND, forget_after: Nanos::SECOND };
        let replica = ReplicaId { node: "a".into(), incarnation: 1 };
        let config = NodeConfig { replica, hash_key: [0; 16], max_keys: 10, shards_max: 1, clustered: false, pace };
        Node::new(config, Limits::new([limit]).unwrap())
    }

    fn ban_record(node: &Node, key: &str) -> Vec<Record> {
        let ban = bans::prepare(
            &node.limits(),
            node.records(),
            LimitRef::Named("api"),
            key,
            Nanos::SECOND,
            bans::Author::Administrator,
            NOW,
        );
        node.merge(vec![ban.unwrap()], Source::Own, NOW).updates
    }

    fn ban(node: &Node, log: &mut RecordLog, key: &str) {
        log.append(&[ban_record(node, key)], node.records()).unwrap();
        log.settle().unwrap();
    }

    fn restarted(directory: &Path, cluster: &str) -> (Node, RecordLog) {
        let node = node();
        let mut log = RecordLog::new(directory, Some(cluster));
        log.restore(&node, &Trust::Own, NOW);
        (node, log)
    }

    /// Whether a node of `cluster` needs a file that it can't use.
    fn is_held(directory: &Path, cluster: &str, now: Now) -> bool {
        RecordLog::new(directory, Some(cluster))
            .restore(&node(), &Trust::Own, now)
            .iter()
            .any(|file| file.needed == Needed::Yes)
    }

    fn has_file(directory: &Path, content: &[u8]) -> bool {
        fs::read_dir(directory).unwrap().any(|file| fs::read(file.unwrap().path()).unwrap() == content)
    }

    #[test]
    fn the_limits_of_an_earlier_version_move_into_the_file() {
        let directory = tempfile::tempdir().unwrap();
        let old = directory.path().join("spillgate.limits");
        let change =
            |name, limit| json!({"name": name, "version": 9, "node": "a", "at": 8, "by": "ann", "limit": limit});
        let (set, deleted) = (change("set", Some(r#"{"rate":"5/s"}"#)), change("deleted", None));
        let names = |node: Node| node.records().limit_changes().into_iter().map(|c| c.name).collect::<Vec<_>>();

        let (node, mut log) = restarted(directory.path(), "c");
        ban(&node, &mut log, "k");
        fs::write(&old, json!({"cluster": "c", "changes": [set, deleted]}).to_string()).unwrap();

        let (node, mut log) = restarted(directory.path(), "c");
        let obstacle = directory.path().join("spillgate.keys.tmp");
        fs::create_dir(&obstacle).unwrap();
        assert!(log.append(&[], node.records()).is_err() && old.exists());
        fs::remove_dir(obstacle).unwrap();
        log.append(&[], node.records()).unwrap();
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
        let node = restarted(directory.path(), "c").0;
        assert_eq!((node.records().counts().bans, names(node)), (1, vec!["deleted".into(), "set".into()]));

        for (text, limits) in [
            ("{".to_owned(), 2),
            (json!({"cluster": "c", "changes": [change("wrong", Some("{}")), change("right", None)]}).to_string(), 3),
        ] {
            fs::write(&old, &text).unwrap();
            let (node, mut log) = restarted(directory.path(), "c");
            log.append(&[], node.records()).unwrap();
            assert!(has_file(directory.path(), text.as_bytes()));
            assert_eq!((old.exists(), names(restarted(directory.path(), "c").0).len()), (false, limits));
        }
    }

    #[test]
    fn a_start_under_a_wrong_name_or_with_an_unreadable_file_loses_nothing() {
        let directory = tempfile::tempdir().unwrap();
        let (path, (node, mut log)) = (directory.path().join(NAME), restarted(directory.path(), "c"));
        ban(&node, &mut log, "k");
        let limit =
            json!({"name": "set", "version": 9, "node": "a", "at": 8, "by": "ann", "limit": r#"{"rate":"5/s"}"#});
        let limits = json!({"cluster": "c", "changes": [limit]}).to_string();
        fs::write(directory.path().join("spillgate.limits"), limits).unwrap();
        assert!(is_held(directory.path(), "other", NOW));

        // a link to itself can't be opened, not even by root
        let moved = directory.path().join("moved");
        fs::rename(&path, &moved).unwrap();
        std::os::unix::fs::symlink(&path, &path).unwrap();
        let (node, mut log) = restarted(directory.path(), "c");
        assert!(log.append(&[], node.records()).is_err() && path.is_symlink());
        fs::rename(moved, &path).unwrap();

        let (node, mut log) = restarted(directory.path(), "c");
        assert_eq!((node.records().counts().bans, node.records().set_limits().len()), (1, 1));
        log.append(&[], node.records()).unwrap();
        let whole = fs::read(&path).unwrap();
        let (node, mut log) = restarted(directory.path(), "other");
        ban(&node, &mut log, "foreign");
        restarted(directory.path(), "c");
        assert!(has_file(directory.path(), &whole));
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
            // only the other files of a backup show that an empty one has had records
            let is_noticed = (Kind::Keys.first_line().len()..whole.len()).contains(&length);
            assert_eq!(is_held(directory.path(), "c", NOW), is_noticed, "{length}");
        }
        let mut damaged = whole;
        damaged[ends[1] - 1] ^= 1;
        fs::write(&path, &damaged).unwrap();
        assert!(is_held(directory.path(), "c", NOW));
        let (node, mut log) = restarted(directory.path(), "c");
        ban(&node, &mut log, "d");
        assert!(has_file(directory.path(), &damaged));
        assert_eq!(restarted(directory.path(), "c").0.records().counts().bans, 3);
        assert_eq!(restarted(directory.path(), "other").0.records().counts().bans, 0);
    }

    #[test]
    fn a_foreign_file_is_needed_only_while_one_of_its_records_is_in_force() {
        let directory = tempfile::tempdir().unwrap();
        let (node, mut log) = restarted(directory.path(), "c");
        ban(&node, &mut log, "k");

        assert!(is_held(directory.path(), "other", NOW));
        assert!(!is_held(directory.path(), "other", Now::at(Nanos::from_secs(3))));
    }

    #[test]
    fn the_file_does_not_grow_with_changes_to_the_same_key() {
        let directory = tempfile::tempdir().unwrap();
        let (node, mut log) = restarted(directory.path(), "c");
        for _ in 0..20 {
            let again = |_| ban_record(&node, "k");
            log.append(&(0..400).map(again).collect::<Vec<_>>(), node.records()).unwrap();
        }
        let (read, log) = restarted(directory.path(), "c");
        assert_eq!(read.records().digest(), node.records().digest());
        assert!(log.log.bytes() < Some(2 * Kind::Keys.outdated_bytes_max()), "{log:?}");
    }
}

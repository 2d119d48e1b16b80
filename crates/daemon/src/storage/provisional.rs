//! The file of the provisional grants that the node has yet to bill. It exists only while there are any.

use std::io;
use std::path::Path;
use std::time::UNIX_EPOCH;

use serde::{Deserialize, Serialize};
use spillgate_core::node::{Node, ProvisionalGrants};
use spillgate_core::time::{Nanos, Now};

use super::aside::{FOREIGN, UNUSABLE, copy_aside};
use super::files::Kind;
use super::json_log::{Format, JsonLog};
use super::unusable::Trust;

static FORMAT: Format =
    Format { kind: Kind::Provisional, loss: "metered usage may be missing, and exports of its periods fail" };

#[derive(Serialize, Deserialize)]
struct Head {
    /// The cluster's name, or `None` for a single node.
    cluster: Option<String>,
    /// The wall-clock time of the first grant in the file.
    since: u64,
}

/// A state of [`ProvisionalGrants`].
#[derive(Serialize, Deserialize)]
#[serde(remote = "ProvisionalGrants")]
struct Fields {
    batch: u64,
    limit: String,
    key: Option<String>,
    plan: Option<String>,
    first: u64,
    ends: u64,
    tokens: u64,
}

#[derive(Serialize, Deserialize)]
struct Entry(#[serde(with = "Fields")] ProvisionalGrants);

fn entries(all: Vec<ProvisionalGrants>) -> Vec<Entry> {
    all.into_iter().map(Entry).collect()
}

/// Keeps a node's provisional grants in its data directory.
pub(crate) struct ProvisionalFile {
    log: JsonLog,
    cluster: Option<String>,
    /// Whether the file has grants that the node has forgotten, or may lack some.
    is_outdated: bool,
    /// If the node has not used all of the file, the suffix under which a copy is kept.
    aside: Option<&'static str>,
}

impl ProvisionalFile {
    /// The file in `directory`, for a `node` of `cluster`.
    pub fn new(directory: &Path, cluster: Option<&str>, node: &Node) -> Self {
        node.provisional().track_changes();
        let cluster = cluster.map(str::to_owned);
        Self { log: JsonLog::new(directory, &FORMAT), cluster, is_outdated: false, aside: None }
    }

    /// Notes that the directory may have a file that was never read.
    pub const fn note_new_directory(&mut self) {
        self.log.note_new_directory();
    }

    /// Gives the node the file's grants, unless that has been done for this directory.
    pub fn read(&mut self, node: &Node, trust: &Trust, now: Now) -> io::Result<()> {
        if !self.log.is_unread() {
            return Ok(());
        }

        let mut all = Vec::new();
        let found = self.log.read::<Head, _>(|Entry(grants)| all.push(grants))?;
        self.is_outdated = true;
        let owner = found.as_ref().and_then(|found| found.head.cluster.as_deref());
        if trust.check(owner, self.cluster.as_deref()).is_err() {
            self.aside = Some(FOREIGN);
            return Ok(());
        }

        all.iter().for_each(|grants| node.provisional().restore(grants, now));
        if let Ok(file) = self.log.path().metadata()
            && found.as_ref().is_none_or(|found| !found.is_whole)
        {
            let changed = Nanos::from(file.modified()?.duration_since(UNIX_EPOCH).unwrap_or_default()).0.min(now.wall);
            node.provisional().note_damage(found.map_or(changed, |found| found.head.since), changed);
            self.aside = Some(UNUSABLE);
        }
        Ok(())
    }

    /// Drops the first `billed` grants, because the log of usage has their tokens.
    pub fn forget_billed(&mut self, node: &Node, billed: usize) {
        node.provisional().forget_billed(billed);
        self.is_outdated |= billed > 0;
    }

    /// Brings the file up to date. It must have been read.
    pub fn write(&mut self, node: &Node, now: Now) -> io::Result<()> {
        if let Some(suffix) = self.aside {
            // like the other files of another cluster, this one stays as it is until the node has joined
            if suffix == FOREIGN && node.only_joins() {
                return Ok(());
            }
            copy_aside(&self.log.path(), suffix)?;
            self.aside = None;
        }

        let unsaved = node.provisional().take_unsaved();
        if !self.is_outdated && unsaved.is_empty() {
            return Ok(());
        }

        let written = if !self.is_outdated && self.log.takes_more(Nanos::MAX, now.at) {
            self.log.append(&entries(unsaved))
        } else {
            self.rewrite(node.provisional().all(), now)
        };
        self.is_outdated = written.is_err();
        written
    }

    fn rewrite(&mut self, all: Vec<ProvisionalGrants>, now: Now) -> io::Result<()> {
        let Some(since) = all.iter().map(|grants| grants.first).min() else { return self.log.remove() };
        self.log.rewrite(&Head { cluster: self.cluster.clone(), since }, &entries(all), now.at)
    }
}

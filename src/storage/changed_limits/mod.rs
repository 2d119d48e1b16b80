//! The limits that callers set or delete while the cluster runs. Every node keeps all of these changes. Of two changes
//! to the same limit, the later one wins, in whatever order they arrive.

mod file;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::BTreeMap;

use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use spillgate_core::limit::{Limit, Limits, NAME_BYTES_MAX};

use crate::config::limit_of_json;

pub use file::File;

/// How many limits callers can have set at the same time.
pub const SET_MAX: usize = 1000;
/// The largest limit, as JSON in bytes. All changes together may have `ALL_BYTES_MAX`, because they travel in one
/// message. A node refuses to set a limit if all set limits would fill more than half of that. The other half is left
/// for limits that other nodes accept at the same time, and for deletions.
pub const LIMIT_BYTES_MAX: usize = 64 << 10;
const ALL_BYTES_MAX: usize = 1 << 20;
/// The longest name of the author of a change, in bytes.
pub const BY_BYTES_MAX: usize = 255;
/// The size of a change without its texts.
const OTHER_BYTES: usize = 64;
/// The last millisecond of the year 9999. No clock reports a later time.
const TIME_MAX: u64 = 253_402_300_799_999;

/// A limit that was set or deleted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// The limit's name.
    pub name: String,
    /// Orders the changes to a limit: the time of this change in milliseconds since 1970, or the version that it
    /// replaced plus one, if that is larger.
    pub version: u64,
    /// The node that made the change.
    pub node: String,
    /// The time of the change by that node's clock, in milliseconds since 1970.
    pub at: u64,
    /// Who made the change, as far as it is known.
    pub by: String,
    /// The limit in the form that [`limit_of_json`] reads, or `None` if it was deleted. This is a text, so that all
    /// nodes have exactly the same.
    pub limit: Option<String>,
}

impl Change {
    /// Of two changes to a limit, the one with the larger rank wins. Different changes have different ranks.
    fn rank(&self) -> (u64, &str, Option<&str>, u64, &str) {
        (self.version, &self.node, self.limit.as_deref(), self.at, &self.by)
    }

    fn bytes(&self) -> usize {
        OTHER_BYTES + self.name.len() + self.node.len() + self.by.len() + self.limit.as_ref().map_or(0, String::len)
    }

    /// Returns the limit that the change sets, after checking it.
    fn read(&self) -> Result<Option<Limit>, String> {
        let texts = [(&self.name, NAME_BYTES_MAX), (&self.node, BY_BYTES_MAX), (&self.by, BY_BYTES_MAX)];
        if self.version.max(self.at) > TIME_MAX || texts.iter().any(|(text, bytes_max)| text.len() > *bytes_max) {
            return Err("a change whose times or names are out of range".to_owned());
        }
        let Some(text) = &self.limit else { return Ok(None) };
        if text.len() > LIMIT_BYTES_MAX {
            let (name, bytes) = (&self.name, text.len());
            return Err(format!(
                "limit {name:?} takes {bytes} bytes as JSON, at most {LIMIT_BYTES_MAX} are allowed here"
            ));
        }
        let members: Map<String, Value> = serde_json::from_str(text).map_err(|error| error.to_string())?;
        limit_of_json(&self.name, &members).map(Some)
    }
}

/// Why a limit wasn't set.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// The limit is invalid. The text lists all mistakes.
    #[error("{0}")]
    Invalid(String),
    /// Callers have already set too many limits.
    #[error(
        "callers have set {count} limits of {bytes} bytes already; delete some, or write them into the configuration file"
    )]
    Full {
        /// How many limits are set.
        count: usize,
        /// The size of these limits.
        bytes: usize,
    },
}

/// Who changes a limit, where, and when.
#[derive(Clone, Copy, Debug)]
pub struct Author<'a> {
    /// This node.
    pub node: &'a str,
    /// The caller who asked for the change.
    pub by: &'a str,
    /// The time in milliseconds since 1970.
    pub now: u64,
}

/// The latest change to each limit.
#[derive(Debug, Default)]
pub struct ChangedLimits(BTreeMap<String, (Change, Option<Limit>)>);

impl ChangedLimits {
    /// Sets a limit, and returns the change for the other nodes.
    ///
    /// # Errors
    /// [`Refused`]. Nothing has changed then.
    pub fn set(&mut self, name: &str, members: &Map<String, Value>, author: Author<'_>) -> Result<Change, Refused> {
        let text = Value::Object(members.clone()).to_string();
        let change = self.change(name, Some(text), author);
        let limit = change.read().map_err(Refused::Invalid)?;
        let others = self.set_limits().filter(|(change, _)| change.name != name);
        let (count, bytes) = others.fold((0, 0), |(count, bytes), (change, _)| (count + 1, bytes + change.bytes()));
        if count >= SET_MAX || bytes + change.bytes() > ALL_BYTES_MAX / 2 {
            return Err(Refused::Full { count, bytes });
        }
        self.0.insert(name.to_owned(), (change.clone(), limit));
        Ok(change)
    }

    /// Deletes a limit that callers have set, and returns the change for the other nodes. Returns `None` if the limit
    /// isn't set.
    pub fn delete(&mut self, name: &str, author: Author<'_>) -> Option<Change> {
        self.find(name)?;
        let change = self.change(name, None, author);
        self.0.insert(name.to_owned(), (change.clone(), None));
        self.trim();
        Some(change)
    }

    /// Creates a change that wins over all known changes to the limit, even if this node's clock is behind.
    fn change(&self, name: &str, limit: Option<String>, author: Author<'_>) -> Change {
        let version = self.0.get(name).map_or(author.now, |(known, _)| author.now.max(known.version + 1));
        let Author { node, by, now } = author;
        Change { name: name.to_owned(), version, node: node.to_owned(), at: now, by: by.to_owned(), limit }
    }

    /// Takes in a change from another node or from an earlier run. Returns whether it was new.
    ///
    /// # Errors
    /// What is wrong with the change. Nothing has changed then.
    pub fn merge(&mut self, change: Change) -> Result<bool, String> {
        if self.0.get(&change.name).is_some_and(|(known, _)| known.rank() >= change.rank()) {
            return Ok(false);
        }
        let (name, limit) = (change.name.clone(), change.read()?);
        self.0.insert(name.clone(), (change, limit));
        self.trim();
        Ok(self.0.contains_key(&name))
    }

    /// Forgets the oldest changes if all together are too large, and deletions before limits. All nodes forget the same
    /// changes. A node that was away for a long time may bring back a limit whose deletion is forgotten.
    fn trim(&mut self) {
        let mut bytes: usize = self.0.values().map(|(change, _)| change.bytes()).sum();
        if bytes <= ALL_BYTES_MAX {
            return;
        }
        let mut all: Vec<&Change> = self.0.values().map(|(change, _)| change).collect();
        all.sort_unstable_by_key(|change| Reverse((change.limit.is_some(), change.rank())));
        let mut forgotten = Vec::new();
        while bytes > ALL_BYTES_MAX
            && let Some(change) = all.pop()
        {
            bytes -= change.bytes();
            forgotten.push(change.name.clone());
        }
        for name in forgotten {
            self.0.remove(&name);
        }
    }

    /// Returns every limit that callers have set, with its change.
    pub fn set_limits(&self) -> impl Iterator<Item = (&Change, &Limit)> {
        self.0.values().filter_map(|(change, limit)| Some((change, limit.as_ref()?)))
    }

    /// Returns the change that set this limit, or `None` if it isn't set.
    #[must_use]
    pub fn find(&self, name: &str) -> Option<&Change> {
        self.0.get(name).filter(|(_, limit)| limit.is_some()).map(|(change, _)| change)
    }

    /// Returns the limits in force: those that callers have set, and the configured limits with other names.
    #[must_use]
    pub fn applied_to(&self, configured: &Limits) -> Limits {
        let others = self.unchanged(configured);
        let all = others.iter().chain(self.set_limits().map(|(change, limit)| (change.name.as_str(), limit)));
        Limits::new(all.map(|(_, limit)| limit.clone())).expect("those that are set have other names than the others")
    }

    /// Returns the configured limits that callers haven't replaced.
    #[must_use]
    pub fn unchanged(&self, configured: &Limits) -> Limits {
        let others = configured.iter().filter(|(name, _)| self.find(name).is_none());
        Limits::new(others.map(|(_, limit)| limit.clone())).expect("their names differ")
    }

    /// Returns every change, including deletions.
    #[must_use]
    pub fn all(&self) -> Vec<Change> {
        self.0.values().map(|(change, _)| change.clone()).collect()
    }

    /// Returns a digest, which is equal on nodes with the same changes.
    #[must_use]
    pub fn digest(&self) -> String {
        let ranks: Vec<_> = self.0.values().map(|(change, _)| (&change.name, change.rank())).collect();
        let text = serde_json::to_vec(&ranks).expect("strings and numbers have a JSON form");
        digest(&SHA256, &text).as_ref()[..8].iter().map(|byte| format!("{byte:02x}")).collect()
    }
}

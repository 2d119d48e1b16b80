//! Gives a starting node what is in its data directory. No file is changed here.

use std::sync::Arc;

use spillgate_core::node::Lack;
use spillgate_responses::Hold;

use super::files::Files;
use super::holds;
use crate::storage::owner::missing_files;
use crate::storage::unusable::{Trust, UnusableFile};

/// The restore of a data directory: first its records, and then its counts, whose keys need their limits.
pub(super) struct Restore {
    pub(super) files: Arc<Files>,
    /// `None` if the files can't be read, or not yet.
    pub(super) trust: Option<Trust>,
    /// What the node has found so far that it can't use.
    pub(super) unusable: Vec<UnusableFile>,
}

impl Restore {
    /// Gives the node its limits, settings and bans.
    pub(super) fn records(&mut self) {
        let Some(trust) = &self.trust else { return };
        let driver = &self.files.driver;

        if !matches!(trust, Trust::Foreign(_)) {
            self.unusable.extend(missing_files(self.files.directory.path()));
        }
        self.unusable.extend(self.files.records.lock().restore(driver.node(), trust, driver.now()));
    }

    /// Gives the node its metered usage and its snapshot. Returns whether there was either.
    pub(super) fn counts(&mut self) -> bool {
        let Some(trust) = &self.trust else { return false };
        let Files { driver, identity, .. } = &*self.files;
        let node = driver.node();

        let mut usage = self.files.usage.lock();
        let of_usage = usage.restore(driver, identity, trust, &mut self.unusable);
        let of_snapshot = self.files.snapshot.lock().file.restore(identity, trust, &mut self.unusable, |parts| {
            let restored = node.restore(parts, driver.now()).map_err(|error| format!("a part of it: {error}"))?;
            Ok((restored.keys, restored.dropped))
        });

        let heads = Vec::from_iter([of_usage, of_snapshot].into_iter().flatten());
        if let Some((lineage, saved)) = heads.iter().filter_map(|head| head.lineage()).max_by_key(|(_, saved)| *saved) {
            node.restore_origin(lineage, saved);
        }
        usage.note_restored(driver);
        node.records().chunks().for_each(|some| node.renew_rules(&some, driver.now()));
        !heads.is_empty()
    }

    /// The hold of a node that lacks rows or settings.
    pub(super) fn hold(&self) -> Option<Hold> {
        holds::of_files(&self.unusable, &self.files.driver.limits())
    }

    /// Why the restored rows don't fit into a table for `max_keys` keys. The table makes room for a quarter more, because a
    /// full one must fit again when it is divided into other shards.
    pub(super) fn lack_of_room(&self, max_keys: usize) -> Option<Hold> {
        let needed = self.files.driver.node().table().room_of_rows();
        (needed > max_keys + max_keys / 4).then(|| Hold {
            cause: format!(
                "the metered usage in {} needs room for {needed} keys, but max_keys is {max_keys}",
                self.files.directory.path().display()
            ),
            remedy: "Raise max_keys in [node]. Then start the node again.".to_owned(),
        })
    }

    /// Ends the restore of a node that goes on, and gives it its provisional grants. `has_counts` is the result of
    /// [`Self::counts`]. Returns the [hold](Self::hold).
    pub(super) fn finish(&self, has_counts: bool) -> Option<Hold> {
        let driver = &self.files.driver;
        let node = driver.node();

        let hold = self.hold();
        if hold.is_some() {
            node.set_only_joining(Some(Lack::UsableFiles));
        } else {
            self.unusable.iter().for_each(|file| tracing::warn!("{file}; this node starts without that data"));
            if has_counts || node.records().has_data() {
                node.provisional().note_stored_records();
            }
        }

        if let Some(trust @ (Trust::Own | Trust::Merged)) = &self.trust {
            // the writer of the usage tries again, and reports the error
            let _ = self.files.provisional.lock().read(node, trust, driver.now());
        }
        self.files.usage.lock().note_lost_usage(node);
        hold
    }
}

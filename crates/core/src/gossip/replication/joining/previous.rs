//! Adds the counts of a joining node's previous table to its copy of the cluster's table.

use super::{Joining, PreviousTable};
use crate::crdt::{AWAY_MAX, Addition};
use crate::gossip::peers::Peers;
use crate::gossip::replication::Replication;
use crate::gossip::replication::unsent::Previous;
use crate::model::key::KeyId;
use crate::model::time::{Nanos, Now};
use crate::table::{Entry, Table, TakenEntries};

/// How many entries of the previous table are added in one call.
const ADDED_PER_CALL: usize = 8192;

impl Replication {
    /// The entry that a key has in the previous table, while that is set aside. `table` has replaced it.
    pub fn previous_entry(&self, table: &Table, key: KeyId) -> Option<&Entry> {
        let previous = self.joining.as_ref()?.previous.as_ref()?;
        table.find_taken(&previous.shards, key)
    }

    /// What the `previous` table of a `joining` node adds to the cluster's.
    pub(super) fn addition_of(&self, previous: &PreviousTable, joining: &Joining, now: Now) -> Addition {
        if self.may_undo_resets(previous, joining, now) {
            return Addition::Nothing;
        }
        let addition = self.lineage.addition(&previous.lineage, joining.saved);

        // that is so if the cluster has met the same backup before
        let may_overlap = addition == Addition::Both && previous.lineage.has_cells_for_totals_of(&self.lineage);
        if may_overlap && previous.shards.iter().flat_map(TakenEntries::all).any(Entry::is_billed) {
            Addition::Usage
        } else {
            addition
        }
    }

    /// Whether the totals of the `previous` table may have tokens that a reset has cancelled, although the cluster no
    /// longer remembers that reset.
    ///
    /// That is so if an old disk returns to a cluster that has gone on without it. It is not so if the cluster has begun
    /// while this process ran, because all nodes have then started from old disks.
    fn may_undo_resets(&self, previous: &PreviousTable, joining: &Joining, now: Now) -> bool {
        let is_old = !joining.is_rejoining && Nanos(now.wall).since(Nanos(joining.saved)) >= AWAY_MAX;
        let joining_for = now.at.since(joining.started.unwrap_or(now.at));
        let has_begun_earlier = Nanos(now.wall).since(Nanos(self.lineage.cluster)) > joining_for;
        is_old && has_begun_earlier && self.lineage.has_gone_on_from(&previous.lineage, joining.saved)
    }

    /// Adds some entries of the previous table. Returns whether all have been added.
    pub(super) fn add_previous(
        &mut self,
        joining: &mut Joining,
        peers: &Peers,
        table: &Table,
        addition: Addition,
        now: Now,
    ) -> bool {
        let Some(previous) = &mut joining.previous else { return true };
        let Some(metered) = &joining.metered else { return true };
        if addition == Addition::Nothing && metered.addition == Addition::Nothing {
            return true;
        }

        // If the cluster has a later state of the metered usage, that state wins. The exception is a node with unsent
        // counts. It may have been cut off, and then no other node has its usage.
        let is_usage_outdated = metered.addition != Addition::Cells
            && self.unsent.is_empty()
            && self.lineage.has_later_usage(&previous.lineage, joining.saved);

        for _ in 0..ADDED_PER_CALL {
            let Some(shard) = previous.shards.last_mut() else { break };
            let Some(mut entry) = shard.pop() else {
                previous.shards.pop();
                continue;
            };

            if previous.hash_key != table.hash_key() {
                // The two tables hash keys differently, so the key's id has to be computed again from its text. Only
                // metered keys are sure to have their text, and the others are dropped.
                if !entry.is_billed() {
                    continue;
                }
                let Some(text) = entry.text() else { continue };
                let key = table.hash(entry.rule().limit(), entry.rule().origin(), text).count(entry.rule().count_tag());
                entry = entry.with_key(key);
            }
            if entry.has_history() {
                table.lock(entry.key()).forget_outdated_moves(&mut entry, joining.saved, now);
            }
            if entry.is_billed() || metered.comparable.is_some() {
                entry.retain_cells(|cell| metered.merges(cell.run));
            }

            let addition = if entry.is_billed() { metered.addition_under(entry.rule().limit()) } else { addition };
            if !entry.rule().is_concurrency() && addition != Addition::Nothing {
                let of = Previous { addition, began: previous.lineage.cluster, is_usage_outdated, metered };
                self.add_entry(peers, table, entry, of, now);
            }
        }

        if !previous.shards.is_empty() {
            return false;
        }
        self.note_added(joining, addition, peers.me());
        true
    }

    /// Updates the digest and the lineage with what the previous table has added. Then drops the previous table.
    fn note_added(&mut self, joining: &mut Joining, addition: Addition, me: &str) {
        let Some(previous) = joining.previous.take() else { return };
        if addition == Addition::Nothing {
            return;
        }

        // A disk has only the cells of metered keys, and so has no report in full. Its digest must not advance this
        // node's.
        let digest = if joining.saved_cells.is_some() { &[] } else { &*previous.digest };
        for of in digest {
            let may_have_unsent = !self.unsent.is_empty() && *of.run.node == *me;
            if addition != Addition::Usage && !may_have_unsent {
                let run = self.runs.index(&of.run);
                self.runs.advance(crdts::Dot::new(run, of.complete));
            }
        }

        let comparable = joining.metered.as_ref().and_then(|metered| metered.comparable.as_ref());
        let has_saved_cells = comparable.is_some_and(|runs| !runs.is_empty());
        let has_only_cells = joining.is_rejoining && previous.lineage.ancestors.is_empty();
        let has_brought_cells = !digest.is_empty() || has_saved_cells || has_only_cells;
        if addition == Addition::Both && has_brought_cells {
            // The previous table's counts were added as cells, so its cluster is not noted as an ancestor. The other
            // nodes of that cluster then add cells too. If they added totals, the same grants would count twice.
            self.lineage.include(&previous.lineage.ancestors);
        } else if addition != Addition::Cells && joining.saved > 0 {
            self.lineage.include_table(&previous.lineage, joining.saved);
        }
    }
}

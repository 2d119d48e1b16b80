//! Passes the refunds and resets that a node owes the store on to its next process.

use super::Account;
use crate::model::time::Now;
use crate::store::{Episode, Handover, Receipt};

impl Account {
    /// What a snapshot has to keep if this node owes the store a refund or a reset. `owner` names this
    /// process, and `part` is the running period.
    pub fn handover(
        &self,
        owner: &str,
        key: &str,
        part: u64,
        episode: &Episode,
        granted: i64,
        now: Now,
    ) -> Option<Handover> {
        if !self.unsynced.is_urgent || !self.has_lowered {
            return None;
        }
        let handover = self.unsynced.inherited.as_deref().cloned().unwrap_or_else(|| {
            let Receipt { id, sum, .. } = self.clone().next_receipt(episode, part, now.at);
            let key = key.to_owned();
            let owner = owner.to_owned();
            let server = episode.server + 1;
            Handover { key, part, owner, id, server, sum, owed: 0, saved: now.wall, reset: 0 }
        });
        Some(Handover {
            owed: handover.owed.wrapping_add(self.uncounted(granted)),
            reset: self.unsynced.reset,
            ..handover
        })
    }

    /// Takes over the handover of an earlier process. The next query carries it.
    pub fn inherit(&mut self, handover: Handover) {
        self.unsynced.reset = handover.reset;
        self.unsynced.is_urgent = true;
        self.has_lowered = true;
        self.unsynced.inherited = Some(Box::new(handover));
    }
}

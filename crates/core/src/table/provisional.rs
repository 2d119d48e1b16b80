//! What a second table needs to decide provisionally, see [`crate::requests::provisional`].

use std::sync::Arc;

use super::{Entry, Flag, Shard};
use crate::model::amount::Amount;
use crate::model::key::KeyId;
use crate::model::limit::Rule;
use crate::model::time::Now;

impl Shard {
    /// Makes the next request for the key look up its rule. Only the node's own table hears of new settings and bans.
    pub fn mark_stale(&mut self, id: KeyId) {
        if let Some(entry) = self.find_untouched(id) {
            entry.set(Flag::Stale, true);
        }
    }

    /// Gives a key the level of its `known` entry from another table, if that leaves it fewer tokens under `rule`.
    pub fn take_lower_level(&mut self, id: KeyId, rule: &Arc<Rule>, key: &str, mut known: Entry, now: Now) {
        known.roll(now);
        if known.rule().plain() != rule {
            known.set_rule(Arc::clone(rule), now.wall, now);
        }

        let missing = known.rule().whole() - known.levels(now).total;
        if missing <= self.read(id, rule, key, now, |own| own.missing(now)).unwrap_or(Amount::ZERO) {
            return;
        }

        let mut level = known.known().clone();
        if let Some(index) = self.index_of(id) {
            // provisional grants may be newer than the known usage, and so stay in a sliding window for longer
            level.raise_parts_to(self.at(index, now).known(), known.rule(), now);
            self.remove(index);
        }
        self.entry_under(id, known.rule(), now).restore(level, now);
    }
}

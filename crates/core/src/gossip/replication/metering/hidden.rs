//! Counts the metered tokens that a join may have lost.
//!
//! Usage outside cells is merged by keeping the higher total. If the clusters are unrelated, the lower total may be other
//! tokens, or the same ones that an administrator has imported. The node can't tell which, so it reports the lower total
//! as possibly lost.

use std::sync::Arc;

use crate::crdt::Pending;
use crate::metering::Numbered;
use crate::model::limit::Rule;
use crate::model::time::Now;
use crate::table::Entry;

/// The usage that higher totals have hidden since the node started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HiddenUsage {
    /// The keys that may lack tokens.
    pub keys: u64,
    /// The most tokens that they lack together.
    pub tokens: u64,
}

/// The totals of one key that a joining node brings.
#[derive(Clone, Copy)]
pub(crate) struct Totals<'a> {
    /// See [`Entry::bases`].
    pub running: &'a [(u64, u64)],
    /// Those of ended rows are marked as restored.
    pub others: &'a [(Arc<Rule>, Pending)],
    /// Whether the running row's whole usage is compared, because some of it was imported.
    pub has_import: bool,
}

impl HiddenUsage {
    /// Must be called before the `totals` of the `previous` entry raise those of the cluster's entry `own`.
    pub(crate) fn add(&mut self, own: &mut Entry, previous: &Entry, totals: Totals<'_>, now: Now) {
        let running = totals.running.iter().map(|(part, tokens)| (&previous.rule, *part, *tokens));
        let restored = totals.others.iter().filter(|(_, total)| total.is_restored);
        let ended = restored.map(|(rule, total)| (rule, total.part, total.counted.granted));

        let mut hidden = 0_u64;
        for (rule, part, tokens) in running.chain(ended) {
            hidden = hidden.saturating_add(own.base_of_row(Numbered { rule, part }, now).ceil().min(tokens));
        }
        if totals.has_import {
            hidden = hidden.saturating_add(own.missing(now).min(previous.missing(now)).ceil());
        }

        self.keys += u64::from(hidden > 0);
        self.tokens = self.tokens.saturating_add(hidden);
    }
}

//! Counts the metered tokens that a join may have lost.
//!
//! Usage outside cells is a mere total, so it can't be added to another table's usage. The two may be other tokens, or
//! the same ones. The node can't always tell which. It then adds no token that may count twice, and reports what it has
//! left out as possibly lost.

use std::sync::Arc;

use super::saved_cells::{DroppedCells, MeteredAddition, PossibleLoss, PreviousOrigin};
use crate::crdt::{AWAY_MAX, Addition, Progress};
use crate::gossip::replication::Replication;
use crate::metering::Numbered;
use crate::model::key::KeyId;
use crate::model::limit::Rule;
use crate::model::time::{Nanos, Now};
use crate::table::{Entry, Shard};

/// The usage that joins may have lost since the node started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HiddenUsage {
    /// The keys that may lack tokens.
    pub keys: u64,
    /// The most tokens that they lack together.
    pub tokens: u64,
}

impl Replication {
    /// Which of a previous table's totals the cluster may lack.
    pub(super) fn possible_loss(
        &self,
        previous: PreviousOrigin<'_>,
        metered: &MeteredAddition,
        now: Now,
    ) -> Option<PossibleLoss> {
        if self.lineage.is_unrelated_to(previous.lineage) {
            return Some(PossibleLoss::WholeTotals);
        }

        let is_new_total = |of: &Progress| {
            let Some(run) = self.runs.find(&of.run) else { return false };
            let is_total = of.is_folded || metered.addition == Addition::Usage || !metered.merges(run);
            is_total && of.highest > self.runs.highest(run)
        };
        if !self.lineage.lacks_state_of(previous.lineage, previous.saved) || !previous.digest.iter().any(is_new_total) {
            return None;
        }

        // once the cluster has folded reports that the previous table lacks, its totals don't show what the two share
        let is_shared =
            |own: &Progress| previous.digest.iter().any(|of| of.run == own.run && of.highest >= own.highest);
        let has_folded_own = self.runs.progress(now.at).any(|own| own.is_folded && !is_shared(&own));
        let may_have_forgotten = Nanos(now.wall).since(Nanos(self.lineage.cluster)) >= AWAY_MAX;
        let has_own_totals = has_folded_own || may_have_forgotten || !self.lineage.includes_only(previous.lineage);
        Some(if has_own_totals { PossibleLoss::WholeTotals } else { PossibleLoss::Excess })
    }
}

/// The usage outside cells that a joining node brings for one key, in each of its rows.
#[derive(Default)]
pub(crate) struct Totals(Vec<Total>);

struct Total {
    rule: Arc<Rule>,
    part: u64,
    /// The most that the cluster's total could rightly be after the join.
    most: u64,
}

impl Totals {
    /// Must be called before the `previous` entry is added to the cluster's entry for `key`, which is in `shard`. The
    /// result is empty if the join is exact.
    pub fn find(previous: &mut Entry, shard: &mut Shard, key: KeyId, metered: &MeteredAddition, now: Now) -> Self {
        let Some(loss) = metered.possible_loss_under(previous.rule().limit()) else { return Self::default() };
        if !previous.is_billed() {
            return Self::default();
        }

        let mut own = shard.find(key, now);
        let dropped = own.as_ref().map(|own| DroppedCells::find(previous, own, |cell| metered.has_seen(cell)));
        let dropped = dropped.unwrap_or_default();

        let mut totals = Vec::new();
        for (rule, part) in rows_of(previous) {
            let stay = Numbered { rule: &rule, part };
            let brought = dropped.subtract_from(previous.base_of_row(stay, now).ceil(), previous, stay);
            let other_tokens =
                if loss == PossibleLoss::WholeTotals { total_of(own.as_deref_mut(), stay, now) } else { 0 };
            totals.push(Total { most: brought.saturating_add(other_tokens), rule, part });
        }
        Self(totals)
    }
}

impl HiddenUsage {
    /// Counts what the cluster's entry `own` may lack, after the key's `totals` have been added to it.
    pub(crate) fn add(&mut self, totals: &Totals, mut own: Option<&mut Entry>, now: Now) {
        let mut hidden = 0_u64;
        for Total { rule, part, most } in &totals.0 {
            let kept = total_of(own.as_deref_mut(), Numbered { rule, part: *part }, now);
            hidden = hidden.saturating_add(most.saturating_sub(kept));
        }

        self.keys += u64::from(hidden > 0);
        self.tokens = self.tokens.saturating_add(hidden);
    }
}

/// The rule and the period's number of each of the entry's rows.
fn rows_of(entry: &Entry) -> Vec<(Arc<Rule>, u64)> {
    let running = entry.running();
    let rows = entry.periods().merged(running, None);
    let ended = rows.iter().filter(|row| !entry.runs_in(row.period())).map(|row| row.numbered());
    let all = ended.chain(entry.rule().is_metered().then_some(running));
    all.map(|Numbered { rule, part }| (Arc::clone(rule), part)).collect()
}

/// The usage outside cells in the row of `stay`.
fn total_of(entry: Option<&mut Entry>, stay: Numbered<'_>, now: Now) -> u64 {
    entry.map_or(0, |entry| entry.base_of_row(stay, now).ceil())
}

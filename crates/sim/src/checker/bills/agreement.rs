//! Compares the rows of different nodes, and the final rows of different times.

use std::collections::BTreeMap;

use spillgate_core::time::Nanos;

use super::knowledge::Knowledge;
use super::{List, describe};
use crate::billing::UsageRow;
use crate::checker::tally::{Tally, Unit};
use crate::scenario::{Endpoint, Scenario};

/// A row at the time when it was first listed as final.
struct FinalRow {
    used: u64,
    /// The bits of `used` that stand for grants which a forgotten node may still add or refund.
    open: u64,
}

pub(super) struct Agreement {
    /// The last rows of each customer that had to be complete, with their time and their node.
    last: BTreeMap<u32, (Nanos, Endpoint, Vec<UsageRow>)>,
    /// The rows that a node has called final, by customer and period.
    finals: BTreeMap<(u32, u64, u64), FinalRow>,
    pub same: Tally,
    pub finality: Tally,
}

impl Agreement {
    pub fn new(scenario: &Scenario) -> Self {
        Self {
            last: BTreeMap::new(),
            finals: BTreeMap::new(),
            same: Tally::new(scenario, "all list the same rows", Unit::Seconds),
            finality: Tally::new(scenario, "a final row stays", Unit::Seconds),
        }
    }

    /// Checks the rows of one customer. `is_complete` says whether the node must have heard of all that the customer
    /// has done. For `open`, see [`FinalRow::open`].
    pub fn check(
        &mut self,
        knowledge: &Knowledge<'_>,
        list: List<'_>,
        (customer, rows): (u32, &[&UsageRow]),
        is_complete: bool,
        open: u64,
    ) -> Result<(), String> {
        let is_reliable = !knowledge.has_evicted && !knowledge.has_clock_jumps;
        for row in rows.iter().filter(|row| row.is_final) {
            // the counts of a node that the others have ended for its silence are added even to final rows
            if self.finality.should_check(list.at, is_reliable && !knowledge.state.may_part(list.at), 0.0) {
                let listed = FinalRow { used: row.used, open };
                let first = self.finals.entry((customer, row.starts, row.ends)).or_insert(listed);
                if (first.used ^ row.used) & !first.open != 0 {
                    return Err(format!("{} tokens as final, where {} were final before", row.used, first.used));
                }
            }
        }

        if !self.same.should_check(list.at, is_reliable && is_complete && knowledge.is_calm(list.at), 0.0) {
            return Ok(());
        }
        let is_compared = |row: &&&UsageRow| row.used > 0 || !knowledge.may_misplace_top_ups;
        // a row does not become final at all nodes in the same instant
        let own: Vec<UsageRow> =
            rows.iter().filter(is_compared).map(|row| UsageRow { is_final: false, ..(*row).clone() }).collect();
        match self.last.insert(customer, (list.at, list.node, own.clone())) {
            Some((at, node, theirs)) if at == list.at && theirs != own => {
                let name = knowledge.state.scenario.nodes.name(node);
                let counts = |row: &UsageRow| (row.starts, row.ends, row.used);
                let what = if own.iter().map(counts).eq(theirs.iter().map(counts)) { "plans" } else { "rows" };
                Err(format!("other {what} than {name} ({})", describe(&Vec::from_iter(&theirs))))
            }
            _ => Ok(()),
        }
    }
}

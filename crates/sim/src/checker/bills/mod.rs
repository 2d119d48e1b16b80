//! `bills`: each token of a metered limit is in exactly one row, at every node, until that row's time is up.
//!
//! A row tells which grants it contains, see [`crate::billing`]. So the checker follows each grant, and needs to know
//! neither the rules of the keys nor when a change reaches a node.

mod agreement;
mod knowledge;
mod ledger;
mod resets;
mod stored;

use std::collections::BTreeMap;

use spillgate_core::time::Nanos;

use self::agreement::Agreement;
use self::knowledge::Knowledge;
use self::ledger::{Grant, GrantId, Posting, rows_by_grant};
use self::resets::Resets;
use self::stored::Stored;
use super::tally::{Tally, Unit};
use super::{Checker, Finding};
use crate::billing::{BillingEvent, UsageRow, cost_of};
use crate::cluster::WALL_AT_START;
use crate::observe::{Fault, Observation};
use crate::scenario::{BILLED_LIMIT, Billing, Endpoint, Scenario};
use crate::stage::Stage;

/// How far the clocks of two nodes may differ, unless one of them has jumped.
const CLOCKS_DIFFER: u64 = Nanos::from_millis(250).0;

/// What a node lists at one time.
#[derive(Clone, Copy, Debug)]
struct List<'a> {
    at: Nanos,
    node: Endpoint,
    rows: &'a [UsageRow],
}

pub(super) struct Bills<'s> {
    scenario: &'s Scenario,
    billing: &'s Billing,
    knowledge: Knowledge<'s>,
    agreement: Agreement,
    stored: Stored,
    grants: BTreeMap<GrantId, Grant>,
    resets: Resets,
    /// The latest time that any node's wall clock has shown.
    latest_wall: u64,
    /// When rows were last listed, and the latest wall-clock time at the first of the lists of that instant.
    listed: (Nanos, u64),
    once: Tally,
    kept: Tally,
    found: Option<Finding>,
}

impl<'s> Bills<'s> {
    pub fn new(scenario: &'s Scenario, billing: &'s Billing) -> Self {
        Self {
            scenario,
            billing,
            knowledge: Knowledge::new(scenario, billing),
            agreement: Agreement::new(scenario),
            stored: Stored::new(scenario),
            grants: BTreeMap::new(),
            resets: Resets::default(),
            latest_wall: 0,
            listed: (Nanos::ZERO, 0),
            once: Tally::new(scenario, "no token counts twice", Unit::Seconds),
            kept: Tally::new(scenario, "no token is lost", Unit::Seconds),
            found: None,
        }
    }

    fn note(&mut self, at: Nanos, node: Endpoint, wall: u64, event: BillingEvent<'_>) {
        self.latest_wall = self.latest_wall.max(wall);
        self.knowledge.note_billing(at, node, wall, event);

        let posting = |is_settlement| Posting {
            at,
            counted_at: at,
            wall,
            node,
            is_settlement,
            may_be_lost: false,
            on_disks: Vec::new(),
        };
        match event {
            BillingEvent::Granted { customer, grant, is_settlement, period } => {
                // another node counts a settlement, under its own rule and for the plan of the lease
                let shortest = if is_settlement { self.knowledge.shortest_period } else { period };
                self.add_grant((customer, grant), posting(is_settlement), shortest);
            }
            BillingEvent::GrantedProvisionally { customer, grant } => {
                // it counts under the rule that the cluster has for the key
                let granted = Posting { counted_at: Nanos::MAX, ..posting(false) };
                self.add_grant((customer, grant), granted, self.knowledge.shortest_period);
            }
            BillingEvent::BilledProvisional => self.note_billed(at, node),
            BillingEvent::Repeated { customer, grant } => {
                self.grants.get_mut(&(customer, grant)).expect("it was granted").repeated = Some(posting(true));
            }
            BillingEvent::Reset { customer } => {
                self.resets.add(customer, posting(false));
                for (_, grant) in self.grants.range_mut((customer, 0)..(customer + 1, 0)) {
                    grant.may_be_reset = true;
                }
            }
            BillingEvent::Refunded { customer, grant, is_settlement } => {
                if let Some(grant) = self.grants.get_mut(&(customer, grant)) {
                    grant.refunded = Some(posting(is_settlement));
                    if !is_settlement && self.resets.is_spreading(&self.knowledge, customer) {
                        self.resets.note_late_refund(customer);
                    }
                    grant.may_part_from_refund = !is_settlement && self.knowledge.may_have_missed_change(at);
                }
            }
            BillingEvent::Listed(rows) => self.check(List { at, node, rows }),
            BillingEvent::Compared { customer, stored, used, period } => {
                if let Err(what) = self.stored.check(&self.knowledge, at, (stored, used), period) {
                    self.found.get_or_insert(Finding { at, key: Some(format!("{BILLED_LIMIT}/{customer}")), what });
                }
            }
            BillingEvent::Changed | BillingEvent::Evicted | BillingEvent::Saved | BillingEvent::SavedProvisional => {}
        }
    }

    fn add_grant(&mut self, id: GrantId, granted: Posting, shortest: u64) {
        let Posting { at, wall, .. } = granted;
        let ends_after = self.knowledge.oldest_unheard(at).map_or(wall, |changed| changed.min(wall));
        // tokens that were counted under a clock that is ahead move to the true period when it returns
        let true_wall = if self.knowledge.has_clock_jumps { WALL_AT_START + at.0 } else { wall };

        let mut new = Grant::new(granted, ends_after.min(true_wall), shortest);
        new.may_be_reset = self.resets.is_spreading(&self.knowledge, id.0);
        self.grants.insert(id, new);
    }

    /// Notes that `node` has counted its provisional grants.
    fn note_billed(&mut self, at: Nanos, node: Endpoint) {
        let is_own = |grant: &Grant| grant.granted.node == node && grant.granted.awaits_join();
        for ((customer, _), grant) in self.grants.iter_mut().filter(|(_, grant)| is_own(grant)) {
            grant.granted.counted_at = at;
            grant.may_be_reset |= self.resets.is_spreading(&self.knowledge, *customer);
        }
    }

    fn check(&mut self, list: List<'_>) {
        if self.listed.0 != list.at {
            self.listed = (list.at, self.latest_wall);
        }
        let customers = self.grants.keys().next_back().map_or(0, |(customer, _)| customer + 1);
        for customer in 0..customers {
            let rows: Vec<&UsageRow> = list.rows.iter().filter(|row| row.customer == customer).collect();
            let is_complete = !self.resets.is_spreading(&self.knowledge, customer)
                && self.of(customer).all(|grant| self.knowledge.is_everywhere(grant, list));
            let checked = self.check_grants(list, customer, &rows).and_then(|()| {
                let is_kept = |row: &&UsageRow| self.kept_until(row) > self.listed.1 + Nanos::SECOND.0;
                let rows: Vec<&UsageRow> = rows.iter().copied().filter(is_kept).collect();
                let open = self.on_forgotten_disks(customer, list.at);
                self.agreement.check(&self.knowledge, list, (customer, &rows), is_complete, open)
            });
            if let Err(what) = checked {
                let what = format!("{} lists {what}: {}", self.scenario.nodes.name(list.node), describe(&rows));
                self.found.get_or_insert(Finding {
                    at: list.at,
                    key: Some(format!("{BILLED_LIMIT}/{customer}")),
                    what,
                });
            }
        }
    }

    fn of(&self, customer: u32) -> impl Iterator<Item = &Grant> {
        self.grants.range((customer, 0)..(customer + 1, 0)).map(|(_, grant)| grant)
    }

    /// The sum of the customer's grants that a forgotten node may still add or refund. A node that has granted
    /// provisionally may be unknown to the members too, until it has billed the grant and they have heard of it.
    fn on_forgotten_disks(&self, customer: u32, at: Nanos) -> u64 {
        let is_unreported = |one: &Posting| one.counted_at > one.at && !self.knowledge.has_spread(one);
        let is_late = |one: &Posting| is_unreported(one) || self.knowledge.may_be_on_forgotten_disk(one, at);
        let is_open = |grant: &Grant| grant.postings().any(is_late);
        (0..).zip(self.of(customer)).filter(|(_, grant)| is_open(grant)).map(|(number, _)| cost_of(number)).sum()
    }

    /// When a row's time is up.
    fn kept_until(&self, row: &UsageRow) -> u64 {
        row.ends + u64::from(self.billing.history) * (row.ends - row.starts)
    }

    fn check_grants(&mut self, list: List<'_>, customer: u32, rows: &[&UsageRow]) -> Result<(), String> {
        // a refund that arrives without its grant takes tokens from the customer's other grants
        let is_unclear = |grant| {
            self.knowledge.may_lack_refunded(grant, list)
                || self.knowledge.may_be_booked_twice(grant)
                || self.knowledge.may_have_both_tries(grant, list)
        };
        let is_readable = !self.of(customer).any(is_unclear);
        if !self.once.should_check(list.at, is_readable, 0.0) {
            return Ok(());
        }

        let grants = self.of(customer).count() as u32;
        let found = rows_by_grant(rows, grants);
        // A refund that has gone to other rows than its grant can leave amounts that look like grants in a wrong row.
        let is_misplaced =
            |(number, row): (&u32, &&UsageRow)| row.ends - row.starts < self.grants[&(customer, *number)].shortest;
        let is_mixed = found.as_ref().map_or(true, |found| found.iter().any(is_misplaced));
        if found.is_err() && self.resets.has_late_refund(customer) {
            return Ok(());
        }
        if is_mixed && self.of(customer).any(|grant| grant.may_part_from_refund) {
            return self.check_sum(list, customer, rows);
        }

        let found = found?;
        for number in 0..grants {
            let is_due = self.is_due(list, (customer, number));
            let checked = match found.get(&number) {
                Some(row) => self.check_listed(list, (customer, number), row),
                None if is_due => Err("in no row".to_owned()),
                None => Ok(()),
            };
            let Posting { at, node, .. } = self.grants[&(customer, number)].granted;
            checked.map_err(|what| format!("grant {number} (of {} at {at}) {what}", self.scenario.nodes.name(node)))?;
        }
        Ok(())
    }

    /// Checks all rows of a customer as one, because a grant and its refund are in different rows.
    fn check_sum(&mut self, list: List<'_>, customer: u32, rows: &[&UsageRow]) -> Result<(), String> {
        let sum = UsageRow { used: rows.iter().map(|row| row.used).sum(), ..rows[0].clone() };
        let grants = self.of(customer).count() as u32;
        let found = rows_by_grant(&[&sum], grants)?;
        for number in 0..grants {
            let refund = self.grants[&(customer, number)].refunded.as_ref();
            let is_refunded = refund.is_some_and(|refund| self.knowledge.must_have(refund, list));
            match found.contains_key(&number) {
                true if is_refunded => return Err(format!("grant {number} although it was refunded")),
                false if self.is_due(list, (customer, number)) => return Err(format!("grant {number} in no row")),
                _ => {}
            }
        }
        Ok(())
    }

    fn check_listed(&mut self, list: List<'_>, id: GrantId, row: &UsageRow) -> Result<(), String> {
        let kept_until = self.kept_until(row);
        let grant = self.grants.get_mut(&id).expect("the customer has had it");
        grant.kept_until = Some(grant.kept_until.map_or(kept_until, |until| until.min(kept_until)));
        grant.listed_by.insert(list.node);

        if grant.refunded.as_ref().is_some_and(|refund| self.knowledge.must_have(refund, list)) {
            return Err("although it was refunded".to_owned());
        }
        if row.ends - row.starts < grant.shortest {
            return Err("in a shorter period than before".to_owned());
        }
        // until then, a node may hear of an earlier change that has taken the grant to another row
        if self.knowledge.is_calm(list.at) {
            grant.shortest = row.ends - row.starts;
        }
        if self.knowledge.has_clock_jumps {
            return Ok(());
        }

        let Posting { at, wall, is_settlement, .. } = grant.granted;
        // only a change moves tokens, and a settlement may be counted late
        let may_be_later = is_settlement || self.knowledge.may_have_moved(at);
        match (row.starts..row.ends).contains(&wall) {
            false if row.ends + CLOCKS_DIFFER <= grant.ends_after => Err("in a period that had ended".to_owned()),
            false if row.starts > wall + CLOCKS_DIFFER && !may_be_later => Err("in a later period".to_owned()),
            _ => Ok(()),
        }
    }

    /// Whether the node of `list` must have the grant in some row. Each call is a case of the rule that no token is
    /// lost.
    fn is_due(&mut self, list: List<'_>, id: GrantId) -> bool {
        let grant = &self.grants[&id];
        // a change may move the grant into a period that ends at once, but never into a shorter one
        let soonest = grant.ends_after + u64::from(self.billing.history) * grant.shortest;
        let may_have_moved = self.knowledge.may_have_moved(grant.granted.at);
        let kept_until = if may_have_moved { soonest } else { grant.kept_until.unwrap_or(soonest) };
        if grant.refunded.is_some() || grant.may_be_reset || kept_until <= self.latest_wall + CLOCKS_DIFFER {
            return false;
        }
        let has_had_it = grant.listed_by.contains(&list.node) && !grant.granted.may_be_lost;
        let is_due = !self.knowledge.has_evicted && (has_had_it || self.knowledge.must_have(&grant.granted, list));
        self.kept.should_check(list.at, is_due, 0.0)
    }
}

/// The periods of these rows in seconds since the start of the workload, and their usage in base four.
fn describe(rows: &[&UsageRow]) -> String {
    let second = |wall: u64| (i128::from(wall) - i128::from(WALL_AT_START)) / 1_000_000_000;
    let digits =
        |used: u64| (0..=used.max(1).ilog(4)).rev().map(|n| (used >> (2 * n) & 3).to_string()).collect::<String>();
    let one = |row: &&UsageRow| {
        let plan = row.plan.as_ref().map(|plan| format!(" ({plan})")).unwrap_or_default();
        format!("{} from {} s to {} s{plan}", digits(row.used), second(row.starts), second(row.ends))
    };
    if rows.is_empty() { "no rows".to_owned() } else { rows.iter().map(one).collect::<Vec<_>>().join(", ") }
}

impl Checker for Bills<'_> {
    fn name(&self) -> &'static str {
        "bills"
    }

    fn observe(&mut self, seen: &Observation<'_>) {
        if let Observation::Fault { fault: Fault::Crashed(node) | Fault::Gone(node), .. } = *seen {
            for grant in self.grants.values_mut() {
                grant.listed_by.remove(&node);
                grant.postings_mut().for_each(|posting| self.knowledge.note_end(node, posting));
            }
        }
        self.knowledge.note(seen);
        if let Observation::Billing { at, node, wall, event } = *seen {
            self.note(at, node, wall, event);
        }
    }

    fn tallies(&self) -> Vec<&Tally> {
        let mut tallies = vec![&self.once, &self.kept, &self.agreement.same, &self.agreement.finality];
        if self.scenario.redis.is_some() {
            tallies.extend([&self.stored.at_least, &self.stored.at_most]);
        }
        tallies
    }

    fn at_end(&mut self, _: &Stage<'_>) -> Option<Finding> {
        self.found.take()
    }
}

//! The short numbers by which the two sides of a link refer to rules and runs.
//!
//! Each side assigns its own numbers. It describes a rule or a run once, and sends only the number after that.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::channel::Channel;
use crate::cluster::wire::{CELLS_MAX, Item, RULES_MAX, RUNS_MAX, Revision};
use crate::crdt::{RunIndex, Runs};
use crate::model::limit::{
    Catalog, OnPartition, Origin, Rule, StayNumber, WireRule, WireSource, describe, describe_source,
};

/// The numbers in use on a link, in both directions.
#[derive(Debug, Default)]
pub struct Names {
    /// The rules that this node has described to the peer, each with its number. The key is the rule's memory address.
    own_rules: BTreeMap<usize, (u16, Arc<Rule>)>,
    own_runs: BTreeMap<RunIndex, RunIndex>,
    their_rules: BTreeMap<u16, Option<Arc<Rule>>>,
    their_runs: BTreeMap<RunIndex, RunIndex>,
    /// The [`WireSource`] for the next rule that the peer describes. `their_stay` is that rule's [`Rule::stay`].
    their_source: Option<WireSource>,
    their_stay: StayNumber,
    /// The `on_partition` that a request has named for that rule.
    their_on_partition: Option<OnPartition>,
    /// Whether that rule is a metered dry run.
    is_their_dry_run: bool,
    /// The tokens that it includes.
    their_included: Option<u64>,
}

impl Names {
    /// The number of the rule. A new rule is described to the peer first.
    pub fn name_rule(&mut self, rule: &Arc<Rule>, channel: &mut Channel) -> u16 {
        let address = Arc::as_ptr(rule).addr();
        if let Some((number, _)) = self.own_rules.get(&address) {
            return *number;
        }
        if self.own_rules.len() >= RULES_MAX {
            self.own_rules.clear();
        }
        let number = self.own_rules.len() as u16;
        self.own_rules.insert(address, (number, Arc::clone(rule)));
        if let Some(source) = describe_source(rule) {
            channel.queue(&Item::Source(source));
        }
        if rule.stay() != StayNumber::FIRST {
            channel.queue(&Item::Stay(rule.stay()));
        }
        if rule.origin() == Origin::Inline
            && let Some(choice) = rule.spec().chosen_on_partition()
        {
            channel.queue(&Item::OnPartition(choice));
        }
        if rule.is_metered() && !rule.spec().enforce {
            channel.queue(&Item::DryRun);
        }
        if let Some(tokens) = rule.spec().included {
            channel.queue(&Item::Included(tokens));
        }
        channel.queue(&Item::Rule(number, describe(rule)));
        number
    }

    /// Replaces each run index in one item by the link's number for that run. A new run is described to the peer first.
    pub fn name_runs<'a>(&mut self, named: impl Iterator<Item = &'a mut RunIndex>, runs: &Runs, channel: &mut Channel) {
        if self.own_runs.len() + CELLS_MAX > RUNS_MAX {
            self.own_runs.clear();
        }
        for run in named {
            let number = RunIndex(self.own_runs.len() as u32);
            let id = runs.id(*run);
            debug_assert!(id.is_some(), "the cells of a forgotten run are not sent");
            *run = *self.own_runs.entry(*run).or_insert_with(|| {
                if let Some(id) = id {
                    channel.queue(&Item::Run(number, id.clone()));
                }
                number
            });
        }
    }

    /// Forgets the numbers that this node has assigned, so that it describes each rule and run again.
    pub fn forget_own(&mut self) {
        self.own_rules.clear();
        self.own_runs.clear();
    }

    /// Stores the [`WireSource`] for the next rule that the peer describes.
    pub fn learn_source(&mut self, source: WireSource) {
        self.their_source = Some(source);
    }

    /// Stores the [`Rule::stay`] for the next rule that the peer describes.
    pub const fn learn_stay(&mut self, stay: StayNumber) {
        self.their_stay = stay;
    }

    /// Stores the `on_partition` for the next rule that the peer describes.
    pub const fn learn_on_partition(&mut self, choice: OnPartition) {
        self.their_on_partition = Some(choice);
    }

    /// Notes that the next rule that the peer describes is a dry run.
    pub const fn learn_dry_run(&mut self) {
        self.is_their_dry_run = true;
    }

    /// Stores the included tokens of the next rule that the peer describes.
    pub const fn learn_included(&mut self, tokens: u64) {
        self.their_included = Some(tokens);
    }

    /// Stores a rule that a peer of that `revision` describes.
    pub fn learn_rule(&mut self, number: u16, rule: &WireRule, revision: Option<Revision>, catalog: &Catalog) {
        let source = self.their_source.take();
        let stay = std::mem::take(&mut self.their_stay);
        let is_dry_run = std::mem::take(&mut self.is_their_dry_run);
        let told = self.their_included.take();

        let described = catalog.described(rule, source.as_ref()).map(|rule| {
            let included = if revision < Some(Revision::CUSTOMERS) { catalog.included_like(&rule) } else { told };
            rule.with_included(included)
        });
        let mut rule = described.map(|rule| rule.with_metered_dry_run(is_dry_run).with_stay(stay));
        if let Some(choice) = self.their_on_partition.take() {
            rule = rule.map(|rule| Arc::new(rule.with_on_partition(choice)));
        }
        self.their_rules.insert(number, rule);
    }

    /// Stores a run that the peer describes.
    pub fn learn_run(&mut self, number: RunIndex, run: RunIndex) {
        self.their_runs.insert(number, run);
    }

    /// The rule to which the peer has assigned this number.
    pub fn rule(&self, number: u16) -> Option<Arc<Rule>> {
        self.their_rules.get(&number).cloned().flatten()
    }

    /// The run to which the peer has assigned this number.
    pub fn run(&self, number: RunIndex) -> Option<RunIndex> {
        self.their_runs.get(&number).copied()
    }
}

//! The rules and runs that a part names by their indices.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::schema;
use crate::cluster::wire::LastReset;
use crate::crdt::{Cell, RunIndex, Runs};
use crate::model::limit::{Catalog, Rule, describe, describe_source};

/// Numbers the rules and runs of a part that is being written.
#[derive(Debug, Default)]
pub(crate) struct Numbers {
    pub rules: Vec<schema::Rule>,
    pub runs: Vec<schema::Run>,
    /// The index of each rule, by the rule's address. The rule is held, so that no other gets its address.
    of_rules: BTreeMap<usize, (u32, Arc<Rule>)>,
    /// The index of each run in the part, by its index in the node.
    of_runs: BTreeMap<RunIndex, RunIndex>,
}

impl Numbers {
    /// The index of a rule in its first stay. A snapshot names no other stay.
    pub fn rule(&mut self, rule: &Arc<Rule>) -> u32 {
        let add = || {
            let described = schema::Rule::new(describe(rule), describe_source(rule));
            self.rules.push(schema::Rule { included: rule.spec().included, ..described });
            (self.rules.len() as u32 - 1, Arc::clone(rule))
        };
        self.of_rules.entry(Arc::as_ptr(rule).addr()).or_insert_with(add).0
    }

    /// The index of a rule in its own stay.
    pub fn rule_with_stay(&mut self, rule: &Arc<Rule>) -> u32 {
        let index = self.rule(rule);
        self.rules[index as usize].stay = rule.stay().0;
        index
    }

    /// The index of a run in the part. `None` if the node has forgotten the run.
    fn run(&mut self, run: RunIndex, runs: &Runs) -> Option<RunIndex> {
        let id = runs.id(run)?;
        Some(*self.of_runs.entry(run).or_insert_with(|| {
            self.runs.push(id.into());
            RunIndex(self.runs.len() as u32 - 1)
        }))
    }

    /// The cell with its run's index in the part.
    pub fn cell(&mut self, cell: Cell, runs: &Runs) -> Option<Cell> {
        Some(Cell { run: self.run(cell.run, runs)?, ..cell })
    }

    pub fn reset(&mut self, LastReset { mark, carrier }: LastReset, runs: &Runs) -> Option<schema::Reset> {
        let carrier = carrier.and_then(|(run, report)| Some((self.run(run, runs)?, report)));
        schema::Reset::of(LastReset { mark, carrier })
    }
}

/// The rules of a part that is being read.
#[derive(Debug)]
pub(crate) struct Rules(Vec<Option<Arc<Rule>>>);

impl Rules {
    pub fn new(stored: &[schema::Rule], catalog: &Catalog) -> Self {
        Self(stored.iter().map(|rule| rule.restored(catalog)).collect())
    }

    /// `None` if the part has no such rule, or if it is invalid.
    pub fn get(&self, index: u32) -> Option<&Arc<Rule>> {
        self.0.get(index as usize)?.as_ref()
    }
}

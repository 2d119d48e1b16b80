//! Counts the requests that a rule's lists decide. They reach no limit, so no other metric has them.

use std::collections::HashMap;

use parking_lot::Mutex;

use super::{Gateways, Listed};

/// How many requests of one rule were exempt, and how many were denied.
#[derive(Clone, Copy, Debug, Default)]
pub struct ListedTally {
    /// Requests that were allowed without being counted.
    pub exempt: u64,
    /// Requests from addresses on the list `deny`.
    pub denied: u64,
}

/// The tallies by the rule's name. They are kept apart from the rules, because a reload replaces those.
#[derive(Debug, Default)]
pub struct ListedCounts(Mutex<HashMap<String, ListedTally>>);

impl ListedCounts {
    /// Counts a request for a rule that exists.
    pub fn add(&self, rule: &str, listed: Listed) {
        let mut rules = self.0.lock();
        let tally = match rules.get_mut(rule) {
            Some(tally) => tally,
            None => rules.entry(rule.to_owned()).or_default(),
        };
        match listed {
            Listed::Exempt => tally.exempt += 1,
            Listed::Denied => tally.denied += 1,
        }
    }

    /// The tally of each rule in `gateways`.
    pub fn of(&self, gateways: &Gateways) -> Vec<(String, ListedTally)> {
        let rules = self.0.lock();
        gateways.rules.keys().map(|name| (name.clone(), rules.get(name).copied().unwrap_or_default())).collect()
    }
}

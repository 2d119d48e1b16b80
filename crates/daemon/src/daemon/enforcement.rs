//! Collects the facts that show a limit to be off by mistake, or to lock everybody out.

use std::collections::BTreeMap;

use spillgate_cluster::Cluster;
use spillgate_core::limit::{Limit, Origin};
use spillgate_gateways::{GatewayRule, Gateways, Listed};
use spillgate_responses::Enforcement;

use super::control::DaemonControl;
use crate::api::unsent_names;
use crate::control::{Configuration as _, Inspection as _};

impl DaemonControl {
    pub(super) fn enforcement(&self) -> Enforcement {
        let gateways = self.gateways();
        let (closed_by_default, closed_limits) =
            self.closed_limits(&gateways).into_iter().partition(|name| self.has_exceptions(name));
        Enforcement {
            rejected_tokens: self.access.recent_rejections(),
            differing_rules: self.differing_rules(),
            rules_denying_all: rules(&gateways, |name, rule| self.denies_all(name, rule)),
            rules_exempting_all: rules(&gateways, |_, rule| rule.addresses.has_all(Listed::Exempt)),
            closed_limits,
            closed_by_default,
            lifted_limits: self.records.limits.lifted(),
            hiding_limits: self.records.limits.hiding_file(),
            rule_conflicts: self
                .records
                .driver
                .limits()
                .iter()
                .filter_map(|(_, limit)| gateways.conflict_with(limit))
                .collect(),
            unsent_banned_limits: unsent_names(&self.records.driver, &self.journal),
        }
    }

    /// This node's rules that differ or are missing at some peers, each with those peers.
    pub(super) fn differing_rules(&self) -> BTreeMap<String, Vec<String>> {
        let mut by_rule: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (peer, rules) in self.cluster().map(Cluster::differing_gateway_rules).unwrap_or_default() {
            for rule in rules {
                by_rule.entry(rule).or_default().push(peer.node.to_string());
            }
        }
        by_rule
    }

    fn denies_all(&self, name: &str, rule: &GatewayRule) -> bool {
        if rule.addresses.has_all(Listed::Denied) {
            // with `exempt`, the rule is for known clients only
            return rule.addresses.count(Listed::Exempt) == 0;
        }
        self.journal.clients.locks_out(name)
    }

    /// The enforced limits with a rate of 0, without those that block some requests on purpose.
    fn closed_limits(&self, gateways: &Gateways) -> Vec<String> {
        let node = self.records.driver.node();
        let limits = node.limits();
        let closed = limits.iter().filter(|(name, limit)| {
            is_closed(limit) && !may_block_on_purpose(gateways, name) && !node.table().is_off(name, Origin::Configured)
        });
        closed.map(|(name, _)| name.to_owned()).collect()
    }

    /// Whether some keys can have another rate than the limit's own.
    fn has_exceptions(&self, name: &str) -> bool {
        let node = self.records.driver.node();
        node.limits().find(name).is_some_and(|limit| limit.plans().next().is_some() || !limit.overrides().is_empty())
            || node.records().keys_by_plan().into_keys().any(|(limit, _)| limit == name)
    }
}

/// Whether rules apply `limit` only under conditions. The files for Envoy may do that with any limit.
fn may_block_on_purpose(gateways: &Gateways, limit: &str) -> bool {
    let entries = gateways.rules.values().flat_map(|rule| &rule.limits);
    let mut entries = entries.filter(|entry| entry.limit == limit).peekable();
    if entries.peek().is_none() {
        return !gateways.files.is_empty();
    }
    entries.all(|entry| !(entry.scope.0.is_empty() && entry.when.is_empty() && entry.unless.is_empty()))
}

fn rules(gateways: &Gateways, is_such: impl Fn(&str, &GatewayRule) -> bool) -> Vec<String> {
    gateways.rules.iter().filter(|(name, rule)| is_such(name, rule)).map(|(name, _)| name.clone()).collect()
}

fn is_closed(limit: &Limit) -> bool {
    limit.rule().rate().is_blocked() && limit.rule().spec().enforce
}

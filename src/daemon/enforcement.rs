//! Collects the facts that show a limit to be off by mistake, or to lock everybody out.

use std::collections::BTreeMap;

use spillgate_cluster::Cluster;
use spillgate_core::limit::{Limit, Origin};
use spillgate_gateways::{GatewayRule, Gateways, Listed};

use super::control::DaemonControl;
use crate::api::Control as _;
use crate::responses::Enforcement;

impl DaemonControl {
    pub(super) fn enforcement(&self) -> Enforcement {
        let gateways = self.gateways();
        Enforcement {
            rejected_tokens: self.access.recent_rejections(),
            differing_rules: self.differing_rules(),
            rules_denying_all: rules(&gateways, |name, rule| self.denies_all(name, rule)),
            rules_exempting_all: rules(&gateways, |_, rule| rule.addresses.has_all(Listed::Exempt)),
            dead_patterns: gateways.dead_patterns.len(),
            closed_limits: self.closed_limits(&gateways),
            lifted_limits: self.records.limits.lifted(),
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

    /// The limits that deny every key. A rule uses such a limit on purpose, to block some requests.
    fn closed_limits(&self, gateways: &Gateways) -> Vec<String> {
        let node = self.records.driver.node();
        let keys_with_settings = || node.records().keys_by_plan().into_keys();
        let entries = gateways.rules.values().flat_map(|rule| &rule.limits);

        let mut closed: Vec<_> =
            node.limits().iter().filter(|(_, limit)| is_closed(limit)).map(|(name, _)| name.to_owned()).collect();
        closed.retain(|name| gateways.files.is_empty() && entries.clone().all(|entry| entry.limit != *name));
        closed.retain(|name| {
            !node.table().is_off(name, Origin::Configured) && keys_with_settings().all(|(limit, _)| limit != *name)
        });
        closed
    }
}

fn rules(gateways: &Gateways, is_such: impl Fn(&str, &GatewayRule) -> bool) -> Vec<String> {
    gateways.rules.iter().filter(|(name, rule)| is_such(name, rule)).map(|(name, _)| name.clone()).collect()
}

fn is_closed(limit: &Limit) -> bool {
    limit.rule().rate().is_blocked()
        && limit.rule().spec().enforce
        && limit.plans().next().is_none()
        && limit.overrides().is_empty()
}

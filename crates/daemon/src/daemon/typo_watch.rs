//! Watches a sample of the requests of gateways, so that `spillgate doctor` can name a typo in a rule.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use spillgate_gateways::{Forwarded, GatewayRule, Gateways, RuleCounts, Typo, Typos};
use spillgate_responses::RuleTypo;

/// By the rule's name.
#[derive(Default)]
pub(super) struct TypoWatch(Mutex<BTreeMap<String, Typos>>);

impl TypoWatch {
    pub(super) fn observe(&self, name: &str, rule: &GatewayRule, client: &Forwarded<'_>) {
        self.0.lock().entry(name.to_owned()).or_insert_with(|| Typos::new(rule)).add(client);
    }

    /// Forgets the rules that a reload has changed.
    pub(super) fn follow_reload(&self, before: &Gateways, after: &Gateways) {
        self.0.lock().retain(|name, _| before.rules.get(name) == after.rules.get(name));
    }

    pub(super) fn findings(&self, gateways: &Gateways, counts: &RuleCounts) -> Vec<RuleTypo> {
        let mut findings = Vec::new();
        for (name, typos) in &*self.0.lock() {
            let Some(rule) = gateways.rules.get(name) else { continue };
            for Typo { written, meant } in typos.found(&counts.of(name, rule).matched).cloned() {
                findings.push(RuleTypo { rule: name.clone(), written, meant });
            }
        }
        findings
    }
}

//! Finds the limit that an operator names: the configured one, or else one that requests define at any node.

use std::sync::Arc;

use spillgate_core::limit::{Accuracy, Algorithm, Origin, Rule, RuleSpec};
use spillgate_responses::InlineLimit;

use crate::api::Api;
use crate::api::problem::{Kind, Problem};
use crate::api::request::{Limit, any_rule};
use crate::queries::{Freshness, Query};

/// The most names in an error.
const NAMES_SHOWN: usize = 10;

impl Api {
    /// The limit called `name`. The keys under a name that requests define can have different rules, so that of `key`
    /// is preferred. An unknown name is not noted for `spillgate doctor`.
    pub(in crate::api) async fn resolve(
        &self,
        name: &str,
        key: &str,
        freshness: Freshness,
    ) -> Result<Limit<'static>, Problem> {
        let limits = self.driver.limits();
        if limits.find(name).is_some() {
            return Ok(Limit::Named(name.to_owned().into()));
        }

        let known = match self.find_inline(name, key, freshness).await {
            Ok(rule) => return Ok(Limit::Inline(rule)),
            Err(known) => known,
        };
        let mut problem = Problem::unknown_limit(name, &limits);
        if !known.is_empty() {
            let names: Vec<_> = known.iter().take(NAMES_SHOWN).map(|limit| limit.name.as_str()).collect();
            let start = if limits.is_empty() { problem.detail.split(';').next() } else { Some(&*problem.detail) };
            let detail = format!("{}; applications send {}", start.unwrap_or_default(), names.join(", "));
            problem = Problem::new(Kind::UnknownLimit, detail);
        }
        if self.control.has_store_without_cluster() {
            problem.detail += "; without [cluster], that covers this node only";
        }
        Err(problem)
    }

    /// A rule that requests have defined under `name`. The error has the limits that they do define.
    pub(super) async fn find_inline(
        &self,
        name: &str,
        key: &str,
        freshness: Freshness,
    ) -> Result<Arc<Rule>, Vec<InlineLimit>> {
        let table = self.driver.node().table();
        let counted = table.inline_rule_of(name, key).or_else(|| table.any_inline_rule(&*any_rule(name)?));
        if let Some(rule) = counted.and_then(|rule| enforced(&rule)) {
            return Ok(rule);
        }

        let mut known = self.journal.inline_limits.list();
        if known.iter().all(|limit| limit.name != name) {
            let (of_peers, _) = self.queries.ask_peers::<Vec<_>>(&Query::InlineLimits, freshness).await;
            known = InlineLimit::join(of_peers.into_iter().flatten().chain(known));
        }
        known.iter().find(|limit| limit.name == name).and_then(rule_of).ok_or(known)
    }
}

/// The rule of an entry as a request would define it: without the key's ban, and without the limit's switch.
fn enforced(rule: &Rule) -> Option<Arc<Rule>> {
    Rule::new(rule.limit(), Origin::Inline, RuleSpec { enforce: true, ..rule.spec().clone() }).ok().map(Arc::new)
}

fn rule_of(limit: &InlineLimit) -> Option<Arc<Rule>> {
    let algorithm = Algorithm::ALL.into_iter().find(|known| known.as_str() == limit.algorithm)?;
    let accuracy = [Accuracy::Strict, Accuracy::Gossip].into_iter().find(|known| known.as_str() == limit.accuracy);

    let mut spec = RuleSpec::new(algorithm, limit.rate.parse().ok()?);
    spec.burst = limit.burst;
    spec.accuracy = accuracy.unwrap_or_default();
    Rule::new(&limit.name, Origin::Inline, spec).ok().map(Arc::new)
}

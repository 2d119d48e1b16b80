//! The checks of all logs, with the names that they refer to.

use indexmap::{IndexMap, IndexSet};
use spillgate_core::limit::Limit;
use spillgate_core::time::Nanos;
use spillgate_gateways::{Forwarded, GatewayRule, Listed};
use spillgate_readers::log::{Field, Request};

use super::examples::{Examples, Shown};
use super::handles::{MaskedKeys, parse_mask};
use super::sorted::{LoggedCheck, SortedChecks, Takes};

/// Texts, each with the index that checks have in its place.
pub(in crate::cli) type Names = IndexSet<compact_str::CompactString, foldhash::fast::RandomState>;

fn index_in(names: &mut Names, name: &str) -> usize {
    names.get_index_of(name).unwrap_or_else(|| names.insert_full(name.into()).0)
}

/// The checks of all logs.
pub(super) struct Routed {
    pub checks: SortedChecks,
    pub limits: Vec<RoutedLimit>,
    pub plans: Names,
    pub nodes: Names,
    /// The times of the first and the last request.
    pub first: Nanos,
    pub last: Nanos,
    /// Whether the log is a recording that `spillgate tune` has saved.
    pub is_recording: bool,
    pub shown: Shown,
}

/// A limit that is replayed, with the keys that the log has for it.
pub(super) struct RoutedLimit {
    pub limit: Limit,
    pub is_secret: bool,
    /// Whether keys that are addresses are shown all the same.
    pub shows_addresses: bool,
    pub keys: Names,
    pub masked_keys: MaskedKeys,
    pub examples: Examples,
    /// The rates that a recording has for single keys, by the index of the key.
    pub own_rates: IndexMap<usize, String>,
    /// Whether no rule names the limit, so that it counts all requests.
    pub counts_all: bool,
}

impl Routed {
    /// The checks that `rule` makes of a request. `None` if the rule denies the request without a check.
    pub fn batch(
        &mut self,
        request: &Request<'_>,
        rule: &GatewayRule,
        client: &Forwarded<'_>,
    ) -> Option<Vec<LoggedCheck>> {
        let mut batch = Vec::new();
        if let Some(listed) = rule.listed(client) {
            return (listed == Listed::Exempt).then_some(batch);
        }

        for entry in rule.limits.iter().filter(|entry| entry.applies(client)) {
            let Some(index) = self.limits.iter().position(|one| one.limit.rule().limit() == entry.limit) else {
                continue;
            };
            let limit = &self.limits[index].limit;
            let keys = match rule.keys(entry, limit, client, |_| false) {
                Ok(keys) => keys,
                Err(_) if limit.rule().spec().enforce => return None,
                Err(_) => continue,
            };

            let plan = entry.plan_of(limit, client);
            let priority = entry.priority_of(limit, client).and_then(|index| index.try_into().ok());
            let takes = match &entry.status {
                None => Takes::AtOnce,
                Some(statuses) if request.status().is_some_and(|status| statuses.contains(status)) => {
                    Takes::AfterResponse
                }
                Some(_) => Takes::Never,
            };
            for key in keys {
                batch.push(LoggedCheck {
                    priority,
                    takes,
                    continues: true,
                    ..self.check(request, index, &key, entry.cost, plan.as_deref())
                });
            }
        }
        Some(batch)
    }

    /// A check of the key `name` under the limit with this index. A cost in the log replaces `cost`.
    pub fn check(
        &mut self,
        request: &Request<'_>,
        index: usize,
        name: &str,
        cost: u64,
        plan: Option<&str>,
    ) -> LoggedCheck {
        let RoutedLimit { limit, keys, masked_keys, examples, own_rates, .. } = &mut self.limits[index];
        let known_keys = keys.len();
        let key = index_in(keys, name);
        if key == known_keys {
            examples.push(request, self.shown);
            if parse_mask(name).is_some() {
                masked_keys.insert(key);
            }
        }
        if let Some(rate) = request.get(Field::OwnRate) {
            own_rates.entry(key).or_insert_with(|| rate.to_owned());
        }

        let plan = plan.or(request.get(Field::Plan)).and_then(|plan| limit.find_plan(plan)?.asked_plan());
        let reserved = |name| limit.rule().spec().reserve.iter().position(|reserve| reserve.priority == name);
        let priority = request.get(Field::Priority).and_then(reserved).and_then(|index| index.try_into().ok());
        let has_room = |node: &&str| self.nodes.len() < usize::from(u16::MAX) || self.nodes.contains(*node);
        let node = request.get(Field::Node).filter(has_room);
        LoggedCheck {
            time: request.time,
            limit: index as u32,
            key: key as u32,
            cost: request.cost.unwrap_or(cost),
            plan: plan.map(|plan| index_in(&mut self.plans, plan) as u16),
            node: node.map(|node| index_in(&mut self.nodes, node) as u16),
            priority,
            continues: false,
            takes: Takes::AtOnce,
            action: request.action,
            stranded: request.stranded(),
        }
    }
}

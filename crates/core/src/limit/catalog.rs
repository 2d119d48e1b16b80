//! The configured limits, and the settings of single keys. Each limit has a *tally*, which counts its decisions.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use super::describe::WireRule;
use super::limits::{Limit, Limits};
use super::rule::{Origin, Rule};
use super::settings::KeySettings;
use crate::key::fnv;
use crate::records::{Kind, Records, Subject};
use crate::time::Now;

/// The most rules that are cached, so that keys with the same settings can share one rule.
const SHARED_RULES_MAX: usize = 16_384;

/// The index of a limit's tally. Reloads don't change it.
pub type TallyId = u16;

/// Identifies a limit at all nodes, whatever its rule: a hash of its name and origin.
pub type LimitId = u64;

impl Rule {
    /// The id of the rule's limit.
    #[must_use]
    pub fn limit_id(&self) -> LimitId {
        fnv(u64::from(self.origin() == Origin::Inline) << 63, self.limit().bytes())
    }
}

/// The tally of all limits that this node has not configured.
pub const TALLY_OTHER: TallyId = 0;
/// The name of the tally for limits that this node has not configured.
pub const TALLY_OTHER_NAME: &str = "(other)";

/// The rules that result from the settings of keys. The map's key is the address of the rule that would apply without
/// the settings, and the encoded settings.
type SharedRules = BTreeMap<(usize, Vec<u8>), Arc<Rule>>;

/// The configured limits, and the tally of each.
#[derive(Debug)]
pub struct Catalog {
    /// The configured limits.
    pub limits: Arc<Limits>,
    /// The settings and bans of single keys.
    pub records: Arc<Records>,
    tallies: BTreeMap<String, TallyId>,
    names: Vec<String>,
    shared: Mutex<SharedRules>,
}

impl Catalog {
    /// A catalog of these limits.
    #[must_use]
    pub fn new(limits: Limits) -> Self {
        let (tallies, names) = (BTreeMap::new(), vec![TALLY_OTHER_NAME.to_owned()]);
        Self { limits: Arc::default(), records: Arc::default(), tallies, names, shared: Mutex::default() }
            .replaced(limits)
    }

    /// Replaces the limits. Limits that stay keep their tallies, and no tally is reused.
    #[must_use]
    pub fn replaced(&self, limits: Limits) -> Self {
        let (records, tallies, names) = (Arc::clone(&self.records), self.tallies.clone(), self.names.clone());
        let mut next = Self { limits: Arc::default(), records, tallies, names, shared: Mutex::default() };
        for (name, _) in limits.iter() {
            // after this many names in one process, further limits share a tally
            let Ok(id) = TallyId::try_from(next.names.len()) else { break };
            if !next.tallies.contains_key(name) {
                next.tallies.insert(name.to_owned(), id);
                next.names.push(name.to_owned());
            }
        }
        next.limits = Arc::new(limits);
        next
    }

    /// Names by [`TallyId`].
    #[must_use]
    pub fn tally_names(&self) -> &[String] {
        &self.names
    }

    /// The tally of `rule`.
    #[must_use]
    pub fn tally(&self, rule: &Rule) -> TallyId {
        match rule.origin() {
            Origin::Configured => self.tallies.get(rule.limit()).copied().unwrap_or(TALLY_OTHER),
            Origin::Inline => TALLY_OTHER,
        }
    }

    /// The encoded settings of a key.
    fn content(&self, limit: &str, key: &str, now: Now) -> Option<Vec<u8>> {
        let subject = Some(Subject { kind: Kind::Settings, limit, key }).filter(|_| self.records.counts().settings > 0);
        Some(self.records.get(subject?, now)?.content)
    }

    fn settings(&self, rule: &Rule, key: &str, now: Now) -> Option<KeySettings> {
        KeySettings::decode(&self.content(rule.limit(), key, now).filter(|_| rule.origin() == Origin::Configured)?)
    }

    /// Applies the settings of `key` to `asked`, which is one of the rules of `limit`. Returns `None` if the key has no
    /// valid settings.
    pub(crate) fn rule_by_settings(&self, limit: &Limit, asked: &Arc<Rule>, key: &str, now: Now) -> Option<Arc<Rule>> {
        let id = (Arc::as_ptr(asked).addr(), self.content(asked.limit(), key, now)?);
        if let Some(rule) = self.shared.lock().get(&id) {
            return Some(Arc::clone(rule));
        }
        let rule = Arc::new(KeySettings::decode(&id.1)?.rule(limit, asked));
        let mut shared = self.shared.lock();
        if shared.len() >= SHARED_RULES_MAX {
            shared.pop_first();
        }
        Some(Arc::clone(shared.entry(id).or_insert(rule)))
    }

    /// The plan that applies to `key`, whose rule is `rule`.
    #[must_use]
    pub fn plan_of(&self, rule: &Rule, key: &str, now: Now) -> Option<String> {
        let is_known =
            |plan: &String| self.limits.find(rule.limit()).is_some_and(|limit| limit.find_plan(plan).is_some());
        match self.settings(rule, key, now).unwrap_or_default() {
            KeySettings { rate: Some(_), .. } => None,
            KeySettings { plan, .. } => {
                plan.filter(is_known).or_else(|| rule.asked_plan().map(|plan| plan.to_string()))
            }
        }
    }

    /// Whether requests for `key`, whose rule is `rule`, can choose among plans.
    pub(crate) fn has_choice(&self, rule: &Rule, key: &str, now: Now) -> bool {
        let limit = self.limits.find(rule.limit()).filter(|_| rule.origin() == Origin::Configured);
        limit.is_some_and(|limit| limit.plans().next().is_some())
            && !self.settings(rule, key, now).is_some_and(|settings| settings.has_rate())
    }

    /// The rule that a peer describes. If this node has configured the limit too, the local settings fill in what the
    /// description lacks. Returns `None` if the description is invalid.
    #[must_use]
    pub fn described(&self, describe: &WireRule) -> Option<Arc<Rule>> {
        let origin = if describe.inline { Origin::Inline } else { Origin::Configured };
        let limit = self.limits.find(&describe.limit).filter(|_| !describe.inline);
        // while a limit changes between a rate and a concurrency, the local settings don't fit the peer's rule
        let limit = limit.filter(|limit| limit.rule().is_concurrency() == describe.is_concurrency());
        let spec = describe.spec(limit.map(|limit| limit.rule().spec()))?;
        let mut own = limit.into_iter().flat_map(|limit| [limit.rule()].into_iter().chain(limit.plans().map(|p| p.1)));
        let same = own.find(|own| {
            (own.algorithm(), own.rate(), own.capacity()) == (spec.algorithm, spec.rate, describe.capacity)
        });
        if let Some(own) = same.filter(|own| own.anchor().is_none_or(|anchor| *anchor == spec.anchor)) {
            return Some(Arc::clone(own));
        }
        let rule = Rule::new(&describe.limit, origin, spec).ok()?;
        let rule = rule.asked_for(same.and_then(|own| own.asked_plan().cloned()));
        (rule.capacity() == describe.capacity).then(|| Arc::new(rule))
    }
}

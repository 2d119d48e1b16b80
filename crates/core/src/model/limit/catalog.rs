//! The configured limits, and the settings of single keys.
//!
//! The catalog also gives each limit a *tally*: the statistics of its allowed and denied requests.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use super::describe::{WireRule, WireSource, describe, describe_source};
use super::limits::{Limit, Limits};
use super::rule::{Origin, Rule, RuleSource};
use super::settings::KeySettings;
use super::spec::RuleSpec;
use crate::model::key::fnv;
use crate::model::records::{Kind, Records, Subject, SwitchedOff};
use crate::model::time::Now;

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

/// A cache of the rules that result from the settings of keys.
///
/// The map's key has two parts: the address of the rule that would apply without the settings, and the encoded
/// settings.
type SharedRules = BTreeMap<(usize, Vec<u8>), Arc<Rule>>;

/// The configured limits, and the tally of each.
#[derive(Debug)]
pub struct Catalog {
    /// The configured limits as they apply: one that is switched off is a dry run.
    pub limits: Arc<Limits>,
    /// The configured limits, whatever their switches say.
    pub(crate) defined: Arc<Limits>,
    pub(crate) switched_off: Vec<SwitchedOff>,
    /// The settings and bans of single keys.
    pub records: Arc<Records>,
    tallies: BTreeMap<String, TallyId>,
    names: Vec<String>,
    shared: Mutex<SharedRules>,
    has_own_counts: bool,
}

impl Catalog {
    /// A catalog of these limits.
    #[must_use]
    pub fn new(limits: Limits) -> Self {
        Self::empty(Arc::default(), BTreeMap::new(), vec![TALLY_OTHER_NAME.to_owned()]).replaced(limits, Vec::new())
    }

    fn empty(records: Arc<Records>, tallies: BTreeMap<String, TallyId>, names: Vec<String>) -> Self {
        Self {
            limits: Arc::default(),
            defined: Arc::default(),
            switched_off: Vec::new(),
            records,
            tallies,
            names,
            shared: Mutex::default(),
            has_own_counts: false,
        }
    }

    /// Replaces the limits. Limits that stay keep their tallies, and no tally is reused.
    #[must_use]
    pub fn replaced(&self, limits: Limits, switched_off: Vec<SwitchedOff>) -> Self {
        let mut next = Self::empty(Arc::clone(&self.records), self.tallies.clone(), self.names.clone());
        next.has_own_counts = limits.iter().any(|(_, limit)| !limit.count_tags().is_empty());
        for (name, _) in limits.iter() {
            // Once a process has used up all ids, further limits are counted under `TALLY_OTHER`.
            let Ok(id) = TallyId::try_from(next.names.len()) else { break };
            if !next.tallies.contains_key(name) {
                next.tallies.insert(name.to_owned(), id);
                next.names.push(name.to_owned());
            }
        }

        next.defined = Arc::new(limits);
        next.limits = Arc::clone(&next.defined);
        for off in switched_off.iter().filter(|off| !off.is_inline) {
            Arc::make_mut(&mut next.limits).switch_off(&off.limit);
        }
        next.switched_off = switched_off;
        next
    }

    /// Whether a limit is switched off.
    pub(crate) fn is_off(&self, limit: &str, origin: Origin) -> bool {
        self.switched_off.iter().any(|off| off.limit == limit && off.is_inline == (origin == Origin::Inline))
    }

    /// Whether a limit denies requests while it is switched on.
    pub(crate) fn enforces_when_on(&self, limit: &str, origin: Origin) -> bool {
        origin == Origin::Inline || self.defined.find(limit).is_some_and(|limit| limit.rule().spec().enforce)
    }

    /// Names by [`TallyId`].
    #[must_use]
    pub fn tally_names(&self) -> &[String] {
        &self.names
    }

    /// The tally of the rule's limit. `TALLY_OTHER` if the rule is inline, or if the limit has no tally of its own.
    #[must_use]
    pub fn tally(&self, rule: &Rule) -> TallyId {
        match rule.origin() {
            Origin::Configured => self.tallies.get(rule.limit()).copied().unwrap_or(TALLY_OTHER),
            Origin::Inline => TALLY_OTHER,
        }
    }

    /// The wall-clock time of the last known change of a key's settings.
    pub(crate) fn settings_changed_at(&self, limit: &str, key: &str, now: Now) -> Option<u64> {
        self.records.changed_at(Subject { kind: Kind::Settings, limit, key }, now)
    }

    /// Whether a key has settings.
    pub(crate) fn has_settings(&self, limit: &str, key: &str, now: Now) -> bool {
        self.content(limit, key, now).is_some()
    }

    /// The encoded settings of a key.
    fn content(&self, limit: &str, key: &str, now: Now) -> Option<Vec<u8>> {
        if self.records.counts().settings == 0 && !self.records.has_due(now.wall_millis()) {
            return None;
        }
        let subject = Subject { kind: Kind::Settings, limit, key };
        Some(self.records.get(subject, now)?.content)
    }

    /// Whether the settings of `key` have a rate, or name a plan of the limit. The plan of a request then makes no
    /// difference.
    pub(crate) fn has_rate_in_settings(&self, limit: &str, key: &str, now: Now) -> bool {
        let is_known = |plan: String| self.limits.find(limit).is_some_and(|limit| limit.find_plan(&plan).is_some());
        let settings = self.content(limit, key, now).and_then(|content| KeySettings::decode(&content));
        settings.is_some_and(|KeySettings { plan, rate, .. }| rate.is_some() || plan.is_some_and(is_known))
    }

    /// Applies the settings of `key` to `asked`, which is one of the rules of `limit`. Returns `None` if the key has no
    /// valid settings.
    pub(crate) fn rule_by_settings(&self, limit: &Limit, asked: &Arc<Rule>, key: &str, now: Now) -> Option<Arc<Rule>> {
        self.with_settings(limit, asked, self.content(asked.limit(), key, now)?)
    }

    fn with_settings(&self, limit: &Limit, asked: &Arc<Rule>, content: Vec<u8>) -> Option<Arc<Rule>> {
        let id = (Arc::as_ptr(asked).addr(), content);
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

    /// Whether any key can have several counts, see [`Rule::count_tag`].
    #[inline]
    pub(crate) const fn has_own_counts(&self) -> bool {
        self.has_own_counts
    }

    /// The [`Rule::count_tag`] of a request for `key` that names `plan`.
    pub(crate) fn count_tag(&self, limit: &str, plan: &str, key: &str) -> u64 {
        let Some(configured) = self.limits.find(limit) else { return 0 };
        let Some(asked) = configured.plan_for(plan, key).ok().filter(|asked| asked.count_tag() != 0) else { return 0 };
        let subject = Subject { kind: Kind::Settings, limit, key };
        if self.records.counts().settings > 0
            && let Some(settings) = self.records.current(subject)
            && let Some(own) = self.with_settings(configured, asked, settings.content)
        {
            return own.count_tag();
        }
        asked.count_tag()
    }

    /// Returns this node's rule for a key that it knows only by its hash.
    ///
    /// `of` is the key's rule at a peer or in a snapshot. Its [`RuleSource`] says which plan, override and settings apply.
    /// Returns `None` if the limit is not configured here, or if the source is unknown and several rules could apply.
    pub(crate) fn rule_like(&self, of: &Rule) -> Option<Arc<Rule>> {
        let limit = self.limits.find(of.limit())?;
        let source = of.source();
        let has_several_rules = || limit.rules().nth(1).is_some() || self.records.counts().settings > 0;
        if source.is_unknown && has_several_rules() {
            return None;
        }
        let asked = limit.rule_like(of);
        let own = source.settings.as_ref().and_then(|content| self.with_settings(limit, asked, content.to_vec()));
        Some(own.unwrap_or_else(|| Arc::clone(asked)))
    }

    /// The tokens that this node's limits include in the plan of a described `rule`.
    pub(crate) fn included_like(&self, rule: &Rule) -> Option<u64> {
        self.rule_like(rule).filter(|own| own.plan() == rule.plan())?.spec().included
    }

    /// Builds the rule that a peer or a snapshot describes, with the described rate and periods.
    ///
    /// If this node has configured the limit too, the local settings fill in what the description lacks. Returns `None`
    /// if the description is invalid.
    #[must_use]
    pub fn described(&self, wire: &WireRule, source: Option<&WireSource>) -> Option<Arc<Rule>> {
        let limit = if wire.inline { None } else { self.limits.find(&wire.limit) };
        // while a limit changes between a rate and a concurrency, the local settings don't fit the peer's rule
        let limit = limit.filter(|limit| limit.rule().is_concurrency() == wire.is_concurrency());
        let spec = wire.spec(limit.map(|limit| limit.rule().spec()))?;
        let rule = match source {
            Some(source) if !wire.inline => source.rule(wire, spec)?,
            _ => return without_source(limit, wire, spec),
        };
        // If the described rule equals a local one, the local one is returned, so that keys share one allocation.
        let is_same = |own: &Arc<Rule>| describe(own) == *wire && describe_source(own).as_ref() == source;
        Some(self.rule_like(&rule).filter(is_same).unwrap_or(rule))
    }
}

/// Builds the rule for a description that has no [`WireSource`].
///
/// If `limit` has a rule with the same algorithm, rate and capacity, the description is taken to mean that rule.
fn without_source(limit: Option<&Limit>, wire: &WireRule, spec: RuleSpec) -> Option<Arc<Rule>> {
    let mut own = limit.into_iter().flat_map(Limit::rules);
    let same =
        own.find(|own| (own.algorithm(), own.rate(), own.capacity()) == (spec.algorithm, spec.rate, wire.capacity));
    if let Some(own) = same.filter(|own| own.anchor().is_none_or(|anchor| *anchor == spec.anchor)) {
        return Some(Arc::clone(own));
    }
    let rule = Rule::new(&wire.limit, if wire.inline { Origin::Inline } else { Origin::Configured }, spec).ok()?;
    if rule.capacity() != wire.capacity {
        return None;
    }
    let plan = same.and_then(|own| own.plan().cloned());
    let tag = same.map_or(0, |own| own.count_tag());
    let source = RuleSource { asked_plan: plan.clone(), is_unknown: !wire.inline, ..RuleSource::default() };
    Some(Arc::new(rule.with_count_tag(tag).chosen_by(source, plan)))
}

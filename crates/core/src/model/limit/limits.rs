//! Named limits with their overrides and plans.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::error::LimitError;
use super::rate::Rate;
use super::rule::{Origin, Rule, RuleSource, is_name};
use super::spec::{BanGrowth, KEY_BYTES_MAX, NAME_BYTES_MAX, RuleSpec};
use crate::model::key::fnv;

/// An override for some keys, not yet validated.
#[derive(Clone, Debug, PartialEq)]
pub struct OverrideSpec {
    /// The key, or a prefix followed by `*`.
    pub key: String,
    /// Replaces the rate.
    pub rate: Option<Rate>,
    /// Replaces the burst. If only the rate is given, the burst is the number of tokens in that rate.
    pub burst: Option<u64>,
}

/// A plan, not yet validated.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PlanSpec {
    /// The name that requests and the settings of keys use.
    pub name: String,
    /// As in [`OverrideSpec`].
    pub rate: Option<Rate>,
    /// As in [`OverrideSpec`].
    pub burst: Option<u64>,
    /// See [`RuleSpec::included`]. A plan without a rate inherits the limit's.
    pub included: Option<u64>,
}

/// A limit has no plan of that name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("limit {limit:?} has no plan {plan:?}; it has {known}")]
pub struct UnknownPlan {
    limit: String,
    plan: String,
    known: String,
}

/// A named limit: its rule, and other rules for some keys.
#[derive(Clone, Debug, PartialEq)]
pub struct Limit {
    rule: Arc<Rule>,
    exact: BTreeMap<String, Arc<Rule>>,
    /// The overrides for prefixes, the longest first. Those of one length are in the order in which they were given.
    prefixes: Vec<(String, Arc<Rule>)>,
    /// The indexes into `prefixes`, by the length of the prefix and then by its text.
    prefix_indexes: BTreeMap<usize, BTreeMap<String, usize>>,
    /// The rules of all overrides, by [`RuleSource::pattern`].
    patterns: BTreeMap<u64, Arc<Rule>>,
    /// The rules of the plans, by the plans' names in lower case.
    ///
    /// Each plan has two rules that differ only in their [`Rule::count_tag`]. The first counts in the key's main count.
    /// The second uses a separate count, and applies if the plan's windows have another length than those of the main
    /// count.
    plans: BTreeMap<String, [Arc<Rule>; 2]>,
    /// The names of the plans that have neither a rate nor a burst.
    plans_without_rate: BTreeSet<String>,
    /// Whether an override has another period than the limit.
    has_other_periods: bool,
    /// See [`Self::count_tags`].
    count_tags: Vec<u64>,
    has_secret_keys: bool,
    protects_usage: bool,
    notify_at: Option<Vec<u16>>,
    ban_growth: Option<BanGrowth>,
    changed_at: Option<u64>,
}

impl Limit {
    /// A configured limit from its rule and overrides.
    ///
    /// # Errors
    /// [`LimitError`], of the rule or of an override.
    pub fn new(name: &str, spec: RuleSpec, overrides: &[OverrideSpec]) -> Result<Self, LimitError> {
        let mut exact = BTreeMap::new();
        let mut patterns = BTreeMap::new();
        let mut prefixes: Vec<(String, Arc<Rule>)> = Vec::new();
        let mut keys = BTreeSet::new();

        for o in overrides {
            let (text, is_prefix) = match o.key.strip_suffix('*') {
                Some(prefix) => (prefix, true),
                None => (o.key.as_str(), false),
            };
            let is_malformed = o.key.is_empty() || o.key.len() > KEY_BYTES_MAX || text.contains('*');
            if is_malformed {
                return Err(LimitError::Pattern(o.key.chars().take(KEY_BYTES_MAX).collect()));
            }

            let rule = Rule::new(name, Origin::Configured, spec.with_rate(o.rate, o.burst))?;
            let pattern = fnv(0, o.key.bytes());
            let rule = Arc::new(rule.chosen_by(RuleSource { pattern: Some(pattern), ..RuleSource::default() }, None));
            patterns.insert(pattern, Arc::clone(&rule));
            if is_prefix {
                prefixes.push((text.to_owned(), rule));
            } else {
                exact.insert(text.to_owned(), rule);
            }

            if !keys.insert(&o.key) {
                return Err(LimitError::DuplicatePattern(o.key.clone()));
            }
        }

        prefixes.sort_by_key(|(p, _)| std::cmp::Reverse(p.len()));
        let mut prefix_indexes: BTreeMap<_, BTreeMap<_, _>> = BTreeMap::new();
        for (index, (prefix, _)) in prefixes.iter().enumerate() {
            prefix_indexes.entry(prefix.len()).or_default().insert(prefix.clone(), index);
        }

        let rule = Arc::new(Rule::new(name, Origin::Configured, spec)?);
        Ok(Self {
            has_other_periods: patterns.values().any(|own| has_other_period(own, &rule)),
            rule,
            exact,
            prefixes,
            prefix_indexes,
            patterns,
            plans: BTreeMap::new(),
            plans_without_rate: BTreeSet::new(),
            count_tags: Vec::new(),
            has_secret_keys: false,
            protects_usage: false,
            notify_at: None,
            ban_growth: None,
            changed_at: None,
        })
    }

    /// Sets the time at which a caller changed the limit, in nanoseconds since the Unix epoch.
    ///
    /// If the change gives keys another calendar, it takes effect as of this time. So a node that learns of the change
    /// late assigns the same usage to the same periods as the other nodes.
    #[must_use]
    pub fn with_changed_at(self, wall: u64) -> Self {
        Self { changed_at: Some(wall), ..self }
    }

    pub(crate) const fn changed_at(&self) -> Option<u64> {
        self.changed_at
    }

    /// Sets whether the limit's keys are secrets.
    #[must_use]
    pub fn with_secret_keys(self, has_secret_keys: bool) -> Self {
        Self { has_secret_keys, ..self }
    }

    /// Whether the limit's keys are secrets, which lists and logs must not show.
    #[must_use]
    pub const fn has_secret_keys(&self) -> bool {
        self.has_secret_keys
    }

    /// Sets whether only an administrator may lower the usage of the limit's keys.
    #[must_use]
    pub fn with_protected_usage(self, protects_usage: bool) -> Self {
        Self { protects_usage, ..self }
    }

    /// Whether resets, and refunds outside a lease, are for an administrator only. The node's driver enforces that.
    #[must_use]
    pub const fn protects_usage(&self) -> bool {
        self.protects_usage
    }

    /// Sets the [thresholds](Self::notify_at), in any order.
    #[must_use]
    pub fn with_notify_at(self, percents: Option<&[u16]>) -> Self {
        let notify_at = percents.map(|percents| BTreeSet::from_iter(percents.iter().copied()).into_iter().collect());
        Self { notify_at, ..self }
    }

    /// The percentages of a metered key's included tokens at which its usage causes an event, the lowest first. `None` if the limit
    /// does not say. The node's driver makes the events.
    #[must_use]
    pub fn notify_at(&self) -> Option<&[u16]> {
        self.notify_at.as_deref()
    }

    /// Whether the limit or one of its plans names its [included](RuleSpec::included) tokens.
    #[must_use]
    pub fn names_included(&self) -> bool {
        self.rules().any(|rule| rule.spec().included.is_some())
    }

    /// Sets how the automatic bans of a key grow.
    #[doc(hidden)]
    #[must_use]
    pub fn with_ban_growth(self, ban_growth: Option<BanGrowth>) -> Self {
        Self { ban_growth, ..self }
    }

    /// `None` if all automatic bans are equally long.
    #[doc(hidden)]
    #[must_use]
    pub const fn ban_growth(&self) -> Option<&BanGrowth> {
        self.ban_growth.as_ref()
    }

    /// Adds a plan.
    ///
    /// # Errors
    /// [`LimitError`]; the limit is unchanged then.
    pub fn add_plan(&mut self, plan: &PlanSpec) -> Result<(), LimitError> {
        let name = plan.name.to_ascii_lowercase();
        if !is_name(&name) || self.plans.contains_key(&name) {
            return Err(LimitError::PlanName(plan.name.chars().take(NAME_BYTES_MAX).collect()));
        }
        let spec = self.rule.spec().with_rate(plan.rate, plan.burst);
        let spec = RuleSpec { included: plan.included.or(spec.included), ..spec };
        let rule = Rule::new(self.rule.limit(), Origin::Configured, spec)?;
        let asked_plan: Option<Arc<str>> = Some(plan.name.as_str().into());
        let rule = rule.chosen_by(RuleSource { asked_plan: asked_plan.clone(), ..RuleSource::default() }, asked_plan);
        let tag = rule.period_tag();
        let may_need_own_count = self.has_other_periods || has_other_period(&rule, &self.rule);
        if may_need_own_count && !self.count_tags.contains(&tag) {
            self.count_tags.push(tag);
        }
        if plan.rate.is_none() && plan.burst.is_none() {
            self.plans_without_rate.insert(plan.name.clone());
        }
        self.plans.insert(name, [rule.with_count_tag(0), rule.with_count_tag(tag)].map(Arc::new));
        Ok(())
    }

    /// Whether a plan of [`Self::plans`] has only a name, and so stands for the limit's own rate.
    #[doc(hidden)]
    #[must_use]
    pub fn plan_inherits_rate(&self, name: &str) -> bool {
        self.plans_without_rate.contains(name)
    }

    /// The [tags](Rule::count_tag) of the counts that a key can have beside its main count.
    pub(crate) fn count_tags(&self) -> &[u64] {
        &self.count_tags
    }

    fn plan_rules(&self, name: &str) -> Option<&[Arc<Rule>; 2]> {
        self.plans.get(name).or_else(|| self.plans.get(&name.to_ascii_lowercase()))
    }

    /// Chooses one of a plan's two `rules` for a key whose main count has the rule `main`. See the field `plans`.
    fn beside<'a>(rules: &'a [Arc<Rule>; 2], main: &Rule) -> &'a Arc<Rule> {
        &rules[usize::from(has_other_period(&rules[0], main))]
    }

    /// The rule of `key` for a request that names the plan.
    pub(crate) fn plan_for(&self, name: &str, key: &str) -> Result<&Arc<Rule>, UnknownPlan> {
        if self.has_other_periods
            && let Some(rules) = self.plan_rules(name)
        {
            return Ok(Self::beside(rules, self.rule_for(key)));
        }
        self.plan(name)
    }

    /// Returns this limit's rule for the same plan or override as `of`. This serves for a key that is known only by its
    /// hash.
    pub(super) fn rule_like(&self, of: &Rule) -> &Arc<Rule> {
        let RuleSource { asked_plan, pattern, .. } = of.source();
        match asked_plan.as_deref().and_then(|plan| self.plan_rules(plan)) {
            Some(rules) if self.has_other_periods => &rules[usize::from(of.count_tag() != 0)],
            Some(rules) => Self::beside(rules, &self.rule),
            None => pattern.and_then(|pattern| self.patterns.get(&pattern)).unwrap_or(&self.rule),
        }
    }

    /// The limit's own rule, then those of its plans, then those of its overrides.
    pub(crate) fn rules(&self) -> impl Iterator<Item = &Arc<Rule>> {
        [&self.rule].into_iter().chain(self.plans().map(|(_, rule)| rule)).chain(self.patterns.values())
    }

    /// The rule of the plan with that name, whatever its case.
    #[must_use]
    pub fn find_plan(&self, name: &str) -> Option<&Arc<Rule>> {
        self.plan_rules(name).map(|rules| Self::beside(rules, &self.rule))
    }

    /// Like [`Self::find_plan`], but an unknown name is an error.
    ///
    /// # Errors
    /// [`UnknownPlan`], which names the first ten plans.
    pub fn plan(&self, name: &str) -> Result<&Arc<Rule>, UnknownPlan> {
        self.find_plan(name).ok_or_else(|| {
            let known: Vec<&str> = self.plans().map(|(name, _)| name).take(10).collect();
            let known = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
            UnknownPlan {
                limit: self.rule.limit().to_owned(),
                plan: name.chars().take(NAME_BYTES_MAX).collect(),
                known,
            }
        })
    }

    /// Every plan with its rule, by name.
    pub fn plans(&self) -> impl Iterator<Item = (&str, &Arc<Rule>)> {
        let rules = self.plans.values().map(|rules| Self::beside(rules, &self.rule));
        rules.filter_map(|rule| Some((&**rule.asked_plan()?, rule)))
    }

    /// The rule of keys that no override matches.
    #[must_use]
    pub const fn rule(&self) -> &Arc<Rule> {
        &self.rule
    }

    /// The rule that applies to `key`: an exact override, else the longest prefix that matches, else the limit's own
    /// rule.
    #[must_use]
    pub fn rule_for(&self, key: &str) -> &Arc<Rule> {
        self.exact.get(key).or_else(|| self.rule_of_longest_prefix(key)).unwrap_or(&self.rule)
    }

    fn rule_of_longest_prefix(&self, key: &str) -> Option<&Arc<Rule>> {
        let index = self.prefix_indexes.iter().rev().find_map(|(length, indexes)| indexes.get(key.get(..*length)?))?;
        Some(&self.prefixes[*index].1)
    }

    /// Every override: its pattern (with `*`) and its rule. Exact keys come first, ordered by text, then prefixes, the
    /// longest first.
    #[must_use]
    pub fn overrides(&self) -> Vec<(String, &Arc<Rule>)> {
        let mut all: Vec<_> = self.exact.iter().map(|(k, r)| (k.clone(), r)).collect();
        all.extend(self.prefixes.iter().map(|(p, r)| (format!("{p}*"), r)));
        all
    }
}

/// Whether two rules of one limit count in windows of different lengths.
fn has_other_period(one: &Rule, other: &Rule) -> bool {
    one.algorithm().windowed() && !one.is_concurrency() && one.period_tag() != other.period_tag()
}

/// All configured limits by name.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Limits(BTreeMap<String, Limit>);

impl Limits {
    /// A set of limits.
    ///
    /// # Errors
    /// [`LimitError::Duplicate`] when two share a name.
    pub fn new(limits: impl IntoIterator<Item = Limit>) -> Result<Self, LimitError> {
        let mut by_name = BTreeMap::new();
        for limit in limits {
            let name = limit.rule.limit().to_owned();
            if by_name.insert(name.clone(), limit).is_some() {
                return Err(LimitError::Duplicate(name));
            }
        }
        Ok(Self(by_name))
    }

    /// Makes a limit a dry run, with all its plans and overrides.
    pub(super) fn switch_off(&mut self, name: &str) {
        let Some(Limit { rule, exact, prefixes, patterns, plans, .. }) = self.0.get_mut(name) else { return };

        let overrides =
            exact.values_mut().chain(prefixes.iter_mut().map(|(_, rule)| rule)).chain(patterns.values_mut());
        for rule in overrides.chain(plans.values_mut().flatten()).chain([rule]) {
            *rule = Arc::new(rule.with_enforce(false));
        }
    }

    /// The limit of that name.
    #[must_use]
    pub fn find(&self, name: &str) -> Option<&Limit> {
        self.0.get(name)
    }

    /// All limits, in the order of their names.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &Limit)> {
        self.0.iter().map(|(n, l)| (n.as_str(), l))
    }

    /// The limits that have plans, in the order of their names. A *customer* is a key under all of them.
    pub fn with_plans(&self) -> impl Iterator<Item = &Limit> {
        self.0.values().filter(|limit| !limit.plans.is_empty())
    }

    /// The number of limits.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether there are no limits.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

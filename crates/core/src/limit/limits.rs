//! Named limits with their overrides.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::rate::Rate;
use super::rule::{KEY_BYTES_MAX, LimitError, Origin, Rule, RuleSpec};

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

/// A named limit: its rule, and other rules for some keys.
#[derive(Clone, Debug, PartialEq)]
pub struct Limit {
    rule: Arc<Rule>,
    exact: BTreeMap<String, Arc<Rule>>,
    /// Longest first, so that the first match wins.
    prefixes: Vec<(String, Arc<Rule>)>,
}

impl Limit {
    /// A configured limit from its rule and overrides.
    ///
    /// # Errors
    /// [`LimitError`], of the rule or of an override.
    pub fn new(name: &str, spec: RuleSpec, overrides: &[OverrideSpec]) -> Result<Self, LimitError> {
        let mut exact = BTreeMap::new();
        let mut prefixes: Vec<(String, Arc<Rule>)> = Vec::new();
        for o in overrides {
            let (text, is_prefix) = match o.key.strip_suffix('*') {
                Some(prefix) => (prefix, true),
                None => (o.key.as_str(), false),
            };
            if o.key.is_empty() || o.key.len() > KEY_BYTES_MAX || text.contains('*') {
                return Err(LimitError::Pattern(o.key.chars().take(KEY_BYTES_MAX).collect()));
            }
            let rule = Rule::new(
                name,
                Origin::Configured,
                RuleSpec {
                    rate: o.rate.unwrap_or(spec.rate),
                    burst: o.burst.or(if o.rate.is_some() { None } else { spec.burst }),
                    ..spec.clone()
                },
            )?;
            let taken = if is_prefix {
                let taken = prefixes.iter().any(|(p, _)| p == text);
                prefixes.push((text.to_owned(), Arc::new(rule)));
                taken
            } else {
                exact.insert(text.to_owned(), Arc::new(rule)).is_some()
            };
            if taken {
                return Err(LimitError::DuplicatePattern(o.key.clone()));
            }
        }
        prefixes.sort_by_key(|(p, _)| std::cmp::Reverse(p.len()));
        let rule = Arc::new(Rule::new(name, Origin::Configured, spec)?);
        Ok(Self { rule, exact, prefixes })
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
        self.exact
            .get(key)
            .or_else(|| self.prefixes.iter().find(|(p, _)| key.starts_with(p.as_str())).map(|(_, r)| r))
            .unwrap_or(&self.rule)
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

    /// The limit of that name.
    #[must_use]
    pub fn find(&self, name: &str) -> Option<&Limit> {
        self.0.get(name)
    }

    /// All of them, by name.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &Limit)> {
        self.0.iter().map(|(n, l)| (n.as_str(), l))
    }

    /// How many there are.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether there is none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

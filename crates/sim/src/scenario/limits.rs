//! `[[limit]]`: the limits that all strategies have to keep.

use std::str::FromStr;
use std::sync::Arc;

use spillgate_core::limit::{
    Accuracy, Algorithm, Anchor, CAPACITY_MAX, CONCURRENCY_MAX, Limit, LimitError, Limits, MAX_OVERSHOOT_DEFAULT,
    OnPartition, OverrideSpec, Rule, RuleSpec, TimeError,
};
use spillgate_core::rate::Rate;
use spillgate_toml::Table;

/// The index of a limit in its scenario.
pub type LimitIndex = usize;

/// The keys of a node's limit that change its decisions, and that the other designs lack.
const UNSIMULATED: [&str; 3] = ["ban", "plan", "enforce"];
/// The keys of a node's limit that change nothing for the requests of a workload.
const IRRELEVANT: [&str; 3] = ["reserve", "history", "protect_usage"];

const ACCURACIES: [&str; 3] = ["strict", "bounded", "gossip"];

/// A limit of a scenario. It is like one of the core, but each strategy sets the accuracy.
#[derive(Clone, Debug)]
pub struct ScenarioLimit {
    name: String,
    spec: RuleSpec,
    overrides: Vec<OverrideSpec>,
    limit: Limit,
    max_overshoot: f64,
    /// The cluster's `on_partition`, if it names one.
    default_on_partition: Option<OnPartition>,
    /// Whether spillgate's nodes get the overrides as the settings of keys, and not from their configuration.
    pub is_imported: bool,
    /// Whether reports show only the ends of its keys.
    pub is_secret: bool,
    /// The strategy with the accuracy that the file names.
    pub strategy: Option<&'static str>,
    /// Those of [`UNSIMULATED`] that the file has.
    unsimulated: Vec<&'static str>,
}

impl ScenarioLimit {
    /// A limit that counts like a node's `rule`. It is enforced, and bans nobody.
    ///
    /// # Errors
    /// An override does not fit the rule.
    pub fn like(rule: &Rule, overrides: Vec<OverrideSpec>) -> Result<Self, LimitError> {
        let max_overshoot = match rule.spec().accuracy {
            Accuracy::Bounded { max_overshoot } => max_overshoot,
            _ => MAX_OVERSHOOT_DEFAULT,
        };
        let spec =
            RuleSpec { accuracy: Accuracy::Bounded { max_overshoot }, enforce: true, ban: None, ..rule.spec().clone() };
        Self::new(rule.limit(), spec, overrides, max_overshoot)
    }

    /// The same limit with another `on_partition`.
    ///
    /// # Errors
    /// The limit does not allow that choice.
    pub fn with_on_partition(mut self, on_partition: OnPartition) -> Result<Self, LimitError> {
        self.spec.choose_on_partition(on_partition);
        self.limit = self.build(self.spec.accuracy, &self.overrides)?;
        Ok(self)
    }

    /// The same limit in a cluster that has this `default` of `on_partition`. Not every accuracy inherits it.
    ///
    /// # Errors
    /// The limit does not allow that choice.
    pub fn with_default_on_partition(mut self, default: Option<OnPartition>) -> Result<Self, LimitError> {
        self.default_on_partition = default;
        self.limit = self.build(self.spec.accuracy, &self.overrides)?;
        Ok(self)
    }

    /// Says which of its keys have no effect.
    pub(super) fn note(&self) -> Option<String> {
        let name = &self.name;
        let keys = self.unsimulated.join(", ");
        (!keys.is_empty())
            .then(|| format!("limit {name} is simulated without {keys}; `spillgate replay` has all settings"))
    }

    /// Its name, as in requests.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The rule for `key`.
    #[must_use]
    pub fn rule(&self, key: &str) -> &Arc<Rule> {
        self.limit.rule_for(key)
    }

    /// The rule for keys without an override.
    #[must_use]
    pub const fn own_rule(&self) -> &Arc<Rule> {
        self.limit.rule()
    }

    /// Whether some keys have other rules.
    #[must_use]
    pub fn has_overrides(&self) -> bool {
        !self.overrides.is_empty()
    }

    /// How much `bounded` may admit beyond the limit, as a part of its capacity.
    #[must_use]
    pub const fn max_overshoot(&self) -> f64 {
        self.max_overshoot
    }

    /// The same limit with an accuracy.
    ///
    /// # Errors
    /// Never for a limit that was read from a scenario, because its other values have been checked.
    pub fn with_accuracy(&self, accuracy: Accuracy) -> Result<Limit, LimitError> {
        let overrides = if self.is_imported { &[] } else { self.overrides.as_slice() };
        self.build(accuracy, overrides)
    }

    /// Simulated nodes have no setting `on_partition`, so the limit names the value that it would inherit from one.
    fn build(&self, accuracy: Accuracy, overrides: &[OverrideSpec]) -> Result<Limit, LimitError> {
        let mut spec = RuleSpec { accuracy, ..self.spec.clone() };
        let limit = Limit::new(&self.name, spec.clone(), overrides)?;
        if self.default_on_partition.is_none() {
            return Ok(limit);
        }

        spec.choose_on_partition(limit.rule().on_partition(self.default_on_partition));
        Limit::new(&self.name, spec, overrides)
    }

    fn new(name: &str, spec: RuleSpec, overrides: Vec<OverrideSpec>, max_overshoot: f64) -> Result<Self, LimitError> {
        let limit = Limit::new(name, spec.clone(), &overrides)?;
        Ok(Self {
            name: name.to_owned(),
            spec,
            overrides,
            limit,
            max_overshoot,
            default_on_partition: None,
            is_imported: false,
            is_secret: false,
            strategy: None,
            unsimulated: Vec::new(),
        })
    }
}

/// All limits of a scenario, each with the accuracy that `choose` returns for it.
#[must_use]
pub fn limits_with(limits: &[ScenarioLimit], choose: impl Fn(&ScenarioLimit) -> Accuracy) -> Limits {
    let chosen = limits.iter().map(|l| l.with_accuracy(choose(l)).expect("the limit was checked when it was read"));
    Limits::new(chosen).expect("names were checked to differ when they were read")
}

pub(super) fn read_limits(root: &Table<'_>) -> Vec<ScenarioLimit> {
    let mut limits: Vec<ScenarioLimit> = Vec::new();
    root.require("limit", "tables under headers [[limit]]");
    for table in root.tables("limit", "name") {
        let Some(limit) = read_limit(&table) else { continue };
        if limits.iter().any(|l| l.name == limit.name) {
            table.report("name", &format!("name \"{}\" is given twice; give each limit its own", limit.name));
        } else if limits.iter().any(|l| l.own_rule().is_concurrency() != limit.own_rule().is_concurrency()) {
            table.report("name", "either all limits of a scenario have a rate, or all have a concurrency");
        } else {
            limits.push(limit);
        }
    }
    limits
}

fn read_limit(table: &Table<'_>) -> Option<ScenarioLimit> {
    if !table.has("concurrency") {
        table.require("rate", "tokens a period, like \"1000/s\"");
    }

    let name = table.text("name").unwrap_or("api");
    let words: Vec<&str> = Algorithm::ALL.iter().map(|a| a.as_str()).collect();
    let algorithm = table.choice("algorithm", &words).map(|i| Algorithm::ALL[i]);
    let rate = read_rate(table);
    let lease_ttl = table.duration("lease_ttl");
    let burst = table.count("burst", 1, CAPACITY_MAX);
    let max_overshoot = table.fraction("max_overshoot").unwrap_or(MAX_OVERSHOOT_DEFAULT);
    let confirm_wait = table.duration("confirm_wait");
    let max_delay = table.duration("max_delay");
    let policies = OnPartition::ALL;
    let on_partition = table.choice("on_partition", &policies.map(OnPartition::as_str));
    let anchor = Anchor { zone: parsed(table, "timezone"), starts: parsed(table, "starts") };
    let overrides: Vec<Option<OverrideSpec>> = table.tables("override", "key").iter().map(read_override).collect();
    let is_imported = table.flag("import_overrides").unwrap_or(false);
    let is_secret = table.flag("secret").unwrap_or(false);

    // each accuracy is a strategy
    let strategy = table.choice("accuracy", &ACCURACIES).map(|index| ACCURACIES[index]);
    UNSIMULATED.into_iter().chain(IRRELEVANT).for_each(|key| table.accept(key));
    let unsimulated = UNSIMULATED.into_iter().filter(|key| table.has(key)).collect();
    table.close();

    let mut spec = RuleSpec { anchor, ..RuleSpec::new(algorithm.unwrap_or(Algorithm::default_for(rate?)), rate?) };
    if let Some(key) = ["timezone", "starts"].into_iter().find(|key| table.has(key))
        && spec.algorithm != Algorithm::CalendarWindow
    {
        table
            .report(key, &format!("{key} has no meaning for {}: only calendar-window has it", spec.algorithm.as_str()));
    }
    spec.burst = burst;
    spec.lease_ttl = lease_ttl.unwrap_or(spec.lease_ttl);
    spec.max_delay = if spec.algorithm == Algorithm::LeakyBucket { max_delay } else { None };
    spec.accuracy = Accuracy::Bounded { max_overshoot };
    spec.confirm_wait = confirm_wait;
    if let Some(choice) = on_partition {
        spec.choose_on_partition(policies[choice]);
    }

    let overrides = overrides.into_iter().collect::<Option<Vec<_>>>()?;
    match ScenarioLimit::new(name, spec, overrides, max_overshoot) {
        Ok(limit) => Some(ScenarioLimit { is_imported, is_secret, strategy, unsimulated, ..limit }),
        Err(error) => {
            table.report(key_at_fault(&error), &error.to_string());
            None
        }
    }
}

/// Reads `rate` or `concurrency`.
fn read_rate(table: &Table<'_>) -> Option<Rate> {
    let rate = table.rate("rate");
    let concurrency = table.count("concurrency", 1, CONCURRENCY_MAX);
    if table.has("rate") && table.has("concurrency") {
        table.report("concurrency", "concurrency and rate exclude each other: give one of them");
    }
    rate.or_else(|| Rate::at_once(concurrency?).ok())
}

/// The value of `key`, or the default if it is absent or invalid.
fn parsed<T: FromStr<Err = TimeError> + Default>(table: &Table<'_>, key: &'static str) -> T {
    let value = table.text(key).map(str::parse).transpose();
    value.inspect_err(|error| table.report(key, &format!("{key}: {error}"))).ok().flatten().unwrap_or_default()
}

fn read_override(table: &Table<'_>) -> Option<OverrideSpec> {
    table.require("key", "the key, or a prefix followed by *");
    let key = table.text("key");
    let rate = read_rate(table);
    let burst = table.count("burst", 1, CAPACITY_MAX);
    if !table.has("rate") && !table.has("burst") && !table.has("concurrency") {
        table.report("key", "the override changes nothing: give it a rate, a burst or both");
    }
    table.close();
    Some(OverrideSpec { key: key?.to_owned(), rate, burst })
}

/// The key in the file whose value the core rejected.
const fn key_at_fault(error: &LimitError) -> &'static str {
    match error {
        LimitError::Name(_) | LimitError::Duplicate(_) => "name",
        LimitError::Burst(_) | LimitError::BurstOfWindow(..) | LimitError::BurstOfBlockedOrUnlimited(..) => "burst",
        LimitError::DelayOfOther(_) => "max_delay",
        LimitError::MonthsOfOther(..)
        | LimitError::PlanName(_)
        | LimitError::History(_)
        | LimitError::HistoryOfOther(_)
        | LimitError::Ban => "rate",
        LimitError::MaxOvershoot(_) => "max_overshoot",
        LimitError::Kind(_) => "rate",
        LimitError::NotForConcurrency(setting, _) => setting,
        LimitError::LeaseTtl(_) => "lease_ttl",
        LimitError::Reserve(..) | LimitError::Pattern(_) | LimitError::DuplicatePattern(_) => "override",
    }
}

//! The rules of a recorded limit, as the nodes have them and as `--try` changes them.

use std::sync::Arc;

use anyhow::{Context as _, bail};
use indexmap::IndexMap;
use spillgate_core::limit::{Accuracy, Origin, Rule};
use spillgate_recording::RecordedRule;
use spillgate_responses::Recording;
use spillgate_toml::{shorten, suggestion};

use super::args::{Trial, TuneArgs};
use super::collection::Collection;
use crate::cli::replay::{Terms, terms};

/// The rules that a limit defines.
pub(super) struct Rules<'a> {
    args: &'a TuneArgs,
    is_inline: bool,
    /// The limit's own rule, and then those of its plans, as the nodes applied them when the recording began.
    initial: Vec<RecordedRule>,
    /// Each rule that the limit or one of its plans has had during the recording. A change of the limit adds rules, and
    /// removes none, because the requests before it have the old ones.
    history: IndexMap<RecordedRule, UnderTrial>,
    has_changed: bool,
    was_off: bool,
}

/// What `--try` does with the rate of a rule that the limit defines.
#[derive(Clone, Copy, PartialEq, Eq)]
enum UnderTrial {
    Replaced,
    Kept,
}

/// A rule of [`Rules::history`], in the form in which the rules of requests are compared with it.
struct Definition {
    terms: Terms,
    under_trial: UnderTrial,
}

/// How the requests with one recorded rule are analysed.
#[derive(Clone)]
pub(super) struct Analysed {
    pub terms: Terms,
    /// The rule that the nodes have applied, if its rate comes from an override, from settings or from a top-up.
    pub own_rule: Option<Arc<Rule>>,
}

fn defined(response: &Recording) -> impl Iterator<Item = &RecordedRule> {
    [&response.rule].into_iter().chain(&response.plans)
}

impl<'a> Rules<'a> {
    /// Takes the rules from the `first` response. Returns an error if the trial does not fit the limit.
    pub fn new(args: &'a TuneArgs, first: &Recording) -> anyhow::Result<Self> {
        let as_applied = |rule: &RecordedRule| if first.off { rule.clone().without_denials() } else { rule.clone() };
        let mut rules = Self {
            args,
            is_inline: first.inline,
            initial: defined(first).map(as_applied).collect(),
            history: IndexMap::new(),
            has_changed: false,
            was_off: false,
        };
        rules.add(first);

        if let Some(plan) = args.plan.as_deref()
            && rules.history.values().all(|under_trial| *under_trial == UnderTrial::Kept)
        {
            let names = || first.plans.iter().filter_map(|rule| rule.plan.as_deref());
            let known = if first.plans.is_empty() { "none".to_owned() } else { Vec::from_iter(names()).join(", ") };
            bail!(
                "limit {:?} has no plan {:?}; it has {known}{}",
                args.limit,
                shorten(plan),
                suggestion(plan, names())
            );
        }

        rules.defined_terms()?;
        Ok(rules)
    }

    /// Takes note of the rules in a response.
    pub fn add(&mut self, response: &Recording) {
        self.was_off |= response.off;
        let is_first = self.history.is_empty();
        if self.is_inline && !is_first {
            return;
        }

        for rule in defined(response) {
            let under_trial = self.under_trial(rule, response);
            let is_new = self.history.insert(rule.clone(), under_trial).is_none();
            self.has_changed |= is_new && !is_first;
        }
    }

    /// `--try` replaces the rate of the plan that `--plan` names. Without that, it replaces the limit's own rate, also in
    /// the plans that inherit it.
    fn under_trial(&self, rule: &RecordedRule, response: &Recording) -> UnderTrial {
        let is_replaced = match (&self.args.plan, &rule.plan) {
            (Some(wanted), Some(plan)) => plan.eq_ignore_ascii_case(wanted),
            (Some(_), None) => false,
            (None, Some(plan)) => response.plans_without_rate.contains(plan),
            (None, None) => true,
        };
        if is_replaced { UnderTrial::Replaced } else { UnderTrial::Kept }
    }

    /// A limit that requests define has no rule of its own. The one that most requests have sent stands in for it.
    pub fn adopt_most_common(&mut self, collection: &Collection) {
        if !self.is_inline {
            return;
        }

        let mut requests = vec![0_u64; collection.rules.len()];
        let sample = &collection.sample;
        sample.requests.iter().for_each(|request| requests[sample.keys[request.key as usize].rule] += 1);
        if let Some(most) = (0..requests.len()).max_by_key(|rule| requests[*rule]) {
            let rule = &collection.rules[most];
            self.initial = vec![rule.clone()];
            self.history = IndexMap::from([(rule.clone(), UnderTrial::Replaced)]);
        }
    }

    /// Notes on what has happened to the limit.
    pub fn notes(&self) -> impl Iterator<Item = String> + use<> {
        let changed = self.has_changed.then_some("The limit has changed during the recording.");
        let off = self
            .was_off
            .then_some("The limit was switched off. In that time, the requests that count as denied have passed.");
        changed.into_iter().chain(off).map(str::to_owned)
    }

    /// The limit's own terms, and then those of its plans.
    pub fn defined_terms(&self) -> anyhow::Result<Vec<Terms>> {
        Ok(self.analysed(&self.initial)?.into_iter().map(|analysed| analysed.terms).collect())
    }

    /// How the requests with each of the `recorded` rules are analysed.
    pub fn analysed<'r>(&self, recorded: impl IntoIterator<Item = &'r RecordedRule>) -> anyhow::Result<Vec<Analysed>> {
        let mut definitions = Vec::with_capacity(self.history.len());
        for (rule, &under_trial) in &self.history {
            definitions.push(Definition { terms: self.real_terms(rule)?, under_trial });
        }

        recorded.into_iter().map(|rule| self.analyse(rule, &definitions)).collect()
    }

    fn analyse(&self, recorded: &RecordedRule, definitions: &[Definition]) -> anyhow::Result<Analysed> {
        let real = self.real_terms(recorded)?;
        let definition = definitions.iter().find(|definition| definition.terms.is_same_plan(&real));

        // a rule that the limit has never defined comes from an override or from a key's settings
        let has_own_rate = definition.is_none() || recorded.extra > 0;
        let own_rule = has_own_rate.then(|| Arc::clone(&real.rule));

        let is_replaced = definition.is_some_and(|definition| definition.under_trial == UnderTrial::Replaced);
        let terms = match self.args.trial {
            Some(trial) if is_replaced => self.tried_terms(&real, trial, recorded.extra)?,
            _ => real,
        };
        Ok(Analysed { terms, own_rule })
    }

    fn real_terms(&self, recorded: &RecordedRule) -> anyhow::Result<Terms> {
        let rule = recorded.rule(&self.args.limit).context("a node has sent a rule that this version can't read")?;
        terms(recorded.plan.as_deref(), rule, recorded.extra)
    }

    fn tried_terms(&self, real: &Terms, Trial { rate, burst }: Trial, extra: u64) -> anyhow::Result<Terms> {
        let mut spec = real.plain.spec().with_rate(Some(rate), burst);
        // otherwise a rate of 1 could look like the counter of an application that decides by itself
        spec.accuracy = Accuracy::default();

        let rule = Rule::new(&self.args.limit, Origin::Inline, spec).context("--try does not fit this limit")?;
        terms(real.plan.as_deref(), rule, extra)
    }
}

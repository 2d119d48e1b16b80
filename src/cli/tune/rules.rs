//! The rules of a recorded limit, as the nodes have them and as `--try` changes them.

use std::sync::Arc;

use anyhow::{Context as _, bail};
use indexmap::IndexMap;
use spillgate_core::limit::{Accuracy, Origin, Rule};
use spillgate_toml::{shorten, suggestion};

use super::args::{Trial, TuneArgs};
use super::collection::Collection;
use crate::cli::replay::{Terms, terms};
use spillgate_recording::RecordedRule;
use spillgate_responses::Recording;

/// The rules that a limit defines.
pub(super) struct Rules<'a> {
    args: &'a TuneArgs,
    is_inline: bool,
    /// The limit's own rule, and then those of its plans, as the recording has begun with them.
    first: Vec<RecordedRule>,
    /// Those, and the later ones. Each says whether `--try` replaces it.
    all: IndexMap<RecordedRule, bool>,
    has_changed: bool,
    was_off: bool,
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
            first: defined(first).map(as_applied).collect(),
            all: IndexMap::new(),
            has_changed: false,
            was_off: false,
        };
        rules.add(first);

        if let Some(plan) = args.plan.as_deref().filter(|_| !rules.all.values().any(|is_tried| *is_tried)) {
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
        let is_first = self.all.is_empty();
        if self.is_inline && !is_first {
            return;
        }

        for rule in defined(response) {
            let is_tried = match (&self.args.plan, &rule.plan) {
                (Some(wanted), plan) => plan.as_ref().is_some_and(|plan| plan.eq_ignore_ascii_case(wanted)),
                (None, plan) => plan.as_ref().is_none_or(|plan| response.plans_without_rate.contains(plan)),
            };
            self.has_changed |= self.all.insert(rule.clone(), is_tried).is_none() && !is_first;
        }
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
            self.first = vec![collection.rules[most].clone()];
            self.all = IndexMap::from([(self.first[0].clone(), true)]);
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
        Ok(self.analysed(&self.first)?.into_iter().map(|analysed| analysed.terms).collect())
    }

    /// How the requests with each of the `recorded` rules are analysed.
    pub fn analysed<'r>(&self, recorded: impl IntoIterator<Item = &'r RecordedRule>) -> anyhow::Result<Vec<Analysed>> {
        let defined = self.all.iter().map(|(rule, is_tried)| Ok((self.real_terms(rule)?, *is_tried)));
        let defined: Vec<_> = defined.collect::<anyhow::Result<_>>()?;

        let analyse = |recorded: &RecordedRule| {
            let real = self.real_terms(recorded)?;
            let is_tried = defined.iter().find(|(terms, _)| terms.is_same_plan(&real)).map(|(_, is_tried)| *is_tried);
            let own_rule = (is_tried.is_none() || recorded.extra > 0).then(|| Arc::clone(&real.rule));
            let terms = match self.args.trial.filter(|_| is_tried == Some(true)) {
                Some(trial) => self.tried_terms(&real, trial, recorded.extra)?,
                None => real,
            };
            Ok(Analysed { terms, own_rule })
        };
        recorded.into_iter().map(analyse).collect()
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

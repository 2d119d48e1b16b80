//! Counts what has become of a limit's requests, by key, by plan and over time.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::Arc;

use spillgate_core::decision::Decision;
use spillgate_core::internals::key::masked;
use spillgate_core::limit::Rule;
use spillgate_core::time::{Nanos, Now};
use spillgate_gateways::{is_of_address, without_credential};
use spillgate_recording::Action;

use super::examples::Examples;
use super::handles::MaskedKeys;
use super::plans::{Member, Plan, Plans, Terms};
use super::results::{KeyResults, LimitResults, NearKey, PlanResults};
use super::routed::Names;
use super::timeline::{Busiest, Counts, Timeline};

/// How many of the most denied keys are named, and how many of those nearest to their limit.
const NAMED_KEYS: usize = 10;

/// The keys of a limit, and what may be shown of them.
#[derive(Default)]
pub(super) struct Keys {
    pub names: Names,
    pub masked_keys: MaskedKeys,
    pub is_secret: bool,
    /// Whether keys that are addresses are shown all the same.
    pub shows_addresses: bool,
    pub examples: Examples,
}

/// A request, or another change of a key's tokens.
pub(super) struct Row {
    pub time: Nanos,
    pub key: u32,
    /// See [`Plans::place`].
    pub variant: u32,
    pub action: Action,
    pub cost: u64,
}

/// What has become of a request.
#[derive(Clone, Copy, Default)]
pub(super) struct Verdict {
    pub is_denied: bool,
    /// Whether only another limit of its batch has denied it.
    pub is_denied_elsewhere: bool,
    pub is_banned: bool,
}

impl Verdict {
    pub fn of(decision: &Decision, is_banned: bool) -> Self {
        // a dry run allows, and still has a reason
        let is_denied = decision.reason.is_some();
        Self { is_denied, is_denied_elsewhere: !decision.allowed && !is_denied, is_banned }
    }
}

/// What has become of the requests under one limit.
pub(super) struct Tally {
    pub rule: Arc<Rule>,
    pub keys: Keys,
    counts: Vec<Counts>,
    is_banned: Vec<bool>,
    denied_elsewhere: u64,
    /// The first other rule of each key with a plan, an override or settings.
    pub other_rules: HashMap<u32, Arc<Rule>>,
    pub plans: Plans,
    pub timeline: Timeline,
    pub busiest: Busiest,
}

impl Tally {
    /// `defined` has the limit's own terms, and then those of its plans.
    pub fn new(defined: &[Terms], keys: Keys, timeline: Timeline) -> Self {
        let count = keys.names.len();
        Self {
            rule: Arc::clone(&defined[0].plain),
            keys,
            counts: vec![Counts::default(); count],
            is_banned: vec![false; count],
            denied_elsewhere: 0,
            other_rules: HashMap::new(),
            plans: Plans::new(defined, count),
            timeline,
            busiest: Busiest::default(),
        }
    }

    /// Adds the next row in the order of time. `terms` finds the rule for the limit's name and the key.
    pub fn add(&mut self, row: &Row, verdict: Verdict, terms: impl FnOnce(&str, &str) -> Option<Terms>, now: Now) {
        let key = row.key as usize;
        let place = self.plans.place(row.key, row.variant, now, || {
            let terms = terms(self.rule.limit(), &self.keys.names[key]).unwrap_or_else(|| Terms::of(&self.rule));
            if (terms.rule.rate(), terms.rule.capacity()) != (self.rule.rate(), self.rule.capacity()) {
                self.other_rules.entry(row.key).or_insert_with(|| Arc::clone(&terms.rule));
            }
            terms
        });
        let plan = self.plans.get_mut(place);
        let member = &mut plan.members[place.member as usize];
        plan.needs.add(place.member as usize, &member.rule, row.action, row.cost, now);

        // a peek that is allowed only looks, and a charge may follow it
        if row.action.is_request() && (row.action != Action::Peek || verdict.is_denied) {
            member.counts.add(verdict.is_denied);
            self.counts[key].add(verdict.is_denied);
            self.timeline.add(row.time, verdict.is_denied);
            self.busiest.add(row.time, verdict.is_denied);
            self.is_banned[key] |= verdict.is_banned;
            self.denied_elsewhere += u64::from(verdict.is_denied_elsewhere);
        }
    }

    pub fn has_denied(&self, key: u32) -> bool {
        self.counts[key as usize].denied > 0
    }

    /// The keys that had a request denied, the most denied first.
    pub fn denied_keys(&self) -> impl ExactSizeIterator<Item = KeyResults> {
        self.most_denied(self.counts.iter().copied().enumerate())
    }

    fn most_denied(&self, all: impl Iterator<Item = (usize, Counts)>) -> impl ExactSizeIterator<Item = KeyResults> {
        let mut denied: Vec<_> = all.filter(|(_, counts)| counts.denied > 0).collect();
        denied.sort_unstable_by_key(|(key, counts)| (Reverse(counts.denied), &self.keys.names[*key]));
        denied.into_iter().map(|(key, Counts { requests, denied })| {
            let name = &*self.keys.names[key];
            let hides_key = |text: &String| !self.keys.is_secret(name) || !text.contains(name);
            let [user_agent, path] = self.keys.examples.of(key).map(|text| text.filter(hides_key));
            KeyResults { user_agent, path, key: self.keys.shown(key), requests, denied, banned: self.is_banned[key] }
        })
    }

    /// The keys without a denial that have used the largest part of their capacity.
    fn nearest(&self, plan: &Plan) -> Vec<NearKey> {
        let with_peak = |index: usize| {
            let member = &plan.members[index];
            let peak = plan.needs.peak(plan.rule.rate(), index).filter(|_| member.counts.denied == 0)?;
            Some((member, peak, 100.0 * peak as f64 / member.rule.capacity() as f64))
        };
        let mut all: Vec<_> = plan.active().filter(|_| !plan.rule.is_plain_counter()).filter_map(with_peak).collect();

        let order = |a: &(&Member, u64, f64), b: &(&Member, u64, f64)| {
            let busier = || b.0.counts.requests.cmp(&a.0.counts.requests);
            b.2.total_cmp(&a.2).then_with(busier).then(a.0.key.cmp(&b.0.key))
        };
        if all.len() > NAMED_KEYS {
            all.select_nth_unstable_by(NAMED_KEYS, order);
            all.truncate(NAMED_KEYS);
        }
        all.sort_unstable_by(order);

        let near = |(member, peak, percent): (&Member, u64, f64)| NearKey {
            key: self.keys.shown(member.key as usize),
            requests: member.counts.requests,
            peak,
            capacity: member.rule.capacity(),
            percent: (percent * 10.0).floor() / 10.0,
        };
        all.into_iter().map(near).collect()
    }

    fn plan_results(&self, plan: &Plan) -> PlanResults {
        let counts = || plan.members.iter().map(|member| (member.key as usize, member.counts));
        let denied_keys = self.most_denied(counts());
        PlanResults {
            name: plan.name.clone(),
            rate: plan.rule.rate().to_string(),
            capacity: plan.rule.capacity(),
            requests: counts().map(|(_, counts)| counts.requests).sum(),
            keys: plan.active().count() as u64,
            denied: counts().map(|(_, counts)| counts.denied).sum(),
            denied_keys: denied_keys.len() as u64,
            most_denied: denied_keys.take(NAMED_KEYS).collect(),
            nearest: self.nearest(plan),
            smallest: plan.needs.advice(&plan.active()),
            ordinary: plan.needs.ordinary(plan.rule.rate(), plan.active()),
            rule: Arc::clone(&plan.rule),
            is_defined: plan.is_defined,
        }
    }

    pub fn results(&self) -> LimitResults {
        let plans: Vec<_> = self.plans.iter().map(|plan| self.plan_results(plan)).collect();
        let requests = plans.iter().map(|plan| plan.requests).sum();
        let denied = plans.iter().map(|plan| plan.denied).sum();
        let denied_keys = self.denied_keys();
        LimitResults {
            name: self.rule.limit().to_owned(),
            requests,
            keys: self.counts.iter().filter(|key| key.requests > 0).count() as u64,
            allowed: requests - denied - self.denied_elsewhere,
            denied,
            denied_elsewhere: self.denied_elsewhere,
            denied_keys: denied_keys.len() as u64,
            banned_keys: self.is_banned.iter().filter(|is_banned| **is_banned).count() as u64,
            keys_with_own_rate: self.other_rules.len() as u64,
            most_denied: denied_keys.take(NAMED_KEYS).collect(),
            smallest: plans[0].smallest.clone(),
            ordinary: plans[0].ordinary,
            plans,
            cluster: None,
            rule: Arc::clone(&self.rule),
        }
    }
}

impl Keys {
    fn is_secret(&self, name: &str) -> bool {
        self.is_secret && !(self.shows_addresses && is_of_address(name))
    }

    fn shown(&self, key: usize) -> String {
        let name = &*self.names[key];
        if self.masked_keys.contains(&key) {
            name.to_owned()
        } else if self.is_secret(name) {
            masked(name)
        } else {
            without_credential(name).into_owned()
        }
    }
}

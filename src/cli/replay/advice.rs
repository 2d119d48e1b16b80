//! Finds the smallest burst or quota that serves a key.
//!
//! Each request is charged to a gauge, even if that goes into debt. The most tokens that the gauge ever lacks of being
//! full is the capacity that would have granted all of the key's requests.

use spillgate_core::internals::algorithm::Gauge;
use spillgate_core::internals::amount::Amount;
use spillgate_core::limit::Rule;
use spillgate_core::rate::Rate;
use spillgate_core::time::Now;
use spillgate_recording::Action;

use super::results::{Ordinary, Smallest};

/// A key is no ordinary client if it needs this many times what nine in ten keys need.
const OUTLIER_TIMES: u64 = 10;

/// What the keys of one plan need, at each of some rates.
pub(super) struct Needs {
    /// One for each rate.
    rules: Vec<Rule>,
    /// For each key, one for each rule. Those of a key are neighbours, so that a request waits for memory only once.
    needs: Vec<Need>,
}

#[derive(Clone, Default)]
struct Need {
    /// From the key's first request on.
    gauge: Option<Gauge>,
    capacity: u64,
}

/// The limit's own rate. For a bucket, also half of it, twice and four times as much.
fn rates(rule: &Rule) -> Vec<Rate> {
    let own = rule.rate();
    if own.is_blocked_or_unlimited() {
        return Vec::new();
    }
    if rule.algorithm().windowed() {
        return vec![own];
    }
    let half = match own.tokens() {
        tokens if tokens.is_multiple_of(2) => Rate::new(tokens / 2, own.period()),
        tokens => Rate::new(tokens, own.period().times(2)),
    };
    let multiples = [1, 2, 4].map(|times| Rate::new(own.tokens() * times, own.period()));
    [half].into_iter().chain(multiples).flatten().collect()
}

impl Needs {
    pub fn new(own: &Rule) -> Self {
        let at_rate = |rate| Rule::new(own.limit(), own.origin(), own.spec().with_rate(Some(rate), None)).ok();
        Self { rules: rates(own).into_iter().filter_map(at_rate).collect(), needs: Vec::new() }
    }

    /// Adds a key. Its index is the number of keys before it.
    pub fn add_key(&mut self) {
        self.needs.resize(self.needs.len() + self.rules.len(), Need::default());
    }

    /// Each of a key's needs, with the rule of its gauge. `own` is the key's rule, which may have another calendar.
    fn of_key<'n>(&'n mut self, key: usize, own: &'n Rule) -> impl Iterator<Item = (&'n Rule, &'n mut Need)> {
        let rules = self.rules.iter().map(move |rule| if own.algorithm().windowed() { own } else { rule });
        rules.zip(&mut self.needs[key * self.rules.len()..])
    }

    /// Adds an action of a key whose rule is `own`.
    pub fn add(&mut self, key: usize, own: &Rule, action: Action, cost: u64, now: Now) {
        if matches!(action, Action::Banned | Action::Start) || cost == 0 && action != Action::Reset {
            return;
        }

        let cost = Amount::tokens(cost);
        for (rule, Need { gauge, capacity }) in self.of_key(key, own) {
            let whole = rule.whole();
            let gauge = gauge.get_or_insert_with(|| Gauge::full(rule, whole, now));

            match action {
                Action::Reset => *gauge = Gauge::full(rule, whole, now),
                Action::Refund => _ = gauge.give_back(rule, whole, now, cost),
                Action::Earlier => gauge.count(rule, whole, now, cost),
                _ => {
                    let level = gauge.level(rule, whole, now);
                    if action.takes_tokens() {
                        gauge.spend(rule, whole, now, level, cost);
                    }
                    *capacity = (whole - level + cost).ceil().max(*capacity);
                }
            }
        }
    }

    /// The tokens that a key has in use under its `own` rule, which would have denied any beyond its capacity.
    pub fn used(&mut self, key: usize, own: &Rule, now: Now) -> Amount {
        let at_own_rate = self.of_key(key, own).find(|(rule, _)| rule.rate() == own.rate());
        let used = at_own_rate
            .and_then(|(rule, need)| Some(rule.whole() - need.gauge.as_ref()?.level(rule, rule.whole(), now)));
        used.unwrap_or_default().min(own.whole())
    }

    /// Lets a key go on with the tokens that it has `used` under another plan.
    pub fn carry_over(&mut self, key: usize, own: &Rule, used: Amount, now: Now) {
        for (rule, need) in self.of_key(key, own) {
            need.gauge.insert(Gauge::full(rule, rule.whole(), now)).count(rule, rule.whole(), now, used);
        }
    }

    /// The capacity that a key needs at `rate`.
    pub fn peak(&self, rate: Rate, key: usize) -> Option<u64> {
        let index = self.rules.iter().position(|rule| rule.rate() == rate)?;
        Some(self.needs[key * self.rules.len() + index].capacity)
    }

    /// The capacities that `keys` need at `rate`, the smallest first.
    pub fn capacities(&self, rate: Rate, keys: impl Iterator<Item = usize>) -> Vec<u64> {
        let mut capacities: Vec<_> = keys.filter_map(|key| Some(self.peak(rate, key)?.max(1))).collect();
        capacities.sort_unstable();
        capacities
    }

    /// The capacity for 99 % of `keys`, without outliers. In a small log, one scraper is more than 1 % of the keys.
    pub fn ordinary(&self, rate: Rate, keys: impl Iterator<Item = usize>) -> Option<Ordinary> {
        let capacities = self.capacities(rate, keys);
        let usual = capacities[capacities.len().checked_sub(1)? * 9 / 10];
        // most visitors may send a single request, but a page has several parts
        let highest = usual.max(2).saturating_mul(OUTLIER_TIMES);

        let most = &capacities[..(capacities.len() * 99).div_ceil(100)];
        let capacity = *most.iter().rfind(|capacity| **capacity <= highest)?;
        Some(Ordinary { capacity, keys: capacities.partition_point(|need| *need <= capacity) as u64 })
    }

    /// For each rate, the smallest capacities that serve most or all of `keys`.
    pub fn advice(&self, keys: &(impl Iterator<Item = usize> + Clone)) -> Vec<Smallest> {
        let advice = |rate: Rate| {
            let capacities = self.capacities(rate, keys.clone());
            let all = *capacities.last()?;
            let serving = |per_mille: usize| capacities[(capacities.len() * per_mille).div_ceil(1000) - 1];
            Some(Smallest { rate: rate.to_string(), p99: serving(990), p999: serving(999), all })
        };
        self.rules.iter().filter_map(|rule| advice(rule.rate())).collect()
    }
}

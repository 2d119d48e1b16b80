//! Finds the smallest burst or quota that serves a key.
//!
//! Each request is charged to a gauge, even if that goes into debt. The most tokens that the gauge ever lacks of being
//! full is the capacity that would have granted all of the key's requests.

use spillgate_core::internals::algorithm::Gauge;
use spillgate_core::internals::amount::Amount;
use spillgate_core::limit::Rule;
use spillgate_core::rate::Rate;
use spillgate_core::time::Now;

use super::results::{Ordinary, Smallest};

/// A key is no ordinary client if it needs this many times what nine in ten keys need.
const OUTLIER_TIMES: u64 = 10;

/// What the keys of one limit need, at each of some rates.
pub(super) struct Needs(Vec<AtRate>);

struct AtRate {
    rule: Rule,
    /// For each key, from its first request on.
    gauges: Vec<Option<Gauge>>,
    /// The capacity that each key needs.
    capacities: Vec<u64>,
}

/// The limit's own rate. For a bucket, also half of it, twice and four times as much.
fn rates(rule: &Rule) -> Vec<Rate> {
    let own = rule.rate();
    if own.is_fixed() {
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
    pub fn new(own: &Rule, keys: usize) -> Self {
        let at_rate = |rate| {
            let rule = Rule::new(own.limit(), own.origin(), own.spec().with_rate(Some(rate), None)).ok()?;
            Some(AtRate { rule, gauges: vec![None; keys], capacities: vec![0; keys] })
        };
        Self(rates(own).into_iter().filter_map(at_rate).collect())
    }

    /// Adds a request that needs `cost` tokens. With `takes_them`, they are gone afterwards.
    pub fn add(&mut self, key: usize, cost: u64, takes_them: bool, now: Now) {
        if cost == 0 {
            return;
        }
        let cost = Amount::tokens(cost);
        for AtRate { rule, gauges, capacities } in &mut self.0 {
            let whole = rule.whole();
            let gauge = gauges[key].get_or_insert_with(|| Gauge::full(rule, whole, now));
            let level = gauge.level(rule, whole, now);
            if takes_them {
                gauge.spend(rule, whole, now, level, cost);
            }
            capacities[key] = capacities[key].max((whole - level + cost).ceil());
        }
    }

    /// The capacities that `keys` need at `rate`, the smallest first.
    pub fn capacities(&self, rate: Rate, keys: impl Iterator<Item = usize>) -> Vec<u64> {
        let Some(at_rate) = self.0.iter().find(|at_rate| at_rate.rule.rate() == rate) else { return Vec::new() };
        let mut capacities: Vec<_> = keys.map(|key| at_rate.capacities[key].max(1)).collect();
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
        self.0.iter().filter_map(|at_rate| advice(at_rate.rule.rate())).collect()
    }
}

//! After a loss of data, nodes without peers restore a count from the totals that Redis has last told them. The scripts
//! run in the model, so that hours can pass.

use spillgate_core::decision::{Check, LimitRef};
use spillgate_core::internals::store::{Compare, Episode, StoreOp, StoreUsage};
use spillgate_core::limit::{Algorithm, Limit, Limits, RuleSpec};
use spillgate_core::time::{Instant, Nanos, Now};
use spillgate_redis::{Caller, Model, replies};

use super::model::node;

/// The start of a day, in seconds since the Unix epoch.
const START: u64 = 20_000 * 86_400;

/// A Redis with one key. Its times are seconds since [`START`].
struct Store {
    model: Model,
    rule: RuleSpec,
}

fn hourly(algorithm: Algorithm) -> RuleSpec {
    RuleSpec::new(algorithm, "100/h".parse().unwrap())
}

fn wall(second: u64) -> u64 {
    Nanos::from_secs(START + second).0
}

impl Store {
    /// Makes these charges under a limit of 100 tokens an hour, each with its time and its cost.
    fn with_charges(algorithm: Algorithm, charges: &[(u64, u64)]) -> Self {
        let mut store = Self { model: Model::new(Nanos::ZERO), rule: hourly(algorithm) };
        charges.iter().for_each(|(second, cost)| _ = store.charge(*second, *cost, None));
        store
    }

    /// Charges the key, and returns its usage. `restored` is a total from before the loss, and the time of its response.
    fn charge(&mut self, second: u64, cost: u64, restored: Option<(StoreUsage, u64)>) -> StoreUsage {
        let (node, now) = (node("a"), Now { at: Instant::START, wall: wall(second) });
        let limits = Limits::new([Limit::new("api", self.rule.clone(), &[]).unwrap()]).unwrap();
        node.set_limits(limits, now);
        let check = Check { limit: LimitRef::Named("api"), key: "k", cost, priority: "normal" };
        let mut query = node.limiter().store_query(&check, StoreOp::Charge, Episode::default(), now).unwrap().unwrap();
        if let Some((known, answered)) = restored {
            (query.compare, query.known, query.answered) = (Compare::Restore, known, wall(answered));
        }
        let caller = Caller { cluster: "test".to_owned(), replica: node.replica().clone(), is_fallback: true };
        let queries = [query];
        let words = self.model.run(&caller.call(["k"], &queries), now.wall).unwrap();
        replies(&queries, &words).unwrap()[0].used
    }
}

fn tokens(usage: StoreUsage) -> f64 {
    match usage {
        StoreUsage::Bucket(tokens) => tokens,
        StoreUsage::Window { current, .. } => current as f64,
        StoreUsage::Sliding { parts, .. } => parts.iter().sum::<u64>() as f64,
    }
}

/// Between the two nodes' reports, a bucket refills, or a window or its oldest tenth ends.
#[test]
fn a_node_that_reports_a_newer_total_later_gives_no_tokens_back_twice() {
    let before_loss = [(0, 60), (1, 10)];
    for (algorithm, first) in Algorithm::ALL.into_iter().flat_map(|each| [2, 3590, 3950].map(|first| (each, first))) {
        let second = first + 20;
        let older = Store::with_charges(algorithm, &before_loss[..1]).charge(first, 0, None);
        let newer = Store::with_charges(algorithm, &before_loss).charge(second, 0, None);
        let mut restored = Store::with_charges(algorithm, &[]);
        restored.charge(first, 0, Some((older, 0)));
        restored.charge(second, 30, None);
        let used = tokens(restored.charge(second, 0, Some((newer, 1))));
        let expected = tokens(Store::with_charges(algorithm, &before_loss).charge(second, 30, None));
        assert!((used - expected).abs() < 0.01, "{algorithm:?} from {first} s: {used} used, not {expected}");
    }
}

#[test]
fn restored_tokens_leave_a_sliding_window_at_their_original_time() {
    let total = |cost, second| Store::with_charges(Algorithm::SlidingWindow, &[(0, cost)]).charge(second, 0, None);
    for (older, newer) in [(60, 10), (10, 90)] {
        let mut restored = Store::with_charges(Algorithm::SlidingWindow, &[]);
        restored.charge(3000, 50, Some((total(older, 3000), 0)));
        restored.charge(3001, 0, Some((total(newer, 3001), 1)));
        let used = [3002, 4000].map(|second| tokens(restored.charge(second, 0, None)) as u64);
        assert_eq!(used, [50 + newer, 50]);
    }
}

#[test]
fn an_older_total_counts_once_if_the_period_becomes_longer_between_two_reports() {
    let algorithm = Algorithm::FixedWindow;
    let total = |second, cost| Store::with_charges(algorithm, &[(0, cost)]).charge(second, 0, None);
    let mut restored = Store::with_charges(algorithm, &[]);
    restored.rule = RuleSpec::new(algorithm, "100/min".parse().unwrap());
    restored.charge(50, 0, Some((StoreUsage::Window { number: START / 60, current: 60 }, 0)));
    restored.rule = hourly(algorithm);
    restored.charge(55, 1, None);
    assert_eq!(tokens(restored.charge(70, 0, Some((total(70, 70), 1)))) as u64, 71);
}

#[test]
fn an_older_total_counts_once_if_the_algorithm_changes_between_two_reports() {
    for (before, after) in Algorithm::ALL.into_iter().flat_map(|one| Algorithm::ALL.map(|other| (one, other))) {
        let total = |algorithm, cost| Store::with_charges(algorithm, &[(0, cost)]).charge(2, 0, None);
        let mut restored = Store::with_charges(before, &[]);
        restored.charge(2, 0, Some((total(before, 60), 1)));
        restored.rule = hourly(after);
        // this report is older than the first one, so it only brings the count over
        let carried = tokens(restored.charge(2, 1, Some((total(after, 60), 1))));
        let used = tokens(restored.charge(2, 0, Some((total(after, 70), 2))));
        assert!((69.9..=71.1).contains(&used), "{before:?} to {after:?}: {carried}, and then {used}");
    }
}

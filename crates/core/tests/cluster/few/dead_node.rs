//! Compares grants and counts with those of one central limiter, while a node is dead.

use spillgate_core::decision::{Check, LimitRef};
use spillgate_core::limit::{Accuracy, Algorithm, Limit, Limits, MAX_OVERSHOOT_DEFAULT, OnPartition, RuleSpec};
use spillgate_core::node::Attempt;
use spillgate_core::time::Nanos;

use crate::network::Stepwise;

const TOKENS: u64 = 100;

fn with_dead_node(default: OnPartition) -> Stepwise {
    let spec = RuleSpec::new(Algorithm::ExpiringCounter, format!("{TOKENS}/d").parse().unwrap());
    let mut cluster = Stepwise::formed(3, &Limits::new([Limit::new("api", spec, &[]).unwrap()]).unwrap());
    for i in 0..3 {
        cluster.call(i, |node, now, _| node.set_on_partition(default, now));
    }

    cluster.crash(2);
    cluster.pass(Nanos::from_secs(2));
    cluster
}

#[test]
fn random_counts_beside_a_dead_node_take_only_what_a_central_counter_would() {
    spillgate_seeds::run(1..100, |seed| {
        let default = OnPartition::ALL[seed as usize % 3];
        let mut cluster = with_dead_node(default);
        cluster.dice = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let mut central = 0;
        let mut granted = 0;

        for _ in 0..12 {
            let i = cluster.chance(2);
            let cost = 1 + cluster.chance(30) as u64;
            let fits = central + cost <= TOKENS;

            let decision = cluster.take(i, cost);
            if let Some(denial) = decision.countable().filter(|decision| !decision.allowed) {
                let check = Check { limit: LimitRef::Named("api"), key: "k", cost, priority: "normal" };
                cluster.call(i, |node, now, _| node.count_denied(&check, &denial, now)).unwrap();
            }
            cluster.pass(Nanos::from_millis(1500));

            central += if decision.allowed || !fits { cost } else { 0 };
            granted += if decision.allowed { cost } else { 0 };
            assert!(decision.allowed || !fits || default != OnPartition::Continue, "a wrong denial: {decision:?}");
            assert_eq!(cluster.take(1 - i, 0).used, central, "{default:?}, after {decision:?}");
        }
        assert!(granted as f64 <= TOKENS as f64 * (1.0 + MAX_OVERSHOOT_DEFAULT), "{granted} under {default:?}");
    });
}

/// So many `survivors` grant the tokens of one dead node under a token bucket.
fn continuing(survivors: usize, rate: &str, accuracy: Accuracy) -> Stepwise {
    continuing_with(survivors, RuleSpec { accuracy, ..RuleSpec::new(Algorithm::TokenBucket, rate.parse().unwrap()) })
}

fn continuing_with(survivors: usize, mut spec: RuleSpec) -> Stepwise {
    spec.choose_on_partition(OnPartition::Continue);
    let mut cluster = Stepwise::formed(survivors + 1, &Limits::new([Limit::new("api", spec, &[]).unwrap()]).unwrap());

    cluster.crash(survivors);
    cluster.pass(Nanos::from_secs(2));
    cluster
}

#[test]
fn a_slice_grants_no_tokens_that_a_continuing_peer_has_granted() {
    let mut cluster = continuing(2, "60/m", Accuracy::default());
    assert!(cluster.take(0, 60).allowed);
    cluster.pass(Nanos::from_millis(500));

    assert_eq!(cluster.drain(&[1], 60), 0);
}

#[test]
fn the_replacement_of_a_dead_node_continues_too() {
    let mut spec = RuleSpec::new(Algorithm::TokenBucket, "60/d".parse().unwrap());
    spec.choose_on_partition(OnPartition::Continue);
    let mut cluster = continuing_with(2, spec.clone());

    cluster.join(&Limits::new([Limit::new("api", spec, &[]).unwrap()]).unwrap());
    cluster.pass(Nanos::from_secs(2));
    assert_eq!(cluster.drain(&[3], 100), 60);
}

#[test]
fn a_leaky_bucket_delays_beside_a_dead_node_as_in_a_healthy_cluster() {
    let leaky = RuleSpec { burst: Some(60), ..RuleSpec::new(Algorithm::LeakyBucket, "10/s".parse().unwrap()) };
    let check = Check { limit: LimitRef::Named("api"), key: "k", cost: 1, priority: "normal" };
    let delays = |mut cluster: Stepwise| {
        let decisions = (0..600).map(|_| cluster.call(0, |node, now, _| node.check(&check, now, Attempt::First)));
        let granted = decisions.map(Result::unwrap).filter(|decision| decision.allowed);
        Vec::from_iter(granted.map(|decision| decision.delay.as_millis_ceil()))
    };

    for max_delay in [None, Some(Nanos::SECOND)] {
        let spec = RuleSpec { max_delay, ..leaky.clone() };
        let healthy = Stepwise::formed(2, &Limits::new([Limit::new("api", spec.clone(), &[]).unwrap()]).unwrap());
        assert_eq!(delays(continuing_with(2, spec)), delays(healthy), "{max_delay:?}");
    }
}

#[test]
fn random_floods_beside_a_dead_node_get_the_rate_of_one_central_bucket() {
    spillgate_seeds::run(1..40, |seed| {
        let survivors = 2 + seed as usize % 5;
        let accuracy = [Accuracy::Strict, Accuracy::default()][seed as usize % 2];
        let mut cluster = continuing(survivors, "1000/s", accuracy);
        cluster.dice = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let start = cluster.now();
        let mut granted = 0;

        while cluster.now().since(start) < Nanos::from_secs(10) {
            for i in 0..survivors {
                let cost = 1 + cluster.chance(30) as u64;
                let check = Check { limit: LimitRef::Named("api"), key: "k", cost, priority: "normal" };
                let decision = cluster.call(i, |node, now, _| node.check(&check, now, Attempt::First)).unwrap();
                granted += if decision.allowed { cost } else { 0 };
            }
            cluster.pass(Nanos::from_millis(10));
        }

        let central = 1000 + cluster.now().since(start).as_millis_ceil();
        assert!(granted.abs_diff(central) < central / 40, "{granted} in place of {central} under {accuracy:?}");
    });
}

//! Compares counts that include denied requests with those of one central counter, while a node is dead.

use spillgate_core::decision::{Check, LimitRef};
use spillgate_core::limit::{Algorithm, Limit, Limits, MAX_OVERSHOOT_DEFAULT, OnPartition, RuleSpec};
use spillgate_core::time::Nanos;

use crate::nodes::Cluster;

const TOKENS: u64 = 100;

fn with_dead_node(default: OnPartition) -> Cluster {
    let spec = RuleSpec::new(Algorithm::ExpiringCounter, format!("{TOKENS}/d").parse().unwrap());
    let mut cluster = Cluster::new(3, &Limits::new([Limit::new("api", spec, &[]).unwrap()]).unwrap());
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

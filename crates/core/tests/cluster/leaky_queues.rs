//! The queue of a leaky bucket in a cluster.

use spillgate_core::limit::{Accuracy, Algorithm, RuleSpec};
use spillgate_core::time::Nanos;

use crate::network::{Cluster, MS, SECOND, limit, limits};

#[test]
fn random_requests_fill_a_queue_as_far_as_max_delay_holds() {
    spillgate_seeds::run(0..40, |seed| {
        let nodes = 2 + seed % 4;
        let rule = limit(Algorithm::LeakyBucket, "1/m", Accuracy::Strict);
        let rule = RuleSpec { burst: Some(60), max_delay: Some(Nanos(600 * SECOND)), ..rule };
        let mut cluster = Cluster::formed(nodes as usize, limits(rule));
        cluster.random.0 = seed;

        let mut granted = 0;
        for _ in 0..60 {
            let i = cluster.random.below(nodes) as usize;
            let decision = cluster.request(i, "k", 1, 0);
            granted += u64::from(decision.allowed);
            assert!(decision.allowed || granted < 11 || decision.retry_after.0 > 40 * SECOND, "{decision:?}");
            cluster.run(100 * MS);
        }
        assert_eq!(granted, 11);
    });
}

use spillgate_core::decision::Reason;
use spillgate_core::gossip::Pace;
use spillgate_core::limit::{Algorithm, Limit, RuleSpec};

use super::*;

/// A store that counts its calls, and always returns these decisions.
struct Fixed(AtomicU64, Vec<Option<Decision>>);

impl CentralStore for Fixed {
    fn decide<'a>(
        &'a self,
        _: &'a Driver,
        _: &'a [Check<'a>],
        _: &'a [Attempt],
        _: bool,
    ) -> StoreFuture<'a, StoreDecisions> {
        self.0.fetch_add(1, Relaxed);
        Box::pin(async { Ok(self.1.clone()) })
    }
}

fn single_node(limits: impl IntoIterator<Item = Limit>) -> Driver {
    let pace = Pace { interval: Nanos::SECOND, stale_after: Nanos::SECOND, forget_after: Nanos::SECOND };
    let replica = ReplicaId { node: "a".into(), incarnation: 1 };
    let config = NodeConfig { replica, hash_key: [1; 16], max_keys: 10, shards_max: 1, clustered: false, pace };
    Driver::new(config, Limits::new(limits).unwrap())
}

#[tokio::test]
async fn a_granted_batch_is_not_charged_again_while_its_dry_run_waits() {
    let spec = |enforce| RuleSpec { enforce, ..RuleSpec::new(Algorithm::TokenBucket, "100/d".parse().unwrap()) };
    let limits = [("api", true), ("dry", false)].map(|(name, enforce)| Limit::new(name, spec(enforce), &[]).unwrap());
    let driver = single_node(limits);
    let check = |name, cost| Check { limit: LimitRef::Named(name), key: "k", cost, priority: "normal" };
    let granted = driver.check_locally(&check("api", 1)).unwrap();
    let open = Decision { reason: Some(Reason::Unconfirmed), confirm_wait: Nanos::SECOND, ..granted };
    let store = Arc::new(Fixed(AtomicU64::new(0), vec![Some(granted), Some(open)]));
    driver.set_central_store(store.clone(), When::Always { join_timeout: Nanos::ZERO });
    assert!(driver.node().store().unwrap().tick(driver.now()).has_given_up);

    let decisions = driver.check_all(&[check("api", 1), check("dry", 1)], Nanos::ZERO, Nanos::ZERO).await.unwrap();
    assert!(decisions.iter().all(|decision| decision.allowed && decision.reason.is_none()), "{decisions:?}");
    assert_eq!(store.0.load(Relaxed), 1);
    assert_eq!(driver.check_locally(&check("api", 0)).unwrap().remaining, granted.remaining);
}

#[tokio::test]
async fn a_node_that_becomes_available_during_a_batch_decides_every_check_once() {
    let spec = RuleSpec::new(Algorithm::TokenBucket, "100/d".parse().unwrap());
    let driver = single_node([Limit::new("api", spec, &[]).unwrap()]);
    let check = Check { limit: LimitRef::Named("api"), key: "k", cost: 10, priority: "normal" };

    driver.set_suspended(Suspension::Rejected, true);
    let early = driver.check_locally(&check).unwrap();
    assert!(early.is_unavailable());

    driver.set_suspended(Suspension::Rejected, false);
    let mut decisions = [early, driver.check_locally(&check).unwrap()];
    driver.retry_unavailable(&[check, check], &mut decisions, Nanos::ZERO).await;
    assert_eq!(decisions.map(|decision| (decision.allowed, decision.remaining)), [(true, 80), (true, 90)]);
}

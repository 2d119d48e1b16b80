//! Tests the limiter and its neighbours at a node without peers.

use std::sync::Arc;

use super::*;
use crate::cluster::summary::ClusterSummary;
use crate::escrow::portion::Portion;
use crate::gossip::peers::tests::{PACE, alone, at};
use crate::gossip::replication::Replication;
use crate::model::decision::{Check, LimitRef, Reason};
use crate::model::limit::{Algorithm, Limit, Limits, RuleSpec};

/// A limiter whose only limit, `api`, has that rate.
pub fn limiter(rate: &str, clustered: bool) -> Limiter {
    let spec = RuleSpec::new(Algorithm::TokenBucket, rate.parse().expect("a rate"));
    let limits = Limits::new([Limit::new("api", spec, &[]).expect("a limit")]).expect("limits");
    Limiter::new(Table::new(limits, [1; 16], 100, 1, clustered), clustered, PACE.forget_after)
}

pub const fn check(cost: u64) -> Check<'static> {
    Check { limit: LimitRef::Named("api"), key: "k", cost, priority: "normal" }
}

#[test]
fn a_request_that_lacks_tokens_asks_for_one_search() {
    let limiter = limiter("10/s", true);
    limiter.summary.publish(ClusterSummary { members: 2, has_share: true, ..ClusterSummary::default() });
    for _ in 0..2 {
        assert_eq!(limiter.check(&check(1), at(0), Attempt::First).unwrap().reason, Some(Reason::Unconfirmed));
    }
    assert!(limiter.needs_peers() && limiter.take_wanted().len() == 1 && !limiter.needs_peers());
}

#[test]
fn a_refund_that_finds_no_slice_under_a_slow_limit_asks_for_a_recount() {
    for (rate, recounts) in [("10/d", true), ("10/s", false)] {
        let (limiter, mut peers, mut refunds) = (limiter(rate, true), alone(), Refunds::default());
        let rule = Arc::clone(limiter.table.catalog().limits.find("api").unwrap().rule());
        refunds.add(PendingRefund::counted(KeyId(1), &rule, Amount::tokens(3), &peers, at(0).at), &mut peers);
        let mut replication = Replication::new(&peers.membership().run_id(), false);
        assert!(refunds.pass_on(&limiter, &mut peers, &mut replication, at(0)).is_empty() && refunds.is_empty());
        assert_eq!(peers.membership_mut().advance(true, at(5000)).is_some(), recounts, "{rate}");
    }
}

#[test]
fn a_limit_that_comes_with_a_request_is_announced_once_it_is_found_to_be_small() {
    let limiter = limiter("100/s", true);
    let mut small = SmallLimits::default();
    let spec = RuleSpec::new(Algorithm::TokenBucket, "2/m".parse().unwrap());
    let rule = Rule::new("login", crate::model::limit::Origin::Inline, spec).unwrap();
    let portion = Portion::new(["a", "b", "c"].map(Arc::from).into(), 0, Default::default());
    assert_eq!(small.announced(&limiter.table.catalog(), 3), []);
    assert!(small.notice(&rule, &portion, &limiter.table.catalog(), at(0).at));
    assert_eq!(small.announced(&limiter.table.catalog(), 3), [(rule.limit_id(), 2)]);
}

#[test]
fn a_larger_definition_ends_a_small_limit_only_once_the_small_one_is_out_of_use() {
    let limiter = limiter("100/s", true);
    let catalog = limiter.table.catalog();
    let rule = |rate: &str| {
        let spec = RuleSpec::new(Algorithm::TokenBucket, rate.parse().unwrap());
        Rule::new("login", crate::model::limit::Origin::Inline, spec).unwrap()
    };
    let portion = |capacities| Portion::new(["a", "b", "c"].map(Arc::from).into(), 0, capacities);
    let mut small = SmallLimits::default();
    assert!(small.notice(&rule("1/m"), &portion(Default::default()), &catalog, at(0).at));

    let one_owner = portion(small.announced(&catalog, 3).into_iter().collect());
    assert!(!small.notice(&rule("1/m"), &one_owner, &catalog, at(500_000).at));
    assert!(!small.notice(&rule("100/m"), &one_owner, &catalog, at(1_000_000).at));
    assert!(small.notice(&rule("100/m"), &one_owner, &catalog, at(1_100_000).at));
    assert_eq!(small.announced(&catalog, 3), []);
}

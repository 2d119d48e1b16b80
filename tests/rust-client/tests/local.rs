//! Tests a client that counts by itself while no node responds.

use std::time::Duration;

use spillgate_client::{Check, Client, Leased, Mode, Rule, Unavailable};
use spillgate_client_tests::{Daemon, until};
use tokio::time::sleep;

/// A client whose node has decided these checks, and has then died.
async fn after(checks: &[Check]) -> Client {
    let mut daemon = Daemon::with_limits();
    let client = daemon.client().unavailable(Unavailable::default());
    for check in checks {
        client.check(check).await.unwrap();
    }

    daemon.kill();
    client
}

async fn passed(client: &Client, check: Check) -> usize {
    let mut passed = 0;
    for _ in 0..20 {
        passed += usize::from(client.check(&check).await.unwrap().allowed);
    }
    passed
}

fn tokens(key: &str, cost: u64) -> Check {
    Check::new("tokens", key).cost(cost)
}

fn rule(rate: &str) -> Rule {
    Rule { name: "own".into(), rate: rate.into(), ..Rule::default() }
}

#[tokio::test]
async fn a_key_counts_under_the_definition_or_the_largest_policy() {
    let client = after(&[tokens("a", 1).plan("gold"), tokens("b", 1), Check::new("trial", "a")]).await;

    assert_eq!(passed(&client, tokens("ann", 1000)).await, 5);
    assert_eq!(passed(&client.clone().prefix("shop:"), tokens("ann", 1000)).await, 5);
    assert_eq!(passed(&client, Check::new(rule("7/h"), "ann")).await, 7);
    assert_eq!(client.count(rule("7/h"), "ann", 2).await.unwrap().used, 9);
    for unenforced in ["trial", "quota"] {
        assert_eq!(passed(&client, Check::new(unenforced, "ann").cost(100)).await, 20);
    }
}

#[tokio::test]
async fn a_key_goes_on_from_what_the_node_last_said() {
    let gold = |key, cost| tokens(key, cost).plan("gold");
    let client = after(&[gold("rich", 1000), tokens("ann", 100), tokens("upgraded", 1000), tokens("ann", 600)]).await;

    assert_eq!(passed(&client, gold("rich", 1000)).await, 4);
    assert_eq!(passed(&client, tokens("ann", 100)).await, 3);
    assert_eq!(passed(&client, gold("upgraded", 1000)).await, 5);
    assert_eq!(passed(&client, tokens("upgraded", 1)).await, 0);
}

#[tokio::test]
async fn a_batch_a_charge_and_a_lease_tell_of_their_keys() {
    let mut daemon = Daemon::with_limits();
    let client = daemon.client().unavailable(Unavailable::Local);
    client.check(&tokens("other", 1).plan("gold")).await.unwrap();
    client.checks(&[tokens("ann", 200), tokens("bob", 400)], Mode::All).await.unwrap();
    client.charge("tokens", "cat", 900).await.unwrap();
    client.check(&tokens("dan", 100)).await.unwrap();
    let Ok(Leased::Granted(lease)) = client.lease(tokens("dan", 500)).await else { panic!("no lease") };
    lease.release().await.unwrap();

    daemon.kill();
    for (key, count) in [("ann", 8), ("bob", 6), ("cat", 1), ("dan", 9)] {
        assert_eq!(passed(&client, tokens(key, 100)).await, count, "{key}");
    }
}

#[tokio::test]
async fn a_quota_gets_no_tokens_back_before_its_reset() {
    let check = Check::new(rule("1000M/month"), "ann");
    let client = after(&[check.clone().cost(999_999_997)]).await;

    // a bucket of that rate would get seven tokens
    sleep(Duration::from_millis(20)).await;
    assert_eq!(passed(&client, check).await, 3);
}

#[tokio::test]
async fn the_tokens_that_a_node_has_counted_are_back_at_its_reset() {
    let mut daemon = Daemon::with_limits();
    let client = daemon.client().unavailable(Unavailable::Local);
    let check = |cost| Check::new("window", "ann").cost(cost);
    client.check(&check(1)).await.unwrap();
    sleep(Duration::from_secs(1)).await;
    let decision = client.check(&check(3)).await.unwrap();

    daemon.kill();
    sleep(Duration::from_millis(decision.reset_after_ms + 10)).await;
    assert!(client.check(&check(4)).await.unwrap().allowed);
}

#[tokio::test]
async fn no_lease_is_granted_without_a_node() {
    let client = after(&[]).await;
    for limit in ["jobs", "tokens"] {
        let Ok(Leased::Denied(decision)) = client.lease(Check::new(limit, "ann")).await else { panic!("{limit}") };
        assert_eq!(decision.reason.as_deref(), Some("unavailable"));
    }
}

#[tokio::test]
async fn a_ban_stays_for_any_terms_until_a_reset() {
    let mut daemon = Daemon::with_limits();
    let client = daemon.client().unavailable(Unavailable::default());
    daemon.client().ban("tokens", "seen", Duration::from_secs(3600)).await.unwrap();
    client.check(&tokens("seen", 9)).await.unwrap();
    client.ban("tokens", "set", Duration::from_secs(3600)).await.unwrap();

    daemon.kill();
    for key in ["seen", "set"] {
        assert!(client.refund("tokens", key, 1).await.is_err());
        assert_eq!(client.check(&tokens(key, 1).plan("gold")).await.unwrap().reason.as_deref(), Some("banned"));
        assert!(client.reset("tokens", key).await.is_err());
        assert!(client.check(&tokens(key, 1)).await.unwrap().allowed);
    }
}

#[tokio::test]
async fn a_denial_stays_for_the_same_terms_until_a_refund() {
    let client = after(&[tokens("ann", 900), tokens("ann", 200)]).await;
    let allows = async |check| client.check(&check).await.unwrap().allowed;

    assert_eq!(passed(&client, tokens("ann", 200)).await + passed(&client, tokens("ann", 300)).await, 0);
    assert!(allows(tokens("ann", 100)).await && allows(tokens("ann", 200).plan("gold")).await);

    assert!(client.refund("tokens", "ann", 100).await.is_err());
    assert_eq!(passed(&client, tokens("ann", 50)).await, 2);
}

#[tokio::test]
async fn a_denied_batch_takes_nothing_and_tokens_come_back() {
    let client = after(&[tokens("a", 1)]).await;
    assert!(!client.checks(&[tokens("ann", 600), tokens("ann", 600)], Mode::All).await.unwrap().allowed);
    assert_eq!(passed(&client, tokens("ann", 500)).await, 2);

    let check = Check::new(rule("1/200ms"), "ann");
    for allowed in [false, true] {
        until("the decision changes", async || client.check(&check).await.unwrap().allowed == allowed).await;
    }
}

#[tokio::test]
async fn a_charge_counts_once() {
    let mut daemon = Daemon::with_limits();
    let client = daemon.client().unavailable(Unavailable::Local);
    client.charge(rule("9/d"), "ann", 2).await.unwrap();

    daemon.kill();
    for _ in 0..3 {
        assert!(client.charge_once(rule("9/d"), "ann", 3, "job").await.is_err());
    }
    assert_eq!(passed(&client, Check::new(rule("9/d"), "ann")).await, 4);
}

//! Tests customers, scheduled changes, and the rows that an invoice needs.

use std::time::Duration;

use spillgate_client::{Check, Customer, CustomerChange, Error, KeySettings, NewUsage, ScheduledChange, UsageQuery};
use spillgate_client_tests::{Daemon, Relay, until};

const LATER: &str = "2040-01-01T00:00:00Z";

fn plan(name: &str) -> CustomerChange {
    CustomerChange { plan: Some(name.into()), ..CustomerChange::default() }
}

fn free_from(time: &str) -> Option<ScheduledChange> {
    Some(ScheduledChange { from: time.into(), plan: Some("free".into()), ..ScheduledChange::default() })
}

fn capacities(customer: &Customer) -> Vec<u64> {
    customer.limits.iter().map(|limit| limit.capacity.unwrap()).collect()
}

#[tokio::test]
async fn the_plan_of_any_customer_is_set_read_and_removed_under_all_limits() {
    let daemon = Daemon::with_customers();
    let client = daemon.client().prefix("shop:");
    for key in ["a/b?c#d %41+ü", ".."] {
        let change = CustomerChange { timezone: Some("Asia/Tokyo".into()), ..plan("pro") };
        let changed = client.update_customer(key, &change, &[]).await.unwrap();
        assert_eq!((&*changed.key, &changed.plan, capacities(&changed)), (key, &change.plan, vec![3, 900]));

        client.check(&Check::new("quota", key).cost(30)).await.unwrap();
        let quota = &client.customer(key).await.unwrap().limits[1];
        assert_eq!((quota.remaining, quota.included), (Some(870), Some(500)));

        let removed = client.update_customer(key, &CustomerChange::default(), &["plan"]).await.unwrap();
        assert_eq!((capacities(&removed), removed.plan, removed.timezone), (vec![1, 100], None, change.timezone));
    }
    assert!(matches!(client.update_customer("acme", &plan("lead"), &[]).await, Err(Error::Refused { .. })));

    let secret = format!("{:?}", client.customer("sk/live+SECRET-0123456789abcdef").await.unwrap());
    assert!(!secret.contains("SECRET"), "{secret}");
}

#[tokio::test]
async fn a_downgrade_and_the_end_of_a_trial_are_scheduled() {
    let daemon = Daemon::with_customers();
    let client = daemon.client();
    client.update_customer("acme", &plan("pro"), &[]).await.unwrap();
    let downgrade = CustomerChange { from: Some("period-end".into()), ..plan("free") };
    let Customer { scheduled, limits, .. } = client.update_customer("acme", &downgrade, &[]).await.unwrap();
    assert_eq!(scheduled, free_from(limits[1].resets_at.as_ref().unwrap()));

    client.update_customer("ann", &plan("free"), &[]).await.unwrap();
    let trial = CustomerChange { expires_at: Some(LATER.into()), ..plan("pro") };
    assert_eq!(client.update_customer("ann", &trial, &[]).await.unwrap().scheduled, free_from(LATER));
}

#[tokio::test]
async fn the_change_of_a_key_is_scheduled_copied_and_cancelled() {
    let daemon = Daemon::with_customers();
    let client = daemon.client();
    let pro = |key| KeySettings { plan: Some("pro".into()), ..KeySettings::new(key) };
    client.set_key("quota", &pro("ann")).await.unwrap();

    let downgrade = KeySettings { plan: Some("free".into()), from: Some(LATER.into()), ..KeySettings::new("ann") };
    let changed = client.update_key("quota", &downgrade, &[]).await.unwrap();
    let copy = client.set_key("quota", &KeySettings { key: "bob".into(), ..changed }).await.unwrap();
    assert_eq!(copy, KeySettings { scheduled: free_from(LATER), ..pro("bob") });
    assert_eq!(client.update_key("quota", &KeySettings::new("bob"), &["scheduled"]).await.unwrap(), pro("bob"));
}

#[tokio::test]
async fn a_row_has_the_overage_and_the_usage_of_each_plan() {
    let daemon = Daemon::with_customers();
    let client = daemon.client();
    let parts = [("free", 40), ("pro", 600)];
    for (name, cost) in parts {
        client.update_customer("acme", &plan(name), &[]).await.unwrap();
        client.check(&Check::new("quota", "acme").cost(cost)).await.unwrap();
    }

    let row = &client.usage_periods("quota", "acme").await.unwrap()[0];
    assert_eq!((row.included, row.overage), (Some(500), Some(140)));
    assert_eq!(Vec::from_iter(row.plans.iter().map(|part| (part.plan.as_deref().unwrap(), part.used))), parts);
}

#[tokio::test]
async fn the_client_waits_for_a_new_period_although_that_outlasts_the_default_timeout() {
    let daemon = Daemon::with_customers();
    let client = daemon.client().timeout(Duration::from_millis(100));
    client.update_customer("acme", &plan("free"), &[]).await.unwrap();
    client.raise_usage("quota", &NewUsage::new("acme", 40)).await.unwrap();

    client.update_customer("acme", &CustomerChange { starts: Some("now".into()), ..plan("pro") }, &[]).await.unwrap();
    client.raise_usage("quota", &NewUsage::new("acme", 5)).await.unwrap();
    let rows = client.usage_periods("quota", "acme").await.unwrap();
    let rows = Vec::from_iter(rows.iter().map(|row| (row.plan.as_deref().unwrap(), row.used)));
    assert_eq!(rows, [("pro", 5), ("free", 40)]);
}

#[tokio::test]
async fn a_change_whose_response_is_lost_is_not_repeated() {
    let daemon = Daemon::with_customers();
    let relay = Relay::to(&daemon, Duration::ZERO).await;
    relay.cut();

    let change = CustomerChange { starts: Some("now".into()), ..plan("pro") };
    assert!(matches!(relay.client().update_customer("acme", &change, &[]).await, Err(Error::Unavailable(_))));
    assert_eq!(relay.requests("PATCH"), [1]);
}

#[tokio::test]
async fn a_list_fails_if_some_of_its_rows_have_expired_unless_that_is_allowed() {
    let daemon = Daemon::with_customers();
    let client = daemon.client();
    client.check(&Check::new("short", "acme")).await.unwrap();

    let query = UsageQuery { ended_after: Some("2020-01-01T00:00:00Z".into()), ..UsageQuery::default() };
    until("the row has expired", async || client.list_usage("short", &query, None, 10).await.is_err()).await;
    let page = client.list_usage("short", &UsageQuery { allow_expired: true, ..query }, None, 10).await.unwrap();
    assert!(page.usage.is_empty());
}

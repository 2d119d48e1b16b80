//! Tests the usage under a metered limit.

use std::time::Duration;

use spillgate_client::{Check, Error, Leased, Mode, NewUsage, Periods, UsageQuery, UsageRaised, UsageSort};
use spillgate_client_tests::{Daemon, until};

#[tokio::test]
async fn the_usage_of_any_key_is_raised_topped_up_and_read() {
    let daemon = Daemon::with_limits();
    let client = daemon.client();
    for key in ["a/b?c#d %41+ü", "a/extra", &"x".repeat(2000)] {
        assert_eq!(client.raise_usage("quota", &NewUsage::new(key, 100)).await.unwrap().used, 100);
        assert_eq!(client.set_extra("quota", key, 50, None).await.unwrap().extra, 50);
        assert!(client.check(&Check::new("quota", key).cost(20)).await.unwrap().allowed);
        let rows = client.usage_periods("quota", key).await.unwrap();
        let rows: Vec<_> = rows.iter().map(|row| (row.used, row.capacity, row.extra, row.is_final)).collect();
        assert_eq!(rows, [(120, Some(100), 50, false)]);
    }
    assert!(matches!(client.usage_periods("tokens", "k").await, Err(Error::Refused { .. })));
}

#[tokio::test]
async fn many_keys_are_raised_and_listed() {
    let daemon = Daemon::with_limits();
    let client = daemon.client();
    let all = [
        NewUsage::new("a", 85),
        NewUsage::new("b", 10),
        NewUsage { plan: Some("gold".into()), ..NewUsage::new("c", 90) },
    ];
    assert_eq!(client.raise_usages("quota", &all).await.unwrap(), UsageRaised { raised: 3, unchanged: 0 });
    let keys = async |query: UsageQuery| {
        let (mut keys, mut after) = (String::new(), None);
        loop {
            let page = client.list_usage("quota", &query, after.as_deref(), 2).await.unwrap();
            keys.extend(page.usage.into_iter().map(|row| row.key));
            let Some(next) = page.next else { return keys };
            after = Some(next);
        }
    };
    assert_eq!(keys(UsageQuery { sort: Some(UsageSort::Used), ..UsageQuery::default() }).await, "cab");
    assert_eq!(keys(UsageQuery { min_percent: Some(80.0), ..UsageQuery::default() }).await, "a");
    let ended_after = Some("2020-01-01T00:00:00+01:00".to_owned());
    assert_eq!(keys(UsageQuery { period: Some(Periods::Previous), ended_after, ..UsageQuery::default() }).await, "");
}

#[tokio::test]
async fn a_list_fails_if_usage_is_missing_unless_that_is_allowed() {
    let daemon = Daemon::with_small_table();
    let client = daemon.client();
    for batch in 0..3 {
        let checks: Vec<_> = (0..1000).map(|n| Check::new("quota", &format!("{batch} {n}"))).collect();
        client.checks(&checks, Mode::Each).await.unwrap();
    }

    let listed = client.list_usage("quota", &UsageQuery::default(), None, 10).await;
    assert!(matches!(listed, Err(Error::Incomplete { forgotten_tokens: 1.., .. })), "{listed:?}");
    let query = UsageQuery { allow_incomplete: true, ..UsageQuery::default() };
    assert_eq!(client.list_usage("quota", &query, None, 10).await.unwrap().usage.len(), 10);
}

#[tokio::test]
async fn a_list_waits_for_final_rows_and_then_fails_unless_incomplete_ones_are_allowed() {
    let daemon = Daemon::with_customers();
    let client = daemon.client();
    let whole = UsageQuery { period: Some(Periods::All), ..UsageQuery::default() };
    let incomplete = UsageQuery { allow_incomplete: true, ..whole.clone() };
    let list = async |query: &UsageQuery| client.list_usage("seconds", query, None, 10).await;

    let leased = client.lease(Check::new("seconds", "acme").cost(3)).await.unwrap();
    let Leased::Granted(lease) = leased else { panic!("the lease is denied") };
    until("the period has ended", async || list(&incomplete).await.unwrap().pending).await;

    let error = list(&whole).await.unwrap_err();
    assert!(matches!(error, Error::Incomplete { pending: true, .. }), "{error:?}");
    assert!(error.to_string().contains("is not final"), "{error}");

    let settle_while_the_list_waits = async {
        tokio::time::sleep(Duration::from_millis(500)).await;
        lease.settle(2).await.unwrap();
    };
    let (page, ()) = tokio::join!(list(&whole), settle_while_the_list_waits);
    assert_eq!(page.unwrap().usage.last().map(|row| (row.used, row.is_final)), Some((2, true)));
}

//! Tests plans, settings for single keys, and bans.

use std::time::Duration;

use spillgate_client::{Check, Error, KeySettings, LeaseRequest, Leased, Mode};
use spillgate_client_tests::Daemon;

fn gold(key: &str) -> KeySettings {
    KeySettings { plan: Some("gold".into()), ..KeySettings::new(key) }
}

#[tokio::test]
async fn an_update_keeps_the_other_settings() {
    let daemon = Daemon::with_limits();
    let (client, ends) = (daemon.client(), Some("2040-01-01T00:00:00Z".to_owned()));
    let own = KeySettings { rate: Some("7/h".into()), expires_at: ends, ..KeySettings::new("k") };
    client.set_key("tokens", &own).await.unwrap();
    let later = KeySettings { expires_at: Some("2041-01-01T00:00:00Z".to_owned()), ..KeySettings::new("k") };
    assert_eq!(client.update_key("tokens", &later, &[]).await.unwrap().rate, own.rate);
    client.update_key("tokens", &KeySettings { plan: gold("k").plan, ..later }, &[]).await.unwrap();
    assert_eq!(client.update_key("tokens", &KeySettings::new("k"), &["expires_at"]).await.unwrap(), gold("k"));
}

#[tokio::test]
async fn a_charge_or_a_refund_with_an_idempotency_key_counts_once() {
    let daemon = Daemon::with_limits();
    let client = daemon.client();
    for _ in 0..2 {
        client.charge_once("tokens", "k", 30, "né \"1\"").await.unwrap();
        assert_eq!(client.refund_once("tokens", "k", 5, "back").await.unwrap().refunded, 5);
    }
    assert_eq!(client.reset("tokens", "k").await.unwrap().refunded, 25);
    for id in ["back", "a\r\nb: c"] {
        assert!(matches!(client.charge_once("tokens", "k", 1, id).await, Err(Error::Refused { .. })));
    }
}

#[tokio::test]
async fn settings_are_set_read_listed_and_deleted() {
    let daemon = Daemon::with_limits();
    let client = daemon.client();
    let capacity = async |check: Check| client.check(&check.cost(0)).await.unwrap().capacity;
    assert_eq!(capacity(Check::new("tokens", "k").plan("gold")).await, 5000);
    for key in ["a/b?c#d %41+ü", "..", &"x".repeat(2000)] {
        assert_eq!(client.key("tokens", key).await.unwrap(), None);
        assert_eq!(client.set_key("tokens", &gold(key)).await.unwrap(), gold(key));
        assert_eq!(client.key("tokens", key).await.unwrap(), Some(gold(key)));
        assert_eq!(capacity(Check::new("tokens", key)).await, 5000);
        client.delete_key("tokens", key).await.unwrap();
        assert_eq!(client.key("tokens", key).await.unwrap(), None);
    }
    assert!(matches!(client.key("token", "k").await, Err(Error::Refused { .. })));

    let all = ["a&n=1", "b+c", "c"].map(gold);
    let wrong = KeySettings { plan: Some("lead".into()), ..gold("d") };
    assert!(matches!(client.set_keys("tokens", &[gold("e"), wrong]).await, Err(Error::Refused { .. })));
    client.set_keys("tokens", &all).await.unwrap();
    let first = client.keys("tokens", None, 2).await.unwrap();
    let second = client.keys("tokens", first.next.as_deref(), 2).await.unwrap();
    let mut listed = [first.keys, second.keys].concat();
    listed.sort_by(|a, b| a.key.cmp(&b.key));
    assert_eq!((&listed[..], second.next), (&all[..], None));
}

#[tokio::test]
async fn a_ban_holds_until_it_is_lifted() {
    let daemon = Daemon::with_limits();
    let client = daemon.client();
    let reason = async || client.check(&Check::new("tokens", "a/b")).await.unwrap().reason;
    let ban = client.ban("tokens", "a/b", Duration::from_secs(3600)).await.unwrap();
    assert!((3_000_000..=3_601_000).contains(&ban.ends_in_ms), "{ban:?}");
    assert_eq!(reason().await.as_deref(), Some("banned"));
    assert_eq!(client.bans(None, None, 10).await.unwrap().bans[0].key, "a/b");
    assert!(client.bans(Some("jobs"), None, 10).await.unwrap().bans.is_empty());
    client.unban("tokens", "a/b").await.unwrap();
    assert_eq!(reason().await, None);
}

#[tokio::test]
async fn a_prefix_keeps_counts_settings_bans_and_idempotency_keys_apart() {
    let daemon = Daemon::with_limits();
    for prefix in ["shop:", "blög/", &"x".repeat(2000)] {
        let client = daemon.client().prefix(prefix);
        assert_eq!(client.set_key("quota", &gold("k")).await.unwrap(), gold("k"));
        for length in [5, 254, 255, 5, 254, 255] {
            client.charge_once("quota", "k", 1, &"o".repeat(length)).await.unwrap();
        }

        let request = LeaseRequest::from(Check::new("quota", "k").cost(600)).idempotency_key("job");
        let leases = [client.lease(request.clone()).await.unwrap(), client.lease(request).await.unwrap()];
        let [Leased::Granted(first), Leased::Granted(second)] = &leases else { panic!("{leases:?}") };
        assert_eq!(first.id(), second.id());

        let results = client.checks(&[Check::new("quota", "k")], Mode::Each).await.unwrap().results;
        assert_eq!((&*results[0].key, results[0].remaining), ("k", 296));
        assert_eq!(client.check(&Check::new("quota", &"k".repeat(1024))).await.unwrap().remaining, 99);

        client.ban("quota", "k", Duration::from_secs(3600)).await.unwrap();
        assert_eq!(client.bans(None, None, 10).await.unwrap().bans.len(), 1);
        assert_eq!(client.keys("quota", None, 10).await.unwrap().keys, [gold("k")]);
    }
    assert_eq!(daemon.client().usage_periods("quota", "shop:k").await.unwrap()[0].used, 604);
}

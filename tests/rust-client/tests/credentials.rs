//! Tests that no access token and no key that may be a credential reaches a log, an error or the output of `Debug`.

use std::time::Duration;

use axum::Router;
use axum::http::{StatusCode, Uri};
use spillgate_client::{Check, Client, Error, KeySettings, LeaseRequest, Leased, NewUsage, Unavailable, UsageQuery};
use spillgate_client_tests::{DEADLINE, Daemon, Log, TOKEN, until};
use tokio::net::TcpListener;

const KEY: &str = "sk/live+SECRET-0123456789abcdef";

fn assert_is_masked(text: &str) {
    assert!(text.contains("…cdef") && !text.contains("SECRET") && !text.contains(TOKEN.trim()), "{text}");
}

/// A client of a server that is no node. It responds with this status, and repeats the path.
async fn client_of_stranger(status: StatusCode) -> Client {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client = Client::new(&format!("http://{}", listener.local_addr().unwrap())).unwrap();
    let app = Router::new().fallback(async move |uri: Uri| (status, uri.to_string()));
    tokio::spawn(async { axum::serve(listener, app).await });
    client.timeout(DEADLINE)
}

#[tokio::test]
async fn the_output_of_debug_has_no_credential() {
    let daemon = Daemon::with_limits();
    let client = daemon.client().unavailable(Unavailable::default());
    let check = Check::new("quota", KEY);
    let other = Check::new("quota", &format!("z{KEY}"));
    client.check(&other).await.unwrap();

    for text in [
        format!("{check:?} {client:?}"),
        format!("{:?}", LeaseRequest::from(check.clone())),
        format!("{:?}", client.check(&check).await),
        format!("{:?}", client.lease(check.clone()).await),
        format!("{:?}", client.refund("quota", KEY, 1).await),
        format!("{:?}", client.list_usage("quota", &UsageQuery::default(), None, 1).await),
        format!("{:?}", client.ban("quota", KEY, Duration::from_secs(60)).await),
        format!("{:?}", KeySettings::new(KEY)),
        format!("{:?}", NewUsage::new(KEY, 1)),
    ] {
        assert_is_masked(&text);
    }
}

#[tokio::test]
async fn an_error_does_not_repeat_the_key_of_its_path() {
    for status in [StatusCode::NOT_FOUND, StatusCode::BAD_GATEWAY] {
        let client = client_of_stranger(status).await;
        assert_is_masked(&client.delete_key("quota", KEY).await.unwrap_err().to_string());
        assert_is_masked(&client.customer(KEY).await.unwrap_err().to_string());
        assert_is_masked(&client.unban("quota", KEY).await.unwrap_err().to_string());
        assert_is_masked(&client.set_extra("quota", KEY, 1, None).await.unwrap_err().to_string());
    }
}

#[tokio::test]
async fn a_settlement_that_is_given_up_has_a_masked_key() {
    Log::collect();
    let mut daemon = Daemon::with_limits();
    daemon.kill();

    let client = daemon.client().unavailable(Unavailable::Allow);
    let Ok(Leased::Granted(lease)) = client.lease(Check::new("tokens", KEY)).await else { panic!("it is denied") };
    lease.settle(5).await.unwrap();
    until("it is reported", async || !Log::lines("a settlement is given up").is_empty()).await;
    assert_is_masked(&Log::lines("").concat());
}

#[tokio::test]
async fn only_a_status_from_500_on_is_an_outage() {
    let check = Check::new("api", KEY);
    for status in [200, 204, 302, 403, 404, 429].map(|code| StatusCode::from_u16(code).unwrap()) {
        let client = client_of_stranger(status).await.unavailable(Unavailable::Allow);
        assert!(matches!(client.check(&check).await, Err(Error::Refused { .. })), "{status}");
        assert!(matches!(client.lease(check.clone()).await, Err(Error::Refused { .. })), "{status}");
    }
    assert!(client_of_stranger(StatusCode::BAD_GATEWAY).await.check(&check).await.unwrap().allowed);
}

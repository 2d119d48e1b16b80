//! Tests a client with several addresses.

use std::time::Duration;

use spillgate_client::{Check, Client, Leased, Unavailable};
use spillgate_client_tests::{Daemon, Relay, TOKEN, left, until};

fn client_of(urls: &[&str]) -> Client {
    Client::with_urls(urls).unwrap().token(TOKEN).timeout(Duration::from_secs(2))
}

async fn passed(client: &Client, key: &str, checks: usize) -> usize {
    let mut passed = 0;
    for _ in 0..checks {
        passed += usize::from(client.check(&Check::new("login", key)).await.unwrap().allowed);
    }
    passed
}

/// `under_way` is how many checks the fault may leave undecided.
async fn assert_fails_over(fault: impl FnOnce(&mut Daemon), under_way: u64) {
    let mut nodes = Daemon::cluster("login=7/d").await;
    let client = client_of(&[&nodes[0].url, &nodes[1].url, &nodes[2].url]);
    client.charge("login", "k", 100).await.unwrap();
    let peek = Check::new("login", "k").cost(0);
    until("the next node knows", async || !nodes[1].client().check(&peek).await.unwrap().allowed).await;

    fault(&mut nodes[0]);
    assert_eq!(passed(&client, "k", 40).await as u64, client.unavailable_count());
    assert!(client.unavailable_count() <= under_way);

    let whole = Check::new("login", "ann").cost(7);
    until("a new user has the whole limit", async || client.check(&whole).await.unwrap().reason.is_none()).await;
}

#[tokio::test]
async fn a_killed_node_is_replaced_by_the_next() {
    assert_fails_over(Daemon::kill, 1).await;
}

#[tokio::test]
async fn a_hung_node_is_replaced_by_the_next() {
    assert_fails_over(|node| node.hang(), 1).await;
}

#[tokio::test]
async fn a_drained_node_is_replaced_by_the_next() {
    assert_fails_over(|node| node.drain(), 0).await;
}

#[tokio::test]
async fn the_client_returns_to_a_ready_node_and_a_lease_stays_with_its_own() {
    let first = Daemon::start("tokens=1/d:5");
    let second = Daemon::with_limits();
    let client = client_of(&[&first.url, &second.url]).unavailable(Unavailable::Error);
    first.drain();
    let Ok(Leased::Granted(lease)) = client.lease(Check::new("tokens", "k").cost(100)).await else {
        panic!("no lease")
    };

    first.ask("DELETE /v1/drain");
    until("the first node decides", async || left(&client, "tokens").await == 5).await;
    lease.settle(30).await.unwrap();
    assert_eq!(left(&second.client(), "tokens").await, 970);
}

#[tokio::test]
async fn a_node_that_closes_its_connections_is_left_but_still_gets_its_settlements() {
    let first = Daemon::with_limits();
    let second = Daemon::start("tokens=1/d:5");
    let client = client_of(&[&first.url, &second.url]).unavailable(Unavailable::Error);
    let Ok(Leased::Granted(lease)) = client.lease(Check::new("tokens", "k").cost(100)).await else {
        panic!("no lease")
    };

    first.drain();
    until("charges move on", async || client.charge("tokens", "other", 1).await.unwrap().capacity == 5).await;
    lease.settle(30).await.unwrap();
}

#[tokio::test]
async fn a_charge_whose_response_is_lost_goes_to_no_other_address() {
    let daemon = Daemon::with_limits();
    let relay = Relay::to(&daemon, Duration::ZERO).await;
    let client = client_of(&[&relay.url, &daemon.url]);

    relay.cut();
    assert!(client.charge("tokens", "k", 10).await.is_err());
    assert_eq!(left(&client, "tokens").await, 990);
}

#[tokio::test]
async fn the_token_in_a_url_is_sent_and_never_shown() {
    let daemon = Daemon::with_limits();
    let client = Client::new(&format!("http://:secret@{}", daemon.address())).unwrap().timeout(Duration::from_secs(30));
    assert_eq!(left(&client, "tokens").await, 1000);

    let error = Client::new("ftp://:secret@host").unwrap_err();
    assert!(!format!("{client:?} {error}").contains("secret"));
}

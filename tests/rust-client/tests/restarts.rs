//! Tests the client with a node that has no share, or has closed its connections.

use std::time::Duration;

use futures_util::future::join_all;
use spillgate_client::{Check, Client, Decision, Error, Leased, Mode, Unavailable};
use spillgate_client_tests::{Daemon, TOKEN, until};
use tokio::time::{sleep, timeout};

const API: &str = "api=5/d";
/// How long a node is silent during a restart. That is three times the default timeout.
const PAUSE: Duration = Duration::from_millis(300);

fn client_of(nodes: &[&Daemon]) -> Client {
    Client::with_urls(nodes.iter().map(|node| &node.url)).unwrap().token(TOKEN).timeout(Duration::from_secs(30))
}

async fn check(client: &Client, key: &str) -> Decision {
    client.check(&Check::new("api", key)).await.unwrap()
}

/// A client with the default timeout, for which the node has decided a check.
async fn connected(node: &Daemon) -> Client {
    let client = Client::new(&node.url).unwrap().token(TOKEN);
    until("the node decides", async || check(&client, "other").await.reason.is_none()).await;
    client
}

/// Asserts that the node decides a first check once, although it is silent for [`PAUSE`].
async fn assert_outlasts_pause(node: &Daemon, client: &Client, check: &Check) {
    node.hang();
    let (decision, ()) = tokio::join!(client.check(check), async {
        sleep(PAUSE).await;
        node.resume();
    });

    let decision = decision.unwrap();
    assert_eq!((decision.reason, decision.remaining), (None, 4));
}

#[tokio::test]
async fn a_node_without_a_share_keeps_the_limit_for_all_clients() {
    for unavailable in [Unavailable::Local, Unavailable::Allow] {
        let [first, mut dead, last] = [API; 3].map(Daemon::without_share);
        dead.kill();
        let clients = [&[&first][..], &[&first, &dead, &last]].map(|nodes| client_of(nodes).unavailable(unavailable));

        let mut passed = 0;
        for client in clients.iter().cycle().take(12) {
            passed += usize::from(check(client, "ann").await.allowed);
        }
        let burst = join_all((0..20).map(|_| check(&clients[1], "bob"))).await;
        assert_eq!((passed, burst.iter().filter(|decision| decision.allowed).count()), (5, 5));
        assert_eq!(clients.map(|client| client.unavailable_count()), [0, 0]);
        assert_eq!(check(&client_of(&[&last]), "ann").await.remaining, 4);
    }
}

#[tokio::test]
async fn batches_and_counts_are_decided_provisionally_but_leases_are_not() {
    let node = Daemon::without_share(API);
    let client = client_of(&[&node]);
    let two = Check::new("api", "ann").cost(2);
    assert_eq!(client.checks(&[two.clone(), two], Mode::All).await.unwrap().results[1].remaining, 1);
    assert_eq!(client.count("api", "ann", 2).await.unwrap().decision.reason.as_deref(), Some("over_limit"));

    let Ok(Leased::Denied(decision)) = client.lease(Check::new("api", "bob")).await else { panic!("no denial") };
    assert_eq!(decision.reason.as_deref(), Some("unavailable"));
}

#[tokio::test]
async fn no_provisional_decision_under_deny_or_error_or_while_another_node_decides() {
    let (node, ready) = (Daemon::without_share(API), Daemon::start(API));
    let denying = client_of(&[&node]).unavailable(Unavailable::Deny);
    assert_eq!(check(&denying, "ann").await.reason.as_deref(), Some("unavailable"));
    assert!(matches!(node.client().check(&Check::new("api", "ann")).await, Err(Error::Unavailable(_))));
    assert_eq!(check(&client_of(&[&node, &ready]), "ann").await.remaining, 4);

    assert_eq!(check(&client_of(&[&node]), "ann").await.remaining, 4);
}

#[tokio::test]
async fn a_check_that_a_node_may_have_counted_is_not_repeated() {
    let (waiting, hanging) = (Daemon::without_share(API), Daemon::start(API));
    hanging.hang();
    let client = client_of(&[&waiting, &hanging]).timeout(Duration::from_millis(500));
    assert_eq!(check(&client, "ann").await.reason.as_deref(), Some("unavailable"));
    assert_eq!(check(&client_of(&[&waiting]), "ann").await.remaining, 4);
}

#[tokio::test]
async fn a_provisional_check_does_not_wait_a_second_time() {
    let node = Daemon::without_share("api=1/3s");
    let client = client_of(&[&node]);
    assert!(check(&client, "ann").await.allowed);

    let decision = client.check(&Check::new("api", "ann").wait_ms(1600)).await.unwrap();
    assert_eq!(decision.reason.as_deref(), Some("over_limit"));
}

#[tokio::test]
async fn a_client_with_one_address_waits_a_second_after_a_close() {
    for wait_ms in [0, 1] {
        let node = Daemon::start(API);
        node.drain();
        let client = connected(&node).await;
        let check = Check::new("api", "ann").wait_ms(wait_ms);
        assert_outlasts_pause(&node, &client, &check).await;

        node.hang();
        let decision = timeout(Duration::from_secs(5), client.check(&check)).await.unwrap().unwrap();
        assert_eq!(decision.reason.as_deref(), Some("unavailable"));
    }
}

#[tokio::test]
async fn a_client_with_one_address_waits_after_the_close_of_an_idle_connection() {
    let mut node = Daemon::start(API);
    let client = connected(&node).await;
    node.kill();
    node.restart(API);
    assert_outlasts_pause(&node, &client, &Check::new("api", "ann")).await;
}

#[tokio::test]
async fn after_a_close_the_next_address_decides_until_the_node_is_ready() {
    let [mut first, second] = ["api=1/d", "api=2/d"].map(Daemon::start);
    let client = client_of(&[&first, &second]).unavailable(Unavailable::Error);
    check(&client, "ann").await;
    first.kill();
    first.restart("api=1/d");

    first.hang();
    for _ in 0..3 {
        assert_eq!(check(&client, "ann").await.capacity, 2);
    }
    first.resume();
    until("the first node decides", async || check(&client, "ann").await.capacity == 1).await;
}

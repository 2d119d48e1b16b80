//! Tests a client with several addresses.

use std::time::Duration;

use spillgate_client::{Check, Client, Error, Leased, Unavailable};
use spillgate_client_tests::{DEADLINE, Daemon, Log, Relay, TOKEN, left, until};
use tokio::task::JoinSet;
use tokio::time::timeout;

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
    let mut nodes = Daemon::cluster("login=7/30m").await;
    let client = client_of(&[&nodes[0].url, &nodes[1].url, &nodes[2].url]).unavailable(Unavailable::Allow);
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
    until("the second node decides", async || left(&client, "tokens").await == 1000).await;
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

    for url in ["ftp://:secret@host", "http://host/?token=secret", "http://host#secret"] {
        let error = Client::new(url).unwrap_err();
        assert!(!format!("{client:?} {error}").contains("secret"), "{url}");
    }
}

/// Returns a function for the lines that name the node from now on. An earlier test may have had its port.
fn log_of(node: &Daemon) -> impl Fn() -> Vec<String> + use<> {
    Log::collect();
    let name = format!("url={:?}", node.url);
    let earlier = Log::lines(&name).len();
    move || Log::lines(&name).split_off(earlier)
}

#[tokio::test]
async fn the_log_has_each_node_that_is_left_and_each_return() {
    let [first, mut second, third] = ["api=1/d", "api=2/d", "api=3/d"].map(Daemon::start);
    let logs = [(log_of(&first), "not ready"), (log_of(&second), "cannot connect")];
    let client = client_of(&[&first.url, &second.url, &third.url]).unavailable(Unavailable::Error);

    first.drain();
    second.kill();
    until("the third node decides", async || left(&client, "api").await == 3).await;
    second.restart("api=2/d");
    until("the second node decides", async || left(&client, "api").await == 2).await;
    first.ask("DELETE /v1/drain");
    until("the first node decides", async || left(&client, "api").await == 1).await;

    for (log, cause) in logs {
        let lines = log();
        assert!(
            matches!(&lines[..], [left, back] if left.contains(cause) && back.contains("ready again")),
            "{lines:?}"
        );
    }
}

/// Makes a call of each kind. Returns how many have failed with status 401.
async fn rejected_calls(client: &Client) -> usize {
    let check = Check::new("tokens", "k");
    let errors = [
        client.check(&check).await.err(),
        client.check(&check.clone().wait_ms(1)).await.err(),
        client.charge("tokens", "k", 1).await.err(),
        client.lease(check).await.err(),
    ];
    errors.iter().filter(|error| matches!(error, Some(Error::Refused { status, .. }) if *status == 401)).count()
}

#[tokio::test]
async fn a_later_node_that_rejects_the_token_is_skipped_and_causes_no_outage() {
    let [mut first, second, mut third] = [Daemon::with_limits(), Daemon::with_other_token(), Daemon::with_limits()];
    let log = log_of(&second);
    let client = client_of(&[&first.url, &second.url, &third.url]);
    assert_eq!(rejected_calls(&client_of(&[&second.url, &third.url])).await, 4);

    first.kill();
    assert_eq!(rejected_calls(&client).await, 0);
    assert_eq!(left(&client, "tokens").await, 996);

    let (rejecting, lacking_the_limit) = (Daemon::with_other_token(), Daemon::without_share("other=1/h"));
    let undecided = client_of(&[&first.url, &rejecting.url, &lacking_the_limit.url]);
    assert!(matches!(undecided.check(&Check::new("tokens", "k")).await, Err(Error::Refused { .. })));
    third.kill();
    assert_eq!((rejected_calls(&client).await, client.unavailable_count()), (4, 0));
    assert!(matches!(&log()[..], [line] if line.contains("ERROR") && line.contains("rejects the access token")));
}

#[tokio::test]
async fn a_lease_that_may_wait_notices_a_hang_and_goes_to_no_other_node() {
    let [first, second] = [Daemon::with_limits(), Daemon::with_limits()];
    let log = log_of(&first);
    let client =
        client_of(&[&first.url, &second.url]).timeout(Duration::from_millis(600)).unavailable(Unavailable::Allow);
    let job = || client.lease(Check::new("jobs", "k").wait_ms(60_000));
    first.hang();

    assert!(matches!(timeout(DEADLINE, job()).await, Ok(Ok(Leased::Granted(lease))) if lease.id().is_none()));
    assert!(log()[0].contains("timeout after 600ms"), "{:?}", log());
    assert!(matches!(job().await, Ok(Leased::Granted(lease)) if lease.decision().remaining == 1));
}

#[tokio::test]
async fn checks_stay_in_the_queue_while_probes_succeed_and_notice_a_later_hang() {
    let daemon = Daemon::start("api=1/m");
    let relay = Relay::to(&daemon, Duration::ZERO).await;
    let client = relay.client().timeout(Duration::from_millis(600));
    let mut checks = JoinSet::new();
    for key in ('a'..='h').map(String::from) {
        daemon.client().charge("api", &key, 1).await.unwrap();
        let client = client.clone();
        checks.spawn(async move { client.check(&Check::new("api", &key).wait_ms(60_000)).await.unwrap_err() });
    }

    let probes = || relay.requests("GET /healthz").len();
    until("the first probe has succeeded", async || probes() >= 2).await;
    assert!(checks.try_join_next().is_none() && probes() < 8);

    daemon.hang();
    for error in timeout(DEADLINE, checks.join_all()).await.unwrap() {
        assert!(error.to_string().contains("timeout after 2s"), "{error}");
    }
}

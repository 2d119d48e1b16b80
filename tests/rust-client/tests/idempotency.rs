//! Tests checks and batches with an idempotency key.

use spillgate_client::{Check, Client, Error, Mode, Unavailable};
use spillgate_client_tests::{DEADLINE, Daemon, TOKEN, left, until};

const LIMIT: &str = "api=10/50 years";

fn both() -> [Check; 2] {
    [Check::new("api", "other"), Check::new("api", "k")]
}

#[tokio::test]
async fn checks_that_are_made_at_once_keep_their_own_idempotency_keys() {
    let daemon = Daemon::start(LIMIT);
    let check = Check::new("api", "k");
    let long = "x".repeat(255);
    for prefix in ["", "shop:", "blog:"] {
        let client = daemon.client().prefix(prefix);
        let once = |id| client.check_once(&check, id);
        let decisions = tokio::try_join!(once("a"), once("a"), once(&long), once(&long), client.check(&check)).unwrap();
        assert!(<[_; 5]>::from(decisions).iter().all(|decision| decision.allowed));
        assert_eq!(left(&client, "api").await, 7, "{prefix}");

        for id in ["a", ""] {
            assert!(matches!(client.check_once(&check.clone().cost(2), id).await, Err(Error::Refused { .. })));
        }
    }
}

#[tokio::test]
async fn a_batch_counts_once() {
    let daemon = Daemon::start(LIMIT);
    let client = daemon.client().prefix("shop:");
    for id in ["job", "job", "other"] {
        assert!(client.checks_once(&both(), Mode::All, id).await.unwrap().allowed);
    }
    assert_eq!(left(&client, "api").await, 8);
}

#[tokio::test]
async fn the_process_counts_a_check_or_a_batch_once() {
    let mut daemon = Daemon::start(LIMIT);
    let client = daemon.client().unavailable(Unavailable::Local);
    left(&client, "api").await;
    daemon.kill();

    for _ in 0..2 {
        assert!(client.checks_once(&both(), Mode::All, "job").await.unwrap().allowed);
    }
    assert_eq!(left(&client, "api").await, 9);

    let [other, own] = both().map(|check| check.cost(9));
    for (id, allowed) in [("a", true), ("a", true), ("b", false), ("b", false)] {
        assert_eq!(client.check_once(&other, id).await.unwrap().allowed, allowed, "{id}");
    }
    client.check_once(&own, "a").await.unwrap();
    assert_eq!(left(&client, "api").await, 0, "another key does not share the grant");
}

#[tokio::test]
async fn a_batch_leaves_a_node_that_stops_only_as_a_whole_and_with_its_key() {
    for (mode, moves) in [(Mode::Each, false), (Mode::All, true)] {
        let [first, second] = [Daemon::start(LIMIT), Daemon::start(LIMIT)];
        let client = Client::with_urls([&first.url, &second.url]).unwrap().token(TOKEN).timeout(DEADLINE);
        client.check(&Check::new("api", "k").cost(10)).await.unwrap();

        let batch = [Check::new("api", "other"), Check::new("api", "k").wait_ms(60_000)];
        let stopping = async {
            until("it waits", async || first.ask("GET /v1/keys/api/k").contains(r#""waiting":1"#)).await;
            first.stop();
        };
        let (decided, ()) = tokio::join!(client.checks_once(&batch, mode, "job"), stopping);
        assert_eq!(decided.unwrap().allowed, moves);
        assert_eq!(left(&second.client(), "api").await, 10 - i64::from(moves));

        assert!(second.client().checks_once(&batch, mode, "job").await.unwrap().allowed);
        assert_eq!(left(&second.client(), "api").await, 9);
    }
}

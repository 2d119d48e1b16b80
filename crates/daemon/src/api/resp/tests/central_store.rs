//! Tests with a store in place of the node. It gets every check, and the checks of a pipeline together.

use std::pin::Pin;

use parking_lot::Mutex;
use spillgate_core::decision::{Check, Decision, Reason};
use spillgate_core::internals::store::When;
use spillgate_core::node::Attempt;
use tokio::sync::Notify;

use super::*;
use crate::driver::{CentralStore, Driver, StoreDecisions};

/// Denies keys that begin with "no", leaves keys that begin with "own" to the node, and grants the rest.
#[derive(Default)]
struct Strict {
    /// Whether it waits for `replies` before it decides.
    slow: bool,
    replies: Notify,
    asked: Mutex<Vec<Vec<String>>>,
}

impl CentralStore for Strict {
    fn decide<'a>(
        &'a self,
        _: &'a Driver,
        checks: &'a [Check<'a>],
        _: &'a [Attempt],
        _: bool,
    ) -> Pin<Box<dyn Future<Output = StoreDecisions> + Send + 'a>> {
        Box::pin(async move {
            self.asked.lock().push(checks.iter().map(|c| c.key.to_owned()).collect());
            if self.slow {
                self.replies.notified().await;
            }

            let decide = |check: &Check<'_>| {
                let allowed = !check.key.starts_with("no");
                (!check.key.starts_with("own")).then_some(Decision {
                    allowed,
                    reason: (!allowed).then_some(Reason::OverLimit),
                    cost: check.cost,
                    capacity: 7,
                    remaining: 3,
                    used: 0,
                    retry_after: Nanos::from_millis(10),
                    reset_after: Nanos::from_secs(5),
                    delay: Nanos::ZERO,
                    confirm_wait: Nanos::ZERO,
                    has_tokens: false,
                    window: Nanos::from_secs(7),
                })
            };
            Ok(checks.iter().map(decide).collect())
        })
    }
}

fn with_store(store: &Arc<Strict>) -> Arc<Resp> {
    let resp = resp(Readiness::Ready, None);
    resp.api.driver.set_central_store(store.clone(), When::Always { join_timeout: Nanos::ZERO });
    assert!(resp.api.driver.node().store().unwrap().tick(resp.api.driver.now()).has_given_up);
    resp
}

#[tokio::test]
async fn a_pipeline_is_decided_together_and_answered_in_order() {
    let store = Arc::new(Strict::default());
    let mut client = Client::of(&with_store(&store));
    client
        .send(
            "THROTTLE yes 1 1 60\r\nPING one\r\nTHROTTLE no 1 1 60\r\nTHROTTLE own 4 1 60\r\nSPILLGATE.CHECK nowhere k\r\n\
             PING two\r\n",
        )
        .await;
    client.expect("*5\r\n:1\r\n:7\r\n:3\r\n:5\r\n:0\r\n$3\r\none\r\n").await;
    client.expect("*5\r\n:0\r\n:7\r\n:3\r\n:5\r\n:1\r\n").await;
    // the node decides what the store leaves to it, by the rule in the command
    client.expect("*5\r\n:1\r\n:4\r\n:3\r\n:60\r\n:0\r\n").await;
    client.expect("-ERR unknown limit \"nowhere\"").await;
    client.until("two\r\n").await;
    assert_eq!(*store.asked.lock(), [["yes", "no", "own"]]);
}

#[tokio::test]
async fn a_held_check_is_decided_again() {
    let store = Arc::new(Strict::default());
    let mut client = Client::of(&with_store(&store));
    client.send("SPILLGATE.CHECK api no WAIT 60\r\nPING end\r\n").await;
    client.until("end\r\n").await;
    let asked = store.asked.lock().clone();
    assert!(asked.len() >= 2 && asked.iter().all(|keys| keys == &["no"]), "{asked:?}");
}

#[tokio::test]
async fn the_node_decides_at_once_while_the_central_store_does_not() {
    let store = Arc::new(Strict::default());
    let resp = with_store(&store);
    let (mut client, limiter) = (Client::of(&resp), resp.api.driver.node().limiter());
    limiter.set_store_decides(false);
    client.ask("THROTTLE no 4 1 60", "*5\r\n:1\r\n:4\r\n:3\r\n:60\r\n:0\r\n").await;
    assert!(store.asked.lock().is_empty());
    limiter.set_store_decides(true);
    client.ask("THROTTLE no 4 1 60", "*5\r\n:0\r\n:7\r\n:3\r\n:5\r\n:1\r\n").await;
}

#[tokio::test]
async fn a_stopping_node_decides_the_check_for_which_it_has_given_up_its_store() {
    let store = Arc::new(Strict { slow: true, ..Strict::default() });
    let resp = with_store(&store);
    let mut client = Client::of(&resp);
    client.send("PING\r\nTHROTTLE yes 1 1 60\r\n").await;
    let asked = async {
        while store.asked.lock().is_empty() {
            tokio::task::yield_now().await;
        }
    };
    timeout(Duration::from_secs(10), asked).await.expect("nobody is asked");
    client.shutdown.send(true).unwrap();
    resp.api.driver.give_up_store();
    let rest = client.rest().await;
    assert!(rest.starts_with("+PONG\r\n*5\r\n:1\r\n:1\r\n:0\r\n"), "{rest}");
    client.ended().await;
}

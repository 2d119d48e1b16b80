//! Tests the dashboard's window of a key in a real browser.

use std::time::Duration;

use serde_json::json;
use spillgate_harness::browser::Browser;
use spillgate_harness::daemon::{Daemon, start_cluster, until};

use super::{FAULTS, wait};

const LIMITS: &str = "[[limit]]\nname = 'api'\nrate = '1000/s'\naccuracy = 'gossip'\n\
    [[limit]]\nname = 'monthly'\nrate = '1000/month'\nplan = [{ name = 'all', rate = 'unlimited' }]\n\
    [[limit]]\nname = 'open'\nrate = 'unlimited'\n";
/// The rows of the table of nodes, each as a list of texts.
const ROWS: &str =
    "[...document.querySelectorAll('#key-nodes tr')].map((tr) => [...tr.cells].map((td) => td.textContent))";

/// Opens the window of a key, and returns its text once that has `part`.
async fn open(browser: &mut Browser, daemon: &Daemon, fragment: &str, part: &str) -> String {
    browser.visit("about:blank").await;
    browser.visit(&format!("http://{}/#{fragment}", daemon.http)).await;

    let text = "document.querySelector('#key').innerText";
    wait(browser, &format!("{text}.includes({part:?})")).await;
    browser.evaluate(text).await.as_str().unwrap().to_owned()
}

#[tokio::test]
async fn the_window_has_all_grants_of_a_key_that_the_tables_drop_again_and_again() {
    let mut daemons = start_cluster(2, LIMITS).await;
    let mut browser = Browser::start().await;
    open(&mut browser, &daemons[0], "api/ann", "Tokens granted (all nodes)").await;

    for _ in 0..2 {
        for (daemon, cost) in daemons.iter().zip([10, 30]) {
            assert_eq!(daemon.check("ann", cost).await["allowed"], true);
        }
        until("the key is dropped", async || daemons[0].get("/v1/keys/api/ann").await["replicas"] == json!([])).await;
    }
    let rows =
        format!("{ROWS}.map(([node, rate, , granted, span]) => [node, rate > 0, granted, /^\\d+ s$/.test(span)])");
    wait(&mut browser, &format!("{rows}.join() === 'a (this),true,20,true,b,true,60,true'")).await;

    browser.resize(360, false).await;
    assert_eq!(browser.evaluate(FAULTS).await, json!([]));

    daemons[1].kill().await;
    wait(&mut browser, "document.querySelector('#key-coverage').textContent.includes('all nodes but b')").await;
}

#[tokio::test]
async fn the_window_tells_unlimited_and_unseen_keys_from_healthy_ones() {
    let daemons = start_cluster(2, LIMITS).await;
    let mut browser = Browser::start().await;
    let has_meter = "document.querySelector('#key-meter').offsetHeight > 0";

    for (limit, plan, used) in [("monthly", Some("all"), true), ("open", None, false)] {
        let check = json!({"limit": limit, "key": "acme", "plan": plan, "cost": 500});
        daemons[0].client().post("/v1/check", &check, Duration::from_secs(5)).await.unwrap();
        let text = open(&mut browser, &daemons[0], &format!("{limit}/acme"), "This key is unlimited.").await;
        assert!(!text.contains("tokens left") && !text.contains(",000,000") && !text.contains("No request"), "{text}");
        assert!(!text.contains("bounded"), "{text}");
        assert_eq!(text.contains(" used."), used, "{text}");
        assert_eq!(browser.evaluate(has_meter).await, false);
    }

    let text = open(&mut browser, &daemons[0], "api/anm", "No request for this key is known (last ").await;
    assert!(!text.contains("tokens left"), "{text}");
    assert_eq!(browser.evaluate(has_meter).await, false);

    // only another node has seen this key, and it has all its tokens again
    daemons[1].check("ann", 1).await;
    let text = open(&mut browser, &daemons[0], "api/ann", "1,000 of 1,000 tokens left").await;
    assert!(!text.contains("No request"), "{text}");
    assert_eq!(browser.evaluate(has_meter).await, true);

    open(&mut browser, &daemons[0], "keys", "").await;
    wait(&mut browser, "document.querySelector('#busy-title').textContent.includes('last 15 s, at this node')").await;
}

#[tokio::test]
async fn a_key_is_not_called_idle_while_a_node_is_missing() {
    let mut daemons = start_cluster(2, LIMITS).await;
    let mut browser = Browser::start().await;
    open(&mut browser, &daemons[0], "open/ann", "all nodes). It is idle, or misspelled.").await;

    daemons[1].try_check(json!({"limit": "open", "key": "ann"})).await;
    daemons[1].kill().await;
    let text = open(&mut browser, &daemons[0], "open/ann", "all nodes but b). Other nodes may have had some.").await;
    assert!(!text.contains("idle"), "{text}");
}

#[tokio::test]
async fn a_key_is_not_called_idle_while_a_node_has_too_many_keys_to_count() {
    let daemons = start_cluster(2, LIMITS).await;
    // long keys use up the room for counts sooner
    let mut keys = (0..).map(|n| json!({"limit": "open", "key": format!("{n:0200}")}));
    until("b has lost counts", async || {
        for _ in 0..20 {
            let checks = Vec::from_iter(keys.by_ref().take(64));
            daemons[1].post("/v1/checks", json!({ "checks": checks })).await.unwrap();
        }
        daemons[1].get("/v1/top?n=1").await["lower_bounds"] == true
    })
    .await;

    let mut browser = Browser::start().await;
    for daemon in &daemons {
        let text = open(&mut browser, daemon, "api/ann", "There were too many keys to count all").await;
        assert!(!text.contains("idle"), "{text}");
    }
}

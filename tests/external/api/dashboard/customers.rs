//! The window of a key shows it under all limits that have plans.

use std::sync::Arc;

use serde_json::{Value, json};
use spillgate_harness::browser::Browser;
use spillgate_harness::daemon::{Daemon, Setup};
use spillgate_harness::mount::{Mount, TOKENS};
use tempfile::TempDir;

use super::{DATE, FAULTS, LIMITS, WIDTHS, open, reads, says, shows, sign_in, single, text, wait};

const PLANS: &str = "[[limit]]\nname = 'calls'\nrate = '100/100 years'\nsecret = true\n\
    plan = [{ name = 'pro', rate = '90M/100 years', included = 10_000_000 }, { name = 'free' }]\n\
    [[limit]]\nname = 'speed'\nrate = '5/s'\nplan = [{ name = 'pro', rate = 'unlimited' }, { name = 'free' }]\n\
    [[limit]]\nname = 'logins'\nrate = '7/h'\n";
/// A key with markup, and with the characters that divide a URL.
const KEY: &str = "<img src=x>/../a?b#c%41";
const ENCODED: &str = "%3Cimg%20src%3Dx%3E%2F..%2Fa%3Fb%23c%2541";

/// Lets the requests for customers fail while `isBroken` is true.
const BREAK_REQUESTS: &str = "{
    const original = fetch;
    window.isBroken = true;
    window.fetch = async (path, options) => isBroken && path.startsWith('v1/customers/')
        ? Response.json({ detail: 'the <b>store</b> is down' }, { status: 503 })
        : original(path, options);
    true
}";

async fn look_up(browser: &mut Browser, fragment: &str) {
    browser.evaluate(&format!("location.hash = '{fragment}'")).await;
}

async fn send_as_admin(daemon: &Daemon, method: &str, path: &str, body: Value) {
    let headers = [("authorization", "Bearer admin"), ("content-type", "application/json")];
    let response = daemon.connect().await.ask(method, path, &headers, body.to_string().as_bytes()).await;
    assert_eq!(response.status, 200, "{}", response.text());
}

#[tokio::test]
async fn a_read_only_token_sees_a_secret_key_under_all_limits_that_have_plans() {
    let directory = Arc::new(TempDir::new().unwrap());
    let _mount = Mount::new(directory.path());
    let daemon = Daemon::start(&directory, Setup { http: TOKENS.to_owned(), ..Setup::single(PLANS) }).await;

    let change = async |body| send_as_admin(&daemon, "PATCH", &format!("/v1/customers/{ENCODED}"), body).await;
    change(json!({"plan": "pro"})).await;
    change(json!({"plan": "free", "from": "period-end"})).await;
    send_as_admin(&daemon, "POST", "/v1/check", json!({"limit": "calls", "key": KEY, "cost": 12_345_678})).await;

    let mut browser = open(&daemon, "").await;
    sign_in(&mut browser, "read").await;
    wait(&mut browser, &shows("overview")).await;

    let calls = format!(r"calls\tpro\t12,345,678\t90,000,000\t77,654,322\t10,000,000\t{DATE}");
    let rows = format!(r"^{calls}\nspeed\tpro\t0\tunlimited\tunlimited\t–\t–\s*$");
    for limit in ["logins", "(any)", "calls"] {
        look_up(&mut browser, &format!("#{limit}/{ENCODED}")).await;
        wait(&mut browser, &format!("document.querySelector('#key-limit').innerText.startsWith('limit {limit}')"))
            .await;
        says(&mut browser, "#customer-list", &rows).await;
    }
    says(&mut browser, "#customer-plan", &format!(r"^Plan pro\. From {DATE} \S+: plan free\.$")).await;
    assert_eq!(text(&mut browser, "#key-title").await, KEY);
    assert_eq!(browser.evaluate("document.images.length").await, 0);

    for (width, dark) in WIDTHS.into_iter().flat_map(|width| [(width, false), (width, true)]) {
        browser.resize(width, dark).await;
        assert_eq!(browser.evaluate(FAULTS).await, json!([]), "{width} px, dark: {dark}");
    }

    // the open window follows a change
    change(json!({"plan": "free"})).await;
    says(&mut browser, "#customer-plan", r"^Plan free\.$").await;
    change(json!({"expires_at": "2099-06-15T00:00:00Z"})).await;
    says(&mut browser, "#customer-plan", r"^Plan free\. The settings expire on Jun 1\d, 2099").await;

    look_up(&mut browser, "#calls/nobody").await;
    says(&mut browser, "#customer", r"No plan is stored\.[^]*\ncalls\t–\t0\t100\t100\t100\t").await;
    browser.close().await;
}

#[tokio::test]
async fn a_failed_request_for_a_customer_leaves_the_rest_of_the_window() {
    let daemon = single(PLANS).await;
    let mut browser = open(&daemon, "#logins/acme").await;
    says(&mut browser, "#customer-list", "^calls").await;

    browser.evaluate(BREAK_REQUESTS).await;
    let alone = r"^Under all limits that have plans\s+These figures are missing: the <b>store<\/b> is down\s*$";
    reads(&mut browser, "#customer", alone).await;
    assert!(text(&mut browser, "#key").await.contains("Its next request would find 7 tokens."));

    browser.evaluate("isBroken = false").await;
    says(&mut browser, "#customer", r"have plans\s+No plan is stored\.[^]*\ncalls").await;

    look_up(&mut browser, "#(any)/..").await;
    says(&mut browser, "#customer-problem", "A browser can't ask for this key").await;
    browser.close().await;
}

#[tokio::test]
async fn without_plans_the_window_has_no_customer() {
    let daemon = single(LIMITS).await;
    let mut browser = open(&daemon, "#api/acme").await;
    says(&mut browser, "#key-level", "20 tokens").await;

    assert_eq!(browser.evaluate("document.querySelector('#customer').offsetHeight").await, 0);
    assert!(!browser.requested().iter().any(|url| url.contains("v1/customers")));
    browser.close().await;
}

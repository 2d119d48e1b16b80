//! Tests the dashboard in a real browser, with running nodes.

mod access;
mod addresses;
mod customers;
mod figures;
mod journals;
mod keys;
mod texts;
mod usage;
mod views;

use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use spillgate_harness::browser::Browser;
use spillgate_harness::daemon::{Daemon, Setup, until};
use tempfile::TempDir;
use tokio::task::JoinSet;

const LIMITS: &str = "[[limit]]\nname = 'api'\nrate = '20/s'\n[[limit]]\nname = 'per-user'\nrate = '1/h'\n\
    [[limit]]\nname = 'idle'\nrate = '1/s'\n";
/// A key chosen by a hostile client.
const HOSTILE: &str = "<img src=x onerror=\"document.title='broken'\">";
/// A time with its date, in the browser's locale.
const DATE: &str = r"\w+ \d+, \d{4}, [\d:]+\s\w+";
/// Widths of windows in pixels: a phone, a tablet and a desktop screen.
const WIDTHS: [u32; 3] = [360, 820, 1440];
const VIEWS: [&str; 7] = ["overview", "limits", "usage", "keys", "leases", "nodes", "changes"];
/// Finds what can't be read in the page as it is laid out: content wider than the window, a word that a table has broken,
/// a value that it has cut, or text with too little contrast (WCAG 2, 1.4.3).
const FAULTS: &str = include_str!("dashboard/faults.js");

async fn single(limits: &str) -> Daemon {
    Daemon::start(&Arc::new(TempDir::new().unwrap()), Setup::single(limits)).await
}

/// Requests tokens from each node again and again, until dropped.
fn load(daemons: &[Daemon]) -> JoinSet<()> {
    let mut asking = JoinSet::new();
    for daemon in daemons {
        let client = daemon.client();
        asking.spawn(async move {
            let check = |limit: &str, key: &str| json!({"limit": limit, "key": key});
            let batch =
                json!({"checks": [check("api", "all"), check("per-user", HOSTILE), check("per-user", "user:1")]});
            loop {
                // one of the nodes is stopped
                let _ = client.post("/v1/checks", &batch, Duration::from_secs(5)).await;
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        });
    }
    asking
}

async fn wait(browser: &mut Browser, condition: &str) {
    until(condition, async || browser.evaluate(condition).await == true).await;
}

/// Waits until the text of an element matches a regular expression.
async fn says(browser: &mut Browser, selector: &str, pattern: &str) {
    wait(browser, &format!("/{pattern}/.test(document.querySelector({selector:?})?.innerText ?? '')")).await;
}

/// Like [`says`], on a phone and on a desktop screen. The page must be readable on both.
async fn reads(browser: &mut Browser, selector: &str, pattern: &str) {
    for width in [WIDTHS[0], WIDTHS[2]] {
        browser.resize(width, false).await;
        says(browser, selector, pattern).await;
        assert_eq!(browser.evaluate(FAULTS).await, json!([]), "{selector}, {width} px");
    }
}

/// A condition: only this view is shown, it has its figures, and the navigation marks it.
fn shows(view: &str) -> String {
    format!(
        "[...document.querySelectorAll('.view')].filter((v) => v.offsetHeight > 0).map((v) => v.id).join() === '{view}' \
         && !document.querySelector('#{view}[aria-busy]') && document.querySelector('nav [aria-current]').hash === '#{view}'"
    )
}

/// Starts a browser as wide as a laptop's, and loads the page with that fragment.
async fn open(daemon: &Daemon, fragment: &str) -> Browser {
    let mut browser = Browser::start().await;
    browser.resize(1366, false).await;
    browser.visit(&format!("http://{}/{fragment}", daemon.http)).await;
    browser
}

/// Follows a link of the navigation.
async fn go(browser: &mut Browser, view: &str) {
    browser.evaluate(&format!("document.querySelector('nav [href=\"#{view}\"]').click()")).await;
    wait(browser, &shows(view)).await;
}

/// The text of an element.
async fn text(browser: &mut Browser, selector: &str) -> String {
    let text = browser.evaluate(&format!("document.querySelector({selector:?})?.innerText ?? ''")).await;
    text.as_str().unwrap_or_default().to_owned()
}

/// Waits until the page asks for an access token, and enters this one.
async fn sign_in(browser: &mut Browser, token: &str) {
    wait(browser, "!document.querySelector('#sign-in').hidden").await;
    browser.evaluate(&format!("document.querySelector('#token').value = '{token}'")).await;
    browser.evaluate("document.querySelector('#sign-in button').click()").await;
}

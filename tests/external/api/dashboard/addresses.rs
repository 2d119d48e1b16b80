//! Each view and each key has a URL.

use spillgate_harness::browser::Browser;

use super::{LIMITS, VIEWS, go, open, shows, single, wait};

#[tokio::test]
async fn each_view_has_a_url_and_asks_only_for_what_it_shows() {
    let daemon = single(LIMITS).await;
    let mut browser = Browser::start().await;
    // released versions have one page, on which links can name these ids
    let released = [("", "overview"), ("#holders", "leases"), ("#bans", "leases"), ("#keys-title", "keys")];
    let others = [("#nodes-title", "nodes"), ("#unknown", "overview"), ("#%/%", "overview")];
    let all = VIEWS.map(|view| (format!("#{view}"), view)).into_iter();
    for (fragment, view) in all.chain(released.into_iter().chain(others).map(|(id, view)| (id.to_owned(), view))) {
        // another fragment alone loads nothing
        browser.visit("about:blank").await;
        browser.visit(&format!("http://{}/{fragment}", daemon.http)).await;
        wait(&mut browser, &shows(view)).await;
        let asked = |path: &str| browser.requested().iter().any(|url| url.contains(path));
        assert_eq!(asked("v1/top"), ["overview", "keys"].contains(&view), "{fragment}");
        assert_eq!(asked("v1/changes"), view == "changes", "{fragment}");
        assert_eq!(asked("v1/bans"), ["overview", "leases"].contains(&view), "{fragment}");
        assert_eq!(asked("v1/history?n=150"), ["overview", "limits"].contains(&view), "{fragment}");
        assert!(browser.console().is_empty(), "{fragment}: {:?}", browser.console());
    }
    go(&mut browser, "limits").await;
    go(&mut browser, "nodes").await;
    for (step, view) in [("back", "limits"), ("back", "overview"), ("forward", "limits")] {
        browser.evaluate(&format!("history.{step}()")).await;
        wait(&mut browser, &shows(view)).await;
    }
    assert_eq!(browser.evaluate("document.activeElement.id").await, "limits");
    browser.close().await;
}

#[tokio::test]
async fn a_key_has_a_url_also_under_a_limit_that_is_named_like_a_view() {
    let limits = "[[limit]]\nname = 'nodes'\nrate = '7/h'\n";
    let daemon = single(limits).await;
    let is_open = |view: &str| {
        let details = "document.querySelector('#key[open] #key-limit')?.textContent.startsWith('limit nodes: 7/h')";
        format!("{details} && document.querySelector('#key-title').textContent === 'a/b' && {}", shows(view))
    };
    let is_closed = |hash: &str, view: &str| {
        format!("!document.querySelector('#key').open && location.hash === '{hash}' && {}", shows(view))
    };
    let mut browser = open(&daemon, "#nodes/a%2Fb").await;
    wait(&mut browser, &is_open("overview")).await;
    browser.press("Escape", 27).await;
    wait(&mut browser, &is_closed("", "overview")).await;

    go(&mut browser, "keys").await;
    browser
        .evaluate(
            "document.querySelector('#look-up-key').value = 'a/b'; document.querySelector('#look-up button').click()",
        )
        .await;
    wait(&mut browser, &is_open("keys")).await;
    browser.evaluate("history.back()").await;
    wait(&mut browser, &is_closed("#keys", "keys")).await;
    browser.evaluate("history.forward()").await;
    wait(&mut browser, &is_open("keys")).await;
    browser.reload().await;
    wait(&mut browser, &is_open("keys")).await;
    browser.evaluate("document.querySelector('#key button').click()").await;
    wait(&mut browser, &is_closed("#keys", "keys")).await;
    assert!(browser.console().is_empty(), "{:?}", browser.console());
    browser.close().await;
}

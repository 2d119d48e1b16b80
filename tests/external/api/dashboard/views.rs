//! Each view shows what happens in the cluster, and can be read in any window.

use std::sync::Arc;

use serde_json::json;
use spillgate_harness::browser::Browser;
use spillgate_harness::daemon::{Daemon, Setup, start_cluster};
use tempfile::TempDir;

use super::{FAULTS, HOSTILE, LIMITS, VIEWS, WIDTHS, go, load, open, shows, single, text, wait};

/// Checks that each view can be read in windows of these widths, light and dark.
async fn all_views_are_readable(browser: &mut Browser, widths: &[u32]) {
    for view in VIEWS {
        go(browser, view).await;
        for (width, dark) in widths.iter().flat_map(|width| [(*width, false), (*width, true)]) {
            browser.resize(width, dark).await;
            assert_eq!(browser.evaluate(FAULTS).await, json!([]), "{view}, {width} px, dark: {dark}");
        }
    }
}

#[tokio::test]
async fn a_slow_limit_and_a_fast_one_show_the_same_traffic_in_one_unit() {
    let daemons = start_cluster(1, LIMITS).await;
    for limit in ["api", "per-user"] {
        daemons[0].post("/v1/check", json!({"limit": limit, "key": "ann"})).await.unwrap();
    }

    let mut browser = open(&daemons[0], "#limits").await;
    let figures =
        "[...document.querySelectorAll('#limit-list .now span')].map((one) => one.innerText.split(' of ')[0])";
    wait(&mut browser, &format!(r"/^(1 in \d+ s),\1$/.test({figures}.join())")).await;
}

#[tokio::test]
async fn a_browser_shows_a_cluster_under_load_in_which_a_node_dies() {
    let mut daemons = start_cluster(3, LIMITS).await;
    let _load = load(&daemons);
    let mut browser = open(&daemons[0], "").await;
    wait(&mut browser, "document.querySelector('#tile-nodes b').textContent === '3 of 3 alive'").await;
    wait(&mut browser, "document.querySelectorAll('#top-limits tr').length === 2").await;
    wait(&mut browser, "document.querySelectorAll('#top-keys a').length === 3").await;
    wait(&mut browser, "/^[1-9]/.test(document.querySelector('#requests-denied').textContent)").await;

    go(&mut browser, "nodes").await;
    wait(&mut browser, "document.querySelectorAll('#node-list .alive').length === 3").await;
    wait(&mut browser, "/^[1-9]/.test(document.querySelector('#node-list tr:last-child td:nth-child(5)').textContent)")
        .await;

    go(&mut browser, "limits").await;
    wait(&mut browser, "document.querySelectorAll('#limit-list li').length === 2").await;
    wait(&mut browser, "document.querySelector('#limits-idle').textContent.endsWith('idle')").await;
    wait(&mut browser, "document.querySelector('#limit-list .why').textContent.includes('over_limit')").await;
    let minutes =
        "[...document.querySelector('#limits .axis').children].filter((m) => /^\\d\\d:\\d\\d$/.test(m.textContent))";
    wait(&mut browser, &format!("{minutes}.length >= 4")).await;

    // a key is shown as text, and the keyboard can open it
    go(&mut browser, "keys").await;
    wait(&mut browser, "document.querySelectorAll('#denied-list a').length === 3").await;
    let link = "[...document.querySelectorAll('#denied-list a')].find((a) => a.textContent.startsWith('<img'))";
    assert_eq!(browser.evaluate(&format!("{link}.textContent")).await, HOSTILE);
    browser.evaluate(&format!("{link}.focus()")).await;
    browser.press("Enter", 13).await;
    wait(&mut browser, "document.querySelector('#key').open && !document.querySelector('#key-state').hidden").await;
    assert_eq!(text(&mut browser, "#key-title").await, HOSTILE);
    let denial = text(&mut browser, "#key-denial").await;
    assert!(denial.contains(" last denied a request ") && denial.contains(" because "), "{denial}");
    let nodes =
        "new Set([...document.querySelectorAll('#key-denial-list td:nth-child(2)')].map((td) => td.textContent))";
    wait(&mut browser, &format!("{nodes}.size === 3")).await;
    // the nodes that have granted tokens of the key
    wait(&mut browser, "document.querySelectorAll('#key-nodes tr').length > 0").await;
    browser.press("Escape", 27).await;
    wait(&mut browser, "!document.querySelector('#key').open && location.hash === '#keys'").await;
    wait(&mut browser, &format!("document.activeElement === {link}")).await;
    assert_eq!(browser.evaluate("document.images.length").await, 0);
    assert_ne!(browser.evaluate("document.title").await, "broken");

    // so is the holder of a lease at another node
    let lease = json!({"limit": "idle", "key": "acme", "holder": HOSTILE, "wait_ms": 10_000});
    assert_eq!(daemons[1].post("/v1/leases", lease).await.unwrap()["allowed"], true);
    go(&mut browser, "leases").await;
    wait(&mut browser, "document.querySelectorAll('#holder-list tr').length === 1").await;
    assert_eq!(text(&mut browser, "#holder-list td:nth-child(3)").await, HOSTILE);

    daemons[2].kill().await;
    wait(&mut browser, "document.querySelector('#verdict').innerText.includes('peers')").await;
    go(&mut browser, "overview").await;
    wait(&mut browser, "/peers: c at .* silent .*\\s+Start it/.test(document.querySelector('#findings').innerText)")
        .await;
    assert_eq!(text(&mut browser, "#tile-nodes small").await, "1 silent");
    browser.evaluate("document.querySelector('#findings [href=\"#nodes\"]').click()").await;
    wait(&mut browser, &shows("nodes")).await;
    assert_eq!(text(&mut browser, "#node-list tr:first-child td:first-child").await, "c");
    all_views_are_readable(&mut browser, &WIDTHS).await;
    assert!(browser.console().is_empty(), "{:?}", browser.console());
    let page = format!("http://{}/", daemons[0].http);
    let elsewhere: Vec<&str> = browser.requested().into_iter().filter(|url| !url.starts_with(&page)).collect();
    assert_eq!(elsewhere, Vec::<&str>::new());
    browser.close().await;
}

#[tokio::test]
async fn the_dashboard_lists_and_counts_bans_and_breaks_no_word_in_its_tables() {
    let limits = "[[limit]]\nname = 'transcoding'\nconcurrency = 9\nlease_ttl = '1h'\n";
    let setup = Setup { name: "spillgate0".to_owned(), ..Setup::single(limits) };
    let daemon = Daemon::start(&Arc::new(TempDir::new().unwrap()), setup).await;

    let lease = |key: &str| json!({"limit": "transcoding", "key": key, "holder": "renderfarm17 pid 48211 ffmpeg"});
    for key in ["customer_northwind", "organization:1234567", &"0123456789abcdef".repeat(16)] {
        daemon.post("/v1/leases", lease(key)).await.unwrap();
    }

    let ban = async |key: &str| {
        daemon
            .post("/v1/ban", json!({"limit": {"name": "login", "rate": "1/s"}, "key": key, "for": "3h"}))
            .await
            .unwrap()
    };
    ban(HOSTILE).await;
    daemon.client().put("/v1/bans/transcoding/mallory", &json!({"for": "3h"})).await.unwrap();
    daemon.post("/v1/leases", lease("mallory")).await.unwrap();

    let mut browser = open(&daemon, "#leases").await;
    wait(&mut browser, "document.querySelector('#holder-list tr:nth-child(3)')?.offsetHeight > 0").await;
    let first = text(&mut browser, "#ban-list tr").await;
    assert!(first.starts_with("mallory\ttranscoding\t") && first.ends_with("\t3 h"), "{first}");
    assert_eq!(text(&mut browser, "#ban-list tr:last-child td").await, HOSTILE);

    go(&mut browser, "keys").await;
    assert_eq!(
        text(&mut browser, "#denied-list tr").await.split_whitespace().collect::<Vec<_>>(),
        ["mallory", "transcoding", "1"]
    );
    all_views_are_readable(&mut browser, &[&WIDTHS[..], &[1024, 1280, 1366]].concat()).await;

    go(&mut browser, "leases").await;
    for i in 0..99 {
        ban(&i.to_string()).await;
    }
    wait(&mut browser, "document.querySelector('#bans-count').textContent === 'more than 100 on all nodes'").await;
    assert!(text(&mut browser, "#bans-rest").await.contains("spillgate ban list"));

    assert!(browser.console().is_empty(), "{:?}", browser.console());
    browser.close().await;
}

#[tokio::test]
async fn requests_that_wait_are_shown_until_they_have_their_tokens() {
    let limits = "[[limit]]\nname = 'jobs'\nconcurrency = 1\nlease_ttl = '1h'\n";
    let daemon = single(limits).await;
    let take = async || {
        let body = json!({"limit": "jobs", "key": HOSTILE, "wait_ms": 60_000});
        let lease = daemon.post_raw("/v1/leases", body.to_string()).await;
        format!("/v1/leases/{}", lease.json()["lease"].as_str().unwrap())
    };
    let release = async |lease: String| _ = daemon.client().delete(&lease).await.unwrap();
    let held = take().await;
    let mut browser = open(&daemon, "").await;
    wait(&mut browser, "document.querySelector('#tile-waiting b').textContent === '0'").await;
    let watch = async {
        wait(&mut browser, "document.querySelector('#tile-waiting b').textContent === '2'").await;
        browser.evaluate("document.querySelector('#tile-waiting').click()").await;
        wait(&mut browser, &shows("keys")).await;
        assert_eq!(text(&mut browser, "#waiting-list a").await, HOSTILE);
        assert_eq!(text(&mut browser, "#waiting-list td:nth-child(3)").await, "2");
        assert!(text(&mut browser, "#waiting-list td:nth-child(4)").await.ends_with('s'));
        assert_eq!(browser.evaluate(FAULTS).await, json!([]));
        browser.evaluate("document.querySelector('#waiting-list a').click()").await;
        wait(&mut browser, "document.querySelector('#key-waiting').textContent.startsWith('2 requests wait')").await;
        release(held).await;
    };
    let work = async || release(take().await).await;
    tokio::join!(work(), work(), watch);
    wait(&mut browser, "document.querySelector('#key-waiting').textContent === ''").await;
    wait(&mut browser, "document.querySelectorAll('#waiting-list tr').length === 0").await;
    browser.close().await;
}

#[tokio::test]
async fn a_scraper_a_rules_denials_and_an_applications_limit_are_shown() {
    let config = format!("{LIMITS}[[rule]]\nname = 'web'\nlimits = [{{ limit = 'api' }}]\ndeny = ['203.0.113.0/24']\n");
    let daemons = start_cluster(2, &config).await;
    let headers = [("x-forwarded-for", "203.0.113.9"), ("user-agent", HOSTILE), ("x-forwarded-uri", "/<img>")];
    daemons[1].allowed("web", &headers).await;
    daemons[1].try_check(json!({"limit": {"name": "shop", "rate": "7/h"}, "key": "acme"})).await;
    daemons[0].send("PUT", "/v1/limits/shop/off", json!({})).await;

    let mut browser = open(&daemons[0], "").await;
    wait(&mut browser, "document.querySelector('#findings').innerText.includes('shop is switched off')").await;
    wait(&mut browser, "document.querySelector('#top-limits').innerText.includes('(rule:web)')").await;
    go(&mut browser, "limits").await;
    assert_eq!(text(&mut browser, "#inline-list tr").await, "shop\t7/h, switched off\t1\t0");
    all_views_are_readable(&mut browser, &WIDTHS).await;

    go(&mut browser, "keys").await;
    assert_eq!(text(&mut browser, "#network-list td").await, "203.0.113.0/24");
    assert_eq!(text(&mut browser, "#agent-list td").await, HOSTILE);
    browser.evaluate("document.querySelector('#denied-list a').click()").await;
    wait(&mut browser, "document.querySelector('#key-denial-list').innerText.includes('203.0.113.9 GET /<img>')").await;
    browser.evaluate("location.hash = '#shop/acme'").await;
    wait(&mut browser, "document.querySelector('#key-limit').textContent.startsWith('limit shop: 7/h')").await;

    assert_eq!(browser.evaluate("document.images.length").await, 0);
    assert!(browser.console().is_empty(), "{:?}", browser.console());
    browser.close().await;
}

/// Adds two nodes and a finding to the responses that the page gets.
const ADD_NODES_AND_FINDING: &str = "{
    const original = fetch;
    window.fetch = async (...request) => {
        const response = await original(...request);
        const body = await response.json();
        body.members?.push(...['n10', 'n2'].map((node) => ({ ...body.members[0], node, self: false })));
        body.findings?.unshift({ check: 'node', cause: 'it is wrong', remedy: 'Run `spillgate <b>` there.' });
        return Response.json(body, { status: response.status });
    };
    true
}";

#[tokio::test]
async fn commands_are_shown_as_code_and_nodes_are_sorted_by_their_numbers() {
    let daemon = single(LIMITS).await;
    let mut browser = open(&daemon, "").await;
    wait(&mut browser, &shows("overview")).await;
    browser.evaluate(ADD_NODES_AND_FINDING).await;
    wait(&mut browser, "document.querySelector('#findings code')?.textContent === 'spillgate <b>'").await;
    assert_eq!(text(&mut browser, "#findings .soft").await, "Run spillgate <b> there.");
    go(&mut browser, "nodes").await;
    wait(&mut browser, "document.querySelector('#node-list [data-name=n2] + [data-name=n10]') !== null").await;
    browser.close().await;
}

//! The dashboard lists what keys have used under metered limits.

use serde_json::json;
use spillgate_harness::daemon::until;

use super::{FAULTS, HOSTILE, WIDTHS, open, says, single, text, wait};

#[tokio::test]
async fn usage_is_listed_exactly_and_sorted_and_a_key_has_its_earlier_periods() {
    let limits = "[[limit]]\nname = 'api'\nrate = '100/100 years'\nplan = [{ name = 'gold', rate = '90M/100 years' }]\n\
        [[limit]]\nname = 'brief'\nrate = '9/s'\nalgorithm = 'calendar-window'\nhistory = 36\n[[limit]]\nname = 'bucket'\nrate = '1/s'\n";
    let daemon = single(limits).await;
    let usage = json!([{"key": "b", "used": 12_345_678, "plan": "gold"}, {"key": "c", "used": 99}, {"key": HOSTILE, "used": 5}]);
    daemon.post("/v1/usage/api", json!({ "usage": usage })).await.unwrap();
    daemon.client().put("/v1/usage/api/c/extra", &json!({"tokens": 10})).await.unwrap();
    let mut browser = open(&daemon, "#usage").await;
    let keys_are = |keys: &str| {
        format!("[...document.querySelectorAll('#usage-list a')].map((a) => a.text[0]).join('') === '{keys}'")
    };
    // the list may be filled before the page is shown, and hidden cells have no tabs between them
    wait(&mut browser, &format!("{} && !document.querySelector('#content').hidden", keys_are("bc<"))).await;
    assert_eq!(browser.evaluate("document.querySelector('#usage-limit').length").await, 2);
    assert!(
        text(&mut browser, "#usage-list tr")
            .await
            .starts_with("b\tgold\t12,345,678\t90,000,000\t90,000,000\t13 %\t0\t")
    );
    browser.evaluate("document.querySelector('#usage [value=percent]').focus()").await;
    browser.press("Enter", 13).await;
    wait(&mut browser, &keys_are("cb<")).await;
    assert!(text(&mut browser, "#usage-list tr").await.starts_with("c\t–\t99\t100 + 10\t110\t90 %\t0\t"));
    browser.evaluate("document.querySelector('#usage [value=key]').click()").await;
    wait(&mut browser, &keys_are("<bc")).await;
    assert_eq!(text(&mut browser, "#usage-list a").await, HOSTILE);
    for width in WIDTHS {
        browser.resize(width, width == WIDTHS[1]).await;
        assert_eq!(browser.evaluate(FAULTS).await, json!([]), "{width}");
    }

    let choose = "document.querySelector('#usage-limit').value = 'brief'; const period = document.querySelector('#usage-period'); \
        period.value = 'previous'; period.dispatchEvent(new Event('change', { bubbles: true }))";
    browser.evaluate(choose).await;
    until("the key is listed in the previous period, and is clicked", async || {
        // a key has a previous period only for a second after its last request
        daemon.post("/v1/charge", json!({"limit": "brief", "key": "k", "cost": 1000})).await.unwrap();
        let click = format!("{} && (document.querySelector('#usage-list a').click(), true)", keys_are("k"));
        browser.evaluate(&click).await == true
    })
    .await;
    wait(&mut browser, "/\\t\\d+,000\\t9\\t.*, final/.test(document.querySelector('#key-periods').innerText)").await;
    assert!(browser.console().is_empty(), "{:?}", browser.console());
    browser.close().await;
}

#[tokio::test]
async fn percentages_refer_to_the_included_tokens_and_the_rest_is_overage() {
    let daemon = single("[[limit]]\nname = 'api'\nrate = '9000/100 years'\nincluded = 1000\n").await;
    daemon.check("acme", 1232).await;
    daemon.client().put("/v1/usage/api/acme/extra", &json!({"tokens": 100})).await.unwrap();
    let figures = r"\t1,232\t9,000 \+ 100\t1,100\t112 %\t132\t";

    let mut browser = open(&daemon, "#usage").await;
    says(&mut browser, "#usage-list tr", figures).await;
    assert_eq!(text(&mut browser, "#usage-list .near").await, "112 %");

    browser.evaluate("document.querySelector('#usage-list a').click()").await;
    says(&mut browser, "#key-period-list tr", figures).await;
    browser.close().await;
}

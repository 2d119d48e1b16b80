//! A page in a real browser reads its denial from a gateway at another origin.

use std::process::Command;

use serde_json::{Value, json};
use spillgate_harness::browser::Browser;
use spillgate_harness::daemon::until;

use super::gateway::Gateway;
use super::{of_distribution, paste};

/// The gateway responds to preflights in place of the application.
const PREFLIGHTS: &str = "http-request return status 204 hdr access-control-allow-origin %[req.hdr(origin)] \
    hdr access-control-allow-headers x-api-key hdr access-control-allow-credentials true if METH_OPTIONS\n";

/// What a script at `origin` sees of a request with the API key `spent`.
async fn fetch(browser: &mut Browser, origin: &str, gateway: &Gateway) -> Value {
    browser.visit(&format!("{origin}/healthz")).await;
    let script = format!(
        "void fetch('http://{}/', {{ headers: {{ 'x-api-key': 'spent' }}, credentials: 'include' }})
            .then(async (got) => [got.status, got.headers.get('retry-after') > 0, await got.text()], (e) => [e.name])
            .then((seen) => {{ window.seen = seen; }})",
        gateway.address
    );
    browser.evaluate(&script).await;

    until("the page has its response", async || browser.evaluate("window.seen").await.is_array()).await;
    browser.evaluate("window.seen").await
}

#[tokio::test]
async fn only_a_page_of_a_listed_origin_reads_its_denial() {
    let gateway = Gateway::start(|directory| {
        paste(&directory.join("haproxy.cfg"), "default_backend", PREFLIGHTS);
        let mut command = Command::new(of_distribution("haproxy"));
        command.args(["-f", "haproxy.cfg"]);
        command
    });
    let gateway = gateway.await;
    let daemon = &gateway.daemon;

    let listed = format!("http://localhost:{}", daemon.http.port());
    let settings = format!("cors_origins = ['{listed}']\ndeny_body = 'slow down'");
    let config = daemon.setup.config().replace("preflight = 'allow'", &settings);
    std::fs::write(daemon.directory.path().join("a.toml"), config).unwrap();
    daemon.post("/v1/reload", json!({})).await.unwrap();
    // a preflight has no API key, and would count under the address
    for key in ["spent", "127.0.0.1"] {
        daemon.check(key, 3).await;
    }

    let mut browser = Browser::start().await;
    assert_eq!(fetch(&mut browser, &listed, &gateway).await, json!([429, true, "slow down"]));
    assert_eq!(fetch(&mut browser, &format!("http://{}", daemon.http), &gateway).await, json!(["TypeError"]));
    browser.close().await;
}

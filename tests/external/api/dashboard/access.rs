//! The page asks for an access token, and loads only its own files.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::sync::Arc;

use serde_json::Value;
use spillgate_harness::browser::Browser;
use spillgate_harness::daemon::{Daemon, Setup};
use tempfile::TempDir;

use super::{LIMITS, sign_in, single, text, wait};

#[tokio::test]
async fn the_page_asks_for_the_token_and_sends_it() {
    let directory = Arc::new(TempDir::new().unwrap());
    let file = directory.path().join("token");
    fs::write(&file, "s3cret-s3cret-s3cret").unwrap();
    fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).unwrap();
    let http = format!("token_file = {file:?}\nread_token_file = {file:?}");
    let daemon = Daemon::start(&directory, Setup { http, ..Setup::single(LIMITS) }).await;
    let mut browser = Browser::start().await;
    browser.visit(&format!("http://{}/", daemon.http)).await;
    wait(&mut browser, "!document.querySelector('#sign-in').hidden").await;
    assert_eq!(text(&mut browser, "#token-error").await, "");
    sign_in(&mut browser, "wröng").await;
    wait(&mut browser, "document.querySelector('#token-error').textContent !== ''").await;
    sign_in(&mut browser, "s3cret-s3cret-s3cret").await;
    wait(&mut browser, "!document.querySelector('#content').hidden").await;
    assert_eq!(browser.evaluate("document.querySelector('#sign-in').hidden").await, true);
    browser.close().await;
}

#[tokio::test]
async fn the_page_may_load_nothing_but_its_own_files() {
    let daemon = single(LIMITS).await;
    for (path, kind) in
        [("/", "text/html"), ("/dashboard/main.js", "text/javascript"), ("/dashboard/style.css", "text/css")]
    {
        let response = daemon.get_raw(path).await;
        let policy = response.header("content-security-policy").unwrap_or_default();
        assert!(policy.starts_with("default-src 'none'; script-src 'self';") && !policy.contains("unsafe"), "{policy}");
        assert!(response.header("content-type").unwrap_or_default().starts_with(kind), "{path}");
        assert_eq!((response.status, response.header("x-content-type-options")), (200, Some("nosniff")));
    }
    daemon.get_raw("/dashboard/other.js").await.assert_problem(404, "not-found", &["no such file"]);
    let _: Value = daemon.get("/openapi.json").await;
}

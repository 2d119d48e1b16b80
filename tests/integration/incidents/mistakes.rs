//! Mistakes in rules and access tokens that switch a limit off, and what reports them.

use std::sync::Arc;

use spillgate_harness::daemon::{Daemon, Setup, until};
use tempfile::TempDir;

use super::start;

const PLENTY: &str = "[[limit]]\nname = 'api'\nrate = '100000/s'\n";

fn with_entries(entries: &str) -> String {
    format!("{PLENTY}[[rule]]\nname = 'web'\nlimits = [{entries}]\n")
}

/// Sends a sample's worth of requests with a header, and returns what `doctor` says then.
async fn doctor_after(daemon: &Daemon, header: (&str, &str)) -> String {
    for _ in 0..100 {
        daemon.allowed("web", &[("x-forwarded-for", "192.0.2.1"), header]).await;
    }
    daemon.command("doctor").await.out.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[tokio::test]
async fn doctor_names_what_the_requests_nearly_match_until_a_reload_corrects_it() {
    for (setting, written, meant, header) in [
        ("key = ['%']", "header:x-apikey", "header:x-api-key", ("x-api-key", "k")),
        ("key = ['%']", "header:x-tenatn", "header:x-tenant", ("x-tenant", "k")),
        ("key = ['%']", "query:apikey", "query:api_key", ("x-forwarded-uri", "/?api_key=k")),
        ("when = { '%' = '*' }", "cookie:sessionid", "cookie:session_id", ("cookie", "a=1; session_id=k")),
        ("path = '%'", "/api/", "/api/*", ("x-forwarded-uri", "/api/orders/7")),
        ("when = { path = '%' }", "/api", "/api/*", ("x-forwarded-uri", "/api/orders")),
    ] {
        let config = |text| with_entries(&format!("{{ limit = 'api', {} }}", setting.replace('%', text)));
        let daemon = start("", &config(written)).await;
        let finding = format!("has \"{written}\", which matches no sampled request, but \"{meant}\" would");
        until(&finding, async || doctor_after(&daemon, header).await.contains(&finding)).await;

        daemon.reconfigure(&config(meant)).await;
        assert!(!doctor_after(&daemon, header).await.contains("matches no sampled request"), "{meant}");
    }
}

#[tokio::test]
async fn a_rare_path_and_a_header_that_no_visitor_sends_raise_no_alarm() {
    let entries = "{ limit = 'api', path = '/canary', cost = 2 }, { limit = 'api', path = '/reset' }, \
                   { limit = 'api', method = ['POST'], path = '/canary/login', cost = 3 }, \
                   { limit = 'api', key = ['header:x-api-key', 'query:api_key', 'query:apikey'], cost = 4 }";
    let daemon = start("", &with_entries(entries)).await;

    // the one real typo shows that enough requests were sampled
    let request = ("x-forwarded-uri", "/canary/login/logo.png?apikey=k");
    until("the typo is found", async || doctor_after(&daemon, request).await.contains("/canary/*")).await;
    assert_eq!(doctor_after(&daemon, request).await.matches("matches no sampled request").count(), 1);

    assert!(!doctor_after(&daemon, ("x-forwarded-uri", "/canary")).await.contains("matches no sampled request"));
}

/// Starts a node with two files of access tokens. Returns it with what `doctor` says to the administrator.
async fn start_guarded(applications: &str, limits: &str) -> (Daemon, String) {
    let directory = Arc::new(TempDir::new().unwrap());
    std::fs::write(directory.path().join("token"), applications).unwrap();
    std::fs::write(directory.path().join("admin"), "of-admin").unwrap();

    let http = "token_file = 'token'\nadmin_token_file = 'admin'".to_owned();
    let daemon = Daemon::start(&directory, Setup { http, ..Setup::single(limits) }).await;
    (daemon, format!("doctor --token-file {}", directory.path().join("admin").display()))
}

#[tokio::test]
async fn visitors_do_not_share_the_access_token_that_their_gateway_sends() {
    for public in [false, true] {
        let rule =
            format!("[[rule]]\nname = 'web'\npublic = {public}\nlimits = [{{ limit = 'api', key = ['bearer'] }}]");
        let (daemon, doctor) = start_guarded("of-app", &format!("[[limit]]\nname = 'api'\nrate = '1/d'\n{rule}")).await;

        for (address, status) in [("192.0.2.1", 200), ("192.0.2.2", 200), ("192.0.2.1", 429)] {
            let headers = [("x-forwarded-for", address), ("authorization", "Bearer of-app")];
            assert_eq!(daemon.allowed("web", &headers).await, status);
        }
        assert!(daemon.command(&doctor).await.out.contains("came with the node's access token"));
    }
}

#[tokio::test]
async fn a_token_of_both_kinds_is_reported() {
    for (applications, is_reported) in [("of-app", false), ("of-app\nof-admin", true)] {
        let (daemon, doctor) = start_guarded(applications, PLENTY).await;

        assert_eq!(daemon.command(&doctor).await.out.contains("is in both `token_file` and"), is_reported);
        assert_eq!(daemon.logged("have a token in common") > 0, is_reported);
    }
}

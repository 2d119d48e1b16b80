//! With default settings, no list and no log shows a credential.

use std::sync::Arc;

use serde_json::json;
use spillgate_harness::daemon::{Daemon, Setup, start_cluster, until};
use tempfile::TempDir;

use super::{API, WEB, start};

const SECRET: &str = "zq81kd0pw2xr7mt4cdef";
const BAN: &str = "ban = { after = 1, for = '1h' }\n";

/// All that the node lists and logs.
async fn shown(daemon: &Daemon) -> String {
    let mut all = String::new();
    for path in ["/v1/denials", "/v1/top", "/v1/bans", "/v1/changes", "/v1/rules", "/v1/doctor", "/metrics"] {
        all += &daemon.text(path).await;
    }
    all + &daemon.log()
}

async fn ban_count(daemon: &Daemon) -> usize {
    daemon.get("/v1/bans").await["bans"].as_array().unwrap().len()
}

#[tokio::test]
async fn a_key_is_secret_by_the_part_that_it_comes_from() {
    let cases = [
        ("'cookie:c']", ("cookie", format!("c={SECRET}")), "\"…cdef\""),
        ("'header:x-api-key']", ("x-api-key", SECRET.to_owned()), "\"…cdef\""),
        ("'query:access_token']", ("x-forwarded-uri", format!("/?access_token={SECRET}")), "\"…cdef\""),
        ("['text:t', 'path']]", ("x-forwarded-uri", format!("/reset/{SECRET}")), "\"t|/reset/…cdef\""),
        ("'address']", ("x-forwarded-uri", format!("/invite/{SECRET}/accept")), "\"/invite/\""),
        ("'cookie:c', 'address']", ("cookie", "other=1".to_owned()), "\"key\":\"192.0.2.7\""),
        ("'header:x-customer']", ("x-customer", "acme-corporation".to_owned()), "\"acme-corporation\""),
        ("'cookie:c'], secret = false", ("cookie", "c=dark-theme".to_owned()), "\"dark-theme\""),
    ];
    let rules = cases.iter().enumerate().map(|(n, (key, ..))| {
        let limit = API.replace("'api'", &format!("'l{n}'"));
        format!("{limit}{BAN}[[rule]]\nname = 'r{n}'\nlimits = [{{ limit = 'l{n}', key = [{key} }}]")
    });
    let daemon = start("log_denials = true", &Vec::from_iter(rules).join("\n")).await;

    for (n, (_, (name, value), expected)) in cases.iter().enumerate() {
        for _ in 0..4 {
            daemon.allowed(&format!("r{n}"), &[(name, value), ("x-forwarded-for", "192.0.2.7")]).await;
        }
        let denials = daemon.text(&format!("/v1/denials?limit=l{n}")).await;
        assert!(denials.contains(expected), "{expected} in {denials}");
    }

    until("all are logged", async || daemon.logged("were denied") + daemon.logged("banned automatically") == 16).await;
    let shown = shown(&daemon).await;
    assert!(!shown.contains(SECRET), "{shown}");
}

#[tokio::test]
async fn a_descriptor_is_secret_by_its_name() {
    let directory = Arc::new(TempDir::new().unwrap());
    let rules = "domain: edge\ndescriptors: [{ key: authorization, rate_limit: { unit: year, requests_per_unit: 1 } }]";
    std::fs::write(directory.path().join("edge.yaml"), rules).unwrap();
    let daemon = Daemon::start(&directory, Setup::single(&format!("{API}{BAN}[envoy]\nrules = ['edge.yaml']"))).await;

    for (domain, key) in [("edge", "authorization"), ("api", "api_key")] {
        let asked = json!({"domain": domain, "descriptors": [{"entries": [{"key": key, "value": SECRET}]}]});
        for _ in 0..4 {
            daemon.post_raw("/json", asked.to_string()).await;
        }
    }

    until("the key is banned", async || ban_count(&daemon).await == 1).await;
    let shown = shown(&daemon).await;
    assert!(shown.contains("\"…cdef\"") && shown.contains("\"api_key=…cdef\"") && !shown.contains(SECRET), "{shown}");

    let handle = daemon.get("/v1/bans").await["bans"][0]["handle"].take();
    daemon.client().delete(&format!("/v1/bans/api?handle={}", handle.as_str().unwrap())).await.unwrap();
    assert_eq!(ban_count(&daemon).await, 0);
}

#[tokio::test]
async fn a_node_that_lacks_the_rule_hides_its_keys_too() {
    let daemons = start_cluster(2, &format!("{API}{BAN}")).await;
    daemons[0].reconfigure(&format!("{API}{BAN}{WEB}")).await;
    until("the key is banned", async || {
        daemons[0].allowed("web", &[("x-api-key", SECRET)]).await;
        ban_count(&daemons[1]).await == 1
    })
    .await;

    until("the peer hides it", async || daemons[1].get("/v1/bans").await["bans"][0]["key"] == "…cdef").await;
    let shown = shown(&daemons[1]).await;
    assert!(!shown.contains(SECRET), "{shown}");
}

#[tokio::test]
async fn stored_keys_stay_hidden_without_their_rule_until_the_file_says_otherwise() {
    let directory = Arc::new(TempDir::new().unwrap());
    let setup = Setup { node: "data_dir = 'data'".to_owned(), ..Setup::single(&format!("{API}{WEB}")) };
    let mut daemon = Daemon::start(&directory, setup.clone()).await;
    daemon.client().put(&format!("/v1/bans/api/{SECRET}"), &json!({"for": "1h"})).await.unwrap();
    daemon.stop().await;

    let daemon = Daemon::start(&directory, Setup { limits: API.to_owned(), ..setup }).await;
    let banned = async || daemon.get("/v1/bans").await["bans"][0]["key"].take();
    assert_eq!(banned().await, "…cdef");
    daemon.command("key export api").await.assert_fails(2, &["secret keys"]);

    daemon.reconfigure(&format!("{API}secret = false")).await;
    assert_eq!(banned().await, SECRET);
    daemon.reconfigure(API).await;
    assert_eq!(banned().await, "…cdef");
}

#[tokio::test]
async fn a_reload_shows_no_override_of_a_secret_limit_whose_rule_is_gone() {
    let limit =
        |rate| format!("[[limit]]\nname = 'api'\nrate = '2/h'\noverride = [{{ key = '{SECRET}', rate = '{rate}' }}]\n");
    let daemon = start("", &format!("{}{WEB}", limit("9/h"))).await;
    daemon.reconfigure(&limit("9/h")).await;
    daemon.reconfigure(&limit("90/h")).await;

    let shown = shown(&daemon).await;
    assert!(shown.contains("…cdef 90/h") && !shown.contains(SECRET), "{shown}");
}

#[tokio::test]
async fn a_new_rate_hides_no_address_and_its_errors_show_no_override() {
    let limit = format!("[[limit]]\nname = 'api'\nrate = '2/h'\noverride = [{{ key = '{SECRET}', rate = '9/h' }}]\n");
    let daemon = start("", &format!("{limit}{WEB}")).await;

    let rejected = daemon.command("limit set api 4/month").await;
    assert!(rejected.err.contains("override #1") && !rejected.err.contains(SECRET), "{rejected:?}");

    assert!(daemon.command("limit set api 0/h").await.out.contains("override …cdef 9/h"));
    daemon.allowed("web", &[("x-forwarded-for", "198.51.100.7")]).await;
    assert_eq!(daemon.get("/v1/denials").await["denials"][0]["key"], "198.51.100.7");
}

#[tokio::test]
async fn no_visitor_makes_an_export_fail_by_the_text_of_a_key() {
    let limits = "[[limit]]\nname = 'api'\nrate = '9/100 years'\n\
        [[rule]]\nname = 'web'\nlimits = [{ limit = 'api', key = [['header:x-customer', 'header:host', 'path']] }]";
    let daemon = start("", limits).await;

    let customer = format!("key={SECRET}");
    let request = [
        ("x-customer", &*customer),
        ("x-forwarded-host", "shop.example"),
        ("x-forwarded-uri", "/recommendations/list"),
    ];
    assert_eq!(daemon.allowed("web", &request).await, 200);
    assert!(daemon.command("usage export api").await.good().contains("|shop.example|/recommendations/list"));
}

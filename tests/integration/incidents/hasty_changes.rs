//! A change of a limit does what it says, or somebody is told.

use serde_json::json;
use spillgate_harness::command::run;
use spillgate_harness::daemon::{Daemon, start_cluster, until};

use super::{API, WEB, start, visit};

const SHOP: &str = "[[limit]]\nname = 'shop'\nrate = '100/h'\n";
const BOTH: &str = "[[rule]]\nname = 'web'\nlimits = [{ limit = 'shop', cost = 5 }, { limit = 'api' }]\n";

async fn has_finding(daemon: &Daemon, check: &str) -> bool {
    daemon.text("/metrics").await.contains(&format!("spillgate_findings{{check=\"{check}\"}} 1"))
}

#[tokio::test]
async fn a_limit_that_a_rule_cannot_use_is_rejected_or_leaves_the_other_entries_in_force() {
    let daemons = start_cluster(2, &format!("{API}{SHOP}")).await;
    let gateway = &daemons[0];
    gateway.reconfigure(&format!("{API}{SHOP}{BOTH}")).await;
    gateway.command("limit set shop --concurrency 9").await.assert_fails(2, &["rule \"web\"", "concurrency"]);
    gateway.command("limit set shop 4/h").await.assert_fails(2, &["cost 5 is above the capacity 4"]);

    daemons[1].command("limit set shop --concurrency 9").await.good();
    until("it is a finding", async || has_finding(gateway, "rules").await).await;
    for status in [200, 200, 200, 429] {
        assert_eq!(visit(gateway, "192.0.2.1").await, status);
    }

    let rule = &gateway.get("/v1/rules").await["rules"]["web"];
    assert_eq!(rule["requests"], json!({"total": 4, "errors": 4, "exempt": 0}));
    assert_eq!([&rule["limits"][0]["counted"], &rule["limits"][1]["counted"]], [0, 4]);
}

#[tokio::test]
async fn a_rules_counts_start_again_only_when_that_rule_changes() {
    let daemon = start("", &format!("{API}{WEB}")).await;
    visit(&daemon, "192.0.2.1").await;

    for (config, counted) in [(format!("{API}{SHOP}{WEB}"), 1), (format!("{API}{WEB}deny_status = 403"), 0)] {
        daemon.reconfigure(&config).await;
        let line = format!("spillgate_rule_counted_total{{rule=\"web\",entry=\"1\",limit=\"api\"}} {counted}");
        assert!(daemon.text("/metrics").await.contains(&line), "{line}");
    }
}

#[tokio::test]
async fn a_misspelt_rule_and_an_exempt_balancer_raise_the_gauge_of_findings() {
    let daemon = start("", &format!("{API}{WEB}exempt = ['10.0.0.0/8']")).await;
    assert!(!has_finding(&daemon, "names").await && !has_finding(&daemon, "gateways").await);

    daemon.allowed("wbe", &[]).await;
    for n in 0..10 {
        visit(&daemon, &format!("192.0.2.{n}, 10.0.0.1")).await;
    }
    assert!(has_finding(&daemon, "names").await && has_finding(&daemon, "gateways").await);
    assert_eq!(daemon.get("/v1/rules").await["rules"]["web"]["requests"]["exempt"], 10);
}

#[tokio::test]
async fn an_edit_that_a_set_limit_hides_is_a_finding_also_after_a_restart() {
    let mut daemon = start("data_dir = 'data'", SHOP).await;
    for name in ["shop", "only-set"] {
        daemon.command(&format!("limit set {name} 900/h")).await.good();
    }
    assert!(!has_finding(&daemon, "overrides").await);

    daemon.reconfigure(&format!("{SHOP}accuracy = 'strict'\n")).await;
    assert!(has_finding(&daemon, "overrides").await);
    assert!(daemon.command("changes").await.good().contains("not in force"));

    daemon.stop().await;
    let daemon = daemon.restart().await;
    assert!(has_finding(&daemon, "overrides").await);

    daemon.reconfigure(&SHOP.replace("100", "900")).await;
    assert!(!has_finding(&daemon, "overrides").await, "the file has what is in force");
}

#[tokio::test]
async fn a_temporary_rate_does_not_cut_a_plan_short() {
    let daemon = start("data_dir = 'data'", &format!("{SHOP}plan = [{{ name = 'gold', rate = '900/h' }}]")).await;
    assert!(daemon.command("key set shop acme --plan gold --for 14d").await.good().contains("expires_at"));
    let settings = async || daemon.get("/v1/limits/shop/keys/acme").await;
    let ends = settings().await["expires_at"].take();

    daemon.command("key set shop acme --rate unlimited --for 2h").await.good();
    let during = settings().await;
    assert_eq!([&during["scheduled"]["plan"], &during["expires_at"]], [&json!("gold"), &ends]);

    // the plan must not return for ever
    daemon.command("key set shop acme --rate unlimited --for 20d").await.good();
    let extended = settings().await;
    assert!(extended["scheduled"].is_null() && extended["expires_at"].as_str() > ends.as_str(), "{extended}");
}

#[tokio::test]
async fn a_change_is_recorded_with_its_user_and_all_its_details() {
    let daemon = start("", SHOP).await;
    let plans = Vec::from_iter((0..40).map(|n| json!({"name": format!("plan-{n}"), "rate": "200/h"})));
    for rate in ["5/h", "7/h"] {
        let limit = json!({"rate": "100/h", "plan": plans, "override": [{"key": "acme", "rate": rate}]});
        daemon.client().put("/v1/limits/shop", &limit).await.unwrap();
    }
    daemon.post("/v1/reset?by=alice", json!({"limit": "shop", "key": "acme"})).await.unwrap();

    let changes = daemon.command("changes").await.out;
    assert!(changes.contains("override acme 5/h burst 5 -> token-bucket 100/h, override acme 7/h"), "{changes}");
    assert!(changes.contains("alice"), "{changes}");
    until("the log has the user", async || daemon.logged("alice") == 1).await;
}

#[tokio::test]
async fn a_plan_with_only_a_name_follows_each_new_rate() {
    for (size, larger) in [("rate = '3/h'", "7/h"), ("rate = '3/month'", "7/month"), ("concurrency = 3", "7 at once")] {
        let limit =
            format!("[[limit]]\nname = 'api'\n{size}\nplan = [{{ name = 'Free' }}, {{ name = 'same', {size} }}]");
        let daemon = start("", &limit).await;

        for (rate, capacity) in [(larger.to_owned(), 7), (larger.replace('7', "9"), 9)] {
            let said = run(&["limit", "set", "api", &rate, "--addr", &daemon.http.to_string()]).await.out;
            assert!(said.contains("plan same") && !said.contains("plan Free"), "{said}");

            let plans = &daemon.get("/v1/limits").await["limits"][0]["plans"];
            assert_eq!([&plans[0]["capacity"], &plans[1]["capacity"]], [capacity, 3], "{size}");
        }
    }
}

#[tokio::test]
async fn a_plan_that_is_sent_back_with_another_size_stops_following_the_limit() {
    for (member, value, capacity) in [("burst", json!(5), 5), ("rate", json!("6/h"), 3)] {
        let daemon = start("", "[[limit]]\nname = 'api'\nrate = '3/h'\nplan = [{ name = 'free' }]").await;
        let mut limit = daemon.get("/v1/limits").await["limits"][0].take();
        limit["plans"][0][member] = value.clone();
        limit["burst"] = json!(20);

        let plan = daemon.send("PUT", "/v1/limits/api", limit).await.json()["plans"][0].take();
        assert_eq!([&plan[member], &plan["capacity"]], [&value, &json!(capacity)]);
    }
}

#[tokio::test]
async fn a_ban_says_how_it_has_read_a_network_with_a_space() {
    let daemon = start("", &format!("{API}{WEB}")).await;
    let banned =
        run(&["ban", "set", "api", "203.0.113.0 /24", "--for", "1h", "--addr", &daemon.http.to_string()]).await;

    banned.assert_fails(0, &["was read as the whole network 203.0.113.0/24"]);
    assert_eq!(visit(&daemon, "203.0.113.9").await, 429);
}

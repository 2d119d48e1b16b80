//! Switches, bans of networks, and commands for the limits that requests define.

use serde_json::json;
use spillgate_harness::daemon::{start_cluster, until};

use super::{API, WEB, allowed_of_five, start, visit};

#[tokio::test]
async fn a_limit_that_is_off_denies_only_what_an_administrator_has_banned() {
    let more = "ban = { after = 1, for = '1h' }\nplan = [{ name = 'gold', rate = '4/50 years' }]\noverride = [{ key = 'trial:*', rate = '0/s' }]\n";
    let mut daemon = start("data_dir = 'data'", &format!("{API}{more}{WEB}")).await;
    let check = |key: &str| json!({"limit": "api", "key": key});
    assert_eq!(allowed_of_five(&daemon, &check("abuser")).await, 3);
    daemon.command("key set api own --rate 1/50years").await.good();
    for command in ["ban set api mallory --for 1h", "ban set api 192.0.2.0/24 --for 1h", "limit off api"] {
        daemon.command(command).await.good();
    }

    daemon.kill().await;
    let daemon = daemon.restart().await;
    for (key, expected) in [("abuser", 5), ("own", 5), ("trial:1", 5), ("mallory", 0)] {
        assert_eq!(allowed_of_five(&daemon, &check(key)).await, expected, "{key}");
    }
    assert_eq!(allowed_of_five(&daemon, &json!({"limit": "api", "key": "paying", "plan": "gold"})).await, 5);
    assert_eq!(visit(&daemon, "192.0.2.7").await, 429);
    assert!(daemon.allow("GET", "web", &[("x-api-key", "mallory")]).await.header("retry-after").is_some());
    assert_eq!(daemon.get("/v1/denials?key=own").await["denials"][0]["dry_run"], true);

    // a change while it is off must not keep it off
    let set = daemon.command("limit set api 2/100years").await;
    assert!(
        set.out.contains("plan gold 4/600months, override trial:* 0/s") && set.err.contains("switched off"),
        "{}",
        set.out
    );
    daemon.command("limit on api").await.good();
    assert_eq!([allowed_of_five(&daemon, &check("new")).await, allowed_of_five(&daemon, &check("own")).await], [2, 0]);
}

#[tokio::test]
async fn a_limit_is_on_again_after_its_time_and_has_billed_everything() {
    let daemons = start_cluster(2, API).await;
    let is_off = async || daemons[1].get("/v1/limits").await["off"].is_array();
    daemons[0].command("limit off api --for 1h").await.assert_fails(0, &["in memory only"]);
    until("it is off", is_off).await;

    daemons[1].reconfigure(&API.replace("3/", "4/")).await;
    assert_eq!(allowed_of_five(&daemons[1], &json!({"limit": "api", "key": "k"})).await, 5);
    daemons[0].command("limit off api --for 1s").await.assert_fails(0, &["in memory only"]);
    until("it is on", async || !is_off().await).await;

    let decision = daemons[1].check("k", 1).await;
    assert_eq!((&decision["allowed"], &decision["capacity"]), (&json!(false), &json!(4)));
    until("all is billed", async || daemons[0].get("/v1/usage/api/k").await["usage"][0]["used"] == 5).await;
}

#[tokio::test]
async fn commands_find_an_inline_limit_that_only_a_peer_knows() {
    let daemons = start_cluster(2, "").await;
    // this rule leaves no count that peers could hear of
    let check = json!({"limit": {"name": "shop", "rate": "0/s"}, "key": "k"});
    assert_eq!(allowed_of_five(&daemons[0], &check).await, 0);
    assert!(
        daemons[0]
            .text("/metrics")
            .await
            .contains("spillgate_inline_checks_total{limit=\"shop\",outcome=\"denied\"} 5")
    );

    daemons[1].command("limit off shoq").await.assert_fails(2, &["applications send shop"]);
    daemons[1].command("limit off shop").await.assert_fails(0, &["in memory only"]);
    until("it is off", async || allowed_of_five(&daemons[0], &check).await == 5).await;

    assert!(daemons[1].command("limit set shop 2/h").await.err.contains("which is separate"));
    assert_eq!(allowed_of_five(&daemons[1], &json!({"limit": "shop", "key": "k"})).await, 2);
}

#[tokio::test]
async fn a_ban_does_not_make_a_key_unlimited_for_a_store_that_reads_only_the_count() {
    let daemon = start("", "").await;
    let rule = json!({"name": "express:function:60000", "rate": "1/1h", "algorithm": "expiring-counter", "accuracy": "gossip"});
    let count =
        async || daemon.post("/v1/count", json!({"limit": rule, "key": "k", "cost": 1})).await.unwrap()["used"].take();
    assert_eq!([count().await, count().await], [1, 2]);
    assert_eq!(daemon.get("/v1/top").await["keys"][0]["denied"], 0);

    daemon.command("ban set express:function:60000 k --for 1h").await.good();
    assert_eq!(count().await, 1_000_000_000_001_u64);
    daemon.post("/v1/reset", json!({"limit": rule, "key": "k"})).await.unwrap();
    assert_eq!(count().await, 1_000_000_000_001_u64, "the store's own reset leaves the ban");
}

#[tokio::test]
async fn a_banned_network_is_denied_under_any_key_unless_it_is_exempt() {
    let daemon = start("", &format!("{API}{WEB}exempt = ['203.0.113.1']")).await;
    for network in ["203.0.113.77/24", "2001:db8:1::/48"] {
        assert!(daemon.command(&format!("ban set api {network} --for 1h")).await.good().starts_with("the network"));
    }
    for (key, warning) in [("0.0.0.0/0", "at most a /8"), ("203.0.*", "no pattern")] {
        assert!(daemon.command(&format!("ban set api {key} --for 1h")).await.err.contains(warning), "{key}");
    }

    for (address, status) in
        [("::ffff:203.0.113.9", 429), ("2001:db8:1:2::9", 429), ("203.0.113.1", 200), ("203.0.114.9", 200)]
    {
        assert_eq!(
            daemon.allowed("web", &[("x-forwarded-for", address), ("x-api-key", "k")]).await,
            status,
            "{address}"
        );
    }
    assert_eq!(daemon.check("203.0.113.9", 1).await["allowed"], true, "an application's key is opaque");
    assert_eq!(
        daemon.get("/v1/top").await["networks"][0],
        json!({"name": "203.0.113.0/24", "requests": 2, "percent": 50.0})
    );
    assert_eq!(daemon.command("ban list").await.good().matches("/24").count(), 1);
    for within in ["203.0.113.9", "203.0.113.0/25"] {
        assert!(daemon.command(&format!("ban delete api {within}")).await.err.contains("203.0.113.0/24 is banned"));
    }

    daemon.command("ban delete api 203.0.113.0/24").await.good();
    assert_eq!(visit(&daemon, "203.0.113.9").await, 200);
}

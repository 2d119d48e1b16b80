//! What a row says, and which rows a list has.

use std::time::UNIX_EPOCH;

use serde_json::{Value, json};
use spillgate_core::limit::format_instant;
use spillgate_harness::daemon::{Daemon, start_cluster, until};
use spillgate_harness::nodes::meet_behind;
use spillgate_harness::relay::Relay;

use super::{LIMITS, all_bill, all_have, charge, column, parts, rows, set, soon, with_disk};

/// A limit whose plan has periods of a second.
const SHORT: &str = r#"
[[limit]]
name = "quota"
algorithm = "fixed-window"
rate = "1000/6s"
history = 2
plan = [{ name = "daily", rate = "100/s" }]
"#;

fn second() -> u64 {
    UNIX_EPOCH.elapsed().unwrap().as_secs()
}

fn sum(rows: &Value) -> u64 {
    rows.as_array().unwrap().iter().map(|row| row["used"].as_u64().unwrap()).sum()
}

async fn plan_and_capacity(daemon: &Daemon) -> Value {
    let row = &rows(daemon).await[0];
    json!([row["plan"], row["capacity"]])
}

#[tokio::test]
async fn a_row_has_the_usage_of_each_plan_at_all_nodes_and_a_downgrade_makes_no_overage() {
    let daemons = start_cluster(3, LIMITS).await;
    let mut used = 0;
    let steps = [("top", json!([1_000_000, 500]), 5000), ("pro", json!([10_000, 50]), 200)];
    for (node, (plan, capacities, tokens)) in steps.into_iter().enumerate() {
        set(&daemons[node], json!({"plan": plan})).await;
        all_have(&daemons, capacities).await;
        charge(&daemons[2], tokens).await;
        used += tokens;
        all_bill(&daemons, used).await;
    }

    for daemon in &daemons {
        let row = &rows(daemon).await[0];
        assert_eq!((parts(row), &row["overage"]), (json!([["top", 5000], ["pro", 200]]), &json!(200)));
    }

    let csv = daemons[1].command("usage export quota --by-plan").await.good();
    let lines = csv.lines().map(|line| Vec::from_iter(line.split(',')));
    assert!(lines.map(|cells| [cells[1], cells[5]]).eq([["plan", "used"], ["top", "5000"], ["pro", "200"]]), "{csv}");
}

#[tokio::test]
async fn the_end_of_a_rate_or_of_a_named_plan_makes_no_overage() {
    let daemon = with_disk(LIMITS).await;
    daemon.command("key set quota acme --rate 1M/100years").await.good();
    charge(&daemon, 5000).await;
    daemon.command("key set quota acme --rate 2000/100years").await.good();
    assert_eq!(rows(&daemon).await[0]["overage"], 0);

    let named = json!({"limit": "quota", "key": "globex", "plan": "top", "cost": 5000});
    daemon.post("/v1/check", named).await.unwrap();
    daemon.command("customer set globex --plan pro").await.good();
    assert_eq!(daemon.get("/v1/usage/quota/globex").await["usage"][0]["overage"], 0);
}

#[tokio::test]
async fn a_top_up_raises_the_included_tokens_to_which_percentages_refer() {
    let daemon = with_disk(LIMITS).await;
    set(&daemon, json!({"plan": "pro"})).await;
    charge(&daemon, 1120).await;
    let listed = async || daemon.get("/v1/usage/quota?min_percent=112").await["usage"].take();
    assert_eq!(column(&listed().await, "overage"), json!([120]));

    daemon.command("usage extra quota acme 100").await.good();
    assert_eq!(listed().await, json!([]));
    let csv = daemon.command("usage export quota").await.good();
    assert!(csv.ends_with(",1120,10000,100,false,1100,20\n") && csv.contains(",final,included,overage\n"), "{csv}");
}

#[tokio::test]
async fn an_ended_row_keeps_its_included_tokens_through_a_new_price_and_a_restart() {
    let mut daemon = with_disk("[[limit]]\nname = 'quota'\nrate = '10k/100 years'\nincluded = 1000").await;
    charge(&daemon, 1200).await;
    daemon.command("key set quota acme --starts now").await.good();
    daemon.command("limit set quota 10k/100years --included 5000").await.good();
    charge(&daemon, 1200).await;

    daemon.stop().await;
    let rows = rows(&daemon.restart().await).await;
    assert_eq!([column(&rows, "included"), column(&rows, "overage")], [json!([5000, 1000]), json!([0, 200])]);
}

#[tokio::test]
async fn a_read_between_a_check_and_a_charge_leaves_the_plan() {
    for cost in [0, 5000] {
        let daemon = with_disk(LIMITS).await;
        daemon.post("/v1/check", json!({"limit": "quota", "key": "acme", "cost": cost, "plan": "pro"})).await.unwrap();
        for line in ["peek quota acme", "peek quota acme --plan top", "customer show acme"] {
            daemon.command(line).await.good();
        }
        if cost > 0 {
            daemon.post("/v1/check", json!({"limit": "quota", "key": "acme", "cost": 0})).await.unwrap();
        }

        charge(&daemon, 10).await;
        assert_eq!(plan_and_capacity(&daemon).await, json!(["pro", 10_000]), "after a check of {cost}");
        assert_eq!(rows(&daemon).await[0]["plans"], json!([]));
    }
}

#[tokio::test]
async fn the_previous_period_has_each_row_of_a_shorter_plan_once() {
    let daemon = with_disk(SHORT).await;
    daemon.command("key set quota acme --plan daily").await.good();
    let ends = (second() + 3).next_multiple_of(6);
    until("the next period has a row", async || {
        charge(&daemon, 1).await;
        second() > ends
    })
    .await;

    // the selection must not change between the two requests
    let range = |ends: u64| {
        format!("ended_after={}&ended_before={}", format_instant((ends - 6) * 1000), format_instant(ends * 1000))
    };
    let list = async |query: &str| daemon.get(&format!("/v1/usage/quota?{query}")).await["usage"].take();
    let mut lists = [Value::Null, Value::Null];
    until("both lists are of one period", async || {
        let begun = second() / 6 * 6;
        lists = [list("period=previous").await, list(&range(begun)).await];
        second() / 6 * 6 == begun
    })
    .await;
    assert!(lists[0] == lists[1] && sum(&lists[0]) > 0, "{lists:?}");
}

#[tokio::test]
async fn an_export_fails_once_its_range_reaches_an_expired_row() {
    let mut daemon =
        with_disk("[[limit]]\nname = 'quota'\nalgorithm = 'fixed-window'\nrate = '100/s'\nhistory = 2").await;
    let export = "usage export quota --ended-after 2020-01-01";
    daemon.command(export).await.good();

    charge(&daemon, 10).await;
    until("the row has expired", async || rows(&daemon).await == json!([])).await;
    daemon.command(export).await.assert_fails(2, &["have expired", "--allow-incomplete"]);
    assert!(daemon.command(&format!("{export} --allow-incomplete")).await.err.contains("have expired"));

    daemon.stop().await;
    let daemon = daemon.restart().await;
    daemon.get_raw("/v1/usage/quota?ended_after=2020-01-01").await.assert_problem(409, "rows-expired", &[]);
    daemon.command(&format!("usage export quota --ended-after {}", soon(0))).await.good();
}

#[tokio::test]
async fn a_list_is_pending_while_the_only_node_with_a_row_is_cut_off() {
    let mut relay = Relay::new(1);
    let daemons = meet_behind(&mut relay, &["a", "b", "c"], LIMITS).await;
    let list = async || daemons[0].get("/v1/usage/quota?period=previous").await;
    until("nothing is pending", async || list().await["pending"] == false).await;

    relay.split(&["a", "b"], &["c"]);
    charge(&daemons[2], 30).await;
    set(&daemons[2], json!({"starts": "now"})).await;
    until("the list is pending", async || list().await["pending"] == true).await;

    relay.heal();
    let mut page = Value::Null;
    until("nothing is pending", async || {
        page = list().await;
        page["pending"] == false
    })
    .await;
    assert_eq!(sum(&page["usage"]), 30);
}

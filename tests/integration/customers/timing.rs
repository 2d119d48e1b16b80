//! Changes that wait, trials, and periods that end early.

use serde_json::json;
use spillgate_harness::daemon::{start_cluster, until};

use super::{
    CUSTOMER, LIMITS, all_bill, all_have, capacities, charge, column, parts, patch, rows, set, soon, with_disk, write,
};

const SETTINGS: &str = "/v1/limits/quota/keys/acme";
const FAR: &str = "2040-01-01T00:00:00Z";

#[tokio::test]
async fn a_downgrade_at_the_end_of_the_period_leaves_the_row_its_plan() {
    let daemons = start_cluster(3, LIMITS).await;
    set(&daemons[0], json!({"plan": "top"})).await;
    all_have(&daemons, json!([1_000_000, 500])).await;
    charge(&daemons[1], 500).await;
    all_bill(&daemons, 500).await;

    let ends = soon(3);
    let body = json!({"plan": "free", "starts": ends.trim_end_matches('Z'), "from": "period-end"});
    let customer = set(&daemons[2], body).await;
    assert_eq!((&customer["plan"], &customer["scheduled"]), (&json!("top"), &json!({"from": ends, "plan": "free"})));

    all_have(&daemons, json!([100, 5])).await;
    charge(&daemons[0], 10).await;
    all_bill(&daemons, 10).await;
    let rows = rows(&daemons[1]).await;
    assert_eq!([parts(&rows[0]), parts(&rows[1])], [json!([["free", 10]]), json!([["top", 500]])]);
}

#[tokio::test]
async fn a_trial_that_ends_while_the_node_is_down_returns_to_the_plan_and_keeps_its_tokens() {
    let mut daemon = with_disk(LIMITS).await;
    set(&daemon, json!({"plan": "pro", "starts": "2026-03-17"})).await;
    charge(&daemon, 20).await;

    let ends = soon(4);
    set(&daemon, json!({"plan": "top", "expires_at": ends})).await;
    charge(&daemon, 5000).await;
    daemon.stop().await;
    until("the trial is over", async || soon(0) > ends).await;

    let daemon = daemon.restart().await;
    until("the trial has its part", async || parts(&rows(&daemon).await[0])[2] == json!(["pro", 0])).await;
    charge(&daemon, 7).await;

    let row = &rows(&daemon).await[0];
    assert_eq!(parts(row), json!([["pro", 20], ["top", 5000], ["pro", 7]]));
    assert_eq!(
        [&row["ends_at"], &row["overage"], &row["plans"][2]["from"]],
        [&json!("2126-03-17T00:00:00Z"), &json!(7), &json!(ends)]
    );
    assert_eq!(capacities(&daemon).await, json!([10_000, 50]));
}

#[tokio::test]
async fn a_key_has_one_scheduled_change_which_a_plan_or_an_earlier_expiry_cancels() {
    let daemon = with_disk(LIMITS).await;
    let scheduled = async |body| daemon.send("PATCH", SETTINGS, body).await.json()["scheduled"].take();
    let downgrade = json!({"plan": "free", "from": FAR});
    let waiting = json!({"from": FAR, "plan": "free"});
    scheduled(json!({"plan": "pro"})).await;

    for (change, expected) in [
        (json!({"timezone": "Asia/Tokyo"}), &waiting),
        (json!({"expires_at": "2041-01-01T00:00:00Z"}), &waiting),
        (json!({"rate": "7/1200months", "from": FAR}), &json!({"from": FAR, "rate": "7/1200months"})),
        (json!({"scheduled": null}), &json!(null)),
        (json!({"expires_at": "2039-01-01T00:00:00Z"}), &json!(null)),
        (json!({"plan": "pro"}), &json!(null)),
    ] {
        assert_eq!(scheduled(downgrade.clone()).await, waiting, "before {change}");
        assert_eq!(&scheduled(change.clone()).await, expected, "after {change}");
    }

    scheduled(downgrade).await;
    daemon.send("DELETE", SETTINGS, json!(null)).await;
    assert_eq!(daemon.get_raw(SETTINGS).await.status, 404);
}

#[tokio::test]
async fn a_trial_can_be_repeated_and_extended_but_not_laid_over_another_change() {
    let daemon = with_disk(LIMITS).await;
    set(&daemon, json!({"plan": "pro"})).await;
    for ends in [FAR, FAR, "2041-01-01T00:00:00Z"] {
        let customer = set(&daemon, json!({"plan": "top", "expires_at": ends})).await;
        assert_eq!(customer["scheduled"], json!({"from": ends, "plan": "pro"}));
    }

    set(&daemon, json!({"plan": "pro"})).await;
    set(&daemon, json!({"plan": "free", "from": "period-end"})).await;
    let trial = patch(&daemon, json!({"plan": "top", "expires_at": FAR})).await;
    trial.assert_problem(422, "invalid-value", &["has a scheduled change (then plan free from"]);
    assert_eq!(daemon.get(CUSTOMER).await["plan"], "pro");
}

#[tokio::test]
async fn a_billing_day_outlasts_the_trial_during_which_it_was_set() {
    let daemon = with_disk(LIMITS).await;
    let file = write(&daemon, "a.csv", "key,plan,starts\nacme,top,2026-03-17\n");

    for line in ["customer set acme --starts 2026-03-17", &format!("customer import {file}")] {
        set(&daemon, json!({"plan": null, "starts": null})).await;
        set(&daemon, json!({"plan": "top", "expires_at": soon(5)})).await;
        daemon.command(line).await.good();

        until("the trial is over", async || capacities(&daemon).await == json!([100, 5])).await;
        assert_eq!(daemon.get(CUSTOMER).await["starts"], "2026-03-17T00:00", "after {line}");
    }

    set(&daemon, json!({"plan": null, "starts": null})).await;
    set(&daemon, json!({"plan": "top", "expires_at": FAR})).await;
    let later = json!({"plan": "pro", "from": "2041-01-01T00:00:00Z", "starts": "2026-03-17"});
    patch(&daemon, later).await.assert_problem(422, "invalid-value", &["its calendar would end with them"]);
}

#[tokio::test]
async fn starts_now_does_not_move_the_usage_of_a_blocked_key_into_the_new_period() {
    let daemon = with_disk(LIMITS).await;
    charge(&daemon, 70).await;
    daemon.command("key set quota acme --rate 0/100years").await.good();

    let back = json!({"plan": "free", "starts": "now"});
    patch(&daemon, back.clone()).await.assert_problem(422, "invalid-value", &["its period can't end now"]);

    set(&daemon, json!({"plan": "pro"})).await;
    set(&daemon, back).await;
    charge(&daemon, 1).await;
    assert_eq!(column(&rows(&daemon).await, "used"), json!([1, 70]));
}

#[tokio::test]
async fn starts_now_ends_the_row_under_its_own_plan() {
    let daemons = start_cluster(3, LIMITS).await;
    set(&daemons[0], json!({"plan": "pro", "timezone": "Asia/Tokyo"})).await;
    all_have(&daemons, json!([10_000, 50])).await;
    charge(&daemons[1], 1200).await;

    set(&daemons[0], json!({"plan": "top", "starts": "now"})).await;
    assert_eq!(capacities(&daemons[0]).await, json!([1_000_000, 500]));
    charge(&daemons[0], 5).await;
    all_bill(&daemons, 5).await;

    for daemon in &daemons {
        until("the old row is final", async || rows(daemon).await[1]["final"] == true).await;
        let rows = rows(daemon).await;
        assert_eq!([parts(&rows[0]), parts(&rows[1])], [json!([["top", 5]]), json!([["pro", 1200]])]);
        assert_eq!((column(&rows, "overage"), &rows[0]["starts_at"]), (json!([0, 200]), &rows[1]["ends_at"]));
    }
}

//! `usage import --add` adds a file once.

use serde_json::json;
use spillgate_harness::daemon::{start_cluster, until};

use super::{LIMITS, all_bill, charge, rows, soon, with_disk, write};

#[tokio::test]
async fn a_file_is_added_once_at_whichever_node_and_however_it_is_saved() {
    let daemons = start_cluster(3, LIMITS).await;
    charge(&daemons[0], 40).await;
    let add = async |node: usize, text: &str| {
        let file = write(&daemons[node], &format!("{node}.csv"), text);
        daemons[node].command(&format!("usage import quota {file} --add")).await.good()
    };

    tokio::join!(add(0, "key,used\nacme,250\nglobex,1\n"), add(1, "Used;Key\r\n1;globex\r\n250;acme\r\n"));
    all_bill(&daemons, 290).await;
    assert!(add(2, "key,used\nacme,250\nglobex,1\n").await.starts_with("added the usage of 0 keys"));

    assert!(add(2, "key,used\nacme,250\n").await.starts_with("added the usage of 1 key"));
    all_bill(&daemons, 540).await;
}

#[tokio::test]
async fn an_added_file_survives_a_crash_and_is_not_added_again() {
    let daemon = with_disk(LIMITS).await;
    let line = format!("usage import quota {} --add", write(&daemon, "a.csv", "key,used\nacme,250\n"));
    daemon.command(&line).await.good();

    let daemon = daemon.restart().await;
    assert_eq!(rows(&daemon).await[0]["used"], 250);
    daemon.command(&line).await.good();
    assert_eq!(rows(&daemon).await[0]["used"], 250);
}

#[tokio::test]
async fn a_file_is_not_added_again_after_one_of_its_periods_has_ended() {
    let daemon = with_disk(LIMITS).await;
    let ends = soon(3);
    let file = write(&daemon, "a.csv", &format!("key,used,ends_at\nacme,7,2040-01-01T00:00:00Z\nglobex,5,{ends}\n"));
    let add = async || daemon.command(&format!("usage import quota {file} --add")).await;

    assert_eq!(add().await.code, 0);
    until("the period has ended", async || soon(0) > ends).await;
    add().await.assert_fails(0, &["left out 1 row"]);
    assert_eq!(rows(&daemon).await[0]["used"], 7);
}

#[tokio::test]
async fn a_repeated_file_changes_nothing_after_a_new_top_up_and_a_new_plan() {
    let daemon = with_disk(LIMITS).await;
    let file = write(&daemon, "a.csv", "key,used,plan,extra\nacme,7,,10\n");
    let line = format!("usage import quota {file} --add");
    daemon.command(&line).await.good();
    assert_eq!(rows(&daemon).await[0]["extra"], 10);

    daemon.command("usage extra quota acme 500").await.good();
    daemon.reconfigure(&LIMITS.replacen("plan = [", r#"plan = [{ name = "short", rate = "10/10 years" },"#, 1)).await;
    daemon.command(&line).await.good();

    let row = &rows(&daemon).await[0];
    assert_eq!([&row["used"], &row["extra"]], [7, 500]);
}

#[tokio::test]
async fn an_added_file_leaves_the_plan_that_checks_name() {
    let daemon = with_disk(LIMITS).await;
    daemon.post("/v1/check", json!({"limit": "quota", "key": "acme", "plan": "top", "cost": 500})).await.unwrap();
    let file = write(&daemon, "a.csv", "key,used,plan\nacme,7,\n");
    daemon.command(&format!("usage import quota {file} --add")).await.good();

    let row = &rows(&daemon).await[0];
    assert_eq!((&row["used"], &row["plan"]), (&json!(507), &json!("top")));
}

#[tokio::test]
async fn a_key_with_two_rows_is_rejected() {
    let daemon = with_disk(LIMITS).await;
    let file = write(&daemon, "a.csv", "key,used\nacme,5\nacme,5\n");
    daemon.command(&format!("usage import quota {file} --add")).await.assert_fails(2, &["a.csv:3", "add its rows up"]);

    let body = json!({"add": "x", "usage": [{"key": "acme", "used": 5}, {"key": "acme", "used": 5}]});
    daemon.send("POST", "/v1/usage/quota", body).await.assert_problem(422, "invalid-value", &["given twice"]);
    assert_eq!(rows(&daemon).await, json!([]));
}

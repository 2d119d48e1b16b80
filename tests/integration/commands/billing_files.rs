//! `spillgate key import` with the exports of billing systems and databases.

use serde_json::json;

use crate::commands::key::Subject;

const BERLIN: &str = "[[limit]]\nname = 'api'\nrate = '100/month'\ntimezone = 'Europe/Berlin'\n\
    plan = [{ name = 'gold', rate = '5000/month' }]\n[[limit]]\nname = 'odd'\nrate = '1/s'\nplan = [{ name = 'null' }]\n";

#[tokio::test]
async fn unknown_columns_are_named_together_or_left_out() {
    let subject = Subject::start().await;
    let file = ",Customer ID,Email,Plan,Key,Strats\n0,cus_1,a@example.com,Gold,sk_1,2026-01-05\n";
    subject.import("api", "Customer ID,Plan\ncus_1,gold\n", &[]).await.assert_fails(2, &["no header", "--key-column"]);
    let named = ["--key-column", "customer_id"];
    let all = ["k.csv:1: the columns \"Email\", \"Key\", \"Strats\" are none of", "--only-known-columns"];
    subject.import("api", file, &named).await.assert_fails(2, &all);
    let flags = [&named[..], &["--only-known-columns"]].concat();
    let imported = subject.import("api", file, &flags).await;
    assert_eq!(imported.err, "spillgate: the column \"Strats\" is left out; did you mean \"starts\"?\n");
    assert_eq!(subject.keys("api").await, json!([{"key": "cus_1", "plan": "gold"}]));
    // without any setting, the file would remove the settings of all its keys
    subject
        .import("api", "Customer ID,Tier\ncus_1,gold\n", &flags)
        .await
        .assert_fails(2, &["needs one of the columns plan, rate,", "expires_at, scheduled_*: rename one"]);
    subject.import("api", "Customer ID,Name,Plan\ncus_1,Acme, Inc,gold\n", &flags).await.assert_fails(2, &["column 4"]);
}

#[tokio::test]
async fn of_a_billing_export_only_the_columns_that_mean_a_setting_get_a_hint() {
    let subject = Subject::start().await;
    let file = "key,Status,currency,Date,Plan Amount,Plan Name,Start Date (UTC),Timezone,Time Zone Name\n";

    let outcome = subject.import("api", file, &[]).await;

    let hints = Vec::from_iter(outcome.err.lines().filter(|line| line.contains("did you mean")));
    let plan = "spillgate: for \"Plan Name\", did you mean \"plan\"?";
    assert_eq!(hints, [plan, "spillgate: for \"Start Date (UTC)\", did you mean \"starts\"?"]);
}

#[tokio::test]
async fn a_row_without_settings_removes_those_of_its_key() {
    let subject = Subject::with(BERLIN).await;
    subject.import("api", "key,plan\na,gold\nb,gold\nNULL,gold\n", &[]).await.good();
    let file = "key,plan,starts\na,,\nb,NULL,\\N\nc,null,\nc,,\nd,gold,NULL\n,NULL,NULL\n";
    let tried = subject.import("api", file, &["--dry-run"]).await.good();
    assert_eq!(
        tried,
        "would set 1 key, 1 of them new; 3 keys without settings in the file: would remove the settings of 2\n"
    );
    assert!(subject.import("api", file, &[]).await.good().ends_with(": removed the settings of 2\n"));
    assert_eq!(subject.keys("api").await, json!([{"key": "NULL", "plan": "gold"}, {"key": "d", "plan": "gold"}]));
    subject.import("api", "key,plan\nd", &[]).await.assert_fails(2, &["k.csv:2: the key \"d\" has no settings"]);
    subject.import("api", "key,plan\nTotal,", &[]).await.assert_fails(2, &["a row of sums"]);
    assert!(subject.0.post("/v1/limits/api/keys", json!({"keys": [{"key": "d"}]})).await.is_err());
    subject.import("odd", "key,plan\na,null\n", &[]).await.good();
    assert_eq!(subject.keys("odd").await, json!([{"key": "a", "plan": "null"}]));
}

#[tokio::test]
async fn imported_times_are_read_in_the_time_zone_of_their_key() {
    let subject = Subject::with(BERLIN).await;
    let file = "key,timezone,starts,expires_at\n\
        a,,2025-05-09T14:20:00Z,2100-01-31\n\
        b,Asia/Tokyo,2025-05-09 23:20:00.5-07:00,31 Jan 2100 9:30\n\
        c,,1/2/2026,1/2/2100\n\
        d,,3/17/2026,17/3/2100\n";
    subject.import("api", file, &[]).await.good();
    let expected = json!([
        {"key": "a", "starts": "2025-05-09T16:20", "expires_at": "2100-01-30T23:00:00Z"},
        {"key": "b", "timezone": "Asia/Tokyo", "starts": "2025-05-10T15:20", "expires_at": "2100-01-31T00:30:00Z"},
        {"key": "c", "starts": "2026-01-02T00:00", "expires_at": "2100-01-31T23:00:00Z"},
        {"key": "d", "starts": "2026-03-17T00:00", "expires_at": "2100-03-16T23:00:00Z"},
    ]);
    assert_eq!(subject.keys("api").await, expected);
    subject
        .import("api", file, &["--date-order", "dmy"])
        .await
        .assert_fails(2, &["k.csv:5: starts \"3/17/2026\" does not"]);
    subject.import("api", "key,starts\na,1/2/2026\n", &["--date-order", "DMY"]).await.good();
    assert_eq!(subject.keys("api").await[0]["starts"], "2026-02-01T00:00");
}

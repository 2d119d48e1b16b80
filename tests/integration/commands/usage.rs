//! `spillgate usage` and `spillgate charge`.

use std::fmt::Write as _;

use serde_json::{Value, json};
use spillgate_harness::command::Outcome;
use spillgate_harness::daemon::until;

use crate::commands::key::Subject;

/// The periods of `api` end in 2124, those of `brief` every second.
const LIMITS: &str = "[[limit]]\nname = 'api'\nrate = '100/100 years'\n\
    plan = [{ name = 'gold', rate = '5000/100 years' }, { name = 'other', rate = '70/99 years' }]\n\
    [[limit]]\nname = 'brief'\nrate = '100/s'\nalgorithm = 'calendar-window'\nhistory = 36\n\
    [[limit]]\nname = 'bucket'\nrate = '1/h'\n";
const HEADER: &str = "key,plan,starts_at,ends_at,used,capacity,extra,final,included,overage";
const PERIOD: &str = "2024-01-01T00:00:00Z,2124-01-01T00:00:00Z";

impl Subject {
    async fn import_usage(&self, file: impl AsRef<[u8]>, flags: &[&str]) -> Outcome {
        std::fs::write(self.0.directory.path().join("u.csv"), file).unwrap();
        self.run(&[&["usage", "import", "api", "u.csv"], flags].concat()).await
    }

    /// The rows of an export, in order.
    async fn exported(&self, arguments: &str) -> Vec<String> {
        let csv = self.line(&format!("usage export {arguments}")).await.good();
        let mut rows: Vec<String> = csv.strip_prefix(HEADER).unwrap().lines().skip(1).map(str::to_owned).collect();
        rows.sort();
        rows
    }

    /// Key and usage of the rows that `usage list` shows.
    async fn listed(&self, arguments: &str) -> Value {
        let page = self.json(&format!("usage list {arguments}")).await;
        page["usage"].as_array().unwrap().iter().map(|row| json!([row["key"], row["used"]])).collect()
    }
}

#[tokio::test]
async fn usage_is_charged_listed_and_topped_up() {
    let subject = Subject::with(LIMITS).await;
    assert!(subject.line("charge api a/b --cost 120").await.good().starts_with("charged 120: -20 of 100 left"));
    assert_eq!(subject.json("charge api c --cost 500 --plan gold").await["remaining"], 4500);
    assert_eq!(subject.listed("api").await, json!([["c", 500], ["a/b", 120]]));
    assert_eq!(subject.listed("api --sort percent").await, json!([["a/b", 120], ["c", 500]]));
    assert_eq!(subject.listed("api --min-percent 80%").await, json!([["a/b", 120]]));
    let first = subject.line("usage list api -n 1").await.good();
    let after = first.split_once("there are more: add --after='").unwrap().1.trim_end_matches(['\'', '\n']);
    assert_eq!(subject.listed(&format!("api --after={after}")).await, json!([["a/b", 120]]));

    let topped = subject.line("usage extra api a/b 1,000").await.good();
    assert_eq!(topped, "a/b has 1000 extra tokens until 2124-01-01T00:00:00Z, and has used 120 of 1100\n");
    subject.line("check api a/b --cost 500").await.good();
    assert_eq!(
        subject.line("usage get api a/b").await.good(),
        "KEY  PLAN  USED  CAPACITY  EXTRA  PERCENT  STARTS                ENDS                  FINAL  OVERAGE\n\
         a/b  -     620   100       1000   56       2024-01-01T00:00:00Z  2124-01-01T00:00:00Z  no     0\n"
    );
    for (line, part) in [
        ("usage list bucket", "metered"),
        ("usage import bucket none.csv", "metered"),
        ("usage export apii", "unknown limit \"apii\""),
        ("usage list api --min-percent most", "like 80"),
        ("usage list api --ended-after 1/2/2026", "is not a date like"),
        ("usage extra api a 5 --plan lead", "lead"),
    ] {
        subject.line(line).await.assert_fails(2, &[part]);
    }
}

#[tokio::test]
async fn ended_periods_are_exported_and_left_out_of_an_import() {
    let subject = Subject::with(LIMITS).await;
    subject.line("charge brief a --cost 7").await.good();
    let is_final = async || subject.json("usage list brief --period all").await["usage"][0]["final"] == true;
    until("the period is final", is_final).await;
    let ended = subject.exported("brief --period all").await;
    assert!(ended.len() == 1 && ended[0].ends_with("Z,7,100,0,true,100,0"), "{ended:?}");
    assert_eq!(subject.exported("brief --ended-after 2020-01-01 --ended-before 2100-01-01T00:00:00Z").await, ended);
    assert!(subject.exported("brief --ended-before 2020-01-01").await.is_empty());

    let imported = subject.import_usage(format!("{HEADER}\n{}\na,,{PERIOD},3,100,0,false\n", ended[0]), &[]).await;
    imported.assert_fails(0, &["u.csv:2: left out 1 row whose ends_at has passed"]);
    assert_eq!(subject.listed("api").await, json!([["a", 3]]));
}

#[tokio::test]
async fn an_export_moves_usage_plans_and_top_ups_to_another_node() {
    let (from, to) = (Subject::with(LIMITS).await, Subject::with(LIMITS).await);
    for line in ["charge api =1+1 --cost 5", "charge api Total --cost 9 --plan gold", "usage extra api =1+1 50"] {
        from.line(line).await.good();
    }
    from.line("charge api =1+1 --cost 2 --plan other").await.good();
    let rows = from.exported("api").await;
    assert!(rows.contains(&format!("'=1+1,,{PERIOD},5,100,50,false,150,0")), "{rows:?}");
    assert_eq!(rows[2], format!("'Total,gold,{PERIOD},9,5000,0,false,5000,0"));
    let file = from.line("usage export api").await.good();
    assert_eq!(
        to.import_usage(&file, &["--dry-run"]).await.good(),
        "would import the usage of 3 keys, and set 1 top-up\n"
    );
    assert!(to.exported("api").await.is_empty());
    for said in
        ["raised the usage of 3 keys, and set 1 top-up; 0 had", "raised the usage of 0 keys, and set 1 top-up; 3 had"]
    {
        assert!(to.import_usage(&file, &[]).await.good().starts_with(said));
        assert_eq!(to.exported("api").await, rows);
    }
}

#[tokio::test]
async fn a_file_is_checked_to_its_end_before_any_usage_is_raised() {
    let subject = Subject::with(LIMITS).await;
    let flags = ["--key-column", "Account", "--only-known-columns"];
    let head = "Account;Name;Used;Plan\r\nk0;Acme;1.500;NULL\r\nidle;Idle;NULL;\r\n";
    for (row, part) in [
        ("b;;1,5;", "used \"1,5\" must be a whole number"),
        ("b;;-3;", "used \"-3\" must be a whole number"),
        ("b;;9007199254740993;", "must be at most"),
        ("b;;3;lead", "no plan \"lead\"; it has gold, other"),
        ("k0;;3;gold", "has other usage on line 2"),
        ("Total;;1500;", "a row of sums"),
        ("b;Cut o", "has no usage"),
    ] {
        subject
            .import_usage(format!("{head}{row}"), &flags)
            .await
            .assert_fails(2, &["u.csv:4: ", part, "nothing was changed"]);
    }
    subject.import_usage("key,plan\na,gold\n", &[]).await.assert_fails(2, &["needs a column named used"]);
    assert_eq!(subject.listed("api").await, json!([]));

    let mut file = head.to_owned();
    (1..25_000).for_each(|i| writeln!(file, "k{i};;{i};").unwrap());
    subject.import_usage(file, &flags).await.assert_fails(0, &["20000 of 25001 rows imported\n"]);
    let used = subject
        .exported("api")
        .await
        .iter()
        .map(|row| row.split(',').nth(4).unwrap().parse::<u64>().unwrap())
        .sum::<u64>();
    assert_eq!(used, 1500 + (1..25_000).sum::<u64>());
}

#[tokio::test]
async fn the_usage_of_a_suspended_customer_is_imported_and_counts_when_the_suspension_ends() {
    let subject = Subject::with(LIMITS).await;
    subject.line("key set api k --rate 0/100years").await.good();
    subject.import_usage("key,used,extra\nk,60,7\n", &[]).await.good();
    assert_eq!(subject.listed("api").await, json!([["k", 60]]));
    subject.line("key delete api k").await.good();
    assert_eq!(subject.exported("api").await, [format!("k,,{PERIOD},60,100,7,false,107,0")]);
}

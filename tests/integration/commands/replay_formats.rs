//! What `spillgate replay` and scenarios read from traces: units of time, requests without clients, and captures.

use serde_json::json;

use super::replay::Folder;

/// 2026-03-03 at midnight.
const START: u64 = 1_772_496_000;

/// The rows of one key that sends two requests a second for 100 s. `1/s:1` denies every second one.
fn twice_a_second(start: u64, units_a_second: u64) -> Vec<String> {
    (0..200).map(|n| format!("{},k\n", start * units_a_second + n * units_a_second / 2)).collect()
}

#[tokio::test]
async fn whole_numbers_that_span_more_than_a_day_need_a_unit() {
    for (unit, units_a_second, start) in [("ms", 1_000, 0), ("us", 1_000_000, 0), ("ns", 1_000_000_000, 1)] {
        let rows = twice_a_second(start, units_a_second);
        let json = rows.iter().map(|row| format!("{{\"time\":{},\"key\":\"k\"}}\n", row.replace(",k\n", "")));
        let folder = Folder::with(&[
            ("all", &rows.concat()),
            ("floats", &rows.concat().replace(',', ".0,")),
            ("json", &json.collect::<String>()),
            ("first", &rows[..100].concat()),
            ("second", &rows[100..].concat()),
        ]);

        for logs in ["all", "floats", "json", "second first"] {
            folder.run(&format!("replay {logs} --limit api=1/s:1")).await.assert_fails(2, &["--time-unit"]);
            let results = folder.replay(&format!("{logs} --limit api=1/s:1 --time-unit {unit}")).await;
            assert_eq!([&results["requests"], &results["limits"][0]["denied"]], [200, 100], "{logs} in {unit}");
        }
    }
}

#[tokio::test]
async fn the_name_of_a_field_gives_the_unit() {
    for (header, flags, units_a_second) in [
        ("ms,key", "", 1_000),
        ("Time (ms),key", "", 1_000),
        ("offset_us,key", "", 1_000_000),
        ("time_ns,key", "", 1_000_000_000),
        ("sentAtMs,key", " --time sentAtMs", 1_000),
        ("sent_us,key", " --time 1", 1_000_000),
    ] {
        for start in [0, 20, START] {
            let log = format!("{header}\n{}", twice_a_second(start, units_a_second).concat());
            let results = Folder::with(&[("log", &log)]).replay(&format!("log --limit api=1/s:1{flags}")).await;
            assert_eq!([&results["requests"], &results["limits"][0]["denied"]], [200, 100], "{header} from {start}");
        }
    }
}

#[tokio::test]
async fn a_duration_beside_the_time_is_not_taken_for_it() {
    // N is the second of the request
    for (header, row, source) in [
        ("elapsed_ms,date,key", "12,170000000N,a", "date"),
        ("elapsed_s,date,key", "0.5,170000000N000,a", "date"),
        ("ms,date,key", "12,N.5,a", "date"),
        ("duration_ms,date,key", "12,170000000N,a", "date"),
        ("time_ms,date,key", "12,2026010110000N,a", "date"),
        ("key,date,time_ns", "a,20260101T10000NZ,1500000000", "date"),
        ("key,date,time_us", "a,170000000N,-", "date"),
        ("elapsed_ms,date,key", "12,2026-01-01T10:00:0NZ,a", "date"),
        ("time_received,time_ms,key", "170000000N,12,a", "time"),
        ("time_of_day,date,time_ms,key", "10:00:0N,2026-01-01,12,a", "time"),
        ("time_us,time_ms,key", "170000000N000000,12,a", "time_us"),
        ("time_ms,timestamp_us,key", "12,170000000N000000,a", "timestamp_us"),
        ("", r#"{"time_ms":12,"date":170000000N,"key":"a"}"#, "date"),
        ("", r#"{"time_ms":12,"date":"2026-01-01T10:00:0NZ","key":"a"}"#, "date"),
        // here the other column has no time of the request
        ("time_ms,date,key", "N000,2026-01-01,a", "time_ms"),
        ("time_ms,date,key", "N000,20260101,a", "time_ms"),
        ("date,timestamp_ms,key", "1699920000,170000000N000,a", "timestamp_ms"),
        ("time_taken,offset_ms,key", "12,N000,a", "offset_ms"),
    ] {
        let rows = ["1", "3", "5"].map(|second| row.replace('N', second)).join("\n");
        let results = Folder::with(&[("log", &format!("{header}\n{rows}"))]).replay("log --limit api=1/s:1").await;
        let read = json!([results["requests"], results["limits"][0]["denied"], results["fields"]["time"]]);
        assert_eq!(read, json!([3, 0, source]), "{header} {row}");
    }
}

#[tokio::test]
async fn a_duration_does_not_replace_a_missing_time_unless_a_flag_names_it() {
    let json = "{\"ts\":1700000000,\"time_ms\":12,\"key\":\"a\"}\n{\"time_ms\":15,\"key\":\"a\"}";
    for log in ["time_ms,date,key\n12,1700000000,a\n15,,a", json] {
        let folder = Folder::with(&[("log", log)]);
        for (flag, requests) in [("", 1), (" --time time_ms", 2)] {
            assert_eq!(folder.replay(&format!("log --limit api=1/s{flag}")).await["requests"], requests, "{log}{flag}");
        }
    }
}

#[tokio::test]
async fn a_bad_time_in_milliseconds_is_not_told_to_be_seconds() {
    let folder = Folder::with(&[("log", "time_ms,key\nsoon,a")]);
    folder.run("replay log --limit api=1/s").await.assert_fails(2, &["\"soon\" must be a number"]);
}

#[tokio::test]
async fn unix_times_fractions_and_a_short_span_need_no_unit() {
    let unix = [1, 1_000, 1_000_000, 1_000_000_000].map(|units| [START, START + 9_000_000].map(|time| time * units));
    let unix = unix.map(|[first, last]| (format!("{first},k\n{last},k"), json!("2026-06-15T04:00:00Z"), false));
    let relative = [("0.5,k\n90000,k", "90000 s", false), ("0,k\n86400,k", "86400 s", true)];

    for (log, until, has_note) in
        unix.into_iter().chain(relative.map(|(log, until, has)| (log.into(), json!(until), has)))
    {
        let results = Folder::with(&[("log", &log)]).replay("log --limit api=1/s").await;
        assert_eq!(results["until"], until, "{log}");
        assert_eq!(results["notes"].to_string().contains("--time-unit"), has_note, "{log}");
    }
}

#[tokio::test]
async fn a_spreadsheets_numbers_for_dates_are_not_taken_for_seconds() {
    for log in [
        "time,key\n46031.5208,k\n46031.5215,k\n",
        "46031,5208;k\n46032,5215;k\n",
        "Date,key\n46031,k\n46031.5215,k\n92062.5215,\n",
        "date,time,key\n46031,0.5208,k\n46031,0.5215,k\n",
    ] {
        let folder = Folder::with(&[("log", log), ("unix", &format!("{START}.5,k")), ("a.toml", &scenario(""))]);
        for command in ["replay log --limit api=1/s", "replay log unix --limit api=1/s", "simulate a.toml"] {
            folder.run(command).await.assert_fails(2, &["near 46031", "a spreadsheet's dates", "--time-unit s"]);
        }
    }
}

#[tokio::test]
async fn seconds_that_are_as_large_as_a_spreadsheets_dates_are_read() {
    let late = "46031.5,k\n46040.5,k\n";
    let folder = Folder::with(&[
        ("late", late),
        ("early", "0.5,k\n"),
        ("named", &format!("time_s,key\n{late}")),
        ("hours", &format!("41000,k\n{late}")),
        ("dated", "date,time,key\n46031,0.5,k\n46031,46040.5,k\n"),
    ]);

    for logs in ["late --time-unit s", "late early", "named", "hours", "dated --time-unit s"] {
        let results = folder.replay(&format!("{logs} --limit api=1/s")).await;
        assert_eq!(results["until"], "46040.5 s", "{logs}");
    }
}

#[tokio::test]
async fn a_key_that_looks_like_another_one_is_the_same_or_is_reported() {
    let json = |key: &str| format!("{}\n", json!({"time": 1, "key": key}));
    let logs: [(Vec<u8>, Option<&str>); 7] = [
        ("1,a b\n1,a b\u{a0}\n".into(), None),
        ("1,a b\n1, \"a b\u{a0}\"\n".into(), None),
        ("1,a b\n1,a\u{a0}b\n".into(), Some("a no-break space")),
        ("1,a b\n1,a b\u{200e}\n".into(), Some("the invisible character U+200E")),
        ("1,'007\n1,'007\u{a0}\n".into(), Some("a no-break space")),
        ((json("a") + &json("a\u{a0}")).into(), Some("a no-break space")),
        (b"1,a\n1,a\xa0\n".into(), Some("invalid bytes")),
    ];
    let folder = Folder::with(&[("a.toml", &rule_with_key("'header:x-api-key'"))]);

    for (log, cause) in logs {
        folder.write("log", &log);
        let results = folder.replay("log --limit api=1/h").await;
        let notes = results["notes"].to_string();
        let said = format!("In log:2, and perhaps in later lines, the key has {}", cause.unwrap_or_default());
        assert_eq!(notes.contains(&said), cause.is_some(), "{}: {notes}", log.escape_ascii());
        assert_eq!(results["limits"][0]["keys"], 1 + u64::from(cause.is_some()), "{}", log.escape_ascii());
    }
    assert_eq!(folder.replay("log --limit api=1/h --encoding windows-1252").await["limits"][0]["keys"], 1);

    folder.write("log", json("a\u{a0}").replace("key", "x_api_key").as_bytes());
    let notes = folder.replay("log --config a.toml").await["notes"].to_string();
    assert!(notes.contains("the header x-api-key has a no-break space"), "{notes}");
}

/// A scenario with the file `log` as its trace.
fn scenario(workload: &str) -> String {
    format!("duration = '100s'\n[[limit]]\nrate = '5/m'\n[[workload]]\ntrace = 'log'\n{workload}")
}

#[tokio::test]
async fn the_unit_of_a_scenarios_trace_comes_from_its_workload_or_the_flag() {
    let folder =
        Folder::with(&[("log", "0,k\n90500,k"), ("a.toml", &scenario("")), ("ms.toml", &scenario("time_unit = 'ms'"))]);
    folder.run("simulate a.toml").await.assert_fails(2, &["--time-unit", "time_unit"]);

    for arguments in ["a.toml --time-unit ms", "ms.toml", "ms.toml --time-unit ns"] {
        folder.run(&format!("simulate {arguments} --strategy oracle --trace out.csv")).await.good();
        assert!(folder.read("out.csv").contains("\n90500000000,"), "{arguments}");
    }
    assert_eq!(folder.replay("out.csv --limit api=1/s").await["until"], "90.5 s");
}

/// A limit of one request an hour, with a rule whose entry has this key.
fn rule_with_key(key: &str) -> String {
    format!(
        "[[limit]]\nname = 'api'\nrate = '1/h'\n[[rule]]\nname = 'web'\nlimits = [{{ limit = 'api', key = [{key}] }}]\n"
    )
}

#[tokio::test]
async fn a_trace_without_clients_is_replayed_under_one_key() {
    for log in [
        "time\n0.5\n1\n2\n",
        "0.5\n1\n2\n",
        "Requests\n\nTime\n0,5\n1\n2\n",
        "ms\n500\n100000\n200000\n",
        "Date\n\"Tue, 03 Mar 2026 09:00:00 GMT\"\n2026-03-03 09:00:01\n2026-03-03T09:00:02Z",
        "time,cost\n0.5,1\n1,1\n2,1\n",
        "{\"time\":0.5}\n{\"time\":1,\"cost\":1}\n{\"time\":2}\n",
    ] {
        let folder = Folder::with(&[
            ("log", log),
            ("all.toml", &rule_with_key("'text:all'")),
            ("address.toml", &rule_with_key("'address'")),
        ]);

        for flags in ["--config all.toml", "--limit api=1/h --key text:all"] {
            let results = folder.replay(&format!("log {flags}")).await;
            assert_eq!(results["limits"][0]["most_denied"], json!([{"key": "all", "denied": 2}]), "{log} {flags}");
            assert!(results["skipped"] == 0 && !results["notes"].to_string().contains("lacks"), "{results}");
        }
        for flags in ["--config address.toml", "--limit api=1/h"] {
            folder.run(&format!("replay log {flags}")).await.assert_fails(2, &["no client", "--key text:all"]);
        }
    }
}

#[tokio::test]
async fn a_rule_that_reads_no_address_does_not_miss_it() {
    for (key, column) in [("'path'", "path"), ("'host'", "host"), ("'method'", "method"), ("'header:x-team'", "x_team")]
    {
        let log = format!("time,{column}\n1,a\n2,b\n3,a\n");
        let folder = Folder::with(&[("log", &log), ("a.toml", &rule_with_key(key))]);

        let results = folder.replay("log --config a.toml").await;
        assert_eq!([&results["limits"][0]["keys"], &results["limits"][0]["denied"]], [2, 1], "{key}");
        assert!(!results["notes"].to_string().contains("lacks"), "{results}");
    }
}

#[tokio::test]
async fn a_servers_other_messages_do_not_count_under_one_key() {
    let lines = [json!({"time": 1, "msg": "started"}), json!({"time": 2, "ip": "192.0.2.1"}), json!({"time": 3})];
    let log = lines.map(|line| format!("{line}\n")).concat();
    let folder = Folder::with(&[("log", &log), ("a.toml", &rule_with_key("'text:all'"))]);

    for flags in ["--config a.toml", "--limit api=1/h --key text:all"] {
        let results = folder.replay(&format!("log {flags}")).await;
        assert_eq!([&results["requests"], &results["skipped"]], [1, 2], "{flags}");
    }
}

#[tokio::test]
async fn a_scenario_takes_a_trace_without_clients_under_one_key() {
    let folder = Folder::with(&[("log", "time,cost\n0.5,2\n"), ("a.toml", &scenario(""))]);
    folder.run("simulate a.toml").await.assert_fails(2, &["--key text:all"]);

    folder.run("simulate a.toml --key text:all --strategy oracle --trace out.csv").await.good();
    assert!(folder.read("out.csv").contains(",api,all,2,"));
}

/// As HAProxy 2.6 writes it, with a cookie, three headers of the request and one of the response.
const CAPTURED: &str = r#"127.0.0.1:55408 [03/Mar/2026:05:38:37.269] a b/s 0/0/0/0/0 200 73 sid=a{b"c - ---- 2/1/0/0/0 0/0 {a#7Cb#7Bc#7D#23e \x41 #C3#A4|gold|192.0.2.7} {1} "GET /a HTTP/1.1"
127.0.0.1:55424 [03/Mar/2026:05:38:37.281] a b/s 0/0/0/0/0 200 73 - - ---- 3/1/0/0/0 0/0 {||} {2} "GET /{x} HTTP/1.1"
"#;

#[tokio::test]
async fn the_captures_of_haproxy_serve_flags_and_rules() {
    let limit = "[[limit]]\nname = 'api'\nrate = '2/h'\nplan = [{ name = 'gold', rate = '3/h' }]\n";
    let rule = "[[rule]]\nname = 'web'\nlimits = [{ limit = 'api', key = ['header:x-team'], plan = 'header:x-plan' }]";
    let folder =
        Folder::with(&[("log", &CAPTURED.repeat(5)), ("limit.toml", limit), ("rule.toml", &format!("{limit}{rule}"))]);

    let team = r"a|b{c}#e \x41 ä";
    for (flags, key, denied, denied_without_key) in [
        ("limit.toml --key capture1", team, 3, 3),
        ("limit.toml --key capture1 --plan capture2 --cost capture4", team, 2, 4),
        ("limit.toml --captures X-Team,X-Plan --key x-team --plan x-plan", team, 2, 3),
        ("limit.toml --captures ,plan,key", "192.0.2.7", 2, 3),
        ("rule.toml --captures X-Team,X-Plan", team, 2, 3),
    ] {
        let expected = json!([{"key": "127.0.0.1", "denied": denied_without_key}, {"key": key, "denied": denied}]);
        assert_eq!(
            folder.replay(&format!("log --config {flags}")).await["limits"][0]["most_denied"],
            expected,
            "{flags}"
        );
    }
}

#[tokio::test]
async fn captures_without_names_and_names_without_captures_are_explained() {
    let folder = Folder::with(&[("log", CAPTURED), ("csv", "1,k"), ("a.toml", &rule_with_key("'header:x-team'"))]);

    folder.run("replay log --limit api=1/h --key x-team").await.assert_fails(2, &["\"x-team\"", "--captures"]);
    assert!(folder.replay("log --config a.toml").await["notes"].to_string().contains("--captures"));
    folder.run("replay csv --limit api=1/h --captures x-team").await.assert_fails(2, &["no line has captures"]);
}

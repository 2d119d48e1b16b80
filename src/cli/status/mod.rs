//! The command `status`: its requests to the daemon, and how it prints the responses.

pub(super) mod args;

use serde_json::{Value, json};

use super::limit::limits_text;
use crate::cli::client::{Client, ClientError};
use crate::cli::exit::Exit;
use crate::cli::output::Output;
use crate::cli::terminal_text::{format_millis, format_value, printable, rows, table};

/// How many keys each list of `status` shows.
const STATUS_KEYS: usize = 10;

/// Shows the nodes, the limits, and the busiest and most denied keys. Exits with 0.
///
/// # Errors
/// [`ClientError`], with exit code 2.
pub async fn status(client: &Client, output: &mut Output<'_>) -> Result<Exit, ClientError> {
    let status = json!({
        "cluster": client.get("/v1/cluster").await?,
        "limits": client.get("/v1/limits").await?["limits"].take(),
        "granted": busiest(client, "granted", STATUS_KEYS).await?,
        "denied": busiest(client, "denied", STATUS_KEYS).await?,
    });
    output.print(&status, status_text)?;
    Ok(Exit::Ok)
}

async fn busiest(client: &Client, by: &str, n: usize) -> Result<Value, ClientError> {
    Ok(client.get(&format!("/v1/top?by={by}&n={n}")).await?["keys"].take())
}

fn status_text(status: &Value) -> String {
    let cluster = &status["cluster"];
    let name = cluster["cluster"].as_str().map_or("no cluster".to_owned(), |c| format!("cluster {}", printable(c)));
    let head = format!(
        "node {}, {name}, {}, up {}, version {}",
        format_value(&cluster["node"]),
        format_value(&cluster["state"]),
        format_millis(&cluster["uptime_ms"]),
        format_value(&cluster["version"])
    );
    let head = match store_text(cluster) {
        Some(store) => format!("{head}\n{store}"),
        None => head,
    };
    let parts = [
        head,
        members_text(&cluster["members"]),
        limits_text(&status["limits"]),
        keys_text("BUSIEST KEYS", &status["granted"]),
        denied_text(status),
    ];
    parts.join("\n\n")
}

/// The line about Redis, if it is configured.
fn store_text(cluster: &Value) -> Option<String> {
    let redis = cluster["redis"].as_object()?;
    let count = |member: &str| redis[member].as_u64().unwrap_or_default();
    let error = redis["last_error"].as_str().map(|e| format!(": {}", printable(e))).unwrap_or_default();
    Some(format!(
        "redis {} ({}) is {}{error}; mode now {}, switched over {} times and back {}",
        format_value(&redis["address"]),
        format_value(&redis["mode"]),
        format_value(&redis["state"]),
        format_value(&cluster["mode"]),
        count("switched_over"),
        count("switched_back"),
    ))
}

fn members_text(members: &Value) -> String {
    let header = ["NODE", "STATE", "ADDRESS", "ROUND TRIP", "LAST HEARD", "CLOCK OFFSET", "LOST"];
    let row = |m: &Value| {
        let this = m["self"] == true;
        let node = if this { format!("{} (this)", format_value(&m["node"])) } else { format_value(&m["node"]) };
        let lost = if this { "-".to_owned() } else { format!("{} of {}", m["frames_lost"], m["frames_sent"]) };
        let times = ["round_trip_ms", "news_age_ms", "clock_offset_ms"].map(|t| format_millis(&m[t]));
        let [round_trip, news_age, offset] = times;
        vec![node, format_value(&m["state"]), format_value(&m["address"]), round_trip, news_age, offset, lost]
    };
    let members = members.as_array().map_or(&[][..], Vec::as_slice);
    let differing = members.iter().filter_map(differing_text).chain(members.iter().filter_map(older_text));
    std::iter::once(table(&header, members.iter().map(row).collect())).chain(differing).collect::<Vec<_>>().join("\n")
}

/// Why this node and `member` don't enforce a limit together, if there is a reason.
fn differing_text(member: &Value) -> Option<String> {
    let limits = member["differing_limits"].as_array().filter(|limits| !limits.is_empty())?;
    let limits: Vec<String> = limits.iter().map(format_value).collect();
    Some(format!("{} has other settings for {}", format_value(&member["node"]), limits.join(", ")))
}

/// What `member` lacks, if it runs an older version.
fn older_text(member: &Value) -> Option<String> {
    let lacks = "runs an older version: it ignores calendar windows, the settings of keys, bans and leases";
    (member["older"] == true).then(|| format!("{} {lacks}", format_value(&member["node"])))
}

fn keys_text(title: &str, keys: &Value) -> String {
    let row = |k: &Value| ["key", "limit", "granted", "denied"].map(|member| format_value(&k[member])).to_vec();
    table(&[title, "LIMIT", "GRANTED", "DENIED"], rows(keys, row))
}

/// The most denied keys. The daemon fills up its list with keys that were never denied, which are left out.
fn denied_text(of: &Value) -> String {
    let denied = of["denied"].as_array().map_or(&[][..], Vec::as_slice);
    let denied = denied.iter().filter(|k| k["denied"].as_u64() > Some(0)).cloned().collect();
    keys_text("MOST DENIED KEYS", &Value::Array(denied))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::text::KEY_CHARS_SHOWN;

    #[test]
    fn tables_are_aligned_and_escaped() {
        let keys = json!([
            {"limit": "api", "key": "\u{1b}[2Jüber", "granted": 10, "denied": 0},
            {"limit": "per-ip", "key": "k".repeat(100), "granted": 7, "denied": 3},
        ]);
        let shown = keys_text("BUSIEST KEYS", &keys);
        assert!(!shown.contains('\u{1b}'), "{shown}");
        let columns: Vec<usize> = shown
            .lines()
            .map(|l| {
                let at = l.find("LIMIT").or_else(|| l.find("api")).or_else(|| l.find("per-ip")).unwrap();
                l[..at].chars().count()
            })
            .collect();
        assert_eq!(columns, [KEY_CHARS_SHOWN + 3; 3], "{shown}");
        let denied = denied_text(&json!({"denied": keys}));
        assert_eq!(denied.lines().count(), 2, "{denied}");
        assert!(keys_text("BUSIEST KEYS", &json!([])).ends_with("\n(none)"));
    }

    #[test]
    fn a_status_shows_members_and_limits() {
        let status = json!({
            "cluster": {"cluster": "prod", "node": "a", "state": "ready", "uptime_ms": 5000, "version": "0.1.0",
                "members": [
                    {"node": "a", "self": true, "state": "alive", "address": null, "round_trip_ms": null,
                        "news_age_ms": null, "clock_offset_ms": null, "frames_lost": 0, "frames_sent": 0},
                    {"node": "b", "self": false, "state": "silent", "address": "10.0.0.2:8471", "round_trip_ms": 1.52,
                        "news_age_ms": 250.0, "clock_offset_ms": -2.0, "frames_lost": 1, "frames_sent": 90,
                        "differing_limits": ["api", "login"], "older": true},
                    {"node": "c", "self": false, "state": "alive", "differing_limits": []},
                ]},
            "limits": [{"name": "api", "algorithm": "token-bucket", "rate": "100/s", "capacity": 200,
                "accuracy": "bounded", "max_overshoot": 0.05, "enforce": false, "overrides": [{}], "source": "api", "changed_by": "\u{1b}alice"}],
            "granted": [], "denied": [],
        });
        let shown = status_text(&status);
        assert!(shown.starts_with("node a, cluster prod, ready, up 5.0 s, version 0.1.0\n"), "{shown}");
        assert!(shown.contains("\nb has other settings for api, login\n") && !shown.contains("c has other"), "{shown}");
        assert!(shown.contains("\nb runs an older version: ") && !shown.contains("c runs an"), "{shown}");
        for line in [
            vec!["a (this)", "alive", "-", "-", "-", "-", "-"],
            vec!["b", "silent", "10.0.0.2:8471", "1.5 ms", "250 ms", "-2.0 ms", "1 of 90"],
            vec!["api (dry run)", "token-bucket", "100/s", "200", "bounded 5%", "1", "api, by \\u{1b}alice"],
        ] {
            let cells = |l: &str| l.split("  ").map(str::trim).filter(|c| !c.is_empty()).map(str::to_owned).collect();
            assert!(
                shown.lines().any(|l| {
                    let c: Vec<String> = cells(l);
                    c == line
                }),
                "{line:?} in\n{shown}"
            );
        }
    }
}

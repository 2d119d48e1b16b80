//! `spillgate key set|get|delete|list`, `spillgate ban`, and `--plan`.

use std::sync::Arc;

use serde_json::{Value, json};
use spillgate_harness::command::{Outcome, run_in};
use spillgate_harness::daemon::{Daemon, Setup};
use tempfile::TempDir;

const LIMITS: &str = "[[limit]]\nname = 'api'\nrate = '100/month'\n[[limit.plan]]\nname = 'gold'\nrate = '5000/month'\n\
    [[limit]]\nname = 'bucket'\nrate = '1/h'\n[[limit.plan]]\nname = 'gold'\nrate = '9/h'\n";

/// Runs commands in the directory of a daemon with the limits `api` and `bucket`.
pub struct Subject(pub Daemon);

impl Subject {
    pub async fn start() -> Self {
        Self::with(LIMITS).await
    }

    /// Starts the daemon with other limits.
    pub async fn with(limits: &str) -> Self {
        let setup = Setup { node: "data_dir = 'data'".to_owned(), ..Setup::single(limits) };
        Self(Daemon::start(&Arc::new(TempDir::new().unwrap()), setup).await)
    }

    pub async fn run(&self, args: &[&str]) -> Outcome {
        run_in(self.0.directory.path(), &[args, &["--addr", &self.0.http.to_string()]].concat()).await
    }

    /// Runs a command whose arguments have no spaces.
    pub async fn line(&self, line: &str) -> Outcome {
        self.run(&line.split(' ').collect::<Vec<_>>()).await
    }

    pub async fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.line(&format!("{line} --json")).await.good()).unwrap()
    }
}

#[tokio::test]
async fn a_change_keeps_the_settings_that_it_does_not_replace() {
    let subject = Subject::start().await;
    let set = subject.line("key set api a/b?ü --rate 7/month --timezone Asia/Tokyo --starts 2026-01-31").await.good();
    assert_eq!(set, "a/b?ü: rate 7/month, timezone Asia/Tokyo, starts 2026-01-31T00:00\n");
    assert_eq!(subject.json("peek api a/b?ü").await["capacity"], 7);
    let upgraded = subject.line("key set api a/b?ü --plan gold").await.good();
    assert_eq!(upgraded, "a/b?ü: plan gold, timezone Asia/Tokyo, starts 2026-01-31T00:00\n");
    assert_eq!(subject.line("key get api a/b?ü").await.good(), upgraded);
    let unset = subject.json("key set api a/b?ü --unset timezone --unset starts").await;
    assert_eq!(unset, json!({"key": "a/b?ü", "plan": "gold", "persistent": true}));
    assert_eq!(subject.line("key set api a/b?ü --unset plan").await.good(), "a/b?ü has no settings now\n");

    assert_eq!(subject.line("key set bucket k --rate 2/h --burst 1,000").await.good(), "k: rate 2/h, burst 1000\n");
    assert_eq!(subject.line("key set bucket k --burst 5").await.good(), "k: rate 2/h, burst 5\n");
    let replaced = subject.line("key set bucket k --rate 3/h").await;
    assert_eq!((replaced.code, replaced.out.as_str()), (0, "k: rate 3/h\n"));
    assert!(replaced.err.contains("no longer has its burst of 5"), "{}", replaced.err);
    assert_eq!(subject.line("key delete bucket k").await.good(), "k has no settings now\n");
    let none = subject.line("key get bucket k").await;
    assert_eq!((none.code, none.out.as_str()), (1, "k has no settings\n"));
}

#[tokio::test]
async fn invalid_arguments_exit_with_2_and_name_the_error() {
    let subject = Subject::start().await;
    for (line, part) in [
        ("key set api k", "--plan"),
        ("key set api k --plan lead", "lead"),
        ("key set api k --timezone Mars/Olympus", "Mars/Olympus"),
        ("key set api k --burst many", "must be a whole number"),
        ("key get apii k", "unknown limit \"apii\""),
        ("key list apii", "unknown limit \"apii\""),
        ("key list api -n 10001", "10001"),
        ("key export apii", "unknown limit \"apii\""),
        ("key import api none.csv", "cannot read none.csv"),
        ("ban set api k", "--for"),
        ("ban set apii k --for 1h", "unknown limit \"apii\""),
        ("check api k --plan lead", "lead"),
    ] {
        subject.line(line).await.assert_fails(2, &[part]);
    }
}

#[tokio::test]
async fn a_truncated_key_list_prints_the_flag_for_the_next_page() {
    let subject = Subject::start().await;
    assert_eq!(subject.line("key list api").await.good(), "KEY\n(none)\n");
    subject.line("key set api a&b' --plan gold").await.good();
    subject.line("key set api b\u{1b}[0m --rate 5/month").await.good();
    let all = subject.line("key list api").await.good();
    assert_eq!(all, "KEY         PLAN  RATE\na&b'        gold  -\nb\\u{1b}[0m  -     5/month\n");
    let first = subject.line("key list api -n 1").await.good();
    assert_eq!(first, "KEY   PLAN\na&b'  gold\nthere are more: add --after='a&b'\\'''\n");
    assert_eq!(subject.json("key list api --after=a&b'").await["keys"][0]["rate"], "5/month");
}

#[tokio::test]
async fn a_check_can_name_a_plan() {
    let subject = Subject::start().await;
    assert_eq!(subject.json("check bucket k --plan gold --cost 4").await["remaining"], 5);
    assert_eq!(subject.json("peek bucket other --plan gold").await["capacity"], 9);
}

#[tokio::test]
async fn a_ban_is_set_listed_and_lifted() {
    let subject = Subject::start().await;
    let set = subject.line("ban set bucket 2001:db8::/64 --for 36h").await.good();
    assert!(set.starts_with("2001:db8::/64 is banned until 20"), "{set}");
    let denied = subject.line("check bucket 2001:db8::/64").await;
    assert!(denied.code == 1 && denied.out.starts_with("denied (banned), retry in 36.0 h"), "{denied:?}");
    let listed = subject.line("ban list").await.good();
    assert!(listed.contains("\nbucket  2001:db8::/64  20") && listed.ends_with("  36.0 h\n"), "{listed}");
    assert_eq!(subject.json("ban list api").await["bans"], json!([]));
    subject.line("ban delete bucket 2001:db8::/64").await.good();
    subject.line("check bucket 2001:db8::/64").await.good();
}

#[tokio::test]
async fn key_changes_warn_if_the_node_has_no_data_directory() {
    let subject = Subject(Daemon::start(&Arc::new(TempDir::new().unwrap()), Setup::single(LIMITS)).await);
    std::fs::write(subject.0.directory.path().join("k.csv"), "key,plan\nk,gold").unwrap();
    for line in ["key set api k --plan gold", "key import api k.csv"] {
        subject.line(line).await.assert_fails(0, &["kept in memory only"]);
    }
}

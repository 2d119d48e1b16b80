//! `spillgate replay`, and logs as the traces of scenarios.

use std::collections::BTreeMap;
use std::fs;
use std::sync::Arc;

use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};
use spillgate_harness::command::{Outcome, command, finish, run_in};
use spillgate_harness::daemon::{Daemon, Setup};
use tempfile::TempDir;

/// 2026-03-03 at midnight.
const START: u64 = 1_772_496_000;

pub(super) struct Folder(TempDir);

impl Folder {
    pub fn with(files: &[(&str, &str)]) -> Self {
        let directory = TempDir::new().unwrap();
        files.iter().for_each(|(name, text)| fs::write(directory.path().join(name), text).unwrap());
        Self(directory)
    }

    pub fn write(&self, name: &str, bytes: &[u8]) {
        fs::write(self.0.path().join(name), bytes).unwrap();
    }

    pub async fn run(&self, line: &str) -> Outcome {
        run_in(self.0.path(), &line.split(' ').collect::<Vec<_>>()).await
    }

    pub async fn replay(&self, args: &str) -> Value {
        serde_json::from_str(&self.run(&format!("replay --json {args}")).await.good()).unwrap()
    }

    pub fn read(&self, name: &str) -> String {
        fs::read_to_string(self.0.path().join(name)).unwrap()
    }
}

fn line(second: u64, address: &str, request: &str) -> String {
    let time = format!("{:02}:{:02}:{:02}", second / 3600, second / 60 % 60, second % 60);
    format!("{address} - - [03/Mar/2026:{time} +0000] \"{request} HTTP/1.1\" 200 5 \"-\" \"cli\"\n")
}

/// Seconds and addresses in any order. A few addresses send most requests, for hours.
fn generated(seed: u64) -> Vec<(u64, String)> {
    let mut random = rand::rngs::StdRng::seed_from_u64(seed);
    let mut draw =
        |_| (random.random_range(0..14_400), format!("192.0.2.{}", (250.0 * random.random::<f64>().powi(4)) as u8));
    let mut requests: Vec<_> = (0..12_000).map(&mut draw).collect();
    requests.shuffle(&mut random);
    requests
}

fn log_of(requests: &[(u64, String)]) -> String {
    requests.iter().map(|(second, address)| line(*second, address, "GET /")).collect()
}

/// The denials of each key under a plain bucket. It counts sixtieths of a token, so that nothing is rounded.
fn plain_bucket(mut requests: Vec<(u64, String)>, per_minute: u64, burst: u64) -> BTreeMap<String, u64> {
    requests.sort();
    let mut buckets = BTreeMap::new();
    let mut denials = BTreeMap::new();
    for (second, key) in requests {
        let (level, since) = buckets.entry(key.clone()).or_insert((60 * burst, second));
        *level = (*level + (second - *since) * per_minute).min(60 * burst);
        *since = second;
        match level.checked_sub(60) {
            Some(left) => *level = left,
            None => *denials.entry(key).or_default() += 1,
        }
    }
    denials
}

#[tokio::test]
async fn a_replay_denies_exactly_what_a_plain_bucket_does() {
    for (seed, (per_minute, burst)) in (1..).zip([(1, 1), (2, 3), (7, 5), (10, 10), (10, 4), (60, 1)]) {
        let requests = generated(seed);
        let folder = Folder::with(&[("a.log", &log_of(&requests[..5000])), ("b.log", &log_of(&requests[5000..]))]);
        let results = folder.replay(&format!("a.log b.log --limit api={per_minute}/m:{burst} --out .")).await;
        let expected = plain_bucket(requests, per_minute, burst);
        let listed = folder.read("keys.csv");
        let rows = listed.lines().skip(1).map(|row| row.split(',').collect::<Vec<_>>());
        assert_eq!(
            rows.map(|row| (row[1].to_owned(), row[3].parse().unwrap())).collect::<BTreeMap<_, u64>>(),
            expected
        );
        let (limit, denied) = (&results["limits"][0], expected.values().sum::<u64>());
        assert_eq!([&results["requests"], &limit["allowed"], &limit["denied"]], [12_000, 12_000 - denied, denied]);
        assert_eq!(limit["most_denied"][0], json!({"key": "192.0.2.0", "denied": expected["192.0.2.0"]}));
    }
}

#[tokio::test]
async fn a_suggested_capacity_is_the_smallest_that_serves_its_percentile_of_keys() {
    let folder = Folder::with(&[("a.log", &log_of(&generated(7)))]);
    for algorithm in spillgate_core::limit::Algorithm::ALL {
        let period = if algorithm.as_str() == "calendar-window" { "d" } else { "m" };
        let option = format!("algorithm={}", algorithm.as_str());
        let first = folder.replay(&format!("a.log --limit api=7/{period},{option}")).await["limits"][0].take();
        let suggestions = first["smallest"].as_array().unwrap();
        assert_eq!(suggestions.len(), if algorithm.windowed() { 1 } else { 4 });
        let one_percent = first["keys"].as_u64().unwrap() / 100;
        for (suggestion, (member, unserved)) in
            suggestions.iter().flat_map(|one| [(one, ("all", 0)), (one, ("p99", one_percent))])
        {
            let limit = |capacity| match algorithm.windowed() {
                true => format!("{capacity}/{period},{option}"),
                false => format!("{}:{capacity},{option}", suggestion["rate"].as_str().unwrap()),
            };
            let capacity = suggestion[member].as_u64().unwrap();
            let both = folder.replay(&format!("a.log --limit a={},b={}", limit(capacity), limit(capacity - 1))).await;
            let [enough, less] = [0, 1].map(|index| both["limits"][index]["denied_keys"].as_u64().unwrap());
            assert!(enough <= unserved && less > unserved, "{option}, {suggestion}: {enough}, {less}");
        }
    }
}

const SITE: &str = r#"
[[limit]]
name = "all"
rate = "5/m"
override = [{ key = "192.0.2.2", rate = "8/m" }]
[[limit]]
name = "login"
rate = "2/m"
ban = { after = 2, for = "10m" }
[[rule]]
name = "site"
exempt = ["10.0.0.0/8"]
limits = [{ limit = "all", key = ["header:x-api-key"] }, { limit = "login", key = ["address"], method = ["POST"], path = "/login" }]
"#;

#[tokio::test]
async fn rules_overrides_and_bans_apply() {
    let mut log = ["192.0.2.1", "192.0.2.2", "10.0.0.1"].map(|address| line(0, address, "GET /").repeat(10)).concat();
    log.extend([0, 0, 0, 0, 0, 300, 700].map(|second| line(second, "pc.example", "POST /a/../login")));
    let folder = Folder::with(&[("a.log", &(log + "restarted\n")), ("site.toml", SITE)]);
    let results = folder.replay("a.log --config site.toml").await;
    let [all, login] = [0, 1].map(|index| &results["limits"][index]);
    assert_eq!(all["most_denied"], json!([{"key": "192.0.2.1", "denied": 5}, {"key": "192.0.2.2", "denied": 2}]));
    assert_eq!([&all["allowed"], &all["denied_elsewhere"], &all["keys_with_own_rate"]], [16, 4, 1]);
    assert_eq!([&login["allowed"], &login["denied"], &login["banned_keys"], &results["skipped"]], [3, 4, 1, 1]);
    let notes = results["notes"].to_string();
    for part in ["a.log:38: it has no known format", "needs the header x-api-key", "lets 10 of", "whole seconds"] {
        assert!(notes.contains(part), "{notes}");
    }
    folder.run("replay site.toml --limit a=1/s").await.assert_fails(2, &["no line can be read", "site.toml:2"]);
    folder.run("replay - --limit a=1/s").await.assert_fails(2, &["has no request"]);
    folder.run("replay a.log").await.assert_fails(2, &["--limit"]);
}

#[tokio::test]
async fn plans_come_from_the_log_and_from_a_data_directory_that_stays_unchanged() {
    let limit = "[[limit]]\nname = 'api'\nrate = '1/m'\nplan = [{ name = 'gold', rate = '3/m' }]\n";
    let directory = Arc::new(TempDir::new().unwrap());
    let data = directory.path().join("data");
    let node = format!("data_dir = {data:?}");
    let mut daemon = Daemon::start(&directory, Setup { node: node.clone(), ..Setup::single(limit) }).await;
    daemon.client().put("/v1/limits/api/keys/stored", &json!({"plan": "gold"})).await.unwrap();
    daemon.stop().await;
    let files = || {
        let paths = fs::read_dir(&data).unwrap().map(|file| file.unwrap().path());
        paths.map(|path| (path.clone(), fs::read(path).unwrap())).collect::<BTreeMap<_, _>>()
    };
    let before = files();
    let log = "time,key,plan\n".to_owned() + &"1,stored,\n1,named,gold\n1,free,\n".repeat(3);
    let folder = Folder::with(&[("a.csv", &log), ("a.toml", &format!("[node]\n{node}\n{limit}"))]);
    let results = folder.replay("a.csv --config a.toml --nodes 2").await;
    assert_eq!(results["limits"][0]["most_denied"], json!([{"key": "free", "denied": 2}]));
    assert_eq!(results["limits"][0]["cluster"]["denied_by_one_node"], 2);
    assert_eq!(files(), before);
}

#[tokio::test]
async fn replay_output_escapes_keys_and_masks_secret_ones() {
    let key = "=<script>\u{1b}[2J-0123456789abcdef";
    let log = format!("{}\n", json!({"time": 1, "key": key})).repeat(2) + &json!({"time": key}).to_string();
    let folder = Folder::with(&[("a.log", &log), ("a.toml", "[[limit]]\nname = 'api'\nrate = '1/m'\nsecret = true")]);
    let printed = folder.run("replay a.log --limit api=1/m --out .").await.good();
    assert!(printed.contains("=<script>\\u{1b}") && !printed.contains('\u{1b}'), "{printed}");
    assert!(folder.read("report.html").contains("=&lt;script&gt;") && !folder.read("report.html").contains("<script"));
    assert!(folder.read("keys.csv").contains("api,'=<script>"));
    let printed = folder.run("replay a.log --config a.toml --limit api=1/h,other=1/h --nodes 2 --out .").await.good();
    for text in [printed, folder.read("report.html"), folder.read("keys.csv"), folder.read("results.json")] {
        assert!(text.contains("…cdef") && !text.contains("0123456789"), "{text}");
    }
}

#[tokio::test]
async fn a_cluster_gets_the_busiest_minutes_and_the_faults_of_a_scenario() {
    let busy: String = (0..300).map(|n| format!("{},k,n{}\n", START + 1000 + n / 30, n % 3 + 1)).collect();
    let log = format!("time,key,node\n{START},k,n1\n{busy}{},k,n1\n", START + 5000);
    let split = "[[event]]\nat = '0s'\nkind = 'isolate'\nnode = 'n1'\n";
    let folder = Folder::with(&[("a.csv", &log), ("split.toml", split)]);
    let mut overshoots = Vec::new();
    for flags in ["--nodes 3 --latency 1ms", "--scenario split.toml"] {
        let cluster = folder.replay(&format!("a.csv --limit api=100/d {flags}")).await["limits"][0]["cluster"].take();
        assert_eq!((&cluster["from"], &cluster["whole_log"]), (&json!("2026-03-03T00:16:40Z"), &json!(false)));
        assert_eq!([&cluster["requests"], &cluster["denied_by_one_node"]], [300, 200]);
        let [strict, gossip] = [0, 2].map(|index| cluster["accuracies"][index]["overshoot"].as_f64().unwrap().round());
        overshoots.push((strict, gossip));
    }
    assert_eq!(overshoots, [(0.0, 20.0), (0.0, 100.0)]);
    let mut piped = command(&["replay", "-", "--limit", "api=100/d", "--nodes", "3"]);
    piped.stdin(fs::File::open(folder.0.path().join("a.csv")).unwrap());
    let printed = finish(piped).await.good();
    assert!(
        printed.contains("10 s with the most denials") && printed.lines().all(|line| line.chars().count() <= 100),
        "{printed}"
    );
}

/// Simulates a trace. Returns the decisions, from the time to the cost.
async fn simulate(trace: &str, workload: &str) -> (Outcome, Vec<String>) {
    let groups = "group = [{ name = 'eu' }, { name = 'us' }]";
    let scenario =
        format!("duration = '10s'\n{groups}\n[[limit]]\nrate = '5/m'\n[[workload]]\ntrace = 'a.log'\n{workload}");
    let folder = Folder::with(&[("a.log", trace), ("a.toml", &scenario), ("out.csv", "")]);
    let outcome = folder.run("simulate a.toml --strategy oracle --trace out.csv").await;
    (outcome, folder.read("out.csv").lines().skip(1).map(|row| row.replace(",true,granted", "")).collect())
}

#[tokio::test]
async fn a_scenario_takes_any_log_as_its_trace() {
    for trace in ["0.5,a,2", "time_s,user,tokens\n0.5,a,2", "time,cost,key\n1700000000.5,2,a", "time,host\n0.5,a,2"] {
        assert_eq!(simulate(trace, "nodes = 'us'").await.1, ["500000000,n2,api,a,2"], "{trace}");
    }
    assert_eq!(
        simulate("time,node,key,cost\n1,us,=a,1\n2,n1,-,1", "").await.1,
        ["1000000000,n2,api,'=a,1", "2000000000,n1,api,'-,1"]
    );
    let (outcome, decisions) =
        simulate(&[5, 60].map(|second| line(second, "192.0.2.1", "GET /")).concat(), "nodes = 'eu'").await;
    assert_eq!(decisions, ["0,n1,api,192.0.2.1,1"]);
    outcome.assert_fails(0, &["1 of the 2 rows", "duration = \"56s\""]);
    for (trace, cause) in
        [("time,key\n", "has no request"), ("11,a", "no request would run"), ("1,a\n2,a,0", "a.log:2: the cost")]
    {
        simulate(trace, "").await.0.assert_fails(2, &[cause]);
    }
}

#[tokio::test]
async fn simulate_needs_no_file_and_prints_its_summary_first() {
    Folder::with(&[]).run("simulate --limit api=1M/month --strategy bounded").await.good();
    let printed = Folder::with(&[]).run("simulate --limit api=100/s --nodes 10").await.good();
    let (response, table) = printed.split_once("\n  strategy ").unwrap();
    assert!(response.starts_with("api: if a key is flooded, no key exceeds the limit"), "{printed}");
    assert!(response.contains("10 nodes"), "{printed}");
    assert!(table.lines().nth(1).unwrap().starts_with("  bounded "), "{printed}");
    let strict = Vec::from_iter(table.lines().nth(2).unwrap().split_whitespace());
    assert_eq!([strict[0], strict[2]], ["strict", "0"], "{printed}");
    assert!(printed.lines().all(|line| line.chars().count() <= 100), "{printed}");
}

#[tokio::test]
async fn cloudfronts_cache_hits_are_left_out_and_its_user_agents_are_decoded() {
    let rule = "[[limit]]\nname = 'api'\nrate = '1/h'\n[[rule]]\nname = 'web'\n\
                limits = [{ limit = 'api', when = { 'header:user-agent' = 'Alpha Bot' } }]\n";
    for (head, line) in [
        ("time,c-ip,cs(User-Agent),x-edge-result-type\n", "1,192.0.2.1,Alpha%20Bot,KIND"),
        ("#Fields: time c-ip cs(User-Agent) x-edge-result-type\n", "1\t192.0.2.1\tAlpha%20Bot\tKIND"),
        ("", r#"{"time":"1","c-ip":"192.0.2.1","cs(User-Agent)":"Alpha%20Bot","x-edge-result-type":"KIND"}"#),
    ] {
        let lines = ["Miss", "Hit", "Hit", "RefreshHit", "Error"].map(|kind| line.replace("KIND", kind) + "\n");
        let folder = Folder::with(&[("log", &(head.to_owned() + &lines.concat())), ("rule.toml", rule)]);

        let results = folder.replay("log --config rule.toml").await;
        assert_eq!([&results["requests"], &results["limits"][0]["denied"]], [3, 2], "{line}");
        assert!(results["notes"].to_string().contains("2 cache hits"), "{line}");
    }
}

#[tokio::test]
async fn a_scraper_is_reported_but_left_out_of_the_suggested_burst() {
    let scraper = format!("{},192.0.2.66,/prices?key=s3cret,Mozilla/5.0 (compatible; AlphaBot/1)\n", START + 7);
    let visitors: String = (0..60).map(|n| format!("{},192.0.2.{},/,browser\n", START + 3500, n / 2)).collect();
    let folder = Folder::with(&[("log", &format!("time,ip,path,user_agent\n{}{visitors}", scraper.repeat(50)))]);

    let limit = folder.replay("log --limit api=3/m --nodes 3 --out .").await["limits"][0].take();
    assert_eq!(limit["ordinary"], json!({"capacity": 2, "keys": 30}));
    assert_eq!(limit["cluster"]["denied_by_one_node"], 47);

    let report = folder.read("report.html");
    for part in ["a burst of 2 serves the ordinary", ">/prices<", ">AlphaBot/1", ">00:15<", "requests in 30s"] {
        assert!(report.contains(part), "{part}");
    }
}

#[tokio::test]
async fn the_priority_of_a_rule_applies() {
    let config = "[[limit]]\nname = 'api'\nrate = '10/h'\nreserve = { free = 0.7 }\n\
                  [[rule]]\nname = 'web'\nlimits = [{ limit = 'api', priority = 'header:x-tier' }]";
    let log = format!("time,ip,x_tier\n{}", "1,192.0.2.1,free\n1,192.0.2.2,paid\n".repeat(10));
    let results = Folder::with(&[("log", &log), ("a.toml", config)]).replay("log --config a.toml").await;
    assert_eq!(results["limits"][0]["most_denied"], json!([{"key": "192.0.2.1", "denied": 7}]));
}

#[tokio::test]
async fn a_cluster_knows_what_a_key_had_used_of_a_slow_limit() {
    let log = format!("{}{}", "10,k\n".repeat(95), "1000,k\n".repeat(20));
    let limit = Folder::with(&[("log", &log)]).replay("log --limit api=100/365d --nodes 3").await["limits"][0].take();
    let cluster = &limit["cluster"];
    assert_eq!([&limit["denied"], &cluster["denied_by_one_node"], &cluster["accuracies"][0]["denied"]], [15; 3]);
}

#[tokio::test]
async fn a_path_does_not_reveal_the_secret_key_of_another_limit() {
    let config = "[[limit]]\nname = 'api'\nrate = '9/h'\nsecret = true\n[[limit]]\nname = 'addresses'\nrate = '0/h'\n\
                  [[rule]]\nname = 'web'\nlimits = [{ limit = 'api', key = ['header:x-api-key'] }, { limit = 'addresses' }]";
    let log = "time,ip,path,x_api_key\n1,192.0.2.1,/v1/keys/licence_12345678,licence_12345678";
    let printed = Folder::with(&[("log", log), ("a.toml", config)]).run("replay log --config a.toml").await.good();
    assert!(printed.contains("/v1/keys/") && !printed.contains("licence"), "{printed}");
}

#[tokio::test]
async fn a_credential_is_masked_in_keys_user_agents_and_skipped_lines() {
    let row = "1,user:sk_live_0123456789,bot ghp_abcdefghijklmnop\n";
    let log = format!("time,key,user_agent\n{}sk_live_9876543210,ann,curl\n", row.repeat(20));
    let outcome = Folder::with(&[("log", &log)]).run("replay log --limit api=1/h").await;

    let printed = outcome.out + &outcome.err;
    assert!(["user:…6789", "bot …mnop", "…3210"].iter().all(|shown| printed.contains(shown)), "{printed}");
    assert!(!printed.contains("sk_live") && !printed.contains("ghp_"), "{printed}");
}

const BY_STATUS: &str = r#"
[[limit]]
name = "all"
rate = "100/h"

[[limit]]
name = "misses"
rate = "3/h"
ban = { after = 2, for = ["15m", "4h"] }

[[rule]]
name = "web"
limits = [{ limit = "all" }, { limit = "misses", status = [404] }]
"#;

#[tokio::test]
async fn an_entry_with_status_takes_tokens_only_for_those_responses_and_then_denies_all_requests() {
    let reader = (0..20).map(|second| line(second, "192.0.2.1", "GET /"));
    let scanner = (0..5).map(|second| line(second, "192.0.2.2", "GET /.env").replace(" 200 ", " 404 "));
    let log: String = reader.chain(scanner).chain([line(6, "192.0.2.2", "GET /")]).collect();
    let folder = Folder::with(&[("access.log", &log), ("rules.toml", BY_STATUS)]);

    let results = folder.replay("access.log --config rules.toml").await;

    let [all, misses] = [0, 1].map(|index| &results["limits"][index]);
    assert_eq!([&misses["requests"], &misses["denied"], &misses["banned_keys"]], [26, 3, 1]);
    assert_eq!(misses["most_denied"][0]["key"], "192.0.2.2");
    assert_eq!([&all["allowed"], &all["denied_elsewhere"]], [23, 3]);
}

#[tokio::test]
async fn a_rule_with_status_is_rejected_for_a_log_without_statuses() {
    let log = "time,ip,status,code\n1,192.0.2.1,ok,404\n";
    let folder = Folder::with(&[("log.csv", log), ("rules.toml", BY_STATUS)]);

    let outcome = folder.run("replay log.csv --config rules.toml").await;

    assert!(outcome.code != 0 && outcome.err.contains("the log has no statuses"), "{}", outcome.err);
    assert_eq!(folder.replay("log.csv --config rules.toml --status code").await["requests"], 1);
}

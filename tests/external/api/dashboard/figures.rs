//! Each figure of the dashboard says which time and which nodes it covers, and is true for them.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use serde_json::{Value, json};
use spillgate_harness::browser::Browser;
use spillgate_harness::daemon::{Daemon, start_cluster, until};
use spillgate_harness::redis_node::{ALWAYS, metric, start_with};
use spillgate_harness::redis_server::Redis;

use super::{FAULTS, LIMITS, WIDTHS, go, load, open, says, shows, single, text, wait};

const WAITED_FOR: &str = "[[limit]]\nname = 'api'\nrate = '1/15s'\nburst = 4\n";
/// A headless browser has no mouse otherwise.
const WITH_MOUSE: &str = "--blink-settings=primaryHoverType=2,availableHoverTypes=2";

/// Waits until the history has an interval that began after this call.
async fn next_interval(daemon: &Daemon) {
    let intervals = async || daemon.get("/v1/history").await["reporting"].as_array().unwrap().len();
    let before = intervals().await;
    until("an interval has passed", async || intervals().await > before + 1).await;
}

/// Three requests wait through a whole interval and are then allowed. Another one is denied meanwhile.
async fn only_final_denials_are_counted(daemon: &Daemon) {
    let check = async |cost: u64, wait_ms: u64| {
        let body = json!({"limit": "api", "key": "k", "cost": cost, "wait_ms": wait_ms});
        daemon.post_raw("/v1/check", body.to_string()).await.json()["allowed"] == true
    };
    let denied = r#"spillgate_checks_total{limit="api",outcome="over_limit"}"#;
    assert!(check(4, 0).await);

    let refill = async {
        let waiting = r#"spillgate_waiting_requests{limit="api"}"#;
        until("all wait", async || daemon.get("/v1/keys/api/k").await["waiting"] == 3).await;
        assert!(!check(1, 0).await);
        next_interval(daemon).await;
        assert_eq!((metric(daemon, waiting).await, metric(daemon, denied).await), (3, 1));
        daemon.post("/v1/reset", json!({"limit": "api", "key": "k"})).await.unwrap();
    };
    let (allowed, ()) = tokio::join!(join_all([(); 3].map(|()| check(1, 60_000))), refill);
    assert_eq!((allowed, metric(daemon, denied).await), (vec![true; 3], 1));

    let mut browser = open(daemon, "").await;
    says(&mut browser, "#top-limits tr", r"^api\t4\t").await;
    assert_eq!(text(&mut browser, "#top-limits tr").await, "api\t4\t1");
    go(&mut browser, "limits").await;
    says(&mut browser, "#limit-list .why", ": 1 over_limit$").await;
    browser.close().await;
}

#[tokio::test]
async fn requests_that_waited_and_were_allowed_are_not_denied() {
    only_final_denials_are_counted(&single(WAITED_FOR).await).await;
}

#[tokio::test]
async fn requests_that_waited_for_redis_and_were_allowed_are_not_denied() {
    let redis = Redis::start().await;
    let daemon = start_with("a", &format!("{WAITED_FOR}{}", redis.section(ALWAYS))).await;
    only_final_denials_are_counted(&daemon).await;
}

/// The left end of the limit's line and the right end of the peaks above it, or `null` without a line.
const LINE_AND_PEAKS: &str = r"(() => {
    const points = (part) => (document.querySelector(`#limit-list .granted path.${part}`)?.getAttribute('d')?.match(/[\d.]+,[\d.]+/g) ?? [])
        .map((point) => point.split(',').map(Number));
    const [start] = points('limit');
    return start ? [start[0], Math.max(...points('line').filter(([, y]) => y < start[1]).map(([x]) => x))] : null;
})()";

#[tokio::test]
async fn one_keys_limit_is_not_drawn_under_the_sum_of_keys_that_have_left() {
    let limits = "[[limit]]\nname = 'api'\nrate = '20/s'\nburst = 200\n";
    let daemons = start_cluster(2, limits).await;
    let checks: Vec<Value> = (0..20).map(|i| json!({"limit": "api", "key": i.to_string(), "cost": 10})).collect();
    daemons[0].post("/v1/checks", json!({ "checks": checks })).await.unwrap();
    let has_keys = async |keys: u64| daemons[0].get("/v1/history").await["limits"][0]["keys"] == keys;
    until("the keys have left", async || has_keys(0).await).await;

    let mut browser = open(&daemons[0], "#limits").await;
    says(&mut browser, "#limit-list .rule", "^20.s for each key").await;
    assert_eq!(browser.evaluate(LINE_AND_PEAKS).await, Value::Null);

    // the line is back for the time of a single key
    let mut drawn = Value::Null;
    until("the limit is drawn", async || {
        daemons[0].check("one", 1).await;
        tokio::time::sleep(Duration::from_millis(100)).await;
        drawn = browser.evaluate(LINE_AND_PEAKS).await;
        !drawn.is_null()
    })
    .await;
    assert!(drawn[0].as_f64().unwrap() > drawn[1].as_f64().unwrap(), "{drawn}");
    browser.close().await;
}

#[tokio::test]
async fn the_default_rate_is_not_drawn_for_a_key_that_may_have_a_plan() {
    let limits = "[[limit]]\nname = 'api'\nrate = '20/s'\nplan = [{ name = 'gold', rate = '50/s' }]\n\
        [[limit]]\nname = 'plain'\nrate = '20/s'\n";
    let daemon = single(limits).await;
    daemon.try_check(json!({"limit": "api", "key": "k", "plan": "gold", "cost": 50})).await;
    daemon.try_check(json!({"limit": "plain", "key": "k"})).await;

    let mut browser = open(&daemon, "#limits").await;
    says(&mut browser, "[data-name=plain] .now", " of ").await;
    let lines = "[...document.querySelectorAll('.limit-row:has(path.limit[d^=M]) h3')].map((name) => name.innerText)";
    assert_eq!(browser.evaluate(lines).await, json!(["plain"]));
    browser.close().await;
}

#[tokio::test]
async fn an_unlimited_limit_is_not_called_bounded() {
    let daemon = single("[[limit]]\nname = 'api'\nrate = 'unlimited'\n").await;
    daemon.check("k", 1).await;

    let mut browser = open(&daemon, "#limits").await;
    says(&mut browser, "#limit-list .rule", "^unlimited for each key$").await;
    browser.close().await;
}

#[tokio::test]
async fn a_node_that_has_just_started_names_the_time_that_it_knows() {
    let started = Instant::now();
    let daemon = single(&format!("{LIMITS}[[limit]]\nname = 'dry'\nrate = '0/s'\nenforce = false\n")).await;
    let checks = vec![json!({"limit": "dry", "key": "k"}); 60];
    daemon.post("/v1/checks", json!({ "checks": checks })).await.unwrap();
    daemon.try_check(json!({"limit": "per-user", "key": "k"})).await;

    let mut browser = open(&daemon, "").await;
    says(&mut browser, "#top-limits", r"^dry\t60\t60 .dry run.\s+per-user\t1\t0").await;
    let title = text(&mut browser, "#top-limits-title").await;
    let seconds = title.strip_prefix("Limits most denied: last ").and_then(|rest| rest.strip_suffix(" s, all nodes"));
    let seconds: u64 = seconds.unwrap_or_else(|| panic!("{title}")).parse().unwrap();
    assert!(seconds <= started.elapsed().as_secs() + 2, "{title}");
    says(&mut browser, "#top-keys-coverage", r"^most denied: since \d+:\d\d:\d\d.*, all nodes$").await;

    go(&mut browser, "limits").await;
    says(&mut browser, "#span", r"^Over the last \d+ s, on all nodes\.").await;
    says(&mut browser, "#limits-idle", r"^Not asked for in the last \d+ s: ").await;
    says(&mut browser, "[data-name=per-user] .why", r"^denied in the last \d+ s: none$").await;
    says(&mut browser, "[data-name=per-user] .now", r"^1 in \d+ s").await;
    go(&mut browser, "nodes").await;
    says(&mut browser, "#nodes-title", "rates of the last 2 s").await;
    browser.close().await;
}

/// Lets the page see a node that has run for two intervals, and whose journal is an hour old.
const TWO_INTERVALS_AND_AN_HOUR: &str = "{
    const original = fetch;
    window.fetch = async (...request) => {
        const body = await (await original(...request)).json();
        if (body.reporting) {
            const rates = { granted: [10, 10], allowed: [10, 10], would_deny: [2, 2], denied: {}, unavailable: [] };
            Object.assign(body, { reporting: [1, 1], limits: [{ name: 'api', keys: 2, cluster: rates, node: rates }] });
        }
        if (body.denials) {
            body.nodes[0].since = new Date(Date.now() - 3600_000).toISOString();
        }
        return Response.json(body);
    };
    true
}";

#[tokio::test]
async fn a_present_rate_is_the_mean_of_the_known_seconds_and_a_whole_journal_covers_an_hour() {
    let daemon = single(LIMITS).await;
    let mut browser = open(&daemon, "").await;
    browser.evaluate(TWO_INTERVALS_AND_AN_HOUR).await;
    says(&mut browser, "#requests .legend", r"^12.s allowed\s[^]*\sin the last 4 s$").await;
    says(&mut browser, "#top-keys-coverage", "^most denied: last hour, all nodes$").await;
    go(&mut browser, "limits").await;
    assert_eq!(text(&mut browser, "#limit-list .now span").await, "10/s");
    browser.close().await;
}

#[tokio::test]
async fn the_busiest_clients_name_a_node_that_is_silent() {
    let mut daemons =
        start_cluster(2, &format!("{LIMITS}[[rule]]\nname = 'web'\nlimits = [{{ limit = 'api' }}]\n")).await;
    daemons[0].allowed("web", &[("x-forwarded-for", "203.0.113.9"), ("user-agent", "curl")]).await;
    let mut browser = open(&daemons[0], "").await;
    go(&mut browser, "keys").await;
    says(&mut browser, "#network-title", "up to 2 minutes, all nodes$").await;

    daemons[1].kill().await;
    says(&mut browser, "#agent-title", "all nodes, without news from b").await;
    assert!(daemons[0].command("status").await.good().contains("up to 2 minutes (no news from b)"));
    browser.close().await;
}

#[tokio::test]
async fn figures_name_a_node_that_is_silent_and_a_journal_that_began_later() {
    let mut daemons = start_cluster(2, &format!("{LIMITS}[[limit]]\nname = 'quota'\nrate = '9/month'\n")).await;
    daemons[0].try_check(json!({"limit": {"name": "shop", "rate": "7/h"}, "key": "acme"})).await;
    let mut browser = open(&daemons[0], "").await;
    says(&mut browser, "#tile-leases small", "^on all nodes$").await;

    daemons[1].kill().await;
    let views = [
        ("overview", &["#requests h2", "#top-limits-title", "#tile-leases", "#tile-bans"][..]),
        ("limits", &["#span"]),
        ("usage", &["#usage-title"]),
        ("leases", &["#holders-title", "#bans-title"]),
    ];
    for (view, figures) in views {
        go(&mut browser, view).await;
        for figure in figures {
            says(&mut browser, figure, "all nodes, without news from b").await;
        }
    }
    go(&mut browser, "usage").await;
    says(&mut browser, "#usage-title", r"at \d+:\d\d:\d\d").await;
    go(&mut browser, "limits").await;
    says(&mut browser, "#inline-limits caption", "on all nodes but b,").await;
    go(&mut browser, "nodes").await;
    says(&mut browser, "#node-list [data-name=b]", r"\t–\t–\t–\t").await;

    until("the starts are apart", async || daemons[0].get("/v1/cluster").await["uptime_ms"].as_u64() > Some(6000))
        .await;
    let _restarted = daemons.remove(1).restart().await;
    go(&mut browser, "overview").await;
    says(&mut browser, "#top-keys-coverage", r"all nodes, b only since \d+:\d\d:\d\d").await;
    says(&mut browser, "#top-limits-title", r"all nodes .fewer for \d+ s.$").await;
    browser.close().await;
}

#[tokio::test]
async fn a_node_that_shares_only_a_store_shows_its_own_figures_as_such() {
    let redis = Redis::start().await;
    let daemon = start_with("a", &format!("{LIMITS}{}", redis.section(ALWAYS))).await;
    let mut browser = open(&daemon, "").await;
    for view in ["overview", "limits", "leases"] {
        go(&mut browser, view).await;
        says(&mut browser, "main", "this node only").await;
        let shown = text(&mut browser, "main").await;
        assert!(!shown.contains("all nodes"), "{shown}");
    }
    browser.close().await;
}

#[tokio::test]
async fn a_list_of_leases_says_that_there_are_more() {
    let daemon = single("[[limit]]\nname = 'jobs'\nconcurrency = 200\nlease_ttl = '1h'\n").await;
    for _ in 0..101 {
        daemon.post("/v1/leases", json!({"limit": "jobs", "key": "k"})).await.unwrap();
    }

    let mut browser = open(&daemon, "#leases").await;
    wait(&mut browser, &shows("leases")).await;
    says(&mut browser, "#holders", "^Leases 101 on all nodes[^]*There are more leases").await;
    browser.close().await;
}

#[tokio::test]
async fn the_denied_keys_are_renewed_under_a_resting_mouse() {
    let daemon = single("[[limit]]\nname = 'api'\nrate = '0/s'\n").await;
    daemon.check("ann", 1).await;
    let mut browser = Browser::start_with(&[WITH_MOUSE]).await;
    browser.resize(1366, false).await;
    browser.visit(&format!("http://{}/#keys", daemon.http)).await;
    wait(&mut browser, &shows("keys")).await;
    says(&mut browser, "#denied-list", r"^ann\s+api\s+1$").await;

    browser.point_at("#denied-list a").await;
    wait(
        &mut browser,
        "matchMedia('(hover: hover)').matches && document.querySelector('#denied-list tr:hover') !== null",
    )
    .await;
    for key in ["ann", "bob", "bob", "bob"] {
        daemon.check(key, 1).await;
    }
    says(&mut browser, "#denied-list", r"^bob\s+api\s+3\s+ann\s+api\s+2$").await;
    browser.close().await;
}

/// A condition: the page is scrolled, and nothing hides the middle of the element.
fn is_in_sight(selector: &str) -> String {
    format!(
        "{{ const notice = document.querySelector('{selector}'), {{ x, y, width, height }} = notice.getBoundingClientRect(); \
         scrollY > 300 && y >= 0 && notice.contains(document.elementFromPoint(x + width / 2, y + height / 2)) }}"
    )
}

#[tokio::test]
async fn a_phone_shows_the_notice_of_a_dead_node_at_the_end_of_a_long_page() {
    let many: String = (0..8).map(|i| format!("[[limit]]\nname = 'l{i}'\nrate = '9/s'\n")).collect();
    let mut daemons = start_cluster(2, &format!("{LIMITS}{many}")).await;
    let _load = load(&daemons[..1]);
    for i in 0..8 {
        daemons[0].try_check(json!({"limit": format!("l{i}"), "key": "k"})).await;
    }
    let mut browser = open(&daemons[0], "#limits").await;
    browser.resize(WIDTHS[0], false).await;
    wait(&mut browser, &format!("{} && document.querySelectorAll('.limit-row').length === 8", shows("limits"))).await;
    browser.evaluate("scrollTo(0, document.body.scrollHeight)").await;

    daemons[1].kill().await;
    says(&mut browser, "#verdict", r"No response from b\.").await;
    wait(&mut browser, &is_in_sight("#verdict")).await;
    assert_eq!(browser.evaluate(FAULTS).await, json!([]));

    daemons[0].kill().await;
    says(&mut browser, "#alert", "This node does not respond").await;
    wait(&mut browser, &is_in_sight("#alert")).await;
    browser.close().await;
}

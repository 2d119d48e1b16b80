//! The dashboard shows all that the journals know, and says what they lack.

use std::fs;
use std::sync::Arc;

use serde_json::json;
use spillgate_harness::browser::Browser;
use spillgate_harness::daemon::{Daemon, Setup, meet, start_cluster, until};
use spillgate_harness::data_dir::keeping;
use spillgate_harness::world::World;
use tempfile::TempDir;

use super::{DATE, HOSTILE, LIMITS, go, open, reads, says, text};

const RULE: &str = "[[rule]]\nname = 'web'\nlimits = [{ limit = 'api' }]\ndeny = ['203.0.113.0/24']\n";
const DAY: i64 = 86_400;

/// Sets a field as a user would. `value` is an expression.
async fn enter(browser: &mut Browser, selector: &str, value: &str) {
    let field = format!("document.querySelector('{selector}')");
    browser.evaluate(&format!("{field}.value = {value}; {field}.dispatchEvent(new Event('change'))")).await;
}

/// An expression for a field's local time, so many seconds ago.
fn ago(seconds: i64) -> String {
    format!(
        "new Date(Date.now() - {seconds} * 1000 - new Date().getTimezoneOffset() * 60_000).toISOString().slice(0, 16)"
    )
}

/// A node that has denied `ann` 441 times three days ago, and `bob` once just now. On both days, somebody has set a limit.
async fn start_with_past(world: &World) -> Daemon {
    let directory = Arc::new(TempDir::new().unwrap());
    let limits = format!("{LIMITS}[[limit]]\nname = 'shut'\nrate = '0/s'\n");
    world.set_clock(-3 * DAY);
    let mut daemon = Daemon::start(&directory, world.of(Setup { limits, ..keeping(&directory, "a") })).await;

    for _ in 0..7 {
        daemon.post("/v1/checks", json!({"checks": vec![json!({"limit": "shut", "key": "ann"}); 63]})).await.unwrap();
    }
    daemon.command("limit set idle 5/s --by alice").await.assert_fails(0, &[]);
    daemon.stop().await;

    world.set_clock(0);
    let daemon = daemon.restart().await;
    daemon.try_check(json!({"limit": "shut", "key": "bob"})).await;
    daemon.command("limit set per-user 2/h --by carol").await.assert_fails(0, &[]);
    daemon
}

#[tokio::test]
async fn denials_and_changes_of_earlier_days_are_found() {
    let world = World::new();
    let daemon = start_with_past(&world).await;
    let mut browser = open(&daemon, "#keys").await;
    reads(&mut browser, "#denied-list", r"^bob\s+shut\s+1$").await;
    assert_eq!(text(&mut browser, "#denied-coverage").await, "last hour, all nodes");

    enter(&mut browser, "#denied-length", "'last 7 days'").await;
    reads(&mut browser, "#denied-list", r"^ann\s+shut\s+441\s+bob\s+shut\s+1$").await;
    says(&mut browser, "#denied-coverage", &format!("^since {DATE}, all nodes$")).await;

    // a key that has denials is not misspelled, however old they are
    browser.evaluate("document.querySelector('#denied-list a').click()").await;
    reads(&mut browser, "#key-denial-list", &format!(r"^{DATE}\s+a\s+441\s")).await;
    says(&mut browser, "#key-unseen", r"^No recent request for this key is counted .last \S+ m?s, all nodes.\.$").await;
    enter(&mut browser, "#key-until", &ago(4 * DAY)).await;
    reads(&mut browser, "#key-denial", &format!("^No denial is known .the journals only begin at {DATE}")).await;
    browser.evaluate("location.hash = '#shut/anm'").await;
    says(&mut browser, "#key-unseen", "It is idle, or misspelled").await;

    browser.press("Escape", 27).await;
    go(&mut browser, "keys").await;
    enter(&mut browser, "#denied-length", "'last hour'").await;
    enter(&mut browser, "#denied-until", &ago(3 * DAY - 1800)).await;
    reads(&mut browser, "#denied-list", r"^ann\s+shut\s+441$").await;
    says(&mut browser, "#denied-coverage", &format!("^{DATE} to {DATE}, all nodes$")).await;

    go(&mut browser, "limits").await;
    reads(&mut browser, "#idle-list", r"^per-user 2.h .* by carol.*\s+idle 5.s .* by alice").await;

    go(&mut browser, "changes").await;
    let of_alice =
        format!(r"{DATE}\s+limit set\s+idle\s+token-bucket 1.s, burst 1 → token-bucket 5.s, burst 5\s+alice, .*\sa$");
    reads(&mut browser, "#change-list", &format!(r"limit set\s+per-user\s[^]*\scarol, [^]*{of_alice}")).await;
    enter(&mut browser, "#changes-until", &ago(DAY)).await;
    reads(&mut browser, "#change-list", &format!("^{of_alice}")).await;

    assert!(browser.console().is_empty(), "{:?}", browser.console());

    // this is no joining node, although it has the same status
    browser.evaluate("window.fetch = async () => new Response('<h1>No server</h1>', { status: 503 }); true").await;
    reads(&mut browser, "#alert", "such as a proxy, responds with status 503. .* What you see is of ").await;
    browser.close().await;
}

#[tokio::test]
async fn lists_name_a_stopped_node_until_it_is_back_and_a_dead_one_is_explained() {
    let mut daemons = start_cluster(3, &format!("{LIMITS}{RULE}")).await;
    for daemon in &daemons {
        let setup = Setup { limits: daemon.setup.limits.replace("'1/s'", "'3/s'"), ..daemon.setup.clone() };
        fs::write(daemon.directory.path().join(format!("{}.toml", daemon.name)), setup.config()).unwrap();
        daemon.post("/v1/reload", json!({})).await.unwrap();
        daemon.allowed("web", &[("x-forwarded-for", "203.0.113.9"), ("user-agent", "curl")]).await;
    }
    daemons[0].post("/v1/reset", json!({"limit": "api", "key": HOSTILE})).await.unwrap();

    let mut browser = open(&daemons[0], "#limits").await;
    reads(&mut browser, "#limit-list .why", r": \d deny_list$").await;
    go(&mut browser, "changes").await;
    reads(&mut browser, "#change-list", r"^.*\s+reset\s+api\s+<img src=x [^]*\sreload\s+idle\s.*3.s[^]*\sa, b, c$")
        .await;

    daemons[2].stop().await;
    reads(&mut browser, "#changes-coverage", "nodes but c .stopped.").await;
    go(&mut browser, "overview").await;
    reads(&mut browser, "#top-keys-coverage", "nodes but c .stopped.").await;
    go(&mut browser, "keys").await;
    reads(&mut browser, "#agent-coverage", "all nodes, without c .stopped.").await;
    browser.evaluate("location.hash = '#api/ann'").await;
    reads(&mut browser, "#key-unseen", "all nodes but c .stopped... Other nodes may have had some").await;
    for command in ["denials", "changes"] {
        assert!(daemons[0].command(command).await.good().contains("because they are stopped: c."), "{command}");
    }
    assert!(daemons[0].command("status").await.good().contains("(no news from c (stopped))"));

    // an earlier time lacks the node too, but not a time after its stop
    assert_eq!(daemons[0].get("/v1/denials?since=2h&until=1h").await["left"], json!(["c"]));
    assert!(daemons[0].get("/v1/denials?since=1ms").await["left"].is_null());

    until("the starts are apart", async || daemons[0].get("/v1/cluster").await["uptime_ms"].as_u64() > Some(11_000))
        .await;
    let restarted = daemons.remove(2).restart().await;
    daemons.push(restarted);
    meet(&daemons).await;
    says(&mut browser, "#key-coverage", "granted .all nodes.[.]").await;
    says(&mut browser, "#denied-coverage", "^since [^,]*, all nodes(, [bc] only since [^,]*)*$").await;

    // this node can't know who has stopped before its start
    browser.visit(&format!("http://{}/#changes", daemons[2].http)).await;
    reads(&mut browser, "#changes-coverage", "all running nodes, c only since").await;

    browser.visit(&format!("http://{}/#api/ann", daemons[0].http)).await;
    says(&mut browser, "#key-level", "tokens").await;
    daemons[0].kill().await;
    let dead = format!("^This node does not respond at {}. It is stopped, or the network", daemons[0].http);
    reads(&mut browser, "#key-denial", &dead).await;
    says(&mut browser, "#alert", &format!("{dead}.* Other nodes have this page too: b, c.$")).await;
    browser.close().await;
}

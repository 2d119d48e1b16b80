//! The manual's filter for fail2ban, on the log of a real node.

use std::process::Stdio;

use spillgate_harness::command::command;
use spillgate_harness::daemon::until;
use spillgate_harness::pages::{blocks, root};
use spillgate_harness::ports::free_port;
use tempfile::TempDir;
use tokio::process::Command;

const CONFIG: &str = "[node]\nlog_denials = true\n[[limit]]\nname = 'api'\nrate = '0/s'\n\
    [[limit]]\nname = 'trial'\nrate = '0/s'\nenforce = false\n\
    [[rule]]\nname = 'web'\nlimits = [{ limit = 'api', key = ['query:key'] }, { limit = 'trial' }]\n";

#[tokio::test]
async fn the_filter_finds_the_client_and_no_address_that_it_has_forged() {
    let directory = TempDir::new().unwrap();
    let [config, log, filter] = ["a.toml", "log", "spillgate.conf"].map(|name| directory.path().join(name));
    let page = std::fs::read_to_string(root().join("docs/operating/incidents.md")).unwrap();
    let shown = page.lines().find(|line| line.contains("Z  INFO requests were denied")).unwrap();
    std::fs::write(&config, CONFIG).unwrap();
    std::fs::write(&filter, blocks(&page, "ini")[0]).unwrap();
    std::fs::write(&log, format!("{shown}\n")).unwrap();

    let address = format!("127.0.0.1:{}", free_port());
    let mut serve = command(&["serve", "--memory-only", "--config", config.to_str().unwrap(), "--http", &address]);
    let _node =
        serve.stderr(std::fs::File::options().append(true).open(&log).unwrap()).kill_on_drop(true).spawn().unwrap();

    let mut curl = Command::new("curl");
    curl.args(["-sG", "-H", "x-forwarded-for: 2001:db8::7", "--data-urlencode", &format!("key=\u{1b}\n{shown}")]);
    curl.arg(format!("http://{address}/v1/allow/web/")).stdout(Stdio::null());
    until("the node responds", async || curl.status().await.unwrap().success()).await;
    until("both rows are logged", async || std::fs::read_to_string(&log).unwrap().matches("2001:db8::7").count() == 2)
        .await;

    let package = root().join("target/fail2ban/usr");
    let mut fail2ban = Command::new("python3");
    fail2ban.env("PYTHONPATH", package.join("lib/python3/dist-packages")).arg(package.join("bin/fail2ban-regex"));
    let found = fail2ban.args(["-o", "ip"]).args([&log, &filter]).output().await.unwrap();
    assert_eq!(String::from_utf8_lossy(&found.stdout), "203.0.113.9\n2001:db8::7\n");
    assert!(!std::fs::read_to_string(&log).unwrap().contains('\u{1b}'));
}

//! Checks that what the README and the pages under docs/ show works: configurations, links and references.

mod bodies;
mod commands;
mod configuration;
mod links;
mod markdown;
mod references;
mod routes;
mod schema;

use std::collections::BTreeSet;
use std::fs;

use spillgate_harness::command::run_in;
use spillgate_harness::pages::{blocks, files, pages, root};
use tempfile::TempDir;

#[tokio::test]
async fn the_configurations_and_scenarios_in_the_manual_are_valid() {
    let directory = TempDir::new().unwrap();
    let tokens = ["app.token", "admin.token", "read.token"];
    for named in
        tokens.into_iter().chain(["api.pem", "api.key", "clients.pem", "redis-ca.pem", "redis.pem", "redis.key"])
    {
        fs::write(directory.path().join(named), "long-enough-for-a-token").unwrap();
    }
    fs::write(directory.path().join("hook.secret"), format!("whsec_{}", "A".repeat(32))).unwrap();
    fs::create_dir(directory.path().join("ratelimit")).unwrap();
    fs::write(directory.path().join("ratelimit/edge.yaml"), "domain: edge").unwrap();

    let mut found = 0;
    for page in pages() {
        let text = fs::read_to_string(&page).unwrap();
        // a block that starts with a file name is for another program
        for block in blocks(&text, "toml").into_iter().filter(|block| !block.starts_with("# ")) {
            fs::write(directory.path().join("shown.toml"), block).unwrap();
            let is_scenario = page.ends_with("simulator.md");
            let args: &[&str] =
                if is_scenario { &["simulate", "shown.toml"] } else { &["config", "check", "shown.toml"] };
            let outcome = run_in(directory.path(), args).await;
            assert_eq!(outcome.code, 0, "{}:\n{block}\n{}{}", page.display(), outcome.out, outcome.err);
            found += 1;
        }
    }
    assert!(found > 5, "{found}");
}

#[test]
fn the_manual_explains_every_metric_and_no_other() {
    let files = fs::read_dir(root().join("crates/daemon/src/telemetry/metrics")).unwrap();
    let source: String = files.map(|file| fs::read_to_string(file.unwrap().path()).unwrap()).collect();
    let page = fs::read_to_string(root().join("docs/reference/metrics.md")).unwrap();

    let is_metric = |text: &&str| text.starts_with("spillgate_");
    let defined: BTreeSet<&str> = source.split('"').filter(is_metric).collect();
    let rows = page.lines().filter_map(|line| line.strip_prefix("| `")?.split('`').next());
    let explained: BTreeSet<&str> = rows.filter(is_metric).collect();

    assert!(defined.len() > 50, "{defined:?}");
    assert_eq!(Vec::from_iter(defined.symmetric_difference(&explained)), Vec::<&&str>::new());
}

#[test]
fn every_check_of_doctor_is_explained() {
    let paths = ["crates/diagnosis/src", "src/cli/doctor"].into_iter().flat_map(|folder| files(&root().join(folder)));
    let source: String = paths.map(|path| fs::read_to_string(path).unwrap()).collect();
    let calls = source.split("Check::new(").skip(1).chain(source.split("certificate(").skip(1));
    let names: Vec<&str> = calls.filter_map(|call| call.trim_start().strip_prefix('"')?.split('"').next()).collect();
    assert!(names.len() > 30, "{names:?}");

    let page = fs::read_to_string(root().join("docs/reference/diagnostics.md")).unwrap();
    let missing: Vec<&str> = names.into_iter().filter(|name| !page.contains(&format!("\n| `{name}` |"))).collect();
    assert_eq!(missing, Vec::<&str>::new());
}

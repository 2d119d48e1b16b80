//! Compares the references of the commands, the configuration and the routes with the binary, or writes them again.

use std::fs;
use std::sync::Arc;

use spillgate_harness::command::run;
use spillgate_harness::daemon::{Daemon, Setup};
use tempfile::TempDir;

use super::{commands, configuration, root, routes};

const WRITE: &str = "SPILLGATE_WRITE_DOCS=1 cargo test --test integration docs::references";

fn compare(name: &str, page: &str) {
    let path = root().join("docs/reference").join(name);
    let made =
        format!("{}\n\n<!-- This page is made from the program. To write it again: `{WRITE}` -->\n", page.trim_end());
    if std::env::var_os("SPILLGATE_WRITE_DOCS").is_some() {
        fs::write(&path, &made).unwrap();
    }
    let saved = fs::read_to_string(&path).unwrap_or_default();
    let same = saved.lines().zip(made.lines()).take_while(|(a, b)| a == b).count();
    let [has, needs] = [&saved, &made].map(|text| text.lines().nth(same));
    assert!(
        has == needs,
        "{}:{} differs from the program. Run: {WRITE}\n   page: {has:?}\nprogram: {needs:?}",
        path.display(),
        same + 1
    );
}

#[test]
fn the_page_of_commands_is_current() {
    compare("commands.md", &commands::page());
}

#[tokio::test]
async fn the_page_of_the_configuration_is_current() {
    let schema = serde_json::from_str(&run(&["config", "schema"]).await.good()).unwrap();
    compare("configuration.md", &configuration::page(&schema));
}

#[tokio::test]
async fn the_page_of_routes_is_current() {
    let daemon = Daemon::start(&Arc::new(TempDir::new().unwrap()), Setup::single("")).await;
    compare("routes.md", &routes::page(&daemon.get("/openapi.json").await));
}

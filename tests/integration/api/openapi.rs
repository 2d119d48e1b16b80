//! Checks the OpenAPI description of the API: requests made from it get the answers that it describes.

use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;

use serde_json::json;
use tempfile::TempDir;
use tokio::process::Command;
use tokio::time::timeout;

use crate::harness::daemon::{DEADLINE, Daemon, Setup, until};

const LIMITS: &str = "
[[limit]]
name = 'api'
rate = '100/s'
[[rule]]
name = 'web'
limits = [{ limit = 'api' }]
";

/// The unmodified program Schemathesis sends requests of all kinds, valid and invalid.
#[tokio::test]
async fn requests_made_from_the_description_are_answered_as_it_says() {
    let directory = Arc::new(TempDir::new().unwrap());
    let daemon = Daemon::start(&directory, Setup::single(LIMITS)).await;
    until("it is ready", async || daemon.ready().await).await;
    let mut description = daemon.get("/openapi.json").await;
    // uses existing names, because nearly all requests would end with 404 otherwise
    for body in ["Check", "Refund", "Reset", "LeaseRequest"] {
        description["components"]["schemas"][body]["properties"]["limit"]["anyOf"][0] = json!({ "const": "api" });
    }
    // requests for an empty bucket would wait that long
    for body in ["Check", "LeaseRequest"] {
        description["components"]["schemas"][body]["properties"]["wait_ms"]["maximum"] = json!(10);
    }
    for (path, place, names) in [
        ("/v1/allow/{rule}", 0, ["web", "wep"]),
        ("/v1/keys/{limit}/{key}", 0, ["api", "apii"]),
        ("/v1/limits/{name}", 0, ["other", "oth er"]),
    ] {
        description["paths"][path]["parameters"][place]["schema"] = json!({ "enum": names });
    }
    std::fs::write(directory.path().join("openapi.json"), description.to_string()).unwrap();
    let tools = Path::new(env!("CARGO_MANIFEST_DIR")).join("target/schemathesis");
    assert!(tools.exists(), "see tests/run for how to install schemathesis");
    let checks = "not_a_server_error,status_code_conformance,content_type_conformance,response_schema_conformance";
    let mut command = Command::new("python3");
    command.args(["-m", "schemathesis.cli", "run", "--checks", checks, "--max-examples", "50", "--seed", "1"]);
    // after a drain, all other requests would be refused; other tests cover it
    command.args(["--exclude-path", "/v1/drain", "--no-color"]);
    command.args(["openapi.json", "--url"]).arg(format!("http://{}", daemon.http));
    command.env("PYTHONPATH", tools).current_dir(directory.path()).stdin(Stdio::null()).kill_on_drop(true);
    let ended = timeout(20 * DEADLINE, command.output()).await.expect("it ends").unwrap();
    let said = String::from_utf8_lossy(&ended.stdout);
    assert!(ended.status.success(), "{said}{}", String::from_utf8_lossy(&ended.stderr));
    assert!(said.contains(" passed"), "{said}");
}

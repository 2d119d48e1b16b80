//! Checks the OpenAPI description of the API: requests made from it get the responses that it describes.

use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;

use serde_json::{Value, json};
use spillgate::cli::client::Client;
use spillgate_harness::daemon::{DEADLINE, Daemon, Setup, until};
use tempfile::TempDir;
use tokio::process::Command;
use tokio::time::timeout;

const LIMITS: &str = "
[[limit]]
name = 'api'
rate = '100/s'
[[rule]]
name = 'web'
limits = [{ limit = 'api' }]
";

/// Limits that have, between them, every field of a limit.
const ALL_KINDS: &str = "
[[limit]]
name = 'bucket'
algorithm = 'leaky-bucket'
rate = '100/s'
max_delay = '2s'
confirm_wait = '1500us'
reserve = { low = 0.2 }
override = [{ key = 'vip:*', burst = 400 }, { key = 'free', rate = 'unlimited' }]
[[limit]]
name = 'jobs'
concurrency = 4
plan = [{ name = 'more', concurrency = 8 }]
[[limit]]
name = 'monthly'
rate = '100k/month'
accuracy = 'strict'
timezone = 'Asia/Tokyo'
ban = { after = 10, for = '15m' }
";

/// Prints for each pair of a schema's name and a value what is wrong with the value.
const VALIDATE: &str = "
import json, jsonschema_rs
components, cases = json.load(open('cases.json'))
for name, value in cases:
    validator = jsonschema_rs.Draft202012Validator({'$ref': '#/components/schemas/' + name, 'components': components})
    print(json.dumps([error.message for error in validator.iter_errors(value)]))
";

/// Python with Schemathesis and its validator of JSON Schema.
fn python(directory: &TempDir) -> Command {
    let tools = Path::new(env!("CARGO_MANIFEST_DIR")).join("target/schemathesis");
    assert!(tools.exists(), "see tests/run for how to install schemathesis");
    let mut command = Command::new("python3");
    command.env("PYTHONPATH", tools).current_dir(directory.path()).stdin(Stdio::null()).kill_on_drop(true);
    command
}

#[tokio::test]
async fn the_schemas_accept_the_bodies_that_the_node_accepts() {
    let directory = Arc::new(TempDir::new().unwrap());
    let daemon = Daemon::start(&directory, Setup::single(ALL_KINDS)).await;
    until("it is ready", async || daemon.ready().await).await;
    let client = Client::new(format!("http://{}", daemon.http).parse().unwrap(), None).unwrap();

    let mut puts = Vec::new();
    for limit in daemon.get("/v1/limits").await["limits"].as_array().unwrap() {
        puts.push((format!("/v1/limits/{}", limit["name"].as_str().unwrap()), "ConfiguredLimit", limit.clone()));
    }
    client.put("/v1/limits/jobs/keys/acme", &json!({"plan": "more"})).await.unwrap();
    for (path, schema, body) in [
        ("/v1/limits/new", "ConfiguredLimit", json!({"rate": "50/s", "burst": null, "lease_ttl": "5s"})),
        ("/v1/limits/new", "ConfiguredLimit", json!({"rate": "unlimited", "override": [{"key": "a", "rate": "0/s"}]})),
        ("/v1/limits/new", "ConfiguredLimit", json!({"rate": "5/s", "brust": 5})),
        ("/v1/limits/new", "ConfiguredLimit", json!({"rate": "5/s", "overrides": [{"burst": 5}]})),
        ("/v1/limits/jobs/keys/acme", "NewKeySettings", daemon.get("/v1/limits/jobs/keys/acme").await),
        ("/v1/limits/bucket/keys/a", "NewKeySettings", json!({"key": null, "rate": "5/s", "burst": null})),
        ("/v1/limits/bucket/keys/a", "NewKeySettings", json!({"rate": "5/s", "burst": -1})),
    ] {
        puts.push((path.to_owned(), schema, body));
    }

    let cases: Vec<Value> = puts.iter().map(|(_, schema, body)| json!([schema, body])).collect();
    let input = json!([daemon.get("/openapi.json").await["components"], cases]);
    std::fs::write(directory.path().join("cases.json"), input.to_string()).unwrap();
    let ended = timeout(DEADLINE, python(&directory).args(["-c", VALIDATE]).output()).await.unwrap().unwrap();
    assert!(ended.status.success(), "{}", String::from_utf8_lossy(&ended.stderr));

    let mut accepted = 0;
    for ((path, _, body), mistakes) in puts.iter().zip(String::from_utf8(ended.stdout).unwrap().lines()) {
        let response = client.put(path, body).await;
        assert_eq!(mistakes == "[]", response.is_ok(), "{body}: the schema says {mistakes}, the node {response:?}");
        accepted += usize::from(response.is_ok());
    }
    assert_eq!(accepted, puts.len() - 3);
}

/// The unmodified program Schemathesis sends requests of all kinds, valid and invalid.
#[tokio::test]
async fn responses_to_generated_requests_match_the_openapi_description() {
    let directory = Arc::new(TempDir::new().unwrap());
    let daemon = Daemon::start(&directory, Setup::single(LIMITS)).await;
    until("it is ready", async || daemon.ready().await).await;
    let mut description = daemon.get("/openapi.json").await;
    // uses existing names, because nearly all requests would end with 404 otherwise
    description["components"]["schemas"]["NameOrRule"]["oneOf"][0] = json!({ "const": "api" });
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
    let checks = "not_a_server_error,status_code_conformance,content_type_conformance,response_schema_conformance";
    let mut command = python(&directory);
    command.args(["-m", "schemathesis.cli", "run", "--checks", checks, "--max-examples", "50", "--seed", "1"]);
    // after a drain, the node would close each connection; other tests cover it
    command.args(["--exclude-path", "/v1/drain", "--no-color"]);
    command.args(["openapi.json", "--url"]).arg(format!("http://{}", daemon.http));
    // Schemathesis needs minutes of CPU time, and shares the cores with other tests
    let ended = timeout(60 * DEADLINE, command.output()).await.expect("it ends").unwrap();
    let said = String::from_utf8_lossy(&ended.stdout);
    assert!(ended.status.success(), "{said}{}", String::from_utf8_lossy(&ended.stderr));
    assert!(said.contains(" passed"), "{said}");
}

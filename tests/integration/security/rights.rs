//! Sends each kind of token to each route and to the Redis port, and changes the token files meanwhile.

use std::sync::Arc;
use std::time::Duration;

use hyper::Method;
use serde_json::{Value, json};
use spillgate_client::{Client, Tls};
use spillgate_harness::command::{command, run};
use spillgate_harness::daemon::{DEADLINE, Daemon, Setup, until};
use spillgate_harness::metrics::sample;
use spillgate_harness::mount::{Mount, TLS, TOKENS};
use tempfile::TempDir;

const LIMITS: &str = "[resp]\nlisten = '127.0.0.1:0'\n[[limit]]\nname = 'api'\nrate = '100/h'\n\
    [[rule]]\nname = 'web'\nlimits = [{ limit = 'api' }]\n";

async fn start(http: &str, more: &str) -> (Daemon, Mount) {
    let directory = Arc::new(TempDir::new().unwrap());
    let mount = Mount::new(directory.path());
    (
        Daemon::start(&directory, Setup { http: http.to_owned(), ..Setup::single(&format!("{LIMITS}{more}")) }).await,
        mount,
    )
}

fn client(daemon: &Daemon, token: &str) -> Client {
    let client = Client::new(&format!("http://{}", daemon.http)).unwrap().timeout(DEADLINE);
    if token.is_empty() { client } else { client.token(token) }
}

/// The status and the JSON of the response.
async fn ask(client: &Client, method: &str, path: &str, body: &Value) -> (u16, Value) {
    let body = if body.is_null() { Vec::new() } else { body.to_string().into_bytes() };
    let response = client.request(method.parse::<Method>().unwrap(), path, body, Duration::ZERO).await.unwrap();
    (response.status().as_u16(), serde_json::from_slice(response.body()).unwrap_or_default())
}

/// An operation of the API.
struct Route {
    method: String,
    /// As described, with placeholders.
    pattern: String,
    path: String,
    /// The statuses that are described.
    responses: Value,
}

/// All operations in the node's OpenAPI description.
async fn routes(client: &Client) -> Vec<Route> {
    let (_, description) = ask(client, "GET", "/openapi.json", &Value::Null).await;
    let value = |segment| match segment {
        "{limit}" => "api",
        "{rule}" => "web",
        "{file}" => "main.js",
        _ if segment.starts_with('{') => "x",
        _ => segment,
    };
    let mut routes = Vec::new();
    for (pattern, operations) in description["paths"].as_object().unwrap() {
        let path = pattern.split('/').map(value).collect::<Vec<_>>().join("/");
        for (method, operation) in operations.as_object().unwrap().iter().filter(|(name, _)| *name != "parameters") {
            let (method, responses) = (method.to_uppercase(), operation["responses"].clone());
            routes.push(Route { method, pattern: pattern.clone(), path: path.clone(), responses });
        }
    }
    assert!(routes.len() > 30, "{}", routes.len());
    routes
}

impl Route {
    /// The kinds of token that may use it besides the administrator's, as docs/reference/security.md lists them. `none`
    /// is everybody.
    fn users(&self) -> &'static [&'static str] {
        match (self.method.as_str(), self.pattern.as_str()) {
            ("GET", "/" | "/dashboard/{file}" | "/healthz" | "/readyz" | "/healthcheck") => &["none", "app", "read"],
            ("POST", "/v1/check" | "/v1/checks" | "/v1/count" | "/v1/charge" | "/v1/refund" | "/v1/reset")
            | ("POST", "/v1/ban" | "/json")
            | (_, "/v1/allow/{rule}" | "/v1/report/{rule}/{status}") => &["app"],
            ("GET", "/v1/keys/{limit}/{key}" | "/v1/usage/{name}/{key}" | "/v1/leases" | "/openapi.json") => {
                &["app", "read"]
            }
            ("GET", "/v1/customers/{key}") => &["app", "read"],
            (_, pattern) if pattern.starts_with("/v1/leases") => &["app"],
            ("GET", _) | ("POST", "/v1/recordings" | "/v1/config/check") => &["read"],
            _ => &[],
        }
    }

    /// Checks that the route is open or closed to a client with this kind of token.
    async fn treats(&self, client: &Client, kind: &str) {
        let body = if ["POST", "PUT", "PATCH"].contains(&self.method.as_str()) { json!({}) } else { Value::Null };
        let (status, response) = ask(client, &self.method, &self.path, &body).await;
        let shown = format!("{} {} with {kind}: {status} {response}", self.method, self.path);
        if kind == "admin" || self.users().contains(&kind) {
            assert!(
                ![401, 403, 405].contains(&status) && !response.to_string().contains("no route matches"),
                "{shown}"
            );
        } else {
            assert_eq!(status, if kind == "none" { 401 } else { 403 }, "{shown}");
            assert!(self.responses.get(status.to_string()).is_some(), "not described: {shown}");
        }
    }
}

#[tokio::test]
async fn under_protect_usage_only_the_administrator_lowers_a_bill_or_lifts_a_ban() {
    let (daemon, _) = start(TOKENS, "[[limit]]\nname = 'paid'\nrate = '1000/100 years'\nprotect_usage = true\n").await;
    let (app, admin) = (client(&daemon, "app"), client(&daemon, "admin"));
    ask(&admin, "PUT", "/v1/limits/new", &json!({"rate": "1000/100 years", "protect_usage": true})).await;
    for limit in ["paid", "new"] {
        let used = async || {
            ask(&app, "GET", &format!("/v1/usage/{limit}/k"), &Value::Null).await.1["usage"][0]["used"].clone()
        };
        let (key, tokens) = (json!({"limit": limit, "key": "k"}), json!({"limit": limit, "key": "k", "cost": 700}));
        let (_, lease) = ask(&app, "POST", "/v1/leases", &tokens).await;
        ask(&app, "POST", &format!("/v1/leases/{}/settle", lease["lease"].as_str().unwrap()), &json!({"cost": 500}))
            .await;
        ask(&admin, "PUT", &format!("/v1/bans/{limit}/k"), &json!({"for": "1h"})).await;
        for path in ["/v1/refund", "/v1/reset"] {
            let (status, problem) = ask(&app, "POST", path, &key).await;
            assert!(status == 403 && problem.to_string().contains("protect_usage"), "{problem}");
        }
        assert_eq!(
            (used().await, &ask(&app, "POST", "/v1/check", &key).await.1["reason"]),
            (json!(500), &json!("banned"))
        );
        assert_eq!(ask(&admin, "POST", "/v1/refund", &key).await.1["refunded"], 1);
        assert_eq!(ask(&admin, "POST", "/v1/reset", &key).await.1["refunded"], 499);
    }
    until("the refunds are logged", async || daemon.logged("/v1/refund") == 4).await;
    assert_eq!(ask(&app, "POST", "/v1/refund", &json!({"limit": "api", "key": "k"})).await.0, 200);
}

#[tokio::test]
async fn an_applications_reset_erases_no_bill_and_lifts_only_automatic_bans() {
    let more = "[[limit]]\nname = 'paid'\nrate = '1000/100 years'\n\
        [[limit]]\nname = 'login'\nrate = '1/h'\nban = { after = 1, for = '1h' }\n";
    let (daemon, _) = start(TOKENS, more).await;
    let (app, admin) = (client(&daemon, "app"), client(&daemon, "admin"));
    let of = |limit: &Value| json!({"limit": limit, "key": "k"});
    let reason = async |limit: &Value| ask(&app, "POST", "/v1/check", &of(limit)).await.1["reason"].take();

    let paid = of(&json!("paid"));
    ask(&app, "POST", "/v1/charge", &json!({"limit": "paid", "key": "k", "cost": 700})).await;
    let (status, problem) = ask(&app, "POST", "/v1/reset", &paid).await;
    assert!(status == 403 && problem.to_string().contains("is metered"), "{problem}");
    assert_eq!(ask(&app, "POST", "/v1/refund", &paid).await.1["refunded"], 1);
    assert_eq!(ask(&admin, "POST", "/v1/reset", &paid).await.1["refunded"], 699);

    let login = json!("login");
    assert_eq!([reason(&login).await, reason(&login).await, reason(&login).await][2], "banned");
    assert_eq!(ask(&app, "POST", "/v1/reset", &of(&login)).await.0, 200);
    assert_eq!(reason(&login).await, Value::Null);

    let inline = json!({"name": "own", "rate": "5/h"});
    reason(&inline).await;
    for (name, limit) in [("login", &login), ("own", &inline)] {
        ask(&admin, "PUT", &format!("/v1/bans/{name}/k"), &json!({"for": "1h"})).await;
        let (status, problem) = ask(&app, "POST", "/v1/reset", &of(&json!(name))).await;
        assert!(status == 403 && problem.to_string().contains("an administrator has banned"), "{problem}");
        ask(&app, "POST", "/v1/reset", &of(limit)).await;
        assert_eq!(reason(limit).await, "banned");

        ask(&admin, "POST", "/v1/reset", &of(&json!(name))).await;
        assert_eq!(reason(limit).await, Value::Null);
    }
}

#[tokio::test]
async fn each_token_may_use_its_routes_and_no_others() {
    let (daemon, _) = start(TOKENS, "").await;
    for route in routes(&client(&daemon, "read")).await {
        for (token, kind) in [("", "none"), ("wrong", "none"), ("app", "app"), ("read", "read"), ("admin", "admin")] {
            route.treats(&client(&daemon, token), kind).await;
        }
    }
}

#[tokio::test]
async fn the_applications_token_has_no_more_rights_if_it_is_the_only_one() {
    let (daemon, _) = start("token_file = 'mount/app.token'", "").await;
    let app = client(&daemon, "app");
    for route in routes(&app).await {
        route.treats(&app, "app").await;
        route.treats(&client(&daemon, "admin"), "none").await;
    }

    let (_, problem) = ask(&app, "POST", "/v1/drain", &json!({})).await;
    assert!(problem["detail"].as_str().unwrap().contains("admin_token_file"), "{problem}");
}

#[tokio::test]
async fn on_loopback_an_administrators_token_alone_leaves_only_the_applications_routes_open() {
    let (daemon, _) = start("admin_token_file = 'mount/admin.token'", "").await;
    for token in ["", "a-visitors"] {
        let mut connection = redis(&daemon, "").await.unwrap();
        assert_eq!(code(&mut connection, "SPILLGATE.CHECK api k").await, "");

        let caller = client(&daemon, token);
        for route in routes(&caller).await {
            route.treats(&caller, if route.users().contains(&"app") { "app" } else { "none" }).await;
        }
    }

    // the connection sends `Host: spillgate`
    let rebound = [("origin", "http://spillgate")];
    assert_eq!(daemon.connect().await.ask("GET", "/v1/keys/api/k", &rebound, b"").await.status, 403);
    assert_eq!(ask(&client(&daemon, "admin"), "POST", "/v1/drain", &json!({})).await.0, 200);
}

#[tokio::test]
async fn a_client_certificate_stands_for_the_token_of_the_application() {
    for (tokens, with_admin_token) in [(TOKENS, "admin"), ("", "app")] {
        let (daemon, mount) = start(&format!("{tokens}{TLS}"), "").await;
        let [ca, cert, key] = ["ca.pem", "client.pem", "client.key"].map(|name| mount.read(name));
        let client = |identity| {
            let tls = Tls::new(Some(&ca), identity).unwrap();
            Client::with_tls(&format!("https://{}", daemon.http), &tls).unwrap().timeout(DEADLINE)
        };
        let (certified, unknown) = (client(Some((&cert[..], &key[..]))), client(None));
        for route in routes(&certified).await {
            route.treats(&certified, "app").await;
            route.treats(&certified.clone().token("admin"), with_admin_token).await;
            route.treats(&unknown, "none").await;
        }
    }
}

#[tokio::test]
async fn a_web_page_gets_403_on_all_writing_routes_except_checks() {
    let (daemon, _) = start("", "").await;
    for route in routes(&client(&daemon, "read")).await {
        if !["GET", "HEAD"].contains(&route.method.as_str())
            && !["/v1/check", "/v1/checks", "/v1/allow/{rule}"].contains(&route.pattern.as_str())
        {
            let path = route.path.replace("/report/web/x", "/report/web/404");
            let request = format!(
                "{} {path} HTTP/1.1\r\nhost: {}\r\norigin: http://page.test\r\ncontent-length: 0\r\n\r\n",
                route.method, daemon.http
            );
            let mut connection = daemon.connect().await;
            connection.send(request).await;
            connection.response().await.assert_problem(403, "forbidden", &["web pages"]);
        }
    }
}

#[tokio::test]
async fn a_public_rate_limit_service_opens_nothing_else() {
    let (daemon, _) = start(TOKENS, "[envoy]\npublic = true\n").await;
    let nobody = client(&daemon, "");
    for route in routes(&client(&daemon, "read")).await {
        route.treats(&nobody, if route.pattern == "/json" { "app" } else { "none" }).await;
    }
}

async fn redis(daemon: &Daemon, token: &str) -> redis::RedisResult<redis::aio::MultiplexedConnection> {
    let client = redis::Client::open(format!("redis://:{token}@{}", daemon.resp.unwrap()))?;
    let patient = redis::AsyncConnectionConfig::new().set_response_timeout(None).set_connection_timeout(None);
    client.get_multiplexed_async_connection_with_config(&patient).await
}

/// The code of the error that a command gets; empty if it succeeds.
async fn code(connection: &mut redis::aio::MultiplexedConnection, command: &str) -> String {
    let words: Vec<&str> = command.split(' ').collect();
    let reply = redis::cmd(words[0]).arg(&words[1..]).exec_async(connection).await;
    reply.err().map(|error| error.code().unwrap_or("?").to_owned()).unwrap_or_default()
}

#[tokio::test]
async fn on_the_redis_port_the_read_token_takes_no_tokens() {
    let (daemon, _) = start(TOKENS, "").await;
    let takers = [
        "SPILLGATE.CHECK api k",
        "SPILLGATE.CHARGE api k 1",
        "CL.THROTTLE k 5 5 60",
        "THROTTLE k 5 5 60",
        "INCREX k UBOUND 5 EX 60 ENX",
    ];
    for (token, taking, reading) in
        [("", "NOAUTH", "NOAUTH"), ("read", "NOPERM", ""), ("app", "", ""), ("admin", "", "")]
    {
        let mut connection = redis(&daemon, token).await.unwrap();
        for command in takers {
            assert_eq!(code(&mut connection, command).await, taking, "{command} with {token}");
        }
        assert_eq!(code(&mut connection, "INFO").await, reading, "{token}");
    }
    let mut connection = redis(&daemon, "read").await.unwrap();
    let transaction = redis::pipe().atomic().cmd("SPILLGATE.CHARGE").arg(&["api", "k", "50"]).clone();
    assert!(transaction.exec_async(&mut connection).await.is_err());
    let (_, key) = ask(&client(&daemon, "read"), "GET", "/v1/keys/api/k", &Value::Null).await;
    assert!(key["level"].as_f64() >= Some(96.0), "{key}");
    assert!(redis(&daemon, "wrong").await.is_err());
}

#[tokio::test]
async fn tokens_are_rotated_without_a_restart() {
    let (daemon, mut mount) = start(TOKENS, "").await;
    let check = json!({"limit": "api", "key": "k", "cost": 0});
    let (old, new) = (client(&daemon, "app"), client(&daemon, "new"));
    let status = async |client: &Client| ask(client, "POST", "/v1/check", &check).await.0;
    let mut connection = redis(&daemon, "app").await.unwrap();
    mount.change([("app.token", "new\r\napp\r\n")]);
    until("the new token works", async || status(&new).await == 200).await;
    assert_eq!((status(&old).await, code(&mut connection, "PING").await), (200, String::new()));
    mount.change([("app.token", "new")]);
    until("the old token has ended", async || status(&old).await == 401).await;
    assert_eq!(code(&mut connection, "SPILLGATE.CHECK api k").await, "NOAUTH");

    mount.change([("app.token", "two words"), ("read.token", "other")]);
    let reader = client(&daemon, "other");
    let error =
        async || ask(&reader, "GET", "/v1/cluster", &Value::Null).await.1["health"]["configuration_error"].take();
    until("the error shows", async || error().await.as_str().is_some_and(|text| text.contains("app.token"))).await;
    assert_eq!(status(&new).await, 200);
    mount.change([("app.token", "new")]);
    until("the error is gone", async || error().await.is_null()).await;
}

#[tokio::test]
async fn changes_and_resets_are_logged_with_their_caller() {
    let (daemon, _) = start(TOKENS, "").await;
    let (app, admin) = (client(&daemon, "app"), client(&daemon, "admin"));
    let key = json!({"limit": "api", "key": "ann\nb"});
    ask(&app, "POST", "/v1/check", &key).await;
    ask(&admin, "GET", "/v1/limits", &Value::Null).await;
    ask(&client(&daemon, "wrong"), "POST", "/v1/drain", &Value::Null).await;
    ask(&app, "POST", "/v1/reset", &key).await;
    ask(&app, "PUT", "/v1/limits/api", &json!({"rate": "unlimited"})).await;
    ask(&admin, "PUT", "/v1/limits/api", &json!({"rate": "5/s"})).await;
    ask(&app, "PUT", "/v1/usage/api/a/b/extra", &json!({"tokens": 5})).await;
    ask(&app, "PUT", "/v1/usage/api/a%2Fextra", &json!({"used": 5})).await;
    ask(&admin, "DELETE", "/v1/drain", &Value::Null).await;
    until("the last one is logged", async || daemon.logged("DELETE") > 0).await;
    let lines = daemon.log();
    let lines = lines.lines().map(|line| serde_json::from_str::<Value>(line).unwrap()["fields"].take());
    let changes = lines.filter(|fields| fields["message"] == "a change was requested").map(|fields| {
        assert!(fields["address"].as_str().unwrap().starts_with("127.0.0.1:"), "{fields}");
        json!(["method", "route", "limit", "key", "status", "token"].map(|name| &fields[name]))
    });
    let expected = [
        json!(["POST", "/v1/reset", "api", "ann\nb", 200, "application"]),
        json!(["PUT", "/v1/limits/{name}", "api", null, 403, "application"]),
        json!(["PUT", "/v1/limits/{name}", "api", null, 200, "admin"]),
        json!(["PUT", "/v1/usage/{name}/{key}/extra", "api", "a/b", 403, "application"]),
        json!(["PUT", "/v1/usage/{name}/{*key}", "api", "a/extra", 403, "application"]),
        json!(["DELETE", "/v1/drain", null, null, 200, "admin"]),
    ];
    assert_eq!(changes.collect::<Vec<_>>(), expected);
}

#[tokio::test]
async fn cancelling_a_drain_makes_the_node_ready_with_its_counts() {
    let (daemon, _) = start("", "").await;
    until("it is ready", async || daemon.ready().await).await;
    daemon.check("k", 30).await;
    assert_eq!(daemon.post("/v1/drain", json!({})).await.unwrap()["status"], "draining");
    assert_eq!((daemon.ready().await, sample(&daemon, "spillgate_draining").await), (false, 1.0));
    for _ in 0..2 {
        assert_eq!(daemon.client().delete("/v1/drain").await.unwrap()["status"], "ready");
    }
    assert_eq!((daemon.ready().await, sample(&daemon, "spillgate_draining").await), (true, 0.0));
    assert_eq!(daemon.check("k", 90).await["allowed"], false, "the counts have stayed");
}

#[tokio::test]
async fn commands_take_the_token_with_the_most_rights_from_the_environment() {
    let (daemon, mount) = start(TOKENS, "").await;
    let address = daemon.http.to_string();
    let set = ["limit", "set", "api", "5/s", "--addr", &address];
    let rejected = run(&[&set[..], &["--token-file", &mount.path("app.token")]].concat()).await;
    rejected.assert_fails(2, &["the application access token may not do this", "admin_token_file"]);
    let mut both = command(&set);
    both.env("SPILLGATE_TOKEN_FILE", mount.path("app.token"))
        .env("SPILLGATE_ADMIN_TOKEN_FILE", mount.path("admin.token"));
    assert!(both.output().await.unwrap().status.success());
    run(&["status", "--addr", &address, "--token-file", &mount.path("read.token")]).await.good();
    run(&["peek", "api", "k", "--addr", &address, "--token-file", &mount.path("app.token")]).await.good();
}

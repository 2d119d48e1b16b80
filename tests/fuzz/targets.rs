//! The fuzzing targets. Each function reads bytes from outside and asserts what must hold for any bytes. The test that
//! mutates the corpora and the libFuzzer targets in `libfuzzer/` share these functions. Each returns a short
//! description of the outcome. An input with a new outcome is worth mutating further.

#[path = "../../crates/daemon/src/api/resp/tests/fixed_control.rs"]
mod fixed_control;
#[path = "gateway.rs"]
mod gateway;

use std::cell::RefCell;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::{Request, StatusCode, Version, header};
use spillgate_config::{Config, ConfigError, Overrides, limit_of_change};
use spillgate_core::decision::{Check, Decision, LimitRef};
use spillgate_core::gossip::Pace;
use spillgate_core::internals::escrow::share::WHOLE;
use spillgate_core::internals::records::LimitChange;
use spillgate_core::internals::stored::{SnapshotPart, UsagePart, legacy};
use spillgate_core::internals::wire::{self, Item};
use spillgate_core::limit::{Algorithm, Limit, Limits, RuleSpec};
use spillgate_core::node::{Attempt, Node, NodeConfig, Outbox, UsageCursor};
use spillgate_core::time::{Nanos, Now};
use spillgate_core::view::ReplicaId;
use spillgate_daemon as daemon;
use spillgate_daemon::api::{Api, Http, Protocol as _, Reader, Remote, Resp, Timeouts};
use spillgate_daemon::control::Readiness;
use spillgate_daemon::driver::Driver;
use spillgate_daemon::storage::Identity;
use spillgate_daemon::storage::legacy::LegacyChange;
use spillgate_daemon::storage::unusable::Trust;
use spillgate_daemon::storage::usage::UsageLog;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::runtime::Runtime;
use tokio::sync::watch;

pub use self::gateway::gateway;

/// A target. Returns a description of the outcome.
pub type Target = fn(&[u8]) -> String;

/// All targets, by the name of their corpus.
pub const TARGETS: [(&str, Target); 12] = [
    ("message", message),
    ("part", part),
    ("usage", usage),
    ("old_part", old_part),
    ("log", log),
    ("config", config),
    ("change", change),
    ("http", http),
    ("envoy", envoy),
    ("fast_path", fast_path),
    ("gateway", gateway),
    ("resp", resp),
];

struct Nowhere;

impl Outbox for Nowhere {
    fn send(&mut self, _: &ReplicaId, _: Vec<u8>) {}

    fn answer(&mut self, _: u64, _: Vec<Decision>) {}
}

fn replica(node: &str) -> ReplicaId {
    ReplicaId { node: node.into(), incarnation: 7 }
}

fn limits() -> Limits {
    let limits =
        ["api", "leaky", "fixed", "sliding", "counter"].into_iter().zip(Algorithm::ALL).map(|(name, algorithm)| {
            let burst = (!algorithm.windowed()).then_some(100);
            let spec = RuleSpec { burst, ..RuleSpec::new(algorithm, "100/m".parse().expect("a rate")) };
            Limit::new(name, spec, &[]).expect("a limit")
        });
    Limits::new(limits).expect("limits")
}

fn node_config(clustered: bool) -> NodeConfig {
    let pace = Pace {
        interval: Nanos::from_millis(10),
        stale_after: Nanos::from_millis(200),
        forget_after: Nanos::from_secs(60),
    };
    NodeConfig { replica: replica("a"), hash_key: [7; 16], max_keys: 1000, shards_max: 2, clustered, pace }
}

/// A node with a share, a peer "b" and some keys. No message mentions the key "quiet".
pub fn node() -> Node {
    let node = Node::new(node_config(true), limits());
    node.set_discovering(false, present(0), &mut Nowhere);
    for limit in ["api", "leaky", "fixed", "sliding", "counter"] {
        ask(&node, limit, "k", 10);
    }
    assert_eq!(ask(&node, "api", "quiet", 40), 60);
    node.peer_up(&replica("b"), present(1), &mut Nowhere);
    node
}

fn present(ms: u64) -> Now {
    Now { wall: 1_700_000_000_000_000_000 + ms * 1_000_000, ..Now::at(Nanos::from_millis(ms)) }
}

fn ask(node: &Node, limit: &str, key: &str, cost: u64) -> u64 {
    let check = Check { limit: LimitRef::Named(limit), key, cost, priority: "normal" };
    node.check(&check, present(1), Attempt::First).expect("the limit is known").remaining
}

/// Checks that the node still works, that its shares don't exceed the whole, and that the key "quiet" has not changed.
fn still_well(node: &Node, speaks_of_quiet: bool) {
    for ms in [2, 300, 400] {
        node.tick(present(ms), &mut Nowhere);
        if node.needs_peers() {
            node.ask_peers(present(ms), &mut Nowhere);
        }
    }
    ask(node, "api", "k", 1);
    for (limit, key) in [("api", "k"), ("fixed", "k"), ("api", "new")] {
        let slice = node.audit().slice(LimitRef::Named(limit), key, present(400)).expect("the limit is known");
        assert!(slice.share <= WHOLE && slice.level <= slice.capacity, "{slice:?}");
    }
    let quiet = node.explain(LimitRef::Named("api"), "quiet", present(1)).expect("the limit is known");
    let level = quiet.map(|quiet| quiet.level);
    assert!(speaks_of_quiet || level.is_some_and(|level| (59.0..=61.0).contains(&level)), "quiet has {level:?}");
}

fn label(error: &impl Debug) -> String {
    format!("{error:?}").chars().filter(|c| c.is_ascii_alphabetic()).take(40).collect()
}

/// A message of a peer, and everything that the node sends because of it.
pub fn message(bytes: &[u8]) -> String {
    let (header, words) = match wire::decode(bytes) {
        Ok(read) => read,
        Err(error) => return label(&error),
    };
    let words: Vec<_> = words.collect();

    let mut encoded = Vec::new();
    words.iter().flatten().for_each(|word| wire::append_item(word, &mut encoded));
    let again = wire::encode(&header, &encoded);
    let (_, read) = wire::decode(&again).expect("it survives");
    assert!(read.flatten().eq(words.iter().flatten().cloned()), "it does not survive");

    let node = node();
    let key = node.key_id(LimitRef::Named("api"), "quiet").to_bytes();
    // a copy may replace the node's table
    let speaks_of_quiet = words.iter().flatten().any(|word| match word {
        Item::Key { key: of, .. } => *of == key,
        Item::BeginCopy(_) => true,
        _ => false,
    });
    let heard = node.receive(&replica("b"), bytes, present(2), &mut Nowhere);
    still_well(&node, speaks_of_quiet);

    // only a node without a table takes a copy
    let joiner = Node::new(node_config(true), limits());
    assert_eq!(joiner.receive(&replica("b"), bytes, present(2), &mut Nowhere), heard);
    joiner.tick(present(3), &mut Nowhere);
    ask(&joiner, "api", "k", 1);

    match heard {
        Ok(()) => format!("heard {} of {}", words.len().min(3), header.number.min(2)),
        Err(error) => label(&error),
    }
}

/// A part of a snapshot with a correct checksum.
pub fn part(bytes: &[u8]) -> String {
    let read = match SnapshotPart::from_bytes(bytes) {
        Ok(read) => read,
        Err(error) => return label(&error),
    };
    assert_eq!(SnapshotPart::from_bytes(&read.to_bytes()).as_ref(), Ok(&read), "it does not survive");
    let node = Node::new(node_config(true), limits());
    let restored = node.restore(&[bytes.to_vec()], present(1)).expect("it decodes");
    assert!(node.table().len() <= restored.keys);

    go_on(&node);
    format!("{} {}", restored.keys.min(3), restored.dropped.min(3))
}

/// A part of the log of usage with a correct checksum. It is restored twice, so that it also meets an earlier state.
pub fn usage(bytes: &[u8]) -> String {
    let node = Node::new(node_config(true), limits());
    node.metering().track_changes();
    match node.metering().restore(bytes, present(1)).and_then(|_| node.metering().restore(bytes, present(1))) {
        Ok(keys) => {
            go_on(&node);
            keys.min(3).to_string()
        }
        Err(error) => label(&error),
    }
}

/// A part of either file in format 1.
pub fn old_part(bytes: &[u8]) -> String {
    let of_snapshot = legacy::snapshot_part(bytes).map_or_else(|error| label(&error), |read| part(&read.to_bytes()));
    let of_usage = legacy::usage_part(bytes).map_or_else(|error| label(&error), |read| usage(&read.to_bytes()));
    format!("{of_snapshot}, {of_usage}")
}

/// A file of any format, with its frames.
pub fn log(bytes: &[u8]) -> String {
    DIRECTORY.with(|directory| {
        std::fs::write(directory.path().join("spillgate.usage"), bytes).expect("there is room");
        let own = Identity::new("a", None, 1, &[1; 16]);
        let mut unusable = Vec::new();
        let mut read = 0;
        UsageLog::new(directory.path()).restore(&own, &Trust::Merged, &mut unusable, |part, _| {
            read += part.len();
            Ok(1)
        });
        unusable.first().map_or_else(|| format!("whole {}", read > 0), |file| label(&file.cause))
    })
}

/// Lets a node with restored data begin a cluster, save its table and decide.
fn go_on(node: &Node) {
    node.set_discovering(false, present(1), &mut Nowhere);
    let mut parts = node.saved_parts(present(2));
    while let Some(part) = parts.next(present(2)) {
        SnapshotPart::from_bytes(&part).expect("what a node keeps can be read");
    }
    let mut cursor = UsageCursor::default();
    while let Some(part) = node.metering().save(&mut cursor, present(2)) {
        UsagePart::from_bytes(&part).expect("what a node keeps can be read");
    }

    node.tick(present(3), &mut Nowhere);
    ask(node, "api", "other", 1);
}

thread_local! {
    static DIRECTORY: tempfile::TempDir = tempfile::tempdir().expect("a directory");
    static SERVER: RefCell<Option<(Runtime, Arc<Http>)>> = const { RefCell::new(None) };
    static RUNTIME: Runtime = runtime();
    static REDIS: RefCell<Option<(Runtime, Arc<Resp>)>> = const { RefCell::new(None) };
}

/// A configuration file.
pub fn config(bytes: &[u8]) -> String {
    DIRECTORY.with(|directory| {
        let path = directory.path().join("spillgate.toml");
        std::fs::write(&path, bytes).expect("there is room");
        match Config::load(Some(&path), &Overrides::default()) {
            Ok(config) => {
                assert!(!config.to_string().is_empty() && config.node.max_keys >= 1000);
                format!("{} limits {}", config.limits.len().min(4), config.cluster.is_some())
            }
            Err(error) => {
                let text = error.to_string();
                assert!(text.contains("spillgate.toml"), "the file is not named: {text}");
                match error {
                    // the first problem, without its values
                    ConfigError::Invalid(_) => text.rsplit(':').next().map_or(String::new(), |t| label(&t)),
                    other => label(&other),
                }
            }
        }
    })
}

/// A change of a limit, as `spillgate.limits` has it.
pub fn change(bytes: &[u8]) -> String {
    let Ok(change) = serde_json::from_slice::<LegacyChange>(bytes) else { return "none".to_owned() };
    let record = match change.into_record() {
        Ok(record) => record,
        Err(error) => return label(&error),
    };
    let Some(change) = LimitChange::of(&record) else { return "out of range".to_owned() };
    assert_eq!(change.record(), record, "all nodes have the same bytes");
    let limit = limit_of_change(&change).expect("it has been checked");
    assert_eq!(limit.is_some(), change.limit.is_some());
    format!("{} limits", limit.iter().len())
}

/// The body of a POST request. The first byte selects the path.
pub fn http(bytes: &[u8]) -> String {
    let Some((first, body)) = bytes.split_first() else { return String::new() };
    let paths = ["/v1/check", "/v1/checks", "/v1/refund", "/v1/reset"];
    let path = paths[usize::from(*first) % paths.len()];
    SERVER.with_borrow_mut(|server| {
        let (runtime, http) = server.get_or_insert_with(server_of_its_own);
        let request = Request::post(path).header(header::HOST, "x").header(header::CONTENT_TYPE, "application/json");
        let request = request.body(Body::from(body.to_vec())).expect("a request");

        let answered = async {
            let response = http.clone().respond(request, Remote::default()).await;
            let status = response.status();
            let answer = axum::body::to_bytes(Body::new(response.into_body()), 4 << 20).await.expect("an answer");
            (status, answer)
        };
        let answered = async { tokio::time::timeout(Duration::from_secs(20), answered).await };
        let (status, answer) = runtime.block_on(answered).expect("in time");

        let expected = [
            StatusCode::OK,
            StatusCode::BAD_REQUEST,
            StatusCode::NOT_FOUND,
            StatusCode::PAYLOAD_TOO_LARGE,
            StatusCode::UNPROCESSABLE_ENTITY,
        ];
        assert!(expected.contains(&status), "{status}: {answer:?}");
        let answer: serde_json::Value = serde_json::from_slice(&answer).expect("JSON");
        let kind = answer["type"].as_str().unwrap_or_default();
        format!("{path} {status} {kind} {} {}", answer["allowed"], answer["reason"])
    })
}

/// A message to Envoy's rate limit service.
pub fn envoy(message: &[u8]) -> String {
    let length = u32::try_from(message.len()).expect("it is short").to_be_bytes();
    let body = [&[0], &length[..], message].concat();
    SERVER.with_borrow_mut(|server| {
        let (runtime, http) = server.get_or_insert_with(server_of_its_own);
        let request = Request::post("/envoy.service.ratelimit.v3.RateLimitService/ShouldRateLimit");
        let request = request.version(Version::HTTP_2).header(header::CONTENT_TYPE, "application/grpc");
        let request = request.body(Body::from(body)).expect("a request");
        let answered = async {
            tokio::time::timeout(Duration::from_secs(20), http.clone().respond(request, Remote::default())).await
        };
        let answer = runtime.block_on(answered).expect("in time");
        assert_eq!(answer.status(), StatusCode::OK);
        if let Some(failed) = answer.headers().get("grpc-status") {
            return format!("failed {failed:?}");
        }
        let body = runtime.block_on(axum::body::to_bytes(Body::new(answer.into_body()), 4 << 20)).expect("an answer");
        let [0, _, _, _, _, 8, code, rest @ ..] = &body[..] else { panic!("{}", body.escape_ascii()) };
        format!("code {code} of {}", rest.len() / 64)
    })
}

/// Everything that a client of HTTP/1.1 sends. If the fast path accepts a request as complete, hyper must read
/// the same.
pub fn fast_path(bytes: &[u8]) -> String {
    let (mut read, mut left) = (Vec::new(), bytes);
    let mut reader = Reader::default();
    while let Some((length, path, body)) = reader.read(left) {
        assert!(body.len() < length && left[..length].ends_with(body), "{}", left.escape_ascii());
        // with the following bytes, and without them
        for reader in [&mut reader, &mut Reader::default()] {
            assert_eq!(reader.read(&left[..length]), Some((length, path, body)));
            assert_eq!(reader.read(&left[..length - 1]), None, "{}", left.escape_ascii());
        }
        read.push((path.to_owned(), body.to_vec()));
        left = &left[length..];
    }
    let whole = &bytes[..bytes.len() - left.len()];
    if !read.is_empty() {
        let by_hyper = RUNTIME.with(|runtime| runtime.block_on(as_hyper_reads(whole)));
        assert_eq!(by_hyper, read, "{}", whole.escape_ascii());
    }
    let rest = if left.is_empty() { "whole" } else { "rest" };
    let of = read.iter().map(|(path, body)| format!("{path} {}", body.len().min(9)));
    of.take(3).chain([rest.to_owned()]).collect::<Vec<_>>().join(" ")
}

/// The path and the body of every request up to the end of the bytes. All of them must be POST requests, or
/// release a lease.
async fn as_hyper_reads(bytes: &[u8]) -> Vec<(String, Vec<u8>)> {
    let (mut client, stream) = tokio::io::duplex(64 << 10);
    let read = RefCell::new(Vec::new());
    let answer = hyper::service::service_fn(async |request: Request<hyper::body::Incoming>| {
        let is_release = request.method() == "DELETE" && request.uri().path().starts_with("/v1/leases/");
        assert!(request.method() == "POST" || is_release);
        let path = request.uri().to_string();
        let body = axum::body::to_bytes(Body::new(request.into_body()), 64 << 10).await.expect("all of it came");
        read.borrow_mut().push((path, body.to_vec()));
        Ok::<_, std::convert::Infallible>(axum::http::Response::new(Body::empty()))
    });
    let talk = async {
        let mut answers = Vec::new();
        client.write_all(bytes).await.expect("hyper goes on reading");
        client.shutdown().await.expect("memory does not fail");
        client.read_to_end(&mut answers).await.expect("memory does not fail");
    };
    let stream = hyper_util::rt::TokioIo::new(stream);
    let mut http = hyper::server::conn::http1::Builder::new();
    let served = http.half_close(true).serve_connection(stream, answer);
    let both = async { tokio::join!(served, talk).0 };
    tokio::time::timeout(Duration::from_secs(20), both).await.expect("in time").expect("hyper takes it for requests");
    read.into_inner()
}

fn runtime() -> Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime")
}

fn api() -> Arc<Api> {
    let driver = Driver::new(node_config(false), limits());
    let control = fixed_control::FixedControl { readiness: Readiness::Ready, gateways: gateway::RULES.clone() };
    Api::new(driver, Arc::new(control), Arc::default(), Arc::default(), Arc::default(), 2)
}

fn server_of_its_own() -> (Runtime, Arc<Http>) {
    (runtime(), Http::new(api()))
}

/// Everything that a client of the Redis protocol sends before it closes its side.
pub fn resp(bytes: &[u8]) -> String {
    REDIS.with_borrow_mut(|server| {
        let (runtime, resp) = server.get_or_insert_with(|| (runtime(), Resp::new(api(), Arc::default())));
        let replies = runtime.block_on(async {
            let (client, stream) = tokio::io::duplex(64 << 10);
            let (mut from, mut to) = tokio::io::split(client);
            let (_running, shutdown) = watch::channel(false);
            let mut replies = Vec::new();
            let talk = async {
                let send = async {
                    // the daemon may close the connection before it has read everything
                    let _ = to.write_all(bytes).await;
                    let _ = to.shutdown().await;
                };
                let served = resp.clone().serve(stream, Remote::default(), shutdown, Timeouts::default());
                let ((), (), read) = tokio::join!(served, send, from.read_to_end(&mut replies));
                read.expect("memory does not fail");
            };
            tokio::time::timeout(Duration::from_secs(20), talk).await.expect("in time");
            replies
        });

        only_replies(&replies);
        let replies = String::from_utf8_lossy(&replies);
        let lines = replies.split("\r\n").filter(|line| line.starts_with(['-', '+', '*', '%']));
        lines.take(3).map(|line| label(&line.chars().take(24).collect::<String>())).collect::<Vec<_>>().join(" ")
    })
}

/// Checks that a client can read all output: it contains only complete replies.
fn only_replies(replies: &[u8]) {
    let all = [replies, b"+THE END\r\n"].concat();
    let (mut parser, mut left) = (redis::Parser::new(), all.as_slice());
    let last = std::iter::from_fn(|| parser.parse_value(&mut left).ok()).last();
    assert_eq!(last, Some(redis::Value::SimpleString("THE END".to_owned())), "{}", replies.escape_ascii());
}

//! Invalid requests over HTTP. Each is rejected with a problem that names the value and the remedy. It changes nothing,
//! and the connection stays usable.

use std::fmt::Write as _;

use serde_json::json;
use spillgate_harness::daemon::Daemon;
use spillgate_harness::http1::{Http1, request};
use tokio::net::TcpStream;

use crate::api::http::start;

/// A daemon, a connection for all requests, and counts that must not change.
struct Subject {
    daemon: Daemon,
    connection: Http1<TcpStream>,
}

impl Subject {
    async fn start() -> Self {
        let daemon = start().await;
        daemon.check("k", 30).await;
        let connection = daemon.connect().await;
        Self { daemon, connection }
    }

    async fn rejected(&mut self, path: &str, body: impl AsRef<[u8]>, status: u16, kind: &str, parts: &[&str]) {
        let response = self.connection.post(path, body).await;
        response.assert_problem(status, kind, parts);
        assert_eq!(response.header("connection"), None, "the connection must stay");
    }

    /// Checks that only one check was counted, and that there are no other keys.
    async fn assert_untouched(&mut self) {
        assert_eq!(self.daemon.check("k", 0).await["remaining"], 70);
        let top = self.daemon.get("/v1/top?n=1000").await;
        assert_eq!(top["keys"], json!([{"limit": "api", "key": "k", "granted": 30, "denied": 0}]));
        let metrics = self.daemon.get_raw("/metrics").await;
        assert!(metrics.text().contains("\nspillgate_keys{limit=\"api\"} 1\n"), "{}", metrics.text());
    }
}

#[tokio::test]
async fn an_invalid_json_body_is_rejected_as_malformed() {
    let mut subject = Subject::start().await;
    let deep = ["[".repeat(500_000), format!("{}1{}", "{\"limit\":".repeat(100_000), "}".repeat(100_000))];
    let cases = [
        ("", "EOF"),
        ("{", "EOF"),
        (r#"{"limit":"api","key":"k""#, "EOF"),
        (r#"{"limit":"api","key":"k"}}"#, "trailing characters"),
        ("nonsense", "line 1 column 2"),
        ("null", "expected an object"),
        ("7", "expected an object"),
        (r#"["api","k"]"#, "expected an object"),
        (r#"{"key":"k"}"#, "missing field `limit`"),
        (r#"{"limit":"api"}"#, "missing field `key`"),
        (r#"{"limit":"api","key":"k","costs":5}"#, "unknown field `costs`"),
        (r#"{"limit":"api","key":"k","key":"l"}"#, "duplicate field `key`"),
        (r#"{"limit":"api","key":"k","cost":"5"}"#, "expected a number"),
        (r#"{"limit":"api","key":"k","cost":true}"#, "expected a number"),
        (r#"{"limit":"api","key":["k"]}"#, "expected a string"),
        (r#"{"limit":"api","key":42}"#, "expected a string"),
        (r#"{"limit":null,"key":"k"}"#, "a limit's name or an object"),
        (r#"{"limit":"api","key":"k","priority":1}"#, "expected a string"),
        (r#"{"limit":"api","key":"k","cost":1e}"#, "invalid number"),
        (r#"{"limit":"api","key":"k","cost":01}"#, "invalid number"),
        (r#"{"limit":"api","key":"\ud800"}"#, "end of hex escape"),
        (deep[0].as_str(), "expected an object"),
        (deep[1].as_str(), "unknown field `limit`"),
    ];

    for (body, part) in cases {
        // each error gives its position and shows a correct request
        let parts = [part, "line 1 column", r#"send for example {"limit":"api","key":"user:42","cost":1}"#];
        subject.rejected("/v1/check", body, 400, "malformed", &parts).await;
    }

    for path in ["/v1/checks", "/v1/refund", "/v1/reset"] {
        for body in ["", "{", "[]", deep[0].as_str(), r#"{"unknown":1}"#] {
            subject.rejected(path, body, 400, "malformed", &["send for example"]).await;
        }
    }
    let latin = b"{\"limit\":\"api\",\"key\":\"\xfc\"}";
    subject.rejected("/v1/check", latin, 400, "malformed", &["invalid unicode"]).await;
    subject.assert_untouched().await;
}

#[tokio::test]
async fn numbers_out_of_range_are_rejected_with_their_value() {
    let mut subject = Subject::start().await;
    for (cost, shown) in [
        ("-1", "cost -1 must be a whole number from 0 to 1000000000"),
        ("-0.5", "cost -0.5"),
        ("1.5", "cost 1.5"),
        ("1000000000001", "cost 1000000000001"),
        ("18446744073709551615", "cost 18446744073709551615"),
        ("18446744073709551616", "cost 1.8446744073709552e19"),
        ("-9223372036854775809", "cost -9.223372036854776e18"),
        ("1e999", "number out of range"),
    ] {
        for path in ["/v1/check", "/v1/refund"] {
            let body = format!(r#"{{"limit":"api","key":"k","cost":{cost}}}"#);
            subject.rejected(path, body, 422, "invalid-value", &[shown]).await;
        }
        let body = format!(r#"{{"checks":[{{"limit":"api","key":"new"}},{{"limit":"api","key":"k","cost":{cost}}}]}}"#);
        subject.rejected("/v1/checks", body, 422, "invalid-value", &[shown]).await;
    }

    // only a charge or a refund may be as large as a quota
    for path in ["/v1/check", "/v1/count"] {
        let body = r#"{"limit":"api","key":"k","cost":1000000001}"#;
        subject.rejected(path, body, 422, "invalid-value", &["cost 1000000001"]).await;
    }

    for wait in ["-1", "60001", "0.5"] {
        let body = format!(r#"{{"limit":"api","key":"k","wait_ms":{wait}}}"#);
        subject.rejected("/v1/check", body, 422, "invalid-value", &[&format!("wait_ms {wait}"), "60000"]).await;
    }

    // costs above the burst, or for a low priority above what it may take
    let parts = ["cost 101 is above the capacity 100", "\"api\"", "can never be granted", "ask for less"];
    subject.rejected("/v1/check", r#"{"limit":"api","key":"k","cost":101}"#, 422, "never-granted", &parts).await;
    let body = r#"{"limit":"api","key":"new","cost":1000000000,"wait_ms":60000}"#;
    subject.rejected("/v1/check", body, 422, "never-granted", &["cost 1000000000"]).await;
    let body = r#"{"limit":"api","key":"k","cost":81,"priority":"low"}"#;
    subject.rejected("/v1/check", body, 422, "never-granted", &["cost 81", "reserves from that priority"]).await;

    // 1e3 and 5.0 are whole numbers, however they are written
    let response = subject.connection.post("/v1/check", r#"{"limit":"api","key":"k","cost":0e3}"#).await;
    assert_eq!(response.status, 200, "{}", response.text());
    subject.assert_untouched().await;
}

#[tokio::test]
async fn keys_must_have_1_to_1024_bytes_in_bodies_and_paths() {
    let mut subject = Subject::start().await;
    let long = ["k".repeat(1025), "ü".repeat(513), "k".repeat(500_000)];
    for key in ["", &long[0], &long[1], &long[2]] {
        let parts = [&*format!("the key has {} bytes", key.len()), "1 to 1024"];
        for path in ["/v1/check", "/v1/refund", "/v1/reset"] {
            let body = json!({"limit": "api", "key": key}).to_string();
            subject.rejected(path, body, 422, "invalid-value", &parts).await;
        }
        let body = json!({"checks": [{"limit": "api", "key": "new"}, {"limit": "api", "key": key}]}).to_string();
        let parts = ["checks[1]: ", parts[0], parts[1]];
        subject.rejected("/v1/checks", body, 422, "invalid-value", &parts).await;
    }

    let escaped = "%C3%BC".repeat(513);
    let over = subject.connection.ask("GET", &format!("/v1/keys/api/{escaped}"), &[], b"").await;
    over.assert_problem(422, "invalid-value", &["1026 bytes"]);
    let bytes = subject.connection.ask("GET", "/v1/keys/api/%ff%fe", &[], b"").await;
    bytes.assert_problem(400, "malformed", &["percent-encode"]);
    subject.assert_untouched().await;

    // the shortest, the longest and the strangest valid keys are all different keys
    let longest = ["k".repeat(1024), "k".repeat(1023)];
    let keys = ["x", "\0", "a\nb", "a\u{301}", "á", "\u{202e}", &longest[0], &longest[1]];
    for (i, key) in keys.iter().enumerate() {
        let response =
            subject.connection.post("/v1/check", json!({"limit": "api", "key": key, "cost": i + 1}).to_string());
        assert_eq!(response.await.json()["remaining"], 99 - i, "{key:?}");
    }

    for (i, key) in keys.iter().enumerate() {
        let path = key.bytes().fold("/v1/keys/api/".to_owned(), |mut path, byte| {
            write!(path, "%{byte:02x}").unwrap();
            path
        });
        let known = subject.connection.ask("GET", &path, &[], b"").await.json();
        assert_eq!((&known["key"], known["level"].as_f64().unwrap().floor()), (&json!(key), (99 - i) as f64));
    }
}

#[tokio::test]
async fn unknown_names_are_rejected_with_a_list_of_the_known_ones() {
    let mut subject = Subject::start().await;
    let known = ["unknown limit \"apii\"", "known are api, daily, dry, mail, quick"];
    for path in ["/v1/check", "/v1/refund", "/v1/reset"] {
        subject.rejected(path, r#"{"limit":"apii","key":"k"}"#, 404, "unknown-limit", &known).await;
        let long = json!({"limit": "x".repeat(100_000), "key": "k"}).to_string();
        subject.rejected(path, long, 404, "unknown-limit", &["known are"]).await;
        subject.rejected(path, r#"{"limit":"","key":"k"}"#, 404, "unknown-limit", &["unknown limit \"\""]).await;
    }

    for mode in ["each", "all"] {
        let body = json!({"checks": [{"limit": "api", "key": "new"}, {"limit": "apii", "key": "k"}], "mode": mode});
        let parts = ["checks[1]: unknown limit \"apii\""];
        subject.rejected("/v1/checks", body.to_string(), 404, "unknown-limit", &parts).await;
        let body = json!({"checks": [{"limit": "api", "key": "new"}, {"limit": "api", "key": "k", "priority": "lo"}],
            "mode": mode});
        let parts = ["checks[1]: limit \"api\" has no priority \"lo\"", "it has: normal, low"];
        subject.rejected("/v1/checks", body.to_string(), 422, "invalid-value", &parts).await;
    }
    let body = json!({"limit": "api", "key": "new", "priority": "x".repeat(1000)}).to_string();
    subject.rejected("/v1/check", body, 422, "invalid-value", &["it has: normal, low"]).await;

    let own = |rule: serde_json::Value| json!({"limit": rule, "key": "k"}).to_string();
    for (rule, parts) in [
        (json!({"name": "own", "rate": "fast"}), ["rate \"fast\" is not like"]),
        (json!({"name": "own", "rate": "2000G/s"}), ["2000G/s"]),
        (json!({"name": "a b", "rate": "1/s"}), ["limit name \"a b\" must be"]),
        (json!({"name": "own", "rate": "1/s", "burst": 0}), ["burst 0 must be from 1"]),
        (json!({"name": "own", "rate": "1/s", "algorithm": "bucket"}), ["algorithm \"bucket\" must be one of"]),
        (json!({"name": "own", "rate": "1/s", "accuracy": "exact"}), ["accuracy \"exact\" must be one of"]),
    ] {
        subject.rejected("/v1/check", own(rule), 422, "invalid-value", &parts).await;
    }
    subject.assert_untouched().await;
}

#[tokio::test]
async fn batches_have_1_to_1000_checks() {
    let mut subject = Subject::start().await;
    let many = |n: usize| json!({"checks": vec![json!({"limit": "api", "key": "new"}); n]}).to_string();
    for n in [0, 1001, 20_000] {
        let parts = [&*format!("there are {n} checks"), "1 to 1000"];
        subject.rejected("/v1/checks", many(n), 422, "invalid-value", &parts).await;
    }
    let body = r#"{"checks":[{"limit":"api","key":"new"}],"mode":"any"}"#;
    subject.rejected("/v1/checks", body, 422, "invalid-value", &["mode \"any\" must be \"each\" or \"all\""]).await;
    subject.rejected("/v1/checks", r#"{"checks":{"limit":"api"}}"#, 400, "malformed", &["expected a sequence"]).await;
    subject.assert_untouched().await;
}

#[tokio::test]
async fn bodies_that_are_not_json_or_exceed_a_mebibyte_are_rejected() {
    let mut subject = Subject::start().await;
    let body = br#"{"limit":"api","key":"k"}"#;
    for kind in ["text/plain", "application/x-www-form-urlencoded", "application/jsonp", "", "application/json5"] {
        let response = subject.connection.ask("POST", "/v1/check", &[("content-type", kind)], body).await;
        let parts = [&*format!("content type {kind:?} is not JSON"), "-H 'content-type: application/json'"];
        response.assert_problem(415, "unsupported-media-type", &parts);
    }

    let pad = |bytes: usize| {
        let mut padded = br#"{"limit":"api","key":"k","cost":0"#.to_vec();
        padded.resize(bytes - 1, b' ');
        padded.push(b'}');
        padded
    };
    assert_eq!(subject.connection.post("/v1/check", pad(1 << 20)).await.status, 200);

    for bytes in [(1 << 20) + 1, 4 << 20] {
        // with an announced length, and in chunks without one
        subject.daemon.post_raw("/v1/check", pad(bytes)).await.assert_problem(
            413,
            "body-too-large",
            &["1048576 bytes"],
        );
        let mut connection = subject.daemon.connect().await;
        let headers = [("content-type", "application/json"), ("transfer-encoding", "chunked")];
        connection.send(request("POST", "/v1/check", &headers, b"")).await;
        for chunk in pad(bytes).chunks(64 << 10) {
            connection.send([format!("{:x}\r\n", chunk.len()).as_bytes(), chunk, b"\r\n"].concat()).await;
        }
        connection.send(b"0\r\n\r\n").await;
        connection.response().await.assert_problem(413, "body-too-large", &["split it"]);
    }

    subject.assert_untouched().await;
}

/// RFC 9112, 3.2: with two hosts, servers in a row could send the request to different places.
#[tokio::test]
async fn a_request_of_http_1_1_has_exactly_one_host() {
    let mut subject = Subject::start().await;
    let body = r#"{"limit":"api","key":"k"}"#;
    let check = format!("content-type: application/json\r\ncontent-length: {}\r\n\r\n{body}", body.len());
    for (hosts, part) in [
        ("", "there is none"),
        ("host: a\r\nhost: a\r\n", "more than one"),
        ("host: a b\r\n", "no name or address"),
        ("host: http://a/\r\n", "no name or address"),
    ] {
        for rest in
            [format!("GET /healthz HTTP/1.1\r\n{hosts}\r\n"), format!("POST /v1/check HTTP/1.1\r\n{hosts}{check}")]
        {
            subject.connection.send(rest).await;
            subject.connection.response().await.assert_problem(400, "malformed", &[part, "Host: localhost"]);
        }
    }
    for hosts in ["host:\r\n", "host: [::1]:8470\r\n", "host: spillgate.internal\r\n"] {
        subject.connection.send(format!("GET /healthz HTTP/1.1\r\n{hosts}\r\n")).await;
        assert_eq!(subject.connection.response().await.status, 200, "{hosts}");
    }
    subject.assert_untouched().await;
}

/// A browser sends the requests of a web page even to loopback, but names the page's origin.
#[tokio::test]
async fn a_web_page_cannot_drain_reload_reset_or_refund() {
    let mut subject = Subject::start().await;
    for path in ["/v1/drain", "/v1/reload", "/v1/reset", "/v1/refund"] {
        for (host, cause) in [("127.0.0.1", "Origin"), ("evil.example", "hosts in [http]")] {
            let head = format!("POST {path} HTTP/1.1\r\nhost: {host}\r\norigin: http://evil.example\r\n");
            subject.connection.send(format!("{head}content-length: 2\r\n\r\n{{}}")).await;
            subject.connection.response().await.assert_problem(403, "forbidden", &[cause]);
        }
    }
    subject.assert_untouched().await;
}

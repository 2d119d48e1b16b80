//! Checks that a configuration works in a server that has uploads, headers and fallbacks of its own, and with whatever
//! clients send.

use spillgate_harness::http1::{Http1, Response};

use super::gateway::{Gateway, about_api};

/// More than NGINX accepts by default, and than gateways keep in memory.
const UPLOAD_BYTES: usize = 2 << 20;

impl Gateway {
    /// Sends a request with this API key. `more` are further lines of its head.
    async fn send(&self, line: &str, key: &[u8], more: &[u8], body: &[u8]) -> Response {
        let mut http = Http1::tcp(self.address).await;
        let start = format!("{line} HTTP/1.1\r\nhost: shop.test\r\ncontent-length: {}\r\nx-api-key: ", body.len());
        http.send([start.as_bytes(), key, b"\r\n", more, b"\r\n", body].concat()).await;
        http.response().await
    }

    /// How many of its three tokens an API key has used under `limit`.
    async fn used(&self, limit: &str, key: &str) -> f64 {
        let mut used = 0.0;
        // Envoy's rate limit service names the descriptor in the key
        for prefix in ["", "api_key="] {
            used += 3.0 - self.daemon.get(&format!("/v1/keys/{limit}/{prefix}{key}")).await["level"].as_f64().unwrap();
        }
        used.round()
    }

    /// Sends a request with a new `key`, and checks that it is counted once.
    pub async fn counted(&self, line: &str, key: &str, more: &[u8]) -> Response {
        let response = self.send(line, key.as_bytes(), more, b"").await;
        assert_eq!(self.used("api", key).await, 1.0, "{line} {}: {response:?}", more.escape_ascii());
        response
    }

    /// Checks that an upload reaches the application whole.
    pub async fn uploads(&self, key: &str) {
        let response = self.send("POST /upload", key.as_bytes(), b"", &vec![b'x'; UPLOAD_BYTES]).await;
        assert_eq!(
            (response.status, response.header("x-received")),
            (200, Some(&*UPLOAD_BYTES.to_string())),
            "{response:?}"
        );
    }

    /// Checks requests that every gateway accepts.
    pub async fn counts_what_clients_send(&self) {
        self.uploads("upload").await;
        assert_eq!(self.used("api", "upload").await, 1.0);
        // the test's application rejects this query
        self.counted("GET /?q=\"price>10\"", "query", b"").await;
        assert_eq!(self.counted("GET /", "a,b", b"").await.status, 200);
        assert_eq!(self.send("GET /", b"caf\xe9", b"", b"").await.status, 200);
        assert_eq!(self.used("api", "caf%C3%A9").await, 1.0);
    }

    /// Checks that a second line of the key's header does not make another key.
    pub async fn counts_the_first_key(&self) {
        assert_eq!(self.counted("GET /", "first", b"x-api-key: second\r\n").await.status, 200);
    }

    /// Checks that the limit for `POST /login` counts that request, however it is written or described.
    pub async fn counts_logins(&self) {
        let hidden =
            b"x-forwarded-uri: /\r\nx-forwarded-method: GET\r\nx-original-url: /\r\nx-original-method: GET\r\n";
        for (line, more) in [("POST /login", &hidden[..]), ("POST /Log%69n/?next=1", b""), ("GET /login", b"")] {
            assert_eq!(self.send(line, b"login", more, b"").await.status, 200, "{line}");
        }
        assert_eq!(self.used("login", "login").await, 2.0);
    }

    /// Checks a server that adds `Strict-Transport-Security`, and passes `/missing` on as `/fallback`.
    pub async fn keeps_the_servers_settings(&self) {
        let response = self.counted("GET /missing", "own", b"").await;
        assert_eq!((response.status, response.header("x-path")), (200, Some("/fallback")), "{response:?}");
        assert_eq!(about_api(&response, "ratelimit-policy"), Some("\"api\";q=3;w=3600"));
        for status in [200, 200, 429] {
            let response = self.send("GET /missing", b"own", b"", b"").await;
            assert_eq!((response.status, response.header("strict-transport-security")), (status, Some("max-age=1")));
        }
    }

    /// Checks that the server's own rejection of `/private` is not taken for spillgate's.
    pub async fn keeps_the_servers_rejection(&self) {
        assert_eq!(self.send("GET /private", b"private", b"", b"").await.status, 403);
    }
}

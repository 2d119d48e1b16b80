//! How the commands use `spillgate-client`: the daemon's address, responses as JSON, and errors that say what to do.

use std::fmt;
use std::io;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use hyper::{Method, StatusCode};
use serde::de::DeserializeOwned;
use serde_json::Value;
use spillgate_client::{NoResponse, Tls};
use spillgate_responses::{Limit, Limits, Problem};
use spillgate_toml::{shorten, suggestion};

use super::paging::escape;

/// The daemon's default address.
pub const ADDRESS_DEFAULT: &str = "http://127.0.0.1:8470";
const PORT_DEFAULT: u16 = 8470;
/// How long to wait for a response, in addition to the wait that the request itself allows.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The address of a daemon's HTTP API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Address {
    /// `http://host:port`.
    Tcp {
        /// A host name or an IP address, without brackets.
        host: String,
        /// The port.
        port: u16,
    },
    /// `https://host:port`.
    Tls {
        /// A host name or an IP address, without brackets.
        host: String,
        /// The port.
        port: u16,
    },
    /// `unix:/path`.
    Unix(PathBuf),
}

impl FromStr for Address {
    type Err = ClientError;

    /// Reads `http://host[:port]`, the same with `https`, `host:port` or `unix:/path`; the port is 8470 unless given.
    fn from_str(text: &str) -> Result<Self, ClientError> {
        Self::read(text, PORT_DEFAULT)
    }
}

impl Address {
    pub(super) fn read(text: &str, default_port: u16) -> Result<Self, ClientError> {
        // an access token may stand before the host, or by mistake in a query
        let shown = text.rsplit_once('@').map_or_else(|| text.to_owned(), |(_, host)| format!("…@{host}"));
        let malformed = || ClientError::Address(spillgate_client::without_query(&shown).chars().take(256).collect());
        if let Some(path) = text.strip_prefix("unix:") {
            let path = path.strip_prefix("//").unwrap_or(path);
            return if path.is_empty() { Err(malformed()) } else { Ok(Self::Unix(path.into())) };
        }
        let with_tls = text.strip_prefix("https://");
        let rest = with_tls.or(text.strip_prefix("http://")).unwrap_or(text);
        let authority: hyper::http::uri::Authority =
            rest.strip_suffix('/').unwrap_or(rest).parse().map_err(|_| malformed())?;
        let host = authority.host().trim_start_matches('[').trim_end_matches(']');
        let given = authority.as_str().rsplit_once(':').filter(|(_, port)| !port.ends_with(']'));
        let port = match (authority.port_u16(), given) {
            (Some(port), _) => port,
            (None, None) => default_port,
            (None, Some(_)) => return Err(malformed()),
        };
        if host.is_empty() || authority.as_str().contains('@') {
            return Err(malformed());
        }
        let host = host.to_owned();
        Ok(if with_tls.is_some() { Self::Tls { host, port } } else { Self::Tcp { host, port } })
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (scheme, host, port) = match self {
            Self::Tcp { host, port } => ("http", host, port),
            Self::Tls { host, port } => ("https", host, port),
            Self::Unix(path) => return write!(f, "unix:{}", path.display()),
        };
        if host.contains(':') { write!(f, "{scheme}://[{host}]:{port}") } else { write!(f, "{scheme}://{host}:{port}") }
    }
}

/// Why a request to the daemon failed.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// The address is malformed.
    #[error("address {0:?} is not like {ADDRESS_DEFAULT} or unix:/run/spillgate.sock")]
    Address(String),
    /// The first address in this variable is malformed. It is not shown, because it may have an access token.
    #[error(
        "{0} does not begin with an address like {ADDRESS_DEFAULT} or unix:/run/spillgate.sock: correct it, or use --addr"
    )]
    Variable(&'static str),
    /// The connection could not be opened.
    #[error("cannot connect to {address}: {cause}; {}", advice(cause))]
    Connect {
        /// The daemon's address.
        address: Address,
        /// The cause.
        cause: String,
    },
    /// The daemon did not respond in time.
    #[error("{address} did not respond within {} s; is it overloaded, or not spillgate?", within.as_secs())]
    Timeout {
        /// The daemon's address.
        address: Address,
        /// How long the client waited.
        within: Duration,
    },
    /// The connection broke, or the response is not one of spillgate's.
    #[error("{address} does not respond as spillgate does: {reason}")]
    Exchange {
        /// The daemon's address.
        address: Address,
        /// What happened.
        reason: String,
    },
    /// The daemon rejected the request.
    #[error("{detail} (status {status})")]
    Rejected {
        /// The status of the response.
        status: StatusCode,
        /// The daemon's explanation: what is wrong, and what to do.
        detail: String,
        /// The `type` of the problem.
        kind: String,
        /// The index of the item at fault, if the request has a list.
        index: Option<usize>,
    },
    /// The response is JSON, but lacks a field or has one of another type.
    #[error("the node does not respond as spillgate does: {0}")]
    Unreadable(serde_json::Error),
    /// The token file can't be read or contains no valid token.
    #[error(transparent)]
    Token(#[from] spillgate_daemon::api::TokenError),
    /// A file of TLS can't be used.
    #[error("{0}")]
    Tls(String),
    /// The response could not be printed.
    #[error("cannot print the response: {0}")]
    Print(#[from] io::Error),
}

/// What to check if a connection could not be opened for this cause.
fn advice(cause: &str) -> &'static str {
    if cause.contains("certificate") {
        "name the node's authority with --ca-file, and use a name of its certificate in --addr"
    } else if cause.contains("corrupt message") {
        "a node without [http.tls] has an address with http://"
    } else {
        "is `spillgate serve` running?"
    }
}

/// A client of one daemon.
pub struct Client {
    address: Address,
    inner: spillgate_client::Client,
}

impl Client {
    /// Creates a client of the daemon at `address`. It sends the token in `token_file`, if there is one.
    ///
    /// # Errors
    /// [`ClientError::Token`] if the file can't be read or contains no valid token.
    pub fn new(address: Address, token_file: Option<&std::path::Path>) -> Result<Self, ClientError> {
        Self::with_tls(address, token_file, None)
    }

    /// Like [`Client::new`], with these settings for an address with `https`.
    ///
    /// # Errors
    /// As for [`Client::new`].
    pub fn with_tls(
        address: Address,
        token_file: Option<&std::path::Path>,
        tls: Option<&Tls>,
    ) -> Result<Self, ClientError> {
        let url = address.to_string();
        let inner = match tls {
            Some(tls) => spillgate_client::Client::with_tls(&url, tls),
            None => spillgate_client::Client::new(&url),
        };
        let mut inner = inner.map_err(|_| ClientError::Address(url))?.timeout(TIMEOUT);
        if let Some(file) = token_file {
            inner = inner.token(&spillgate_daemon::api::read_token(file)?);
        }
        Ok(Self { address, inner })
    }

    /// Returns this client with an access token.
    pub(super) fn with_token(self, token: &str) -> Self {
        Self { inner: self.inner.token(token), ..self }
    }

    /// Sends `GET path`. The path must begin with a slash and be percent-encoded.
    ///
    /// # Errors
    /// [`ClientError`], also if the daemon rejects the request.
    pub async fn get(&self, path: &str) -> Result<Value, ClientError> {
        self.ask(Method::GET, path, Vec::new(), Duration::ZERO).await
    }

    /// Like [`Client::get`], but reads the response as a `T`.
    pub(super) async fn read<T: DeserializeOwned>(&self, path: &str) -> Result<T, ClientError> {
        self.ask(Method::GET, path, Vec::new(), Duration::ZERO).await
    }

    /// Like [`Client::read`], but returns `None` if the node is joining its cluster, and can't tell yet.
    pub(super) async fn read_if_joined<T: DeserializeOwned>(&self, path: &str) -> Result<Option<T>, ClientError> {
        match self.read(path).await {
            Err(ClientError::Rejected { status: StatusCode::SERVICE_UNAVAILABLE, .. }) => Ok(None),
            response => response.map(Some),
        }
    }

    /// Returns the limit called `name`.
    pub(super) async fn limit(&self, name: &str) -> anyhow::Result<Limit> {
        let limits: Limits = self.read("/v1/limits").await?;
        let names = || limits.limits.iter().map(|limit| limit.name.as_str());
        let unknown = || anyhow::anyhow!("unknown limit {:?}{}", shorten(name), suggestion(name, names()));
        limits.find(name).cloned().ok_or_else(unknown)
    }

    /// Like [`Client::read`], but returns `None` if the daemon rejects the request, for example because it knows no
    /// such item.
    pub(super) async fn find<T: DeserializeOwned>(&self, path: &str) -> Result<Option<T>, ClientError> {
        match self.read(path).await {
            Err(ClientError::Rejected { .. }) => Ok(None),
            response => response.map(Some),
        }
    }

    /// Sends `POST path` with `body` as JSON. The response may take `wait` longer than usual.
    ///
    /// # Errors
    /// [`ClientError`], also if the daemon rejects the request.
    pub async fn post(&self, path: &str, body: &Value, wait: Duration) -> Result<Value, ClientError> {
        self.ask(Method::POST, path, body.to_string().into(), wait).await
    }

    /// Sends `PUT path` with `body` as JSON.
    ///
    /// # Errors
    /// [`ClientError`], also if the daemon rejects the request.
    pub async fn put(&self, path: &str, body: &Value) -> Result<Value, ClientError> {
        self.ask(Method::PUT, path, body.to_string().into(), Duration::ZERO).await
    }

    /// Sends `DELETE path`.
    ///
    /// # Errors
    /// [`ClientError`], also if the daemon rejects the request.
    pub async fn delete(&self, path: &str) -> Result<Value, ClientError> {
        self.ask(Method::DELETE, path, Vec::new(), Duration::ZERO).await
    }

    /// The client that this one uses.
    pub(super) const fn inner(&self) -> &spillgate_client::Client {
        &self.inner
    }

    /// Words an error of [`Client::inner`] for the user.
    pub(super) fn explain(&self, error: spillgate_client::Error) -> anyhow::Error {
        if let spillgate_client::Error::Refused { status, detail } = &error
            && let Err(rejection) = self.interpret::<Value>(*status, detail.as_bytes())
        {
            return rejection.into();
        }
        anyhow::Error::from(error).context(self.address.to_string())
    }

    /// Sends a request with a body of JSON, which may be empty.
    pub(super) async fn ask<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: Vec<u8>,
        wait: Duration,
    ) -> Result<T, ClientError> {
        let response = self.inner.request(method, path, body, wait).await.map_err(|error| {
            let address = self.address.clone();
            match error {
                NoResponse::Connect(cause) => ClientError::Connect { address, cause },
                NoResponse::Timeout(within) => ClientError::Timeout { address, within },
                NoResponse::Exchange(reason) => ClientError::Exchange { address, reason },
            }
        })?;
        self.interpret(response.status(), response.body())
    }

    /// The JSON of a successful response, or the error that the response describes.
    fn interpret<T: DeserializeOwned>(&self, status: StatusCode, body: &[u8]) -> Result<T, ClientError> {
        if status == StatusCode::NO_CONTENT {
            return parse(&Value::Null);
        }
        let foreign = |reason| ClientError::Exchange { address: self.address.clone(), reason };
        if status.is_success() {
            return serde_json::from_slice(body).map_err(|error| {
                if error.is_data() { ClientError::Unreadable(error) } else { foreign(error.to_string()) }
            });
        }
        let problem = serde_json::from_slice::<Problem>(body).ok().filter(|problem| !problem.detail.is_empty());
        let Problem { r#type: kind, mut detail, index, .. } =
            problem.ok_or_else(|| foreign(format!("status {status}")))?;
        if status == StatusCode::UNAUTHORIZED {
            detail += "; commands read that file with --token-file";
        }
        Err(ClientError::Rejected { status, detail, kind, index })
    }
}

/// Adds the name of the command's user to the `path` of a change, for `spillgate changes` and the log.
pub(super) fn with_user(path: &str) -> String {
    let separator = if path.contains('?') { '&' } else { '?' };
    match std::env::var("USER") {
        Ok(user) if !user.is_empty() => format!("{path}{separator}by={}", escape(&user)),
        _ => path.to_owned(),
    }
}

/// Reads a response as one of the types in [`spillgate_responses`].
pub(super) fn parse<T: DeserializeOwned>(response: &Value) -> Result<T, ClientError> {
    T::deserialize(response).map_err(ClientError::Unreadable)
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::Router;
    use axum::http::HeaderMap;
    use axum::http::header::AUTHORIZATION;
    use axum::routing::{get, post};
    use serde_json::json;
    use tokio::net::TcpListener;
    use tokio::sync::watch;

    use spillgate_daemon::api::{bind_unix, serve_tcp, serve_unix};

    fn tcp(host: &str, port: u16) -> Address {
        Address::Tcp { host: host.into(), port }
    }

    #[test]
    fn addresses_are_read_and_shown() {
        for (text, address, shown) in [
            (ADDRESS_DEFAULT, tcp("127.0.0.1", 8470), ADDRESS_DEFAULT),
            ("http://gate/", tcp("gate", 8470), "http://gate:8470"),
            ("https://gate", Address::Tls { host: "gate".into(), port: 8470 }, "https://gate:8470"),
            ("gate:80", tcp("gate", 80), "http://gate:80"),
            ("http://[::1]:9000", tcp("::1", 9000), "http://[::1]:9000"),
            ("http://[::1]", tcp("::1", 8470), "http://[::1]:8470"),
            ("unix:/run/s.sock", Address::Unix("/run/s.sock".into()), "unix:/run/s.sock"),
            ("unix:///run/s.sock", Address::Unix("/run/s.sock".into()), "unix:/run/s.sock"),
        ] {
            let read: Address = text.parse().unwrap();
            assert_eq!((&read, read.to_string().as_str()), (&address, shown), "{text}");
        }
        for text in ["", "unix:", "ftp://gate", "http://", "http://gate:port", "http://gate:99999", "http://a/b", "u@h"]
        {
            let error = text.parse::<Address>().unwrap_err().to_string();
            assert!(error.contains("is not like http://127.0.0.1:8470"), "{text}: {error}");
        }
        for text in ["http://:secret@gate", "http://gate/?token=secret", "gate#secret"] {
            let error = text.parse::<Address>().unwrap_err().to_string();
            assert!(error.contains("gate") && !error.contains("secret"), "{text}: {error}");
        }
    }

    fn router() -> Router {
        let hello = async |headers: HeaderMap| {
            let token = headers.get(AUTHORIZATION).map(|v| v.to_str().unwrap_or_default().to_owned());
            json!({"token": token}).to_string()
        };
        let reject = async || (StatusCode::NOT_FOUND, json!({"detail": "unknown limit"}).to_string());
        let echo = async |body: String| body;
        Router::new()
            .route("/hello", get(hello))
            .route("/refuse", get(reject))
            .route("/echo", post(echo))
            .route("/text", get(async || "no JSON"))
    }

    #[tokio::test]
    async fn requests_work_over_tcp_and_unix_sockets() {
        let dir = tempfile::tempdir().unwrap();
        let (socket, token) = (dir.path().join("s.sock"), dir.path().join("token"));
        std::fs::write(&token, "s3cret\n").unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let (shutdown, seen) = watch::channel(false);
        let over_tcp = tokio::spawn(serve_tcp(listener, router(), seen.clone()));
        let over_unix = tokio::spawn(serve_unix(bind_unix(&socket).await.unwrap(), router(), seen));
        for address in [tcp("127.0.0.1", port), Address::Unix(socket)] {
            let client = Client::new(address, Some(&token)).unwrap();
            assert_eq!(client.get("/hello").await.unwrap()["token"], "Bearer s3cret");
            let body = json!({"key": "ü"});
            assert_eq!(client.post("/echo", &body, Duration::ZERO).await.unwrap(), body);
            let rejected = client.get("/refuse").await.unwrap_err();
            assert_eq!(rejected.to_string(), "unknown limit (status 404 Not Found)");
            let other = client.get("/text").await.unwrap_err().to_string();
            assert!(other.contains("does not respond as spillgate does"), "{other}");
        }
        shutdown.send(true).unwrap();
        over_tcp.await.unwrap();
        over_unix.await.unwrap();
    }

    #[tokio::test]
    async fn a_failed_connection_names_the_address() {
        let port = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap().port();
        let error = Client::new(tcp("127.0.0.1", port), None).unwrap().get("/hello").await.unwrap_err().to_string();
        assert!(error.contains(&format!("http://127.0.0.1:{port}")), "{error}");
        assert!(error.contains("is `spillgate serve` running?"), "{error}");
        let absent = Address::Unix("/nonexistent/s.sock".into());
        let error = Client::new(absent, None).unwrap().get("/hello").await.unwrap_err().to_string();
        assert!(error.contains("unix:/nonexistent/s.sock"), "{error}");
    }
}

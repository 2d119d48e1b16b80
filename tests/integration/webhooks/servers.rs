//! Receivers and proxies with real HTTP and TLS, and ways to send them one event.

use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use http::Response;
use http::request::Parts;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use rustls::ServerConfig;
use rustls::pki_types::PrivatePkcs8KeyDer;
use spillgate_harness::command::{Outcome, command, finish};
use spillgate_harness::world::{SEED, World};
use tempfile::TempDir;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;

pub trait Io: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

/// An authority for TLS.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    pub pem: String,
}

impl Authority {
    pub fn new(name: &str) -> Self {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, name);
        let key = KeyPair::generate().unwrap();
        Self { pem: params.self_signed(&key).unwrap().pem(), issuer: Issuer::new(params, key) }
    }

    /// TLS with a valid certificate for 127.0.0.1 and [`SEED`].
    pub fn tls(&self) -> Option<TlsAcceptor> {
        self.tls_with(|_| ())
    }

    pub fn tls_with(&self, change: impl FnOnce(&mut CertificateParams)) -> Option<TlsAcceptor> {
        let mut params = CertificateParams::new(["127.0.0.1".to_owned(), SEED.to_owned()]).unwrap();
        change(&mut params);
        let key = KeyPair::generate().unwrap();
        let chain = vec![params.signed_by(&key, &self.issuer).unwrap().der().clone()];

        let builder = ServerConfig::builder_with_provider(Arc::new(spillgate_cluster::crypto_provider()));
        let builder = builder.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
        let config = builder.with_single_cert(chain, PrivatePkcs8KeyDer::from(key.serialize_der()).into()).unwrap();
        Some(Arc::new(config).into())
    }
}

/// Calls `serve` for each connection to the returned port, until the task is dropped.
pub async fn listen<F: Future<Output = ()> + Send + 'static>(
    tls: Option<TlsAcceptor>,
    serve: impl FnOnce(Box<dyn Io>) -> F + Clone + Send + 'static,
) -> (u16, JoinSet<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();

    let mut task = JoinSet::new();
    task.spawn(async move {
        let mut connections = JoinSet::new();
        while let Ok((stream, _)) = listener.accept().await {
            let tls = tls.clone();
            let serve = serve.clone();
            connections.spawn(async move {
                let stream: Box<dyn Io> = match tls {
                    Some(tls) => Box::new(tls.accept(stream).await.ok()?),
                    None => Box::new(stream),
                };
                serve(stream).await;
                Some(())
            });
        }
    });
    (port, task)
}

#[derive(Default)]
pub struct State {
    /// The requests that it has responded to.
    pub requests: Vec<Parts>,
    pub response: Response<String>,
    /// Closes each connection when its second request has come.
    pub closes_used_connections: bool,
    pub opened: usize,
    pub closed: usize,
}

/// A receiver that keeps the heads of its requests.
pub struct Server {
    pub port: u16,
    state: Arc<Mutex<State>>,
    _task: JoinSet<()>,
}

impl Server {
    pub async fn start(tls: Option<TlsAcceptor>) -> Self {
        let state = Arc::<Mutex<State>>::default();
        let shared = Arc::clone(&state);
        let (port, task) = listen(tls, move |stream| receive(stream, shared)).await;
        Self { port, state, _task: task }
    }

    pub fn with<T>(&self, access: impl FnOnce(&mut State) -> T) -> T {
        access(&mut self.state.lock().unwrap())
    }

    pub fn requests(&self) -> usize {
        self.with(|state| state.requests.len())
    }

    /// The value of a header in the last request.
    pub fn header(&self, name: &str) -> Option<String> {
        self.with(|state| Some(state.requests.last()?.headers.get(name)?.to_str().unwrap().to_owned()))
    }

    /// Its URL, after a `start` like `http://127.0.0.1`.
    pub fn url(&self, start: &str) -> String {
        format!("{start}:{}/private?token=private", self.port)
    }
}

async fn receive(stream: Box<dyn Io>, state: Arc<Mutex<State>>) {
    let count = AtomicUsize::new(0);
    let count = &count;
    let shared = &state;
    let respond = move |request: http::Request<Incoming>| async move {
        let (head, body) = request.into_parts();
        body.collect().await.map_err(io::Error::other)?;

        let mut state = shared.lock().unwrap();
        if count.fetch_add(1, Ordering::Relaxed) > 0 && state.closes_used_connections {
            return Err(io::Error::other("closed"));
        }
        state.requests.push(head);
        Ok(state.response.clone())
    };

    state.lock().unwrap().opened += 1;
    _ = http1::Builder::new().serve_connection(TokioIo::new(stream), service_fn(respond)).await;
    state.lock().unwrap().closed += 1;
}

/// The files and the environment of a node with a webhook.
pub struct Sender {
    pub directory: Arc<TempDir>,
    /// It has nothing of the user's proxies and authorities.
    pub variables: Vec<(String, String)>,
    world: Option<World>,
}

impl Sender {
    pub fn new() -> Self {
        let proxies = ["HTTPS_PROXY", "HTTP_PROXY", "ALL_PROXY", "NO_PROXY"];
        let cleared = proxies.into_iter().flat_map(|name| [name.to_owned(), name.to_lowercase()]);
        let variables = cleared.chain(["SSL_CERT_DIR".to_owned()]).map(|name| (name, String::new())).collect();

        let mut sender = Self { directory: Arc::new(TempDir::new().unwrap()), variables, world: None };
        sender.write("secret", "whsec_c3BpbGxnYXRlIHRlc3Qgc2VjcmV0IDAxMjM0NTY3");
        let authorities = sender.write("authorities.pem", "");
        sender.variables.push(("SSL_CERT_FILE".to_owned(), authorities.display().to_string()));
        sender
    }

    /// Lets the name [`SEED`] have these addresses.
    pub fn resolving(mut self, addresses: &str) -> Self {
        let world = self.world.insert(World::new());
        world.set_seed(addresses);
        self.variables.extend(world.variables());
        self
    }

    pub fn trust(&self, authority: &Authority) {
        self.write("authorities.pem", &authority.pem);
    }

    /// Replaces a private file in one step.
    pub fn write(&self, name: &str, content: impl AsRef<[u8]>) -> PathBuf {
        let [next, path] = ["next", name].map(|name| self.directory.path().join(name));
        fs::write(&next, content).unwrap();
        fs::set_permissions(&next, fs::Permissions::from_mode(0o600)).unwrap();
        fs::rename(next, &path).unwrap();
        path
    }

    /// Runs `spillgate webhook test` with more `variables`. The word `private` marks what it must not show.
    pub async fn test(&self, section: &str, variables: &[(&str, &str)]) -> Outcome {
        let mut command = command(&["webhook", "test"]);
        command.arg(self.write("test.toml", section)).envs(self.variables.clone()).envs(variables.iter().copied());

        let outcome = finish(command).await;
        assert!(!format!("{outcome:?}").contains("private"), "{outcome:?}");
        outcome
    }
}

/// The table for a webhook at `url`, in the directory of a [`Sender`].
pub fn section(url: &str) -> String {
    format!("[[webhook]]\nurl = '{url}'\nsecret_file = 'secret'\n")
}

/// Checks that the test event has failed, for a cause with all of these `parts`.
#[track_caller]
pub fn assert_failed(outcome: &Outcome, parts: &[&str]) {
    assert!(outcome.code == 1 && parts.iter().all(|part| outcome.out.contains(part)), "{parts:?}: {outcome:?}");
}

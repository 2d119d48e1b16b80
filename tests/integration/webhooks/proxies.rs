//! Webhooks behind the proxy that the environment names.

use std::sync::{Arc, Mutex};

use spillgate_harness::world::SEED;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, copy_bidirectional};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;

use super::servers::{Authority, Io, Sender, Server, assert_failed, listen, section};

const CREDENTIALS: &str = "ann:private%40word";
/// `ann:private@word` in Base64.
const BASIC: &str = "Basic YW5uOnByaXZhdGVAd29yZA==";

/// A proxy that demands [`CREDENTIALS`], and only leads to one server.
struct Proxy {
    port: u16,
    /// The first line of each connection.
    lines: Arc<Mutex<Vec<String>>>,
    _task: JoinSet<()>,
}

impl Proxy {
    async fn start(tls: Option<TlsAcceptor>, server: &Server) -> Self {
        let lines = Arc::<Mutex<Vec<String>>>::default();
        let shared = Arc::clone(&lines);
        let allowed = server.port;
        let (port, task) = listen(tls, move |stream| async move { _ = relay(stream, allowed, &shared).await }).await;
        Self { port, lines, _task: task }
    }

    fn url(&self, scheme: &str) -> String {
        format!("{scheme}{CREDENTIALS}@127.0.0.1:{}", self.port)
    }

    fn take_lines(&self) -> Vec<String> {
        std::mem::take(&mut self.lines.lock().unwrap())
    }
}

async fn reject(mut client: impl Io, status: u16) -> Option<()> {
    client.write_all(format!("HTTP/1.1 {status} \r\ncontent-length: 0\r\n\r\n").as_bytes()).await.ok()?;
    tokio::io::copy(&mut client, &mut tokio::io::sink()).await.ok().map(drop)
}

async fn relay(stream: Box<dyn Io>, allowed: u16, lines: &Mutex<Vec<String>>) -> Option<()> {
    let mut client = BufReader::new(stream);
    // a real proxy responds to a TLS handshake at once, too
    if !client.fill_buf().await.ok()?.first()?.is_ascii_uppercase() {
        return reject(client, 400).await;
    }

    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        client.read_line(&mut head).await.ok().filter(|bytes| *bytes > 0)?;
    }
    lines.lock().unwrap().push(head.lines().next()?.to_owned());

    let has_credentials = head.to_lowercase().contains(&format!("\nproxy-authorization: {BASIC}\r").to_lowercase());
    if !has_credentials || !head.contains(&format!("{SEED}:{allowed}")) {
        return reject(client, if has_credentials { 403 } else { 407 }).await;
    }

    let mut server = TcpStream::connect(("127.0.0.1", allowed)).await.ok()?;
    if head.starts_with("CONNECT ") {
        client.write_all(b"HTTP/1.1 200 \r\n\r\n").await.ok()?;
    } else {
        server.write_all(head.as_bytes()).await.ok()?;
    }
    copy_bidirectional(&mut client, &mut server).await.ok().map(drop)
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs LD_PRELOAD")]
async fn https_goes_through_a_tunnel_with_the_credentials_of_the_proxy() {
    let authority = Authority::new("own");
    let server = Server::start(authority.tls()).await;
    let [plain, with_tls] = [Proxy::start(None, &server).await, Proxy::start(authority.tls(), &server).await];
    // only the proxy knows the receiver's address
    let sender = Sender::new().resolving("");
    sender.trust(&authority);
    let webhook = section(&server.url(&format!("https://{SEED}")));

    for (variable, proxy, scheme) in [
        ("HTTPS_PROXY", &plain, "http://"),
        ("https_proxy", &plain, ""),
        ("ALL_PROXY", &plain, "http://"),
        ("HTTPS_PROXY", &with_tls, "https://"),
    ] {
        sender.test(&webhook, &[(variable, &proxy.url(scheme))]).await.good();
        assert_eq!(proxy.take_lines(), [format!("CONNECT {SEED}:{} HTTP/1.1", server.port)]);
        assert_eq!(server.header("proxy-authorization"), None);
    }
    assert_eq!(server.requests(), 4);

    // the receiver's certificate is verified in the tunnel too
    sender.trust(&Authority::new("other"));
    assert_failed(&sender.test(&webhook, &[("HTTPS_PROXY", &plain.url("http://"))]).await, &["unknown authority"]);
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs LD_PRELOAD")]
async fn http_is_forwarded_with_its_whole_url() {
    let server = Server::start(None).await;
    let proxy = Proxy::start(None, &server).await;
    let url = server.url(&format!("http://{SEED}"));

    Sender::new().resolving("").test(&section(&url), &[("HTTP_PROXY", &proxy.url("http://"))]).await.good();
    assert_eq!((proxy.take_lines(), server.requests()), (vec![format!("POST {url} HTTP/1.1")], 1));
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs LD_PRELOAD")]
async fn this_machine_and_the_hosts_in_no_proxy_are_reached_directly() {
    let server = Server::start(None).await;
    let proxy = Proxy::start(None, &server).await;
    let sender = Sender::new().resolving("127.0.0.1");
    let url = proxy.url("http://");

    for (host, variables) in [
        ("127.0.0.1", [("HTTP_PROXY", url.as_str()), ("NO_PROXY", "")]),
        ("LocalHost", [("ALL_PROXY", "socks5://127.0.0.1:1"), ("NO_PROXY", "")]),
        (SEED, [("HTTPS_PROXY", url.as_str()), ("NO_PROXY", "")]),
        (SEED, [("HTTP_PROXY", url.as_str()), ("NO_PROXY", "other.test, seed.test")]),
        (SEED, [("HTTP_PROXY", url.as_str()), ("no_proxy", "*.test")]),
        (SEED, [("HTTP_PROXY", "not a URL"), ("NO_PROXY", "*")]),
    ] {
        sender.test(&section(&server.url(&format!("http://{host}"))), &variables).await.good();
    }
    assert_eq!((proxy.take_lines(), server.requests()), (vec![], 6));
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs LD_PRELOAD")]
async fn a_proxy_that_fails_is_named_without_its_password_and_is_not_bypassed() {
    let server = Server::start(None).await;
    let proxy = Proxy::start(None, &server).await;
    let sender = Sender::new().resolving("127.0.0.1");
    sender.trust(&Authority::new("own"));
    let good = proxy.url("http://");
    let closed = format!("http://{CREDENTIALS}@127.0.0.1:{}", spillgate_harness::ports::free_port());

    for scheme in ["http", "https"] {
        let webhook = section(&server.url(&format!("{scheme}://{SEED}")));
        for (value, part) in [
            (good.replace("word", "typo"), "demands other credentials"),
            (closed.clone(), "refused"),
            (proxy.url("https://"), "cannot use the proxy in ALL_PROXY: TLS has failed"),
            (proxy.url("socks5://"), "must be an HTTP proxy"),
            (proxy.url("ftp://"), "must be an HTTP proxy"),
            (good.replace("%40", "@"), "percent-encoded"),
            (good.replace(CREDENTIALS, "localhost:1/private"), "percent-encoded"),
            (format!("{good}99999"), "must be an HTTP proxy"),
        ] {
            assert_failed(&sender.test(&webhook, &[("ALL_PROXY", &value)]).await, &["ALL_PROXY", part]);
        }
    }

    let forbidden = section(&format!("https://{SEED}:{}", proxy.port));
    assert_failed(&sender.test(&forbidden, &[("HTTPS_PROXY", &good)]).await, &["opens no tunnel", "NO_PROXY"]);
    assert_eq!(server.with(|state| state.opened), 0);
}
